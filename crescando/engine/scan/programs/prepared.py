"""A read's shape with everything that its executions share: filters, facts and programs.

Benchmarks for the thresholds: ``bench-shared``, ``bench-dashboards`` and ``bench-refresh``.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any

from crescando.catalog.datatypes.temporal.units import DAY
from crescando.compute.kernels.program_format import ZONE_ROWS
from crescando.compute.statement.relations import COPY_IDS, Relation, Stored
from crescando.compute.statement.shape import Parameter
from crescando.engine.join_plan import JoinPlan
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.facts import Facts
from crescando.engine.scan.programs.reuse.kept import KeptResults
from crescando.engine.scan.programs.reuse.refresh import ZONES_MIN
from crescando.engine.scan.programs.routes import Methods, Route, Router
from crescando.engine.scan.programs.teams import Sharing
from crescando.engine.scan.programs.zone_totals import needs_only_zones
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import scalar_checker

if TYPE_CHECKING:
    from crescando.engine.scan.programs.program import Program

PROGRAMS_MAX = 8
"""The most programs that are kept for one shape."""

_PINNED_MAX = 2
"""If so many programs fail to match, the parameters in which they differ count as varying."""

FIXED_WORK = 300_000
"""What an execution costs in Python, beyond the work that it counts."""

AVERAGED = 16
"""The figures of a shape are moving averages of about this many executions."""

REUSING_SHARE_MIN, _SAMPLED_READS, _TRIAL_INTERVAL_MAX = 0.1, 32, 64
"""See `PreparedShape.is_refreshed_by`."""

_NO_JOINS = Route()


class PreparedShape:
    """A valid read. Any thread may use it; a race compiles a program twice.

    `tables` has the tables that it reads, by the keys of their states. Its programs keep results in `kept`.

    Attributes
    ----------
    strings : dict
        By the key of each state, the string columns that it needs.
    is_supported : bool
        Whether it can have programs.
    names_keys : bool
        Whether a cycle would find its rows without a scan.
    has_short_steps : bool
        Whether an execution has ended, and none has needed slow functions.
    needs_only_zones : bool
        Whether `zone_totals` can answer it.
    sharing : Sharing or None
        None if it cannot have teams.
    work, team_work : int
        That of its latest execution for one read, and for a team.
    program_s : float
        The recent time of one execution in a deferred batch, or 0 if none has been measured.
    n_apart : int
        How many more of its reads run as programs even in a crowd; see `scan.executors`.
    reusing_share : float
        The share of its recent executions that had most of their rows from kept results.
    """

    def __init__(
        self, plan: ShapePlan | JoinPlan, tables: Mapping[int, ScanTable], kept: KeptResults
    ) -> None:
        from crescando.engine.scan.programs.compiler import Outline
        from crescando.engine.scan.programs.filters import TableFilter

        shape, self.plan, self.is_join = plan.shape, plan, isinstance(plan, JoinPlan)
        if isinstance(plan, JoinPlan):
            root, output, plans, used = plan.root, plan.output.shape, plan.filters, plan.stored
            keys = {each.number: each.table for each in plan.relations if isinstance(each.source, Stored)}
            copied = {number for number, key in keys.items() if key >= COPY_IDS}
            is_divisible = plan.placement.is_divisible
            in_place, never_in_place = plan.placement.in_place - copied, plan.guarding | copied
            self.is_supported, self.names_keys = True, False
        else:
            table = tables[shape.table]
            root = Relation(-1, Stored(shape.table, shape.schema_version), shape.where, (), ())
            # A cycle needs the key to report a row error.
            output, plans, used = (
                shape,
                {-1: plan},
                {shape.table: {*plan.used, *table.key_ids, *table.declared_ids}},
            )
            keys, is_divisible, never_in_place = {-1: shape.table}, True, set()
            in_place = {-1}
            self.is_supported, self.names_keys = min(plan.used, default=0) >= 0, names_keys(plan, table)
        self.is_valid = scalar_checker(shape, plan.parameters)
        self.strings = {x: used[x] & tables[x].dictionaries.keys() for x in keys.values()}
        filters = {number: TableFilter(key, tables[key], plans.get(number)) for number, key in keys.items()}
        methods = Methods(root, never_in_place)
        self.outline = Outline(
            root, output, filters, methods, is_divisible, in_place, kept, plan.has_whole_groups
        )
        self.facts, self.work, self.team_work = Facts(), 0, 0
        self.program_s, self.n_apart, self.reusing_share = 0.0, 0, 0.0
        self._n_repetitive_crowds = self._n_trials = 0
        self.sharing = Sharing(plan) if isinstance(plan, JoinPlan) else None
        self.programs: list[Program] = []
        self.n_bytes, self.has_short_steps = 0, False
        self.needs_only_zones = not self.is_join and needs_only_zones(shape)

    def program(self, binding: Binding) -> Program:
        """Return the program for an execution."""
        route, outline = _NO_JOINS, self.outline
        if len(outline.filters) > 1:
            # Another route discards the kept results, so the choice must not oscillate.
            self.facts.is_refreshed = self.reusing_share > (
                REUSING_SHARE_MIN if self.facts.is_refreshed else 0.5
            )
            previous = next((each.route for each in self.programs), None)
            route = Router(outline.methods, outline.filters, binding, previous).route(outline.root)
        known = self.programs
        for program in known:
            if program.accepts(binding, route):
                return program
        if len(known) >= _PINNED_MAX:
            for program in known:
                self.facts.varying |= {
                    x for x, value in program.pinned.items() if binding.parameters[x] != value
                }
        self.facts.differing |= binding.differing
        from crescando.engine.scan.programs.compiler import Compiler

        program = Compiler(outline, binding, route).compile()
        self.programs = [program, *known[: PROGRAMS_MAX - 1]]
        self.n_bytes = sum([each.n_bytes for each in self.programs])
        return program

    def is_refreshed_by(self, crowd: Iterable[tuple[Any, ...]], n_rows: int) -> bool:
        """Return whether reads with some parameters should share kept results instead of a team or a cycle.

        Only a program can find out whether they do, so a crowd that repeats itself gets a trial at times.
        `n_rows` is the size of its largest table.
        """
        if self.reusing_share > REUSING_SHARE_MIN:
            return True
        if n_rows < ZONES_MIN * ZONE_ROWS:
            return False
        if self.work and not any(each.can_keep for each in self.programs):
            return False
        sample = list(islice(crowd, _SAMPLED_READS))
        questions = {repr([_roughly(x, each[x.index]) for x in self.plan.parameters]) for each in sample}
        if 2 * len(questions) > len(sample):
            return False
        self._n_repetitive_crowds += 1
        if self._n_repetitive_crowds < min(1 << self._n_trials, _TRIAL_INTERVAL_MAX):
            return False
        self._n_repetitive_crowds, self._n_trials = 0, self._n_trials + 1
        return True


def _roughly(parameter: Parameter, value: Any) -> Any:
    return value // DAY if parameter.type.is_timestamp and isinstance(value, int) else value


def record_programs(executions: Sequence[tuple[PreparedShape, int]], seconds: float) -> None:
    """Divide the time of a batch of programs among its executions, by the work of each."""
    total = sum([work + FIXED_WORK for _, work in executions])
    for prepared, work in executions:
        own_s = seconds * (work + FIXED_WORK) / total
        mean_s = prepared.program_s or own_s
        prepared.program_s = mean_s + (own_s - mean_s) / AVERAGED


def names_keys(plan: ShapePlan, table: ScanTable) -> bool:
    """Return whether the locators of the primary key can find the rows, so that no scan is needed."""
    return {each.column for each in plan.column_paths if each.is_point}.issuperset(table.key_ids)
