"""Run a grouping scan with the kept results of its question, and keep more once the question repeats.

Results are kept for the period rounded inward: as *runs* of zones, and as their *total*. A refresh continues
from a copy of the total. It scans the rows that the rounding has cut off, and the zones that the total lacks.
If a write or a moving bound invalidates the total, the runs that are still exact make up most of the next.

Benchmark for the thresholds: ``bench-refresh``.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import TYPE_CHECKING

import numpy as np

from crescando.compute import kernels
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.programs import remaining
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.division import merged
from crescando.engine.scan.programs.reuse.kept import Coverage, KeptResults, KeptRun, KeptTotal
from crescando.engine.scan.programs.reuse.saved import SavedGroups
from crescando.engine.scan.programs.reuse.zone_sets import (
    ALL_ZONES,
    ZoneSet,
    bitmap_of,
    with_neighbours,
    zone_numbers,
    zone_set,
)
from crescando.engine.scan.programs.scans import ProgramScan, Steps
from crescando.engine.storage import zones as stored_zones

if TYPE_CHECKING:
    from crescando.engine.scan.programs.reuse.changes import Basis, Bounds, ZoneChanges
    from crescando.engine.scan.programs.reuse.questions import ReusableScan

WORK_MIN, ZONES_MIN = 300_000, 16
"""A shorter scan keeps nothing. A run has at least so many zones, unless they are the last."""

RUNS, RUNS_MAX, PERIODS_MAX = 24, 64, 8
"""The runs into which a period is divided, and the most runs and totals of a question."""

RUN_WORK_PER_WORD, TOTAL_WORK_PER_WORD = 64, 16
"""A run grows until it saves this much work for its size, and a total that saves less is not kept."""

MERGED_RUN_WORK, _MERGED_WORD_WORK = 100_000, 4
"""The cost of merging."""

NEAR_STEPS, NEIGHBOURS = 8, 4
"""A period repeats if its bounds have moved by at most so many steps. Zones this close to a changed one are
expected to change too."""

PAUSE_MAX = 256
"""After results have proved useless, at most so many executions keep none."""

_DEBT_FACTORS = 4, 8, 16, 32, 64
"""Further zones join a total once their scans have cost this multiple of a merge; more with each
invalidation."""


class _TooManyGroupsError(Exception):
    """Copying and merging the groups would cost about as much as the scan."""


def refreshed(reusable: ReusableScan, kept: KeptResults, binding: Binding) -> Steps[ProgramScan]:
    """Return a scan with the groups of all its rows."""
    scan, refresh = ProgramScan(reusable.code, binding), None
    is_short = reusable.is_short or scan.has_chosen_zones
    if binding.may_reuse and not is_short and stored_zones.ZONE_ROWS == ops.ZONE_ROWS:
        refresh = Refresh(reusable, kept, scan)
        if (found := (yield from refresh.run())) is not None:
            reusable.is_short = False
            return found
    yield scan
    if scan.parts or scan.work >= WORK_MIN:
        reusable.is_short = False
    elif refresh is not None:
        refresh.forget_period()
        reusable.is_short = reusable.is_short is not False
    return (yield from merged(scan)) if scan.parts else scan


class Refresh:
    """One execution of a question. `scan` has its arguments, and is left untouched unless it is used."""

    def __init__(self, reusable: ReusableScan, kept: KeptResults, scan: ProgramScan) -> None:
        self._reusable, self._original, self._binding = reusable, scan, scan.binding
        binding = self._binding
        self._state, self._basis = binding.states[reusable.sources[0].state], reusable.basis(binding)
        self._key = reusable.key(binding, self._basis)
        self._kept, self._question = kept, kept.question(self._key, reusable.tables)
        self._period, self._step = reusable.period(binding), reusable.step(binding)
        (low, high), step = self._period, self._step
        self._rounded = -(-low // step) * step, (high + 1) // step * step - 1
        self._changes: dict[Basis, ZoneChanges] = {}
        self._current, self._work, self._n_new_zones = scan, 0, 0

    def run(self) -> Steps[ProgramScan | None]:
        """Return a scan with the groups of all rows, or None if those should simply be scanned."""
        question, binding = self._question, self._binding
        if self._rounded[0] > self._rounded[1] or self._state.n_rows < ZONES_MIN * ops.ZONE_ROWS:
            return None
        found, computation = self._exact_total(), question.computation
        if found is None and computation and computation.period == self._rounded and binding.may_wait:
            from crescando.engine.scan.programs.reuse.awaiting import ResultWait

            binding.is_wait_over = ResultWait(computation).is_over
            while not binding.is_wait_over():
                yield None
            binding.is_wait_over, found = None, self._exact_total()
        if found is None:
            if question.n_paused > 0:
                question.n_paused -= 1
                return None
            keeps = self._note_period() and not self._is_being_computed()
            if keeps or question.runs:
                found = yield from self._computed(keeps=keeps, known=0)
        else:
            question.n_wasted = question.n_paused = 0
            total, factor = found[0], _DEBT_FACTORS[min(question.n_invalidations, len(_DEBT_FACTORS) - 1)]
            if total.debt > factor * total.merge_work and not self._is_being_computed():
                total.debt = 0
                found = (yield from self._computed(keeps=True, known=found[1].zones)) or found
        return None if found is None else (yield from self._completed(*found))

    def forget_period(self) -> None:
        """Note that its scan was too short for results to be kept."""
        self._question.asked = tuple([each for each in self._question.asked if each != self._rounded])

    def _note_period(self) -> bool:
        """Record the period, and return whether it repeats."""
        asked, (low, high), near = self._question.asked, self._rounded, NEAR_STEPS * self._step
        others = [each for each in asked if abs(each[0] - low) > near or abs(each[1] - high) > near]
        self._question.asked = (self._rounded, *others[: PERIODS_MAX - 1])
        return len(others) < len(asked)

    def _is_being_computed(self) -> bool:
        computation = self._question.computation
        return computation is not None and computation.progress() is not None

    def _changes_since(self, basis: Basis) -> ZoneChanges:
        from crescando.engine.scan.programs.reuse.changes import ZoneChanges

        if basis not in self._changes:
            self._changes[basis] = ZoneChanges(self._reusable.sources, basis, self._basis, self._binding)
        return self._changes[basis]

    def _exact_total(self) -> tuple[KeptTotal, Coverage] | None:
        """Return the total of the rounded period and its present coverage, if it is exact."""
        question = self._question
        if (total := question.totals.get(self._rounded)) is None:
            return None
        if (proven := total.proven).basis != self._basis:
            changes = self._changes_since(total.coverage.basis)
            if (zones := changes.unchanged(total.coverage.zones)) is None:
                if not self._basis.precedes(total.coverage.basis):
                    question.totals = {key: x for key, x in question.totals.items() if x is not total}
                    question.n_invalidations += 1
                return None
            total.proven = proven = Coverage(
                self._basis, zones, changes.renumbered(total.coverage.edges) or 0
            )
        return total, proven

    def _completed(self, total: KeptTotal, coverage: Coverage) -> Steps[ProgramScan]:
        """Add to a total the rows of the period that it lacks."""
        self._binding.has_kept_results = True
        scan = total.groups.restore(self._original)
        for end in _ends(self._period, self._rounded) if coverage.edges else ():
            scan = yield from self._scanned(scan, coverage.edges, end)
            if scan.code is not self._original.code:
                scan = SavedGroups(scan).restore(self._original.twin())
        work = self._work
        scan = yield from self._scanned(scan, ~coverage.zones, self._period)
        total.debt += self._work - work
        self._binding.n_reused_rows += (coverage.zones.bit_count() - self._n_new_zones) * ops.ZONE_ROWS
        return scan

    def _rewind(self, scan: ProgramScan, zones: ZoneSet, period: Bounds) -> None:
        if (slot := self._reusable.period_slot) is not None:
            scan.set_arguments(slot, period)
        scan.rewind(bitmap_of(zones, len(self._state.segments)))

    def _scanned(self, scan: ProgramScan, zones: ZoneSet, period: Bounds) -> Steps[ProgramScan]:
        """Add the rows of some zones and a period to a scan. If it is divided, another has the results."""
        self._rewind(scan, zones, period)
        if scan.frame[ops.SEGMENT] >= 0:
            self._current = scan
            yield scan
            self._work += sum([each.work for each in (scan, *scan.parts)])
        return (yield from merged(scan)) if scan.parts else scan

    def _selected(self, zones: ZoneSet, period: Bounds) -> ZoneSet:
        """Return those of some zones that a scan of a period would visit."""
        self._rewind(scan := self._original.twin(), zones, period)
        segments, own = np.divmod(kernels.selected(remaining)(scan.address), 1 << ops.ROW_BITS)
        return zone_set(segments * ops.SEGMENT_ZONES + own)

    def _progress(self) -> object:
        scan = self._current
        return None if self._binding.is_cancelled else [x.work + self._work for x in (scan, *scan.parts)]

    def _computed(self, *, keeps: bool, known: ZoneSet) -> Steps[tuple[KeptTotal, Coverage] | None]:
        """Merge a total with more than the `known` zones. If it `keeps` that, it adds runs as well."""
        from crescando.engine.scan.programs.reuse.awaiting import Computation

        question, binding, n_bytes = self._question, self._binding, self._binding.n_bytes
        computation = Computation(self._rounded, self._progress)
        if keeps:
            question.computation = computation
        try:
            selected = self._selected(self._state.version.full_zones, self._rounded)
            if selected.bit_count() < ZONES_MIN:
                return None
            exact, is_outdated = self._exact_runs()
            runs, keeps = self._disjoint(exact, selected), keeps and not is_outdated
            wanted = self._worth_keeping(selected, _union(runs), is_addition=bool(known)) if keeps else 0
            if not (wanted | _union(runs)) & ~known:
                return None
            binding.has_kept_results = True
            added = yield from self._new_runs(wanted, selected.bit_count())
            total = yield from self._merged([*runs, *added])
            self._n_new_zones = wanted.bit_count()
            if keeps:
                self._keep(total, [*added, *(old for old, _ in exact)])
            return total, total.coverage
        except _TooManyGroupsError:
            question.n_paused = PAUSE_MAX
            return None
        finally:
            computation.end()
            binding.n_bytes = n_bytes

    def _exact_runs(self) -> tuple[list[tuple[KeptRun, ZoneSet]], bool]:
        """Return those with their present zones, and whether another is only too new for this state."""
        found, is_outdated = list[tuple[KeptRun, ZoneSet]](), False
        for run in self._question.runs:
            if (zones := self._changes_since(run.basis).unchanged(run.zones)) is not None:
                found.append((run, zones))
            else:
                is_outdated = is_outdated or self._basis.precedes(run.basis)
        return found, is_outdated

    def _disjoint(self, exact: Sequence[tuple[KeptRun, ZoneSet]], selected: ZoneSet) -> list[KeptRun]:
        """Choose runs that have the rounded period and no zone in common, the largest first."""
        found, covered = list[KeptRun](), 0
        for run, zones in sorted(exact, key=lambda each: -each[1].bit_count()):
            if zones & selected and not zones & covered and run.period == _clipped(self._rounded, run.extent):
                found.append(run._replace(zones=zones, basis=self._basis))
                covered |= zones
        return found

    def _worth_keeping(self, selected: ZoneSet, covered: ZoneSet, *, is_addition: bool) -> ZoneSet:
        """Return the zones that get new runs."""
        question, missing, half = self._question, selected & ~covered, selected.bit_count() // 2
        since = question.quiet_since
        changing = ALL_ZONES if since is None else self._changes_since(since).zones
        # Writes that have stayed within one zone are not expected to spread.
        changing &= selected
        changing = with_neighbours(changing, min(NEIGHBOURS, changing.bit_count() - 1))
        is_widespread = (changing & selected).bit_count() > half
        if is_addition or is_widespread:
            question.quiet_since = self._basis
        question.n_wasted = question.n_wasted + 1 if missing.bit_count() > half else 0
        # Each pause is followed by one computation, and by one execution that tries its results.
        if question.n_wasted > 1 and question.n_wasted % 2 and PAUSE_MAX:
            question.n_paused = min(1 << question.n_wasted + 1, PAUSE_MAX)
            return 0
        return missing if is_widespread and not is_addition else missing & ~changing

    def _new_runs(self, wanted: ZoneSet, n_selected: int) -> Steps[list[KeptRun]]:
        """Scan some zones into runs, each of which has far fewer groups than rows."""
        from crescando.engine.scan.programs.reuse.questions import UNBOUNDED

        found, numbers, n_bytes = list[KeptRun](), zone_numbers(wanted), self._binding.n_bytes
        while len(numbers):
            scan, n_zones, work_before = self._original.twin(), 0, self._work
            while True:
                end = min(max(2 * n_zones, n_selected // RUNS, ZONES_MIN), len(numbers))
                scan = yield from self._scanned(scan, zone_set(numbers[n_zones:end]), self._rounded)
                groups, n_zones, work = SavedGroups(scan), end, self._work - work_before
                self._binding.n_bytes = n_bytes
                if groups.n_words * TOTAL_WORK_PER_WORD > work * n_selected // n_zones:
                    raise _TooManyGroupsError
                if groups.n_words * RUN_WORK_PER_WORD <= work or n_zones == len(numbers):
                    break
                scan = groups.restore(self._original.twin())
            own, numbers, extent = numbers[:n_zones], numbers[n_zones:], UNBOUNDED
            if (column := self._reusable.period_column) is not None:
                lows, highs = self._state.zone_map.bounds(column)[
                    :, self._state.zone_numbers.searchsorted(own)
                ]
                extent = int(lows.min()), int(highs.max())
            found.append(KeptRun(groups, zone_set(own), self._basis, _clipped(self._rounded, extent), extent))
            n_bytes += 8 * groups.n_words
        return found

    def _merged(self, runs: list[KeptRun]) -> Steps[KeptTotal]:
        """Return the total of some disjoint runs of the present basis."""
        from crescando.engine.scan.programs.reuse.questions import UNBOUNDED

        first, *others = sorted(runs, key=attrgetter("zones"))
        groups, zones, edges = first.groups, _union(runs), 0
        if others:
            scan = groups.restore(self._original.twin())
            scan.parts = [each.groups.restore(scan.twin()) for each in others]
            groups = SavedGroups((yield from merged(scan)))
        widest = self._rounded[0] - self._step + 1, self._rounded[1] + self._step - 1
        for end in _ends(_clipped(widest, UNBOUNDED), self._rounded):
            edges |= self._selected(zones, end)
        work = sum([MERGED_RUN_WORK + _MERGED_WORD_WORK * each.groups.n_words for each in runs])
        coverage = Coverage(self._basis, zones, edges)
        return KeptTotal(groups, coverage, coverage, work)

    def _keep(self, total: KeptTotal, runs: list[KeptRun]) -> None:
        question, resources = self._question, self._binding.resources
        if len(runs) > RUNS_MAX:
            # Runs of past periods go first. The zones of the smallest others will form larger runs.
            periods = self._rounded, *question.asked
            runs = [x for x in runs if any(x.period == _clipped(each, x.extent) for each in periods)]
            runs = sorted(runs, key=lambda each: -each.zones.bit_count())[: RUNS_MAX * 3 // 4]
        others = [each for each in question.totals.items() if each[0] != self._rounded]
        question.runs = tuple(runs)
        question.totals = dict([(self._rounded, total), *others[: PERIODS_MAX - 1]])
        if not self._kept.admit(self._key, question, resources.pool):
            question.n_paused = PAUSE_MAX


def _clipped(period: Bounds, extent: Bounds) -> Bounds:
    return max(period[0], extent[0]), min(period[1], extent[1])


def _ends(outer: Bounds, inner: Bounds) -> list[Bounds]:
    """Return the parts of an interval before and after one that it contains."""
    return [(low, high) for low, high in ((outer[0], inner[0] - 1), (inner[1] + 1, outer[1])) if low <= high]


def _union(runs: Sequence[KeptRun]) -> ZoneSet:
    """Return the zones of some disjoint runs."""
    return sum([each.zones for each in runs])
