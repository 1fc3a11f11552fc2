"""Divides the tree of a join into steps, each of which storage can run where its driving table is."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from crescando.compute.statement.relations import Grouped, Lack, Placement, Relation, RelationJoin
from crescando.compute.statement.shape import Aggregate, ColumnRef, Term
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.arrangements import Arrangement
from crescando.query.execute.joins.distributed.trees import Schemas


class Layout(NamedTuple):
    """Where the rows of a join are."""

    n_partitions: int
    lack: Lack
    """What storage processes do not have."""
    whole: frozenset[int]
    """The tables that are copied whole and kept, instead of being read by a step."""
    is_cautious: bool = False
    """Whether a row error rules out the plans that evaluate expressions before the joins that guard them."""

    def shares_references(self) -> bool:
        """Return whether every process has the reference tables."""
        return self.lack is Lack.NOT_LOCAL


@dataclass(eq=False)
class Step:
    """A read of the rows of `root`, in which copies replace the results of its `inputs`."""

    root: Relation
    outputs: tuple[Term, ...]
    columns: tuple[Term, ...]
    """The expressions of other steps for which its outputs and aggregates stand."""
    is_grouped: bool
    aggregates: tuple[Aggregate, ...] = ()
    needs_one_row: bool = False
    inputs: list[Step] = field(default_factory=list)

    def reads(self) -> set[Step]:
        """Return this step and all that must precede it."""
        return {self}.union(*(each.reads() for each in self.inputs))


class Division:
    """The steps of an arrangement.

    Attributes
    ----------
    rows, groups : dict
        By relation, the step that replaces it with all its joins, or that replaces only its grouped source.
    whole : set of int
        The relations that read a whole copy of their table.
    final : Step
        The step that returns the result.
    """

    def __init__(self, arrangement: Arrangement, schemas: Schemas, layout: Layout) -> None:
        self.root, self.shape = arrangement
        self.schemas, self.layout, self._placement = schemas, layout, Placement(self.root, schemas)
        self.rows: dict[int, Step] = {}
        self.groups: dict[int, Step] = {}
        self.whole: set[int] = set()
        self._visit(self.root, is_in_place=True)
        shape = self.shape
        outputs = shape.group_by if shape.is_grouped else tuple(each.term for each in shape.projections)
        self.final = Step(self.root, outputs, (), shape.is_grouped, shape.aggregates)
        self.steps = [*self.rows.values(), *self.groups.values(), self.final]
        for each in self.steps:
            each.inputs = list(self._inputs(each.root))

    def _is_shared(self, table: int) -> bool:
        return self.schemas[table].is_reference and self.layout.shares_references()

    def _is_everywhere(self, relation: Relation) -> bool:
        return self._is_shared(relation.table) or relation.table in self.layout.whole

    def _visit(self, relation: Relation, *, is_in_place: bool) -> None:
        """Decide how a step reads a relation, which either `is_in_place` or is needed on every process."""
        source, aligned = relation.source, self._placement.aligned_columns(relation)
        if isinstance(source, Grouped):
            is_in_place = is_in_place and bool(aligned)
            is_moved = not (is_in_place or self._is_everywhere(relation))
            if is_moved:
                columns = tuple(trees.group_columns(relation))
                self.groups[relation.number] = Step(
                    source.relation, source.keys, columns, True, source.aggregates
                )
            self._visit(source.relation, is_in_place=is_in_place or is_moved)
        elif not (is_in_place or self._is_shared(source.table)):
            self.whole.add(relation.number)
        for join in relation.joins:
            child = join.relation
            is_stored_here = self.layout.lack is not Lack.NOT_STORED or child.table == relation.table
            if is_in_place and is_stored_here and self._placement.is_in_place(relation, aligned, join):
                self._visit(child, is_in_place=True)
            elif self._is_everywhere(child) or self._merges_groups(child):
                self._visit(child, is_in_place=False)
            else:
                self.rows[child.number] = self._step_of(join)
                self._visit(child, is_in_place=True)

    def _merges_groups(self, relation: Relation) -> bool:
        return isinstance(relation.source, Grouped) and not self._placement.aligned_columns(relation)

    def _step_of(self, join: RelationJoin) -> Step:
        """Return the step that reads those columns of a joined relation which the rest of the tree uses."""
        child, inside = join.relation, trees.numbers_below(join.relation)
        terms = [term for each in self.root.walk() if each.number not in inside for term in each.terms()]
        used = trees.references([*terms, *trees.output_terms(self.shape)])
        columns = tuple(sorted((x for x in used if trees.number_of(x) in inside), key=attrgetter("column")))
        if not columns:
            if isinstance(child.source, Grouped):
                first = trees.group_columns(child)[0]
            else:
                first = trees.stored_column(child, self.schemas, self.schemas[child.table].columns[0].name)
            return Step(child, (first,), (first,), False, needs_one_row=not join.adds_columns)
        ignores_duplicates = not join.adds_columns and all(map(trees.survives_grouping, columns))
        is_grouped = ignores_duplicates and not trees.has_unique_key(columns, child, self.schemas)
        return Step(child, columns, columns, is_grouped)

    def _inputs(self, relation: Relation) -> Iterator[Step]:
        if relation.number in self.groups:
            yield self.groups[relation.number]
        elif isinstance(relation.source, Grouped):
            yield from self._inputs(relation.source.relation)
        for child in (each.relation for each in relation.joins):
            yield from [self.rows[child.number]] if child.number in self.rows else self._inputs(child)

    def can_evaluate(self, relation: Relation, term: Term) -> bool:
        """Return whether the step that reads a relation has all columns of an expression."""
        missing = {each for each in trees.references([term]) if trees.number_of(each) != relation.number}
        for column in missing:
            children = (each.relation for each in relation.joins if each.adds_columns)
            if not any(
                column in self.rows[x.number].columns
                if x.number in self.rows
                else self.can_evaluate(x, column)
                for x in children
            ):
                return False
        return True

    def runs_on_one_process(self, step: Step) -> bool:
        """Return whether a reference table or a copy drives a step."""
        relation = step.root
        while isinstance(relation.source, Grouped) and relation.number not in self.groups:
            relation = relation.source.relation
        is_copy = relation.number in self.groups or relation.number in self.whole
        return is_copy or self.schemas[relation.table].is_reference

    def has_whole_groups(self, step: Step) -> bool:
        """Return whether each group of a step has all its rows on one process."""
        aligned = self._placement.aligned_columns(step.root)
        keys = [each for each in step.outputs if isinstance(each, ColumnRef)]
        return self.runs_on_one_process(step) or any(each.column in aligned for each in keys)

    def lookups(self) -> Iterator[tuple[Relation, RelationJoin]]:
        """Yield each join that looks up a copy, from the top down, with the root of the rows that do so."""

        def visit(relation: Relation, root: Relation) -> Iterator[tuple[Relation, RelationJoin]]:
            for join in relation.joins:
                is_copy = join.relation.number in self.rows or join.relation.number in self.groups
                if is_copy and join.keys and join.kind != "not in":
                    yield root, join
            if isinstance(relation.source, Grouped):
                yield from visit(relation.source.relation, relation.source.relation)
            for join in relation.joins:
                is_same_level = join.kind == "inner" and join.relation.number not in self.rows
                yield from visit(join.relation, root if is_same_level else join.relation)

        return visit(self.root, self.root)

    def key_step(
        self, root: Relation, lookup: RelationJoin, is_helpful: Callable[[RelationJoin], bool]
    ) -> Step | None:
        """Return an additional step that reads the keys which a join will look up, or a superset.

        It keeps the other joins that those keys need, and those for which `is_helpful` is true.
        """
        if not all(map(trees.survives_grouping, lookup.probes)):
            return None
        rows = self._pruned(root, lookup, trees.numbers_in(lookup.probes), is_helpful)
        if not all(self.can_evaluate(rows, each) for each in lookup.probes):
            return None
        keys = tuple(dict.fromkeys(lookup.probes))
        is_grouped = not trees.has_unique_key(keys, rows, self.schemas)
        return Step(rows, keys, keys, is_grouped, inputs=list(self._inputs(rows)))

    def _pruned(
        self,
        relation: Relation,
        lookup: RelationJoin,
        needed: set[int],
        is_helpful: Callable[[RelationJoin], bool],
    ) -> Relation:
        wanted: list[RelationJoin] = []
        for join in reversed([each for each in relation.joins if each is not lookup]):
            below = trees.numbers_below(join.relation)
            if below & needed or (lookup.relation.number not in below and is_helpful(join)):
                needed |= trees.numbers_in([*join.probes, *join.keys, join.condition])
                if join.kind == "inner" and join.relation.number not in self.rows:
                    join = replace(join, relation=self._pruned(join.relation, lookup, needed, is_helpful))
                wanted.insert(0, join)
        rows = replace(relation, joins=(), conditions=(), first_rows=None)
        for join in wanted:
            # A semi-join shows its columns only to its own expressions.
            trial = replace(rows, joins=(*rows.joins, replace(join, kind="inner")))
            terms = [*join.probes, *join.keys, *filter(None, [join.condition])]
            if all(self.can_evaluate(trial, each) for each in terms):
                rows = replace(rows, joins=(*rows.joins, join))
        return replace(rows, conditions=tuple(x for x in relation.conditions if self.can_evaluate(rows, x)))
