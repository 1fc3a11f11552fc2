"""Orders the steps of a join, chooses the keys that restrict each, and adds up the bytes that move.

Reads and scans are converted to bytes as well, so one figure compares all ways to run a join.

Benchmark for the thresholds: ``bench-joins``.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from crescando.compute.statement.relations import Relation, RelationJoin
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.edges import Edges, KeyEdge
from crescando.query.execute.joins.distributed.estimates import Estimator
from crescando.query.execute.joins.distributed.steps import Division, Step
from crescando.query.execute.transfer import SMALL_ROWS, Transfer

READ_BYTES = 200_000
"""The fixed cost of a read, in the bytes that could be moved instead."""

SCANNED_ROW_BYTES = 0.15

_AGGREGATE_BYTES = 24
"""The size of a partial aggregate."""

_HELPFUL_FACTOR = 0.8
"""A step that reads keys includes the joins that leave a smaller share of its rows."""


@dataclass(slots=True)
class StepEstimate:
    """A step with the edges that restrict it. `n_rows` and `width` describe its result."""

    edges: list[KeyEdge]
    n_rows: float
    width: float
    received_bytes: float
    sent_bytes: float = 0.0
    """That of the copies and keys that it needs, for all its processes."""
    work_bytes: float = 0.0
    wave: int = 0

    @property
    def cost(self) -> float:
        """The sum of its bytes."""
        return self.received_bytes + self.sent_bytes + self.work_bytes


class Schedule:
    """The result of predicate transfer on the estimates of some steps.

    Attributes
    ----------
    estimates : dict
        By step, in the order of the reads. Those of one wave are sent together.
    advice : dict
        By table, the change of placement that would spare its copy, once a warning has needed that.
    """

    def __init__(self, division: Division, estimator: Estimator, steps: Sequence[Step]) -> None:
        self.division, self.estimator = division, estimator
        self.estimates: dict[Step, StepEstimate] = {}
        self.advice: dict[int, str] = {}
        edges, self._unrestricted = Edges(division, steps), {x: estimator.rows(x.root) for x in steps}
        self.slicings, self._edges = edges.slicings, edges.keys
        large = [each for each in steps if self._unrestricted[each] > SMALL_ROWS]
        transfer = Transfer(self._edges, large, Step.reads)
        while unread := [each for each in steps if each not in self.estimates]:
            reads = transfer.next_reads(unread, self.estimates, lambda x: self._estimate(x).received_bytes)
            self.estimates |= {each: self._estimate(each) for each in reads}
        self.cost = sum(each.cost for each in self.estimates.values())

    @property
    def moved_bytes(self) -> float:
        """The bytes that pass through the client."""
        return sum(each.received_bytes + each.sent_bytes for each in self.estimates.values())

    def n_processes(self, step: Step) -> int:
        """Return how many storage processes run a step."""
        return 1 if self.division.runs_on_one_process(step) else self.division.layout.n_partitions

    def _estimate(self, step: Step) -> StepEstimate:
        """Restrict a step by those known keys that save more bytes than they take."""
        estimator, n_processes = self.estimator, self.n_processes(step)
        n_rows, n_copies = self._unrestricted[step], self.division.layout.n_partitions
        best = self._result(step, n_rows, [])
        known = [each for each in self._edges if each.target is step and each.source in self.estimates]
        for edge in sorted(known, key=self._share):
            if any(not set(each.probes).isdisjoint(edge.probes) for each in best.edges):
                continue
            restricted = self._result(step, n_rows * self._share(edge), [*best.edges, edge])
            key_bytes = self.estimates[edge.source].n_rows * estimator.width(edge.keys) * n_processes
            saved = best.received_bytes - restricted.received_bytes
            saved += (best.n_rows - restricted.n_rows) * best.width * n_copies
            if saved > key_bytes + READ_BYTES / 4 and len(best.edges) < len(trees.unused_numbers(step.root)):
                restricted.sent_bytes = best.sent_bytes + key_bytes
                best, n_rows = restricted, n_rows * self._share(edge)
        inputs = [self.estimates[each] for each in step.inputs]
        best.sent_bytes += n_processes * sum(each.n_rows * each.width for each in inputs)
        best.work_bytes = READ_BYTES + SCANNED_ROW_BYTES * estimator.table_rows(step.root)
        earlier = [*inputs, *(self.estimates[each.source] for each in best.edges)]
        best.wave = max((each.wave + 1 for each in earlier), default=0)
        return best

    def _share(self, edge: KeyEdge) -> float:
        """Return the share of its target's rows that an edge keeps."""
        source, n_keys = edge.source, self.estimates[edge.source].n_rows
        are_distinct = source.is_grouped and len(edge.indexes) == len(source.outputs)
        if not (are_distinct or trees.has_unique_key(edge.keys, source.root, self.division.schemas)):
            n_keys = self.estimator.groups(n_keys, edge.keys)
        return min(n_keys / self.estimator.values(edge.probes), 1.0)

    def _result(self, step: Step, n_rows: float, edges: list[KeyEdge]) -> StepEstimate:
        """Estimate the result of a step from its joined rows."""
        estimator, division = self.estimator, self.division
        width = estimator.width(step.columns or step.outputs)
        if not step.is_grouped:
            n_rows = 1 if step.needs_one_row else n_rows
            # All arrangements return the same rows.
            return StepEstimate(edges, n_rows, width, 0.0 if step is division.final else n_rows * width)
        kept = 1.0  # Keys select whole groups, instead of thinning all of them.
        if edges and all(set(each.probes) <= set(step.outputs) for each in edges):
            kept = n_rows / max(self._unrestricted[step], 1e-9)
        n_rows, n_parts = n_rows / max(kept, 1e-9), self.n_processes(step)
        n_groups = n_partial = estimator.groups(n_rows, step.outputs) * kept
        if not division.has_whole_groups(step):
            n_partial = n_parts * estimator.groups(n_rows / n_parts, step.outputs) * kept
        elif step is division.final and (clauses := division.shape.group_filter) and clauses.terms():
            n_partial = 0.0
        partial_width = estimator.width(step.outputs) + _AGGREGATE_BYTES * max(len(step.aggregates), 0.5)
        return StepEstimate(edges, n_groups, width, n_partial * partial_width)


def best_schedule(division: Division, estimator: Estimator) -> Schedule:
    """Return the schedule of a division, with each additional step for keys that lowers its cost."""
    best = Schedule(division, estimator, division.steps)
    for root, join in division.lookups():
        if _moved_bytes(best, join.relation) > READ_BYTES:
            step = division.key_step(root, join, partial(_is_helpful, best, join))
            if step is not None:
                trial = Schedule(division, estimator, [*best.estimates, step])
                best = trial if trial.cost < best.cost else best
    return best


def _moved_bytes(schedule: Schedule, relation: Relation) -> float:
    """Return the bytes that the steps of a subtree move."""
    division, below = schedule.division, trees.numbers_below(relation)
    estimates = [schedule.estimates[each] for each in division.steps if each.root.number in below]
    n_copies = division.layout.n_partitions
    return sum(each.received_bytes + n_copies * each.n_rows * each.width for each in estimates)


def _is_helpful(schedule: Schedule, lookup: RelationJoin, join: RelationJoin) -> bool:
    """Return whether another join is selective, and cheap enough to precede the keys of a lookup."""
    is_cheap = _moved_bytes(schedule, join.relation) < _moved_bytes(schedule, lookup.relation)
    return is_cheap and schedule.estimator.factor(join) < _HELPFUL_FACTOR
