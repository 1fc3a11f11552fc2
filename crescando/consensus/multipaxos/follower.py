"""The behaviour common to all Multi-Paxos members: voting, learning, following and catching up.

A member learns a decided value from its own vote under the leader's ballot, by fetching it from a peer, or
from a snapshot.

Invariants:

- A member votes in instance j only after learning instance j - alpha, where alpha is the window size (INV-7).
  Only then does it know which membership decides j and hold the earlier decisions.
"""

import random
from abc import ABC, abstractmethod
from typing import Any

from crescando.consensus.base import Ballot, BroadcastOutput
from crescando.consensus.membership import Change, MembershipHistory
from crescando.consensus.multipaxos.acceptor import Acceptor
from crescando.consensus.multipaxos.attestation import Attestations
from crescando.consensus.multipaxos.election import Election
from crescando.consensus.multipaxos.learner import Learner
from crescando.consensus.multipaxos.messages import (
    Accept,
    Attestation,
    Decided,
    Fetch,
    Heartbeat,
    HeartbeatReply,
    Nack,
    Prepare,
    Promise,
    Removed,
    Snapshot,
    Vote,
)
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.consensus.quorum import Membership
from crescando.types import ProcessId

FETCH_INSTANCES_MAX = 64
"""Maximum number of values in one `Decided` message."""

FETCH_BYTES_MAX = 8 << 20


class Follower[V](ABC):
    """The acceptor, learner and membership state of one member. `Replica` adds leading.

    `is_member` is true if this router knows that it is in the newest membership. A joining router does not
    know the members until it has received a snapshot.
    """

    def __init__(
        self, me: ProcessId, membership: Membership, timing: PaxosTiming, rng: random.Random, epoch: int
    ) -> None:
        self.me = me
        self.timing = timing
        self.epoch = epoch
        self.acceptor: Acceptor[V] = Acceptor()
        self.learner: Learner[V] = Learner()
        self.memberships = MembershipHistory.initial(timing.window, membership)
        self.attestations = Attestations()
        self.is_dismissed = False
        self.is_member = self._knows_members = me in membership.members
        # Senders whose frequent messages skip the membership checks of `Replica.on_message`.
        self._members = frozenset(membership.members if self._knows_members else ())
        self._peers = tuple(member for member in membership.members if member != me)
        self._election = Election(timing.election_s, epoch, rng)
        self._connected: set[ProcessId] = set()
        self._deferred: dict[int, tuple[ProcessId, Accept[V]]] = {}  # Proposals too far ahead to vote on.
        self._fetching: tuple[ProcessId, int] | None = None  # The open `Fetch`: peer and first instance.
        self._fetch_sent_s = self._fetch_timeout_s = 0.0
        self._receiving_until_s = 0.0  # Until when the reply to the open `Fetch` is presumed in transit.
        self._change_took_effect = False
        self._out: BroadcastOutput[V] = BroadcastOutput()

    @abstractmethod
    def _follow(self, ballot: Ballot, now_s: float) -> None:
        """Follow the owner of a ballot that is at least as high as the promised one."""

    @abstractmethod
    def _resign(self, now_s: float) -> None:
        """Step down, if this member is the leader or a candidate in phase 1."""

    @abstractmethod
    def _update_peers(self) -> None:
        """Recompute the peers after a membership change, and contact the new ones."""

    @property
    def is_informed(self) -> bool:
        return self._knows_members

    @property
    def ballot(self) -> Ballot:
        return self.acceptor.promised

    @property
    def membership(self) -> Membership:
        return self.memberships.newest

    @property
    def peers(self) -> tuple[ProcessId, ...]:
        return self._peers

    @property
    def former(self) -> tuple[ProcessId, ...]:
        return self.memberships.former()

    @property
    def learned(self) -> int:
        return self.learner.learned

    def attest(self, instance: int, digest: bytes) -> None:
        self.attestations.record(instance, digest)

    # Voting and learning.

    @property
    def _first_undecided(self) -> int:
        """The first instance whose membership must be retained."""
        return self.learned + 1

    def _on_accept(self, peer: ProcessId, message: Accept[V], now_s: float) -> None:
        if message.ballot < self.acceptor.promised:
            self._send(peer, Nack(self.acceptor.promised))
            return
        self._follow(message.ballot, now_s)
        if message.chosen > self.learner.learned:
            self._learn_up_to(message.ballot, message.chosen, now_s)
        if not self._knows_members or not self._is_within_alpha(message.instance):
            # Defer the vote until this member has caught up (INV-7).
            for decided in [known for known in self._deferred if known <= message.chosen]:
                del self._deferred[decided]
            self._deferred[message.instance] = (peer, message)
            return
        self._send(peer, self.acceptor.on_accept(message))

    def _promise(self, prepare: Prepare) -> Promise[V]:
        """Return the phase 1b reply: this member's votes, overridden by the values known to be decided."""
        votes = {vote.instance: vote for vote in self.acceptor.votes_from(prepare.first)}
        for instance, value in self.learner.decided.items():
            if instance >= prepare.first:
                votes[instance] = Vote(instance, prepare.ballot, value, is_chosen=True)
        ordered = tuple(votes[instance] for instance in sorted(votes))
        return Promise(prepare.ballot, ordered, self.learned, self.learner.trimmed)

    def _accept_deferred(self) -> None:
        """Vote on the deferred proposals that are now within the window."""
        for instance in [known for known in self._deferred if self._is_within_alpha(known)]:
            peer, message = self._deferred.pop(instance)
            # Vote even if the instance was learned meanwhile: the proposer may not have learned it.
            self._send(peer, self.acceptor.on_accept(message))

    def _learn_up_to(self, ballot: Ballot, chosen: int, now_s: float) -> None:
        """Learn the instances up to `chosen`, which are decided, and fetch any that are missing.

        A vote under the same ballot holds the value that this leader proposed. Other votes prove nothing.
        """
        learner, votes = self.learner, self.acceptor.votes
        for instance in range(learner.learned + 1, min(chosen, learner.learned + len(votes)) + 1):
            vote = votes.get(instance)
            if vote is not None and vote.ballot == ballot:
                learner.decide(instance, vote.value)
        self._advance()
        if learner.learned < chosen:
            self._fetch(ballot.node, now_s)

    def _advance(self) -> None:
        """Output the newly contiguous instances. Membership changes are applied here and output as no-ops."""
        out, memberships = self._out, self.memberships
        for instance, value in self.learner.advance():
            if isinstance(value, Change):
                if memberships.learn(instance, value):
                    out.membership = memberships.newest
                value = None
            out.learned.append((instance, value))
        if len(memberships.governing) > 1:
            memberships.forget_before(self._first_undecided)
            self._change_took_effect = len(memberships.governing) == 1
        if out.membership is not None:
            self._update_peers()
        if self._deferred and self._knows_members:
            self._accept_deferred()

    def _trim(self, instance: int) -> None:
        self.acceptor.trim(min(instance, self.learned))
        self.learner.trim(instance)

    # Following.

    def _on_heartbeat(self, peer: ProcessId, message: Heartbeat, now_s: float) -> None:
        if message.ballot < self.acceptor.promised:
            self._send(peer, Nack(self.acceptor.promised))
            return
        self.acceptor.promised = message.ballot
        self._follow(message.ballot, now_s)
        self._election.detector.on_heartbeat(now_s)
        self._learn_up_to(message.ballot, message.chosen, now_s)
        self._trim(message.trim)
        if self.memberships.forget_leavers(message.trim):
            self._update_peers()
        self._check_digest(message.agreed)
        attested = self.attestations.newest
        self._send(
            peer, HeartbeatReply(message.ballot, self.learned, message.sent_s, attested, message.round)
        )

    def _check_digest(self, agreed: Attestation | None) -> None:
        if self.attestations.differs(agreed):
            assert agreed is not None
            self._out.stop = (
                f"this router's state after instance {agreed.instance} differs from the majority's: "
                "the routing plug-in is not deterministic, or the routers run incompatible versions"
            )

    def _dismiss(self, peer: ProcessId) -> None:
        self._send(peer, Removed(self.epoch, self.memberships.newest.number))

    def _on_removed(self, message: Removed) -> None:
        if message.epoch > self.epoch:
            self._out.stop = f"cluster epoch {message.epoch} has begun without this router"
        elif message.epoch == self.epoch:
            self.is_dismissed = True
            self._out.stop = (
                f"removed from the routers by membership {message.number}; it may return as a new incarnation"
            )

    # Catching up.

    def _is_fetching_from(self, peer: ProcessId) -> bool:
        return self._fetching is not None and self._fetching[0] == peer

    def _fetch(self, peer: ProcessId, now_s: float) -> None:
        """Request the missing instances, unless the same request is open and has not timed out.

        A peer can ignore a request without disconnecting. The timeout doubles, because each repetition may
        cost the peer a snapshot.
        """
        # A joiner asks for instance 0 to get a snapshot, which includes the membership.
        first = self.learned + 1 if self._knows_members else 0
        if self._fetching is not None and now_s < self._receiving_until_s:
            return
        # Any peer's snapshot will do, so a joiner has one request open at a time.
        is_open = self._fetching == (peer, first) or (self._fetching is not None and not self._knows_members)
        if peer == self.me or (is_open and now_s < self._fetch_sent_s + self._fetch_timeout_s):
            return
        self._fetch_timeout_s = 2 * (self._fetch_timeout_s if is_open else self.timing.election_s)
        self._fetching, self._fetch_sent_s = (peer, first), now_s
        self._send(peer, Fetch(first, self.epoch))

    def _on_fetch(self, peer: ProcessId, message: Fetch) -> None:
        """Send the requested values, or have the router send a snapshot if they have been trimmed."""
        if not self._knows_members:
            return
        if message.first <= self.learner.trimmed:
            self._out.snapshot_for.append(peer)
            return
        values = self.learner.values_from(message.first, FETCH_INSTANCES_MAX, FETCH_BYTES_MAX)
        self._send(peer, Decided(message.first, values, self.learned))

    def _on_decided(self, peer: ProcessId, message: Decided[V], now_s: float) -> None:
        # The second reply to a repeated request must not close, and thereby repeat, the next request.
        if self._fetching is not None and self._fetching[1] == message.first:
            self._fetching = None
        if not self._knows_members:
            return
        for offset, value in enumerate(message.values):
            self.learner.decide(message.first + offset, value)
        self._advance()
        if message.values and self.learned < message.learned:
            self._fetch(peer, now_s)

    def _on_snapshot(self, message: Snapshot[Any], now_s: float) -> None:
        self._fetching = None
        if self._knows_members and message.instance <= self.learned:
            return
        # The snapshot includes the values learned earlier in this turn.
        self._out.learned.clear()
        self._out.install = (message.instance, message.state)
        self.learner.jump(message.instance)
        self.acceptor.trim(message.instance)
        self.memberships = MembershipHistory.decode(message.memberships)
        self._knows_members = True
        self._out.membership = self.memberships.newest
        # A leader's pending re-proposals are obsolete.
        self._resign(now_s)
        self._advance()

    # Sending.

    def _send(self, peer: ProcessId, message: Any) -> None:
        if peer in self._connected:
            self._out.send.append((peer, message))

    def _broadcast(self, message: Any) -> None:
        self._out.send += [(peer, message) for peer in self._peers if peer in self._connected]

    def _is_within_alpha(self, instance: int) -> bool:
        return instance <= self.learner.learned + self.memberships.alpha
