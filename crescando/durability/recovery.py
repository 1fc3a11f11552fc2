"""Rebuild any key range from the files that the storage processes wrote in one generation (`directory`).

An operation is recovered if any process logged it. A range is restored from one replica's checkpoint and
log, followed by the later operations in the other logs. A write that spans ranges is thus applied to
all of them or none, even if the crash came before every owner had logged it. Recovery only reads.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain

from crescando.durability import format as stored
from crescando.durability.catalog import directory_of, schemas_of, scope_of, settled, with_counters
from crescando.durability.checkpoint import MANIFEST, load_records, read_chunks, read_manifest
from crescando.durability.disk import TEMP_SUFFIX, ReadableDisk, damaged
from crescando.durability.entries import step_of
from crescando.durability.log import LogReader, segment_path, segments
from crescando.durability.replay import Stream, batches, entries_of, merge_logs, reclaiming
from crescando.engine.base import Engine
from crescando.errors import DiskError
from crescando.roles.storage.bulk.migration_worker import TableChange
from crescando.schema import TableSchema
from crescando.scopes import common, merged, subtract
from crescando.types import FULL_RING, ProcessId, Scope

_log = logging.getLogger(__name__)


def generation_path(generation: int) -> str:
    """Return the directory of a generation."""
    return f"generation-{generation:06}"


class MissingReplicaError(DiskError):
    """No up-to-date replica holds some rows; `nodes` are the members whose directories were not found."""

    nodes: tuple[str, ...] = ()


@dataclass(slots=True)
class StoredReplica:
    """One storage process's directory; `position`, `state` and `scope` are as of the end of its log."""

    source: ReadableDisk
    folder: str
    manifest: stored.Manifest
    position: int
    state: stored.State
    scope: Scope
    has_log: bool = False
    torn_segment: str = ""
    """The path of the segment that ends in an invalid record, if any."""

    @classmethod
    def read(cls, source: ReadableDisk, folder: str) -> StoredReplica:
        """Read a directory's manifest and verify its log."""
        manifest = read_manifest(source, folder)
        replica = cls(source, folder, manifest, manifest.position, manifest.state, scope_of(manifest.ranges))
        log = LogReader(source, folder, manifest.number)
        for record in log:
            replica.has_log = True
            for entry in record.entries:
                replica.position = max(replica.position, entry.position)
                if isinstance(entry, stored.Change):
                    replica.state = entry.state
                    replica.scope = merged(common(replica.scope, scope_of(entry.keeps)))
                elif isinstance(entry, stored.CounterChange):
                    replica.state = with_counters(replica.state, entry.counters)
        if log.torn:
            _log.warning("%s", log.torn)
            # A crash while the log rolls over leaves an empty segment after the torn one.
            paths = (segment_path(folder, number) for number in reversed(segments(source, folder)))
            replica.torn_segment = next(filter(source.read, paths))
        return replica

    @property
    def name(self) -> str:
        """The directory's name."""
        return self.folder.rpartition("/")[2]

    def since_checkpoint(self) -> Stream:
        """Return the entries that the checkpoint does not contain."""
        return entries_of(LogReader(self.source, self.folder, self.manifest.number))

    def after(self, position: int) -> Stream:
        """Return the retained entries above a position."""
        first, present = self.manifest.number, segments(self.source, self.folder)
        while first - 1 in present and position < self.manifest.position:
            first -= 1
        return entries_of(LogReader(self.source, self.folder, first), position)


class Recovery:
    """The content of one generation, across one or more data directories; generation 0 is empty.

    With `partial`, a key range without a replica is empty instead of an error.

    Attributes
    ----------
    position : int
        The highest recovered log position.
    state : State
        The configuration at that position, without the locks and hidden tables of unfinished DDL.
    missing : tuple of str
        The nodes that were members at that position and whose directories were not found.

    Raises
    ------
    DiskError
        If a file is damaged, or no up-to-date replica holds some key range.
    """

    def __init__(self, sources: Sequence[ReadableDisk], generation: int, *, partial: bool = False) -> None:
        self.sources, self.generation = sources, generation
        root = generation_path(generation)
        folders = [(source, f"{root}/{name}") for source in sources for name in source.names(root)]
        found = [StoredReplica.read(*each) for each in folders if _has_data(*each)]
        self._replicas = [each for each in found if not _has_joined_unseen(each, found)]
        latest = max(self._replicas, key=lambda replica: replica.position, default=None)
        self.position = -1 if latest is None else latest.position
        self.state = stored.State() if latest is None else settled(latest.state)
        self._current = [replica for replica in self._replicas if replica.name in self.state.members]
        held = merged(each for replica in self._current for each in replica.scope)
        present = {replica.name for replica in self._current if replica.scope}
        lacks_table = any(map(present.isdisjoint, filter(None, self.state.holders.values())))
        absent = [name for name in self.state.members if all(name != x.name for x in self._current)]
        self.missing = tuple(sorted({name.rpartition(".")[0] for name in absent}))
        if generation and not partial and (lacks_table or subtract([FULL_RING], held)):
            names = absent if self.state.members else [x.rpartition("/")[2] for _, x in folders] or ["*"]
            files = ", ".join(f"{name}/{MANIFEST}" for name in names)
            cause = damaged(sources[0], root, f"some rows have no replica left (missing: {files})")
            error = MissingReplicaError(cause.path, cause.problem)
            error.nodes = self.missing
            raise error

    def torn_segments(self, source: ReadableDisk) -> list[str]:
        """Return the log segments in one source whose last record was skipped."""
        return [x.torn_segment for x in self._replicas if x.source is source and x.torn_segment]

    def restore(
        self, me: ProcessId, ranges: Scope, engine: Engine, scratch: Callable[[], Engine]
    ) -> StoredReplica | None:
        """Fill an empty engine; return the replica whose checkpoint holds exactly these rows, if any."""
        missing, reusable, is_first = list(ranges), None, True
        for replica in self._preferred(me):
            part = tuple(common(missing, replica.scope))
            if not part:
                continue
            missing = subtract(missing, part)
            target = engine if is_first else scratch()
            _rebuild(target, replica, part, self._tail(replica), self.state)
            if is_first:
                engine.set_ranges(ranges)
                is_unchanged = replica.manifest.state.tables == self.state.tables and not (
                    replica.has_log or replica.manifest.loads or any(self._tail(replica))
                )
                reusable = replica if is_unchanged and merged(ranges) == replica.scope else None
            else:
                _copy(target, part, engine)
            is_first = False
        if is_first:
            self._create_tables(engine, ranges)
        return reusable

    def restore_tables(
        self, me: ProcessId, tables: set[int], engine: Engine, scratch: Callable[[], Engine]
    ) -> None:
        """Fill an empty engine with some tables of a store whose routing plug-in places whole tables."""
        self._create_tables(engine, (FULL_RING,))
        for replica in self._preferred(me):
            held = {table for table in tables if replica.name in self.state.holders[table]}
            if held:
                tables, source = tables - held, scratch()
                _rebuild(source, replica, (FULL_RING,), self._tail(replica), self.state)
                for table in sorted(self.state.holders.keys() - held):
                    source.drop_table(table)
                _copy(source, (FULL_RING,), engine)

    def _create_tables(self, engine: Engine, ranges: Scope) -> None:
        engine.set_ranges(ranges)
        for schema in schemas_of(self.state).values():
            engine.create_table(schema)

    def _preferred(self, me: ProcessId) -> list[StoredReplica]:
        """Return the replicas to read from: the local one first, unless the logs may not complete it."""
        node = directory_of(me).rpartition(".")[0]
        replicas = sorted(self._current, key=lambda each: each.name.rpartition(".")[0] != node)
        found = {each.name for each in self._replicas}
        if all(found.issuperset(each.state.members) for each in replicas):
            return replicas
        # The writes in a range that a missing process has sent may be only in the receiver's checkpoint.
        return sorted(replicas, key=lambda each: -each.position)

    def _tail(self, replica: StoredReplica) -> Stream:
        """Return what other processes logged after the end of a replica's log."""
        return merge_logs(
            [x.after(replica.position) for x in self._replicas if x.position > replica.position]
        )


def _copy(source: Engine, scope: Scope, target: Engine) -> None:
    snapshot = source.image(scope)
    for index in range(snapshot.n_chunks):
        target.import_chunk(snapshot.chunk(index))
    snapshot.close()


def _has_joined_unseen(replica: StoredReplica, found: Sequence[StoredReplica]) -> bool:
    """Return whether a process joined after the logs of all holders of rows end.

    Its first catalog may then have DDL whose writes are in no log. Nothing that it has logged was visible.
    """
    holders = [each for each in found if each.manifest.ranges]
    return (
        bool(holders)
        and set(replica.state.members) <= {each.name for each in found}
        and all(
            replica.name not in x.state.members and x.position < replica.manifest.position for x in holders
        )
    )


def _has_data(source: ReadableDisk, folder: str) -> bool:
    """Return False for a process that never joined, and for a directory that its successor was deleting."""
    names = {name for name in source.names(folder) if not name.endswith(TEMP_SUFFIX)}
    if MANIFEST in names or not names:
        return bool(names)
    root, _, own = folder.rpartition("/")
    node, _, incarnation = own.rpartition(".")
    for name in source.names(root):
        other, _, later = name.rpartition(".")
        if other == node and int(later) > int(incarnation) and MANIFEST in source.names(f"{root}/{name}"):
            return False
    return len(names) > 1 or segments(source, folder) != [1] or bool(source.read(segment_path(folder, 1)))


def _rebuild(engine: Engine, replica: StoredReplica, scope: Scope, tail: Stream, final: stored.State) -> None:
    """Load a checkpoint, replay the log and `tail`, abort open loads, and adopt the tables of `final`."""
    manifest = replica.manifest
    engine.set_ranges(scope)
    tables: Mapping[int, TableSchema] = schemas_of(manifest.state)
    for schema in tables.values():
        engine.create_table(schema)
    engine.import_chunk(load_records(manifest.loads))
    for chunk in read_chunks(replica.source, replica.folder, manifest, scope):
        engine.import_chunk(chunk)
    loads = {load.begin.load for load in manifest.loads}
    for step in reclaiming(engine, batches(chain(replica.since_checkpoint(), tail), tables)):
        if isinstance(step, tuple):
            change, after = step
            engine.execute([step_of(event, change.position) for event in change.loads])
            loads.update(event.load for event in change.loads)
            _change_tables(engine, tables, after)
            tables = after
            continue
        for failed in (each for result in engine.execute(step) for each in result.failed if each.number > 0):
            raise damaged(
                replica.source,
                replica.folder,
                f"the write at position {failed.position} cannot be replayed: {failed.text}",
            )
    # The clients of uncommitted loads are gone. Aborting a finished load does nothing.
    engine.execute([step_of(stored.LoadEvent("abort", load), replica.position) for load in sorted(loads)])
    engine.import_chunk(load_records(()))
    _change_tables(engine, tables, schemas_of(final))


def _change_tables(
    engine: Engine, before: Mapping[int, TableSchema], after: Mapping[int, TableSchema]
) -> None:
    """Create, alter and drop tables by id."""
    for table in sorted(before.keys() | after.keys()):
        if before.get(table) != after.get(table):
            TableChange(before.get(table), after.get(table)).apply(engine)
