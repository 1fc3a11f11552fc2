"""A recovery reads another node's files despite a lost connection, but not from a node that has left."""

import asyncio
from itertools import repeat
from types import SimpleNamespace

import pytest

from crescando.nodes.recovery.remote_disk import PeerLostError, RemoteSource
from crescando.protocol.discovery import FileContent

CONTENT = FileContent(data=b"rows")


async def read(replies):
    async def request(*_):
        return next(replies)

    source = RemoteSource(SimpleNamespace(request=request), asyncio.get_running_loop(), "s2", "attempt")
    return await asyncio.to_thread(source.read, "generation-1/file")


def test_a_read_is_repeated_after_a_lost_connection():
    assert asyncio.run(read(iter([None, None, CONTENT]))) == b"rows"


@pytest.mark.parametrize("replies", [repeat(None), [FileContent(is_refused=True), CONTENT]])
def test_an_unreachable_or_refusing_node_has_left(replies):
    with pytest.raises(PeerLostError, match="s2 left"):
        asyncio.run(read(iter(replies)))
