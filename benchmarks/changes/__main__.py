"""Time large changes of the flights against PostgreSQL and DuckDB, and plot another client's latency."""

import argparse
import time
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from statistics import geometric_mean
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from benchmarks import flights
from benchmarks.changes.bystander import Write, writing
from benchmarks.changes.systems import SYSTEMS, System
from benchmarks.plotting import figure
from benchmarks.report import markdown, progress, save


class Change(NamedTuple):
    """The timed statements, and the aggregates that show their effect."""

    statements: tuple[str, ...]
    check: str


CHANGES = {
    "copy": Change(
        ("CREATE TABLE copied AS SELECT * FROM flights WHERE month <= 3",), "count(*), sum(id) FROM copied"
    ),
    "join": Change(
        ("UPDATE flights SET hour = c.day FROM corrections c WHERE c.id = flights.id",),
        "sum(hour) FROM flights",
    ),
    "upsert": Change(
        (
            "INSERT INTO flights (id, day) SELECT id, day FROM corrections"
            " ON CONFLICT (id) DO UPDATE SET day = flights.day + excluded.day",
        ),
        "sum(day) FROM flights",
    ),
    "archive": Change(
        (
            "BEGIN",
            "INSERT INTO archive SELECT id, dest FROM flights WHERE month = 2",
            "DELETE FROM flights WHERE month = 2",
            "COMMIT",
        ),
        "count(*), (SELECT sum(id) FROM archive) FROM flights",
    ),
    "update": Change(
        ("UPDATE flights SET distance = distance + 1 WHERE month < 12",), "sum(distance) FROM flights"
    ),
    "delete": Change(("DELETE FROM flights WHERE month BETWEEN 3 AND 5",), "count(*) FROM flights"),
    "convert": Change(
        ("ALTER TABLE flights ALTER COLUMN flight TYPE TEXT USING CAST(flight AS TEXT)",),
        "sum(length(flight)) FROM flights",
    ),
}
"""Only the schema change affects the flights of December, so no row lock delays the other client."""

PREPARATION = (
    "CREATE TABLE corrections (id BIGINT PRIMARY KEY, day BIGINT)",
    "INSERT INTO corrections SELECT id, day + 1 FROM flights WHERE month = 1",
    "CREATE TABLE archive (id BIGINT PRIMARY KEY, dest TEXT)",
    "ANALYZE corrections",
)

CLEANUP_S = 1.0
"""The other client's writes count toward a change for this long after its end."""


class Timing(NamedTuple):
    began_s: float
    took_s: float
    answer: tuple[int, ...]


class Run(NamedTuple):
    """The changes of one system, and the other client's writes beside them."""

    timings: dict[str, Timing]
    writes: list[Write]

    def longest_wait_s(self, name: str) -> float:
        """Return the latency of the slowest write that overlaps a change."""
        began_s, took_s, _ = self.timings[name]
        end_s = began_s + took_s + CLEANUP_S
        return max(x.took_s for x in self.writes if x.sent_s < end_s and x.sent_s + x.took_s > began_s)


def _time(system: System, name: str) -> Timing:
    began_s = time.monotonic()
    for sql in CHANGES[name].statements:
        system.execute(sql)
    took_s = time.monotonic() - began_s
    progress(f"{name}: {took_s:.2f} s")
    time.sleep(CLEANUP_S)
    (answer,) = system.execute(f"SELECT {CHANGES[name].check}")
    return Timing(began_s, took_s, tuple(map(int, answer)))


def measure(system: System, names: Sequence[str]) -> Run:
    """Run some changes, and verify that each write of the other client has taken effect once."""
    for sql in PREPARATION:
        system.execute(sql)
    ids = [key for (key,) in system.execute("SELECT id FROM flights WHERE month = 12 AND day = 1")]
    with writing(system.connect, ids) if system.connect else nullcontext(list[Write]()) as writes:
        timings = {name: _time(system, name) for name in names}
    [(n_visits,)] = system.execute("SELECT sum(visits) FROM flights")
    if n_visits != len(writes):
        raise AssertionError(f"the other client has made {len(writes)} updates, but {n_visits} are stored")
    return Run(timings, writes)


def summarize(runs: Mapping[str, Run]) -> dict[str, dict[str, float]]:
    """Return the figures of each change. Raise an error if the systems disagree on its effect."""
    found = {}
    for name, ours in runs["crescando"].timings.items():
        figures = {"seconds": ours.took_s}
        for system, run in runs.items():
            if (answer := run.timings[name].answer) != ours.answer:
                raise AssertionError(f"after {name}, {system} has {answer}, and crescando {ours.answer}")
            if system != "crescando":
                figures[f"ratio_{system.lower()}"] = run.timings[name].took_s / ours.took_s
            if run.writes:
                figures[f"wait_{system.lower()}_s"] = run.longest_wait_s(name)
        found[name] = figures
    return found


def plot(path: Path, runs: Mapping[str, Run]) -> None:
    """Draw each write of the other client, on the same axes for all systems."""
    served = {system: run for system, run in runs.items() if run.writes}
    with figure(path, n_rows=len(served)) as panels:
        panels[0].figure.set_size_inches(11, 3.2 * len(served))
        for axes, (system, run) in zip(panels, served.items(), strict=True):
            first_s = run.writes[0].sent_s
            times_s = [each.sent_s - first_s for each in run.writes]
            axes.semilogy(
                times_s, [1e3 * each.took_s for each in run.writes], ".-", ms=2, lw=0.3, label=system
            )
            starts_s = [each.began_s - first_s for each in run.timings.values()]
            for start_s, timing in zip(starts_s, run.timings.values(), strict=True):
                axes.axvspan(start_s, start_s + timing.took_s, color="0.88")
            axes.secondary_xaxis("top").set_xticks(starts_s, list(run.timings), rotation=90)
            axes.set(xlabel="Seconds", ylabel="Latency of an update, ms")
            axes.yaxis.set_major_formatter("{x:,.10g}")
            if axes is not panels[0]:
                axes.sharey(panels[0])
        panels[0].autoscale(axis="y")


def main(arguments: Sequence[str] | None = None) -> dict[str, Any]:
    """Run the benchmark, and print, save and return its results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.changes", description=__doc__)
    peers = [each for each in SYSTEMS if each != "crescando"]
    parser.add_argument("--rows", type=int, default=flights.ROWS)
    parser.add_argument("--only", nargs="+", choices=CHANGES, default=list(CHANGES))
    parser.add_argument("--peers", nargs="*", choices=peers, default=peers)
    parser.add_argument("--out", type=Path, help="the JSON file; the plot is written beside it")
    options = parser.parse_args(arguments)
    runs = {}
    with TemporaryDirectory() as folder:
        flights.write_file(file := Path(folder, "flights.parquet"), options.rows)
        for name in "crescando", *options.peers:
            progress(f"loading {name} with {options.rows:,} flights")
            with SYSTEMS[name](file) as system:
                runs[name] = measure(system, options.only)
    results = summarize(runs)
    keys = list(results[options.only[0]])
    results["mean"] = {key: geometric_mean(each[key] for each in results.values()) for key in keys}
    print(markdown(["Change", *keys], [[x, *(f"{y[key]:.3g}" for key in keys)] for x, y in results.items()]))
    plot(save(options.out, "changes.json", results).with_suffix(".png"), runs)
    return results


if __name__ == "__main__":
    main()
