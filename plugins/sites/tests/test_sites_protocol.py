"""The hierarchical broadcast in virtual time."""

import os
import random

import pytest
from crescando_sites import EverySite, Sites
from crescando_sites.primary import Primary
from crescando_sites.simulation import TIMING, World, run_seed

import crescando
from crescando.consensus import ConsensusContext, Membership
from crescando.testing.conformance import BroadcastSubject, check_broadcast
from crescando.types import ProcessId

IS_FULL = bool(os.environ.get("CRESCANDO_TEST_FULL"))


def started(n_sites, size):
    world = World(n_sites, size)
    world.load(2.0)
    assert world.decided
    return world


def progress(world, seconds):
    before = len(world.decided)
    world.load(seconds)
    return len(world.decided) - before


def problems(world):
    return [" ".join(member.problem) for member in world.members.values() if member.problem]


def test_members_agree_under_faults_and_disasters():
    worlds = (run_seed(seed) for seed in range(500 if IS_FULL else 40))
    assert sum(bool(world.stopped) for world in worlds) > 10


@pytest.mark.parametrize(
    ("name", "planted", "rule", "first"),
    [
        ("stored", lambda self: self._log.end, "agreement", 1),
        ("answered_round", lambda self: self.round, "reads", 24),
    ],
)
def test_the_checker_finds_a_primary_that_does_not_wait_for_backups(monkeypatch, name, planted, rule, first):
    monkeypatch.setattr(Primary, name, property(planted))
    violations = set()
    for seed in range(first, first + 100):
        try:
            run_seed(seed)
        except AssertionError as error:
            violations.add(str(error).partition(":")[0])
        if rule in violations:
            break
    assert rule in violations


def test_conformance():
    sites = {"a": ["r1", "r2", "r3"], "b": ["r4", "r5", "r6"]}
    choice = crescando.plugin(Sites, sites=sites, window=8, disaster_s=60.0)
    subject = BroadcastSubject.of(choice, members=6, crashes=1, changes=False)
    assert check_broadcast(subject, seeds=5 if IS_FULL else 1) >= 9


def test_writes_wait_during_a_cut_between_two_sites():
    world = started(2, 3)
    world.partition(world.sites["b"])
    assert progress(world, 12.0) == 0
    assert ["WRITES WAIT" in each for each in problems(world)] == [True, True]
    world.partition([])
    assert progress(world, 3.0) > 30
    assert not problems(world)
    assert not world.stopped


@pytest.mark.parametrize("lost", "ab")
def test_a_live_site_stops_when_declared_lost_and_can_return_and_take_over(lost):
    world = started(2, 3)
    assert world.declare(lost)
    assert progress(world, 3.0)
    assert sorted(me.node for me in world.stopped) == world.sites[lost]
    assert {node for x in world.members.values() for node in x.lost_nodes} == set(world.sites[lost])
    world.restart(world.homes)
    world.load(5.0)
    assert not problems(world)
    other = "ab".replace(lost, "")
    world.crash(world.sites[other])
    assert world.declare(other)
    assert progress(world, 3.0)


@pytest.mark.parametrize("lost", "ac")
def test_a_majority_of_three_sites_declares_a_disaster(lost):
    world = started(3, 1)
    world.partition(world.sites[lost])
    world.load(4.0)
    assert progress(world, 1.0)
    world.partition([])
    world.load(2.0)
    assert [me.node for me in world.stopped] == world.sites[lost]


def test_two_simultaneous_coordinators_are_safe():
    world = started(2, 3)
    world.partition(["r1"])
    # The old coordinator is paused, so it still believes that it leads when it resumes.
    old = ProcessId("router", "r1", 1)
    paused = world.members.pop(old)
    world.load(4.0)
    world.members[old] = paused
    assert world.propose() == 2
    world.partition([])
    assert progress(world, 3.0)
    assert sum(member.is_leader for member in world.members.values()) == 1


def test_state_stays_bounded():
    world = started(2, 3)
    for _ in range(200):
        world.propose()
        world.run(0.01)
    world.run(2.0)
    assert len(world.decided) > 200
    for member in world.members.values():
        assert len(member._log.values) + len(member._inbox) + len(member._local.learner.decided) <= 16


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["drop"], "invalid command"),
        (["declare-lost", "z"], "there is no site 'z'"),
        (["declare-lost", "b"], "site 'b' is responding"),
        (["declare-lost", "a", "b"], "no active site would remain"),
    ],
)
def test_invalid_commands_are_refused(words, error):
    assert all(error in member.command(words) for member in started(2, 1).members.values())


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"sites": {"a": ["r1", "r2"]}}, "at least two sites"),
        ({"sites": {"a": ["r1"], "b": ["r1", "r2"]}}, "list it once"),
        ({"sites": {"a": ["r1"], "b": ["r3"]}}, "r2 is in no site"),
        ({"sites": {"a": ["r1", "r2"], "b": ["s1"]}}, "no founding router"),
        ({"sites": {"a": "r1", "b": ["r2"]}}, "list of node names"),
        ({"primary": "z"}, "primary must be one of"),
        ({"window": 0}, "positive integer"),
        ({"disaster_s": 0.1}, "at least twice"),
    ],
)
def test_invalid_options_are_refused(options, error):
    routers = (ProcessId("router", "r1", 1), ProcessId("router", "r2", 1))
    context = ConsensusContext(routers[0], Membership(0, routers), random.Random(0), TIMING)
    with pytest.raises(ValueError, match=error):
        Sites(context, **{"sites": {"a": ["r1"], "b": ["r2"]}, **options})


@pytest.mark.parametrize("node", ["s1", "s9"])
def test_labels_must_agree_with_the_sites(node):
    routers = (ProcessId("router", "r1", 1), ProcessId("router", "r2", 1))
    context = ConsensusContext(
        routers[0], Membership(0, routers), random.Random(0), TIMING, labels={node: {"site": "b"}}
    )
    with pytest.raises(ValueError, match=f"{node} has the label site = 'b' but is listed in"):
        Sites(context, {"a": ["r1", "s1"], "b": ["r2"]})


def test_the_placement_needs_a_replica_in_every_site():
    placement, a, b = EverySite(["a", "b"]), {"site": "a"}, {"site": "b"}
    assert placement.allows("all", [a, b, a])
    assert not placement.allows("all", [a, a])
    assert not placement.allows("all", [a, b, {}])
