"""The Paxos acceptor: one member's promises and votes.

Invariants:

- The promised ballot never decreases (INV-1).
- A vote is replaced only by one with an equal or higher ballot (INV-2).
- Votes are discarded only up to `trimmed`: instances that every member has learned or a snapshot covers.
"""

from dataclasses import dataclass, field

from crescando.consensus.base import NO_BALLOT, Ballot
from crescando.consensus.multipaxos.messages import Accept, Accepted, Nack, Prepare, Vote


@dataclass(slots=True)
class Acceptor[V]:
    """The highest ballot promised, and the latest vote in each instance (Lamport 2001, §2.2)."""

    promised: Ballot = NO_BALLOT
    votes: dict[int, Vote[V]] = field(default_factory=dict)
    trimmed: int = 0

    def on_prepare(self, message: Prepare) -> Nack | None:
        """Promise the ballot, unless a higher one has been promised (phase 1b)."""
        if message.ballot < self.promised:
            return Nack(self.promised)
        self.promised = message.ballot
        return None

    def on_accept(self, message: Accept[V]) -> Accepted | Nack:
        """Vote for the value, unless a higher ballot has been promised (phase 2b)."""
        if message.ballot < self.promised:
            return Nack(self.promised)
        self.promised = message.ballot
        # A trimmed instance is already decided. The vote need not be stored, but the leader needs the reply.
        if message.instance > self.trimmed:
            self.votes[message.instance] = Vote(message.instance, message.ballot, message.value)
        return Accepted(message.ballot, message.instance)

    def votes_from(self, first: int) -> list[Vote[V]]:
        """Return the votes for the instances from `first` on, ascending."""
        return [self.votes[instance] for instance in sorted(self.votes) if instance >= first]

    def trim(self, instance: int) -> None:
        """Discard the votes up to and including `instance`."""
        if instance <= self.trimmed:
            return
        if instance - self.trimmed <= len(self.votes):
            votes = self.votes
            for old in range(self.trimmed + 1, instance + 1):
                votes.pop(old, None)
        else:
            # A snapshot can be far ahead, so do not iterate over the gap.
            self.votes = {known: vote for known, vote in self.votes.items() if known > instance}
        self.trimmed = instance
