"""Repeated reads keep their session's order, and the checker notices if they do not."""

from functools import partial

import pytest

from crescando.engine.kv import KvEngine
from crescando.roles.client import session_writes
from crescando.spec import ClusterSpec
from crescando.testing.checks.judge import ConfigJudge
from crescando.testing.simulation.cluster import SimulatedCluster
from crescando.testing.simulation.run import check_cluster, run_to_rest
from tests.scale import full_only


def run(seed):
    """Pause each storage process in turn, while every client sends a short pipeline of operations."""
    world = SimulatedCluster(seed, engine=KvEngine, spec=ClusterSpec(routers=1, storages=3, replication=2))
    scripts = [world.add_client(f"c{number}") for number in range(6)]

    def send(script):
        for _ in range(3):
            world.submit(script, world.workload.draw(script.rng))

    for turn, victim in enumerate(2 * world.alive("storage"), 1):
        world.later(turn, world.nodes[victim].pause)
        world.later(turn + 0.7, world.nodes[victim].resume)
        for script in scripts:
            world.later(turn + 0.01, partial(send, script))
    run_to_rest(world)
    return check_cluster(world, [], ConfigJudge(), lambda config: config)


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=full_only) for n in range(2, 20))])
def test_reads_are_repeated_without_errors_or_violations(seed):
    verdict = run(seed)
    assert verdict.violations == []
    assert verdict.counted["resubmitted"] > 0
    assert verdict.counted["errors"] == 0


def test_checker_finds_a_client_that_takes_overlapping_ranges_for_other_keys(monkeypatch):
    monkeypatch.setattr(session_writes, "common", lambda *_: [])
    assert any(each.startswith("session order") for seed in range(1, 6) for each in run(seed).violations)
