"""Measure reads of one day, one parent key and the latest rows, on a history and one ten times as long."""

import argparse
import statistics
import time
from collections.abc import Callable
from datetime import datetime, timedelta
from random import Random
from typing import Any, NamedTuple

import numpy as np

import crescando
from benchmarks.kernels import wait_for_kernels
from benchmarks.report import markdown, progress
from benchmarks.reuse import without_reuse

DAY_ROWS, PARENT_ROWS, LOAD_ROWS = 2_700, 4, 1 << 19
LATE_SHARE, LATE_DAYS, STRAY_SHARE = 0.01, 30, 0.001
SLOWDOWN_MAX = 2.0

_START, _DAY_US = datetime(2000, 1, 1), 86_400_000_000


class History:
    """Events in order of arrival. A few are up to a month late, and fewer come from any earlier time."""

    def __init__(self, n_rows: int) -> None:
        rng = np.random.default_rng(0)
        days, draw = (np.arange(n_rows) + rng.random(n_rows)) / DAY_ROWS, rng.random(n_rows)
        late, stray = np.flatnonzero(draw < LATE_SHARE), np.flatnonzero(draw > 1 - STRAY_SHARE)
        days[late] -= LATE_DAYS * rng.random(len(late))
        days[stray] *= rng.random(len(stray))
        self._times = np.datetime64(_START, "us") + (days * _DAY_US).astype("timedelta64[us]")

    def rows(self, start: int, stop: int) -> dict[str, Any]:
        """Return the columns of some events."""
        ids = np.arange(start, stop)
        return {
            "id": ids,
            "parent": ids // PARENT_ROWS,
            "at": self._times[start:stop],
            "millis": ids * 7_919 % 10_007,
        }


class Read(NamedTuple):
    """A statement, and a function that computes its single column from all rows."""

    sql: str
    expected: Callable[[dict[str, Any]], Any]


def reads(random: Random, n_rows: int) -> dict[str, Read]:
    """Return each kind of read with random constants."""
    day = (_START + timedelta(random.randrange(n_rows // DAY_ROWS))).date()
    parent = random.randrange(n_rows // PARENT_ROWS)
    return {
        "One day": Read(
            f"SELECT sum(millis) FROM events WHERE at::date = '{day}'",
            lambda rows: rows["millis"][rows["at"].astype("datetime64[D]") == np.datetime64(day)].sum(
                keepdims=True
            ),
        ),
        "One parent key": Read(
            f"SELECT millis FROM events WHERE parent = {parent}",
            lambda rows: rows["millis"][rows["parent"] == parent],
        ),
        "The latest ten rows": Read(
            "SELECT id FROM events ORDER BY at DESC LIMIT 10",
            lambda rows: rows["at"].view(np.int64).argpartition(-10)[-10:],
        ),
    }


def measure(n_rows: int, n_reads: int) -> dict[tuple[str, bool], float]:
    """Return the median seconds of each kind of read, by whether an insert directly precedes it."""
    random, times = Random(0), dict[tuple[str, bool], list[float]]()
    names = list(reads(random, n_rows))
    history = History(n_rows + n_reads * len(names))
    with crescando.open(timeout_s=600, **without_reuse()) as store:
        store.sql("CREATE TABLE events (id bigint PRIMARY KEY, parent bigint, at timestamp, millis integer)")
        table = store.table("events")
        for start in range(0, n_rows, LOAD_ROWS):
            table.insert(history.rows(start, min(start + LOAD_ROWS, n_rows))).result()
        for name in names:
            for is_written in (False, True):
                for _ in range(n_reads):
                    if is_written:
                        table.insert(history.rows(n_rows, n_rows + 1)).result()
                        n_rows += 1
                    read = reads(random, n_rows)[name]
                    began_s = time.perf_counter()
                    found = store.sql(read.sql).rows()
                    times.setdefault((name, is_written), []).append(time.perf_counter() - began_s)
            expected = read.expected(history.rows(0, n_rows)).tolist()
            assert sorted(value for (value,) in found) == sorted(expected), f"wrong answer to {read.sql}"
    return {key: statistics.median(each) for key, each in times.items()}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.history", description=__doc__)
    parser.add_argument("--rows", type=int, default=2_000_000, help="the rows of the short history")
    n_rows = parser.parse_args().rows
    if n_rows < DAY_ROWS:
        parser.error(f"--rows must be at least {DAY_ROWS}, the rows of one day")
    wait_for_kernels()
    sizes, results = (n_rows, 10 * n_rows), []
    for size in sizes:
        progress(f"{size:,} rows")
        results.append(measure(size, 101))
    lines = []
    for name, is_written in results[0]:
        short, long = (1e3 * each[name, is_written] for each in results)
        label = f"{name}, after an insert" if is_written else name
        lines.append([label, f"{short:.2f} ms", f"{long:.2f} ms", f"{long / short:.1f}×"])
    print(markdown(["Read", *(f"{each:,} rows" for each in sizes), "Slowdown"], lines))
    print(f"Target: at most {SLOWDOWN_MAX:g}× slower with ten times the history.")


if __name__ == "__main__":
    main()
