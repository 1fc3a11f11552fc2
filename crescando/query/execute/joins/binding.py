"""Binds the tree of a join to a `JoinShape`, and builds each statement's request and result."""

import copy
from collections.abc import Hashable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.backend import Backend
from crescando.client.execution.merge import Finish, rows_answer
from crescando.compute.statement.ranges import union
from crescando.compute.statement.relations import (
    FirstRows,
    Grouped,
    Lack,
    Relation,
    RelationJoin,
    Stored,
    can_be_keys,
)
from crescando.compute.statement.row_keys import has_row_key
from crescando.compute.statement.shape import Apply, JoinShape, Kind, Projection, Sort, Term
from crescando.engine.join_plan import JoinPlan
from crescando.errors import TypeMismatchError
from crescando.expressions.binder.group_filters import bind_group_filter
from crescando.expressions.binder.key_ranges import RangeResolver, Ranges
from crescando.expressions.binder.template import PLANS_MAX
from crescando.expressions.expression import Call, Expr, Placeholder, connect, identity_of
from crescando.expressions.parameters import Rebind, Slot, fill
from crescando.query.execute.bounds import row_bounds
from crescando.query.execute.groups import GroupClauses
from crescando.query.execute.joins.by_key import KeyJoin
from crescando.query.execute.joins.columns import JoinBinder, tables_of
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.joins.query import Body, JoinQuery
from crescando.query.execute.joins.tree import Branch, Key, Link, TreeBuilder
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.select import rows_needed
from crescando.roles.protocol.requests import Request
from crescando.schema import ReferencePartition, TableSchema
from crescando.types import FULL_RING, REFERENCE_RANGE

_LIMIT = Placeholder("\0limit")

_UNCHECKED_BYTES_MAX = 1 << 14
"""A larger shape is validated before it is sent, because it may exceed the limits of a message."""

ASSUMED_ROWS = 1 << 20
"""The size of every table, for decisions that precede the statistics."""


class _TreeBinder(JoinBinder):
    """Binds the tree of a join."""

    def __init__(self, values: Mapping[int | str, Any]) -> None:
        super().__init__(values)
        self._sides: dict[Key, tuple[Term, ...]] = {}
        """Those of the keys without constants, which are the same at each use."""

    def conjunction(self, conditions: Sequence[Expr]) -> Term | None:
        return self.row_filter(connect("and", *conditions)) if conditions else None

    def is_lookup(self, key: Key) -> bool:
        """Return whether an equality can be the key of a join. It adds no slots."""
        if (sides := self._sides.get(key)) is None:
            trial = self.trial()
            sides = _sides(trial, key)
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
                raise UnshareableError(
                    "a subquery groups by a type whose equal values can differ, such as numeric"
                )
            aggregates = tuple(self.aggregate("", each) for each in source.aggregates.values())
            rows = Grouped(self.relation(branch.inner), keys, aggregates)
        where, joins = self.conjunction(branch.filters), tuple(map(self._join, branch.links))
        return Relation(
            branch.table.number, rows, where, joins, tuple(map(self.predicate, branch.conditions))
        )

    def _join(self, link: Link) -> RelationJoin:
        pairs = [self._sides.get(key) or _sides(self, key) for key in link.keys]
        probes, keys = (tuple(pair[side] for pair in pairs) for side in (0, 1))
        return RelationJoin(
            link.kind, self.relation(link.branch), probes, keys, self.conjunction(link.conditions)
        )


def _sides(binder: JoinBinder, key: Key) -> tuple[Term, ...]:
    """Return the operands of an equality, as the comparison converts them."""
    bound = binder.predicate(Call("=", key))
    return bound.args if isinstance(bound, Apply) and bound.op == "=" else ()


@dataclass(frozen=True, eq=False)
class JoinRead:
    """The shape of a join with its tables."""

    shape: JoinShape
    schemas: Mapping[int, TableSchema]

    @cached_property
    def plan(self) -> JoinPlan:
        """Its analysis, which raises `StatementError` if storage would refuse it."""
        return JoinPlan(self.shape, self.schemas)

    def request(self, backend: Backend, parameters: tuple[Any, ...]) -> Request:
        """Return one execution, for the processes from which its result can come."""
        ranges = self.ranges(parameters) if backend.config.borders() else (FULL_RING,)
        return Request(self.shape, parameters, ranges, schema=self.schemas[self.shape.table])

    def ranges(self, parameters: tuple[Any, ...]) -> Ranges:
        """Return the key ranges from which the result of one execution can come."""
        return self._resolver.fixed_ranges or self._resolver.ranges_of(parameters)

    @cached_property
    def _resolver(self) -> RangeResolver:
        plan = self.plan
        if not plan.placement.is_divisible:
            # One process computes all of it, so it counts as a read of a reference table.
            return RangeResolver(
                replace(self.schemas[self.shape.table], partition=ReferencePartition()), None
            )
        own = plan.filters.get(plan.root.driving.number)
        return RangeResolver(self.schemas[self.shape.table], None if own is None else own.shape.where)


@dataclass(frozen=True, eq=False)
class BoundJoin(JoinRead):
    """A join for some sizes of its tables and some types of its parameters."""

    tree: Branch
    root: Relation
    slots: Sequence[Slot]

    @cached_property
    def floating(self) -> JoinShape:
        """The shape that may read a later state."""
        return replace(self.shape, floats=True)

    @cached_property
    def by_key(self) -> KeyJoin | None:
        """Its lookups, if it names its first rows by a unique key."""
        return KeyJoin.of(self.shape, self.root, self.schemas, len(self.slots))

    def local_ranges(self, parameters: tuple[Any, ...]) -> Ranges:
        """Return ranges that send an execution to the one process with all its rows, if its filters name one.

        Otherwise, or if the join needs no copies anyway, the result is empty.
        """
        if not (self.plan.remote_partitions and self.plan.can_be_pruned):
            return ()
        point, *others = self.plan.remote_ranges(parameters)
        own = self.ranges(parameters)
        is_local = point.low == point.high and not others and own in ((point,), (REFERENCE_RANGE,))
        return union((point,), own) if is_local else ()

    def remote_tables(self, lack: Lack) -> set[int]:
        """Return the tables that are not joined in place, given what storage processes do not have."""
        placement = self.plan.placement
        if lack is Lack.NOT_STORED:
            return set(self.schemas) - {self.shape.table}
        return placement.remote if lack is Lack.NOT_SHARED else placement.remote - placement.references

    def validate(self) -> None:
        """Raise the error of `plan`. A join that has a fallback can leave that to storage."""
        _ = self.plan


class JoinTemplate:
    """A query with its cached `BoundJoin` for each case. Its statement was `written` with some tables.

    Attributes
    ----------
    schemas : dict
        Its tables by id.
    outline : hashable
        Equal for the statements that are likely to have one shape.
    """

    def __init__(self, query: JoinQuery, written: Sequence[TableSchema] = ()) -> None:
        self.query, self._is_capped = query, False
        stored = [each.source for each in query.all_tables if isinstance(each.source, TableSchema)]
        # The target of a merge has the row key, which other scans of its table lack.
        self.schemas = {each.id: each for each in (*stored, *filter(has_row_key, stored))}
        self._assumed = {each.id: each.version for each in written if each.id not in self.schemas}
        self._bound: dict[Hashable, BoundJoin] = {}
        self._gathers: bool | None = None
        self._groups = groups = GroupClauses(query) if query.is_grouped or query.is_distinct else None
        self._wanted = None if groups is None else groups.wanted(_LIMIT)
        self._outputs = [term for _, term in query.items]
        self._order: list[tuple[int, bool]] = []
        if groups is None:
            self._add_sort_keys()
        elif not all(map(tables_of, groups.keys.values())):
            raise UnshareableError("it groups by a constant")
        elif groups.order and (query.has_limit or query.has_offset):
            groups.order += [(each, False) for each in groups.outputs]  # They break ties, as in DuckDB.
        self.outline = (
            *self.schemas,
            len(query.all_tables),
            len(query.conditions),
            *(x for x, _ in query.items),
        )

    @property
    def returns_all_rows(self) -> bool:
        """Whether storage returns every joined row, so that the result can be streamed."""
        return self._groups is None and not (self.query.has_limit or self.query.wanted)

    @property
    def has_plain_result(self) -> bool:
        """See `SqlPlan.has_plain_result`."""
        return self._groups is None or self._groups.is_plain

    @property
    def needs_all_rows(self) -> bool:
        """Whether the client needs all those rows before it can return the first."""
        return bool(self._order) or self.query.has_offset

    def capped(self) -> JoinTemplate:
        """Return a twin whose shapes are capped; see `Shape.is_capped`."""
        twin = copy.copy(self)
        twin._is_capped, twin._bound = True, {}
        return twin

    def _outline_tree(self, magnitudes: Mapping[int, int]) -> Branch:
        return TreeBuilder(magnitudes, lambda _: True).branch(self.query.tables, self.query.conditions)

    def require_connected(self) -> None:
        """Raise `UnshareableError` unless equalities connect its tables, whatever their types."""
        self._outline_tree(dict.fromkeys(self.schemas, ASSUMED_ROWS))

    def may_multiply_rows(self) -> bool:
        """Return whether it can have more rows than any of its tables."""
        for driver in self.schemas:
            with suppress(UnshareableError):
                if not self._outline_tree(
                    dict.fromkeys(self.schemas, ASSUMED_ROWS) | {driver: 2 * ASSUMED_ROWS}
                ).expands:
                    return False
        return True

    def gathers(self, values: ParamValues) -> bool:
        """Return whether it starts from groups that have rows in several partitions, so that no table stays.

        Reference tables count as the smaller ones, and `values` as typical.
        """
        if self._gathers is None and self._starts_from_groups():
            sizes = {x: ASSUMED_ROWS // (4 if y.is_reference else 1) for x, y in self.schemas.items()}
            bound, parameters, _ = self.bind(ParamValues(values), sizes)
            stays = bound.plan.placement.is_divisible or self.schemas[bound.shape.table].is_reference
            self._gathers = not (stays or bound.local_ranges(parameters))
        return bool(self._gathers)

    def _starts_from_groups(self) -> bool:
        return any(each.kind == "inner" and isinstance(each.source, Body) for each in self.query.tables)

    def _add_sort_keys(self) -> None:
        known = list(map(identity_of, self._outputs))
        for each in self.query.order_by:
            for term, is_descending in each.sort_keys(self.query.comparison_key(each.term)):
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
        binder = _TreeBinder(values)
        tree = TreeBuilder(magnitudes, binder.is_lookup).branch(self.query.tables, self.query.conditions)
        root, shape = self._shape(binder, tree, values)
        bound = BoundJoin(shape, self.schemas, tree, root, binder.slots)
        if len(bound.shape.encode()) > _UNCHECKED_BYTES_MAX:
            bound.validate()
        if binder.is_reusable:
            self._bound = {**self._bound, key: bound} if len(self._bound) < PLANS_MAX else {}
        return bound, tuple(slot.stored for slot in binder.slots), finish

    def _shape(self, binder: _TreeBinder, tree: Branch, values: ParamValues) -> tuple[Relation, JoinShape]:
        root, groups = binder.relation(tree), self._groups
        clauses: dict[str, Any] = {}
        if groups is not None:
            clauses["group_by"] = tuple(map(binder.key, groups.keys.values()))
            clauses["aggregates"] = tuple(binder.aggregate("", each) for each in groups.aggregates.values())
            if self._wanted is not None:
                keys, aggregates = clauses["group_by"], clauses["aggregates"]
                clauses["group_filter"] = bind_group_filter(binder, values, self._wanted, keys, aggregates)
        else:
            names = [name for name, _ in self.query.items] + [""] * len(self._order)
            clauses["projections"] = tuple(map(Projection, names, map(binder.projection, self._outputs)))
            if self.query.has_limit:
                clauses |= {
                    "order": tuple(Sort(*each) for each in self._order),
                    "limit": binder.limit(_LIMIT),
                }
        if wanted := self.query.wanted:
            terms = *wanted.partition, wanted.n_rows
            *partition, count = (binder.projection(self.query.term(each)) for each in terms)
            order = binder.key(self.query.term(wanted.order.term))  # Equal values must tie.
            direction = wanted.order.is_descending, wanted.order.are_nulls_first
            root = replace(root, first_rows=FirstRows(tuple(partition), order, *direction, count))
        version = self.schemas[root.table].version
        return root, JoinShape(
            Kind.READ,
            root.table,
            version,
            **clauses,
            names=-1,
            relation=root.encode(),
            tables=tuple(self.schemas),
            assumed=tuple(self._assumed.items()),
            is_capped=self._is_capped,
        )
