"""Run the failure drill through the public API: load the flights, run a workload, kill processes and check.

`workload` generates the operations, `agents` submit them through `statements`, and `checker` verifies the
outcomes.
"""

import gc
import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import crescando
from crescando.errors import CrescandoError, InvariantError
from crescando.tools.demo.agents import WINDOW, Agent
from crescando.tools.demo.checker import (
    CheckSummary,
    ReplicaCheck,
    ReplicaRows,
    check_answers,
    check_order,
    check_ring,
)
from crescando.tools.demo.flights import Flights, load_flights
from crescando.tools.demo.progress import ProgressReporter
from crescando.tools.demo.record import OperationRecord
from crescando.tools.demo.replay import SqliteReplay
from crescando.tools.demo.report import IN_FLIGHT_MIN, DemoReport, Kill
from crescando.tools.demo.statements import TABLE, plain_rows, table_schema, to_columns
from crescando.tools.demo.workload import FlightWorkload
from crescando.types import FULL_RING, KeyRange, ProcessId

ROUTERS, STORAGES, SUPERS, REPLICATION = 3, 4, 1, 3

POLL_S = 0.02
"""Interval between progress updates and checks for a due kill."""

LOAD_TIMEOUT_S = 120.0

KillFunction = Callable[[ProcessId], object]
"""Kills a process without a clean shutdown."""


@dataclass(frozen=True, slots=True)
class DemoPlan:
    """The parameters of a demo run.

    Parameters
    ----------
    seed : int
        Determines the operations, but not the interleaving of the agents' threads.
    operations : int
        The total over all agents.
    agents : int
        The number of concurrent clients.
    rows : int or None
        The number of flights to load; None for all.
    replication : int
        Replicas of each row before any process is killed.
    """

    seed: int = 1
    operations: int = 8_000
    agents: int = 6
    rows: int | None = None
    replication: int = REPLICATION


@dataclass(frozen=True, slots=True)
class _Failure:
    what: str
    after: float
    """The fraction of the operations that must finish before this failure."""
    pick: Callable[[Any, random.Random], ProcessId | None]
    """Chooses the victim, or returns None if it is not known yet."""


def _lead_router(cluster: Any, _: random.Random) -> ProcessId | None:
    process: ProcessId | None = cluster.status().lead_router
    return process


def _random_owner(cluster: Any, rng: random.Random) -> ProcessId:
    """Return a random storage process that holds a replica."""
    owners: set[ProcessId] = {process for process, _ in cluster.replicas(TABLE)}
    return rng.choice(sorted(owners))


FAILURES = (_Failure("lead router", 0.35, _lead_router), _Failure("storage process", 0.65, _random_owner))


class FaultInjector:
    """Injects each of `FAILURES` once it is due and enough operations are in flight."""

    def __init__(self, cluster: Any, agents: Sequence[Agent], plan: DemoPlan, kill: KillFunction) -> None:
        self._cluster = cluster
        self._kill = kill
        self._chance = random.Random(f"{plan.seed}/failures")
        self._agents = agents
        self._due = [(failure, failure.after * plan.operations) for failure in FAILURES]
        self.kills: list[Kill] = []
        self.killed: list[ProcessId] = []

    def poll(self, n_done: int) -> None:
        """Kill the next victim if it is due after `n_done` operations."""
        if not self._due or n_done < self._due[0][1]:
            return
        failure = self._due[0][0]
        try:
            process = failure.pick(self._cluster, self._chance)
        except CrescandoError:
            # Requests can time out during a leader election; the next poll retries.
            return
        in_flight = sum(agent.session.in_flight() for agent in self._agents)
        if process is None or in_flight < IN_FLIGHT_MIN:
            return
        self._kill(process)
        self._due.pop(0)
        self.killed.append(process)
        self.kills.append(Kill(failure.what, str(process), n_done, in_flight))


def open_embedded(opener: Callable[..., Any] | None = None) -> Any:
    """Open a store with the demo's process counts, by default with `crescando.open`."""
    opener = opener or crescando.open
    return opener(routers=ROUTERS, storages=STORAGES, supers=SUPERS, replication=REPLICATION)


def run(
    plan: DemoPlan,
    progress: ProgressReporter,
    open_store: Callable[..., Any] | None = None,
    kill: KillFunction | None = None,
) -> DemoReport:
    """Run the demo and return its report.

    `open_store` takes the arguments of `crescando.open`, which is the default. `kill` defaults to
    ``store.cluster.kill``.
    """
    clock = _Phases(progress)
    with clock.phase("reading the flights"):
        flights = load_flights(plan.rows)
    summary = CheckSummary()
    with open_embedded(open_store) as store:
        with clock.phase("loading", len(flights)):
            loaded = _load(store, flights, progress)
        workload = FlightWorkload(flights, plan.seed)
        with clock.phase("working", plan.operations), _gc_disabled():
            records, elapsed_s, injector = _run_workload(
                store, workload, plan, progress, kill or store.cluster.kill
            )
        moved_max = sum_counter(store.cluster.statistics(), "resubmitted")
        check_order(records, summary, moved_max=moved_max, loaded=loaded)
        with clock.phase("checking the answers", len(records)), _gc_disabled():
            replay = SqliteReplay(flights)
            check_answers(records, replay, plain_rows, summary, progress.update)
        owned = store.cluster.replicas(TABLE)
        with clock.phase("checking the replicas", len(owned)), _gc_disabled():
            _check_replicas(store, owned, replay, injector.killed, plan.replication, summary, progress)
        per_scan = max_counter(store.cluster.statistics(), "operations_per_scan_max")
    return DemoReport(
        seed=plan.seed,
        rows=len(flights),
        records=records,
        elapsed_s=elapsed_s,
        kills=tuple(injector.kills),
        kills_wanted=len(FAILURES),
        operations_per_scan=per_scan,
        summary=summary,
        phases_s=clock.spent_s,
    )


class _Phases:
    """Announces and times the phases of the demo."""

    def __init__(self, progress: ProgressReporter) -> None:
        self._progress = progress
        self.spent_s: dict[str, float] = {}

    @contextmanager
    def phase(self, name: str, total: int | None = None) -> Iterator[None]:
        self._progress.begin(name, total)
        began_s = time.monotonic()
        yield
        self.spent_s[name] = time.monotonic() - began_s


@contextmanager
def _gc_disabled() -> Iterator[None]:
    """Suspend the cyclic garbage collector, which would repeatedly traverse the accumulated records."""
    gc.collect()
    gc.freeze()
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
        gc.unfreeze()


def _load(store: Any, flights: Flights, progress: ProgressReporter) -> tuple[int, ...]:
    """Create and fill the table, and return the log positions of the writes."""
    store.create_table(table_schema())
    result = store.table(TABLE).insert(to_columns(flights)).result(LOAD_TIMEOUT_S)
    progress.update(result.affected)
    if result.affected != len(flights):
        raise InvariantError(f"{result.affected} of {len(flights)} flights were written")
    positions: tuple[int, ...] = result.positions
    return positions


def _run_workload(
    store: Any, workload: FlightWorkload, plan: DemoPlan, progress: ProgressReporter, kill: KillFunction
) -> tuple[list[OperationRecord], float, FaultInjector]:
    """Run the agents while injecting failures. Return their records, the elapsed time and the injector."""
    share, rest = divmod(plan.operations, plan.agents)
    agents = [
        Agent(
            number,
            store.session(f"agent-{number}"),
            TABLE,
            workload.stream(number, share + (number < rest)),
            window=WINDOW,
        )
        for number in range(plan.agents)
    ]
    injector = FaultInjector(store.cluster, agents, plan, kill)
    began_s = time.monotonic()
    for agent in agents:
        agent.start()
    recent = _Rate(began_s)
    pause = threading.Event()
    while any(agent.is_alive() for agent in agents):
        n_done = sum(len(agent.records) for agent in agents)
        injector.poll(n_done)
        killed = "".join(f"; killed {kill.process}" for kill in injector.kills)
        progress.update(n_done, f"{recent.update(n_done, time.monotonic()):,.0f} operations/s{killed}")
        pause.wait(POLL_S)
    elapsed_s = time.monotonic() - began_s
    for agent in agents:
        agent.join()
        if agent.error is not None:
            raise agent.error
    records = [record for agent in agents for record in agent.records]
    progress.update(len(records), f"{len(records) / elapsed_s:,.0f} operations/s")
    return records, elapsed_s, injector


class _Rate:
    """Throughput over a sliding window of about one second."""

    def __init__(self, began_s: float) -> None:
        self._samples: list[tuple[float, int]] = [(began_s, 0)]

    def update(self, n_done: int, now_s: float) -> float:
        self._samples.append((now_s, n_done))
        while len(self._samples) > 2 and now_s - self._samples[0][0] > 1.0:
            self._samples.pop(0)
        since_s, before = self._samples[0]
        return (n_done - before) / max(now_s - since_s, 1e-6)


def _check_replicas(
    store: Any,
    owned: Sequence[tuple[ProcessId, KeyRange]],
    replay: SqliteReplay,
    killed: Sequence[ProcessId],
    replication: int,
    summary: CheckSummary,
    progress: ProgressReporter,
) -> None:
    """Compare every live replica with SQLite, and check that killed processes no longer serve reads."""
    n_dead = sum(process.role == "storage" for process in killed)
    check_ring(owned, replication - n_dead, summary)
    check = ReplicaCheck(replay, summary)
    for process, key_range in owned:
        if process in killed:
            summary.ring_faults += 1
            summary.add_message(
                "ring", f"{process} was killed but is still listed as an owner of {key_range}"
            )
            continue
        answer = store.cluster.read_replica(process, key_range, TABLE)
        check.compare(ReplicaRows(process, key_range, plain_rows(answer)))
        progress.update(summary.n_replicas)
    check.finish()
    for process in killed:
        if process.role == "storage" and _responds(store.cluster, process, FULL_RING):
            summary.ring_faults += 1
            summary.add_message("ring", f"{process} was killed but still responds")


def _responds(cluster: Any, process: ProcessId, key_range: KeyRange) -> bool:
    try:
        cluster.read_replica(process, key_range, TABLE)
    except CrescandoError:
        return False
    return True


def _counters(statistics: object, name: str) -> Iterator[int]:
    if isinstance(statistics, Mapping):
        if name in statistics:
            yield int(statistics[name])
        for value in statistics.values():
            yield from _counters(value, name)


def max_counter(statistics: object, name: str) -> int:
    """Return the maximum of all counters called `name` in nested statistics."""
    return max(_counters(statistics, name), default=0)


def sum_counter(statistics: object, name: str) -> int:
    """Return the sum of all counters called `name` in nested statistics."""
    return sum(_counters(statistics, name))
