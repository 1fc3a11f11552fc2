"""Slow links, outages and restarts cause no needless election, removal, lag report or transfer."""

import pytest

from crescando.routing.ecast.router import Router
from tests.routing.ecast.systems import CONSENSUS, M1, M2, M3, MB, R1, R2, R3, System
from tests.scale import quick_cases, scaled

TEN_MBIT = 1.25 * MB
TOTAL = scaled(15 * MB, 30 * MB)
HOSTS = {"sender": ["m2"], "leader": ["r1 m1"], "follower": ["r3 m3"], "all": ["r1 m1", "r2 m2", "r3 m3"]}


def transfer(system, hosts, n_bytes, total=TOTAL):
    before = system.ballots_and_members
    for host in hosts:
        system.network.throttle(host.split(), TEN_MBIT)
    for _ in range(total // n_bytes):
        system.write(M2, n_bytes)
    system.settle(300.0)
    system.run(3.0)
    assert system.ballots_and_members == before
    assert not system.alarms
    assert not system.sent["PreVote"]
    assert not system.sent["RelayRequest"]
    assert max(system.bytes_to[each] for each in system.nodes) < 1.05 * total
    system.check()


@quick_cases("15000000-follower-*", "30000-all-multipaxos")
@pytest.mark.parametrize("consensus", CONSENSUS)
@pytest.mark.parametrize("slow", HOSTS)
@pytest.mark.parametrize("n_bytes", [30_000, 15 * MB])
def test_a_transfer_on_a_slow_link_is_no_failure(consensus, slow, n_bytes):
    transfer(System(consensus=consensus), HOSTS[slow], n_bytes)


@pytest.mark.parametrize("slow", ["r4", "r5"])
def test_a_slow_link_within_a_site_is_no_failure(slow):
    transfer(System(consensus="sites", routers=5), [slow], 6 * MB, total=6 * MB)


def test_a_router_that_ignores_progress_fails_these_checks(monkeypatch):
    monkeypatch.delattr(Router, "on_progress")
    with pytest.raises(AssertionError):
        transfer(System(), HOSTS["follower"], 15 * MB)


def test_a_relayed_destination_on_a_slow_link_does_not_lag():
    system = System()
    system.network.faults.cut |= system.links([M3], [R1])
    system.run(3.0)
    system.network.throttle([system.lead_of(M3).node], TEN_MBIT)
    system.write(M2, 15 * MB)
    system.settle(45.0)
    assert not system.alarms
    assert system.sent["RelayRequest"] == 1


@pytest.mark.parametrize("seed", range(scaled(1, 12)))
@pytest.mark.parametrize("routers", [3, 5])
def test_an_election_waits_for_long_promises(routers, seed):
    system = System(seed, routers=routers)
    followers = system.alive("router")[1:]
    system.network.faults.cut |= {(each, R1) for each in followers}
    system.write(M2, 4 * MB)
    system.run(0.1)
    for each in followers:
        system.network.throttle([each.node], TEN_MBIT)
    system.nodes[R1].crash()
    system.settle(70.0)
    assert system.router(system.leader()).broadcast.ballot.attempt <= 3
    assert set(followers) <= set(system.group.newest().members)
    assert not system.alarms
    system.check()


def test_a_router_rejoins_over_a_slow_link_without_stalling_the_others():
    system = System()
    system.hold_for(M3, 1.0)  # This keeps the write in the snapshot.
    system.write(M1, 10 * MB)
    system.run(0.1)
    system.nodes[R3].crash()
    system.network.throttle(["r3"], TEN_MBIT)
    joiner = system.group.start_next("r3", stale=False)
    system.run(1.0)
    for _ in range(60):
        system.write()
        system.settle(0.05)
        system.run(0.5)
    assert system.router(joiner).broadcast.membership.members == (R1, R2, joiner)
    assert system.router(joiner).mseq.position == system.router(R1).mseq.position
    assert system.bytes_to[joiner] < 11 * MB
    system.check()


@pytest.mark.parametrize("seed", range(scaled(3, 30)))
def test_a_rolling_restart_costs_one_round_of_election_messages_each(seed):
    system = System(seed, routers=(3, 5)[seed % 2])
    for _ in range(3):
        leader = system.leader()
        system.write()
        system.run(system.rng.uniform(0.0, 0.01))
        system.nodes[leader].crash()
        system.settle(0.06)
        system.run(0.1)
        joiner = system.group.start_next(leader.node, stale=False)
        for _ in range(60):
            system.write()
            system.settle(0.04)
        assert joiner in system.group.newest().members
    system.check()


@pytest.mark.parametrize(("consensus", "routers"), [("multipaxos", 1), *((each, 3) for each in CONSENSUS)])
def test_an_outage_removes_no_router_and_reports_no_lag(consensus, routers):
    system = System(consensus=consensus, routers=routers)
    members = system.router(R1).broadcast.membership.members
    late = system.links([R3, M3], system.nodes)
    system.network.faults.cut |= system.links([M3], system.nodes)
    system.write()
    system.run(0.1)
    system.network.faults.cut |= system.links(system.nodes, system.nodes)
    system.run(14.0)
    # One host's connections miss the end of the outage by one retransmission of TCP.
    system.network.heal(resets=False, cut=system.network.faults.cut - late)
    system.run(12.0)
    system.heal()
    system.settle(5.0)
    assert not system.lagging
    assert {known for _, known in system.ballots_and_members} == {members}
    system.check()


def test_failures_during_an_outage_are_detected_after_it():
    system = System()
    system.network.faults.cut |= system.links(system.nodes, system.nodes)
    system.nodes[R3].crash()
    system.nodes[M3].pause()
    system.write()
    system.run(6.0)
    system.network.heal(resets=True)
    system.run(20.0)
    assert system.lagging == {M3}
    assert system.group.newest().members == (R1, R2)
