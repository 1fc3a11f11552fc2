"""Prepare the data directory of a storage node that joins a running cluster.

Its former files are read as a cache for its refill. They stay until that is complete, except in these cases:

- The cluster has all their writes, and either the disk is short of space, or they belong to a generation that
  was recovered without this node. They are deleted.
- The other replicas have contradicted them, or they may hold the only copy of a write. They are set aside.
"""

from collections.abc import Callable

from crescando.cluster.nodes.recovery.genesis import Genesis, ProcessStart
from crescando.common.logs import get_logger
from crescando.composition.durability.directory import DataDirectory
from crescando.composition.durability.disk import UnwritableError
from crescando.composition.durability.former_files import FormerFiles
from crescando.composition.durability.node_disk import NodeDisk
from crescando.levels import level_of
from crescando.roles.protocol.discovery import Startup
from crescando.routing.store import StoreConfig
from crescando.types import instance_of

_log = get_logger(__name__)

ROOM_BYTES = 128 << 20
"""The space that a refill needs for its log, besides that for the rows."""


class Returning:
    """One attempt to join. `leader`, `genesis` and `config` describe the cluster. Its methods block."""

    def __init__(
        self, node: str, directory: DataDirectory, leader: Startup, genesis: Genesis, config: StoreConfig
    ) -> None:
        self._node, self._directory, self._leader, self._genesis = node, directory, leader, genesis
        self._config = config

    def check_disk(self, read_former: Callable[[], FormerFiles]) -> None:
        """Raise `UnwritableError` unless the disk can be written, if necessary without the former files."""
        try:
            self._retried().check_writable()
        except UnwritableError as error:
            if not (error.is_full and self._is_superseded(read_former())):
                raise
            self._make_room()
            self._directory.check_writable()

    def prepare(self, start: ProcessStart, former: FormerFiles) -> None:
        """Enter the cluster's generation, and add the journal and the former rows to `start`."""
        directory, leader, disk = self._directory, self._leader, self._directory.disk
        dismissal = self._config.membership.dismissal_of(self._node)
        space = disk.space() if isinstance(disk, NodeDisk) else None
        if dismissal is not None and dismissal.cause == "rows":
            directory.set_rows_aside()
        elif self._is_superseded(former):
            if directory.marker.start != leader.start:
                directory.discard_rows()
            elif space is not None and space.free_bytes < former.n_bytes + ROOM_BYTES:
                self._make_room()
        directory.level = level_of(self._config)
        directory.commit(leader.store, leader.generation, leader.start)
        is_kept = former.checkpoint is not None and bool(disk.names(former.checkpoint.folder))
        journal = directory.journal(start.me)
        journal.predecessor = former.checkpoint if is_kept else None
        start.journal, start.former = journal, former.rows

    def _is_superseded(self, former: FormerFiles) -> bool:
        """Return whether other members hold every write in the former files."""
        config, genesis, start = self._config, self._genesis, self._directory.marker.start
        if config.pending or any(each.node == self._node for each in config.storages):
            return False
        was_recovered = self._node in genesis.spared and start == genesis.previous_start
        return start == self._leader.start or (
            was_recovered and instance_of(former.position) <= genesis.learned
        )

    def _make_room(self) -> None:
        _log.warning("%s deletes its outdated rows, because its disk is nearly full", self._node)
        self._retried().discard_rows()

    def _retried(self) -> DataDirectory:
        if isinstance(self._directory.disk, NodeDisk):
            self._directory.disk.retry()
        return self._directory
