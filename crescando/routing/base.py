"""The interfaces of the routing layer: `Config`, `Routes` and `Multicast`.

A routing plug-in implements `Config`. As a pure function of itself and one message, a Config determines
the message's destinations (its *destset*), the next Config, and the processes that the message declares
failed (its *suspects*). Routers evaluate each message at its *prefix*: the Config produced by all earlier
messages in the log.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Protocol, Self, cast, runtime_checkable

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.process import Output
from crescando.routing.batch import Delivery, Message, Submission
from crescando.types import MessageKind, ProcessId, Scope


class Refusal(Exception):  # noqa: N818  # It is an outcome a Config declares, not a fault.
    """Raised by `Config.destset` for a message that must not take effect.

    Every router computes the same refusal at the same log position. `Config.apply` is not called, and
    the sender receives the reason.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@runtime_checkable
class Config(Protocol):
    """An immutable routing configuration.

    Equal values must encode to equal bytes, however they were reached. Methods may depend only on
    ``self`` and the message: not on a clock, randomness or ``hash()``.
    """

    def is_member(self, process: ProcessId) -> bool:
        """Return whether `process` is a member, whose messages take effect."""
        ...

    def members(self) -> frozenset[ProcessId]:
        """Return all members."""
        ...

    def destset(self, message: Message) -> Mapping[ProcessId, Scope]:
        """Return the destinations of a message, each with its scope.

        The scopes of a data message partition its ranges. A read goes only to destinations with a
        non-empty scope. A write goes to every live owner of a range that it overlaps, and the scope
        selects the ranges for which that owner reports the result. Configuration messages have empty scopes.

        Raises
        ------
        Refusal
            If the message must not take effect, for example because its table is unknown or a range has
            no live owner.
        """
        ...

    def apply(self, message: Message) -> Self:
        """Return the Config after a configuration message, or ``self`` if nothing changes.

        Called only for joins and messages from members, and only if `destset` did not refuse the message.
        Never called for data messages.
        """
        ...

    def suspects(self, message: Message) -> frozenset[ProcessId]:
        """Return the processes that the message declares failed under this Config."""
        ...

    def encode(self) -> bytes:
        """Return the canonical encoding."""
        ...

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Reconstruct a Config from the result of `encode`."""
        ...

    def digest(self) -> bytes:
        """Return a collision-resistant 16-byte digest. Equal Configs have equal digests."""
        ...


Route = Mapping[ProcessId, Scope] | Refusal
"""The destinations of a group of messages, or their refusal."""


class Routes(msgspec.Struct, frozen=True):
    """The routes of consecutive messages under one Config.

    Attributes
    ----------
    group : ndarray of int64, shape (n,)
        Index into `routes` for each message.
    routes : tuple of Route
        The destinations or refusal of each group.
    """

    group: NDArray[np.int64]
    routes: tuple[Route, ...]


@runtime_checkable
class VectorConfig(Config, Protocol):
    """A Config that can also route a batch of messages in one call."""

    def route(self, batch: Submission, start: int, stop: int) -> Routes:
        """Route the data messages ``start:stop``, with the same result as `destset` on each."""
        ...


_FIRST = np.zeros(1, np.int64)
"""The shared `Routes.group` of a single message."""
_FIRST.flags.writeable = False


@lru_cache(maxsize=64)
def _is_vectorized(config_type: type) -> bool:
    """Return whether a type is a `VectorConfig`; cached, because protocol checks are slow."""
    return issubclass(config_type, VectorConfig)


@lru_cache(maxsize=64)
def _one_router(config_type: type) -> Callable[[Config, Submission, int], Routes] | None:
    """Return a type's faster form of `route_one`; not an inherited one, since `destset` may differ."""
    return vars(config_type).get("_route_one")


def route_one(config: Config, batch: Submission, index: int) -> Routes:
    """Route a single message, for which `destset` is faster than `VectorConfig.route`."""
    return Routes(_FIRST, (destset(config, batch.message(index)),))


def route(config: Config, batch: Submission, start: int, stop: int) -> Routes:
    """Route consecutive messages, in one call if the Config is a `VectorConfig`.

    If a plug-in raises an exception other than `Refusal` or names a non-member, every router refuses
    the message with a reason that names the plug-in, and continues with the next message.
    """
    if stop - start == 1:
        return (_one_router(type(config)) or route_one)(config, batch, start)
    if stop > start and _is_vectorized(type(config)):
        try:
            return _checked(config, cast(VectorConfig, config).route(batch, start, stop), stop - start)
        except Exception:  # noqa: BLE001  # The scalar form below names the message at fault.
            pass
    routes = tuple(destset(config, batch.message(index)) for index in range(start, stop))
    return Routes(np.arange(len(routes), dtype=np.int64), routes)


def destset(config: Config, message: Message) -> Route:
    """Return a message's destinations or its refusal. Plug-in errors become refusals."""
    try:
        destinations = config.destset(message)
        non_members = _non_members(config, destinations)
        if non_members and message.kind is MessageKind.CONFIG:
            # A joining process receives its own join, and is a member only after it.
            non_members = _non_members(config.apply(message), non_members)
        return _non_member_refusal(config, non_members) if non_members else destinations
    except Refusal as refusal:
        return refusal
    except Exception as error:  # noqa: BLE001  # A plug-in may raise anything.
        return _error_refusal(config, error)


def transition[C: Config](config: C, message: Message) -> tuple[C, frozenset[ProcessId]] | Refusal:
    """Apply an admitted configuration message. Plug-in errors become refusals.

    Returns
    -------
    (Config, frozenset of ProcessId) or Refusal
        The next Config and the processes that the message declares failed.
    """
    try:
        suspected = frozenset(config.suspects(message))
        after = config.apply(message)
        # The same message may both add a process and declare it failed.
        non_members = _non_members(after, _non_members(config, suspected))
        return _non_member_refusal(config, non_members) if non_members else (after, suspected)
    except Exception as error:  # noqa: BLE001  # Even `Refusal`, which only `destset` may raise.
        return _error_refusal(config, error)


def _checked(config: Config, routes: Routes, n: int) -> Routes:
    """Validate the result of `VectorConfig.route`, and refuse the routes that name a non-member.

    Raises `ValueError` if it does not route exactly `n` messages.
    """
    group = routes.group
    if group.shape != (n,) or (n and not 0 <= int(group.min()) <= int(group.max()) < len(routes.routes)):
        raise ValueError(f"Routes.group must hold a valid route index for each of the {n} messages")
    named = set[ProcessId]().union(*(r for r in routes.routes if not isinstance(r, Refusal)))
    non_members = set(_non_members(config, named))
    if not non_members:
        return routes
    return Routes(group, tuple(_refuse_non_members(config, target, non_members) for target in routes.routes))


def _refuse_non_members(config: Config, target: Route, non_members: set[ProcessId]) -> Route:
    if isinstance(target, Refusal):
        return target
    found = [process for process in target if process in non_members]
    return _non_member_refusal(config, found) if found else target


def _non_members(config: Config, processes: Iterable[ProcessId]) -> list[ProcessId]:
    return [process for process in processes if not config.is_member(process)]


def _non_member_refusal(config: Config, non_members: Iterable[ProcessId]) -> Refusal:
    # Choose deterministically, by string, because a plug-in's values may not be comparable.
    named = min(map(str, non_members))
    return Refusal(f"routing plug-in {type(config).__qualname__} names {named}, which is not a member")


def _error_refusal(config: Config, error: Exception) -> Refusal:
    return Refusal(f"routing plug-in {type(config).__qualname__} failed: {error!r}")


class NotStable(msgspec.Struct, frozen=True, array_like=True):
    """The number, verdict and reason of a message whose outcome is other than stable."""

    number: int
    verdict: str
    reason: str


class StableEvent(msgspec.Struct, frozen=True):
    """Reports that this process's messages up to `upto` are stable, apart from `exceptions`.

    A message is *stable* once each destination has confirmed it or been declared failed. A refusal may be
    reported early, for a number above `upto`, and repeated later.
    """

    upto: int
    exceptions: tuple[NotStable, ...]


@dataclass(frozen=True, slots=True)
class ExpelledEvent:
    """Reports that this process was expelled at `position`. Its messages numbered above `learned` are void.

    If `is_outdated` is true, the process is still a member but must stop because it lost the state that it
    confirmed up to `position`. In that case, none of its messages is known to be void.
    """

    position: int
    learned: int
    is_outdated: bool = False

    @property
    def reason(self) -> str:
        """A human-readable reason why the process must stop."""
        if self.is_outdated:
            return (
                f"this process lost the state that it confirmed up to position {self.position}; restart it "
                "as a new incarnation"
            )
        return f"expelled at position {self.position}"


@dataclass(frozen=True, slots=True)
class ReadsEvent:
    """Snapshot reads to execute after everything delivered so far.

    Attributes
    ----------
    position : int
        At least the position of every earlier delivery, and lower than that of every later one.
    parts : tuple of Delivery
        The reads. Senders number them separately from logged messages.
    refusal : str
        If not empty, the reason why this process must not execute the reads.
    """

    position: int
    parts: tuple[Delivery, ...]
    refusal: str = ""


MulticastEvent = Delivery | StableEvent | ExpelledEvent | ReadsEvent


class Multicast(Protocol):
    """An application process's multicast endpoint, which submits and delivers messages.

    An implementation guarantees *correct routing*, which `testing.checks.checkers` verifies:

    - The log holds only submitted messages, in each sender's order and without gaps.
    - A message is delivered only to its destset, to every live process in it, and in log order.
    - Every message of a live sender gets an outcome, after which no work remains for it (*quiescence*).
    """

    @property
    def next_number(self) -> int:
        """The number of the next message to be submitted, from 1."""
        ...

    @property
    def acknowledged(self) -> int:
        """The message number up to which this process has received all outcomes."""
        ...

    @property
    def n_unstable(self) -> int:
        """The number of submissions that are not stable yet."""
        ...

    @property
    def routers(self) -> tuple[ProcessId, ...]:
        """The routers known to this process."""
        ...

    @property
    def lead(self) -> ProcessId | None:
        """The presumed lead router, or None."""
        ...

    @property
    def delivered(self) -> int:
        """The log position up to which all deliveries have been queued or returned as events."""
        ...

    def submit(self, batch: Submission) -> None:
        """Submit consecutive messages to be multicast in order. A submission cannot be withdrawn."""
        ...

    def hold_confirms(self, hold: bool) -> None:
        """Withhold or resume confirmations, to apply backpressure."""
        ...

    def limit_confirms(self, position: int) -> None:
        """Confirm nothing above a position until the limit is raised; called only by durable processes."""
        ...

    def lift_credit(self, lift: bool) -> None:
        """Ask for deliveries beyond this process's credit, or stop doing so.

        A storage process that pauses to certify a commit withholds confirmations, but must still receive the
        votes.
        """
        ...

    def take_events(self) -> list[MulticastEvent]:
        """Return the deliveries and outcomes since the last call, in order."""
        ...

    def on_start(self, now_s: float) -> None:
        """Start the endpoint."""
        ...

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        """Handle a new connection. Peers other than routers are ignored."""
        ...

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Handle the loss of a connection."""
        ...

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        """Handle a failed connection attempt."""
        ...

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message from a router. Other messages are ignored."""
        ...

    def flush(self, now_s: float) -> Output:
        """End the turn and return its output."""
        ...
