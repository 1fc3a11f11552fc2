"""The transport over TCP or Unix sockets, with mutual TLS 1.3 if there are credentials.

Each pair of processes uses one connection, and all local processes share the listening sockets. The handshake
has three frames: the dialler sends HELLO, the listener replies WELCOME or REFUSE, and the dialler sends
CONFIRM.

Invariants:

- The listener opens a channel only on CONFIRM, so an abandoned dial never displaces a working connection.
- A confirmed connection replaces an existing one, which the dialler has evidently lost.
- If two processes dial each other at once, the dial of the one with the lower name wins.
- A process does not dial a peer while it awaits that peer's CONFIRM. Otherwise both dials could be confirmed,
  and each side would replace the connection that the other has kept.
- Both sides check the peer's identity before notifying an endpoint. Until then, frame size, handshake time
  and the number of connections are limited; a connection that exceeds a limit is closed.
- A connection closes when either of its certificates expires.
- A connection that is silent or has outdated credentials stays open until its *successor* is established.
"""

import asyncio
import logging
import random
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any

import msgspec

from crescando.common.clock import time
from crescando.common.logs import get_logger
from crescando.errors import CredentialsError, RemoteProtocolError, SessionRefusedError
from crescando.registry import Plugin
from crescando.transport import tcp
from crescando.transport.admission import HALF_OPEN_DIVISOR, ConnectionLimiter, HalfOpenLimiter, files_max
from crescando.transport.audit import Audit
from crescando.transport.base import Codec, Decode, Endpoint, NetworkTransport
from crescando.transport.causes import DISCONNECTS, PEER_CLOSED, REFUSED, CloseReason, error_message
from crescando.transport.connection import StreamConnection
from crescando.transport.credentials import PROTOCOL_NAME, Credentials
from crescando.transport.framing import Body, FrameKind
from crescando.transport.handshake import (
    CLIENT,
    CLUSTER,
    PROTOCOL,
    REASON_CHARACTERS_MAX,
    Address,
    Fingerprint,
    Hello,
    Here,
    Locate,
    Refuse,
    SocketLimits,
    Welcome,
    Who,
    decode_handshake,
    encode_handshake,
    format_address,
    identity_mismatch,
    plugin_mismatch,
)
from crescando.transport.identity import certificate_of
from crescando.transport.keepalive import Keepalive
from crescando.transport.link import Dial, Pair, SocketChannel, SocketLink
from crescando.transport.names import NEXT_ADDRESS_S, Resolver, first_connected, first_result
from crescando.transport.redial import RedialBackoff
from crescando.transport.tls import TlsStream
from crescando.types import ProcessId

logger = get_logger(__name__)


_NO_ENCODING: tuple[Any, bytes] = object(), b""

_RENEW = b"renew"
"""The body of a ping that asks the dialler for a successor."""


class SocketTransport(NetworkTransport):
    """Manages the socket connections of one operating-system process.

    The parameters are those of `NetworkContext`. Without credentials, nothing is encrypted and identities are
    not verified. `rng` randomises reconnect delays. Raises `CredentialsError` if the certificate is for
    another cluster.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        codec: Codec,
        locate: Locate,
        cluster: str = CLUSTER,
        limits: SocketLimits | None = None,
        credentials: Credentials | None = None,
        rng: random.Random | None = None,
        plugins: tuple[Plugin, ...] = (),
    ) -> None:
        self.limits = limits or SocketLimits()
        self.cluster = cluster
        self.audit = Audit(loop.time)
        self._loop = loop
        self._encode, self._decoder_for = codec
        self._locate = locate
        self._resolver = Resolver()
        self._credentials = credentials
        self._plugins = tuple(map(Fingerprint.of, plugins))
        self._rng = rng or random.Random()
        self._servers: list[asyncio.Server] = []
        self._endpoints: dict[ProcessId, Endpoint] = {}
        self._channels: dict[ProcessId, dict[ProcessId, SocketChannel]] = {}
        self._dials: dict[Pair, Dial] = {}
        self._welcomed: dict[Pair, SocketLink] = {}  # Incoming handshakes that await CONFIRM.
        self._links: dict[StreamConnection, SocketLink] = {}
        self._half_open: HalfOpenLimiter[StreamConnection] = HalfOpenLimiter(
            min(self.limits.half_open_max, files_max() // HALF_OPEN_DIVISOR),
            self.limits.half_open_of_address_max,
            lambda connection: connection.abort(
                "dropped because too many connections are waiting to authenticate"
            ),
        )
        self._admitted: ConnectionLimiter[StreamConnection] = ConnectionLimiter(self.limits, files_max())
        self._backoff = RedialBackoff(self.limits, self._rng)
        self._unsent: list[StreamConnection] = []
        self._n_attempts = 0
        self._encoded = _NO_ENCODING
        self._keepalive = Keepalive(
            loop,
            self.limits,
            self._rng,
            credentials,
            links=self._links.values,
            ping=lambda connection: self._send_control(connection, FrameKind.PING),
            renew=self._renew,
            on_reload=self._backoff.reset,
        )
        if credentials is not None:
            identities = credentials.tls.certificate.identities
            if all(identity.cluster != cluster for identity in identities):
                names = ", ".join(sorted(map(str, identities)))
                raise CredentialsError(
                    "the certificate", f"issued for {names}, but the cluster is {cluster!r}"
                )

    @property
    def certificate_serial(self) -> str:
        """The serial number of the certificate in use; empty without TLS."""
        return self._credentials.tls.certificate.serial if self._credentials is not None else ""

    @property
    def n_half_open(self) -> int:
        """The number of incoming connections that are not established."""
        return len(self._half_open)

    @property
    def n_dials(self) -> int:
        """The number of outgoing connection attempts so far."""
        return self._backoff.n_dials

    def error_of(self, peer: ProcessId) -> SessionRefusedError | None:
        """Return why the last connection to a peer failed; None if it is open or was never requested."""
        if (error := self._backoff.error_of(peer)) is not None and (
            address := self._locate(peer)
        ) is not None:
            error.address = format_address(address)
        return error

    async def ask(self, address: Address) -> tuple[ProcessId, ...]:
        """Return the authenticated processes at an address, or raise `SessionRefusedError`.

        A frozen process still accepts connections. If a name is silent, its further addresses are therefore
        asked as well, and later dials begin with the one that has responded.
        """
        if isinstance(address, str):
            return await self._ask(address)
        host, port = address

        async def ask_at(numeric: str) -> tuple[ProcessId, ...]:
            processes = await self._ask((numeric, port))
            self._resolver.prefer(host, port, numeric)
            return processes

        async def ask_further() -> tuple[ProcessId, ...]:
            with suppress(OSError, SessionRefusedError):
                if further := (await self._resolver.addresses_for(host, port))[1:]:
                    return await first_result(partial(ask_at, each) for each in further)
            return await asyncio.shield(first)  # Its error names the host.

        first = self._loop.create_task(self._ask(address))
        try:
            await asyncio.wait([first], timeout=NEXT_ADDRESS_S)
            return first.result() if first.done() else await first_result([lambda: first, ask_further])
        finally:
            first.cancel()

    async def _ask(self, address: Address) -> tuple[ProcessId, ...]:
        link = SocketLink(None, 0, self._loop.create_future())
        assert link.lookup is not None
        try:
            async with asyncio.timeout(self.limits.handshake_s):
                await self._open_socket(link, address)
                return await link.lookup
        except TimeoutError:
            raise SessionRefusedError(
                format_address(address), "timed out waiting for a response", False
            ) from None
        except OSError as error:
            raise SessionRefusedError(format_address(address), error_message(error), False) from error
        except RemoteProtocolError as error:
            raise SessionRefusedError(format_address(address), str(error), True) from error
        finally:
            link.lookup.cancel()
            if link.is_connected:
                link.connection.close()

    async def listen[A: (tuple[str, int], str)](self, address: A) -> A:
        """Accept connections and return the address; port 0 takes a free one."""
        if isinstance(address, str):
            server = await self._loop.create_unix_server(self._accept, address)
        else:
            server, address = await self.start_server(self._accept, address)
        self._servers.append(server)
        self._keepalive.start()
        return address

    def close(self) -> None:
        """Stop listening and close every connection, without notifying local endpoints."""
        for server in self._servers:
            server.close()
        self._servers.clear()
        for process in list(self._endpoints):
            self.detach(process)
        for connection, link in list(self._links.items()):
            link.is_routine_close = True
            connection.close("the transport is closed")
        self._keepalive.stop()

    # Hooks for other kinds of socket.

    async def start_server(
        self, protocol: Callable[[], asyncio.Protocol], address: tuple[str, int]
    ) -> tuple[asyncio.Server, tuple[str, int]]:
        """Return a listening server and its actual address, or raise `OSError`."""
        if address[0] == "127.0.0.1":
            # uvloop would look it up in libuv's threads, which crash a forked child at its exit.
            server = await self._loop.create_server(
                protocol, sock=socket.create_server(address), backlog=2048
            )
        else:
            server = await self._loop.create_server(protocol, *address, backlog=2048)
        name = server.sockets[0].getsockname()
        return server, (str(name[0]), int(name[1]))

    async def open_connection(
        self, protocol: Callable[[], asyncio.Protocol], address: tuple[str, int]
    ) -> None:
        """Connect a new protocol instance to an address, or raise `OSError`."""
        host, port = address
        addresses = await self._resolver.addresses_for(host, port)
        if len(addresses) == 1:
            await self._loop.create_connection(protocol, addresses[0], port)
        else:
            await self._loop.create_connection(protocol, sock=await first_connected(addresses, port))

    def check_peer(self, connected: socket.socket) -> str:
        """Return a reason to refuse a socket's peer permanently, or an empty string.

        Both ends call it before they send or accept a frame, in addition to verifying certificates.
        """
        return ""

    # Transport.

    def attach(self, process: ProcessId, endpoint: Endpoint) -> None:
        if process in self._endpoints:
            raise ValueError(f"{process} is already attached")
        if self._credentials is not None:
            fault = self._credentials.tls.certificate.fault_of(self.cluster, process)
            if fault:
                raise CredentialsError("the certificate", fault)
        self._endpoints[process] = endpoint
        self._channels[process] = {}

    def detach(self, process: ProcessId) -> None:
        self._endpoints.pop(process, None)
        for pair in [key for key in self._dials if key[0] == process]:
            self._cancel_dial(pair)
        for channel in list(self._channels.pop(process, {}).values()):
            channel.endpoint = None
            channel.close()

    def connect(self, process: ProcessId, peer: ProcessId) -> None:
        pair = process, peer
        if process not in self._endpoints or peer in self._channels[process] or pair in self._dials:
            return
        if self._backoff.is_denied(peer, self._loop.time()):
            self._loop.call_soon(self._notify_refused, pair)
            return
        self._begin_dial(pair)

    def _begin_dial(self, pair: Pair) -> None:
        dial = self._dials[pair] = Dial(None, self._dial_timer(pair))
        if pair not in self._welcomed:
            dial.task = self._loop.create_task(self._dial(pair, dial))
        # Otherwise the peer's dial is in progress, and satisfies this request if it succeeds.

    def _renew(self, link: SocketLink) -> None:
        """Dial the successor of a connection unless that has begun, or ask the peer if only it can."""
        assert link.pair is not None
        if link.is_incoming and (link.pair[1].role == CLIENT or self._locate(link.pair[1]) is None):
            self._send_control(link.connection, FrameKind.PING, _RENEW)
        elif link.channel is not None and link.channel.is_open and link.pair not in self._dials:
            self._begin_dial(link.pair)

    def _link_of(self, pair: Pair) -> SocketLink | None:
        """Return the established connection of two processes."""
        channel = self._channels.get(pair[0], {}).get(pair[1])
        return None if channel is None else self._links.get(channel.connection)

    def _dial_timer(self, pair: Pair) -> asyncio.TimerHandle:
        cause = CloseReason("timed out waiting for a response")
        return self._loop.call_later(self.limits.handshake_s, self._refuse, pair, cause)

    async def _dial(self, pair: Pair, dial: Dial) -> None:
        if delay_s := self._backoff.delay_s(pair[1]):
            await asyncio.sleep(delay_s)
        address = self._locate(pair[1])
        if address is None:
            self._refuse(pair, CloseReason("the peer's address is unknown"))
            return
        self._n_attempts += 1
        link = dial.link = SocketLink(pair, self._n_attempts)
        try:
            await self._open_socket(link, address)
        except OSError as error:
            if link.is_connected:
                link.connection.abort(error_message(error))
            else:
                self._refuse(pair, CloseReason(error_message(error)))

    async def _open_socket(self, link: SocketLink, address: Address) -> None:
        self._backoff.n_dials += 1
        if isinstance(address, str):
            await self._loop.create_unix_connection(lambda: self._new_connection(link), address)
        else:
            # A subclass may request the protocol once for each address that it tries.
            await self.open_connection(cache(lambda: self._new_connection(link)), address)

    def _refuse(self, pair: Pair, cause: CloseReason) -> None:
        """Fail a pending dial: record the cause for the backoff, and notify the local process."""
        if not self._cancel_dial(pair):
            return
        # The caller handles transient failures; a permanent one needs an operator.
        level = logging.WARNING if cause.is_permanent else logging.DEBUG
        logger.log(level, "%s could not connect to %s: %s", *pair, cause.text)
        if self._link_of(pair) is None:  # Otherwise only a successor has failed.
            self._backoff.fail(pair[1], cause, self._loop.time())
            self._notify_refused(pair)

    def _notify_refused(self, pair: Pair) -> None:
        endpoint = self._endpoints.get(pair[0])
        if endpoint is not None:
            endpoint.refused(pair[1])

    def _cancel_dial(self, pair: Pair) -> bool:
        """Cancel a pending dial; return whether there was one."""
        dial = self._dials.pop(pair, None)
        if dial is None:
            return False
        dial.timer.cancel()
        self._stop_dialling(dial)
        return True

    def _stop_dialling(self, dial: Dial) -> None:
        """Abandon the outgoing connection of a request, which itself stays pending."""
        if dial.link is not None and dial.link.is_connected:
            dial.link.connection.close("the connection attempt was cancelled")
        # uvloop creates the connection object before it resolves the name and connects the socket.
        if dial.task is not None:
            dial.task.cancel()
        dial.link = dial.task = None

    # Connections, and the `ConnectionHandler` callbacks.

    def _accept(self) -> StreamConnection:
        link = SocketLink(None, 0)
        connection = self._new_connection(link)
        self._restart_timeout(link)
        return connection

    def _restart_timeout(self, link: SocketLink) -> None:
        """Restart the timeout for the next stage of a handshake, because a congested link delays each."""
        if link.is_incoming:
            link.cancel_timer()
            link.timer = self._loop.call_later(
                self.limits.handshake_s, link.connection.abort, "the handshake timed out"
            )
        elif link.dialled is not None and (dial := self._dials.get(link.dialled)) and dial.link is link:
            dial.timer.cancel()
            dial.timer = self._dial_timer(link.dialled)

    def _new_connection(self, link: SocketLink) -> StreamConnection:
        stream: TlsStream | None = None
        if self._credentials is not None:
            tls = self._credentials.tls
            stream = TlsStream(tls.server if link.is_incoming else tls.client, is_server=link.is_incoming)
            link.expires_s = tls.certificate.expires_s
        connection = link.connection = StreamConnection(
            self._loop,
            self,
            body_bytes_max=self.limits.handshake_bytes_max,
            queue_bytes_max=self.limits.queue_bytes_max,
            tls=stream,
        )
        link.is_connected = True
        self._links[connection] = link
        return connection

    def connected(self, connection: StreamConnection) -> None:
        if connection.raw_socket is not None:
            tcp.configure(connection.raw_socket, self.limits.idle_s)
        link = self._links[connection]
        if link.is_incoming:
            self._half_open.add(connection, connection.address)
        else:
            self._restart_timeout(link)

    def made(self, connection: StreamConnection) -> None:
        link = self._links[connection]
        self._restart_timeout(link)
        fault = self._authenticate(link)
        if link.dialled is not None:
            wanted = link.dialled[1]
            fault = fault or identity_mismatch(wanted, self.cluster, self.cluster, link.certificate)
            if not fault:
                hello = Hello(PROTOCOL, self.cluster, *link.dialled, link.attempt, self._plugins)
                self._send_control(connection, FrameKind.HELLO, encode_handshake(hello))
        elif link.lookup is not None and not fault:
            self._send_control(connection, FrameKind.WHO, encode_handshake(Who(PROTOCOL, self.cluster)))
        if fault:
            self._reject(link, Refuse(fault, is_permanent=True))

    def _authenticate(self, link: SocketLink) -> str:
        """Verify the peer and record its certificate; return the reason to refuse it, or an empty string."""
        try:
            fault = self.check_peer(link.connection.raw_socket)
        except Exception as error:  # noqa: BLE001
            # The event loop would only log this and keep the connection, with its peer unchecked.
            fault = f"{type(self).__name__}.check_peer() failed: {error!r}"
        if fault or self._credentials is None:
            return fault
        ssl_object = link.connection.ssl_object
        certificate = link.certificate = certificate_of(ssl_object)
        if certificate is None:
            return "the peer presented no certificate"
        if ssl_object.selected_alpn_protocol() != PROTOCOL_NAME:
            return "the peer does not use the crescando protocol"
        if all(identity.cluster != self.cluster for identity in certificate.identities):
            # The peer has not named its process yet; a placeholder suffices for the error message.
            placeholder = ProcessId("any", "process")
            return certificate.fault_of(self.cluster, placeholder)
        link.expires_s = min(link.expires_s, certificate.expires_s)
        return self._credentials.denial_of(certificate)

    def framed(self, connection: StreamConnection, kind: FrameKind, body: Body) -> None:
        link = self._links[connection]
        if link.channel is not None and kind is not FrameKind.REFUSE:
            self._on_keepalive(link, kind, body)
            return
        match kind:
            case FrameKind.HELLO if link.is_incoming and link.pair is None:
                self._on_hello(link, decode_handshake(Hello, bytes(body)))
            case FrameKind.WHO if link.is_incoming and link.pair is None:
                self._on_who(link, decode_handshake(Who, bytes(body)))
            case FrameKind.WELCOME if link.dialled is not None:
                self._on_welcome(link, link.dialled, decode_handshake(Welcome, bytes(body)))
            case FrameKind.REFUSE:
                self._on_refuse(link, decode_handshake(Refuse, bytes(body)))
            case FrameKind.HERE if link.lookup is not None:
                self._on_here(link, decode_handshake(Here, bytes(body)))
            case FrameKind.CONFIRM if link.is_incoming and link.pair is not None:
                self._on_confirm(link, link.pair)
            case _:
                raise RemoteProtocolError(f"unexpected {kind.name.lower()} frame")

    def _on_keepalive(self, link: SocketLink, kind: FrameKind, body: Body) -> None:
        if kind is FrameKind.PING:
            self._send_control(link.connection, FrameKind.PONG)
            if bytes(body) == _RENEW and not link.is_incoming:
                link.renews_s = min(link.renews_s, time.time())
        elif kind is not FrameKind.PONG:
            raise RemoteProtocolError(f"unexpected {kind.name.lower()} frame")

    def acknowledge(self, connection: StreamConnection) -> None:
        self._send_control(connection, FrameKind.RECEIPT)

    def broken(self, connection: StreamConnection, why: str) -> None:
        self._reject(self._links[connection], Refuse(why, is_permanent=True))

    def ended(self, connection: StreamConnection, cause: CloseReason) -> None:
        link = self._links.pop(connection)
        link.cancel_timer()
        if link.channel is not None:
            channel = link.channel
            logger.info("connection from %s to %s closed: %s", channel.owner, channel.peer, cause.text)
            self._forget(channel)
            channel.is_cut_off = cause not in DISCONNECTS
            if channel.endpoint is not None:
                if self._link_of((channel.owner, channel.peer)) is None:
                    self._backoff.fail(channel.peer, cause._replace(is_permanent=False), self._loop.time())
                channel.endpoint.closed(channel)
            return
        if link.lookup is not None and not link.lookup.done():
            kind = RemoteProtocolError if cause.is_permanent else ConnectionError
            link.lookup.set_exception(kind(cause.text))
        if link.is_incoming and cause not in DISCONNECTS:
            who = f"{link.pair[1]}" if link.pair is not None else "an unidentified peer"
            if link.is_routine_close:
                logger.debug("ended the handshake with %s: %s", who, cause.text)
            else:
                self.audit.refuse(f"{who} at {connection.address or 'a local socket'}", cause.text)
        if link.pair is not None:
            dial = self._dials.get(link.pair)
            if self._welcomed.get(link.pair) is link:
                del self._welcomed[link.pair]
                if dial is not None:  # The peer has abandoned its dial, but may still accept one.
                    dial.task = self._loop.create_task(self._dial(link.pair, dial))
            elif dial is not None and dial.link is link:
                self._refuse(link.pair, cause)

    def gone(self, connection: StreamConnection) -> None:
        self._half_open.discard(connection)
        self._admitted.discard(connection)

    def unsent(self, connection: StreamConnection) -> None:
        self._unsent.append(connection)

    def flush(self) -> None:
        # Release the cached encoding, which may be large.
        self._encoded = _NO_ENCODING
        unsent, self._unsent = self._unsent, []
        for connection in unsent:
            connection.write()

    # The handshake.

    def _send_control(self, connection: StreamConnection, kind: FrameKind, body: bytes = b"") -> None:
        """Send a control frame immediately, because no flush by the driver follows it."""
        connection.send(kind, body)
        self.flush()

    def _on_hello(self, link: SocketLink, hello: Hello) -> None:
        """Welcome a dial, unless the peer is not authorized, a competing dial wins or a limit is reached."""
        pair = hello.receiver, hello.sender
        fault = identity_mismatch(hello.sender, hello.cluster, self.cluster, link.certificate)
        if not fault and (mismatch := plugin_mismatch(hello, self._plugins)):
            self._reject(link, Refuse(mismatch, is_permanent=True, is_plugin_mismatch=True))
            return
        decode: Decode | None = None
        if not fault:
            decode = self._decoder_of(link, hello.sender, hello.receiver)
            if decode is None:
                fault = f"a {hello.sender.role} is not allowed to send messages to a {hello.receiver.role}"
        dial, earlier = self._dials.get(pair), self._welcomed.get(pair)
        if fault:
            self._reject(link, Refuse(fault, is_permanent=True))
        elif hello.receiver not in self._endpoints:
            self._reject_quietly(link, Refuse(f"{hello.receiver} is not running at this address"))
        elif hello.receiver == hello.sender:
            self._reject_quietly(link, Refuse("a process cannot connect to itself"))
        elif dial is not None and dial.link is not None and pair[0] < pair[1]:
            self._reject_quietly(
                link, Refuse("a connection in the opposite direction is in progress", is_crossed=True)
            )
        elif earlier is not None and earlier.attempt > hello.attempt:
            self._reject_quietly(link, Refuse("a newer connection attempt is in progress"))
        elif limit_error := self._admit(link, pair):
            self._reject(link, Refuse(limit_error))
        else:
            assert decode is not None
            if dial is not None:
                self._stop_dialling(dial)
            if earlier is not None:
                earlier.pair, earlier.is_routine_close = None, True
                earlier.connection.close("superseded by a newer connection attempt")
            link.pair, link.attempt, link.decode = pair, hello.attempt, decode
            self._welcomed[pair] = link
            welcome = Welcome(PROTOCOL, self.cluster, hello.receiver)
            self._send_control(link.connection, FrameKind.WELCOME, encode_handshake(welcome))

    def _admit(self, link: SocketLink, pair: Pair) -> str:
        """Count a connection towards the limits; return the reason to refuse it, or an empty string."""
        peer = pair[1]
        holder = link.certificate.identities if link.certificate is not None else (peer.role, peer.node)
        is_client = peer.role == CLIENT
        # A redial replaces a connection that is still counted, so it is exempt.
        if not (pair in self._welcomed or peer in self._channels[pair[0]]):
            limit_error = self._admitted.refusal(holder, f"{peer.role}/{peer.node}", is_client=is_client)
            if limit_error:
                return limit_error
        self._admitted.add(link.connection, holder, is_client=is_client)
        return ""

    def _decoder_of(self, link: SocketLink, peer: ProcessId, owner: ProcessId) -> Decode | None:
        """Return the decoder for the peer's role and privileges; None if it may not send to `owner`."""
        certificate = link.certificate
        denial = "" if certificate is None else certificate.right_fault_of(self.cluster, peer)
        return self._decoder_for(peer, owner, denial)

    def _reject_quietly(self, link: SocketLink, refusal: Refuse) -> None:
        """Refuse an authorized peer without a warning: such races occur whenever nodes start or stop."""
        link.is_routine_close = True
        self._reject(link, refusal)

    def _reject(self, link: SocketLink, refusal: Refuse) -> None:
        """Refuse an incoming or outgoing connection, and send the peer the reason."""
        truncated = msgspec.structs.replace(refusal, reason=refusal.reason[:REASON_CHARACTERS_MAX])
        link.connection.send(FrameKind.REFUSE, encode_handshake(truncated))
        link.connection.half_close(refusal.reason, is_permanent=refusal.is_permanent)

    def _on_welcome(self, link: SocketLink, pair: Pair, welcome: Welcome) -> None:
        decode = self._decoder_of(link, pair[1], pair[0])
        if (welcome.cluster, welcome.sender) != (self.cluster, pair[1]):
            self._reject(
                link,
                Refuse(
                    f"{welcome.sender} of cluster {welcome.cluster!r:.100} responded instead of {pair[1]}",
                    True,
                ),
            )
        elif decode is None:
            self._reject(
                link, Refuse(f"a {pair[1].role} is not allowed to send messages to a {pair[0].role}", True)
            )
        elif (old := self._link_of(pair)) is not None and not self._keepalive.needs_successor(old):
            self._cancel_dial(pair)  # The peer was only slow.
        else:
            link.decode = decode
            dial = self._dials.pop(pair)
            dial.timer.cancel()
            self._send_control(link.connection, FrameKind.CONFIRM)
            self._open(link, pair)

    def _on_refuse(self, link: SocketLink, refusal: Refuse) -> None:
        if refusal.is_crossed and link.dialled is not None and link.channel is None:
            # The peer's dial will satisfy this request; the timer bounds the wait.
            self._dials[link.dialled].link = link.pair = None
        reason = refusal.reason[:REASON_CHARACTERS_MAX]
        shown = reason if reason.isprintable() else ascii(reason)
        link.connection.close(
            f"{REFUSED}: {shown}",
            is_permanent=refusal.is_permanent,
            is_plugin_mismatch=refusal.is_plugin_mismatch,
        )

    def _on_confirm(self, link: SocketLink, pair: Pair) -> None:
        del self._welcomed[pair]
        if pair[0] not in self._endpoints:
            link.pair, link.is_routine_close = None, True
            link.connection.close("the process is no longer running at this address")
            return
        self._cancel_dial(pair)
        self._open(link, pair)

    def _open(self, link: SocketLink, pair: Pair) -> None:
        if (old := self._channels[pair[0]].get(pair[1])) is not None:
            old.close()
        link.cancel_timer()
        self._half_open.discard(link.connection)
        self._backoff.succeed(pair[1], self._loop.time())
        endpoint = self._endpoints[pair[0]]
        channel = link.channel = SocketChannel(
            pair,
            endpoint,
            link.connection,
            encode=self._encode_cached,
            decode=link.decode,
            forget=self._forget,
        )
        limits = self.limits
        is_client = pair[1].role == CLIENT
        receive_max = limits.client_bytes_max if is_client else limits.message_bytes_max
        link.connection.establish(receive_max, limits.message_bytes_max, channel.receive)
        self._channels[pair[0]][pair[1]] = channel
        self._keepalive.start()
        endpoint.opened(channel)

    # Looking up the processes at an address.

    def _on_who(self, link: SocketLink, who: Who) -> None:
        if who.cluster != self.cluster:
            fault = f"requested cluster {who.cluster!r:.100}, but this is cluster {self.cluster!r}"
            self._reject(link, Refuse(fault, is_permanent=True))
            return
        here = Here(PROTOCOL, self.cluster, tuple(sorted(self._endpoints)))
        link.connection.send(FrameKind.HERE, encode_handshake(here))
        link.connection.half_close(PEER_CLOSED.text)

    def _on_here(self, link: SocketLink, here: Here) -> None:
        faults = [
            identity_mismatch(process, here.cluster, self.cluster, link.certificate)
            for process in here.processes
        ]
        if any(faults):
            raise RemoteProtocolError(next(filter(None, faults)))
        if link.lookup is not None and not link.lookup.done():
            link.lookup.set_result(here.processes)

    # Callbacks for channels.

    def _encode_cached(self, message: Any) -> bytes:
        """Encode a message, only once if it is sent to several peers in a row."""
        if self._encoded[0] is not message:
            self._encoded = message, self._encode(message)
        return self._encoded[1]

    def _forget(self, channel: SocketChannel) -> None:
        """Unregister a closed channel."""
        channel.is_open = False
        channels = self._channels.get(channel.owner)
        if channels is not None and channels.get(channel.peer) is channel:
            del channels[channel.peer]
