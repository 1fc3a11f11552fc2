"""Seeded writes to a source database, each with an invariant that holds only between its transactions.

A workload's `write` runs until it is stopped or the source dies. Its `observe` reads a follower, and returns
the number of transactions that the read includes and whether the source had that state.
"""

import hashlib
import json
import random
import subprocess
from collections import Counter
from datetime import datetime, timedelta
from ipaddress import IPv4Address, IPv6Address
from uuid import UUID

from benchmarks.peers.databases.postgres_server import program_folder


def raw_rows(connection, query):
    """Return the multiset of rows in the text format, in which NaN equals NaN and 1.0 differs from 1.00."""
    result = connection.execute(query, prepare=False).pgresult
    columns = range(result.nfields)
    return Counter(tuple(result.get_value(i, j) for j in columns) for i in range(result.ntuples))


class Pgbench:
    """pgbench's default script. Its history has no key, so a repeated transaction leaves a second row."""

    VERSION = "SELECT count(*) FROM pgbench_history"

    def __init__(self, source, seed):
        self._rng, self._url = random.Random(seed), source.url
        subprocess.run(self._command("-i", "-IdtGp"), check=True, capture_output=True)

    def _command(self, *options):
        return [program_folder() / "pgbench", *options, self._url]

    def write(self, stop):
        command = self._command("-n", "-c3", "-R100", "-T60", f"--random-seed={self._rng.getrandbits(32)}")
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            while process.poll() is None and not stop.wait(0.05):
                pass
            process.kill()

    def observe(self, connection):
        version, n_accounts, *sums = connection.execute(
            """SELECT (SELECT count(*) FROM pgbench_history), (SELECT count(*) FROM pgbench_accounts),
            (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
            (SELECT sum(bbalance) FROM pgbench_branches),
            (SELECT coalesce(sum(delta), 0) FROM pgbench_history)"""
        ).fetchone()
        return version, n_accounts == 100_000 and len(set(sums)) == 1


def _integer(bits):
    limit = 1 << bits - 1
    return (lambda rng: rng.randrange(-limit, limit)), -limit, limit - 1, 0


def _string(rng):
    return "".join(rng.choices("ab N.,'\"\\\t\n\r{}%é漢🎻", k=rng.randrange(9)))


def _timestamp(rng):
    return datetime.min + timedelta(days=rng.randrange(2, 3_650_000), seconds=rng.uniform(0, 86_400))


def _document(rng):
    return json.dumps({_string(rng): [rng.random(), None, _string(rng)], "n": rng.getrandbits(70)})


_FLOATS = "NaN", "Infinity", "-Infinity", "-0", "0"
STORED = {
    "boolean": ("t", "f"),
    "smallint": _integer(16),
    "integer": _integer(32),
    "bigint": _integer(64),
    "real": (lambda rng: rng.uniform(-1e3, 1e3), "1e-45", "3.4028235e38", *_FLOATS),
    "double precision": (lambda rng: rng.uniform(-1e9, 1e9), "5e-324", "1.7976931348623157e308", *_FLOATS),
    "numeric(12,2)": (lambda rng: rng.uniform(-1e9, 1e9), "9999999999.99", "0"),
    "numeric(38,10)": (lambda rng: f"-{rng.getrandbits(90)}.{rng.getrandbits(30)}", "1e-10"),
    "numeric(60,5)": (lambda rng: rng.getrandbits(170), "0.5"),
    "numeric": (lambda rng: f"{rng.getrandbits(150)}e-{rng.randrange(60)}", "1.0", "1.00", "NaN"),
    "text": (_string, "", "\\N", "\\.", "NULL"),
    "varchar(8)": (_string, "a", "a "),
    "char(8)": (_string, ""),
    "bytea": (lambda rng: "\\x" + rng.randbytes(5).hex(), "", "\\x00"),
    "date": (lambda rng: _timestamp(rng).date(), "0001-01-01", "9999-12-31"),
    "time": (lambda rng: _timestamp(rng).time(), "00:00", "24:00"),
    "timestamp": (_timestamp, datetime.min, datetime.max),
    "timestamptz": (lambda rng: f"{_timestamp(rng)}+05:30", "epoch"),
    "interval": (lambda rng: f"{rng.randint(-99, 99)} mons -3 days {rng.random():f} s", "1 day", "24 hours"),
    "uuid": (lambda rng: UUID(int=rng.getrandbits(128)),),
    "json": (_document, "null", '{"a": 1,  "a": 2}'),
    "jsonb": (_document, "null", "1.0", "1.00"),
    "inet": (lambda rng: IPv6Address(rng.getrandbits(128)), "192.0.2.1/24", "192.0.2.1"),
    "cidr": (lambda rng: IPv4Address(rng.getrandbits(32)), "2001:db8::/32"),
    "mood": ("sad", "it's ok", "happy"),
}
LACKING = {
    "point": ("(1,2)", "(-0.5,1e30)"),
    "money": ("1234.56", "-1"),
    "int4range": ("[1,5)", "empty"),
    "varbit": ("", "0101"),
    "timetz": ("12:00+02",),
    "macaddr": ("08:00:2b:01:02:03",),
    "tsvector": ("a:1 b:2",),
    "oid": (0, 4294967295),
    "pair": ('(1,"a b")', "(,)"),
}
VALUES = {**STORED, **LACKING, "positive": (1, 7)}
"""For each type, its edge cases and a function that draws other values."""

TYPES = [*VALUES, *(f"{each}[]" for each in [*STORED, "point"])]
TOASTED = {"long_text": "text", "long_bytes": "bytea"}
EVERY_TYPE = {**{f"c{n}": each for n, each in enumerate(TYPES)}, **TOASTED}
TABLES = {
    "keyed": EVERY_TYPE,
    "keyless": EVERY_TYPE,
    "sales.indexed": {"amount": "numeric", **TOASTED},
    "parted": {"day": "date", **TOASTED},
}
"""The columns after ``id`` and ``tag``."""

UNPARTITIONED = [each for each in TABLES if each != "parted"]

SCHEMA = """
CREATE SCHEMA sales;
CREATE TYPE mood AS ENUM ('sad', 'it''s ok', 'happy');
CREATE TYPE pair AS (n integer, label text);
CREATE DOMAIN positive AS integer CHECK (VALUE > 0);
CREATE TABLE keyed ({}, PRIMARY KEY (id));
CREATE TABLE keyless ({});
ALTER TABLE keyless REPLICA IDENTITY FULL;
CREATE TABLE sales.indexed ({}, CONSTRAINT tagged UNIQUE (tag, id));
ALTER TABLE sales.indexed REPLICA IDENTITY USING INDEX tagged;
CREATE TABLE parted ({}, PRIMARY KEY (id, tag)) PARTITION BY RANGE (id);
CREATE TABLE parted_low PARTITION OF parted FOR VALUES FROM (MINVALUE) TO (6);
CREATE TABLE parted_high PARTITION OF parted DEFAULT;
CREATE TABLE bulk (id bigserial PRIMARY KEY, n integer, padding text);
INSERT INTO bulk (n) SELECT generate_series(1, 50000);
CREATE TABLE summary (version integer PRIMARY KEY, total numeric, digest text);
INSERT INTO summary VALUES (0);
"""
TOTAL = " + ".join(
    ["(SELECT coalesce(sum(id + n), 0) FROM bulk)", *(f"(SELECT count(*) FROM {x})" for x in TABLES)]
)
N_KEYS = 12
"""Few, so that one batch often changes a row several times."""


class RandomWrites:
    """Each transaction ends by storing a digest of the tables, which a reader computes again.

    `scheduled` maps the number of a transaction to a statement that it includes.
    """

    VERSION = "SELECT version FROM summary"

    def __init__(self, source, seed, scheduled=()):
        self._rng, self._source, self._scheduled = random.Random(seed), source, scheduled
        columns = (", ".join(map(" ".join, each.items())) for each in TABLES.values())
        with source.connect() as connection:
            connection.execute(SCHEMA.format(*(f"id int NOT NULL, tag text NOT NULL, {x}" for x in columns)))
            for table in TABLES:
                for column in TOASTED:
                    connection.execute(f"ALTER TABLE {table} ALTER {column} SET STORAGE EXTERNAL")
                for key in range(N_KEYS):
                    connection.execute(self._insert(table, key))
            self._summarize(connection)

    def _literal(self, kind):
        rng = self._rng
        if rng.random() < 0.15:
            return f"NULL::{kind}"
        if kind.endswith("[]"):
            return f"ARRAY[{', '.join(self._literal(kind[:-2]) for _ in range(rng.randrange(4)))}]::{kind}"
        value = rng.choice((VALUES[kind][0], rng.choice(VALUES[kind])))
        return "'{}'::{}".format(str(value(rng) if callable(value) else value).replace("'", "''"), kind)

    def _value(self, table, column):
        if column in TOASTED and self._rng.random() < 0.7:
            return f"'{self._rng.randbytes(1200).hex()}'"
        return self._literal(TABLES[table][column])

    def _insert(self, table, key):
        row = (
            f"({key}, '{self._rng.choice('ab')}', {', '.join(self._value(table, x) for x in TABLES[table])})"
        )
        # The table without a key gets identical rows.
        rows = ", ".join([row] * self._rng.randint(1, 2))
        return f"INSERT INTO {table} VALUES {rows} ON CONFLICT DO NOTHING"

    def _statement(self):
        rng = self._rng
        table, (key, other) = rng.choice([*TABLES]), rng.sample(range(N_KEYS), 2)
        assigned = ", ".join(f"{x} = {self._value(table, x)}" for x in rng.sample([*TABLES[table]], 2))
        one = f"id = {key} AND ctid = (SELECT min(ctid) FROM {table} WHERE id = {key})"
        move, delete = f"UPDATE {table} SET id = {{}} WHERE id = {{}};".format, f"DELETE FROM {table} WHERE"
        some = f"id % 100 = {rng.randrange(100)}"
        weights = {
            self._insert(table, key): 30,
            f"UPDATE {table} SET {assigned} WHERE {one}": 20,
            f"UPDATE {table} SET {assigned} WHERE id > {key}": 5,
            f"UPDATE {table} SET id = id": 2,
            f"{delete} id = {other}; {move(other, key)}": 10,
            move(-1, key) + move(key, other) + move(other, -1): 10,
            f"{delete} {one}": 10,
            f"SAVEPOINT s; {delete} true; ROLLBACK TO s": 3,
            f"TRUNCATE {', '.join(rng.sample(UNPARTITIONED, rng.randint(1, 2)))}": 1,
            f"INSERT INTO bulk (n) SELECT generate_series(1, {rng.randrange(3000)})": 1,
            f"UPDATE bulk SET n = n + 1 WHERE {some}": 2,
            f"DELETE FROM bulk WHERE {some}": 2,
        }
        return rng.choices([*weights], [*weights.values()])[0]

    def _digest(self, connection):
        queries = (f"SELECT id, tag, {', '.join(columns)} FROM {table}" for table, columns in TABLES.items())
        tables = [sorted(map(repr, raw_rows(connection, each).items())) for each in queries]
        return hashlib.sha256(repr(tables).encode()).hexdigest()

    def _summarize(self, connection):
        update = f"UPDATE summary SET version = version + 1, total = {TOTAL}, digest = %s"
        connection.execute(update, [self._digest(connection)])

    def write(self, stop):
        with self._source.connect() as connection:
            while not stop.wait(0.1):
                with connection.transaction():
                    (version,) = connection.execute(self.VERSION).fetchone()
                    if version in self._scheduled:
                        connection.execute(self._scheduled[version])
                    connection.execute(";".join(self._statement() for _ in range(self._rng.randint(1, 12))))
                    self._summarize(connection)

    def observe(self, connection):
        # A single statement and a transaction obtain their snapshots differently.
        totals = connection.execute(f"SELECT total, {TOTAL} FROM summary").fetchall()
        connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY")
        summary = dict(connection.execute("SELECT digest, version FROM summary").fetchall())
        digest = self._digest(connection)
        connection.execute("COMMIT")
        return max(summary.values(), default=0), [x == y for x, y in totals] == [True] and [*summary] == [
            digest
        ]
