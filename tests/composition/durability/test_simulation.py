"""Power failures in the simulator, and planted bugs that its checker must find."""

import os
from collections import Counter

import pytest
from msgspec.structs import replace

from crescando.composition import durable, restart_ring
from crescando.composition.durability.log import LogWriter
from crescando.composition.durability.recovery import Recovery
from crescando.engine.kv import KvEngine
from crescando.engine.scan import ScanEngine
from crescando.routing.ecast.application import Application
from tests.scale import full_only, quick_cases, scaled
from tests.testing.worlds.durable import run_durable_seed
from tests.testing.worlds.restarts import SITUATIONS, run_restart_seed

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("seed", range(int(os.environ.get("CRESCANDO_DISK_SEEDS", scaled(2, 20)))))
def test_seed(seed):
    verdict = run_durable_seed(seed, engine=ScanEngine if seed % 4 == 1 else KvEngine, to_rest=seed % 25 == 2)
    assert verdict.violations == []


_append = LogWriter.append

PLANTS = {
    "missing fsync": (LogWriter, "append", lambda self, record, sync: _append(self, record, sync=False), 1),
    "other logs ignored": (Recovery, "_tail", lambda self, replica: [], 1),
    "confirmed before logged": (Application, "limit_confirms", lambda self, position: None, 11),
}


@quick_cases("missing fsync")
@pytest.mark.parametrize(("owner", "name", "bug", "known_seed"), PLANTS.values(), ids=PLANTS)
def test_planted_bug_is_found(monkeypatch, owner, name, bug, known_seed):
    monkeypatch.setattr(owner, name, bug)
    verdicts = (run_durable_seed(seed, engine=KvEngine) for seed in range(known_seed, known_seed + 60))
    assert any("durability" in violation for verdict in verdicts for violation in verdict.violations)


def test_resized_clusters_restart_without_any_one_host():
    counted = Counter()
    for seed in range(int(os.environ.get("CRESCANDO_DISK_SEEDS", scaled(3, 20)))):
        verdict = run_restart_seed(seed, engine=ScanEngine if seed % 8 == 5 else KvEngine)
        assert verdict.violations == [], f"seed {seed}"
        counted.update(verdict.counted)
    assert [name for name in SITUATIONS if not counted[name]] == []


def _settings_decide_if_a_member_is_absent(founding, state, count):
    if not {node for node, _ in state.ring} <= {process.node for process in founding.storages}:
        state = replace(state, ring=(), founding_replication=0)
    return restart_ring.restart_config(founding, state, count)


def _promise_is_lowered(founding, state, count):
    state = replace(state, replication=min(state.replication, len(founding.storages)))
    return restart_ring.restart_config(founding, state, count)


@full_only
@pytest.mark.parametrize(
    ("bug", "finding"),
    [(_settings_decide_if_a_member_is_absent, "copies: rows have"), (_promise_is_lowered, "copies: health")],
)
def test_planted_loss_of_replicas_is_found(monkeypatch, bug, finding):
    monkeypatch.setattr(durable, "restart_config", bug)
    verdicts = (run_restart_seed(seed, engine=KvEngine) for seed in range(2, 30))
    assert any(violation.startswith(finding) for verdict in verdicts for violation in verdict.violations)
