"""Track the current leader and decide when this member starts an election.

This affects only liveness; the acceptors ensure safety. An election begins with a *pre-vote*, which asks
whether a majority would support a ballot. After campaigning, promising another candidate or stepping down, a
member waits for a random time so that candidates do not keep colliding.
"""

import math
import random
from dataclasses import dataclass, field

from crescando.common.timers import recovery_s
from crescando.consensus.base import EPOCH_SHIFT, Ballot
from crescando.consensus.multipaxos.detector import FailureDetector
from crescando.types import ProcessId


@dataclass(slots=True)
class Election:
    """One member's election timer and candidacy.

    Attributes
    ----------
    election_s : float
        The base election timeout.
    followed : ProcessId or None
        The presumed leader.
    attempt : int
        The ballot number of this member's last pre-vote.
    highest : int
        The highest ballot number seen.
    granted : set of ProcessId or None
        The members that granted the pre-vote; None if none is running.
    campaign_at_s : float or None
        When to start a pre-vote; None while following a leader.
    recovered_at_s : float
        When all connections should work again, if the last time without a leader was a network outage.
    """

    election_s: float
    epoch: int
    rng: random.Random
    followed: ProcessId | None = None
    attempt: int = 0
    highest: int = field(init=False)
    granted: set[ProcessId] | None = None
    campaign_at_s: float | None = None
    recovered_at_s: float = -math.inf
    _campaigning_since_s: float | None = None
    _preparing_until_s: float = -math.inf
    detector: FailureDetector = field(init=False)

    def __post_init__(self) -> None:
        self.highest = self.epoch << EPOCH_SHIFT
        self.detector = FailureDetector(self.election_s)

    @property
    def wake_at_s(self) -> float:
        """When `is_due` should next be checked."""
        if self.campaign_at_s is not None:
            return self.campaign_at_s
        return self.detector.last_seen_s + self.detector.timeout_s

    def observe(self, ballot: Ballot) -> None:
        """Record a ballot, so that the next attempt is higher."""
        if ballot.attempt > self.highest:
            self.highest = ballot.attempt

    def follow(self, leader: ProcessId, now_s: float) -> None:
        """Accept the sender of a message as the leader, and cancel any candidacy."""
        if self.followed != leader:
            self.set_leader(leader, now_s)
            self.detector.reset(now_s)
        self.detector.on_message(now_s)
        self.campaign_at_s = None
        self.granted = None

    def extend_phase_one(self, now_s: float) -> None:
        """Neither start nor support another election while a long promise is in transit."""
        self._preparing_until_s = now_s + self.election_s / 2
        if self.campaign_at_s is not None:
            self.campaign_at_s = max(self.campaign_at_s, now_s + self.election_s)

    def is_preparing(self, now_s: float) -> bool:
        return now_s < self._preparing_until_s

    def set_leader(self, leader: ProcessId, now_s: float) -> None:
        """Record the winner of an election, which may be this member."""
        self.followed = leader
        since_s, self._campaigning_since_s = self._campaigning_since_s, None
        if since_s is not None:
            self.recovered_at_s = max(self.recovered_at_s, now_s + recovery_s(now_s - since_s))

    def has_live_leader(self, now_s: float) -> bool:
        """Return whether a leader is known and has not timed out."""
        return self.followed is not None and not self.detector.has_timed_out(now_s)

    def suspect(self, peer: ProcessId, now_s: float) -> None:
        """Campaign almost immediately if `peer`, whose connection failed, is the leader."""
        if peer == self.followed:
            # The jitter keeps followers from starting their pre-votes simultaneously.
            self.followed = None
            self.campaign_at_s = now_s + self.rng.uniform(0.0, 0.02 * self.election_s)

    def reset_timeout(self, now_s: float) -> None:
        """Restart the timeout after a pause of this process, which is not the leader's fault."""
        self.detector.reset(now_s)
        self.campaign_at_s = None

    def is_due(self, now_s: float) -> bool:
        """Return whether to start a pre-vote now; forgets a leader that has timed out."""
        if self.campaign_at_s is None and self.detector.has_timed_out(now_s):
            self.followed = None
            self.campaign_at_s = now_s
        return self.campaign_at_s is not None and now_s >= self.campaign_at_s

    def start_pre_vote(self, me: ProcessId, promised: Ballot, now_s: float) -> None:
        """Choose a ballot number above all known ones, and grant it to this member."""
        self.attempt = max(self.highest, promised.attempt) + 1
        self.granted = {me}
        if self._campaigning_since_s is None:
            self._campaigning_since_s = now_s
        self._back_off(now_s)

    def open_ballot(self, ballot: Ballot, now_s: float) -> None:
        """Record that the pre-vote succeeded, and schedule a retry in case phase 1 fails."""
        self.granted = None
        self.observe(ballot)
        self._back_off(now_s)

    def defer(self, now_s: float) -> None:
        """Back off, because another candidate has opened a ballot."""
        self.followed = None
        self.granted = None
        self._back_off(now_s)

    def step_down(self, now_s: float) -> None:
        """Back off after losing the leadership or an election."""
        self.followed = None
        self.granted = None
        self.detector.reset(now_s)
        self._back_off(now_s)

    def _back_off(self, now_s: float) -> None:
        self.campaign_at_s = now_s + self.election_s * self.rng.uniform(0.5, 1.0)
