"""A data directory: its lock, its format marker and its generations.

Each start of a store begins a generation. Its first checkpoints are written next to the previous
generation, which stays valid until ``store.json`` names the new one; so recovery can be interrupted.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from crescando.durability.disk import DRAFT, Disk, LocalDisk, Source, damaged, make_directory, unwritable
from crescando.durability.format import VERSION, Marker
from crescando.durability.journal import DiskJournal
from crescando.durability.log import segment_path, segments
from crescando.durability.recovery import Recovery, generation_path
from crescando.engine.base import Engine
from crescando.errors import DiskError
from crescando.routing.store import StoreConfig
from crescando.spec import Durability
from crescando.types import ProcessId

MARKER, LOCK = "store.json", "store.lock"

_OTHER_KIND = {
    "embedded": "belongs to an embedded store; back it up and restore it into the cluster",
    "node": "belongs to a cluster node; start the cluster and connect to it",
    "backup": "is a backup; restore it into a store",
}

_IGNORED = {LOCK, MARKER + DRAFT, "lost+found", ".DS_Store"}


class _Version(msgspec.Struct):
    format: int


def read_marker(source: Source) -> Marker | None:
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
            source.describe(""), f"is not empty and has no {MARKER}; choose a store or an empty directory"
        )
    data = source.read(MARKER)
    try:
        version = msgspec.json.decode(data, type=_Version).format
        if version > VERSION:
            raise DiskError(
                source.describe(MARKER),
                f"has disk format {version}, but this release reads up to {VERSION}; upgrade crescando",
            )
        return msgspec.json.decode(data, type=Marker)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise damaged(source, MARKER, f"is not a valid store marker: {error}") from error


@contextmanager
def locked(path: str | os.PathLike[str]) -> Iterator[LocalDisk]:
    """Create a data directory if necessary and hold its lock.

    Raises
    ------
    DiskError
        If it is in use, read-only or not a data directory.
    """
    import filelock

    root = Path(path).expanduser().absolute()
    if root.exists() and not root.is_dir():
        raise DiskError(str(root), "is a file; a store needs a directory")
    disk = LocalDisk(root)
    read_marker(disk)  # Before the lock file is created in an unrelated directory.
    lock = filelock.FileLock(root / LOCK, thread_local=False)
    try:
        make_directory(root)
        lock.acquire(timeout=0)
    except filelock.Timeout:
        raise DiskError(
            str(root), "is in use by another store; close that one, or share it with serve() and connect()"
        ) from None
    except OSError as error:
        raise unwritable(str(root), error) from error
    owner = os.getpid()
    try:
        yield disk
    finally:
        if os.getpid() == owner:  # A forked child shares the lock and must not release it.
            disk.close()
            lock.release()


class DataDirectory:
    """The generations on one disk. To start: `begin`, `found` for each storage process, then `commit`."""

    def __init__(self, disk: Disk, settings: Durability, kind: str = "embedded") -> None:
        self.disk = disk
        self._settings = settings
        marker = read_marker(disk)
        self._kind = kind
        self.marker = marker or Marker(VERSION, "", 0, kind)
        # Opening would rewrite a backup, or let one node's possibly outdated replica supersede the others.
        if self.marker.kind != kind:
            raise DiskError(disk.describe(""), _OTHER_KIND.get(self.marker.kind, "is of an unknown kind"))
        self._generation = self.marker.generation
        if marker is None:
            disk.write(MARKER, msgspec.json.encode(self.marker))

    def begin(self, generation: int) -> None:
        """Start a generation, discarding an interrupted attempt at it."""
        self._generation = generation
        for name in self.disk.names(""):
            if name.startswith("generation-") and name[11:].isdecimal() and int(name[11:]) > generation:
                raise damaged(self.disk, MARKER, f"is older than {name}")
        root = generation_path(generation)
        for name in self.disk.names(root):
            log = f"{root}/{name}"
            if any(self.disk.read(segment_path(log, number)) for number in segments(self.disk, log)):
                raise damaged(self.disk, MARKER, f"is older than the writes in {root}")
        self.disk.remove(root)

    def found(
        self, me: ProcessId, config: StoreConfig, recovery: Recovery, make_engine: Callable[[], Engine]
    ) -> tuple[Engine, DiskJournal]:
        """Recover an initial storage process's rows and write its first checkpoint."""
        engine, same = make_engine(), None
        if recovery.state.routing is None:
            same = recovery.restore(me, config.owned_arcs(me), engine, make_engine)
        else:
            recovery.restore_tables(
                me, {x.id for x in config.tables if config.stores(me, x.id)}, engine, make_engine
            )
        journal = self.journal(me)
        local = (same.folder, same.manifest) if same is not None and same.source is self.disk else None
        journal.found(config, recovery.position, engine, local)
        return engine, journal

    def journal(self, me: ProcessId) -> DiskJournal:
        """Return the journal of a process that starts empty."""
        return DiskJournal(self.disk, generation_path(self._generation), me, self._settings)

    def commit(self, store: str, generation: int) -> None:
        """Make a generation the current one and delete earlier ones."""
        self.marker, self._generation = Marker(VERSION, store, generation, self._kind), generation
        self.disk.write(MARKER, msgspec.json.encode(self.marker))
        for name in self.disk.names(""):
            number = name.removeprefix("generation-")
            if number != name and number.isdecimal() and int(number) < generation:
                self.disk.remove(name)
