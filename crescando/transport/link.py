"""The per-connection state of `sockets.SocketTransport`, which drives all transitions."""

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from crescando.transport.base import Channel, Decode, Endpoint
from crescando.transport.connection import StreamConnection
from crescando.transport.framing import Body
from crescando.transport.identity import Certificate
from crescando.types import ProcessId

Pair = tuple[ProcessId, ProcessId]
"""A local process and its peer."""


class SocketChannel(Channel):
    """The local end of an established connection. `endpoint` is None once the owner is detached."""

    def __init__(
        self,
        pair: Pair,
        endpoint: Endpoint,
        connection: StreamConnection,
        *,
        encode: Callable[[Any], bytes],
        decode: Decode,
        forget: Callable[[SocketChannel], None],
    ) -> None:
        self.owner, self.peer = pair
        self.endpoint: Endpoint | None = endpoint
        self.is_open = True
        self.connection = connection
        self._encode = encode
        self._decode = decode
        self._forget = forget

    def send(self, message: Any) -> None:
        if self.is_open:
            self.connection.send_message(self._encode(message), message)

    def watch_progress(self, callback: Callable[[], None]) -> None:
        self.connection.on_progress = callback

    def receive(self, body: Body) -> None:
        if self.endpoint is not None:
            self.endpoint.received(self, self._decode(body))

    def close(self) -> None:
        if self.is_open:
            self._forget(self)
            self.connection.close()


class SocketLink:
    """The handshake state of one socket.

    Attributes
    ----------
    dialled : Pair or None
        The processes of an outgoing connection; None if it is incoming or a lookup.
    attempt : int
        The dialler's attempt number.
    lookup : asyncio.Future or None
        Set if the socket only fetches the processes at an address, and so never becomes a channel.
    pair : Pair or None
        The processes to be connected; None while unknown, and after the attempt is superseded.
    is_connected : bool
        Whether `connection` is set.
    certificate : Certificate or None
        The peer's; None without TLS.
    decode : callable
        Decodes the messages that the peer's role may send; set during the handshake.
    channel : SocketChannel or None
        Set once the connection is established.
    expires_s : float
        Unix time at which the connection is closed because a certificate expires or has changed.
    renews_s : float
        Unix time from which it needs a successor, because the credentials have changed.
    active_s : float
        Loop time at which the idle check last found that data had arrived.
    timer : asyncio.TimerHandle or None
        The handshake timeout of an incoming connection.
    is_routine_close : bool
        Whether this side ended the handshake for a reason that needs no warning.
    """

    def __init__(
        self,
        dialled: Pair | None,
        attempt: int,
        lookup: asyncio.Future[tuple[ProcessId, ...]] | None = None,
    ) -> None:
        self.dialled = dialled
        self.attempt = attempt
        self.lookup = lookup
        self.pair: Pair | None = dialled
        self.connection: StreamConnection
        self.is_connected = False
        self.certificate: Certificate | None = None
        self.decode: Decode
        self.channel: SocketChannel | None = None
        self.expires_s = self.renews_s = math.inf
        self.active_s = 0.0
        self.is_routine_close = False
        self.timer: asyncio.TimerHandle | None = None

    @property
    def is_incoming(self) -> bool:
        return self.dialled is None and self.lookup is None

    def cancel_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None


@dataclass(slots=True, eq=False)
class Dial:
    """A pending `connect` request, with its timeout.

    `link` is None before dialling starts, and while the peer's dial proceeds instead.
    """

    link: SocketLink | None
    timer: asyncio.TimerHandle
    task: asyncio.Task[None] | None = None
