"""Builds the shape of a step: its part of the tree, with copies in place of its inputs."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from crescando.compute.statement.relations import (
    COPY_IDS,
    RELATIONS_MAX,
    Copied,
    Grouped,
    Relation,
    RelationJoin,
    Stored,
    column_id,
)
from crescando.compute.statement.shape import (
    Apply,
    ColumnRef,
    GroupFilter,
    JoinShape,
    Kind,
    Parameter,
    Projection,
    Term,
)
from crescando.query.execute.joins.binding import JoinRead
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.arrangements import CONSTANTS, constant
from crescando.query.execute.joins.distributed.edges import KeyEdge
from crescando.query.execute.joins.distributed.estimates import COUNT
from crescando.query.execute.joins.distributed.steps import Division, Step
from crescando.schema import DataType, TableSchema


class ResultCopy(NamedTuple):
    """Some columns of the result of a step."""

    step: Step
    indexes: tuple[int, ...]


class StepRead:
    """The shapes of one step, restricted by some edges and by the hash ranges of some expressions.

    Its parameters are those of the statement, `CONSTANTS`, the bounds of each range, and those of `copies`.
    `whole` has the definition of each table that is copied whole, with only the columns of that copy.

    Attributes
    ----------
    copies : dict
        By the id of each copy, the table or the result that supplies it.
    plain, capped, count : JoinRead
        The read; one that fails if its result is large; and one that counts its joined rows.
    """

    def __init__(
        self,
        division: Division,
        step: Step,
        edges: Sequence[KeyEdge],
        sliced: Sequence[Term | None],
        whole: Mapping[int, TableSchema],
        n_parameters: int,
    ) -> None:
        self._division, self._whole, self._n_parameters = division, whole, n_parameters
        self.copies: dict[int, int | ResultCopy] = {}
        self._renamed: dict[Term, Term] = {}
        self._convert = partial(trees.with_columns, columns=self._renamed)
        root = step.root
        for edge, number in zip(edges, trees.unused_numbers(root), strict=False):
            root = self._restricted(root, edge.probes, partial(self._with_keys, edge, number))
        for index, term in enumerate(sliced):
            if term is not None:
                root = self._restricted(root, [term], partial(self._with_hash_range, index))
        root = self._local(root)
        stored = [each.table for each in root.walk() if type(each.source) is Stored]
        table = root.table if root.table in stored else next(iter(stored), step.root.table)
        shape = replace(
            self._clauses(step, sliced),
            table=table,
            schema_version=division.schemas[table].version,
            relation=root.encode(),
            tables=tuple(dict.fromkeys([table, *stored])),
            copies=tuple(self.copies),
        )
        self.plain = JoinRead(shape, division.schemas)
        self.capped = JoinRead(replace(shape, is_capped=True), division.schemas)
        count = replace(shape, projections=(), group_by=(), aggregates=COUNT, group_filter=None, limit=None)
        self.count = JoinRead(count, division.schemas)

    def _clauses(self, step: Step, sliced: Sequence[Term | None]) -> JoinShape:
        """Return a shape with the outputs of a step."""
        outputs = tuple(map(self._convert, step.outputs))
        if step is self._division.final:
            shape = self._division.shape
            if not all(each in step.outputs for each in sliced):  # Other passes have rows of its groups.
                shape = replace(shape, group_filter=None)
            names = [each.name for each in shape.projections]
        else:
            shape, names = JoinShape(Kind.READ, 0, 0, names=-1), [""] * len(outputs)
            if step.is_grouped:
                shape = replace(shape, group_filter=GroupFilter())
            elif step.needs_one_row:
                shape = replace(shape, limit=constant(1, self._n_parameters))
        if not step.is_grouped:
            return replace(shape, projections=tuple(map(Projection, names, outputs)))
        aggregates = trees.converted_aggregates(step.aggregates, self._convert)
        return replace(shape, group_by=outputs, aggregates=aggregates)

    def _restricted(
        self, relation: Relation, terms: Sequence[Term], add: Callable[[Relation, Sequence[Term]], Relation]
    ) -> Relation:
        """Add a test of some expressions to a relation, or to the input of its groups if they are keys."""
        source, keys = relation.source, trees.group_keys(relation)
        is_moved = relation.number in self._division.groups
        if is_moved or not (isinstance(source, Grouped) and set(terms).issubset(keys)):
            return add(relation, terms)
        inner = self._restricted(source.relation, [keys[each] for each in terms], add)
        return replace(relation, source=replace(source, relation=inner))

    def _with_keys(self, edge: KeyEdge, number: int, relation: Relation, probes: Sequence[Term]) -> Relation:
        keys, columns = self._copy(number, ResultCopy(edge.source, edge.indexes))
        join = RelationJoin("semi", Relation(number, keys, None, (), ()), tuple(probes), columns, None)
        return replace(relation, joins=(*relation.joins, join))

    def _with_hash_range(self, index: int, relation: Relation, terms: Sequence[Term]) -> Relation:
        first = self._n_parameters + len(CONSTANTS) + 2 * index
        hashes = Apply("hash_row", (constant(0, self._n_parameters), *terms), DataType.INT64)
        low, high = (Parameter(first + each, DataType.INT64) for each in range(2))
        tests = Apply(">=", (hashes, low), DataType.BOOL), Apply("<=", (hashes, high), DataType.BOOL)
        return replace(relation, conditions=(Apply("and", tests, DataType.BOOL), *relation.conditions))

    def _copy(self, number: int, result: ResultCopy) -> tuple[Copied, tuple[Term, ...]]:
        """Make a result the source of a relation; return that source and its columns."""
        kinds = [result.step.columns[each].type for each in result.indexes]
        self.copies[COPY_IDS + number] = result
        columns = tuple(ColumnRef(column_id(number, n), kind) for n, kind in enumerate(kinds))
        return Copied(COPY_IDS + number, 0, tuple(enumerate(kinds))), columns

    def _copy_of_all(self, number: int, step: Step) -> Copied:
        source, columns = self._copy(number, ResultCopy(step, tuple(range(len(step.columns)))))
        self._renamed.update(zip(step.columns, columns, strict=True))
        return source

    def _source(self, relation: Relation) -> Stored | Grouped:
        source, division = relation.source, self._division
        if relation.number in division.groups:
            return self._copy_of_all(relation.number, division.groups[relation.number])
        if isinstance(source, Grouped):
            inner, keys = self._local(source.relation), tuple(map(self._convert, source.keys))
            return Grouped(inner, keys, trees.converted_aggregates(source.aggregates, self._convert))
        if relation.number not in division.whole:
            return source
        copy_id = COPY_IDS + RELATIONS_MAX + source.table
        self.copies[copy_id] = source.table
        return Copied(
            copy_id, source.version, tuple((x.id, x.type) for x in self._whole[source.table].columns)
        )

    def _local(self, relation: Relation) -> Relation:
        """Return a relation with copies in place of what its processes lack."""
        source, joins, convert = self._source(relation), [], self._convert
        for join in relation.joins:
            child = join.relation
            if isinstance(child.source, Copied):
                joined = child
            elif step := self._division.rows.get(child.number):
                joined = Relation(child.number, self._copy_of_all(child.number, step), None, (), ())
            else:
                joined = self._local(child)
            joins.append(replace(trees.converted_join(join, convert), relation=joined))
        if first := relation.first_rows:
            first = replace(first, partition=tuple(map(convert, first.partition)), order=convert(first.order))
        conditions = tuple(map(convert, relation.conditions))
        return Relation(relation.number, source, relation.where, tuple(joins), conditions, first)
