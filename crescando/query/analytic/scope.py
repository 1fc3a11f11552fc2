"""Name resolution for queries on several tables: the columns, tables and WITH queries that a part can see."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

from crescando.client.expressions.parameters import UNBOUND, Value
from crescando.engine.expressions import case
from crescando.errors import UnknownColumnError
from crescando.query.analytic.pushdown import Origin, TableScan
from crescando.query.analytic.terms import sql_type
from crescando.query.translate import check_column, is_clock, name_of
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.tree import Node, Parsed

T = TypeVar("T")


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

    def exact(self) -> CompiledField:
        """Return a column of decimal literals as a decimal, and any other unchanged."""
        if self.literal_scale is None or self.constant is not UNBOUND:
            return self
        kind = DataType.decimal(DIGITS_MAX, self.literal_scale)
        return CompiledField(self.name, f"CAST({self.sql} AS {sql_type(kind)})", kind)

    def seen_as(self, sql: str) -> CompiledField:
        """Return an output as the enclosing query sees it.

        Constants other than NULL become ordinary columns, since an outer join could replace them with NULL.
        """
        return self._replace(sql=sql, constant=None if self.constant is None else UNBOUND)

    def use(self) -> CompiledField:
        """Mark the source column, if any, as one that its table scan must fetch."""
        if self.origin:
            self.origin[0].used.add(self.origin[1])
        return self


Pair = tuple[CompiledField, CompiledField]


class Query(NamedTuple):
    """A compiled query. The `sql` of each field is the name of its output column."""

    sql: str
    fields: Sequence[CompiledField]
    scans: tuple[TableScan, ...] = ()
    """For a view that only joins, filters and projects, the scans that the caller's conditions may filter."""


class FromItem(NamedTuple):
    """A compiled FROM item."""

    sql: str = ""
    fields: tuple[CompiledField, ...] = ()
    """What ``*`` and unqualified names see."""
    tables: tuple[tuple[str, tuple[CompiledField, ...]], ...] = ()
    scans: tuple[TableScan, ...] = ()

    def joined(self, word: str, other: FromItem) -> FromItem:
        """Return both items, connected by a comma or a JOIN keyword."""
        sql = f"{self.sql}{word} {other.sql}" if self.sql else other.sql
        return FromItem(sql, self.fields + other.fields, self.tables + other.tables, self.scans + other.scans)

    def merging(self, pairs: Sequence[Pair], merged: Iterable[CompiledField]) -> FromItem:
        """Return the item in which the columns `merged` come first, and replace the `pairs` of USING."""
        others = (each for each in self.fields if not any(each in pair for pair in pairs))
        return self._replace(fields=(*merged, *others))


def find(parsed: Parsed, identifier: Node, candidates: Iterable[tuple[str, T]]) -> T | None:
    """Return the candidate with this name, ignoring case if it is unquoted and has no exact match.

    Raises an error located in `parsed` if the name is ambiguous.
    """
    name = name_of(parsed, identifier).name
    similar = [pair for pair in candidates if case.lower(pair[0]) == case.lower(name)]
    found = [pair for pair in similar if pair[0] == name] or ([] if identifier.quoted else similar)
    if any(pair[1] != found[0][1] for pair in found):
        raise parsed.error(identifier, f"the name {name!r} is ambiguous; qualify it or use an alias", "42702")
    return found[0][1] if found else None


def find_field(parsed: Parsed, identifier: Node, fields: Iterable[CompiledField]) -> CompiledField | None:
    """Like `find`, for fields."""
    return find(parsed, identifier, ((each.name, each) for each in fields))


def join_columns(parsed: Parsed, join: Node, left: FromItem, right: FromItem) -> list[Pair]:
    """Return the columns that USING or NATURAL equates."""

    def column(name: Node, source: FromItem) -> CompiledField:
        if found := find_field(parsed, name, source.fields):
            return found.use()
        raise UnknownColumnError(name.name, source.tables[-1][0], tuple(f.name for f in source.fields))

    names = join.args.get("using") or []
    if join.args.get("method"):
        names = [Node("identifier", this=each.name) for each in left.fields]
        names = [name for name in names if find_field(parsed, name, right.fields)]
    pairs = [(column(name, left), column(name, right)) for name in names]
    if len(set(pairs)) < len(pairs):
        raise parsed.error(join, "USING names a column twice", "42701")
    return pairs


@dataclass
class NameScope:
    """One level of name resolution."""

    parsed: Parsed
    outer: NameScope | None = None
    source: FromItem = field(default_factory=FromItem)
    ctes: Mapping[str, Query] = field(default_factory=dict)
    """WITH queries; `sql` is their generated name."""
    windows: Sequence[Node] = ()
    outputs: list[CompiledField] = field(default_factory=list)

    def over(self, source: FromItem) -> NameScope:
        """Return a nested scope that also sees `source`."""
        return NameScope(self.parsed, self, source)

    def _levels(self) -> Iterator[NameScope]:
        level: NameScope | None = self
        while level:
            yield level
            level = level.outer

    def cte(self, identifier: Node) -> Query | None:
        """Return the innermost WITH query of this name."""
        found = (find(self.parsed, identifier, level.ctes.items()) for level in self._levels())
        return next(filter(None, found), None)

    def table(self, column: Node) -> Sequence[CompiledField]:
        """Return the columns of the table that qualifies `column`."""
        check_column(self.parsed, column)
        for level in self._levels():
            if fields := find(self.parsed, column.args["table"], level.source.tables):
                return fields
        raise self.parsed.error(column, f"there is no table or alias {column.table!r} here", "42P01")

    def label(self, column: CompiledField) -> str | None:
        """Return the name that qualifies a column of a FROM item; None for any other value."""
        tables = (each for level in self._levels() for each in level.source.tables)
        return next((name for name, fields in tables if column in fields), None)

    def star(self, item: Node) -> Sequence[CompiledField]:
        """Return the columns that ``*`` or ``table.*`` selects."""
        if fields := self.table(item) if item.key == "column" else self.source.fields:
            return fields
        raise self.parsed.error(item, "SELECT * needs a FROM clause")

    def column(self, node: Node) -> CompiledField | None:
        """Resolve a column: to an input, innermost first, or else to an output; None if it is a clock."""
        inputs = [level.source.fields for level in self._levels()]
        choices = [self.table(node)] if node.table else [*inputs, self.outputs]
        for fields in choices:
            if found := find_field(self.parsed, node.this, fields):
                return found.use()
        if is_clock(node):
            return None
        table = node.table or ", ".join(name for name, _ in self.source.tables if name) or "subquery"
        hint = "if you mean a string, use single quotes" if node.this.quoted else ""
        raise UnknownColumnError(node.name, table, tuple(f.name for each in choices for f in each), hint)
