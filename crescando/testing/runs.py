"""The simulated worlds that ``python -m crescando.testing --world`` can run."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from crescando.engine.scan.engine import ScanEngine
from crescando.testing.harness.attempt import DrawFaults, RunSeed, attempt
from crescando.testing.harness.faults import KINDS, Fault, draw_faults
from crescando.testing.harness.verdict import Verdict
from crescando.testing.ordering.faults import INJECTIONS
from crescando.testing.ordering.run import draw_order_faults, run_order_seed
from crescando.testing.ordering.situations import SITUATIONS
from crescando.testing.simulation.atomic_writes import ATOMIC_SITUATIONS, run_atomic_seed
from crescando.testing.simulation.cluster import SimulatedCluster
from crescando.testing.simulation.constraints import CONSTRAINT_SITUATIONS, run_constraint_seed
from crescando.testing.simulation.elastic import (
    ELASTIC_KINDS,
    ElasticCluster,
    draw_elastic_faults,
    run_elastic_seed,
)
from crescando.testing.simulation.lock_protocol.run import (
    PROTOCOL_KINDS,
    PROTOCOL_SITUATIONS,
    draw_protocol_faults,
    run_lock_protocol_seed,
)
from crescando.testing.simulation.locks import LOCK_SITUATIONS, run_lock_seed
from crescando.testing.simulation.migrations import MIGRATION_SITUATIONS, run_migration_seed
from crescando.testing.simulation.outages import (
    OUTAGE_KINDS,
    OUTAGE_SITUATIONS,
    draw_outage_faults,
    run_outage_seed,
)
from crescando.testing.simulation.run import SPAN_S, run_seed
from crescando.testing.simulation.session_runs import TRANSACTION_KINDS, draw_transaction_faults
from crescando.testing.simulation.stages import STEPS
from crescando.testing.simulation.transactions import TRANSACTION_SITUATIONS, run_transaction_seed


@dataclass(frozen=True, slots=True)
class WorldSpec:
    """How to run one world, and the coverage that a long soak of it must reach.

    Attributes
    ----------
    draw : DrawFaults
        Returns the fault schedule that `run` uses by default.
    kinds, situations : tuple of str
        Counters of faults and of rare situations that must reach a minimum.
    share : str
        A counter that must be non-zero in a minimum share of the seeds; empty for none.
    """

    run: RunSeed
    draw: DrawFaults
    kinds: tuple[str, ...]
    situations: tuple[str, ...] = ()
    share: str = ""

    def attempt(self, seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
        """Run a seed, reporting an exception as a violation."""
        return attempt(self.run, self.draw, seed, faults=faults)


def run_cluster_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run a seed of a cluster with a fixed ring."""
    return run_seed(seed, engine=small_engine, faults=None if faults is None else list(faults))


def draw_cluster_faults(seed: int) -> list[Fault]:
    """Return a seed's fault schedule. Building the cluster first advances the generator as a run does."""
    return draw_faults(SimulatedCluster(seed, engine=small_engine).rng, span_s=SPAN_S)


def run_changing_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    return run_elastic_seed(seed, engine=small_engine, faults=faults)


def draw_changing_faults(seed: int) -> list[Fault]:
    """Return a seed's fault schedule. Building the cluster first advances the generator as a run does."""
    world = ElasticCluster(seed, engine=small_engine)
    return draw_elastic_faults(world.rng, span_s=SPAN_S, kinds=ELASTIC_KINDS)


def small_engine() -> ScanEngine:
    """Return an engine with small blocks that defers the scans of all but tiny tables."""
    return ScanEngine(block_rows=8, long_rows=16)


WORLDS: dict[str, WorldSpec] = {
    "ecast": WorldSpec(
        run_order_seed, draw_order_faults, tuple(INJECTIONS), SITUATIONS, "fault_during_change"
    ),
    "cluster": WorldSpec(run_cluster_seed, draw_cluster_faults, KINDS),
    "elastic": WorldSpec(
        run_changing_seed, draw_changing_faults, ELASTIC_KINDS, tuple(f"step_{step}" for step in STEPS)
    ),
    "outages": WorldSpec(
        partial(run_outage_seed, engine=small_engine), draw_outage_faults, OUTAGE_KINDS, OUTAGE_SITUATIONS
    ),
    "transactions": WorldSpec(
        run_transaction_seed, draw_transaction_faults, TRANSACTION_KINDS, TRANSACTION_SITUATIONS
    ),
    "atomic-writes": WorldSpec(
        run_atomic_seed, draw_transaction_faults, TRANSACTION_KINDS, ATOMIC_SITUATIONS
    ),
    "constraints": WorldSpec(
        run_constraint_seed, draw_transaction_faults, TRANSACTION_KINDS, CONSTRAINT_SITUATIONS
    ),
    "locks": WorldSpec(run_lock_seed, draw_transaction_faults, TRANSACTION_KINDS, LOCK_SITUATIONS),
    "lock-protocol": WorldSpec(
        run_lock_protocol_seed, draw_protocol_faults, PROTOCOL_KINDS, PROTOCOL_SITUATIONS
    ),
    "migrations": WorldSpec(
        run_migration_seed, draw_transaction_faults, TRANSACTION_KINDS, MIGRATION_SITUATIONS
    ),
}
