"""Record the log of a simulated cluster whose sessions use every kind of write, and whose members change."""

import random
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import numpy as np

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.workers import WorkerPool
from crescando.engine.scan.engine import ScanEngine
from crescando.registry import plugin
from crescando.roles.protocol.loads import ChunkData
from crescando.roles.storage.core import Storage
from crescando.routing import control
from crescando.routing.ecast.messages import InstanceBatch
from crescando.routing.headroom import ReportHeadroom
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import Rebalance
from crescando.routing.rubberband.planner import make_plan
from crescando.routing.store import decode_config
from crescando.spec import ClusterSpec, HealingPolicy, SuperTiming
from crescando.testing.conformance.messages import draw_message
from crescando.testing.harness.loop import client_clock
from crescando.testing.simulation.elastic import TRANSFORMATIONS, ElasticCluster
from crescando.testing.simulation.sessions import SessionCluster, SimulatedBackend
from crescando.types import LoadId, MessageKind, ProcessId
from tests.releases import workload
from tests.releases.recorded import Log, LogWriter

SPEC = ClusterSpec(
    routers=1,
    storages=3,
    supers=3,
    replication=2,
    super_=SuperTiming(suspicion_s=1.0, ping_s=0.3),
    healing=HealingPolicy(delay_s=0.2),
)
STATIC = plugin("static", default=["s1", "s2", "s3"], tables={"scratch": ["s2"]})
LIMIT_S = 60.0
"""The virtual time within which each phase must end."""


class _BareEngines:
    """Omits the wrapper of the simulator's engines, which cannot take part in a comparison."""

    def make_engine(self, me):
        return ScanEngine()


class _World(_BareEngines, SessionCluster):
    """A cluster of sessions under any routing plug-in."""

    def _genesis(self):
        return None  # The assembly then asks the plug-in.

    def _draw_config(self):
        return None

    def _start(self):
        if self.spec.routing == STATIC:
            self._n_standbys = 0  # Large writes need every storage process to hold the table.
        super()._start()

    def newest(self):
        return self.router(self.alive("router")[0]).mseq.config

    def after_turn(self, core):
        if core.me.role == "client":
            super().after_turn(core)


def record_sessions(seed, *, is_ring):
    """Record sessions, moves and a failure, under Rubberband or else the plug-in ``static``."""
    spec = SPEC if is_ring else replace(SPEC, routing=STATIC)
    world = _World(seed, engine=ScanEngine, spec=spec, is_durable=False)
    log, rng = Log(world.assembly.config.encode()), random.Random(seed)
    with client_clock(world.time), _keeping_chunks(log), workload.small_limits(), ExitStack() as stack:
        backend = SimulatedBackend(world, "c1")
        stack.enter_context(_repeatable_sessions(backend))
        session = backend.session(lambda _: None, LIMIT_S, dialect="postgres")
        for phase in workload.PHASES:
            call = backend.loop.run_blocking(partial(phase, session, rng))
            admin = world.clients[backend.core.me]
            if is_ring and phase is not workload.PHASES[0]:
                _move(world, admin, rng)
            _run_until(world, call.done)
            call.result()
        _fail_and_compare(world, admin)
        backend.loop.close()
    assert not world.failures, world.failures
    _append_learned(log, world)
    writer = LogWriter(log)
    _append_rare_messages(writer)
    _append_random_messages(writer, rng)
    return log


def record_nodes(seed, genesis):
    """Record what nodes submit during moves and a failure, in a cluster that begins with a given Config."""

    class World(_BareEngines, ElasticCluster):
        def _genesis(self):
            return decode_config(genesis)

    world, rng = World(seed, engine=ScanEngine, spec=SPEC, n_standbys=2), random.Random(seed)
    log, admin = Log(world.first_config.encode()), world.add_client("c1")
    _run_until(world, lambda: len(world.newest().standbys) == 2 and world.newest().is_member(admin.core.me))
    for _ in range(2):
        world.burst(admin, 20)
        _move(world, admin, rng)
        _run_until(world, lambda: world.is_at_rest)
    _fail_and_compare(world, admin)
    _append_learned(log, world)
    return log


def _keeping_chunks(log):
    """Store the chunks of loads, which bypass the log."""
    receive = Storage.on_message

    def on_message(core, peer, message, now_s):
        if isinstance(message, ChunkData):
            log.chunks[message.digest] = message.payload
        receive(core, peer, message, now_s)

    return patch.object(Storage, "on_message", on_message)


@contextmanager
def _repeatable_sessions(backend):
    """Run the threads of sessions in virtual time, which would outrun them, and seed their random keys."""
    rng, make_generator = backend.rng, np.random.default_rng

    def work(future, function):
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except Exception as error:  # noqa: BLE001  # The waiter receives it.
                future.set_exception(error)

    with (
        patch.object(WorkerPool, "submit", lambda _, *task: backend.loop.run_blocking(partial(work, *task))),
        patch.object(Dispatcher, "spawn", backend._spawn),
        patch("numpy.random.default_rng", lambda *seed: make_generator(*seed or [rng.getrandbits(64)])),
        patch("secrets.randbits", rng.getrandbits),
        patch("os.urandom", rng.randbytes),
    ):
        yield


def _run_until(world, condition):
    end_s = world.time.now_s() + LIMIT_S
    while True:
        world.time.run_until(world.time.now_s() + 0.2)
        if condition():
            return
        assert world.time.now_s() < end_s, "the simulation is stuck"


def _move(world, admin, rng):
    """Begin a ring change that leaves every range its two replicas."""
    config = world.newest()
    kinds = [each for each in TRANSFORMATIONS if each != "contract" or len(config.target.processes) > 3]
    if (change := world.draw_change(rng, config, rng.choice(kinds))) is not None:
        world.begin(admin, config, change)


def _fail_and_compare(world, admin):
    """Compare the replicas, and crash one, which the supervisors then expel and replace."""
    _run_until(world, lambda: not getattr(world.newest(), "changes", ()))
    world.start_standby()
    world.configure(admin, control.Compare())
    _run_until(world, lambda: True)
    victim = min(each for each in world.newest().storages if world.newest().owned_arcs(each))
    world.nodes[victim].crash()
    _run_until(world, lambda: victim not in world.newest().storages)
    if isinstance(world.newest(), Rubberband):
        _run_until(world, lambda: not world.newest().failed)


def _append_learned(log, world):
    (learned,) = world.trace.learned.values()
    for instance, batch in learned:
        if isinstance(batch, InstanceBatch):
            log.append(instance, batch)


def _append_rare_messages(writer):
    """Append the messages that only an administrator, a slow host or a shortage causes."""
    client, spare = ProcessId("client", "admin", 1), ProcessId("storage", "spare", 1)
    first, second, third = sorted(writer.config.supers)
    writer.configure(client, control.Join(client))
    writer.configure(spare, control.Join(spare, (("zone", "a"),), "host9"))
    storages = tuple(sorted(writer.config.storages))
    slow = next(each for each in storages if writer.config.owned_arcs(each))
    table = writer.config.catalog.table("items")
    columns = tuple(each.id for each in table.columns)
    begin = control.BeginLoad(table.id, table.version, "idle", 1, "upsert", "replace", columns, 1000)
    load = LoadId(client, writer.configure(client, begin))
    for sender, body in [
        (first, control.ExpireLoad(load, 5)),
        (first, control.ExpireLoad(load, 0)),
        (first, control.Suspect(slow)),
        (first, control.Trust(slow)),
        *((each, control.Complain(slow, "disk", storages[1:])) for each in (first, second)),
        *((each, control.Complain(slow, None)) for each in (first, second)),
        (slow, control.Sync()),
        (slow, control.Votes((control.CommitVote(0, None),))),
        (slow, ReportHeadroom(0)),
        (slow, ReportHeadroom(None)),
        (client, control.SetLock(b"name", 1, True)),
        (client, control.Finalize(writer.config.cluster_level, "", 0)),
        (client, control.SetMinReplicas(0)),
        (client, control.SetMinReplicas(2)),
        (client, control.SetMinReplicas(1)),
        (client, control.Command("assign", ("t0", "s2", "s3"))),
        (client, control.Restore({"items": ("s2",)}, keeps_holders=True)),
        (client, control.Restore()),
        (client, control.Denied("the sender is not an administrator")),
        (spare, control.Drain()),
        (spare, control.Depart()),
        (first, control.Expel((third,))),
    ]:
        writer.configure(sender, body)
    if isinstance(writer.config, Rubberband):
        change = Rebalance(slow, writer.config.ring.ids[writer.config.ring.processes.index(slow)] ^ 1 << 50)
        copies = make_plan(writer.config.ring, change).copies
        number = writer.configure(client, control.Reconfigure(change, copies, writer.config.layout))
        writer.configure(client, control.DropChange(control.MessageId(client, number), "cancelled"))
    writer.configure(client, control.Leave(client))


def _append_random_messages(writer, rng, n=120):
    """Append random configuration messages of random senders. Many are invalid."""
    for index in range(n):
        members = sorted(writer.config.members())
        newcomer = ProcessId(rng.choice(("client", "storage", "super")), f"new{index}", 1)
        sender = rng.choice([newcomer, *members])
        message = draw_message(rng, writer.config, sender, writer.next_number(sender))
        if message.kind is MessageKind.CONFIG:
            writer.append([message])
