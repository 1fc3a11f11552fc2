"""Expulsion needs fresh evidence and a survivor, and an orderly stop needs no failure detector."""

from functools import partial

import pytest

from crescando.roles.supervisor.detector import FailureDetector
from crescando.roles.supervisor.voting import Voter
from crescando.routing.control import Suspect
from crescando.spec import ClusterSpec
from crescando.testing.runs import WORLDS, small_engine
from crescando.testing.simulation.outages import OutageCluster
from crescando.types import ProcessId
from tests.scale import full_only, scaled

pytestmark = pytest.mark.simulation

attempt = WORLDS["outages"].attempt
S1, S2, S3 = STORAGES = [ProcessId("storage", f"s{n}", 1) for n in (1, 2, 3)]
U1, U2, U3 = SUPERS = [ProcessId("super", f"u{n}", 1) for n in (1, 2, 3)]


@pytest.fixture(params=range(scaled(1, 5)))
def world(request):
    spec = ClusterSpec(routers=3, storages=3, supers=3, replication=3)
    world = OutageCluster(request.param + 1, engine=small_engine, spec=spec)
    world.add_client("c1")
    world.run_for(1.3)
    return world


def is_found(violation):
    return any(each.startswith(violation) for seed in range(100) for each in attempt(seed).violations)


@pytest.mark.parametrize("seed", range(scaled(6, 100)))
def test_every_seed_is_correct(seed):
    assert attempt(seed).violations == []


def test_planted_votes_without_an_inquiry_lose_writes(monkeypatch):
    def vote_at_once(self, config, now_s):
        for process, peer in self._detector.members.items():
            if self._detector.is_overdue(peer, now_s) and process not in self._voted:
                self._voted.add(process)
                self._submit(Suspect(process))

    monkeypatch.setattr(Voter, "open_inquiries", vote_at_once)
    assert is_found("loss:")


@full_only
def test_planted_timers_that_never_restart_expel_healthy_processes(monkeypatch):
    monkeypatch.setattr(FailureDetector, "_restart_timer", lambda *_: None)
    assert is_found("outage:")


@pytest.mark.parametrize(("how", "within_s"), [("crash", 1.0), ("pause", 4.0)])
@pytest.mark.parametrize("victims", [{S1}, {S1, S2}, {S1, U1}])
def test_failed_processes_are_expelled_promptly(world, victims, how, within_s):
    leader = [world.leader()] if U1 in victims else []
    for process in (*sorted(victims), *leader):
        getattr(world.nodes[process], how)()
    world.run_for(within_s)
    assert world.newest().failed == victims - {U1}
    world.run_for(4.0 - within_s)  # No supervisor connects to the first, so none is refused.
    assert world.suspected() == victims


def test_one_of_three_silent_replicas_returns_and_carries_on(world):
    for process in STORAGES:
        world.nodes[process].pause()
    world.run_for(5.0)
    assert world.newest().pending == {S1, S2, S3}
    world.nodes[S1].resume()
    world.run_for(3.0)
    assert not world.suspected()
    world.run_for(4.0)
    assert world.suspected() == {S2, S3}


def test_a_process_that_stalls_repeatedly_does_not_protect_a_dead_one(world):
    world.nodes[S1].pause()
    for _ in range(5):
        world.nodes[S2].pause()
        world.run_for(1.8)
        world.nodes[S2].resume()
        world.run_for(0.6)
    assert world.suspected() == {S1}


def test_supervisors_that_reach_only_the_leader_still_expel(world):
    followers = set(world.alive("router")) - {world.leader()}
    world.network.faults.cut |= {(router, supervisor) for router in followers for supervisor in SUPERS}
    world.nodes[S1].pause()
    world.run_for(9.0)
    assert world.suspected() == {S1}


@pytest.mark.parametrize("stopped", [[S1], [S1, S2, U1], [S3, *SUPERS]])
def test_an_orderly_stop_fails_and_repeats_no_operation(world, stopped):
    (script,) = world.clients.values()
    for step in range(20):
        for request in (world.workload._where("read_all", ()), world.workload._put("upsert", [step], [1], 1)):
            world.later(step / 40, partial(world.submit, script, request))
    world.run_for(0.1)
    for process in stopped:
        world.stop(process)
    world.run_for(0.7)
    assert [isinstance(each, Exception) for each in world.outcomes.values()] == [False] * 40
    assert not script.core.resubmitted
    assert world.counted["drained"] == len(stopped)
    assert not world.newest().retired


@pytest.mark.parametrize("interval_s", [0.0, 0.02, 0.5])
def test_a_replica_remains_a_member_if_all_stop(world, interval_s):
    for process in STORAGES:
        world.stop(process)
        world.run_for(interval_s)
    world.run_for(0.5)
    assert not world.alive("storage")
    world.run_for(2.0)
    assert world.newest().storages


def test_a_process_does_not_depart_in_favour_of_silent_replicas(world):
    world.nodes[S2].pause()
    world.nodes[S3].pause()
    world.stop(S1)
    world.run_for(6.0)
    assert not world.nodes[S1].is_alive
    assert not world.suspected()


@pytest.mark.parametrize(("how", "within_s"), [("crash", 1.1), ("pause", 2.1)])
def test_a_stop_is_quick_without_routers(world, how, within_s):
    for router in world.alive("router"):
        getattr(world.nodes[router], how)()
    world.stop(S1)
    world.stop(U1)
    world.run_for(within_s)
    assert world.counted["stopped_as_member"] == 2
