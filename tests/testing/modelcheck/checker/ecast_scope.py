"""The model-checking scope for E-Cast: routers, and endpoints that multicast to all endpoints.

Every endpoint is a destination of every message, so each must see the whole log: positions ascend, a sender's
numbers are consecutive, and all endpoints have delivered a stable message.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from crescando.consensus.base import AtomicBroadcast, BroadcastOutput
from crescando.consensus.multipaxos.messages import Accept
from crescando.process import Output
from crescando.routing.base import StableEvent
from crescando.routing.batch import Delivery, Message, submission
from crescando.routing.ecast.application import Application
from crescando.routing.ecast.messages import InstanceBatch
from crescando.routing.ecast.router import Router
from crescando.types import FULL_RING, MessageKind, ProcessId
from tests.testing.modelcheck.checker.broadcast_scope import (
    decided,
    effective_leaders,
    hashable_value,
    observe_broadcast,
)
from tests.testing.modelcheck.checker.scope import ExternalRequest, Fact, Facts, Observation


class RecordingBroadcast:
    """An `AtomicBroadcast` that records the values that another learns."""

    def __init__(self, inner: AtomicBroadcast[InstanceBatch]) -> None:
        self.inner = inner
        self.base = 0
        self.history: tuple[tuple[int, Hashable], ...] = ()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def flush(self, now_s: float) -> BroadcastOutput[InstanceBatch]:
        output = self.inner.flush(now_s)
        if output.install is not None:
            self.base, self.history = output.install[0], ()
        self.history += tuple((instance, hashable_value(batch)) for instance, batch in output.learned)
        return output


class RouterNode:
    """A router core, with the attributes of `BroadcastProcess`."""

    def __init__(self, core: Router[Any], recorder: RecordingBroadcast) -> None:
        self.me = core.me
        self.core = core
        self.recorder = recorder

    @property
    def broadcast(self) -> AtomicBroadcast[Any]:
        return self.recorder.inner

    @property
    def base(self) -> int:
        """The instance of the last installed snapshot, or 0."""
        return self.recorder.base

    @property
    def learned(self) -> tuple[tuple[int, Hashable], ...]:
        """The values learned since `base`."""
        return self.recorder.history

    def on_start(self, now_s: float) -> None:
        self.core.on_start(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self.core.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self.core.on_disconnected(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self.core.on_refused(peer, now_s)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        self.core.on_message(peer, message, now_s)

    def flush(self, now_s: float) -> Output:
        return self.core.flush(now_s)


class EndpointNode:
    """An application endpoint that records its deliveries and its highest stable number."""

    def __init__(self, core: Application) -> None:
        self.me = core.me
        self.core = core
        self.delivered: tuple[tuple[int, ProcessId, int], ...] = ()
        self.stable = 0
        self.unexpected: tuple[str, ...] = ()

    def on_start(self, now_s: float) -> None:
        self.core.on_start(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self.core.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self.core.on_disconnected(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self.core.on_refused(peer, now_s)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        self.core.on_message(peer, message, now_s)

    def flush(self, now_s: float) -> Output:
        for event in self.core.take_events():
            if isinstance(event, Delivery):
                positions, numbers = event.position.tolist(), event.number.tolist()
                self.delivered += tuple(
                    (at, event.sender, n) for at, n in zip(positions, numbers, strict=True)
                )
            elif isinstance(event, StableEvent) and not event.exceptions:
                self.stable = event.upto
            else:
                self.unexpected += (repr(event),)
        return self.core.flush(now_s)


def _submit(process: Any, count: int, now_s: float) -> None:
    core: Application = process.core
    number = core.next_number
    core.submit(submission([Message(core.me, number, MessageKind.WRITE, 1, (FULL_RING,), 0, b"%d" % number)]))


def _can_submit(process: Any) -> bool:
    return not process.core.is_expelled


@dataclass(frozen=True)
class ECastScope:
    """Routers, and endpoints that multicast to all endpoints.

    Parameters
    ----------
    numbers : int
        The number of messages that each endpoint submits.
    waking, crashing : frozenset of ProcessId, optional
        The processes whose timers may fire, and those that may crash; the routers by default.
    """

    routers: tuple[ProcessId, ...]
    ends: tuple[ProcessId, ...]
    make_broadcast: Callable[[ProcessId], AtomicBroadcast[InstanceBatch]]
    make_router: Callable[[ProcessId, AtomicBroadcast[InstanceBatch]], Router[Any]]
    make_application: Callable[[ProcessId], Application]
    numbers: int = 1
    majority: int = 2
    late: tuple[ProcessId, ...] = ()
    waking: frozenset[ProcessId] | None = None
    crashing: frozenset[ProcessId] | None = None
    pause_s: float = 10.0
    lossy: tuple[type[Any], ...] = (Accept,)

    @property
    def processes(self) -> tuple[ProcessId, ...]:
        return (*self.routers, *self.ends)

    @property
    def requests(self) -> tuple[ExternalRequest, ...]:
        """One request per endpoint."""
        return tuple(
            ExternalRequest("submit", (end,), _can_submit, _submit, self.numbers) for end in self.ends
        )

    def make(self, me: ProcessId) -> RouterNode | EndpointNode:
        if me in self.ends:
            return EndpointNode(self.make_application(me))
        recorder = RecordingBroadcast(self.make_broadcast(me))
        return RouterNode(self.make_router(me, recorder), recorder)

    def are_linked(self, a: ProcessId, b: ProcessId) -> bool:
        """Endpoints connect only to routers."""
        return a in self.routers or b in self.routers

    def may_wake(self, process: ProcessId) -> bool:
        return process in self.routers if self.waking is None else process in self.waking

    def may_crash(self, process: ProcessId) -> bool:
        return process in self.routers if self.crashing is None else process in self.crashing

    def observe(self, before: Any, after: Any, message: Any, output: Output) -> Observation:
        if isinstance(after, EndpointNode):
            return self._observe_endpoint(before, after)
        return observe_broadcast(before, after, output)

    def _observe_endpoint(self, before: EndpointNode | None, after: EndpointNode) -> Observation:
        n_before, was_stable = (len(before.delivered), before.stable) if before is not None else (0, 0)
        facts: list[Fact] = []
        faults = [f"unexpected: {after.me} received {what}" for what in after.unexpected]
        for index in range(n_before, len(after.delivered)):
            position, sender, number = after.delivered[index]
            earlier = after.delivered[:index]
            if earlier and position <= earlier[-1][0]:
                faults.append(f"order: {after.me} delivers {position} after {earlier[-1][0]}")
            if number != 1 + sum(1 for _, other, _ in earlier if other == sender):
                faults.append(f"fifo: {after.me} delivers {sender}:{number} after {earlier}")
            facts.append((("position", position), (sender, number)))
            facts.append((("message", sender, number), position))
            facts.append((("delivered", after.me, sender, number), True))
        demands = tuple(
            (("delivered", end, after.me, number), True)
            for number in range(was_stable + 1, after.stable + 1)
            for end in self.ends
        )
        return Observation(tuple(facts), demands, tuple(faults))

    def on_lost(self, message: Any) -> Observation:
        """Record the ballot of a lost message, whose leader is then exempt from making progress."""
        return Observation(((("lossy", message.ballot), True),))

    def derive(self, facts: Facts) -> Iterable[Fact]:
        """Return the decisions that the votes imply, whether or not any router has learned them."""
        return decided(facts, self.majority)

    def at_rest(self, live: Mapping[ProcessId, Any], facts: Facts) -> Iterable[str]:
        """Check that every submitted message is stable if there is a leader with a quorum."""
        routers = {me: process for me, process in live.items() if isinstance(process, RouterNode)}
        for me in effective_leaders(routers, facts, self.majority):
            for end in self.ends:
                process = live.get(end)
                if isinstance(process, EndpointNode) and process.core.n_unstable:
                    yield f"stuck: {end} waits for {process.core.n_unstable} messages although {me} leads"
