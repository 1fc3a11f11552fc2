"""Reports that compute in steps, through tables that their own transaction has created."""

import random

import psycopg
import pytest
from test_postgres_dialect import ours, referee  # noqa: F401

from crescando.backend.config import ConfigRequests
from crescando.query.writes import insert
from crescando.transactions.sender import Sender
from tests.engine.scan.programs.harness import spy
from tests.scale import scaled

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
    "SELECT count(*), sum(a.n * b.n) FROM {a} a JOIN {b} b USING (id)",
    "SELECT id, rank() OVER (ORDER BY n) FROM {a} WHERE id IN (SELECT id FROM {b}) ORDER BY id",
    "SELECT id FROM {a} WHERE n = {n} ORDER BY id FOR UPDATE",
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
    monkeypatch.setattr(insert, "BUFFERED_ROWS_MAX", 10)
    draw, level = random.Random(seed), ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")[seed % 3]
    steps = draw.choices(STEPS, k=10)
    steps.insert(draw.randrange(5), "SAVEPOINT s")
    steps.insert(draw.randrange(6, 11), draw.choice(["ROLLBACK TO s", "RELEASE s"]))
    scripts = [
        "CREATE TEMP SEQUENCE ids START 100",
        f"BEGIN ISOLATION LEVEL {level}",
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
            each.execute("DROP TABLE IF EXISTS x, y; DROP SEQUENCE ids")


def test_a_step_fetches_the_catalog_only_after_its_change_and_sends_no_read(fresh_server):
    steps = [
        f"CREATE TEMP TABLE t{n + 1} AS SELECT a + 1 AS a FROM t{n}; CREATE INDEX ON t{n + 1} (a); ANALYZE"
        for n in range(8)
    ]
    with psycopg.connect(fresh_server.conninfo) as db:
        db.execute("CREATE TEMP TABLE t0 AS SELECT 1 AS a")
        with spy(ConfigRequests, "_fetch_config") as fetch, spy(Sender, "send") as send:
            db.execute("; ".join(steps))
        assert fetch.call_count < 3 * len(steps)
        assert not any(requests for (_, requests, *_), _ in send.call_args_list)
        db.commit()
        assert db.execute("SELECT a FROM t8").fetchall() == [(9,)]
