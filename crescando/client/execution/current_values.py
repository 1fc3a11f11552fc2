"""What a session remembers of its use of sequences."""

from __future__ import annotations

from collections.abc import Callable

from crescando.schema import ColumnDef, TableSchema
from crescando.sequences import counter_key


class CurrentValues:
    """The results of ``currval`` and ``lastval``.

    Attributes
    ----------
    by_counter : dict
        The session's latest value of each sequence, by the ids of its counter.
    latest : tuple or None
        The counter from which it last took a value.
    is_read_only : callable
        Set by a server, whose read-only transactions need not begin one in the store.
    """

    def __init__(self) -> None:
        self.by_counter: dict[tuple[int, int], int] = {}
        self.latest: tuple[int, int] | None = None
        self.is_read_only: Callable[[], bool] = bool

    def record(self, schema: TableSchema, column: ColumnDef, value: int) -> None:
        """Note a value that was generated for a column."""
        key = self.latest = counter_key(schema, column)
        self.by_counter[key] = value

    def follow(self, old: tuple[int, int], new: tuple[int, int]) -> None:
        """Note that a sequence has another counter. A rollback may bring back the old one."""
        if old in self.by_counter:
            self.by_counter[new] = self.by_counter[old]
        if self.latest == old:
            self.latest = new

    def discard(self) -> None:
        """Forget all values."""
        self.by_counter, self.latest = {}, None
