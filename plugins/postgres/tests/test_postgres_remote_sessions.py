"""Seeing and stopping the sessions of another server. Tests that take `sessions` also run on PostgreSQL."""

import socket
import struct
import threading
from contextlib import ExitStack, contextmanager
from time import monotonic
from types import SimpleNamespace

import pytest
from crescando_postgres import ServerThread
from crescando_postgres.activity import forwarding
from postgres_socket import wait_until
from test_postgres_activity import OTHERS, Sessions, oracle, sqlstate  # noqa: F401

import crescando
from crescando.certificates import Authority
from crescando.client.locks.table import LockTable
from crescando.tools.cli.waits import format_waits
from tests.scale import quick_cases

psycopg = pytest.importorskip("psycopg")

SLEEP, SLEEPING = "SELECT pg_sleep(60)", "wait_event = 'PgSleep'"
BLOCKED = f"SELECT pid, pg_blocking_pids(pid) {OTHERS} AND cardinality(pg_blocking_pids(pid)) > 0"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A served store. `near` and `twin` share one client of it, and `far` has another."""
    certificates = tmp_path_factory.mktemp("site") / "certs"
    Authority.create(certificates).issue("client/app")
    with ExitStack() as stack:
        store = stack.enter_context(crescando.open())
        url = store.serve(tls=certificates)
        first, second = (stack.enter_context(crescando.connect(url, tls=certificates)) for _ in range(2))
        near, twin, far = (stack.enter_context(ServerThread(each)) for each in (first, first, second))
        yield SimpleNamespace(store=store, near=near, twin=twin, far=far)


class Spread(Sessions):
    """The administrator uses one server, and `open_far` another."""

    def __init__(self, near, far):
        super().__init__(near.conninfo)
        self.far = far

    def open_far(self, **options):
        connection = psycopg.connect(self.far.conninfo, autocommit=True, application_name="client", **options)
        connection.pid = connection.info.backend_pid
        self.callback(connection.close)
        return connection

    def start(self, connection, query, event="wait_event_type = 'Lock'"):
        outcome = self.pool.submit(sqlstate, connection, query)
        wait_until(lambda: outcome.done() or self.of(connection, f"state = 'active' AND {event}")[0])
        assert not outcome.done(), outcome.result()
        return outcome


@pytest.fixture(params=["far", "twin", "oracle"])
def sessions(request):
    if request.param == "oracle":
        near = far = request.getfixturevalue("oracle")
    else:
        site = request.getfixturevalue("site")
        near, far = site.near, getattr(site, request.param)
    with Spread(near, far) as opened:
        yield opened


@pytest.fixture
def own(site):
    with Spread(site.near, site.far) as opened:
        yield opened


def warnings_of(connection):
    found = []
    connection.add_notice_handler(lambda notice: found.append(notice.message_primary))
    return found


@contextmanager
def paused(server):
    """Stop the thread in which a server's client receives messages."""
    has_stopped, resumes = threading.Event(), threading.Event()
    backend = LockTable.of(server.store._dispatcher).backend
    backend.call_later(0, lambda: (has_stopped.set(), resumes.wait(30)))
    assert has_stopped.wait(30)
    try:
        yield
    finally:
        resumes.set()


def test_activity(sessions):
    client = sessions.open_far()
    client.execute("BEGIN")
    client.execute("SELECT 'ä'")
    columns = (
        "state, query, wait_event, xact_start < query_start, host(client_addr), usename = current_user, "
        "datname = current_database()"
    )
    expected = "idle in transaction", "SELECT 'ä'", "ClientRead", True, "127.0.0.1", True, True
    wait_until(lambda: sessions.of(client, columns) == expected)
    count = "SELECT numbackends FROM pg_stat_database WHERE datname = current_database()"
    wait_until(lambda: sessions.rows(count) == [(2,)])


@quick_cases("far-*")
@pytest.mark.parametrize("is_holder_far", [False, True])
@pytest.mark.parametrize(
    ("held", "wanted", "modes"),
    [
        ("LOCK t IN SHARE MODE", "UPDATE t SET n = 1", ("ShareLock", "RowExclusiveLock")),
        ("ALTER TABLE t ADD m int", "BEGIN; LOCK t IN SHARE MODE", ("AccessExclusiveLock", "ShareLock")),
        (
            "SELECT pg_advisory_xact_lock(5)",
            "SELECT pg_advisory_lock_shared(5)",
            ("ExclusiveLock", "ShareLock"),
        ),
        ("UPDATE t SET n = 1 WHERE id = 1", "UPDATE t SET n = 2", None),
    ],
    ids=["table", "ddl", "advisory", "row"],
)
def test_a_waiter_and_its_blocker(sessions, held, wanted, modes, is_holder_far):
    near, far = sessions.open(), sessions.open_far()
    holder, waiter = (far, near) if is_holder_far else (near, far)
    holder.execute(f"BEGIN; {held}")
    outcome = sessions.start(waiter, wanted)
    wait_until(lambda: sessions.rows(BLOCKED) == [(waiter.pid, [holder.pid])])
    identity = ("locktype", "database", "relation", "page", "tuple", "transactionid", "classid", "objid")
    same = " AND ".join(f"h.{each} IS NOT DISTINCT FROM w.{each}" for each in identity)
    [found] = sessions.rows(
        "SELECT h.pid, w.pid, h.mode, w.mode "
        f"FROM pg_locks w JOIN pg_locks h ON {same} AND h.pid <> w.pid WHERE NOT w.granted AND h.granted"
    )
    assert found[:2] == (holder.pid, waiter.pid)
    assert modes in (None, found[2:])
    assert sessions.of(holder, "pg_terminate_backend(pid, 30000)") == (True,)
    assert sessions.rows(f"SELECT 1 FROM pg_stat_activity WHERE pid = {holder.pid}") == []
    assert outcome.result(30) == "00000"


def test_a_wait_within_the_other_server_and_a_queue(sessions):
    holder, first, second = sessions.open_far(), sessions.open_far(), sessions.open()
    holder.execute("BEGIN; LOCK t IN SHARE MODE")
    sessions.start(first, "BEGIN; LOCK t IN EXCLUSIVE MODE")
    assert sessions.rows(BLOCKED) == [(first.pid, [holder.pid])]
    sessions.start(second, "BEGIN; LOCK t IN SHARE MODE")
    wait_until(lambda: dict(sessions.rows(BLOCKED)) == {first.pid: [holder.pid], second.pid: [first.pid]})


def test_signals(sessions):
    client, warnings = sessions.open_far(), warnings_of(sessions.admin)
    outcome = sessions.start(client, SLEEP, SLEEPING)
    assert sessions.rows(f"SELECT pg_cancel_backend({client.pid})") == [(True,)]
    assert outcome.result(30) == "57014"
    outcome = sessions.start(client, SLEEP, SLEEPING)
    assert sessions.rows(f"SELECT pg_terminate_backend({client.pid}, 30000)") == [(True,)]
    assert outcome.result(30) == "57P01"
    assert sessions.rows(f"SELECT pg_cancel_backend({client.pid})") == [(False,)]
    assert warnings == [f"PID {client.pid} is not a PostgreSQL backend process"]


@quick_cases("far")
def test_a_role_needs_privileges(sessions):
    sessions.admin.execute("CREATE ROLE remote_watcher LOGIN PASSWORD 'secret'")
    client = sessions.open_far()
    try:
        with sessions.open(user="remote_watcher", password="secret") as watcher:
            query = f"SELECT query, state FROM pg_stat_activity WHERE pid = {client.pid}"
            assert watcher.execute(query).fetchall() == [("<insufficient privilege>", None)]
            for function in ("pg_cancel_backend", "pg_terminate_backend"):
                assert sqlstate(watcher, f"SELECT {function}({client.pid})") == "42501"
            same = sessions.open_far(user="remote_watcher", password="secret")
            assert watcher.execute(f"SELECT pg_terminate_backend({same.pid}, 30000)").fetchone() == (True,)
    finally:
        sessions.admin.execute("DROP ROLE remote_watcher")
    assert sqlstate(client, "SELECT 1") == "00000"


def test_a_password_does_not_leave_its_server(own, site):
    assert sqlstate(own.open_far(), "ALTER ROLE missing PASSWORD 'hunter2'") == "42704"
    received = repr(LockTable.of(site.store._dispatcher).listing.fetch())
    assert "ALTER ROLE missing" in received
    assert "hunter2" not in received


def test_a_python_client_blocks_as_pid_0_and_top_names_both(own, site):
    waiter = own.open_far()
    with site.store.session("batch") as batch, batch.begin(locks=True) as transaction:
        transaction.sql("UPDATE t SET n = 1 WHERE id = 1")
        outcome = own.start(waiter, "UPDATE t\n  SET n = 2")
        wait_until(lambda: own.rows(BLOCKED) == [(waiter.pid, [0])])
        _, waiting, blocking = (" ".join(x.split()) for x in format_waits(site.store).splitlines())
    assert waiting.startswith(f"pid {waiter.pid} of app")
    assert waiting.endswith("a row of t UPDATE t SET n = 2")
    assert blocking == "blocked by batch"
    assert outcome.result(30) == "00000"


def test_a_paused_server_is_omitted(own, site):
    near, far = own.open(), own.open_far()
    with paused(site.far):
        began_s = monotonic()
        assert own.rows(f"SELECT pid {OTHERS}") == [(near.pid,)]
        assert monotonic() - began_s < 10  # The pause lasts for 30 s.
    assert sorted(own.rows(f"SELECT pid {OTHERS}")) == sorted([(near.pid,), (far.pid,)])


def test_force_ends_the_sessions_of_the_other_server_first(own):
    own.admin.execute("CREATE DATABASE busy")
    user = own.open_far(dbname="busy")
    user.execute("CREATE TABLE u (a int)")
    user.execute("BEGIN; LOCK u")
    own.admin.execute("DROP DATABASE busy WITH (FORCE)")
    assert own.rows(f"SELECT pid {OTHERS}") == []
    assert sqlstate(user, "SELECT 1") == "57P01"


def cancel_request(server, pid, key):
    connection = socket.create_connection((server.host, server.port), timeout=30)
    connection.sendall(struct.pack("!iii", 12 + len(key), 80877102, pid) + key)
    return connection


def key_of(server, client):
    return server.server._admitted[client.pid]._cancel_key


@pytest.mark.parametrize("owner", ["far", "twin"])
def test_a_cancel_request_is_forwarded_and_needs_the_key(site, owner):
    with Spread(site.near, server := getattr(site, owner)) as sessions:
        client = sessions.open_far()
        outcome, key = sessions.start(client, SLEEP, SLEEPING), key_of(server, client)
        with cancel_request(site.near, client.pid, bytes(each ^ 1 for each in key)) as request:
            assert request.recv(1) == b""
        assert sessions.of(client, SLEEPING) == (True,)
        with cancel_request(site.near, client.pid, key) as request:
            assert request.recv(1) == b""
        assert outcome.result(30) == "57014"


def test_a_flood_of_cancel_requests_is_bounded(own, site, monkeypatch):
    peers, sizes = site.near.server.shared.peers, []
    broadcast = peers.broadcast
    monkeypatch.setattr(forwarding, "BATCH_MAX", 4)
    monkeypatch.setattr(peers, "broadcast", lambda batch: sizes.append(len(batch)) or broadcast(batch))
    with paused(site.far):
        for request in [cancel_request(site.near, pid, bytes(4)) for pid in range(1, 41)]:
            with request:
                assert request.recv(1) == b""
    assert max(sizes) == 4
    assert sum(sizes) < 40
    client = own.open_far()
    outcome = own.start(client, SLEEP, SLEEPING)
    cancel_request(site.near, client.pid, key_of(site.far, client)).close()
    assert outcome.result(30) == "57014"
