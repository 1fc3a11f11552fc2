"""Binds the tree of a join to a `JoinShape`, and builds each statement's request and result."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.merge import Finish, rows_answer
from crescando.engine.join_plan import JoinPlan
from crescando.engine.statement.functions import aggregate_type
from crescando.engine.statement.relations import (
    FirstRows,
    Grouped,
    Join,
    Relation,
    Stored,
    can_be_keys,
    column_id,
)
from crescando.engine.statement.shape import Aggregate, Apply, JoinShape, Kind, Projection, Sort, Term
from crescando.errors import TypeMismatchError
from crescando.expressions.binder.bind import Binder, comparison_key
from crescando.expressions.binder.template import PLANS_MAX, AggregateCall
from crescando.expressions.expression import Call, Expr, Placeholder, connect, identity_of
from crescando.expressions.parameters import Rebind, Slot, fill
from crescando.query.execute.joins.query import SCALAR, Body, JoinQuery, UnshareableError, tables_of
from crescando.query.execute.joins.tree import Branch, Key, Link, TreeBuilder
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.select import GroupClauses, row_bounds, rows_needed
from crescando.schema import ColumnDef, DataType, TableSchema

_LIMIT = Placeholder("\0limit")

_UNCHECKED_BYTES_MAX = 1 << 14
"""A larger shape is validated before it is sent, because it may exceed the limits of a message."""

ASSUMED_ROWS = 1 << 20
"""The size of every table, for decisions that precede the statistics."""


class _JoinBinder(Binder):
    """Binds the value of a scalar subquery as if it were a column."""

    def __init__(self, schema: TableSchema, values: Mapping[int | str, Any]) -> None:
        super().__init__(schema, values)
        self._sides: dict[Key, tuple[Term, ...]] = {}
        """Those of the keys without constants, which are the same at each use."""

    def _call(self, expression: Call) -> Any:
        if expression.op != SCALAR:
            return super()._call(expression)
        outer, self._scale = self._scale, None
        try:
            return self.projection(expression.args[0])
        finally:
            self._scale = outer

    def _operand_types(self, expression: Expr) -> Iterator[DataType]:
        if isinstance(expression, Call) and expression.op == SCALAR:
            return iter([_JoinBinder(self._schema, self._values).projection(expression).type])
        return super()._operand_types(expression)

    def aggregate(self, name: str, call: AggregateCall) -> Aggregate:
        bind = self.key if call.function == "count_distinct" else self.projection
        return Aggregate(call.function, None if call.term is None else bind(call.term), name)

    def conjunction(self, conditions: Sequence[Expr]) -> Term | None:
        return self.predicate(connect("and", *conditions)) if conditions else None

    def sides(self, key: Key) -> tuple[Term, ...]:
        """Return the operands of an equality, as the comparison converts them."""
        bound = self.predicate(Call("=", key))
        return bound.args if isinstance(bound, Apply) and bound.op == "=" else ()

    def is_lookup(self, key: Key) -> bool:
        """Return whether an equality can be the key of a join. It adds no slots."""
        if (sides := self._sides.get(key)) is None:
            trial = _JoinBinder(self._schema, self._values)
            sides = trial.sides(key)
            if not trial.slots:
                self._sides[key] = sides
        return bool(sides) and can_be_keys(*(each.type for each in sides))

    def relation(self, branch: Branch) -> Relation:
        source = branch.table.source
        rows: Stored | Grouped
        if isinstance(source, TableSchema):
            rows = Stored(source.id, source.version)
        else:
            assert branch.inner is not None
            keys = tuple(map(self.projection, source.keys.values()))
            if any(each.type.descriptor.canonical for each in keys):
                raise UnshareableError
            aggregates = tuple(self.aggregate("", each) for each in source.aggregates.values())
            rows = Grouped(self.relation(branch.inner), keys, aggregates)
        where, joins = self.conjunction(branch.filters), tuple(map(self._join, branch.links))
        return Relation(
            branch.table.number, rows, where, joins, tuple(map(self.predicate, branch.conditions))
        )

    def _join(self, link: Link) -> Join:
        pairs = [self._sides.get(key) or self.sides(key) for key in link.keys]
        probes, keys = (tuple(pair[side] for pair in pairs) for side in (0, 1))
        return Join(link.kind, self.relation(link.branch), probes, keys, self.conjunction(link.conditions))


@dataclass(frozen=True, eq=False)
class BoundJoin:
    """A join for some sizes of its tables and some types of its parameters."""

    tree: Branch
    shape: JoinShape
    schemas: Mapping[int, TableSchema]
    slots: Sequence[Slot]
    _with_copies: dict[tuple[int, ...], JoinShape] = field(default_factory=dict)

    @cached_property
    def plan(self) -> JoinPlan:
        """Its analysis, which raises `StatementError` if storage would refuse it."""
        return JoinPlan(self.shape, self.schemas)

    @cached_property
    def floating(self) -> JoinShape:
        """The shape that may read a later state."""
        return replace(self.shape, floats=True)

    def validate(self) -> None:
        """Raise the error of `plan`. A join that has a fallback can leave that to storage."""
        _ = self.plan

    def with_copies(self, tables: tuple[int, ...]) -> JoinShape:
        """Return the shape for copies of some tables; it is kept, because shapes are cached by identity."""
        return self._with_copies.setdefault(tables, replace(self.shape, copies=tables))


class JoinTemplate:
    """A query with its cached `BoundJoin` for each case.

    Attributes
    ----------
    schemas : dict
        Its tables by id.
    outline : hashable
        Equal for the statements that are likely to have one shape.
    """

    def __init__(self, query: JoinQuery) -> None:
        self.query = query
        self.schemas = {x.source.id: x.source for x in query.all_tables if isinstance(x.source, TableSchema)}
        self._bound: dict[Hashable, BoundJoin] = {}
        self._schema = self._columns(None)
        self._groups = groups = (
            GroupClauses(query, self._schema) if query.is_grouped or query.is_distinct else None
        )
        self._outputs = [term for _, term in query.items]
        self._order: list[tuple[int, bool]] = []
        if groups is None:
            self._add_sort_keys()
        elif not all(map(tables_of, groups.keys.values())):
            raise UnshareableError
        elif groups.order and (query.has_limit or query.has_offset):
            groups.order += [(each, False) for each in groups.outputs]  # They break ties, as in DuckDB.
        self.outline = (
            *self.schemas,
            len(query.all_tables),
            len(query.conditions),
            *(x for x, _ in query.items),
        )

    def _outline_tree(self, magnitudes: Mapping[int, int]) -> Branch:
        return TreeBuilder(magnitudes, lambda _: True).branch(self.query.tables, self.query.conditions)

    def is_connected(self) -> bool:
        """Return whether equalities connect its tables, whatever their types."""
        with suppress(UnshareableError):
            self._outline_tree(dict.fromkeys(self.schemas, ASSUMED_ROWS))
            return True
        return False

    def may_multiply_rows(self) -> bool:
        """Return whether it can have more rows than any of its tables."""
        for driver in self.schemas:
            with suppress(UnshareableError):
                if not self._outline_tree(
                    dict.fromkeys(self.schemas, ASSUMED_ROWS) | {driver: 2 * ASSUMED_ROWS}
                ).expands:
                    return False
        return True

    def _add_sort_keys(self) -> None:
        known = list(map(identity_of, self._outputs))
        for each in self.query.order_by:
            for term, is_descending in each.sort_keys(comparison_key(each.term, self._schema)):
                if identity_of(term) not in known:
                    known.append(identity_of(term))
                    self._outputs.append(term)
                self._order.append((known.index(identity_of(term)), is_descending))

    def bind(
        self, values: ParamValues, sizes: Mapping[int, int]
    ) -> tuple[BoundJoin, tuple[Any, ...], Finish[Answer]]:
        """Return the join for one statement, its parameters, and the function that builds its result."""
        offset, limit = row_bounds(self.query.bounds, values)
        values[_LIMIT.key] = rows_needed(offset, limit)
        finish: Finish[Answer]
        if self._groups is None:
            finish = rows_answer(len(self.query.items), self._order, offset, limit)
        else:
            finish = partial(self._groups.finish, values, offset, limit)
        magnitudes = {table: sizes[table].bit_length() for table in self.schemas}
        key = *magnitudes.values(), *map(type, values.values())
        if (bound := self._bound.get(key)) is not None:
            with suppress(Rebind, TypeMismatchError):
                return bound, fill(bound.slots, values), finish
        has_subqueries = any(isinstance(each.source, Body) for each in self.query.all_tables)
        binder = _JoinBinder(self._columns(values) if has_subqueries else self._schema, values)
        tree = TreeBuilder(magnitudes, binder.is_lookup).branch(self.query.tables, self.query.conditions)
        bound = BoundJoin(tree, self._shape(binder, tree), self.schemas, binder.slots)
        if len(bound.shape.encode()) > _UNCHECKED_BYTES_MAX:
            bound.validate()
        if binder.is_reusable:
            self._bound = {**self._bound, key: bound} if len(self._bound) < PLANS_MAX else {}
        return bound, tuple(slot.stored for slot in binder.slots), finish

    def _columns(self, values: ParamValues | None) -> TableSchema:
        """Return the columns of all tables and, given `values`, of grouped subqueries as one schema."""
        columns: list[ColumnDef] = []
        for table in self.query.all_tables:
            number, source = table.number, table.source
            if not isinstance(source, Body):
                columns += (
                    ColumnDef(
                        f"{number}.{x.name}",
                        x.type,
                        True,
                        column_id(number, x.id),
                        declared=x.declared,
                        is_normalised=x.is_normalised,
                    )
                    for x in source.columns
                )
            elif source.is_grouped and values is not None:
                binder = _JoinBinder(TableSchema("join", tuple(columns), ""), values)
                types = {name: binder.projection(term).type for name, term in source.keys.items()}
                for name, call in source.aggregates.items():
                    argument = binder.aggregate(name, call).term
                    types[name] = aggregate_type(call.function, None if argument is None else argument.type)
                columns += (
                    ColumnDef(*each, True, column_id(number, n)) for n, each in enumerate(types.items())
                )
        return TableSchema("join", tuple(columns), "")

    def _shape(self, binder: _JoinBinder, tree: Branch) -> JoinShape:
        root, groups = binder.relation(tree), self._groups
        clauses: dict[str, Any] = {}
        if groups is not None:
            clauses["group_by"] = tuple(map(binder.key, groups.keys.values()))
            clauses["aggregates"] = tuple(binder.aggregate("", each) for each in groups.aggregates.values())
        else:
            names = [name for name, _ in self.query.items] + [""] * len(self._order)
            clauses["projections"] = tuple(map(Projection, names, map(binder.projection, self._outputs)))
            if self.query.has_limit:
                clauses |= {
                    "order": tuple(Sort(*each) for each in self._order),
                    "limit": binder.limit(_LIMIT),
                }
        if wanted := self.query.wanted:
            terms = *wanted.partition, wanted.order.term, wanted.n_rows
            *partition, order, count = (binder.projection(self.query.term(each)) for each in terms)
            direction = wanted.order.is_descending, wanted.order.are_nulls_first
            root = replace(root, first_rows=FirstRows(tuple(partition), order, *direction, count))
        version = self.schemas[root.table].version
        return JoinShape(
            Kind.READ,
            root.table,
            version,
            **clauses,
            names=-1,
            relation=root.encode(),
            tables=tuple(self.schemas),
        )
