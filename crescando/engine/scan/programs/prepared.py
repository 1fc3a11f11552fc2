"""A read's shape with everything that its executions share: filters, facts and programs."""

from __future__ import annotations

from collections.abc import Mapping

from crescando.engine.join_plan import JoinPlan
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.joins.in_place import key_columns
from crescando.engine.scan.match import monotonic
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.compiler import Compiler, Program, Strategy
from crescando.engine.scan.programs.facts import DeclinedError, Facts
from crescando.engine.scan.programs.filters import Filter
from crescando.engine.statement.relations import Grouped, Relation, Stored
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import scalar_checker

SCANNED_ROWS_MAX, CALLED_ROWS_MAX = 1 << 22, 1 << 18
"""A read that selects more rows, or evaluates more in Python, runs in a cycle, which has several threads."""

PROGRAMS_MAX = 8
"""The programs of one shape."""

_PINNED_MAX = 2
"""If so many programs fail to match, the parameters in which they differ count as varying."""

_SCAN_SPEEDUP = 16
"""Testing this many rows in a scan takes as long as looking up one."""

_NO_JOINS = Strategy(frozenset(), {})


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
        self._has_joins = len(stored) > 1
        self._selects_by_function = any(
            monotonic.growing(path.term) for each in plans.values() for path in each.computed
        )
        self.facts = Facts()
        self.programs: list[Program] = []

    def program(self, binding: Binding) -> Program:
        """Return the program for an execution, or decline it."""
        strategy, n_rows = _NO_JOINS, binding.states[self._root.table].n_rows
        n_passing = n_rows
        if n_rows > CALLED_ROWS_MAX and self._selects_by_function:
            raise DeclinedError  # A cycle derives the zones from such a predicate.
        if self._has_joins:
            strategy, n_rows, n_passing = self._strategy(binding)
        elif n_rows > SCANNED_ROWS_MAX:
            n_rows, n_passing = self._filters[self._root.driving.number].estimate(binding)
        if n_rows > SCANNED_ROWS_MAX:
            raise DeclinedError
        for program in self.programs:
            if program.accepts(binding, strategy.in_place):
                break
        else:
            program = self._compile(binding, strategy)
        if program.has_calls and n_passing > CALLED_ROWS_MAX and not self._has_joins:
            n_passing = self._filters[self._root.driving.number].estimate(binding)[1]
        if program.has_calls and n_passing > CALLED_ROWS_MAX:
            raise DeclinedError
        return program

    def _compile(self, binding: Binding, strategy: Strategy) -> Program:
        known = self.programs
        if len(known) >= _PINNED_MAX:
            for program in known:
                self.facts.varying |= {
                    x for x, value in program.pinned.items() if binding.parameters[x] != value
                }
        program = Compiler(self._filters, self.facts, binding, strategy).compile(self._root, self._output)
        self.programs = [program, *known[: PROGRAMS_MAX - 1]]
        return program

    def _strategy(self, binding: Binding) -> tuple[Strategy, int, int]:
        """Choose the joins in place. Also return the rows that the scans select, and how many pass."""
        counts = {number: each.estimate(binding) for number, each in self._filters.items()}
        shares, in_place = dict[int, float](), set[int]()
        pending = [(self._root, counts[self._root.driving.number][1])]
        while pending:
            relation, n_probes = pending.pop()
            if isinstance(relation.source, Grouped):
                pending.append((relation.source.relation, counts[relation.driving.number][1]))
            for join in relation.joins:
                inner = join.relation
                n_selected, n_passing = counts[inner.driving.number]
                if not (n_stored := binding.states[inner.table].n_rows):
                    raise DeclinedError  # An outer join reads the first row where it finds none.
                shares[inner.number] = n_passing / n_stored / (1 + (inner.where is not None))
                is_filtered = inner.where is not None or inner.joins or inner.conditions
                is_cheaper = not is_filtered or n_probes < n_passing + n_selected // _SCAN_SPEEDUP
                is_possible = inner.number not in self._guarding and inner.number not in self.facts.unindexed
                if is_cheaper and is_possible and key_columns(join):
                    in_place.add(inner.number)
                pending.append((inner, n_probes if inner.number in in_place else n_passing))
        scanned = [each for number, each in counts.items() if number not in in_place]
        return (
            Strategy(frozenset(in_place), shares),
            sum([x for x, _ in scanned]),
            sum([x for _, x in scanned]),
        )


def _names_keys(plan: ShapePlan, table: ScanTable) -> bool:
    """Return whether the locators of the primary key can find the rows, so that no scan is needed."""
    return {each.column for each in plan.column_paths if each.is_point}.issuperset(table.key_ids)
