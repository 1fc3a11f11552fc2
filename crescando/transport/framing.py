"""Split a byte stream into frames, each a fixed header followed by a body.

Invariants:

- The header is validated first, so an oversized frame is refused before its body is buffered.
- A body is delivered only if its checksum matches.
- The chunks of an incomplete frame are joined once, when the frame is complete.
- A large body is a view of the receive buffer. The consumer copies what it retains, so that it does not keep
  the whole buffer alive.
"""

import struct
from collections.abc import Callable
from enum import IntEnum
from zlib import crc32

from crescando.errors import RemoteProtocolError
from crescando.transport.causes import MAGIC_BYTES, guess_protocol

MAGIC = int.from_bytes(MAGIC_BYTES, "little")

VERSION = 2

_HEADER = struct.Struct("<QII")
"""Magic (4 bytes), version (2) and kind (2) as one integer; body length; CRC-32.

The CRC covers the body and is seeded with the kind and length. It detects corruption that TLS does not cover.
"""

HEADER_BYTES = _HEADER.size

VIEW_BYTES = 4096
"""Smaller bodies are copied, which is cheaper than creating a view."""

Body = bytes | memoryview


class FrameKind(IntEnum):
    HELLO = 1
    """The dialler names itself and the process it wants."""
    WELCOME = 2
    """The listener accepts the connection."""
    REFUSE = 3
    """Either side refuses the connection, with a reason."""
    CONFIRM = 4
    """The dialler acknowledges the welcome, which establishes the connection."""
    MESSAGE = 5
    """An encoded message."""
    PING = 6
    """A keepalive request, sent when nothing has been received for a while."""
    PONG = 7
    """The reply to a ping."""
    WHO = 8
    """A request for the processes at this address."""
    HERE = 9
    """The reply to `WHO`."""
    PIECE = 10
    """A part of a long message."""
    LAST_PIECE = 11
    """The part that completes a long message."""
    RECEIPT = 12
    """The sender of this frame has read part of a message."""


_HEADS = {kind: MAGIC | VERSION << 32 | int(kind) << 48 for kind in FrameKind}
_KINDS = {head: kind for kind, head in _HEADS.items()}

FrameHandler = Callable[[FrameKind, Body], bool]
"""Handles a frame; returns False to stop parsing."""


def header(kind: FrameKind, body: Body) -> bytes:
    n_bytes = len(body)
    return _HEADER.pack(_HEADS[kind], n_bytes, crc32(body, kind << 28 ^ n_bytes))


class Framer:
    """Parses one direction of a stream. `body_bytes_max` may be raised once the peer is authenticated."""

    def __init__(self, body_bytes_max: int) -> None:
        self.body_bytes_max = body_bytes_max
        self.is_mid_frame = False
        self._chunks: list[bytes | bytearray] = []
        self._n_buffered = 0
        self._n_needed = HEADER_BYTES

    def feed(self, data: bytes, on_frame: FrameHandler) -> None:
        """Pass each frame that `data` completes to `on_frame`, which may change the limit for the next one.

        Raises `RemoteProtocolError` for an invalid or oversized frame. After that, or after `on_frame`
        returns False, the parser must not be used again.
        """
        if self.is_mid_frame:
            self._add(data)
            if self._n_buffered < self._n_needed:
                if self._n_needed == HEADER_BYTES:
                    self._check_prefix(b"".join(self._chunks))
                return
            data = b"".join(self._chunks)
            self._chunks.clear()
            self.is_mid_frame = False
        at, end = 0, len(data)
        while end - at >= HEADER_BYTES:
            head, n_bytes, checksum = _HEADER.unpack_from(data, at)
            kind = _KINDS.get(head)
            if kind is None or n_bytes > self.body_bytes_max:
                raise self._header_error(data[at : at + HEADER_BYTES], head, n_bytes)
            start = at + HEADER_BYTES
            stop = start + n_bytes
            if stop > end:
                self._keep(data[at:], HEADER_BYTES + n_bytes)
                return
            body = data[start:stop] if n_bytes < VIEW_BYTES else memoryview(data)[start:stop]
            if crc32(body, kind << 28 ^ n_bytes) != checksum:
                raise RemoteProtocolError("frame checksum mismatch: the data was corrupted in transit")
            if not on_frame(kind, body):
                return
            at = stop
        if at < end:
            self._check_prefix(data[at:])
            self._keep(data[at:], HEADER_BYTES)

    def _check_prefix(self, prefix: bytes) -> None:
        """Check a partial header, so that a foreign protocol is refused on its first bytes."""
        if not prefix.startswith(MAGIC_BYTES[: len(prefix)]):
            raise self._header_error(prefix, 0, 0)

    def _keep(self, rest: bytes, n_needed: int) -> None:
        self._n_buffered, self._n_needed = 0, n_needed
        self.is_mid_frame = True
        self._add(rest)

    def _add(self, chunk: bytes) -> None:
        self._n_buffered += len(chunk)
        if len(chunk) >= VIEW_BYTES:
            self._chunks.append(chunk)
        elif self._chunks and isinstance(self._chunks[-1], bytearray):
            # Coalesce small chunks, or a peer that sends single bytes would cost one object for each.
            self._chunks[-1] += chunk
        else:
            self._chunks.append(bytearray(chunk))

    def _header_error(self, prefix: bytes, head: int, n_bytes: int) -> RemoteProtocolError:
        version, kind = head >> 32 & 0xFFFF, head >> 48
        if head & 0xFFFFFFFF != MAGIC:
            return RemoteProtocolError(guess_protocol(prefix) or "not a crescando protocol frame")
        if version != VERSION:
            return RemoteProtocolError(
                f"received frame version {version}, expected {VERSION}; run the same crescando version on "
                "both sides"
            )
        if head not in _KINDS:
            return RemoteProtocolError(f"unknown frame type {kind}")
        return RemoteProtocolError(
            f"a frame of {n_bytes} bytes exceeds the limit of {self.body_bytes_max} for this peer"
        )
