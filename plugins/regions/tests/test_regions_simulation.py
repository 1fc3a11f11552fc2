"""Both rules hold for the rows that engines store, through random moves and failures."""

import os
import random
from collections import Counter

import pytest
from crescando_regions import EveryZone, Regions

import crescando
from crescando.testing.simulation.placement import run_placement_seed

SEEDS = 300 if os.environ.get("CRESCANDO_TEST_FULL") == "1" else 2


def run_regions(seed, placement="regions"):
    rng = random.Random(seed)
    nodes, replication = rng.choice(
        [("aabb", 2), ("aaabb", 2), ("aaabbb", 2), ("aabbcc", 2), ("aaaabbb", 3), ("abbc", 1)]
    )
    names = sorted(set(nodes))

    def stays_home(row):
        return all(holder == {"region": names[row.position * len(names) >> 64]} for holder in row.holders)

    labels = [{"region": name} for name in rng.sample(nodes, len(nodes))]
    return run_placement_seed(
        seed, crescando.plugin(placement, regions=names), labels, replication, stays_home
    )


def run_every_zone(seed, placement="every-zone"):
    rng = random.Random(seed)
    nodes, replication = rng.choice([("aabb", 2), ("aabb", 3), ("aaabb", 3), ("abc", 3), ("aabbcc", 3)])
    names = sorted(set(nodes))

    def is_everywhere(row):
        return all({"zone": name} in row.holders + row.down for name in names)

    labels = [{"zone": name} for name in rng.sample(nodes, len(nodes))]
    return run_placement_seed(
        seed, crescando.plugin(placement, zones=names), labels, replication, is_everywhere
    )


@pytest.mark.parametrize("first", range(0, SEEDS, 30))
def test_the_rules_hold_after_every_move_and_failure(first):
    counted = Counter()
    for seed in range(first, min(first + 30, SEEDS)):
        verdict = (run_regions, run_every_zone)[seed % 2](seed)
        assert verdict.is_correct, f"seed {seed}: {verdict.violations[:3]}"
        counted.update(verdict.counted)
    assert all(counted[kind] for kind in ("changes_ended", "forbidden_moves", "storage_crashes")), counted


def with_planted_bug(rule):
    """Return the rule with a bug that only moves can expose: it accepts unlabelled standbys."""

    class Careless(rule):
        def allows(self, zone, owners):
            return {} in owners or super().allows(zone, owners)

    return Careless


@pytest.mark.parametrize(("run", "rule"), [(run_regions, Regions), (run_every_zone, EveryZone)])
def test_the_checker_finds_a_planted_bug(run, rule):
    careless = with_planted_bug(rule)
    assert any(
        found.startswith("placement:") for seed in range(40) for found in run(seed, careless).violations
    )
