"""Record a simulated run for the checkers.

Recorders wrap two interfaces of the production cores: the multicast endpoint of each application process and
the atomic broadcast of each router.
"""

import hashlib
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any

import msgspec

from crescando.consensus.base import AtomicBroadcast, BroadcastOutput
from crescando.process import Output
from crescando.roles.protocol import codec as wire
from crescando.routing.base import ExpelledEvent, Multicast, MulticastEvent, StableEvent
from crescando.routing.batch import Delivery, Submission
from crescando.routing.ecast.messages import InstanceBatch
from crescando.types import ProcessId, Scope


@dataclass(frozen=True, slots=True)
class SubmissionRecord:
    """A submission, and the highest position that its sender had delivered before it."""

    process: ProcessId
    batch: Submission
    delivered: int


@dataclass(frozen=True, slots=True)
class DeliveryRecord:
    """One message delivered by one process."""

    process: ProcessId
    position: int
    sender: ProcessId
    number: int
    scope: Scope
    payload: bytes


@dataclass(slots=True)
class Trace:
    """The recorded events of a run.

    Attributes
    ----------
    stable : dict
        For each sender and message number, the outcome that it received: ``stable`` or a verdict.
    learned : dict
        For each router, the instances and values that it learned, in order.
    installed : dict
        For each router, the instances of the snapshots that it installed.
    """

    submitted: list[SubmissionRecord] = field(default_factory=list)
    delivered: dict[ProcessId, list[DeliveryRecord]] = field(default_factory=dict)
    stable: dict[ProcessId, dict[int, str]] = field(default_factory=dict)
    expelled: dict[ProcessId, ExpelledEvent] = field(default_factory=dict)
    learned: dict[ProcessId, list[tuple[int, InstanceBatch | None]]] = field(default_factory=dict)
    installed: dict[ProcessId, list[int]] = field(default_factory=dict)

    def digest(self) -> str:
        """Return a digest of the decisions, deliveries and outcomes, to compare two runs of one seed."""
        state = hashlib.blake2b(digest_size=16)
        for router in sorted(self.learned):
            state.update(str(router).encode())
            for instance, batch in self.learned[router]:
                state.update(wire.encode_any((instance, batch)))
        for process in sorted(self.delivered):
            for delivered in self.delivered[process]:
                state.update(msgspec.msgpack.encode((str(process), delivered.position, delivered.number)))
        for process in sorted(self.stable):
            state.update(msgspec.msgpack.encode((str(process), sorted(self.stable[process].items()))))
        return state.hexdigest()


class RecordedMulticast:
    """A `Multicast` that records the submissions and events of another."""

    def __init__(self, me: ProcessId, inner: Multicast, trace: Trace) -> None:
        self.me = me
        self.inner = inner
        self.trace = trace
        self._delivered = -1
        self._reported = 0  # The highest message number with a recorded outcome.

    @property
    def next_number(self) -> int:
        return self.inner.next_number

    @property
    def acknowledged(self) -> int:
        return self.inner.acknowledged

    @property
    def n_unstable(self) -> int:
        return self.inner.n_unstable

    @property
    def routers(self) -> tuple[ProcessId, ...]:
        return self.inner.routers

    @property
    def lead(self) -> ProcessId | None:
        return self.inner.lead

    @property
    def delivered(self) -> int:
        return self.inner.delivered

    @property
    def has_events(self) -> bool:
        """Whether there are outcomes that the process has not yet collected with `take_events`."""
        return self._reported < self.inner.acknowledged

    def submit(self, batch: Submission) -> None:
        self.inner.submit(batch)
        self.trace.submitted.append(SubmissionRecord(self.me, batch, self._delivered))

    def hold_confirms(self, hold: bool) -> None:
        self.inner.hold_confirms(hold)

    def limit_confirms(self, position: int) -> None:
        self.inner.limit_confirms(position)

    def lift_credit(self, lift: bool) -> None:
        self.inner.lift_credit(lift)

    def take_events(self) -> list[MulticastEvent]:
        events = self.inner.take_events()
        for event in events:
            if isinstance(event, Delivery):
                self._record_delivery(event)
            elif isinstance(event, StableEvent):
                self._record_stable(event)
            elif isinstance(event, ExpelledEvent):
                self.trace.expelled.setdefault(self.me, event)
        return events

    def _record_delivery(self, part: Delivery) -> None:
        record = self.trace.delivered.setdefault(self.me, [])
        for index in range(len(part)):
            at = int(part.position[index])
            scope, payload = part.scope_of(index), part.payload_of(index)
            record.append(DeliveryRecord(self.me, at, part.sender, int(part.number[index]), scope, payload))
            self._delivered = at

    def _record_stable(self, event: StableEvent) -> None:
        outcomes = self.trace.stable.setdefault(self.me, {})
        excepted = {exception.number: exception.verdict for exception in event.exceptions}
        for number in range(self._reported + 1, event.upto + 1):
            outcomes[number] = excepted.get(number, "stable")
        self._reported = max(self._reported, event.upto)

    def on_start(self, now_s: float) -> None:
        self.inner.on_start(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self.inner.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self.inner.on_disconnected(peer, now_s)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        if hasattr(self.inner, "on_progress"):
            self.inner.on_progress(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self.inner.on_refused(peer, now_s)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        self.inner.on_message(peer, message, now_s)

    def flush(self, now_s: float) -> Output:
        return self.inner.flush(now_s)


class RecordedBroadcast:
    """An `AtomicBroadcast` that records what another learns."""

    def __init__(self, me: ProcessId, inner: AtomicBroadcast[InstanceBatch], trace: Trace) -> None:
        self.me = me
        self.inner = inner
        self.trace = trace

    # Routers use these too often for the slower `__getattr__` fallback.
    is_leader = property(attrgetter("inner.is_leader"))
    is_member = property(attrgetter("inner.is_member"))
    is_quiet = property(attrgetter("inner.is_quiet"))
    ballot = property(attrgetter("inner.ballot"))
    leader = property(attrgetter("inner.leader"))
    learned = property(attrgetter("inner.learned"))
    learner = property(attrgetter("inner.learner"))
    membership = property(attrgetter("inner.membership"))
    n_open = property(attrgetter("inner.n_open"))
    on_message = property(attrgetter("inner.on_message"))
    peers = property(attrgetter("inner.peers"))

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def flush(self, now_s: float) -> BroadcastOutput[InstanceBatch]:
        output = self.inner.flush(now_s)
        if output.install is not None:
            self.trace.installed.setdefault(self.me, []).append(output.install[0])
        self.trace.learned.setdefault(self.me, []).extend(output.learned)
        return output
