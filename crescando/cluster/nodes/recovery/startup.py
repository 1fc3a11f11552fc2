"""How a node starts: it founds a cluster, joins the running one, or recovers it with the others from disk.

To join, a node has the leader grant it an incarnation in the roster. `verdict` decides whether the cluster
may recover, and `from_disk` does it.
"""

import asyncio
import os
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry, role_of
from crescando.cluster.nodes.discovery import NodeClient
from crescando.cluster.nodes.neighbours import Neighbours
from crescando.cluster.nodes.recovery.census import Census
from crescando.cluster.nodes.recovery.from_disk import DiskRecovery, UnprovenError
from crescando.cluster.nodes.recovery.genesis import (
    Genesis,
    ProcessStart,
    founding_genesis,
    record_of,
    settings_of,
)
from crescando.cluster.nodes.recovery.polling import ABSENCE_S, POLL_S, Poller
from crescando.cluster.nodes.recovery.remote_disk import PeerLostError, serve_file
from crescando.cluster.nodes.recovery.returning import Returning
from crescando.cluster.nodes.recovery.verdict import Action, Verdict, decide
from crescando.cluster.nodes.states import LifeCycle
from crescando.common.logs import get_logger
from crescando.composition.durability.directory import DataDirectory
from crescando.composition.durability.disk import UnwritableError
from crescando.composition.durability.format import MARKER
from crescando.composition.durability.former_files import FormerFiles, read_former_files
from crescando.composition.memory_budget import default_bytes
from crescando.engine.base import Engine
from crescando.errors import DiskError, SpecError
from crescando.levels import LEVEL, PREVIOUS_LEVEL, VERSION, level_of, level_of_format, release_of
from crescando.roles.protocol.discovery import (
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
from crescando.routing.roster import Applicant, NodeRecord, Roster, token_of
from crescando.routing.store import decode_config
from crescando.types import ProcessId

GLANCE_S = 1.0
"""The timeout of checks whose usual outcome is that no node responds."""

GRANT_POLL_S, GRANT_POLLS = 0.03, 30

REFUSED_S = 1.0
"""The pause after the leader has refused this node, or its disk a write."""

LINGER_S = 1.0
"""How long a storage node responds after a refused start, so that the others reach the verdict too."""

DISK_CHECKS_MAX = 25
"""The node then exits, since only a restart would open a replaced or remounted disk."""

_log = get_logger(__name__)


class NodeRefusedError(SpecError):
    """The cluster does not accept this node under its name, so starting it again would not help."""


class NodeStartup:
    """The start of one node.

    `directory` is None unless it is a storage node with ``data_dir``. `replaces` is the option ``--replace``.

    Attributes
    ----------
    obstacle : tuple of str, or None
        Why the cluster does not start, and the remedy.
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
        self._boot = os.urandom(16).hex()
        self._first_level = PREVIOUS_LEVEL  # The level with which the running cluster has started.
        self._other_release: NodeRecord | None = None  # A node of another release that has polled this one.
        self._refusal: Verdict | None = None
        self._refused: set[str] = set()  # The storage nodes that exit because of it.
        self.obstacle: tuple[str, str] | None = None
        self.disk_fault = ""
        self.poller = Poller(self._waiting(), neighbours, rpc)

    def _waiting(self) -> Startup:
        file, stored = self._file, self._neighbours.stored
        record = replace(record_of(file, self._entry), token=token_of(os.urandom(16).hex()))
        former = None if stored.roster is None else stored.roster.get(record.node)
        state = Startup(
            Applicant(record, None if former is None else former.address, self._replaces),
            settings_of(file),
            listed={each.node: record_of(file, each) for each in file.entries},
            without=file.without,
            given_up=file.given_up,
            accepts_loss=file.accepts_loss,
            boot=self._boot,
            roster=stored.roster,
            layout=stored.layout,
            log_ends={} if stored.roster is None else self._neighbours.log_ends.of(stored.roster.start),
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
            stored_level=level_of_format(marker.format),
        )

    def reply(self, request: StartupRequest, routers: tuple[ProcessId, ...]) -> Startup:
        """Answer a poll. `routers` is the router group if this node leads it."""
        state = self.poller.state
        if state.phase == Phase.RUNNING:
            roster = self._roster_for(request.applicant.record)
            return replace(state, roster=roster, layout=self._neighbours.stored.layout, routers=routers)
        if request.applicant.record.level != LEVEL:
            self._other_release = request.applicant.record
        self.poller.on_request(request.applicant)
        return state

    def _roster_for(self, applicant: NodeRecord) -> Roster | None:
        """Return the roster. A founder that is too old finds itself absent, so it must ask the leader."""
        roster = self._neighbours.roster
        held = None if roster is None else roster.get(applicant.node)
        if (
            roster is None
            or held is None
            or held.standing != "member"
            or applicant.level >= self._first_level
        ):
            return roster
        return replace(roster.changed(replace(held, standing="absent")), version=roster.version)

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
        self._first_level = level_of(decode_config(start.genesis.config))
        genesis = msgspec.msgpack.encode(start.genesis)
        self.poller.state = replace(self.poller.state, phase=Phase.RUNNING, genesis=genesis, overdue=())
        self.obstacle = None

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
        # Each founder computes the first Config itself, at its own level.
        others = (each.applicant.record for each in census.states.values() if each.level != LEVEL)
        if other := next(others, self._other_release):
            raise NodeRefusedError(
                f"{other.node} runs crescando {release_of(other.level)}, and {self._entry.node} {VERSION}; "
                "found the cluster with one version on all nodes, or omit --found to join a running one"
            )
        return founding_genesis(self._file).start_of(self._entry)

    async def run(self) -> ProcessStart:
        """Wait until this node has an incarnation, in the running cluster or in a recovered one."""
        poller = self.poller
        while True:
            census = await poller.take_census()
            if census.roster is not None and (refusal := census.roster.refusal(poller.state.applicant)):
                raise NodeRefusedError(refusal)
            if refusal := census.outdated.get(self._entry.node, ""):
                raise NodeRefusedError(refusal)
            if revocation := self._neighbours.revocation(self._rpc):
                raise NodeRefusedError(
                    f"{revocation}, as after its host was replaced or removed; leave it stopped, or give it "
                    "a new folder from 'crescando hosts'"
                )
            start = None
            if census.running:
                start = await self._join(census)
            elif poller.state.phase == Phase.COMMITTED:
                # This is a standby, which joins once the initial processes run.
                if any(
                    x.phase == Phase.WAITING for node, x in census.states.items() if node in self._recovering
                ):
                    poller.state = self._waiting()
            elif await self._may_recover(census):
                start = await self._recover(census)
            if start is not None:
                return start
            await asyncio.sleep(POLL_S)

    # Recovery from disk.

    async def _may_recover(self, census: Census) -> bool:
        """Return whether the nodes, none of which is running, can attempt a recovery now."""
        if problem := self._file_problem(census):
            self._life.wait(problem)
            return False
        verdict = decide(census.evidence())
        if not self._is_due(verdict, census):
            if self._refusal and self._refused.issuperset(verdict.absent):
                self._explain(self._refusal.reason, self._refusal.remedy)
            return False
        if delay := self._delay(census):
            self._life.wait(delay)
            return False
        if verdict.action is not Action.REFUSE:
            return True
        self._refusal, self._refused = verdict, set(census.storages)
        self._explain(verdict.reason, verdict.remedy)
        if self._directory is not None:
            # Only a new process would open a volume that the operator mounts.
            await asyncio.sleep(LINGER_S)
            raise DiskError(str(self._file.data_dir), str(verdict))
        return False

    def _file_problem(self, census: Census) -> str:
        if census.settings is None:
            return f"{census.disagreement}; correct one and restart its nodes"
        if self._file.data_dir is None:
            silent = f"; no response from {self.poller.describe(census.expected)}" if census.expected else ""
            return f"no router is running{silent}; to start a new cluster, use --found"
        return ""

    def _is_due(self, verdict: Verdict, census: Census) -> bool:
        """Return whether the wait for absent nodes is over. Dispensable ones get `ABSENCE_S` to appear."""
        poller, now_s = self.poller, asyncio.get_running_loop().time()
        absent = poller.describe(verdict.absent)
        poller.state = replace(poller.state, overdue=tuple(census.overdue))
        if verdict.action is Action.WAIT:
            self._absent_since_s = None
            self._explain(f"{verdict.reason}; no response from {absent}", verdict.remedy)
            return False
        if not set(verdict.absent).issubset(census.overdue):
            if self._absent_since_s is None:
                self._absent_since_s = now_s
            if (remaining_s := self._absent_since_s + ABSENCE_S - now_s) > 0:
                cause = f"{verdict.reason}; " if verdict.reason else ""
                self._explain(
                    f"{cause}recovery waits another {remaining_s:.0f} s for {absent}",
                    "it then tries to start from the other disks",
                )
                return False
            poller.state = replace(poller.state, overdue=verdict.absent)
        self._absent_since_s = None
        # A refusal is reported until the logs permit a start.
        self.obstacle = None if self._refusal is None else (self._refusal.reason, self._refusal.remedy)
        return True

    def _explain(self, reason: str, remedy: str) -> None:
        self.obstacle = reason, remedy
        self._life.wait(f"{reason}; {remedy}" if remedy else reason)

    def _delay(self, census: Census) -> str:
        """Return why the nodes that have responded do not begin yet."""
        expected = [node for node in census.expected if node not in self.poller.state.overdue]
        if expected and self.poller.is_patient:
            return f"recovery allows {', '.join(expected)} a few seconds to start"
        if busy := [
            node for node, x in census.states.items() if x.phase != Phase.WAITING and x.view != census.view
        ]:
            return (
                f"{', '.join(busy)} began to recover with other nodes; if this lasts, check that all hosts "
                "reach each other"
            )
        return ""

    async def _recover(self, census: Census) -> ProcessStart | None:
        if census.disagreement:
            _log.warning("%s, so the cluster keeps its stored settings", census.disagreement)
        self._recovering = set(census.states)
        self._life.retry()
        findings, source = None, ""
        try:
            recovery = DiskRecovery(self._file, self.poller, census, self._directory, self._life)
            return await recovery.run(self._neighbours.stored, self._make_engine)
        except PeerLostError:
            pass
        except UnprovenError as error:
            findings, source = error.findings, census.source
        except UnwritableError as error:
            _log.warning("the cluster must recover without the disk of %s: %s", self._entry.node, error)
            self.disk_fault = str(error)
        self.poller.state = replace(
            self._waiting(), overdue=self.poller.state.overdue, findings=findings, findings_source=source
        )
        return None

    # Joining.

    async def _join(self, census: Census) -> ProcessStart | None:
        """Join the running cluster; None if it is not ready, or must first restart from disk."""
        roster = census.roster
        assert roster is not None
        # Without ``data_dir``, the next attempt finds the cluster and follows it; see `lifecycle.make_node`.
        must_agree = self._entry.role == "storage" or not self._file.has_data_dir
        if must_agree and (conflict := self._file.durability_conflict(roster)):
            raise SpecError(conflict)
        await self._check_name_is_free(roster)
        routers = [
            each.node for each in roster.nodes if each.role == "router" and each.node in census.running
        ]
        verdict = decide(census.evidence(router=await self._newest_router(routers)))
        if verdict.action is not Action.JOIN:
            await self._restart_cluster(verdict, census)
            return None
        self._absent_since_s, self.obstacle = None, None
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
            self._life.retry()
            self._life.recover("it is reading its files")
            bytes_max = min(self._file.spec.storage.memory_bytes, default_bytes())
            self._former = read_former_files(
                self._directory, self._make_engine(), bytes_max, self._life.recover
            )
        return self._former

    async def _newest_router(self, nodes: list[str]) -> NodeStatus | None:
        replies = await asyncio.gather(*(self._rpc.ask(node_of(node)) for node in nodes))
        routers = [each for each in replies if each is not None and each.config]
        return max(routers, key=lambda each: each.hosts[0].position, default=None)

    async def _restart_cluster(self, verdict: Verdict, census: Census) -> None:
        """Stop the nodes of a cluster that cannot continue, once they can recover from disk."""
        if self._file.data_dir is None:
            remedy = "keep the storage nodes running and run: crescando recover --from-storages"
            self._life.wait(f"{verdict.reason}; {remedy}")
        elif self._is_due(verdict, census):
            self._explain(verdict.reason, "restart every node to recover from disk")
            if self._file.restart:
                await self.poller.poll(census.running, verdict.reason)
