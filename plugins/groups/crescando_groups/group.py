"""The application's handle on one member."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Self

from crescando.errors import ClosedError, DeadlineError, SpecError
from crescando_groups.contract import Message, View
from crescando_groups.driver import Driver
from crescando_groups.errors import BlockedError, StoppedError

TIMEOUT_S = 30.0


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """A peer's state as seen by this member.

    Attributes
    ----------
    is_connected : bool
    is_suspected : bool
        Whether the peer has been silent for too long. This may be wrong, and is then revised.
    is_down : bool
        Whether the peer is excluded forever.
    backlog_bytes : int
        Memory held for packets that the peer has not acknowledged.
    error : str
        Why there is no connection or why the peer was expelled, if known.
    """

    is_connected: bool
    is_suspected: bool
    is_down: bool
    backlog_bytes: int
    error: str


@dataclass(frozen=True, slots=True)
class Status:
    """The state of a member.

    Attributes
    ----------
    member, protocol : str
    n_sent, n_delivered : int
        The number of messages that the application has sent or read, respectively.
    blocked : str
        Why a message to all groups would have to wait, or an empty string.
    stopped : str
        Why the member has stopped, or an empty string.
    peers : dict of PeerStatus
    """

    member: str
    protocol: str
    n_sent: int
    n_delivered: int
    blocked: str
    stopped: str
    peers: dict[str, PeerStatus]


class Group:
    """One member's access to its groups, as returned by `join` and `local`. All methods are thread-safe.

    Iterating with ``for`` or ``async for`` yields each `Message` and `View` once and ends on `close`.
    A stopped member raises `StoppedError`, and a closed one `ClosedError`. A timeout of None waits forever;
    the default ``TIMEOUT_S`` is 30 seconds.

    Attributes
    ----------
    me : str
    topology : Topology
    protocol : str
        The name of the selected protocol.
    address : str
        The ``host:port`` on which the member listens; empty for `local`.
    """

    def __init__(self, driver: Driver, address: str = "") -> None:
        self._driver, self._member = driver, driver.member
        self.me, self.topology, self.address = driver.me, driver.member.context.topology, address
        self.protocol: str = driver.member.protocol.name
        self._n_delivered = 0

    def send(
        self,
        payload: bytes | bytearray | memoryview,
        to: str | Iterable[str] | None = None,
        *,
        obsoletes: object = None,
        timeout_s: float | None = TIMEOUT_S,
    ) -> Message:
        """Multicast a payload and return the message, without waiting for its delivery.

        Parameters
        ----------
        payload : bytes
        to : str or iterable of str, optional
            The destination groups; all by default. The sender receives the message if its group is one.
        obsoletes : optional
            The earlier messages that this one replaces. Only purging protocols accept it.
        timeout_s : float or None
            The longest wait under flow control.

        Raises
        ------
        BlockedError
            On timeout, with the reason. The message was not sent.
        """
        sending = _PendingSend(self._driver, payload, to, obsoletes)
        return sending.result(self._driver.wait(sending.attempt, timeout_s))

    async def send_async(
        self,
        payload: bytes | bytearray | memoryview,
        to: str | Iterable[str] | None = None,
        *,
        obsoletes: object = None,
        timeout_s: float | None = TIMEOUT_S,
    ) -> Message:
        """Like `send`, without blocking the event loop. A cancelled call has sent nothing."""
        sending = _PendingSend(self._driver, payload, to, obsoletes)
        return sending.result(await self._driver.wait_async(sending.attempt, timeout_s))

    def poll(self, timeout_s: float | None = 0.0) -> Message | View | None:
        """Return the next delivery, or None if there is none within the timeout."""
        return self._driver.wait(self._take, timeout_s)

    async def poll_async(self, timeout_s: float | None = 0.0) -> Message | View | None:
        """Like `poll`, without blocking the event loop. A cancelled call has consumed nothing."""
        return await self._driver.wait_async(self._take, timeout_s)

    def _take(self) -> Message | View | None:
        # No prefetching: unread messages stay in the core, where they can be purged and slow the sender.
        delivery = self._member.take()
        if delivery is not None:
            self._n_delivered += isinstance(delivery, Message)
            self._driver.schedule()
        return delivery

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message | View:
        try:
            delivery = self.poll(None)
        except StoppedError:
            raise
        except ClosedError:
            raise StopIteration from None
        assert delivery is not None
        return delivery

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message | View:
        try:
            delivery = await self.poll_async(None)
        except StoppedError:
            raise
        except ClosedError:
            raise StopAsyncIteration from None
        assert delivery is not None
        return delivery

    def wait_connected(self, timeout_s: float | None = TIMEOUT_S) -> None:
        """Wait for a connection to every member that is not down. Sending does not require this.

        Raises
        ------
        SessionRefusedError
            If a peer's configuration or certificate is incompatible.
        DeadlineError
            On timeout, with the reason for each missing peer.
        """
        missing: list[str] = []

        def attempt() -> bool | None:
            self._driver.check_refusals()
            peers = self.status().peers.items()
            missing[:] = [
                f"{name!r} ({peer.error or 'no response'})"
                for name, peer in peers
                if not (peer.is_connected or peer.is_down)
            ]
            return None if missing else True

        if not self._driver.wait(attempt, timeout_s):
            raise DeadlineError(f"member {self.me!r} is not connected to {', '.join(missing)}")

    def status(self) -> Status:
        """Return the current state. This also works after the member has stopped or was closed."""
        driver, member = self._driver, self._member
        with driver.changed:
            stopped = member.stopped or ("it was closed" if driver.is_closed else "")
            peers = {
                peer: PeerStatus(
                    link.is_connected and not stopped,
                    not link.is_trusted,
                    link.is_down,
                    link.n_bytes,
                    driver.faults[peer].reason if peer in driver.faults else "",
                )
                for peer, link in member.context.links.items()
            }
            blocked = member.blocked(member.destinations(None))
            return Status(self.me, self.protocol, member.n_sent, self._n_delivered, blocked, stopped, peers)

    def declare_down(self, member: str) -> None:
        """Exclude another member forever and discard its backlog. If it is running, it stops on contact.

        With the ``fenced`` protocol, first make sure that the member has stopped, and then call this on
        every survivor.
        """
        peers = self._member.context.links
        if member not in peers:
            raise SpecError(f"{member!r} is not a peer of member {self.me!r}; use one of {', '.join(peers)}")
        with self._driver.changed:
            if self._driver.is_closed or self._member.stopped:
                self._driver.check()
            self._member.declare_down(member)
            self._driver.schedule()

    def call[T](self, function: Callable[[Any], T]) -> T:
        """Call a function with the protocol instance, under the member's lock, and return its result.

        This is for front ends of custom protocols. The function must not block.
        """
        with self._driver.changed:
            self._driver.check()
            self._driver.schedule()
            return function(self._member.protocol)

    def close(self, linger_s: float = 1.0) -> None:
        """Leave permanently, which the other members treat as a crash. Safe to call twice.

        Waits up to `linger_s` for peers to acknowledge its packets, which does not guarantee delivery.
        """
        self._driver.close(linger_s)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Group member={self.me!r} protocol={self.protocol!r}>"


class _PendingSend:
    """A validated message that waits for flow control."""

    def __init__(
        self, driver: Driver, payload: object, to: str | Iterable[str] | None, obsoletes: object
    ) -> None:
        if not isinstance(payload, bytes | bytearray | memoryview):
            raise SpecError(f"the payload must be bytes, not {type(payload).__name__}; encode it first")
        self._driver, self._payload, self._obsoletes = driver, bytes(payload), obsoletes
        self._to, self._blocked = driver.member.destinations(to), ""
        # The core checks this too, but only after `annotate` has recorded the message.
        if len(self._payload) > (limit := driver.member.context.settings.payload_bytes):
            raise SpecError(
                f"the payload has {len(self._payload):,} bytes, above the limit of {limit:,}; split it or "
                "raise the setting payload_bytes"
            )

    def attempt(self) -> Message | None:
        member = self._driver.member
        self._blocked = member.blocked(self._to)
        if self._blocked:
            return None
        annotation = b""
        if self._obsoletes is not None:
            annotation = member.protocol.annotate(member.n_sent + 1, self._obsoletes)
        self._driver.schedule()
        return member.send(self._payload, self._to, annotation)

    def result(self, message: Message | None) -> Message:
        if message is None:
            raise BlockedError(f"member {self._driver.me!r} timed out waiting to send: {self._blocked}")
        return message
