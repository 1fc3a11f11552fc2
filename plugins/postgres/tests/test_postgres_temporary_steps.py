"""Reports that compute in steps, through tables that their own transaction has created."""

import random

import psycopg
import pytest
from crescando_postgres import ServerThread
from test_postgres_dialect import ours, referee  # noqa: F401

import crescando
from crescando.client.transactions import write_paths
from crescando.client.transactions.sender import Sender
from crescando.composition.backend.driver import ClientDriver
from tests.engine.scan.programs.harness import spy
from tests.scale import quick_cases, scaled

STEPS = [
    "INSERT INTO {a} VALUES (nextval('ids'), {n})",
    "INSERT INTO {a} SELECT nextval('ids'), {n} FROM generate_series(1, {n} * 4)",
    "UPDATE {a} SET n = n + 1 WHERE id % 3 = {n} % 3",
    "DELETE FROM {a} WHERE n = {n}",
    "UPDATE {a} SET n = o.n + 1 FROM {b} o WHERE o.id = {a}.id",
    "DROP TABLE {a}; CREATE TEMP TABLE {a} AS SELECT id, n + 1 AS n FROM {b} WHERE n <> {n}",
    "CREATE TEMP TABLE IF NOT EXISTS {a} AS SELECT 1",
    "CREATE INDEX ON {a} (n); ANALYZE {a}",
    "CREATE UNIQUE INDEX ON {a} (id)",
    "ALTER TABLE {a} ADD extra int; ALTER TABLE {a} DROP extra",
    "ALTER TABLE {a} ALTER n TYPE bigint",
    "ALTER TABLE {a} RENAME TO spare; ALTER TABLE {b} RENAME TO {a}; ALTER TABLE spare RENAME TO {b}",
    "TRUNCATE {a}",
    "DROP TABLE {a}; CREATE TEMP TABLE {a} (id int PRIMARY KEY, n int); INSERT INTO {a} TABLE {b}",
    "DROP TABLE {a}; CREATE TEMP TABLE {a} (id int UNIQUE, n int); SELECT count(*) FROM x JOIN y USING (id)",
    "SELECT tablename::text, count(*) FROM pg_indexes WHERE tablename = '{a}' GROUP BY 1",
    "SELECT count(*), sum(a.n * b.n) FROM {a} a JOIN {b} b USING (id)",
    "SELECT id, rank() OVER (ORDER BY n) FROM {a} WHERE id IN (SELECT id FROM {b}) ORDER BY id",
    "SELECT id FROM {a} WHERE n = {n} ORDER BY id FOR UPDATE",
]

PRELUDE = "CREATE TEMP TABLE p (id int PRIMARY KEY); CREATE TEMP TABLE q AS SELECT 1 AS id"
"""The storage of the tables that follow these is deferred."""

FIRST_USES = [
    *(each.format(a="x", b="y", n=3) for each in STEPS),
    "SELECT * FROM x WHERE id = 2",
    "SELECT count(*), max(n) FROM x",
    "SELECT count(*) FROM q LEFT JOIN x USING (id)",
    "SELECT id, (SELECT sum(n) FROM x WHERE x.id >= q.id) FROM q",
    "WITH RECURSIVE r AS (SELECT id FROM x UNION SELECT id + 1 FROM r WHERE id < 5) SELECT sum(id) FROM r",
    "SELECT (pg_relation_size('x') IS NULL) = (pg_relation_size('p') IS NULL)",
    "SELECT reltuples < 9 FROM pg_class WHERE oid = 'x'::regclass",
    "INSERT INTO x VALUES (1, 1), (2, 2) ON CONFLICT DO NOTHING",
    "INSERT INTO x VALUES (1, 1)",
    "ALTER TABLE x ADD k serial",
    "ALTER TABLE x ADD CHECK (n < 2)",
    "ALTER TABLE x ADD FOREIGN KEY (id) REFERENCES p",
    "CREATE TEMP TABLE z (id int REFERENCES x (id)); INSERT INTO z VALUES (1); DROP TABLE x",
    "CREATE TEMP VIEW v AS TABLE x; SELECT count(*) FROM v; DROP TABLE x",
    "CREATE TEMP TABLE x (id int)",
    "CREATE INDEX i ON x (n); CREATE INDEX IF NOT EXISTS i ON x (n); DROP INDEX i; DROP INDEX i",
    "CREATE INDEX i ON x (n); CREATE INDEX i ON x (id)",
    "SAVEPOINT s; CREATE INDEX i ON x (n); ROLLBACK TO s; CREATE INDEX i ON x (id)",
    "SAVEPOINT s; DROP TABLE x; ROLLBACK TO s",
    "SET TRANSACTION READ ONLY; CREATE INDEX ON x (n)",
    "LOCK x",
    "DISCARD TEMP",
    "EXPLAIN SELECT * FROM x WHERE n = 1",
    "EXPLAIN ANALYZE SELECT count(*) FROM x JOIN y USING (id)",
]

CONTENTS = "SELECT * FROM x ORDER BY id; SELECT * FROM y ORDER BY id"


def results(connection, script):
    cursor = connection.execute(script, prepare=False)
    found = []
    while not found or cursor.nextset():
        found.append((cursor.statusmessage, cursor.description and cursor.fetchall()))
    return found


@pytest.mark.parametrize("seed", range(scaled(6, 45)))
def test_steps_have_the_tags_and_rows_of_postgres(ours, referee, monkeypatch, seed):  # noqa: F811
    monkeypatch.setattr(write_paths, "OWN_ROWS", 10)
    draw, level = random.Random(seed), ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")[seed % 3]
    steps = draw.choices(STEPS, k=10)
    steps.insert(draw.randrange(5), "SAVEPOINT s")
    steps.insert(draw.randrange(6, 11), draw.choice(["ROLLBACK TO s", "RELEASE s"]))
    scripts = [
        "CREATE TEMP SEQUENCE ids START 100",
        f"BEGIN ISOLATION LEVEL {level}",
        PRELUDE,
        "CREATE TEMP TABLE x AS SELECT id, id % 4 AS n FROM generate_series(1, 7) id",
        "CREATE TEMP TABLE y AS SELECT * FROM x WHERE id > 2",
    ]
    for step in steps:
        a, b = draw.sample("xy", 2)
        scripts += step.format(a=a, b=b, n=draw.randrange(5)), CONTENTS
    try:
        for script in *scripts, "COMMIT", CONTENTS:
            assert results(ours, script) == results(referee, script), (script, scripts)
    finally:
        for each in ours, referee:
            each.execute("ROLLBACK")
            each.execute("DROP TABLE IF EXISTS p, q, x, y; DROP SEQUENCE ids")


def outcome(connection, script):
    try:
        return [each for each in results(connection, script) if each[0] != "EXPLAIN"]
    except psycopg.Error as error:
        return error.sqlstate


@quick_cases("0-PRIMARY KEY-READ COMMITTED")
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
@pytest.mark.parametrize("key", ["PRIMARY KEY", "NULL"])
@pytest.mark.parametrize("n_rows", [0, 3])
def test_any_statement_can_be_the_first_on_a_deferred_table(ours, referee, monkeypatch, n_rows, key, level):  # noqa: F811
    monkeypatch.setattr(write_paths, "OWN_ROWS", 10)
    setup = f"""
        CREATE TEMP SEQUENCE ids START 100; {PRELUDE};
        CREATE TEMP TABLE x (id int {key}, n int); CREATE TEMP TABLE y (id int, n int)"""
    if n_rows:
        setup += f"; INSERT INTO x SELECT g, g FROM generate_series(1, {n_rows}) g; INSERT INTO y TABLE x"
    for use in FIRST_USES:
        scripts = f"BEGIN ISOLATION LEVEL {level}", setup, use, "COMMIT", CONTENTS, "DISCARD TEMP"
        found, expected = ([outcome(each, script) for script in scripts] for each in (ours, referee))
        assert found == expected, use


@pytest.mark.parametrize(
    "creation",
    ["CREATE TEMP TABLE {0} AS", "CREATE TEMP TABLE {0} (a int PRIMARY KEY); INSERT INTO {0}"],
)
def test_most_steps_send_nothing_to_the_store(fresh_server, creation):
    steps = [
        f"{creation.format(f't{n + 1}')} SELECT a + 1 AS a FROM t{n}; CREATE INDEX ON t{n + 1} (a); ANALYZE"
        for n in range(20)
    ]
    oid = "SELECT 't20'::regclass::oid"
    with psycopg.connect(fresh_server.conninfo) as db:
        db.execute("CREATE TEMP TABLE t0 AS SELECT 1 AS a")
        with spy(ClientDriver, "configure") as configure, spy(Sender, "send") as send:
            db.execute("; ".join(steps))
        assert configure.call_count == 2  # Each reserves the ids of 16 more tables.
        assert not any(requests for (_, requests, *_), _ in send.call_args_list)
        first, last = (db.execute(f"EXPLAIN TABLE {each}").rowcount for each in ("t1", "t20"))
        assert last == first
        before = db.execute(oid).fetchall()
        db.commit()
        assert db.execute(oid).fetchall() == before
        assert db.execute("SELECT a FROM t20").fetchall() == [(21,)]


def test_a_directory_reopens_after_tables_were_created_out_of_order(tmp_path):
    with crescando.open(tmp_path) as store, ServerThread(store) as server:
        with psycopg.connect(server.conninfo) as db:
            for n, end in enumerate((db.rollback, db.commit)):
                db.execute(f"{PRELUDE}; CREATE TEMP TABLE x AS SELECT 7 AS n")
                store.sql(f"CREATE TABLE other{n} AS SELECT {n} AS n")
                db.execute("CREATE TABLE kept AS TABLE x")
                end()
            assert db.execute("TABLE x").fetchall() == [(7,)]
        backend = store._dispatcher.backend
        assert not backend.drafts.deferred
        assert not backend.catalog.stored.drafts
    with crescando.open(tmp_path) as store:
        assert sorted(store.tables()) == ["kept", "other0", "other1"]
        assert store.sql("SELECT * FROM kept, other0, other1").rows() == [(7, 0, 1)]
