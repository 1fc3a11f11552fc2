"""Run one member (process) of a group-messaging cluster over crescando's mutual TLS transport.

Each connection begins with a `Greeting` in both directions. The `Driver`, which runs the protocol, sees a
connection only after the greeting is accepted, so an incompatible or restarted peer cannot affect it.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from crescando.errors import CredentialsError, SpecError
from crescando.transport import (
    MEMBER,
    Channel,
    Credentials,
    Endpoint,
    FileCredentials,
    NetworkContext,
    parse_address,
    tls_transport,
)
from crescando.types import ProcessId
from crescando_groups.catalog import configure
from crescando_groups.driver import Driver, LoopThread
from crescando_groups.group import Group

logger = logging.getLogger(__name__)

WIRE_VERSION = 1


class Greeting(msgspec.Struct, array_like=True):
    """The first message on a connection.

    Attributes
    ----------
    terms : dict
        What all members must agree on: wire version, topology, protocol, options and settings.
    incarnation, your_incarnation : int
        The sender's incarnation, and the receiver's that the sender has seen (0 if none).
    """

    terms: dict[str, str]
    incarnation: int
    your_incarnation: int


def _decoder_for(sender: ProcessId, receiver: ProcessId, denial: str) -> Callable[[Any], bytes] | None:
    """Allow connections only between members. `denial` concerns clients and does not apply."""
    return bytes if sender.role == receiver.role == MEMBER and not sender.incarnation else None


class _TlsWire(Endpoint):
    """Dials every peer with a known port and keeps one connection to each. The transport paces retries."""

    def __init__(self, driver: Driver, terms: dict[str, str], context: NetworkContext) -> None:
        self._driver, self._me, self._peers = (
            driver,
            ProcessId(MEMBER, driver.me),
            driver.member.context.links,
        )
        self._terms = {"wire version": str(WIRE_VERSION), **terms}
        self._context = context
        self._incarnation = random.SystemRandom().randrange(1, 1 << 63)
        self._peer_incarnations: dict[str, int] = {}
        self._greeted: set[Channel] = set()
        self._accepted: dict[str, Channel] = {}
        self._is_open = False

    async def start(self, address: tuple[str, int]) -> tuple[str, int]:
        self._transport = tls_transport(self._context)
        self._is_open = True
        self._transport.attach(self._me, self)
        try:
            address = await self._transport.listen(address)
        except OSError as error:
            raise SpecError(
                f"member {self._me.node!r} cannot listen on {address[0]}:{address[1]}: {error.strerror}; "
                "use another address, or pass listen="
            ) from None
        for peer in self._peers:
            self._dial(ProcessId(MEMBER, peer))
        return address

    def _dial(self, peer: ProcessId) -> None:
        if self._is_open and self._context.locate(peer) is not None:
            self._transport.connect(self._me, peer)

    def opened(self, channel: Channel) -> None:
        self._disconnect(channel.peer.node)  # A replaced connection reports its end only later.
        self._greeted.add(channel)
        greeting = Greeting(self._terms, self._incarnation, self._peer_incarnations.get(channel.peer.node, 0))
        channel.send(msgspec.msgpack.encode(greeting))
        self._transport.flush()

    def received(self, channel: Channel, message: bytes) -> None:
        peer = channel.peer.node
        if self._accepted.get(peer) is channel:
            self._driver.on_frame(peer, message)
        elif channel in self._greeted:
            self._greeted.remove(channel)
            # A refused connection stays open and unused, so that neither end keeps dialling.
            if refusal := self._refusal(peer, message):
                logger.warning("member %r refuses member %r: %s", self._me.node, peer, refusal)
                if peer in self._peers:
                    self._driver.on_fault(peer, refusal, True)
            else:
                self._accepted[peer] = channel
                self._driver.on_connection(peer, True)

    def _refusal(self, peer: str, data: bytes) -> str:
        """Return why a greeting is refused, or "". Stops this member if the peer knew an earlier run."""
        try:
            greeting = msgspec.msgpack.decode(data, type=Greeting)
        except msgspec.DecodeError, ValueError:
            return "its greeting is malformed; install the same release of crescando-groups on all members"
        for name, ours in self._terms.items():
            if (theirs := greeting.terms.get(name)) != ours:
                return (
                    f"it has the {name} {theirs!s:.300}, but member {self._me.node!r} has {ours:.300}; "
                    f"use the same {name} on all members"
                )
        if peer not in self._peers:
            return "it is not a peer in this topology"
        if greeting.your_incarnation not in (0, self._incarnation):
            reason = f"member {peer!r} knew an earlier run of it, and a restarted member cannot rejoin"
            self._driver.stop(reason)
            return reason
        if self._peer_incarnations.setdefault(peer, greeting.incarnation) != greeting.incarnation:
            return "it has restarted and lost its state, so it cannot rejoin"
        return ""

    def closed(self, channel: Channel) -> None:
        self._greeted.discard(channel)
        if self._accepted.get(channel.peer.node) is channel:
            self._disconnect(channel.peer.node)
        self._dial(channel.peer)

    def _disconnect(self, peer: str) -> None:
        if self._accepted.pop(peer, None):
            self._driver.on_connection(peer, False)

    def refused(self, peer: ProcessId) -> None:
        error = self._transport.error_of(peer)
        if error is not None and peer.node not in self._accepted:
            self._driver.on_fault(peer.node, error.reason, error.is_permanent)
        # A dial failed. If retrying cannot help, the transport fails further dials at once, so pause here.
        self._driver.loop.call_later(1.0 if error and error.is_permanent else 0.0, self._dial, peer)

    def transmit(self, frames: list[tuple[str, bytes]]) -> None:
        for peer, data in frames:
            self._accepted[peer].send(data)
        self._transport.flush()

    def close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._transport.close()


def _credentials(me: str, tls: Path | str | Credentials) -> tuple[Credentials, str]:
    """Return a member's credentials and the cluster that they name."""
    if isinstance(tls, Path | str):
        path = Path(tls)
        tls = FileCredentials(path / f"{MEMBER}-{me}.pem" if path.is_dir() else path)
    elif not hasattr(tls, "tls"):
        raise SpecError(f"tls must be a certificate file or its directory, not {tls!r}")
    identities = sorted(tls.tls.certificate.identities)
    for identity in identities:
        if (identity.role, identity.node) == (MEMBER, me):
            return tls, identity.cluster
    names = ", ".join(f"{each.role}/{each.node}" for each in identities)
    raise CredentialsError(
        "the certificate", f"it names {names}, not {MEMBER}/{me}; run: crescando certs issue {MEMBER}/{me}"
    )


def join(
    me: str,
    groups: Mapping[str, Sequence[str]],
    addresses: Mapping[str, str],
    *,
    tls: Path | str | Credentials,
    listen: str | None = None,
    **choices: Any,
) -> Group:
    """Start one member and return once it listens. It connects and reconnects in the background.

    Parameters
    ----------
    me : str
        This member's name.
    groups : mapping
        The member names of each group, identical on all members.
    addresses : mapping
        The ``host:port`` of every member. Port 0 selects a free port for this member; a peer with port 0
        is not dialled and must connect to this member.
    tls : Path, str or Credentials
        The certificate file for ``member/<me>``, or a directory that contains ``member-<me>.pem``.
    listen : str, optional
        The address to bind, if it differs from this member's entry in `addresses`.
    **choices
        Guarantees such as ``order="total"``, or ``protocol``; also ``settings`` and the protocol's options.
    """
    configuration = configure(groups, **choices)
    member, names = configuration.member(me), configuration.topology.members
    if not isinstance(addresses, Mapping) or set(addresses) != set(names):
        raise SpecError(f"addresses must map exactly the members {', '.join(names)} to host:port")
    parsed = {x: parse_address(addresses[x], f"the address of member {x!r}", may_be_free=True) for x in names}
    own = parsed[me] if listen is None else parse_address(listen, "listen", may_be_free=True)
    dialled = {name: address for name, address in parsed.items() if address[1] and name != me}
    credentials, cluster = _credentials(me, tls)
    terms = configuration.terms()

    driver = Driver(member, LoopThread(f"crescando-groups-{me}", 1))
    context = NetworkContext(
        driver.loop,
        (bytes, _decoder_for),
        lambda peer: dialled.get(peer.node),
        cluster,
        credentials=credentials,
    )
    driver.wire = wire = _TlsWire(driver, terms, context)
    try:
        host, port = asyncio.run_coroutine_threadsafe(wire.start(own), driver.loop).result()
    except BaseException:
        driver.close(0.0)
        raise
    with driver.changed:
        driver.schedule()
    return Group(driver, f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
