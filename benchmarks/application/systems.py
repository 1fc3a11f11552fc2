"""Run workloads on one system and print the results as JSON: ``python -m benchmarks.application.systems``."""

import argparse
import hashlib
import json
import sqlite3
import statistics
import tempfile
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import cache, partial
from importlib import import_module
from importlib.util import find_spec
from itertools import islice
from typing import Any

import pyarrow as pa

import crescando
from benchmarks.application.workloads import FOUR_INDEXES, MIX, OUTPUT, WORKLOADS, Call, Statement, flights
from benchmarks.reuse import no_reuse_setting, without_reuse
from crescando import agg

# Release 0.8.0 runs this file too, and has these modules in other places.
if find_spec("crescando.compute") is None:
    kernels, warming = import_module("crescando.engine.kernels"), import_module("crescando.warming")
else:
    kernels, warming = import_module("crescando.compute.kernels"), import_module("crescando.compute.warming")

Outcomes = list[tuple[Any, float]]
"""The result and the latency of each call."""
Run = Callable[[list[Call], int], Outcomes]

CLUSTER = """
cluster.replication = 1
cluster.data_dir = ":memory:"
routers.count = 1
storages.count = 1
supers.count = 1
"""


def run_store(table: crescando.Table, calls: list[Call], in_flight: int) -> Outcomes:
    """Execute calls through the table API, with strings and parameters."""
    waiting, outcomes, columns = deque[Any](), [], OUTPUT.split(", ")
    names = table.schema.column_names
    verbs: dict[str, Callable[[Statement, Any], Any]] = {
        "select": lambda s, p: table.select_nowait(columns, s.where, p),
        "count": lambda s, p: table.count_nowait(s.where, p),
        "update": lambda s, p: table.update(s.where, s.change, p),
        "delete": lambda s, p: table.delete(s.where, p),
        "insert": lambda s, p: table.insert([dict(zip(names, p, strict=True))]),
        "group": lambda s, p: table.aggregate_nowait(
            group_by="carrier", n=agg.count(), d=agg.sum("dep_delay")
        ),
        "top": lambda s, p: table.select_nowait(columns, order_by="dep_delay desc nulls last", limit=10),
        "limit": lambda s, p: table.select_nowait(limit=5),
    }

    def finish() -> None:
        began, handle = waiting.popleft()
        result = handle.result()
        rows = (
            result.rows()
            if isinstance(result, crescando.Answer)
            else [(getattr(result, "affected", result),)]
        )
        outcomes.append((rows, time.perf_counter() - began))

    for statement, parameters in calls:
        waiting.append((time.perf_counter(), verbs[statement.verb](statement, parameters)))
        if len(waiting) == in_flight:
            finish()
    while waiting:
        finish()
    return outcomes


def _rows(cursor: Any) -> list[tuple[Any, ...]]:
    return cursor.fetchall() if cursor.description else [(cursor.rowcount,)]


def run_serially(link: Any, sql: Callable[[Statement], str], calls: list[Call], _: int) -> Outcomes:
    """Execute calls one at a time, as embedded SQL databases do."""
    outcomes = []
    for statement, parameters in calls:
        began = time.perf_counter()
        outcomes.append((_rows(link.execute(sql(statement), parameters)), time.perf_counter() - began))
    return outcomes


def run_pipelined(link: Any, sql: Callable[[Statement], str], calls: list[Call], in_flight: int) -> Outcomes:
    """Execute calls in order on one PostgreSQL connection, one transaction per pipeline."""
    outcomes = []
    for start in range(0, len(calls), in_flight):
        with link.pipeline():
            sent = [
                (time.perf_counter(), link.execute(sql(s), p)) for s, p in calls[start : start + in_flight]
            ]
        outcomes += [(_rows(cursor), time.perf_counter() - began) for began, cursor in sent]
    return outcomes


def open_peer(name: str, data: pa.Table, stack: ExitStack) -> Run:
    """Load the flights into an SQL database."""
    types = (f"{x.name} {'text' if x.type == pa.string() else 'bigint'}" for x in list(data.schema)[1:])
    key = "integer" if name.startswith("sqlite") else "bigint"
    create = f"CREATE TABLE flights (id {key} PRIMARY KEY, {', '.join(types)})"
    sql = cache(lambda each: each.sql(data.num_columns).replace("?", "%s" if name == "postgresql" else "?"))
    rows = (row for batch in data.to_batches(8192) for row in zip(*batch.to_pydict().values(), strict=True))
    if name == "duckdb":
        import duckdb

        link = stack.enter_context(duckdb.connect())
        link.execute(create).register("source", data).execute("INSERT INTO flights FROM source")
        link.execute("CHECKPOINT")
        return partial(run_serially, link, sql)
    if name == "postgresql":
        from benchmarks.peers.databases.postgres_server import PostgresServer

        link = stack.enter_context(stack.enter_context(closing(PostgresServer(1 << 30))).connect())
        with link.execute(create).copy("COPY flights FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)
    else:
        link = stack.enter_context(closing(sqlite3.connect(":memory:", isolation_level=None)))
        link.execute(create).executemany(sql(Statement("insert")), rows)
    ideal = sorted({each.index for each in MIX} - {"", "id"})
    for number, columns in enumerate(ideal if name == "sqlite-ideal" else FOUR_INDEXES):
        link.execute(f"CREATE INDEX index{number} ON flights ({columns})")
    link.execute("VACUUM ANALYZE" if name == "postgresql" else "ANALYZE")
    return partial(run_pipelined if name == "postgresql" else run_serially, link, sql)


def open_store(name: str, data: pa.Table, stack: ExitStack) -> tuple[Run, Any]:
    """Load the flights into an embedded store with default settings, or a cluster of three processes."""
    if compiler := warming.warm_kernels():
        compiler.join()
    if name == "tls":
        from crescando.testing.acceptance import launched

        folder = stack.enter_context(tempfile.TemporaryDirectory())
        store = stack.enter_context(launched(folder, CLUSTER + no_reuse_setting("storages.")))
    else:
        store = stack.enter_context(crescando.open(**without_reuse()))
    table = store.create_table("flights", like=data, primary_key="id")
    for start in range(0, len(data), 1 << 19):
        table.insert(data.slice(start, 1 << 19)).result()
    return partial(run_store, table), store


def measure(run: Run, data: pa.Table, name: str, share: float, trials: int) -> dict[str, Any]:
    """Return the rates of the trials after a warm-up, the median latency and a digest of all results."""
    workload, digest, rates, latencies = WORKLOADS[name], hashlib.sha256(), [], []
    for calls in islice(workload.trials(data, name, share), trials + 1):
        began = time.perf_counter()
        outcomes = run(calls, workload.in_flight)
        rates.append(len(calls) / (time.perf_counter() - began))
        latencies.append(statistics.median(took for _, took in outcomes))
        for (statement, _), (rows, _) in zip(calls, outcomes, strict=True):
            # SQL does not define which rows an unordered LIMIT returns.
            digest.update(repr(len(rows) if statement.verb == "limit" else sorted(rows)).encode())
    return {
        "rates": rates[1:],
        "latency_s": statistics.median(latencies[1:]),
        "digest": digest.hexdigest()[:16],
    }


def main() -> None:
    """Measure the system named on the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "system", choices=("embedded", "tls", "duckdb", "sqlite", "sqlite-ideal", "postgresql")
    )
    parser.add_argument("workloads", nargs="+", choices=WORKLOADS)
    parser.add_argument("--rows", type=int)
    parser.add_argument("--copies", type=int, default=1)
    parser.add_argument("--share", type=float, default=1.0, help="fraction of the calls to make")
    parser.add_argument("--trials", type=int, default=3)
    parsed = parser.parse_args()
    data, results = flights(parsed.rows, parsed.copies), {}
    with ExitStack() as stack:
        if parsed.system in ("embedded", "tls"):
            run, store = open_store(parsed.system, data, stack)
        else:
            run = open_peer(parsed.system, data, stack)
        for name in parsed.workloads:
            results[name] = measure(run, data, name, parsed.share, parsed.trials)
            if parsed.system == "embedded":
                results[name]["bytes"] = sum(x.get("bytes", 0) for x in store.cluster.statistics().values())
                results[name]["kernels"] = kernels.active()
    print(json.dumps(results))


if __name__ == "__main__":
    main()
