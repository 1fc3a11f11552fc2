"""PostgreSQL as the peer for first executions, and for the functions that DuckDB lacks."""

import io
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import duckdb
import psycopg
from pyarrow import csv

from benchmarks.functions import rows
from benchmarks.peers.databases.postgres_server import SETTINGS, PostgresServer

_BYTES_PER_ROW = 400

_TIMEOUT = "20s"

_SETTINGS = {**SETTINGS, "max_parallel_workers_per_gather": "0", "work_mem": "256MB", "TimeZone": "UTC"}
"""One process runs each statement, with all data in memory, so its elapsed time is its CPU time."""


@contextmanager
def serving(link: duckdb.DuckDBPyConnection, tables: dict[str, int]) -> Iterator[Any]:
    """Yield a connection to a server that has a copy of some of DuckDB's tables, given with their sizes."""
    server = PostgresServer(_BYTES_PER_ROW * sum(tables.values()), settings=_SETTINGS, locale="C.UTF-8")
    try:
        with server.connect() as connection:
            for name in tables:
                connection.execute(rows.definition(name))
                _copy(link, connection, name)
                connection.execute(f"VACUUM ANALYZE {name}")
            connection.execute(f"SET statement_timeout = '{_TIMEOUT}'")
            yield connection
    finally:
        server.close()


def _copy(link: duckdb.DuckDBPyConnection, connection: Any, name: str) -> None:
    with (
        link.table(name).to_arrow_reader(1 << 16) as batches,
        connection.cursor().copy(f"COPY {name} FROM STDIN (FORMAT csv)") as copy,
    ):
        for batch in batches:
            csv.write_csv(batch, lines := io.BytesIO(), csv.WriteOptions(include_header=False))
            copy.write(lines.getvalue())


def cpu_seconds(connection: Any, sql: str) -> float | None:
    """Execute a statement once, up to the time limit. Return None if PostgreSQL lacks a function."""
    began = time.perf_counter()
    try:
        with suppress(psycopg.errors.QueryCanceled):
            connection.execute(sql)
    except psycopg.errors.UndefinedFunction:
        return None
    return time.perf_counter() - began
