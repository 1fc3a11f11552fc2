"""Simulate bulk loads in an `ElasticCluster`, with drivers and workers that fail.

A load's rows are drawn once, by partition. Any client can be its *driver*, which begins and commits it, or a
*worker*, which stages one attempt at a partition. Attempts run concurrently, stop halfway and are retried. A
driver may crash or abandon the load, and another then begins the same job and epoch again. `load_checker`
checks the run from the log and the clients' outcomes alone.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import numpy as np

from crescando.compute.statement.encoded_rows import EncodedRows
from crescando.compute.statement.partition import ring_positions
from crescando.compute.statement.ranges import ranges_of_positions
from crescando.compute.statement.shape import Column, Kind, Shape
from crescando.engine.base import Engine
from crescando.errors import LOAD_PARTLY, RefusedError
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.requests import (
    LOAD_REPEAT,
    LoadEnd,
    Request,
    StagedChunk,
    WriteOutcome,
    load_digest,
)
from crescando.routing.control import AbortLoad, BeginLoad, CloseLoad, RenewLoad
from crescando.schema import DataType
from crescando.spec import ClusterSpec
from crescando.testing.checks.checkers import Violations
from crescando.testing.checks.judge import ConfigJudge, ReferenceLog
from crescando.testing.checks.workload import GROUPS, KEYS, Row
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.elastic import (
    ELASTIC_KINDS,
    ElasticCluster,
    check_elastic,
    draw_elastic_faults,
    draw_elastic_spec,
)
from crescando.testing.simulation.run import EVENTS_MAX, SPAN_S, Reference, run_to_rest, schedule_load
from crescando.types import FULL_RING, LoadId, ProcessId
from tests.testing.worlds.load_checker import ClientRecord, LoadToken, check_counts, read_loads

WRITES = ("keep", "keep", "replace", "fail", "fail", "upsert", "update", "delete", "overwrite")
"""The write modes of loads. Inserts are named by their conflict rule: ``keep``, ``replace`` or ``fail``."""

ATTEMPTS_MAX = 6
"""Per partition and driver."""

DRIVERS_MAX = 4

Key = tuple[ProcessId, int]


@dataclass(slots=True)
class LoadAttempt:
    """One worker's attempt to stage one partition."""

    worker: ProcessId
    number: int
    chunks: list[tuple[Row, ...]]
    stops_after: int
    """The number of chunks that it submits; fewer than all if it is killed."""
    tokens: list[int] = field(default_factory=list)
    is_dead: bool = False
    position: int = -1


@dataclass(slots=True)
class LoadPlan:
    """One intended load, and the progress of its current driver."""

    job: str
    epoch: int
    write: str
    partitions: list[tuple[Row, ...]]
    lease_ms: int
    is_abandoned: bool
    """Whether its first driver never commits."""
    driver: ProcessId | None = None
    n_drivers: int = 0
    begin: int = 0
    load: LoadId | None = None
    attempts: dict[int, list[LoadAttempt]] = field(default_factory=dict)
    winners: tuple[tuple[int, int, int, int], ...] = ()
    staged: int = -1
    end: tuple[str, int] | None = None
    is_over: bool = False
    n_asleep: int = 0


def _draw_staging_spec(seed: int) -> ClusterSpec:
    """Draw a spec whose staging limits often evict a chunk before its log entry is delivered."""
    rng = random.Random(f"{seed}/elastic")
    spec = draw_elastic_spec(rng)
    # A tiny buffer needs a short timeout, or the chunks of dead workers would fill it.
    stage_bytes, stage_s = rng.choice(((400, 0.3), (64 << 20, 0.005), (64 << 20, 60.0)))
    kept_bytes = rng.choice((1, 64 << 20))
    storage = replace(spec.storage, stage_bytes=stage_bytes, stage_s=stage_s, stage_kept_bytes=kept_bytes)
    return replace(spec, storage=storage)


class LoadingCluster(ElasticCluster):
    """An `ElasticCluster` that also runs bulk loads.

    Attributes
    ----------
    outcomes_of_loads : dict
        The outcome of each load message, by client and token.
    rows_of_chunks : dict
        The rows of each chunk, by digest.
    """

    def __init__(self, seed: int, **arguments: Any) -> None:
        self.plans: list[LoadPlan] = []
        self.outcomes_of_loads: dict[Key, WriteOutcome | Exception | None] = {}
        self.load_tokens: dict[Key, tuple[str, Any]] = {}
        self.rows_of_chunks: dict[bytes, tuple[Row, ...]] = {}
        self.load_reports: list[LoadToken] = []
        self.load_violations: Violations = []
        self.n_attempts = 0
        self._load_rng = random.Random(f"{seed}/loading")
        spec = arguments.pop("spec", None) or _draw_staging_spec(seed)
        super().__init__(seed, spec=spec, **arguments)

    # Planning.

    def plan(self) -> None:
        """Draw a load and schedule its start."""
        rng = self._load_rng
        write = rng.choice(WRITES)
        known = [each for each in self.plans if each.job == "job0"]
        job, epoch = ("job0", len(known)) if rng.random() < 0.4 else (f"job{len(self.plans) + 1}", 0)
        partitions = []
        for _ in range(rng.randint(1, 3)):
            keys = [rng.randrange(2 * KEYS) for _ in range(rng.choice((0, 1, 3, 6)))]
            if write == "fail" and rng.random() < 0.6:
                # Use new keys, so that the load can succeed.
                keys = [10_000 + rng.randrange(10_000) for _ in keys]
            partitions.append(tuple((key, rng.randint(1, 1000), rng.randrange(GROUPS)) for key in keys))
        lease_ms = rng.choice((1_500, 6_000, 60_000))
        plan = LoadPlan(job, epoch, write, partitions, lease_ms, rng.random() < 0.15)
        self.plans.append(plan)
        self.later(rng.uniform(0.0, 0.3), lambda: self._advance(plan))

    # Execution.

    def _advance(self, plan: LoadPlan) -> None:
        """Take a load's next step, and reschedule until it is over."""
        if plan.is_over:
            return
        if not self._has_driver(plan):
            if plan.n_drivers >= DRIVERS_MAX or not self._live_clients():
                plan.is_over = True
                self.count("loads_given_up")
                return
            self._take_over(plan)
        elif plan.load is None:
            self._poll_begin(plan)
        elif plan.end is not None:
            self._poll_end(plan)
        elif plan.is_abandoned and plan.n_drivers == 1:
            plan.n_asleep += 1
            if plan.n_asleep > 10:
                # Abandon the load; in half of the cases another driver takes over.
                plan.driver, plan.is_over = None, self._load_rng.random() < 0.5
                self.count("loads_forgotten")
        else:
            self._stage(plan)
        if not plan.is_over:
            self.later(self._load_rng.uniform(0.05, 0.4), lambda: self._advance(plan))

    def _live_clients(self) -> list[ProcessId]:
        return [each for each in self.alive("client") if not self.clients[each].core.is_closed]

    def _has_driver(self, plan: LoadPlan) -> bool:
        return plan.driver is not None and plan.driver in self._live_clients()

    def _take_over(self, plan: LoadPlan) -> None:
        """Choose a new driver, which begins the load again."""
        plan.driver = self._load_rng.choice(self._live_clients())
        plan.n_drivers += 1
        plan.load, plan.end, plan.attempts = None, None, {}
        script = self.clients[plan.driver]
        write, rule = (
            ("insert", plan.write) if plan.write in ("keep", "replace", "fail") else (plan.write, "fail")
        )
        columns = (0,) if write == "delete" else (0, 1, 2)
        schema = self.workload.schema
        body = BeginLoad(schema.id, 1, plan.job, plan.epoch, write, rule, columns, plan.lease_ms)
        plan.begin = script.next_token
        self.load_tokens[plan.driver, plan.begin] = "begin", plan
        number = self.configure(script, body)
        self.count("loads_begun")
        if number is not None:
            self.load_tokens[plan.driver, plan.begin] = "begin", LoadId(plan.driver, number)

    def _poll_begin(self, plan: LoadPlan) -> None:
        assert plan.driver is not None
        key = plan.driver, plan.begin
        if key not in self.outcomes_of_loads:
            return
        _, load = self.load_tokens[key]
        if self.outcomes_of_loads[key] is not None or not isinstance(load, LoadId):
            plan.driver = None
        elif self.newest().loads.is_repeat(self.workload.schema.id, plan.job, plan.epoch):
            plan.is_over = True
            self.count("loads_repeated")
        else:
            plan.load = load

    def _stage(self, plan: LoadPlan) -> None:
        """Start the attempts that are needed; commit or abort once every partition has a complete one."""
        rng = self._load_rng
        if rng.random() < 0.05:
            assert plan.driver is not None
            assert plan.load is not None
            self._configure(plan.driver, "renew", RenewLoad(plan.load))
        complete: dict[int, list[LoadAttempt]] = {}
        for partition in range(len(plan.partitions)):
            attempts = plan.attempts.setdefault(partition, [])
            for attempt in attempts:
                self._poll_attempt(attempt)
            running = [each for each in attempts if not each.is_dead]
            complete[partition] = [each for each in running if self._is_complete(each)]
            wanted = 1 if rng.random() < 0.8 else 2
            if not complete[partition] and len(running) < wanted and self._live_clients():
                if len(attempts) >= ATTEMPTS_MAX:
                    plan.driver = None
                    return
                self._attempt(plan, partition)
        if all(complete.values()):
            chosen = [(partition, rng.choice(candidates)) for partition, candidates in complete.items()]
            plan.winners = tuple(
                (partition, each.number, len(each.chunks), len(plan.partitions[partition]))
                for partition, each in chosen
            )
            plan.staged = max(each.position for _, each in chosen)
            if rng.random() < 0.08:
                assert plan.driver is not None
                assert plan.load is not None
                self._configure(plan.driver, "abort", AbortLoad(plan.load))
                plan.driver = None
            else:
                self._end(plan, "seal" if plan.write == "fail" else "commit")

    def _attempt(self, plan: LoadPlan, partition: int) -> None:
        """Make a random worker submit a partition's chunks, all at once since they are small."""
        rng = self._load_rng
        rows = plan.partitions[partition]
        chunks = [rows[start : start + 2] for start in range(0, len(rows), 2)]
        self.n_attempts += 1
        stops_after = rng.randrange(len(chunks) + 1) if rng.random() < 0.25 else len(chunks)
        attempt = LoadAttempt(rng.choice(self._live_clients()), self.n_attempts, chunks, stops_after)
        plan.attempts[partition].append(attempt)
        assert plan.load is not None
        for index, chunk in enumerate(chunks[:stops_after]):
            script = self.clients[attempt.worker]
            token, script.next_token = script.next_token, script.next_token + 1
            attempt.tokens.append(token)
            request = self._chunk(plan.load, partition, attempt.number, index, chunk, plan.write)
            self.load_tokens[attempt.worker, token] = "chunk", request
            script.core.request(token, request)
        if stops_after < len(chunks):
            attempt.is_dead = True
            self.count("attempts_killed")
        self.count("attempts")
        self.nodes[attempt.worker].pump.schedule_turn()

    def _chunk(
        self, load: LoadId, partition: int, attempt: int, index: int, rows: tuple[Row, ...], write: str
    ) -> Request:
        keys, values, groups = zip(*rows, strict=True)
        columns = (
            Column(DataType.INT64, np.array(keys, np.int64)),
            Column(DataType.INT64, np.array(values, np.int64)),
            Column(DataType.INT32, np.array(groups, np.int32)),
        )
        schema = self.workload.schema
        shape = Shape(Kind.UPDATE, schema.id, 1)
        sent = columns[:1] if write == "delete" else columns
        payload = EncodedRows.of(sent).to_bytes()
        digest = load_digest(payload)
        self.rows_of_chunks[digest] = tuple(rows) if write != "delete" else tuple((k, 0, 0) for k in keys)
        chunk = StagedChunk(load, partition, attempt, index, len(rows), digest, payload)
        return Request(shape, (), ranges_of_positions(ring_positions(schema, columns[0])), load=chunk)

    def _poll_attempt(self, attempt: LoadAttempt) -> None:
        for token in attempt.tokens:
            outcome = self.outcomes_of_loads.get((attempt.worker, token))
            if isinstance(outcome, Exception):
                attempt.is_dead = True
            elif isinstance(outcome, WriteOutcome):
                attempt.position = max(attempt.position, outcome.position)
        if attempt.worker not in self._live_clients():
            attempt.is_dead = attempt.is_dead or not self._is_complete(attempt)

    def _is_complete(self, attempt: LoadAttempt) -> bool:
        outcomes = [self.outcomes_of_loads.get((attempt.worker, token)) for token in attempt.tokens]
        return len(outcomes) == len(attempt.chunks) and all(
            isinstance(each, WriteOutcome) for each in outcomes
        )

    def _end(self, plan: LoadPlan, kind: Any) -> None:
        assert plan.driver is not None
        assert plan.load is not None
        if kind != "publish":
            self._configure(plan.driver, "close", CloseLoad(plan.load))
        script = self.clients[plan.driver]
        token, script.next_token = script.next_token, script.next_token + 1
        schema = self.workload.schema
        winners = () if kind == "publish" else plan.winners
        end = LoadEnd(kind, plan.load, schema.id, plan.job, plan.epoch, winners, plan.staged)
        plan.end = kind, token
        self.load_tokens[plan.driver, token] = "end", end
        request = Request(Shape(Kind.UPDATE, schema.id, 1), (), (FULL_RING,), load=end)
        script.core.request(token, request)
        self.nodes[plan.driver].pump.schedule_turn()

    def _poll_end(self, plan: LoadPlan) -> None:
        assert plan.driver is not None
        assert plan.end is not None
        assert plan.load is not None
        kind, token = plan.end
        key = plan.driver, token
        if key not in self.outcomes_of_loads:
            return
        outcome = self.outcomes_of_loads[key]
        if isinstance(outcome, WriteOutcome) and kind == "seal":
            plan.end = None
            if any(count.rejected for count in outcome.counts):
                self._configure(plan.driver, "abort", AbortLoad(plan.load))
                plan.is_over = True
                self.count("loads_in_conflict")
            elif self._load_rng.random() < 0.2:
                # The driver fails after sealing. A supervisor or the job's next driver ends the load.
                plan.driver = None
                self.count("loads_left_sealed")
            else:
                self._end(plan, "publish")
        elif isinstance(outcome, WriteOutcome):
            plan.is_over = True
            self.count("loads_shown")
        elif isinstance(outcome, RefusedError) and outcome.reason.startswith(LOAD_PARTLY):
            self.count("loads_asked_again")
            self._end(plan, kind)
        elif isinstance(outcome, RefusedError) and outcome.reason == LOAD_REPEAT:
            plan.is_over = True
            self.count("loads_repeated")
        else:
            plan.driver = None
            self.count("loads_begun_again")

    def _configure(self, client: ProcessId, what: str, body: Any) -> None:
        script = self.clients[client]
        self.load_tokens[client, script.next_token] = what, body
        self.configure(script, body)

    # Outcomes.

    def on_completion(self, key: Key, completion: Completion) -> bool:
        if key not in self.load_tokens:
            return False
        what, _ = self.load_tokens[key]
        if not completion.is_stable or what not in ("chunk", "end"):
            # A configuration message has no outcome other than becoming stable.
            is_outcome = isinstance(completion.outcome, WriteOutcome)
            self.outcomes_of_loads[key] = completion.outcome if is_outcome else completion.error
        return True

    def before_checks(self, log: ReferenceLog) -> None:
        outcomes = {
            (key, what): outcome
            for key, (what, _) in self.load_tokens.items()
            if (outcome := self.outcomes_of_loads.get(key)) is not None
        }
        written = ClientRecord(self.rows_of_chunks, outcomes)
        self.workload.load_steps, self.load_violations, counted = read_loads(
            log, self.workload.schema.id, written
        )
        self.counted.update(counted)

    @property
    def is_at_rest(self) -> bool:
        return super().is_at_rest and all(plan.is_over for plan in self.plans)


LOADS = 5
"""The number of loads that begin during the faults."""


SHORT_LEASE_MS = 6_000
"""A lease up to this length expires long before a run ends."""


def run_loading_seed(
    seed: int,
    *,
    engine: Callable[[], Engine],
    faults: Sequence[Fault] | None = None,
    kinds: tuple[str, ...] = ELASTIC_KINDS,
    n_loads: int = LOADS,
) -> Verdict:
    """Run one seed; see `simulation.run_seed` for the parameters."""
    world = LoadingCluster(seed, engine=engine)
    drawn = draw_elastic_faults(world.rng, span_s=SPAN_S, kinds=kinds)
    drawn = drawn if faults is None else list(faults)
    for number in range(1, 5):
        world.add_client(f"c{number}")
    for fault in drawn:
        world.time.call_at(fault.when_s, partial(world.inject, fault))
    schedule_load(world, 0.05, SPAN_S)
    rng = random.Random(f"{seed}/begins")
    for _ in range(n_loads):
        world.time.call_at(rng.uniform(0.2, SPAN_S), world.plan)
    for _ in range(3):
        world.time.call_at(rng.uniform(0.2, SPAN_S), world.administer)
    world.time.run_until(SPAN_S, events_max=EVENTS_MAX)
    world.crash_points.clear()
    world.heal()
    # One last load without faults.
    world.later(1.0, world.plan)
    run_to_rest(world)
    # The last load can begin late and be abandoned, with all of its lease still to run.
    world.time.run_until(world.time.now_s() + SHORT_LEASE_MS / 1000, events_max=EVENTS_MAX)
    return check_elastic(world, drawn, ConfigJudge(), lambda config: config, further=(check_loads,))


def check_loads(world: LoadingCluster, reference: Reference) -> Violations:
    """Check that loads have ended, their reported counts are correct, and no staged rows remain."""
    violations = list(world.load_violations)
    outcomes = {
        (key, what): outcome
        for key, (what, _) in world.load_tokens.items()
        if isinstance(outcome := world.outcomes_of_loads.get(key), (WriteOutcome, Exception))
    }
    violations += check_counts(reference.log, world.workload, outcomes)
    for key, (what, _) in world.load_tokens.items():
        if key[0] in reference.correct and key not in world.outcomes_of_loads:
            violations.append(f"loads: {key[0]} never receives the outcome of its {what} {key[1]}")
    config = reference.timeline.last
    violations += [
        f"loads: {each.id} is still open long after its lease of {each.lease_ms} ms expired"
        for each in config.loads.open
        if each.lease_ms <= SHORT_LEASE_MS
    ]
    for process, core in world.storages().items():
        world.counted["chunks_late"] = world.counted.get("chunks_late", 0) + core.staging.n_late
        if process not in reference.correct:
            continue
        if core.staging.n_missing and not config.loads.open:
            violations.append(f"loads: {process} never receives its missing chunks")
        statistics = world.nodes[process].engine.statistics()
        if config.owned_arcs(process) and not config.loads.open and statistics["staged_rows"]:
            violations.append(
                f"loads: {process} has {statistics['staged_rows']} rows of loads that have ended"
            )
    for key_range in config.ring.key_ranges:
        digests = {
            world.nodes[process].engine.digest_loads(key_range)
            for process, core in world.storages().items()
            # A replica may lack a chunk of an open load, which then cannot be committed.
            if process in reference.correct
            and key_range in config.owned_arcs(process)
            and not core.staging.n_missing
        }
        if len(digests) > 1:
            violations.append(f"loads: owners of {key_range} have staged different rows")
    return violations
