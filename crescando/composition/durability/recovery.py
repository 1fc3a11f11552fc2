"""Rebuild any key range from the files that the storage processes wrote in one generation (`directory`).

An operation is recovered if any process logged it. A range is restored from the checkpoint and log of its
most advanced replica, followed by the later operations in the other logs. A write that spans ranges is thus
applied to all of them or none, even if the crash came before every owner had logged it.

Invariants:

- The other logs are applied to a replica only if they continue it without a gap (`gaps`).
- The rows of a range do not depend on the process that restores it.
- A former member, or one with a gap, is used only by a cluster, and only for rows that no other member has.
- Recovery only reads.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from crescando.catalog.differences import changes
from crescando.common.logs import get_logger
from crescando.common.scopes import common, merged, subtract
from crescando.composition.durability import format as stored
from crescando.composition.durability.catalog import directory_of, schemas_of, settled
from crescando.composition.durability.checkpoint import CheckpointReader, copy_rows, load_records
from crescando.composition.durability.disk import TEMP_SUFFIX, ReadableDisk, damaged
from crescando.composition.durability.entries import step_of
from crescando.composition.durability.gaps import describe_gaps, find_gap, is_continued, may_lack_chunks
from crescando.composition.durability.log import segment_path, segments
from crescando.composition.durability.manifest import MANIFEST
from crescando.composition.durability.progress import Progress, Report
from crescando.composition.durability.receipts import OUTCOMES
from crescando.composition.durability.replay import Stream, batches, merge_logs, reclaiming
from crescando.composition.durability.stored_replica import StoredReplica
from crescando.engine.base import Engine
from crescando.errors import DiskError
from crescando.roles.storage.bulk.migration_worker import TableChange
from crescando.schema import TableSchema
from crescando.types import FULL_RING, KeyRange, ProcessId, Scope

_log = get_logger(__name__)


def generation_path(generation: int) -> str:
    """Return the directory of a generation."""
    return f"generation-{generation:06}"


class MissingReplicaError(DiskError):
    """No up-to-date replica holds some rows."""


class DamagedCheckpointError(DiskError):
    """The rows of a `replica` cannot be read, although its manifest and its log can."""

    replica: StoredReplica


class Reusable(NamedTuple):
    """The checkpoint from which an engine was filled, and whether that has exactly the engine's rows."""

    checkpoint: CheckpointReader
    is_exact: bool


class Recovery:
    """The content of one generation, across one or more data directories; generation 0 is empty.

    With `partial`, a key range without a replica is empty instead of an error. `report` receives progress.
    With `is_tolerant`, a directory with a damaged manifest or log counts as missing, and rows without a
    complete replica come from the most advanced one. The caller must then decide from `findings` whether an
    acknowledged write may be missing.

    Attributes
    ----------
    position : int
        The highest recovered log position.
    state : State
        The configuration at that position, without the locks and hidden tables of unfinished DDL.
    replicas : list of StoredReplica
        The directories, the most advanced one first.
    gaps : dict of StoredReplica to Gap
        The members that the other logs do not continue.
    damage : dict of str to DiskError
        The names of the skipped directories, with the causes.

    Raises
    ------
    DiskError
        If a manifest is damaged, or some key range has no complete replica.
    """

    def __init__(
        self,
        sources: Sequence[ReadableDisk],
        generation: int,
        *,
        partial: bool = False,
        report: Report | None = None,
        is_tolerant: bool = False,
    ) -> None:
        self.sources, self.generation = sources, generation
        root = generation_path(generation)
        self.progress = Progress(f"recovering {sources[0].describe(root) if sources else root}", report)
        folders = [(x, f"{root}/{name}") for x in sources for name in x.names(root) if name != OUTCOMES]
        skipped: dict[str, DiskError] = {}
        if is_tolerant:
            found = list(_read_intact(folders, skipped))
            for replica in [each for each in found if _strands_others(each, found)]:
                found.remove(replica)
                skipped[replica.name] = damaged(replica.source, replica.damaged_segment, "records are lost")
        else:
            found = [StoredReplica.read(*each) for each in folders if _has_data(*each)]
        found.sort(key=lambda each: (-each.position, each.name))  # The same order on every node.
        self.replicas = [each for each in found if not _has_joined_unseen(each, found)]
        self.position = max((each.position for each in self.replicas), default=-1)
        self.state = settled(_final_state(self.replicas))
        members = [each for each in self.replicas if each.name in self.state.members]
        self.damage = skipped
        self.gaps = {each: gap for each in members if (gap := find_gap(each, found))}
        self._complete = [each for each in members if each not in self.gaps]
        self._fallbacks = [each for each in self.replicas if is_tolerant and each not in self._complete]
        if not is_tolerant:
            self._check_coverage([path for _, path in folders], partial=partial)

    def _check_coverage(self, folders: Sequence[str], *, partial: bool) -> None:
        sources, gaps, root = self.sources, self.gaps, generation_path(self.generation)
        members = [each for each in self.replicas if each.name in self.state.members]
        absent = [name for name in self.state.members if all(name != x.name for x in members)]
        lost_ranges = self._lost_ranges()
        present = {replica.name for replica in self._complete if replica.scope}
        lost_holders = {
            x for names in self.state.holders.values() if present.isdisjoint(names) for x in names
        }
        if fatal := [
            gap for x, gap in gaps.items() if x.name in lost_holders or common(lost_ranges, x.scope)
        ]:
            raise DiskError(sources[0].describe(root), describe_gaps(fatal))
        if self.generation and not partial and (lost_holders or lost_ranges):
            names = absent if self.state.members else [x.rpartition("/")[2] for x in folders] or ["*"]
            causes = [f"missing: {', '.join(f'{name}/{MANIFEST}' for name in names)}"] if names else []
            # A directory from a snapshot lacks the ranges that its process has received since.
            if behind := [f"{x.name}/{MANIFEST}" for x in members if x.position < self.position]:
                causes.append(f"possibly outdated: {', '.join(behind)}")
            cause = damaged(sources[0], root, f"some rows have no replica left ({'; '.join(causes)})")
            if not names:
                raise cause
            raise MissingReplicaError(cause.path, cause.problem)
        for replica, gap in gaps.items():
            if replica.scope:
                _log.warning("%s; recovering its rows from other replicas", gap.description)

    def _lost_ranges(self) -> list[KeyRange]:
        return subtract([FULL_RING], merged(x for replica in self._complete for x in replica.scope))

    def holds(self, replica: StoredReplica, table: int) -> bool:
        """Return whether a replica has the rows of a table that a routing plug-in has placed."""
        state = self.state if replica in self._complete else replica.state
        return bool(replica.scope) and replica.name in state.holders.get(table, ())

    def falls_back_on(self, source: ReadableDisk) -> bool:
        """Return whether a source has outdated rows that no complete replica has."""
        lost_ranges = self._lost_ranges()
        lost_tables = [x for x in self.state.holders if not any(self.holds(y, x) for y in self._complete)]
        return any(
            common(lost_ranges, each.scope) or any(self.holds(each, table) for table in lost_tables)
            for each in self._fallbacks
            if each.source is source
        )

    def tables_after_fallbacks(self) -> list[str]:
        """Return the tables that were created or altered after an outdated replica that supplies rows."""
        missing, names = self._lost_ranges(), set[str]()
        for replica in self._fallbacks:
            if common(missing, replica.scope):
                missing = subtract(missing, replica.scope)
                known = {x.id: (x.columns, x.constraints) for x in settled(replica.state).tables}
                for table in self.state.tables:
                    if not table.view and known.get(table.id) != (table.columns, table.constraints):
                        names.add(table.name)
        return sorted(names)

    def exclude(self, error: DamagedCheckpointError) -> None:
        """Do without a replica's checkpoint, or raise the error if no other has those rows."""
        if error.replica not in self._complete:
            raise error
        self._complete.remove(error.replica)
        present = {each.name for each in self._complete}
        if common(self._lost_ranges(), error.replica.scope):
            raise error
        if any(error.replica.name in x and present.isdisjoint(x) for x in self.state.holders.values()):
            raise error
        _log.warning("%s is damaged; recovering its rows from other replicas", error.path)

    def torn_segments(self, source: ReadableDisk) -> list[str]:
        """Return the log segments in one source whose last record was skipped."""
        return [x.torn_segment for x in self.replicas if x.source is source and x.torn_segment]

    def restore(
        self, me: ProcessId, ranges: Scope, engine: Engine, scratch: Callable[[], Engine]
    ) -> Reusable | None:
        """Fill an empty engine with some key ranges."""
        reusable = None
        # The first part is read into the engine itself, so that its files can be reused.
        for replica, part in sorted(self._parts(me, ranges).items(), key=lambda x: not _is_local(x[0], me)):
            target = engine if reusable is None else scratch()
            checkpoint = rebuild(target, replica, part, self._tail(replica), self.state, self.progress)
            if reusable is None:
                engine.set_ranges(ranges)
                is_unchanged = replica.manifest.state.tables == self.state.tables and not (
                    replica.has_log or replica.manifest.loads or any(self._tail(replica))
                )
                reusable = Reusable(
                    checkpoint, is_unchanged and merged(ranges) == merged(part) == replica.scope
                )
            else:
                copy_rows(target, part, engine)
        if reusable is None:
            self._create_tables(engine, ranges)
        return reusable

    def restore_tables(
        self, me: ProcessId, tables: set[int], engine: Engine, scratch: Callable[[], Engine]
    ) -> Reusable | None:
        """Fill an empty engine with some tables of a store whose routing plug-in places whole tables."""
        reusable, schemas = None, schemas_of(self.state)
        complete = sorted(self._complete, key=lambda each: (-each.position, not _is_local(each, me)))
        for replica in (*complete, *self._fallbacks):
            held = {table for table in tables if self.holds(replica, table)}
            if not held:
                continue
            tables, target = tables - held, engine if reusable is None else scratch()
            checkpoint = rebuild(
                target, replica, (FULL_RING,), self._tail(replica), self.state, self.progress
            )
            for table in sorted(schemas.keys() - held):
                target.drop_table(table)
                target.create_table(schemas[table])
            if reusable is None:
                reusable = Reusable(checkpoint, is_exact=False)
            else:
                copy_rows(target, (FULL_RING,), engine)
        if reusable is None:
            self._create_tables(engine, (FULL_RING,))
        return reusable

    def _create_tables(self, engine: Engine, ranges: Scope) -> None:
        engine.set_ranges(ranges)
        for schema in schemas_of(self.state).values():
            engine.create_table(schema)

    def _parts(self, me: ProcessId, ranges: Scope) -> dict[StoredReplica, Scope]:
        """Assign each range to its most advanced replica, or to a local one that yields the same rows."""
        local = [x for x in self._complete if _is_local(x, me) and not may_lack_chunks(x, self.replicas)]
        parts: dict[StoredReplica, Scope] = {}
        missing = list(ranges)
        for best in (*self._complete, *self._fallbacks):
            # From its checkpoint on, the log of `best` has every write to its ranges.
            equivalent = [each for each in local if each.position >= best.manifest.position]
            for replica in (*equivalent, best):
                if part := common(common(missing, best.scope), replica.scope):
                    parts[replica] = tuple(common(ranges, merged((*parts.get(replica, ()), *part))))
                    missing = subtract(missing, tuple(part))
        return parts

    def _tail(self, replica: StoredReplica) -> Stream:
        """Return what other processes logged after the end of a replica's log, if it can be applied."""
        if replica in self._fallbacks and not is_continued(replica, self.replicas):
            return ()
        return merge_logs([x.after(replica.position) for x in self.replicas if x.position > replica.position])


def _is_local(replica: StoredReplica, me: ProcessId) -> bool:
    return replica.name.rpartition(".")[0] == directory_of(me).rpartition(".")[0]


def _read_intact(
    folders: Sequence[tuple[ReadableDisk, str]], skipped: dict[str, DiskError]
) -> Iterator[StoredReplica]:
    """Yield the intact directories that have data, and record the damage of the others by their names."""
    for source, folder in folders:
        try:
            if _has_data(source, folder):
                replica = StoredReplica.read(source, folder)
                if replica.damage is not None:
                    raise replica.damage
                yield replica
        except DiskError as error:
            skipped[folder.rpartition("/")[2]] = error


def _strands_others(replica: StoredReplica, found: Sequence[StoredReplica]) -> bool:
    """Return whether a log has lost entries before its checkpoint that all replicas of some range need."""
    if not replica.damaged_segment:
        return False
    continued = merged(x for each in found if each.position >= replica.horizon for x in each.scope)
    return bool(subtract(merged(x for each in found for x in each.scope), continued))


def _final_state(replicas: Sequence[StoredReplica]) -> stored.State:
    """Return the state at the end of all logs, which are sorted by descending position."""
    if not replicas:
        return stored.State()
    latest, *others = replicas
    if latest.damage is None or not others:
        return latest.state
    # Only the other logs have the changes in the damaged part.
    return latest.advanced(_final_state(others), others[0].position)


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


def rebuild(
    engine: Engine,
    replica: StoredReplica,
    scope: Scope,
    tail: Stream,
    final: stored.State,
    progress: Progress,
) -> CheckpointReader:
    """Load a checkpoint, replay the log and `tail`, abort open loads, and adopt the tables of `final`."""
    manifest = replica.manifest
    checkpoint, n_replayed = CheckpointReader(replica.source, replica.folder, manifest, progress), 0
    try:
        checkpoint.fill(engine, scope)
    except DiskError as cause:
        error = DamagedCheckpointError(cause.path, cause.problem)
        error.replica = replica
        raise error from cause
    tables, definitions = dict(checkpoint.schemas), manifest.state.tables
    loads = {load.begin.load for load in manifest.loads}
    for step in reclaiming(engine, batches(chain(replica.since_checkpoint(), tail), tables)):
        if isinstance(step, stored.Change):
            if step.is_restart:
                _abort_loads(engine, loads, step.position)
            if step.loads:
                engine.execute([step_of(event, step.position) for event in step.loads])
            loads.update(event.load for event in step.loads)
            # No write depends on what a definition derives from other tables, which is added at the end.
            removed, added = changes(definitions, step.state.tables)
            after, definitions = schemas_of(stored.State(tuple(added))), step.state.tables
            _change_tables(engine, {each.id: tables.pop(each.id) for each in removed}, after)
            tables |= after
            continue
        n_replayed += len(step)
        progress.update(f"replayed {n_replayed:,} writes of the log")
        for failed in (each for result in engine.execute(step) for each in result.failed if each.number > 0):
            raise damaged(
                replica.source,
                replica.folder,
                f"the write at position {failed.position} cannot be replayed: {failed.text}",
            )
    _abort_loads(engine, loads, replica.position)
    if tables != checkpoint.schemas or final.tables != manifest.state.tables:
        _change_tables(engine, tables, schemas_of(final))
    return checkpoint


def _abort_loads(engine: Engine, loads: set[str], position: int) -> None:
    """Forget the loads of a generation, whose clients are gone. Aborting a finished one does nothing."""
    engine.execute([step_of(stored.LoadEvent("abort", load), position) for load in sorted(loads)])
    engine.import_chunk(load_records(()))
    loads.clear()


def _change_tables(
    engine: Engine, before: Mapping[int, TableSchema], after: Mapping[int, TableSchema]
) -> None:
    """Create, alter and drop tables by id."""
    for table in sorted(before.keys() | after.keys()):
        if before.get(table) != after.get(table):
            TableChange(before.get(table), after.get(table)).apply(engine)
