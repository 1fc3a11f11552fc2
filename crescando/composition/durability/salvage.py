"""Recover a cluster without a data directory from the memory of its storage processes.

`cluster.nodes.recovery.participant` makes each process write a checkpoint into memory. A process executes a
prefix of the operations on its ranges, so each range is taken from the replica with the highest position,
which has every write that any other has.
"""

from collections.abc import Sequence

from crescando.composition.durability import format as stored
from crescando.composition.durability.catalog import directory_of
from crescando.composition.durability.checkpoint import CheckpointWriter
from crescando.composition.durability.disk import MemoryDisk, ReadableDisk
from crescando.composition.durability.log import LogWriter
from crescando.composition.durability.recovery import Recovery, generation_path
from crescando.engine.base import Engine
from crescando.types import ProcessId, Scope


def dump(me: ProcessId, engine: Engine, position: int, state: stored.State, held: Scope) -> MemoryDisk:
    """Return a directory with a checkpoint of an idle engine."""
    disk, folder = MemoryDisk(), f"{generation_path(0)}/{directory_of(me)}"
    manifest = stored.Manifest(LogWriter(disk, folder).number, position, state, held)
    for _ in CheckpointWriter(disk, folder).begin(engine, manifest, held):
        pass
    return disk


class Salvage(Recovery):
    """Recovery from the directories that `dump` returned. A range that none of them holds is empty."""

    def __init__(self, sources: Sequence[ReadableDisk]) -> None:
        super().__init__(sources, 0)
