"""The cost of durability: write rates against SQLite and PostgreSQL, and the time and memory of reopening.

All files are in the temporary directory; set TMPDIR to measure another disk.
"""

import argparse
import multiprocessing
import sqlite3
import statistics
import tempfile
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa

import crescando
from benchmarks.peers.databases.postgres_server import PostgresServer, unavailable
from benchmarks.reuse import without_reuse
from crescando import agg
from crescando.compute.warming import warm_kernels

KEYS, IN_FLIGHT, BATCH, CONNECTIONS = 100_000, 1024, 256, 16
STRIDE = 7919


def store_rate(path: Path | None, seconds: float) -> float:
    """Return acknowledged single-row updates per second."""
    rows = {"k": np.arange(KEYS), "n": np.zeros(KEYS, np.int64)}
    with crescando.open(path, **without_reuse()) as store:
        table = store.create_table("t", like=rows, primary_key="k")
        table.insert(rows).result()
        update, waiting = table.prepare_update("k = ?", "n = n + 1"), deque[crescando.WriteHandle]()
        n, began = 0, time.perf_counter()
        while time.perf_counter() - began < seconds:
            waiting += update.many([(i * STRIDE % KEYS,) for i in range(n, n + BATCH)])
            n += BATCH
            while len(waiting) > IN_FLIGHT - BATCH:
                waiting.popleft().result()
        for handle in waiting:
            handle.result()
        rate = n / (time.perf_counter() - began)
        assert table.aggregate(n=agg.sum("n")).rows() == [(n,)]
    return rate


def sqlite_rate(path: Path, seconds: float, per_commit: int) -> float:
    """Return updates per second in WAL mode with synchronous=FULL."""
    with closing(sqlite3.connect(path)) as link:
        link.executescript(
            "pragma journal_mode=WAL; pragma synchronous=FULL; create table t(k integer primary key, n)"
        )
        with link:
            link.executemany("insert into t values (?, 0)", zip(range(KEYS)))
        n, began = 0, time.perf_counter()
        while time.perf_counter() - began < seconds:
            with link:
                link.executemany(
                    "update t set n = n + 1 where k = ?",
                    [(i * STRIDE % KEYS,) for i in range(n, n + per_commit)],
                )
            n += per_commit
        return n / (time.perf_counter() - began)


def postgres_rate(seconds: float) -> float:
    """Return updates per second with default durability, one transaction each."""

    def client(first: int) -> int:
        n = 0
        with server.connect() as link:
            while time.perf_counter() - began < seconds:
                link.execute("update t set n = n + 1 where k = %s", ((first + n * STRIDE) % KEYS,))
                n += 1
        return n

    # A size that no memory file system has puts the server on the disk.
    with closing(PostgresServer(1 << 60, settings={})) as server, ThreadPoolExecutor(CONNECTIONS) as pool:
        with server.connect() as link:
            link.execute("create table t(k bigint primary key, n bigint)")
            link.execute(f"insert into t select generate_series(0, {KEYS - 1}), 0")
        began = time.perf_counter()
        return sum(pool.map(client, range(CONNECTIONS))) / (time.perf_counter() - began)


def rows_from(first: int, n: int) -> pa.Table:
    """Return generated rows with a key, a float, a small integer and a string."""
    rng = np.random.default_rng(first)
    names = pa.array([f"customer {i}" for i in range(5000)]).take(rng.integers(5000, size=n))
    return pa.table(
        {"k": np.arange(first, first + n), "x": rng.random(n), "g": rng.integers(1000, size=n), "s": names}
    )


def warm() -> None:
    """Load the kernels and the modules that opening and inserting import lazily."""
    thread = warm_kernels()
    if thread is not None:
        thread.join()
    with tempfile.TemporaryDirectory() as path:
        fill(Path(path), 10, 1)
        crescando.open(path).close()


def fill(path: Path, n: int, times: int) -> float:
    """Insert `times` batches of `n` rows; return the seconds that the inserts took."""
    took_s = 0.0
    with crescando.open(path, timeout_s=600, **without_reuse()) as store:
        table = store.create_table("t", like=rows_from(0, 1), primary_key="k")
        for index in range(times):
            rows = rows_from(index * n, n)
            began = time.perf_counter()
            table.insert(rows).result()
            took_s += time.perf_counter() - began
    return took_s


def reopen(path: Path) -> tuple[float, float]:
    """Return the seconds until the first answer, and the peak of added memory over the store's bytes."""
    Path("/proc/self/clear_refs").write_text("5")  # Resets the peak.
    before, began = _resident("VmRSS"), time.perf_counter()
    with crescando.open(path, **without_reuse()) as store:
        assert store.table("t").count("k = 5") == 1
        took_s, peak = time.perf_counter() - began, _resident("VmHWM") - before
        return took_s, peak / sum(each.get("bytes", 0) for each in store.cluster.statistics().values())


def _resident(field: str) -> int:
    return 1024 * int(Path("/proc/self/status").read_text().partition(f"{field}:")[2].split()[0])


def in_new_process(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a function in a new, warmed process."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), warm) as pool:
        return pool.submit(function, *arguments).result()


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="use a tenth of the rows and time")
    n, seconds = (100_000, 0.3) if parser.parse_args().quick else (1_000_000, 3.0)
    warm()
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        pairs = [(store_rate(None, seconds), store_rate(folder / f"rate-{i}", seconds)) for i in range(3)]
        memory, durable = map(statistics.median, zip(*pairs, strict=True))
        print(f"updates/s, in memory: {memory:,.0f}")
        print(f"updates/s, fsync: {durable:,.0f} ({durable / memory:.2f}x in memory; target 0.6)")
        for size in (1, IN_FLIGHT):
            rate = sqlite_rate(folder / f"sqlite-{size}", seconds, size)
            print(f"updates/s, SQLite, {size:,} per commit: {rate:,.0f}")
        postgres = unavailable() or f"{postgres_rate(seconds):,.0f}"
        print(f"updates/s, PostgreSQL, {CONNECTIONS} connections: {postgres}")

        insert_s = fill(folder / "small", n, 1)
        fill(folder / "large", n, 10)
        small_s, _ = in_new_process(reopen, folder / "small")
        large_s, peak = in_new_process(reopen, folder / "large")
        print(f"reopen {n:,} rows: {small_s:.2f} s ({small_s / insert_s:.2f}x inserting them; target 2)")
        print(f"reopen {10 * n:,} rows: {large_s:.2f} s ({large_s / small_s:.1f}x that; target 12)")
        print(f"peak memory of that reopen: {peak:.2f}x the store (target 1.5)")
        stored = duckdb.read_parquet(str(folder / "small" / "**" / "*.parquet")).order("k")
        assert pa.table(stored).equals(rows_from(0, n)), "DuckDB reads different rows"
        print("DuckDB reads the same rows from the checkpoint")
