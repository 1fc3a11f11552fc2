"""The model-checking scope for E-Cast: routers, and endpoints that multicast to all endpoints.

Every endpoint is a destination of every message, so each must see the whole log: positions ascend, a sender's
numbers are consecutive, and all endpoints have delivered a stable message.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from crescando.consensus.base import AtomicBroadcast, BroadcastOutput
from crescando.consensus.multipaxos.messages import Accept
from crescando.process import Output
from crescando.routing.base import StableEvent
from crescando.routing.batch import Delivery, Message, submission
from crescando.routing.ecast.application import Application
from crescando.routing.ecast.messages import Batch
from crescando.routing.ecast.router import Router
from crescando.types import FULL_RING, MessageKind, ProcessId
from tests.testing.modelcheck.checker.broadcast_scope import (
    decided,
    effective_leaders,
    look_at_order,
    word_of,
)
from tests.testing.modelcheck.checker.scope import Ask, Fact, Facts, Seen


class Remembering:
    """An `AtomicBroadcast` that records the values that another learns."""

    def __init__(self, inner: AtomicBroadcast[Batch]) -> None:
        self.inner = inner
        self.base = 0
        self.given: tuple[tuple[int, Hashable], ...] = ()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def flush(self, now_s: float) -> BroadcastOutput[Batch]:
        output = self.inner.flush(now_s)
        if output.install is not None:
            self.base, self.given = output.install[0], ()
        self.given += tuple((instance, word_of(batch)) for instance, batch in output.learned)
        return output


class Routing:
    """A router core, with the attributes of `BroadcastProcess`."""

    def __init__(self, core: Router[Any], memory: Remembering) -> None:
        self.me = core.me
        self.core = core
        self.memory = memory

    @property
    def broadcast(self) -> AtomicBroadcast[Any]:
        return self.memory.inner

    @property
    def base(self) -> int:
        """The instance of the last installed snapshot, or 0."""
        return self.memory.base

    @property
    def learned(self) -> tuple[tuple[int, Hashable], ...]:
        """The values learned since `base`."""
        return self.memory.given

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


class Ending:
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
    make_broadcast: Callable[[ProcessId], AtomicBroadcast[Batch]]
    make_router: Callable[[ProcessId, AtomicBroadcast[Batch]], Router[Any]]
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
    def asks(self) -> tuple[Ask, ...]:
        """One request per endpoint."""
        return tuple(Ask("submit", (end,), _can_submit, _submit, self.numbers) for end in self.ends)

    def make(self, me: ProcessId) -> Routing | Ending:
        if me in self.ends:
            return Ending(self.make_application(me))
        memory = Remembering(self.make_broadcast(me))
        return Routing(self.make_router(me, memory), memory)

    def are_linked(self, a: ProcessId, b: ProcessId) -> bool:
        """Endpoints connect only to routers."""
        return a in self.routers or b in self.routers

    def may_wake(self, process: ProcessId) -> bool:
        return process in self.routers if self.waking is None else process in self.waking

    def may_crash(self, process: ProcessId) -> bool:
        return process in self.routers if self.crashing is None else process in self.crashing

    def observe(self, before: Any, after: Any, message: Any, output: Output) -> Seen:
        if isinstance(after, Ending):
            return self._look_at_end(before, after)
        return look_at_order(before, after, output)

    def _look_at_end(self, before: Ending | None, after: Ending) -> Seen:
        had, told = (len(before.delivered), before.stable) if before is not None else (0, 0)
        facts: list[Fact] = []
        faults = [f"unexpected: {after.me} received {what}" for what in after.unexpected]
        for index in range(had, len(after.delivered)):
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
            for number in range(told + 1, after.stable + 1)
            for end in self.ends
        )
        return Seen(tuple(facts), demands, tuple(faults))

    def on_lost(self, message: Any) -> Seen:
        """Record the ballot of a lost message, whose leader is then exempt from making progress."""
        return Seen(((("lossy", message.ballot), True),))

    def derive(self, facts: Facts) -> Iterable[Fact]:
        """Return the decisions that the votes imply, whether or not any router has learned them."""
        return decided(facts, self.majority)

    def at_rest(self, live: Mapping[ProcessId, Any], facts: Facts) -> Iterable[str]:
        """Check that every submitted message is stable if there is a leader with a quorum."""
        routers = {me: process for me, process in live.items() if isinstance(process, Routing)}
        for me in effective_leaders(routers, facts, self.majority):
            for end in self.ends:
                process = live.get(end)
                if isinstance(process, Ending) and process.core.n_unstable:
                    yield f"stuck: {end} waits for {process.core.n_unstable} messages although {me} leads"
