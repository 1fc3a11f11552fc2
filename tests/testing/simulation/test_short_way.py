"""Reads that skip the log in the simulator, and planted bugs that its checkers must find."""

import os
from collections import Counter

import pytest

from crescando.composition.durability.log import LogWriter
from crescando.composition.sole_replica import SoleReplica
from tests.compute.compiled import using
from tests.scale import quick_cases, scaled
from tests.testing.worlds.short_way import ShortWayCluster, run_short_way_seed

pytestmark = pytest.mark.simulation

SEEDS = int(os.environ.get("CRESCANDO_SHORT_WAY_SEEDS", scaled(1, 40)))
KINDS = "short_key_reads", "short_scans", "short_postponed"


@pytest.fixture(autouse=True)
def kernels():
    with using("numba"):
        yield


def test_reads_on_the_short_way_are_linearizable_and_durable():
    counts = Counter()
    for seed in range(2, 2 + SEEDS):
        verdict = run_short_way_seed(seed)
        assert verdict.violations == [], seed
        counts.update(verdict.counted)

    assert sum(counts[kind] for kind in KINDS) > counts["declined"] / 2
    for name in (*KINDS, "declined", "short_after_contraction", "ended_expand", "ended_contract", "outages"):
        assert counts[name], name


def open_during_cycles(monkeypatch):
    monkeypatch.setattr(SoleReplica, "close_for_cycle", lambda *_: None)


def open_before_the_flush(monkeypatch):
    add, append, worlds = ShortWayCluster.add, LogWriter.append, []

    def remember(world, *arguments):
        worlds[:] = [world]
        return add(world, *arguments)

    def open_and_append(writer, record, sync):
        replica, founder = worlds[0].replica, worlds[0].founder
        if founder and replica._is_sole and founder.core.is_busy and not founder.core.waiting.n:
            replica._reopen(founder.core.multicast.delivered, founder.engine.inner)
        return append(writer, record, sync=sync)

    monkeypatch.setattr(ShortWayCluster, "add", remember)
    monkeypatch.setattr(LogWriter, "append", open_and_append)


def open_after_an_expansion(monkeypatch):
    monkeypatch.setattr(SoleReplica, "_is_sole", property(lambda _: True, lambda *_: None), raising=False)


PLANTS = [
    (open_during_cycles, "snapshot", 2),
    (open_before_the_flush, "durability", 2),
    (open_after_an_expansion, "snapshot", 2),
]


@quick_cases("open_after_an_expansion-*")
@pytest.mark.parametrize(("plant", "checker", "known_seed"), PLANTS)
def test_planted_bug_is_found(monkeypatch, plant, checker, known_seed):
    plant(monkeypatch)
    verdicts = (run_short_way_seed(seed) for seed in range(known_seed, known_seed + 10))
    assert any(each.startswith(checker) for verdict in verdicts for each in verdict.violations)
