"""Seeing and stopping sessions. Tests that take `sessions` expect the same of PostgreSQL."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import timedelta
from types import SimpleNamespace

import pytest
from postgres_socket import wait_until

from crescando.query.runner.queue import READERS
from tests.scale import quick_cases

psycopg = pytest.importorskip("psycopg")

OTHERS = "FROM pg_stat_activity WHERE application_name LIKE 'client%'"


class Sessions(ExitStack):
    def __init__(self, conninfo):
        super().__init__()
        self.conninfo, self.pool = conninfo, self.enter_context(ThreadPoolExecutor(4 * READERS))
        self.admin = self.open("admin")
        self.admin.execute("DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, n int)")
        self.admin.execute("INSERT INTO t VALUES (1, 0), (2, 0)")

    def open(self, name="client", **options):
        connection = psycopg.connect(self.conninfo, autocommit=True, application_name=name, **options)
        connection.pid = connection.info.backend_pid
        self.callback(connection.close)
        return connection

    def rows(self, query):
        return self.admin.execute(query).fetchall()

    def of(self, connection, columns):
        return self.rows(f"SELECT {columns} FROM pg_stat_activity WHERE pid = {connection.pid}")[0]

    def start(self, connection, query, event="wait_event_type = 'Lock'"):
        outcome = self.pool.submit(sqlstate, connection, query)
        wait_until(lambda: self.of(connection, f"state = 'active' AND {event}")[0])
        return outcome

    def __exit__(self, *exception):
        self.rows(f"SELECT pg_terminate_backend(pid) {OTHERS}")
        wait_until(lambda: not self.rows(f"SELECT pid {OTHERS}"))
        self.pool.shutdown()
        return super().__exit__(*exception)


def sqlstate(connection, query):
    try:
        connection.execute(query)
    except psycopg.Error as error:
        return error.sqlstate
    return "00000"


@pytest.fixture(scope="module")
def oracle(source_server):
    with source_server.database() as database:
        yield SimpleNamespace(conninfo=database.url)


@pytest.fixture(params=["server", "oracle"])
def sessions(request):
    with Sessions(request.getfixturevalue(request.param).conninfo) as opened:
        yield opened


@pytest.fixture
def own(fresh_server):
    with Sessions(fresh_server.conninfo) as opened:
        yield opened


@pytest.mark.parametrize("prepare", [False, True])
def test_states_and_times(sessions, prepare):
    client, columns = sessions.open(), "state, query, xact_start = query_start, state_change >= query_start"
    assert sessions.of(client, f"{columns}, host(client_addr)") == ("idle", "", None, None, "127.0.0.1")
    for query, state, is_first in [
        ("UPDATE t SET n = 1", "idle", None),
        ("BEGIN", "idle in transaction", True),
        ("SELECT 2", "idle in transaction", False),
        ("SELECT 1 / (n - n) FROM t", "idle in transaction (aborted)", None),
    ]:
        with suppress(psycopg.DataError):
            client.execute(query, prepare=prepare and query != "BEGIN")
        assert sessions.of(client, columns) == (state, query, is_first, True)
    client.execute("ROLLBACK")
    assert sessions.of(sessions.admin, "state, wait_event, now() >= query_start") == ("active", None, True)
    with client.cursor().copy("COPY t FROM STDIN"):
        wait_until(lambda: sessions.of(client, "state, wait_event") == ("active", "ClientRead"))


@quick_cases("server-*")
@pytest.mark.parametrize(
    ("held", "wanted", "kind", "modes"),
    [
        ("LOCK t IN SHARE MODE", "UPDATE t SET n = 1", "relation", ("Share", "RowExclusive")),
        ("UPDATE t SET n = 1", "BEGIN; LOCK t", "relation", ("RowExclusive", "AccessExclusive")),
        ("ALTER TABLE t ADD m int", "BEGIN; LOCK t IN SHARE MODE", "relation", ("AccessExclusive", "Share")),
        ("LOCK t IN ACCESS SHARE MODE", "TRUNCATE t", "relation", ("AccessShare", "AccessExclusive")),
        (
            "SELECT pg_advisory_xact_lock(-5)",
            "SELECT pg_advisory_lock_shared(-5)",
            "advisory",
            ("Exclusive", "Share"),
        ),
        ("UPDATE t SET n = 1 WHERE id = 1", "UPDATE t SET n = 2", None, ()),
        ("CREATE TABLE u (a int)", "BEGIN; CREATE TABLE u (a int)", None, ()),
    ],
)
def test_a_waiter_and_its_blocker(sessions, held, wanted, kind, modes):
    holder, waiter = sessions.open(), sessions.open()
    holder.execute(f"BEGIN; {held}")
    outcome = sessions.start(waiter, wanted)
    blocked = f"SELECT pid, pg_blocking_pids(pid) {OTHERS} AND cardinality(pg_blocking_pids(pid)) > 0"
    assert sessions.rows(blocked) == [(waiter.pid, [holder.pid])]
    identity = ("locktype", "database", "relation", "page", "tuple", "transactionid", "classid", "objid")
    same = " AND ".join(f"h.{each} IS NOT DISTINCT FROM w.{each}" for each in identity)
    [found] = sessions.rows(
        "SELECT h.pid, w.pid, w.locktype, h.mode, w.mode, w.relation::regclass::text, w.classid, w.objid "
        f"FROM pg_locks w JOIN pg_locks h ON {same} AND h.pid <> w.pid WHERE NOT w.granted"
    )
    assert found[:3] == (holder.pid, waiter.pid, *sessions.of(waiter, "wait_event"))
    if kind:
        target = ("t", None, None) if kind == "relation" else (None, 2**32 - 1, 2**32 - 5)
        assert found[2:] == (kind, *(f"{each}Lock" for each in modes), *target)
    sessions.of(waiter, "pg_cancel_backend(pid)")
    assert outcome.result(30) == "57014"
    wait_until(lambda: not sessions.rows("SELECT 1 FROM pg_locks WHERE NOT granted"))
    waiter.execute("ROLLBACK")
    outcome = sessions.start(waiter, wanted)
    assert sessions.of(holder, "pg_terminate_backend(pid, 30000)") == (True,)
    assert outcome.result(30) == "00000"
    assert sessions.rows(f"SELECT 1 FROM pg_locks WHERE pid = {holder.pid}") == []


@quick_cases("server-*")
@pytest.mark.parametrize(
    "query",
    [
        "SELECT {end} FROM pg_stat_activity WHERE pid='{pid}'",
        "SELECT {end} {others} AND datname = current_database() AND application_name ~ '1$'",
        "SELECT count({end}) {others} AND pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')",
        "SELECT {end} FROM pg_stat_activity JOIN t ON application_name = 'client' || id WHERE id < 2",
        "SELECT CASE WHEN pid = {pid} THEN {end} END {others}",
        "SELECT count(*) FROM (SELECT {end} {others} AND pid = {pid}) x",
        "WITH x AS (SELECT {end} AS ok {others} AND pid = {pid}) SELECT count(*) FROM x WHERE ok",
        "SELECT {end} FROM (SELECT pid {others} ORDER BY backend_start LIMIT 1) x",
        "SELECT {end} {others} ORDER BY backend_start LIMIT 1",
        "SELECT pid = {pid} AND {end} {others}",
        "SELECT * FROM (SELECT pid, {end} {others}) x WHERE pid = {pid}",
        "SELECT 1 FROM pg_stat_activity, {end} WHERE pid = {pid}",
    ],
)
def test_only_the_selected_sessions_end(sessions, query):
    first, second = sessions.open("client1"), sessions.open("client2")
    first.execute("SELECT pg_advisory_lock(1, 2)")
    sessions.rows(query.format(end="pg_terminate_backend(pid, 30000)", pid=first.pid, others=OTHERS))
    assert sessions.rows(f"SELECT pid {OTHERS}") == [(second.pid,)]


def test_calls_for_rows_that_may_be_discarded_are_refused(own):
    client = own.open()
    for query in [
        f"SELECT count(pg_terminate_backend(pid)) FILTER (WHERE pid = 1) {OTHERS}",
        f"SELECT count(*) {OTHERS} AND pg_terminate_backend(pid)",
        "SELECT 1 FROM pg_stat_activity JOIN t ON pg_terminate_backend(pid) WHERE pid = 1",
        "SELECT count(*) FROM pg_stat_activity, pg_terminate_backend(pid) WHERE pid = 1",
    ]:
        assert sqlstate(own.admin, query) == "0A000", query
    own.rows(f"EXPLAIN SELECT pg_terminate_backend({client.pid})")
    assert sqlstate(client, "SELECT 1") == "00000"


def test_signals(sessions):
    client, notices = sessions.open(), []
    sessions.admin.add_notice_handler(lambda notice: notices.append(notice.sqlstate))
    idle = f"SELECT pg_cancel_backend(1), pg_terminate_backend(NULL), pg_cancel_backend({client.pid})"
    assert (sessions.rows(idle), notices) == ([(False, None, True)], ["01000"])
    assert sqlstate(sessions.admin, "SELECT pg_terminate_backend(1, -1)") == "22003"
    outcome = sessions.start(client, "SELECT pg_sleep(60)", "wait_event = 'PgSleep'")
    assert sessions.of(client, "now() - query_start")[0] > timedelta(0)
    sessions.admin.execute("SELECT pg_terminate_backend(%s)", [client.pid])
    assert outcome.result(30) == "57P01"
    assert sqlstate(sessions.open(), "SELECT pg_cancel_backend(pg_backend_pid())") == "57014"
    assert sqlstate(sessions.open(), "SELECT pg_terminate_backend(pg_backend_pid())") == "57P01"


def test_the_read_only_login_sees_and_stops_only_itself(own):
    reader, twin = (own.open(user="crescando_readonly", password="only-reading") for _ in range(2))
    seen = reader.execute(
        "SELECT query, state, client_port FROM pg_stat_activity WHERE usename = 'crescando'"
    )
    assert seen.fetchall() == [("<insufficient privilege>", None, None)]
    for query in (
        f"SELECT pg_cancel_backend({own.admin.pid})",
        f"SELECT pg_terminate_backend({own.admin.pid})",
        "SET log_min_duration_statement = 0",
        "SELECT set_config('log_min_duration_statement', '-1', false)",
    ):
        assert sqlstate(reader, query) == "42501"
    with pytest.raises(psycopg.OperationalError, match="permission denied"):
        own.open(
            user="crescando_readonly", password="only-reading", options="-c log_min_duration_statement=0"
        )
    assert reader.execute(f"SELECT pg_terminate_backend({twin.pid})").fetchone() == (True,)


def test_the_privileges_of_roles(sessions):
    sessions.admin.execute("CREATE ROLE watcher LOGIN PASSWORD 'w'; CREATE ROLE worker LOGIN PASSWORD 'w'")
    watcher, worker = (sessions.open(user=each, password="w") for each in ("watcher", "worker"))
    for role, expected in (
        ("pg_read_all_data", (None, "42501")),
        ("pg_monitor", ("idle", "42501")),
        ("pg_signal_backend", (None, "00000")),
        ("worker", ("idle", "00000")),
    ):
        sessions.admin.execute(f"GRANT {role} TO watcher")
        [(state,)] = watcher.execute(f"SELECT state {OTHERS} AND usename = 'worker'")
        assert (state, sqlstate(watcher, f"SELECT pg_cancel_backend({worker.pid})")) == expected
        assert sqlstate(watcher, f"SELECT pg_cancel_backend({sessions.admin.pid})") == "42501"
        sessions.admin.execute(f"REVOKE {role} FROM watcher")
    sessions.admin.execute("DROP ROLE watcher, worker")


def test_statements_can_be_stopped_while_all_workers_are_busy(own):
    endless = "SELECT sum(a # b) FROM generate_series(1, 300000) a, generate_series(1, 300000) b"
    outcomes = [own.pool.submit(sqlstate, x, endless) for x in [own.open() for _ in range(READERS + 2)]]
    wait_until(lambda: sum(x.name == "crescando-sql-read" for x in threading.enumerate()) >= READERS)
    admin = own.open("late", options="-c statement_timeout=30s")
    wait_until(lambda: admin.execute(f"SELECT 1 {OTHERS} AND state = 'active'").rowcount == len(outcomes))
    admin.execute(f"SELECT pg_cancel_backend(pid) {OTHERS}")
    assert {each.result(30) for each in outcomes} == {"57014"}


def test_the_counters_of_a_database(own):
    own.admin.execute("CREATE DATABASE d")
    client, other = own.open(dbname="d"), own.open(dbname="d")
    client.execute("CREATE TABLE c (a int); COMMIT; INSERT INTO c VALUES (1), (2)")
    with client.cursor().copy("COPY c FROM STDIN") as copy:
        copy.write("3\n")
    client.execute("UPDATE c SET a = %s WHERE a > 1", [5])
    client.execute("""MERGE INTO c USING (VALUES (5), (6)) AS s (a) ON s.a = c.a
        WHEN MATCHED THEN UPDATE SET a = 7 WHEN NOT MATCHED THEN INSERT VALUES (8)""")
    for query in ("BEGIN", "DELETE FROM c WHERE a = 1", "ROLLBACK", "SELECT pg_advisory_lock(1)"):
        client.execute(query)
    other.execute("SELECT pg_advisory_lock(2)")
    own.start(other, "SELECT pg_advisory_lock(1)")
    assert sqlstate(client, "SELECT pg_advisory_lock(2)") == "40P01"
    own.of(other, "pg_terminate_backend(pid, 30000)")
    query = """SELECT numbackends, xact_commit, xact_rollback, tup_inserted, tup_updated, tup_deleted,
        deadlocks, sessions, sessions_killed, session_time > active_time
        FROM pg_stat_database WHERE datname = 'd'"""
    assert own.rows(query) == [(1, 7, 3, 4, 4, 1, 1, 2, 1, True)]
    own.admin.execute("DROP DATABASE d WITH (FORCE)")
    own.admin.execute("CREATE DATABASE d")
    assert not any(own.rows(query)[0])


def test_the_slow_log(own, fresh_server, caplog):
    def logged():
        lines = [x.getMessage() for x in caplog.records if x.name == "crescando_postgres.statements"]
        caplog.clear()
        pattern = rf"\[{client.pid}\] crescando@crescando duration: \d+\.\d{{3}} ms  (.*)"
        return [re.fullmatch(pattern, each)[1] for each in lines]

    fresh_server.server.log_slow_statements(300)
    client = own.open()
    assert client.execute("SHOW log_min_duration_statement").fetchone() == ("300ms",)
    client.execute("SELECT pg_sleep(%s)", [0.3])
    assert [x for x in logged() if not x.startswith("parse")] == ["statement: SELECT pg_sleep($1)"]
    client.execute("SET log_min_duration_statement = 0")
    client.execute("SELECT 'é\r\n\x1b\u2028\\n'")
    assert logged()[1:] == [r"statement: SELECT 'é\r\n\x1b\u2028\\n'"]
    with client.pipeline():
        for n in range(3):
            client.execute("INSERT INTO t VALUES (%s)", [10 + n])
    assert logged().count("statement: INSERT INTO t VALUES ($1)") == 3
    for query in ("CREATE ROLE r PASSWORD 'hunter2'", "SELECT 1; alter user r password $$hunter2$$ oops"):
        sqlstate(client, query)
        [line], [shown] = logged(), own.of(client, "query")
        assert query[:13] in shown in line
        assert "hunter2" not in line
