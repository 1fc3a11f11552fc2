"""Runs random sequences of DDL and writes through servers in front of one store, and in PostgreSQL.

Each statement must succeed or fail in both, and leave the same columns, defaults, constraints and rows.
"""

import argparse
import random
import re
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
import psycopg
from crescando_postgres import ServerThread
from postgres_ddl_generator import Generator, Table

import crescando
from benchmarks.peers.databases import postgres_server
from benchmarks.peers.processes import HOST, free_ports
from crescando.catalog.constraints import Check, ForeignKey
from crescando.certificates import Authority
from crescando.client.execution.defaults import default_column, needs_sequence
from crescando.compute.expressions.python_values import python_values
from crescando.schema import DataType
from crescando.sql.postgres.types import type_of

N_STATEMENTS = 20

DOCUMENTED_REFUSALS = {
    "foreign key between different types": "cannot link column",
    "dropping the only column": "is the only column",
}
DOCUMENTED_SUCCESSES = {
    "identity counter beyond its new type": "RESTART value",
    "SET NULL or CASCADE on an identity that is always generated": 'SQL statement "UPDATE ONLY',
}
"""Parts of PostgreSQL's errors for statements that succeed here. The sequence cannot continue after them."""

_KINDS = {21: "integer", 23: "integer", 20: "integer", 1700: "fraction", 700: "fraction", 701: "fraction"}
_KINDS |= {16: "bool", 25: "string", 1043: "string", 1082: "time", 1114: "time", 1184: "time"}
_ACTIONS = {"a": "no action", "r": "restrict", "c": "cascade", "n": "set null"}
_PUBLIC = "c.relnamespace = 'public'::regnamespace"
_NAMES = "ARRAY(SELECT attname::text FROM unnest({1}) WITH ORDINALITY k (n, i), pg_attribute WHERE attrelid = {0} AND attnum = n ORDER BY i)"  # noqa: E501
_COLUMNS = f"""
SELECT c.relname, c.relkind = 'v', attname, atttypid, atttypmod, attnotnull, attidentity,
    pg_get_expr(adbin, adrelid), format_type(atttypid, atttypmod), seqstart, seqincrement
FROM pg_class c JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped
    LEFT JOIN pg_attrdef ON adrelid = c.oid AND adnum = attnum
    LEFT JOIN pg_sequence ON seqrelid = CASE WHEN attidentity <> ''
        THEN pg_get_serial_sequence(c.relname, attname)::regclass END
WHERE {_PUBLIC} AND c.relkind IN ('r', 'v') ORDER BY c.oid, attnum
"""
_CONSTRAINTS = f"""
SELECT c.relname, conname, contype::text, {_NAMES.format("conrelid", "conkey")}, convalidated,
    confrelid::regclass::text, {_NAMES.format("confrelid", "confkey")}, confdeltype, confupdtype
FROM pg_constraint JOIN pg_class c ON c.oid = conrelid WHERE {_PUBLIC}
UNION ALL
SELECT c.relname, indexrelid::regclass::text, CASE WHEN indisunique THEN 'unique index' ELSE 'index' END,
    {_NAMES.format("indrelid", "indkey")}, true, NULL, NULL, NULL, NULL
FROM pg_index JOIN pg_class c ON c.oid = indrelid
WHERE {_PUBLIC} AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = indexrelid AND contype <> 'f')
ORDER BY 1, 2
"""


class DifferenceError(Exception):
    pass


class DocumentedDifferenceError(Exception):
    pass


@dataclass
class Report:
    counts: Counter = field(default_factory=Counter)
    differences: list = field(default_factory=list)

    def __str__(self):
        counts = ", ".join(f"{name} {n:,}" for name, n in sorted(self.counts.items()))
        return f"{counts}; {len(self.differences):,} differences"


def _connect(conninfo):
    return psycopg.connect(conninfo, autocommit=True, prepare_threshold=None, options="-c TimeZone=UTC")


@contextmanager
def postgres():
    """Start PostgreSQL on loopback, and yield a connection."""
    (port,) = free_ports(1)
    settings = {**postgres_server.SETTINGS, "shared_buffers": "16MB", "max_wal_size": "64MB"}
    settings |= {"autovacuum": "on", "autovacuum_naptime": "5"}  # The catalogs fill with dead rows.
    with (
        closing(postgres_server.PostgresServer(1 << 28, port=port, settings=settings)),
        _connect(f"host={HOST} port={port} dbname=postgres user=bench") as connection,
    ):
        yield connection


@contextmanager
def servers(n):
    """Yield a store and connections to `n` servers, each with a session and a schema cache of its own."""
    with ExitStack() as stack:
        certs = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "certs"
        Authority.create(certs)
        store = stack.enter_context(crescando.open(timeout_s=120))
        url, connections = store.serve(f"{HOST}:{free_ports(1)[0]}", tls=certs), []
        for number in range(n):
            session = crescando.connect(url, tls=certs, client=f"server{number}", atomic_statements=True)
            server = stack.enter_context(ServerThread(stack.enter_context(session)))
            connections.append(stack.enter_context(_connect(server.conninfo)))
        yield store, connections


def _error(connection, sql):
    try:
        connection.execute(sql)
    except psycopg.Error as error:
        return error
    return None


def _rows(connection, name):
    try:
        return sorted(map(repr, connection.execute(f"SELECT * FROM {name}").fetchall()))
    except psycopg.Error as error:
        return error


def _stored_definitions(store):
    """Return the columns and constraints of the store, in the form of `Sequence._read_catalog`."""
    found = {}
    for name in (*store.tables(), *store.views()):
        schema = store._dispatcher.backend.catalog.tables[name]
        if schema.view:
            found[name] = list(schema.column_names), set()
            continue
        columns, constraints = [], {(each.name, "index", each.columns) for each in schema.indexes}
        for each in schema.columns:
            kind, identity = type_of(each).field("", (0, 0)), each.identity
            if each.is_serial or needs_sequence(each):
                default = "serial"
            elif identity:
                default = "da"[identity.is_always], identity.start, identity.step
            else:
                default = python_values(default_column(each, 1))[0] if each.default else None
                if default is not None and each.type is DataType.FLOAT32:
                    default = float(str(np.float32(default)))
            columns.append((each.name, kind.oid, kind.typmod, not each.nullable, default))
        if schema.primary_key:
            constraints.add((schema.key_name, "p", schema.primary_key))
        for each in schema.constraints:
            if isinstance(each, ForeignKey):
                target = each.table, each.references, each.on_delete, each.on_update
                constraints.add((each.name, "f", each.columns, each.is_valid, *target))
            elif not isinstance(each, Check):
                constraints.add((each.name, "unique index" if each.is_index else "u", each.columns))
            else:
                constraints.add((each.name, "c", tuple(sorted(each.columns)), each.is_valid))
        found[name] = columns, constraints
    return found


class Sequence:
    """The statements of one seed, which begin and end with an empty database."""

    def __init__(self, seed, referee, store, connections, counts):
        self._referee, self._store, self._connections, self._counts = referee, store, connections, counts
        self._generator = Generator(random.Random(f"statements {seed}"))
        self._routes = random.Random(f"servers {seed}")
        self._tables, self._definitions, self._values = {}, {}, {}
        self.log = []

    def run(self):
        """Raise `DifferenceError` at the first difference."""
        for number in range(N_STATEMENTS):
            sql, name = self._generator.statement(deepcopy(list(self._tables.values())), number)
            is_done = self.execute(sql, name)
            restarted = re.search(r"ALTER (\w) RESTART", sql)
            if is_done and restarted and restarted[1] in self._tables[name].identities:
                self.execute(self._generator.insert_after_restart(self._tables[name], restarted[1]), name)
        self.compare_all_rows()

    def compare_all_rows(self):
        for name in self._tables:
            self._compare_rows(name)

    def clear(self):
        self._referee.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        if names := self._store.tables():
            self._store.sql(f"DROP TABLE {', '.join(names)} CASCADE")

    def execute(self, sql, name):
        """Compare the outcome of a statement on table `name`, and return whether it succeeded."""
        number = self._routes.randrange(len(self._connections))
        is_ddl = not sql.startswith(("INSERT", "UPDATE", "DELETE"))
        ours = _error(self._connections[number], sql)
        self.log.append(f"{sql};  -- server {number}: {ours.sqlstate if ours else 'ok'}")
        refusal = next((name for name, part in DOCUMENTED_REFUSALS.items() if part in str(ours)), "")
        if ours and ours.sqlstate == "23503" and re.search(r"ADD [^,]* AS IDENTITY [^,]*REFERENCES", sql):
            refusal = "rows that violate the foreign key of a new identity column"
        if ours and (refusal or ours.sqlstate == "0A000"):
            self._counts[f"skipped: {refusal or '0A000'}"] += 1
        else:
            theirs = self._in_postgres(sql) if is_ddl else _error(self._referee, sql)
            if not ours and theirs and theirs.sqlstate in ("22023", "428C9"):
                for label, part in DOCUMENTED_SUCCESSES.items():
                    if part in str(theirs):
                        raise DocumentedDifferenceError(label)
            if bool(ours) != bool(theirs) and self._is_idle_update(sql, name, ours or theirs):
                self._counts["skipped: invalid constant in an UPDATE of no rows"] += 1
            elif bool(ours) != bool(theirs) or (ours and ours.sqlstate == "XX000"):
                raise DifferenceError(f"crescando: {ours or 'ok'}\npostgresql: {theirs or 'ok'}")
            else:
                self._counts[f"{'DDL' if is_ddl else 'writes'} {'failed' if ours else 'succeeded'}"] += 1
        if is_ddl:
            stored = _stored_definitions(self._store)
            for each in sorted({*stored, *self._definitions}):
                if stored.get(each) != self._definitions.get(each):
                    raise DifferenceError(
                        f"{each}\ncrescando: {stored.get(each)}\npostgresql: {self._definitions.get(each)}"
                    )
        if name in self._tables:
            self._compare_rows(name)
        return not ours

    def _is_idle_update(self, sql, name, error):
        """Return whether an UPDATE of no rows failed on its value, which either side may check early."""
        if not sql.startswith("UPDATE") or error.sqlstate not in ("22001", "22003", "23502"):
            return False
        return not self._referee.execute(f"SELECT FROM {name} WHERE {sql.partition(' WHERE ')[2]}").rowcount

    def _in_postgres(self, sql):
        """Run DDL, but undo a default that is out of range, which PostgreSQL reports only on use."""
        is_accepted = False
        try:
            with self._referee.transaction():
                self._referee.execute(sql)
                is_accepted = True
                self._tables, self._definitions = self._read_catalog()
        except psycopg.Error as error:
            if is_accepted:
                if not isinstance(error, psycopg.DataError):
                    raise
                self._counts["undone in PostgreSQL: default out of range"] += 1
            return error
        return None

    def _read_catalog(self):
        tables, definitions = {}, {}
        for name, is_view, column, oid, *facts in self._referee.execute(_COLUMNS, prepare=True).fetchall():
            typmod, is_required, identity, default, kind, start, step = facts
            n_rows = self._tables[name].n_rows if name in self._tables else 2
            table = tables.setdefault(name, Table(name, {}, is_view, n_rows=n_rows))
            table.columns[column] = _KINDS[oid]
            if identity:
                default = identity, start, step
                table.identities.add(column)
            elif default and "nextval" in default:
                default = "serial"
                table.serials.add(column)
            elif default and default.startswith("NULL"):  # Kept only for types with a modifier.
                self._referee.execute(f"ALTER TABLE {name} ALTER {column} DROP DEFAULT")
                default = None
            elif default:
                default = self._value(f"({default})::{'text' if _KINDS[oid] == 'string' else kind}")
            facts = column if is_view else (column, oid, typmod, is_required, default)
            definitions.setdefault(name, ([], set()))[0].append(facts)
        for name, label, kind, columns, is_valid, *target in self._referee.execute(
            _CONSTRAINTS, prepare=True
        ):
            facts = label, kind, tuple(columns)
            if kind == "c":
                facts = label, kind, tuple(sorted(columns)), is_valid
                tables[name].unvalidated += [columns] * (not is_valid)
            elif kind == "f":
                facts += is_valid, target[0], tuple(target[1]), _ACTIONS[target[2]], _ACTIONS[target[3]]
            elif kind != "index":
                tables[name].keys.append(tuple(columns))
            (tables[name].indexes if "index" in kind else tables[name].constraints).append(label)
            definitions[name][1].add(facts)
        return tables, definitions

    def _value(self, sql):
        if sql not in self._values:
            self._values[sql] = self._referee.execute(f"SELECT {sql}").fetchone()[0]
        return self._values[sql]

    def _compare_rows(self, name):
        number = self._routes.randrange(len(self._connections))
        ours, theirs = _rows(self._connections[number], name), _rows(self._referee, name)
        if ours != theirs:
            raise DifferenceError(
                f"rows of {name}\ncrescando (server {number}): {ours}\npostgresql: {theirs}"
            )
        self._tables[name].n_rows = len(theirs)


def compare(referee, store, connections, seeds, log=lambda text: None):
    """Run one sequence per seed."""
    report = Report()
    for seed in seeds:
        sequence = Sequence(seed, referee, store, connections, report.counts)
        try:
            sequence.run()
        except DifferenceError as difference:
            report.differences.append("\n".join([f"seed {seed}:", *sequence.log, f"{difference}\n"]))
            log(report.differences[-1])
        except DocumentedDifferenceError as difference:
            report.counts[f"ended early: {difference}"] += 1
        finally:
            sequence.clear()
        report.counts["sequences"] += 1
        if report.counts["sequences"] % 50 == 0:
            log(f"{report}\n")
    return report


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--sequences", type=int, default=100)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first sequence")
    parser.add_argument("--servers", type=int, default=2)
    options = parser.parse_args()
    if reason := postgres_server.unavailable():
        sys.exit(reason)
    with postgres() as referee, servers(options.servers) as (store, connections):
        seeds = range(options.seed, options.seed + options.sequences)
        report = compare(referee, store, connections, seeds, lambda text: print(text, flush=True))
    print(report)
    sys.exit(bool(report.differences))


if __name__ == "__main__":
    main()
