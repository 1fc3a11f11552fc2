"""Recover a cluster from its data directories, once the `verdict` permits an attempt.

The nodes poll each other through three barriers:

1. `AGREED`: all have seen the same set of waiting nodes, so no log can grow any more.
2. `RECOVERED`: every storage node has written the new generation, so the old one may be deleted.
3. `COMMITTED`: every ``store.json`` names the new generation, so writes may begin.

If a node restarts in between, its random token changes and all start over. A *generation* is the set of files
written since one start of the cluster; see `composition.durability.directory`.
"""

import asyncio
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from crescando.cluster.nodes.clusterfile import ClusterFile
from crescando.cluster.nodes.recovery.census import Census
from crescando.cluster.nodes.recovery.genesis import Genesis, ProcessStart, resumed_genesis
from crescando.cluster.nodes.recovery.polling import ABSENCE_S, POLL_S, Poller
from crescando.cluster.nodes.recovery.remote_disk import PeerLostError, RemoteSource
from crescando.cluster.nodes.recovery.verdict import Action, Verdict, decide
from crescando.cluster.nodes.states import LifeCycle
from crescando.common.logs import get_logger
from crescando.composition.durability.directory import DataDirectory
from crescando.composition.durability.disk import ReadableDisk
from crescando.composition.durability.findings import findings_of
from crescando.composition.durability.format import State
from crescando.composition.durability.recovery import Recovery
from crescando.composition.durability.roster_file import RosterFile
from crescando.engine.base import Engine
from crescando.roles.protocol.discovery import Phase, Startup
from crescando.roles.protocol.findings import Findings, node_of_directory
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig, decode_config

_RECOVERING = "the cluster is recovering from disk"

_log = get_logger(__name__)


class UnprovenError(Exception):
    """The logs do not permit a start."""

    def __init__(self, findings: Findings) -> None:
        super().__init__()
        self.findings = findings


class DiskRecovery:
    """One node's part in one attempt. `directory` is None unless it is a storage node."""

    def __init__(
        self,
        file: ClusterFile,
        poller: Poller,
        census: Census,
        directory: DataDirectory | None,
        life: LifeCycle,
    ) -> None:
        self._life = life
        self._file, self._poller, self._census, self._directory = file, poller, census, directory
        self._entry, self._storages = file.entry(poller.node), census.storages
        self._roster = census.next_roster()
        evidence = census.evidence()
        self._generation, self._start = evidence.generation, evidence.start
        self._store = next((each.store for each in self._storages.values() if each.store), census.view)

    async def run(self, stored: RosterFile, make_engine: Callable[[], Engine]) -> ProcessStart | None:
        """Return this node's initial process, if any.

        Raises `PeerLostError` or `UnprovenError` if all must start over.
        """
        poller, view, directory = self._poller, self._census.view, self._directory
        poller.state = replace(poller.state, view=view)
        await self._barrier(Phase.AGREED)
        start = None if directory is None else await self._restore(directory, make_engine)
        recovered = await self._barrier(Phase.RECOVERED)
        encoded = recovered[next(iter(self._storages))].genesis
        genesis = msgspec.msgpack.decode(encoded, type=Genesis)
        stored.save(genesis.roster)
        if directory is not None and not poller.state.disk_fault:
            await asyncio.to_thread(directory.commit, self._store, self._generation + 1, view)
        poller.state = replace(
            poller.state, store=self._store, generation=self._generation + 1, start=view, genesis=encoded
        )
        await self._barrier(Phase.COMMITTED)
        return start or genesis.start_of(self._entry)

    async def _barrier(self, phase: Phase) -> dict[str, Startup]:
        """Enter a phase and wait until all agreed nodes have."""
        poller, agreed, view = self._poller, self._census.states, self._census.view
        poller.state = replace(poller.state, phase=phase)
        clock = asyncio.get_running_loop().time
        complete_s = clock()
        while True:
            states = await poller.poll(agreed)
            if any(x.token != agreed[node].token or x.view not in ("", view) for node, x in states.items()):
                raise PeerLostError
            if silent := [node for node in agreed if node not in states]:
                if clock() > complete_s + ABSENCE_S:
                    raise PeerLostError
                self._life.recover(
                    f"recovery has lost {poller.describe(silent)}; read the log there, and start it again"
                )
            else:
                complete_s = clock()
                self._life.recover(_RECOVERING)
                if all(each.phase >= phase for each in states.values()):
                    return states
            # The others would wait forever if they have found a node that this one has not counted.
            if phase == Phase.AGREED and (await poller.take_census()).states.keys() - agreed.keys():
                raise PeerLostError
            await asyncio.sleep(POLL_S)

    async def _restore(
        self, directory: DataDirectory, make_engine: Callable[[], Engine]
    ) -> ProcessStart | None:
        """Read the old generation, and write this storage node's part of the new one."""
        poller, census = self._poller, self._census
        directory.level = census.level
        was_interrupted = self._start and self._start == directory.marker.prepared
        if was_interrupted and not poller.state.disk_fault:
            await asyncio.to_thread(directory.commit, self._store, self._generation, self._start)
        recovery = await self._read(directory)
        findings = findings_of(recovery)
        verdict = self._permission(findings)
        genesis = resumed_genesis(
            self._file.spec,
            self._roster,
            recovery.state,
            recovery.position,
            census.last_routers,
            census.spared,
            census.level,
            is_min_replicas_unset=census.is_min_replicas_unset,
        )
        if needed := tuple(each.node for each in genesis.initial("storage") if each.node in census.spared):
            verdict = self._permission(replace(findings, indispensable=needed))
        caveat = verdict.reason
        if verdict.may_lose and (tables := recovery.tables_after_fallbacks()):
            caveat += (
                "; tables that were created or altered since may also lack earlier rows, or violate their "
                f"constraints: {', '.join(tables)}"
            )
        if caveat:
            _log.warning("recovering, although %s", caveat)
        loss = caveat if verdict.may_lose else ""
        genesis = replace(genesis, previous_start=self._start, possible_loss=loss)
        poller.state = replace(poller.state, genesis=msgspec.msgpack.encode(genesis))
        config = decode_config(genesis.config)
        _report_replicas(recovery.state, config)
        if poller.state.disk_fault:
            return None
        await asyncio.to_thread(directory.begin, recovery)
        if start := genesis.start_of(self._entry):
            start.engine, start.journal = await asyncio.to_thread(
                directory.recover, start.me, config, recovery, make_engine
            )
        # An outdated replica can have rows that the start drops, such as those of a table rewritten since.
        # A damaged one can have the only copy of the lost writes.
        is_damaged = self._entry.node in map(node_of_directory, findings.damage)
        keeps_old = verdict.may_lose and (is_damaged or recovery.falls_back_on(directory.disk))
        await asyncio.to_thread(directory.prepare, recovery, census.view, keeps_old=keeps_old)
        return start

    async def _read(self, directory: DataDirectory) -> Recovery:
        """Read the logs of the generation on all nodes."""
        loop, own, census = asyncio.get_running_loop(), self._entry.node, self._census
        # Files of another start have their own history, so their logs must not be merged with these.
        holders = [
            node
            for node, each in self._storages.items()
            if not self._start or self._start in (each.start, each.prepared)
        ]
        sources: list[ReadableDisk] = [
            directory.disk if node == own else RemoteSource(self._poller.rpc, loop, node, census.view)
            for node in sorted(holders, key=lambda node: node != own)
        ]
        return await asyncio.to_thread(
            Recovery, sources, self._generation, report=self._life.recover, is_tolerant=True
        )

    def _permission(self, findings: Findings) -> Verdict:
        verdict = decide(self._census.evidence(findings=findings))
        if verdict.action is not Action.START:
            raise UnprovenError(findings)
        return verdict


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
