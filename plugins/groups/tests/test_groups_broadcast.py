"""The consensus plug-in ``groups`` in simulation: conformance, planted bugs, bounded state and options."""

import os
import random
from dataclasses import replace

import pytest
from crescando_groups.broadcast import GroupBroadcast, Mark
from crescando_groups.contract import GroupMulticast, Message
from crescando_groups.log import Log

import crescando
from crescando.consensus import ConsensusContext, Membership, PaxosTiming
from crescando.errors import PluginError, SpecError
from crescando.testing.conformance import BroadcastSubject, ConformanceError, check_broadcast
from crescando.testing.conformance.broadcast import Group, faults, laws_for, leader_change
from crescando.types import ProcessId

FULL = bool(os.environ.get("CRESCANDO_TEST_FULL"))
TIMING = PaxosTiming(window=4, lag=12, heartbeat_s=0.15, election_s=0.5)
SITES = {"a": ["r1"], "b": ["r2"], "c": ["r3"]}
TWO_SITES = {"a": ["r1", "r2", "r3"], "b": ["r4"]}


class Reordering(GroupMulticast):
    """Uniform total order that is not FIFO per sender."""

    name, is_broadcast, guarantees = "reordering", True, frozenset({"uniform", "total"})

    def __init__(self, context):
        super().__init__(context)
        self.log = Log(context, "log", context.topology.members, Message, self.ready.extend)
        self.delayed = []
        context.steps.append(self.step)

    def send(self, message):
        self.delayed.append((self.context.now_s + self.context.rng.choice((0, 0, 0.02, 0.2)), message))

    def step(self):
        for entry in [each for each in self.delayed if each[0] <= self.context.now_s]:
            self.delayed.remove(entry)
            self.log.submit(entry[1])
        return min((at_s for at_s, _ in self.delayed), default=None)


class NonUniform(Reordering):
    name, guarantees = "weak", frozenset({"total"})


class Fenced(Reordering):
    name, needs_fencing = "fenced", True


class Extended(GroupBroadcast):
    protocols = (*GroupBroadcast.protocols, Reordering, NonUniform, Fenced)


class AcceptsStaleMarks(Extended):
    def _apply(self, sender, entry):
        if isinstance(entry, Mark):
            entry = Mark(self.ballot.attempt, entry.instance, entry.round)
        super()._apply(sender, entry)


class MarksUnreplicatedValues(Extended):
    def _is_stable(self, holders):
        return True


class DecidesBeforeDelivery(Extended):
    def _next_mark(self):
        self.values.decide(self._proposed)
        return super()._next_mark()


class AnswersAtOnce(Extended):
    def begin_round(self, now_s):
        self.answered_round = self.round = self.round + 1


def subject(protocol, groups=None, kind=Extended, **capabilities):
    choice = crescando.plugin(kind, protocol=protocol, groups=groups)
    return BroadcastSubject.of(choice, TIMING, changes=False, lag=TIMING.lag, **capabilities)


def fixed_sites(protocol):
    """Every router is essential, so only the tests that lose none apply."""
    return subject(protocol, SITES, crashes=0, attests=False)


SUBJECTS = {
    "reordering": subject("reordering"),
    "round-broadcast": subject("round-broadcast", TWO_SITES, members=4, attests=False),
    "rounds": subject("rounds", TWO_SITES, members=4, attests=False),
    "rounds-pipelined": subject("rounds-pipelined", TWO_SITES, members=4, attests=False),
    "tolerant": subject("tolerant", SITES),
    "tolerant-pipelined": subject("tolerant-pipelined", SITES),
    "tolerant-majority": subject("tolerant-majority", SITES),
}


@pytest.mark.parametrize("name", SUBJECTS if FULL else ["reordering"])
def test_conformance(name):
    seeds = 85 if FULL else 1
    assert check_broadcast(SUBJECTS[name], seeds=seeds) >= 9 * seeds


@pytest.mark.parametrize(
    "protocol", ["round-broadcast", "rounds", "rounds-pipelined"] if FULL else ["rounds"]
)
def test_conformance_with_one_router_in_each_group(protocol):
    each = fixed_sites(protocol)
    laws = [law for law in laws_for(each) if law.__name__ not in ("tail", "snapshot")]
    assert faults in laws
    for law in laws if FULL else [faults]:
        for seed in range(5 if FULL else 1):
            law(each, seed)


def test_lost_entries_are_forwarded_again():
    faults(SUBJECTS["reordering"], 30)


def test_a_single_router_conforms():
    assert check_broadcast(subject("round-broadcast", members=1, crashes=0), seeds=1) == 6


def test_conformance_finds_a_planted_bug():
    with pytest.raises(ConformanceError, match="agreement"):
        leader_change(subject("reordering", kind=DecidesBeforeDelivery), seed=0)


def lose_the_only_copy(kind):
    """The leader's value reaches no peer, but its stream entries do; then it crashes."""
    group = Group(subject("reordering", kind=kind), 0)
    leader = group.await_leader()
    leader.broadcast._inner._send_values = lambda peers: None
    leader.broadcast.values.on_fetch = lambda peer, fetch: None
    group.propose(leader)
    group.stage.run(1)
    group.stage.crash(leader.me)
    group.propose_to_all(2)
    group.await_learned()
    return group


def test_a_value_is_decided_only_when_it_outlives_the_leader():
    assert [len(each.values) for each in lose_the_only_copy(Extended).alive()] == [2, 2]
    with pytest.raises(ConformanceError, match="no member can propose"):
        lose_the_only_copy(MarksUnreplicatedValues)


@pytest.mark.parametrize(
    ("kind", "is_correct"), [(Extended, True), (AnswersAtOnce, False), (AcceptsStaleMarks, False)]
)
def test_a_deposed_leader_confirms_no_read_round(kind, is_correct):
    group = Group(subject("reordering", kind=kind), 0)
    stage, old = group.stage, group.await_leader()
    old.broadcast.begin_round(stage.now_s())
    stage.need_turn(old.me)
    assert stage.run_until(lambda: old.broadcast.answered_round == 1, 5)
    stage.isolate(old.me)
    assert stage.run_until(lambda: sum(each.broadcast.is_leader for each in group.alive()) == 2, 15)
    assert not old.broadcast.is_backed(stage.now_s())
    old.broadcast.begin_round(stage.now_s())
    stage.run(2)
    stage.heal(resets=False)
    answered = {old.broadcast.answered_round}
    assert stage.run_until(
        lambda: answered.add(old.broadcast.answered_round) or not old.broadcast.is_leader, 9
    )
    assert (2 not in answered) == is_correct


def test_a_value_must_leave_a_group_whose_loss_is_tolerated():
    groups = {"a": ["r1", "r2", "r3"], "b": ["r4", "r5"], "c": ["r6", "r7"]}
    leader = Group(subject("tolerant", groups, members=7), 0).await_leader().broadcast
    assert not leader._is_stable({"r1", "r2"})
    assert leader._is_stable({"r1", "r2", "r4", "r5"})


def test_retained_state_is_bounded():
    group = Group(subject("round-broadcast"), 0)
    group.propose_to_all(20)
    group.await_learned()
    group.stage.run(1)
    assert [len(each.broadcast.values.retained) for each in group.alive()] == [0, 0, 0]
    group.stage.crash(group.members[2])
    group.propose_to_all(100)
    group.await_learned()
    for each in group.alive():
        assert (len(each.broadcast.values.retained), each.broadcast.values.pending) == (TIMING.lag, {})


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        *(
            ({"protocol": name}, f"'{name}' is not a broadcast with uniform total order.*use one of .*rounds")
            for name in ("fifo", "weak", "fenced")
        ),
        ({"groups": {**SITES, "d": ["r4"]}}, "group 'd' lists the unknown router 'r4'; use r1, r2, r3"),
        ({"groups": {"a": ["r1", "r2"]}}, "router 'r3' is in no group"),
        ({"groups": {**SITES, "d": ["r1"]}}, "'r1' is listed 2 times"),
        ({"groups": ["r1"]}, "non-empty mapping"),
        ({"protocl": "rounds"}, "protocl"),
    ],
)
def test_invalid_options_are_refused(options, problem):
    with pytest.raises(PluginError, match=problem):
        Group(BroadcastSubject.of(crescando.plugin(Extended, **options)), 0)


def test_a_new_incarnation_is_refused():
    first = ProcessId("router", "r1", 1)
    context = ConsensusContext(first, Membership(0, (first,)), random.Random(0), TIMING)
    with pytest.raises(SpecError, match="'r1' cannot join or rejoin"):
        GroupBroadcast(replace(context, me=ProcessId("router", "r1", 2)))
