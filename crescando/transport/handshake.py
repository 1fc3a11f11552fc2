"""How a socket session begins: who says what, and who is believed.

Rules of the file: words and checks only. `fault_of` is the one place that
decides whether a peer is who it says it is.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

import msgspec

from crescando.errors import RemoteProtocolError
from crescando.registry import Plugin
from crescando.transport.identity import Certificate, is_name
from crescando.types import ProcessId

PROTOCOL = 2
"""What the messages of a session mean; peers that differ in it have no session."""

CLUSTER = "crescando"
"""A cluster's name where nobody gave it one."""

CLIENT = "client"
"""The role of those who work with a cluster and are no part of it."""

Address = tuple[str, int] | str
"""Host and port, or the path of a Unix socket."""


def said(address: Address) -> str:
    """Give an address as people write it."""
    return address if isinstance(address, str) else f"{address[0]}:{address[1]}"


Locate = Callable[[ProcessId], Address | None]
"""Gives where a process listens, or None if it cannot be reached now."""

REASON_CHARACTERS_MAX = 400
"""Of a refusal; the rest of what a peer says in one is not repeated in logs and errors."""


CLIENT_ROOM_BYTES = 32 << 20
"""Of the longest message of a client, this is for what goes with a request: a batch of others before it,
their statements and headers."""

CLIENT_BYTES_MIN = CLIENT_ROOM_BYTES + (16 << 20)
"""Less would not do for the chunks of loads, whose rows are not cut as a cluster's settings say."""


@dataclass(frozen=True, slots=True)
class SocketLimits:
    """Limits and timeouts of a socket transport: the ``[network]`` table of a cluster file.

    Parameters
    ----------
    message_bytes_max : int
        Maximum size of an encoded message. Router snapshots are the largest messages.
    client_bytes_max : int
        Maximum size of an encoded message from a client; see `request_bytes`.
    queue_bytes_max : int
        Unsent bytes above which a connection is closed. Must be well above the flow-control windows.
    handshake_s : float
        Timeout for establishing a connection.
    handshake_bytes_max : int
        Maximum frame size during the handshake.
    half_open_max : int
        Maximum number of incomplete handshakes. Above it, the oldest one from the address with the
        most is dropped, so that responsive peers can still connect.
    half_open_of_address_max : int
        Maximum number of incomplete handshakes from one address.
    sessions_of_certificate_max : int
        Maximum number of connections per certificate, capped at half of the limit for all clients.
        Further connections are refused.
    client_sessions_max : int
        Maximum number of client connections, capped at half of the process's open-file limit.
    idle_s : float
        A connection is closed after receiving nothing for this long. Idle peers reply to keepalives.
    redial_s : float
        Upper bound on the first reconnect delay. Delays are randomised to spread out reconnects.
    redial_s_max : float
        Upper bound on the reconnect delay after repeated failures.
    denied_s_max : float
        Upper bound on the delay after a permanent refusal. Attempts during the delay fail immediately.
    refresh_s : float
        Interval between checks for changed certificate files.
    """

    message_bytes_max: int = 512 << 20
    client_bytes_max: int = 96 << 20
    queue_bytes_max: int = 128 << 20
    handshake_s: float = 5.0
    handshake_bytes_max: int = 4096
    half_open_max: int = 1024
    half_open_of_address_max: int = 512
    sessions_of_certificate_max: int = 1024
    client_sessions_max: int = 4096
    idle_s: float = 30.0
    redial_s: float = 0.02
    redial_s_max: float = 1.0
    denied_s_max: float = 30.0
    refresh_s: float = 5.0

    @property
    def request_bytes(self) -> int:
        """Maximum size of one client request, in bytes."""
        return self.client_bytes_max - CLIENT_ROOM_BYTES


class Fingerprint(msgspec.Struct, frozen=True, array_like=True):
    """A plug-in in a handshake. Its options are hashed, because they may exceed the frame limit."""

    kind: str
    name: str
    version: str
    options: bytes

    @classmethod
    def of(cls, plugin: Plugin) -> Fingerprint:
        """Return the fingerprint of a plug-in."""
        return cls(plugin.kind, plugin.name, plugin.version, hashlib.sha256(plugin.options.encode()).digest())


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """Who dials whom, in which cluster, and which of the dialler's attempts this is."""

    protocol: int
    cluster: str
    sender: ProcessId
    receiver: ProcessId
    attempt: int
    plugins: tuple[Fingerprint, ...] = ()


class Welcome(msgspec.Struct, frozen=True, array_like=True):
    """The answer to a hello: who takes the session."""

    protocol: int
    cluster: str
    sender: ProcessId


class Refusal(msgspec.Struct, frozen=True, array_like=True):
    """The answer to a hello: why there is no session.

    `is_crossed`: the other side's own dial, the lesser one, goes on.
    """

    reason: str
    is_permanent: bool = False
    is_crossed: bool = False


class Who(msgspec.Struct, frozen=True, array_like=True):
    """Somebody knows only the address, and asks who is there."""

    protocol: int
    cluster: str


class Here(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `Who`."""

    protocol: int
    cluster: str
    processes: tuple[ProcessId, ...]


class _Speaker(msgspec.Struct, frozen=True, array_like=True):
    """What every version's words begin with."""

    protocol: int


Word = Hello | Welcome | Refusal | Who | Here
W = TypeVar("W", Hello, Welcome, Refusal, Who, Here)

_DECODERS: dict[type, msgspec.msgpack.Decoder[Word]] = {
    kind: msgspec.msgpack.Decoder(kind) for kind in (Hello, Welcome, Refusal, Who, Here)
}
_SPEAKER = msgspec.msgpack.Decoder(_Speaker)


def encode_word(word: Word) -> bytes:
    """Give the body of a handshake's frame."""
    return msgspec.msgpack.encode(word)


def decode_word(kind: type[W], body: bytes) -> W:
    """Give the word that `encode_word` wrote.

    Raises
    ------
    RemoteProtocolError
        If it is none, or of another version; a name that is no name is one.
    """
    try:
        if kind is not Refusal:
            spoken = _SPEAKER.decode(body).protocol
            if spoken != PROTOCOL:
                raise RemoteProtocolError(
                    f"received protocol version {spoken}, expected {PROTOCOL}; run the same crescando "
                    "version on both sides"
                )
        word = _DECODERS[kind].decode(body)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        fault = str(error)[:REASON_CHARACTERS_MAX]
        raise RemoteProtocolError(f"malformed {kind.__name__.lower()}: {fault}") from error
    assert isinstance(word, kind)
    named = [value for field in kind.__struct_fields__ for value in _processes(getattr(word, field))]
    if not all(is_name(process.role) and is_name(process.node) for process in named):
        raise RemoteProtocolError(f"malformed {kind.__name__.lower()}: invalid process name")
    return word


def _processes(value: object) -> tuple[ProcessId, ...]:
    if isinstance(value, ProcessId):
        return (value,)
    return tuple(each for each in value if isinstance(each, ProcessId)) if isinstance(value, tuple) else ()


def plugin_mismatch(hello: Hello, plugins: tuple[Fingerprint, ...]) -> str:
    """Describe the first difference among the kinds that both sides name; empty if there is none."""
    by_kind = {each.kind: each for each in plugins}
    for theirs in hello.plugins:
        ours = by_kind.get(theirs.kind, theirs)
        if ours == theirs:
            continue
        uses = f"{hello.sender} uses {ours.kind} plug-in {theirs.name!r:.100}"
        if theirs.name != ours.name:
            return f"{uses}, but {hello.receiver} uses {ours.name!r}; select the same one on both"
        if theirs.version != ours.version:
            return (
                f"{uses} version {theirs.version!r:.40}, but {hello.receiver} uses version "
                f"{ours.version!r}; install the same release on both"
            )
        return f"{uses} with different options than {hello.receiver}; set the same options on both"
    return ""


def fault_of(peer: ProcessId, cluster: str, mine: str, certificate: Certificate | None) -> str:
    """Say why a peer is not who it claims to be; empty if it is, or if nothing can be proven.

    Parameters
    ----------
    peer : ProcessId
        Who it says it is.
    cluster : str
        Where it says it belongs.
    mine : str
        The cluster of this process.
    certificate : Certificate or None
        What it has proven; None without TLS.
    """
    if cluster != mine:
        return f"{peer} belongs to cluster {cluster!r:.100}, not {mine!r}"
    return "" if certificate is None else certificate.fault_of(cluster, peer)
