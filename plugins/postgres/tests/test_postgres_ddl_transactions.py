"""DDL inside transactions: what it copies, what others see and wait for, bulk loads, and LOCK."""

import gc
import weakref
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from itertools import product

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.copy import incoming
from postgres_socket import wait_until
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_locks import outcome

import crescando
from crescando.client.transactions import write_paths
from crescando.sql.parser.locks import MODES
from tests.scale import full_only, quick_cover

TABLES = """
CREATE TABLE t (id serial PRIMARY KEY, n int); CREATE TABLE u (id int PRIMARY KEY, n int);
INSERT INTO t (n) VALUES (1), (2); INSERT INTO u VALUES (1, 1)
"""


class World:
    """`first` and `second` share a server, and `remote` has another."""

    def __init__(self, stack, server):
        self.stack, self.server, self.store = stack, server, server.store
        self.pool = stack.enter_context(ThreadPoolExecutor(4))
        other = stack.enter_context(ServerThread(self.store.session("other")))
        self.first, self.second, self.remote = (self.connect(x.url) for x in (server, server, other))
        self.first.execute(TABLES)

    def connect(self, url):
        connection = psycopg.connect(url, autocommit=True, options="-c statement_timeout=60s")
        self.stack.callback(connection.close)
        return connection

    def blocked(self, connection, statement):
        running = self.pool.submit(outcome, connection, statement)
        assert not wait([running], 0.2).done, running.result()
        return running

    def ids(self):
        return {name: each.id for name, each in self.store.schemas_nowait().result().items()}


@pytest.fixture
def world(fresh_server):
    with ExitStack() as stack:
        yield World(stack, fresh_server)


@pytest.mark.own_placement("drops the partition key", under="tenant")
def test_a_query_string_is_all_or_nothing(world):
    script = "UPDATE t SET n = 9; ALTER TABLE t DROP n; DROP TABLE u; CREATE TABLE w (a int); SELECT 1 / 0"
    assert outcome(world.first, script) == "22012"
    assert outcome(world.first, "SELECT t.n FROM t JOIN u USING (id)") == [(1,)]
    assert outcome(world.first, "SELECT * FROM w") == "42P01"


def test_entries_without_rows_roll_back(world):
    before = world.ids()
    script = """BEGIN; CREATE SCHEMA s; CREATE TYPE s.e AS ENUM ('a'); CREATE SEQUENCE s.q START 5;
        CREATE TABLE s.w (id int DEFAULT nextval('s.q'), e s.e); INSERT INTO s.w (e) VALUES ('a');
        ALTER TYPE s.e RENAME VALUE 'a' TO 'b'; CREATE VIEW s.v AS SELECT id, e::text FROM s.w"""
    for end in ("ROLLBACK", "COMMIT"):
        assert world.ids() == before
        world.first.execute(script)
        assert outcome(world.first, "SELECT * FROM s.v") == [(5, "b")]
        world.first.execute(end)
    world.first.execute("BEGIN; ALTER SEQUENCE s.q RESTART 70; DROP SCHEMA s CASCADE; ROLLBACK")
    assert outcome(world.first, "SELECT *, nextval('s.q') FROM s.v") == [(5, "b", 6)]


@pytest.mark.own_placement("drops the partition key", under="tenant")
@pytest.mark.real_thresholds
def test_tables_that_keep_their_rows_are_not_copied(world):
    before = world.ids()
    world.first.execute(
        """INSERT INTO u VALUES (2, 2); CREATE TABLE w (u int REFERENCES u); ALTER TABLE u RENAME TO renamed;
        ALTER TABLE t ADD m int, DROP n; UPDATE t SET m = id; INSERT INTO w VALUES (2);
        INSERT INTO w SELECT NULL FROM generate_series(1, 1000)"""
    )
    assert (world.ids()["t"], world.ids()["renamed"]) == (before["t"], before["u"])
    assert outcome(world.remote, "SELECT * FROM t JOIN renamed USING (id), w WHERE id = u") == [(2, 2, 2, 2)]


def test_counters_follow_copies_and_restarts_roll_back(world):
    db, add = world.first, "INSERT INTO t (n) VALUES (0) RETURNING id"
    for restart in ("TRUNCATE t RESTART IDENTITY", "DELETE FROM t; ALTER SEQUENCE t_id_seq RESTART"):
        db.execute(f"BEGIN; {restart}")
        assert outcome(db, add) == [(1,)]
        db.execute("ROLLBACK")
    db.execute("BEGIN")
    assert outcome(db, add) == [(3,)]
    db.execute("ALTER TABLE t ALTER n SET NOT NULL")
    assert outcome(db, add) == [(4,)]
    db.execute("SAVEPOINT s; ALTER TABLE t DROP id; ROLLBACK TO s; COMMIT")
    assert outcome(db, add) == [(5,)]


def test_deferred_checks_follow_renames(world, referee):  # noqa: F811
    setup = """BEGIN; CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1);
        CREATE TABLE c (id serial UNIQUE INITIALLY DEFERRED, p int REFERENCES p DEFERRABLE);
        INSERT INTO c VALUES (1, 1); SET CONSTRAINTS c_p_fkey DEFERRED"""
    renames = "SAVEPOINT s; ALTER TABLE c RENAME TO d; ALTER TABLE p RENAME TO c"
    writes = "INSERT INTO c VALUES (2, 2)", "INSERT INTO c VALUES (1, 1)", "DELETE FROM p"
    ends = "", "ROLLBACK TO s", "UPDATE d SET p = 9; DELETE FROM d", "ALTER TABLE d ADD n int"
    for write, end in product(writes, ends):
        steps = f"{setup}; {write}; {renames}", f"{end}; SET CONSTRAINTS ALL IMMEDIATE", "ROLLBACK"
        found, expected = ([outcome(db, each) for each in steps] for db in (world.first, referee))
        if "DELETE" in write and "ADD" in end:  # A documented difference.
            expected[1] = "55006"
        assert found == expected, (write, end)


def test_deferred_checks_survive_ddl(world):
    db = world.first
    db.execute("BEGIN; CREATE TABLE w (u int REFERENCES u INITIALLY DEFERRED); INSERT INTO w VALUES (7)")
    assert outcome(db, "SAVEPOINT s; ALTER TABLE w ADD b int") == "55006"
    assert outcome(db, "ROLLBACK TO s; ALTER TABLE u RENAME TO x; COMMIT") == "23503"
    assert set(world.ids()) == {"t", "u"}


@quick_cover
@pytest.mark.parametrize("who", ["second", "remote"])
@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE t SET n = 5 WHERE id = 1",
        "INSERT INTO t (n) VALUES (5)",
        "BEGIN; INSERT INTO t (n) VALUES (5); COMMIT",
        "ALTER TABLE t ADD k int",
        "CREATE TABLE w (t int REFERENCES t)",
        "BEGIN; DROP TABLE t; COMMIT",
    ],
)
def test_readers_continue_and_changes_wait(world, who, statement):
    other = getattr(world, who)
    other.execute("SELECT * FROM t")
    world.first.execute("BEGIN; ALTER TABLE t ADD m int; UPDATE t SET m = 1; ALTER TABLE t ADD CHECK (m = 1)")
    other.execute("SET lock_timeout = 20")
    assert outcome(other, statement) == "55P03"
    other.execute("ROLLBACK; RESET lock_timeout")
    assert outcome(other, "SELECT * FROM t ORDER BY id") == [(1, 1), (2, 2)]
    running = world.blocked(other, statement)
    other.cancel_safe()
    assert running.result() == "57014"
    other.execute("ROLLBACK")
    running = world.blocked(other, statement)
    world.first.execute("COMMIT")
    assert running.result()[:5] == statement[:5]


def test_ddl_waits_for_writers_and_for_the_creator_of_its_name(world):
    world.first.execute("BEGIN; UPDATE t SET n = 7 WHERE id = 1")
    running = world.blocked(world.second, "BEGIN; ALTER TABLE t ALTER n TYPE text; CREATE TABLE w (a int)")
    world.first.execute("UPDATE t SET n = 8 WHERE id = 2; COMMIT")
    assert running.result() == "BEGIN"
    running = world.blocked(world.first, "BEGIN; CREATE TABLE IF NOT EXISTS w (b int); COMMIT")
    world.second.execute("COMMIT")
    assert running.result() == "BEGIN"
    assert outcome(world.first, "SELECT n, a FROM t LEFT JOIN w ON true ORDER BY 1") == [
        ("7", None),
        ("8", None),
    ]


def test_a_copy_loses_no_update_of_a_writer_without_locks(world):
    world.first.execute("BEGIN; UPDATE t SET n = n + 1 WHERE n = 1")
    world.store.session("without locks").sql("UPDATE t SET n = 10")
    assert outcome(world.first, "ALTER TABLE t ADD m int; COMMIT") == "40001"


@pytest.mark.parametrize("who", ["second", "remote"])
def test_deadlocks_end(world, who):
    other = getattr(world, who)
    world.first.execute("BEGIN; ALTER TABLE t ADD m int")
    other.execute("BEGIN; LOCK u")
    running = world.blocked(world.first, "DELETE FROM u")
    assert "40P01" in (outcome(other, "DROP TABLE t"), running.result())


@pytest.mark.own_placement("drops the partition key", under="tenant")
def test_a_savepoint_and_a_lost_connection_release_tables(world):
    world.first.execute("BEGIN; DROP TABLE u; SAVEPOINT s; ALTER TABLE t DROP n; ROLLBACK TO s")
    world.second.execute("BEGIN; LOCK t NOWAIT; COMMIT")
    world.first.close()
    assert outcome(world.remote, "UPDATE u SET n = 2") == "UPDATE 1"


def test_lock_modes_conflict_as_in_postgres(world, referee):  # noqa: F811
    def outcomes(first, second):
        found = [outcome(first, x) for x in ("LOCK t", "SELECT 1; LOCK missing", "LOCK t IN ROW MODE")]
        requests = [*(f"LOCK t IN {each} MODE NOWAIT" for each in MODES), "DELETE FROM t", "DROP TABLE t"]
        for held, request in product(MODES, requests):
            first.execute(f"BEGIN; LOCK TABLE ONLY public.t, u IN {held} MODE")
            found.append((held, request, outcome(second, f"BEGIN; SET lock_timeout = 20; {request}")))
            second.execute("ROLLBACK")
            first.execute("ROLLBACK")
        return found

    referee.execute(TABLES)
    assert outcomes(world.first, world.second) == outcomes(referee, world.connect(referee.info.dsn))


def test_the_read_only_login_locks_as_pg_dump_does(world):
    reader = world.connect(world.server.read_only_conninfo)
    assert outcome(reader, "SELECT 1; LOCK t IN SHARE MODE") == "42501"
    reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1; LOCK t IN ACCESS SHARE MODE")
    world.first.execute("DELETE FROM t")
    running = world.blocked(world.first, "DROP TABLE t")
    assert outcome(reader, "SELECT count(*) FROM t") == [(2,)]
    reader.execute("COMMIT")
    assert running.result() == "DROP TABLE"


def test_new_tables_take_more_rows_than_a_commit(world, monkeypatch):
    def copy(first, parent):
        with db.cursor().copy("COPY w FROM STDIN") as rows:
            rows.write("".join(f"{first + n}\t{parent}\n" for n in range(200_000)))

    monkeypatch.setattr(incoming, "TRANSACTION_BYTES_MAX", 5 << 18)
    monkeypatch.setattr(write_paths, "REQUEST_ROWS", 100_000)
    db = world.first
    db.execute("BEGIN; INSERT INTO u VALUES (2); CREATE TABLE w (id int PRIMARY KEY, u int REFERENCES u)")
    db.execute("INSERT INTO w VALUES (0, 1)")
    copy(1, 2)
    db.execute("SAVEPOINT s")
    copy(1_000_000, 1)
    with pytest.raises(psycopg.errors.ForeignKeyViolation):
        copy(2_000_000, 3)
    db.execute("ROLLBACK TO s")
    assert outcome(db, "CREATE TABLE x AS SELECT * FROM w") == "SELECT 200001"
    db.execute("EXPLAIN SELECT * FROM x WHERE u = 1; EXPLAIN SELECT * FROM x JOIN w USING (id)")
    db.execute("CREATE TABLE y AS SELECT 7 AS n")
    with db.cursor().copy("COPY y TO STDOUT") as rows:
        assert list(rows.rows()) == [("7",)]
    assert outcome(world.remote, "SELECT * FROM x") == "42P01"
    db.execute("COMMIT")
    assert outcome(world.remote, "SELECT count(*) FROM x JOIN w USING (id)") == [(200_001,)]
    db.execute("BEGIN; DELETE FROM x WHERE id = 0; INSERT INTO x SELECT * FROM w")
    assert outcome(world.remote, "SELECT count(*) FROM x") == [(200_001,)]
    db.execute("COMMIT")
    assert outcome(world.remote, "SELECT count(*) FROM x") == [(400_001,)]


@full_only
def test_migrations_lose_no_concurrent_increment(world):
    def count(db, scripts):
        n_committed = 0
        for script in scripts:
            found = outcome(db, script)
            assert found in ("UPDATE 1", "BEGIN", "40001", "40P01"), script
            n_committed += not found.startswith("40")
            db.execute("ROLLBACK")
        return n_committed

    add = "UPDATE u SET n = n + 1 WHERE id = 1"
    migrations = [
        f"{add}; ALTER TABLE u ADD m int; ALTER TABLE u DROP m",
        f"BEGIN; ALTER TABLE u RENAME TO x; ALTER TABLE x RENAME TO u; {add}; COMMIT",
        f"{add}; CREATE TABLE w (a int); DROP TABLE w",
        f"BEGIN; {add}; SAVEPOINT s; ALTER TABLE u ALTER n TYPE text; ROLLBACK TO s; COMMIT",
    ]
    writes = [add, f"BEGIN; {add}; COMMIT"] * 40
    sessions = world.first, world.connect(world.server.url), world.second, world.remote
    counts = list(world.pool.map(count, sessions, (migrations * 6, migrations * 6, writes, writes)))
    assert all(counts)
    assert outcome(world.first, "SELECT * FROM u") == [(1, 1 + sum(counts))]


@full_only
def test_threads_swap_tables_and_views_as_dbt_does(world):
    def build(number):
        db, name, kind = world.connect(world.server.url), f"m{number}", ("TABLE", "VIEW")[number % 2]
        for run in range(1, 6):
            db.execute(f"BEGIN; CREATE {kind} {name}_tmp AS SELECT id, {run} AS run FROM t")
            db.execute(f"ALTER TABLE {name} RENAME TO {name}_old; ALTER TABLE {name}_tmp RENAME TO {name}")
            db.execute("COMMIT")
            db.execute(f"DROP {kind} IF EXISTS {name}_old CASCADE")

    for number in range(4):
        world.first.execute(f"CREATE {('TABLE', 'VIEW')[number % 2]} m{number} AS SELECT id, 0 AS run FROM t")
    world.first.execute("CREATE VIEW above AS SELECT m0.id FROM m0, m1, m2, m3")
    builds = [world.pool.submit(build, number) for number in range(4)]
    while wait(builds, 0.01).not_done:
        assert outcome(world.remote, "SELECT count(*) FROM m0, m1") == [(4,)]
    assert [each.result() for each in builds] == [None] * 4
    assert outcome(world.remote, "SELECT DISTINCT m0.run, m3.run FROM m0, m3") == [(5, 5)]


def test_embedded_transactions_retry_and_release_their_ddl():
    def migrate(tx):
        attempts.append(tx.sql("SELECT n FROM u"))
        tx.sql("ALTER TABLE t ADD m int")
        tx.table("t").insert([{"id": 1, "m": len(attempts)}])
        store.sql("UPDATE u SET n = 1")

    def is_collected():
        gc.collect()
        return abandoned() is None

    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int)")
        store.sql("CREATE TABLE u AS SELECT 0 AS n")
        attempts = []
        store.run_transaction(migrate)
        tx = store.begin()
        tx.sql("DROP TABLE t")
        abandoned = weakref.ref(tx._dispatcher)
        del tx
        wait_until(is_collected)  # The transaction can survive the first collection.
        assert list(store.sql("DELETE FROM t RETURNING *").returned) == [(1, 2)]
