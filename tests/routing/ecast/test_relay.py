"""A process that reaches a follower, but not the leader, is served through a relay."""

import random

import pytest

from crescando.roles.protocol import codec
from crescando.routing.ecast.messages import Fenced, PathProbe
from crescando.routing.ecast.relay import Forwarder
from crescando.routing.rubberband.healing import plan_change
from crescando.routing.rubberband.keyspace import Contract
from crescando.spec import ClusterSpec
from crescando.testing.simulation.cluster import SimulatedCluster
from crescando.testing.simulation.run import check_cluster, run_to_rest, schedule_load
from tests.routing.ecast.systems import CONSENSUS, M2, MEMBERS, R1, R2, R3, System
from tests.scale import quick_cover, scaled
from tests.testing.simulation.judge import TwinJudge, world_of
from tests.testing.simulation.runs import small_engine


@pytest.mark.parametrize("consensus", CONSENSUS)
@pytest.mark.parametrize("is_refused", [False, True])
def test_a_follower_relays_until_the_leader_is_reachable_again(consensus, is_refused):
    system = System(consensus=consensus)
    before = system.ballots_and_members
    system.network.faults.cut |= system.links([M2], [R1])
    if is_refused:
        system.network.reset(M2, R1)
    system.write()
    system.settle(2.5)
    system.run(3.0)
    assert system.lead_of(M2) in (R2, R3)
    assert system.sent["RelayRequest"] == 1

    system.heal()
    system.run(1.5)
    assert system.lead_of(M2) == R1
    assert not any(
        system.router(x).forwarder.sessions or system.router(x).relayed.paths for x in (R1, R2, R3)
    )
    system.write()
    system.settle(0.1)
    assert system.ballots_and_members == before
    system.check()


@pytest.mark.parametrize("how", ["crash", "pause"])
@pytest.mark.parametrize("victim", ["relay", "leader"])
def test_a_relayed_process_survives_the_loss_of_either_router(victim, how):
    system = System()
    system.network.faults.cut |= system.links([M2], [R1])
    system.run(3.0)
    getattr(system.nodes[R1 if victim == "leader" else system.lead_of(M2)], how)()
    system.write()
    system.settle(2.5)
    system.check()


def test_a_pause_of_the_process_changes_no_path():
    system = System()
    system.nodes[M2].pause()
    system.run(5.0)
    system.nodes[M2].resume()
    system.run(3.0)
    assert not system.sent["PathProbe"]


def run_with_changing_paths(seed):
    """Each member always lacks some router, while connections close and leaders pause."""
    system, rng = System(seed, codec=True), random.Random(seed)
    network, routers = system.network, [R1, R2, R3]
    for _ in range(6):
        network.heal(resets=rng.random() < 0.5)
        for member in MEMBERS:
            network.faults.cut |= system.links([member], [rng.choice([system.leader()] * 4 + routers)])
            for pair in sorted(system.links([member], routers)):
                network.faults.slow[pair] = rng.choice((1, 1, 30, 150))
        for _ in range(rng.randrange(10, 40)):
            system.write(rng.choice(MEMBERS))
            system.run(rng.uniform(0.0, 0.2))
            if rng.random() < 0.1:
                network.reset(*rng.choice(network.connections()))
        if rng.random() < 0.2:
            paused = system.nodes[rng.choice(routers)]
            paused.pause()
            system.later(rng.uniform(0.5, 2.0), paused.resume)
    system.settle(15.0)
    system.check()
    return system.sent["ToLeader"]


def test_order_holds_across_changes_of_path():
    assert sum(map(run_with_changing_paths, range(scaled(3, 100)))) > 100


def test_the_checkers_find_a_relay_that_ends_without_notice(monkeypatch):
    monkeypatch.setattr(Forwarder, "close", Forwarder._end)
    with pytest.raises(AssertionError):
        sum(map(run_with_changing_paths, range(20)))


def cluster_without_leader(seed, lost):
    """Return a cluster in which an open and a new client cannot reach the nodes in `lost`."""
    spec = ClusterSpec(routers=3, storages=3, supers=3, replication=3)
    world = SimulatedCluster(seed, engine=small_engine, spec=spec, codec=True)
    world.add_client("open")
    world.time.run_until(1.0)
    assert world.leader() == R1
    world.add_client("new")
    for client in world.clients:
        for process in [each for each in world.nodes if each.node in lost]:
            world.network.faults.cut |= {(client, process), (process, client)}
            if seed % 2:
                world.network.reset(client, process)
    return world


def errors_of(world):
    outcomes = [world.outcomes[client, token] for client, x in world.clients.items() for token in x.steps]
    return {type(each) for each in outcomes if isinstance(each, Exception)}


@quick_cover
@pytest.mark.parametrize("seed", range(scaled(2, 10)))
@pytest.mark.parametrize("lost", ["r1", "r1 s1 u1"])
def test_clients_are_served_at_every_read_level(lost, seed):
    world = cluster_without_leader(seed, lost.split())
    # A lost read cannot be repeated after a later write, so the clients first wait for each operation.
    for script in list(world.clients.values()) * 20:
        world.burst(script, 1)
        deadline_s = world.time.now_s() + 5.0
        while not world.is_at_rest:
            assert world.time.now_s() < deadline_s
            world.time.run_until(world.time.now_s() + 0.01)
    assert not errors_of(world)
    schedule_load(world, world.time.now_s(), world.time.now_s() + 2.0)
    run_to_rest(world)
    assert world.is_at_rest
    assert not errors_of(world)
    assert not world.suspected()
    assert check_cluster(world, [], TwinJudge(), world_of).violations == []


def test_a_relayed_client_cannot_depose_the_leader():
    world = cluster_without_leader(1, ["r1"])
    world.time.run_until(3.0)
    ballot = world.router(R1).broadcast.ballot
    for client, script in world.clients.items():
        world.nodes[client].pump._channels[script.core.multicast.lead].send(
            Fenced(ballot._replace(attempt=9))
        )
    world.time.run_until(3.2)
    assert world.leader() == R1


@pytest.mark.parametrize("denial", ["", "no right"])
def test_a_relayed_client_has_only_its_own_rights(denial):
    world = cluster_without_leader(1, ["r1"])
    world.network._codec = (
        codec.encode,
        lambda sender, receiver, _: codec.decoder_for(sender, receiver, denial * (sender.role == "client")),
    )
    client, script = next(iter(world.clients.items()))
    storage = world.alive("storage")[0]
    world.configure(script, plan_change(world.first_config, Contract(storage, force=True)))
    world.time.run_until(4.0)
    assert world.is_at_rest
    assert ("no right" in str(world.outcomes.get((client, 1)))) == bool(denial)
    assert (world.router(R1).mseq.config.target == world.first_config.ring) == bool(denial)


def test_a_probe_on_a_superseded_connection_is_not_answered_through_the_relay():
    system = System(codec=True)
    system.network.faults.cut |= system.links([M2], [R1])
    system.run(3.0)
    system.router(R1).on_message(M2, PathProbe(), system.time.now_s())
    system.write()
    system.settle(0.1)
    system.check()
