"""The demo's first part: time the same ad hoc queries on a default store and on SQLite.

Each system runs the same sequence of queries from its start, for a fixed time. Parsing, planning and the
conversion of results to tuples are timed; loading, indexing and one warm-up query of each kind are not.
"""

import asyncio
import sqlite3
import statistics
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import islice
from typing import Any

import crescando
from crescando.compute.warming import compiling, progress, warm_kernels
from crescando.tools.demo.comparison_report import Comparison, Measurement
from crescando.tools.demo.flights import NAMES, Flights, load_flights
from crescando.tools.demo.queries import FILTERED, N_KINDS, Query, queries, sample_rows
from crescando.tools.demo.runner import LOAD_TIMEOUT_S
from crescando.tools.demo.statements import TABLE, table_schema, to_columns

CLIENTS = 256
SECONDS = 3.0
"""The duration of the concurrent run. Each run with one client takes half as long."""

_KERNEL_WAIT_S, _KERNEL_POLL_S = 60.0, 0.5

_Rows = list[tuple[Any, ...]]
_Timed = tuple[Query, _Rows, float]
"""A query, its result and its latency in seconds."""


def compare(seed: int, n_rows: int | None, seconds: float, announce: Callable[[str], object]) -> Comparison:
    """Load `n_rows` flights, or all, into both systems, run the queries and compare the results.

    `announce` receives the name of each phase.
    """
    with crescando.open() as store, closing(sqlite3.connect(":memory:")) as peer:
        announce("loading the flights into crescando and SQLite")
        flights = load_flights(n_rows)
        n_loaded, sample = len(flights), sample_rows(flights, seed)
        _load(store, peer, flights)
        del flights  # The garbage collector would traverse its lists during the runs.
        was_compiling = compiling() is not None
        if not was_compiling and (loader := warm_kernels()):
            loader.join(_KERNEL_WAIT_S)

        def measure(
            system: str, indexes: int, clients: int, run: Callable[[Iterator[Query]], list[_Timed]]
        ) -> list[_Timed]:
            announce(f"querying {system}, {clients} at a time")
            began_s = time.perf_counter()
            done = run(_until(queries(sample, seed), began_s + (seconds if clients > 1 else seconds / 2)))
            rate = len(done) / (time.perf_counter() - began_s)
            median_ms = statistics.median(latency_s for *_, latency_s in done) * 1e3
            found.append(
                Measurement(system, indexes, clients, len(done), round(rate, 1), round(median_ms, 3))
            )
            return done

        # The first statements of a process import the SQL parser and the planner.
        for query in islice(queries(sample, seed + 1), N_KINDS):
            store.sql(*query).rows()
        found: list[Measurement] = []
        kernels = _kernels(store)
        ours = measure("crescando", 0, CLIENTS, lambda each: asyncio.run(_run_store(store, each, CLIENTS)))
        ours += measure("crescando", 0, 1, lambda each: _run_alone(lambda x: store.sql(*x).rows(), each))
        kernels = kernels if kernels == _kernels(store) else "mixed"

        def run_peer(each: Iterator[Query]) -> list[_Timed]:
            return _run_alone(lambda query: peer.execute(*query).fetchall(), each)

        theirs = measure("SQLite", 0, 1, run_peer)
        announce("indexing SQLite")
        for column in FILTERED:
            peer.execute(f"CREATE INDEX by_{column} ON {TABLE} ({column})")
        peer.execute("ANALYZE")
        theirs += measure("SQLite", len(FILTERED), 1, run_peer)
    expected = {query: rows for query, rows, _ in theirs}
    checked = [(query, rows) for query, rows, _ in ours if query in expected]
    differences = tuple(
        f"{query.sql} with {query.params}: {rows[:3]}, but SQLite returns {expected[query][:3]}"
        for query, rows in checked
        if not _is_same(query, rows, expected[query])
    )
    example, n_distinct = next(queries(sample, seed)), len({query.sql for query, *_ in ours})
    return Comparison(
        n_loaded, tuple(found), kernels, was_compiling, example, n_distinct, len(checked), differences
    )


def compile_kernels(announce: Callable[[str], object]) -> None:
    """Wait until the kernels are compiled, if that is necessary and possible, and `announce` the progress."""
    if compiling() is None or (loader := warm_kernels()) is None:
        return
    announced = ""
    while loader.is_alive():
        n_done, n_modules = progress()
        state = f"{n_done} of {n_modules} modules" if n_done < n_modules else "linking"
        if state != announced:
            announce(f"compiling the scan kernels, once on this machine (--quick does not wait): {state}")
            announced = state
        loader.join(_KERNEL_POLL_S)


def _load(store: Any, peer: sqlite3.Connection, flights: Flights) -> None:
    store.create_table(table_schema()).insert(to_columns(flights)).result(LOAD_TIMEOUT_S)
    peer.execute(f"CREATE TABLE {TABLE} ({', '.join(NAMES)})")
    rows = zip(*(flights.columns[name] for name in NAMES), strict=True)
    with peer:
        peer.executemany(f"INSERT INTO {TABLE} VALUES ({', '.join('?' * len(NAMES))})", rows)


def _kernels(store: Any) -> str:
    return str(store.table(TABLE).explain("month = 1")[0].explained.kernels)


def _until(source: Iterator[Query], end_s: float) -> Iterator[Query]:
    """Yield whole rounds of all kinds, at least one, until `end_s`."""
    for number, query in enumerate(source, 1):
        yield query
        if number % N_KINDS == 0 and time.perf_counter() >= end_s:
            return


async def _run_store(store: Any, source: Iterator[Query], n_clients: int) -> list[_Timed]:
    done: list[_Timed] = []

    async def client() -> None:
        for query in source:
            began_s = time.perf_counter()
            rows = (await store.sql_nowait(*query)).rows()
            done.append((query, rows, time.perf_counter() - began_s))

    await asyncio.gather(*(client() for _ in range(n_clients)))
    return done


def _run_alone(execute: Callable[[Query], _Rows], source: Iterator[Query]) -> list[_Timed]:
    done = []
    for query in source:
        began_s = time.perf_counter()
        rows = execute(query)
        done.append((query, rows, time.perf_counter() - began_s))
    return done


def _is_same(query: Query, rows: _Rows, expected: _Rows) -> bool:
    return rows == expected if "ORDER BY" in query.sql else Counter(rows) == Counter(expected)
