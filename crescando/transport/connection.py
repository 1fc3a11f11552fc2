"""An asyncio stream connection that carries frames, optionally over TLS.

It splits and reassembles long messages and reports their progress. Its `ConnectionHandler`, the socket
transport, interprets the other frames.

Invariants:

- Frames are queued until `write`, so that one event-loop iteration costs one system call.
- Messages for which the socket has no room wait in a backlog. Control frames and urgent messages overtake it.
- Unsent data is bounded, except for one message of any size. Overflow aborts the connection.
- Progress is reported only for bytes that the peer sent, never for bytes that a buffer accepted.
- An unauthenticated peer can send only `UNAUTHENTICATED_BYTES_MAX`; more aborts the connection.
- The handler's `ended` is called exactly once, and only `gone` follows it.
"""

import asyncio
import errno
import math
import socket
import ssl
from collections.abc import Callable
from typing import Any, Protocol, cast

from crescando.errors import RemoteProtocolError
from crescando.transport.base import is_urgent
from crescando.transport.causes import (
    CLOSED_IN_HANDSHAKE,
    MAGIC_BYTES,
    PEER_CLOSED,
    CloseReason,
    error_message,
    explain_tls_error,
)
from crescando.transport.framing import HEADER_BYTES, Body, FrameKind, Framer, header
from crescando.transport.pieces import PIECE_BYTES, Backlog, Reassembly
from crescando.transport.tls import TlsStream

LINGER_S = 5.0
"""How long a closed connection may take to flush its remaining bytes."""

HALF_CLOSE_S = 1.0
"""How long a refused peer has to read the reason.

Closing a socket with unread input resets the connection, which can discard data in flight to the peer.
"""

UNAUTHENTICATED_BYTES_MAX = 65536
"""Limit on bytes received before the peer is authenticated; far more than a TLS handshake needs."""

RECEIVE_BYTES = 65536
"""Read size, where the event loop allows setting it.

The default is so large that the C library maps and unmaps memory for each read.
"""

PROGRESS_S = 0.02
"""Minimum interval between reports that part of a message has arrived."""

READING_S, READING_FACTOR = 5.0, 4
"""For this long after a receipt, the queue limit is multiplied by this factor.

A peer that is merely slow keeps its connection, and memory stays bounded.
"""

_MESSAGE = FrameKind.MESSAGE
"""A global is faster to look up than an enum member."""


class ConnectionHandler(Protocol):
    """The callbacks of a `StreamConnection`."""

    def connected(self, connection: StreamConnection) -> None:
        """The socket is connected; the peer is not yet authenticated."""
        ...

    def made(self, connection: StreamConnection) -> None:
        """Frames can be sent: the TLS handshake, if any, is complete."""
        ...

    def framed(self, connection: StreamConnection, kind: FrameKind, body: Body) -> None:
        """Handle a control frame, copying any bytes to be retained.

        Raises `RemoteProtocolError` if the frame is unexpected, which ends the connection.
        """
        ...

    def acknowledge(self, connection: StreamConnection) -> None:
        """Part of a message has arrived; the handler must send a receipt."""
        ...

    def broken(self, connection: StreamConnection, why: str) -> None:
        """The peer violated the protocol; the handler must close the connection."""
        ...

    def ended(self, connection: StreamConnection, cause: CloseReason) -> None:
        """The connection has ended; called once."""
        ...

    def gone(self, connection: StreamConnection) -> None:
        """The socket is closed; called once."""
        ...

    def unsent(self, connection: StreamConnection) -> None:
        """The send queue became non-empty; the handler must call `write` later."""
        ...


class StreamConnection(asyncio.Protocol):
    """One connection, with its send queue and frame parser.

    Parameters
    ----------
    body_bytes_max : int
        Limit on frame bodies and messages in both directions until `establish` is called.
    queue_bytes_max : int
        Limit on unsent bytes, not counting the largest queued message.

    Attributes
    ----------
    has_received : bool
        Set whenever data arrives; the idle check clears it.
    on_progress : callable or None
        See `Channel.watch_progress`.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        handler: ConnectionHandler,
        *,
        body_bytes_max: int,
        queue_bytes_max: int,
        tls: TlsStream | None = None,
    ) -> None:
        self._loop = loop
        self._handler = handler
        self._framer = Framer(body_bytes_max)
        self._send_max = body_bytes_max
        self._queue_bytes_max = queue_bytes_max
        self._tls = tls
        self._receive: Callable[[Body], None] | None = None
        self._transport: asyncio.Transport
        self._queue: list[bytes] = []
        self._n_queued = 0
        self._backlog = Backlog()
        self._is_paused = False  # Whether the event loop's write buffer is full.
        self._reassembly = Reassembly()
        self._reported_s = self._receipt_s = -math.inf
        self.on_progress: Callable[[], None] | None = None
        self._n_longest = 0  # The largest message of the backlog, which is exempt from the queue limit.
        self._n_unauthenticated = 0
        self._first_bytes = b""  # The peer's first four bytes, to recognise a foreign protocol.
        self._has_socket = False
        self._is_open = False
        self._is_ended = False
        self.has_received = True

    @property
    def address(self) -> str:
        """The peer's IP address; empty for a Unix socket."""
        name = self._transport.get_extra_info("peername")
        return str(name[0]) if isinstance(name, tuple) else ""

    @property
    def raw_socket(self) -> socket.socket:
        """The event loop's view of the socket, for reading its options."""
        return cast("socket.socket", self._transport.get_extra_info("socket"))

    @property
    def ssl_object(self) -> Any:
        """The `ssl.SSLObject`, or None without TLS."""
        return self._tls.ssl_object if self._tls is not None else None

    def establish(self, receive_max: int, send_max: int, receive: Callable[[Body], None]) -> None:
        """End the handshake phase: set the frame size limits and pass message bodies to `receive`.

        `receive` must copy any bytes it retains. It may raise `RemoteProtocolError`, which ends the
        connection.
        """
        self._framer.body_bytes_max, self._send_max = receive_max, send_max
        self._receive = receive

    def send(self, kind: FrameKind, body: bytes) -> None:
        """Queue a frame for the next `write`, ahead of the backlog; a closed connection drops it."""
        if not self._is_open or not self._admit(len(body)):
            return
        if not self._queue:
            self._handler.unsent(self)
        self._queue += header(kind, body), body
        self._n_queued += HEADER_BYTES + len(body)

    def send_message(self, body: bytes, message: Any) -> None:
        """Queue the encoding of a message, behind earlier messages unless it is urgent."""
        if not self._is_open:
            return
        n_queued = self._n_queued + HEADER_BYTES + len(body)
        is_congested = self._is_paused or self._backlog.n_bytes
        if not is_congested and n_queued <= PIECE_BYTES and n_queued <= self._send_max:
            # Nearly every message takes this branch, which repeats `send` without the checks of limits.
            if not self._queue:
                self._handler.unsent(self)
            self._queue += header(_MESSAGE, body), body
            self._n_queued = n_queued
        elif is_urgent(message):
            self.send(_MESSAGE, body)
        elif self._admit(len(body)):
            if not self._backlog.n_bytes:
                self._handler.unsent(self)
            self._backlog.append(body)
            self._n_longest = max(self._n_longest, len(body))

    def _admit(self, n_bytes: int) -> bool:
        """Return whether more data may be queued; if not, abort the connection."""
        if n_bytes > self._send_max:
            self.abort(f"cannot send a frame of {n_bytes} bytes; the limit is {self._send_max}")
            return False
        n_unsent = self._n_queued + self._backlog.n_bytes + self._transport.get_write_buffer_size()
        n_counted = n_unsent - HEADER_BYTES - self._n_longest
        if n_counted <= self._queue_bytes_max:
            return True
        is_reading = self._loop.time() < self._receipt_s + READING_S
        if is_reading and n_counted <= READING_FACTOR * self._queue_bytes_max:
            return True
        self.abort("send queue overflow: the peer is not reading fast enough")
        return False

    def write(self) -> None:
        """Write the queued frames to the socket, and as much of the backlog as it has room for."""
        if self._queue:
            # Joining is cheaper than a system call and a TLS record for each frame.
            data = b"".join(self._queue)
            self._queue.clear()
            self._n_queued = 0
            self._write(data)
        while self._backlog.n_bytes and not (self._is_paused or self._transport.is_closing()):
            self._write(self._backlog.take())
        if not self._is_paused:
            self._n_longest = 0

    def _write(self, data: bytes) -> None:
        try:
            self._write_raw(data if self._tls is None else self._tls.encrypt(data))
        except ssl.SSLError as error:
            self.abort(str(error))

    def _write_raw(self, data: bytes) -> None:
        try:
            self._transport.write(data)
        except RuntimeError:
            # uvloop closes the socket of a cancelled connect, but neither reports it nor sets `is_closing`.
            self.abort("the socket is closed")

    def close(self, why: str = "", *, is_permanent: bool = False, is_plugin_mismatch: bool = False) -> None:
        """Flush the queued frames and close; nothing more is received."""
        self.write()
        while self._backlog.n_bytes and not self._transport.is_closing():
            self._write(self._backlog.take())
        if self._is_open and self._tls is not None:
            self._write_raw(self._tls.close_notify())
        if self._is_ended:
            return
        if self._is_open:
            transport = self._transport
            is_flushing = transport.get_write_buffer_size() > 0
            if is_flushing and transport.can_write_eof():
                # Keep reading until the peer closes, or its receipts would reset the connection.
                transport.write_eof()
            else:
                transport.close()
            if is_flushing:
                self._loop.call_later(LINGER_S, transport.abort)
        self._end(CloseReason(why, is_permanent, is_plugin_mismatch))

    def half_close(self, why: str, *, is_permanent: bool = False) -> None:
        """Drop the backlog and half-close the socket, so that the peer can read the last control frames."""
        self.write()
        if self._is_open and self._tls is not None:
            self._write_raw(self._tls.close_notify())
        if self._is_ended:
            return
        if self._is_open:
            transport = self._transport
            if transport.can_write_eof():
                transport.write_eof()
                self._loop.call_later(HALF_CLOSE_S, transport.abort)
            else:
                transport.close()
        self._end(CloseReason(why, is_permanent))

    def abort(self, why: str, *, is_permanent: bool = False) -> None:
        """Close immediately and discard unsent data, even if an earlier `close` is still flushing."""
        if self._is_ended and self._has_socket:
            self._transport.abort()
        elif not self._is_ended:
            if self._is_open:
                self._transport.abort()
            self._end(CloseReason(why, is_permanent))

    def _end(self, cause: CloseReason) -> None:
        self._is_open, self._is_ended = False, True
        self._queue.clear()
        self._n_queued = 0
        self._backlog, self._reassembly = Backlog(), Reassembly()
        # Deferred, because the handler is not re-entrant.
        self._loop.call_soon(self._handler.ended, self, cause)

    # asyncio.Protocol callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if hasattr(transport, "max_size"):
            transport.max_size = RECEIVE_BYTES
        self._has_socket = True
        self._is_open = not self._is_ended
        if self._is_open:
            self._handler.connected(self)
        if self._is_ended:
            self._transport.abort()
        elif self._tls is None:
            self._handler.made(self)
        else:
            self._decrypt(self._tls, b"")

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        # Deferred, because the event loop's transport is in the middle of a write.
        self._loop.call_soon(self.write)

    def _decrypt(self, tls: TlsStream, data: bytes) -> bytes:
        """Feed received bytes to TLS, send its handshake records or alerts, and return the plaintext."""
        was_ready, fault, plain = tls.is_ready, None, b""
        try:
            if was_ready or data:
                plain = tls.receive(data)
            else:
                tls.handshake()
        except ssl.SSLError as error:
            fault = explain_tls_error(error, self._first_bytes)
        if records := tls.outgoing():
            self._write_raw(records)
        if fault is not None and not tls.is_ready and self._first_bytes == MAGIC_BYTES:
            # The peer sends plaintext frames and would not understand a TLS alert.
            self._tls = None
            self._handler.broken(self, fault.text)
        elif fault is not None:
            self.half_close(fault.text, is_permanent=fault.is_permanent)
        elif tls.is_ready and not was_ready:
            self._handler.made(self)
        return plain

    def data_received(self, data: bytes) -> None:
        if self._is_ended:
            return
        self.has_received = True
        if self._receive is None:
            self._first_bytes = self._first_bytes or data[:4]
            self._n_unauthenticated += len(data)
        if self._tls is not None:
            data = self._decrypt(self._tls, data)
            if self._is_ended:
                return
        try:
            self._framer.feed(data, self._on_frame)
        except RemoteProtocolError as error:
            self._handler.broken(self, str(error))
            return
        if self._tls is not None and self._tls.is_eof:
            self.close(PEER_CLOSED.text)
        elif self._receive is None:
            if self._n_unauthenticated > UNAUTHENTICATED_BYTES_MAX:
                self.abort("the peer sent too much data before authenticating")
        # A part of a TLS record yields no plaintext.
        elif self._framer.is_mid_frame or self._reassembly.received or not data:
            self._on_partial_message()

    def _on_partial_message(self) -> None:
        """Report to both ends that a message is arriving."""
        now_s = self._loop.time()
        if now_s >= self._reported_s + PROGRESS_S:
            self._reported_s = now_s
            self._handler.acknowledge(self)
            self._report_progress()

    def _report_progress(self) -> None:
        if self._is_open and self.on_progress is not None:
            self.on_progress()

    def _on_frame(self, kind: FrameKind, body: Body) -> bool:
        if self._receive is None:
            self._handler.framed(self, kind, body)
        elif kind is _MESSAGE:
            self._receive(body)
        elif kind in (FrameKind.PIECE, FrameKind.LAST_PIECE):
            self._reassembly.add(body, self._framer.body_bytes_max)
            if kind is FrameKind.LAST_PIECE:
                self._receive(self._reassembly.take())
        elif kind is FrameKind.RECEIPT:
            self._receipt_s = self._loop.time()
            self._report_progress()
        else:
            self._handler.framed(self, kind, body)
        return self._is_open

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, error: Exception | None) -> None:
        if not self._is_ended:
            in_handshake = self._tls is not None and not self._tls.is_ready
            closed = CLOSED_IN_HANDSHAKE if in_handshake else PEER_CLOSED
            # ENOTCONN only means that the peer closed while a reply was being sent.
            is_disconnect = isinstance(error, OSError) and error.errno == errno.ENOTCONN
            self._end(
                CloseReason(error_message(error)) if error is not None and not is_disconnect else closed
            )
        self._loop.call_soon(self._handler.gone, self)
