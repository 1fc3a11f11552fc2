"""Spark loads, extracts and queries against Parquet files and PostgreSQL.

The method is described in docs/developers/benchmarks/distributed.md.
"""

import argparse
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

import pyarrow.parquet

from benchmarks.peers.processes import memory_folder
from benchmarks.report import markdown, progress, save
from benchmarks.spark.parquet_side import Parquet
from benchmarks.spark.postgres_side import DRIVER, Copy, Jdbc, postgres_unavailable
from benchmarks.spark.reads import N_KEYS, READS, lookup_table, read_table
from benchmarks.spark.session import spark_session
from benchmarks.spark.side import TASKS, Side, checksum, drain
from benchmarks.spark.store_side import Crescando
from benchmarks.tickets.generate import tickets

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

HEADER = ("System", "Load, rows/s", "Range", "Extract, rows/s", "Range")


def compete(frame: DataFrame, sides: Sequence[Side], trials: int) -> dict[str, list[tuple[float, float]]]:
    """Return each side's seconds for a load and an extract, per trial after a warm-up.

    Raises
    ------
    AssertionError
        If a side's rows differ from the frame's after the last trial.
    """
    seconds: dict[str, list[tuple[float, float]]] = {side.name: [] for side in sides}
    for trial in range(trials + 1):
        first = trial % len(sides)
        for side in [*sides[first:], *sides[:first]]:
            side.clear()
            began = time.perf_counter()
            side.load(frame)
            loaded = time.perf_counter()
            drain(side.extract())
            load_s, extract_s = loaded - began, time.perf_counter() - loaded
            progress(f"trial {trial}, {side.name}: load {load_s:.1f} s, extract {extract_s:.1f} s")
            if trial:
                seconds[side.name].append((load_s, extract_s))
    expected = checksum(frame, frame.schema)
    for side in sides:
        if (found := checksum(side.extract(), frame.schema)) != expected:
            raise AssertionError(f"{side.name} has the row count and checksum {found}, not {expected}")
    return seconds


def cells(rows: int, trials: Sequence[tuple[float, float]]) -> list[str]:
    """Return the median rate and the range of rates, for loads and then for extracts."""
    found = []
    for seconds in zip(*trials, strict=True):
        middle, low, high = (f"{round(rows / pick(seconds), -3):,.0f}" for pick in (median, max, min))
        found += [middle, f"{low}–{high}"]
    return found


def main() -> None:
    """Run the benchmark and print its tables."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.spark", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="run one trial")
    parser.add_argument("--rows", type=int, help="the table size (default: 200,000, or 20,000 with --quick)")
    parser.add_argument("--out", type=Path, help="write the rows of the tables to this JSON file")
    options = parser.parse_args()
    rows = options.rows or (20_000 if options.quick else 200_000)
    if reason := postgres_unavailable():
        progress(f"skipping PostgreSQL: {reason}")
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=memory_folder(1 << 30)))
        for task in range(TASKS):
            start, end = rows * task // TASKS, rows * (task + 1) // TASKS
            pyarrow.parquet.write_table(tickets(end - start, 1 + task, start), f"{folder}/{task}.parquet")
        spark = stack.enter_context(spark_session("bench-spark", [] if reason else [DRIVER]))
        frame = spark.read.parquet(folder)
        sides: list[Side] = [Crescando(spark, frame.schema, replication=n) for n in (1, 3)]
        sides += [peer(spark, frame.schema) for peer in (Parquet, *(() if reason else (Jdbc, Copy)))]
        for side in sides:
            progress(f"starting {side.name}")
            stack.callback(side.close)
            side.open()
        seconds = compete(frame, sides, 1 if options.quick else 3)
        progress(f"verified {rows:,} rows with Spark {spark.version}")
        transfers = [[name, *cells(rows, trials)] for name, trials in seconds.items()]
        print(markdown(HEADER, transfers))
        tables = {side.name: side.extract for side in sides if not isinstance(side, Copy)}
        for side in (each for each in sides if type(each) is Jdbc):
            side.prepare_reads()
            tables["PostgreSQL, JDBC catalog"] = side.catalog_table
        n_trials = 1 if options.quick else 5
        reads = read_table(tables, n_trials)
        print(f"\n{markdown(('Milliseconds', *READS), reads)}")
        for side in sides[1:]:
            side.close()
        n_sales = 100_000 if options.quick else 10_000_000
        header = (f"{N_KEYS:,} keys in {n_sales:,} rows", "Milliseconds")
        lookups = lookup_table(spark, sides[0].target, n_sales, n_trials)
        print(f"\n{markdown(header, lookups)}")
    save(options.out, "spark.json", {"transfers": transfers, "reads": reads, "lookups": lookups})


if __name__ == "__main__":
    main()
