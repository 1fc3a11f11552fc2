"""Reference tables and changes of the replication, under simulated faults."""

from collections import Counter

import pytest

from crescando.routing.rubberband.cover import SharingCover
from crescando.testing.runs import WORLDS
from crescando.testing.simulation.elastic import VICTIMS, CrashPoint, run_elastic_seed
from crescando.testing.simulation.references import REPLICA_CHANGES, ReferenceCluster
from crescando.testing.simulation.stages import STEPS
from tests.scale import full_only, quick_cases, scaled
from tests.testing.simulation.crash_matrix import Matrix, run_round
from tests.testing.simulation.runs import small_engine

pytestmark = pytest.mark.simulation


def run(seed):
    return run_elastic_seed(seed, engine=small_engine, cluster=ReferenceCluster)


def test_one_seed_is_correct():
    verdict = run(0)
    assert verdict.is_correct, verdict.violations[:3]


@full_only
@pytest.mark.parametrize("first", range(0, scaled(3, 60), 3))
def test_elastic_seeds(first):
    counted = Counter()
    for seed in range(first, first + 3):
        verdict = run(seed)
        assert verdict.is_correct, (seed, verdict.violations[:3])
        counted.update(verdict.counted)

    assert counted["changes_ended"] >= 3


@full_only
def test_a_replica_that_misses_writes_is_found(monkeypatch):
    write = SharingCover._write
    monkeypatch.setattr(SharingCover, "_write", lambda self, mask: without_last(write(self, mask)))

    def without_last(route):
        return dict(list(route.items())[:-1]) or route if hasattr(route, "items") else route

    assert any(not run(seed).is_correct for seed in (0, 1, 3))


@quick_cases("*-sharereferences")
@pytest.mark.parametrize("kind", REPLICA_CHANGES)
@pytest.mark.parametrize("step", scaled(STEPS[3:4], STEPS))
def test_a_crash_at_each_stage(kind, step):
    victims = scaled(VICTIMS[:1], VICTIMS[:3])
    points = [CrashPoint(step, victim, kind) for victim in victims]
    matrix = Matrix([run_round(3 * n, point, engine=small_engine) for n, point in enumerate(points)])

    assert not matrix.failing, matrix.table()
    # Neither change deletes rows.
    assert step == "deleted" or any(each.crashed for each in matrix.rounds), matrix.table()


@quick_cases(every=2)
@pytest.mark.parametrize("world", ["transactions", "constraints"])
@pytest.mark.parametrize("seed", range(500, scaled(501, 520)))
def test_transactions_across_placements(world, seed):
    assert WORLDS[world].attempt(seed).violations == []
