"""Measures a shuffled mix of several kinds of statements on an embedded store, against DuckDB."""

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from random import Random
from typing import Any

from benchmarks.report import markdown
from benchmarks.shared.workloads import Call

CLIENTS = 1, 8, 64

WRITES_PER_S = 100

Kind = Callable[[int], Iterator[Call]]
"""Yields the statements of one kind, given a seed."""

Rates = dict[int, dict[str, float]]
"""The figures of a mix by the number of clients."""


def whole_decks[T](decks: Iterator[list[T]], seconds: float, at_least: int) -> Iterator[T]:
    """Yield decks for `seconds`. A run that stopped at a deadline would omit its slowest statements."""
    end, n_yielded = time.perf_counter() + seconds, 0
    while n_yielded < at_least or time.perf_counter() < end:
        deck = next(decks)
        yield from deck
        n_yielded += len(deck)


class Mix:
    """Decks with one statement of each kind, and DuckDB's rates on them without writes."""

    def __init__(self, kinds: Sequence[Kind], link: Any, seconds: float) -> None:
        self._kinds, self._link, self._seconds, self._seeds = kinds, link, seconds, count(100)
        self._duckdb = {n_clients: self._duckdb_rate(n_clients) for n_clients in (1, 2, 4)}

    def _decks(self) -> Iterator[list[Call]]:
        rng, streams = Random(next(self._seeds)), [kind(next(self._seeds)) for kind in self._kinds]
        return ([next(each) for each in rng.sample(streams, len(streams))] for _ in count())

    def _duckdb_rate(self, n_clients: int) -> float:
        def client(calls: Iterator[Call]) -> int:
            with self._link.cursor() as cursor:
                return len([cursor.execute(*call).fetchall() for call in calls])

        streams = [whole_decks(self._decks(), self._seconds, 1) for _ in range(n_clients)]
        began = time.perf_counter()
        with ThreadPoolExecutor(n_clients) as pool:
            return sum(pool.map(client, streams)) / (time.perf_counter() - began)

    def verify(self, store: Any, check: Callable[[Call, Any, Any], None]) -> None:
        """Submit one deck at once, and pass each statement with our rows and DuckDB's to `check`."""
        deck = next(self._decks())
        handles = [store.sql_nowait(*call) for call in deck]
        for call, handle in zip(deck, handles, strict=True):
            check(call, handle.result().rows(), self._link.execute(*call).fetchall())

    def measure(self, store: Any, writes: Iterator[Call] | None = None) -> Rates:
        """Return the store's figures, while another session submits `writes` at a fixed rate."""
        found = {}
        with store.subsession() as writer:
            for n_clients in CLIENTS:
                calls = whole_decks(self._decks(), self._seconds, 2 * n_clients)
                figures = asyncio.run(_drive(store, calls, n_clients, writer, writes or iter(())))
                peer = max(rate for n, rate in self._duckdb.items() if n <= n_clients)
                found[n_clients] = {**figures, "duckdb": peer, "ratio": figures["rate"] / peer}
        return found


async def _drive(
    store: Any, calls: Iterator[Call], n_clients: int, writer: Any, writes: Iterator[Call]
) -> dict[str, float]:
    began, written = time.perf_counter(), []

    async def read() -> int:
        n_done = 0
        for call in calls:
            (await store.sql_nowait(*call)).rows()
            n_done += 1
        return n_done

    readers = asyncio.gather(*(read() for _ in range(n_clients)))
    for call in writes:
        written.append(writer.sql_nowait(*call))
        if (early_s := began + len(written) / WRITES_PER_S - time.perf_counter()) > 0:
            await asyncio.wait([readers], timeout=early_s)
        else:
            await asyncio.sleep(0)
        if readers.done():
            break
    n_done = sum(await readers)
    for handle in written:
        await handle
    seconds = time.perf_counter() - began
    return {"rate": n_done / seconds, "writes": len(written) / seconds}


def mix_table(mixes: dict[str, dict[str, Rates]]) -> str:
    """Return the ratios to DuckDB of each mix, quiet and written."""
    rows = [
        [
            f"{name}, {setting}",
            *(f"{rates[n]['ratio']:.2f}" for n in CLIENTS),
            *(f"{rates[CLIENTS[-1]][key]:,.0f}" for key in ("rate", "duckdb", "writes")),
        ]
        for name, settings in mixes.items()
        for setting, rates in settings.items()
    ]
    return markdown(["Mix", *(f"Ratio, {n}" for n in CLIENTS), "Per second", "DuckDB", "Writes"], rows)
