"""The net effect of a sequence of changes on one table, in the source's unconverted values."""

from abc import ABC, abstractmethod
from enum import Enum
from operator import itemgetter
from typing import Any

from msgspec.structs import replace

from crescando.errors import CrescandoError
from crescando.schema import ColumnDef, TableSchema


class _Marker(Enum):
    UNCHANGED = 0

    def __bool__(self) -> bool:
        return False


UNCHANGED = _Marker.UNCHANGED
"""In the new row of an update, a value that the source has omitted because it is the old one."""

RawRow = tuple[Any, ...]
"""For each column a `bytes` or `str` value, None, or `UNCHANGED`."""


class DivergedError(CrescandoError):
    """The source has changed a row that its copy lacks."""

    sqlstate = "XX001"


def diverged(table: TableSchema) -> DivergedError:
    """Return the error for a missing row."""
    return DivergedError(f"table {table.name!r} lacks a row that its source has changed; copy it again")


class Changes(ABC):
    """What remains to be done to the stored rows of a table, whose next definition is `schema`.

    Attributes
    ----------
    fills : dict
        By position, the value of each added column in the stored rows, unless it is NULL.
    n_bytes : int
        The caller's estimate of the size.
    """

    def __init__(self, schema: TableSchema, is_truncated: bool) -> None:
        self.schema, self.is_truncated = schema, is_truncated
        self.fills: dict[int, Any] = {}
        self.n_bytes = 0

    @staticmethod
    def of(schema: TableSchema, *, is_truncated: bool = False) -> Changes:
        """Return an empty buffer for a table."""
        return (KeyedChanges if schema.unique_key else KeylessChanges)(schema, is_truncated)

    @abstractmethod
    def insert(self, row: RawRow) -> None:
        """Add a row."""

    @abstractmethod
    def update(self, old: RawRow | None, new: RawRow) -> None:
        """Replace a row; `old` may be None if its primary key stays."""

    @abstractmethod
    def delete(self, old: RawRow) -> None:
        """Remove a row."""

    def add_column(self, column: ColumnDef, value: Any) -> None:
        """Append a column that has one value in all rows."""
        columns = self.schema.columns
        if value is not None:
            self.fills[len(columns)] = value
        added = replace(column, id=max(column.id, columns[-1].id + 1), nullable=True)
        self.schema = replace(self.schema, columns=(*columns, added))
        self._extend(value)

    @abstractmethod
    def _extend(self, value: Any) -> None: ...


class KeyedChanges(Changes):
    """The changes of a table whose primary key is unique after every change.

    Attributes
    ----------
    rows : dict
        The latest row of each key; None if it has been deleted.
    origins : dict
        For a row that has changed its key, the key under which its `UNCHANGED` values are stored.
    replaced : set
        The keys that an update or a delete has named, and that may therefore have a stored row.
    """

    def __init__(self, schema: TableSchema, is_truncated: bool) -> None:
        super().__init__(schema, is_truncated)
        self.replaced: set[RawRow] = set()
        self.rows: dict[RawRow, RawRow | None] = {}
        self.origins: dict[RawRow, RawRow] = {}
        first, *rest = map(schema.column_names.index, schema.unique_key)
        self._key_of: Any = itemgetter(first, *rest) if rest else itemgetter(slice(first, first + 1))

    def insert(self, row: RawRow) -> None:
        self.rows[self._key_of(row)] = row

    def update(self, old: RawRow | None, new: RawRow) -> None:
        old_key = self._key_of(old or new)
        self.replaced.add(old_key)
        origin = self.origins.pop(old_key, None)
        if UNCHANGED in new:
            # An old row has NULL outside its identity, and an omitted value is never NULL.
            for known in filter(None, (old, self.rows.get(old_key))):
                new = _completed(new, known)
        key = old_key if old is None else self._key_of(new)
        if key != old_key:
            self.rows[old_key], origin = None, origin or old_key
        if origin and UNCHANGED in new:
            self.origins[key] = origin
        self.rows[key] = new

    def delete(self, old: RawRow) -> None:
        self.rows[key := self._key_of(old)] = None
        self.replaced.add(key)
        self.origins.pop(key, None)

    @property
    def reads_stored_rows(self) -> bool:
        """Whether some rows need values from stored ones that are deleted first."""
        if self.schema.unique_key == self.schema.primary_key:
            return bool(self.origins)
        return any(UNCHANGED in row for row in self.rows.values() if row)

    def _extend(self, value: Any) -> None:
        self.rows = {key: row and (*row, value) for key, row in self.rows.items()}


class KeylessChanges(Changes):
    """The changes of a multiset: `counts` has the number of times that each row is added, or removed."""

    def __init__(self, schema: TableSchema, is_truncated: bool) -> None:
        super().__init__(schema, is_truncated)
        self.counts: dict[RawRow, int] = {}

    def insert(self, row: RawRow) -> None:
        self.counts[row] = self.counts.get(row, 0) + 1

    def update(self, old: RawRow | None, new: RawRow) -> None:
        if old is None:
            raise diverged(self.schema)
        self.delete(old)
        self.insert(_completed(new, old) if UNCHANGED in new else new)

    def delete(self, old: RawRow) -> None:
        self.counts[old] = self.counts.get(old, 0) - 1

    def _extend(self, value: Any) -> None:
        self.counts = {(*row, value): n for row, n in self.counts.items()}


def _completed(new: RawRow, known: RawRow) -> RawRow:
    return tuple([y if x is UNCHANGED and y is not None else x for x, y in zip(new, known, strict=True)])
