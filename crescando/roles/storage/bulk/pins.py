"""Manage the pins (retained table snapshots) of one storage process and the requests to read them.

This is the event loop's side; `pin_worker` is the scan thread's.

Invariants:

- A pin is taken at its log position, so all owners of a range at that position have the same rows, whatever
  moves later.
- A pin lasts until it is released or its lease expires by this process's clock. The lease is suspended while
  the pin has a *keeper*: a client that has sent `KeepPin` on its current connection. A release is therefore
  never lost: either it arrives, or the connection ends and the lease runs.
- Above the memory watermark, pins are evicted, oldest first, while they retain any memory.
- The pins of transactions, and kept ones that have not been read for a lease, are *yielding*. They do not
  count towards ``storage.pins``. What they retain is measured shortly after every write, and they are evicted
  to keep it within ``storage.pinned_bytes`` and below the watermark.
- A streamed pin (see `pin_worker`) first computes its remaining pages. It is then *detached*: it answers the
  fetches of its reads and renews its lease, but reports to all other requests that it has ended.
- No request is accepted for a pin that has ended. A request for an unknown pin fails at once.

For example, a transaction's client is killed. Its connection closes, the supervisors expel it three seconds
later, and the pin ends then. If the client is only suspended, it is expelled while still connected. The pin
then has a whole lease, in which the client can rejoin under a new identity and keep it again.
"""

from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import Any

import msgspec

from crescando.common.scopes import covers, merged
from crescando.compute.statement.shape import JoinShape, Shape, decode_parameters
from crescando.errors import LOAD_GONE
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.messages import PinReply, PinRequest
from crescando.roles.protocol.pins import (
    CLOSED,
    LEASE_S_MAX,
    STRIPS_MAX,
    FetchPinned,
    HoldingRequest,
    KeepPin,
    NarrowPin,
    PinCommand,
    PinFault,
    PinHeld,
    PinHolding,
    PinId,
    PinnedRows,
    PinResponse,
    ReleasePin,
    RenewPin,
)
from crescando.roles.storage.bulk.pin_worker import (
    MEMORY_HINT,
    FetchJob,
    PinResult,
    PinWork,
    PinWorker,
    TakePin,
)
from crescando.roles.storage.scheduler.decoding import DecodedShape
from crescando.routing.batch import Delivery, Message
from crescando.routing.control import Pin, decode_control
from crescando.routing.store import StoreConfig
from crescando.routing.tables import TableConfig
from crescando.schema import TableSchema
from crescando.types import LoadId, ProcessId

ENDED_MAX = 1024
"""Number of ended pins for which the reason is remembered."""

FETCHES_MAX, FETCHES_PER_CLIENT_MAX = 256, 8
"""Limits on queued fetches, in total and per client. One client's replies must fit its connection's buffer.
"""

WAITING_MAX = 256
"""Limit on the requests that wait for one pin to be taken."""

YIELDING_MAX = 1 << 16
"""Limit on the yielding pins, each of which takes a few kilobytes even if no row changes."""

MEASURE_S, MEASURE_EACH_S = 0.02, 0.0005
"""Delay from a write to the measurement of what pins retain, and its increase per pin, which bounds the cost.
"""

READING_S = 5.0
"""A client counts as reading a pin until its connection has reported no progress for this long."""


class _Pin(msgspec.Struct):
    """A pin that has been delivered and has not ended.

    Attributes
    ----------
    lease_s : float
        The length of its latest lease, which ends at `until_s`.
    absent : tuple of int
        The pinned tables that this process does not store.
    avoided : tuple of int
        The tables whose reads a routing plug-in sends to other processes.
    keepers, disconnected : set of ProcessId
        The clients that keep it, and the former keepers whose connections have ended.
    holding
        None until the scan thread has taken the pin.
    waiting : list
        The client, number and body of each request that arrived before then.
    may_stream, is_streamed : bool
        Whether a fetch makes it a streamed pin, and whether it is one.
    detached_reason : str
        Why it has released its snapshot, if it has.
    """

    until_s: float
    lease_s: float
    absent: tuple[int, ...]
    avoided: tuple[int, ...]
    is_transactional: bool
    is_yielding: bool = False
    keepers: set[ProcessId] = msgspec.field(default_factory=set)
    disconnected: set[ProcessId] = msgspec.field(default_factory=set)
    holding: PinHolding | None = None
    waiting: list[tuple[ProcessId, int, PinCommand]] = msgspec.field(default_factory=list)
    routing_state: bytes = b""
    may_stream: bool = False
    is_streamed: bool = False
    detached_reason: str = ""

    @property
    def due_s(self) -> float:
        """When it expires, or begins to yield."""
        return inf if self.keepers and self.is_yielding else self.until_s


def _staged(load: LoadId, config: StoreConfig) -> tuple[str, TableSchema, tuple[int, ...]] | None:
    """Return `TakePin.staged`, or None if the load is not open."""
    if (found := config.loads.find(load)) is None:
        return None
    table = next(each for each in config.tables if each.id == found.table)
    return str(load), table, found.columns


class PinManager:
    """The pins of one storage process.

    Parameters
    ----------
    put : callable
        Queues an engine step, with its log position, after everything delivered.
    shape_of : callable
        Decodes a shape; returns None if it is malformed.
    """

    def __init__(
        self,
        me: ProcessId,
        limits: StorageLimits,
        *,
        put: Callable[[TakePin, int], None],
        shape_of: Callable[[bytes], DecodedShape | None],
    ) -> None:
        self.me = me
        self.store = ""
        """See `PinHolding.store`. The host sets it."""
        self.backup_time = 0
        """The latest `ReleasePin.backup_time`."""
        self._limits = limits
        self._put = put
        self._shape_of = shape_of
        self._worker = PinWorker()
        self._pins: dict[PinId, _Pin] = {}
        """Oldest first."""
        self._ended: OrderedDict[PinId, str] = OrderedDict()
        self._to_release: list[PinId] = []
        """The pins that the scan thread has yet to release."""
        self._to_yield: list[PinId] = []
        self._to_narrow: dict[PinId, tuple[Shape, ...]] = {}
        self._fetches: list[FetchJob] = []
        self._n_open: dict[ProcessId, int] = {}
        """The number of unanswered fetches per client."""
        self._reading: dict[ProcessId, dict[PinId, float]] = {}
        """The pins that each client has read last, and until when it counts as reading them."""
        self._to_send: list[tuple[ProcessId, PinReply]] = []
        self._is_behind = False
        self._n_yielding = 0
        self._expire_at_s = inf
        """No lease expires before this."""
        self._measure_at_s = inf
        self._now_s = 0.0
        self._retains_memory = True
        """Whether pins retained any memory at the last measurement."""

    def __len__(self) -> int:
        return len(self._pins)

    # Log messages.

    def on_config(self, message: Message, config: StoreConfig, at: int, now_s: float) -> None:
        """Queue a new pin if the configuration message at log position `at` requests one."""
        body = decode_control(message.payload)
        pin = PinId(message.sender, message.number)
        if not isinstance(body, Pin) or pin in self._ended:
            return
        if body.is_transactional and self._n_yielding >= YIELDING_MAX:
            self._record_end(pin, f"{YIELDING_MAX:,} snapshots are open; end unused transactions")
            return
        if not body.is_transactional and len(self._pins) - self._n_yielding >= self._limits.pins:
            self._record_end(
                pin,
                f"the limit of {self._limits.pins} pinned snapshots is reached (storage.pins); close unused "
                "snapshots",
            )
            return
        staged = None if body.load is None else _staged(body.load, config)
        if body.load is not None and staged is None:
            self._record_end(pin, f"{LOAD_GONE}: {body.load}")
            return
        tables = body.tables or tuple(table.id for table in config.tables)
        absent = tuple(table for table in tables if not config.stores(self.me, table))
        avoided = config.avoided(self.me, tables) if isinstance(config, TableConfig) else ()
        state = _Pin(now_s + body.lease_s, body.lease_s, absent, avoided, body.is_transactional)
        state.may_stream = body.is_transactional and staged is None
        state.is_streamed = is_paged = state.may_stream and bool(body.tables)
        self._pins[pin] = state
        if isinstance(config, TableConfig) and not body.is_transactional:
            state.routing_state = config.saved_state()
        state.is_yielding = body.is_transactional
        self._n_yielding += state.is_yielding
        self._expire_at_s = min(self._expire_at_s, now_s + body.lease_s)
        owned = config.owned_arcs(self.me)
        bytes_max = self._limits.pinned_bytes
        step = TakePin(pin, tables, owned, at, bytes_max, body.is_transactional, staged, is_paged, body.salt)
        self._put(step, at)

    def on_members_changed(
        self, before: StoreConfig, after: StoreConfig, sender: ProcessId, now_s: float
    ) -> None:
        """Stop keeping pins for the clients that a message has removed, and end those of dead clients."""
        departed = before.members() - after.members() if self._pins else frozenset()
        for pin, state in list(self._pins.items()) if departed else ():
            for client in state.keepers & departed:
                self._drop_keeper(state, client, now_s)
            dead = state.disconnected & departed - {sender}  # A client that leaves sends that itself.
            # This also drops an identity that kept the pin again before it learned of its expulsion.
            state.disconnected = set(filter(after.is_member, state.disconnected))
            if dead and not (state.keepers or state.disconnected):
                self._end(pin, f"its client {min(dead)} has ended or lost its connection")

    # Client requests.

    def on_message(self, peer: ProcessId, message: PinRequest, now_s: float) -> None:
        """Handle a request; each gets one reply."""
        self._expire(now_s)
        body, pin = message.question, message.question.pin
        state = self._pins.get(pin)
        if isinstance(body, ReleasePin):
            self.backup_time = max(self.backup_time, body.backup_time)
            self._end(pin, CLOSED)
        elif state is not None and state.holding is None:
            # The scan thread has not reached the pin's log position yet.
            if len(state.waiting) < WAITING_MAX:
                state.waiting.append((peer, message.request, body))
            else:
                self.reply(peer, message.request, PinFault("busy", f"{self.me} has not created the pin yet"))
            return
        if state is None or state.holding is None or isinstance(body, ReleasePin):
            self.reply(peer, message.request, self._fault(pin))
            return
        match body:
            case RenewPin() if not 0 < body.lease_s <= LEASE_S_MAX:
                reason = f"the lease must be greater than 0 and at most {LEASE_S_MAX:.0f} s"
                self.reply(peer, message.request, PinFault("invalid", reason))
            case RenewPin():
                if now_s + body.lease_s > state.until_s:
                    state.lease_s, state.until_s = body.lease_s, now_s + body.lease_s
                self.reply(peer, message.request, self._detached_fault(state) or PinHeld(state.holding))
            case KeepPin():
                state.disconnected.discard(peer)
                if body.is_kept:
                    state.keepers.add(peer)
                elif peer in state.keepers:
                    self._drop_keeper(state, peer, now_s)
                self.reply(peer, message.request, self._detached_fault(state) or PinHeld(state.holding))
            case HoldingRequest():
                self.reply(peer, message.request, self._detached_fault(state) or PinHeld(state.holding))
            case NarrowPin():
                self.reply(peer, message.request, self._narrow(body, state) or PinHeld(state.holding))
            case FetchPinned():
                state.is_streamed = state.may_stream
                self._note_read(peer, pin, now_s)
                self._fetch(peer, message.request, body, state.holding)

    def _drop_keeper(self, state: _Pin, client: ProcessId, now_s: float) -> None:
        """Remove a keeper, and restart the lease."""
        state.keepers.remove(client)
        state.until_s = max(state.until_s, now_s + state.lease_s)
        self._expire_at_s = min(self._expire_at_s, state.until_s)

    def _narrow(self, request: NarrowPin, state: _Pin) -> PinFault | None:
        shapes = tuple(each.shape for each in map(self._shape_of, request.shapes) if each is not None)
        if not (state.may_stream and 0 < len(shapes) == len(request.shapes)):
            return PinFault("invalid", "the pin cannot be narrowed to those reads")
        self._to_narrow[request.pin] = shapes
        return None

    def position_for(self, pin: PinId, reads: Delivery, now_s: float) -> int | PinFault:
        """Renew a pin's lease for ordinary reads and return its log position, or why they are refused."""
        self._expire(now_s)
        state = self._pins.get(pin)
        if state is None:
            return self._fault(pin)
        if (fault := self._detached_fault(state)) is not None:
            return fault
        holding = state.holding
        if holding is None:
            return PinFault("busy", f"{self.me} has not created the pin yet")
        is_held = all(covers(holding.ranges, scope) for scope in reads.scopes)
        if not (holding.is_readable and is_held and set(holding.absent).isdisjoint(reads.table.tolist())):
            return PinFault("unknown", f"{self.me} cannot read those rows at position {holding.position}")
        state.until_s = max(state.until_s, now_s + state.lease_s)
        self._note_read(reads.sender, pin, now_s)
        return holding.position

    def _fetch(self, peer: ProcessId, request: int, fetch: FetchPinned, holding: PinHolding) -> None:
        """Validate a fetch and queue it for the scan thread."""
        if not covers(merged(holding.ranges), (fetch.key_range,)):
            fault = PinFault(
                "unknown", f"{self.me} did not own {fetch.key_range} at position {holding.position}"
            )
            self.reply(peer, request, fault)
            return
        n_open = self._n_open.get(peer, 0)
        if n_open >= FETCHES_PER_CLIENT_MAX or sum(self._n_open.values()) >= FETCHES_MAX:
            self.reply(peer, request, PinFault("busy", f"{self.me} has too many pinned reads queued"))
            return
        decoded = self._shape_of(fetch.shape)
        try:
            if decoded is None or not 0 <= fetch.strip <= fetch.n_strips <= STRIPS_MAX or fetch.offset < 0:
                raise ValueError("the pinned read request is invalid")
            parameters = decode_parameters(decoded.shape, fetch.parameters)
        except msgspec.MsgspecError, ValueError, TypeError, IndexError, RecursionError:
            self.reply(peer, request, PinFault("invalid", "the read is malformed"))
            return
        shape = decoded.shape
        joined = shape.tables if isinstance(shape, JoinShape) else ()
        if not {shape.table, *joined}.isdisjoint(holding.absent):
            self.reply(peer, request, PinFault("unknown", f"{self.me} does not store that table"))
            return
        self._count(peer, 1)
        self._fetches.append(FetchJob(peer, request, fetch, shape, parameters))

    def _count(self, client: ProcessId, change: int) -> None:
        n_open = self._n_open.pop(client, 0) + change
        if n_open:
            self._n_open[client] = n_open

    def on_progress(self, client: ProcessId, now_s: float) -> None:
        """Renew the pins that a client is reading, since it sends no request until a slow page arrives."""
        reading = self._reading.get(client, {})
        for pin, until_s in list(reading.items()):
            state = self._pins.get(pin)
            if state is None or now_s > until_s:
                del reading[pin]
            else:
                reading[pin] = now_s + READING_S
                state.until_s = max(state.until_s, now_s + state.lease_s)

    def _note_read(self, client: ProcessId, pin: PinId, now_s: float) -> None:
        """Record that rows of a pin are about to be sent to a client."""
        reading = self._reading.setdefault(client, {})
        reading.pop(pin, None)
        reading[pin] = now_s + READING_S
        if len(reading) > FETCHES_PER_CLIENT_MAX:
            del reading[next(iter(reading))]

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Drop a disconnected client's requests, including those to keep pins; it will repeat them."""
        self._reading.pop(peer, None)
        n_fetches = len(self._fetches)
        self._fetches = [each for each in self._fetches if each.client != peer]
        self._count(peer, len(self._fetches) - n_fetches)
        for state in self._pins.values():
            state.waiting = [each for each in state.waiting if each[0] != peer]
            if peer in state.keepers:
                self._drop_keeper(state, peer, now_s)
                state.disconnected.add(peer)
        self._to_send = [each for each in self._to_send if each[0] != peer]

    def reply(self, peer: ProcessId, request: int, reply: PinResponse) -> None:
        """Send the reply to a request."""
        self._to_send.append((peer, PinReply(request, reply)))

    def _detached_fault(self, state: _Pin) -> PinFault | None:
        return PinFault("over", f"{self.me}: {state.detached_reason}") if state.detached_reason else None

    def _fault(self, pin: PinId) -> PinFault:
        """Return the error for a pin that has ended or is unknown."""
        ended = self._ended.get(pin)
        if ended is not None:
            return PinFault("over", f"{self.me}: {ended}")
        return PinFault(
            "unknown",
            f"{self.me} does not have the pin: the process started or restarted after it was created",
        )

    # Ending pins.

    def _end(self, pin: PinId, reason: str) -> None:
        """Release a pin, or prevent it from being taken if it has not been delivered yet."""
        state = self._pins.pop(pin, None)
        if state is not None:
            self._to_release.append(pin)
            self._n_yielding -= state.is_yielding
            if not self._n_yielding:
                self._measure_at_s = inf
            if state.is_transactional and reason is CLOSED and not state.waiting:
                return  # Nobody will ask, and so many records would displace the reasons of evictions.
        if pin not in self._ended:
            self._record_end(pin, reason)
        if state is not None:
            for peer, request, _ in state.waiting:
                self.reply(peer, request, self._fault(pin))

    def _record_end(self, pin: PinId, reason: str) -> None:
        self._ended[pin] = reason
        if len(self._ended) > ENDED_MAX:
            self._ended.popitem(last=False)

    def _expire(self, now_s: float) -> None:
        if now_s < self._expire_at_s:
            return
        for pin, state in [(pin, state) for pin, state in self._pins.items() if now_s >= state.due_s]:
            if state.keepers:
                state.is_yielding = True
                self._n_yielding += 1
                self._to_yield.append(pin)
            else:
                self._end(pin, f"its lease of {state.lease_s:g} s expired")
        self._expire_at_s = min((state.due_s for state in self._pins.values()), default=inf)

    def evict(self, *, evict_all: bool = False) -> bool:
        """End the oldest pin, or all, if pins retain memory. Return whether any ended.

        Streamed pins are left to the scan thread.
        """
        if not self._retains_memory:
            return False
        pins = [pin for pin, state in self._pins.items() if not state.is_streamed]
        for pin in pins if evict_all else pins[:1]:
            self._end(pin, f"it was released to free memory ({MEMORY_HINT})")
        return bool(pins)

    # Exchange with the scan thread.

    @property
    def is_idle(self) -> bool:
        """Whether there is no pin to expire and nothing to send."""
        return not (self._pins or self._to_send)

    @property
    def has_work(self) -> bool:
        """Whether the pins need a cycle."""
        return self.has_slow_work or bool(self._to_release or self._to_yield or self._to_narrow)

    @property
    def has_slow_work(self) -> bool:
        """Whether the next cycle has fetches or a measurement."""
        return self._is_behind or bool(self._fetches) or self._now_s >= self._measure_at_s

    def on_time(self, now_s: float) -> None:
        """Expire leases, before a cycle is selected."""
        self._now_s = now_s
        self._expire(now_s)

    def on_change(self, now_s: float) -> None:
        """Schedule a measurement, since a cycle may make the yielding pins retain more memory."""
        if self._n_yielding:
            due_s = now_s + MEASURE_S + MEASURE_EACH_S * self._n_yielding
            self._measure_at_s = min(self._measure_at_s, due_s)

    def take_work(self, total_max: float = inf, *, measures: bool = False) -> PinWork:
        """Return the work for the next cycle; `measures` if its result may report that memory is full."""
        limits = None
        if self._n_yielding and (measures or self._now_s >= self._measure_at_s):
            limits, self._measure_at_s = (self._limits.pinned_bytes, total_max), inf
        fetches, self._fetches = tuple(self._fetches), []
        ends, self._to_release = tuple(self._to_release), []
        work = PinWork(self._worker, ends, fetches, self._limits.pinned_s, limits=limits)
        if self._to_yield:
            work.yielding, self._to_yield = tuple(self._to_yield), []
        if self._to_narrow:
            work.narrowings, self._to_narrow = tuple(self._to_narrow.items()), {}
        return work

    def on_executed(self, result: PinResult, pinned_bytes: int | None, now_s: float) -> None:
        """Process a cycle's results. `pinned_bytes` is that of `CycleResult`."""
        self._is_behind = result.is_behind
        if pinned_bytes is not None:
            self._retains_memory = pinned_bytes > 0
        if self._pins:
            self._expire(now_s)
        # A cycle can compute the last page of a pin and then evict it, so such rows are still sent.
        served = {job.fetch.pin for job, _ in result.replies} & self._pins.keys()
        for pin, taken in result.taken:
            self._on_taken(pin, taken, now_s)
        for pin, reason in result.detached:
            if pin in self._pins:
                self._pins[pin].detached_reason = reason
        for job, reply in result.replies:
            self._count(job.client, -1)
            # The pin may have ended while the cycle ran.
            is_over = job.fetch.pin not in (served if isinstance(reply, PinnedRows) else self._pins)
            self.reply(job.client, job.request, self._fault(job.fetch.pin) if is_over else reply)

    def _on_taken(self, pin: PinId, taken: PinHolding | PinFault, now_s: float) -> None:
        state = self._pins.get(pin)
        if state is None:
            # The pin ended before the scan thread took it, so it must be released again.
            self._to_release.append(pin)
            return
        if isinstance(taken, PinFault):
            self._end(pin, taken.text)
            return
        state.holding = msgspec.structs.replace(
            taken,
            absent=state.absent,
            avoided=state.avoided,
            routing_state=state.routing_state,
            store="" if state.is_transactional else self.store,
        )
        waiting, state.waiting = state.waiting, []
        for peer, request, body in waiting:
            self.on_message(peer, PinRequest(request, body), now_s)

    # Output at the end of an event loop turn.

    def take_to_send(self, now_s: float) -> list[tuple[ProcessId, Any]]:
        """Expire leases, then return and clear the replies."""
        self._expire(now_s)
        to_send, self._to_send = self._to_send, []
        return list(to_send)

    @property
    def wake_at_s(self) -> float | None:
        """When a lease may expire or a measurement becomes due."""
        at_s = min(self._expire_at_s, self._measure_at_s if self._measure_at_s > self._now_s else inf)
        return at_s if self._pins and at_s < inf else None
