"""The timeouts and TCP keepalives that end the session of a silent client, and release its locks."""

import ctypes
import random
import socket
import struct
import sys
import time
from contextlib import ExitStack

import psycopg
import pytest
from crescando_postgres.session.timeouts import SessionTimeouts
from postgres_socket import Client, frame, logged_in, query, sqlstates, startup, wait_until

from tests.scale import scaled

IN_TRANSACTION, IDLE, TRANSACTION = (
    "idle_in_transaction_session_timeout",
    "idle_session_timeout",
    "transaction_timeout",
)

# They differ, so that two timeouts never expire together.
DURATIONS = {IN_TRANSACTION: "2s", IDLE: "2s", TRANSACTION: "3s"}
WINDOW_S = 5
SLEEP = f"SELECT pg_sleep({WINDOW_S + 2})"
UNSYNCED = "a statement without Sync"
ENDINGS = {"25P03", "25P04", "57P05"}

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's socket options")


def enable(name, scope="SESSION"):
    return f"SET {scope} {name} = '{DURATIONS[name]}'"


def encoded(step):
    if step != UNSYNCED:
        return query(step)
    return frame(b"P", b"\0SELECT 1\0\0\0") + frame(b"B", bytes(8)) + frame(b"E", bytes(5)) + frame(b"H")


def ending(client, timeout_s):
    """Return the SQLSTATE with which the server ends a connection, or None if it stays open."""
    client.socket.settimeout(timeout_s)
    try:
        return sqlstates(client.receive())[-1]
    except TimeoutError:
        return None


def endings(connect, programs, expected=()):
    """Run programs side by side. An `expected` ending may be late, since the machine can be busy."""
    with ExitStack() as stack:
        clients = [stack.enter_context(connect()) for _ in programs]
        for client, program in zip(clients, programs, strict=True):
            client.send(*map(encoded, program))
        time.sleep(WINDOW_S)
        timeouts_s = [5 if each else 0.005 for each in expected] or [0.005] * len(programs)
        return list(map(ending, clients, timeouts_s))


# The endings are those of PostgreSQL 18.
CASES = [
    ([enable(IN_TRANSACTION), "BEGIN"], "25P03"),
    ([enable(IN_TRANSACTION), "BEGIN", "SELECT 1 / 0"], "25P03"),
    ([enable(IN_TRANSACTION), "BEGIN", "COMMIT"], None),
    ([enable(IN_TRANSACTION), "BEGIN", SLEEP], None),
    ([enable(IN_TRANSACTION), "BEGIN", UNSYNCED], None),
    (["BEGIN", enable(IN_TRANSACTION, "LOCAL")], "25P03"),
    (["BEGIN", enable(IN_TRANSACTION, "LOCAL"), "SELECT 1 / 0"], None),
    ([enable(IDLE)], "57P05"),
    ([enable(IDLE), "BEGIN"], None),
    ([enable(IDLE), "RESET ALL"], None),
    ([enable(TRANSACTION)], None),
    ([enable(TRANSACTION), SLEEP], "25P04"),
    ([f"{enable(TRANSACTION)}; {SLEEP}"], "25P04"),
    ([enable(TRANSACTION), UNSYNCED], "25P04"),
    ([enable(TRANSACTION), "BEGIN", "COMMIT AND CHAIN"], "25P04"),
    ([enable(TRANSACTION), "BEGIN", "SELECT 1 / 0"], None),
    ([enable(TRANSACTION), "BEGIN", "SAVEPOINT s"], "25P04"),
    ([enable(TRANSACTION), "BEGIN", f"SET {TRANSACTION} = 0"], None),
    ([enable(TRANSACTION), "BEGIN", f"SET {TRANSACTION} = '1h'"], "25P04"),
    ([enable(TRANSACTION), enable(IN_TRANSACTION), "BEGIN"], "25P03"),
]


# In PostgreSQL 18, any error stops the timer, although the transaction keeps the locks before its savepoint.
DIFFERENCE = ([enable(TRANSACTION), "BEGIN", "SAVEPOINT s", "SELECT 1 / 0", "ROLLBACK TO s"], "25P04")


def test_sessions_end_as_expected(server):
    cases = [*CASES, DIFFERENCE]
    programs, expected = zip(*cases, strict=True)
    found = endings(lambda: logged_in(server), programs, expected)
    assert list(zip(programs, found, strict=True)) == cases


def random_program(rng, names):
    def setting():
        name = rng.choice(names)
        as_function = f"SELECT set_config('{name}', '{DURATIONS[name]}', {rng.choice(['true', 'false'])})"
        return rng.choice([enable(name), enable(name), enable(name, "LOCAL"), as_function, f"RESET {name}"])

    others = ["BEGIN", "BEGIN", "COMMIT", "COMMIT AND CHAIN", "ROLLBACK", "SAVEPOINT s", "ROLLBACK TO s"]
    others += ["SELECT 1", "SELECT 1 / 0", "BEGIN; SAVEPOINT s"]
    steps = [setting() if rng.random() < 0.4 else rng.choice(others) for _ in range(rng.randint(1, 5))]
    program = [setting(), *steps, *rng.choice([[], [], [SLEEP], [UNSYNCED]])]
    may_meet_difference = TRANSACTION in str(program) and "SAVEPOINT" in str(program)
    return random_program(rng, names) if may_meet_difference else program


def has_transaction_timeout(source_server):
    with source_server.connect() as connection:
        return connection.info.server_version >= 170_000


def reference_client(source_server):
    client = Client(source_server.port)
    client.send(startup(user="bench", database="postgres"))
    assert client.receive(b"Z")[-1] == (b"Z", b"I")
    return client


def test_cases_are_those_of_postgresql(source_server):
    cases = [each for each in CASES if has_transaction_timeout(source_server) or TRANSACTION not in str(each)]
    programs, expected = zip(*cases, strict=True)
    found = endings(lambda: reference_client(source_server), programs, expected)
    assert list(zip(programs, found, strict=True)) == cases


@pytest.mark.parametrize("seed", range(scaled(1, 10)))
def test_random_sessions_end_as_in_postgresql(source_server, server, seed):
    names = list(DURATIONS) if has_transaction_timeout(source_server) else [IN_TRANSACTION, IDLE]
    rng = random.Random(seed)
    programs = [random_program(rng, names) for _ in range(25)]
    expected = endings(lambda: reference_client(source_server), programs)
    assert None in expected
    assert ENDINGS.intersection(expected)
    found = endings(lambda: logged_in(server), programs, expected)
    assert [each for each in zip(programs, expected, found, strict=True) if each[1] != each[2]] == []


def test_comparison_finds_a_timeout_that_ignores_the_state(server, monkeypatch):
    deadline = SessionTimeouts._deadline

    def always_idle(self):
        self.idle_since_s = self._transaction.activity.connected_s
        return deadline(self)

    monkeypatch.setattr(SessionTimeouts, "_deadline", always_idle)
    assert endings(lambda: logged_in(server), [[enable(IN_TRANSACTION), "BEGIN", SLEEP]]) == ["25P03"]


def test_messages_restart_the_idle_timeout_but_not_that_of_the_transaction(server):
    with logged_in(server, options=f"-c {IN_TRANSACTION}=3s -c {TRANSACTION}=5s") as client:
        received = client.run("BEGIN")
        for _ in range(600):
            if sqlstates(received):
                break
            time.sleep(0.1)
            received = client.run("SELECT 1")
    assert sqlstates(received) == ["25P04"]


@pytest.mark.parametrize("name", [IN_TRANSACTION, TRANSACTION])
def test_timeout_of_a_role_rolls_back_an_abandoned_migration(fresh_server, name):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as db:
        db.execute("CREATE TABLE carts (id int PRIMARY KEY)")
        db.execute(f"CREATE ROLE migrator SUPERUSER LOGIN PASSWORD '{fresh_server.password}'")
        db.execute(f"ALTER ROLE migrator SET {name} = '3s'")
        with logged_in(fresh_server, user="migrator") as migration:
            assert not sqlstates(migration.run("BEGIN; ALTER TABLE carts ADD COLUMN coupon text"))
            db.execute("SET lock_timeout = '60s'")
            assert db.execute("INSERT INTO carts VALUES (1) RETURNING *").fetchall() == [(1,)]
            assert ending(migration, 60) == ("25P04" if name == TRANSACTION else "25P03")


def test_transaction_timeout_ends_a_lock_wait_without_an_effect(fresh_server):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as db, logged_in(fresh_server) as waiter:
        db.execute("CREATE TABLE counts (id int PRIMARY KEY, n int); INSERT INTO counts VALUES (1, 0)")
        db.execute("BEGIN; UPDATE counts SET n = n + 1")
        waiter.run(enable(TRANSACTION))
        assert sqlstates(waiter.run("UPDATE counts SET n = n + 10 WHERE id = 1")) == ["25P04"]
        db.execute("COMMIT")
        assert db.execute("SELECT n FROM counts FOR UPDATE").fetchall() == [(1,)]


def test_error_undoes_the_settings_since_a_savepoint(server):
    with logged_in(server) as client:
        client.run("BEGIN; SET application_name = 'kept'; SAVEPOINT s; SET application_name = 'undone'")
        assert (b"S", b"application_name\0kept\0") in client.run("SELECT 1 / 0")


def server_socket(server, pid):
    return server.server.shared.backends.get(pid).output.transport.get_extra_info("socket")


def tcp_options(connection):
    options = socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT, socket.TCP_USER_TIMEOUT
    return [connection.getsockopt(socket.IPPROTO_TCP, each) for each in options]


@linux_only
def test_keepalives_follow_the_settings(server):
    with psycopg.connect(server.conninfo, autocommit=True) as db:
        connection = server_socket(server, db.info.backend_pid)
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert tcp_options(connection) == [60, 10, 6, 0]
        db.execute("SET tcp_keepalives_idle = '2min'; SET tcp_keepalives_interval = 100000")
        db.execute("SET tcp_keepalives_count = 2; SET tcp_user_timeout = '30s'")
        assert tcp_options(connection) == [120, 32_767, 2, 30_000]
        assert db.execute("SHOW tcp_keepalives_idle").fetchone() == ("120",)
        db.execute("RESET ALL; SET tcp_keepalives_idle = 0")
        assert tcp_options(connection) == [60, 10, 6, 0]


@pytest.mark.parametrize("assignment", ["idle = -1", "idle = soon", "idle = 2147483648", "count = '1s'"])
def test_invalid_keepalive_setting_is_refused(server, assignment):
    with logged_in(server) as client:
        assert sqlstates(client.run(f"SET tcp_keepalives_{assignment}")) == ["22023"]


def discard_all_packets(connection):
    """Make a socket as silent as one whose host has lost power, with a filter that accepts nothing."""
    so_attach_filter, bpf_return = 26, 0x06
    program = ctypes.create_string_buffer(struct.pack("HBBI", bpf_return, 0, 0, 0))
    connection.setsockopt(
        socket.SOL_SOCKET, so_attach_filter, struct.pack("HP", 1, ctypes.addressof(program))
    )


@linux_only
def test_vanished_client_loses_its_locks(fresh_server):
    options = "-c tcp_keepalives_idle=1 -c tcp_keepalives_interval=1 -c tcp_keepalives_count=2"
    with (
        psycopg.connect(fresh_server.conninfo, autocommit=True) as db,
        logged_in(fresh_server, options=options) as client,
    ):
        db.execute("CREATE TABLE carts (id int PRIMARY KEY)")
        client.run("SELECT pg_advisory_lock(1); BEGIN; ALTER TABLE carts ADD COLUMN coupon text")
        assert db.execute("SELECT pg_try_advisory_lock(1)").fetchone() == (False,)
        discard_all_packets(client.socket)
        db.execute("SET lock_timeout = '60s'")
        assert db.execute("INSERT INTO carts VALUES (1) RETURNING *").fetchall() == [(1,)]
        db.execute("SELECT pg_advisory_lock(1)")
        wait_until(lambda: fresh_server.server.n_connections == 1)
