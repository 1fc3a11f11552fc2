"""Time functions, operators, aggregates and former cliffs in an embedded store, against two peers."""

import argparse
import json
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import duckdb

import crescando
from benchmarks.functions import events, mix, postgres, rows
from benchmarks.functions.calls import calls
from benchmarks.functions.cliffs import CLIFFS, FOR_DUCKDB
from benchmarks.kernels import wait_for_kernels
from benchmarks.report import machine, markdown, out_path, progress
from benchmarks.reuse import without_reuse
from crescando.errors import CrescandoError, DeadlineError

SECTIONS = "cliffs", "mix", "few", "many", "events"

SLOW_RATIO, NEGLIGIBLE_S = 10, 0.002
"""A call is listed if it takes this many times DuckDB's time, unless it is as quick as the second."""

SLOW_CPU_RATIO, SLOW_S = 2, 1.0
"""So is one whose first execution takes this many times PostgreSQL's CPU time, or so many seconds."""

_N_SITES = 150

_REPEATED_S = 0.3
"""A call is not repeated after an execution that took longer."""


class Timing(NamedTuple):
    """The seconds of the first execution and of the best, which are lower bounds if it `timed_out`."""

    first_s: float
    best_s: float
    first_cpu_s: float
    timed_out: bool = False


def timed(run: Callable[[], object], n_runs: int, repeated_s: float) -> Timing:
    """Execute a statement up to `n_runs` times."""
    seconds, cpu_seconds, timed_out = list[float](), list[float](), False
    while len(seconds) < n_runs and min(seconds, default=0) <= repeated_s and not timed_out:
        began, began_cpu = time.perf_counter(), time.process_time()
        try:
            run()
        except DeadlineError:
            timed_out = True
        seconds.append(time.perf_counter() - began)
        cpu_seconds.append(time.process_time() - began_cpu)
    return Timing(seconds[0], min(seconds), cpu_seconds[0], timed_out)


def _fetch(store: Any, sql: str, timeout_s: float) -> object:
    result = store.sql(sql, timeout_s=timeout_s)
    return result.affected if sql.startswith("UPDATE") else result.rows()


def compare(store: Any, link: Any, sql: str, timeout_s: float, repeated_s: float) -> dict[str, Any]:
    """Return the times of a statement, or our error. DuckDB's are missing if it has no such function."""
    spelled = sql
    for ours, theirs in FOR_DUCKDB.items():
        spelled = spelled.replace(ours, theirs)
    try:
        found = timed(partial(_fetch, store, sql, timeout_s), 3, repeated_s)._asdict()
    except CrescandoError as error:
        return {"error": str(error).partition("\n")[0]}
    try:
        peer = timed(
            lambda: link.execute(spelled).fetchall(), 3 if repeated_s > _REPEATED_S else 2, repeated_s
        )
    except duckdb.Error:
        return found
    return found | {"duckdb_s": peer.best_s, "ratio": found["best_s"] / peer.best_s}


def _with_postgres(found: dict[str, Any], connection: Any, sql: str) -> dict[str, Any]:
    if "error" in found or (seconds := postgres.cpu_seconds(connection, sql)) is None:
        return found
    return found | {"postgres_s": seconds, "cpu_ratio": found["first_cpu_s"] / seconds}


def _milliseconds(found: dict[str, Any], key: str) -> str:
    if key not in found:
        return ""
    prefix = "over " * (found["timed_out"] and key not in ("duckdb_s", "postgres_s"))
    return prefix + f"{found[key] * 1e3:,.{int(found[key] < 0.01)}f}"


def _row(name: str, found: dict[str, Any]) -> list[str]:
    times = partial(_milliseconds, found)
    ratio, cpu_ratio = (f"{found[key]:,.1f}" if key in found else "" for key in ("ratio", "cpu_ratio"))
    return [
        name,
        *map(times, ("first_s", "best_s", "duckdb_s")),
        found.get("error", ratio),
        *map(times, ("first_cpu_s", "postgres_s")),
        cpu_ratio,
    ]


def summary(found: dict[str, Any]) -> dict[str, float]:
    """Return the figures of the calls on one table."""
    ratios = [each["ratio"] for each in found.values() if "ratio" in each]
    cpu_ratios = [each["cpu_ratio"] for each in found.values() if "cpu_ratio" in each]
    return {
        "Calls": len(found),
        "Calls that DuckDB has": len(ratios),
        "Median ratio to DuckDB": median(ratios or [0]),
        f"Over {SLOW_RATIO} times DuckDB": sum(map(_exceeds_duckdb, found.values())),
        "Other calls over a second": sum(_is_long(each) and "ratio" not in each for each in found.values()),
        "Median ratio to PostgreSQL": median(cpu_ratios or [0]),
        f"Over {SLOW_CPU_RATIO} times PostgreSQL": sum(each > SLOW_CPU_RATIO for each in cpu_ratios),
    }


def _exceeds_duckdb(found: dict[str, Any]) -> bool:
    return bool(found.get("ratio", 0) > SLOW_RATIO and found["best_s"] > NEGLIGIBLE_S)


def _is_long(found: dict[str, Any]) -> bool:
    return bool("error" in found or found["first_s"] > SLOW_S)


def tables(results: dict[str, Any]) -> Iterator[str]:
    """Yield the results as Markdown."""
    titles = "First, ms", "Best, ms", "DuckDB, ms", "Ratio", "First CPU, ms", "PostgreSQL, ms", "CPU ratio"
    for section in (each for each in ("cliffs", "events") if each in results):
        yield markdown(["Statement", *titles], [_row(*each) for each in results[section].items()])
    if "mix" in results:
        yield markdown(
            ["Mix", "Per second"], [[name, f"{rate:.1f}"] for name, rate in results["mix"].items()]
        )
    for section in (each for each in ("few", "many") if each in results):
        figures = summary(results[section])
        figures = {x: y for x, y in figures.items() if section == "many" or "PostgreSQL" not in x}
        yield markdown([f"With {section} distinct values", ""], [[x, f"{y:.3g}"] for x, y in figures.items()])
        listed = [
            _row(f"`{name}`", each)
            for name, each in results[section].items()
            if _exceeds_duckdb(each) or _is_long(each) or each.get("cpu_ratio", 0) > SLOW_CPU_RATIO
        ]
        yield markdown(["Call", *titles], listed)


def _sizes(section: str, n_rows: int) -> dict[str, int]:
    if section == "events":
        return {"events": 3 * n_rows, "sites": _N_SITES}
    return {section: n_rows} if section in ("few", "many") else {"hits": 3 * n_rows}


def _run_section(section: str, store: Any, link: Any, options: argparse.Namespace) -> dict[str, Any]:
    for name, n_rows in (sizes := _sizes(section, options.rows)).items():
        rows.load(store, link, name, n_rows)
    if section == "mix":
        return mix.measure(store, link, options.seconds)
    if section in ("few", "many"):
        statements = {each.sql: each.statement(section) for each in calls()}
        limits = options.timeout, _REPEATED_S
    else:
        statements = CLIFFS if section == "cliffs" else events.STATEMENTS
        limits = 10 * options.timeout, 10 * options.timeout
    chosen = {name: sql for name, sql in statements.items() if any(each in sql for each in options.match)}
    found = {name: compare(store, link, sql, *limits) for name, sql in chosen.items()}
    if section not in ("many", "events"):
        return found
    with postgres.serving(link, sizes) as connection:
        return {name: _with_postgres(found[name], connection, sql) for name, sql in chosen.items()}


def main(arguments: Sequence[str] | None = None) -> dict[str, Any]:
    """Run the benchmark, and print and return its results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.functions", description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000, help="the statements have three times as many")
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=SECTIONS)
    parser.add_argument("--match", nargs="+", default=[""], help="run only the statements with these strings")
    parser.add_argument(
        "--timeout", type=float, default=2.0, help="seconds per call; 10 times that per statement"
    )
    parser.add_argument("--seconds", type=float, default=8.0, help="the duration of each run of the mix")
    parser.add_argument("--out", type=Path, help="write the JSON object to this file")
    options = parser.parse_args(arguments)
    wait_for_kernels()
    results: dict[str, Any] = {"machine": machine(), "duckdb": duckdb.__version__, "rows": options.rows}
    for section in options.only:
        with (
            crescando.open(timeout_s=600, **without_reuse()) as store,
            duckdb.connect() as link,
        ):
            progress(section)
            link.execute("SET enable_progress_bar = false; SET TimeZone = 'UTC'")
            results[section] = _run_section(section, store, link, options)
    out_path(options.out, "functions.json").write_text(json.dumps(results, indent=1))
    print("\n\n".join(tables(results)))
    return results


if __name__ == "__main__":
    main()
