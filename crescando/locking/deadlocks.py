"""Confirm a cycle in the manager's wait-for graph before ending its victim.

The graph lags behind the clients. Example: T1 in client A waits for T2 in client B, and times out. Before its
withdrawal arrives, T2 begins to wait for T1. The manager now has a cycle that has never existed.

It therefore probes each client in the cycle. A's reply follows its withdrawal, which dissolves the cycle. If
the cycle remains after all replies, its waits all existed at the time of the probes.
"""

from collections.abc import Mapping
from operator import attrgetter
from typing import NamedTuple

from crescando.locking.messages import Deadlocked, Wanted
from crescando.locking.queues import Activity, Wait
from crescando.locking.records import LockRecords, remote_holder
from crescando.locking.sessions import Outbox, Session


class _Suspicion(NamedTuple):
    cycle: list[Wait]
    probes: dict[Session, int]
    """The `Session.n_replies` that each client must reach."""
    activities: dict[Wait, Activity]


class Deadlocks:
    """The cycles that await confirmation."""

    def __init__(self, queues: LockRecords, outbox: Outbox) -> None:
        self._queues, self._outbox = queues, outbox
        self._by_victim: dict[Wait, _Suspicion] = {}

    def examine(self, wait: Wait) -> None:
        """Probe the clients of a cycle through a wait, if there is one."""
        cycle = self._queues.cycle_through(wait)
        if not cycle or (victim := max(cycle, key=attrgetter("since_s"))) in self._by_victim:
            return
        requests: dict[Session, list[int]] = {}
        for each in cycle:
            requests.setdefault(remote_holder(each).session, []).append(each.number)
        for session, numbers in requests.items():
            session.probe(self._outbox, Wanted((), (), tuple(numbers)))
        first, probes = cycle.index(victim), {each: each.n_probes for each in requests}
        self._by_victim[victim] = _Suspicion(cycle[first:] + cycle[:first], probes, {})

    def on_described(self, session: Session, by_request: Mapping[int, Activity]) -> None:
        """Record what a probed client runs."""
        for suspicion in self._by_victim.values():
            for each in suspicion.cycle:
                if remote_holder(each).session is session and each.number in by_request:
                    suspicion.activities[each] = by_request[each.number]

    def resolve(self) -> None:
        """End the victims of the confirmed cycles, and discard the cycles that have dissolved."""
        for victim, (cycle, probes, activities) in list(self._by_victim.items()):
            if self._is_intact(cycle):
                if any(session.n_replies < n_probes for session, n_probes in probes.items()):
                    continue
                self._end(victim, tuple(activities.get(each, Activity()) for each in cycle))
            del self._by_victim[victim]
            for each in filter(_is_open, cycle):
                self.examine(each)

    def _is_intact(self, cycle: list[Wait]) -> bool:
        return all(map(_is_open, cycle)) and all(
            any(holder.party is awaited.holder.party for holder in self._queues.holders_for(wait))
            for wait, awaited in zip(cycle, cycle[1:] + cycle[:1], strict=True)
        )

    def _end(self, victim: Wait, cycle: tuple[Activity, ...]) -> None:
        is_lasting = any(each.is_lasting for each in self._queues.own_blockers(victim))
        self._queues.dequeue(victim)
        session = remote_holder(victim).session
        self._outbox.setdefault(session, []).append(Deadlocked(victim.number, is_lasting, cycle))


def _is_open(wait: Wait) -> bool:
    return wait in remote_holder(wait).waits
