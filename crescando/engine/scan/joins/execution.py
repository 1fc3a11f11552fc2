"""One pass: execute up to 64 joins of one shape, as a generator that yields wherever it can be suspended.

A relation is evaluated by preparing a step for each of its joins, smallest first, and then scanning its
source through the steps, most selective first. A table is joined in place if few rows look it up, and is
otherwise scanned first. If few rows are left before such a scan, they are held in memory, and their keys
filter it.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import prod

import numpy as np

from crescando.engine.join_plan import JoinPlan, Types, columns_in, terms_below
from crescando.engine.scan.joins.direct import DirectLookup, can_be_direct
from crescando.engine.scan.joins.estimates import Estimates, variants_of
from crescando.engine.scan.joins.holding import Holder, Holding
from crescando.engine.scan.joins.in_place import LookupInPlace, key_columns
from crescando.engine.scan.joins.kept import KeptIndexes
from crescando.engine.scan.joins.narrow import encodings_of
from crescando.engine.scan.joins.scanner import ProgramSink, Resumable, Scanner, SinkComplete
from crescando.engine.scan.joins.sieve import Request, request_of
from crescando.engine.scan.joins.sources import HeldSource, Source, TableSource
from crescando.engine.scan.joins.steps import Condition, KeyFilter, Lookup, Step, in_order
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.pipeline.first_rows import candidates
from crescando.engine.scan.pipeline.rows import HeldRows, JoinedRows, Queries
from crescando.engine.scan.pipeline.stages import Pipeline, Translate
from crescando.engine.scan.pipeline.totals import GroupTotals, aggregation
from crescando.engine.scan.read.collector import Collector
from crescando.engine.scan.working_memory import held_bytes
from crescando.engine.statement.relations import Grouped, Join, Relation, column_id, split_id
from crescando.engine.statement.shape import Aggregate, ColumnRef, Term

FILTERED_ROWS_MIN, FILTER_RATIO = 1 << 15, 8
"""Keys filter a table of at least this many rows, if it has this many times as many as there are keys."""

DIRECT_SPAN_PER_ROW = 32
"""A relation is joined directly if the range of its key is at most this many times its rows."""

COMPACT_ROWS_MAX, COMPACT_SHARE_MAX = 1 << 14, 1 / 8
"""So few rows are copied and indexed anyway, since their exact domains leave far fewer possible groups."""

KEPT_SHARE = 4
"""Kept indexes can have the memory of a pass divided by this."""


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
    def n_bytes(self) -> int:
        return held_bytes(self.collector) * self._is_limited

    def add(self, rows: JoinedRows) -> None:
        for at, owners in rows.pairs():
            self.collector.add(rows, at, owners, None)
            if self._missing is not None:
                self._missing -= np.bincount(owners, minlength=len(self._missing))
        if self._missing is not None and self._missing.max() <= 0:
            raise SinkComplete


@dataclass(slots=True)
class _Input:
    """A source and the steps that its rows must pass; it has `n_rows` before any filter."""

    source: Source
    steps: list[Step]
    n_rows: int
    queries: Queries
    translate: Translate

    @property
    def n_left(self) -> float:
        """The estimated rows of the source that pass all steps."""
        source = self.source
        return min(source.density * source.n_scanned * prod([x.share for x in self.steps]), source.n_left)

    def pipeline(self) -> Pipeline:
        source, n_left = self.source, self.n_left
        pipeline = Pipeline(source.columns, self.queries, source.n_left, source.n_rows)
        pipeline.translate = self.translate
        if (tests := source.inline_filter) is not None:
            tests.emit(pipeline, source.density)
        for step in self.steps:
            step.emit(pipeline)
            pipeline.n_rows = max(pipeline.n_rows * step.share, n_left)
        return pipeline


class JoinPass:
    """The execution of some queries of one plan."""

    def __init__(self, plan: JoinPlan, estimates: Estimates, indexes: KeptIndexes, scanner: Scanner) -> None:
        self._plan, self._estimates, self._indexes, self._scanner = plan, estimates, indexes, scanner

    def run(
        self, group: ShapeGroup, queries: Queries, *, can_share: bool
    ) -> Generator[Request | None, None, Collector]:
        """Return the collector of the results, or raise `PassFailed`.

        If it `can_share`, it may yield a request before its last scan, which a sieve may then answer.
        """
        output, needed = self._plan.output.shape, set(self._plan.output.used)
        if wanted := self._plan.root.first_rows:
            needed |= columns_in(wanted.terms())
        rows = yield from self._prepare(self._plan.root, needed, queries, None)
        if can_share and isinstance(rows.source, TableSource):
            yield request_of(rows.source, rows.steps, queries)
        if output.is_grouped:
            totals = yield from self._totals(rows, output.group_by, output.aggregates, is_last=True)
            collector = Collector(group, (), queries.evaluator)
            collector.add_groups(*totals.finish())
            return collector
        pipeline = rows.pipeline()
        if wanted and (create := candidates(pipeline, wanted, needed)):
            result = _Output(group, queries)
            for sink in (yield from self._scanner.scan(rows.source, pipeline, create, is_last=True)):
                yield from self._scanner.run([map(result.add, sink.rows())])
            return result.collector
        pipeline.collect(columns=needed)
        first, *others = yield from self._scanner.scan(
            rows.source, pipeline, partial(_Output, group, queries), is_last=True
        )
        for each in others:
            first.collector.merge(each.collector)
        return first.collector

    def _totals(
        self, rows: _Input, keys: Sequence[Term], aggregates: Sequence[Aggregate], *, is_last: bool
    ) -> Resumable[GroupTotals]:
        pipeline = rows.pipeline()
        create = aggregation(pipeline, keys, aggregates)
        first, *others = yield from self._scanner.scan(rows.source, pipeline, create, is_last=is_last)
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
        rows = _Input(source, [], source.n_rows, queries, self._indexes.translations.codes)
        types = self._plan.visible[relation.number]
        conditions = [relation.where] if isinstance(relation.source, Grouped) and relation.where else []
        rows.steps += [Condition(each, queries) for each in (*conditions, *relation.conditions)]
        if key_filter is not None:
            self._scanner.charge(key_filter.index.n_bytes)
            source.restrict([key_filter.column], key_filter.index, rows.translate)
            rows.steps.append(key_filter)
        absent = {column for column in types if split_id(column)[0] != relation.number}
        joins = list(relation.joins)
        while joins:
            joins.sort(key=lambda each: self._estimates.size(each.relation))
            join, own_filter = joins.pop(0), None
            if step := (yield from self._in_place(join, rows, joins)):
                rows.steps += step, *(Condition(each, queries) for each in join.relation.conditions)
                joins += join.relation.joins
                continue
            ready, waiting = in_order(rows.steps, absent)
            still_absent = absent.difference(*(each.adds for each in ready))
            used = needed.union(*(each.needs for each in waiting), *map(_columns_of, joins))
            before = replace(rows, steps=ready)
            if (pair := self._filterable(join, before)) and still_absent.isdisjoint(columns_in(pair[1:])):
                absent = still_absent
                columns = (used | _columns_of(join)) - absent
                held = yield from self._hold(rows.source, before.pipeline(), _among(types, columns))
                rows.source, rows.steps, own_filter = (
                    HeldSource(held),
                    waiting,
                    KeyFilter(*pair, held, queries),
                )
            rows.steps.append((yield from self._scanned(join, rows, used, own_filter)))
        rows.steps, waiting = in_order(rows.steps, absent)
        assert not waiting
        return rows

    def _in_place(self, join: Join, rows: _Input, others: Sequence[Join]) -> Resumable[Step | None]:
        """Return the step that joins a table in place, if that is possible and cheaper than scanning it."""
        estimates, columns = self._estimates, key_columns(join)
        if (
            not columns
            or join.relation.table in self._plan.shape.copies
            or join.relation.number in self._plan.guarding
        ):
            return None
        share, source = estimates.share(join), estimates.sources[join.relation.number]
        shares = *(each.share for each in rows.steps), *map(estimates.share, others)
        if not estimates.prefers_in_place(join, rows.source.n_left * prod([x for x in shares if x < share])):
            return None
        index = yield from self._indexes.covering(
            source.zone_map, columns, self._scanner.bytes_max // KEPT_SHARE
        )
        if index is None or not (step := LookupInPlace(join, source, index)).is_possible:
            return None
        step.share, step.rank = estimates.own_share(join), share
        return step

    def _scanned(
        self, join: Join, rows: _Input, used: set[int], key_filter: KeyFilter | None
    ) -> Resumable[Step]:
        """Scan the relation of a join, and return the step that looks up its rows."""
        types, with_keys = self._plan.visible[join.relation.number], used | _columns_of(join)
        inner = yield from self._prepare(join.relation, with_keys, rows.queries, key_filter)
        pipeline, source = inner.pipeline(), rows.source
        n_partners = max(self._estimates.n_partners(join) or inner.n_rows, 1)
        if key_filter is None and (direct := self._direct(join, inner, pipeline, _among(types, used))):
            self._scanner.charge(direct.n_bytes)
            sinks = yield from self._scanner.scan(
                inner.source, pipeline, partial(ProgramSink, direct.storing(pipeline))
            )
            if direct.is_complete(n_stored := sum([each.n_rows for each in sinks])):
                if join.needs_match:
                    direct.share = direct.rank = min(n_stored / n_partners, 1.0)
                return direct
            pipeline = inner.pipeline()
        held = yield from self._hold(inner.source, pipeline, _among(types, with_keys))
        yield
        lookup = Lookup(join, held, 1.0 if key_filter else held.n_rows / n_partners, rows.queries)
        self._scanner.charge(lookup.index.n_bytes)
        if join.needs_match:
            n_before = source.n_scanned
            source.restrict(join.probes, lookup.index, rows.translate)
            lookup.share = min(lookup.share * n_before / max(source.n_scanned, 1), 1.0)
        return lookup

    def _direct(self, join: Join, inner: _Input, pipeline: Pipeline, types: Types) -> DirectLookup | None:
        if not self._estimates.refine(join.relation):
            return None
        queries, n_left = inner.queries, inner.n_left
        if types and n_left < min(COMPACT_ROWS_MAX, COMPACT_SHARE_MAX * inner.source.n_scanned):
            return None
        is_for_all = len(queries.numbers) == 1 or queries.agree_on(*terms_below(join.relation))
        has_variants = isinstance(inner.source, HeldSource) and len(inner.source.columns.sets) > 1
        may_repeat = has_variants or any(each.expands for each in inner.steps)
        is_unique = self._plan.may_have_unique_key(join) and not may_repeat
        if not can_be_direct(join, is_unique=is_unique, is_for_all=is_for_all):
            return None
        key = pipeline.column(columns_in(join.keys).pop())
        if key is None or key.high - key.low >= DIRECT_SPAN_PER_ROW * n_left:
            return None
        if join.adds_columns and n_left > 2 * (key.high - key.low + 1):  # The key cannot be unique.
            return None
        if (encodings := encodings_of(pipeline, types)) is None:
            return None
        direct = DirectLookup(join, key, encodings, None if is_for_all else queries.mask)
        return direct if direct.n_bytes * KEPT_SHARE < self._scanner.bytes_max else None

    def _filterable(self, join: Join, rows: _Input) -> tuple[ColumnRef, Term] | None:
        """Return a key column of a join and its probe, if that has few enough values to filter it."""
        size, pairs = self._estimates.size(join.relation), zip(join.keys, join.probes, strict=True)
        if join.kind == "not in" or size < FILTERED_ROWS_MIN or rows.n_left * FILTER_RATIO > size:
            return None
        return next(((key, probe) for key, probe in pairs if isinstance(key, ColumnRef)), None)

    def _source(
        self, relation: Relation, queries: Queries, key_filter: KeyFilter | None
    ) -> Resumable[tuple[Source, KeyFilter | None]]:
        """Return a relation's source, and `key_filter` unless that has been applied below it."""
        source, number = relation.source, relation.number
        if not isinstance(source, Grouped):
            return self._estimates.sources[number], key_filter
        below = None
        for n, key in enumerate(source.keys):
            if key_filter and isinstance(key, ColumnRef) and key_filter.column.column == column_id(number, n):
                below, key_filter = KeyFilter(key, key_filter.term, key_filter.held, queries), None
        variants, needed = (
            variants_of(source, queries),
            columns_in([*source.keys, *(x.term for x in source.aggregates)]),
        )
        rows = yield from self._prepare(source.relation, needed, queries.only(list(variants)), below)
        totals = yield from self._totals(rows, source.keys, source.aggregates, is_last=False)
        owners, values = totals.results()
        yield
        set_of = np.array([variants.get(n, 0) for n in range(64)], np.uint64)
        sets = queries.sets if len(variants) == 1 else set_of[owners]
        self._scanner.charge(8 * len(owners) * (len(values) + 1))
        columns = {column_id(number, n): value for n, value in enumerate(values)}
        return HeldSource(HeldRows(columns, sets, len(owners))), key_filter

    def _hold(self, source: Source, pipeline: Pipeline, types: Types) -> Resumable[HeldRows]:
        """Return some columns of the rows that pass a pipeline."""
        holding = Holding(pipeline, types)
        holders = yield from self._scanner.scan(source, pipeline, partial(Holder, holding))
        self._scanner.charge(sum(each.n_bytes for each in holders) // 2)
        return holding.whole(holders)


def _among(types: Types, columns: set[int]) -> Types:
    return {column: kind for column, kind in types.items() if column in columns}


def _columns_of(join: Join) -> set[int]:
    return columns_in([*join.probes, *join.keys, join.condition])
