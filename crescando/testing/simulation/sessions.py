"""A simulated durable cluster whose clients are real, reconnecting sessions.

After a power failure the cluster restarts from its disk in the same run, and the sessions rejoin it.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, cast

from crescando.client.feeds.subscription import ChangeBatch
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.cluster.session.store import Session
from crescando.common.threads import Future
from crescando.composition.assembly import Assembly
from crescando.composition.backend.config import ConfigRequests
from crescando.composition.backend.reconnecting import ReconnectingBackend
from crescando.composition.components import make_client
from crescando.composition.durable import LocalStore
from crescando.composition.runtime.pump import Pump
from crescando.engine.atomic_writes import can_speculate
from crescando.engine.base import Engine
from crescando.errors import DiskError
from crescando.process import ProcessCore
from crescando.roles.client.core import Client
from crescando.roles.client.single_run import SingleRunClient
from crescando.roles.protocol.requests import ReadOutcome, Request
from crescando.routing.store import StoreConfig
from crescando.spec import ClusterSpec
from crescando.testing.checks.judge import ConfigJudge, ReferenceLog, build_log
from crescando.testing.checks.serial import Point
from crescando.testing.checks.timeline import build_timeline
from crescando.testing.checks.trace import RecordedBroadcast, Trace
from crescando.testing.harness.disk import SimulatedDisk
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.loop import VirtualLoop
from crescando.testing.harness.node import SimulatedNode
from crescando.testing.simulation.cluster import ClientScript
from crescando.testing.simulation.elastic import ElasticCluster
from crescando.testing.simulation.stages import StepTracker, WatchedEngine
from crescando.types import ProcessId


class SimulatedBackend(ReconnectingBackend):
    """The backend of one simulated application process."""

    def __init__(self, world: SessionCluster, name: str, *, takes_locks: bool = False) -> None:
        self.world, self.name, self.takes_locks = world, name, takes_locks
        self.loop = VirtualLoop(world.time)
        self.messages: dict[int, tuple[ProcessId, int]] = {}
        """The last message that carried each operation, by token."""
        self.reported: dict[int, Point] = {}
        """The reported position of each read, which need not be in the log."""
        self.generation = 0
        """The number of restarts before the current client process joined."""
        self._leases: dict[str, int] = {}
        self._joined: dict[ProcessId, int] = {}
        self.rng = random.Random(f"{world.seed}/{name}/{len(world.clients)}")
        super().__init__(
            self._new_core, self._find_cluster, cast("Any", self.loop), world.network, lambda: None
        )
        self.can_speculate = world.can_speculate
        self.config.follow = self._follow  # type: ignore[method-assign]
        # Unique and, unlike the default, repeatable.
        self.sequences.reserves.store = self.core.me.incarnation

    def session(self, on_sent: Callable[[Pending], None], timeout_s: float, **options: Any) -> Session:
        """Open a session on this connection that passes its operations to `on_sent`."""
        session = Session(cast("Any", _RecordingBackend(self, on_sent)), self.name, timeout_s, **options)
        session._dispatcher.nonce = partial(self.rng.randbytes, 16)  # type: ignore[method-assign]
        session._dispatcher.spawn = self._spawn  # type: ignore[method-assign]
        session.locking.is_default = self.takes_locks
        return session

    def _spawn(self, steps: Steps[None], name: str) -> None:
        def resume() -> None:
            if (promise := next(steps, None)) is not None:
                promise.add_done_callback(lambda _: self.loop.call_soon(resume))

        self.loop.call_soon(resume)

    def _follow(self, table: int, lease: bytes, lease_s: float, keeps_all: bool) -> Future[None]:
        followed = ConfigRequests.follow(self.config, table, lease, lease_s, keeps_all)
        followed.add_done_callback(lambda _: self._leases.update({lease.hex(): self.generation}))
        return followed

    def point_of(self, batch: ChangeBatch) -> Point:
        """Return where a batch was read; a slow reader may receive it after a restart."""
        if batch.is_snapshot:
            return max(point for point in self.reported.values() if point[1] == batch.position)
        return self._leases[batch.token.split(":")[1]], batch.position

    def _new_core(self) -> SingleRunClient:
        world = self.world
        me = ProcessId("client", self.name, len(world.clients) + 1)
        return make_client(
            SingleRunClient, me, world.newest(), world.assembly.names.routers, world.spec.client
        )

    def _find_cluster(self) -> asyncio.Future[StoreConfig | None]:
        found = self.loop.create_future()
        found.set_result(self.world.newest() if self.world.leader() else None)
        return found

    def _pump_for(self, core: Client) -> Pump:
        world = self.world
        world.connections[core.me] = self
        # Ring changes bypass the backend, so their tokens must not collide with its own.
        world.clients[core.me] = ClientScript(core, self.rng, next_token=-(1 << 30))
        node = world.nodes[core.me] = SimulatedNode(world, core)
        return node.pump

    def after_turn(self, core: Client) -> None:
        """Record message numbers and deliver outcomes."""
        self.messages.update((token, (core.me, number)) for token, number in core.numbers().items())
        self._after_turn(core)
        if self.core.is_joined:
            self.generation = self._joined.setdefault(self.core.me, len(self.world.logs))
        node = self.world.nodes[core.me]
        node.is_alive = node.pump.is_running


class _RecordingBackend:
    def __init__(self, inner: SimulatedBackend, on_sent: Callable[[Pending], None]) -> None:
        self._inner, self._on_sent = inner, on_sent

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def submit_batch(
        self, requests: Sequence[Request], pendings: Sequence[Pending], *, may_defer: bool = False
    ) -> None:
        self._inner.submit_batch(requests, pendings, may_defer=may_defer)
        for pending in pendings:
            self._on_sent(pending)
            pending.add_done_callback(self._on_done)

    def _on_done(self, pending: Pending) -> None:
        if pending.exception() is None and isinstance(outcome := pending.result(), ReadOutcome):
            self._inner.reported[pending.number] = self._inner.generation, outcome.position


class SessionCluster(ElasticCluster):
    """An `ElasticCluster` with sessions, the fault ``power_failure`` and, if `is_durable`, a disk.

    Attributes
    ----------
    logs : list
        The checked log of each generation that has ended. A generation lasts from one restart to the next.
    failures : list of str
        Processes that stopped because of a bug.
    on_client_crash : callable
        Called with the name of an application that has crashed.
    """

    def __init__(
        self, seed: int, *, engine: Callable[[], Engine], spec: ClusterSpec, is_durable: bool
    ) -> None:
        self.connections: dict[ProcessId, SimulatedBackend] = {}
        self.logs: list[ReferenceLog] = []
        self.failures: list[str] = []
        self.on_client_crash: Callable[[str], None] = lambda _: None
        self._disk = SimulatedDisk() if is_durable else None
        self._store: LocalStore | None = None
        self._failure_countdown = 0
        self.can_speculate = can_speculate(engine())
        super().__init__(seed, engine=engine, spec=spec, n_standbys=1)

    def _start(self) -> None:
        if self._disk is None:
            first = Assembly(self.spec, config=self._genesis())
        else:
            self._store = LocalStore(self._disk, self.spec, lambda _: self._engine(), "simulated")
            self._disk.interrupt, first = self._interrupt, self._store.assembly
        self.assembly = Assembly(
            self.spec,
            config=first.config,
            multicast=self._multicast,
            broadcast=self._broadcast,
            learned=first.learned,
        )
        self.assembly.names = first.names
        super()._start()

    def _broadcast(self, me: ProcessId, membership: Any, rng: random.Random) -> Any:
        return RecordedBroadcast(me, self.assembly._make_broadcast(me, membership, rng), self.trace)

    def start(self, me: ProcessId) -> None:
        if me.role != "storage" or self._store is None:
            super().start(me)
            return
        # A pending power failure waits until the process exists, since it restarts the cluster.
        countdown, self._failure_countdown = self._failure_countdown, 0
        engine, journal = self._store.storage(me)
        self._failure_countdown = countdown
        watched = WatchedEngine(engine, me, self.stages)
        watched.set_ranges(self.assembly.config.owned_arcs(me))
        self.add(self.assembly.storage(me, journal=journal), watched)

    def after_turn(self, core: ProcessCore) -> None:
        if isinstance(core, Client):
            self.connections[core.me].after_turn(core)
        else:
            self.stages.after_turn(core)

    def after_stop(self, node: SimulatedNode) -> None:
        if not node.stopped.startswith(("expelled", "removed")):
            self.failures.append(f"{node.core.me} failed: {node.stopped}")
        super().after_stop(node)

    def configure(self, script: ClientScript, message: Any) -> int | None:
        return super().configure(script, message) if cast("SingleRunClient", script.core).is_joined else None

    def crash(self, victim: ProcessId, kind: str) -> None:
        super().crash(victim, kind)
        if connection := self.connections.get(victim):
            connection.loop.is_stopped = True
            for me, each in self.connections.items():
                if each is connection:
                    self.nodes[me].crash()
            self.on_client_crash(connection.name)

    def inject(self, fault: Fault) -> None:
        if fault.kind != "power_failure":
            super().inject(fault)
        elif self._disk is not None:
            self._failure_countdown = fault.choice % 4
            if not self._failure_countdown:
                self._fail_power()

    def heal(self) -> None:
        self._failure_countdown = 0
        self.crash_points.clear()
        super().heal()

    def _interrupt(self) -> None:
        self._failure_countdown -= 1
        if self._failure_countdown == 0:
            self._fail_power()
            raise DiskError("disk", "the power has failed")

    def _fail_power(self) -> None:
        assert self._disk is not None
        files = self._disk.after_power_failure(self.rng)
        self.end_generation()
        for me in [me for me in self.nodes if me.role != "client"]:
            self.nodes.pop(me).crash()
        self._disk, self.trace, self.stages = SimulatedDisk(), Trace(), StepTracker()
        self._disk.durable, self.stages.on_step = files, self._on_step
        if self.rng.random() < 0.3:
            self.spec = replace(self.spec, storages=self.rng.randint(max(2, self.spec.replication), 4))
        self.count("power_failure")
        self._start()

    def end_generation(self) -> None:
        """Append the current log to `logs`, and count its completed ring changes."""
        learned = {instance: batch for known in self.trace.learned.values() for instance, batch in known}
        self.logs.append(build_log(sorted(learned.items()), self.assembly.config, ConfigJudge()))
        for move in build_timeline(self.logs[-1], self.first_config).changes:
            self.count("moves" if move.ended is not None else "moves_unfinished")
