"""How a node starts: it founds a cluster, joins the running one, or recovers it with the others from disk.

To join, a node has the leader grant it an incarnation in the roster. Recovery is in `from_disk`.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from crescando._logs import get_logger
from crescando.composition.memory_budget import default_bytes
from crescando.durability.directory import DataDirectory
from crescando.durability.disk import UnwritableError
from crescando.durability.format import MARKER
from crescando.durability.former_files import FormerFiles, read_former_files
from crescando.engine.base import Engine
from crescando.errors import DiskError, SpecError
from crescando.nodes.clusterfile import ClusterFile, NodeEntry, role_of
from crescando.nodes.discovery import NodeClient
from crescando.nodes.neighbours import Neighbours
from crescando.nodes.recovery.census import Census, settings_difference
from crescando.nodes.recovery.from_disk import DiskRecovery
from crescando.nodes.recovery.genesis import Genesis, ProcessStart, founding_genesis, record_of, settings_of
from crescando.nodes.recovery.polling import ABSENCE_S, POLL_S, Poller
from crescando.nodes.recovery.remote_disk import PeerLostError, serve_file
from crescando.nodes.recovery.returning import Returning
from crescando.nodes.states import LifeCycle
from crescando.protocol.discovery import (
    Enrol,
    FileContent,
    NodeStatus,
    Phase,
    ReadFile,
    RosterReply,
    Startup,
    StartupRequest,
    node_of,
)
from crescando.routing.roster import Applicant, Roster
from crescando.routing.store import decode_config
from crescando.types import ProcessId

GLANCE_S = 1.0
"""The timeout of checks whose usual outcome is that no node responds."""

GRANT_POLL_S, GRANT_POLLS = 0.03, 30

REFUSED_S = 1.0
"""The pause after the leader has refused this node, or its disk a write."""

DISK_CHECKS_MAX = 25
"""The node then exits, since only a restart would open a replaced or remounted disk."""

_log = get_logger(__name__)


class NodeRefusedError(SpecError):
    """The cluster does not accept this node under its name, so starting it again would not help."""


class NodeStartup:
    """The start of one node.

    `directory` is None unless it is a storage node with ``data_dir``. `replaces` is the option ``--replace``.
    """

    def __init__(
        self,
        file: ClusterFile,
        entry: NodeEntry,
        neighbours: Neighbours,
        rpc: NodeClient,
        directory: DataDirectory | None,
        life: LifeCycle,
        make_engine: Callable[[], Engine],
        *,
        replaces: bool = False,
    ) -> None:
        self._file, self._entry, self._neighbours, self._rpc = file, entry, neighbours, rpc
        self._directory, self._replaces = directory, replaces
        self._recovering: set[str] = set()  # The nodes of the last recovery.
        self._life, self._make_engine = life, make_engine
        self._former: FormerFiles | None = None
        self._absent_since_s: float | None = None
        self._n_disk_checks = 0
        self.disk_fault = ""
        self.poller = Poller(self._waiting(), neighbours, rpc)

    def _waiting(self, needs: tuple[str, ...] = ()) -> Startup:
        file, stored = self._file, self._neighbours.stored
        record = replace(record_of(file, self._entry), token=os.urandom(16).hex())
        former = None if stored.roster is None else stored.roster.get(record.node)
        state = Startup(
            Applicant(record, None if former is None else former.address, self._replaces),
            settings_of(file),
            listed={each.node: record_of(file, each) for each in file.entries},
            without=file.without,
            given_up=file.given_up,
            needs=needs,
            roster=stored.roster,
            layout=stored.layout,
            disk_fault=self.disk_fault,
        )
        if self._directory is None:
            return state
        marker = self._directory.marker
        return replace(
            state,
            store=marker.store,
            generation=marker.generation,
            start=marker.start,
            prepared=marker.prepared,
        )

    def reply(self, request: StartupRequest, routers: tuple[ProcessId, ...]) -> Startup:
        """Answer a poll. `routers` is the router group if this node leads it."""
        state = self.poller.state
        if state.phase == Phase.RUNNING:
            return replace(state, roster=self._neighbours.roster, routers=routers)
        self.poller.on_request(request.applicant)
        return state

    def read_file(self, peer: ProcessId, request: ReadFile) -> FileContent:
        """Let the other storage nodes of a recovery read this node's files."""
        state = self.poller.state
        is_recovering = request.view == state.view and state.phase in (Phase.AGREED, Phase.RECOVERED)
        if self._directory is None or role_of(peer.node) != "storage" or not is_recovering:
            return FileContent(is_refused=True)
        return serve_file(self._directory.disk, request)

    def begin(self, start: ProcessStart) -> None:
        """Report this node as running from now on."""
        self._neighbours.begin(start.roster)
        genesis = msgspec.msgpack.encode(start.genesis)
        self.poller.state = replace(self.poller.state, phase=Phase.RUNNING, genesis=genesis)

    def end(self) -> None:
        """Report this node as waiting again, after its process was stopped for a recovery from memory."""
        roster, self._neighbours.roster = self._neighbours.roster or self.poller.roster, None
        self._neighbours.learn(roster)
        self.poller.state, self.poller.roster = self._waiting(), roster

    async def found(self) -> ProcessStart | None:
        """Return an initial process of a cluster without ``data_dir``; None if this node must join."""
        census = await self.poller.take_census(GLANCE_S)
        held = None if census.roster is None else census.roster.get(self._entry.node)
        if census.roster is not None and census.roster.epoch:
            return None
        if held is not None and (held.incarnation > 1 or held.standing != "member"):
            return None
        if census.disagreement:
            raise SpecError(f"{census.disagreement}; found the cluster with equal files")
        return founding_genesis(self._file).start_of(self._entry)

    async def run(self) -> ProcessStart:
        """Wait until this node has an incarnation, in the running cluster or in a recovered one."""
        poller = self.poller
        while True:
            census = await poller.take_census()
            if census.roster is not None and (refusal := census.roster.refusal(poller.state.applicant)):
                raise NodeRefusedError(refusal)
            start = None
            if census.running:
                start = await self._join(census)
            elif poller.state.phase == Phase.COMMITTED:
                # This is a standby, which joins once the initial processes run.
                if any(
                    x.phase == Phase.WAITING for node, x in census.states.items() if node in self._recovering
                ):
                    poller.state = self._waiting()
            elif obstacle := self._obstacle(census):
                self._life.wait(obstacle)
            else:
                start = await self._recover(census)
            if start is not None:
                return start
            await asyncio.sleep(POLL_S)

    # Recovery from disk.

    def _obstacle(self, census: Census) -> str:
        """Return why the nodes cannot recover the cluster yet, none of which is running."""
        if census.settings is None:
            return f"{census.disagreement}; correct one and restart its nodes"
        if self._file.data_dir is None:
            silent = f"; no response from {self.poller.describe(census.expected)}" if census.expected else ""
            return f"no router is running{silent}; to start a new cluster, use --found"
        if census.required and not census.may_spare:
            self._absent_since_s = None
            return self._awaiting(census.required)
        if census.required and (remaining_s := self._patience_s()):
            return (
                f"recovery waits another {remaining_s:.0f} s for {self.poller.describe(census.required)}, "
                "and then tries to start from the other disks"
            )
        if census.expected and self.poller.is_patient:
            return f"recovery allows {', '.join(census.expected)} a few seconds to start"
        if busy := [
            node for node, x in census.states.items() if x.phase != Phase.WAITING and x.view != census.view
        ]:
            return (
                f"{', '.join(busy)} began to recover with other nodes; if this lasts, check that all hosts "
                "reach each other"
            )
        return ""

    def _patience_s(self) -> float:
        now_s = asyncio.get_running_loop().time()
        if self._absent_since_s is None:
            self._absent_since_s = now_s
        return max(self._absent_since_s + ABSENCE_S - now_s, 0.0)

    def _awaiting(self, nodes: list[str]) -> str:
        return (
            f"recovery needs {self.poller.describe(nodes)}; start {', '.join(nodes)}, or, if a host is gone "
            "for good, give up any writes that only it has: stop this node, and start it with "
            f"--without {','.join(nodes)}"
        )

    async def _recover(self, census: Census) -> ProcessStart | None:
        if census.disagreement:
            _log.warning("%s, so the cluster keeps its stored settings", census.disagreement)
        self._recovering = set(census.states)
        try:
            with suppress(PeerLostError):
                recovery = DiskRecovery(self._file, self.poller, census, self._directory, self._life)
                return await recovery.run(self._neighbours.stored, self._make_engine)
        except UnwritableError as error:
            _log.warning("the cluster must recover without the disk of %s: %s", self._entry.node, error)
            self.disk_fault = str(error)
        self.poller.state = self._waiting(self.poller.state.needs)
        return None

    # Joining.

    async def _join(self, census: Census) -> ProcessStart | None:
        """Join the running cluster; None if it is not ready, or must first restart from disk."""
        roster, poller = census.roster, self.poller
        assert roster is not None
        if roster.settings.is_durable != poller.state.settings.is_durable and self._entry.role == "storage":
            difference = settings_difference(poller.state.settings, roster.settings)
            raise SpecError(f"{self._file.path} and the running cluster differ in {difference}; correct it")
        await self._check_name_is_free(roster)
        if loss := await self._loss(census):
            await self._on_loss(census, loss)
            return None
        leaders = {node: each for node, each in census.states.items() if each.routers}
        if not leaders:
            self._life.wait(self._leaderless(census))
        for node, state in leaders.items():
            if state.roster is not None and state.roster.start == roster.start:
                self._check_directory(state)
                if start := await self._join_through(node, state, state.roster):
                    return start
        return None

    def _leaderless(self, census: Census) -> str:
        assert census.roster is not None
        routers = [x.node for x in census.roster.nodes if x.role == "router" and x.standing == "member"]
        if silent := [node for node in routers if node not in census.states]:
            return f"no responding router leads; start or reconnect {self.poller.describe(silent)}"
        return "no router leads; if this lasts, see: crescando status"

    async def _check_name_is_free(self, roster: Roster) -> None:
        if (held := roster.get(self._entry.node)) is None:
            return
        state = self.poller.state
        self._neighbours.suggest(held.node, held.address, is_current=True)
        holder = await self._rpc.request(node_of(held.node), StartupRequest(state.applicant), GLANCE_S)
        if isinstance(holder, Startup) and holder.token != state.token:
            raise SpecError(
                f"another {held.node} is running at {held.location}; stop it before you start this one"
            )

    def _check_directory(self, current: Startup) -> None:
        own = self.poller.state
        is_foreign = own.store not in ("", current.store) or own.generation > current.generation
        if self._directory is not None and is_foreign:
            raise DiskError(
                self._directory.disk.describe(MARKER),
                "does not belong to the running cluster; check data_dir, or move the directory away",
            )

    async def _enrol(self, leader: str, roster: Roster) -> Roster | None:
        """Return the roster that grants this node an incarnation; None if the leader has not provided it."""
        applicant, node = self.poller.state.applicant, self._entry.node
        for _ in range(GRANT_POLLS):
            request = Enrol(applicant, roster.start, roster.next_incarnation(node))
            reply = await self._rpc.request(node_of(leader), request)
            if not isinstance(reply, RosterReply) or not reply.roster or reply.roster.start != roster.start:
                return None
            if (held := reply.roster.get(node)) and held.token == applicant.record.token:
                return reply.roster
            if reply.fault:
                self._life.stay_out(reply.fault)
                await asyncio.sleep(REFUSED_S)
                return None
            await asyncio.sleep(GRANT_POLL_S)
        self._life.wait(f"the leader {leader} cannot extend the log; see: crescando status")
        return None

    async def _join_through(self, node: str, leader: Startup, roster: Roster) -> ProcessStart | None:
        genesis, returning = msgspec.msgpack.decode(leader.genesis, type=Genesis), None
        if self._directory is not None:
            if (status := await self._newest_router([node])) is None:
                return None
            config = decode_config(status.config)
            returning = Returning(self._entry.node, self._directory, leader, genesis, config)
            if not await self._is_writable(returning):
                return None
        if (granted := await self._enrol(node, roster)) is None:
            return None
        held = granted.get(self._entry.node)
        assert held is not None
        start = ProcessStart(held.process, genesis, granted, leader.routers)
        if returning is not None:
            await asyncio.to_thread(returning.prepare, start, await asyncio.to_thread(self._read_former))
            self._former = None
        self.poller.state = replace(
            self.poller.state, store=leader.store, generation=leader.generation, start=leader.start
        )
        return start

    async def _is_writable(self, returning: Returning) -> bool:
        try:
            await asyncio.to_thread(returning.check_disk, self._read_former)
        except UnwritableError as error:
            self._n_disk_checks += 1
            if self._n_disk_checks > DISK_CHECKS_MAX:
                raise
            self.disk_fault = str(error)
            self._life.stay_out("its disk cannot be written")
            await asyncio.sleep(REFUSED_S)
            return False
        self.disk_fault = ""
        return True

    def _read_former(self) -> FormerFiles:
        assert self._directory is not None
        if self._former is None:
            self._life.recover("it is reading its files")
            bytes_max = min(self._file.spec.storage.memory_bytes, default_bytes())
            self._former = read_former_files(
                self._directory, self._make_engine(), bytes_max, self._life.recover
            )
        return self._former

    async def _loss(self, census: Census) -> str:
        """Return what the running cluster has lost for good. An unreachable node may still be alive."""
        roster, states = census.roster, census.states
        assert roster is not None

        def is_gone(process: ProcessId) -> bool:
            if roster.has_successor(process):
                return True
            if process.node in states:
                return states[process.node].phase == Phase.WAITING
            return process.node in census.given_up

        started = [each for each in roster.nodes if each.incarnation and each.standing == "member"]
        routers = [each.process for each in started if each.role == "router"]
        status = await self._newest_router([each.node for each in routers if each.node in census.running])
        members = status.routers if status else routers
        n_gone = sum(map(is_gone, members))
        # Without a router's report, it is unknown which of the routers were standbys.
        lacks_majority = 2 * n_gone >= len(members) if status else n_gone == len(members)
        if lacks_majority and not any(each.routers for each in states.values()):
            return "a majority of the routers has restarted"
        if status is not None and roster.settings.is_durable:
            config = decode_config(status.config)
            if any(all(map(is_gone, each.owners)) for each in config.replica_sets() if each.owners):
                return "every replica of a key range has restarted"
        return ""

    async def _newest_router(self, nodes: list[str]) -> NodeStatus | None:
        replies = await asyncio.gather(*(self._rpc.ask(node_of(node)) for node in nodes))
        routers = [each for each in replies if each is not None and each.config]
        return max(routers, key=lambda each: each.hosts[0].position, default=None)

    async def _on_loss(self, census: Census, loss: str) -> None:
        if self._file.data_dir is None:
            remedy = "keep the storage nodes running and run: crescando recover --from-storages"
        elif required := census.required:
            remedy = self._awaiting(required)
        else:
            remedy = "restart every node to recover from disk"
            if self._file.restart:
                await self.poller.poll(census.running, loss)
        self._life.wait(f"{loss}; {remedy}")
