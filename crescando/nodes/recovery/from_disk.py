"""Recover a cluster from its data directories, once `census` finds that enough nodes are present.

The nodes poll each other through three barriers:

1. `AGREED`: all have seen the same set of waiting nodes, so no log can grow any more.
2. `RECOVERED`: every storage node has written the new generation, so the old one may be deleted.
3. `COMMITTED`: every ``store.json`` names the new generation, so writes may begin.

If a node restarts in between, its random token changes and all start over. A *generation* is the set of files
written since one start of the cluster; see `durability.directory`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection

import msgspec
from msgspec.structs import replace

from crescando._logs import get_logger
from crescando.durability.directory import DataDirectory
from crescando.durability.disk import ReadableDisk
from crescando.durability.format import State
from crescando.durability.recovery import MissingReplicaError, Recovery
from crescando.durability.roster_file import RosterFile
from crescando.engine.base import Engine
from crescando.errors import DiskError
from crescando.nodes.clusterfile import ClusterFile
from crescando.nodes.recovery.census import Census
from crescando.nodes.recovery.genesis import Genesis, ProcessStart, resumed_genesis
from crescando.nodes.recovery.polling import ABSENCE_S, POLL_S, Poller
from crescando.nodes.recovery.remote_disk import PeerLostError, RemoteSource
from crescando.nodes.states import LifeCycle
from crescando.protocol.discovery import Phase, Startup
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig, decode_config

_RECOVERING = "the cluster is recovering from disk"

_log = get_logger(__name__)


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
        self._absent = [x.node for x in self._roster.nodes if x.role == "storage" and x.standing == "absent"]
        self._generation = max(each.generation for each in self._storages.values())
        self._store, self._start = self._stored_store(), self._stored_start()

    async def run(self, stored: RosterFile, make_engine: Callable[[], Engine]) -> ProcessStart | None:
        """Return this node's initial process, if any; raises `PeerLostError` if all must start over."""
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

    def _stored_store(self) -> str:
        stores = {each.store: node for node, each in self._storages.items() if each.store}
        if len(stores) > 1:
            raise self._refusal(
                f"{' and '.join(stores.values())} hold data of different stores; check data_dir on each host"
            )
        return next(iter(stores), self._census.view)

    def _stored_start(self) -> str:
        """Return the cluster start that began the generation to recover; empty if none is recorded."""
        if not self._generation and self._absent:
            raise self._refusal(
                f"cannot start without {', '.join(self._absent)}: no other node has stored data; check "
                "data_dir on each host, or start every node"
            )
        recorders = [node for node, each in self._census.states.items() if each.layout is not None]
        if not self._generation and recorders:
            raise self._refusal(
                f"{', '.join(recorders)} took part in an earlier start, but no storage node has data; mount "
                f"the data directory of {', '.join(self._storages)}, or, to found an empty cluster, delete "
                f"that of {', '.join(recorders)} too"
            )
        starts = {x.start: node for node, x in self._storages.items() if x.generation == self._generation}
        if len(starts) > 1:
            raise self._refusal(
                f"{' and '.join(starts.values())} were started separately and may hold different writes; "
                "stop one and start the cluster --without it; its files are set aside when it rejoins"
            )
        return next(iter(starts), "")

    async def _restore(
        self, directory: DataDirectory, make_engine: Callable[[], Engine]
    ) -> ProcessStart | None:
        """Read the old generation, and write this storage node's part of the new one."""
        poller, census = self._poller, self._census
        was_interrupted = self._start and self._start == directory.marker.prepared
        if was_interrupted and not poller.state.disk_fault:
            await asyncio.to_thread(directory.commit, self._store, self._generation, self._start)
        recovery = await self._read(directory)
        genesis = resumed_genesis(
            self._file.spec,
            self._roster,
            recovery.state,
            recovery.position,
            census.last_routers,
            census.spared,
        )
        genesis = replace(genesis, previous_start=self._start)
        if needed := [each.node for each in genesis.initial("storage") if each.node in census.spared]:
            self._require(needed)
            fault = census.states[needed[0]].disk_fault
            raise self._refusal(f"{needed[0]} has the last replica of some rows, but {fault}")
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
        await asyncio.to_thread(directory.prepare, recovery, census.view)
        return start

    async def _read(self, directory: DataDirectory) -> Recovery:
        """Read the generation, unless a missing directory may hold later writes."""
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
        absent = [x.node for x in self._roster.nodes if x.role == "storage" and x.node in census.required]
        try:
            recovery = await asyncio.to_thread(
                Recovery,
                sources,
                self._generation,
                report=self._life.recover,
                skips_damaged=True,
                quiet=census.quiet(self._start),
            )
        except MissingReplicaError as error:
            self._require((*error.nodes, *absent))
            if error.damage:
                raise self._refusal(
                    f"some rows have no complete replica: {'; '.join(map(str, error.damage))}; put the "
                    "complete files back, or restore a backup"
                ) from error
            raise self._refusal(self._uncovered(error.nodes)) from error
        unread = {*recovery.missing, *absent}
        is_confirmed = census.confirms(self._start, recovery.state, recovery.position)
        is_proven = is_confirmed or census.outnumbers(self._start, unread)
        self._require(sorted(unread.difference(absent) if is_proven else unread))
        intact = {node for node in holders if self._storages[node].store or self._storages[node].prepared}
        lost = [node for node in recovery.missing if node not in intact and node not in census.given_up]
        if lost and not is_proven:
            raise self._refusal(
                f"the files of {', '.join(lost)} are missing, and may hold later writes; mount every data "
                f"directory and start again, or give those writes up: crescando up --without {','.join(lost)}"
            )
        # A damaged log may have been the only record that the other replicas were expelled.
        if recovery.damage and not is_proven:
            raise self._refusal(
                f"{'; '.join(map(str, recovery.damage))}; the other replicas may lack later writes; put the "
                "complete files back, or give those writes up: start the cluster --without that node"
            )
        if recovery.missing:
            _log.warning(
                "recovering without the files of %s; %s",
                ", ".join(recovery.missing),
                "the others hold every acknowledged write"
                if is_proven
                else "any write that only those files hold is missing",
            )
        return recovery

    def _require(self, nodes: Collection[str]) -> None:
        """Start over if the logs name nodes that no roster has, and make all wait for them."""
        census, poller = self._census, self._poller
        if needs := [node for node in nodes if node not in census.states and node not in census.excused]:
            poller.state = replace(poller.state, needs=tuple(needs))
            raise PeerLostError

    def _uncovered(self, missing: Collection[str]) -> str:
        if absent := [node for node in missing or self._absent if node not in self._storages]:
            return (
                f"cannot start without {', '.join(absent)}: the other nodes do not cover every key range; "
                f"start {' or '.join(missing or absent)} with its data directory, on any host, or restore a "
                "backup into a new cluster"
            )
        return (
            f"some rows have no replica left; mount the data directory of "
            f"{', '.join(missing or self._storages)} and start again, or, if it is lost, restore a backup "
            "into a new cluster"
        )

    def _refusal(self, problem: str) -> DiskError:
        return DiskError(str(self._file.data_dir), problem)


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
