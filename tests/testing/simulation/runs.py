"""Running seeds for the tests of this folder."""

from crescando.engine.scan.engine import ScanEngine
from crescando.testing.harness.factories import Factories
from crescando.testing.harness.faults import KINDS
from crescando.testing.simulation.run import Verdict, run_seed
from tests.testing.simulation.judge import TwinJudge, world_of


def small_engine() -> ScanEngine:
    """Make an engine whose blocks are small, so that its table has several."""
    return ScanEngine(block_rows=8)


def run(seed: int, factories: Factories | None = None, kinds: tuple[str, ...] = KINDS) -> Verdict:
    """Run a seed with the real engine, judged by the independent twin."""
    return run_seed(
        seed, engine=small_engine, judge=TwinJudge(), view=world_of, factories=factories, kinds=kinds
    )
