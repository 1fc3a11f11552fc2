"""Timeouts and deadlocks for every kind of wait, and the effect of DDL on writers and snapshots."""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import product

import pytest
from test_postgres_locks import connect, outcome

from crescando.client.locks.table import LockTable
from crescando.query.runner.queue import READERS
from tests.scale import full_only, quick_cases, quick_cover, scaled

TABLES = """
CREATE TABLE items{0} (id int PRIMARY KEY, n int); INSERT INTO items{0} VALUES (1, 10), (2, 20);
CREATE SEQUENCE numbers{0};
CREATE TABLE labels{0} (id int UNIQUE, name text DEFAULT 'x' || nextval('numbers{0}'))
"""
UPDATE = "UPDATE items{} SET n = n + 1 WHERE id = 1"
RESTART = "BEGIN; ALTER SEQUENCE numbers{} RESTART"
CONFLICTS = {
    "row": (f"BEGIN; {UPDATE}", UPDATE),
    "table": ("BEGIN; LOCK items{} IN SHARE MODE", UPDATE),
    "advisory": ("SELECT pg_advisory_lock({})", "SELECT pg_advisory_lock({})"),
    "sequence": (RESTART, "SELECT nextval('numbers{}')"),
}
"""A statement that takes a lock, and one that then waits."""
VARIANTS = {
    "join": (f"BEGIN; {UPDATE}", "UPDATE items{} SET n = d FROM (VALUES (1, 2)) v (k, d) WHERE id = k"),
    "truncated": ("BEGIN; TRUNCATE items{}", "INSERT INTO items{} VALUES (3, 0)"),
    "truncate": (f"BEGIN; {UPDATE}", "TRUNCATE items{}"),
    "no row": ("BEGIN; DELETE FROM items{} WHERE id = 9", "ALTER TABLE items{} ADD x int"),
    "drop": (f"BEGIN; {UPDATE}", "DROP TABLE items{}"),
    "index": (f"BEGIN; {UPDATE}", "CREATE INDEX ON items{} (n)"),
    "reference": (f"BEGIN; {UPDATE}", "CREATE TABLE lines (item int REFERENCES items{})"),
    "setval": (RESTART, "SELECT setval('numbers{}', 5)"),
    "condition": (RESTART, "SELECT id FROM items{0} WHERE nextval('numbers{0}') > 0"),
    "default": (RESTART, "INSERT INTO labels{} (id) VALUES (1)"),
    "upsert": (RESTART, "INSERT INTO labels{} (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET name = 'y'"),
    "alter sequence": (RESTART, "ALTER SEQUENCE numbers{} INCREMENT 2"),
    "copy": ("BEGIN; TRUNCATE items{}", "COPY items{} FROM STDIN -- 3"),
    "copied key": ("BEGIN; INSERT INTO items{} VALUES (3, 0)", "COPY items{} FROM STDIN -- 3"),
    "large copy": ("BEGIN; TRUNCATE items{}", "COPY items{} FROM STDIN -- 3000"),
    "loaded key": ("BEGIN; INSERT INTO items{} VALUES (9, 0)", "COPY items{} FROM STDIN -- 3000"),
    "large insert": (
        "BEGIN; LOCK items{} IN SHARE MODE",
        "INSERT INTO items{} SELECT generate_series(3, 70000)",
    ),
}


def run(connection, statement):
    """Like `outcome`. A comment gives the number of rows of a COPY."""
    if not statement.startswith("COPY"):
        return outcome(connection, statement)
    try:
        with connection.cursor().copy(statement) as copy:
            copy.write("".join(f"{3 + n}\t0\n" for n in range(int(statement.split()[-1]))))
    except connection.Error as error:
        return error.sqlstate
    return "COPY"


class Clients:
    def __init__(self, stack, server):
        self._stack, self._server, self._locks = stack, server, LockTable.of(server.store._dispatcher)
        self._pool = stack.enter_context(ThreadPoolExecutor(READERS + 1))
        self.a, self.b = self.connect(), self.connect()

    def connect(self):
        connection = connect(self._server.conninfo)
        self._stack.callback(connection.close)
        self._stack.callback(connection.execute, "ROLLBACK; SELECT pg_advisory_unlock_all()")
        self._stack.callback(connection.cancel_safe)
        connection.execute("SET statement_timeout = '20s'")
        return connection

    def waiting(self, connection, statement):
        """Start a statement, and return its future once it waits for a lock."""
        n_waits, future = len(self._locks.all_waits()), self._pool.submit(run, connection, statement)
        while len(self._locks.all_waits()) == n_waits:
            assert not future.done(), future.result()
            time.sleep(0.002)
        return future


@pytest.fixture
def clients(server):
    with ExitStack() as stack:
        opened = Clients(stack, server)
        opened.a.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        for number in (1, 2):
            opened.a.execute(TABLES.format(number))
        yield opened


@quick_cover
@pytest.mark.parametrize(("first", "last"), list(product(CONFLICTS, repeat=2)))
def test_the_last_waiter_of_any_cycle_fails(clients, first, last):
    a, b = clients.a, clients.b
    a.execute(CONFLICTS[first][0].format(1))
    b.execute(CONFLICTS[last][0].format(2))
    other = clients.waiting(b, CONFLICTS[first][1].format(1))
    assert run(a, CONFLICTS[last][1].format(2)) == "40P01"
    a.execute("ROLLBACK; SELECT pg_advisory_unlock_all()")
    assert other.result() in ("UPDATE 1", [("",)], [(1,)])


@quick_cases(every=2)
@pytest.mark.parametrize("block", ["SELECT 1", pytest.param("BEGIN", marks=full_only)])
@pytest.mark.parametrize("kind", [*CONFLICTS, *VARIANTS])
def test_a_wait_ends_by_timeout_cancellation_or_deadlock(clients, kind, block):
    a, b = clients.a, clients.b
    hold, request = (each.format(1) for each in (CONFLICTS | VARIANTS)[kind])
    a.execute(hold)
    b.execute(f"{block}; SET lock_timeout = 10")
    assert run(b, request) == "55P03"
    b.execute(f"ROLLBACK; RESET lock_timeout; {block}")
    cancelled = clients.waiting(b, request)
    b.cancel_safe()
    assert cancelled.result(10) == "57014"
    b.execute(f"ROLLBACK; {block}; SELECT pg_advisory_lock(2)")
    clients.waiting(a, "SELECT pg_advisory_lock(2)")
    assert run(b, request) == "40P01"


READING_WRITES = {
    "DELETE FROM items1 WHERE id IN (SELECT id FROM items2)": "DELETE 1",
    "UPDATE items1 SET n = 0 WHERE id IN (SELECT id FROM items2)": "UPDATE 1",
    "UPDATE items1 SET n = 0 FROM (SELECT id FROM items2 FOR SHARE) s WHERE s.id = items1.id": "UPDATE 1",
    "INSERT INTO items1 VALUES ((SELECT count(*) + 100 FROM items2)) RETURNING id": [(101,)],
    "INSERT INTO items1 SELECT id + 2 FROM items2": "INSERT 0 1",
}
LARGE_INSERT = "INSERT INTO items1 SELECT id * 100000 + g FROM items2, generate_series(1, 70000) g"


@quick_cover
@pytest.mark.parametrize(("block", "mode"), list(product(["SELECT 1", "BEGIN"], ["SHARE", "EXCLUSIVE"])))
@pytest.mark.parametrize(
    ("write", "expected"),
    [*READING_WRITES.items(), pytest.param(LARGE_INSERT, "INSERT 0 70000", marks=full_only)],
)
def test_a_write_reads_after_its_wait_for_the_table(clients, write, expected, block, mode):
    clients.a.execute(f"BEGIN; LOCK items1 IN {mode} MODE")
    clients.b.execute(block)
    waiting = clients.waiting(clients.b, write)
    clients.a.execute("DELETE FROM items2 WHERE id = 1; COMMIT")
    assert waiting.result() == expected


GATED = "INSERT INTO items1 SELECT g FROM generate_series({}, {}) g WHERE (SELECT nextval('numbers2')) > 0"
"""An insert that pauses in its query while another session alters the sequence."""


@pytest.mark.parametrize("block", ["SELECT 1", "BEGIN"])
def test_a_write_keeps_its_table_locked_while_it_reads(clients, block):
    a, b, c = clients.a, clients.b, clients.connect()
    a.execute(RESTART.format(2))
    b.execute(block)
    write = clients.waiting(b, GATED.format(3, 4))
    lock = clients.waiting(c, "BEGIN; LOCK items1 IN SHARE MODE")
    a.execute("COMMIT")
    assert write.result() == "INSERT 0 2"
    b.execute("COMMIT")
    lock.result()
    assert run(c, "SELECT count(*) FROM items1") == [(4,)]


def test_a_write_that_keeps_its_table_locked_reports_a_deadlock(clients):
    a, b, c = clients.a, clients.b, clients.connect()
    a.execute(RESTART.format(2))
    c.execute("BEGIN; INSERT INTO items1 VALUES (3, 0)")
    write = clients.waiting(b, GATED.format(3, 4))
    lock = clients.waiting(c, "LOCK items1 IN SHARE MODE")
    a.execute("COMMIT")
    assert (write.result(10), lock.result(10)) == ("40P01", "LOCK TABLE")


def test_two_inserts_that_rewrite_a_table_do_not_deadlock(clients, monkeypatch):
    monkeypatch.setattr("crescando.client.transactions.write_paths.BUSY_ROWS", 0)
    clients.a.execute(RESTART.format(2))
    writes = [
        clients.waiting(clients.connect(), f"BEGIN; {GATED.format(first, first + 69_999)}; COMMIT")
        for first in (100_000, 200_000)
    ]
    clients.a.execute("COMMIT")
    assert "40P01" not in [each.result() for each in writes]
    assert run(clients.a, "SELECT count(*) FROM items1") == [(140_002,)]


@pytest.mark.parametrize(
    ("constraint", "hold"),
    [("UNIQUE", "INSERT INTO late VALUES (1, 1)"), ("REFERENCES items1", "SELECT 1 FROM items1 FOR UPDATE")],
)
def test_a_commit_that_waits_for_a_deferred_key_can_be_cancelled(clients, constraint, hold):
    a, b = clients.a, clients.b
    a.execute(f"CREATE TABLE late (id int PRIMARY KEY, k int {constraint} DEFERRABLE INITIALLY DEFERRED)")
    b.execute(f"BEGIN; {hold}")
    a.execute("BEGIN; INSERT INTO late VALUES (2, 1)")
    commit = clients.waiting(a, "COMMIT")
    a.cancel_safe()
    assert commit.result(5) == "57014"
    assert run(b, "COMMIT") == "COMMIT"
    assert run(a, "INSERT INTO late VALUES (2, 2)") == "INSERT 0 1"


def test_a_request_for_a_table_waits_for_all_its_writers_at_once(clients):
    a, b, c = clients.a, clients.b, clients.connect()
    a.execute("BEGIN; DELETE FROM items1 WHERE id = 1")
    b.execute("BEGIN; DELETE FROM items1 WHERE id = 2")
    c.execute("BEGIN; DELETE FROM items2")
    clients.waiting(c, "LOCK items1")
    assert run(b, "DELETE FROM items2") == "40P01"


def test_a_writer_passes_a_queued_request_that_waits_for_it(clients):
    a, b, c = clients.a, clients.b, clients.connect()
    a.execute("BEGIN; DELETE FROM items1 WHERE id = 1")
    b.execute("BEGIN; DELETE FROM items2")
    clients.waiting(c, "BEGIN; LOCK items1")
    queued = clients.waiting(b, "DELETE FROM items1 WHERE id = 2; COMMIT")
    assert (run(a, "DELETE FROM items2"), queued.result()) == ("DELETE 0", "DELETE 1")


@quick_cases("BEGIN")
@pytest.mark.parametrize("block", ["SELECT 1", "BEGIN"])
def test_a_large_insert_waits_only_for_its_own_keys(clients, block):
    a, b, c = clients.a, clients.b, clients.connect()
    a.execute("BEGIN; UPDATE items1 SET n = 0 WHERE id = 1; INSERT INTO items1 VALUES (-1, 0)")
    c.execute("BEGIN; INSERT INTO items1 VALUES (69000, 0)")
    b.execute(block)
    load = clients.waiting(b, "INSERT INTO items1 SELECT generate_series(3, 70000)")
    c.execute("ROLLBACK")
    assert load.result() == "INSERT 0 69998"
    assert (run(a, "COMMIT"), run(b, "COMMIT")) == ("COMMIT", "COMMIT")
    assert run(c, "SELECT count(*) FROM items1") == [(70_001,)]


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_a_large_copy_aborts_no_other_writer(clients, level):
    a, b = clients.a, clients.b
    a.execute("CREATE TABLE lines (id serial PRIMARY KEY, code int UNIQUE, n int)")
    a.execute(f"BEGIN ISOLATION LEVEL {level}; INSERT INTO lines (code) VALUES (1)")
    assert run(b, "COPY lines (code, n) FROM STDIN -- 3000") == "COPY"
    assert run(a, "INSERT INTO lines (code) VALUES (2); COMMIT") == "INSERT 0 1"
    assert run(b, "SELECT count(*) FROM lines") == [(3002,)]


def test_a_large_copy_waits_for_unique_and_referenced_values(clients):
    a, b = clients.a, clients.b
    a.execute("CREATE TABLE lines (id int, item int REFERENCES items1); CREATE UNIQUE INDEX ON lines ((-id))")
    a.execute("INSERT INTO items1 VALUES (0, 0)")
    for change, error in [("INSERT INTO lines VALUES (99)", "23505"), ("DELETE FROM items1", "23503")]:
        a.execute("DELETE FROM lines")
        a.execute(f"BEGIN; {change}")
        load = clients.waiting(b, "COPY lines FROM STDIN -- 3000")
        assert (run(a, "COMMIT"), load.result()) == ("COMMIT", error)


@quick_cases(every=2)
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
@pytest.mark.parametrize("lock", ["SHARE", "UPDATE"])
def test_an_insert_does_not_wait_for_a_row_that_is_only_locked(clients, level, lock):
    a, b = clients.a, clients.b
    a.execute("ALTER TABLE items1 ADD UNIQUE (n); INSERT INTO items1 VALUES (3, 30)")
    a.execute(f"BEGIN ISOLATION LEVEL {level}; SELECT * FROM items1 WHERE id < 4 FOR {lock}")
    b.execute("SET lock_timeout = 2000")
    assert run(b, "INSERT INTO items1 VALUES (1, 0), (4, 0) ON CONFLICT DO NOTHING") == "INSERT 0 1"
    assert run(b, "INSERT INTO items1 VALUES (1, 5)") == "23505"
    assert run(b, "COPY items1 FROM STDIN -- 3000") == "23505"
    a.execute("DELETE FROM items1 WHERE id = 1")
    insert = clients.waiting(b, "INSERT INTO items1 VALUES (1, 5) ON CONFLICT DO NOTHING")
    assert (run(a, "COMMIT"), insert.result()) == ("COMMIT", "INSERT 0 1")


def test_a_deferred_duplicate_is_corrected_without_a_wait(clients):
    a, b = clients.a, clients.b
    a.execute("ALTER TABLE items1 ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED")
    a.execute("BEGIN; UPDATE items1 SET n = 0 WHERE id = 1")
    b.execute("SET lock_timeout = 2000; BEGIN; UPDATE items1 SET n = 0 WHERE id = 2")
    assert run(b, "UPDATE items1 SET n = 4 WHERE id = 2") == "UPDATE 1"
    assert (run(b, "COMMIT"), run(a, "COMMIT")) == ("COMMIT", "COMMIT")


def test_a_shared_advisory_lock_queues_behind_an_exclusive_request(clients):
    a, b, c = clients.a, clients.b, clients.connect()
    a.execute("SELECT pg_advisory_lock_shared(1)")
    exclusive = clients.waiting(b, "SELECT pg_advisory_lock(1)")
    assert run(c, "SELECT pg_try_advisory_lock_shared(1)") == [(False,)]
    assert run(a, "SELECT pg_try_advisory_lock_shared(1)") == [(True,)]
    shared = clients.waiting(c, "SELECT pg_advisory_lock_shared(1)")
    b.cancel_safe()
    assert (exclusive.result(10), shared.result(10)) == ("57014", [("",)])


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE INDEX CONCURRENTLY ON items1 (n)",
        "CREATE UNIQUE INDEX CONCURRENTLY ON items1 (n)",
        "DROP INDEX CONCURRENTLY old",
    ],
)
def test_writers_pass_a_concurrent_change_of_an_index(clients, statement):
    a, b, c = clients.a, clients.b, clients.connect()
    a.execute("CREATE INDEX old ON items1 (id, n)")
    a.execute(f"BEGIN; {UPDATE.format(1)}")
    change = clients.waiting(b, statement)
    c.execute("SET lock_timeout = 2000; BEGIN; DELETE FROM items1 WHERE id = 2")
    a.execute("COMMIT")
    time.sleep(0.1)  # The request joins the queue, and must leave it again.
    assert run(a, UPDATE.format(1)) == "UPDATE 1"
    assert run(c, "COMMIT") == "COMMIT"
    assert change.result(10).endswith("INDEX")


def test_waits_for_a_sequence_leave_workers_for_other_queries(clients):
    clients.a.execute(RESTART.format(1))
    waits = [clients.waiting(clients.connect(), "SELECT nextval('numbers1')") for _ in range(READERS)]
    assert run(clients.b, "SELECT nextval('numbers2')") == [(1,)]
    clients.a.execute("COMMIT")
    assert sorted(each.result()[0][0] for each in waits) == list(range(1, READERS + 1))


@quick_cases(every=2)
@pytest.mark.parametrize(
    "ddl",
    [
        "GRANT SELECT ON items1 TO PUBLIC",
        "COMMENT ON COLUMN items1.n IS 'stock'",
        "CREATE VIEW shelf AS SELECT * FROM items1",
    ],
)
@pytest.mark.parametrize(
    ("level", "later"),
    [
        ("READ COMMITTED", "SELECT 1"),
        ("READ COMMITTED", "CREATE INDEX ON items1 (n)"),
        ("REPEATABLE READ", "SELECT 1"),
        ("REPEATABLE READ", "CREATE TEMP TABLE t (n int)"),
    ],
)
def test_a_writer_survives_ddl_that_keeps_the_rules_of_its_table(clients, level, ddl, later):
    a, b = clients.a, clients.b
    a.execute(f"BEGIN ISOLATION LEVEL {level}; {UPDATE.format(1)}")
    b.execute(ddl)
    a.execute(f"{later}; UPDATE items1 SET n = n * 2; INSERT INTO items1 VALUES (3, 0)")
    assert run(a, "SELECT sum(n) FROM items1") == [(62,)]
    a.execute("COMMIT")
    assert run(b, "SELECT n FROM items1 ORDER BY id") == [(22,), (40,), (0,)]


def test_a_writer_that_survives_a_grant_still_validates_its_rows(server, clients):
    clients.a.execute("BEGIN; SELECT * FROM items1 WHERE id = 1 FOR UPDATE")
    clients.b.execute("GRANT SELECT ON items1 TO PUBLIC")
    server.store.sql(UPDATE.format(1))  # It ignores locks.
    assert run(clients.a, "UPDATE items1 SET n = 0 WHERE id = 1; COMMIT") == "40001"


def test_a_statement_keeps_its_writes_if_the_table_changes_while_its_cascade_waits(clients):
    a, b = clients.a, clients.b
    a.execute("CREATE TABLE lines (item int REFERENCES items1 ON DELETE CASCADE)")
    a.execute(f"BEGIN; LOCK lines; {UPDATE.format(1)}")  # Its commit gives both tables new versions.
    deleted = clients.waiting(b, "BEGIN; DELETE FROM items1 WHERE n = 20; COMMIT")
    a.execute("COMMIT")
    assert (deleted.result(), run(a, "SELECT id FROM items1")) == ("BEGIN", [(1,)])


def test_ddl_does_not_abort_a_writer_that_has_returned_to_a_savepoint(clients):
    clients.a.execute(f"BEGIN; SAVEPOINT s; {UPDATE.format(1)}; ROLLBACK TO s")
    clients.b.execute("ALTER TABLE items1 ADD x int")
    clients.a.execute(f"{UPDATE.format(1)}; COMMIT")
    assert run(clients.b, "SELECT n, x FROM items1 WHERE id = 1") == [(11, None)]


DISTURBANCES = [
    "GRANT SELECT ON items1 TO PUBLIC",
    "REVOKE SELECT ON items1 FROM PUBLIC",
    "ALTER TABLE items1 ADD IF NOT EXISTS x int DEFAULT 1",
    "ALTER TABLE items1 DROP IF EXISTS x",
    "CREATE INDEX i ON items1 (n); DROP INDEX i",
    "BEGIN; LOCK items1 IN SHARE MODE; COMMIT",
    "BEGIN; TRUNCATE items1; ROLLBACK",
]


def test_concurrent_writers_never_fail_during_ddl(clients):
    def write(connection):
        n_committed = 0
        while not disturbing.done():
            connection.execute("BEGIN")
            [(n,)] = connection.execute("SELECT n FROM items1 WHERE id = 1 FOR UPDATE")
            connection.execute(f"UPDATE items1 SET n = {n + 1} WHERE id = 1")
            connection.execute("COMMIT")
            connection.execute(UPDATE.format(1))
            n_committed += 2
        return n_committed

    def disturb():
        for each in random.Random(0).choices(DISTURBANCES, k=scaled(20, 300)):
            clients.a.execute(each)

    writers = [clients.connect() for _ in range(3)]
    with ThreadPoolExecutor(4) as pool:
        disturbing = pool.submit(disturb)
        total = sum(pool.map(write, writers))
        disturbing.result()
    assert run(clients.b, "SELECT n FROM items1 WHERE id = 1") == [(10 + total,)]


def test_ddl_follows_the_open_writers_and_precedes_later_ones(clients):
    clients.a.execute(f"BEGIN; {UPDATE.format(1)}")
    altered = clients.waiting(clients.b, "ALTER TABLE items1 ALTER n TYPE bigint USING n * 2")
    later = clients.waiting(clients.connect(), UPDATE.format(1))
    clients.a.execute("COMMIT")
    assert (altered.result(), later.result()) == ("ALTER TABLE", "UPDATE 1")
    assert run(clients.a, "SELECT n FROM items1 ORDER BY id") == [(23,), (40,)]


@quick_cases(every=3)
@pytest.mark.parametrize(
    "first",
    [
        "SELECT count(*) FROM pg_class",
        "SELECT * FROM generate_series(1, 2)",
        "SELECT current_setting('lock_timeout')",
        "SELECT nextval('numbers1')",
        "SELECT pg_advisory_xact_lock(1)",
        "VALUES (1)",
        "CREATE TEMP TABLE t (n int)",
    ],
)
def test_any_first_query_takes_the_snapshot(clients, first):
    clients.a.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {first}")
    clients.b.execute("DELETE FROM items1")
    assert run(clients.a, "SELECT count(*) FROM items1") == [(2,)]


@quick_cases(every=3)
@pytest.mark.parametrize(
    ("before", "during"),
    [
        ("", "CREATE TEMP TABLE t AS SELECT * FROM items1"),
        ("", "CREATE TEMP TABLE t AS SELECT id FROM generate_series(1, 70000) id"),
        ("", "CREATE TEMP TABLE t (id serial PRIMARY KEY, n int); INSERT INTO t (n) SELECT n FROM items1"),
        ("", "CREATE TEMP TABLE t AS TABLE items1; CREATE UNIQUE INDEX ON t (id); ALTER TABLE t DROP n"),
        ("", "CREATE TEMP TABLE t AS TABLE items1; SAVEPOINT s; TRUNCATE t; DROP TABLE t; ROLLBACK TO s"),
        ("", "CREATE TEMP VIEW t AS SELECT id FROM items1"),
        ("CREATE TEMP TABLE t (id int)", "INSERT INTO t SELECT id FROM items1"),
        ("CREATE TEMP TABLE t (x int)", "DROP TABLE t; CREATE TEMP TABLE t AS TABLE items1"),
        ("CREATE TEMP TABLE t AS TABLE items1", "SELECT count(*) FROM t; ALTER TABLE t ADD x int DEFAULT 1"),
        ("CREATE TEMP TABLE t AS TABLE items1", "SAVEPOINT s; ALTER TABLE t RENAME TO u; ROLLBACK TO s"),
    ],
)
def test_temporary_objects_keep_the_snapshot(clients, before, during):
    a, query = clients.a, "SELECT sum(items1.n) FROM items1 JOIN t USING (id)"
    a.execute(before)
    a.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT sum(n) FROM items1")
    clients.b.execute("UPDATE items1 SET n = 1")
    a.execute(during)
    assert run(a, query) == [(30,)]
    a.execute("COMMIT")
    assert run(a, query) == [(2,)]


@pytest.mark.parametrize("write", [UPDATE.format(2), "CREATE TABLE kept AS TABLE t"])
def test_a_write_that_others_can_see_still_validates_the_snapshot(clients, write):
    clients.a.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; CREATE TEMP TABLE t AS TABLE items1")
    clients.b.execute("UPDATE items1 SET n = 1")
    clients.a.execute(write)
    assert run(clients.a, "COMMIT") == "40001"
