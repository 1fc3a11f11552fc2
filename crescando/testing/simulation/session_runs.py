"""What the worlds of real sessions share: their clusters, their faults and the course of a run."""

import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from crescando.engine.base import Engine
from crescando.engine.kv import KvEngine
from crescando.engine.scan.engine import ScanEngine
from crescando.spec import ClusterSpec, Durability, StorageLimits
from crescando.testing.checks.checkers import Violations
from crescando.testing.harness.faults import Fault, draw_faults
from crescando.testing.harness.loop import client_clock
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.elastic import ELASTIC_KINDS, draw_elastic_spec
from crescando.testing.simulation.run import EVENTS_MAX, LIVENESS_S
from crescando.testing.simulation.sessions import SessionCluster, SimulatedBackend

SPAN_S = 2.0
APPLICATIONS = ("c1", "c2")
CRASHES = ("crash_router", "crash_storage", "crash_client", "power_failure")
TRANSACTION_KINDS = (*(kind for kind in ELASTIC_KINDS if kind != "crash_super"), "power_failure")


def is_disjoint(seed: int) -> bool:
    """Return whether a seed has no faults and gives each writer its own rows, so that nothing may abort."""
    return seed % 20 == 19


def draw_transaction_faults(seed: int) -> list[Fault]:
    """Return a seed's fault schedule."""
    if is_disjoint(seed):
        return []
    rng = random.Random(f"{seed}/faults")
    draw = partial(draw_faults, rng, span_s=SPAN_S, lengths_s=(0.05, 0.3, 1.0), n_max=3)
    return sorted(draw(kinds=CRASHES) + draw(kinds=TRANSACTION_KINDS), key=lambda fault: fault.when_s)


def _draw_spec(seed: int, rng: random.Random) -> ClusterSpec:
    spec = draw_elastic_spec(rng)
    return replace(
        spec,
        routers=3,
        supers=1,
        storages=rng.choice((3, 3, 4)),
        paxos=replace(spec.paxos, election_s=0.4),
        super_=replace(spec.super_, suspicion_s=rng.choice((0.5, 1.0)), ping_s=0.15),
        healing=replace(spec.healing, delay_s=0.2, shrink_after_s=0.5),
        storage=replace(
            spec.storage,
            copy_patience_s=1.0,
            vote_s=rng.choice((0.01, 0.3, 3.0)) if not is_disjoint(seed) else 3.0,
            feed_purge_bytes=rng.choice((1, 1, 4 << 20)),
            feed_bytes=rng.choice((8_000, 64 << 20, 64 << 20)),
        ),
        router=replace(spec.router, credit_bytes=rng.choice((500, 32 << 20))),
        durability=Durability(checkpoint_bytes=rng.choice((3_000, 1 << 30)), checkpoint_s=1e6),
    )


class SessionRun:
    """One seed of a world whose `APPLICATIONS` restart after a crash; subclasses launch and judge them."""

    needs_scan_engine = False

    def __init__(self, seed: int) -> None:
        self._rng = rng = random.Random(f"{seed}/transactions")
        is_scanning = self.needs_scan_engine or seed % 3 == 0
        engine: Callable[[], Engine] = partial(ScanEngine, block_rows=8) if is_scanning else KvEngine
        restarts = any(fault.kind == "power_failure" for fault in draw_transaction_faults(seed))
        self.world = world = SessionCluster(
            seed, engine=engine, spec=_draw_spec(seed, rng), is_durable=rng.random() < 0.2 or restarts
        )
        world.on_client_crash = lambda name: world.later(0.1, partial(self._launch, name))
        self._running: dict[str, SimulatedBackend] = {}

    def _launch(self, name: str) -> None:
        raise NotImplementedError

    def execute(self, faults: Sequence[Fault]) -> Violations:
        """Run the applications under faults, and return what went wrong."""
        raise NotImplementedError

    def verdict(self, faults: Sequence[Fault] | None) -> Verdict:
        """Run under the seed's own fault schedule, or the given one."""
        world = self.world
        faults = draw_transaction_faults(world.seed) if faults is None else list(faults)
        with client_clock(world.time):
            try:
                violations = self.execute(faults)
            finally:
                for connection in dict.fromkeys(world.connections.values()):
                    connection.loop.close()
        counted = {**world.counted, "appended": sum(len(log.entries) for log in world.logs)}
        return Verdict(world.seed, violations, faults, counted, world.trace.digest(), world.time.now_s())

    def _wait(self, condition: Callable[[], bool], what: str) -> Violations:
        clock = self.world.time
        end_s = clock.now_s() + LIVENESS_S
        while not (condition() or self.world.failures):
            if clock.now_s() > end_s or clock.n_events >= EVENTS_MAX:
                return [f"liveness: {what} after {clock.now_s():.1f} s and {clock.n_events} events"]
            clock.run_until(clock.now_s() + 0.1, events_max=EVENTS_MAX)
        return []

    def _endure(self, faults: Sequence[Fault]) -> None:
        """Inject the faults and two ring changes, and then heal the cluster."""
        world = self.world
        for fault in faults:
            world.later(fault.when_s, partial(world.inject, fault))
        for _ in range(2):
            world.later(self._rng.uniform(0.1, 0.8 * SPAN_S), world.administer)
        world.time.run_until(world.time.now_s() + SPAN_S, events_max=EVENTS_MAX)
        world.heal()
        # A vote timeout below the cycle time is a fault too: it aborts every commit that needs votes.
        for storage in world.storages().values():
            storage.certifier.vote_s = StorageLimits().vote_s

    def _is_finished(self, n_tasks: int = 2) -> bool:
        """Return whether the first tasks of each application have ended, and the ring is at rest."""
        loops = [each.loop for each in self._running.values()]
        is_done = all(task.done() and not loop.is_stopped for loop in loops for task in loop.tasks[:n_tasks])
        config = self.world.newest()
        return is_done and not config.changes and config.storages <= self.world.storages().keys()

    def _end(self) -> None:
        """Close the log, and raise the error of any task that has failed."""
        self.world.end_generation()
        for connection in dict.fromkeys(self.world.connections.values()):
            for task in connection.loop.tasks:
                if task.done():
                    task.result()
