"""Time functions, operators, aggregates and former cliffs in an embedded store, against DuckDB."""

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
from benchmarks.functions import mix, rows
from benchmarks.functions.calls import calls
from benchmarks.functions.cliffs import CLIFFS, FOR_DUCKDB
from benchmarks.kernels import wait_for_kernels
from benchmarks.report import machine, markdown, out_path, progress
from benchmarks.reuse import without_reuse
from crescando.errors import CrescandoError, DeadlineError

SECTIONS = "cliffs", "mix", "few", "many"

SLOW_RATIO, NEGLIGIBLE_S = 10, 0.002
"""A call is listed if it takes this many times DuckDB's time, unless it is as quick as the second."""

_REPEATED_S = 0.3
"""A call is not repeated after an execution that took longer."""


class Timing(NamedTuple):
    """The seconds of the first execution and of the best, which are lower bounds if it `timed_out`."""

    first_s: float
    best_s: float
    timed_out: bool = False


def timed(run: Callable[[], object], n_runs: int, repeated_s: float) -> Timing:
    """Execute a statement up to `n_runs` times."""
    seconds: list[float] = []
    while len(seconds) < n_runs and min(seconds, default=0) <= repeated_s:
        began = time.perf_counter()
        try:
            run()
        except DeadlineError:
            return Timing(took_s := time.perf_counter() - began, took_s, timed_out=True)
        seconds.append(time.perf_counter() - began)
    return Timing(seconds[0], min(seconds))


def compare(store: Any, link: Any, sql: str, timeout_s: float, repeated_s: float) -> dict[str, Any]:
    """Return the times of a statement, or our error. DuckDB's are missing if it has no such function."""
    spelled = sql
    for ours, theirs in FOR_DUCKDB.items():
        spelled = spelled.replace(ours, theirs)
    try:
        found = timed(lambda: store.sql(sql, timeout_s=timeout_s).rows(), 3, repeated_s)._asdict()
    except CrescandoError as error:
        return {"error": str(error).partition("\n")[0]}
    try:
        peer = timed(
            lambda: link.execute(spelled).fetchall(), 3 if repeated_s > _REPEATED_S else 2, repeated_s
        )
    except duckdb.Error:
        return found
    return found | {"duckdb_s": peer.best_s, "ratio": found["best_s"] / peer.best_s}


def _milliseconds(found: dict[str, Any], key: str) -> str:
    if key not in found:
        return ""
    prefix = "over " * (found["timed_out"] and key != "duckdb_s")
    return prefix + f"{found[key] * 1e3:,.{int(found[key] < 0.01)}f}"


def _row(name: str, found: dict[str, Any]) -> list[str]:
    times = map(partial(_milliseconds, found), ("first_s", "best_s", "duckdb_s"))
    return [name, *times, f"{found['ratio']:,.1f}" if "ratio" in found else found.get("error", "")]


def tables(results: dict[str, Any]) -> Iterator[str]:
    """Yield the results as Markdown."""
    titles = "First, ms", "Best, ms", "DuckDB, ms", "Ratio"
    if "cliffs" in results:
        yield markdown(["Statement", *titles], [_row(*each) for each in results["cliffs"].items()])
    if "mix" in results:
        yield markdown(
            ["Mix", "Per second"], [[name, f"{rate:.1f}"] for name, rate in results["mix"].items()]
        )
    for section in (each for each in ("few", "many") if each in results):
        found = results[section]
        rated = {name: each for name, each in found.items() if "ratio" in each}
        slow = {x: y for x, y in rated.items() if y["ratio"] > SLOW_RATIO and y["best_s"] > NEGLIGIBLE_S}
        others = {x: y for x, y in found.items() if x not in rated and ("error" in y or y["timed_out"])}
        middle = median([each["ratio"] for each in rated.values()] or [0])
        yield (
            f"With {section} distinct values: {len(found)} calls, of which DuckDB has {len(rated)}. "
            f"The median ratio is {middle:.1f}, and {len(slow)} exceed {SLOW_RATIO}."
        )
        listed = [*sorted(slow.items(), key=lambda each: -each[1]["ratio"]), *others.items()]
        yield markdown(["Call", *titles], [_row(f"`{name}`", each) for name, each in listed])


def _run_section(section: str, store: Any, link: Any, options: argparse.Namespace) -> dict[str, Any]:
    if section == "mix":
        return mix.measure(store, link, options.seconds)
    is_cliff = section == "cliffs"
    statements = CLIFFS if is_cliff else {each.sql: each.statement(section) for each in calls()}
    limits = (20 * options.timeout,) * 2 if is_cliff else (options.timeout, _REPEATED_S)
    chosen = {name: sql for name, sql in statements.items() if any(each in sql for each in options.match)}
    return {name: compare(store, link, sql, *limits) for name, sql in chosen.items()}


def main(arguments: Sequence[str] | None = None) -> dict[str, Any]:
    """Run the benchmark, and print and return its results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.functions", description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000, help="the cliffs have three times as many")
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=SECTIONS)
    parser.add_argument("--match", nargs="+", default=[""], help="run only the statements with these strings")
    parser.add_argument(
        "--timeout", type=float, default=1.0, help="seconds per call; 20 times that per cliff"
    )
    parser.add_argument("--seconds", type=float, default=8.0, help="the duration of each run of the mix")
    parser.add_argument("--out", type=Path, help="write the JSON object to this file")
    options = parser.parse_args(arguments)
    wait_for_kernels()
    results: dict[str, Any] = {"machine": machine(), "duckdb": duckdb.__version__, "rows": options.rows}
    for section in options.only:
        table = section if section in ("few", "many") else "hits"
        with (
            crescando.open(timeout_s=600, **without_reuse()) as store,
            duckdb.connect() as link,
        ):
            progress(section)
            link.execute("SET enable_progress_bar = false; SET TimeZone = 'UTC'")
            rows.load(store, link, table, options.rows * (3 if table == "hits" else 1))
            results[section] = _run_section(section, store, link, options)
    out_path(options.out, "functions.json").write_text(json.dumps(results, indent=1))
    print("\n\n".join(tables(results)))
    return results


if __name__ == "__main__":
    main()
