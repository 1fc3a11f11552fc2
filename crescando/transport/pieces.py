"""Split long messages into frames of bounded size, so that urgent frames can pass between them.

A long message is a sequence of `PIECE` frames and one `LAST_PIECE`. Only one is in progress per direction.
"""

from collections import deque

from crescando.errors import RemoteProtocolError
from crescando.transport.framing import HEADER_BYTES, Body, FrameKind, header

PIECE_BYTES = 256 << 10
"""A piece takes 0.2 s at 10 Mbit/s. Smaller ones would cost throughput on fast links."""


class Backlog:
    """The messages that wait for room in a socket. `n_bytes` includes one header for each."""

    def __init__(self) -> None:
        self.n_bytes = 0
        self._messages: deque[bytes] = deque()
        self._offset = 0  # Bytes of the first message that were already taken.

    def append(self, message: bytes) -> None:
        self._messages.append(message)
        self.n_bytes += HEADER_BYTES + len(message)

    def take(self) -> bytes:
        """Remove and return the next frames: at least `PIECE_BYTES` if available, and at most about twice."""
        frames: list[Body] = []
        n_before = self.n_bytes
        while self._messages and n_before - self.n_bytes < PIECE_BYTES:
            kind, body = self._take_frame()
            frames += header(kind, body), body
        return b"".join(frames)

    def _take_frame(self) -> tuple[FrameKind, Body]:
        message, start = self._messages[0], self._offset
        if len(message) - start > PIECE_BYTES:
            self._offset += PIECE_BYTES
            self.n_bytes -= PIECE_BYTES
            return FrameKind.PIECE, memoryview(message)[start : self._offset]
        self._messages.popleft()
        self._offset = 0
        self.n_bytes -= HEADER_BYTES + len(message) - start
        if start:
            return FrameKind.LAST_PIECE, memoryview(message)[start:]
        return FrameKind.MESSAGE, message


class Reassembly:
    """The part of a long message that has arrived."""

    def __init__(self) -> None:
        self.received = bytearray()

    def add(self, piece: Body, message_bytes_max: int) -> None:
        """Append a piece, or raise `RemoteProtocolError` if the message becomes too long."""
        if len(self.received) + len(piece) > message_bytes_max:
            raise RemoteProtocolError(
                f"a message exceeds the limit of {message_bytes_max} bytes for this peer"
            )
        self.received += piece

    def take(self) -> Body:
        """Remove and return the complete message."""
        message, self.received = self.received, bytearray()
        return memoryview(message)
