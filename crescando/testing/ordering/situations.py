"""Count rare protocol situations, to measure the coverage of a soak.

The observer does not affect the run. It counts situations that occur, not faults meant to cause them.
"""

from typing import Any

from crescando.consensus.base import Ballot
from crescando.routing.ecast.messages import Deliver, InstanceBatch
from crescando.routing.ecast.router import Router
from crescando.testing.ordering.routers import RoutedWorld
from crescando.types import ProcessId

SITUATIONS = (
    "hole_at_takeover",
    "two_leaders_deliver",
    "config_inside_batch",
    "duplicate_at_other_borders",
    "live_sender_suspected",
    "full_window_at_suspicion",
    "trim_during_join",
)
"""The situations that a long soak must reach often enough. The less obvious ones are:

- ``hole_at_takeover``: a value for which only a deposed leader voted is decided after an instance that its
  successor decided differently, which leaves a gap in a sender's message numbers. Instances themselves have
  no gaps: connections are FIFO and open instances are resent in order, so a router that voted in an instance
  has voted in or learned all earlier ones of that ballot.
- ``two_leaders_deliver``: a leader sends deliveries after one with a higher ballot has.
- ``duplicate_at_other_borders``: messages are learned again in a submission with different boundaries.
- ``trim_during_join``: a member trims its log while a live router is waiting to join. Counted once per
  joiner.
"""


class SituationCounter:
    """Counts the situations of one `RoutedWorld`. `delivering` is the highest ballot of any delivery sent."""

    def __init__(self, world: RoutedWorld) -> None:
        self._world = world
        self.delivering: Ballot | None = None
        self._superseded: set[Ballot] = set()
        self._departed: dict[ProcessId, int] = {}  # The number of departures last seen on each router.
        self._known_departed: set[ProcessId] = set()
        self._trimmed: dict[ProcessId, int] = {}
        self._counted_joiners: set[ProcessId] = set()

    def on_send(self, sender: ProcessId, receiver: ProcessId, message: Any) -> None:
        """Detect a delivery from a superseded leader."""
        if type(message) is not Deliver:
            return
        ballot = message.ballot
        if self.delivering is None or ballot > self.delivering:
            self.delivering = ballot
        elif ballot < self.delivering and ballot not in self._superseded:
            self._superseded.add(ballot)
            self._world.count("two_leaders_deliver")

    def after_router_turn(self, router: Router[Any]) -> None:
        """Detect log trimming during a join, and the suspicion of a live sender with unlogged messages."""
        self._observe_trim(router)
        departed = router.mseq.departed
        if len(departed) == self._departed.get(router.me):
            return
        self._departed[router.me] = len(departed)
        for process, departure in departed.items():
            if process in self._known_departed:
                continue
            self._known_departed.add(process)
            node = self._world.nodes.get(process)
            member = self._world.members.get(process)
            if node is None or member is None or not node.is_alive:
                continue
            if member.multicast.next_number - 1 > departure.learned:
                self._world.count("live_sender_suspected")

    def _observe_trim(self, router: Router[Any]) -> None:
        learner: Any = router.broadcast.learner  # type: ignore[attr-defined]
        if learner.trimmed == self._trimmed.get(router.me, 0):
            return
        self._trimmed[router.me] = learner.trimmed
        for joiner in self._world.group.joiners:
            # A joiner itself trims only by installing a snapshot.
            if joiner not in self._counted_joiners and self._world.nodes[joiner].is_alive:
                self._counted_joiners.add(joiner)
                self._world.count("trim_during_join")

    def before_suspicion(self, victim: ProcessId) -> None:
        """Detect a suspicion submitted while the leader's window is full and waits for the victim."""
        leader = self._world.leader()
        if leader is None:
            return
        router = self._world.router(leader)
        outbox = router.window.outboxes.get(victim)
        if router.window.n_bytes >= router.limits.window_bytes and outbox is not None and outbox.entries:
            self._world.count("full_window_at_suspicion")


def count_misaligned_duplicates(learned: list[tuple[int, InstanceBatch | None]]) -> int:
    """Count submissions that overlap an earlier one of their sender but have different boundaries."""
    found = 0
    seen: dict[ProcessId, list[tuple[int, int]]] = {}
    for _, batch in learned:
        for submission in () if batch is None else batch.submissions:
            bounds = (submission.first, submission.last)
            before = seen.setdefault(submission.sender, [])
            overlaps = [b for b in before if b[0] <= bounds[1] and bounds[0] <= b[1]]
            found += bool(overlaps) and bounds not in overlaps
            before.append(bounds)
    return found
