"""Runs generated statements in the scan, in DuckDB, in a transaction and in PostgreSQL, and compares them.

    python -m tests.sql.differential --statements 20000

A target is anything with `name`, `load` and `run`. `--conninfo` names another server that psycopg can reach.
"""

import argparse
import math
import random
import sys
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from importlib.util import find_spec

import crescando
from benchmarks.peers.databases import postgres_server
from benchmarks.peers.processes import HOST, free_ports
from tests.sql import generator
from tests.sql.paths import in_duckdb

STATEMENTS_PER_LOAD = 100


def _create(table):
    return f"CREATE TABLE {table} ({', '.join(f'{name} {kind}' for name, kind in generator.COLUMNS.items())})"


def _fill(execute, table, rows):
    execute(f"DELETE FROM {table}")
    execute(f"INSERT INTO {table} VALUES {', '.join(rows.values())}")


class Direct:
    """Statements as written: in the scan if it can answer them, and otherwise in DuckDB."""

    name = "direct"

    def __init__(self, store):
        self.store = store

    def load(self, tables):
        self._tables = tables
        for table, rows in tables.items():
            _fill(self.store.sql, table, rows)

    def run(self, statement):
        if not statement.preview:
            return self.store.sql(statement.sql).rows()
        try:
            return self.store.sql(statement.sql).rows()
        finally:
            _fill(self.store.sql, "t", self._tables["t"])


class TableApi:
    """The reads of `generator.table_read`, on `Direct`'s tables."""

    name = "table API"

    def __init__(self, store):
        self.store = store

    def load(self, tables):
        pass

    def run(self, statement):
        return self.store.table("t").select(**statement.arguments).rows()


class Duck:
    """Queries and the previews of writes, forced into DuckDB, on `Direct`'s tables."""

    name = "duckdb"

    def __init__(self, store):
        self.store = store

    def load(self, tables):
        pass

    def run(self, statement):
        return in_duckdb(self.store, statement.preview or statement.sql).rows()


class InTransaction:
    """Statements in a transaction whose uncommitted writes turn other rows into the wanted ones."""

    name = "transaction"

    def __init__(self, store):
        self.store, self._transaction = store, None

    def load(self, tables):
        self._end()
        self._tables = tables
        for table, rows in tables.items():
            others = generator.random_rows(random.Random(str(rows)), len(rows) + 2)
            stored = {key: rows.get(key, row) if key % 3 == 0 else row for key, row in others.items()}
            _fill(self.store.sql, table, {key: row for key, row in stored.items() if key != 1})

    def _end(self):
        if self._transaction:
            self._transaction.rollback()
        self._transaction = None

    def run(self, statement):
        if not self._transaction:
            self._transaction = self.store.begin()
            for table, rows in self._tables.items():
                self._transaction.sql(f"DELETE FROM {table} WHERE id >= {len(rows)}")
                changed = ", ".join(row for key, row in rows.items() if key % 3)
                self._transaction.sql(f"REPLACE INTO {table} VALUES {changed}")
        try:
            return self._transaction.sql(statement.sql).rows()
        finally:
            if statement.preview:
                self._end()


class Server:
    """A system that psycopg reaches. Its database must lack the tables and sort strings by code point."""

    def __init__(self, name, connection):
        self.name, self._connection = name, connection
        for table in generator.TABLES:
            connection.execute(_create(table))

    def load(self, tables):
        for table, rows in tables.items():
            _fill(self._connection.execute, table, rows)

    def run(self, statement):
        with self._connection.transaction(force_rollback=True):
            return self._connection.execute(statement.sql).fetchall()

    def close(self):
        with self._connection:
            self._connection.execute(f"DROP TABLE {', '.join(generator.TABLES)}")


@contextmanager
def own_paths():
    """Yield the targets within crescando."""
    with crescando.open(storages=2, timeout_s=120) as first, crescando.open(timeout_s=120) as second:
        for store in (first, second):
            for table in generator.TABLES:
                store.sql(_create(table))
        yield [Direct(first), Duck(first), InTransaction(second)]


def postgres_unavailable():
    """Return why PostgreSQL cannot be started, or an empty string."""
    return postgres_server.unavailable() if find_spec("psycopg") else "psycopg is not installed"


@contextmanager
def server(name, conninfo):
    import psycopg

    with closing(Server(name, psycopg.connect(conninfo, autocommit=True, prepare_threshold=None))) as target:
        yield target


@contextmanager
def postgres():
    """Start PostgreSQL on loopback and yield it as a target."""
    (port,) = free_ports(1)
    settings = {**postgres_server.SETTINGS, "shared_buffers": "16MB", "max_wal_size": "64MB"}
    with (
        closing(postgres_server.PostgresServer(1 << 27, port=port, settings=settings)),
        server("postgresql", f"host={HOST} port={port} dbname=postgres user=bench") as target,
    ):
        yield target


def _outcome(target, statement):
    try:
        return sorted(target.run(statement), key=lambda row: [_sort_key(value) for value in row])
    except Exception as error:  # noqa: BLE001  # No generated statement may fail, so it is a difference.
        return error


def _is_number(value):
    return type(value) in (int, float, Decimal)


def _sort_key(value):
    return (round(float(value), 9), "") if _is_number(value) else (math.inf, repr(value))


def _is_identical(a, b):
    return type(a) is type(b) and a == b


def _agree(a, b):
    if isinstance(a, Exception) or isinstance(b, Exception) or list(map(len, a)) != list(map(len, b)):
        return False
    return all(all(map(_is_identical, x, y)) for x, y in zip(a, b, strict=True))


@dataclass
class Report:
    counts: Counter = field(default_factory=Counter)
    differences: list = field(default_factory=list)


def compare(paths, servers, seeds, log=lambda line: None, generate=generator.statement):
    """Run one statement per seed. All targets must return the values and types of the first path."""
    report, loaded = Report(), None
    for seed in seeds:
        if seed // STATEMENTS_PER_LOAD != loaded:
            loaded = seed // STATEMENTS_PER_LOAD
            rng = random.Random(f"tables {loaded}")
            tables = {name: generator.random_rows(rng, n) for name, n in generator.TABLES.items()}
            for target in (*paths, *servers):
                target.load(tables)
        statement = generate(seed)
        first = _outcome(paths[0], statement)
        report.counts.update(statements=1, writes=bool(statement.preview), with_rows=int(first != []))
        for target in (*paths[1:], *(servers if statement.is_exact else ())):
            if isinstance(target, Duck) and not statement.preview and " OVER " in statement.sql:
                continue  # The direct path was DuckDB already.
            other = _outcome(target, statement)
            report.counts[target.name] += 1
            if not _agree(first, other):
                report.differences.append(
                    f"seed {seed}: {statement.sql}\n  {paths[0].name}: {first!r}\n  {target.name}: {other!r}"
                )
                log(report.differences[-1])
                break
    return report


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--statements", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first statement")
    parser.add_argument(
        "--conninfo", help="another server to compare; tables t and u are created and dropped"
    )
    options = parser.parse_args()
    if reason := postgres_unavailable():
        sys.exit(reason)
    with ExitStack() as stack:
        servers = [stack.enter_context(postgres())]
        if options.conninfo:
            servers.append(stack.enter_context(server("other server", options.conninfo)))
        seeds = range(options.seed, options.seed + options.statements)
        report = compare(stack.enter_context(own_paths()), servers, seeds, lambda x: print(x, flush=True))
    counts = ", ".join(f"{name.replace('_', ' ')} {n:,}" for name, n in report.counts.items())
    print(f"{counts}; {len(report.differences):,} differences")
    sys.exit(bool(report.differences))


if __name__ == "__main__":
    main()
