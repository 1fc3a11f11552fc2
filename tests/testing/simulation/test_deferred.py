"""Clusters whose engines defer every scan still agree with serial replay, under faults, moves and loads."""

import pytest

from crescando.compute.statement.shape import Kind
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.generations import Generation, Generations
from crescando.engine.scan.program_reads import ProgramBatch
from crescando.testing.simulation.elastic import run_elastic_seed
from crescando.testing.simulation.run import EVENTS_MAX, run_seed
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import spy
from tests.scale import scaled
from tests.testing.worlds.durable import run_durable_seed
from tests.testing.worlds.loading import run_loading_seed

pytestmark = pytest.mark.simulation


def deferring():
    return ScanEngine(block_rows=8, long_rows=0)


@pytest.fixture(autouse=True)
def kernel_set(request):
    """With the NumPy kernels, scans run in generations; with the compiled ones, as programs."""
    with using(getattr(request, "param", "numpy")) as name:
        yield name


@pytest.mark.parametrize("kernel_set", ["numpy", "numba"], indirect=True)
@pytest.mark.parametrize(
    "run",
    scaled([run_seed], [run_seed, run_elastic_seed, run_loading_seed, run_durable_seed]),
)
def test_every_seed_is_correct(run, kernel_set, monkeypatch):
    start, replaying = Generation.start, []

    def counted(self):
        start(self)
        replaying.append(any(each.shape.kind is not Kind.READ for each in self.entries))

    monkeypatch.setattr(Generation, "start", counted)
    # Deferring adds events, and the heartbeats of a run that waits for a lease alone come close to the limit.
    for module in ("run", "elastic"):
        monkeypatch.setattr(f"crescando.testing.simulation.{module}.EVENTS_MAX", 2 * EVENTS_MAX)
    with spy(ProgramBatch, "resume") as resumed:
        for seed in scaled([3], range(40)):
            verdict = run(seed, engine=deferring)
            assert verdict.is_correct, f"seed {seed}: {verdict.violations[:5]}"
    assert any(replaying) if kernel_set == "numpy" else resumed.called


def test_the_checker_finds_a_snapshot_that_is_taken_too_late(monkeypatch):
    prepare = Generations.prepare
    monkeypatch.setattr(Generations, "prepare", lambda self, entries, lanes: prepare(self, entries, {}))

    assert any(run_seed(seed, engine=deferring).violations for seed in range(3, 8))
