"""Chooses how a distributed join runs, by the bytes that each way would move.

A step that might be large is capped or counted first. After a row error, the join runs again as it was
written, since an early group can evaluate rows that a join would drop.

A larger table gets a whole copy once its steps have cost three times as much without a change. A *stamp*, a
random number that changes with the table, shows whether that copy is still valid.
"""

from collections.abc import Sequence
from functools import cached_property

from msgspec.structs import replace

from crescando.common.clock import time
from crescando.compute.statement.relations import Placement, Relation
from crescando.compute.statement.shape import Term
from crescando.query.execute.joins.binding import BoundJoin
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.arrangements import Arrangement, Arranger, constant
from crescando.query.execute.joins.distributed.estimates import Estimator, Figures
from crescando.query.execute.joins.distributed.not_in import with_anti_joins
from crescando.query.execute.joins.distributed.schedule import (
    READ_BYTES,
    SCANNED_ROW_BYTES,
    Schedule,
    best_schedule,
)
from crescando.query.execute.joins.distributed.shapes import StepRead
from crescando.query.execute.joins.distributed.steps import Division, Layout, Step
from crescando.query.execute.joins.distributed.trees import Schemas
from crescando.query.execute.transfer import LIFETIME_S
from crescando.schema import TableSchema

KEPT_ROWS, KEPT_BYTES = 1 << 16, 2 << 20
"""A table within both sizes is copied whole at once, unless it keeps changing."""

_MEASURING_SHARE = 0.02
"""A join is measured before every execution if that adds at most this share to its cost."""


class Planner:
    """The figures of one join, and its plans for some layouts. Executions share it; a race repeats work.

    Attributes
    ----------
    whole : dict
        The definition of each table, with only the columns that a whole copy has.
    """

    def __init__(self, bound: BoundJoin, n_parameters: int, figures: Figures) -> None:
        self.schemas, self.figures, self.n_parameters = bound.schemas, figures, n_parameters
        unused, zero = trees.unused_numbers(bound.root), constant(0, n_parameters)
        self.written = Arrangement(with_anti_joins(bound.root, self._is_large, unused, zero), bound.shape)
        self.whole = {x: _with_only(y, bound.plan.stored[x]) for x, y in bound.schemas.items()}
        self._schedules: dict[Layout, Schedule] = {}
        self._fragment_bytes: dict[Layout, float] = {}
        self._reads: dict[tuple[Step, tuple[Term | None, ...]], StepRead] = {}
        self.renew()

    def _is_large(self, relation: Relation) -> bool:
        is_partitioned = not self.schemas[relation.table].is_reference
        return is_partitioned and self.figures.sizes[relation.table] > KEPT_ROWS

    @property
    def is_current(self) -> bool:
        """Whether an execution with other parameters can rely on its figures."""
        return time.monotonic() < self._end_s

    @property
    def largest_table(self) -> int:
        """The table with the most rows; among equals, the one that drives the join as it is written."""
        return max(self.schemas, key=lambda x: (self.figures.sizes[x], x == self.written.root.table))

    def renew(self) -> None:
        """Let further executions rely on its figures."""
        self._end_s = time.monotonic() + LIFETIME_S

    def expire(self) -> None:
        """Make the next execution measure the tables again."""
        self._end_s = 0.0

    def schedule(self, layout: Layout) -> Schedule:
        """Return the cheapest schedule."""
        if layout not in self._schedules:
            self._schedules[layout] = self.cheapest(self.schemas, layout)
        if self._measuring_cost < _MEASURING_SHARE * self._schedules[layout].moved_bytes:
            self.expire()
        return self._schedules[layout]

    @cached_property
    def _measuring_cost(self) -> float:
        relations = [each for each in self.written.root.walk() if each.number in self.figures.shares]
        return 2 * READ_BYTES + SCANNED_ROW_BYTES * sum(self.figures.sizes[each.table] for each in relations)

    def cheapest(self, schemas: Schemas, layout: Layout) -> Schedule:
        """Return the cheapest schedule if the tables had some definitions."""
        if layout.is_cautious:
            division = Division(self.written, schemas, layout)
            return Schedule(division, Estimator(division.root, schemas, self.figures), division.steps)
        best = self._schedule(self.written, schemas, layout)
        if best.moved_bytes > READ_BYTES:
            in_place, moved = Placement(self.written.root, schemas).in_place, best.division.rows
            for each in Arranger(schemas, self.n_parameters).alternatives(self.written, in_place, moved):
                other = self._schedule(each, schemas, layout)
                best = other if other.cost < best.cost else best
        return best

    def _schedule(self, arrangement: Arrangement, schemas: Schemas, layout: Layout) -> Schedule:
        estimator = Estimator(arrangement.root, schemas, self.figures)
        return best_schedule(Division(arrangement, schemas, layout), estimator)

    def prefers_fragments(self, layout: Layout, bytes_max: int) -> bool:
        """Return whether it is cheaper for the client to join the results of the steps than to send them on.

        That requires that no table stays in place as the join is written, and that they have few bytes.
        """
        if layout not in self._fragment_bytes:
            written = self._schedule(self.written, self.schemas, layout)
            division, received = written.division, [x.received_bytes for x in written.estimates.values()]
            n_bytes = sum(received) + sum(map(self.whole_bytes, layout.whole))
            is_possible = (
                division.groups and division.runs_on_one_process(division.final) and n_bytes <= bytes_max
            )
            work = sum(each.work_bytes for each in written.estimates.values()) - READ_BYTES
            self._fragment_bytes[layout] = n_bytes + work if is_possible else float("inf")
        return self._fragment_bytes[layout] < self.schedule(layout).cost

    def whole_bytes(self, table: int) -> float:
        """Return the size of a whole copy of a table."""
        schema = self.whole[table]
        return self.figures.sizes[table] * self.figures.width(schema, [each.id for each in schema.columns])

    def read(self, schedule: Schedule, step: Step, slicings: Sequence[Term]) -> StepRead:
        """Return the shapes of a step in a pass. They are kept, because shapes are cached by identity."""
        sliced = tuple(schedule.slicings[each].get(step) for each in slicings)
        if (step, sliced) not in self._reads:
            edges = schedule.estimates[step].edges
            read = StepRead(schedule.division, step, edges, sliced, self.whole, self.n_parameters)
            self._reads[step, sliced] = read
        return self._reads[step, sliced]


def _with_only(schema: TableSchema, columns: set[int]) -> TableSchema:
    """Return a definition with some of its columns; without any, with the first."""
    return replace(schema, columns=tuple(x for x in schema.columns if x.id in columns) or schema.columns[:1])
