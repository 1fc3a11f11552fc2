"""The *sieve*: one scan of a driving table that selects the rows for passes of different shapes.

As in CJOIN, each query has a bit, and each tested column has one table from its values to the queries that
accept them. A query without a test of that column keeps its bit. A column is thus decoded and looked up once
for all queries. Each pass receives a bitmap, and then reads only those rows. The sieve evaluates no
expression, so it cannot fail.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import accumulate
from typing import NamedTuple

import numpy as np

from crescando.engine.kernels.base import U64
from crescando.engine.kernels.pipelines import MARK, Lane
from crescando.engine.scan.joins import scanner
from crescando.engine.scan.joins.scanner import ProgramSink, Resumable, Scanner
from crescando.engine.scan.joins.sources import TableSource
from crescando.engine.scan.joins.steps import KeySets, Step
from crescando.engine.scan.pipeline.program import ROW_NUMBERS, TRUE, Program
from crescando.engine.scan.pipeline.rows import JoinedRows, Queries, StoredPart, unite
from crescando.engine.statement.relations import split_id
from crescando.engine.storage.segment import Block, Segment

ROWS_MIN = 1 << 19
"""A shorter scan does not wait for a sieve."""

SPAN_MAX = 1 << 19
"""The most values of a column's table, which should stay in the cache."""

SHARE_MAX = 0.5
"""A single query gains too little from a test that keeps more of the rows."""

COLUMN_COST, _PASS_COST, _OWN_COST, _OWN_SHARED_COST = 1.2, 0.15, 2.0, 5.0
"""Per row: what the sieve spends on a column and on a pass, and what a pass of one or more queries saves."""


class Request(NamedTuple):
    """A pass that is about to scan its driving table. `tests` are by the table's own column ids."""

    source: TableSource
    tests: dict[int, KeySets]
    n_queries: int

    @property
    def saving(self) -> float:
        """The estimated cost of applying its tests itself."""
        source = self.source
        return _OWN_COST * source.n_left if self.n_queries == 1 else _OWN_SHARED_COST * source.n_scanned


def request_of(source: TableSource, steps: Sequence[Step], queries: Queries) -> Request | None:
    """Return the request of a pass that could gain from a sieve."""
    n_queries, found = queries.numbers[-1] + 1, list[KeySets]()
    if source.n_scanned < ROWS_MIN:
        return None
    for step in steps:
        if step.share <= SHARE_MAX or step.separates_queries:
            found += step.key_sets(queries.mask, SPAN_MAX)
    if source.filter is not None and (found or n_queries > 1):
        found += source.filter.key_sets(source.columns)
    tests = {
        split_id(x.column)[1]: x for x in found if split_id(x.column)[0] == source.number and len(x.keys)
    }
    return Request(source, tests, n_queries) if tests else None


def sift(requests: Sequence[Request], tasks: Scanner) -> Resumable[None]:
    """Compute the row bitmaps of at most 64 queries on one table, if that saves work."""
    zone_map, selections = requests[0].source.zone_map, [x.source.columns.extent.selected for x in requests]
    masks = [each for each in selections if each is not None]
    runs = zone_map.runs(np.logical_or.reduce(masks) if len(masks) == len(selections) else None)
    n_rows, ranges = sum([each.n_rows for each in runs]), _shared_columns(requests)
    requests = [each for each in requests if each.tests.keys() & ranges.keys()]
    if sum([each.saving for each in requests]) <= n_rows * (
        COLUMN_COST * len(ranges) + _PASS_COST * len(requests)
    ):
        return
    shifts = list(accumulate((each.n_queries for each in requests), initial=0))
    program, accepted = Program(), TRUE
    for column, (low, high) in ranges.items():
        yield
        table = _united(requests, shifts, column, low, high)
        # The number of a NULL is arbitrary, but each pass repeats its tests on the rows that it receives.
        values = program.load(program.lane(partial(_column, column)), ROW_NUMBERS)
        accepted = program.both(accepted, program.load(program.lane(Lane(table)), values.plus(-low)))
    segments = {each.segment for each in runs}
    bitmaps = [{x: np.zeros(x.n_rows // 64 + 2, np.uint64) for x in segments} for _ in requests]
    for request, shift, own in zip(requests, shifts, bitmaps, strict=False):
        program.emit(
            MARK, accepted, x=program.lane(partial(_marks, own)), y=(1 << request.n_queries) - 1 << shift
        )
    sink, blocks, n_tasks = ProgramSink(program.assemble()), list(_blocks(runs)), tasks.n_tasks(n_rows)
    yield from tasks.run(map(sink.add, blocks[n::n_tasks]) for n in range(n_tasks))
    for request, own in zip(requests, bitmaps, strict=True):
        request.source.select(own)


def _shared_columns(requests: Sequence[Request]) -> dict[int, tuple[int, int]]:
    """Return the columns that several passes test, with the range of the values that they accept."""
    ranges = {}
    for column in sorted({column for each in requests for column in each.tests}):
        keys = [each.tests[column].keys for each in requests if column in each.tests]
        low, high = min([int(each.min()) for each in keys]), max([int(each.max()) for each in keys])
        if len(keys) > 1 and high - low < SPAN_MAX:
            ranges[column] = low, high
    return ranges


def _united(requests: Sequence[Request], shifts: Sequence[int], column: int, low: int, high: int) -> U64:
    """Return the queries that accept each value of a column from `low` to `high`, and then any other."""
    table, untested = np.zeros(high - low + 2, np.uint64), 0
    for request, shift in zip(requests, shifts, strict=False):
        if (test := request.tests.get(column)) is None:
            untested |= (1 << request.n_queries) - 1 << shift
        else:
            unite(table, test.keys - low, test.sets << np.uint64(shift))
    table |= np.uint64(untested)
    return table.astype(np.min_scalar_type((1 << shifts[-1]) - 1), copy=False)


def _blocks(runs: Sequence[Block]) -> Iterator[JoinedRows]:
    """Yield blocks that begin and end at whole words of the bitmaps."""
    size, no_sets = -(-scanner.BLOCK_ROWS // 64) * 64, np.zeros(1, np.uint64)
    for run in runs:
        end = min(-(-run.stop // 64) * 64, run.segment.n_rows)
        for start in range(run.start // 64 * 64, end, size):
            block = Block(run.segment, start, min(start + size, end), run.types, run.dictionaries)
            yield JoinedRows(block.n_rows, no_sets, [(StoredPart(block, 0), None)])


def _column(column: int, rows: JoinedRows) -> Lane:
    return rows.source.lane(column)


def _marks(bitmaps: dict[Segment, U64], rows: JoinedRows) -> Lane:
    part = rows.source
    assert isinstance(part, StoredPart)
    return Lane(bitmaps[part.block.segment][part.block.start // 64 :])
