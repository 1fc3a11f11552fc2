"""The interface between a process core and its driver (`composition/runtime/pump.py`).

A core is a state machine without I/O, so it runs unchanged embedded, on a network node and in the simulator.
In each *turn*, the driver calls ``on_*`` for every input, calls ``flush`` once, and carries out the `Output`
that it returns.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

import msgspec

from crescando.types import ProcessId

LEFT = "left the cluster"
"""The prefix of the stop reason of a process that left voluntarily."""

DRAINED = "drained"
"""The same for a process that left because its node is stopping."""


class Output(msgspec.Struct, kw_only=True, eq=False):
    """The actions that a driver carries out after a turn, in field order, but with the timer set last.

    Attributes
    ----------
    reset : list of ProcessId
        Connections to close, because the peer broke the protocol or must start afresh.
    connect : list of ProcessId
        Peers to connect to. Repeating a request is harmless.
    send : list of (ProcessId, message)
        Messages in order. Those to a disconnected peer are dropped; the core resynchronises on reconnection.
    execute : Any or None
        Slow work for the driver's worker thread. Its result returns through `on_executed`.
    background : Any or None
        Like `execute`, but the two may run at the same time.
    warning : str
        If not empty, a message for the operator's log.
    wake_at_s : float or None
        When to run another turn if no input arrives before.
    stop : str
        If not empty, the reason why the process must stop.
    """

    # A Struct, because every turn creates one and a dataclass is several times slower.
    reset: list[ProcessId] = []
    connect: list[ProcessId] = []
    send: list[tuple[ProcessId, Any]] = []
    execute: Any = None
    background: Any = None
    warning: str = ""
    wake_at_s: float | None = None
    stop: str = ""


class ProcessCore(Protocol):
    """The methods that a driver calls on a core. Times are monotonic seconds.

    A core may also define ``on_progress(peer, now_s)``. It is called several times a second while a long
    message arrives from `peer` or is being read by it. This proves that the peer is running, and that other
    messages may be waiting in the connection. No turn follows, so the method should only postpone timeouts.

    The optional ``on_cut_off(peer)`` follows `on_disconnected` unless the peer's host has closed it.
    """

    @property
    def me(self) -> ProcessId:
        """The identity of this process."""
        ...

    def on_start(self, now_s: float) -> None:
        """Start the process. Called once, before any other input."""
        ...

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        """Handle a new connection to `peer`."""
        ...

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Handle the end of the connection to `peer`. Called once per connection."""
        ...

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        """Handle a failed attempt to connect to `peer`."""
        ...

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle one message from `peer`."""
        ...

    def on_executed(self, result: Any, now_s: float) -> None:
        """Handle the result of `Output.execute` or `Output.background`."""
        ...

    def flush(self, now_s: float) -> Output:
        """End the turn: handle expired timers and return all pending actions."""
        ...


def earliest(*times_s: float | None) -> float | None:
    """Return the earliest of some times, where None means never."""
    first: float | None = None
    for time_s in times_s:
        if time_s is not None and (first is None or time_s < first):
            first = time_s
    return first


class Handle(Protocol):
    """A scheduled callback."""

    def cancel(self) -> None:
        """Prevent the callback from running."""
        ...


class Scheduler(Protocol):
    """A clock and callbacks, all in one thread."""

    def now_s(self) -> float:
        """Return the monotonic time in seconds."""
        ...

    def call_soon(self, callback: Callable[[], None]) -> object:
        """Run a callback after those that are already due."""
        ...

    def call_at(self, when_s: float, callback: Callable[[], None]) -> Handle:
        """Run a callback at a monotonic time."""
        ...


@dataclass(frozen=True, slots=True)
class Declaration:
    """A wire message and the processes that may send it. Undeclared messages are refused.

    Parameters
    ----------
    message : type
        A ``msgspec.Struct`` with ``array_like=True`` and a unique string tag, such as ``"raft.append"``.
    roles : sequence of (str, str)
        The permitted pairs of sender and receiver role.
    sender : callable, optional
        Returns the process that a message names as its sender, which must be the authenticated peer.
    form : type, optional
        A struct with the same tag that is sent in place of the message.
    pack, unpack : callable, optional
        Convert a message to and from `form`.
    """

    message: Any
    roles: Sequence[tuple[str, str]] = (("router", "router"),)
    sender: Callable[[Any], ProcessId] | None = None
    form: Any = None
    pack: Callable[[Any], Any] | None = None
    unpack: Callable[[Any], Any] | None = None

    @property
    def kind(self) -> Any:
        """The message's class, without type arguments."""
        return getattr(self.message, "__origin__", self.message)


class Usage(NamedTuple):
    """What the driver of a process has measured. Supervisors use it to distinguish slow from busy."""

    cpu_s: float = 0.0
    """The CPU time of the operating-system process so far."""
    disk_s: float = 0.0
    """The time that an append to its log currently takes."""
    is_warming: bool = False
    """Whether it is loading the compiled kernels, which holds the interpreter lock."""
    nodes_per_core: int = 1
    """The storage nodes that take turns on each core of its host."""


NO_USAGE = Usage()
