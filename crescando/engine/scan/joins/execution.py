"""One pass: execute up to 64 joins of one shape, as a generator that yields wherever it can be suspended.

A relation is evaluated by building an index for each of its joins, smallest first, and then scanning its
source through the resulting steps, most selective first. If few rows are left before a large table's turn,
they are held in memory, and their keys filter the scan of that table.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import prod
from typing import Protocol, TypeVar

import numpy as np

from crescando.engine.expressions.aggregate import finish_value
from crescando.engine.join_plan import JoinPlan, Types, columns_in, indexes_in
from crescando.engine.parallel import Workers
from crescando.engine.scan.joins.holding import Holder, Holding
from crescando.engine.scan.joins.sources import HeldSource, TableSource
from crescando.engine.scan.joins.steps import Condition, KeyFilter, Lookup, Step, in_order
from crescando.engine.scan.match.bitmaps import packed
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.sampling import SampledTable
from crescando.engine.scan.pipeline.rows import HeldRows, JoinedRows, PassFailed, Queries
from crescando.engine.scan.pipeline.stages import Pipeline
from crescando.engine.scan.pipeline.totals import GroupTotals, aggregation
from crescando.engine.scan.read.collector import Collector
from crescando.engine.scan.working_memory import held_bytes
from crescando.engine.statement.relations import Grouped, Join, Relation, column_id, split_id
from crescando.engine.statement.row_errors import JOIN_TOO_LARGE
from crescando.engine.statement.shape import Aggregate, ColumnRef, Term
from crescando.errors import ReadFailedError
from crescando.types import Scope

BLOCK_ROWS, SHARED_BLOCK_ROWS = 1 << 20, 1 << 18
"""The rows between two chances to pause, for one query and for several."""

TASK_ROWS_MIN = 1 << 17
"""The fewest rows that are worth a separate scan task."""

FILTERED_ROWS_MIN, FILTER_RATIO = 1 << 15, 8
"""Keys filter a table of at least this many rows, if it has this many times as many as there are keys."""

T = TypeVar("T")
Resumable = Generator[None, None, T]
Source = TableSource | HeldSource


class _Sink(Protocol):
    @property
    def n_bytes(self) -> int: ...

    def add(self, rows: JoinedRows) -> None: ...


S = TypeVar("S", bound=_Sink)


class _Output:
    """Collects the rows of the results."""

    def __init__(self, group: ShapeGroup, queries: Queries) -> None:
        self.collector = Collector(group, (), queries.evaluator)
        self._is_limited = len(queries.numbers) > 1  # A single result has the collector's own limit.
        shape = group.plan.shape
        is_any = shape.limit is not None and not shape.order
        self._missing = group.constants.scalar(shape.limit).data.copy() if shape.limit and is_any else None
        """With a limit and no order, the rows that each query still needs."""

    @property
    def is_complete(self) -> bool:
        return self._missing is not None and bool(self._missing.max() <= 0)

    @property
    def n_bytes(self) -> int:
        return held_bytes(self.collector) * self._is_limited

    def add(self, rows: JoinedRows) -> None:
        for at, owners in rows.pairs():
            self.collector.add(rows, at, owners, None)
            if self._missing is not None:
                self._missing -= np.bincount(owners, minlength=len(self._missing))


@dataclass(slots=True)
class _Input:
    """A source and the steps that its rows must pass; it has `n_rows` before any filter."""

    source: Source
    steps: list[Step]
    n_rows: int
    queries: Queries

    def pipeline(self) -> Pipeline:
        source, n_left = self.source, self.source.n_rows * self.source.share
        pipeline = Pipeline(source.columns, self.queries, min(n_left, source.n_scanned), source.n_rows)
        for step in self.steps:
            step.emit(pipeline)
            if step.share < 1:
                n_left *= step.share
                pipeline.n_rows = min(pipeline.n_rows, n_left)
        return pipeline


class JoinPass:
    """The execution of some queries on `tables`, by relation. `scope` restricts the driving table.

    Attributes
    ----------
    wanted : int
        The set of the queries that have not been cancelled.
    """

    def __init__(
        self,
        plan: JoinPlan,
        tables: Mapping[int, SampledTable],
        scope: Scope | None,
        workers: Workers,
        should_pause: Callable[[], bool],
        bytes_max: int,
    ) -> None:
        self._plan, self._tables, self._scope = plan, tables, scope
        self._workers, self._should_pause = workers, should_pause
        self._bytes_max, self._n_bytes = bytes_max, 0
        self.wanted = -1

    def run(self, group: ShapeGroup, queries: Queries) -> Resumable[Collector]:
        """Return the collector of the results, or raise `PassFailed`."""
        output, root = self._plan.output.shape, self._plan.root
        if output.is_grouped:
            totals = yield from self._totals(root, output.group_by, output.aggregates, queries, None)
            collector = Collector(group, (), queries.evaluator)
            collector.add_groups(*totals.finish())
            return collector
        needed = columns_in(each.term for each in output.projections)
        rows = yield from self._prepare(root, needed, queries, None)
        pipeline = rows.pipeline()
        pipeline.collect(columns=needed)
        first, *others = yield from self._scan(
            rows.source, pipeline, partial(_Output, group, queries), is_last=True
        )
        for each in others:
            first.collector.merge(each.collector)
        return first.collector

    def _totals(
        self,
        relation: Relation,
        keys: Sequence[Term],
        aggregates: Sequence[Aggregate],
        queries: Queries,
        key_filter: KeyFilter | None,
    ) -> Resumable[GroupTotals]:
        needed = columns_in([*keys, *(each.term for each in aggregates)])
        rows = yield from self._prepare(relation, needed, queries, key_filter)
        pipeline = rows.pipeline()
        create = aggregation(pipeline, keys, aggregates)
        first, *others = yield from self._scan(
            rows.source, pipeline, create, is_last=relation is self._plan.root
        )
        for each in others:
            yield
            first.merge(each)
        yield
        return first

    def _prepare(
        self, relation: Relation, needed: set[int], queries: Queries, key_filter: KeyFilter | None
    ) -> Resumable[_Input]:
        """Build the steps of a relation, whose rows must have the columns `needed`."""
        source, key_filter = yield from self._source(relation, queries, key_filter)
        n_rows, types = source.n_rows, self._plan.visible[relation.number]
        conditions = [relation.where] if isinstance(relation.source, Grouped) and relation.where else []
        steps: list[Step] = [Condition(each, queries) for each in (*conditions, *relation.conditions)]
        if key_filter is not None:
            self._charge(key_filter.index.n_bytes)
            source.restrict([key_filter.column], key_filter.index)
            steps.append(key_filter)
        absent = {column for column in types if split_id(column)[0] != relation.number}
        joins = sorted(relation.joins, key=lambda each: self._size(each.relation))
        while joins:
            join, own_filter, (ready, waiting) = joins[0], None, in_order(steps, absent)
            still_absent = absent.difference(*(each.adds for each in ready))
            used = needed.union(*(each.needs for each in waiting), *map(_columns_of, joins))
            if (pair := self._filterable(join, source, ready)) and still_absent.isdisjoint(
                columns_in(pair[1:])
            ):
                absent = still_absent
                held = yield from self._hold(_Input(source, ready, n_rows, queries), types, used - absent)
                source, steps, own_filter = HeldSource(held), waiting, KeyFilter(*pair, held, queries)
            del joins[0]
            inner = yield from self._prepare(join.relation, used, queries, own_filter)
            held = yield from self._hold(inner, self._plan.visible[join.relation.number], used)
            yield
            lookup = Lookup(join, held, 1.0 if own_filter else held.n_rows / max(inner.n_rows, 1), queries)
            self._charge(lookup.index.n_bytes)
            steps.append(lookup)
            if lookup.needs_match:
                source.restrict(join.probes, lookup.index)
        steps, waiting = in_order(steps, absent)
        assert not waiting
        return _Input(source, steps, n_rows, queries)

    def _size(self, relation: Relation) -> int:
        return self._tables[relation.driving.number].table.n_stored

    def _filterable(self, join: Join, source: Source, steps: Sequence[Step]) -> tuple[ColumnRef, Term] | None:
        """Return a key column of a join and its probe, if that has few enough values to filter it."""
        size, pairs = self._size(join.relation), zip(join.keys, join.probes, strict=True)
        if join.kind == "not in" or size < FILTERED_ROWS_MIN:
            return None
        if source.n_rows * source.share * prod(each.share for each in steps) * FILTER_RATIO > size:
            return None
        return next(((key, probe) for key, probe in pairs if isinstance(key, ColumnRef)), None)

    def _source(
        self, relation: Relation, queries: Queries, key_filter: KeyFilter | None
    ) -> Resumable[tuple[Source, KeyFilter | None]]:
        """Return a relation's source, and `key_filter` unless that has been applied below it."""
        source, number = relation.source, relation.number
        if not isinstance(source, Grouped):
            scope = self._scope if number == self._plan.root.driving.number else None
            filters = self._plan.filters.get(number)
            return TableSource(number, self._tables[number], filters, queries, scope), key_filter
        below = None
        for n, key in enumerate(source.keys):
            if key_filter and isinstance(key, ColumnRef) and key_filter.column.column == column_id(number, n):
                below, key_filter = KeyFilter(key, key_filter.term, key_filter.held, queries), None
        terms = [*source.keys, *(each.term for each in source.aggregates)]
        variants = queries.variants(
            indexes_in(terms + [x for y in source.relation.walk() for x in y.terms()])
        )
        totals = yield from self._totals(
            source.relation, source.keys, source.aggregates, queries.only(list(variants)), below
        )
        owners, values, accumulators = totals.finish()
        for accumulator in accumulators:
            yield
            try:
                values.append(finish_value(accumulator.states(), len(owners)))
            except ReadFailedError as error:
                raise PassFailed(str(error)) from None
        set_of = np.array([variants.get(n, 0) for n in range(64)], np.uint64)
        sets = queries.sets if len(variants) == 1 else set_of[owners]
        self._charge(8 * len(owners) * (len(values) + 1))
        columns = {column_id(number, n): value for n, value in enumerate(values)}
        return HeldSource(HeldRows(columns, sets, len(owners))), key_filter

    def _hold(self, rows: _Input, types: Types, columns: set[int]) -> Resumable[HeldRows]:
        """Return the rows of an input, with those of `columns` that are among its `types`."""
        pipeline = rows.pipeline()
        holding = Holding(pipeline, {column: kind for column, kind in types.items() if column in columns})
        holders = yield from self._scan(rows.source, pipeline, partial(Holder, holding), is_last=False)
        self._charge(sum(each.n_bytes for each in holders) // 2)
        return holding.whole(holders)

    def _scan(
        self, source: Source, pipeline: Pipeline, create: Callable[[], S], *, is_last: bool
    ) -> Resumable[list[S]]:
        """Pass all rows of a source through a pipeline, to one sink per scan task."""
        n_tasks = min(self._workers.width, max(source.n_scanned // TASK_ROWS_MIN, 1))
        block_rows = BLOCK_ROWS if pipeline.sets is None else SHARED_BLOCK_ROWS
        sinks = [create() for _ in range(n_tasks)]

        def task(blocks: Iterator[JoinedRows], sink: S) -> Iterator[None]:
            for block in blocks:
                if is_last and self.wanted >= 0:
                    block.sets = block.each_set & np.uint64(self.wanted)
                    wanted = packed(block.sets != 0)[0]
                    block.selection = wanted if block.selection is None else block.selection & wanted
                for rows in pipeline.flow(block):
                    if rows.n_rows:
                        sink.add(rows)
                        self._check_memory(sum(each.n_bytes for each in sinks))
                        if isinstance(sink, _Output) and sink.is_complete:
                            return
                    yield

        tasks = list(map(task, source.parts(n_tasks, block_rows), sinks))
        while tasks:
            yield
            work = [partial(self._resume, each) for each in tasks]
            paused = [work[0]()] if len(work) == 1 else self._workers.run(work)
            tasks = [each for each, is_paused in zip(tasks, paused, strict=True) if is_paused]
        return sinks

    def _resume(self, task: Iterator[None]) -> bool:
        with np.errstate(all="ignore"):
            return any(self._should_pause() for _ in task)

    def _charge(self, n_bytes: int) -> None:
        self._n_bytes += n_bytes
        self._check_memory(0)

    def _check_memory(self, n_bytes: int) -> None:
        if self._n_bytes + n_bytes > self._bytes_max:
            raise PassFailed(
                f"{JOIN_TOO_LARGE} {self._bytes_max >> 20} MiB of memory on one storage process; "
                "filter its tables, or select fewer columns or groups"
            )


def _columns_of(join: Join) -> set[int]:
    return columns_in([*join.probes, *join.keys, join.condition])
