"""Prepares the executions of a session's distributed joins: their plan, snapshot and whole copies."""

from collections.abc import Hashable, Mapping
from functools import partial
from typing import Any, NamedTuple

from crescando.client.futures.waiting import Steps
from crescando.common.logs import get_logger
from crescando.compute.statement.relations import Lack
from crescando.expressions.binder.template import PLANS_MAX
from crescando.query.execute.joins.binding import BoundJoin
from crescando.query.execute.joins.copies import WHOLE_BYTES_MAX, Copies, Copy
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.advice import warnings_of
from crescando.query.execute.joins.distributed.estimates import Figures, measure
from crescando.query.execute.joins.distributed.execution import COPY_BYTES, Execution
from crescando.query.execute.joins.distributed.planner import KEPT_BYTES, KEPT_ROWS, Planner
from crescando.query.execute.joins.distributed.schedule import Schedule
from crescando.query.execute.joins.distributed.steps import Layout
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.moves import note_moves
from crescando.query.execute.transfer import SMALL_ROWS
from crescando.types import REFERENCE_POSITION

_PRICE_FACTOR = 3
"""A larger table is copied whole once its steps have cost this many whole copies without a change."""

_PLANNERS_MAX = 8 * PLANS_MAX

_log = get_logger(__name__)


class Plan(NamedTuple):
    """The schedule that a planner has chosen."""

    planner: Planner
    schedule: Schedule

    @property
    def needs_copies(self) -> bool:
        """Whether it is more than the join as it was bound."""
        division = self.schedule.division
        return bool(division.whole or division.steps[1:])

    @property
    def prefers_fragments(self) -> bool:
        """See `Planner.prefers_fragments`."""
        return self.planner.prefers_fragments(self.schedule.division.layout, COPY_BYTES)

    def execution(self, reader: Reader, parameters: tuple[Any, ...], copies: Mapping[int, Copy]) -> Execution:
        """Return one execution, given the result of `Distributor.with_copies`."""
        return Execution(reader, self.planner, self.schedule, parameters, copies)

    @property
    def whole_tables(self) -> set[int]:
        """The tables that it copies whole."""
        division = self.schedule.division
        return {each.table for each in division.root.walk() if each.number in division.whole}


class Distributor:
    """The planners of a session's recent joins. It is thread-safe; a race repeats some reads."""

    def __init__(self, copies: Copies) -> None:
        self._copies = copies
        self._planners: dict[Hashable, Planner] = {}
        self._logged: set[int] = set()

    def plan(
        self,
        reader: Reader,
        bound: BoundJoin,
        parameters: tuple[Any, ...],
        sizes: Mapping[int, int],
        lack: Lack,
        *,
        is_cautious: bool = False,
    ) -> Steps[Plan]:
        """Choose a schedule, after measuring the tables unless that was done recently or all are small."""
        own = {table: sizes[table] for table in bound.schemas}
        key = bound.shape.encode(), len(parameters), *(each.bit_length() for each in own.values())
        n_partitions = max(sum(each < REFERENCE_POSITION for each in reader.backend.config.borders()), 1)
        if (planner := self._planners.get(key)) is None or not planner.is_current:
            figures = Figures(own, widths={} if planner is None else dict(planner.figures.widths))
            if any(own[each] > SMALL_ROWS for each in bound.remote_tables(lack) | _described(bound)):
                yield from measure(reader, bound.plan, parameters, figures, n_partitions)
            if planner is None or not planner.figures.resembles(figures):
                planner = Planner(bound, len(parameters), figures)
            planner.renew()
            known = self._planners if len(self._planners) < _PLANNERS_MAX else {}
            self._planners = {**known, key: planner}
        whole = self._kept_tables(planner, bound.remote_tables(lack), n_partitions)
        return Plan(planner, planner.schedule(Layout(n_partitions, lack, whole, is_cautious)))

    def _kept_tables(self, planner: Planner, remote: set[int], n_partitions: int) -> frozenset[int]:
        """Return the tables whose whole copies will probably serve enough executions."""
        kept, n_free = set[int](), float(WHOLE_BYTES_MAX)
        for table in sorted(remote, key=planner.whole_bytes):
            if self._is_worth_keeping(planner, n_partitions, table) and planner.whole_bytes(table) <= n_free:
                kept.add(table)
                n_free -= planner.whole_bytes(table)
        return frozenset(kept)

    def _is_worth_keeping(self, planner: Planner, n_partitions: int, table: int) -> bool:
        sizes, n_bytes = planner.figures.sizes, planner.whole_bytes(table)
        if self._copies.is_oversized(planner.whole[table]):
            return False
        if sizes[table] <= SMALL_ROWS:
            return True
        if self._copies.is_changing(table) or table == planner.largest_table:
            return False
        is_repaid = self._copies.spent_bytes(table) >= _PRICE_FACTOR * (1 + n_partitions) * n_bytes
        return is_repaid or (sizes[table] <= KEPT_ROWS and n_bytes <= KEPT_BYTES)

    def with_copies(self, reader: Reader, plan: Plan) -> Steps[tuple[Plan, dict[int, Copy]]]:
        """Pin a reader, and fetch the whole copies. A changed or oversized table gets a step instead."""
        planner, layout = plan.planner, plan.schedule.division.layout
        is_wanted = partial(self._is_worth_keeping, planner, layout.n_partitions)
        copies: dict[int, Copy] = {}
        while missing := plan.whole_tables - copies.keys():
            copies |= yield from self._copies.current(reader, [planner.whole[x] for x in missing], is_wanted)
            layout = layout._replace(whole=layout.whole - (missing - copies.keys()))
            plan = Plan(planner, planner.schedule(layout))
        yield from reader.pin()
        return plan, copies

    def note_execution(self, execution: Execution) -> tuple[str, ...]:
        """Record what an execution has moved, and return its warnings. The first for a table is logged."""
        schedule = execution.schedule
        for step, move in execution.moves.items():
            if step is not schedule.division.final:
                n_bytes = move.received_bytes * (1 + schedule.division.layout.n_partitions)
                self._copies.spend(step.root.table, n_bytes + schedule.estimates[step].work_bytes)
        note_moves(execution.moves.values())
        warnings = warnings_of(execution)
        for table in warnings.keys() - self._logged:
            self._logged.add(table)
            _log.warning("%s", warnings[table])
        return tuple(warnings.values())


def _described(bound: BoundJoin) -> set[int]:
    """Return the joined tables that have one row for each group, and supply strings to its key."""
    found, keys = set[int](), set(bound.shape.group_by)
    strings = trees.numbers_in(each for each in keys if each.type.is_textual)
    for join in (join for each in trees.inner_joined(bound.root) for join in each.joins if strings):
        equal = [key for probe, key in zip(join.probes, join.keys, strict=True) if probe in keys]
        is_described = strings & trees.numbers_below(join.relation)
        if is_described and trees.has_unique_key([*keys, *equal], join.relation, bound.schemas):
            found.add(join.relation.table)
    return found


def may_group_first(bound: BoundJoin, sizes: Mapping[int, int]) -> bool:
    """Return whether a join that needs no copies might gain from some, since its groups are many and wide."""
    return any(sizes[each] > SMALL_ROWS for each in _described(bound))
