"""A node: an operating-system process that hosts one router, storage process or supervisor.

Invariants:

- The node listens and answers discovery requests (`protocol.discovery`) before its process starts.
- Incarnation 1 founds the cluster. A later incarnation fetches the current router group and joins.
- Founding routers wait for each other, and founding supervisors for the processes they monitor, so that a
  process that is still starting is not declared failed.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any

from msgspec.structs import replace

from crescando.composition.assembly import Assembly
from crescando.composition.hosting import Processes
from crescando.engine.base import Engine
from crescando.engine.parallel import SERIAL
from crescando.errors import CrescandoError, DeadlineError, PluginError, SpecError
from crescando.nodes.clusterfile import ClusterFile, NodeEntry
from crescando.nodes.discovery import NodeClient
from crescando.nodes.monitor.endpoints import MonitoringServer
from crescando.nodes.monitor.inspection import describe_processes
from crescando.nodes.monitor.readiness import readiness_of
from crescando.nodes.recovery.participant import RecoveryParticipant
from crescando.nodes.recovery.startup import DurableStartup, ProcessStart
from crescando.nodes.server.handover import GRACE_S, Handover
from crescando.nodes.server.neighbours import Neighbours
from crescando.process import ProcessCore
from crescando.protocol.discovery import NO_LEADER, ChangeRouters, DiscoveryServer, NodeStatus, node_of
from crescando.roles.storage.core import Storage
from crescando.runtime.loop import LoopThread, new_event_loop
from crescando.runtime.metering import Meter
from crescando.runtime.scan_threads import HelperPool, ScanThreads
from crescando.transport.base import NetworkTransport
from crescando.transport.causes import error_message
from crescando.transport.credentials import Credentials
from crescando.types import ProcessId
from crescando.warming import warm_kernels

logger = logging.getLogger(__name__)

POLL_S = 0.02
"""Interval between checks of local state."""

RETRY_S = 0.1
"""Interval between requests to nodes that have not responded."""

SLOW_WAIT_S = 20.0
"""A longer wait for other nodes is logged."""

LISTEN_S = 10.0

FOUNDING_S = 30.0
"""How long a founding router waits for the others before starting without them."""


class Node:
    """Runs the process of one cluster-file entry, with its event loop, transport and HTTP endpoints.

    Parameters
    ----------
    credentials : Credentials
        The certificate must name both the process and ``node/<name>``.
    incarnation : int
        1 for a founding member; otherwise higher than any earlier one.
    compiles : bool
        Whether this node may start compiling the scan kernels if they are not cached.

    Attributes
    ----------
    ended : threading.Event
        Set when the process has stopped by itself; see `reason`.
    """

    def __init__(
        self,
        file: ClusterFile,
        entry: NodeEntry,
        credentials: Credentials,
        *,
        incarnation: int = 1,
        compiles: bool = True,
    ) -> None:
        if incarnation < 1 or (incarnation == 1 and not entry.is_founding):
            raise SpecError(
                f"{entry.node} cannot start as incarnation {incarnation}; founding members start at 1, and "
                "standbys must join later (omit --found)"
            )
        self.file = file
        self.me = ProcessId(entry.role, entry.node, incarnation)
        self.ended = threading.Event()
        self._entry = entry
        self._compiles = compiles
        self._neighbours = Neighbours(file, entry)
        self._assembly = Assembly(file.spec)
        self._components = self._assembly.components
        self._scanner: ScanThreads | None = None
        self._team: HelperPool | None = None  # Threads that share a scan.
        self._startup = DurableStartup(file, entry, self._restart) if file.data_dir else None
        self._restart_reason = ""
        self._is_stopping = False
        self._loop = LoopThread(f"crescando-{entry.node}", new_event_loop())
        try:
            self._transport = self._loop.call(lambda: self._make_transport(credentials))
        except BaseException:
            self._loop.stop(1.0)
            if self._startup is not None:
                self._startup.close()
            raise
        describer = DiscoveryServer(node_of(entry.node), self.describe, self._change_routers)
        self._rpc = NodeClient(describer, self._transport, self._loop)
        self._recovery = RecoveryParticipant(
            file,
            entry,
            self._rpc,
            incarnation=incarnation,
            halt=self._halt,
            launch=self._relaunch,
            make_engine=self._make_engine,
        )
        describer.on_address = self._neighbours.learn_storage
        describer.on_startup = (self._startup or self._recovery).handle
        describer.on_recover = None if self._startup else self._recovery.request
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
        self._launch_future = self._run(self._launch())

    async def _listen(self) -> None:
        await self._transport.listen((self.file.listen or self._entry.host, self._entry.port))
        self._rpc.start()
        self._neighbours.start(self._rpc)

    async def _launch(self, start: ProcessStart | None = None) -> None:
        """Recover from disk or wait for other nodes as needed, then run the process."""
        self._launch_task = asyncio.current_task()
        start = start or ProcessStart(self.me, self._assembly)
        if self.me.role == "storage" and self._components.uses_kernels:
            warm_kernels(compiles=self._compiles)
        if self._startup is not None:
            start = await self._startup.run(self._rpc, self._make_engine)
        self.me, self._assembly = start.me, start.assembly
        is_first = self.me.incarnation == 1
        routers = self._assembly.names.routers if is_first else await self._current_routers()
        if not self._entry.is_founding:
            await self._neighbours.exchange()  # Clients look it up as soon as it is a member.
        if is_first and self.me.role == "router" and self._startup is None:
            await self._wait_for_routers()
        elif is_first and self.me.role == "super":
            await self._wait_for_supervised()
        self._run_process(routers, start)

    async def _halt(self) -> tuple[Storage, Engine] | None:
        """Stop the process, but not the node, for a recovery; return its core and engine if it holds rows."""
        self._launch_future = Future()
        if self._launch_task is not None:
            self._launch_task.cancel()
            await asyncio.wait([self._launch_task])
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

    def _relaunch(self, start: ProcessStart) -> None:
        self._launch_future = self._run(self._launch(start))

    def _make_engine(self) -> Engine:
        self._team = self._team or HelperPool(self.file.spec.scan_threads)
        return self._components.make_engine(
            self._team, self.me.node, durable=self._startup is not None, reuse=self.file.spec.reuse
        )

    def _restart(self, reason: str) -> None:
        """Make the node exit, so that the launcher or service manager restarts it."""
        self._restart_reason = reason
        self.ended.set()

    def _run_process(self, routers: tuple[ProcessId, ...], start: ProcessStart) -> None:
        """Build the core for this node's role and run it."""
        assembly = self._assembly
        core: ProcessCore
        engine = None
        if self.me.role == "router":
            core = assembly.router(self.me, random.Random(), routers=routers)
        elif self.me.role == "super":
            core = assembly.supervisor(self.me, routers)
        else:
            engine = start.engine or self._make_engine()
            engine.set_ranges(assembly.config.owned_arcs(self.me))
            core = assembly.storage(self.me, routers, start.journal)
            core.is_restored = start.engine is not None
        self._scanner = self._scanner or ScanThreads(1)
        meter = Meter() if self.file.meter else None
        processes = Processes(self._loop, self._transport, self._scanner, self._team or SERIAL, meter)
        n_local = sum(
            entry.role == "storage" and entry.host == self._entry.host for entry in self.file.entries
        )
        processes.run(core, engine, ended=self.ended.set, n_local=max(1, n_local))
        # Assigned last, because other threads look the process up.
        self._processes = processes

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
            if self._recovery.is_active:
                deadline_s = time.monotonic() + timeout_s
            elif len(mismatches := self._loop.call(self._plugin_mismatches)) > self.file.spec.routers // 2:
                raise PluginError(f"{self.me} cannot join the cluster: {mismatches[0]}")
            elif launch.done() and not launch.cancelled():
                launch.result()
                hosts = self._loop.call(self.describe).hosts
                if all(host.is_ready or host.is_standby for host in hosts):
                    return True
            time.sleep(POLL_S)
        if self.ended.is_set():
            raise CrescandoError(f"{self.me} has stopped: {self.reason}")
        why = (
            "cannot reach a majority of the routers"
            if self._launch_future.done()
            else "still waiting for other nodes"
        )
        if self._startup is not None and not self._launch_future.done():
            why = self._startup.activity
        raise DeadlineError(f"{self.me} is not ready after {timeout_s:.0f} s; {why}")

    def _plugin_mismatches(self) -> list[str]:
        """Return one reason for each router that refuses this node's plug-ins."""
        return list(
            {
                entry.node: error.reason
                for entry in self.file.entries
                if entry.role == "router"
                for peer in (entry.process, node_of(entry.node))
                if (error := self._transport.error_of(peer))
                and error.is_permanent
                and " plug-in " in error.reason
            }.values()
        )

    def readiness(self) -> str:
        """Return why it is not yet safe to stop another node, or an empty string. Any thread may call it."""
        if self._is_stopping:
            return "stopping"
        processes = self._processes
        if self._recovery.is_active:
            return "stopped for a recovery; complete it with 'crescando recover --from-storages'"
        if processes is None:
            return self._startup.activity if self._startup else "waiting for other nodes"
        core = processes[self.me].core
        return f"stopped: {self.reason}" if core is None or self.ended.is_set() else readiness_of(core)

    def hand_over(self, is_cancelled: Callable[[], bool]) -> str:
        """Move rows that exist nowhere else to other nodes; return the obstacle, or an empty string."""
        self._is_stopping = True
        if self._recovery.is_active and self.me.role == "storage":
            return "a recovery is in progress"
        if self._processes is None or self.me.role != "storage" or self.file.data_dir:
            return ""
        has_peers = sum(entry.role == "storage" for entry in self.file.entries) > 1
        grace_s = GRACE_S + self.file.spec.super_.suspicion_s if has_peers else 0.0
        handover = Handover(self._processes[self.me], self._rpc, grace_s)
        outcome = asyncio.run_coroutine_threadsafe(handover.run(), self._loop.loop)
        while not wait([outcome], POLL_S).done:
            if is_cancelled() and outcome.cancel():
                return "the handover was interrupted" if handover.is_last else ""
        return outcome.result()

    @property
    def reason(self) -> str:
        """Why the process has stopped; empty while it runs or has not started."""
        return self._restart_reason or (self._processes[self.me].reason if self._processes else "")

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
            await self._neighbours.stop()
            self._rpc.stop()
            self._transport.close()

        if self._startup is not None and self._processes is not None:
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
        if self._startup is not None:
            self._startup.close()

    # Waiting for other nodes.

    async def _current_routers(self) -> tuple[ProcessId, ...]:
        """Wait for a router that is ready, and return the router group that it reports."""
        others = [s.process for s in self.file.entries if s.role == "router" and s.node != self.me.node]
        if self._startup is not None:
            absent = self._startup.absent
            # A request to a lost host takes a whole timeout, so try those last.
            others.sort(key=lambda other: other.node in absent)
        slow_wait = _SlowWaitLog(f"{self.me} is waiting for a router in order to join the cluster")
        while True:
            for other in others:
                reply = await self._rpc.ask(node_of(other.node))
                if reply is not None and any(host.is_ready for host in reply.hosts) and reply.routers:
                    return reply.routers
            slow_wait.wait("no router is responding; to start a new cluster, use --found")
            await asyncio.sleep(RETRY_S)

    async def _wait_for_routers(self) -> None:
        """Wait for the other founding routers, which could otherwise be removed before they start."""
        await self._wait_for_nodes(
            [entry for entry in self.file.entries if entry.is_founding and entry.role == "router"],
            f"{self.me} is waiting for the other founding routers",
            limit_s=FOUNDING_S,
        )

    async def _wait_for_supervised(self) -> None:
        # After a recovery, the members need not be the nodes that the file lists as founders.
        members = {process.node for process in (*self._assembly.names.storages, *self._assembly.names.supers)}
        await self._wait_for_nodes(
            [entry for entry in self.file.entries if entry.node in members],
            f"{self.me} is waiting for the processes it supervises",
        )

    async def _wait_for_nodes(self, entries: list[NodeEntry], what: str, limit_s: float = math.inf) -> None:
        """Wait until each node has responded once and, if it is a storage node, has started its process."""
        missing = [entry for entry in entries if entry.node != self.me.node]
        slow_wait = _SlowWaitLog(what)
        end_s = time.monotonic() + limit_s
        while missing:
            replies = await asyncio.gather(*(self._rpc.ask(node_of(entry.node)) for entry in missing))
            missing = [
                entry
                for entry, reply in zip(missing, replies, strict=True)
                if reply is None or (entry.role == "storage" and not reply.hosts)
            ]
            if missing and time.monotonic() > end_s:
                names = ", ".join(f"{entry.node} at {entry.address}" for entry in missing)
                logger.warning("%s is starting without %s, which may join later", self.me, names)
                return
            if missing:
                slow_wait.wait(", ".join(f"{entry.node} at {entry.address}" for entry in missing))
                await asyncio.sleep(RETRY_S)

    def _run(self, coroutine: Any) -> Future[None]:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop.loop)

    # Discovery requests; these run in the loop's thread.

    def _change_routers(self, change: ChangeRouters) -> str:
        if self._processes is None:
            return NO_LEADER
        if change.command:
            return self._processes.command_consensus(change.command)
        return self._processes.change_routers(add=change.add, remove=change.remove)

    def describe(self) -> NodeStatus:
        """Return this node's reply to a `Describe` request."""
        routers = self._assembly.names.routers if self.me.incarnation == 1 else ()
        request_bytes = self.file.network.request_bytes
        described = describe_processes(self._processes, routers, self._neighbours.places(), request_bytes)
        return replace(
            described,
            readiness=self.readiness(),
            is_stopping=self._is_stopping,
            plugins=self._components.plugins,
            set_aside=self._startup.set_aside() if self._startup else (),
            without=(*self.file.without, *self._startup.absent) if self._startup else (),
        )


class _SlowWaitLog:
    """Logs one warning when a wait exceeds `SLOW_WAIT_S`."""

    def __init__(self, what: str) -> None:
        self._what = what
        self._since_s = time.monotonic()
        self._is_logged = False

    def wait(self, detail: str) -> None:
        if not self._is_logged and time.monotonic() - self._since_s > SLOW_WAIT_S:
            self._is_logged = True
            logger.warning("%s: %s", self._what, detail)
