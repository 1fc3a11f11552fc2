"""Matches a logical plan that has joins or subqueries with tables, conditions and clauses, for `tree`.

It accepts inner and left joins, [NOT] EXISTS and [NOT] IN as conjuncts of WHERE, and scalar subqueries that
aggregate or name a key; other queries are cut. Each subquery that the rules have left is a nested join.
It becomes a table with a `Body`, unless it is only a part of an inner join.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from crescando.compute.statement.relations import RELATIONS_MAX, JoinKind
from crescando.expressions.binder.template import AggregateCall
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Ordering,
    call,
    conjuncts,
    with_children,
    with_columns,
)
from crescando.query.execute.groups import GroupClauses
from crescando.query.execute.joins.columns import SCALAR, JoinBinder, JoinColumn, tables_of
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.merging import Select, aggregate, has_aggregate, is_aggregate
from crescando.query.logical import plan, walk
from crescando.query.logical.errors import NESTING_MAX
from crescando.query.logical.regularity import has_outer_aggregate
from crescando.query.rewrite.flattening import self_typed
from crescando.query.typer import Typing
from crescando.query.typer.operators import GenericTyping
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.query.rewrite.first_rows import RowsWanted


@dataclass(eq=False)
class Body:
    """The tables and conditions of a subquery and, if it is grouped, its keys and aggregates."""

    tables: list[JoinTable]
    conditions: list[Expr]
    keys: dict[JoinColumn, Expr] = field(default_factory=dict)
    aggregates: dict[JoinColumn, AggregateCall] = field(default_factory=dict)
    correlated: list[JoinColumn] = field(default_factory=list)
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
    """A SELECT on several tables, or a view or subquery of `outer`.

    It must have no `obstacle_to_storage`. Unsupported forms raise `UnshareableError` or `StatementError`.

    Attributes
    ----------
    conditions : list of Expr
        The conjuncts of WHERE and of inner joins.
    all_tables : list of JoinTable
        Those of the whole statement, by number. A subquery follows its own tables.
    wanted : RowsWanted or None
        The rows that its reader needs, in the expressions of the plan.
    """

    def __init__(
        self,
        query: plan.Query,
        typing: Typing,
        wanted: RowsWanted | None = None,
        outer: JoinQuery | None = None,
    ) -> None:
        self.tables: list[JoinTable] = []
        self.conditions: list[Expr] = []
        self.all_tables: list[JoinTable] = [] if outer is None else outer.all_tables
        self._typing = typing
        self._depth: int = outer._depth + 1 if outer and query.is_nested else 0
        if self._depth > NESTING_MAX:
            raise UnshareableError("its subqueries are nested too deeply")
        self._uncorrelated: list[Expr] = []
        super().__init__(query, outer._terms if outer and query.outer else None)
        self.wanted = wanted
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
            raise UnshareableError(f"it has more than {RELATIONS_MAX} tables and subqueries")
        self.all_tables.append(table := JoinTable(len(self.all_tables), source, kind))
        self.tables.append(table)
        return table

    def _table(self, item: plan.Operator, kind: JoinKind) -> None:
        if isinstance(item, plan.SubqueryScan):
            self._nested_join(item, kind)
        elif isinstance(item, plan.Scan):
            number = self._add(item.schema, kind).number
            stored = {each.name: each for each in item.schema.columns}
            for each, name in zip(item.fields, item.names, strict=True):
                self._terms[each] = JoinColumn(number, stored[name].id, name, stored[name])
        else:
            raise UnshareableError("it has a join in parentheses, or a query without FROM")

    def _nested_join(self, item: plan.SubqueryScan, kind: JoinKind) -> None:
        """Add a subquery of FROM."""
        query, pipeline = JoinQuery(item.query, self._typing, outer=self), self.query.pipeline
        terms = [term for _, term in query.items]
        if query.is_distinct and not query.is_grouped:
            query.group_by, query.is_grouped, query.is_distinct = terms, True, False
        if kind == "inner" and not (query.is_grouped or item.query.pipeline.limit):
            if not (self.tables or pipeline.combines_rows):
                self.order_by = query.order_by
            self.tables += query.tables
            self.conditions += query.conditions
        elif query.order_by:
            raise UnshareableError("a grouped, limited or left-joined subquery is sorted")
        else:
            _, terms = self._subquery(query, kind)
        if not GenericTyping.is_exact([each.term for each in item.query.pipeline.outputs]):
            raise UnshareableError("the types of a subquery's outputs are not fixed")
        columns = self._typing.statement(item.query)
        for each, at in zip(item.fields, item.positions, strict=True):
            # An expression would not be NULL in a row without a match.
            if kind == "left" and not isinstance(terms[at], JoinColumn):
                raise UnshareableError("a left-joined subquery has a computed output")
            if (term := self_typed(terms[at], columns[at])) is None:
                raise UnshareableError("an output of a subquery cannot be repeated")
            self._terms[each] = term

    def _subquery(self, query: JoinQuery, kind: JoinKind) -> tuple[JoinTable, list[Expr]]:
        """Add a subquery as a table; return that and the subquery's outputs.

        Its conditions on the outer query define a match. If it is grouped, their inner sides become keys.
        """
        if query.has_limit or query.has_offset or (query.is_distinct and kind in ("inner", "left")):
            raise UnshareableError("a subquery has LIMIT, OFFSET or DISTINCT")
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
            raise UnshareableError("a subquery groups by a constant, or aggregates the outer query's columns")
        if outer and not groups.keys and kind != "left":
            raise UnshareableError(
                "a correlated subquery aggregates without GROUP BY"
            )  # It has a row even for an outer row that matches none.

        def add_key(term: Expr) -> JoinColumn:
            column = JoinColumn(table.number, len(body.keys), f"key{len(body.keys)}", term)
            body.keys[column] = term
            return column

        columns = {name: add_key(term) for name, term in groups.keys.items()}
        for each in outer:
            sides = sorted(each.children(), key=lambda side: bool(tables_of(side) & own))
            if not (isinstance(each, Call) and each.op == "=") or tables_of(sides[0]) & own:
                raise UnshareableError("a grouped subquery is correlated by other than an equality")
            if not set() < tables_of(sides[1]) <= own:
                raise UnshareableError(
                    "a grouped subquery's correlation does not compare one of its own columns"
                )
            body.correlated.append(add_key(sides[1]))
            table.conditions.append(call("=", sides[0], body.correlated[-1]))
        for n, (name, total) in enumerate(groups.aggregates.items()):
            columns[name] = JoinColumn(table.number, len(body.keys) + n, f"aggregate{n}", total)
            body.aggregates[columns[name]] = total

        def renamed(term: Expr) -> Expr:
            return with_columns(term, lambda column: columns[column.name])

        if groups.having is not None:
            (self.conditions if kind == "inner" else table.conditions).extend(
                conjuncts(renamed(groups.having))
            )
        return table, list(map(renamed, groups.outputs))

    def _sources(self, source: plan.Operator) -> None:
        if (steps := walk.join_steps(source)) is None:
            raise UnshareableError("it has a full or right join")
        for step in steps:
            self._table(step.item, "left" if step.is_left else "inner")
            conditions = self.tables[-1].conditions if step.is_left else self.conditions
            conditions += [each for condition in step.conditions for each in self._conjuncts(condition)]

    def _conjuncts(self, predicate: Expr) -> Sequence[Expr]:
        whole = self.term(predicate)
        if has_aggregate(whole):
            raise UnshareableError("a condition has an aggregate")
        return conjuncts(whole)

    def _where(self, operator: plan.Filter) -> None:
        for each in conjuncts(operator.condition):
            is_negated = isinstance(each, Call) and each.op == "not"
            match each.children()[0] if is_negated else each:
                case plan.Reference(target=plan.Subquery("EXISTS") as test):
                    self._semi_join(test, "anti" if is_negated else "semi")
                case plan.Reference(target=plan.Subquery("IN") as test):
                    self._semi_join(test, "not in" if is_negated else "semi")
                case _:
                    self.conditions += self._conjuncts(each)

    def _nested(self, subquery: plan.Subquery) -> JoinQuery:
        if has_outer_aggregate(subquery.query):  # Merging may turn its outer columns into constants.
            raise UnshareableError("a subquery aggregates the outer query's columns")
        query = JoinQuery(subquery.query, self._typing, outer=self)
        if query.order_by:  # Never bound, it could hide a type error.
            raise UnshareableError("a subquery has ORDER BY")
        return query

    def _semi_join(self, subquery: plan.Subquery, kind: JoinKind) -> None:
        """Add an EXISTS or IN subquery, with its conditions for a match."""
        outer = list(map(self.term, subquery.tested))
        table, inner = self._subquery(self._nested(subquery), kind)
        if not outer:
            if any(each.children() for each in inner):  # Never bound, it could hide a type error.
                raise UnshareableError("an EXISTS subquery has a computed output")
            return
        if not all(map(tables_of, outer)) or any(map(has_aggregate, outer)):
            raise UnshareableError("IN tests a constant or an aggregate")
        if not all(set() < tables_of(each) <= table.numbers for each in inner):
            raise UnshareableError("an IN subquery returns a constant or an outer column")
        table.conditions += (call("=", *pair) for pair in zip(outer, inner, strict=True))

    def _scalar(self, subquery: plan.Subquery) -> Expr:
        """Add a scalar subquery as a left join, and return its value."""
        query = self._nested(subquery)
        if query.group_by or query.having is not None:
            raise UnshareableError("a scalar subquery has GROUP BY or HAVING")
        table, (value,) = self._subquery(query, "left")
        table.is_single, body = True, table.source
        assert isinstance(body, Body)
        if not body.is_grouped and not (isinstance(value, JoinColumn) and value.table in table.numbers):
            raise UnshareableError(
                "a scalar subquery returns neither an aggregate nor one of its own columns"
            )

        def without_match(column: ColumnName) -> Expr:
            found = body.aggregates.get(column) if isinstance(column, JoinColumn) else None
            return call("coalesce", column, 0) if found and found.function.startswith("count") else column

        value = Call(SCALAR, (with_columns(value, without_match),))
        self._uncorrelated += [] if table.conditions else [value]
        return value

    def _operand(self, reference: plan.Reference) -> Expr:
        if isinstance(target := reference.target, plan.Subquery):
            if target.form != "VALUE":
                raise UnshareableError(f"it has a subquery of the form {target.form} within an expression")
            return self._scalar(target)
        return super()._operand(reference)

    def primary_key(self, column: ColumnName) -> Sequence[Expr]:
        """See `Select.primary_key`."""
        assert isinstance(column, JoinColumn)
        source = self.all_tables[column.table].source
        stored = map(source.column, source.unique_key) if isinstance(source, TableSchema) else ()
        return [JoinColumn(column.table, each.id, each.name, each) for each in stored]

    def comparison_key(self, term: Expr) -> Expr:
        """See `Select.comparison_key`."""
        return JoinBinder({}).comparison_key(term)
