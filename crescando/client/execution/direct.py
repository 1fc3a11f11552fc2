"""The promise of reads that the only replica executes without the log; see `Backend.scan_now`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crescando.client.futures.pending import Pending
from crescando.engine.statement.shape import Shape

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
    """

    is_cancelled: bool = False
    is_lookup: bool = False
    failure: str | None = None

    def cancel(self) -> None:
        """Yield None at once, unless the scan is done. Any thread may call this."""
        if not self._is_done:
            self.is_cancelled = True
            self.set_result(None)
