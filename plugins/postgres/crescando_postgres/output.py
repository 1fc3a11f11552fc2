"""The buffered output of a connection."""

import asyncio

CHUNK_BYTES = 64 * 1024


class Output:
    """Collects messages so that a response costs one system call, and applies backpressure."""

    __slots__ = (
        "_streamed",
        "_writable",
        "buffer",
        "is_blocked",
        "is_tls",
        "process_id",
        "transport",
        "write",
    )

    def __init__(self, transport: asyncio.Transport) -> None:
        self.transport = transport
        self.process_id = 0
        self.is_tls = self.is_blocked = False
        self.buffer = bytearray()
        """The bytes written since the last flush."""
        self.write = self.buffer.extend
        """Buffers complete messages."""
        self._streamed = 0
        self._writable: asyncio.Future[None] | None = None

    def flush(self) -> None:
        """Pass the buffered messages to the socket without waiting."""
        if buffer := self.buffer:
            data = bytes(buffer)
            del buffer[:]
            if not self.transport.is_closing():
                self.transport.write(data)

    async def drain(self) -> None:
        """Flush, and wait while the client does not read."""
        self._streamed += len(self.buffer)
        self.flush()
        if self._writable is not None:
            await asyncio.shield(self._writable)  # A cancelled statement must not end the backpressure.
        elif self._streamed >= CHUNK_BYTES:
            self._streamed = 0
            await asyncio.sleep(0)  # A client that reads quickly must not monopolize the loop.

    def block(self) -> None:
        if self._writable is None:
            self._writable, self.is_blocked = asyncio.get_running_loop().create_future(), True

    def unblock(self) -> None:
        if self._writable is not None:
            self._writable.set_result(None)
            self._writable, self.is_blocked = None, False
