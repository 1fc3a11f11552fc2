"""The result of the failure drill: whether it passed (`DemoReport.failures`), and its table or JSON form."""

import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass

from crescando.tools.demo.checker import CheckSummary
from crescando.tools.demo.comparison_report import Comparison
from crescando.tools.demo.record import OperationRecord

IN_FLIGHT_MIN = 100
"""A kill waits until this many operations are in flight; with fewer, the run fails."""

PER_SCAN_MIN = 50
"""The busiest scan must serve at least this many operations for the run to pass."""


@dataclass(frozen=True, slots=True)
class Kill:
    """One injected process failure.

    Attributes
    ----------
    what, process : str
        The victim's role, such as ``lead router``, and its process id.
    after_operations, in_flight : int
        Operations finished and outstanding at the time of the kill.
    """

    what: str
    process: str
    after_operations: int
    in_flight: int


@dataclass(frozen=True, slots=True)
class DemoReport:
    """The measurements and check results of one run.

    Attributes
    ----------
    elapsed_s : float
        Time from the first submission to the last outcome.
    operations_per_scan : int
        The most operations that shared one scan on a storage process.
    phases_s : dict
        The duration of each phase, in seconds.
    """

    seed: int
    rows: int
    records: Sequence[OperationRecord]
    elapsed_s: float
    kills: tuple[Kill, ...]
    kills_wanted: int
    operations_per_scan: int
    summary: CheckSummary
    phases_s: dict[str, float]

    @property
    def throughput_ops_s(self) -> float:
        """Finished operations per second over the whole workload, including failovers."""
        return len(self.records) / self.elapsed_s if self.elapsed_s > 0 else 0.0

    def latency_s(self, share: float) -> float:
        """Return a latency quantile; `share` is between 0 and 1."""
        ordered = sorted(record.latency_s for record in self.records)
        return ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else 0.0

    @property
    def in_flight_at_kill(self) -> int:
        """The fewest operations in flight at any kill."""
        return min((kill.in_flight for kill in self.kills), default=0)

    def failures(self) -> tuple[str, ...]:
        """Return a message for each failed check; none if the run passed."""
        summary = self.summary
        checks = (
            (summary.writes_lost == 0, f"{summary.writes_lost} acknowledged writes lost"),
            (summary.answers_differ == 0, f"{summary.answers_differ} answers differ"),
            (summary.unanswered == 0, f"{summary.unanswered} operations have no known outcome"),
            (summary.order_faults == 0, f"{summary.order_faults} log positions are out of order"),
            (
                summary.replicas_differ == 0,
                f"{summary.replicas_differ} of {summary.n_replicas} replicas differ",
            ),
            (
                summary.ring_faults == 0,
                f"{summary.ring_faults} ranges lack replicas, or killed processes still respond",
            ),
            (summary.n_checked > 0 and summary.n_replicas > 0, "nothing was compared"),
            (
                len(self.kills) == self.kills_wanted,
                f"{len(self.kills)} of {self.kills_wanted} processes were killed",
            ),
            (
                all(kill.in_flight >= IN_FLIGHT_MIN for kill in self.kills),
                f"a process was killed with only {self.in_flight_at_kill} operations in flight",
            ),
            (
                self.operations_per_scan >= PER_SCAN_MIN,
                f"at most {self.operations_per_scan} operations shared a scan",
            ),
        )
        return tuple(text for holds, text in checks if not holds)

    def to_json(self, comparison: Comparison | None = None) -> str:
        """Return the report as one JSON object, with the demo's first part under ``comparison``."""
        summary = self.summary
        return json.dumps(
            {
                "seed": self.seed,
                "rows": self.rows,
                "operations": len(self.records),
                "throughput_ops_s": round(self.throughput_ops_s, 1),
                "p50_ms": round(self.latency_s(0.50) * 1e3, 3),
                "p99_ms": round(self.latency_s(0.99) * 1e3, 3),
                "killed": len(self.kills),
                "in_flight_at_kill": self.in_flight_at_kill,
                "kills": [
                    {
                        "what": kill.what,
                        "process": kill.process,
                        "after_operations": kill.after_operations,
                        "in_flight": kill.in_flight,
                    }
                    for kill in self.kills
                ],
                "operations_per_scan": self.operations_per_scan,
                "checked": summary.n_checked,
                "unanswered": summary.unanswered,
                "order_faults": summary.order_faults,
                "writes_lost": summary.writes_lost,
                "answers_differ": summary.answers_differ,
                "replicas": summary.n_replicas,
                "digests_equal": summary.digests_equal,
                "phases_s": {name: round(spent, 2) for name, spent in self.phases_s.items()},
                "failures": [*(comparison.failures() if comparison else ()), *self.failures()],
                "comparison": asdict(comparison) if comparison else None,
            }
        )

    def lines(self) -> list[tuple[str, str]]:
        """Return the ``(label, value)`` rows of the summary table."""
        summary = self.summary
        kinds = Counter(type(record.operation).__name__ for record in self.records)
        n_reads = sum(count for kind, count in kinds.items() if kind.startswith("Read"))
        n_retried = sum(record.n_attempts > 1 for record in self.records)
        return [
            ("flights", f"{self.rows:,}"),
            (
                "operations",
                f"{len(self.records):,} ({n_reads:,} reads, {len(self.records) - n_reads:,} writes)",
            ),
            ("throughput", f"{self.throughput_ops_s:,.0f} operations/s, failovers included"),
            ("latency, median", f"{self.latency_s(0.50) * 1e3:,.1f} ms"),
            ("latency, 99th percentile", f"{self.latency_s(0.99) * 1e3:,.1f} ms"),
            ("operations sharing a scan", f"up to {self.operations_per_scan:,}"),
            *(
                (
                    f"killed: {kill.what}",
                    f"{kill.process}, with {kill.after_operations:,} done, {kill.in_flight:,} in flight",
                )
                for kill in self.kills
            ),
            ("reads retried", f"{n_retried:,}"),
            ("compared with SQLite", f"{summary.n_checked:,} operations, {summary.n_replicas} replicas"),
            ("time", ", ".join(f"{name} {spent:.1f} s" for name, spent in self.phases_s.items())),
        ]

    def closing(self) -> list[str]:
        """Return the summary lines that are printed last."""
        summary = self.summary
        lost = f"{summary.writes_lost} acknowledged writes lost"
        if summary.unknown_writes:
            lost = f"lost writes could not be checked, because {summary.unknown_writes} have no known outcome"
        return [
            lost,
            f"{summary.answers_differ} answers differ",
            f"{summary.replicas_differ} of {summary.n_replicas} replicas differ",
        ]


def print_drill_heading(is_embedded: bool) -> None:
    """Explain the drill before it starts."""
    from rich.console import Console

    console = Console(highlight=False)
    console.print("\nFailure drill: is anything lost when processes die?", style="bold")
    console.print(
        "Clients read and write a replicated table while the lead router and a storage process are killed. "
        "Every result and replica is then checked against SQLite. "
        + ("All replicas share one Python interpreter and are" if is_embedded else "The cluster is")
        + " kept overloaded, so the rate and latency below are not the store's speed.\n"
    )


def print_report(report: DemoReport) -> None:
    """Print the table, any violations and the closing summary."""
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    console = Console()
    table = Table(title="Failure drill (not a speed test)", show_header=False, title_justify="left")
    table.add_column(style="cyan", no_wrap=True)
    table.add_column()
    for name, text in report.lines():
        table.add_row(name, Text(text))
    console.print(table)
    for message in report.summary.messages:
        console.print(Text(message, style="red"))
    for failure in report.failures():
        console.print(Text(f"FAILED: {failure}", style="bold red"))
    for sentence in report.closing():
        console.print(Text(sentence, style="bold green" if not report.failures() else "bold"))
