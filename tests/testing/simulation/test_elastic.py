"""Clusters that grow, shrink and heal under seeds: no row is lost, doubled, shown stale or left behind.

`CRESCANDO_ELASTIC_SEEDS` overrides the number of seeds, which is 3, or 20 at full scale.
"""

import os
from collections import Counter
from dataclasses import replace

import pytest

from crescando.engine.kv import KvEngine
from crescando.testing.simulation.elastic import (
    CHANGES_MIN,
    VICTIMS,
    CrashPoint,
    ElasticCluster,
    run_elastic_seed,
)
from crescando.testing.simulation.stages import STEPS
from tests.scale import full_only, scaled
from tests.testing.simulation.crash_matrix import KINDS, SPEC, Matrix, crash_points, run_round
from tests.testing.simulation.elastic_runs import run_elastic
from tests.testing.simulation.runs import small_engine

pytestmark = pytest.mark.simulation

SEEDS = int(os.environ.get("CRESCANDO_ELASTIC_SEEDS", scaled(3, 20)))
SEEDS_A_TEST = scaled(3, 10)

ROUNDS = 60
"""Of the crash matrix: every step of every transformation once; `make soak-elastic` runs more."""

ROUNDS_A_TEST = 5


@full_only
@pytest.mark.parametrize("first", range(0, SEEDS, SEEDS_A_TEST))
def test_every_elastic_seed_is_correct(first: int) -> None:
    counted: Counter[str] = Counter()
    for seed in range(first, first + SEEDS_A_TEST):
        verdict = run_elastic(seed)
        faults = [(fault.kind, round(fault.when_s, 3)) for fault in verdict.faults]
        assert verdict.is_correct, f"seed {seed}, {faults}: {verdict.violations[:5]}"
        assert verdict.counted["begun_under_load"] >= CHANGES_MIN, f"seed {seed}: too few transformations"
        counted.update(verdict.counted)
    assert counted["under_faults"] >= CHANGES_MIN * SEEDS_A_TEST, counted
    assert counted["changes_ended"] >= 2 * SEEDS_A_TEST, counted
    assert all(counted[f"step_{step}"] for step in STEPS), counted
    assert counted["snapshot_reads"] >= 10 * SEEDS_A_TEST, "too few snapshot reads are answered"
    assert counted["basic_reads"] >= 5 * SEEDS_A_TEST, "too few basic reads are answered"


@pytest.mark.parametrize("seed", range(1_000, scaled(1_001, 1_005)))
def test_elastic_seeds_are_correct_with_the_other_engine(seed: int) -> None:
    verdict = run_elastic_seed(seed, engine=KvEngine)

    assert verdict.is_correct, f"seed {seed}: {verdict.violations[:5]}"


@full_only
@pytest.mark.parametrize(("supers", "n_left"), [(1, 1), (3, 2)])
def test_a_super_that_heals_is_struck_as_an_administrator_only_if_a_majority_is_left(
    supers: int, n_left: int
) -> None:
    world = ElasticCluster(0, engine=small_engine, spec=replace(SPEC, supers=supers), n_standbys=1)
    world.time.run_until(0.5)
    world.crash(world.newest().ring.processes[0], "crash_storage")
    world.crash_points.append(CrashPoint("ordered", "admin"))
    world.time.run_until(20.0)

    assert not world.crash_points, "no cure was ordered"
    assert len(world.alive("super")) == n_left
    assert world.is_at_rest
    assert not world.newest().failed


@full_only
def test_seed_214_keeps_the_only_super_though_its_cure_is_aimed_at() -> None:
    """Its cure of `s1` is catching up when the administrator of any change is to crash."""
    verdict = run_elastic(214)

    assert verdict.is_correct, verdict.violations[:5]
    assert verdict.counted["crash_receiver_at_half"] == 1
    assert "crash_admin_at_catching_up" not in verdict.counted


@full_only
def test_an_elastic_run_depends_on_nothing_but_its_seed() -> None:
    first, second = (run_elastic(3) for _ in range(2))

    assert first.trace_digest == second.trace_digest
    assert first.counted == second.counted


@pytest.mark.parametrize(
    "numbers",
    scaled([range(9, ROUNDS, 18)], [range(n, n + ROUNDS_A_TEST) for n in range(0, ROUNDS, ROUNDS_A_TEST)]),
    ids=str,
)
@full_only
def test_an_elastic_cluster_survives_a_crash_at_any_step(numbers: range) -> None:
    matrix = Matrix()
    for number in numbers:
        matrix.rounds.append(run_round(number, crash_points(ROUNDS)[number], engine=small_engine))
    assert not matrix.failing, matrix.table()
    assert sum(each.crashed for each in matrix.rounds) >= len(numbers) // 2, matrix.table()


def test_the_elastic_matrix_goes_through_everything() -> None:
    everything = crash_points(len(KINDS) * len(STEPS) * len(VICTIMS))

    assert len(set(everything)) == len(everything)
    first = everything[: len(KINDS) * len(STEPS)]
    assert {(aim.kind, aim.step) for aim in first} == {(k, s) for k in KINDS for s in STEPS}
