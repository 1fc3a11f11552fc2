"""A recovery reads another node's files despite a lost connection, but not from a node that has left."""

import asyncio
from itertools import repeat
from types import SimpleNamespace

import pytest

from crescando.cluster.nodes.recovery.remote_disk import PeerLostError, RemoteSource
from crescando.roles.protocol.discovery import FileContent

CONTENT = FileContent(data=b"rows")


async def read(replies):
    async def request(*_):
        return next(replies)

    return await read_with(request, lambda node: None)


async def read_with(request, progressed_s):
    rpc = SimpleNamespace(request=request, progressed_s=progressed_s)
    source = RemoteSource(rpc, asyncio.get_running_loop(), "s2", "attempt")
    return await asyncio.to_thread(source.read, "generation-1/file")


def test_a_read_is_repeated_after_a_lost_connection():
    assert asyncio.run(read(iter([None, None, CONTENT]))) == b"rows"


def test_a_slow_read_is_requested_once_and_times_out_only_without_progress(monkeypatch):
    monkeypatch.setattr("crescando.cluster.nodes.recovery.remote_disk.REPLY_S", 0.001)
    requests, checks = [], []

    async def request(*arguments):
        requests.append(arguments)
        while len(checks) < 20:
            await asyncio.sleep(0.001)
        return CONTENT

    def progressed_s(node):
        checks.append(node)
        return len(checks)

    assert asyncio.run(read_with(request, progressed_s)) == b"rows"
    assert len(requests) == 1
    checks.clear()
    with pytest.raises(PeerLostError):
        asyncio.run(read_with(request, lambda node: 1.0))


@pytest.mark.parametrize("replies", [repeat(None), [FileContent(is_refused=True), CONTENT]])
def test_an_unreachable_or_refusing_node_has_left(replies):
    with pytest.raises(PeerLostError, match="s2 left"):
        asyncio.run(read(iter(replies)))
