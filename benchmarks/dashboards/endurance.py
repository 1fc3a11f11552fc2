"""Run the mix under writes on a large embedded store, and report its resident memory by minute."""

import argparse
import asyncio
import multiprocessing
import os
import time
from collections import Counter
from collections.abc import Iterator
from itertools import chain, count
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

import crescando
from benchmarks.dashboards.load import Statement, decks
from benchmarks.dashboards.processes import memory, reset_peak
from benchmarks.dashboards.shop import COLUMNS, Shop
from benchmarks.dashboards.writes import RATE
from benchmarks.kernels import wait_for_kernels
from benchmarks.report import markdown, progress
from benchmarks.reuse import without_reuse
from crescando.composition.runtime.interpreter import share_heap
from crescando.errors import CrescandoError

PARTS, SAMPLES = 10, 30
"""The rows of the report, and the samples of the resident memory in each."""


def _generate(shop: Shop, folder: str) -> None:
    with duckdb.connect() as link:
        shop.generate(link)
        for table in COLUMNS:
            link.table(table).write_parquet(str(Path(folder, table)))


def _load(store: crescando.Session, shop: Shop) -> None:
    with TemporaryDirectory() as folder:
        # Another process generates the rows, so that this one's memory is the store's.
        process = multiprocessing.get_context("spawn").Process(target=_generate, args=(shop, folder))
        process.start()
        process.join()
        for table, columns in COLUMNS.items():
            progress(f"loading {table}")
            store.sql(f"CREATE TABLE {table} ({columns}, PRIMARY KEY (id))")
            for batch in pq.ParquetFile(Path(folder, table)).iter_batches(1 << 18):
                store.table(table).insert(batch).result()
    pa.default_memory_pool().release_unused()


def _writes(shop: Shop) -> Iterator[str]:
    rng, sizes = Random(0), shop.sizes
    for n in count(1):
        order, customer = sizes["orders"] + n, rng.randint(1, sizes["customers"])
        recent = order - rng.randrange(2000)
        yield f"INSERT INTO orders VALUES ({order}, {customer}, 'open', 'web', 9.5, NULL, false, now(), NULL)"
        yield f"INSERT INTO order_items VALUES ({sizes['order_items'] + n}, {order}, 1, 1, 9.5)"
        yield f"INSERT INTO events VALUES ({sizes['events'] + n}, {customer}, 'buy', 'web0', 5, NULL, now())"
        yield f"UPDATE orders SET status = 'shipped', shipped_at = now() WHERE id = {recent}"
        yield f"UPDATE customers SET segment = 'trade' WHERE id = {customer}"


class _Load:
    """Readers and a writer that run until they are cancelled."""

    def __init__(self, store: crescando.Session, shop: Shop) -> None:
        self._store, self._shop = store, shop
        self._statements: Iterator[Statement] = chain.from_iterable(decks(shop, 0))
        self.n_reads = self.n_writes = 0
        self.errors = Counter[str]()

    async def _read(self) -> None:
        session = self._store.subsession()
        for statement in self._statements:
            try:
                await session.sql_nowait(statement.sql)
                self.n_reads += 1
            except CrescandoError as error:
                self.errors[f"{statement.name}: {error}"] += 1

    async def _write(self) -> None:
        session, writes, began = self._store.subsession(), _writes(self._shop), time.monotonic()
        while True:
            await asyncio.sleep(1 / RATE)
            n_due = int((time.monotonic() - began) * RATE) - self.n_writes
            await asyncio.gather(*(session.sql_nowait(next(writes)) for _ in range(n_due)))
            self.n_writes += n_due

    async def watch(self, n_clients: int, seconds: float) -> list[list[str]]:
        """Return the rows of the report."""
        tasks = list(map(asyncio.create_task, [self._write(), *(self._read() for _ in range(n_clients))]))
        rows, began = [], time.monotonic()
        for _ in range(PARTS):
            reset_peak(os.getpid())
            resident = []
            for _ in range(SAMPLES):
                for failed in (await asyncio.wait(tasks, timeout=seconds / PARTS / SAMPLES))[0]:
                    failed.result()
                resident.append(memory(os.getpid())["resident_mb"])
            peak = memory(os.getpid())["peak_mb"]
            figures = time.monotonic() - began, self.n_reads, self.n_writes, median(resident), peak
            rows.append([f"{each:,.0f}" for each in figures])
            progress("; ".join(rows[-1]))
        for task in tasks:
            task.cancel()
        return rows


def measure(shop: Shop, n_clients: int, seconds: float) -> str:
    """Return the report."""
    with crescando.open(timeout_s=600, **without_reuse()) as store:
        _load(store, shop)
        idle = f"The idle store takes {memory(os.getpid())['resident_mb']:,.0f} MB."
        progress(idle)
        load = _Load(store, shop)
        rows = asyncio.run(load.watch(n_clients, seconds))
    table = markdown(["Seconds", "Queries", "Writes", "Median MB", "Peak MB"], rows)
    return "\n".join([table, idle, *(f"Failed {n} times: {error}" for error, n in load.errors.items())])


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.dashboards.endurance", description=__doc__)
    parser.add_argument("--scale", type=float, default=10.0, help="1 has five million facts")
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--seconds", type=float, default=600.0)
    args = parser.parse_args()
    share_heap()  # As the server does.
    wait_for_kernels()
    crescando.tune_interpreter()
    print(measure(Shop(args.scale), args.clients, args.seconds))


if __name__ == "__main__":
    main()
