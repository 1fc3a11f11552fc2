"""A Multi-Paxos member: leader election, proposals and timers.

`Follower` implements the behaviour common to all members, and `MembershipPolicy` chooses joins and
removals. In the steady state, a decision takes one round trip from the leader, with a window of
instances open at once.

Invariants:

- Only quorums decide, so two simultaneous leaders are safe.
- Connections are FIFO and lossless while open. Messages are resent on reconnection, never by a timer.
- Membership changes are logged. With a window of alpha, no member proposes or accepts instance j before
  learning instance j - alpha, so it knows which membership decides j.
- A member opens a ballot only after winning a pre-vote, so a partitioned or paused member cannot depose
  a working leader.
"""

import random
from typing import Any

from crescando.common.timers import CheckTimer
from crescando.consensus.base import EPOCH_SHIFT, Ballot, BroadcastOutput
from crescando.consensus.membership import Change
from crescando.consensus.multipaxos.follower import Follower
from crescando.consensus.multipaxos.leader import Leader
from crescando.consensus.multipaxos.messages import (
    Accept,
    Accepted,
    Decided,
    Fetch,
    HandOver,
    Heartbeat,
    HeartbeatReply,
    JoinReply,
    JoinRequest,
    Nack,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    Removed,
    Snapshot,
    epoch_of,
)
from crescando.consensus.multipaxos.reconfiguration import MembershipPolicy
from crescando.consensus.multipaxos.tenure import Tenure
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.consensus.quorum import Membership
from crescando.process import earliest
from crescando.types import ProcessId

FREQUENT_HANDLERS: dict[type, str] = {
    Accept: "_on_accept",
    Accepted: "_on_accepted",
    Heartbeat: "_on_heartbeat",
    HeartbeatReply: "_on_heartbeat_reply",
}
"""The handler methods of the steady-state messages."""


class Replica[V](Follower[V]):
    """A current or joining member of a Multi-Paxos group. Implements `AtomicBroadcast`.

    Parameters
    ----------
    me : ProcessId
        An incarnation that has never been a member.
    membership : Membership
        The initial membership, if it contains `me`. Otherwise, the routers to send join requests to,
        which reply with the current membership.
    timing : PaxosTiming
        Timeouts and limits.
    rng : random.Random
        The only source of randomness, used for election jitter.
    learned : int
        The last instance of an earlier run; all initial members continue after it.
    epoch : int
        The cluster epoch. Routers of other epochs are ignored.
    """

    def __init__(
        self,
        me: ProcessId,
        membership: Membership,
        timing: PaxosTiming,
        rng: random.Random,
        *,
        epoch: int = 0,
        learned: int = 0,
    ) -> None:
        super().__init__(me, membership, timing, rng, epoch)
        self.learner.jump(learned)
        self.acceptor.trim(learned)
        self.reconfiguration = MembershipPolicy(me, timing.removal_s, timing.minimum)
        self.is_leader = False
        self._leader: Leader[V] | None = None
        self._tenure = Tenure(me, timing)
        self._join_at_s: float | None = None  # When to ask to join again; None for a member.
        self._is_change_due = False  # Whether to consult `reconfiguration`; set at each heartbeat.
        self._timer = CheckTimer(timing.election_s / 2)
        self.is_quiet = False

    # Queries.

    @property
    def leader(self) -> ProcessId | None:
        return self.me if self.is_leader else self._election.followed

    @property
    def n_open(self) -> int:
        return len(self._leader.open) if self._leader is not None else 0

    def can_propose(self) -> bool:
        leader = self._leader
        if leader is None or not leader.is_prepared or len(leader.open) >= self.timing.window:
            return False
        instance = leader.next_instance
        return (
            instance > leader.last_vote
            and instance <= self.learner.learned + self.memberships.alpha
            and leader.may_propose(self.memberships.of(instance))
        )

    def open_values(self) -> list[V]:
        if self._leader is None:
            return []
        found = [vote.value for _, vote in sorted(self._leader.votes.items())]
        records = [self._leader.open[instance].value for instance in sorted(self._leader.open)]
        return [value for value in (*records, *found) if value is not None and not isinstance(value, Change)]

    def is_backed(self, now_s: float) -> bool:
        if not self.is_leader:
            return False
        since_s = now_s - self.timing.election_s
        governing = self.memberships.since(self.learned + 1)
        return all(self._tenure.is_backed_by(membership, since_s) for membership in governing)

    @property
    def round(self) -> int:
        return self._tenure.round

    def begin_round(self, now_s: float) -> None:
        if self.is_leader:
            self._tenure.round += 1
            self._broadcast(self._heartbeat(now_s))

    @property
    def answered_round(self) -> int:
        if not self.is_leader:
            return 0
        return min(map(self._tenure.round_answered_by, self.memberships.since(self.learned + 1)))

    # Inputs.

    def on_start(self, now_s: float) -> None:
        """Start the member. The first member campaigns at once, the others after a timeout."""
        if self._knows_members:
            rank = self.memberships.newest.members.index(self.me)
            self._election.campaign_at_s = now_s + rank * self.timing.election_s
        else:
            self._join_at_s = now_s

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self._connected.add(peer)
        if self._join_at_s is not None:
            self._send(peer, JoinRequest(self.epoch))
        elif self.memberships.was_member(peer):
            self._dismiss(peer)
        elif peer in self._peers:
            self._resend_to(peer, now_s)

    def _resend_to(self, peer: ProcessId, now_s: float) -> None:
        """Send a newly connected peer the messages of the current ballot or pre-vote."""
        leader = self._leader
        if leader is not None:
            if peer not in leader.promised:
                self._send(peer, Prepare(leader.ballot, leader.next_instance))
            if leader.is_prepared:
                self._send(peer, self._heartbeat(now_s))
                for instance in sorted(leader.open):
                    self._send(peer, leader.accept_message(instance, leader.chosen(self.learned)))
        elif self._election.granted is not None:
            self._send(peer, PreVote(self._election.attempt, self.learned))

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self._connected.discard(peer)
        self._tenure.answered_s.pop(peer, None)
        self.reconfiguration.forget(peer)
        if self._fetching is not None and self._fetching[0] == peer:
            self._fetching = None
        self._election.suspect(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self._election.suspect(peer, now_s)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Postpone the timeouts for the messages that may be waiting behind a transfer."""
        election = self._election
        if self.is_leader:
            if peer in self._peers:
                self._tenure.on_progress(peer, now_s)
                self.reconfiguration.on_reply(peer, now_s)
        elif peer == election.followed:
            election.detector.on_progress(now_s)
        elif self._leader is not None or peer == self.ballot.node:
            election.extend_phase_one(now_s)
        if self._is_fetching_from(peer):
            self._receiving_until_s = now_s + 2 * self.timing.election_s

    def observe(self, ballot: Ballot, now_s: float) -> None:
        # A non-member can report any ballot, so it is not adopted: the next attempt would have to exceed it,
        # possibly in another epoch. Members report their own ballots during the pre-vote.
        is_same_epoch = ballot.epoch == self.epoch
        if is_same_epoch and self._leader is not None and ballot > self._leader.ballot:
            self._step_down(now_s)

    def _on_member_ballot(self, ballot: Ballot, now_s: float) -> None:
        """Record a ballot reported by a member, and step down if it is higher."""
        if ballot.epoch == self.epoch:
            self._election.observe(ballot)
            self.observe(ballot, now_s)

    def propose(self, value: V) -> int:
        if not self.can_propose():
            raise RuntimeError("only a leader with room in its window can propose; check can_propose() first")
        leader, learner = self._leader, self.learner
        assert leader is not None
        instance = leader.next_instance
        if self._peers or learner.learned + 1 != instance or leader.ballot != self.acceptor.promised:
            return self._propose(leader, value)
        # The only router's vote decides. A later promise reports the value as chosen, so no vote is kept.
        leader.next_instance += 1
        learner.decided[instance], learner.learned = value, instance
        self._out.learned.append((instance, value))
        return instance

    def _propose(self, leader: Leader[V], value: V | Change | None) -> int:
        instance = leader.propose(value)
        self._send_accept(leader, instance)
        return instance

    def request_change(self, change: Change) -> str:
        if self._leader is None or not self._leader.is_prepared:
            return f"{self.me} is not the leader"
        if self._has_change_in_flight(self._leader):
            return "another change is in flight"
        error = self.memberships.change_error(change)
        after = Membership(0, self.memberships.members_after(change))
        if not error and not after.is_quorum(self._connected | {self.me}):
            error = f"no majority of the {len(after.members)} members of the new membership can be reached"
        if not error and not self.can_propose():
            error = "the window is full"
        if not error:
            self._propose(self._leader, change)
        return error

    def _has_change_in_flight(self, leader: Leader[V]) -> bool:
        is_open = any(isinstance(record.value, Change) for record in leader.open.values())
        return is_open or not self.memberships.is_in_effect(self.learned)

    def provide_snapshot(self, peer: ProcessId, instance: int, state: Any) -> None:
        self._send(peer, Snapshot(instance, state, self.memberships.encode()))

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message from a router, ignoring former members and other epochs."""
        self.is_quiet = False
        handler = FREQUENT_HANDLERS.get(type(message))
        if (
            handler is not None
            and peer in self._members
            and message.ballot.attempt >> EPOCH_SHIFT == self.epoch
        ):
            # Fast path: none of the checks below can apply.
            getattr(self, handler)(peer, message, now_s)
            return
        if isinstance(message, Removed):
            self._on_removed(message)
            return
        epoch = epoch_of(message)
        if self.memberships.was_member(peer) or (epoch is not None and epoch < self.epoch):
            self._dismiss(peer)
            return
        if epoch is not None and epoch > self.epoch:
            self._out.stop = f"cluster epoch {epoch} has begun; this router belongs to epoch {self.epoch}"
            return
        if isinstance(message, JoinRequest):
            self._on_join_request(peer)
            return
        if (
            self._knows_members
            and peer not in self._peers
            and not isinstance(message, Accept | Heartbeat | Prepare)
            and not (isinstance(message, Fetch) and peer in self.reconfiguration.applicants)
            and not (isinstance(message, Decided | Snapshot) and self._is_fetching_from(peer))
        ):
            # The sender may be a member whose addition is not learned yet. Leader messages are validated by
            # their ballot and fetch replies were requested, so those are accepted; the rest is ignored.
            if isinstance(message, PreVote) and message.learned > self.learned:
                # It may be the only router left that can supply the missing instances.
                self._fetch(peer, now_s)
            return
        if handler is not None:
            getattr(self, handler)(peer, message, now_s)
            return
        match message:
            case PreVote():
                self._on_pre_vote(peer, message, now_s)
            case PreVoteReply():
                self._on_pre_vote_reply(peer, message, now_s)
            case Prepare():
                self._on_prepare(peer, message, now_s)
            case Promise():
                self._on_promise(peer, message, now_s)
            case HandOver() if message.ballot == self.ballot and peer == self._election.followed:
                self._election.defer(now_s)
                if message.successor == self.me and self.is_member:
                    self._start_pre_vote(now_s)
                    # The pre-vote may overtake this message on its way to another member.
                    self._election.campaign_at_s = now_s + self.timing.heartbeat_s
            case Nack():
                self._on_member_ballot(message.promised, now_s)
            case JoinReply() if not self._knows_members or message.number > self.membership.number:
                self._fetch(peer, now_s)
            case Fetch():
                self._on_fetch(peer, message)
            case Decided():
                self._on_decided(peer, message, now_s)
            case Snapshot():
                self._on_snapshot(message, now_s)

    def flush(self, now_s: float) -> BroadcastOutput[V]:
        if (
            self._timer.due_s is None
            or now_s >= self._timer.due_s
            or self._is_change_due
            or self._tenure.needs_restart
        ):
            self._run_timers(now_s)
        leader = self._leader
        if leader is not None and (not leader.is_recovered or len(self.memberships.governing) > 1):
            self._propose_required(now_s)
        if self._change_took_effect:
            self._change_took_effect = False
            if self.is_leader:
                # Announce the change now. If this leader failed before its next heartbeat, the others would
                # still need a majority of the old membership.
                self._broadcast(self._heartbeat(now_s))
        out, self._out = self._out, BroadcastOutput()
        if self.is_leader:
            wake_at_s: float | None = self._tenure.heartbeat_at_s
        else:
            wake_at_s = self._election.wake_at_s if self.is_member else None
        if self._join_at_s is not None:
            wake_at_s = earliest(wake_at_s, self._join_at_s)
        self._timer.due_s = out.wake_at_s = wake_at_s
        return out

    # Timers.

    def _run_timers(self, now_s: float) -> None:
        """Send heartbeats, step down without a majority's replies, or start an election, as due."""
        if self._timer.pause_s(now_s):
            # This process was paused, and its peers' messages are still queued. Restart the timeouts, which
            # also gives a deposed leader time to find out.
            self._tenure.needs_restart = True
            self.reconfiguration.reset()
            self._election.reset_timeout(now_s)
        if self._join_at_s is not None and now_s >= self._join_at_s:
            self._request_join(now_s)
        self._tenure.restart_if_needed(now_s)
        if self._leader is not None and self._leader.is_prepared:
            if now_s >= self._tenure.heartbeat_at_s:
                self._on_heartbeat_due(self._leader, now_s)
                if now_s - self._tenure.since_s > self.timing.election_s and not self.is_backed(now_s):
                    self._step_down(now_s)
                    return
            if self._is_change_due:
                self._reconfigure(self._leader, now_s)
            return
        if self.is_member and self._election.is_due(now_s):
            self._start_pre_vote(now_s)

    def _on_join_request(self, peer: ProcessId) -> None:
        """Record an applicant, and make sure that it can find the leader.

        A follower offers it a snapshot, which lists the members.
        """
        self.reconfiguration.on_join_request(peer)
        if self.is_member and not self.is_leader:
            self._send(peer, JoinReply(self.epoch, self.memberships.newest.number))

    def _request_join(self, now_s: float) -> None:
        """Ask to join. The request is repeated, because the leader may change."""
        self._join_at_s = now_s + self.timing.election_s / 2
        self._broadcast(JoinRequest(self.epoch))

    def _resign(self, now_s: float) -> None:
        if self._leader is not None:
            self._step_down(now_s)

    def hand_over(self, successor: ProcessId, now_s: float) -> None:
        """Step down, and let another member campaign at once."""
        if self.is_leader and successor in self._members and successor in self._connected:
            # The successor learns last, so that the others grant its pre-vote.
            for peer in sorted(self._peers, key=lambda each: each == successor):
                self._send(peer, HandOver(self.ballot, successor))
            self._step_down(now_s)
            self._election.campaign_at_s = now_s + 2 * self.timing.election_s

    def _step_down(self, now_s: float) -> None:
        self._leader, self.is_leader = None, False
        self._tenure.answered_s.clear()
        self._election.step_down(now_s)

    def _follow(self, ballot: Ballot, now_s: float) -> None:
        self._election.observe(ballot)
        if self._leader is not None and ballot.node != self.me:
            self._step_down(now_s)
        self._election.follow(ballot.node, now_s)

    # Election.

    def _start_pre_vote(self, now_s: float) -> None:
        self._leader, self.is_leader = None, False
        self._election.start_pre_vote(self.me, self.acceptor.promised, now_s)
        self._broadcast(PreVote(self._election.attempt, self.learned))
        self._open_if_granted(now_s)

    def _on_pre_vote(self, peer: ProcessId, message: PreVote, now_s: float) -> None:
        """Grant it if no leader is alive, the ballot is higher, and the candidate needs no snapshot."""
        is_granted = (
            not self._election.has_live_leader(now_s)
            and not self._election.is_preparing(now_s)
            and not self.is_backed(now_s)
            and message.attempt > self.acceptor.promised.attempt
            and message.learned >= self.learner.trimmed
        )
        self._send(peer, PreVoteReply(message.attempt, is_granted, self.acceptor.promised, self.learned))

    def _on_pre_vote_reply(self, peer: ProcessId, message: PreVoteReply, now_s: float) -> None:
        self._election.observe(message.promised)
        if message.learned > self.learned:
            self._fetch(peer, now_s)
        granted = self._election.granted
        if granted is not None and message.is_granted and message.attempt == self._election.attempt:
            granted.add(peer)
            self._open_if_granted(now_s)

    def _open_if_granted(self, now_s: float) -> None:
        """Begin phase 1 once a quorum has granted the pre-vote."""
        granted = self._election.granted
        if granted is None or not self.memberships.is_quorum(granted, self.learned + 1):
            return
        ballot = Ballot(self._election.attempt, self.me)
        self._election.open_ballot(ballot, now_s)
        prepare = Prepare(ballot, self.learned + 1)
        if self.acceptor.on_prepare(prepare) is not None:
            return
        self._leader, self.is_leader = Leader(ballot, prepare.first), False
        self._broadcast(prepare)
        self._leader.on_promise(self.me, self._promise(prepare))

    def _on_prepare(self, peer: ProcessId, message: Prepare, now_s: float) -> None:
        if not self._knows_members:
            # A joiner without state must not count towards a quorum. It catches up first, since an election
            # may need it, and receives another Prepare after its next heartbeat reply or with the next
            # ballot.
            self._fetch(peer, now_s)
            return
        is_new = message.ballot > self.acceptor.promised
        nack = self.acceptor.on_prepare(message)
        if nack is not None:
            self._send(peer, nack)
            return
        self._on_member_ballot(message.ballot, now_s)
        if is_new:
            self._election.defer(now_s)
        self._send(peer, self._promise(message))

    def _on_promise(self, peer: ProcessId, message: Promise[V], now_s: float) -> None:
        leader = self._leader
        if leader is None or message.ballot != leader.ballot:
            return
        if message.trimmed >= leader.next_instance:
            # The peer has discarded votes that this ballot needs, so fetch those instances first.
            if not leader.is_prepared:
                self._step_down(now_s)
            self._fetch(peer, now_s)
            return
        leader.on_promise(peer, message)

    # Phase 2.

    def _advance(self) -> None:
        super()._advance()
        if self._leader is not None:
            self._leader.skip_decided(self.learner.learned)

    @property
    def _first_undecided(self) -> int:
        if self._leader is None:
            return self.learned + 1
        return self._leader.chosen(self.learned) + 1

    def _propose_required(self, now_s: float) -> None:
        """Propose the values found in phase 1, then no-ops until a membership change takes effect."""
        while (leader := self._leader) is not None:
            instance = leader.next_instance
            if not self._is_within_alpha(instance):
                return
            if not leader.may_propose(self.memberships.of(instance)):
                return
            if not leader.is_prepared:
                self._become_leader(leader, now_s)
            if leader.has_prior_votes:
                vote = leader.take_prior_vote()
                if vote is not None and vote.is_chosen:
                    self.learner.decide(instance, vote.value)
                    self._advance()
                else:
                    self._send_accept(leader, instance)
            elif instance <= self.memberships.newest.start and len(self.memberships.governing) > 1:
                # Without no-ops, a change would never take effect in an idle group.
                self._propose(leader, None)
            else:
                return

    def _become_leader(self, leader: Leader[V], now_s: float) -> None:
        leader.is_prepared = self.is_leader = True
        self._election.set_leader(self.me, now_s)
        self._tenure.begin(now_s)
        self.reconfiguration.reset()
        self.begin_round(now_s)

    def _send_accept(self, leader: Leader[V], instance: int) -> None:
        message = leader.accept_message(instance, leader.chosen(self.learned))
        if self._peers:
            self._broadcast(message)
        if isinstance(self.acceptor.on_accept(message), Accepted):
            self._count_accepted(leader, self.me, instance)

    def _on_accepted(self, peer: ProcessId, message: Accepted, now_s: float) -> None:
        # Votes that decide nothing produce no output, so the router can skip `flush`.
        leader = self._leader
        self.is_quiet = (
            leader is None
            or message.ballot != leader.ballot
            or not self._count_accepted(leader, peer, message.instance)
        )

    def _count_accepted(self, leader: Leader[V], peer: ProcessId, instance: int) -> bool:
        """Count a vote; return whether it decides the instance."""
        if not leader.on_accepted(peer, instance, self.memberships.of(instance)):
            return False
        self.learner.decide(instance, leader.open.pop(instance).value)
        self._advance()
        return True

    # Heartbeats and trimming.

    def _on_heartbeat_due(self, leader: Leader[V], now_s: float) -> None:
        self.begin_round(now_s)
        self._tenure.heartbeat_at_s = now_s + self.timing.heartbeat_s
        self._check_digest(self.attestations.agreed(self.memberships.newest))
        self._trim(self._trim_watermark())
        self._release_leavers()
        self._is_change_due = True

    def _reconfigure(self, leader: Leader[V], now_s: float) -> None:
        """Propose a membership change that is due. If the window is full, retry in a later turn."""
        if self._has_change_in_flight(leader) or not self.is_backed(now_s):
            self._is_change_due = False
        elif self.can_propose():
            self._is_change_due = False
            since_s = self._election.recovered_at_s
            for change in self.reconfiguration.due_changes(self.memberships, self._connected, now_s, since_s):
                if not self.request_change(change):
                    return

    def _heartbeat(self, now_s: float) -> Heartbeat:
        leader = self._leader
        assert leader is not None
        agreed = self.attestations.agreed(self.memberships.newest)
        chosen = leader.chosen(self.learned)
        return Heartbeat(leader.ballot, chosen, self._trim_watermark(), now_s, agreed, self._tenure.round)

    def _trim_watermark(self) -> int:
        """Return the last instance that all members have learned, or a later one to bound memory."""
        members = [member for known in self.memberships.governing for member in known.members]
        if self.reconfiguration.applicants:
            # Keep what follows a joiner's snapshot, or it would need a second one.
            members += self.reconfiguration.expected(self.memberships)
        floor = self.learner.lag_floor(self.timing.lag, self.timing.lag_bytes)
        return max(self._tenure.learned_by_all(members, self.learned), floor)

    def _on_heartbeat_reply(self, peer: ProcessId, message: HeartbeatReply, now_s: float) -> None:
        leader = self._leader
        if leader is None or message.ballot != leader.ballot:
            return
        self._tenure.on_reply(peer, message)
        self.reconfiguration.on_reply(peer, now_s)
        self.attestations.report(peer, message.attested)
        if message.learned and peer not in leader.promised:
            # A new member, which could not promise until it had a snapshot.
            self._send(peer, Prepare(leader.ballot, leader.next_instance))

    # Joining and leaving.

    def _update_peers(self) -> None:
        members = self.memberships.newest.members
        self.is_member = self._knows_members and self.me in members
        self._members = frozenset(members if self._knows_members else ())
        if self.is_member:
            self._join_at_s = None
        # New members have not replied to a heartbeat yet, so restart the leader's grace period.
        self._tenure.needs_restart = True
        known = self._peers
        self._peers = tuple(peer for peer in self.memberships.all_routers() if peer != self.me)
        self._tenure.retain(self._peers)
        self.attestations.retain(self._peers)
        if self._leader is not None:
            for peer in self._peers:
                if peer not in known and peer in self._connected:
                    self._send(peer, Prepare(self._leader.ballot, self._leader.next_instance))

    def _release_leavers(self) -> None:
        """Dismiss each removed member once a quorum has learned every instance that it governed."""
        newest = self.memberships.newest
        for leaver, start in list(self.memberships.leavers.items()):
            informed = self._tenure.peers_at(start - 1) | {self.me}
            if self.learned < start - 1 or not newest.is_quorum(informed):
                continue
            if leaver != self.me:
                self._dismiss(leaver)
                del self.memberships.leavers[leaver]
                self._update_peers()
            else:
                self.is_dismissed = True
                self._out.stop = f"removed from the routers by membership {newest.number}"
