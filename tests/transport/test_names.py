"""Lookups of host names, against a resolver that can hang."""

import asyncio
import socket
import threading

import pytest

from crescando.transport.names import Resolver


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
