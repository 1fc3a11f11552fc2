"""Route snapshot reads, which pass through the leader but are not logged (RB13 §6.7).

A read is routed by the current Config at the last learned position. Each destination receives it after all
deliveries up to that position and before all later ones.

Invariants:

- A read waits until a majority confirms the leader in a heartbeat *round* that started after the read arrived
  (INV-10). Otherwise another leader might have acknowledged later writes, or declared a destination failed.
  This needs no clock (Ongaro 2014, §6.4, "read index").
- It also waits until the leader has learned its predecessors' decisions and everything that the client's
  session has seen or written.
- Waiting is bounded in time, and in number and bytes by `ReadQuota`. Excess reads are refused, and the client
  retries them later as new attempts.
- A router never sends a read twice.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from crescando.consensus.base import Ballot
from crescando.process import earliest
from crescando.routing.base import Config, Refusal
from crescando.routing.batch import Delivery, Submission, submission_error
from crescando.routing.ecast.limits import RouterLimits
from crescando.routing.ecast.messages import DeliverRead, ReadRefused, SnapshotReadRequest
from crescando.routing.ecast.mseq import MSeq
from crescando.routing.ecast.read_quota import ReadQuota
from crescando.routing.ecast.split import split
from crescando.routing.ecast.stability import Outbox
from crescando.routing.replica_choice import best_routes
from crescando.types import MessageKind, ProcessId, instance_of

_IDLE, _BUSY, _FULL, _UNREACHABLE = 0, 1, 2, 3

_NO_OWNER = Refusal("no owner of a requested range is connected to the router")
_OVERLOADED = Refusal("too many reads are queued for an owner of a requested range")
_REFUSALS = {_FULL: _OVERLOADED, _UNREACHABLE: _NO_OWNER}
_TRANSIENT = frozenset(_REFUSALS.values())


@dataclass(frozen=True, slots=True)
class _HeldReads:
    """One client's reads that cannot be routed yet. They are refused at `due_s`."""

    request: SnapshotReadRequest
    needed_round: int
    due_s: float


@dataclass(frozen=True, slots=True)
class _QueuedReads:
    """Routed reads that wait until their destination has been sent all deliveries up to `position`."""

    position: int
    parts: tuple[Delivery, ...]
    n_bytes: int


class ReadRouter[C: Config]:
    """The snapshot reads of one router: first *held* by client, then `waiting` by destination.

    Reads are held for at most ``limits.leaderless_s``. That is at least two election timeouts, because a
    healthy leader may need two rounds and a retry starts over.

    Attributes
    ----------
    waiting : dict of ProcessId to deque
        The routed reads of each destination. Empty queues are removed.
    needed_round : int
        The round that the newest held read awaits, or 0.
    """

    def __init__(self, limits: RouterLimits) -> None:
        self.limits = limits
        self.quota = ReadQuota(limits)
        self.needed_round = 0
        self._held: dict[ProcessId, deque[_HeldReads]] = {}
        self.waiting: dict[ProcessId, deque[_QueuedReads]] = {}
        self._queued_bytes: dict[ProcessId, int] = {}
        self._refusals: list[tuple[ProcessId, ReadRefused]] = []

    # Inputs.

    def add(
        self,
        client: ProcessId,
        request: SnapshotReadRequest,
        *,
        is_leader: bool,
        next_round: int,
        now_s: float,
    ) -> bool:
        """Hold a client's reads until `next_round` is confirmed, or refuse them.

        Returns False if they are malformed, in which case the connection must be closed.
        """
        reads = request.reads
        if reads.sender != client or submission_error(reads) or (reads.kind != MessageKind.READ).any():
            return False
        if not is_leader:
            self._refuse(client, _numbers(reads), "this router is not the leader")
        elif not self.quota.admits(client, len(reads), reads.n_bytes):
            self._refuse(client, _numbers(reads), "too many reads are queued at the router", pauses=True)
        else:
            due_s = now_s + self.limits.leaderless_s
            self._held.setdefault(client, deque()).append(_HeldReads(request, next_round, due_s))
            self.quota.add(client, len(reads), reads.n_bytes)
            self.needed_round = next_round
        return True

    def on_disconnected(self, peer: ProcessId) -> None:
        """Drop the peer's own held reads, and refuse the reads that are waiting to be sent to it."""
        queue = self._held.pop(peer, None)
        while queue:
            self._release(queue)
        self._queued_bytes.pop(peer, None)
        for queued in self.waiting.pop(peer, ()):
            self._release_quota(queued)
            for part in queued.parts:
                self._refuse(part.sender, part.number.tolist(), f"the connection to {peer} was closed")

    def change_leadership(self) -> None:
        """Refuse all reads accepted in the previous term."""
        for peer in list(self.waiting):
            self.on_disconnected(peer)
        for client, queue in self._held.items():
            while queue:
                self._refuse(client, _numbers(self._release(queue).reads), "the leader has changed")
        self._held.clear()
        self.needed_round = 0

    # Routing and sending, on the leader.

    def route_ready(
        self, mseq: MSeq[C], outboxes: Mapping[ProcessId, Outbox[C]], *, confirmed_round: int, now_s: float
    ) -> None:
        """Route the held reads that may run, and refuse those that have timed out. `due` then returns them.

        `confirmed_round` must be 0 until this leader has learned everything that its predecessors decided.
        """
        if not self._held:
            return
        parts: dict[ProcessId, list[Delivery]] = {}
        for client, queue in self._held.items():
            while (
                queue
                and queue[0].needed_round <= confirmed_round
                and _may_run(client, queue[0].request, mseq)
            ):
                self._route(self._release(queue).reads, mseq, outboxes, parts)
            while queue and now_s >= queue[0].due_s:
                numbers = _numbers(self._release(queue).reads)
                self._refuse(client, numbers, "the read timed out at the router")
        for process, routed in parts.items():
            queued = _QueuedReads(_read_position(mseq), tuple(routed), sum(part.n_bytes for part in routed))
            self.waiting.setdefault(process, deque()).append(queued)
        for client in [client for client, queue in self._held.items() if not queue]:
            del self._held[client]
        if not self._held:
            self.needed_round = 0

    def _release(self, queue: deque[_HeldReads]) -> SnapshotReadRequest:
        request = queue.popleft().request
        self.quota.remove(request.reads.sender, len(request.reads), request.reads.n_bytes)
        return request

    def _release_quota(self, queued: _QueuedReads) -> None:
        for part in queued.parts:
            self.quota.remove(part.sender, len(part), part.n_bytes)

    @property
    def is_idle(self) -> bool:
        """Whether there are no held reads, waiting reads or unsent refusals."""
        return not (self._held or self.waiting or self._refusals)

    def due(self, process: ProcessId, outbox: Outbox[C], ballot: Ballot) -> list[DeliverRead]:
        """Remove and return the reads that precede a destination's next unsent instance."""
        queue = self.waiting.get(process)
        messages: list[DeliverRead] = []
        unsent = outbox.entries[outbox.n_sent].instance if outbox.n_sent < len(outbox.entries) else None
        while queue and (unsent is None or instance_of(queue[0].position) < unsent):
            queued = queue.popleft()
            self._queued_bytes[process] -= queued.n_bytes
            self._release_quota(queued)
            messages.append(DeliverRead(ballot, queued.position, outbox.previous, queued.parts))
        if queue is not None and not queue:
            del self.waiting[process], self._queued_bytes[process]
        return messages

    def take_refusals(self) -> list[tuple[ProcessId, ReadRefused]]:
        refusals, self._refusals = self._refusals, []
        return refusals

    @property
    def wake_at_s(self) -> float | None:
        """When the oldest held read times out."""
        return earliest(*(queue[0].due_s for queue in self._held.values() if queue)) if self._held else None

    def _route(
        self,
        reads: Submission,
        mseq: MSeq[C],
        outboxes: Mapping[ProcessId, Outbox[C]],
        parts: dict[ProcessId, list[Delivery]],
    ) -> None:
        """Split reads by destination, avoiding busy and unreachable replicas where possible."""
        ranks: dict[ProcessId, int] = {}

        def rank(process: ProcessId) -> int:
            found = ranks.get(process)
            if found is None:
                found = ranks[process] = self._rank(process, outboxes)
            return found

        routes = best_routes(mseq.config, reads, rank, _REFUSALS)
        for number, target in enumerate(routes.routes):
            if not isinstance(target, Refusal):
                continue
            numbers = (reads.first + np.flatnonzero(routes.group == number)).tolist()
            if numbers:
                self._refuse(reads.sender, numbers, target.reason, is_final=target not in _TRANSIENT)
        positions = np.full(len(reads), _read_position(mseq), np.int64)
        for process, part in split(reads, 0, routes, positions):
            parts.setdefault(process, []).append(part)
            # Count it now, so that the next client in this turn sees the reduced capacity.
            self._queued_bytes[process] = self._queued_bytes.get(process, 0) + part.n_bytes
            self.quota.add(part.sender, len(part), part.n_bytes)

    def _rank(self, process: ProcessId, outboxes: Mapping[ProcessId, Outbox[C]]) -> int:
        """Rank a destination: idle if it has been sent everything, else busy, or full at a queue limit."""
        outbox = outboxes.get(process)
        if outbox is None or not outbox.is_open:
            return _UNREACHABLE
        if outbox.n_sent == len(outbox.entries):
            return _IDLE
        is_full = self._queued_bytes.get(process, 0) >= self.limits.queued_read_bytes
        return _FULL if is_full or self.quota.is_exceeded else _BUSY

    def _refuse(
        self,
        client: ProcessId,
        numbers: list[int],
        reason: str,
        *,
        is_final: bool = False,
        pauses: bool = False,
    ) -> None:
        self._refusals.append((client, ReadRefused(tuple(numbers), reason, is_final, pauses)))


def _read_position[C: Config](mseq: MSeq[C]) -> int:
    """Return the position at which reads run; in an empty log 0, which no message has."""
    return max(mseq.position, 0)


def _may_run[C: Config](client: ProcessId, request: SnapshotReadRequest, mseq: MSeq[C]) -> bool:
    """Return whether the client is a member and the log includes everything it has seen and written."""
    return (
        mseq.config.is_member(client)
        and request.seen <= mseq.position
        and request.written <= mseq.learned_of(client)
    )


def _numbers(reads: Submission) -> list[int]:
    return list(range(reads.first, reads.last + 1))
