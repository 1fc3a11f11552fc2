"""Translates a SELECT with joins and semi joins into tables, conditions and clauses, for `plan`.

Inner and left joins are accepted, and [NOT] EXISTS and [NOT] IN as conjuncts of WHERE; other queries run in
DuckDB. Column ``c`` of table number ``n`` is named ``n.c``. Names resolve as they do on the DuckDB path.
A merged view adds its tables and conditions to those of the query.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Literal

from crescando.client.expressions.expression import Call, ColumnName, Expr, InList, call
from crescando.query.analytic.scope import find
from crescando.query.plans import PlanContext
from crescando.query.select import Select, conjuncts, has_aggregate, is_analytic
from crescando.query.translate import TableScope, output_name
from crescando.schema import TableSchema
from crescando.sql.information_schema import is_system_table
from crescando.sql.tree import Node

JoinKind = Literal["inner", "left", "semi", "anti", "not in"]

TABLES_MAX = 12
"""Larger joins run in DuckDB, because planning takes time cubic in the number of tables."""

_CLOCK = ("current_date", "current_timestamp")


class UnshareableError(Exception):  # A signal, not an error.
    """The statement must run in DuckDB."""


@dataclass(eq=False)
class JoinTable:
    """One occurrence of a table in a query."""

    number: int
    label: str
    schema: TableSchema
    kind: JoinKind
    conditions: list[Expr] = field(default_factory=list)
    """The conjuncts that define a match. Those of inner joins are in `JoinQuery.conditions`."""


@dataclass(eq=False)
class _FromItem:
    """A table or a merged view."""

    label: str
    fields: list[tuple[str, str]]
    """The name of each column, and its key in `JoinQuery._columns`."""
    table: JoinTable
    """The first of its tables; unless it is inner-joined, the only one."""


@dataclass
class _Names:
    """The names of one query level."""

    tables: list[_FromItem]
    fields: list[tuple[str, str]]


class JoinQuery(Select):
    """A SELECT on several tables, or the query of a view that adds its tables to those of `outer`.

    Unsupported forms raise `UnshareableError`, `UnmergeableError` or `StatementError`.
    """

    def __init__(self, context: PlanContext, node: Node, outer: JoinQuery | None = None) -> None:
        self.tables: list[JoinTable] = [] if outer is None else outer.tables
        self._columns: dict[str, Expr] = {}
        self.conditions: list[Expr] = []
        """The conjuncts of WHERE and of inner joins."""
        self._levels: list[_Names] = []
        self._n_clocks = 0
        if node.key != "select" or not node.args.get("from_"):
            raise UnshareableError
        if any(is_analytic(each) and each.key not in ("join", "select", "subquery") for each in node.walk()):
            raise UnshareableError
        super().__init__(context, node)
        # Each use of the clock could be bound at another time.
        if self._n_clocks > (outer is None) or (outer is None and len(self.tables) < 2):
            raise UnshareableError

    def _table(self, node: Node, kind: JoinKind) -> _FromItem:
        scope, number = TableScope(self.parsed, self._context.catalog, node), len(self.tables)
        schema = scope.schema
        if number == TABLES_MAX or is_system_table(schema):
            raise UnshareableError
        if schema.view:
            terms = self._view_terms(schema, kind)
        else:
            self.tables.append(JoinTable(number, scope.label, schema, kind))
            terms = {name: ColumnName(f"{number}.{name}") for name in scope.names}
        self._columns.update({f"{number}.{name}": terms[name] for name in scope.names})
        return _FromItem(scope.label, [(x, f"{number}.{x}") for x in scope.names], self.tables[number])

    def _view_terms(self, view: TableSchema, kind: JoinKind) -> dict[str, Expr]:
        """Merge a view, and return the expression behind each of its columns."""
        number = len(self.tables)
        query, terms = self._merge(view, partial(JoinQuery, outer=self), self.node)
        if kind == "inner":
            self.conditions += query.conditions
        elif len(self.tables) > number + 1 or (
            kind == "left" and any(type(x) is not ColumnName for x in terms.values())
        ):
            raise UnshareableError  # An expression would not be NULL in a row without a match.
        else:
            self.tables[number].kind = kind
            self.tables[number].conditions += query.conditions
        return terms

    def _sources(self, node: Node) -> tuple[str, ...]:
        first = self._table(node.args["from_"].this, "inner")
        items = [_Names([first], first.fields)]  # One per comma, which binds less tightly than JOIN.
        for join in node.args.get("joins") or ():
            self._check_args(join, "this", "on", "using", "side", "kind")
            on, using = join.args.get("on"), join.args.get("using") or ()
            side, kind = join.text("side"), join.text("kind")
            kinds = {"": ("", "INNER", "CROSS"), "LEFT": ("", "OUTER")}.get(side, ())
            if kind not in kinds or (on and using):
                raise UnshareableError
            table = self._table(join.this, "left" if side else "inner")
            if not (on or using or kind or side):
                items.append(_Names([], []))
            names, conditions = items[-1], table.table.conditions if side else self.conditions
            pairs = [(self._field(each, names.fields), self._field(each, table.fields)) for each in using]
            merged = [each for pair in pairs for each in pair]
            if len(set(merged)) < len(merged):
                raise UnshareableError
            conditions += (self._columns[left[1]] == self._columns[right[1]] for left, right in pairs)
            names.tables.append(table)
            names.fields = merged[::2] + [x for x in names.fields + table.fields if x not in merged]
            self._levels = [names]
            conditions += self._conjuncts(on) if on else ()
        self._levels = [_Names([t for x in items for t in x.tables], [f for x in items for f in x.fields])]
        return ("joins",)

    def _field(self, identifier: Node, fields: Sequence[tuple[str, str]]) -> tuple[str, str]:
        found = find(self.parsed, identifier, ((each[0], each) for each in fields))
        if found is None:
            raise UnshareableError
        return found

    def _conjuncts(self, node: Node) -> Sequence[Expr]:
        whole = self.expression(node)
        if has_aggregate(whole):
            raise UnshareableError
        return conjuncts(whole)

    def _filter_rows(self, predicate: Expr) -> None:
        self.conditions.append(predicate)

    def _where(self, node: Node) -> None:
        pending = [node.args["where"].this] if node.args.get("where") else []
        while pending:
            each = pending.pop().unnest()
            is_negated = each.key == "not"
            test = each.this.unnest() if is_negated else each
            if each.key == "and":
                pending += reversed(each.expressions)
            elif test.key == "exists":
                self._check_args(test, "this")
                self._semi_join(test.this, "anti" if is_negated else "semi", ())
            elif test.key == "in" and test.args.get("query"):
                self._check_args(test, "this", "query")
                self._check_args(test.args["query"], "this")
                tested = test.this.expressions if test.this.key == "tuple" else [test.this]
                self._semi_join(test.args["query"].this, "not in" if is_negated else "semi", tested)
            else:
                self.conditions += self._conjuncts(each)

    def _semi_join(self, node: Node, kind: JoinKind, tested: Sequence[Node]) -> None:
        """Add the single table of an EXISTS or IN subquery, with its conditions for a match."""
        self._check_args(node, "expressions", "distinct", "from_", "where")
        if node.key != "select" or not node.args.get("from_") or not node.expressions:
            raise UnshareableError
        outer, item = list(map(self.expression, tested)), self._table(node.args["from_"].this, kind)
        table = item.table
        self._levels.append(_Names([item], item.fields))
        inner = [term for _, term in self.outputs(node.expressions)]
        if any(map(has_aggregate, outer + inner)):
            raise UnshareableError
        if outer:
            if len(outer) != len(inner) or not all(map(tables_of, outer)):
                raise UnshareableError
            if any(tables_of(each) != {table.number} for each in inner):
                raise UnshareableError
            table.conditions += (call("=", *pair) for pair in zip(outer, inner, strict=True))
        elif any(each.children() for each in inner):  # Never bound, it could hide a type error.
            raise UnshareableError
        if node.args.get("where"):
            table.conditions += self._conjuncts(node.args["where"].this)
        self._levels.pop()

    def expression(self, node: Node) -> Expr:
        """See `TableScope.expression`."""
        term = self._column(node) if node.key == "column" else super().expression(node)
        self._n_clocks += isinstance(term, Call) and term.op in _CLOCK
        return term

    def _input(self, node: Node) -> str | None:
        """Return the key of the column that a reference names, if it names one."""
        self._check_args(node, "this", "table")
        if node.table:
            return self._field(node.this, self._qualified(node).fields)[1]
        found = (find(self.parsed, node.this, level.fields) for level in reversed(self._levels))
        return next(filter(None, found), None)

    def _column(self, node: Node) -> Expr:
        if key := self._input(node):
            return self._columns[key]
        if len(self._levels) == 1 and (output := self._output(node.this)) is not None:
            self._n_clocks *= 2  # The output may be one that reads the clock.
            return output
        if node.name.lower() not in _CLOCK or node.this.quoted:
            raise UnshareableError
        return call(node.name.lower())

    def _qualified(self, column: Node) -> _FromItem:
        for level in reversed(self._levels):
            if table := find(self.parsed, column.args["table"], ((x.label, x) for x in level.tables)):
                return table
        raise UnshareableError

    def outputs(self, items: Sequence[Node]) -> list[tuple[str, Expr]]:
        """See `TableScope.outputs`."""
        outputs: list[tuple[str, Expr]] = []
        for item in items:
            star = item.this if item.key == "column" else item
            if star.key == "star":
                self._check_args(star)
                if star is not item:
                    self._check_args(item, "this", "table")
                source = self._levels[-1] if star is item else self._qualified(item)
                outputs += ((name, self._columns[key]) for name, key in source.fields)
                continue
            term = self.expression(item.unalias())
            key = self._input(item) if item.key == "column" else None
            outputs.append((split_name(key)[1] if key else output_name(item), term))
        return outputs

    def primary_key(self, column: str) -> Sequence[str]:
        """See `Select.primary_key`."""
        table = self.tables[split_name(column)[0]]
        return [f"{table.number}.{name}" for name in table.schema.primary_key]


def split_name(column: str) -> tuple[int, str]:
    """Return the table number and the plain name of a column."""
    number, _, name = column.partition(".")
    return int(number), name


def columns_of(term: Expr) -> Iterator[str]:
    """Yield the name of each column reference in an expression."""
    if isinstance(term, ColumnName):
        yield term.name
    for child in term.children():
        yield from columns_of(child)


def tables_of(term: Expr) -> set[int]:
    """Return the numbers of the tables that an expression reads."""
    return {split_name(name)[0] for name in columns_of(term)}


def with_columns(term: Expr, replace: Callable[[ColumnName], Expr]) -> Expr:
    """Return an expression with its column references replaced."""
    if isinstance(term, ColumnName):
        return replace(term)
    if isinstance(term, InList):
        return InList(with_columns(term.term, replace), term.values)
    if isinstance(term, Call):
        return Call(term.op, tuple(with_columns(arg, replace) for arg in term.args), term.target)
    return term


def unnumbered(term: Expr) -> Expr:
    """Return an expression on one table in that table's own column names."""
    return with_columns(term, lambda column: ColumnName(split_name(column.name)[1]))
