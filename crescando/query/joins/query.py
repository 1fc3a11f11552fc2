"""Translates a SELECT with joins and subqueries into tables, conditions and clauses, for `tree`.

It accepts inner and left joins, [NOT] EXISTS and [NOT] IN as conjuncts of WHERE, and scalar subqueries that
aggregate or name a key; other queries run in DuckDB. Column ``c`` of table number ``n`` is named ``n.c``.
Names resolve in the `NameScope` of the DuckDB path. A merged view adds its tables and conditions to those
of the query, and any other subquery becomes a table with a `Body`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from crescando.client.binder.template import AggregateCall
from crescando.client.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Ordering,
    call,
    conjuncts,
    references,
    with_children,
    with_columns,
)
from crescando.engine.statement.relations import RELATIONS_MAX, JoinKind
from crescando.query.analytic.scope import CompiledField, FromItem, NameScope, find_field, join_columns
from crescando.query.merging import UnmergeableError
from crescando.query.plans import PlanContext
from crescando.query.select import (
    GroupClauses,
    Select,
    aggregate,
    has_aggregate,
    is_aggregate,
    is_analytic,
    view_columns,
)
from crescando.query.translate import TableScope, output_name
from crescando.schema import TableSchema
from crescando.sql.information_schema import is_system_table
from crescando.sql.tree import Node

SCALAR = "scalar"
"""The call around the value of a scalar subquery, whose constants must not adapt to their surroundings."""


class UnshareableError(Exception):  # A signal, not an error.
    """The statement must run in DuckDB."""


@dataclass(eq=False)
class Body:
    """The tables and conditions of a subquery and, if it is grouped, its columns by name."""

    tables: list[JoinTable]
    conditions: list[Expr]
    keys: dict[str, Expr] = field(default_factory=dict)
    aggregates: dict[str, AggregateCall] = field(default_factory=dict)
    correlated: list[str] = field(default_factory=list)
    """The keys that stand for its equalities with the outer query."""

    @property
    def is_grouped(self) -> bool:
        """Whether it has columns of its own. Otherwise those of its tables stay visible."""
        return bool(self.keys or self.aggregates)


@dataclass(eq=False)
class JoinTable:
    """One occurrence of a table or subquery in a query."""

    number: int
    source: TableSchema | Body
    kind: JoinKind
    conditions: list[Expr] = field(default_factory=list)
    """The conjuncts that define a match. Those of inner joins are in `JoinQuery.conditions`."""
    is_single: bool = False
    """Whether a row must not have several matches, as in a scalar subquery."""

    @property
    def numbers(self) -> set[int]:
        """The tables whose columns it provides."""
        if isinstance(self.source, Body) and not self.source.is_grouped:
            return _numbers(self.source.tables)
        return {self.number}


def _numbers(tables: Sequence[JoinTable]) -> set[int]:
    return {number for each in tables for number in each.numbers}


class JoinQuery(Select):
    """A SELECT on several tables, or a view or subquery of `outer`; only one that `is_nested` sees its names.

    Unsupported forms raise `UnshareableError`, `UnmergeableError` or `StatementError`.

    Attributes
    ----------
    conditions : list of Expr
        The conjuncts of WHERE and of inner joins.
    all_tables : list of JoinTable
        Those of the whole statement, by number. A subquery follows its own tables.
    has_output_subquery : bool
        Whether a subquery is among the outputs.
    """

    def __init__(
        self, context: PlanContext, node: Node, outer: JoinQuery | None = None, *, is_nested: bool = False
    ) -> None:
        self.tables: list[JoinTable] = []
        self.conditions: list[Expr] = []
        self.all_tables: list[JoinTable] = [] if outer is None else outer.all_tables
        self.has_output_subquery = False
        self._columns: dict[str, Expr] = outer._columns if outer else {}
        """The expression behind each field of the scopes, by its `CompiledField.sql`."""
        self._is_nested = is_nested
        self._scope: NameScope = outer._scope if outer and is_nested else NameScope(context.parsed)
        self._uncorrelated: list[Expr] = []
        if node.key != "select" or not node.args.get("from_"):
            raise UnshareableError
        if any(is_analytic(each) and each.key not in ("join", "select", "subquery") for each in node.walk()):
            raise UnshareableError
        super().__init__(context, node)
        if outer is None and len(self.all_tables) < 2:
            raise UnshareableError
        if outer is not None:
            outer.has_output_subquery |= self.has_output_subquery
        if self.group_by and self._uncorrelated:
            self.having = None if self.having is None else self._per_group(self.having)
            self.items = [(name, self._per_group(term)) for name, term in self.items]
            self.order_by = [
                Ordering(self._per_group(x.term), x.is_descending, x.are_nulls_first) for x in self.order_by
            ]

    def _per_group(self, term: Expr) -> Expr:
        """Make the uncorrelated subqueries available to groups, each of which has a row with their value."""
        if any(term is each for each in self._uncorrelated):
            return aggregate("max", term)
        return term if is_aggregate(term) else with_children(term, self._per_group)

    def _add(self, source: TableSchema | Body, kind: JoinKind) -> JoinTable:
        if len(self.all_tables) == RELATIONS_MAX:
            raise UnshareableError
        self.all_tables.append(table := JoinTable(len(self.all_tables), source, kind))
        self.tables.append(table)
        return table

    def _table(self, node: Node, kind: JoinKind) -> FromItem:
        scope = TableScope(self.parsed, self._context.catalog, node)
        schema = scope.schema
        if is_system_table(schema):
            raise UnshareableError
        if schema.view:
            terms = self._view_terms(schema, kind)
        else:
            number = self._add(schema, kind).number
            terms = {name: ColumnName(f"{number}.{name}") for name in scope.names}
        first, types = len(self._columns), {each.name: each.type for each in schema.columns}
        fields = tuple(CompiledField(x, f"{first}.{x}", types[x]) for x in scope.names)
        self._columns.update({each.sql: terms[each.name] for each in fields})
        return FromItem("", fields, ((scope.label, fields),))

    def _view_terms(self, view: TableSchema, kind: JoinKind) -> dict[str, Expr]:
        """Add a view, and return the expression behind each of its columns."""
        query = self._translated(view, partial(JoinQuery, outer=self))
        if kind == "inner":
            with suppress(UnmergeableError):
                terms = self._merge(view, query, self.node)
                self.tables += query.tables
                self.conditions += query.conditions
                return terms
        if query.order_by or (kind == "inner" and not query.is_grouped):
            raise UnshareableError
        terms = view_columns(view, self._subquery(query, kind)[1])
        if kind == "left" and any(type(x) is not ColumnName for x in terms.values()):
            raise UnshareableError  # An expression would not be NULL in a row without a match.
        return terms

    def _subquery(self, query: JoinQuery, kind: JoinKind) -> tuple[JoinTable, list[Expr]]:
        """Add a subquery as a table; return that and the subquery's outputs.

        Its conditions on the outer query define a match. If it is grouped, their inner sides become keys.
        """
        if query.has_limit or query.has_offset or (query.is_distinct and kind in ("inner", "left")):
            raise UnshareableError
        own = _numbers(query.tables)
        outer = [each for each in query.conditions if not tables_of(each) <= own]
        body = Body(query.tables, [each for each in query.conditions if tables_of(each) <= own])
        table = self._add(body, kind)
        if not query.is_grouped:
            table.conditions += outer
            return table, [term for _, term in query.items]
        groups = GroupClauses(query)
        inputs = [*groups.keys.values(), *(x.term for x in groups.aggregates.values() if x.term is not None)]
        if not all(tables_of(each) <= own for each in inputs) or not all(
            map(tables_of, groups.keys.values())
        ):
            raise UnshareableError
        if outer and not groups.keys and kind != "left":
            raise UnshareableError  # It has a row even for an outer row that matches none.
        names = {name: f"{table.number}.c{n}" for n, name in enumerate([*groups.keys, *groups.aggregates])}
        body.keys = {names[name]: term for name, term in groups.keys.items()}
        body.aggregates = {names[name]: each for name, each in groups.aggregates.items()}
        for n, each in enumerate(outer):
            sides = sorted(each.children(), key=lambda side: bool(tables_of(side) & own))
            if not (isinstance(each, Call) and each.op == "=") or tables_of(sides[0]) & own:
                raise UnshareableError
            if not set() < tables_of(sides[1]) <= own:
                raise UnshareableError
            body.keys[name := f"{table.number}.k{n}"] = sides[1]
            body.correlated.append(name)
            table.conditions.append(call("=", sides[0], ColumnName(name)))

        def renamed(term: Expr) -> Expr:
            return with_columns(term, lambda column: ColumnName(names[column.name]))

        if groups.having is not None:
            (self.conditions if kind == "inner" else table.conditions).extend(
                conjuncts(renamed(groups.having))
            )
        return table, list(map(renamed, groups.outputs))

    def _sources(self, node: Node) -> tuple[str, ...]:
        outer, left = self._scope, self._table(node.args["from_"].this, "inner")
        before = FromItem()  # The items before the last comma, which binds less tightly than JOIN.
        for join in node.args.get("joins") or ():
            self._check_args(join, "this", "on", "using", "side", "kind")
            side = join.text("side")
            if side not in ("", "LEFT"):
                raise UnshareableError
            right = self._table(join.this, "left" if side else "inner")
            if join.is_comma:
                before, left = before.joined(",", left), right
                continue
            conditions = self.tables[-1].conditions if side else self.conditions
            pairs = join_columns(self.parsed, join, left, right)
            conditions += (self._columns[a.sql] == self._columns[b.sql] for a, b in pairs)
            left = left.joined(" JOIN", right).merging(pairs, (each for each, _ in pairs))
            self._scope = outer.over(left)
            conditions += self._conjuncts(join.args["on"]) if join.args.get("on") else ()
        self._scope = outer.over(before.joined(",", left))
        return ("joins",)

    def _conjuncts(self, node: Node) -> Sequence[Expr]:
        whole = self.expression(node)
        if has_aggregate(whole):
            raise UnshareableError
        return conjuncts(whole)

    def _filter_rows(self, predicate: Expr) -> None:
        self.conditions.append(predicate)

    def _where(self, node: Node) -> None:
        for each in node.args["where"].this.conjuncts() if node.args.get("where") else ():
            is_negated = each.key == "not"
            test = each.this.unnest() if is_negated else each
            if test.key == "exists":
                self._semi_join(test.this, "anti" if is_negated else "semi", ())
            elif test.key == "in" and test.args.get("query"):
                tested = test.this.expressions if test.this.key == "tuple" else [test.this]
                self._semi_join(test.args["query"].this, "not in" if is_negated else "semi", tested)
            else:
                self.conditions += self._conjuncts(each)

    def _nested(self, node: Node) -> JoinQuery:
        query = JoinQuery(self._context, node, self, is_nested=True)
        if query.order_by:  # Never bound, it could hide a type error.
            raise UnshareableError
        return query

    def _semi_join(self, node: Node, kind: JoinKind, tested: Sequence[Node]) -> None:
        """Add an EXISTS or IN subquery, with its conditions for a match."""
        outer = list(map(self.expression, tested))
        table, inner = self._subquery(self._nested(node), kind)
        if not outer:
            if any(each.children() for each in inner):  # Never bound, it could hide a type error.
                raise UnshareableError
            return
        if len(outer) != len(inner) or not all(map(tables_of, outer)) or any(map(has_aggregate, outer)):
            raise UnshareableError
        if not all(set() < tables_of(each) <= table.numbers for each in inner):
            raise UnshareableError
        table.conditions += (call("=", *pair) for pair in zip(outer, inner, strict=True))

    def _scalar(self, node: Node) -> Expr:
        """Add a scalar subquery as a left join, and return its value."""
        self._check_args(node, "this")
        query = self._nested(node.this)
        if len(query.items) != 1 or query.group_by or query.having is not None:
            raise UnshareableError
        table, (value,) = self._subquery(query, "left")
        table.is_single, body = True, table.source
        assert isinstance(body, Body)
        if not body.is_grouped and not (type(value) is ColumnName and tables_of(value) <= table.numbers):
            raise UnshareableError

        def without_match(column: ColumnName) -> Expr:
            found = body.aggregates.get(column.name)
            return call("coalesce", column, 0) if found and found.function.startswith("count") else column

        value = Call(SCALAR, (with_columns(value, without_match),))
        self._uncorrelated += [] if table.conditions else [value]
        return value

    def expression(self, node: Node) -> Expr:
        """See `TableScope.expression`."""
        if node.key == "subquery":
            return self._scalar(node)
        return self._column(node) if node.key == "column" else super().expression(node)

    def _column(self, node: Node) -> Expr:
        is_own = node.table or find_field(self.parsed, node.this, self._scope.source.fields)
        if not is_own and (output := self._output(node.this)) is not None:
            if self._is_nested:
                raise UnshareableError  # The name may be that of an outer column too.
            return output
        found = self._scope.column(node)
        return call(node.name.lower()) if found is None else self._columns[found.sql]

    def outputs(self, items: Sequence[Node]) -> list[tuple[str, Expr]]:
        """See `TableScope.outputs`."""
        outputs: list[tuple[str, Expr]] = []
        for item in items:
            if item.is_star:
                outputs += ((each.name, self._columns[each.sql]) for each in self._scope.star(item))
                continue
            if any(each.key == "subquery" for each in item.walk()):
                self.has_output_subquery = True
                if item.key != "alias":
                    raise UnshareableError  # The name would come from the subquery.
            found = self._scope.column(item) if item.key == "column" else None
            outputs.append((found.name if found else output_name(item), self.expression(item.unalias())))
        return outputs

    def primary_key(self, column: str) -> Sequence[str]:
        """See `Select.primary_key`."""
        table = self.all_tables[split_name(column)[0]]
        names = table.source.primary_key if isinstance(table.source, TableSchema) else ()
        return [f"{table.number}.{name}" for name in names]


def split_name(column: str) -> tuple[int, str]:
    """Return the table number and the plain name of a column."""
    number, _, name = column.partition(".")
    return int(number), name


def tables_of(term: Expr) -> set[int]:
    """Return the numbers of the tables that an expression reads."""
    return {split_name(each.name)[0] for each in references(term)}
