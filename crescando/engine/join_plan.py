"""Validate an untrusted `JoinShape`, and derive what its programs need. Engines cache the plan."""

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from crescando.compute.statement.functions import aggregate_type
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.ranges import key_ranges, union
from crescando.compute.statement.relations import (
    COPY_IDS,
    RELATIONS_MAX,
    Copied,
    Grouped,
    Placement,
    Relation,
    RelationJoin,
    can_be_keys,
    column_id,
    on_table,
    split_id,
)
from crescando.compute.statement.row_keys import row_key_columns, with_row_key
from crescando.compute.statement.shape import (
    Aggregate,
    ColumnRef,
    JoinShape,
    Kind,
    Projection,
    Shape,
    Term,
    with_options,
)
from crescando.engine.join_rules import all_of, column_pairs, equalities, guarding, with_late_tests
from crescando.engine.plan import ShapePlan, make_plan
from crescando.engine.validate import StaleShape, columns_of, parameters_in, terms_of, validate_shape
from crescando.errors import StatementError, TypeMismatchError
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import FULL_RING, Scope

Types = dict[int, DataType]
"""The columns that a term can use."""

_COUNT = (Aggregate("count", None, "n"),)

_DECODER = msgspec.msgpack.Decoder(Relation)


def columns_in(terms: Iterable[Term | None]) -> set[int]:
    """Return the ids of the columns that some expressions read."""
    return set[int]().union(*(columns_of(each) for each in terms if each is not None))


def indexes_in(terms: Iterable[Term | None]) -> tuple[int, ...]:
    """Return the indexes of the parameters that some expressions use."""
    return tuple(each.index for each in parameters_in(tuple(x for x in terms if x is not None)))


def terms_below(relation: Relation) -> Iterable[Term]:
    """Return the expressions on which the rows of a relation depend."""
    return (term for each in relation.walk() for term in each.terms())


class JoinPlan:
    """A valid join. The constructor raises `StaleShape` or `StatementError`, as `validate_shape` does.

    Attributes
    ----------
    output : ShapePlan
        The clauses that turn the joined rows into the result.
    filters : dict
        By relation, the read on a table that has its filter, and the equalities that its joins imply.
    visible : dict
        By relation, the columns of its rows.
    stored : dict
        By table, the ids of the columns that the join reads.
    guarding : set of int
        See `join_rules.guarding`.
    remote_partitions : list of Relation
        The partitioned tables that are not joined in place.
    can_be_pruned : bool
        Whether storage, which runs no partitioner plug-in, can compute `remote_ranges`.
    """

    def __init__(self, shape: JoinShape, schemas: Mapping[int, TableSchema]) -> None:
        self.shape, self.schemas = shape, {x: schemas[x] for x in shape.tables if x in schemas}
        self.filters: dict[int, ShapePlan] = {}
        self.visible: dict[int, Types] = {}
        try:
            self.root = with_late_tests(_DECODER.decode(shape.relation))
            relations = self.relations = list(self.root.walk())
        except (msgspec.MsgspecError, RecursionError) as error:
            raise StatementError(f"the join is malformed: {error}") from None
        numbers = {each.number for each in relations}
        if len(numbers) < len(relations) or not numbers <= set(range(RELATIONS_MAX)):
            raise StatementError(
                f"a join can have at most {RELATIONS_MAX} tables and subqueries", sqlstate="54001"
            )
        self._add_copies()
        is_routed = shape.table == self.root.table or isinstance(self.root.driving.source, Copied)
        if shape.kind is not Kind.READ or shape.where is not None or not is_routed:
            raise StatementError("a join must be a read of its driving table")
        if shape.table not in self.schemas:
            raise StaleShape(f"table {shape.table} has been altered or dropped")
        clauses = {name: getattr(shape, name) for name in Shape.__struct_fields__}
        output = replace(Shape(**clauses), table=0, names=0)
        if shape.group_filter is not None:
            output = with_options(output, group_filter=shape.group_filter)
        self.output = make_plan(output, _schema(self._check(self.root)))
        terms = (*terms_of(output), *(term for each in relations for term in each.terms()))
        self.parameters = parameters_in(terms + self.output.parameters)
        self.stored: dict[int, set[int]] = {table: set() for table in self.schemas}
        tables = {each.number: each.table for each in relations if not isinstance(each.source, Grouped)}
        for number, column in map(split_id, columns_in(terms)):
            if number in tables:
                self.stored[tables[number]].add(column)
        for each in reversed(relations):
            if each.number in tables:
                self._plan_filter(each)
        self.guarding = guarding(relations, self.visible)
        self.placement = Placement(self.root, self.schemas)
        remote = [x for x in relations if x.number in tables and x.number not in self.placement.in_place]
        self.remote_partitions = [each for each in remote if not self.schemas[each.table].is_reference]
        self.can_be_pruned = not any(carries_positions(self.schemas[x.table]) for x in self.remote_partitions)

    def _add_copies(self) -> None:
        sources = [each.source for each in self.relations if isinstance(each.source, Copied)]
        if {each.table for each in sources} != set(self.shape.copies):
            raise StatementError("the copies of a join do not match its tables")
        for source in sources:
            is_valid = source.table >= COPY_IDS and source.columns
            if not is_valid or self.schemas.setdefault(source.table, source.schema) != source.schema:
                raise StatementError("a copy of a join is malformed")

    def has_whole_groups(self, scope: Scope, parameters: tuple[Any, ...]) -> bool:
        """See `ShapePlan.has_whole_groups`."""
        placement = self.placement
        if scope == (FULL_RING,) or not placement.is_divisible or self.schemas[self.shape.table].is_reference:
            return True
        return any(type(x) is ColumnRef and x.column in placement.aligned for x in self.shape.group_by)

    def remote_ranges(self, parameters: tuple[Any, ...]) -> Scope:
        """Return where the rows of `remote_partitions` that one execution needs can be."""
        found: Scope = ()
        for each in self.remote_partitions:
            own = self.filters.get(each.number)
            found = union(
                found, key_ranges(self.schemas[each.table], own.shape.where if own else None, parameters)
            )
        return found

    def _check(self, relation: Relation) -> Types:
        types = self._source(relation)
        _check_terms(types, (), relation.where)
        for join in relation.joins:
            joined = self._check_join(types, join)
            types = types | joined if join.adds_columns else types
        for condition in relation.conditions:
            _check_terms(types, (), condition)
        if wanted := relation.first_rows:
            _check_terms(types, wanted.terms(), None)
            if columns_of(wanted.count) or not wanted.count.type.is_integer:
                raise TypeMismatchError("the number of rows of each partition must be an integer constant")
        self.visible[relation.number] = types
        return types

    def _plan_filter(self, relation: Relation) -> None:
        terms = [] if relation.where is None else [relation.where]
        for join in relation.joins:
            if join.needs_match and (theirs := self.filters.get(join.relation.number)):
                for probe, key in column_pairs(relation, join):
                    terms += equalities(theirs, key, probe)
        if (where := all_of(terms)) is None:
            return
        schema = self.schemas[relation.table]
        shape = Shape(Kind.READ, schema.id, schema.version, on_table(where), aggregates=_COUNT)
        self.filters[relation.number] = make_plan(shape, with_row_key(schema))

    def _source(self, relation: Relation) -> Types:
        source = relation.source
        if isinstance(source, Grouped):
            read = Shape(Kind.READ, 0, 0, aggregates=source.aggregates, group_by=source.keys)
            validate_shape(read, _schema(self._check(source.relation)))
            kinds = [key.type for key in source.keys]
            kinds += (
                aggregate_type(x.function, None if x.term is None else x.term.type) for x in source.aggregates
            )
            return {column_id(relation.number, n): kind for n, kind in enumerate(kinds)}
        schema = self.schemas.get(source.table)
        if schema is None or schema.version != source.version:
            raise StaleShape(f"table {source.table} has been altered or dropped")
        columns = *schema.columns, *row_key_columns(schema)
        return {column_id(relation.number, each.id): each.type for each in columns}

    def _check_join(self, types: Types, join: RelationJoin) -> Types:
        joined = self._check(join.relation)
        _check_terms(types, join.probes, None)
        _check_terms(joined, join.keys, None)
        _check_terms(types | joined, (), join.condition)
        pairs = zip(join.probes, join.keys, strict=False)
        if len(join.probes) != len(join.keys) or not all(can_be_keys(a.type, b.type) for a, b in pairs):
            raise TypeMismatchError("the keys of a join must have matching types")
        if join.kind == "not in" and (len(join.keys) != 1 or join.condition is not None):
            raise StatementError("NOT IN takes one key and no condition")
        return joined


def _schema(types: Types) -> TableSchema:
    return TableSchema("join", tuple(ColumnDef(str(x), kind, True, x) for x, kind in types.items()), "", id=0)


def _is_column_of(term: Term, types: Types) -> bool:
    return isinstance(term, ColumnRef) and types.get(term.column) is term.type


def _check_terms(types: Types, outputs: Iterable[Term], predicate: Term | None) -> None:
    projections = tuple(Projection("", term) for term in outputs if not _is_column_of(term, types))
    if projections or predicate is not None:
        read = Shape(Kind.READ, 0, 0, predicate, projections, () if projections else _COUNT)
        validate_shape(read, _schema(types))
