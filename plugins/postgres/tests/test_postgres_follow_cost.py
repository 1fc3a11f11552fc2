"""The source describes only what has changed, and decodes each transaction once."""

import random
import threading
import time
from contextlib import suppress

import psycopg
import pytest
from crescando_postgres.follow.connection import acknowledgments, stream
from crescando_postgres.follow.connection.driver import Address, Link
from crescando_postgres.follow.definitions import polling
from crescando_postgres.follow.definitions.contents import read_contents
from crescando_postgres.follow.definitions.procedures import Procedures
from crescando_postgres.follow.definitions.relations import read_relations
from postgres_pair import PARTED, TABLES

from tests.scale import full_only, quick_cases

SCHEMA = f"""{TABLES} {PARTED}; CREATE SCHEMA etl; CREATE SCHEMA kinds;
    CREATE TYPE kinds.mood AS ENUM ('calm'); CREATE DOMAIN moods AS kinds.mood[]; CREATE DOMAIN code AS int;
    CREATE TYPE pair AS (a int, m kinds.mood); CREATE COLLATION kinds.plain FROM "C";
    CREATE TABLE etl.stage (a int PRIMARY KEY); CREATE TABLE etl.shape (a int);
    CREATE TABLE etl.result (a int);
    CREATE TABLE with_enum (m moods); CREATE TABLE with_array (c code[]); CREATE TABLE with_pair (p pair);
    CREATE TABLE with_row (s etl.shape); CREATE TABLE with_collation (s text COLLATE kinds.plain);
    CREATE TABLE child (id int NOT NULL REFERENCES u); CREATE UNIQUE INDEX child_id ON child (id);
    CREATE TABLE branch PARTITION OF sales FOR VALUES FROM (20) TO (40) PARTITION BY RANGE (id);
    CREATE VIEW seen AS SELECT v FROM t; CREATE MATERIALIZED VIEW kept AS TABLE seen;
    CREATE MATERIALIZED VIEW sold AS TABLE sales;
    CREATE FUNCTION results() RETURNS SETOF etl.result LANGUAGE sql AS 'TABLE etl.result';
    CREATE FUNCTION total() RETURNS bigint RETURN (SELECT sum(v) FROM u)"""

MIGRATIONS = [
    "ALTER TYPE kinds.mood ADD VALUE 'glad'",
    "ALTER TYPE kinds.mood RENAME VALUE 'calm' TO 'quiet'",
    "ALTER TYPE pair ADD ATTRIBUTE b int",
    "ALTER DOMAIN code RENAME TO number",
    "ALTER COLLATION kinds.plain RENAME TO bytes",
    "ALTER SCHEMA kinds RENAME TO sorts",
    "ALTER TABLE etl.shape ADD b int",
    "ALTER TABLE etl.shape RENAME TO form",
    "ALTER TABLE etl.result ALTER a TYPE bigint",
    "ALTER TABLE u RENAME id TO key",
    "ALTER TABLE u RENAME v TO w",
    "ALTER TABLE child REPLICA IDENTITY USING INDEX child_id",
    "ALTER INDEX child_id RENAME TO child_key",
    "COMMENT ON COLUMN t.v IS 'value'",
    "CREATE TABLE etl.heir () INHERITS (t)",
    "DROP TABLE etl.heir",
    "CREATE TABLE etl.leaf PARTITION OF branch FOR VALUES FROM (20) TO (30)",
    "CREATE TABLE rest PARTITION OF sales DEFAULT",
    "TRUNCATE low",
    "ALTER TABLE high SET UNLOGGED",
    "ALTER TABLE high SET LOGGED",
    "ALTER TABLE sales DETACH PARTITION branch",
    "DROP TABLE low",
    "REFRESH MATERIALIZED VIEW kept",
    "CREATE OR REPLACE VIEW seen AS SELECT a AS v FROM etl.stage WHERE total() > 0",
    "ALTER TABLE etl.stage SET SCHEMA public",
    "ALTER TABLE with_pair SET UNLOGGED",
    "ALTER TABLE with_pair SET LOGGED",
    "ALTER FUNCTION total RENAME TO amount",
    "ALTER SCHEMA etl RENAME TO work",
]
PUBLISHING = [
    "ALTER PUBLICATION p ADD TABLE work.result",
    "ALTER PUBLICATION p ADD TABLES IN SCHEMA work",
    "ALTER PUBLICATION p SET (publish_via_partition_root)",
    "ALTER PUBLICATION p SET TABLE t (id), sales",
]


def linked(source):
    return Link(Address(source.url, None), threading.Event())


@quick_cases(every=4)
@pytest.mark.parametrize("seed", range(4))
def test_partial_descriptions_add_up_to_a_whole_one(source, seed):
    options = f"publish_via_partition_root = {seed % 2}"
    source.execute(f"{SCHEMA}; CREATE PUBLICATION p FOR TABLES IN SCHEMA public WITH ({options})")
    statements, refusals = MIGRATIONS + PUBLISHING, ()
    if seed > 1:
        random.Random(seed).shuffle(statements)
        refusals = (psycopg.Error,)
    with linked(source) as link, linked(source) as other:
        poller = polling.Poller(link, "p")
        for statement in ["SELECT", *statements]:
            with suppress(*refusals):
                source.execute(statement)
            whole = read_contents(other, "p")
            assert (poller.tables(), poller.omissions) == (whole.tables, whole.omissions), statement
            assert poller.relations == read_relations(other), statement
            assert Procedures(link).read() == Procedures(other).read(), statement
            assert not poller.has_altered_tables(), statement
            for table in (each for each in whole.tables.values() if each.links or each.is_materialized):
                assert polling.describe_again(link, "p", [table])[table.oid] == table, statement


def test_a_change_makes_the_source_describe_only_its_table(source, monkeypatch):
    source.execute(f"{SCHEMA}; CREATE PUBLICATION p FOR TABLES IN SCHEMA public")
    read, described = polling.read_definitions, []

    def recorded(*arguments):
        found = read(*arguments)
        described.extend(each.name for each in found)
        return found

    monkeypatch.setattr(polling, "read_definitions", recorded)
    with linked(source) as link, source.connect() as session:
        poller = polling.Poller(link, "p")
        poller.tables()
        Procedures(link).read()
        for statement, expected in {
            "TRUNCATE etl.stage": [],
            "CREATE TABLE etl.new (id serial PRIMARY KEY)": [],
            "DROP TABLE etl.new": [],
            "CREATE TEMPORARY TABLE scratch (id serial PRIMARY KEY)": [],
            "CREATE SCHEMA other": [],
            "CREATE PUBLICATION other FOR TABLE t": [],
            "ANALYZE t, etl.stage": [],
            "ALTER TABLE child ADD w int": ["child"],
            "TRUNCATE low": ["sales", "low", "branch"],
        }.items():
            described.clear()
            session.execute(statement)
            poller.tables()
            assert described == expected, statement
            assert link.definitions, f"the functions would be read again after {statement}"


def sender(source):
    return source.execute("SELECT active_pid FROM pg_replication_slots WHERE database = current_database()")


def test_one_connection_streams_while_a_transaction_is_open(pair, monkeypatch):
    monkeypatch.setattr(acknowledgments, "ADVANCE_S", 1000)
    monkeypatch.setattr(acknowledgments, "IDLE_S", 0.1)
    pair.start(f"{TABLES} {PARTED}; CREATE TABLE log (n int)")
    pair.check("sales")
    with pair.source.connect() as job, job.transaction():
        job.execute("INSERT INTO log VALUES (0)")
        pair.change("INSERT INTO log VALUES (1); UPDATE t SET v = 0", "log")
        before = sender(pair.source)
        for migration in (
            "CREATE TABLE top PARTITION OF sales FOR VALUES FROM (20) TO (30); INSERT INTO top VALUES (21)",
            "ALTER TABLE t RENAME v TO w; UPDATE t SET w = 1",
            "ALTER TABLE t DROP w; INSERT INTO t VALUES (3)",
            "DROP TABLE low",
            "DROP TABLE u",
        ):
            pair.change(f"INSERT INTO log VALUES (2); {migration}", "log", "sales", "t")
            time.sleep(0.3)
            assert sender(pair.source) == before, migration
    pair.check("log")


@full_only
def test_the_source_repeats_what_the_follower_has_not_retained(pair, monkeypatch):
    monkeypatch.setattr(stream, "RETAINED_BYTES", 1000)
    pair.start(f"{TABLES} CREATE TABLE log (n int)")
    pair.check("log")
    filling = "INSERT INTO log SELECT generate_series(1, 5000)"
    assert pair.change(f"{filling}; ALTER TABLE t DROP v; INSERT INTO t VALUES (3)", "log", "t") == 0
