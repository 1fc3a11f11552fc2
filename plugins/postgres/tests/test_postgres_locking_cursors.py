"""Cursors and portals lock their rows as they are fetched, compared with PostgreSQL."""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from postgres_socket import logged_in, query, wait_until
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_locked_rows import connect, outcome
from test_postgres_savepoint_cursors import SYNC, bind, execute

from crescando.client.transactions import write_paths
from crescando.query.for_update import cursor
from tests.scale import scaled

TABLES = """
DROP TABLE IF EXISTS job, step;
CREATE TABLE job (id int {key}, name text, done bool);
CREATE TABLE step (job int, n int)
"""
RESET = """
DELETE FROM job; DELETE FROM step;
INSERT INTO job SELECT i, 'job ' || i, false FROM generate_series(1, 12) i;
INSERT INTO step SELECT i / 2, i FROM generate_series(2, 9) i
"""
JOBS = "SELECT id, name FROM job WHERE NOT done ORDER BY id"
OPEN, SKIPPING = (
    f"DECLARE c CURSOR FOR {JOBS} FOR UPDATE",
    f"DECLARE c CURSOR FOR {JOBS} FOR UPDATE SKIP LOCKED",
)
STEPS = "DECLARE c CURSOR FOR SELECT id, name, n FROM job JOIN step ON job = id ORDER BY n FOR UPDATE OF job"
FREE = f"other: {JOBS} FOR UPDATE SKIP LOCKED"
HOLD = "rival: SELECT id FROM job WHERE id IN (2, 3) ORDER BY id FOR UPDATE"

# "rival" has a transaction of its own, and "other" has none.
SCRIPTS = {
    "queue": [SKIPPING, f"rival: {SKIPPING}", FREE, *["FETCH 2 c", "rival: FETCH 3 c", FREE] * 3],
    "moves": [
        OPEN,
        "MOVE 2 c",
        FREE,
        "FETCH RELATIVE 2 c",
        FREE,
        "FETCH ABSOLUTE 6 c",
        FREE,
        "MOVE ALL c",
        FREE,
    ],
    "by key": ["DECLARE c CURSOR FOR SELECT name FROM job WHERE id = 2 FOR SHARE", FREE, "FETCH c", FREE],
    "limit": [f"DECLARE c CURSOR FOR {JOBS} LIMIT 4 OFFSET 1 FOR UPDATE", FREE, *["FETCH 3 c", FREE] * 3],
    "limit after changes": [
        f"DECLARE c CURSOR FOR {JOBS} LIMIT 3 FOR UPDATE SKIP LOCKED",
        HOLD,
        "other: UPDATE job SET done = true WHERE id IN (1, 4, 5, 6)",
        *["FETCH 2 c", FREE] * 2,
    ],
    "released": [HOLD, SKIPPING, "FETCH c", "rival: COMMIT", "FETCH 2 c", FREE],
    "nowait": [HOLD, f"{OPEN} NOWAIT", "FETCH c", "SAVEPOINT s", "FETCH c", "ROLLBACK TO s", FREE, "FETCH c"],
    "savepoint": [OPEN, "FETCH c", "SAVEPOINT s", "FETCH 2 c", FREE, "ROLLBACK TO s", FREE, "FETCH c", FREE],
    "closed": [OPEN, "FETCH 2 c", "CLOSE c", FREE],
    "changed": [
        OPEN,
        "other: UPDATE job SET done = true WHERE id IN (1, 7)",
        "other: UPDATE job SET name = 'new' WHERE id IN (2, 8)",
        "other: DELETE FROM job WHERE id IN (4, 12)",
        *["FETCH 2 c", FREE] * 2,
        "FETCH ALL c",
    ],
    "inserted": [OPEN, "other: INSERT INTO job VALUES (0, '', false), (20, '', false)", "FETCH ALL c", FREE],
    "own writes": [
        OPEN,
        "FETCH c",
        "UPDATE job SET name = 'own' WHERE id IN (1, 3)",
        "DELETE FROM job WHERE id = 4",
        "INSERT INTO job VALUES (20, '', false)",
        "other: UPDATE job SET name = 'new' WHERE id = 5",
        "FETCH 3 c",
        "FETCH ALL c",
    ],
    "earlier writes": ["UPDATE job SET name = 'own' WHERE id = 2", OPEN, "FETCH 3 c", FREE],
    "join": [STEPS, "other: UPDATE job SET name = 'new' WHERE id IN (1, 3)", *["FETCH 3 c", FREE] * 3],
    "joined table": [STEPS, "other: DELETE FROM step", "FETCH 3 c", FREE],
    "snapshot": [
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
        OPEN,
        "other: UPDATE job SET name = 'new' WHERE id = 3",
        "FETCH 2 c",
        FREE,
        "FETCH c",
    ],
}


class Database:
    def __init__(self, stack, conninfo, key):
        self.sessions = {x: stack.enter_context(connect(conninfo)) for x in ("", "rival", "other")}
        self.sessions["other"].execute(TABLES.format(key=key))

    def play(self, script):
        self.sessions["other"].execute(RESET)
        self.sessions[""].execute("BEGIN")
        self.sessions["rival"].execute("BEGIN")
        try:
            steps = (each.rpartition(": ") for each in script)
            return [(text, outcome(self.sessions[name], text)) for name, _, text in steps]
        finally:
            for each in self.sessions.values():
                each.rollback()


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""], ids=["keyed", "keyless"])
def test_a_cursor_returns_and_locks_the_rows_that_postgresql_does(server, referee, stack, key):  # noqa: F811
    ours, theirs = (Database(stack, each, key) for each in (server.conninfo, referee.info.dsn))
    for name, script in SCRIPTS.items():
        assert ours.play(script) == theirs.play(script), name


def test_a_cursor_continues_beyond_its_candidates_and_large_writes(server, referee, stack, monkeypatch):  # noqa: F811
    monkeypatch.setattr(cursor, "SPARE_ROWS", 1)
    monkeypatch.setattr(write_paths, "LARGE_ROWS", 1)
    ours, theirs = (Database(stack, each, "PRIMARY KEY") for each in (server.conninfo, referee.info.dsn))
    large = [SKIPPING, "FETCH c", "rival: UPDATE job SET name = '' WHERE id BETWEEN 2 AND 4", "FETCH 2 c"]
    for script in SCRIPTS["limit after changes"], SCRIPTS["own writes"], [*large, "rival: COMMIT", "FETCH c"]:
        assert ours.play(script) == theirs.play(script)


def test_random_workers_get_the_jobs_that_they_get_from_postgresql(server, referee, stack):  # noqa: F811
    ours, theirs = (Database(stack, each, "PRIMARY KEY") for each in (server.conninfo, referee.info.dsn))
    for seed in range(scaled(4, 100)):
        rng, script = random.Random(seed), [SKIPPING, f"rival: {SKIPPING}"]
        for _ in range(10):
            change = rng.choice(
                ["UPDATE job SET done = true", "UPDATE job SET name = name || '+'", "DELETE FROM job"]
            )
            free = f"SELECT id FROM job WHERE id = {rng.randint(1, 12)} AND NOT done FOR UPDATE SKIP LOCKED"
            fetch = f"{rng.choice(['', 'rival: '])}FETCH {rng.randint(1, 2)} c"
            script.append(rng.choice([fetch, f"other: {change} WHERE id IN ({free})"]))
        assert ours.play([*script, FREE]) == theirs.play([*script, FREE]), seed


def test_a_fetch_waits_for_a_row_and_can_time_out(server, stack):
    database = Database(stack, server.conninfo, "PRIMARY KEY")
    own, rival, other = database.sessions.values()
    other.execute(RESET)
    rival.execute("BEGIN; UPDATE job SET name = 'new' WHERE id = 2")
    own.execute(f"BEGIN; {OPEN}; SAVEPOINT s; SET LOCAL statement_timeout = 200")
    assert outcome(own, "FETCH 2 c") == "57014"
    own.execute("ROLLBACK TO s")
    assert outcome(own, "FETCH c") == "55000"
    own.execute(f"ROLLBACK; BEGIN; {OPEN}")
    with ThreadPoolExecutor(1) as pool:
        fetched = pool.submit(outcome, own, "FETCH 2 c")
        wait_until(
            lambda: outcome(other, f"SELECT cardinality(pg_blocking_pids({own.info.backend_pid}))") == [(1,)]
        )
        rival.execute("COMMIT")
        assert fetched.result(60) == [(1, "job 1"), (2, "new")]


def test_a_portal_locks_the_rows_of_each_execute(server, stack):
    other = Database(stack, server.conninfo, "PRIMARY KEY").sessions["other"]
    other.execute(RESET)
    with logged_in(server) as client:
        client.send(query("BEGIN"))
        client.receive(b"Z")
        client.send(bind("p", f"{JOBS} FOR UPDATE"))
        for n_rows, n_sent, n_free in (2, 2, 10), (3, 3, 7), (0, 7, 0):
            client.send(execute("p", n_rows), SYNC)
            assert [kind for kind, _ in client.receive(b"Z")].count(b"D") == n_sent
            assert len(outcome(other, f"{JOBS} FOR UPDATE SKIP LOCKED")) == n_free


def test_a_cursor_fails_once_its_table_has_other_columns(server, stack):
    database = Database(stack, server.conninfo, "PRIMARY KEY")
    star = "DECLARE c CURSOR FOR SELECT * FROM job ORDER BY id FOR UPDATE"
    for change in "ADD extra int", "ALTER name TYPE int USING 0":
        assert database.play([star, "FETCH c", f"ALTER TABLE job {change}", "FETCH c"])[-1][1] == "55006"
