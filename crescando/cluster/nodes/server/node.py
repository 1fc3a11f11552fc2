"""A node: an operating-system process that hosts one router, storage process or supervisor.

Invariants:

- The node listens and answers discovery requests (`roles.protocol.discovery`) before its process starts.
- Incarnation 1 begins a start of the cluster. Any later one is granted by the leader (`recovery.startup`).
- Founding routers wait for each other, and founding supervisors for the processes they monitor, so that a
  process that is still starting is not declared failed.
"""

import asyncio
import math
import os
import random
import secrets
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.cluster.nodes.address_book import addresses_of
from crescando.cluster.nodes.client_limits import changed_limits
from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry
from crescando.cluster.nodes.discovery import NodeClient
from crescando.cluster.nodes.monitor.endpoints import MonitoringServer
from crescando.cluster.nodes.monitor.inspection import describe_processes
from crescando.cluster.nodes.monitor.readiness import condition_of
from crescando.cluster.nodes.monitor.vitals import Gauges
from crescando.cluster.nodes.neighbours import Neighbours
from crescando.cluster.nodes.recovery.genesis import ProcessStart, record_of
from crescando.cluster.nodes.recovery.participant import RecoveryParticipant
from crescando.cluster.nodes.recovery.startup import NodeStartup
from crescando.cluster.nodes.server.handover import GRACE_S, Handover, drain
from crescando.cluster.nodes.server.registrar import Registrar
from crescando.cluster.nodes.states import Condition, LifeCycle
from crescando.common.cgroups import usable_cores
from crescando.common.lazy import resolve_loaded
from crescando.common.logs import get_logger
from crescando.composition.assembly import Assembly, InitialProcesses
from crescando.composition.durability.directory import DataDirectory, locked
from crescando.composition.durability.journal import DiskJournal
from crescando.composition.durability.log_ends_file import LogEndsFile
from crescando.composition.durability.node_disk import NodeDisk
from crescando.composition.durability.roster_file import ROSTER, RosterFile
from crescando.composition.durability.set_aside import set_aside_paths
from crescando.composition.hosting import Processes
from crescando.composition.runtime.loop import LoopThread, new_event_loop
from crescando.composition.runtime.metering import Meter
from crescando.composition.runtime.pump import Pump
from crescando.composition.runtime.scan_threads import HelperPool, ScanThreads
from crescando.compute.warming import hasten, warm_kernels
from crescando.compute.warming.sources import FOR_LOADS
from crescando.engine.base import Engine
from crescando.engine.parallel import SERIAL
from crescando.errors import (
    CredentialsError,
    CrescandoError,
    DeadlineError,
    DiskError,
    PluginError,
    SpecError,
)
from crescando.levels import level_of
from crescando.process import ProcessCore
from crescando.roles.protocol.discovery import (
    NO_LEADER,
    NODE,
    ChangeRouters,
    DiscoveryClient,
    DiscoveryReply,
    DiscoveryServer,
    Enrol,
    NodeRequest,
    NodeState,
    NodeStatus,
    ReadFile,
    Revoke,
    RosterReply,
    ShareRoster,
    StartupRequest,
    node_of,
)
from crescando.roles.protocol.findings import LogEnd
from crescando.roles.storage.core import Storage
from crescando.roles.supervisor.core import Supervisor
from crescando.routing.ecast.router import Router
from crescando.routing.store import decode_config
from crescando.transport.base import NetworkTransport
from crescando.transport.causes import error_message
from crescando.transport.credentials import Credentials, FileCredentials
from crescando.types import ProcessId

logger = get_logger(__name__)

POLL_S = 0.02
"""Interval between checks of local state."""

RETRY_S = 0.1
"""Interval between requests to nodes that have not responded."""

LISTEN_S = 10.0

FOUNDING_S = 30.0
"""How long a founding router waits for the others before starting without them."""


class Node:
    """Runs the process of one cluster-file entry, with its event loop, transport and HTTP endpoints.

    Parameters
    ----------
    credentials : Credentials
        The certificate must name both the process and ``node/<name>``.
    founds, replaces : bool
        The options ``--found``, which has no effect with ``data_dir``, and ``--replace``.
    compiles : bool
        Whether this node may start compiling the scan kernels if they are not cached.

    Attributes
    ----------
    me : ProcessId
        Its incarnation is 0 until the cluster has granted one.
    ended : threading.Event
        Set when the process has stopped by itself; see `reason`.
    """

    def __init__(
        self,
        file: ClusterFile,
        entry: NodeEntry,
        credentials: Credentials,
        *,
        founds: bool = False,
        replaces: bool = False,
        compiles: bool = True,
    ) -> None:
        if founds and not entry.is_founding:
            raise SpecError(f"{entry.node} cannot found the cluster; standbys must join later (omit --found)")
        self.file = file
        self.me = ProcessId(entry.role, entry.node, 0)
        self.ended = threading.Event()
        self._entry, self._credentials = entry, credentials
        self._founds = founds and file.data_dir is None
        self._compiles = compiles
        self._components = Assembly(file.spec).components
        self._scanner: ScanThreads | None = None
        self._team: HelperPool | None = None  # Threads that share a scan.
        self._life = LifeCycle()
        self._is_reachable = asyncio.Event()  # Set once a running node has connected to this one.
        self._set_aside: tuple[str, ...] = ()
        self._possible_loss = ""
        self._journal: DiskJournal | None = None
        self._routers = InitialProcesses.of(file.spec).routers if self._founds else ()
        with ExitStack() as stack:
            directory = _open_directory(file, entry, stack)
            self._directory = directory if entry.role == "storage" else None
            self._roster_directory = None if entry.role == "storage" else directory
            disk = None if directory is None else directory.disk
            log_ends = LogEndsFile(disk if entry.role == "router" else None)
            self._neighbours = Neighbours(record_of(file, entry), RosterFile(disk), log_ends, self._restart)
            self._loop = LoopThread(f"crescando-{entry.node}", new_event_loop())
            try:
                self._transport = self._loop.call(lambda: self._make_transport(credentials))
            except BaseException:
                self._loop.stop(1.0)
                raise
            self._close_directory = stack.pop_all().close
        # Requests leave under a name of their own, so two hosts that claim one node share no connection.
        requester = ProcessId(NODE, entry.node, 2 + secrets.randbits(52))
        self._rpc = NodeClient(DiscoveryClient(requester), self._transport, self._loop)
        self._neighbours.on_move = self._rpc.disconnect
        if isinstance(credentials, FileCredentials):
            self._neighbours.serial = lambda: credentials.certificate.serial
        self._startup = NodeStartup(
            file,
            entry,
            self._neighbours,
            self._rpc,
            self._directory,
            self._life,
            self._make_engine,
            replaces=replaces,
        )
        self._gauges = Gauges(self._transport, credentials, self._directory)
        self._recovery = RecoveryParticipant(
            entry,
            self._neighbours,
            self._rpc,
            halt=self._halt,
            launch=self._relaunch,
            make_engine=self._make_engine,
        )
        server = DiscoveryServer(node_of(entry.node), self.describe, self._change_routers)
        server.on_request = self._answer
        server.on_recover = None if file.data_dir else self._recovery.request
        self._server = Pump(server, self._transport, self._loop.scheduler)
        self._exchanging: asyncio.Task[None] | None = None
        self._processes: Processes | None = None
        self._monitor = MonitoringServer(lambda: self._loop.call(self.describe), self.readiness)
        self._launch_future: Future[None] = Future()
        self._launch_task: asyncio.Task[None] | None = None

    def _make_transport(self, credentials: Credentials) -> NetworkTransport:
        return self._components.make_transport(
            self._loop.loop, self._neighbours.locate, self.file.name, credentials, limits=self.file.network
        )

    # Starting and stopping.

    def start(self) -> None:
        """Listen, and start the process in the background; raises `SpecError` if the address is unusable."""
        resolve_loaded()
        listening = self._run(self._listen())
        try:
            listening.result(LISTEN_S)
        except OSError as error:
            raise SpecError(
                f"{self._entry.node} cannot listen at {self._entry.address}: {error_message(error)}"
            ) from error
        except TimeoutError:
            raise DeadlineError(f"{self._entry.node} did not start listening within {LISTEN_S} s") from None
        if self._entry.monitoring:
            self._monitor.start(*self._entry.monitoring)
        self._launch_future = self._run(self._launch(founds=self._founds))

    async def _listen(self) -> None:
        host = self.file.listen or self._entry.host
        await self._transport.listen(("" if host == "*" else host, self._entry.port))
        self._server.start()
        self._rpc.start()
        self._exchanging = asyncio.create_task(self._neighbours.keep_exchanging(self._rpc))

    async def _launch(self, start: ProcessStart | None = None, *, founds: bool = False) -> None:
        """Found, join or recover the cluster, unless `start` is given, and then run the process."""
        self._launch_task = asyncio.current_task()
        if self.me.role == "storage" and self._components.uses_kernels:
            warm_kernels(compiles=self._compiles)
            hasten(FOR_LOADS)  # A node receives or recovers its rows before it serves them.
        if founds:
            start = await self._startup.found()
        if start is None:
            self._routers = ()
            start = await self._startup.run()
        self.me, self._routers = start.me, start.routers
        self._journal, self._possible_loss = start.journal, start.genesis.possible_loss
        self._startup.begin(start)
        if self._directory is not None:
            self._set_aside = await asyncio.to_thread(set_aside_paths, self._directory.disk)
        initial = start.genesis.initial
        if self.me.incarnation > 1:
            # The others connect to this node as soon as its process is a member.
            await self._neighbours.exchange(self._rpc, start.roster.nodes)
            self._life.wait(
                f"no router reaches this node at {self._entry.address}; check that this address leads to "
                "this host, and that its port is open"
            )
            await self._is_reachable.wait()
        elif self.me.role == "router" and self.file.data_dir is None:
            # They could otherwise be removed before they start.
            await self._wait_for(initial("router"), limit_s=FOUNDING_S)
        elif self.me.role == "super":
            await self._wait_for(
                initial("storage") + initial("super"), limit_s=math.inf if founds else FOUNDING_S
            )
        self._run_process(start)

    async def _halt(self) -> tuple[Storage, Engine] | None:
        """Stop the process, but not the node, for a recovery; return its core and engine if it holds rows."""
        self._launch_future = Future()
        if self._launch_task is not None:
            self._launch_task.cancel()
            await asyncio.wait([self._launch_task])
        self._startup.end()
        self._life.retry()
        self._life.recover("stopped for a recovery; complete it with 'crescando recover --from-storages'")
        if self._processes is None:
            return None
        hosted = self._processes[self.me]
        while isinstance(hosted.core, Storage) and not hosted.core.is_idle:
            await asyncio.sleep(POLL_S)
        core, engine, processes, self._processes = hosted.core, hosted.engine, self._processes, None
        processes.stop(self.me, "the cluster is being recovered")
        processes.readers.close(0.0)
        if isinstance(core, Storage) and core.follower.is_joined and engine is not None:
            return core, engine
        return None

    def _relaunch(self, start: ProcessStart | None) -> None:
        self._life.wait("it is starting")
        self._launch_future = self._run(self._launch(start))

    def _n_local_storages(self) -> int:
        return max(1, sum(x.role == "storage" and x.host == self._entry.host for x in self._entries()))

    def _make_engine(self) -> Engine:
        share = max(1, usable_cores() // self._n_local_storages())
        self._team = self._team or HelperPool(
            self.file.spec.scan_threads if self.file.has_scan_threads else share
        )
        return self._components.make_engine(
            self._team, self.me.node, durable=self._directory is not None, reuse=self.file.spec.reuse
        )

    def _restart(self, reason: str) -> None:
        """Make the node exit, so that the launcher or service manager restarts it."""
        self._life.exit(reason)
        self.ended.set()

    def _run_process(self, start: ProcessStart) -> None:
        """Build the core for this node's role and run it."""
        genesis, routers = start.genesis, start.routers
        config = decode_config(genesis.config)
        assembly = Assembly(
            self.file.spec, config=config, epoch=genesis.roster.epoch, learned=genesis.learned
        )
        core: Router[Any] | Supervisor[Any] | Storage
        engine = None
        if self.me.role == "router":
            make = partial(
                Registrar,
                neighbours=self._neighbours,
                genesis=genesis,
                probation_s=self.file.spec.healing.probation_s,
            )
            core = assembly.router(self.me, random.Random(), make, routers=routers)
        elif self.me.role == "super":
            core = assembly.node_supervisor(self.me, routers, is_durable=genesis.roster.settings.is_durable)
        else:
            engine = start.engine or self._make_engine()
            engine.set_ranges(assembly.config.owned_arcs(self.me))
            core = assembly.storage(self.me, routers, start.journal)
            core.is_restored, core.host = start.engine is not None, self._entry.host
            core.pins.store = "" if self._directory is None else self._directory.marker.store
            if start.former is not None:
                core.reuse(start.former)
        core.usage = partial(self._gauges.usage, max(1, self._n_local_storages() // usable_cores()))
        self._scanner = self._scanner or ScanThreads(1)
        meter = Meter() if self.file.meter else None
        processes = Processes(self._loop, self._transport, self._scanner, self._team or SERIAL, meter)
        processes.run(core, engine, ended=self.ended.set, n_local=self._n_local_storages())
        # Assigned last, because other threads look the process up.
        self._processes = processes
        self._life.run(self._observe)

    def wait_ready(self, timeout_s: float, is_cancelled: Callable[[], bool] = lambda: False) -> bool:
        """Wait until the process has reached the routers; return False if `is_cancelled` ends the wait.

        It may still be empty then; `readiness` reports when another node can be stopped. Raises
        `CrescandoError` if the process stops or cannot start, and `DeadlineError` on timeout.
        """
        deadline_s = time.monotonic() + timeout_s
        while time.monotonic() < deadline_s and not self.ended.is_set():
            if is_cancelled():
                return False
            launch = self._launch_future
            if self._is_frozen:
                deadline_s = time.monotonic() + timeout_s
            elif len(mismatches := self._loop.call(self._plugin_mismatches)) > self.file.spec.routers // 2:
                raise PluginError(f"{self._entry.node} cannot join the cluster: {mismatches[0]}")
            elif launch.done() and not launch.cancelled():
                launch.result()
                hosts = self._loop.call(self.describe).hosts
                if all(host.is_ready or host.is_standby for host in hosts):
                    return True
            time.sleep(POLL_S)
        if self.ended.is_set():
            raise CrescandoError(f"{self._entry.node} has stopped: {self.reason}")
        raise DeadlineError(f"{self._entry.node} is not ready after {timeout_s:.0f} s; {self.readiness()}")

    def _plugin_mismatches(self) -> list[str]:
        """Return one reason for each router that refuses this node's plug-ins."""
        return list(
            {
                entry.node: error.reason
                for entry in self.file.entries
                if entry.role == "router"
                for peer in (entry.process, node_of(entry.node))
                if (error := self._transport.error_of(peer)) and error.is_plugin_mismatch
            }.values()
        )

    @property
    def _core(self) -> ProcessCore | None:
        processes = self._processes
        return None if processes is None else processes[self.me].core

    @property
    def _is_frozen(self) -> bool:
        """Whether a recovery from memory has stopped the process."""
        return self.file.data_dir is None and self.condition().state is NodeState.RECOVERING

    def condition(self) -> Condition:
        """Return the node's place in its life cycle. Any thread may call it."""
        return self._life.condition

    def _observe(self) -> Condition:
        core = self._core
        return Condition(NodeState.OUT, f"stopped: {self.reason}") if core is None else condition_of(core)

    def readiness(self) -> str:
        """Return why it is not yet safe to stop another node, or an empty string."""
        return self.condition().obstacle

    def hand_over(self, is_cancelled: Callable[[], bool]) -> str:
        """Move rows that exist nowhere else to other nodes; return the obstacle, or an empty string."""
        is_frozen = self._is_frozen
        self._life.drain()
        if is_frozen and self.me.role == "storage":
            return "a recovery is in progress"
        if self._processes is None or self.me.role != "storage" or self.file.data_dir:
            return ""
        has_peers = sum(entry.role == "storage" for entry in self._entries()) > 1
        grace_s = GRACE_S + self.file.spec.super_.suspicion_s if has_peers else 0.0
        handover = Handover(self._processes[self.me], self._rpc, grace_s)
        outcome = asyncio.run_coroutine_threadsafe(handover.run(), self._loop.loop)
        while not wait([outcome], POLL_S).done:
            if is_cancelled() and outcome.cancel():
                return "the handover was interrupted" if handover.is_last else ""
        return outcome.result()

    def drain(self, is_cancelled: Callable[[], bool]) -> None:
        """Leave the cluster through the log, so that no client waits for a failure detector."""
        if self._processes is None:
            return
        outcome = self._run(self._drain(self._processes))
        while not wait([outcome], POLL_S).done:
            if is_cancelled() and outcome.cancel():
                return
        outcome.result()

    async def _drain(self, processes: Processes) -> None:
        roster = self._neighbours.roster
        if self.me.role == "router" and self.file.data_dir and roster is not None:
            # The last record of the storage nodes' logs exposes a rollback up to this moment.
            await self._neighbours.exchange(self._rpc, [x for x in roster.nodes if x.role == "storage"])
        await drain(processes[self.me])

    @property
    def reason(self) -> str:
        """Why the process has stopped; empty while it runs or has not started."""
        return self._life.exit_reason or (self._processes[self.me].reason if self._processes else "")

    def stop(self, timeout_s: float = 5.0) -> None:
        """Stop the process, close the ports and join all threads."""

        async def end() -> None:
            self._launch_future.cancel()
            if self._launch_task is not None:
                # It may still be waiting for other nodes.
                self._launch_task.cancel()
                await asyncio.wait([self._launch_task])
            if self._processes is not None:
                self._processes.stop(self.me, "the node was stopped")
            if self._exchanging is not None:
                self._exchanging.cancel()
                await asyncio.wait([self._exchanging])
            self._server.stop()
            self._rpc.stop()
            self._transport.close()

        if self._directory is not None and self._processes is not None:
            # The other nodes may be stopping too, and trimming the log needs them.
            self._processes.checkpoint(timeout_s, trims=False)
        self._monitor.stop()
        self._run(end()).result(timeout_s)
        if self._processes is not None:
            self._processes.readers.close(timeout_s)
        if self._scanner is not None:
            self._scanner.close(timeout_s)
        if self._team is not None:
            self._team.close(timeout_s)
        self._loop.stop(timeout_s)
        self._close_directory()

    # Waiting for other nodes.

    async def _wait_for(self, processes: Sequence[ProcessId], limit_s: float) -> None:
        """Wait until each node has responded once and, if it is a storage node, has started its process."""
        missing, poller = [each for each in processes if each != self.me], self._startup.poller
        end_s = self._loop.loop.time() + limit_s
        while True:
            replies = await asyncio.gather(*(self._rpc.ask(node_of(each.node)) for each in missing))
            missing = [
                each
                for each, reply in zip(missing, replies, strict=True)
                if reply is None or (each.role == "storage" and not reply.hosts)
            ]
            if not missing:
                return
            names = poller.describe(each.node for each in missing)
            if self._loop.loop.time() > end_s:
                logger.warning("%s is starting without %s, which may join later", self.me, names)
                return
            self._life.wait(f"still waiting for other nodes to found the cluster; start {names}")
            await asyncio.sleep(RETRY_S)

    def _entries(self) -> tuple[NodeEntry, ...]:
        return self.file.updated(self._neighbours.roster).entries

    def _run(self, coroutine: Any) -> Future[None]:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop.loop)

    # Discovery requests; these run in the loop's thread.

    def _change_routers(self, change: ChangeRouters) -> str:
        if self._processes is None:
            return NO_LEADER
        if change.command:
            return self._processes.command_consensus(change.command)
        return self._processes.change_routers(add=change.add, remove=change.remove)

    def _answer(self, peer: ProcessId, request: NodeRequest) -> DiscoveryReply:
        leader = None if self._processes is None else self._processes.leader()
        match request:
            case ReadFile():
                return (self._startup if self.file.data_dir else self._recovery).read_file(peer, request)
            case StartupRequest() | Enrol() if request.applicant.record.node != peer.node:
                return RosterReply(None, f"{peer.node} cannot speak for another node")
            case StartupRequest():
                if request.restart and self.file.data_dir and self._neighbours.roster is not None:
                    self._restart(f"the cluster restarts from disk: {request.restart}")
                return self._startup.reply(request, leader.broadcast.membership.members if leader else ())
            case Revoke():
                return RosterReply(None, self._revoke(request.serials))
            case ShareRoster():
                self._is_reachable.set()
                self._neighbours.learn(request.roster)
                self._store_level()
                if isinstance(leader, Registrar) and (standby := leader.missing_voter(peer.node)):
                    self._change_routers(ChangeRouters(add=standby))
                return RosterReply(self._neighbours.roster, log_end=self._log_end())
        fault = NO_LEADER
        if isinstance(leader, Registrar) and self._processes and (pump := self._processes[self.me].pump):
            fault = leader.request(request)
            pump.schedule_turn()
        return RosterReply(self._neighbours.roster, fault)

    def _revoke(self, serials: tuple[str, ...]) -> str:
        """Add certificates to the deny-list, which the transport reloads; return why that failed."""
        if not isinstance(self._credentials, FileCredentials):
            return "it has no deny-list"
        try:
            self._credentials.deny(serials)
        except CredentialsError as error:
            return str(error)
        return ""

    def _store_level(self) -> None:
        """Keep an earlier release out of the directory of a router or supervisor, which has no journal."""
        core, directory = self._core, self._roster_directory
        if directory is None:
            return
        with suppress(DiskError):  # The leader refuses that release anyway.
            if isinstance(core, Router):
                directory.raise_level(level_of(core.mseq.config))
            elif isinstance(core, Supervisor) and core.follower.is_joined:
                directory.raise_level(level_of(core.follower.config))

    def _log_end(self) -> LogEnd | None:
        core = self._core
        if self._journal is None or not isinstance(core, Storage) or not core.follower.is_joined:
            return None
        position = self._journal.durable_position
        return (
            LogEnd(self.me.incarnation, position)
            if position >= 0 and core.config.owned_arcs(self.me)
            else None
        )

    def describe(self) -> NodeStatus:
        """Return this node's reply to a `Describe` request."""
        if self._set_aside and self._directory is not None:  # Otherwise a request causes no disk I/O.
            with suppress(DiskError):
                self._set_aside = set_aside_paths(self._directory.disk)
        places, request_bytes = addresses_of(self._entries()), self.file.network.request_bytes
        condition = self.condition()
        return replace(
            describe_processes(self._processes, self._routers, places, request_bytes),
            readiness=condition.obstacle,
            state=condition.state,
            vitals=self._gauges.vitals(self._core, self._neighbours.roster, self._startup.disk_fault),
            plugins=self._components.plugins,
            set_aside=self._set_aside,
            start_verdict=self._startup.obstacle,
            possible_loss=self._possible_loss,
            roster=self._neighbours.roster or self._startup.poller.roster,
            record=record_of(self.file, self._entry),
            client_limits=changed_limits(self.file.spec.client),
        )


def _open_directory(file: ClusterFile, entry: NodeEntry, stack: ExitStack) -> DataDirectory | None:
    """Lock a node's data directory. A router or supervisor can do without one."""
    if file.data_dir is None:
        return None
    path = file.data_dir / entry.node
    try:
        return DataDirectory(stack.enter_context(locked(path, NodeDisk)), file.spec.durability, "node")
    except DiskError as error:
        if entry.role == "storage" or os.path.exists(path / ROSTER):
            raise
        logger.warning("%s does not store the roster: %s", entry.node, error)
        return None
