"""Temporary tables that the store creates only when it needs them.

A transaction buffers the rows of its small tables, so a report in steps rarely needs their storage before its
commit. Its draft reserves table ids, and later creates all those tables with one message. If an operation
uses one earlier, the backend sends that message first.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from crescando.client.execution.backend import Backend
from crescando.schema import HashPartition, TableSchema


class DeferredTables:
    """The deferred tables of one draft.

    Attributes
    ----------
    tables : dict
        The hidden tables that the store may still lack, by id.
    unused_ids : list of int
        The reserved ids for the next tables, in ascending order.
    """

    def __init__(self, backend: Backend, owner: int) -> None:
        self._backend, self._owner = backend, owner
        self.tables: dict[int, TableSchema] = {}
        self.unused_ids: list[int] = []

    def add(self, hidden: TableSchema) -> TableSchema:
        """Defer a new hidden table, and return it with the id and version that it will have."""
        table = replace(hidden, id=self.unused_ids.pop(0), version=1)
        self.tables[table.id] = table
        self._backend.drafts.defer_table(self._owner, table)
        return table

    def remove(self, ids: Iterable[int]) -> None:
        """Forget tables that have been created or dropped."""
        if removed := [key for key in list(ids) if self.tables.pop(key, None)]:
            self._backend.drafts.withdraw_tables(removed)


def can_defer(table: TableSchema) -> bool:
    """Return whether a new entry is a temporary table that needs no counter or special placement."""
    if table.view or any(column.identity for column in table.columns):
        return False
    return table.namespace.is_temporary and isinstance(table.partition, HashPartition)
