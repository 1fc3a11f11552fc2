"""The benchmark's tables and plot."""

from collections import defaultdict
from math import nan
from pathlib import Path
from statistics import geometric_mean, mean, quantiles

from benchmarks.dashboards.load import AD_HOC
from benchmarks.dashboards.measure import Figures
from benchmarks.report import markdown


def mixes(runs: dict[str, list[Figures]]) -> str:
    """Return a table with a row per run."""
    has_source = all("source" in run for measured in runs.values() for run in measured)
    header = [
        "Rows",
        "Clients",
        "Per second",
        "DuckDB",
        "Ratio",
        *(["Source", "Ratio"] if has_source else []),
        "Median",
        "p95",
        "Failed",
        "Lag, p99",
        "Peak memory",
    ]
    rows = [
        [
            setting.capitalize(),
            str(run["clients"]),
            f"{run['rate']:.1f}",
            f"{run['duckdb']:.1f}",
            f"{run['rate'] / run['duckdb']:.2f}",
            *([f"{run['source']:.1f}", f"{run['rate'] / run['source']:.2f}"] if has_source else []),
            f"{run['median_s']:.3f} s",
            f"{run['p95_s']:.3f} s",
            f"{run['failed']} of {run['statements']}",
            f"{run['lag_p99_s']:.2f} s" if "lag_p99_s" in run else "",
            f"{run['peak_mb']:,.0f} MB",
        ]
        for setting, measured in runs.items()
        for run in measured
    ]
    return markdown(header, rows)


def alone(setting: str, run: Figures) -> str:
    """Return each statement's time with one client, as the geometric mean of its executions."""
    by_name = defaultdict(list)
    for each in run["executions"]:
        by_name[each["name"]].append(each)
    rows, ratios = [], []
    for name in run["names"]:
        ours, theirs = (geometric_mean(x[key] for x in by_name[name]) for key in ("seconds", "duckdb_s"))
        if any(each["has_failed"] for each in by_name[name]):
            rows.append([name, "failed", f"{theirs * 1e3:,.1f}", ""])
        else:
            ratios.append(theirs / ours)
            rows.append([name, f"{ours * 1e3:,.1f}", f"{theirs * 1e3:,.1f}", f"{theirs / ours:.2f}"])
    rows.append(
        [f"Geometric mean of the {len(ratios)} that completed", "", "", f"{geometric_mean(ratios):.2f}"]
    )
    return markdown([f"One client, {setting}", "Milliseconds", "DuckDB", "Ratio"], rows)


def calls(counts: dict[str, int]) -> str:
    """Return the interpreter's calls per statement."""
    rows = [*counts.items(), ("Mean", round(mean(counts.values()))), ("Worst", max(counts.values()))]
    return markdown(["Statement", "Calls"], [[name, f"{n:,}"] for name, n in rows])


def cheapest_quarter(setting: str, single: Figures, crowded: Figures) -> str:
    """Describe how much slower the pairs of a template and a period become that are the fastest alone.

    The second p95 omits two statements per client at the start, where all clients send at the same instant.
    """
    times = {(x["name"], x["days"]): x["seconds"] for x in single["executions"] if x["name"] != AD_HOC}
    limit_s = quantiles(times.values())[0]
    cheap = {key: seconds for key, seconds in times.items() if seconds <= limit_s}

    def percentiles_of(executions: list[Figures]) -> list[float]:
        factors = [x["seconds"] / cheap[key] for x in executions if (key := (x["name"], x["days"])) in cheap]
        return quantiles(factors, n=100, method="inclusive") if len(factors) > 1 else [nan] * 99

    percentiles = percentiles_of(crowded["executions"])
    later = percentiles_of(crowded["executions"][2 * crowded["clients"] :])
    return (
        f"{setting.capitalize()}, {crowded['clients']} clients: the cheapest quarter "
        f"(up to {limit_s * 1e3:.1f} ms) "
        f"takes {percentiles[49]:.1f} times its time alone at the median, and {percentiles[94]:.1f} at p95. "
        f"After the start, p95 is {later[94]:.1f}."
    )


def summary(check: Figures) -> str:
    """Describe the comparison of the answers, and the peers."""
    source = check["source"]
    lines = [
        f"{check['compared']} of {check['statements']} answers were compared, and equal the source's.",
        *(f"Failed: {name}: {error}" for name, error in check["errors"].items()),
        f"The source runs {source['rate']:.1f} statements a second; {source['failed']} timed out.",
        f"DuckDB is fastest with {check['duckdb_connections']} connections.",
        f"The idle follower takes {check['idle_mb']:,.0f} MB.",
    ]
    return "\n".join(lines)


def plot(runs: dict[str, list[Figures]], path: Path) -> None:
    """Plot the rate and the latency by the number of clients."""
    from matplotlib.figure import Figure

    figure = Figure((9, 3.6), layout="constrained")
    rates, latencies = figure.subplots(1, 2, sharex=True)
    for number, (setting, measured) in enumerate(runs.items()):
        clients, color = [run["clients"] for run in measured], f"C{number}"
        rates.plot(clients, [run["rate"] for run in measured], "o-", color=color, label=setting)
        rates.plot(clients, [run["duckdb"] for run in measured], "x:", color=color)
        latencies.loglog(clients, [run["median_s"] for run in measured], "o-", color=color)
        latencies.loglog(clients, [run["p95_s"] for run in measured], "x:", color=color)
    ticks = sorted({run["clients"] for measured in runs.values() for run in measured})
    rates.set_xticks(ticks, map(str, ticks))
    rates.set(xlabel="Clients", title="Statements per second (dotted: DuckDB)", ylim=0)
    latencies.set(xlabel="Clients", title="Median latency in seconds (dotted: p95)")
    rates.legend()
    figure.savefig(path)
