"""The instances that a follower has learned but not routed.

Only the leader needs destinations, and they can be computed at any time from the messages and their Config. A
follower therefore keeps instances unrouted, and drops them when the leader reports them stable.

Refusals must outlive their instances, because the sender may not have received them yet. The leader lists the
instances that contain refusals, and a follower routes those before dropping them. Every router thus knows all
refusals since its snapshot.
"""

from bisect import bisect_right, insort
from collections.abc import Iterator

from crescando.routing.base import Config
from crescando.routing.ecast.messages import StableUpTo
from crescando.routing.ecast.mseq import LearnedBatch, MessageRun

REFUSING_MAX = 256
"""Maximum number of instances that a leader lists. Followers route all that are older than the list."""


class RefusedInstances:
    """The most recent instances that contain a refused message. The list is complete from `since` on."""

    def __init__(self) -> None:
        self.since = 1
        self._instances: list[int] = []

    def begin(self, since: int) -> None:
        """Mark the list as complete only from `since` on, after installing a snapshot."""
        self.since = max(self.since, since)

    def add(self, instance: int) -> None:
        """Add an instance. Followers may add them out of order."""
        if instance >= self.since and instance not in self._instances:
            insort(self._instances, instance)
        if len(self._instances) > REFUSING_MAX:
            self.since = self._instances.pop(0) + 1

    def instances(self) -> tuple[int, ...]:
        return tuple(self._instances)


class Backlog[C: Config]:
    """A follower's unrouted instances, oldest first."""

    def __init__(self) -> None:
        self._learned: dict[int, LearnedBatch[C]] = {}

    def __len__(self) -> int:
        return len(self._learned)

    def add(self, instance: int, learned: LearnedBatch[C]) -> None:
        self._learned[instance] = learned

    def take(self, n_instances: int, n_messages: int) -> list[tuple[int, LearnedBatch[C]]]:
        """Remove and return the oldest instances, stopping with the one that reaches either limit."""
        taken: list[tuple[int, LearnedBatch[C]]] = []
        for instance, learned in self._learned.items():
            taken.append((instance, learned))
            n_messages -= sum(run.stop - run.start for run in learned.runs)
            if len(taken) == n_instances or n_messages <= 0:
                break
        if len(taken) == len(self._learned):
            self._learned = {}
        else:
            for instance, _ in taken:
                del self._learned[instance]
        return taken

    def drop(self, upto: int, notice: StableUpTo) -> Iterator[tuple[int, list[MessageRun[C]]]]:
        """Drop the stable instances up to `upto`, and yield those that may contain refusals."""
        known = list(self._learned)
        n = bisect_right(known, upto)
        unstable, refusing = frozenset(notice.unstable), frozenset(notice.refusing)
        stable = [instance for instance in known[:n] if instance not in unstable] if unstable else known[:n]
        if len(stable) == len(known):
            dropped, self._learned = self._learned, {}
        else:
            dropped = {instance: self._learned.pop(instance) for instance in stable}
        if refusing or (stable and stable[0] < notice.refusing_since):
            for instance in stable:
                if instance in refusing or instance < notice.refusing_since:
                    yield instance, dropped[instance].runs
