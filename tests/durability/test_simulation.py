"""Power failures in the simulator, and planted bugs that its checker must find."""

import os

import pytest

from crescando.durability.log import LogWriter
from crescando.durability.recovery import Recovery
from crescando.engine.kv import KvEngine
from crescando.engine.scan import ScanEngine
from crescando.routing.ecast.application import Application
from tests.scale import scaled
from tests.testing.worlds.durable import run_durable_seed

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("seed", range(int(os.environ.get("CRESCANDO_DISK_SEEDS", scaled(3, 20)))))
def test_seed(seed):
    verdict = run_durable_seed(seed, engine=ScanEngine if seed % 4 == 1 else KvEngine, to_rest=seed % 25 == 2)
    assert verdict.violations == []


_append = LogWriter.append

PLANTS = {
    "missing fsync": (LogWriter, "append", lambda self, record, sync: _append(self, record, sync=False), 1),
    "other logs ignored": (Recovery, "_tail", lambda self, replica: [], 1),
    "confirmed before logged": (Application, "limit_confirms", lambda self, position: None, 11),
}


@pytest.mark.parametrize(("owner", "name", "bug", "known_seed"), PLANTS.values(), ids=PLANTS)
def test_planted_bug_is_found(monkeypatch, owner, name, bug, known_seed):
    monkeypatch.setattr(owner, name, bug)
    verdicts = (run_durable_seed(seed, engine=KvEngine) for seed in range(known_seed, known_seed + 60))
    assert any("durability" in violation for verdict in verdicts for violation in verdict.violations)
