"""Queue the leader's incoming submissions and combine them fairly into consensus proposals.

Here a *turn* is one sender's contribution to a batch. A proposal is *open* until it is learned. A destination
is *slow* while it has more than `RouterLimits.lag_bytes` unconfirmed.

Sources: RB13 §5.5 (congestion control); fair queueing with two lists, of new and of backlogged senders.

Invariants:

- Senders take turns, and new senders precede backlogged ones, so a light sender gets into the next batch.
- Configuration messages have their own budget, which data and slow destinations cannot exhaust.
- A slow destination blocks only the messages addressed to it and their senders' later messages.
- Work is proportional to the proposed submissions, not to the number of waiting senders.
"""

from collections import OrderedDict, deque

import msgspec
import numpy as np

from crescando.consensus.base import AtomicBroadcast
from crescando.routing.base import Config, Refusal, route
from crescando.routing.batch import CONFIG, Submission
from crescando.routing.ecast.limits import CONFIG_CREDIT_BYTES, RouterLimits
from crescando.routing.ecast.messages import InstanceBatch
from crescando.routing.ecast.stability import SendWindow
from crescando.routing.roster import Roster
from crescando.types import ProcessId

TURNS_PER_BATCH = 8
"""While other senders wait, one turn fills at most 1 / TURNS_PER_BATCH of a batch."""

Turns = OrderedDict[ProcessId, None]


class _SenderQueue(msgspec.Struct):
    """One sender's waiting submissions and their totals."""

    waiting: deque[Submission] = msgspec.field(default_factory=deque)
    n_messages: int = 0
    n_bytes: int = 0
    config_bytes: int = 0


class _Draft(msgspec.Struct):
    """A batch under construction. `messages` and `n_bytes` are its remaining capacity."""

    messages: int
    n_bytes: int
    submissions: list[Submission] = []
    data_bytes: int = 0
    config_bytes: int = 0
    is_full: bool = False


class Proposer[C: Config]:
    """The submissions that a leader has accepted but not yet proposed. Each term as leader has a new one.

    Values that consensus proposes again after an election count as accepted. `first_proposed` is the first
    instance that this object proposed; everything that earlier leaders decided lies below it.
    """

    def __init__(self, broadcast: AtomicBroadcast[InstanceBatch], limits: RouterLimits) -> None:
        self.broadcast = broadcast
        self.limits = limits
        self.n_bytes = 0
        self.first_proposed: int | None = None
        self.roster: Roster | None = None
        """A roster to propose. It has no destinations, so backpressure does not apply to it."""
        self._only: Submission | None = None
        """The only waiting submission, if it has just data. It enters a queue once it has to compete."""
        self._queues: dict[ProcessId, _SenderQueue] = {}
        self._config_senders: Turns = OrderedDict()
        self._new_senders: Turns = OrderedDict()
        self._backlogged: Turns = OrderedDict()
        self._blocked: dict[ProcessId, None] = {}
        # The slow destinations and the Config under which `_blocked` was computed.
        self._blocked_by: tuple[frozenset[ProcessId], C | None] = (frozenset(), None)
        # Totals over the queues of the senders that are not blocked.
        self._ready_messages = 0
        self._ready_bytes = 0
        self._owes_turn = False  # Whether the backlogged senders were crowded out of the last batch.
        self._last_accepted: dict[ProcessId, int] = {}
        self._open: deque[tuple[int, int]] = deque()
        """The data bytes and configuration bytes of each open proposal, oldest first."""
        self._open_data = self._open_config = 0
        for batch in broadcast.open_values():
            self._count_open(*_sizes(batch))
            for submission in batch.submissions:
                self._last_accepted[submission.sender] = submission.last

    def last_accepted(self, sender: ProcessId) -> int:
        """Return the number of a sender's last queued or proposed message, or 0."""
        return self._last_accepted.get(sender, 0)

    @property
    def blocked(self) -> frozenset[ProcessId]:
        """The senders whose next message is waiting for a slow destination."""
        return frozenset(self._blocked)

    @property
    def has_blocked(self) -> bool:
        return bool(self._blocked)

    @property
    def open_bytes(self) -> tuple[int, int]:
        """The data bytes and configuration bytes that are proposed but not yet learned."""
        for _ in range(len(self._open) - self.broadcast.n_open) if self._open else ():
            data, config = self._open.popleft()
            self._open_data -= data
            self._open_config -= config
        return self._open_data, self._open_config

    @property
    def held_bytes(self) -> int:
        """The size of the messages that are queued, or proposed but not yet learned."""
        return self.n_bytes + sum(self.open_bytes) if self._open else self.n_bytes

    def _count_open(self, data: int, config: int) -> None:
        self._open.append((data, config))
        self._open_data += data
        self._open_config += config

    @property
    def is_caught_up(self) -> bool:
        """Whether this leader has learned everything that earlier leaders may have decided."""
        if self.first_proposed is None:
            return not self.broadcast.n_open and self.broadcast.can_propose()
        return self.broadcast.learned >= self.first_proposed - 1

    # Queueing.

    def put(self, submission: Submission) -> bool:
        """Queue a sender's next messages; return False if it has far exceeded its credit.

        A correct sender has at most its credit, or one oversized message, in flight, plus a bounded amount of
        configuration messages.
        """
        if self._only is None and not (self._queues or submission.has_config):
            self._only, self.n_bytes = submission, submission.n_bytes
            self._last_accepted[submission.sender] = submission.last
            return True
        self._queue_only()
        return self._queue(submission)

    def _queue_only(self) -> None:
        if (only := self._only) is not None:
            self._only, self.n_bytes = None, 0
            self._queue(only)

    def _queue(self, submission: Submission) -> bool:
        sender = submission.sender
        queue = self._queues.get(sender)
        if queue is None:
            queue = self._queues[sender] = _SenderQueue()
        elif not submission.begins_with_config:
            if queue.n_bytes > 2 * self.limits.sender_bytes + 2 * CONFIG_CREDIT_BYTES:
                return False
        elif queue.config_bytes > 2 * CONFIG_CREDIT_BYTES:
            return False
        self._last_accepted[sender] = submission.last
        if not queue.waiting:
            self._enqueue(sender, submission, self._new_senders)
        queue.waiting.append(submission)
        self._count(sender, queue, submission, 1)
        return True

    def forget(self, sender: ProcessId) -> None:
        """Drop a sender's queued messages, which are void or will be sent again."""
        self._queue_only()
        self._last_accepted.pop(sender, None)
        queue = self._queues.pop(sender, None)
        if queue is None:
            return
        self.n_bytes -= queue.n_bytes
        if sender in self._blocked:
            del self._blocked[sender]
            return
        self._ready_messages -= queue.n_messages
        self._ready_bytes -= queue.n_bytes
        for turns in (self._config_senders, self._new_senders, self._backlogged):
            turns.pop(sender, None)

    def _count(self, sender: ProcessId, queue: _SenderQueue, part: Submission, sign: int) -> None:
        n_messages, n_bytes = sign * len(part.kind), sign * part.n_bytes
        queue.n_messages += n_messages
        queue.n_bytes += n_bytes
        if part.has_config and part.begins_with_config:
            queue.config_bytes += n_bytes
        self.n_bytes += n_bytes
        if sender not in self._blocked:
            self._ready_messages += n_messages
            self._ready_bytes += n_bytes

    def _enqueue(self, sender: ProcessId, head: Submission, turns: Turns) -> None:
        if head.has_config and head.begins_with_config:
            turns = self._config_senders
        turns[sender] = None

    # Proposing.

    def propose(self, window: SendWindow[C], config: C) -> bool:
        """Propose batches while consensus has room; return whether any was proposed."""
        if self.roster is not None and self.broadcast.can_propose():
            self._propose(InstanceBatch((), self.roster), 0, 0)
            self.roster = None
            self.propose(window, config)
            return True
        if (only := self._only) is not None:
            limits, broadcast = self.limits, self.broadcast
            if (
                not (window.slow or broadcast.n_open)
                and only.kind.size <= limits.batch_messages
                and only.n_bytes <= limits.batch_bytes
                and window.n_bytes < limits.window_bytes
                and broadcast.can_propose()
            ):
                self._only, self.n_bytes, self._owes_turn = None, 0, False
                self._propose(InstanceBatch((only,)), only.n_bytes, 0)
                return True
            self._queue_only()
        if not self._queues:
            return False
        self._unblock(window, config)
        proposed = False
        while self._ready_messages and self._should_propose() and self.broadcast.can_propose():
            draft = self._draft(window)
            if not draft.submissions:
                break
            self._propose(InstanceBatch(tuple(draft.submissions)), draft.data_bytes, draft.config_bytes)
            proposed = True
        return proposed

    def _propose(self, batch: InstanceBatch, data_bytes: int, config_bytes: int) -> None:
        instance = self.broadcast.propose(batch)
        if self.first_proposed is None:
            self.first_proposed = instance
        if self.broadcast.n_open:
            self._count_open(data_bytes, config_bytes)

    def _should_propose(self) -> bool:
        """Propose at once if no instance is open; otherwise let a batch grow to the eager thresholds."""
        if not self.broadcast.n_open:
            return True
        return (
            self._ready_messages >= self.limits.eager_messages or self._ready_bytes >= self.limits.eager_bytes
        )

    def _unblock(self, window: SendWindow[C], config: C) -> None:
        """Requeue the blocked senders if the set of slow destinations or the Config has changed."""
        if self._blocked_by[0] == window.slow and self._blocked_by[1] is config:
            return
        self._blocked_by = (frozenset(window.slow), config)
        blocked, self._blocked = self._blocked, {}
        for sender in blocked:
            queue = self._queues[sender]
            self._ready_messages += queue.n_messages
            self._ready_bytes += queue.n_bytes
            self._enqueue(sender, queue.waiting[0], self._backlogged)

    def _draft(self, window: SendWindow[C]) -> _Draft:
        """Build the next batch: configuration messages first, then new senders, then backlogged ones.

        If new senders crowded the backlogged ones out of the previous batch, one of those goes before them.
        """
        data, config = self.open_bytes
        limits = self.limits
        draft = _Draft(limits.batch_messages, limits.batch_bytes)
        if self._config_senders and config + window.config_bytes < limits.reserve_bytes:
            self._fill(self._config_senders, draft)
        if data + window.n_bytes - window.config_bytes < limits.window_bytes:
            had_backlog = bool(self._backlogged)
            if self._owes_turn:
                self._fill(self._backlogged, draft, turns=1)
            self._fill(self._new_senders, draft)
            if self._backlogged:
                before = len(draft.submissions)
                self._fill(self._backlogged, draft)
                self._owes_turn = had_backlog and not self._owes_turn and len(draft.submissions) == before
            else:
                self._owes_turn = False
        return draft

    def _fill(self, senders: Turns, draft: _Draft, turns: int | None = None) -> None:
        """Add a turn of each sender until the batch is full, none is left, or `turns` have been taken."""
        is_config = senders is self._config_senders
        while senders and not draft.is_full and turns != 0:
            sender, _ = senders.popitem(last=False)
            queue = self._queues[sender]
            head = queue.waiting[0]
            n, n_waiting = self._n_in_turn(head, draft), len(head.kind)
            if n == 0:
                draft.is_full = True
                senders[sender] = None
                senders.move_to_end(sender, last=False)
                return
            if is_config:
                n = min(n, _n_leading_config(head))
            elif self._blocked_by[0]:
                n = self._n_unblocked(head, n)
                if n == 0:
                    self._block(sender, queue)
                    continue
            part = head if n == n_waiting else head.slice(0, n)
            if part is head and len(queue.waiting) == 1:
                self._ready_messages -= queue.n_messages
                self._ready_bytes -= queue.n_bytes
                self.n_bytes -= queue.n_bytes
                del self._queues[sender]
            else:
                self._count(sender, queue, head, -1)
                queue.waiting.popleft()
                if n < n_waiting:
                    rest = head.slice(n, n_waiting)
                    queue.waiting.appendleft(rest)
                    self._count(sender, queue, rest, 1)
                self._enqueue(sender, queue.waiting[0], self._backlogged)
            n_bytes, config_bytes = part.n_bytes, part.config_bytes if part.has_config else 0
            draft.submissions.append(part)
            draft.messages -= n
            draft.n_bytes -= n_bytes
            draft.data_bytes += n_bytes - config_bytes
            draft.config_bytes += config_bytes
            if turns is not None:
                turns -= 1

    def _n_in_turn(self, head: Submission, draft: _Draft) -> int:
        """Return how many leading messages of a submission fit into the batch and into one turn."""
        messages, n_bytes = draft.messages, draft.n_bytes
        if self._new_senders or self._backlogged:
            messages = min(messages, max(1, self.limits.batch_messages // TURNS_PER_BATCH))
            n_bytes = min(n_bytes, self.limits.batch_bytes // TURNS_PER_BATCH)
        n = min(messages, head.n_fitting(n_bytes))
        if n == 0 and draft.messages and (not draft.submissions or head.n_fitting(draft.n_bytes)):
            # A single message may exceed a turn, or a batch that is otherwise empty.
            return 1
        return n

    def _n_unblocked(self, head: Submission, n: int) -> int:
        """Return how many of the first `n` messages precede the first one addressed to a slow destination.

        Counting also stops at a configuration message, because the Config after it is not known yet.
        """
        slow, config = self._blocked_by
        if config is None:
            return n
        changes = np.flatnonzero(head.kind[:n] == CONFIG)
        n = int(changes[0]) if len(changes) else n
        routes = route(config, head, 0, n)
        stuck = [
            group
            for group, target in enumerate(routes.routes)
            if not isinstance(target, Refusal) and not slow.isdisjoint(target)
        ]
        if not stuck:
            return n
        hits = np.flatnonzero(np.isin(routes.group, stuck))
        return int(hits[0]) if len(hits) else n

    def _block(self, sender: ProcessId, queue: _SenderQueue) -> None:
        self._blocked[sender] = None
        self._ready_messages -= queue.n_messages
        self._ready_bytes -= queue.n_bytes


def _n_leading_config(head: Submission) -> int:
    others = np.flatnonzero(head.kind != CONFIG)
    return int(others[0]) if len(others) else len(head)


def _sizes(batch: InstanceBatch) -> tuple[int, int]:
    """Return a batch's data bytes and configuration bytes."""
    config = sum(submission.config_bytes for submission in batch.submissions)
    return batch.n_bytes - config, config
