"""A read's shape with everything that its executions share: filters, facts and programs."""

from __future__ import annotations

from collections.abc import Mapping

from crescando.engine.join_plan import JoinPlan
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.match import monotonic
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.compiler import Compiler, Program
from crescando.engine.scan.programs.facts import DeclinedError, Facts
from crescando.engine.scan.programs.filters import Filter
from crescando.engine.scan.programs.routes import SHORT_ROWS_MAX, Route, route_of
from crescando.engine.statement.relations import Relation, Stored
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import scalar_checker

PROGRAMS_MAX = 8
"""The programs of one shape."""

_PINNED_MAX = 2
"""If so many programs fail to match, the parameters in which they differ count as varying."""


class Prepared:
    """A valid read. Any thread may use it; a race compiles a program twice.

    Attributes
    ----------
    strings : dict
        By table, the string columns that it reads.
    is_supported : bool
        Whether it can have programs.
    """

    def __init__(self, plan: ShapePlan | JoinPlan, tables: Mapping[int, ScanTable]) -> None:
        shape = self.shape = plan.shape
        if isinstance(plan, JoinPlan):
            self._root, self._output, self._guarding = plan.root, plan.output.shape, plan.guarding
            plans, used = plan.filters, plan.stored
            self.is_supported = plan.root.first_rows is None and not plan.shape.copies
        else:
            self._root = Relation(-1, Stored(shape.table, shape.schema_version), shape.where, (), ())
            self._output, self._guarding = shape, set()
            plans, used = {-1: plan}, {shape.table: set(plan.used)}
            self.is_supported = not _names_keys(plan, tables[shape.table]) and min(plan.used, default=0) >= 0
        self.is_valid = scalar_checker(shape, plan.parameters)
        self.strings = {x: columns & tables[x].dictionaries.keys() for x, columns in used.items()}
        stored = [each for each in self._root.walk() if isinstance(each.source, Stored)]
        self._filters = {x.number: Filter(tables[x.table], plans.get(x.number)) for x in stored}
        self._selects_by_function = any(
            monotonic.growing(path.term) for each in plans.values() for path in each.computed
        )
        self.facts = Facts()
        self.programs: list[Program] = []

    def program(self, binding: Binding) -> Program:
        """Return the program for an execution, or decline it."""
        resources, scanned = binding.resources, self._guarding | self.facts.unindexed
        if self._selects_by_function and binding.states[self._root.table].n_rows > SHORT_ROWS_MAX:
            raise DeclinedError  # A cycle derives the zones from such a predicate.
        route = route_of(self._root, self._filters, scanned, binding)
        if route.n_selected > SHORT_ROWS_MAX:
            running = list(resources.running.copy().values())
            has_idle_threads = len(running) == 1 < resources.n_threads
            if route.prefers_cycle(running.count(self), has_idle_threads=has_idle_threads):
                raise DeclinedError
        for program in self.programs:
            if program.accepts(binding, route.in_place):
                break
        else:
            program = self._compile(binding, route)
        if program.has_calls and route.n_passing > SHORT_ROWS_MAX:
            raise DeclinedError
        return program

    def _compile(self, binding: Binding, route: Route) -> Program:
        known = self.programs
        if len(known) >= _PINNED_MAX:
            for program in known:
                self.facts.varying |= {
                    x for x, value in program.pinned.items() if binding.parameters[x] != value
                }
        program = Compiler(self._filters, self.facts, binding, route).compile(self._root, self._output)
        self.programs = [program, *known[: PROGRAMS_MAX - 1]]
        return program


def _names_keys(plan: ShapePlan, table: ScanTable) -> bool:
    """Return whether the locators of the primary key can find the rows, so that no scan is needed."""
    return {each.column for each in plan.column_paths if each.is_point}.issuperset(table.key_ids)
