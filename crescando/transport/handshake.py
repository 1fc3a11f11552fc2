"""The limits, handshake messages and identity checks of the socket transport.

`sockets` runs the handshake; `identity_mismatch` decides whether a peer is who it claims to be.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from crescando.errors import RemoteProtocolError
from crescando.levels import VERSION, release_of
from crescando.registry import Plugin
from crescando.transport.identity import Certificate, is_name
from crescando.types import ProcessId

PROTOCOL = 10
"""Peers with different versions refuse each other, so it no longer changes; see `crescando.levels`."""

OTHER_PROTOCOL = "received protocol version"
"""The start of that refusal's reason, in every release."""

CLUSTER = "crescando"
"""The default cluster name."""

CLIENT = "client"

Address = tuple[str, int] | str
"""Host and port, or the path of a Unix socket."""


def format_address(address: Address) -> str:
    return address if isinstance(address, str) else f"{address[0]}:{address[1]}"


Locate = Callable[[ProcessId], Address | None]
"""Returns the address of a process, or None if it is unknown."""

REASON_CHARACTERS_MAX = 400
"""Longer refusal reasons are truncated, which bounds what a peer can write to logs and errors."""


CLIENT_OVERHEAD_BYTES = 32 << 20
"""The part of a client message reserved for headers, statements and earlier requests of the batch."""

CLIENT_BYTES_MIN = CLIENT_OVERHEAD_BYTES + (16 << 20)
"""Lowest valid `client_bytes_max`: bulk loads size their chunks without regard to that setting."""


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
        Unsent bytes above which a connection is closed; four times as many while the peer is reading.
        Must be well above the flow-control windows.
    handshake_s : float
        Timeout for each stage of establishing a connection: TCP, TLS and the greeting.
    handshake_bytes_max : int
        Maximum frame size during the handshake.
    half_open_max : int
        Advanced. Maximum number of incomplete handshakes. Above it, the oldest one from the address with
        the most is dropped, so that responsive peers can still connect.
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
        Advanced. Upper bound on the delay after a permanent refusal. Attempts during the delay fail
        immediately.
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
    denied_s_max: float = 10.0
    refresh_s: float = 5.0

    @property
    def request_bytes(self) -> int:
        """Maximum size of one client request, in bytes."""
        return self.client_bytes_max - CLIENT_OVERHEAD_BYTES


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
    """The connecting side's first message. Of two dials by the same sender, the higher `attempt` wins."""

    protocol: int
    cluster: str
    sender: ProcessId
    receiver: ProcessId
    attempt: int
    plugins: tuple[Fingerprint, ...] = ()


class Welcome(msgspec.Struct, frozen=True, array_like=True):
    """Accepts a `Hello`."""

    protocol: int
    cluster: str
    sender: ProcessId


class Refuse(msgspec.Struct, frozen=True, array_like=True):
    """Refuses a connection. `is_crossed`: both sides dialled, and the refusing side's dial proceeds."""

    reason: str
    is_permanent: bool = False
    is_crossed: bool = False
    is_plugin_mismatch: bool = False


class Who(msgspec.Struct, frozen=True, array_like=True):
    """Requests the processes at an address."""

    protocol: int
    cluster: str


class Here(msgspec.Struct, frozen=True, array_like=True):
    """The reply to `Who`."""

    protocol: int
    cluster: str
    processes: tuple[ProcessId, ...]


class _VersionPrefix(msgspec.Struct, frozen=True, array_like=True):
    """The prefix that handshake messages share across protocol versions."""

    protocol: int


HandshakeMessage = Hello | Welcome | Refuse | Who | Here

_DECODERS: dict[type, msgspec.msgpack.Decoder[HandshakeMessage]] = {
    kind: msgspec.msgpack.Decoder(kind) for kind in (Hello, Welcome, Refuse, Who, Here)
}
_VERSION_DECODER = msgspec.msgpack.Decoder(_VersionPrefix)


def encode_handshake(message: HandshakeMessage) -> bytes:
    return msgspec.msgpack.encode(message)


def decode_handshake[W: (Hello, Welcome, Refuse, Who, Here)](kind: type[W], body: bytes) -> W:
    """Decode a handshake message.

    Raises `RemoteProtocolError` if it is malformed, has another version or contains an invalid process name.
    """
    try:
        if kind is not Refuse:
            version = _VERSION_DECODER.decode(body).protocol
            if version != PROTOCOL:
                raise RemoteProtocolError(_protocol_mismatch(version))
        message = _DECODERS[kind].decode(body)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        fault = str(error)[:REASON_CHARACTERS_MAX]
        raise RemoteProtocolError(f"malformed {kind.__name__.lower()}: {fault}") from error
    assert isinstance(message, kind)
    named = [value for field in kind.__struct_fields__ for value in _processes(getattr(message, field))]
    if not all(is_name(process.role) and is_name(process.node) for process in named):
        raise RemoteProtocolError(f"malformed {kind.__name__.lower()}: invalid process name")
    return message


def _protocol_mismatch(received: int) -> str:
    release = f"crescando {release_of(received)}" if received < PROTOCOL else "an unknown release"
    return (
        f"{OTHER_PROTOCOL} {received}, expected {PROTOCOL}: {release} cannot work with {VERSION}; upgrade "
        "the older side, and if that is a cluster, stop all its hosts first"
    )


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


def identity_mismatch(
    peer: ProcessId, cluster: str, own_cluster: str, certificate: Certificate | None
) -> str:
    """Return why a peer's claimed process and cluster are rejected, or an empty string.

    Without TLS, `certificate` is None and only the cluster name is checked.
    """
    if cluster != own_cluster:
        return f"{peer} belongs to cluster {cluster!r:.100}, not {own_cluster!r}"
    return "" if certificate is None else certificate.fault_of(cluster, peer)
