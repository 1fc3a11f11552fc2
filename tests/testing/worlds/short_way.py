"""A durable cluster of one router and one storage process, whose clients also read without the log.

The real `SoleReplica` is opened and closed where `composition.hosting` does that. Reads arrive at random
times, after results, and inside disk operations. Meanwhile the cluster expands and contracts again. Its other
storage processes count as remote, so their crashes do not close the replica for good.
"""

import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, cast

from crescando.client.execution.local_rows import outcome_of
from crescando.composition.readers import Readers, ReplicaScan, decline_all
from crescando.composition.runtime.pump import Pump
from crescando.composition.sole_replica import SoleReplica
from crescando.compute.statement.shape import Kind
from crescando.engine.scan import ScanEngine
from crescando.engine.scan.programs.batches import advance
from crescando.process import ProcessCore
from crescando.roles.client.core import Client
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.requests import MultiPartRead, ReadOutcome
from crescando.roles.storage.core import Storage
from crescando.roles.storage.cycles import CycleWork
from crescando.routing.moves import Contract
from crescando.testing.checks.checkers import Violations, step_of
from crescando.testing.checks.isolation import ReadBounds
from crescando.testing.checks.judge import ConfigJudge
from crescando.testing.harness.faults import draw_faults
from crescando.testing.harness.node import SimulatedNode, _Gate
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.elastic import check_elastic, draw_elastic_spec, draw_transformation
from crescando.testing.simulation.run import EVENTS_MAX, Reference, run_to_rest, schedule_load
from crescando.types import Position, ProcessId
from tests.testing.worlds.durable import DurableCluster, check_outages

SPAN_S = 6.0
READS_PER_S = 40
OUTAGES = 4
FAULTS = "pause", "reset", "slow"


class SimulatedReaders:
    """Stands in for `Readers`: it advances random batches of scans in small slices, at random times."""

    n_waiting = 0

    def __init__(self, world: ShortWayCluster, rng: random.Random) -> None:
        self._world, self._rng = world, rng
        self._waiting: list[ReplicaScan] = []

    def is_crowded(self, shape: object) -> bool:
        return self._rng.random() < 0.02

    def run(self, scan: ReplicaScan) -> None:
        self.resume([scan])

    def resume(self, scans: Sequence[ReplicaScan]) -> None:
        if not self._waiting:
            self._schedule()
        self._waiting += scans

    def _schedule(self) -> None:
        self._world.later(self._rng.expovariate(100), self._run_slice)

    def _run_slice(self) -> None:
        batch = [each for each in self._waiting if self._rng.random() < 0.7]
        if self._rng.random() < 0.02:
            decline_all(batch)
        else:
            advance([x for each in batch for x in each.executions], self._rng.choice((1, 1, 30_000)))
            for each in batch:
                if each.settle():
                    each.notify()
        self._waiting = [each for each in self._waiting if each.executions]
        if self._waiting:
            self._schedule()


class SoleNode(SimulatedNode):
    """The first storage process, which `Processes.run` hosts in the same way."""

    world: ShortWayCluster
    core: Storage

    def __init__(self, world: ShortWayCluster, core: Storage, engine: Any) -> None:
        super().__init__(world, core, engine)
        core.deferred.engine_access = world.replica.lock
        self.pump = Pump(
            core,
            _Gate(self),
            self,
            execute=self._execute,
            take_work=core.take_work,
            after_turn=self._after_turn,
            stopped=self._stopped,
        )

    def _after_turn(self) -> None:
        self.world.replica.update(self.core, self.engine.inner)
        self.world.after_turn(self.core)

    def _execute(self, work: object) -> None:
        if not isinstance(work, CycleWork):
            super()._execute(work)
            return
        self.world.replica.close_for_cycle(self.core, self.engine.inner)
        if work.is_light or self.world.replica.runs_inline(work, self.engine.inner):
            self.pump.executed(work.run(self.engine))
        else:
            self._soon(lambda: self._soon(partial(self.pump.executed, work.run(self.engine))))

    def _soon(self, callback: Callable[[], None]) -> None:
        """Call after a delay, such as that between the loop and the scan thread."""
        self._call_at(self.world.time.now_s() + self.world.rng.uniform(*self.world.cycle_s), callback)


class ShortWayCluster(DurableCluster):
    def __init__(self, seed: int) -> None:
        self.read_rng = rng = random.Random(f"{seed}/reads")
        self.replica = SoleReplica(cast(Readers, SimulatedReaders(self, rng)))
        self.founder: SoleNode | None = None
        self.is_reading, self.has_expanded = True, False
        self.short_reads: list[tuple[int, frozenset[tuple[ProcessId, int]]]] = []
        """The position of each read on the short way, and the writes that were stable when it began."""
        spec = replace(draw_elastic_spec(rng), routers=1, storages=1, replication=1, supers=1)
        super().__init__(seed, engine=ScanEngine, spec=spec, n_standbys=0)

    def add(self, core: ProcessCore, engine: Any = None) -> SimulatedNode:
        if not isinstance(core, Storage) or self.founder is not None:
            return super().add(core, engine)
        self.founder = self.nodes[core.me] = SoleNode(self, core, engine)
        self.founder.pump.start()
        return self.founder

    def after_stop(self, node: SimulatedNode) -> None:
        """Start no standby in its place, since that would keep the replica closed."""

    def _maybe_sample(self, core: Storage) -> None:
        if not core.is_busy:  # Otherwise the engine may be ahead of its process.
            super()._maybe_sample(core)

    def observe_completion(self, core: Client, completion: Completion) -> None:
        super().observe_completion(core, completion)
        if self.read_rng.random() < 0.15:
            self.time.call_soon(self.read)

    def _interrupt(self, me: ProcessId) -> None:
        if self.clients and self.read_rng.random() < 0.3:
            shown = self.shown
            self.read()
            if self.shown > shown:  # The worst moment for the power to fail.
                self.save_outage()
        super()._interrupt(me)

    def read(self) -> None:
        """Let a client without operations in flight read, through the log if the replica declines."""
        members = filter(self.newest().is_member, self.alive("client"))
        idle = [self.clients[x] for x in members if not self.clients[x].core.n_in_flight]
        if not (idle and self.is_reading):
            return
        script = self.read_rng.choice(idle)
        while (request := self.workload.draw(self.read_rng)).shape.kind is not Kind.READ:
            pass
        token, script.next_token = script.next_token, script.next_token + 1
        bounds, stable = ReadBounds("snapshot", script.seen, self.seen.highest), frozenset(self.stable)

        def answer(kind: str, position: Position, outcome: ReadOutcome) -> None:
            script.steps[token], script.read_bounds[token] = self.workload.interpret_request(request), bounds
            self.outcomes[script.core.me, token] = MultiPartRead(position, tuple(outcome.pages))
            self.short_reads.append((position, stable))
            self.shown, script.seen = max(self.shown, position), max(script.seen, position)
            self.seen.record(position, self.time.now_s())
            self.count(kind)
            if self.has_expanded:
                self.count("short_after_contraction")

        def submit() -> None:
            self.submit(script, request)

        def decline() -> None:
            self.count("declined")
            self.time.call_soon(submit)

        def finish(scan: ReplicaScan, kind: str) -> None:
            if scan._value is None:
                decline()
            else:  # A scan has the position after the last one that it reflects.
                answer(kind, Position(scan.position - 1), scan._value[0])

        if self.read_rng.random() < 0.5 and (found := self.replica.read(request.shape, request.parameters)):
            position, rows = Position(found[0]), found[1]
            answer("short_key_reads", position, outcome_of(request.shape, rows, position))
        elif (scan := self.replica.scan([(request.shape, request.parameters)], 0)) is None:
            decline()
        elif scan.done():
            finish(scan, "short_key_reads")
        else:
            kind = "short_scans" if scan.executions else "short_postponed"
            scan.add_done_callback(lambda *_: finish(scan, kind))

    def excursion(self) -> Iterator[float]:
        """Add a storage process, move rows to it and back, and crash it. Yield how long to wait."""
        rng, admin = self.read_rng, self.add_client("admin")
        yield rng.uniform(0.5, 1.5)
        other = self.start_standby()
        while other not in self.newest().storages:
            yield 0.02
        for kind in "expand", "contract":
            config = self.newest()
            if (change := draw_transformation(rng, config, kind)) is not None:
                # Usually the first process remains, so that its replica opens again.
                is_back = kind == "contract" and other in config.ring.processes and rng.random() < 0.9
                self.begin(admin, config, Contract(other) if is_back else change)
            yield 0.1
            while self.newest().changes:
                yield 0.02
            self.has_expanded |= other in self.newest().ring.processes
            yield rng.uniform(0.1, 0.6)
        if other not in self.newest().ring.processes and self.is_expendable(other):
            self.crash(other, "crash_storage")

    def follow(self, steps: Iterator[float]) -> None:
        if self.is_reading and (wait_s := next(steps, None)) is not None:
            self.later(wait_s, partial(self.follow, steps))


def check_stable_writes(world: ShortWayCluster, facts: Reference) -> Violations:
    """Check that a read includes the writes that any client knew to be stable, even without their results."""
    positions = {
        (entry.message.sender, entry.message.number): entry.position
        for entry in facts.log.entries
        if (step := step_of(world.workload, entry)) and not step.is_read
    }
    return [
        f"short way: a read at {position} misses the stable write {token} of {me}"
        for position, stable in world.short_reads
        for me, token in stable
        if positions.get((me, world.clients[me].numbers.get(token, -1)), -1) > position
    ]


def run_short_way_seed(seed: int) -> Verdict:
    world = ShortWayCluster(seed)
    rng, faults = world.read_rng, draw_faults(world.rng, span_s=SPAN_S, kinds=FAULTS, n_max=3)
    for number in range(1, 4):
        world.add_client(f"c{number}")
    schedule_load(world, 0.05, SPAN_S)
    world.add_client("reader")
    for fault in faults:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    for action, count in (world.read, int(READS_PER_S * SPAN_S)), (world.plan_outage, OUTAGES):
        for _ in range(count):
            world.time.call_at(rng.uniform(0.05, SPAN_S), action)
    world.follow(world.excursion())
    world.time.run_until(SPAN_S, events_max=EVENTS_MAX)
    world.is_reading = False
    world.heal()
    run_to_rest(world)
    verdict = check_elastic(world, faults, ConfigJudge(), lambda config: config, (check_stable_writes,))
    verdict.violations += check_outages(world, ScanEngine)
    return verdict
