"""The promise of reads that the only replica executes without the log; see `Backend.scan_now`."""

from collections.abc import Sequence
from typing import Any

from crescando.client.futures.pending import Pending
from crescando.compute.statement.row_errors import LARGE_RESULT, NO_MEMORY, LargeResultError
from crescando.compute.statement.shape import Shape
from crescando.errors import QueryMemoryError

Reads = Sequence[tuple[Shape, tuple[Any, ...]]]
"""The shape and parameters of each read."""


class DirectScan(Pending, gc=False, eq=False, kw_only=True):
    """Yields the `ReadOutcome` of each read, or None if they must all take the log. It never fails.

    Attributes
    ----------
    is_lookup : bool
        Whether keys have found the rows, so that no program has run.
    failure : str or None
        Why a program has declined a read that it had begun.
    n_bytes : int
        The most memory that its programs have reserved.
    n_reused_rows, n_scanned_rows : int
        The rows that kept results have covered, and those that its programs have scanned.
    """

    is_cancelled: bool = False
    is_lookup: bool = False
    failure: str | None = None
    n_bytes: int = 0
    n_reused_rows: int = 0
    n_scanned_rows: int = 0

    def check_size(self) -> None:
        """Raise if it was refused for memory or for its cap, as it would be on the log's path too."""
        if self.failure == LARGE_RESULT:
            raise LargeResultError(LARGE_RESULT)
        if self.failure is not None and self.failure.startswith(NO_MEMORY):
            raise QueryMemoryError(self.failure)

    def cancel(self) -> None:
        """Yield None at once, unless the scan is done. Any thread may call this."""
        if not self._is_done:
            self.is_cancelled = True
            self.set_result(None)
