"""How a node of a cluster with ``data_dir`` starts: by joining the running cluster, or by recovering it.

Recovery requires every node of the cluster file, because any of them might hold the newest data or
still be serving. The exceptions are nodes that an operator has declared gone (``--without``) and that do
not respond. The nodes poll each other through three barriers:

1. `AGREED`: all have seen the same set of waiting nodes, so no log can grow any more.
2. `RECOVERED`: every storage node has written the new generation, so the old one may be deleted.
3. `COMMITTED`: every ``store.json`` names the new generation, so writes may begin.

If a node restarts in between, its random token changes and all start over. A *generation* is the set of files
written since one start of the cluster; see `durability.directory`.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from crescando.composition.assembly import Assembly, InitialProcesses
from crescando.composition.durable import resume_assembly
from crescando.durability.directory import DataDirectory, locked
from crescando.durability.disk import ReadableDisk
from crescando.durability.format import MARKER, State
from crescando.durability.recovery import MissingReplicaError, Recovery
from crescando.durability.set_aside import set_aside_paths
from crescando.engine.base import Engine
from crescando.errors import DiskError
from crescando.nodes.clusterfile import ClusterFile, NodeEntry
from crescando.nodes.discovery import NodeClient
from crescando.nodes.recovery.remote_disk import PeerLostError, RemoteSource, serve_file
from crescando.protocol.discovery import FileContent, NodeStatus, ReadFile, Startup, StartupRequest, node_of
from crescando.roles.storage.persistence import Journal
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig, decode_config
from crescando.types import ProcessId

WAITING, AGREED, RECOVERED, COMMITTED, RUNNING = range(5)

POLL_S = 0.2
REPORT_S = 20.0
"""A wait of this length is logged."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class ProcessStart:
    """What a node runs after startup. Incarnation 1 begins the generation; any other joins it."""

    me: ProcessId
    assembly: Assembly
    engine: Engine | None = None
    journal: Journal | None = None


class _Genesis(msgspec.Struct, frozen=True, array_like=True):
    """What a generation began with. A node that joins later must derive the same first Config from it."""

    state: State
    position: int
    absent: tuple[str, ...]
    storages: tuple[str, ...]


class DurableStartup:
    """The start of one node; `stop` ends its process when the whole cluster must recover.

    Attributes
    ----------
    activity : str
        What the node is doing or waiting for.
    absent : tuple of str
        The nodes that the current generation began without.
    """

    def __init__(self, file: ClusterFile, entry: NodeEntry, stop: Callable[[str], None]) -> None:
        assert file.data_dir is not None
        self.activity = "it is starting"
        self.absent: tuple[str, ...] = ()
        self._file, self._entry, self._stop = file, entry, stop
        self._nodes = [each.node for each in file.entries]
        self._set_aside: tuple[str, ...] = ()
        self._storages = [each.node for each in file.entries if each.role == "storage"]
        self._directory: DataDirectory | None = None
        with ExitStack() as stack:
            if entry.role == "storage":
                disk = stack.enter_context(locked(file.data_dir / entry.node))
                self._directory = DataDirectory(disk, file.spec.durability, "node")
            self.close = stack.pop_all().close
        self._state = self._waiting()
        self._report_at_s = time.monotonic() + REPORT_S

    def set_aside(self) -> tuple[str, ...]:
        """Return the paths of this node's files that were set aside and still exist."""
        if self._set_aside and self._directory is not None:  # Otherwise the event loop does no disk I/O.
            with suppress(DiskError):
                self._set_aside = set_aside_paths(self._directory.disk)
        return self._set_aside

    def handle(self, peer: ProcessId, message: StartupRequest | ReadFile) -> Startup | FileContent:
        """Handle another node's request for this node's startup phase or files."""
        if isinstance(message, StartupRequest):
            if message.restart and self._state.phase == RUNNING:
                self._stop(f"the cluster restarts from disk: {message.restart}")
            return self._state
        is_recovering = message.view == self._state.view and self._state.phase in (AGREED, RECOVERED)
        if self._directory is None or peer.node not in self._storages or not is_recovering:
            return FileContent(is_refused=True)
        return serve_file(self._directory.disk, message)

    async def run(self, rpc: NodeClient, make_engine: Callable[[], Engine]) -> ProcessStart:
        """Wait until this node can join or the cluster has recovered."""
        while True:
            states = await self._poll(rpc, self._nodes)
            # The view identifies this attempt: it changes whenever a participant restarts.
            view = hashlib.sha256(repr(sorted((n, s.token) for n, s in states.items())).encode()).hexdigest()[
                :32
            ]
            is_complete = self._gone(states).union(states).issuperset(self._nodes)
            start = None
            if is_complete and all(s.phase == WAITING or s.view == view for s in states.values()):
                try:
                    start = await self._recover(rpc, states, view, make_engine)
                except PeerLostError:
                    self._state = self._waiting()
            elif any(state.phase == RUNNING for state in states.values()):
                start = await self._join(rpc, states, is_complete=is_complete)
            if start is not None:
                self._state = replace(self._state, phase=RUNNING)
                return start
            await asyncio.sleep(POLL_S)

    def _waiting(self) -> Startup:
        state = Startup(os.urandom(16).hex(), WAITING, without=self._file.without)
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

    def _gone(self, states: dict[str, Startup]) -> set[str]:
        """Return the nodes that do not respond and that any responding node lists in ``without``."""
        return {node for state in states.values() for node in state.without if node not in states}

    async def _poll(self, rpc: NodeClient, nodes: Iterable[str], restart: str = "") -> dict[str, Startup]:
        others = [node for node in nodes if node != self._entry.node]
        replies = await asyncio.gather(*(rpc.request(node_of(x), StartupRequest(restart)) for x in others))
        states = {
            node: reply for node, reply in zip(others, replies, strict=True) if isinstance(reply, Startup)
        } | {self._entry.node: self._state}
        self.activity = "the cluster is recovering from disk"
        if absent := [node for node in others if node not in states and node not in self._gone(states)]:
            self.activity = (
                f"recovery needs every node; start {', '.join(absent)}, or, if a host is gone for good, name "
                f"its nodes: crescando up --without {','.join(absent)}"
            )
            if time.monotonic() > self._report_at_s:
                self._report_at_s = time.monotonic() + REPORT_S
                _log.warning("%s is waiting: %s", self._entry.node, self.activity)
        return states

    async def _barrier(self, rpc: NodeClient, phase: int, agreed: dict[str, Startup]) -> dict[str, Startup]:
        """Enter a phase and wait until all agreed nodes have; raise `PeerLostError` if one restarts."""
        self._state = replace(self._state, phase=phase)
        while True:
            states = await self._poll(rpc, agreed)
            if any(
                s.token != agreed[n].token or s.view not in ("", self._state.view) for n, s in states.items()
            ):
                raise PeerLostError
            if len(states) == len(agreed) and all(state.phase >= phase for state in states.values()):
                return states
            await asyncio.sleep(POLL_S)

    async def _recover(
        self, rpc: NodeClient, states: dict[str, Startup], view: str, make_engine: Callable[[], Engine]
    ) -> ProcessStart:
        stores = {state.store: node for node, state in states.items() if state.store}
        if len(stores) > 1:
            raise DiskError(
                str(self._file.data_dir),
                f"{' and '.join(stores.values())} hold data of different stores; check data_dir on each host",
            )
        store, generation = next(iter(stores), view), max(state.generation for state in states.values())
        absent = [node for node in self._nodes if node not in states]
        self._file.leaving_out(absent)  # Each role needs a node.
        storages = [node for node in self._storages if node in states]
        start = self._start_of(generation, {node: states[node] for node in storages})
        self._state = replace(self._state, view=view)
        await self._barrier(rpc, AGREED, states)
        me, directory = self._entry.process, self._directory
        founded: tuple[Engine, Journal] | tuple[()] = ()
        if directory is not None:
            if start and start == directory.marker.prepared:  # The last start was interrupted here.
                await asyncio.to_thread(directory.commit, store, generation, start)
            loop = asyncio.get_running_loop()
            # Files of another start have their own history, so their logs must not be merged with these.
            sources: list[ReadableDisk] = [
                directory.disk if node == me.node else RemoteSource(rpc, loop, node, view)
                for node in sorted(storages, key=lambda node: node != me.node)
                if not start or start in (states[node].start, states[node].prepared)
            ]
            recovery = await asyncio.to_thread(self._read, sources, generation, absent)
            genesis = _Genesis(recovery.state, recovery.position, tuple(absent), tuple(storages))
            self._state = replace(self._state, genesis=msgspec.msgpack.encode(genesis))
            config = self._assembly().config
            _report_replicas(recovery.state, config)
            await asyncio.to_thread(directory.begin, recovery)
            if config.is_member(me):
                founded = await asyncio.to_thread(directory.recover, me, config, recovery, make_engine)
            await asyncio.to_thread(directory.prepare, recovery, view)
        recovered = await self._barrier(rpc, RECOVERED, states)
        await self._commit(store, generation + 1, view, recovered[storages[0]].genesis)
        await self._barrier(rpc, COMMITTED, states)
        assembly = self._assembly()
        if founded or me in (*assembly.names.routers, *assembly.names.supers):
            return ProcessStart(me, assembly, *founded)
        return self._as_joiner()

    def _start_of(self, generation: int, storages: dict[str, Startup]) -> str:
        """Return the cluster start that began the generation to recover; empty if none is recorded."""
        if not generation and len(storages) < len(self._storages):
            absent = ", ".join(node for node in self._storages if node not in storages)
            raise DiskError(
                str(self._file.data_dir),
                f"cannot start without {absent}: no other node has stored data; check data_dir on each host, "
                "or start every node",
            )
        starts = {state.start: node for node, state in storages.items() if state.generation == generation}
        if len(starts) > 1:
            raise DiskError(
                str(self._file.data_dir),
                f"{' and '.join(starts.values())} were started separately and may hold different writes; "
                "stop one and start the cluster --without it; its files are set aside when it rejoins",
            )
        return next(iter(starts), "")

    def _read(self, sources: list[ReadableDisk], generation: int, absent: Collection[str]) -> Recovery:
        """Read a generation; if rows are missing, name the change that caused it."""
        try:
            recovery = Recovery(sources, generation)
        except MissingReplicaError as error:
            if unlisted := ", ".join(node for node in error.nodes if node not in self._storages):
                problem = (
                    f"some rows are stored only on {unlisted}, which the cluster file no longer lists; raise "
                    "storages.count again, start the cluster, and move the rows with 'crescando contract' "
                    "before you lower it"
                )
            elif any(node in absent for node in error.nodes or self._storages):
                problem = (
                    f"cannot start without {', '.join(absent)}: the other nodes do not cover every key "
                    f"range; start {' or '.join(error.nodes or absent)} with its data directory, on any "
                    "host, or restore a backup into a new cluster"
                )
            else:
                problem = (
                    f"some rows have no replica left; mount the data directory of "
                    f"{', '.join(error.nodes or self._storages)} and start again, or, if it is lost, restore "
                    "a backup into a new cluster"
                )
            raise DiskError(str(self._file.data_dir), problem) from error
        if recovery.missing:
            _log.warning(
                "recovering without the files of %s; any write that only those files hold is missing",
                ", ".join(recovery.missing),
            )
        return recovery

    async def _commit(self, store: str, generation: int, start: str, genesis: bytes) -> None:
        if self._directory is not None:
            await asyncio.to_thread(self._directory.commit, store, generation, start)
            self._set_aside = await asyncio.to_thread(set_aside_paths, self._directory.disk)
        self._state = replace(self._state, store=store, generation=generation, start=start, genesis=genesis)
        self.absent = self._genesis().absent

    def _genesis(self) -> _Genesis:
        return msgspec.msgpack.decode(self._state.genesis, type=_Genesis)

    def _assembly(self) -> Assembly:
        spec, genesis = self._file.spec, self._genesis()
        entries = [entry for entry in self._file.entries if entry.node not in genesis.absent]
        routers, storages, supers = (
            tuple(entry.process for entry in entries if entry.role == role)
            for role in ("router", "storage", "super")
        )
        # Standbys take the places of absent founders.
        names = InitialProcesses(
            routers[: spec.routers], storages[: spec.storages], supers[: spec.supers], routers[spec.routers :]
        )
        return resume_assembly(spec, genesis.state, genesis.position, genesis.storages, names)

    def _as_joiner(self) -> ProcessStart:
        me = self._entry.process._replace(incarnation=time.time_ns() // 1_000_000)
        return ProcessStart(
            me, self._assembly(), None, self._directory.journal(me) if self._directory else None
        )

    async def _join(
        self, rpc: NodeClient, states: dict[str, Startup], *, is_complete: bool
    ) -> ProcessStart | None:
        """Join the running cluster; None if it is not ready, or must first restart from disk."""
        running = [node for node, state in states.items() if state.phase == RUNNING]
        replies = await asyncio.gather(*(rpc.ask(node_of(node)) for node in running))
        described = {node: reply for node, reply in zip(running, replies, strict=True) if reply is not None}
        loss = self._loss(states, described)
        if loss:
            if is_complete and self._file.restart:
                await self._poll(rpc, states, loss)
            self.activity = f"{loss}; restart every node to recover from disk"
            return None
        if not any(each.config and any(host.is_ready for host in each.hosts) for each in described.values()):
            return None
        current, own = states[running[0]], self._state
        is_foreign = own.store not in ("", current.store) or own.generation > current.generation
        if self._directory is not None and is_foreign:
            raise DiskError(
                self._directory.disk.describe(MARKER),
                "does not belong to the running cluster; check data_dir, or move the directory away",
            )
        await self._commit(current.store, current.generation, current.start, current.genesis)
        return self._as_joiner()

    def _loss(self, states: dict[str, Startup], described: dict[str, NodeStatus]) -> str:
        """Return what the running cluster has lost for good. An unreachable node may still be alive."""

        def is_gone(process: ProcessId) -> bool:
            if process.node in states and states[process.node].phase == WAITING:
                return True
            if process.node in self._gone(states):
                return True
            return process.node in described and any(
                x.process != process for x in described[process.node].hosts
            )

        routers = [each for each in described.values() if each.config]
        newest = max(routers, key=lambda each: each.hosts[0].position, default=None)
        members = newest.routers if newest else [x.process for x in self._file.entries if x.role == "router"]
        n_gone = sum(map(is_gone, members))
        if n_gone == len(members) or (newest is not None and 2 * n_gone >= len(members)):
            return "a majority of the routers has restarted"
        if newest is not None:
            config = decode_config(newest.config)
            if any(all(map(is_gone, each.owners)) for each in config.replica_sets() if each.owners):
                return "every replica of a key range has restarted"
        return ""


def _report_replicas(state: State, config: StoreConfig) -> None:
    """Log a start that changes the number of replicas or cannot provide them."""
    if not state.replication or not isinstance(config, Rubberband):
        return
    ring = config.ring
    if ring.promised != state.replication:
        _log.warning(
            "cluster.replication has changed: each row gets %d replicas instead of %d, on %d storage nodes",
            ring.promised,
            state.replication,
            len(ring.processes),
        )
    if ring.replication < ring.promised:
        _log.warning(
            "the cluster starts under-replicated, with %d of %d replicas", ring.replication, ring.promised
        )
