"""The tables and the plot of the refresh benchmark."""

from collections.abc import Sequence
from pathlib import Path

from benchmarks.dashboards.measure import Figures
from benchmarks.plotting import figure
from benchmarks.refresh.sales import PANELS
from benchmarks.report import markdown

_TITLES = {"refresh": "Refreshes", "new": "New questions", "duckdb": "DuckDB", "source": "Source"}


def panels(size: Figures) -> str:
    """Return the latency of each panel, and the conditions of the runs."""
    rows = [[name, *(f"{size['latencies_ms'][kind][name]:,.1f}" for kind in _TITLES)] for name in PANELS]
    return (
        f"Median latency in ms with {size['rows']:,} rows and one viewer:\n\n"
        f"{markdown(['Panel', *_TITLES.values()], rows)}\n\n"
        f"The source committed {size['writes']:.0f} transactions a second, "
        f"with a lag of {size['lag_p99_s']:.2f} s at p99.\n"
        f"Afterwards, {size['compared']} answers equal the source's; "
        f"they reuse {size['compared_reused_share']:.0%} of their rows. "
        f"Kept results take {size['kept_bytes'] / 2**20:.1f} MiB."
    )


def rates(sizes: Sequence[Figures]) -> str:
    """Return the statements per second, and the ratios of refreshes to the others."""
    rows = []
    for size in sizes:
        for run in size["runs"]:
            ours, others = run["refresh"]["rate"], [run["new"]["rate"], run["duckdb"], run["source"]]
            figures = [ours, *others, *(ours / each for each in others)]
            rows.append([f"{size['rows']:,}", str(run["viewers"]), *(f"{each:,.1f}" for each in figures)])
    header = ["Rows", "Viewers", *_TITLES.values(), "Over new questions", "Over DuckDB", "Over the source"]
    return f"Statements per second. Reuse is off for new questions.\n\n{markdown(header, rows)}"


def costs(sizes: Sequence[Figures]) -> str:
    """Return the follower's CPU time per statement."""
    rows = []
    for size in sizes:
        for run, first in zip(size["runs"], sizes[0]["runs"], strict=True):
            refresh_ms, new_ms = run["refresh"]["cpu_ms"], run["new"]["cpu_ms"]
            figures = refresh_ms, new_ms, new_ms / refresh_ms, refresh_ms / first["refresh"]["cpu_ms"]
            share = f"{run['refresh']['reused_share']:.0%}"
            rows.append([f"{size['rows']:,}", str(run["viewers"]), *(f"{x:.2f}" for x in figures), share])
    header = ["Rows", "Viewers", "Refreshes", "New questions", "Ratio", "Growth of a refresh", "Reused rows"]
    return f"The follower's CPU ms per statement, including its writes:\n\n{markdown(header, rows)}"


def plot(sizes: Sequence[Figures], path: Path) -> None:
    """Plot the CPU time of a statement against the size of the history."""
    millions = [size["rows"] / 1e6 for size in sizes]
    with figure(path) as (axes,):
        for number, runs in enumerate(zip(*(size["runs"] for size in sizes), strict=True)):
            n_viewers = runs[0]["viewers"]
            for kind, style in (("new", "x:"), ("refresh", "o-")):
                label = f"{_TITLES[kind]}, {n_viewers} viewer{'s' * (n_viewers > 1)}"
                axes.plot(millions, [x[kind]["cpu_ms"] for x in runs], style, color=f"C{number}", label=label)
        axes.set(xlabel="History in millions of rows", ylabel="CPU ms per statement", xlim=0, ylim=0)
