"""Running seeds of elastic clusters for the tests of this folder."""

from collections.abc import Sequence

from crescando.testing.harness.factories import Factories
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.elastic import ELASTIC_KINDS, run_elastic_seed
from tests.testing.simulation.judge import TwinJudge, world_of
from tests.testing.simulation.runs import small_engine


def run_elastic(
    seed: int,
    factories: Factories | None = None,
    kinds: tuple[str, ...] = ELASTIC_KINDS,
    faults: Sequence[Fault] | None = None,
) -> Verdict:
    """Run a seed with the real engine, judged by the independent twin."""
    return run_elastic_seed(
        seed,
        engine=small_engine,
        judge=TwinJudge(),
        view=world_of,
        factories=factories,
        kinds=kinds,
        faults=faults,
    )
