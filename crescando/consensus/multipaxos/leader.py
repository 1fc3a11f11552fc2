"""The Paxos proposer for one ballot: phase 1 once, then phase 2 for a window of open instances.

Promises keep accumulating after phase 1, because a membership change can require those of new members. Each
instance is checked against its own membership.

Invariants:

- At most one value is proposed per instance and ballot (INV-4).
- Proposing requires promises, and deciding requires votes, from a quorum of the membership that governs the
  instance (INV-8).
- Values found in phase 1 are proposed again. Gaps below the highest such vote become no-ops.
"""

from dataclasses import dataclass, field

import msgspec

from crescando.consensus.base import Ballot
from crescando.consensus.membership import Change
from crescando.consensus.multipaxos.messages import Accept, Promise, Vote
from crescando.consensus.quorum import Membership
from crescando.types import ProcessId


class OpenInstance[V](msgspec.Struct):
    """A proposed, undecided instance: its value and the members that have accepted it."""

    value: V | Change | None
    accepted: set[ProcessId] = set()


@dataclass(slots=True)
class Leader[V]:
    """The proposer's state for one ballot. `Replica` sends the messages.

    Attributes
    ----------
    first : int
        The lowest instance not known to be decided when the ballot was opened.
    promised : set of ProcessId
        The members that have promised the ballot.
    votes : dict of int to Vote
        For each instance not yet proposed, the prior vote whose value must be proposed again.
    last_vote : int
        The highest instance for which a promise reported a vote.
    is_prepared : bool
        Whether phase 1 has succeeded for the first instance.
    next_instance : int
        The lowest instance not yet proposed under this ballot.
    """

    ballot: Ballot
    first: int
    promised: set[ProcessId] = field(default_factory=set)
    votes: dict[int, Vote[V]] = field(default_factory=dict)
    last_vote: int = 0
    is_prepared: bool = False
    next_instance: int = field(init=False)
    open: dict[int, OpenInstance[V]] = field(default_factory=dict)
    _quorate: Membership | None = None  # The last membership found to have a quorum of promises.

    def __post_init__(self) -> None:
        self.next_instance = self.first

    def on_promise(self, peer: ProcessId, promise: Promise[V]) -> None:
        """Count a promise, and keep the highest prior vote for each instance not yet proposed."""
        if promise.ballot != self.ballot or peer in self.promised:
            return
        self.promised.add(peer)
        for vote in promise.votes:
            if vote.instance < self.next_instance:
                # Already proposed, with the promises of an earlier quorum.
                continue
            self.last_vote = max(self.last_vote, vote.instance)
            known = self.votes.get(vote.instance)
            if known is None or (vote.is_chosen, vote.ballot) > (known.is_chosen, known.ballot):
                self.votes[vote.instance] = vote

    def may_propose(self, membership: Membership) -> bool:
        """Return whether a quorum of `membership` has promised."""
        if membership is self._quorate:
            # Promises are never withdrawn, so the result can be cached.
            return True
        if not membership.is_quorum(self.promised):
            return False
        self._quorate = membership
        return True

    @property
    def is_recovered(self) -> bool:
        """Whether phase 1 has succeeded and all prior votes have been proposed again."""
        return self.is_prepared and self.next_instance > self.last_vote

    @property
    def has_prior_votes(self) -> bool:
        """Whether the next instance must take a value found in phase 1, or a no-op."""
        return self.next_instance <= self.last_vote

    def take_prior_vote(self) -> Vote[V] | None:
        """Consume the next instance and return its prior vote, or None for a gap (Lamport 2001, §3).

        The instance is opened with the vote's value, or a no-op, unless it is known to be decided.
        """
        found = self.votes.pop(self.next_instance, None)
        if found is None or not found.is_chosen:
            self.open[self.next_instance] = OpenInstance(None if found is None else found.value)
        self.next_instance += 1
        return found

    def skip_decided(self, learned: int) -> None:
        """Skip the instances that are already decided, under any ballot."""
        if self.next_instance <= learned:
            self.next_instance = learned + 1
            self.votes = {instance: vote for instance, vote in self.votes.items() if instance > learned}

    def chosen(self, learned: int) -> int:
        """Return the instance up to which followers may learn from their votes under this ballot.

        It stays below every open instance, which another ballot may have decided with a different value.
        """
        return min(learned + 1, *self.open) - 1 if self.open else learned

    def propose(self, value: V | Change | None) -> int:
        """Open the next instance for a value."""
        instance = self.next_instance
        self.next_instance += 1
        self.open[instance] = OpenInstance(value)
        return instance

    def on_accepted(self, peer: ProcessId, instance: int, membership: Membership) -> bool:
        """Count a vote; return whether a quorum of the instance's membership has accepted."""
        record = self.open.get(instance)
        if record is None:
            return False
        record.accepted.add(peer)
        return membership.is_quorum(record.accepted)

    def accept_message(self, instance: int, chosen: int) -> Accept[V]:
        """Return the phase 2a message for an open instance."""
        return Accept(self.ballot, instance, self.open[instance].value, chosen)
