"""Loads the flights into both systems."""

import sqlite3
from contextlib import closing
from pathlib import Path

import crescando
from benchmarks.flights import copies
from crescando.tools.demo.flights import Flights
from crescando.tools.demo.queries import FILTERED

INDEXED = FILTERED[:4]


def load_store(path: Path, flights: Flights, n_rows: int) -> None:
    with crescando.open(path, timeout_s=600) as store:
        table = store.create_table("flights", like=next(copies(flights, n_rows)), primary_key="id")
        for copy in copies(flights, n_rows):
            table.insert(copy).result()
        store.cluster.checkpoint()


def load_sqlite(path: Path, flights: Flights, n_rows: int) -> None:
    with closing(sqlite3.connect(path)) as peer:
        peer.execute(f"CREATE TABLE flights (id INTEGER PRIMARY KEY, {', '.join(flights.columns)}, visits)")
        for copy in copies(flights, n_rows):
            rows = zip(*(each.to_pylist() for each in copy.columns), strict=True)
            peer.executemany(f"INSERT INTO flights VALUES ({', '.join('?' * copy.num_columns)})", rows)
        for column in INDEXED:
            peer.execute(f"CREATE INDEX by_{column} ON flights ({column})")
        peer.executescript("ANALYZE; PRAGMA journal_mode = WAL")
