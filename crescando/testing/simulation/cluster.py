"""A simulated cluster with a fixed ring, its clients and its faults.

The cores, the pump and the assembly are those of production. Only the clock, the network and the timing of
engine work are simulated, so the seed alone reproduces a run.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from crescando.composition.assembly import Assembly, InitialProcesses
from crescando.compute.statement.shape import Kind
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.engine.base import Engine
from crescando.process import ProcessCore
from crescando.roles.client.core import Client
from crescando.roles.client.tracking.records import Completion, one_by_one
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol import codec as wire
from crescando.roles.protocol.requests import Isolation, ReadOutcome, Request, WriteOutcome
from crescando.roles.storage.core import Storage
from crescando.routing.batch import Message
from crescando.routing.control import (
    AddColumn,
    CreateTable,
    DropColumn,
    DropTable,
    OpenInquiry,
    RenameColumn,
    Suspect,
    encode_message,
)
from crescando.routing.ecast.limits import RouterLimits
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.messages import decode_message
from crescando.routing.rubberband.ring import Ring
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.spec import ClusterSpec
from crescando.testing.checks.isolation import ReadBounds, SeenPositions
from crescando.testing.checks.judge import ReferenceLog
from crescando.testing.checks.samples import EngineSample, sample_engine
from crescando.testing.checks.trace import RecordedBroadcast, RecordedMulticast
from crescando.testing.checks.workload import SCHEMA, ModelStep, Workload
from crescando.testing.harness.factories import Factories
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.world import Pairs, World
from crescando.testing.ordering.spec import with_small_slices
from crescando.transport.simulated import SimulatedNetwork, VirtualTime
from crescando.types import KeyRange, MessageKind, ProcessId

SAMPLE_RATE = 0.1
"""The probability of sampling an engine after a turn, if it has executed anything since its last sample."""

Outcome = ReadOutcome | WriteOutcome | Exception


@dataclass(slots=True)
class ClientScript:
    """A simulated client and the record of its operations, by token."""

    core: Client
    rng: random.Random
    next_token: int = 1
    steps: dict[int, ModelStep] = field(default_factory=dict)
    numbers: dict[int, int] = field(default_factory=dict)
    """The message number of each operation; the latest if it was resubmitted."""
    read_bounds: dict[int, ReadBounds] = field(default_factory=dict)
    """The freshness bounds of each snapshot or basic read."""
    seen: int = -1
    """The highest position that the client has seen."""
    only_reads: bool = False
    """Whether it skips its writes, which its reads would have to wait for."""


class SimulatedCluster(World):
    """A cluster, its clients and its faults, determined by one seed.

    Parameters
    ----------
    engine : callable
        Creates each storage process's engine.
    spec : ClusterSpec, optional
        Drawn from the seed by default.
    codec : bool, optional
        Whether messages are serialised; drawn by default.
    """

    def __init__(
        self,
        seed: int,
        *,
        engine: Callable[[], Engine],
        factories: Factories | None = None,
        spec: ClusterSpec | None = None,
        codec: bool | None = None,
    ) -> None:
        rng = random.Random(seed)
        turn_s = rng.choice((0.0, 0.0005, 0.004))
        cycle_s = (0.0005, rng.choice((0.002, 0.02)))
        self.spec = spec or draw_spec(rng)
        use_codec = rng.random() < 0.3 if codec is None else codec
        network = SimulatedNetwork(
            VirtualTime(),
            rng,
            delay_s=rng.choice(((0.0002, 0.001), (0.0005, 0.02))),
            codec=(wire.encode, wire.decoder_for) if use_codec else None,
        )
        super().__init__(
            seed,
            network=network,
            rng=rng,
            turn_s=turn_s,
            cycle_s=cycle_s,
            election_s=self.spec.paxos.election_s,
        )
        self.factories = factories or Factories()
        self.assembly = Assembly(
            self.spec, config=self._draw_config(), multicast=self._multicast, broadcast=self._broadcast
        )
        self.clients: dict[ProcessId, ClientScript] = {}
        self.outcomes: dict[tuple[ProcessId, int], Outcome] = {}
        self.completed_s: dict[tuple[ProcessId, int], float] = {}
        self.stable: set[tuple[ProcessId, int]] = set()
        self.seen = SeenPositions()
        self.samples: list[EngineSample] = []
        self._executed: dict[ProcessId, int] = {}  # The position of each engine's last sample.
        # A separate generator, so that sampling does not change the run.
        self._sampling_rng = random.Random(f"{seed}/looking")
        self.workload = Workload(self.schema.with_ids(0))
        self._engine = engine
        self._start()

    @property
    def schema(self) -> TableSchema:
        """The workload's table."""
        return SCHEMA

    @property
    def first_config(self) -> Rubberband:
        """The initial Config."""
        assert isinstance(self.assembly.config, Rubberband)
        return self.assembly.config

    def _genesis(self) -> Rubberband:
        names = InitialProcesses.of(self.spec)
        ids = None
        if self.rng.random() < 0.5:
            ids = sorted({self.rng.getrandbits(64) for _ in range(self.spec.storages)})
        return Rubberband.genesis(
            storages=names.storages,
            replication=self.spec.replication,
            supers=names.supers,
            ring_ids=ids,
        )

    def _draw_config(self) -> Rubberband:
        empty, names = self._genesis(), InitialProcesses.of(self.spec)
        create = encode_message(CreateTable(self.schema))
        return empty.apply(Message(names.supers[0], 0, MessageKind.CONFIG, -1, (), 0, create))

    def _multicast(self, me: ProcessId, routers: tuple[ProcessId, ...]) -> RecordedMulticast:
        return RecordedMulticast(me, self.factories.application(me, routers), self.trace)

    def _broadcast(self, me: ProcessId, membership: Any, rng: random.Random) -> Any:
        replica = self.factories.replica(me, membership, self.spec.paxos, rng)
        return RecordedBroadcast(me, replica, self.trace)

    def _start(self) -> None:
        names = self.assembly.names
        for me in names.routers:
            core = self.assembly.router(me, random.Random(f"{self.seed}/{me}"), self.factories.router)
            self.add(core)
        for me in (*names.storages, *names.supers):
            self.start(me)

    def start(self, me: ProcessId) -> None:
        """Start a storage process or supervisor, either a founder or a joiner."""
        if me.role == "super":
            self.add(self.assembly.supervisor(me))
            return
        engine = self.make_engine(me)
        engine.set_ranges(self.assembly.config.owned_arcs(me))
        self.add(self.assembly.storage(me), engine)

    def make_engine(self, me: ProcessId) -> Engine:
        """Create the engine of a storage process."""
        return self._engine()

    # Clients.

    def add_client(self, name: str) -> ClientScript:
        """Add a client process."""
        me = ProcessId("client", name, 1)
        core = self.assembly.client(me)
        script = ClientScript(core, random.Random(f"{self.seed}/{name}"))
        self.clients[me] = script
        self.add(core)
        return script

    def configure(self, script: ClientScript, message: Any) -> int | None:
        """Submit a configuration message; return its number, or None if the client did not send it."""
        number = script.core.submit_config(script.next_token, encode_message(message))
        script.next_token += 1
        self.nodes[script.core.me].pump.schedule_turn()
        return number

    def burst(self, script: ClientScript, n: int) -> None:
        """Submit up to `n` random operations, occasionally with a schema change between them."""
        for _ in range(n):
            if script.rng.random() < 0.06 and not script.only_reads:
                self.configure(script, self._scratch_message(script))
            request = self.workload.draw(script.rng)
            is_read = request.shape.kind is Kind.READ
            if is_read or not script.only_reads:
                self.submit(script, request, self._isolation(script) if is_read else "sequential")
        self.nodes[script.core.me].pump.schedule_turn()

    def _isolation(self, script: ClientScript) -> Isolation:
        """Draw a read's isolation level."""
        drawn = script.rng.random()
        return "snapshot" if drawn < 0.4 else "basic" if drawn < 0.65 else "sequential"

    def submit(self, script: ClientScript, request: Request, isolation: Isolation = "sequential") -> int:
        """Submit one operation and return its token."""
        token, script.next_token = script.next_token, script.next_token + 1
        script.steps[token] = self.workload.interpret_request(request)
        if isolation != "sequential":
            request = msgspec.structs.replace(request, isolation=isolation)
            lease_s = self.spec.super_.suspicion_s / 2 if isolation == "basic" else 0.0
            seen_by_any = self.seen.highest_at(self.time.now_s() - lease_s)
            script.read_bounds[token] = ReadBounds(isolation, script.seen, seen_by_any)
        script.core.request(token, request)
        self.nodes[script.core.me].pump.schedule_turn()
        return token

    def _scratch_message(self, script: ClientScript) -> Any:
        """Draw a schema change for a table that the workload does not use."""
        name = f"scratch_{script.core.me.node}_{script.rng.randrange(2)}"
        roll = script.rng.random()
        if roll < 0.5:
            columns = (ColumnDef("a", DataType.INT64, nullable=False),)
            return CreateTable(TableSchema(name, columns, partition_key="a"))
        if roll < 0.75:
            column = f"c{script.rng.randrange(3)}"
            if roll < 0.62:
                return AddColumn(name, ColumnDef(column, DataType.STRING))
            return RenameColumn(name, "a", column) if roll < 0.7 else DropColumn(name, column)
        return DropTable(name)

    def after_turn(self, core: ProcessCore) -> None:
        """Sample a storage process's engine, or collect a client's completions."""
        if isinstance(core, Storage):
            self._maybe_sample(core)
        if isinstance(core, Client):
            self.clients[core.me].numbers.update(core.numbers())
            for completion in one_by_one(core.take_events()):
                self.observe_completion(core, completion)
                key = (core.me, completion.token)
                if self.on_completion(key, completion):
                    continue
                if completion.is_stable:
                    self.stable.add(key)
                elif completion.error is not None:
                    self.outcomes[key] = completion.error
                elif isinstance(completion.outcome, ReadOutcome | WriteOutcome):
                    self.outcomes[key] = completion.outcome
                    self.completed_s[key] = self.time.now_s()
                    script = self.clients[core.me]
                    script.seen = max(script.seen, completion.outcome.latest)
                    self.seen.record(script.seen, self.time.now_s())

    def observe_completion(self, core: Client, completion: Completion) -> None:
        """Hook that observes every completion."""

    def on_completion(self, key: tuple[ProcessId, int], completion: Completion) -> bool:
        """Hook for completions outside the workload; return True if it handled this one."""
        return False

    def before_checks(self, log: ReferenceLog) -> None:
        """Hook that registers model steps for log entries outside the workload."""

    def _maybe_sample(self, core: Storage) -> None:
        """Occasionally sample an engine that has executed something since its last sample."""
        known = self._executed.get(core.me, -1)
        if core.executed <= known or self._sampling_rng.random() >= SAMPLE_RATE:
            return
        self._executed[core.me] = core.executed
        engine = self.nodes[core.me].engine
        ranges = self.ranges_of(core.me)
        if engine is not None and ranges:
            self.samples.append(sample_engine(core.me, core.executed, engine, ranges, self.workload))

    def ranges_of(self, process: ProcessId) -> tuple[KeyRange, ...]:
        """Return the key ranges that a storage process's engine is configured to hold."""
        return self.assembly.config.owned_arcs(process)

    # Faults.

    def inject(self, fault: Fault) -> None:
        """Inject a fault, unless the cluster could not survive it.

        A majority of the routers, a majority of the supervisors and a replica of each range survive.
        """
        rng = random.Random(fault.choice)
        match fault.kind:
            case "crash_router":
                victim = rng.choice(self.alive("router"))
                if self.may_lose_router(victim):
                    self.crash(victim, fault.kind)
            case "crash_storage":
                victims = [p for p in self.alive("storage") if self.is_expendable(p)]
                if victims:
                    self.crash(rng.choice(victims), fault.kind)
            case "crash_super":
                victims = [p for p in self.alive("super") if self.may_lose_super(p)]
                if victims:
                    self.crash(rng.choice(victims), fault.kind)
            case "crash_client":
                victims = self.alive("client")
                if len(victims) > 1:
                    self.crash(rng.choice(victims), fault.kind)
            case "pause":
                self.pause(rng.choice([p for p in self.nodes if self.nodes[p].is_alive]), fault)
            case "partition" | "one_way":
                self.partition(rng, fault, sorted(self.nodes))
            case "reset":
                self.reset_connections(rng, fault)
            case "slow":
                victim = rng.choice(sorted(self.nodes))
                self.slow(victim, fault, lambda: (rng.uniform(5.0, 80.0), rng.uniform(5.0, 80.0)))
            case "usurp":
                self.usurp(fault)
            case "part_routers":
                self.split_routers(rng, fault)
            case "isolate":
                self._isolate(rng, fault)

    def _isolate(self, rng: random.Random, fault: Fault) -> None:
        """Cut off the leader, a storage process and a client until the first two can be replaced."""
        leader = self.leader()
        storages = [p for p in self.alive("storage") if self.is_expendable(p)]
        if leader is None or not self.may_lose_router(leader) or not storages or not self.alive("client"):
            return
        reader = self.clients[rng.choice(self.alive("client"))]
        inside = {leader, rng.choice(storages), reader.core.me}
        outside = set(self.nodes) - inside
        replaced_s = self.spec.paxos.election_s + 1.5 * self.spec.super_.suspicion_s
        fault = replace(fault, length_s=max(fault.length_s, replaced_s))
        pairs = {(a, b) for a in inside for b in outside}
        self.cut(pairs | {(b, a) for a, b in pairs}, fault, resets=True)
        if rng.random() < 0.5:
            self._half_open_links(pairs, fault)
        reader.only_reads = True

        def write_again() -> None:
            reader.only_reads = False

        self.later(fault.length_s, write_again)

    def _half_open_links(self, pairs: Pairs, fault: Fault) -> None:
        """Make each connection half-open: its second process notices the loss at once, its first does not.

        The isolated process can then be replaced within milliseconds, while it still relies on the last
        replies of the others.
        """
        ends = [self.network.half_open(near, far, both=False) for near, far in sorted(pairs)]
        if any(ends):
            self.count("forsake")
        for end in ends:
            if end is not None:
                self.later(fault.length_s, end)

    def may_lose_router(self, router: ProcessId) -> bool:
        """Return whether a majority of the routers would remain."""
        left = [other for other in self.alive("router") if other != router]
        return 2 * len(left) > self.spec.routers

    def may_lose_super(self, process: ProcessId) -> bool:
        """Return whether a majority of the supervisors would remain, as needed to declare failures."""
        left = [other for other in self.alive("super") if other != process]
        return 2 * len(left) > self.spec.supers

    def is_expendable(self, process: ProcessId) -> bool:
        """Return whether its ranges keep another live replica that is unlikely to be declared failed."""
        suspects = {process, *self.suspected(), *self._accused(), *self._unreachable()}
        healthy = {other for other in self.alive("storage") if other not in suspects}
        return all(
            process not in owners or not healthy.isdisjoint(owners)
            for ring in self.rings()
            for owners in map(ring.owners, range(len(ring.key_ranges)))
        )

    def rings(self) -> tuple[Ring, ...]:
        """Return the current ring and those that pending changes lead to."""
        return (self.first_config.ring,)

    def _accused(self) -> set[ProcessId]:
        """Return every process that a supervisor has ever accused, since a vote can be delayed for long."""
        votes = (
            decode_message(submitted.batch.message(index).payload)
            for submitted in self.trace.submitted
            if submitted.process.role == "super"
            for index in range(len(submitted.batch))
        )
        return {vote.accused for vote in votes if isinstance(vote, OpenInquiry | Suspect)}

    def _unreachable(self) -> set[ProcessId]:
        """Return the processes that may be accused soon: paused, or partitioned from a supervisor."""
        with_supers = [pair for pair in self.network.faults.cut if "super" in (pair[0].role, pair[1].role)]
        cut = {process for pair in with_supers for process in pair}
        return cut | {process for process, node in self.nodes.items() if node.is_paused}

    @property
    def is_at_rest(self) -> bool:
        """Whether no live client has an operation in flight."""
        return all(
            not script.core.n_in_flight and not script.core.multicast.n_unstable
            for process, script in self.clients.items()
            if self.nodes[process].is_alive
        )

    def storages(self) -> dict[ProcessId, Storage]:
        """Return the cores of the live storage processes."""
        return {
            process: node.core
            for process, node in self.nodes.items()
            if node.is_alive and isinstance(node.core, Storage)
        }


def draw_spec(rng: random.Random) -> ClusterSpec:
    """Draw a spec with few processes, often with limits small enough to be reached."""
    # Small cycles postpone reads, which other operations then overtake.
    cycle_operations = random.Random(rng.getstate()[1][0]).choice((2, 5, 1 << 14))
    storages = rng.randint(2, 5)
    return ClusterSpec(
        routers=rng.choice((3, 3, 3, 5)),
        storages=storages,
        supers=rng.choice((1, 3)),
        replication=rng.randint(1, min(3, storages)),
        paxos=PaxosTiming(window=rng.choice((1, 4, 8)), lag=rng.choice((2, 2, 16, 1024))),
        router=with_small_slices(
            RouterLimits(
                batch_messages=rng.choice((2, 8, 8192)),
                eager_messages=rng.choice((1, 16)),
                credit_bytes=rng.choice((500, 32 << 20)),
                window_bytes=rng.choice((4_000, 256 << 20)),
                sender_bytes=rng.choice((300, 2_000, 4 << 20)),
                lag_bytes=rng.choice((2_000, 64 << 20)),
            )
        ),
        storage=StorageLimits(cycle_operations=cycle_operations),
    )
