"""A data directory: its lock, its format marker and its generations.

Each start of a store begins a *generation*, a subdirectory for its logs and checkpoints. The previous one
stays valid until the marker, ``store.json``, names the new one, so recovery can be interrupted. A generation
is deleted only if recovery read it from this disk. Any other is kept for the operator (see `set_aside`).
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from posixpath import basename
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.common.logs import get_logger
from crescando.common.paths import local_path
from crescando.composition.durability.catalog import directory_of
from crescando.composition.durability.disk import TEMP_SUFFIX, Disk, ReadableDisk, damaged
from crescando.composition.durability.format import MARKER as MARKER
from crescando.composition.durability.format import VERSION, Marker
from crescando.composition.durability.journal import DiskJournal
from crescando.composition.durability.local_disk import LocalDisk, LocalSource
from crescando.composition.durability.lock import LOCK, PARTICIPANTS, SHARED_LOCK, DirectoryLock
from crescando.composition.durability.log import close_log, segment_path, segments
from crescando.composition.durability.manifest import MANIFEST, read_manifest
from crescando.composition.durability.recovery import (
    DamagedCheckpointError,
    Recovery,
    Reusable,
    generation_path,
)
from crescando.composition.durability.row_files import unlisted_files
from crescando.composition.durability.sealed_json import is_intact, sealed
from crescando.composition.durability.set_aside import (
    HINT,
    SET_ASIDE,
    describe_set_aside,
    set_aside_generation,
    set_aside_paths,
    set_aside_segment,
)
from crescando.composition.runtime.scan_threads import ScanThreads
from crescando.engine.base import Engine
from crescando.errors import DiskError
from crescando.levels import DISK_FORMATS, LEVEL, PREVIOUS_LEVEL
from crescando.routing.store import StoreConfig
from crescando.spec import Durability
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.composition.durability import roster_file
else:
    lazy_import(globals(), "crescando.composition.durability", "roster_file")

_OTHER_KIND = {
    "embedded": "belongs to an embedded store; back it up and restore it into the cluster",
    "node": "belongs to a cluster node; start the cluster and connect to it",
    "backup": "is a backup; restore it into a store",
    SET_ASIDE: "holds files that were set aside; open a copy of it as an embedded store",
}

_CLOSE_S = 10.0
"""How long closing waits for the disk's thread, which can no longer change anything."""

_IGNORED = {LOCK, SHARED_LOCK, PARTICIPANTS, MARKER + TEMP_SUFFIX, "lost+found", ".DS_Store"}

_log = get_logger(__name__)


class _Version(msgspec.Struct):
    format: int


def read_marker(source: ReadableDisk) -> Marker | None:
    """Return a data directory's marker, or None if the directory is empty.

    Raises
    ------
    DiskError
        If the directory holds something else, or a newer format.
    """
    names = set(source.names(""))
    if names <= _IGNORED:
        return None
    if MARKER not in names:
        raise DiskError(
            source.describe(""),
            f"is not empty and has no {MARKER}{_node_remedy(names)}; choose a store or an empty directory",
        )
    data = source.read(MARKER)
    try:
        version = msgspec.json.decode(data, type=_Version).format
        if version > VERSION:
            raise DiskError(
                source.describe(MARKER),
                f"has disk format {version}, but this release reads up to {VERSION}; upgrade crescando",
            )
        if not is_intact(data):
            raise msgspec.DecodeError("its checksum is wrong")
        return msgspec.json.decode(data, type=Marker)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise damaged(source, MARKER, f"is not a valid store marker: {error}{_node_remedy(names)}") from error


def _node_remedy(names: set[str]) -> str:
    return " (if other nodes have the rows, move this directory away)" if roster_file.ROSTER in names else ""


def checked_root(path: str | os.PathLike[str]) -> Path:
    """Return the absolute path of a data directory, or of a place for one; otherwise raise `DiskError`."""
    root = local_path(path, "the directory").absolute()
    if root.exists() and not root.is_dir():
        raise DiskError(str(root), "is a file; a store needs a directory")
    read_marker(LocalSource(root))  # Before the lock file is created in an unrelated directory.
    return root


def check_kind(source: ReadableDisk, marker: Marker, kind: str) -> None:
    """Raise `DiskError` unless a store of this kind may open the directory."""
    # Opening would rewrite a backup, or let one node's possibly outdated replica supersede the others.
    if marker.kind != kind and (marker.kind, kind) != (SET_ASIDE, "embedded"):
        raise DiskError(source.describe(""), _OTHER_KIND.get(marker.kind, "is of an unknown kind"))


def restored(
    me: ProcessId, config: StoreConfig, recovery: Recovery, make_engine: Callable[[], Engine]
) -> tuple[Engine, Reusable | None]:
    """Return an engine with the rows of an initial storage process. This only reads."""
    tables = {each.id for each in config.tables if config.stores(me, each.id)}
    while True:
        engine = make_engine()
        try:
            if recovery.state.routing is None:
                return engine, recovery.restore(me, config.owned_arcs(me), engine, make_engine)
            return engine, recovery.restore_tables(me, tables, engine, make_engine)
        except DamagedCheckpointError as error:
            recovery.exclude(error)


def _is_sole_replica(me: ProcessId, config: StoreConfig, recovery: Recovery) -> bool:
    """Return whether a process was and remains the only one, with files of a format that logs progress."""
    names = [each.name for each in recovery.replicas if each.logs_progress]
    return len(recovery.replicas) == 1 and names == [directory_of(me)] and set(config.storages) == {me}


@contextmanager
def locked(path: str | os.PathLike[str], kind: type[LocalDisk] = LocalDisk) -> Iterator[LocalDisk]:
    """Create a data directory if necessary and hold its lock.

    Raises
    ------
    DiskError
        If it is in use, read-only or not a data directory.
    """
    root = checked_root(path)
    with ExitStack() as stack:
        lock = DirectoryLock(root)
        stack.callback(lock.release)
        thread = ScanThreads(1, "crescando-disk")
        stack.callback(thread.close, _CLOSE_S)
        disk = stack.enter_context(closing(kind(lock, thread)))
        owner = os.getpid()
        try:
            yield disk
        finally:
            if os.getpid() != owner:  # A forked child must not release its parent's lock.
                stack.pop_all()


class DataDirectory:
    """The generations on one disk.

    To start: `begin`, `recover` for each storage process, `prepare`, then `commit`. In a cluster, `start`
    identifies the attempt; a node that joins a running cluster only calls `commit`.

    Attributes
    ----------
    level : int
        The level whose disk format `prepare` and `commit` record. A node sets it to that of its cluster.
    """

    def __init__(
        self, disk: Disk, settings: Durability, kind: str = "embedded", *, is_shared: bool = False
    ) -> None:
        self.disk, self._is_shared = disk, is_shared
        self._settings = settings
        marker = read_marker(disk)
        self._kind = kind
        self.level = LEVEL
        # A new node may be about to join a cluster that can still be rolled back.
        self.marker = marker or Marker(DISK_FORMATS[PREVIOUS_LEVEL if kind == "node" else LEVEL], "", 0, kind)
        check_kind(disk, self.marker, kind)
        self._generation = self.marker.generation
        if marker is None:
            self._write_marker(self.marker)

    def begin(self, recovery: Recovery) -> None:
        """Start the generation after the recovered one, discarding an interrupted attempt at it."""
        generation = recovery.generation + 1
        self.remove_unreferenced(recovery)
        if self.marker.prepared:
            self._write_marker(replace(self.marker, prepared=""))
        for number in self._generations():
            if number > generation:
                raise damaged(self.disk, MARKER, f"is older than {generation_path(number)}")
        root = generation_path(generation)
        folders = [f"{root}/{name}" for name in self.disk.names(root)]
        has_writes = any(self._has_own_log(folder, recovery) for folder in folders)
        is_ahead = any(
            read_manifest(self.disk, folder).position > recovery.position
            for folder in folders
            if MANIFEST in self.disk.names(folder)
        )
        if has_writes or (is_ahead and self._kind != "node"):
            raise damaged(self.disk, MARKER, f"is older than the writes in {root}")
        if is_ahead:  # That attempt read a disk that is absent now.
            set_aside_generation(self.disk, self.marker, generation)
        self.disk.remove(root)
        self._generation = generation

    def _has_own_log(self, folder: str, recovery: Recovery) -> bool:
        """Return whether a process of the next generation has logged more than it has linked."""
        old = f"{generation_path(recovery.generation)}/{basename(folder)}"
        linked = segments(self.disk, old)
        for number in segments(self.disk, folder):
            data = self.disk.read(segment_path(folder, number))
            if data and not (number in linked and data == self.disk.read(segment_path(old, number))):
                return True
        return False

    def remove_unreferenced(self, recovery: Recovery) -> None:
        """Delete what an interrupted checkpoint or start has left, since it may fill the disk."""
        self.disk.remove(MARKER + TEMP_SUFFIX)
        self._remove_replaced()
        for replica in recovery.replicas:
            if replica.source is self.disk and replica.damage is None:
                folder = replica.folder
                drafts = [f"{folder}/{x}" for x in self.disk.names(folder) if x.endswith(TEMP_SUFFIX)]
                for path in (*drafts, *unlisted_files(self.disk, folder, replica.manifest.file_sizes)):
                    self.disk.remove(path)

    def recover(
        self,
        me: ProcessId,
        config: StoreConfig,
        recovery: Recovery,
        make_engine: Callable[[], Engine],
        *,
        is_full: bool = False,
    ) -> tuple[Engine, DiskJournal]:
        """Recover an initial storage process's rows and write its first checkpoint.

        If the disk `is_full`, a process whose own files have all rows continues their log instead.
        """
        engine, reusable = restored(me, config, recovery, make_engine)
        local = reusable if reusable is not None and reusable.checkpoint.source is self.disk else None
        if is_full and local is not None and _is_sole_replica(me, config, recovery):
            (replica,) = recovery.replicas
            self._set_torn_segments_aside(recovery)
            journal = self.journal(me, close_log(self.disk, replica.folder, replica.last_number))
            replica.torn_segment = ""
            journal.continue_from(local.checkpoint, config, recovery.position)
            return engine, journal
        journal = self.journal(me)
        for _ in journal.initialize(config, recovery.position, engine, local):
            recovery.progress.update("writing the rows that have changed")
        return engine, journal

    def journal(self, me: ProcessId, first_segment: int = 1) -> DiskJournal:
        """Return the journal of a process that starts empty."""
        root = generation_path(self._generation)
        return DiskJournal(
            self.disk,
            root,
            me,
            self._settings,
            keeps_receipts=self._is_shared,
            first_segment=first_segment,
            on_level=self.raise_level,
        )

    def raise_level(self, level: int) -> None:
        """Record the disk format of a level before anything is written in it, unless the marker has it."""
        if DISK_FORMATS[level] > self.marker.format:
            self._write_marker(replace(self.marker, format=DISK_FORMATS[level]))

    def _set_torn_segments_aside(self, recovery: Recovery) -> None:
        # An invalid last record is usually an interrupted write, but it may be a damaged, acknowledged one.
        for segment in recovery.torn_segments(self.disk):
            set_aside_segment(self.disk, segment)

    def prepare(self, recovery: Recovery, start: str = "", *, keeps_old: bool = False) -> None:
        """Record that the new generation is complete. With `keeps_old`, the old one will be set aside."""
        self._set_torn_segments_aside(recovery)
        self._remove_replaced()
        replaced = recovery.generation if self.disk in recovery.sources and not keeps_old else 0
        disk_format = max(self.marker.format, DISK_FORMATS[self.level])  # The old one is still current.
        self._write_marker(replace(self.marker, format=disk_format, prepared=start, replaced=replaced))

    def commit(self, store: str, generation: int, start: str = "") -> None:
        """Make a generation the current one, and delete or set aside the earlier ones."""
        old = self.marker
        self._remove_replaced()
        if start and start not in (old.start, old.prepared) and generation in self._generations():
            set_aside_generation(self.disk, old, generation)
        replaced = old.replaced if start == old.prepared and old.replaced < generation else 0
        self._write_marker(
            Marker(DISK_FORMATS[self.level], store, generation, self._kind, start, "", replaced)
        )
        self._generation = generation
        self._remove_replaced()
        for number in self._generations():
            if number < generation:
                set_aside_generation(self.disk, replace(old, store=store), number)
        if paths := set_aside_paths(self.disk):
            _log.warning("%s; %s", describe_set_aside(paths), HINT)

    def check_writable(self) -> None:
        """Raise `DiskError` unless a small file can be written."""
        self._write_marker(self.marker)

    def discard_rows(self) -> None:
        """Delete the current generation, whose writes the cluster must have, and an attempt at the next."""
        self.disk.remove(generation_path(self.marker.generation))
        if self._generation > self.marker.generation and not self.marker.prepared:
            self.disk.remove(generation_path(self._generation))

    def set_rows_aside(self) -> None:
        """Keep the current generation for the operator, and out of any recovery."""
        if self.marker.generation in self._generations():
            set_aside_generation(self.disk, self.marker, self.marker.generation)

    def _remove_replaced(self) -> None:
        if 0 < self.marker.replaced < self.marker.generation:
            self.disk.remove(generation_path(self.marker.replaced))

    def _generations(self) -> list[int]:
        numbers = (x.removeprefix("generation-") for x in self.disk.names("") if x.startswith("generation-"))
        return [int(number) for number in numbers if number.isdecimal()]

    def _write_marker(self, marker: Marker) -> None:
        data = msgspec.json.encode(marker)
        self.disk.write(MARKER, sealed(data) if marker.kind == "node" else data)
        self.marker = marker
