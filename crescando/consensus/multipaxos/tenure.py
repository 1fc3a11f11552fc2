"""A leader's record of heartbeat replies.

`Replica` uses it to check that a majority still follows, to confirm leadership for reads, and to decide how
far to trim the log.
"""

from collections.abc import Collection, Iterable

import msgspec

from crescando.consensus.multipaxos.messages import HeartbeatReply
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.consensus.quorum import Membership
from crescando.types import ProcessId


class Tenure(msgspec.Struct):
    """The heartbeat state of one term as leader.

    Attributes
    ----------
    since_s : float
        Start of the grace period, during which the leader does not step down for lack of replies.
    needs_restart : bool
        Whether to restart the grace period, after a pause of this process or a membership change.
    heartbeat_at_s : float
        When the next heartbeat is due.
    answered_s : dict of ProcessId to float
        The *send* time of the last heartbeat that each member acknowledged; see also `on_progress`.
    learned_by : dict of ProcessId to int
        The last instance that each member has learned.
    round : int
        The number of the latest heartbeat round. It keeps increasing across terms.
    answered_round : dict of ProcessId to int
        The highest round that each member has acknowledged in this term.
    """

    me: ProcessId
    timing: PaxosTiming
    since_s: float = 0.0
    needs_restart: bool = False
    heartbeat_at_s: float = 0.0
    answered_s: dict[ProcessId, float] = msgspec.field(default_factory=dict)
    learned_by: dict[ProcessId, int] = msgspec.field(default_factory=dict)
    round: int = 0
    answered_round: dict[ProcessId, int] = msgspec.field(default_factory=dict)

    def begin(self, now_s: float) -> None:
        """Start a new term."""
        self.since_s = now_s
        self.heartbeat_at_s = now_s + self.timing.heartbeat_s
        self.answered_s.clear()
        self.learned_by.clear()
        self.answered_round.clear()

    def restart_if_needed(self, now_s: float) -> None:
        if self.needs_restart:
            self.since_s, self.needs_restart = now_s, False

    def on_reply(self, peer: ProcessId, message: HeartbeatReply) -> None:
        self.answered_s[peer] = max(message.sent_s, self.answered_s.get(peer, message.sent_s))
        self.learned_by[peer] = message.learned
        self.answered_round[peer] = max(message.round, self.answered_round.get(peer, 0))

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Count a transfer as a reply, with the allowance of `FailureDetector`. It confirms no round."""
        self.answered_s[peer] = now_s + self.timing.election_s

    def retain(self, peers: Collection[ProcessId]) -> None:
        """Discard the replies of all other processes."""
        for replies in (self.answered_s, self.learned_by, self.answered_round):
            for peer in replies.keys() - set(peers):
                del replies[peer]

    def is_backed_by(self, membership: Membership, since_s: float) -> bool:
        """Return whether a majority, counting this member, acknowledged a heartbeat sent since `since_s`."""
        n = 0
        for member in membership.members:
            sent_s = self.answered_s.get(member)
            n += (sent_s is not None and sent_s >= since_s) or member == self.me
        return n >= membership.majority

    def round_answered_by(self, membership: Membership) -> int:
        """Return the highest round that a majority, counting this member, has acknowledged."""
        rounds = [
            self.round if member == self.me else self.answered_round.get(member, 0)
            for member in membership.members
        ]
        return sorted(rounds, reverse=True)[membership.majority - 1]

    def peers_at(self, instance: int) -> set[ProcessId]:
        """Return the peers that have learned every instance up to `instance`."""
        return {peer for peer, learned in self.learned_by.items() if learned >= instance}

    def learned_by_all(self, members: Iterable[ProcessId], learned: int) -> int:
        """Return the last instance that this member and all of `members` have learned.

        A member that has not replied counts as 0, so a joiner delays trimming until it has a snapshot.
        """
        others = (self.learned_by.get(member, 0) for member in members if member != self.me)
        return min(min(others, default=learned), learned)
