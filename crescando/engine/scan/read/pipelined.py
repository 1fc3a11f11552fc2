"""Aggregate the many matches of a read in a pipeline, which needs no list of them.

Reads with equal outputs, few groups and mostly the same rows share a pipeline, in *teams*.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.grouping import Grouping
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.query_sets import transpose
from crescando.engine.scan.match.bitmaps import Bitmaps
from crescando.engine.scan.match.extents import Extent
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.pipeline.groups import Groups
from crescando.engine.scan.pipeline.rows import JoinedRows, PassFailed, Queries, StoredColumns, StoredPart
from crescando.engine.scan.pipeline.stages import Pipeline
from crescando.engine.scan.pipeline.totals import ROWS_MAX, GroupTotals, aggregation, aggregation_by_sets
from crescando.engine.storage.segment import Block

ENTRIES_MAX = 3 << 20
"""With more groups and distinct values, the totals move into the grouping, which enforces the limits."""

TEAM_SIZE, TEAMS_MAX = 8, 2
"""Team n has the reads from n times the first on. `read.totals` is faster for more reads."""


class _Compiled(NamedTuple):
    pipeline: Pipeline
    new_totals: Callable[[], GroupTotals]


class ReadPipelines:
    """The pipelines of a family of reads, which all scan tasks share. `extent_of` takes a batch index."""

    def __init__(self, group: ShapeGroup, extent_of: Callable[[int], Extent], evaluator: Evaluator) -> None:
        self._group, self._extent_of, self._evaluator = group, extent_of, evaluator
        self._compiled: dict[int, _Compiled] = {}
        self._of_teams: list[Callable[[], GroupTotals] | None] = []
        self._n_reads = len(group.members)

    def of(self, read: int, share: float, n_rows_min: int) -> _Compiled | None:
        """Return a read's pipeline, unless the `share` of its zones that it matches is too few rows."""
        if read not in self._compiled:
            extent, shape = self._extent_of(self._group.order.item(read)), self._group.plan.shape
            if share * extent.n_rows < n_rows_min:
                return None
            queries = Queries([()], extent.constants, self._evaluator, 1)
            pipeline = Pipeline(StoredColumns(extent, 0), queries, share * extent.n_rows, extent.n_rows)
            # Tasks that race here must end up with the same numbering of the groups.
            self._compiled.setdefault(
                read, _Compiled(pipeline, aggregation(pipeline, shape.group_by, shape.aggregates))
            )
        return self._compiled[read]

    def of_teams(self) -> Callable[[], GroupTotals] | None:
        """Return the function that creates the totals of a team, if teams are possible."""
        if not self._of_teams:
            self._of_teams.append(self._compile_teams())
        return self._of_teams[0]

    def _compile_teams(self) -> Callable[[], GroupTotals] | None:
        if self._n_reads > TEAM_SIZE * TEAMS_MAX:
            return None
        first, shape = self._extent_of(self._group.order.item(0)), self._group.plan.shape
        extent = Extent(first.zone_map, None, None, first.constants)
        queries = Queries([()] * TEAM_SIZE, first.constants, self._evaluator, 1)
        pipeline = Pipeline(StoredColumns(extent, 0), queries, extent.n_rows, extent.n_rows)
        # The outputs of the first read stand for those of all.
        groups = Groups(pipeline, shape.group_by, shape.aggregates)
        groups.queries, pipeline.sets = (
            queries.only(range(min(self._n_reads, TEAM_SIZE))),
            pipeline.computed(0),
        )
        return aggregation_by_sets(pipeline, groups) if extent.n_rows < ROWS_MAX else None


class PipelinedTotals:
    """What one scan task has aggregated in pipelines. Its grouping is incomplete until `flush`."""

    def __init__(self, pipelines: ReadPipelines, grouping: Grouping) -> None:
        self._pipelines, self._grouping = pipelines, grouping
        self._totals: dict[bytes, tuple[I64, GroupTotals]] = {}
        self._teams: dict[int, GroupTotals] = {}

    @property
    def n_bytes(self) -> int:
        """The estimated memory."""
        return sum([totals.n_bytes for _, totals in self._totals.values()])

    def add(self, block: Block, reads: I64, selection: U64 | None, share: float, n_rows_min: int) -> bool:
        """Add the same rows, a `share` of a block, to some reads with equal outputs.

        Return False if they must come as pairs. If an expression has failed, the pairs then find the row to
        report, and it does not matter that others are counted twice.
        """
        compiled, key = self._pipelines.of(reads.item(0), share, n_rows_min), reads.tobytes()
        if compiled is None:
            return False
        if key not in self._totals:
            self._totals[key] = reads, compiled.new_totals()
        pipeline, totals = compiled.pipeline, self._totals[key][1]
        try:
            whole = JoinedRows(block.n_rows, pipeline.queries.sets, [(StoredPart(block, 0), None)], selection)
            for rows in pipeline.flow(whole):
                if rows.n_rows:
                    totals.add(rows)
        except PassFailed:
            del self._totals[key]
            return False
        if totals.n_entries > ENTRIES_MAX or totals.is_nearly_full:
            self.flush()
        return True

    def add_teams(self, block: Block, found: Bitmaps) -> bool:
        """Add the matches of reads that all have the same GROUP BY and outputs; return False if it cannot."""
        if (new_totals := self._pipelines.of_teams()) is None:
            return False
        teams, members = np.divmod(found.operations, TEAM_SIZE)
        for team in set(teams.tolist()):
            words = np.zeros((TEAM_SIZE, found.words.shape[1]), np.uint64)
            words[members[teams == team]] = found.words[teams == team]
            sets = kernels.selected(transpose)(words)
            rows = JoinedRows(block.n_rows, sets, [(StoredPart(block, 0), None)], np.bitwise_or.reduce(words))
            rows.computed = [sets]
            if team not in self._teams:
                self._teams[team] = new_totals()
            self._teams[team].add(rows)
        return True

    def merge(self, other: PipelinedTotals) -> None:
        """Merge those of another scan task, consuming them."""
        while other._teams:
            team, totals = other._teams.popitem()
            if self._teams.setdefault(team, totals) is not totals:
                self._teams[team].merge(totals)
        while other._totals:
            key, (reads, totals) = other._totals.popitem()
            if key in self._totals:
                self._totals[key][1].merge(totals)
            else:
                self._totals[key] = reads, totals

    def flush(self) -> None:
        """Move everything into the grouping."""
        for reads, totals in self._totals.values():
            _, keys, accumulators = totals.finish()
            self._grouping.add_groups(reads, keys, accumulators)
        for team, totals in self._teams.items():
            owners, keys, accumulators = totals.finish()
            self._grouping.add_aggregated(owners + team * TEAM_SIZE, keys, accumulators)
        self._totals, self._teams = {}, {}
