"""The model-checking scope for membership changes.

The membership of each instance is derived from the observed votes and the R-alpha rule (Lamport, Malkhi, Zhou
2010), never from a member's state. The kinds of violation include:

- ``early``: a vote or proposal more than alpha instances beyond what the member has learned.
- ``claim``: a member reports more learned instances than it has.
- ``membership``: a member's membership differs from the derived one.
- ``undecided``: a value is learned without a quorum of its instance's members.
- ``released``: a removed member is dismissed before a new quorum holds all instances that it voted in.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass

from crescando.consensus.base import Ballot
from crescando.consensus.membership import Change
from crescando.consensus.multipaxos.messages import (
    Accept,
    Accepted,
    HeartbeatReply,
    PreVoteReply,
    Promise,
    Removed,
)
from crescando.consensus.quorum import Membership
from crescando.process import Output
from crescando.types import ProcessId
from tests.testing.modelcheck.checker.broadcast_scope import (
    BroadcastNode,
    BroadcastScope,
    as_learned,
    observe_broadcast,
)
from tests.testing.modelcheck.checker.scope import Fact, Facts, Key, Observation


@dataclass(slots=True)
class Decisions:
    """The decisions and memberships that the observed votes imply.

    Attributes
    ----------
    decided : list of (int, object)
        Each instance and value with a quorum of that instance's members.
    memberships : list of Membership
        Oldest first.
    learned : int
        The instance up to which all are decided.
    """

    decided: list[tuple[int, object]]
    memberships: list[Membership]
    learned: int = 0

    def of(self, instance: int) -> Membership:
        """Return the membership that governs an instance."""
        return next(known for known in reversed(self.memberships) if known.start <= instance)

    def since(self, instance: int) -> list[Membership]:
        """Return the memberships that govern an instance or a later one."""
        return [self.of(instance), *(known for known in self.memberships if known.start > instance)]


def decisions_of(facts: Facts, genesis: Membership, alpha: int) -> Decisions:
    """Derive the decisions from the facts that `observe_broadcast` recorded.

    `alpha` is the distance from a change to the first instance that it governs.
    """
    votes: dict[int, dict[Ballot, set[ProcessId]]] = defaultdict(lambda: defaultdict(set))
    for key in facts:
        if key[0] == "vote":
            _, ballot, instance, voter = key
            assert isinstance(ballot, Ballot)
            assert isinstance(instance, int)
            assert isinstance(voter, ProcessId)
            votes[instance][ballot].add(voter)
    decisions = Decisions([], [genesis])
    values: dict[int, object] = {}
    instance = 0
    while (instance := instance + 1) <= decisions.learned + alpha:
        members = decisions.of(instance).members
        for ballot, voters in votes[instance].items():
            value = facts.get(("ballot", ballot, instance), _UNKNOWN)
            if value is not _UNKNOWN and is_majority(voters, members):
                decisions.decided.append((instance, value))
                values.setdefault(instance, value)
        while decisions.learned + 1 in values:
            decisions.learned += 1
            _apply_change(decisions, values[decisions.learned], alpha)
    return decisions


def _apply_change(decisions: Decisions, value: object, alpha: int) -> None:
    """Apply a decided membership change from `alpha` instances later on, unless it is void."""
    change = value[1] if isinstance(value, tuple) else None
    newest = decisions.memberships[-1]
    if not isinstance(change, Change) or change.number != newest.number or newest.start > decisions.learned:
        return
    members = tuple(member for member in newest.members if member != change.remove)
    if change.add is not None:
        members += (change.add,)
    decisions.memberships.append(Membership(newest.number + 1, members, decisions.learned + alpha))


def is_majority(voters: Collection[ProcessId], members: Collection[ProcessId]) -> bool:
    """Return whether more than half of `members` are among the voters."""
    return 2 * sum(member in voters for member in members) > len(members)


@dataclass(frozen=True, kw_only=True)
class MembershipScope(BroadcastScope):
    """A broadcast group whose membership changes, starting from `genesis`."""

    genesis: Membership
    alpha: int
    majority: int = 0

    def observe(
        self, before: BroadcastNode | None, after: BroadcastNode, message: object, output: Output
    ) -> Observation:
        """Also check that a member neither votes nor reports too far beyond what it has learned."""
        seen = observe_broadcast(before, after, output)
        learned = after.broadcast.learned
        faults = list(seen.faults)
        for _, sent in output.send:
            if isinstance(sent, Accept | Accepted) and sent.instance > learned + self.alpha:
                faults.append(f"early: {after.me} takes part in {sent.instance} and has learned {learned}")
            if isinstance(sent, PreVoteReply | HeartbeatReply | Promise) and sent.learned > learned:
                faults.append(f"claim: {after.me} has learned {learned}, but sends {sent}")
        facts = dict.fromkeys(fact for fact in seen.facts if fact[0][0] != "membership")
        demands = [fact for fact in seen.facts if fact[0][0] == "membership"]
        # A learned value must be decided, which implies that it was proposed.
        demands += [(("undecided", *key[1:]), value) for key, value in facts if key[0] == "instance"]
        membership = after.broadcast.membership
        if learned >= membership.start - 1:
            facts[("holds", after.me, membership.number), True] = None
        gone = [peer for peer, sent in output.send if isinstance(sent, Removed)]
        if output.stop.startswith("removed"):
            gone.append(after.me)
        demands += [(("released", peer), True) for peer in gone]
        return Observation(tuple(facts), tuple(demands), tuple(faults))

    def derive(self, facts: Facts) -> Iterable[Fact]:
        """Yield the decisions, the resulting memberships, and the removed members that may be dismissed."""
        decisions = decisions_of(facts, self.genesis, self.alpha)
        for instance, value in decisions.decided:
            yield ("decided", instance), value
            yield ("instance", instance), as_learned(value)
            yield ("undecided", instance), as_learned(value)
        before = decisions.memberships[0].members
        for membership in decisions.memberships:
            yield ("membership", membership.number), membership
            holders = set(_holders(facts, membership.number))
            if is_majority(holders, membership.members):
                for leaver in set(before) - set(membership.members):
                    yield ("released", leaver), True
            before = membership.members

    def at_rest(self, live: Mapping[ProcessId, BroadcastNode], facts: Facts) -> Iterable[str]:
        """Check that a leader with a quorum has learned its proposals and completed its last change."""
        decisions = decisions_of(facts, self.genesis, self.alpha)
        for me, process in live.items():
            ballot, learned = process.broadcast.ballot, process.broadcast.learned
            followers = {peer for peer, other in live.items() if other.broadcast.ballot == ballot}
            if not process.broadcast.is_leader or ("lossy", ballot) in facts:
                continue
            if not all(is_majority(followers, known.members) for known in decisions.since(learned + 1)):
                continue
            unlearned = sorted(int(str(key[2])) for key in facts if _is_proposed(key, ballot, learned))
            if unlearned:
                yield f"hole: {me} proposed {unlearned} and never learns beyond {learned}"
            if decisions.memberships[-1].start > learned + 1:
                yield f"halfway: {decisions.memberships[-1]} never takes effect at the leader {me}"

    def can_progress(self, live: Mapping[ProcessId, BroadcastNode], facts: Facts) -> bool:
        """Return whether the live members form a quorum for every instance that none of them has learned."""
        decisions = decisions_of(facts, self.genesis, self.alpha)
        learned = max((process.broadcast.learned for process in live.values()), default=0)
        return all(is_majority(live, known.members) for known in decisions.since(learned + 1))

    def check_converged(
        self, live: Mapping[ProcessId, BroadcastNode], stopped: Mapping[ProcessId, str]
    ) -> Iterable[str]:
        """Check the state after a fault-free period: one leader, equal logs, and removed members stopped."""
        memberships = {process.broadcast.membership for process in live.values()}
        newest = max(memberships, key=lambda known: known.number)
        members = {me: process for me, process in live.items() if me in newest.members}
        leaders = [str(me) for me, process in members.items() if process.broadcast.is_leader]
        if len(leaders) != 1:
            yield f"leaders: {leaders} lead {newest}"
        if len(memberships) != 1:
            yield f"beliefs: the members disagree on the membership: {memberships}"
        learned = {str(me): process.learned for me, process in members.items()}
        if len(set(learned.values())) > 1:
            yield f"unheard: the members have learned different instances: {learned}"
        if any(process.broadcast.learned < newest.start - 1 for process in members.values()):
            yield f"halfway: {newest} is not in effect everywhere: {learned}"
        for me in live:
            if me not in members and me in self.genesis.members:
                yield f"lingering: {me} was removed by {newest} but was not dismissed"
        for me, why in stopped.items():
            if me in newest.members or not why.startswith("removed"):
                yield f"stopped: {me}: {why}"


def _is_proposed(key: Key, ballot: Ballot, learned: int) -> bool:
    return key[0] == "ballot" and key[1] == ballot and int(str(key[2])) > learned


def _holders(facts: Facts, number: int) -> Iterator[ProcessId]:
    """Yield the members that have learned all instances before this membership or a later one."""
    for key in facts:
        if key[0] == "holds" and int(str(key[2])) >= number:
            assert isinstance(key[1], ProcessId)
            yield key[1]


_UNKNOWN = object()
