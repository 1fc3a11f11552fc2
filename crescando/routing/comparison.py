"""Compare the replicas of all rows at one log position, and decide which of them are wrong.

Statements are replicated, not rows, so faulty memory or a faulty plug-in can make replicas differ unnoticed.
After `Compare`, each storage process logs `ReportDigests`. At the last report, every copy of the Config
reaches the same `Verdict`, and `membership` expels the replicas that a majority contradicts.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace

from crescando.common.scopes import merged
from crescando.routing.control import RangeDigest, ReportDigests
from crescando.types import ProcessId, Scope


@dataclass(frozen=True, slots=True, order=True)
class Difference:
    """A table whose replicas differ. If it `is_decided`, `processes` are the wrong ones, or else all."""

    table: int
    processes: tuple[ProcessId, ...]
    is_decided: bool


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a comparison. `n_single` rows had no second replica, and `n_compared` had.

    No process has reported on the rows outside `ranges`.
    """

    number: int = 0
    n_compared: int = 0
    n_single: int = 0
    differences: tuple[Difference, ...] = ()
    ranges: Scope = ()

    @property
    def contradicted(self) -> list[ProcessId]:
        """The processes that a majority contradicts, sorted."""
        return sorted({process for each in self.differences if each.is_decided for process in each.processes})

    def undecided(self) -> Verdict:
        """Return the verdict for the case that the contradicted processes cannot be spared."""
        return replace(self, differences=tuple(replace(each, is_decided=False) for each in self.differences))


@dataclass(frozen=True, slots=True)
class Comparison:
    """The latest comparison, which supersedes any earlier one, and the latest verdict."""

    number: int = 0
    awaited: frozenset[ProcessId] = frozenset()
    reports: tuple[tuple[ProcessId, ReportDigests], ...] = ()
    verdict: Verdict = Verdict()

    @property
    def needs_verdict(self) -> bool:
        return not self.awaited and self.verdict.number < self.number

    def restarted(self, storages: frozenset[ProcessId]) -> Comparison:
        return Comparison(self.number + 1, storages, (), self.verdict)

    def with_report(self, sender: ProcessId, report: ReportDigests) -> Comparison:
        if report.comparison != self.number or sender not in self.awaited:
            return self
        return replace(self.without(sender), reports=(*self.reports, (sender, report)))

    def without(self, process: ProcessId) -> Comparison:
        """Stop waiting for a process."""
        return replace(self, awaited=self.awaited - {process})

    def decide(self) -> Verdict:
        """Return the verdict on the reports."""
        n_compared, n_single, differences = 0, 0, set()
        for digests in self._replicas():
            ((usual, n_equal),) = Counter(digests.values()).most_common(1)
            if len(digests) == 1:
                n_single += usual.n_rows
                continue
            n_compared += usual.n_rows
            if n_equal < len(digests):
                has_majority = 2 * n_equal > len(digests)
                processes = [x for x, digest in digests.items() if digest != usual or not has_majority]
                differences.add(Difference(usual.table, tuple(sorted(processes)), has_majority))
        ranges = merged(each for _, report in self.reports for each in report.ranges)
        return Verdict(self.number, n_compared, n_single, tuple(sorted(differences)), ranges)

    def _replicas(self) -> Iterator[dict[ProcessId, RangeDigest]]:
        """Yield the digests of all replicas, for each table and key range in which any has rows."""
        digests = {
            (each.table, each.key_range, process): each
            for process, report in self.reports
            for each in report.digests
        }
        for table, key_range in dict.fromkeys(key[:2] for key in digests):
            empty = RangeDigest(table, key_range, 0, 0)
            yield {
                process: digests.get((table, key_range, process), empty)
                for process, report in self.reports
                if key_range in report.ranges and table not in report.foreign
            }


NO_COMPARISON = Comparison()
