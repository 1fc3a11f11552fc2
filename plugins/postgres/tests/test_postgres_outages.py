"""What clients learn when the server shuts down, or its store is late, unreachable or has stopped."""

import os
import resource
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from crescando_postgres import ServerThread
from crescando_postgres import connection as connections
from crescando_postgres.output import Output
from postgres_socket import wait_until

import crescando
from benchmarks.peers.processes import free_ports
from crescando.certificates import Authority
from crescando.roles.supervisor import load_expiry
from tests.scale import quick_cases, quick_cover

psycopg = pytest.importorskip("psycopg")

TABLES = """
    CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE heap (id int); CREATE TABLE auto (id serial, n int);
    CREATE TABLE checked (id int PRIMARY KEY, u int UNIQUE, r int REFERENCES t);
    INSERT INTO t VALUES (1); INSERT INTO checked VALUES (1, 1, 1)
"""
LARGE = 3000
"""Rows of a COPY that is a bulk load."""


def copying(n_rows, table="t", before_end=lambda: None):
    def copy(connection):
        with connection.cursor().copy(f"COPY {table} FROM STDIN") as stream:
            stream.write("".join(f"{n}\n" for n in range(10, 10 + n_rows)))
            before_end()

    return copy


def sqlstate(connection, action):
    try:
        if callable(action):
            action(connection)
        else:
            connection.execute(*action if isinstance(action, tuple) else (action,))
    except psycopg.Error as error:
        return error.sqlstate
    return "00000"


def contents(store):
    schemas = store.schemas_nowait().result()
    return {name: (x.columns, store.sql(f"SELECT * FROM {name}").rows()) for name, x in schemas.items()}


# Shutdown


@contextmanager
def stalled(store):
    """Keep an embedded store from doing anything."""
    entered, released = threading.Event(), threading.Event()
    store._dispatcher.backend.call_later(0, lambda: (entered.set(), released.wait(60)))
    entered.wait(60)
    try:
        yield
    finally:
        released.set()


@quick_cover
@pytest.mark.parametrize("is_answered", [True, False])
@pytest.mark.parametrize(
    ("before", "change"),
    [
        ("", "INSERT INTO heap VALUES (2)"),
        ("", ("DELETE FROM checked WHERE id = %s", [1])),
        ("", "INSERT INTO heap VALUES (2); INSERT INTO heap VALUES (3)"),
        ("BEGIN; INSERT INTO t VALUES (2)", "COMMIT"),
        ("BEGIN; INSERT INTO t VALUES (2)", lambda x: x.execute("COMMIT", prepare=True)),
        ("", "CREATE TABLE u (a int)"),
        ("", "ALTER TABLE t ADD b int NOT NULL DEFAULT 1"),
        ("", copying(3)),
        ("", copying(LARGE)),
    ],
)
def test_a_shutdown_reports_the_result_of_a_sent_change(
    fresh_server, monkeypatch, before, change, is_answered
):
    store, sent, released = fresh_server.store, threading.Event(), threading.Event()
    core = store._dispatcher.backend.core
    monkeypatch.setattr(connections, "GRACE_S", 30 if is_answered else 0.05)
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection, ThreadPoolExecutor(2) as pool:
        connection.execute(TABLES)
        connection.execute(before)
        old, (served,) = contents(store), fresh_server.server._admitted.values()
        submit = core.multicast.submit

        def submit_late(submission):
            submit(submission)
            if served._session is not None and served._session.may_have_changed:
                sent.set()
                released.wait(60)

        monkeypatch.setattr(core.multicast, "submit", submit_late)
        answer = pool.submit(sqlstate, connection, change)
        assert sent.wait(60)
        closed = pool.submit(fresh_server.close)
        wait_until(lambda: served._farewell or closed.done() if is_answered else answer.done())
        released.set()
        code = answer.result(60)
        closed.result(60)
    assert code == ("00000" if is_answered else "40003")
    wait_until(lambda: not is_answered or contents(store) != old)


def test_a_shutdown_rolls_back_an_open_transaction_at_once(fresh_server):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        connection.execute(TABLES)
        connection.execute("BEGIN; INSERT INTO heap VALUES (1)")
        with ThreadPoolExecutor(1) as pool, stalled(fresh_server.store):
            answer = pool.submit(sqlstate, connection, "SELECT pg_sleep(60); COMMIT")
            (served,) = fresh_server.server._admitted.values()
            wait_until(lambda: served._session._is_handling)
            threading.Thread(target=fresh_server.close).start()
            assert answer.result(60) == "57P01"
    assert not fresh_server.store.sql("SELECT * FROM heap").rows()


def test_a_cancel_request_does_not_fail_a_write_whose_rows_are_being_returned(fresh_server, monkeypatch):
    drain = Output.drain

    async def cancel_and_drain(output):
        for served in fresh_server.server._admitted.values():
            served._session.cancel()
        await drain(output)

    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        connection.execute(TABLES)
        monkeypatch.setattr(Output, "drain", cancel_and_drain)
        statement = "INSERT INTO heap SELECT generate_series FROM generate_series(1, 500) RETURNING id"
        assert len(connection.execute(statement).fetchall()) == 500


# A store that has stopped


def test_a_server_refuses_clients_once_its_store_has_stopped(fresh_server):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        fresh_server.store.cluster.kill("storage/s1")
        wait_until(lambda: sqlstate(connection, "SELECT 1") != "00000")
    with pytest.raises(psycopg.OperationalError, match="the store has stopped"):
        psycopg.connect(fresh_server.conninfo)
    fresh_server.store.close(timeout_s=0.1)


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs prlimit")
def test_the_command_exits_if_the_log_cannot_be_written(tmp_path):
    command = [sys.executable, "-m", "crescando_postgres", "--listen=127.0.0.1:0", f"--db={tmp_path / 'db'}"]
    environment = os.environ | {"CRESCANDO_KERNELS": "numpy"}
    environment.pop("CRESCANDO_PASSWORD", None)
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=environment, text=True, **pipes) as process:
        try:
            with psycopg.connect(process.stdout.readline().split()[-1], autocommit=True) as connection:
                connection.execute("CREATE TABLE b (body bytea)")
                resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (50_000, resource.RLIM_INFINITY))
                assert sqlstate(connection, ("INSERT INTO b VALUES (%s)", [os.urandom(200_000)])) == "40003"
            _, log = process.communicate(timeout=60)
        finally:
            process.kill()
    assert process.returncode == 1
    (message,) = log.splitlines()
    assert message.startswith("crescando-postgres: error: the store has stopped: ")
    assert str(tmp_path / "db") in message


# A store that cannot be reached


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    certs = tmp_path_factory.mktemp("host") / "certs"
    Authority.create(certs)
    with crescando.open() as store:
        url = store.serve(f"127.0.0.1:{free_ports(1)[0]}", tls=certs)
        yield SimpleNamespace(
            store=store,
            connect=lambda name: crescando.connect(url, tls=certs, client=name, atomic_statements=True),
        )


@pytest.fixture(scope="module")
def remote(host):
    with host.connect("front") as store, ServerThread(store) as running:
        with psycopg.connect(running.conninfo, autocommit=True) as connection:
            connection.execute(TABLES)
        yield running


@contextmanager
def outage(store):
    """Make a remote session hold its work, as it does while it has no leader."""
    backend = store._dispatcher.backend
    kind = type(backend)
    backend.__class__ = type("Disconnected", (kind,), {"_is_connected": False, "_reaches_replicas": False})
    try:
        yield
    finally:
        backend.__class__ = kind
        backend.call_later(0, backend._pump.schedule_turn)
        wait_until(lambda: not backend._held)


@quick_cases(every=3)
@pytest.mark.parametrize(
    ("before", "change"),
    [
        ("", "INSERT INTO t VALUES (2)"),
        ("", "INSERT INTO t VALUES (2), (3)"),
        ("", "INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET id = 5"),
        ("", "INSERT INTO auto (n) VALUES (1)"),
        ("", "INSERT INTO checked VALUES (2, 2, 1)"),
        ("", "INSERT INTO heap SELECT id FROM t"),
        ("", "INSERT INTO heap VALUES (1) RETURNING 1 / id"),
        ("", "INSERT INTO heap VALUES (1); INSERT INTO heap VALUES (2)"),
        ("", ("UPDATE checked SET u = %s", [2])),
        ("", "UPDATE checked SET u = t.id + 1 FROM t WHERE t.id = r"),
        ("", "DELETE FROM checked"),
        ("", "DELETE FROM t WHERE id = 1"),
        ("BEGIN", "INSERT INTO t VALUES (2)"),
        ("BEGIN", "INSERT INTO auto (n) VALUES (1)"),
        ("BEGIN ISOLATION LEVEL SERIALIZABLE", "DELETE FROM heap"),
        ("", "INSERT INTO auto VALUES (1000, 1)"),
        ("BEGIN; INSERT INTO heap VALUES (2)", "COMMIT"),
        ("BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE t; INSERT INTO checked VALUES (2, 2, 1)", "COMMIT"),
        ("", "CREATE TABLE u (a int)"),
        ("", "CREATE TABLE u AS SELECT 1"),
        ("", "CREATE VIEW u AS SELECT 1"),
        ("", "CREATE UNIQUE INDEX ON heap (id)"),
        ("", "ALTER TABLE t ADD b int"),
        ("", "DROP TABLE heap"),
        ("", "TRUNCATE checked"),
        ("", copying(3)),
    ],
)
def test_a_timeout_ends_an_unsent_change_for_good(host, remote, before, change):
    old = contents(host.store)
    with psycopg.connect(remote.conninfo, autocommit=True) as connection:
        connection.execute(before)
        connection.execute("SET statement_timeout = 100")
        with outage(remote.store):
            started_s = time.monotonic()
            assert sqlstate(connection, change) == "57014"
            assert time.monotonic() - started_s < 20  # The session holds work for 30 s.
        connection.execute("ROLLBACK; RESET ALL; TABLE t")
    assert contents(host.store) == old


@pytest.mark.parametrize("before", ["", "BEGIN"])
@pytest.mark.parametrize("n_rows", [3, LARGE])
def test_a_cancel_request_ends_a_copy_whose_rows_are_unsent(host, remote, before, n_rows):
    old = contents(host.store)
    with psycopg.connect(remote.conninfo, autocommit=True) as connection, ThreadPoolExecutor(1) as pool:
        connection.execute(before)
        with ExitStack() as stack:
            copy = copying(n_rows, before_end=lambda: stack.enter_context(outage(remote.store)))
            answer = pool.submit(sqlstate, connection, copy)
            wait_until(lambda: remote.store._dispatcher.backend._held)
            connection.cancel_safe()
            assert answer.result(20) == "57014"
        connection.execute("ROLLBACK; TABLE t")
    wait_until(lambda: not host.store.cluster.config().loads.open)
    assert contents(host.store) == old


@pytest.mark.parametrize(("job", "is_freed"), [("~copy-1", True), ("nightly", False)])
def test_the_keys_of_a_copy_are_freed_with_its_session(host, monkeypatch, job, is_freed):
    monkeypatch.setattr(load_expiry, "ORPHAN_LEASE_S", 0.05)
    table = host.store.create_table(f"parcels{int(is_freed)}", like={"id": [1]}, primary_key="id")
    with host.store.session("dying") as dying:
        load = dying.begin_load(table.name, job=job)
        part = dying.stage(load.ticket, 0, 0)
        part.write({"id": [1, 2]})
        sealing = load.commit_nowait([part.finish()])  # Without a wait, it seals but does not publish.
        wait_until(sealing.done)
        with pytest.raises(crescando.errors.RowsRejectedError, match="reserved"):
            table.insert({"id": [1]}).result()
    if is_freed:
        wait_until(lambda: not host.store.cluster.config().loads.open)
        assert table.insert({"id": [1]}).result().affected == 1
    else:
        time.sleep(0.3)
        assert host.store.cluster.config().loads.find(load.ticket.load)
    host.store.drop_table(table.name)


def test_a_lost_temporary_table_does_not_uncover_the_permanent_one(tmp_path):
    with (
        crescando.open(tmp_path, shared=True) as holder,
        crescando.open(tmp_path, shared=True) as store,
        ServerThread(store) as running,
        psycopg.connect(running.conninfo, autocommit=True, prepare_threshold=0) as connection,
    ):
        connection.execute("CREATE TABLE t AS SELECT 1 AS id")
        connection.execute("CREATE TEMP TABLE other (id int) ON COMMIT DELETE ROWS")
        connection.execute("PREPARE early AS DELETE FROM t")
        connection.execute("CREATE TEMP TABLE t (id int)")
        connection.execute("DELETE FROM t")
        holder.close()
        actions = ["DELETE FROM t", "EXECUTE early", copying(1), "DROP TABLE t", "GRANT ALL ON t TO PUBLIC"]
        actions.append("SELECT 't'::regclass")
        assert [sqlstate(connection, each) for each in actions] == ["42P01"] * len(actions)
        listing = "SELECT relname FROM pg_class WHERE relname IN ('t', 'other')"
        assert connection.execute(listing).fetchall() == [("t",)]
        connection.execute("DISCARD TEMP")
        assert connection.execute("SELECT * FROM t").fetchall() == [(1,)]
