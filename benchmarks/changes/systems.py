"""The systems that change the flights. All are durable."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import duckdb
import psycopg

import crescando
from benchmarks import flights
from benchmarks.launched import TIMEOUT_S, Cluster
from benchmarks.oltp import ON_DISK
from benchmarks.peers.databases.postgres_server import BULK_SETTINGS, PostgresServer
from benchmarks.peers.processes import HOST, free_ports

Execute = Callable[[str], list[tuple[Any, ...]]]
"""Runs a statement, and returns the rows of a query."""


class System(NamedTuple):
    """A loaded system. Another process can call `connect`, which is None without a server."""

    execute: Execute
    connect: Callable[[], Execute] | None


def _in_store(store: Any, sql: str) -> list[tuple[Any, ...]]:
    result = store.sql(sql)
    return list(result.rows()) if sql.startswith("SELECT") else []


def _in_peer(link: Any, sql: str) -> list[tuple[Any, ...]]:
    cursor = link.execute(sql)
    return list(cursor.fetchall()) if sql.startswith("SELECT") else []


def _connect_store(url: str, certificate: Path) -> Execute:
    store = crescando.connect(url, tls=certificate, timeout_s=TIMEOUT_S)
    return partial(_in_store, store)


def _connect_postgres(url: str) -> Execute:
    return partial(_in_peer, psycopg.connect(url, autocommit=True))


@contextmanager
def crescando_cluster(file: Path) -> Iterator[System]:
    """Start one storage node behind three routers. Statements are atomic, as in the peers."""
    with (
        closing(Cluster(1, 1, is_durable=True)) as cluster,
        cluster.store.subsession() as session,
    ):
        session.sql(flights.create_table(file))
        crescando.load_file(cluster.store, file, "flights")
        cluster.wait_until_quiet()
        yield System(partial(_in_store, session), partial(_connect_store, cluster.url, cluster.certificate))


@contextmanager
def postgres_server(file: Path) -> Iterator[System]:
    """Start a server whose buffers hold the table."""
    (port,) = free_ports(1)
    with (
        closing(PostgresServer(ON_DISK, port=port, settings=BULK_SETTINGS)) as server,
        server.connect() as link,
    ):
        flights.load_postgres(link, file)
        link.execute("ANALYZE flights")
        link.execute("CHECKPOINT")
        url = f"postgresql://bench@{HOST}:{port}/postgres"
        yield System(partial(_in_peer, link), partial(_connect_postgres, url))


@contextmanager
def duckdb_file(file: Path) -> Iterator[System]:
    """Open a database in this process."""
    with TemporaryDirectory() as folder, duckdb.connect(f"{folder}/flights.duckdb") as link:
        flights.load_duckdb(link, file)
        link.execute("CHECKPOINT")
        yield System(partial(_in_peer, link), None)


SYSTEMS = {"crescando": crescando_cluster, "PostgreSQL": postgres_server, "DuckDB": duckdb_file}
