"""Assemble a cluster that continues from stored data."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace

from crescando.composition.assembly import Assembly, Names
from crescando.durability.convert import with_state
from crescando.durability.directory import DataDirectory
from crescando.durability.disk import Disk
from crescando.durability.format import State
from crescando.durability.recovery import Recovery
from crescando.engine.base import Engine
from crescando.roles.storage.persistence import Journal
from crescando.routing.rubberband.config import Rubberband
from crescando.spec import ClusterSpec
from crescando.types import ProcessId, instance_of


def resumed(spec: ClusterSpec, state: State, position: int, nodes: Collection[str]) -> Assembly:
    """Return the assembly of a generation that continues after a log position.

    The stored ring is kept if its replication is unchanged and all its nodes are among `nodes`.
    """
    names = Names.of(spec)
    storages, ring_ids = names.storages, None
    placed = dict(state.ring)
    is_complete = len(state.ring) == len(placed) >= spec.replication and placed.keys() <= set(nodes)
    if is_complete and state.replication == spec.replication:
        storages, ring_ids = tuple(ProcessId("storage", node, 1) for node in placed), list(placed.values())
    genesis = Rubberband.genesis(
        storages=storages, replication=spec.replication, supers=names.supers, ring_ids=ring_ids
    )
    # Hidden row keys contain log positions, so positions must never repeat.
    assembly = Assembly(spec, config=with_state(genesis, state), learned=max(0, instance_of(position)))
    assembly.names = replace(names, storages=storages)
    return assembly


class LocalStore:
    """Recovers a cluster whose storage processes all share one disk.

    `new_id` identifies the store if the disk is empty.
    """

    def __init__(self, disk: Disk, spec: ClusterSpec, make_engine: Callable[[], Engine], new_id: str) -> None:
        self._make_engine = make_engine
        self._directory = directory = DataDirectory(disk, spec.durability)
        marker = directory.marker
        recovery = Recovery([disk], marker.generation)
        is_same_size = len(recovery.state.ring) == spec.storages
        nodes = [process.node for process in Names.of(spec).storages if is_same_size]
        self.assembly = resumed(spec, recovery.state, recovery.position, nodes)
        directory.begin(marker.generation + 1)
        self._founders = {
            me: directory.found(me, self.assembly.config, recovery, make_engine)
            for me in self.assembly.names.storages
        }
        directory.commit(marker.store or new_id, marker.generation + 1)

    def storage(self, me: ProcessId) -> tuple[Engine, Journal]:
        """Return the engine and the journal of a storage process that is about to start."""
        return self._founders.pop(me, None) or (self._make_engine(), self._directory.journal(me))
