"""Route a client's ordinary reads of pins to the processes that held each range when the pin was taken.

Invariants:

- A holder that a routing plug-in avoided at the pin's position is read only if no other is connected.
- An attempt fails if a replica refuses it, disconnects or stops responding. A slow scan is not repeated.
- While a pin has unfinished reads, its lease is renewed on all holders. The replies show that a holder is
  alive, or that it has lost the pin.
- A read fails with `SnapshotExpiredError` once one of its ranges has no holder left, or none has been
  available for ``give_up_s``.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import count, groupby, islice

import numpy as np

from crescando.common.scopes import common, merged, subtract
from crescando.process import earliest
from crescando.roles.client.reads.attempts import FlushResult, ReadAttempt, ReadGroup, backoff_s
from crescando.roles.client.reads.basic import ReplicaReader
from crescando.roles.client.reads.detours import Detours
from crescando.roles.client.reads.latency import DISCONNECTED
from crescando.roles.client.tracking.payload import SubmissionBuilder
from crescando.roles.client.tracking.records import TokenBatch, TokenRequest, WriteBarrier
from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.messages import PINNED_NUMBERS, PinReply, PinRequest, ReadPinned
from crescando.roles.protocol.pins import PinFault, PinReplicas, RenewPin
from crescando.routing.base import Refusal, Route, Routes
from crescando.routing.replica_choice import split_reads
from crescando.types import KeyRange, ProcessId, Scope

RENEW_S = 0.5
"""Interval between renewals of a pin that is being read; shorter than the timeout of an attempt."""

LARGE_BYTES, WINDOW_BYTES = 1 << 16, 8 << 20
"""Large reads, such as joins with copies of tables, wait while the unanswered ones exceed the window.
Otherwise they could overflow a connection, whose closing would lose the results of unrelated reads.
"""

_LOST, _UNREACHABLE = Refusal("lost"), Refusal("unreachable")
_NO_WRITE = WriteBarrier(0)


class PinnedReader(ReplicaReader):
    """One client's reads of pins. All reads of a group have the same pin."""

    def __init__(self, me: ProcessId, limits: ClientLimits, detours: Detours) -> None:
        numbers: Iterator[int] = count(PINNED_NUMBERS)
        super().__init__(me, numbers, limits, detours)
        self._renewals: dict[int, tuple[ProcessId, PinReplicas]] = {}
        """The unanswered renewals, by request number."""
        self._heard_s: dict[ProcessId, float] = {}
        """When each process last answered a renewal."""
        self._check_s = 0.0
        self._large: list[tuple[list[ReadAttempt], int]] = []
        """The attempts and the size of each large batch that may be unanswered."""

    def request(self, reads: Sequence[TokenRequest], after_write: WriteBarrier = _NO_WRITE) -> None:
        """Queue reads. They follow no write, since their position is fixed."""
        self._n_reads += len(reads)
        for pin, own in groupby(reads, lambda read: read[1].pin):
            last = self._waiting[-1] if self._waiting else None
            if last is not None and last.pin is pin and not last.n_failures:
                last.reads.extend(own)
            else:
                self._waiting.append(ReadGroup(deque(own), after_write, pin=pin))

    def on_reply(self, process: ProcessId, reply: PinReply, now_s: float) -> None:
        """Handle the reply to a renewal, or the refusal of the message whose first read has its number."""
        fault, attempts = reply.answer, self._attempts.get(process, [])
        if reply.request in self._renewals:
            self._heard_s[process], pin = now_s, self._renewals.pop(reply.request)[1]
            if not isinstance(fault, PinFault) or fault.kind == "busy":
                return
            refused = [each for each in attempts if each.group.pin is pin]
            pin.lose(process, fault.text)
        else:
            refused = [each for each in attempts if each.numbers[0] == reply.request]
            if not isinstance(fault, PinFault) or not refused:
                return
            if fault.kind == "busy":
                self._ranks.avoid(process, now_s)
                refused[0].group.deadline_s = None  # Backpressure, not a failure.
            else:
                _pin_of(refused[0].group).lose(process, fault.text)
        for attempt in refused:
            self._retry(attempt, self._unanswered(attempt), now_s)

    def on_disconnected(self, process: ProcessId, now_s: float) -> None:
        super().on_disconnected(process, now_s)
        self._renewals = {number: each for number, each in self._renewals.items() if each[0] != process}
        self._heard_s.pop(process, None)

    def flush(self, now_s: float, reachable: Collection[ProcessId]) -> FlushResult:
        """Send the reads that are ready and the renewals that are due; see `DirectReads.flush`."""
        result = FlushResult()
        if not len(self):
            self._attempts.clear()
            self._waiting.clear()
            self._delayed.clear()
            self._large.clear()
            self.wake_at_s = None
            return result
        if now_s >= self._check_s:
            self._check_s = now_s + RENEW_S
            for process, attempts in self._attempts.items():
                self._attempts[process] = [each for each in attempts if self._unanswered(each)]
            for group in [*self._queued(), *(x.group for each in self._attempts.values() for x in each)]:
                self._renew(_pin_of(group), now_s, reachable, result)
        self._requeue(now_s)
        held: list[ReadGroup] = []
        while self._waiting and len(self._in_flight) < self.limits.basic_reads:
            if not (group := self._waiting[0]).reads:
                self._waiting.popleft()
            elif self._large and self._is_window_full() and _is_large(group):
                held.append(self._waiting.popleft())
            else:
                self._send(group, now_s, reachable, result)
        self._waiting.extendleft(reversed(held))
        result.failed = self._take_failed()
        self._set_wake_time(self._check_s)
        return result

    def _is_window_full(self) -> bool:
        self._large = [(attempts, n) for attempts, n in self._large if any(map(self._unanswered, attempts))]
        return sum(n_bytes for _, n_bytes in self._large) >= WINDOW_BYTES

    def _renew(
        self, pin: PinReplicas, now_s: float, reachable: Collection[ProcessId], result: FlushResult
    ) -> None:
        """Renew a lease on all holders, so that the ranges that are not being read do not expire."""
        if pin.renewed_s is None or now_s >= pin.renewed_s + min(RENEW_S / 2, pin.lease_s / 3):
            pin.renewed_s = now_s
            for process in pin.holdings:
                if process in reachable:
                    self._renewals[number := next(self._numbers)] = process, pin
                    result.send.append((process, PinRequest(number, RenewPin(pin.id, pin.lease_s))))

    def _on_timeout(self, process: ProcessId, attempt: ReadAttempt, now_s: float) -> None:
        if not (numbers := self._unanswered(attempt)):
            return
        if now_s < self._heard_s.get(process, -np.inf) + self.limits.answer_s:
            # The process is alive and still has the pin, so it will answer.
            attempt.group.deadline_s = None
            due_s = now_s + attempt.group.timeout_s
            self._due_s = earliest(self._due_s, due_s)
            longer = ReadAttempt(attempt.group, attempt.numbers, attempt.sent_s, due_s, attempt.scopes)
            self._attempts[process].append(longer)
            self._attempts[process].sort(key=lambda each: each.numbers[0])
        else:
            self._ranks.avoid(process, now_s)
            self._retry(attempt, numbers, now_s)

    def _retry(self, attempt: ReadAttempt, numbers: Sequence[int], now_s: float) -> None:
        self._retry_group(self._take_back(attempt, numbers), now_s)

    def _retry_group(self, group: ReadGroup, now_s: float) -> None:
        if group.deadline_s is None:
            group.deadline_s = now_s + self.limits.give_up_s
        if now_s >= group.deadline_s:
            reason = f"no storage process that holds it has been available for {self.limits.give_up_s:g} s"
            self._fail(group, _pin_of(group).error(reason))
        elif group.reads:
            # The first retry is immediate, since it usually goes to another replica.
            delay_s = backoff_s(group.n_failures - 2) if group.n_failures > 1 else 0.0
            self._delayed.append((now_s + delay_s, group))

    def _send(
        self, group: ReadGroup, now_s: float, reachable: Collection[ProcessId], result: FlushResult
    ) -> None:
        """Send one batch from the front of a group to the best-ranked holders."""
        pin = _pin_of(group)
        self._renew(pin, now_s, reachable, result)
        batch = TokenBatch(*zip(*islice(group.reads, self.limits.batch_operations), strict=True))
        builder = SubmissionBuilder(deque([batch]), len(batch), self.limits.batch_bytes, self._encodings)
        for _ in builder.tokens:
            group.reads.popleft()
        first = self._take_numbers(len(builder))
        self._in_flight.add(sent := builder.sent_batch(first))

        def rank(process: ProcessId) -> int:
            return self._rank(process, reachable, now_s)

        targets: dict[object, tuple[int, Route]] = {}
        choice = []
        holders = _by_preference(pin, rank)
        for request in builder.requests:
            route = _route(pin, holders, rank, request.shape.table, request.ranges)
            key = route if isinstance(route, Refusal) else tuple(route.items())
            choice.append(targets.setdefault(key, (len(targets), route))[0])
        routes = Routes(np.array(choice, np.int64), tuple(route for _, route in targets.values()))
        for index, route in targets.values():
            if isinstance(route, Refusal):
                numbers = (first + np.flatnonzero(routes.group == index)).tolist()
                refused = group.with_reads(self._in_flight.take(numbers))
                refused.n_failures += 1
                if route is _LOST:
                    self._fail(refused, pin.error())
                else:
                    self._retry_group(refused, now_s)
        due_s = self._start_timer(group, now_s)
        attempts, n_bytes = [], 0
        reads = builder.submission(self.me, first, 0, self._offsets)
        sent.keep_route(reads, now_s, routes)
        for process, part in split_reads(reads, routes):
            scopes = [part.scopes[index] for index in part.scope.tolist()]
            attempt = ReadAttempt(group.with_reads(()), part.number.tolist(), now_s, due_s, scopes)
            self._attempts.setdefault(process, []).append(attempt)
            result.send.append((process, ReadPinned(pin.id, part)))
            attempts.append(attempt)
            n_bytes = max(n_bytes, len(part.payload))
        if n_bytes >= LARGE_BYTES:
            self._large.append((attempts, n_bytes))


def _is_large(group: ReadGroup) -> bool:
    values = (each for _, request in group.reads for each in request.parameters)
    return sum(len(each) for each in values if isinstance(each, (bytes, str, tuple))) >= LARGE_BYTES


def _pin_of(group: ReadGroup) -> PinReplicas:
    assert group.pin is not None
    return group.pin


def _by_preference(pin: PinReplicas, rank: Callable[[ProcessId], int]) -> list[ProcessId]:
    """Order the holders by rank. The pin breaks ties, so its reads share scans and pins spread the load."""
    holders = sorted(pin.holdings)
    turn = (pin.id.client.incarnation + pin.id.number) % max(len(holders), 1)
    return sorted(holders[turn:] + holders[:turn], key=rank)


def _route(
    pin: PinReplicas, holders: list[ProcessId], rank: Callable[[ProcessId], int], table: int, ranges: Scope
) -> Route:
    """Assign each key range that a read touches to its most preferred holder."""
    route: dict[ProcessId, Scope] = {}
    missing: Sequence[KeyRange] = ranges
    if any(table in each.avoided for each in pin.holdings.values()):
        holders = sorted(holders, key=lambda x: (rank(x) == DISCONNECTED, table in pin.holdings[x].avoided))
    for process in holders:
        holding = pin.holdings[process]
        scope = () if table in holding.absent else tuple(x for x in holding.ranges if common((x,), missing))
        if scope:
            if rank(process) == DISCONNECTED:
                return _UNREACHABLE
            route[process], missing = scope, subtract(missing, merged(scope))
            if not missing:
                return route
    return _UNREACHABLE if pin.unconfirmed else _LOST
