"""Admit reads that bypass the log, under a lease from the leader (RB13 §6.7).

The lease proves that this process was still a member when it sent the request (`routing.ecast.leases`). Both
snapshot reads and basic reads need it. A basic read comes directly from its client and runs after everything
delivered.

Invariants:

- A lease counts from the *sending* of its request, on the local monotonic clock, so neither a slow reply nor
  a pause extends it. It lasts half the suspicion timeout, so an isolated process stops serving before it is
  voted out.
- The lease is checked again when results are sent, because it may expire during a cycle.
- A basic read runs only once this process has received the log up to both the position that its session has
  seen and the lease's floor. It waits briefly for that.
- The local Config must own the read's scope. Ranges are compared, not Config versions, so two layouts cannot
  be confused and a change elsewhere on the ring refuses nothing.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
import numpy as np

from crescando.engine.base import Partials, Results, Rows
from crescando.process import earliest
from crescando.protocol.messages import BasicRefused, ReadBasic
from crescando.roles.limits import StorageLimits
from crescando.routing.batch import Delivery
from crescando.routing.ecast.messages import Lease, LeaseRequest, ReadRefused
from crescando.routing.store import StoreConfig
from crescando.types import NO_POSITION, KeyRange, MessageKind, ProcessId, Scope

RENEWALS = 5
"""Requests per lease period, so that the lease survives a lost request or a change of leader."""

HURRIES = 300
"""Maximum requests per lease period while a read waits for a log position."""


class ServingLease:
    """The lease of one storage process, valid for `length_s` after each granted request.

    Attributes
    ----------
    floor : int
        No process had learned of a higher log position when the last granted request was sent.
    """

    def __init__(self, length_s: float) -> None:
        self.length_s = length_s
        self.floor: int = NO_POSITION
        self._until_s = -math.inf
        self._asked_s = -math.inf
        self._asked: ProcessId | None = None
        self._is_urgent = False

    def holds(self, now_s: float) -> bool:
        """Return whether the lease is valid."""
        return now_s < self._until_s

    def on_lease(self, answer: Lease) -> None:
        """Extend the lease, unless the reply claims a send time later than the last request."""
        if answer.sent_s <= self._asked_s:
            self._until_s = max(self._until_s, answer.sent_s + self.length_s)
            self.floor = max(self.floor, answer.position)

    def hurry(self) -> None:
        """Renew early: a read is waiting, and the reply reports how far the log has advanced."""
        self._is_urgent = True

    def ask(self, now_s: float, lead: ProcessId | None) -> list[tuple[ProcessId, LeaseRequest]]:
        """Return the request to send to the leader, if one is due or the leader has changed."""
        if lead is None or (lead == self._asked and now_s < self._due_s):
            self._asked = self._asked if lead is not None else None
            return []
        self._asked, self._asked_s, self._is_urgent = lead, now_s, False
        return [(lead, LeaseRequest(now_s))]

    @property
    def _due_s(self) -> float:
        return self._asked_s + self.length_s / (HURRIES if self._is_urgent else RENEWALS)

    @property
    def wake_at_s(self) -> float | None:
        """When to renew."""
        return None if self._asked is None else self._due_s


_READ = MessageKind.READ

SCOPES_KEPT_MAX = 4096
"""Size of the cache of ownership checks."""

SPARED_MAX = 4096
"""Number of exempt replica reads that are remembered; far more than can be in progress."""

NO_LEASE = "it holds no lease: no leader backed by a majority has responded recently"
"""The reason for refusing reads that bypass the log (INV-11)."""


@dataclass(frozen=True, slots=True)
class _Held:
    """Basic reads that wait, until `deadline_s`, for the log to reach position `floor`."""

    client: ProcessId
    ask: ReadBasic
    floor: int
    by_s: float


class Serving:
    """The lease of one storage process and the basic reads that wait to be admitted."""

    def __init__(self, me: ProcessId, limits: StorageLimits) -> None:
        self.me = me
        self.lease = ServingLease(limits.lease_s)
        self._wait_s = limits.basic_wait_s
        self._held_bytes = limits.queue_bytes
        self._come: list[tuple[ProcessId, ReadBasic]] = []
        self._held: deque[_Held] = deque()
        self._spared: dict[tuple[ProcessId, int], None] = {}
        self._owned: tuple[tuple[KeyRange, ...], dict[Scope, bool]] = (), {}

    # Basic reads.

    def take(self, client: ProcessId, ask: ReadBasic) -> bool:
        """Accept basic reads; return False if they are malformed and the connection must be closed."""
        if ask.reads.sender != client or not _is_well_formed(ask.reads):
            return False
        self._come.append((client, ask))
        return True

    def end_session(self, client: ProcessId) -> None:
        """Drop a disconnected client's reads; it will repeat them."""
        self._come = [each for each in self._come if each[0] != client]
        self._held = deque(each for each in self._held if each.client != client)

    @property
    def is_idle(self) -> bool:
        """Whether no basic read is waiting."""
        return not (self._come or self._held)

    def look(
        self, now_s: float, *, delivered: int, config: StoreConfig | None, is_over_budget: bool
    ) -> tuple[list[Delivery], list[tuple[ProcessId, BasicRefused]]]:
        """Return the reads that can run now and the refusals; the other reads keep waiting.

        `config` is the Config at log position `delivered`, or None before this process has joined.
        """
        ready: list[Delivery] = []
        refusals: list[tuple[ProcessId, BasicRefused]] = []
        come, self._come = self._come, []
        n_bytes = sum(each.ask.reads.n_bytes for each in self._held)
        for client, ask in come:
            n_bytes += ask.reads.n_bytes
            if is_over_budget or n_bytes > self._held_bytes:
                refusals.append((client, self._busy(ask, "its queue is over budget")))
            else:
                floor = max(ask.seen, self.lease.floor)
                self._held.append(_Held(client, ask, floor, now_s + self._wait_s))
        held, self._held = self._held, deque()
        for each in held:
            if config is None or not self.lease.holds(now_s):
                refusals.append((each.client, self._busy(each.ask, NO_LEASE)))
                continue
            lack, is_owned = self._lack(each, delivered, config)
            if not lack:
                self._run(each, is_owned, delivered, config, ready, refusals)
            elif now_s < each.by_s:
                self._held.append(each)
                self.lease.hurry()
            else:
                refusals.append((each.client, self._busy(each.ask, lack)))
        return ready, refusals

    def _lack(self, held: _Held, delivered: int, config: StoreConfig) -> tuple[str, Sequence[bool]]:
        """Return why the reads must wait ("" if they need not), and whether each scope is owned here."""
        is_owned = [self._owns(scope, config) for scope in held.ask.reads.scopes]
        if delivered < held.floor:
            return f"it has not received the log beyond position {delivered} yet", is_owned
        if not config.is_member(held.client):
            return f"it does not know {held.client} yet", is_owned
        if delivered < held.ask.laid and not all(is_owned):
            return f"it has not received the configuration at position {held.ask.laid} yet", is_owned
        return "", is_owned

    def _run(
        self,
        held: _Held,
        is_owned: Sequence[bool],
        delivered: int,
        config: StoreConfig,
        ready: list[Delivery],
        refusals: list[tuple[ProcessId, BasicRefused]],
    ) -> None:
        """Admit the reads whose scopes are owned here, and refuse the others with the current Config."""
        reads = held.ask.reads
        is_here = np.array(is_owned, np.bool_)[reads.scope]
        if not is_here.all():
            numbers = tuple(reads.number[~is_here].tolist())
            reason = f"{self.me} does not own the requested range at position {delivered}"
            refused = BasicRefused(numbers, reason, position=delivered, layout=config.encode())
            refusals.append((held.client, refused))
            reads = reads.keep(is_here)
        if len(reads):
            at = np.full(len(reads), max(delivered, 0), np.int64)
            ready.append(msgspec.structs.replace(reads, position=at))

    def _owns(self, scope: Scope, config: StoreConfig) -> bool:
        """Return whether a scope consists of whole key ranges that this process owns."""
        owned = config.owned_arcs(self.me)
        if owned != self._owned[0]:
            self._owned = owned, {}
        known = self._owned[1]
        if scope not in known:
            if len(known) >= SCOPES_KEPT_MAX:
                known.clear()
            known[scope] = covers(owned, scope)
        return known[scope]

    def _busy(self, ask: ReadBasic, reason: str) -> BasicRefused:
        return BasicRefused(tuple(ask.reads.number.tolist()), f"{self.me}: {reason}", is_busy=True)

    @property
    def wake_at_s(self) -> float | None:
        """When to renew the lease or to refuse waiting reads."""
        if not self._held:
            return self.lease.wake_at_s
        return earliest(self.lease.wake_at_s, *(each.by_s for each in self._held))

    # Results.

    def spare(self, client: ProcessId, number: int) -> None:
        """Exempt a diagnostic read of this particular replica from the lease check."""
        self._spared[client, number] = None
        if len(self._spared) > SPARED_MAX:
            del self._spared[next(iter(self._spared))]

    def screen(self, send: list[tuple[ProcessId, Any]], now_s: float) -> list[tuple[ProcessId, Any]]:
        """Return the messages to send. Without a lease, refusals replace results that bypassed the log."""
        if self.lease.holds(now_s):
            return send
        screened: list[tuple[ProcessId, Any]] = []
        for peer, message in send:
            if not isinstance(message, Results):
                screened.append((peer, message))
                continue
            spared = {number for client, number in self._spared if client == peer}
            left, withheld = without_direct(message, spared)
            if left.rows or left.partials or left.written or left.failed:
                screened.append((peer, left))
            if withheld:
                screened.append((peer, ReadRefused(tuple(withheld), f"{self.me}: {NO_LEASE}")))
        return screened


def covers(owned: Sequence[KeyRange], scope: Scope) -> bool:
    """Return whether a scope is a non-empty union of whole ranges of `owned`, which must be disjoint."""
    stop_of = {arc.low: arc.high for arc in owned}
    for low, high in scope:
        while low in stop_of and stop_of[low] < high:
            low = stop_of[low] + 1
        if stop_of.get(low) != high:
            return False
    return bool(scope)


def without_direct(results: Results, spared: Container[int]) -> tuple[Results, list[int]]:
    """Remove the results of reads that bypassed the log, except the `exempt` numbers.

    Return the remaining results and the client's (positive) numbers of the removed reads.
    """
    gone: dict[int, None] = {}

    def stays(number: int) -> bool:
        if number > 0 or number in spared:
            return True
        gone[-number] = None
        return False

    rows = tuple(part for each in results.rows for part in _rows_that(each, stays))
    partials = tuple(part for each in results.partials for part in _partials_that(each, stays))
    failed = tuple(each for each in results.failed if stays(each.number))
    if not gone:
        return results, []
    return msgspec.structs.replace(results, rows=rows, partials=partials, failed=failed), list(gone)


def _rows_that(rows: Rows, stays: Any) -> list[Rows]:
    numbers = rows.number.tolist()
    kept = [index for index, number in enumerate(numbers) if stays(number)]
    if len(kept) == len(numbers):
        return [rows]
    found = []
    for index in kept:
        start, stop = int(rows.offsets[index]), int(rows.offsets[index + 1])
        found.append(
            Rows(
                rows.number[index : index + 1],
                rows.position[index : index + 1],
                rows.scope[index : index + 1],
                rows.scopes,
                np.array([0, stop - start], np.int64),
                rows.names,
                tuple(column.slice(start, stop) for column in rows.columns),
                0 if index else rows.part,
                rows.has_more and index == len(numbers) - 1,
            )
        )
    return found


def _partials_that(partials: Partials, stays: Any) -> list[Partials]:
    numbers = partials.number.tolist()
    kept = [index for index, number in enumerate(numbers) if stays(number)]
    if len(kept) == len(numbers):
        return [partials]
    found = []
    for index in kept:
        n_groups, keys, states = partials.of_read(index)
        found.append(
            Partials(
                partials.number[index : index + 1],
                partials.position[index : index + 1],
                partials.scope[index : index + 1],
                partials.scopes,
                np.array([0, n_groups], np.int64),
                keys,
                states,
                0 if index else partials.part,
                partials.has_more and index == len(numbers) - 1,
            )
        )
    return found


def _is_well_formed(reads: Delivery) -> bool:
    """Return whether a client's `Delivery` has consistent columns and only reads with valid scopes."""
    n, payloads = len(reads.number), reads.payload_offsets
    lengths = {len(reads.kind), len(reads.table), len(reads.scope), len(reads.position), len(payloads) - 1}
    if not n or lengths != {n} or payloads.item(0) != 0 or payloads.item(n) != len(reads.payload):
        return False
    if (payloads[1:] < payloads[:-1]).any() or (reads.kind != _READ).any():
        return False
    numbers, scope = reads.number, reads.scope
    if numbers.item(0) < 1 or (numbers[1:] <= numbers[:-1]).any():
        return False
    if int(scope.min()) < 0 or int(scope.max()) >= len(reads.scopes):
        return False
    return all(map(_is_scope, reads.scopes))


def _is_scope(scope: Scope) -> bool:
    ends = [end for key_range in scope for end in key_range]
    return bool(ends) and all(low <= high for low, high in scope) and ends == sorted(ends)
