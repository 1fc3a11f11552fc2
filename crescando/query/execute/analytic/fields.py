"""The compiled columns, queries and FROM items of a program for DuckDB."""

from collections.abc import Sequence
from typing import NamedTuple

from crescando.expressions.parameters import UNBOUND, Value
from crescando.query.execute.analytic.terms import sql_type
from crescando.query.typer import TypedColumn
from crescando.schema import DataType


class CompiledField(NamedTuple):
    """A compiled column or expression."""

    name: str
    sql: str
    type: DataType
    constant: Value = UNBOUND
    """See `TypedColumn.constant`."""

    @staticmethod
    def of(column: TypedColumn, sql: str) -> CompiledField:
        """Return a typed column with its SQL."""
        return CompiledField(column.name, sql, column.type, column.constant)

    def cast(self, kind: DataType) -> CompiledField:
        """Return the value in the type that `TypedColumn.exact` has chosen."""
        if kind is self.type:
            return self
        return CompiledField(self.name, f"CAST({self.sql} AS {sql_type(kind)})", kind)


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


class QuerySql(NamedTuple):
    """A compiled query. The `sql` of each field is the name of its output column."""

    sql: str
    fields: Sequence[CompiledField]
    order: Sequence[SortKey] = ()
    """The hidden columns after the fields, if the reader has asked for `Need.KEYS`."""


class FromItem(NamedTuple):
    """A compiled FROM item."""

    sql: str = ""
    tables: tuple[Sequence[CompiledField], ...] = ()
    order: Sequence[SortKey] = ()

    def joined(self, word: str, other: FromItem) -> FromItem:
        """Return both items, connected by a comma or a JOIN keyword."""
        sql = f"{self.sql}{word} {other.sql}" if self.sql else other.sql
        order = [*self.order, *other.order] if self.order or not self.sql else []
        return FromItem(sql, self.tables + other.tables, order)
