"""Whole clusters under seeds: nothing is lost, doubled, reordered, torn or waits for ever."""

import os
import subprocess
import sys

import pytest

from tests.scale import full_only, scaled
from tests.testing.simulation.runs import run

pytestmark = pytest.mark.simulation

SEEDS = scaled(2, 300)
SEEDS_A_TEST = scaled(2, 10)


@pytest.mark.parametrize("first", range(0, SEEDS, SEEDS_A_TEST))
def test_every_seed_is_correct(first: int) -> None:
    mixed = snapshots = 0
    for seed in range(first, first + SEEDS_A_TEST):
        verdict = run(seed)
        faults = [(fault.kind, round(fault.when_s, 3)) for fault in verdict.faults]
        assert verdict.is_correct, f"seed {seed}, {faults}: {verdict.violations[:5]}"
        mixed += verdict.counted["mixed_batches"] > 0
        snapshots += verdict.counted["snapshot_reads"]
    assert mixed >= 0.3 * SEEDS_A_TEST, "too few seeds have a configuration entry inside a batch"
    assert snapshots >= 10 * SEEDS_A_TEST, "too few snapshot reads are answered"


@full_only
def test_a_run_depends_on_nothing_but_its_seed() -> None:
    seeds = scaled((5,), (5, 16, 90))
    program = (
        "from tests.testing.simulation.runs import run\n"
        f"for seed in {seeds}: v = run(seed); print(v.trace_digest, sorted(v.counted.items()))"
    )
    printed = [
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "77")
    ]

    assert printed[0] == printed[1]
    assert len(printed[0].splitlines()) == len(seeds)


def test_nothing_crashes_whose_last_fellow_owner_is_about_to_be_declared_failed() -> None:
    """A vote on its way counts: a range left without an owner keeps its writers waiting for ever."""
    seed = 29656
    verdict = run(seed)

    assert verdict.is_correct, f"seed {seed}: {verdict.violations[:5]}"
    assert verdict.counted["isolate"], "a live owner was declared failed"
    assert verdict.counted["crash_storage"], "another one crashed"
