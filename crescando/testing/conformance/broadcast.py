"""Conformance tests for atomic broadcast, run on a small simulated group with injected faults.

Each test is a function of a subject and a seed, and uses only the `AtomicBroadcast` interface.
`laws_for` omits tests of capabilities that the subject does not declare.

===========  ==========================================================================
Rule         Violation
===========  ==========================================================================
agreement    Two members learn different values in one instance.
gaps         A member learns an instance before its predecessor.
invention    A value is learned that was never proposed.
instance     A value is learned in another instance than ``propose`` returned.
termination  A value is not learned within ``settle_s``.
window       Too many instances are open, or they differ from those proposed.
leader       No leader is elected, or a non-leader can propose.
snapshot     A member far behind receives no snapshot, or one of the wrong instance.
tail         A member only slightly behind receives a snapshot.
noise        A stale, duplicate, foreign or malformed message has an effect.
membership   A valid change is not learned, or an invalid one is accepted.
attestation  A divergent member keeps running, or a correct one stops.
rest         An idle group produces too many events, or the run never ends.
failure      A member raises an exception or stops without cause.
===========  ==========================================================================
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from crescando.consensus.base import AtomicBroadcast
from crescando.consensus.membership import Change
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.consensus.plugin import ConsensusContext, create_member
from crescando.consensus.quorum import Membership
from crescando.registry import Choice, select
from crescando.testing.conformance.member import ATTEST_EVERY, BroadcastMember
from crescando.testing.conformance.rules import ConformanceError
from crescando.testing.conformance.stage import SimulationStage
from crescando.types import ProcessId

STRANGERS = (ProcessId("router", "nobody", 1), ProcessId("client", "c", 1))
IDLE_S = 5.0
IDLE_EVENTS_MAX = 500
"""The limit on turns, messages and timers, per second and member."""

GARBAGE: tuple[object, ...] = (None, b"\0", 7, "x", (), object())


@dataclass(frozen=True, slots=True)
class BroadcastSubject:
    """An atomic broadcast implementation under test, and its capabilities.

    Parameters
    ----------
    make : callable
        Creates a member from its process id, the membership that it knows (which does not include a
        joining member) and a random generator.
    members : int
        Size of the group.
    crashes : int
        Number of members that may crash or be partitioned.
    window : int
        Maximum number of open instances.
    lag : int or None
        Number of learned instances retained for a lagging member before it needs a snapshot, or None
        if all are retained.
    changes : bool
        Whether the membership can change.
    attests : bool
        Whether a member stops if its digest differs from the majority's.
    settle_s : float
        Simulated time within which a fault-free group must elect a leader and learn all proposals.
    """

    make: Callable[[ProcessId, Membership, random.Random], AtomicBroadcast[bytes]]
    members: int = 3
    crashes: int = 1
    window: int = 8
    lag: int | None = None
    changes: bool = True
    attests: bool = True
    settle_s: float = 15.0

    @classmethod
    def of(
        cls, consensus: Choice, timing: PaxosTiming | None = None, **capabilities: Any
    ) -> BroadcastSubject:
        """Return the subject of a consensus plug-in, whose members are created as in a store."""
        plugin = select("consensus", consensus)
        # The tests partition members briefly and expect them to stay in the group.
        used = timing or PaxosTiming(removal_s=60.0)

        def make(me: ProcessId, members: Membership, rng: random.Random) -> AtomicBroadcast[bytes]:
            return create_member(plugin, ConsensusContext(me, members, rng, used))

        return cls(make, **{"window": used.window, **capabilities})


BroadcastTest = Callable[[BroadcastSubject, int], None]


class Group:
    """A simulated group, the values proposed to it, and the invariants of its members' logs."""

    def __init__(self, subject: BroadcastSubject, seed: int) -> None:
        self.subject = subject
        self.seed = seed
        self.stage = SimulationStage(seed)
        self.members = tuple(ProcessId("router", f"r{i}", 1) for i in range(1, subject.members + 1))
        self.processes: dict[ProcessId, BroadcastMember] = {}
        self.proposed: dict[bytes, int] = {}
        for me in self.members:
            self.start(me)

    def start(self, me: ProcessId) -> BroadcastMember:
        """Start a member, or a joiner."""
        rng = random.Random(f"{self.seed}/{me}")
        core = self.subject.make(me, Membership(0, self.members), rng)
        process = self.processes[me] = BroadcastMember(me, core)
        self.stage.add(process)
        return process

    def broken(self, rule: str, text: str) -> ConformanceError:
        """Return the error for a violated rule."""
        return ConformanceError(rule, text, f"seed {self.seed}, {self.stage.now_s():.2f} s")

    def alive(self) -> list[BroadcastMember]:
        """Return the running processes."""
        return [process for me, process in self.processes.items() if self.stage.is_alive(me)]

    def leader(self) -> BroadcastMember | None:
        """Return a member that can propose, if any."""
        return next((process for process in self.alive() if process.broadcast.can_propose()), None)

    def await_leader(self) -> BroadcastMember:
        """Run until a member can propose, and return it."""
        self.stage.run_until(lambda: self.leader() is not None, self.subject.settle_s)
        leader = self.leader()
        if leader is None:
            raise self.broken("leader", f"no member can propose after {self.subject.settle_s} s")
        if not leader.broadcast.is_leader:
            raise self.broken("leader", f"{leader.me} can propose but is not the leader")
        return leader

    def propose(self, process: BroadcastMember) -> bytes:
        """Make a leader propose a new, unique value, and return it."""
        value = f"{process.me.node}/{len(self.proposed)}".encode()
        self.proposed[value] = process.broadcast.propose(value)
        self.stage.need_turn(process.me)
        return value

    def propose_to_all(self, n: int) -> None:
        """Propose `n` values through the current leader, as its window allows."""
        for _ in range(n):
            self.propose(self.await_leader())
            self.stage.run(self.stage.rng.uniform(0.0, 0.01))

    def await_learned(self, *processes: BroadcastMember) -> None:
        """Run until the processes, by default all, have caught up with a leader without open instances."""

        def is_done() -> bool:
            leader = self.leader()
            everyone = processes or tuple(self.alive())
            return leader is not None and all(
                process.learned == leader.broadcast.learned and not leader.broadcast.n_open
                for process in everyone
            )

        if not self.stage.run_until(is_done, self.subject.settle_s):
            learned = {str(p.me): p.learned for p in self.alive()}
            raise self.broken(
                "termination", f"after {self.subject.settle_s} s members have learned {learned}"
            )
        self.check()

    def check(self) -> None:
        """Check that the logs agree and hold only proposed values, and that no member raised."""
        decided: dict[int, bytes | None] = {}
        for process in self.processes.values():
            for instance, value in process.log:
                if decided.setdefault(instance, value) != value:
                    raise self.broken(
                        "agreement", f"instance {instance}: {decided[instance]!r} and {value!r} were learned"
                    )
                if value is None:
                    continue
                if value not in self.proposed:
                    raise self.broken("invention", f"{value!r} was learned but never proposed")
                if self.proposed[value] != instance:
                    raise self.broken(
                        "instance", f"{value!r} was learned in {instance}, proposed in {self.proposed[value]}"
                    )
        for me, reason in self.stage.stopped.items():
            if "ConformanceError" in reason:
                raise self.broken(*reason.removeprefix("ConformanceError: ").split(": ", 1))
            if "Error" in reason:
                raise self.broken("failure", f"{me} failed: {reason}")

    def check_none_stopped(self) -> None:
        """Check that no member stopped itself."""
        for me, reason in self.stage.stopped.items():
            raise self.broken("failure", f"{me} stopped itself: {reason}")


def order(subject: BroadcastSubject, seed: int) -> None:
    """Without faults, all members learn every proposed value in order."""
    group = Group(subject, seed)
    group.propose_to_all(40)
    group.await_learned()
    expected = list(group.proposed)
    for process in group.alive():
        if process.values != expected:
            raise group.broken("termination", f"{process.me} learned {process.values}, not {expected}")
    group.check_none_stopped()


def window(subject: BroadcastSubject, seed: int) -> None:
    """A leader can open exactly `window` instances, and reports their values."""
    group = Group(subject, seed)
    leader = group.await_leader()
    broadcast = leader.broadcast
    values: list[bytes] = []
    while broadcast.can_propose() and len(values) <= subject.window:
        values.append(group.propose(leader))
        # A group of one may decide immediately.
        still_open = values[len(values) - broadcast.n_open :]
        if broadcast.open_values() != still_open:
            raise group.broken("window", f"the open values are {broadcast.open_values()}, not {still_open}")
    if broadcast.n_open > subject.window:
        raise group.broken(
            "window", f"{broadcast.n_open} instances are open with a window of {subject.window}"
        )
    if len(values) < subject.window:
        raise group.broken("window", f"only {len(values)} of {subject.window} instances could be opened")
    group.await_learned()
    if broadcast.n_open or broadcast.open_values():
        raise group.broken("window", f"{broadcast.n_open} instances stay open")


def rest(subject: BroadcastSubject, seed: int) -> None:
    """An idle group produces few events."""
    group = Group(subject, seed)
    group.propose_to_all(3)
    group.await_learned()
    before = group.stage.time.n_events
    group.stage.run(IDLE_S)
    rate = (group.stage.time.n_events - before) / IDLE_S / subject.members
    if rate > IDLE_EVENTS_MAX:
        raise group.broken("rest", f"{rate:.0f} events per second per member while idle")


def faults(subject: BroadcastSubject, seed: int) -> None:
    """Logs agree under connection resets and partitions, and converge after healing."""
    group = Group(subject, seed)
    stage, rng = group.stage, group.stage.rng
    for _ in range(30):
        for process in group.alive():
            while process.broadcast.can_propose() and rng.random() < 0.6:
                group.propose(process)
        fault = rng.randrange(5)
        if fault == 0:
            stage.reset_some(rng.randint(1, 3))
        elif fault == 1 and subject.crashes:
            stage.isolate(rng.choice(group.members))
        elif fault == 2:
            stage.heal(resets=rng.random() < 0.5)
        stage.run(rng.choice((0.01, 0.1, 0.7)))
        group.check()
    stage.heal(resets=True)
    group.propose_to_all(3)
    group.await_learned()
    group.check_none_stopped()


def noise(subject: BroadcastSubject, seed: int) -> None:
    """Stale, repeated, foreign and malformed messages change nothing."""
    group = Group(subject, seed)
    stage, rng = group.stage, group.stage.rng
    for _ in range(40):
        leader = group.leader()
        if leader is not None:
            group.propose(leader)
        stage.run(rng.uniform(0.0, 0.1))
        stage.replay(4, own=True, strangers=STRANGERS)
        stage.inject(rng.choice(group.members), rng.choice((*group.members, *STRANGERS)), rng.choice(GARBAGE))
        if rng.random() < 0.2:
            stage.reset_some(1)
        group.check()
    stage.run(0.5)
    group.propose_to_all(3)
    group.await_learned()
    group.check_none_stopped()


def leader_change(subject: BroadcastSubject, seed: int) -> None:
    """After the leader crashes, another is elected and no learned value is lost."""
    group = Group(subject, seed)
    for _ in range(subject.crashes):
        group.propose_to_all(5)
        leader = group.await_leader()
        while leader.broadcast.can_propose():
            group.propose(leader)
        group.stage.run(group.stage.rng.uniform(0.0, 0.01))
        group.stage.crash(leader.me)
    group.propose_to_all(5)
    group.await_learned()


def tail(subject: BroadcastSubject, seed: int) -> None:
    """A briefly partitioned member catches up without a snapshot."""
    group = Group(subject, seed)
    missed, follower = _cut_off(group, min(subject.lag or 20, 20) // 2)
    if follower.values[-missed:] != list(group.proposed)[-missed:]:
        raise group.broken("tail", f"{follower.me} did not learn what it missed")
    if follower.installed:
        raise group.broken(
            "tail", f"{follower.me} received a snapshot although it was only {missed} instances behind"
        )


def snapshot(subject: BroadcastSubject, seed: int) -> None:
    """A member that lags beyond the retained log receives a snapshot and continues from it."""
    group = Group(subject, seed)
    assert subject.lag is not None
    _, follower = _cut_off(group, 4 * subject.lag + 8 * subject.window)
    if not follower.installed:
        raise group.broken("snapshot", f"{follower.me} received no snapshot")
    group.propose_to_all(3)
    group.await_learned()
    if follower.values != list(group.proposed):
        raise group.broken("snapshot", f"{follower.me} holds {follower.values}")


def _cut_off(group: Group, n: int) -> tuple[int, BroadcastMember]:
    """Decide `n` values while a follower is partitioned, then heal; return `n` and the follower."""
    group.propose_to_all(3)
    group.await_learned()
    leader = group.await_leader()
    follower = next(process for process in group.alive() if process is not leader)
    group.stage.isolate(follower.me)
    group.propose_to_all(n)
    group.await_learned(leader)
    group.stage.heal(resets=True)
    group.await_learned()
    return n, follower


def membership(subject: BroadcastSubject, seed: int) -> None:
    """An added router becomes a member, a removed one stops, and the group keeps deciding."""
    group = Group(subject, seed)
    group.propose_to_all(6)
    joiner = group.start(ProcessId("router", "r8", 1))
    _change(group, Change(group.await_leader().broadcast.membership.number, add=joiner.me, resizes=True))

    def has_joined() -> bool:
        return all(joiner.me in process.broadcast.membership.members for process in group.alive())

    if not group.stage.run_until(has_joined, 2 * subject.settle_s):
        raise group.broken("membership", f"{joiner.me} did not become a member")
    group.propose_to_all(6)
    group.await_learned()
    victim = next(process for process in group.alive() if process is not group.await_leader())
    _change(group, Change(victim.broadcast.membership.number, remove=victim.me, resizes=True))

    def is_gone() -> bool:
        return victim.me in group.stage.stopped and all(
            victim.me not in process.broadcast.membership.members for process in group.alive()
        )

    if not group.stage.run_until(is_gone, 2 * subject.settle_s):
        raise group.broken("membership", f"{victim.me} was removed but did not stop")
    group.propose_to_all(6)
    group.await_learned()


def _change(group: Group, change: Change) -> None:
    """Request a change until it is accepted, since another may still be in flight."""
    reason = ""

    def is_accepted() -> bool:
        nonlocal reason
        leader = group.leader()
        if leader is None:
            return False
        reason = leader.broadcast.request_change(change)
        group.stage.need_turn(leader.me)
        return not reason

    if not group.stage.run_until(is_accepted, group.subject.settle_s):
        raise group.broken("membership", f"{change} was rejected: {reason}")


def impossible_changes(subject: BroadcastSubject, seed: int) -> None:
    """Invalid membership changes are refused with a reason and have no effect."""
    group = Group(subject, seed)
    leader = group.await_leader()
    group.propose_to_all(2)
    group.await_learned()
    now = leader.broadcast.membership
    fresh = ProcessId("router", "r9", 1)
    impossible = [
        Change(now.number, remove=ProcessId("router", "ghost", 1)),
        Change(now.number, add=leader.me),
        Change(now.number, add=fresh, remove=leader.me),
        Change(now.number),
        Change(now.number + 1, add=fresh),
    ]
    if len(now.members) == 1:
        impossible.append(Change(now.number, remove=leader.me))
    for change in impossible:
        if not leader.broadcast.request_change(change):
            raise group.broken("membership", f"the invalid change {change} was accepted")
    group.propose_to_all(2)
    group.await_learned()
    if any(process.broadcast.membership.members != now.members for process in group.alive()):
        raise group.broken("membership", "an impossible change took effect")


def attestation(subject: BroadcastSubject, seed: int) -> None:
    """A member whose state differs from the majority's stops, and the others continue."""
    group = Group(subject, seed)
    group.propose_to_all(3)
    group.await_learned()
    divergent = group.stage.rng.choice(group.alive())
    divergent.diverges = True
    group.propose_to_all(2 * ATTEST_EVERY)
    if not group.stage.run_until(lambda: divergent.me in group.stage.stopped, subject.settle_s):
        raise group.broken(
            "attestation", f"{divergent.me} keeps running although its state differs from the majority's"
        )
    if len(group.stage.stopped) > 1:
        raise group.broken(
            "attestation",
            f"{sorted(map(str, group.stage.stopped))} stopped, but only one member had a different digest",
        )
    group.propose_to_all(3)
    group.await_learned()


def laws_for(subject: BroadcastSubject) -> tuple[BroadcastTest, ...]:
    """Return the tests that apply to a subject."""
    tests: list[BroadcastTest] = [order, window, rest, faults, noise]
    if subject.crashes:
        tests.append(leader_change)
    if subject.members > 1:
        tests.append(tail)
        if subject.lag is not None:
            tests.append(snapshot)
    if subject.changes and subject.members > 2:
        tests.append(membership)
    tests.append(impossible_changes)
    if subject.attests and subject.members > 2:
        tests.append(attestation)
    return tuple(tests)


def check_broadcast(subject: BroadcastSubject, *, seeds: int = 5) -> int:
    """Run every test that applies to a subject and return the number of trials.

    Raises
    ------
    ConformanceError
        If a rule is violated. The ``rule`` attribute names it.
    """
    tests = laws_for(subject)
    for test in tests:
        for seed in range(seeds):
            test(subject, seed)
    return len(tests) * seeds
