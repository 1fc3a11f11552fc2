"""The transport interface: quasi-reliable FIFO channels between named processes.

If neither end fails, messages arrive exactly once and in order. When a connection closes, each end is
notified exactly once and messages in flight may be lost. No state carries over to the next connection;
the state machines exchange their watermarks again. Only an urgent message (`is_urgent`) may arrive early.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from types import UnionType
from typing import Any, Protocol, get_args, get_type_hints

import msgspec
import numpy as np

from crescando.errors import SessionRefusedError
from crescando.types import ProcessId

Decode = Callable[[bytes | memoryview], Any]
"""Decodes one message, copying any bytes it retains; raises `RemoteProtocolError` on invalid input."""

Codec = tuple[Callable[[Any], bytes], Callable[[ProcessId, ProcessId, str], Decode | None]]
"""An encoder, and a function that returns the decoder for a sender and a receiver.

The function returns None if the two may not communicate, and the connection is refused. Its third argument
is the reason the sender may not administer the cluster, or an empty string if it may.
"""

QUEUE_BYTES = 64 << 20
"""Bytes in flight in one direction above which an in-process or simulated connection is closed.

It is larger than any flow-control window.
"""

MESSAGE_BYTES = 128
"""Approximate per-message overhead in bytes."""


def size_of(message: Any) -> int:
    """Estimate the size in bytes of a message in flight.

    Uses the message's ``n_bytes`` attribute if it has one, and otherwise sums its fields.
    """
    kind = type(message)
    info = _SIZE_INFO.get(kind)
    if info is None:
        if not isinstance(message, msgspec.Struct):
            return MESSAGE_BYTES + _payload_size(message)
        info = _SIZE_INFO[kind] = (hasattr(kind, "n_bytes"), _variable_fields(kind))
    has_n_bytes, names = info
    if not names:
        return MESSAGE_BYTES
    if has_n_bytes:
        return MESSAGE_BYTES + int(message.n_bytes)
    size = MESSAGE_BYTES
    for name in names:
        size += _payload_size(getattr(message, name))
    return size


_SIZE_INFO: dict[type, tuple[bool, tuple[str, ...]]] = {}
"""Cache by message type: whether it has ``n_bytes``, and its `_variable_fields`."""


def _variable_fields(kind: type[msgspec.Struct]) -> tuple[str, ...]:
    """Return the fields whose size varies between messages of this type."""
    hints = get_type_hints(kind)
    return tuple(name for name in kind.__struct_fields__ if not _is_fixed_size(hints[name]))


def _is_fixed_size(hint: Any) -> bool:
    if hint in (int, float, bool, type(None)):
        return True
    if isinstance(hint, UnionType):
        return all(map(_is_fixed_size, get_args(hint)))
    # Strings in a named tuple are short names, such as a role or a node.
    is_named = isinstance(hint, type) and issubclass(hint, tuple) and hasattr(hint, "_fields")
    return is_named and all(part is str or _is_fixed_size(part) for part in get_type_hints(hint).values())


_STRING_TYPES = bytes | str
"""Built once, because `_payload_size` runs for every field."""


def _payload_size(value: Any) -> int:
    kind = type(value)
    if kind is int or kind is float:
        return 8
    if kind is bytes or kind is str:
        return len(value)
    if isinstance(value, np.ndarray):
        return value.nbytes
    if isinstance(value, tuple):
        return sum(map(size_of, value)) if value and not isinstance(value[0], int) else 8 * len(value)
    if isinstance(value, msgspec.Struct):
        return size_of(value)
    return len(value) if isinstance(value, _STRING_TYPES) else 8


def is_urgent(message: Any) -> bool:
    """Return whether a message may overtake queued ones, which its class declares with ``is_urgent``."""
    return getattr(message, "is_urgent", False)


class Channel(ABC):
    """One end of a connection to the authenticated process ``peer``."""

    peer: ProcessId
    is_cut_off = False
    """Whether it has ended although the peer's host has not closed it, such as by a timeout."""

    @abstractmethod
    def send(self, message: Any) -> None:
        """Send an immutable message, no later than the next `Transport.flush`.

        A closed channel drops the message. The send queue is bounded: if the receiver falls too far
        behind, the connection is closed.
        """

    @abstractmethod
    def close(self) -> None:
        """Close the connection and notify both ends."""

    def watch_progress(self, callback: Callable[[], None]) -> None:  # noqa: B027  # It is optional.
        """Register a callback that reports the progress of long messages, in either direction.

        A transport calls it several times a second while parts of a message arrive from the peer, or while
        the peer's process reads parts of one. Bytes that only enter a buffer do not count. Without these
        reports, a peer behind a slow link may be considered unresponsive.
        """


class Endpoint(Protocol):
    """The callbacks through which a transport notifies a process."""

    def opened(self, channel: Channel) -> None:
        """Handle a new connection, initiated by either side."""
        ...

    def received(self, channel: Channel, message: Any) -> None:
        """Handle one message."""
        ...

    def received_all(self, arrived: Iterable[tuple[Channel, Any]]) -> None:
        """Handle a batch of messages from open connections, in arrival order."""
        for channel, message in arrived:
            self.received(channel, message)

    def closed(self, channel: Channel) -> None:
        """Handle the end of a connection; called once per connection."""
        ...

    def refused(self, peer: ProcessId) -> None:
        """Handle a failed connection attempt."""
        ...


class Transport(ABC):
    """Manages the connections of the processes attached to it."""

    @abstractmethod
    def attach(self, process: ProcessId, endpoint: Endpoint) -> None:
        """Make a process reachable.

        Raises
        ------
        ValueError
            If the process is already attached.
        """

    @abstractmethod
    def detach(self, process: ProcessId) -> None:
        """Make a process unreachable and close its connections, notifying only its peers."""

    @abstractmethod
    def connect(self, process: ProcessId, peer: ProcessId) -> None:
        """Request a connection; the result is `Endpoint.opened` or `Endpoint.refused`.

        Safe to call if a connection already exists.
        """

    def flush(self) -> None:  # noqa: B027  # Most transports have nothing to do.
        """Transmit buffered messages; the driver calls this at the end of each iteration."""


class NetworkTransport(Transport):
    """A transport between operating-system processes, which authenticates its peers.

    An address is a host and a port, as in the cluster file; the transport decides what they mean.
    """

    @abstractmethod
    async def listen(self, address: tuple[str, int]) -> tuple[str, int]:
        """Accept connections for all attached processes and return the address; port 0 takes a free one.

        Raises `OSError` if the address is in use or unusable.
        """

    @abstractmethod
    async def ask(self, address: tuple[str, int]) -> tuple[ProcessId, ...]:
        """Return the authenticated processes at an address, or raise `SessionRefusedError`."""

    @abstractmethod
    def error_of(self, peer: ProcessId) -> SessionRefusedError | None:
        """Return why the last connection to a peer failed; None if it is open or was never requested."""

    @abstractmethod
    def close(self) -> None:
        """Release the addresses and detach every process. Safe to call twice."""
