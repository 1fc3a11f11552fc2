"""What a session remembers of its use of sequences."""

from collections.abc import Callable, Iterable
from typing import Any

from crescando.catalog.sequences import Sequence, sequence_name, sequences_of
from crescando.client.futures.waiting import Steps
from crescando.schema import ColumnDef, TableSchema

SWEPT_MIN = 64
"""The values of dropped sequences are removed once a session has this many, and then whenever they double."""


def _key(schema: TableSchema, column: ColumnDef) -> tuple[int, int]:
    """Like `counter_key`, but the same after a table has been rewritten."""
    if column.sequence_id >= 0:
        return column.sequence_id, 0
    return schema.id if schema.view else schema.stable_id, column.id


class CurrentValues:
    """The results of ``currval`` and ``lastval``. `stored` returns `CachedCatalog.stored`.

    Attributes
    ----------
    is_read_only : callable
        Set by a server, whose read-only transactions need not begin one in the store.
    authorize : callable or None
        Set by a server: receives a function and its sequence's name, which a statement may have computed.
    may_advance : callable
        Set by a server: whether a key that the session supplies for a column may move its sequence.
    await_unlocked : callable or None
        Set by the session: waits on its behalf for the DDL that has locked a sequence's host.
    """

    def __init__(self, stored: Callable[[], Any]) -> None:
        self._stored, self._n_swept = stored, 0
        self._values: dict[tuple[int, int], int] = {}
        self._latest: tuple[int, int] | None = None
        self.is_read_only: Callable[[], bool] = bool
        self.authorize: Callable[[str, str], None] | None = None
        self.await_unlocked: Callable[[TableSchema], Steps[None]] | None = None
        self.may_advance: Callable[[TableSchema, ColumnDef], bool] = lambda *_: True

    def check_generation(self, schema: TableSchema, column: ColumnDef) -> None:
        """Raise unless the session may replace NULL in a column. An identity needs no privilege."""
        if self.authorize and column.is_serial and not schema.is_hidden:
            self.authorize("nextval", sequence_name(schema, column))

    def record(self, schema: TableSchema, column: ColumnDef, value: int) -> None:
        """Note a value that was generated for a column."""
        key = self._latest = _key(schema, column)
        self._values[key] = value
        if len(self._values) > SWEPT_MIN + 2 * self._n_swept:
            self._forget_dropped()

    def _forget_dropped(self) -> None:
        catalog = self._stored()
        ids = {key for each in catalog.tables for key in (each.id, each.stable_id)}
        ids.update(key for each in catalog.drafts for key in each.reserved)
        for key in self._values.copy():
            if key[0] not in ids and key[0] < catalog.next_table:
                self._values.pop(key, None)
        self._n_swept = len(self._values)

    def assign(self, sequence: Sequence, value: int) -> None:
        """Note the value of ``setval``."""
        self._values[_key(*sequence)] = value

    def of(self, sequence: Sequence) -> int | None:
        """Return ``currval``, if it is defined."""
        return self._values.get(_key(*sequence))

    def last(self, entries: Iterable[TableSchema]) -> int | None:
        """Return ``lastval``, if its sequence still exists."""
        return next((self.of(each) for each in sequences_of(entries) if _key(*each) == self._latest), None)

    def follow(self, old: Sequence, new: Sequence) -> None:
        """Note that an entry has replaced a sequence. A rollback may bring back the old one."""
        if (value := self.of(old)) is not None:
            self.assign(new, value)
        if self._latest == _key(*old):
            self._latest = _key(*new)

    def discard(self) -> None:
        """Forget all values."""
        self._values, self._latest = {}, None
