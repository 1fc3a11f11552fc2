"""The compiled columns, queries and FROM items of a program for DuckDB."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from crescando.client.expressions.parameters import UNBOUND, Value
from crescando.query.analytic.pushdown import Origin, TableScan
from crescando.query.analytic.terms import sql_type
from crescando.schema import DIGITS_MAX, DataType


class CompiledField(NamedTuple):
    """A compiled column or expression."""

    name: str
    sql: str
    type: DataType
    origin: Origin | None = None
    constant: Value = UNBOUND
    """The value of a bare constant, whose type still adapts to the values that it is combined with."""
    literal_scale: int | None = None
    """For a float64 computed only from decimal literals, the scale at which `exact` recovers a decimal."""
    declared: str = ""
    """The `ColumnDef.declared` of the table's column that this is."""
    is_normalised: bool = False

    def exact(self) -> CompiledField:
        """Return a column of decimal literals as a decimal, and any other unchanged."""
        if self.literal_scale is None or self.constant is not UNBOUND:
            return self
        kind = DataType.decimal(DIGITS_MAX, self.literal_scale)
        return CompiledField(self.name, f"CAST({self.sql} AS {sql_type(kind)})", kind)

    def seen_as(self, name: str, sql: str) -> CompiledField:
        """Return an output as the enclosing query sees it.

        Constants other than NULL become ordinary columns, since an outer join could replace them with NULL.
        """
        return self._replace(name=name, sql=sql, constant=None if self.constant is None else UNBOUND)

    def use(self) -> CompiledField:
        """Mark the source column, if any, as one that its table scan must fetch."""
        if self.origin:
            self.origin[0].used.add(self.origin[1])
        return self


class SortKey(NamedTuple):
    """A compiled item of ORDER BY."""

    sql: str
    is_descending: bool = False
    are_nulls_first: bool = False

    def __str__(self) -> str:
        direction = " DESC" if self.is_descending else ""
        return f"{self.sql}{direction} NULLS {'FIRST' if self.are_nulls_first else 'LAST'}"


def order_by(keys: Sequence[SortKey]) -> str:
    """Return an ORDER BY clause, if there are keys."""
    return f" ORDER BY {', '.join(map(str, keys))}" if keys else ""


class Query(NamedTuple):
    """A compiled query. The `sql` of each field is the name of its output column."""

    sql: str
    fields: Sequence[CompiledField]
    scans: tuple[TableScan, ...] = ()
    """For a view that only joins, filters and projects, the scans that the caller's conditions may filter."""
    order: Sequence[SortKey] = ()
    """The hidden columns after the fields, if the reader has asked for `Need.KEYS`."""


class FromItem(NamedTuple):
    """A compiled FROM item."""

    sql: str = ""
    tables: tuple[Sequence[CompiledField], ...] = ()
    scans: tuple[TableScan, ...] = ()
    order: Sequence[SortKey] = ()

    def joined(self, word: str, other: FromItem) -> FromItem:
        """Return both items, connected by a comma or a JOIN keyword."""
        sql = f"{self.sql}{word} {other.sql}" if self.sql else other.sql
        order = [*self.order, *other.order] if self.order or not self.sql else []
        return FromItem(sql, self.tables + other.tables, self.scans + other.scans, order)
