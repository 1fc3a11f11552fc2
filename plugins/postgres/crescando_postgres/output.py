"""The buffered output of a connection."""

from __future__ import annotations

import asyncio

CHUNK_BYTES = 64 * 1024


class Output:
    """Collects messages so that a response costs one system call, and applies backpressure."""

    __slots__ = ("_parts", "_streamed", "_writable", "is_tls", "n_bytes", "process_id", "transport")

    def __init__(self, transport: asyncio.Transport) -> None:
        self.transport = transport
        self.process_id = 0
        self.is_tls = False
        self.n_bytes = 0
        """Bytes written since the last flush."""
        self._parts: list[bytes] = []
        self._streamed = 0
        self._writable: asyncio.Future[None] | None = None

    def write(self, data: bytes) -> None:
        """Buffer complete messages."""
        self._parts.append(data)
        self.n_bytes += len(data)

    def flush(self) -> None:
        """Pass the buffered messages to the socket without waiting."""
        if self._parts:
            data = b"".join(self._parts)
            self._parts.clear()
            self.n_bytes = 0
            if not self.transport.is_closing():
                self.transport.write(data)

    async def drain(self) -> None:
        """Flush, and wait while the client does not read."""
        self._streamed += self.n_bytes
        self.flush()
        if self._writable is not None:
            await asyncio.shield(self._writable)  # A cancelled statement must not end the backpressure.
        elif self._streamed >= CHUNK_BYTES:
            self._streamed = 0
            await asyncio.sleep(0)  # A client that reads quickly must not monopolize the loop.

    @property
    def is_blocked(self) -> bool:
        return self._writable is not None

    def block(self) -> None:
        if self._writable is None:
            self._writable = asyncio.get_running_loop().create_future()

    def unblock(self) -> None:
        if self._writable is not None:
            self._writable.set_result(None)
            self._writable = None
