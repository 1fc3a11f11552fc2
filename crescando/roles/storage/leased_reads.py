"""Admit reads that bypass the log, under a lease from the leader (RB13 §6.7).

The lease proves that this process was still a member when it sent the request (`routing.ecast.leases`). Both
snapshot reads and basic reads need it. A basic read comes directly from its client and runs after everything
delivered.

Invariants:

- A lease counts from the *sending* of its request, on the local monotonic clock, so neither a slow reply nor
  a pause extends it. It lasts half the suspicion timeout, so an isolated process stops serving before it is
  voted out.
- The lease may expire during a cycle, so it is checked again on sending; refusals then replace the results.
- A basic read runs only once this process has received the log up to both the position that its session has
  seen and the leader's position at the last lease renewal. It is refused after `basic_wait_s`.
- The local Config must own the read's scope. Ranges are compared, not Config versions, so two layouts cannot
  be confused and a change elsewhere on the ring refuses nothing.
"""

import math
from collections import deque
from collections.abc import Container, Sequence
from typing import Any

import msgspec
import numpy as np

from crescando.engine.base import Partials, Results, Rows
from crescando.process import earliest
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.messages import PINNED_NUMBERS, BasicRefused, ReadBasic
from crescando.routing.batch import Delivery
from crescando.routing.ecast.messages import Lease, LeaseRequest, ReadRefused
from crescando.routing.store import StoreConfig
from crescando.types import NO_POSITION, KeyRange, MessageKind, ProcessId, Scope

RENEWALS = 5
"""Requests per lease period, so that the lease survives a lost request or a change of leader."""

URGENT_RENEWALS = 300
"""Maximum requests per lease period while a read waits for a log position."""


class ServingLease:
    """The lease of one storage process, valid for `length_s` after each granted request.

    Attributes
    ----------
    floor : int
        No process had learned of a higher log position when the last granted request was sent.
    wake_at_s : float or None
        When to renew.
    """

    def __init__(self, length_s: float) -> None:
        self.length_s = length_s
        self.floor: int = NO_POSITION
        self._until_s = -math.inf
        self._requested_s = -math.inf
        self._leader: ProcessId | None = None
        self.wake_at_s: float | None = None

    def is_valid(self, now_s: float) -> bool:
        """Return whether the lease is valid."""
        return now_s < self._until_s

    def on_lease(self, reply: Lease) -> None:
        """Extend the lease, unless the reply claims a send time later than the last request."""
        if reply.sent_s <= self._requested_s:
            self._until_s = max(self._until_s, reply.sent_s + self.length_s)
            self.floor = max(self.floor, reply.position)

    def renew_early(self) -> None:
        """Renew early: a read is waiting, and the reply reports how far the log has advanced."""
        if self._leader is not None:
            self.wake_at_s = self._requested_s + self.length_s / URGENT_RENEWALS

    def request(self, now_s: float, lead: ProcessId | None) -> list[tuple[ProcessId, LeaseRequest]]:
        """Return the request to send to the leader, if one is due or the leader has changed."""
        if lead is None:
            self._leader = self.wake_at_s = None
            return []
        if lead == self._leader and self.wake_at_s is not None and now_s < self.wake_at_s:
            return []
        self._leader, self._requested_s, self.wake_at_s = lead, now_s, now_s + self.length_s / RENEWALS
        return [(lead, LeaseRequest(now_s))]


_READ = MessageKind.READ

SCOPE_CACHE_MAX = 4096
"""Size of the cache of ownership checks."""

EXEMPT_MAX = 4096
"""Number of exempt replica reads that are remembered; far more than can be in progress."""

NO_LEASE = "it holds no lease: no leader backed by a majority has responded recently"
"""The reason for refusing reads that bypass the log (INV-11)."""


class _WaitingReads(msgspec.Struct, frozen=True):
    """Basic reads that wait, until `deadline_s`, for the log to reach position `floor`."""

    client: ProcessId
    request: ReadBasic
    floor: int
    deadline_s: float


class LeasedReads:
    """The lease of one storage process and the basic reads that wait to be admitted."""

    def __init__(self, me: ProcessId, limits: StorageLimits) -> None:
        self.me = me
        self.lease = ServingLease(limits.lease_s)
        self._wait_s = limits.basic_wait_s
        self._waiting_bytes_max = limits.queue_bytes
        self._arrived: list[tuple[ProcessId, ReadBasic]] = []
        self._waiting: deque[_WaitingReads] = deque()
        self._exempt: dict[tuple[ProcessId, int], None] = {}
        self._owned: tuple[tuple[KeyRange, ...], dict[Scope, bool]] = (), {}

    # Basic reads.

    def take(self, client: ProcessId, request: ReadBasic) -> bool:
        """Accept basic reads; return False if they are malformed and the connection must be closed."""
        if request.reads.sender != client or not is_well_formed(request.reads):
            return False
        self._arrived.append((client, request))
        return True

    def on_disconnected(self, client: ProcessId) -> None:
        """Drop a disconnected client's reads; it will repeat them."""
        self._arrived = [each for each in self._arrived if each[0] != client]
        self._waiting = deque(each for each in self._waiting if each.client != client)

    @property
    def is_idle(self) -> bool:
        """Whether no basic read is waiting."""
        return not (self._arrived or self._waiting)

    def admit(
        self, now_s: float, *, delivered: int, config: StoreConfig | None, is_over_budget: bool
    ) -> tuple[list[Delivery], list[tuple[ProcessId, BasicRefused]]]:
        """Return the reads that can run now and the refusals; the other reads keep waiting.

        `config` is the Config at log position `delivered`, or None before this process has joined.
        """
        ready: list[Delivery] = []
        refusals: list[tuple[ProcessId, BasicRefused]] = []
        arrived, self._arrived = self._arrived, []
        n_bytes = sum(each.request.reads.n_bytes for each in self._waiting)
        for client, request in arrived:
            n_bytes += request.reads.n_bytes
            if is_over_budget or n_bytes > self._waiting_bytes_max:
                refusals.append((client, self._busy(request, "its queue is over budget")))
            else:
                floor = max(request.seen, self.lease.floor)
                self._waiting.append(_WaitingReads(client, request, floor, now_s + self._wait_s))
        waiting, self._waiting = self._waiting, deque()
        for each in waiting:
            if config is None or not self.lease.is_valid(now_s):
                refusals.append((each.client, self._busy(each.request, NO_LEASE)))
                continue
            blocker, is_owned = self._blocker(each, delivered, config)
            if not blocker:
                self._admit_owned(each, is_owned, delivered, config, ready, refusals)
            elif now_s < each.deadline_s:
                self._waiting.append(each)
                self.lease.renew_early()
            else:
                refusals.append((each.client, self._busy(each.request, blocker)))
        return ready, refusals

    def _blocker(
        self, waiting: _WaitingReads, delivered: int, config: StoreConfig
    ) -> tuple[str, Sequence[bool]]:
        """Return why the reads must wait ("" if they need not), and whether each scope is owned here."""
        is_owned = [self._owns(scope, config) for scope in waiting.request.reads.scopes]
        if delivered < waiting.floor:
            return f"it has not received the log beyond position {delivered} yet", is_owned
        if not config.is_member(waiting.client):
            return f"it does not know {waiting.client} yet", is_owned
        if delivered < waiting.request.config_position and not all(is_owned):
            return (
                f"it has not received the configuration at position {waiting.request.config_position} yet",
                is_owned,
            )
        return "", is_owned

    def _admit_owned(
        self,
        waiting: _WaitingReads,
        is_owned: Sequence[bool],
        delivered: int,
        config: StoreConfig,
        ready: list[Delivery],
        refusals: list[tuple[ProcessId, BasicRefused]],
    ) -> None:
        """Admit the reads whose scopes are owned here, and refuse the others with the current Config."""
        reads = waiting.request.reads
        is_here = np.array(is_owned, np.bool_)[reads.scope]
        if not is_here.all():
            numbers = tuple(reads.number[~is_here].tolist())
            reason = f"{self.me} does not own the requested range at position {delivered}"
            refused = BasicRefused(numbers, reason, position=delivered, config=config.encode())
            refusals.append((waiting.client, refused))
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
            if len(known) >= SCOPE_CACHE_MAX:
                known.clear()
            known[scope] = _is_whole_ranges(owned, scope)
        return known[scope]

    def _busy(self, request: ReadBasic, reason: str) -> BasicRefused:
        return BasicRefused(tuple(request.reads.number.tolist()), f"{self.me}: {reason}", is_busy=True)

    @property
    def wake_at_s(self) -> float | None:
        """When to renew the lease or to refuse waiting reads."""
        if not self._waiting:
            return self.lease.wake_at_s
        return earliest(self.lease.wake_at_s, *(each.deadline_s for each in self._waiting))

    # Results.

    def exempt(self, client: ProcessId, number: int) -> None:
        """Exempt a diagnostic read of this particular replica from the lease check."""
        self._exempt[client, number] = None
        if len(self._exempt) > EXEMPT_MAX:
            del self._exempt[next(iter(self._exempt))]

    def check_lease(self, send: list[tuple[ProcessId, Any]], now_s: float) -> list[tuple[ProcessId, Any]]:
        """Return the messages to send. Without a lease, refusals replace results that bypassed the log."""
        if self.lease.is_valid(now_s):
            return send
        allowed: list[tuple[ProcessId, Any]] = []
        for peer, message in send:
            if not isinstance(message, Results):
                allowed.append((peer, message))
                continue
            exempt = {number for client, number in self._exempt if client == peer}
            left, withheld = without_unlogged(message, exempt)
            if left.rows or left.partials or left.written or left.failed:
                allowed.append((peer, left))
            if withheld:
                allowed.append((peer, ReadRefused(tuple(withheld), f"{self.me}: {NO_LEASE}")))
        return allowed


def _is_whole_ranges(owned: Sequence[KeyRange], scope: Scope) -> bool:
    """Return whether a scope is a non-empty union of whole ranges of `owned`, which must be disjoint."""
    stop_of = {key_range.low: key_range.high for key_range in owned}
    for low, high in scope:
        while low in stop_of and stop_of[low] < high:
            low = stop_of[low] + 1
        if stop_of.get(low) != high:
            return False
    return bool(scope)


def without_unlogged(results: Results, exempt: Container[int]) -> tuple[Results, list[int]]:
    """Remove the results of reads that bypassed the log, except those of pins and `exempt` numbers.

    Return the remaining results and the client's (positive) numbers of the removed reads.
    """
    removed: dict[int, None] = {}

    def stays(number: int) -> bool:
        if number > 0 or number <= -PINNED_NUMBERS or number in exempt:
            return True
        removed[-number] = None
        return False

    rows = tuple(part for each in results.rows for part in _filter_rows(each, stays))
    partials = tuple(part for each in results.partials for part in _filter_partials(each, stays))
    failed = tuple(each for each in results.failed if stays(each.number))
    if not removed:
        return results, []
    return msgspec.structs.replace(results, rows=rows, partials=partials, failed=failed), list(removed)


def _filter_rows(rows: Rows, stays: Any) -> list[Rows]:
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


def _filter_partials(partials: Partials, stays: Any) -> list[Partials]:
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


def is_well_formed(reads: Delivery) -> bool:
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
