"""Grant read leases, under which storage processes serve reads that bypass the log (RB13 §6.7).

A request is granted once a majority has confirmed the leader in a heartbeat *round* that started after the
request arrived, so no later leader can have decided anything (see `reads`). The lease therefore proves that
its holder was a member when it asked, and that nothing above the lease's position had been observed.
Concurrent requests share a round.

No router clock is involved: the holder counts from its own send time
(`crescando.roles.storage.leased_reads`).
"""

from collections import deque

from crescando.consensus.base import Ballot
from crescando.routing.base import Config
from crescando.routing.ecast.messages import Lease, Pulse
from crescando.routing.ecast.mseq import MSeq
from crescando.routing.ecast.stability import SendWindow
from crescando.types import ProcessId

REQUESTS_MAX = 8
"""Maximum number of waiting requests per process; more than a slow round needs. Others get no lease."""


class Leases:
    """A leader's waiting lease requests. `needed_round` is the round that the newest one awaits, or 0."""

    def __init__(self) -> None:
        self.needed_round = 0
        self._waiting: dict[ProcessId, deque[tuple[float, int]]] = {}  # (send time, awaited round)
        self._fresh: dict[ProcessId, None] = {}
        """The processes that have sent a request since the last call of `replies`."""

    def add(self, process: ProcessId, sent_s: float, next_round: int) -> None:
        """Queue a request, sent at `sent_s` on the requester's clock, until `next_round` is confirmed."""
        self._fresh[process] = None
        waiting = self._waiting.setdefault(process, deque())
        if len(waiting) < REQUESTS_MAX:
            # Keep the older requests. If newer ones replaced them, slow rounds would never grant any.
            waiting.append((sent_s, next_round))
            self.needed_round = max(self.needed_round, next_round)

    def replies[C: Config](
        self, confirmed_round: int, mseq: MSeq[C], window: SendWindow[C], ballot: Ballot, credit: int
    ) -> list[tuple[ProcessId, Pulse | Lease]]:
        """Return a `Pulse` for each new request, and a `Lease` for each whose round is confirmed.

        `confirmed_round` must be 0 until this leader has learned everything that its predecessors decided.
        """
        replies: list[tuple[ProcessId, Pulse | Lease]] = []
        for process in self._fresh:
            # Report the log position at once: a read may be waiting for the process to reach it.
            replies += _pulse_for(process, mseq, window, ballot, credit)
        self._fresh.clear()
        for process, waiting in list(self._waiting.items()):
            sent_s: float | None = None
            while waiting and waiting[0][1] <= confirmed_round:
                sent_s, _ = waiting.popleft()
            if not waiting:
                del self._waiting[process]
            if sent_s is not None and mseq.config.is_member(process):
                replies += _pulse_for(process, mseq, window, ballot, credit)
                replies.append((process, Lease(sent_s, mseq.position)))
        if not self._waiting:
            self.needed_round = 0
        return replies

    def on_disconnected(self, process: ProcessId) -> None:
        self._waiting.pop(process, None)
        self._fresh.pop(process, None)
        if not self._waiting:
            self.needed_round = 0

    def clear(self) -> None:
        """Discard all requests, because rounds from another term prove nothing."""
        self._waiting.clear()
        self._fresh.clear()
        self.needed_round = 0


def _pulse_for[C: Config](
    process: ProcessId, mseq: MSeq[C], window: SendWindow[C], ballot: Ballot, credit: int
) -> list[tuple[ProcessId, Pulse]]:
    """Return a pulse with the position up to which a member has been sent everything, if it is connected."""
    outbox = window.outboxes.get(process)
    if outbox is None or not outbox.is_open or not mseq.config.is_member(process):
        return []
    idle = mseq.position if outbox.n_sent == len(outbox.entries) else outbox.previous
    return [(process, Pulse(ballot, idle, credit))]
