"""Lookups of host names, against a resolver that can hang."""

import asyncio
import socket
import threading

import pytest

import crescando
from crescando.certificates import Authority
from crescando.transport import names
from crescando.transport.names import Resolver, first_connected


def test_a_hanging_lookup_runs_once_and_delays_no_other(monkeypatch):
    asked, has_timed_out = [], threading.Event()

    def getaddrinfo(host, port, **_):
        asked.append(host)
        if host == "lost":
            has_timed_out.wait(60)
            raise socket.gaierror("no answer")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.2", 0))]

    async def dial():
        resolver = Resolver()
        last, *abandoned = (asyncio.create_task(resolver.resolve("lost")) for _ in range(50))
        assert await resolver.resolve("db1") == ["127.0.0.2"]
        assert await resolver.resolve("::1") == ["::1"]
        for task in abandoned:
            task.cancel()
        await asyncio.wait(abandoned)
        has_timed_out.set()
        with pytest.raises(OSError, match="no answer"):
            await last

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    asyncio.run(dial())
    assert sorted(asked) == ["db1", "lost"]


def test_last_addresses_serve_while_the_name_service_fails_or_hangs(monkeypatch):
    answers, is_over = ["127.0.0.2", socket.gaierror("down"), None, "127.0.0.3"], threading.Event()

    def getaddrinfo(host, port, **_):
        if (answer := answers.pop(0)) is None:
            is_over.wait(60)
            answer = answers.pop(0)
        if isinstance(answer, OSError):
            raise answer
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (answer, 0))]

    async def dial():
        resolver = Resolver()
        assert [await resolver.resolve("db1") for _ in range(3)] == [["127.0.0.2"]] * 3
        monkeypatch.setattr(names, "LOOKUP_S", 60)
        waiting = asyncio.create_task(resolver.resolve("db1"))
        await asyncio.sleep(0)
        is_over.set()
        assert await waiting == ["127.0.0.3"]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    asyncio.run(dial())


def test_families_alternate_and_a_scope_is_kept(monkeypatch):
    six = [(socket.AF_INET6, 0, 0, "", (f"fe80::{n}", 0, 0, 2 * (n == 1))) for n in (1, 2, 3)]
    four = [(socket.AF_INET, 0, 0, "", (f"127.0.0.{n}", 0)) for n in (1, 1, 2)]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: six + four)
    found = asyncio.run(Resolver().resolve("db1"))
    assert found == ["fe80::1%2", "127.0.0.1", "fe80::2", "127.0.0.2", "fe80::3"]


def test_silent_address_delays_the_next_only_briefly():
    with socket.create_server(("127.0.0.1", 0)) as working:
        port = working.getsockname()[1]
        # A full backlog drops further requests, as a firewall does.
        with (
            socket.create_server(("127.0.0.2", port), backlog=0),
            socket.create_connection(("127.0.0.2", port)),
        ):
            connecting = first_connected(["127.0.0.2", "127.0.0.3", "127.0.0.1"], port)
            with asyncio.run(asyncio.wait_for(connecting, 30)) as connected:
                assert connected.getpeername() == ("127.0.0.1", port)
    with pytest.raises(ConnectionRefusedError):
        asyncio.run(first_connected(["127.0.0.3", "127.0.0.1"], port))


def test_a_client_passes_an_address_that_accepts_but_never_responds(tmp_path, monkeypatch):
    Authority.create(tmp_path).issue("client/app")
    look_up = socket.getaddrinfo

    def getaddrinfo(host, *args, **options):
        hosts = ["127.0.0.2", "127.0.0.1"] if host == "db.test" else [host]
        return [found for each in hosts for found in look_up(each, *args, **options)]

    with crescando.open() as served:
        port = int(served.serve(tls=tmp_path).rpartition(":")[2])
        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        with (
            socket.create_server(("127.0.0.2", port)),
            crescando.connect(f"crescando://db.test:{port}", tls=tmp_path) as store,
        ):
            store.sql("CREATE TABLE t AS SELECT 1 AS n")
        assert served.sql("SELECT n FROM t").rows() == [(1,)]
