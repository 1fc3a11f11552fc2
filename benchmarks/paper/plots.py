"""One image for each experiment."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.paper.plan import Plan
from benchmarks.paper.scalability import REPLICAS, Point
from benchmarks.paper.systems import SYSTEMS
from benchmarks.paper.trace import KINDS, Trace
from benchmarks.paper.use_case import Run
from benchmarks.paper.workloads import LEVELS, WRITE
from benchmarks.plotting import figure


def _label(kind: str) -> str:
    return "writes" if kind == WRITE else f"{kind} reads"


def _counts(axes: Any, name: str, values: Sequence[int]) -> None:
    axes.set_xscale("log", base=2)
    axes.set_xticks(values, [f"{each:,}" for each in values])
    axes.set_xlabel(name)


def _logarithmic(axes: Any, name: str) -> None:
    from matplotlib.ticker import LogLocator

    axes.set(yscale="log", ylabel=name)
    axes.yaxis.set_major_formatter("{x:,.10g}")
    low, high = axes.get_ylim()
    axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5) if high < 300 * low else (1,)))
    axes.yaxis.set_minor_formatter("")
    axes.grid(alpha=0.3)


def _curves(axes: Any, points: Sequence[Point], field: str, label: str) -> None:
    xs = [getattr(each, field) for each in points]
    (line,) = axes.plot(xs, [each.projected for each in points], "o-", label=label)
    axes.plot(xs, [each.measured for each in points], ":", color=line.get_color())


def scalability(path: Path, plan: Plan, points: Sequence[Point]) -> None:
    """Draw the counterparts of the paper's figures 8 to 10."""

    def chosen(partitioning: str, kind: str) -> list[Point]:
        return [each for each in points if (each.partitioning, each.kind) == (partitioning, kind)]

    with figure(path, 2, n_rows=2) as (writes, ranges, hashed, random):
        writes.figure.suptitle("Solid: projected for one core per node. Dotted: measured on one machine.")
        for label, n in (*((f"replicas: {x}", x) for x in REPLICAS), ("replicas: all", max(plan.nodes))):
            _curves(
                writes, [x for x in chosen("hash", WRITE) if x.replicas == min(n, x.nodes)], "nodes", label
            )
        for kind in LEVELS:
            _curves(hashed, chosen("hash", kind), "nodes", _label(kind))
            _curves(random, chosen("random", kind), "nodes", _label(kind))
        for kind in (*LEVELS, WRITE):
            _curves(ranges, chosen("range", kind), "coverage", _label(kind))
        titles = {writes: "Writes by key", hashed: "Hash partitioning", random: "Random partitioning"}
        for axes, title in titles.items():
            axes.set_title(title)
            _counts(axes, "Storage nodes", plan.nodes)
        ranges.set(
            title=f"Range partitioning, {max(plan.nodes)} nodes", xlabel="Share of all days in the range"
        )
        for axes in writes, ranges, hashed, random:
            _logarithmic(axes, "Operations per second")


def _event_labels(found: Trace) -> dict[float, str]:
    """Return the events' names by time. Those that would overlap share a label."""
    labels: dict[float, str] = {}
    gap_s = found.events[-1].ended_s / 40
    for event in found.events:
        if labels and event.began_s - max(labels) < gap_s:
            labels[max(labels)] += f",\n{event.name}"
        else:
            labels[event.began_s] = event.name
    return labels


def trace(path: Path, plan: Plan, found: Trace) -> None:
    """Draw the counterpart of the paper's figures 11 to 16."""
    with figure(path, n_rows=2) as (rates, latencies):
        rates.figure.set_size_inches(12, 7)
        for kind in KINDS:
            rates.plot(found.rates[kind], label=_label(kind))
            latencies.plot([each and 1e3 * each for each in found.p99_s[kind]], label=_label(kind))
        for event in found.events:
            for axes in rates, latencies:
                axes.axvspan(event.began_s - 0.5, event.ended_s - 0.5, color="0.9")
        names = rates.secondary_xaxis("top")
        labels = _event_labels(found)
        names.set_xticks(list(labels), list(labels.values()), rotation=45, ha="left", rotation_mode="anchor")
        rates.set(ylabel="Operations per second", ylim=0)
        _logarithmic(latencies, "p99, ms")
        latencies.set_xlabel(f"Seconds, with {plan.trace_rows:,} tickets")


def use_case(path: Path, plan: Plan, runs: Sequence[Run]) -> None:
    """Draw rate and p99, against the clients and against the unindexed share."""
    with figure(path, 2, n_rows=2) as panels:
        by_clients, by_share = panels[::2], panels[1::2]
        for system in SYSTEMS:
            own = sorted(each for each in runs if (each.system, each.rows) == (system, plan.use_case_rows))
            for (rates, latencies), chosen in (
                (by_clients, {x.clients: x for x in own if x.unindexed_share == plan.usual_share}),
                (by_share, {100 * x.unindexed_share: x for x in own if x.clients == plan.usual_clients}),
            ):
                rates.plot(list(chosen), [each.rate for each in chosen.values()], "o-", label=system)
                latencies.plot(
                    list(chosen), [1e3 * each.p99_s for each in chosen.values()], "o-", label=system
                )
        for rates, latencies in by_clients, by_share:
            _logarithmic(rates, "Statements per second")
            _logarithmic(latencies, "p99, ms")
        for axes in by_clients:
            _counts(
                axes, f"Clients, with no index for {plan.usual_share:.0%} of the statements", plan.clients
            )
        for axes in by_share:
            axes.set_xlabel(f"Statements that no index serves, in percent, with {plan.usual_clients} clients")
