"""Name resolution: the columns, tables, outputs and WITH queries that a part of a statement can see."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from crescando.compute.expressions import case
from crescando.errors import StatementError, UnknownColumnError
from crescando.expressions.expression import CLOCKS
from crescando.expressions.translate import check_args
from crescando.query.logical.plan import CommonTable, Field, Output, meaning_of
from crescando.sql import information_schema
from crescando.sql.tree import Node, Parsed


def _matches[T](parsed: Parsed, identifier: Node, candidates: Sequence[tuple[str, T]]) -> list[tuple[str, T]]:
    if identifier.key != "identifier":
        raise parsed.error(identifier, "expected a name")
    name = identifier.this
    if (found := [pair for pair in candidates if pair[0] == name]) or identifier.quoted:
        return found
    name = case.lower(name)
    return [pair for pair in candidates if case.lower(pair[0]) == name]


def find[T](parsed: Parsed, identifier: Node, candidates: Iterable[tuple[str, T]]) -> T | None:
    """Return the candidate with this name, ignoring case if it is unquoted and has no exact match.

    Raises an error located in `parsed` if the name is ambiguous.
    """
    found = _matches(parsed, identifier, list(candidates))
    if len(found) > 1:
        names = dict(found)
        fix = f"write {' or '.join(map(repr, names))}" if len(names) > 1 else "qualify it or use an alias"
        raise parsed.error(identifier, f"the name {identifier.name!r} is ambiguous; {fix}", "42702")
    return found[0][1] if found else None


def find_field(parsed: Parsed, identifier: Node, fields: Sequence[Field]) -> Field | None:
    """Like `find`, for fields."""
    name = identifier.this
    exact = [each for each in fields if each.name == name]
    return exact[0] if len(exact) == 1 else find(parsed, identifier, ((each.name, each) for each in fields))


class Names(NamedTuple):
    """What some items of FROM provide."""

    fields: tuple[Field, ...] = ()
    """What ``*`` and unqualified names see."""
    tables: tuple[tuple[str, tuple[Field, ...]], ...] = ()
    table_name: str = ""
    """For errors, the name of the table or view that is the only item."""

    @staticmethod
    def of(label: str, columns: Iterable[str], number: int = 0, table_name: str = "") -> Names:
        """Return new fields for one item."""
        fields = tuple([Field(name, label, number) for name in columns])
        return Names(fields, ((label, fields),), table_name)

    def joined(self, other: Names) -> Names:
        """Return the names of both."""
        return Names(self.fields + other.fields, self.tables + other.tables) if self.tables else other


class NameScope(Struct):
    """One level of name resolution."""

    parsed: Parsed
    outer: NameScope | None = None
    source: Names = Names()
    common: Mapping[str, CommonTable] = {}
    windows: Sequence[Node] = ()
    outputs: list[Output] = []  # A Struct copies an empty default.

    def over(self, source: Names) -> NameScope:
        """Return a nested scope that also sees `source`."""
        return NameScope(self.parsed, self, source)

    def _levels(self) -> Iterator[NameScope]:
        level: NameScope | None = self
        while level:
            yield level
            level = level.outer

    def common_table(self, identifier: Node) -> CommonTable | None:
        """Return the innermost WITH query of this name."""
        for level in self._levels():
            if level.common and (found := find(self.parsed, identifier, level.common.items())):
                return found
        return None

    def table(self, column: Node) -> Sequence[Field]:
        """Return the columns of the table that qualifies `column`."""
        if len(column.args) > 2:
            is_system = column.db.lower() == information_schema.NAME
            check_args(self.parsed, column, "this", "table", "db" if is_system else "")
        for level in self._levels():
            if fields := find(self.parsed, column.args["table"], level.source.tables):
                return fields
        hint = self.source.table_name and f"; did you mean {self.source.tables[0][0]!r}?"
        raise self.parsed.error(column, f"there is no table or alias {column.table!r} here{hint}", "42P01")

    def star(self, item: Node) -> Sequence[Field]:
        """Return the columns that ``*`` or ``table.*`` selects."""
        if fields := self.table(item) if item.key == "column" else self.source.fields:
            return fields
        raise self.parsed.error(item, "SELECT * needs a FROM clause")

    def output(self, identifier: Node) -> Output | None:
        """Return the output of this name."""
        found = [x for _, x in _matches(self.parsed, identifier, [(x.name, x) for x in self.outputs])]
        if len(found) > 1 and len(set(map(meaning_of, found))) > 1:
            problem = f"the output name {identifier.name!r} is ambiguous; qualify it or use distinct aliases"
            raise self.parsed.error(identifier, problem, "42702")
        return found[0] if found else None

    def column(self, node: Node) -> Field | Output | None:
        """Resolve a column: to an input, innermost first, or else to an output; None if it is a clock."""
        name, is_qualified = node.this, node.args.get("table")
        choices = [self.table(node)] if is_qualified else [x.source.fields for x in self._levels()]
        for fields in choices:
            if fields and (found := find_field(self.parsed, name, fields)):
                return found
        if not is_qualified:
            if not name.quoted and name.name.lower() in CLOCKS:
                # Stored views must keep their meaning, and in a join an alias has always won.
                return None if self.source.table_name else self.output(name)
            if output := self.output(name):
                return output
        raise self.unknown(name, [each for fields in choices for each in fields], node.table)

    def unknown(self, identifier: Node, known: Sequence[Field], label: str = "") -> StatementError:
        """Return the error for a column that is not among `known`."""
        name, source = identifier.name, self.source
        if not known:
            problem = f"there is no column {name!r} here; a string takes single quotes"
            return self.parsed.error(identifier, problem, "42703")
        is_own = source.table_name and any(known[0] in fields for _, fields in source.tables)
        table = source.table_name if is_own else label or ", ".join(x for x, _ in source.tables if x)
        hint = "if you mean a string, use single quotes" if identifier.quoted else ""
        return UnknownColumnError(name, table or "subquery", tuple(each.name for each in known), hint)
