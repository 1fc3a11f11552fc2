"""The systems of the use case. All are durable, and their reads see earlier writes."""

import asyncio
import io
import os
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from functools import partial
from tempfile import TemporaryDirectory
from typing import Any

import asyncpg
import duckdb
import pyarrow as pa
import pyarrow.csv

from benchmarks.launched import Cluster
from benchmarks.oltp import ON_DISK
from benchmarks.paper.statements import INDEXED, Statement
from benchmarks.paper.workloads import KEY, PIECE_ROWS, create_tickets
from benchmarks.peers.databases.postgres_server import PostgresServer
from benchmarks.peers.processes import HOST, free_ports

Execute = Callable[[Statement], Awaitable[Any]]
"""Returns the rows of a read, or the count of an update."""

Connect = Callable[[int], AbstractAsyncContextManager[Execute]]
"""Connects for a number of clients."""

READERS_PER_SERVER, WRITERS = 8, 16
"""PostgreSQL's clients share pools, since hundreds of backends would only compete for the cores."""

DUCKDB_CONNECTIONS = 2 * (os.cpu_count() or 1)

_SETTINGS = {
    "shared_buffers": "4GB",
    "max_wal_size": "8GB",
    "checkpoint_timeout": "30min",
    "random_page_cost": "1.1",
    "jit": "off",
    "hot_standby_feedback": "on",
}

_TYPES = {
    pa.bool_(): "boolean",
    pa.int8(): "smallint",
    pa.int16(): "smallint",
    pa.int32(): "integer",
    pa.int64(): "bigint",
    pa.float64(): "float8",
    pa.date32(): "date",
    pa.timestamp("us", "UTC"): "timestamptz",
}


@contextmanager
def crescando_cluster(rows: pa.Table) -> Iterator[Connect]:
    """Start three routers and three storage nodes. The clients are tasks that share one connection."""

    async def execute(statement: Statement) -> Any:
        result = await cluster.store.sql_nowait(statement.sql, statement.parameters)
        return result.affected if statement.is_update else result.rows()

    @asynccontextmanager
    async def connect(_: int) -> AsyncIterator[Execute]:
        yield execute

    with closing(Cluster(3, 3, is_durable=True)) as cluster:
        create_tickets(cluster.store, rows)
        cluster.wait_until_quiet()
        yield connect


@contextmanager
def postgres_cluster(rows: pa.Table) -> Iterator[Connect]:
    """Start a primary and two synchronous standbys, which all serve reads."""
    ports = free_ports(3)
    with closing(PostgresServer(ON_DISK, port=ports[0], settings=_SETTINGS)) as server:
        with server.connect() as link:
            _load(link, rows)
            for port in ports[1:]:
                server.add_standby(port)
            link.execute("ALTER SYSTEM SET synchronous_standby_names = 'ANY 2 (*)'")
            link.execute("SELECT pg_reload_conf()")
        yield lambda n_clients: _pools(ports, n_clients)


def _load(link: Any, rows: pa.Table) -> None:
    columns = ", ".join(f"{each.name} {_TYPES.get(each.type, 'text')}" for each in rows.schema)
    with link.transaction():
        # The free space lets updates leave the indexes alone.
        link.execute(f"CREATE TABLE tickets ({columns}) WITH (fillfactor = 90)")
        with link.cursor().copy("COPY tickets FROM STDIN (FORMAT csv, FREEZE)") as copy:
            for piece in rows.to_batches(PIECE_ROWS):
                pyarrow.csv.write_csv(
                    piece, data := io.BytesIO(), pyarrow.csv.WriteOptions(include_header=False)
                )
                copy.write(data.getvalue())
    for index in dict.fromkeys(INDEXED):
        link.execute(f"CREATE INDEX ON tickets ({', '.join(index)})")
    link.execute("CREATE EXTENSION pg_prewarm")
    link.execute("VACUUM ANALYZE tickets")


@asynccontextmanager
async def _pools(ports: list[int], n_clients: int) -> AsyncIterator[Execute]:
    settings = {"synchronous_commit": "remote_apply"}
    if n_clients >= (os.cpu_count() or 1):  # Parallel scans help only while cores are idle.
        settings["max_parallel_workers_per_gather"] = "0"
    readers, writers = _Pool(), _Pool()

    async def execute(statement: Statement) -> Any:
        pool = writers if statement.is_update else readers
        async with pool.turns:
            link = pool.idle.popleft()
            try:
                if statement.is_update:
                    return await _update(link, statement)
                return await link.fetch(statement.sql, *statement.parameters)
            finally:
                pool.idle.append(link)

    async with AsyncExitStack() as stack:
        wanted = [(readers, each) for each in ports * min(READERS_PER_SERVER, n_clients)]
        for pool, port in wanted + [(writers, ports[0])] * min(WRITERS, n_clients):
            link = await asyncpg.connect(
                f"postgresql://bench@{HOST}:{port}/postgres", server_settings=settings
            )
            stack.push_async_callback(link.close)
            await link.execute("SELECT pg_prewarm('tickets')")
            pool.idle.append(link)
            pool.turns.release()
        yield execute


class _Pool:
    """Connections, which the clients get in the order of their arrival."""

    def __init__(self) -> None:
        self.idle, self.turns = deque[Any](), asyncio.Semaphore(0)


async def _update(link: Any, statement: Statement) -> int:
    while True:
        with suppress(asyncpg.DeadlockDetectedError):
            return int((await link.execute(statement.sql, *statement.parameters)).split()[1])


@contextmanager
def duckdb_file(rows: pa.Table) -> Iterator[Connect]:
    """Open a database in this process. Unlike the others, it has no replicas and no network."""
    with TemporaryDirectory() as folder, duckdb.connect(f"{folder}/airline.duckdb") as database:
        # Its scans take half the time without compression, and the order lets them skip other bookings.
        database.execute("SET force_compression = 'uncompressed'")
        database.from_arrow(rows).order(KEY).create("tickets")
        for index in dict.fromkeys(INDEXED):
            database.execute(f"CREATE INDEX by_{index[0]} ON tickets ({index[0]})")
        database.execute("CHECKPOINT")
        yield partial(_threads, database)


@asynccontextmanager
async def _threads(database: duckdb.DuckDBPyConnection, n_clients: int) -> AsyncIterator[Execute]:
    n_threads = min(n_clients, DUCKDB_CONNECTIONS)
    idle = [database.cursor() for _ in range(n_threads)]

    def execute(statement: Statement) -> Any:
        cursor = idle.pop()
        try:
            while True:
                with suppress(duckdb.TransactionException):
                    rows = cursor.execute(statement.sql, statement.parameters).fetchall()
                    return rows[0][0] if statement.is_update else rows
        finally:
            idle.append(cursor)

    with ThreadPoolExecutor(n_threads) as threads:
        yield partial(asyncio.get_running_loop().run_in_executor, threads, execute)


SYSTEMS = {"crescando": crescando_cluster, "DuckDB": duckdb_file, "PostgreSQL": postgres_cluster}
"""PostgreSQL is last, since a virtual machine's speed can change during its many minutes of scans."""
