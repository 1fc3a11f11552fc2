"""Read another storage node's data directory over TLS while the cluster recovers."""

import asyncio
import math
from contextlib import suppress

from crescando.cluster.nodes.discovery import REPLY_S, NodeClient
from crescando.composition.durability.disk import Disk
from crescando.errors import DiskError
from crescando.roles.protocol.discovery import DiscoveryReply, FileContent, ReadFile, node_of

CHUNK_BYTES = 512 << 10
TRIES, PAUSE_S = 5, 0.1


class PeerLostError(Exception):
    """A node left the recovery in progress."""


def serve_file(disk: Disk, request: ReadFile) -> FileContent:
    """Answer a request for a directory listing or a chunk of a file within a generation."""
    if not request.path.startswith("generation-") or ".." in request.path.split("/") or "\0" in request.path:
        return FileContent(is_refused=True)
    try:
        if request.offset < 0:
            return FileContent(names=tuple(disk.names(request.path)))
        size = request.size if 0 < request.size < CHUNK_BYTES else CHUNK_BYTES
        return FileContent(data=disk.read(request.path, request.offset, size))
    except DiskError as error:
        return FileContent(problem=error.problem)


class RemoteSource:
    """A `ReadableDisk` on another node, for the recovery attempt `view`. Its methods block."""

    def __init__(self, rpc: NodeClient, loop: asyncio.AbstractEventLoop, node: str, view: str) -> None:
        self._rpc, self._loop, self._node, self._view = rpc, loop, node, view

    def describe(self, path: str) -> str:
        return f"{path} on {self._node}"

    def names(self, path: str) -> list[str]:
        return list(self._request(path, -1).names)

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        data = bytearray()
        while len(data) != size:
            n_wanted = CHUNK_BYTES if size < 0 else min(CHUNK_BYTES, size - len(data))
            chunk = self._request(path, offset + len(data), n_wanted).data
            data += chunk
            if len(chunk) < n_wanted:
                break
        return bytes(data)

    async def _reply_to(self, request: ReadFile) -> DiscoveryReply | None:
        """Repeat a read whose connection was lost, which does not mean that the node has left."""
        for _ in range(TRIES):
            if (reply := await self._rpc.request(node_of(self._node), request, math.inf)) is not None:
                return reply
            await asyncio.sleep(PAUSE_S)
        return None

    def _wait_for(self, request: ReadFile) -> DiscoveryReply | None:
        """Wait while the reply makes progress. This thread keeps the time, because the loop may stop."""
        pending = asyncio.run_coroutine_threadsafe(self._reply_to(request), self._loop)
        while True:
            before_s = self._rpc.progressed_s(node_of(self._node))
            with suppress(TimeoutError):
                return pending.result(REPLY_S)
            if self._rpc.progressed_s(node_of(self._node)) == before_s:
                pending.cancel()
                return None

    def _request(self, path: str, offset: int, size: int = 0) -> FileContent:
        reply = self._wait_for(ReadFile(self._view, path, offset, size))
        if not isinstance(reply, FileContent) or reply.is_refused:
            raise PeerLostError(f"{self._node} left the recovery")
        if reply.problem:
            raise DiskError(self.describe(path), reply.problem)
        return reply
