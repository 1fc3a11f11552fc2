"""Limits, flow control, cancellation and clients that disappear."""

import asyncio
import contextlib
import socket
import struct
import threading
import time
import types

import pytest
from crescando_postgres import Limits, ServerThread
from crescando_postgres.session import Session
from postgres_socket import Client, frame, logged_in, query, sqlstates, startup, wait_until

from crescando.errors import SpecError

KIB = 1024
BIG_RESPONSE = frame(b"d", b"x" * 64 * KIB)


@pytest.fixture
def serve(server):
    """Start another server with the given limits on the shared store."""
    with contextlib.ExitStack() as stack:
        yield lambda **limits: stack.enter_context(ServerThread(server.store, limits=Limits(**limits)))


@pytest.fixture
def probe(server, monkeypatch):
    """Add three statements: WAIT never ends, WORK blocks the loop for 1 ms, and BIG returns 64 KiB."""
    wait_until(lambda: server.server.n_connections == 0)  # Those of earlier tests must not count.
    seen = types.SimpleNamespace(waiting=threading.Event(), cancels=0, handled=[])
    handle, cancel = Session.handle, Session.cancel

    async def probing_handle(self, kind, body):
        seen.handled.append(body[:4])
        if body == b"WAIT\0":
            seen.waiting.set()
            await asyncio.Event().wait()
        elif body == b"WORK\0":
            time.sleep(0.001)
        elif body == b"BIG\0":
            self._output.write(BIG_RESPONSE)
        else:
            await handle(self, kind, body)

    def counting_cancel(self):
        seen.cancels += 1
        cancel(self)

    monkeypatch.setattr(Session, "handle", probing_handle)
    monkeypatch.setattr(Session, "cancel", counting_cancel)
    return seen


def is_served(client):
    return (b"C", b"SELECT 1\0") in client.run("SELECT 1")


def send_cancel(server, key):
    with Client(server.port) as client:
        client.send(frame(b"", struct.pack("!I", 80877102) + key))
        assert client.receive() == []


def test_connections_beyond_the_limit_are_refused(serve):
    server = serve(max_connections=2)
    with logged_in(server) as first:
        with logged_in(server), Client(server.port) as third:
            assert sqlstates(third.log_in(server.password)) == ["53300"]
        wait_until(lambda: server.server.n_connections == 1)
        with logged_in(server) as fourth:
            assert is_served(first)
            assert is_served(fourth)


def test_silent_connections_do_not_lock_clients_out(serve):
    server = serve(max_pending_logins=2)
    with Client(server.port) as oldest, Client(server.port) as newer:
        for each in (oldest, newer):
            each.send(startup())
            each.receive(b"R")
        with logged_in(server) as client:
            assert is_served(client)
        assert sqlstates(oldest.receive()) == ["53300"]


def test_a_login_has_a_time_limit(serve):
    with Client(serve(login_timeout_s=0.02).port) as client:
        client.send(startup()[:9])
        assert sqlstates(client.receive()) == ["57014"]


@pytest.mark.parametrize(
    ("data", "sqlstate"),
    [
        (b"Q" + struct.pack("!i", 2**26 + 1), "54000"),
        (b"Q" + struct.pack("!i", 3), "08P01"),
        (b"Q" + struct.pack("!i", -1), "08P01"),
        (frame(b"?"), "08P01"),
        (frame(b"p", b"password\0"), "08P01"),
    ],
)
def test_a_bad_header_closes_the_connection(server, data, sqlstate):
    with logged_in(server) as client:
        client.send(data)
        assert sqlstates(client.receive()) == [sqlstate]


def test_messages_may_arrive_in_fragments(server):
    with logged_in(server) as client:
        for byte in query("SELECT 1"):
            client.send(bytes([byte]))
        sizes = range(64 * KIB - 7, 64 * KIB + 2)
        client.send(*(frame(b"d", b"x" * size) for size in sizes), query("SELECT 1"))
        first, second = client.receive(b"Z"), client.receive(b"Z")
    assert first == second
    assert (b"C", b"SELECT 1\0") in first


def test_large_messages_share_one_budget(serve):
    server = serve(max_message_bytes=300 * KIB, max_buffered_bytes=300 * KIB)
    large = frame(b"d", b"x" * 200 * KIB)  # Ignored outside COPY.
    with logged_in(server) as first, logged_in(server) as second, logged_in(server) as third:
        first.send(large[:-1])
        wait_until(lambda: server.server.buffered_bytes >= 200 * KIB)
        with contextlib.suppress(ConnectionError):
            second.send(large)
        assert sqlstates(second.receive()) == ["53200"]
        assert is_served(third)
        first.send(large[-1:], large)
        assert is_served(first)
        assert server.server.buffered_bytes == 0


def test_a_client_that_stalls_in_a_large_message_is_disconnected(serve):
    server = serve(stall_timeout_s=0.03)
    with logged_in(server) as idle, logged_in(server) as client:
        client.send(frame(b"d", b"x" * 200 * KIB)[:-1])
        assert sqlstates(client.receive()) == ["08006"]
        assert server.server.buffered_bytes == 0
        assert is_served(idle)


def test_a_client_that_does_not_read_is_paused_and_can_resume(server, probe):
    with logged_in(server) as client, logged_in(server) as other:
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 * KIB)
        client.send(query("BIG") * 300)
        wait_until(lambda: any(each._output.is_blocked for each in list(server.server._admitted.values())))
        assert is_served(other)
        assert probe.handled.count(b"BIG\0") < 200
        assert all(client.read(len(BIG_RESPONSE)) == BIG_RESPONSE for _ in range(300))


def test_by_default_only_a_pause_within_a_message_is_limited(server, probe, monkeypatch):
    monkeypatch.setattr("crescando_postgres.connection.PAUSE_S_MAX", 0.0)
    with logged_in(server) as reader, logged_in(server) as sender:
        reader.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 * KIB)
        reader.send(query("BIG") * 300)
        wait_until(lambda: any(each._output.is_blocked for each in list(server.server._admitted.values())))
        sender.send(frame(b"d", b"x" * 200 * KIB)[:-1])
        assert sqlstates(sender.receive()) == ["08006"]
        assert all(reader.read(len(BIG_RESPONSE)) == BIG_RESPONSE for _ in range(300))


def test_a_client_that_never_reads_is_disconnected(serve, probe):
    server = serve(stall_timeout_s=0.03)
    with logged_in(server) as client:
        client.send(query("BIG") * 5000)
        wait_until(lambda: server.server.n_connections == 0)
    assert len(probe.handled) < 1000


def test_input_is_not_read_ahead_without_bound(serve, probe):
    server = serve()
    with logged_in(server) as client:
        client.send(query("WAIT"))
        client.socket.settimeout(0.1)
        with pytest.raises(TimeoutError):
            client.send(frame(b"S") * 10_000_000)
        assert max(len(each._input) for each in list(server.server._admitted.values())) <= 128 * KIB


def test_a_response_does_not_wait_for_the_next_statement(server, probe):
    with logged_in(server) as client:
        client.send(query("SELECT 1"), query("WAIT"))
        assert client.receive(b"Z")[-1] == (b"Z", b"I")


def test_a_pipeline_does_not_starve_other_clients(serve, probe):
    server = serve()
    with logged_in(server) as busy, logged_in(server) as other:
        busy.send(query("WORK") * 5000)
        wait_until(lambda: probe.handled)
        other.send(frame(b"S"))
        assert other.receive(b"Z") == [(b"Z", b"I")]
        assert len(probe.handled) < 5000


@pytest.mark.parametrize("n_pipelined", [0, 14_000], ids=["reading", "paused"])
def test_a_client_that_dies_in_a_statement_is_cleaned_up(serve, probe, n_pipelined):
    server = serve(stall_timeout_s=0.02)  # Shortens the interval of the checks.
    with logged_in(server) as client:
        client.send(query("WAIT"), frame(b"S") * n_pipelined)
        probe.waiting.wait(60)
    wait_until(lambda: server.server.n_connections == 0)
    assert (probe.cancels, probe.handled) == (1, [b"WAIT"])


def test_a_client_that_dies_in_a_transaction_or_copy_writes_nothing(serve):
    server = serve()
    server.store.sql("CREATE TABLE dying (k INT PRIMARY KEY)")
    with logged_in(server) as client:
        assert client.run("BEGIN; INSERT INTO dying VALUES (1)")[-1] == (b"Z", b"T")
    with logged_in(server) as client:
        client.send(query("COPY dying FROM STDIN"), frame(b"d", b"2\n3\n"))
        assert client.receive(b"G")[-1][0] == b"G"
    wait_until(lambda: server.server.n_connections == 0)
    with logged_in(server) as client:
        assert (b"C", b"INSERT 0 3\0") in client.run("INSERT INTO dying VALUES (1), (2), (3)")


def test_statements_before_terminate_run(serve, probe):
    server = serve()
    with logged_in(server) as client:
        client.send(query("WORK") * 20, frame(b"X"))
    wait_until(lambda: server.server.n_connections == 0)
    assert probe.handled == [b"WORK"] * 20


@pytest.mark.parametrize("version", [(3, 0), (3, 2)])
def test_only_the_right_key_cancels_even_on_a_full_server(serve, probe, version):
    server = serve(max_connections=1)
    with logged_in(server, version=version) as client:
        key = client.key
        for wrong in (
            key[:-1] + bytes([key[-1] ^ 1]),
            key[:-1],
            key[:4],
            key + b"\0",
            bytes(4) + key[4:],
            b"",
        ):
            send_cancel(server, wrong)
        assert probe.cancels == 0
        send_cancel(server, key)
        assert probe.cancels == 1
        assert is_served(client)


def test_closing_the_server_reports_57p01_and_rolls_back(serve, probe):
    server = serve()
    server.store.sql("CREATE TABLE closing (k INT PRIMARY KEY)")
    with logged_in(server) as writing, logged_in(server) as busy, Client(server.port) as new:
        assert writing.run("BEGIN; INSERT INTO closing VALUES (1)")[-1] == (b"Z", b"T")
        new.send(startup())
        new.receive(b"R")
        busy.send(query("WAIT"))
        probe.waiting.wait(60)
        server.close()
        assert [sqlstates(each.receive()) for each in (writing, busy, new)] == [["57P01"]] * 3
    assert server.store.sql("SELECT * FROM closing").rows() == []


@pytest.mark.parametrize(
    "limits", [{"max_connections": 0}, {"login_timeout_s": float("nan")}, {"max_buffered_bytes": 1}]
)
def test_invalid_limits_are_refused(limits):
    with pytest.raises(SpecError, match="must be"):
        Limits(**limits)
