"""Online backup and restore. A backup is a data directory with one checkpoint and no log.

A backup reads a pin of all tables. Its marker (``store.json``) names generation 0, meaning no data, until
the checkpoint is complete. An interrupted backup is thus never restored, and the next attempt can distinguish
its files from anything else and replace them.

A restore creates the tables without enforced constraints, runs one load per table, and then adds the
constraints, which validates them. Foreign keys may therefore form cycles.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from graphlib import CycleError, TopologicalSorter
from typing import cast

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import Constraint, ForeignKey
from crescando.catalog.names import ENTRY_KINDS, RESTORED, ROW_SECURITY, SECURED, marker_of
from crescando.catalog.sequences import counter_key, sequences_of
from crescando.catalog.source_objects import secured_names
from crescando.catalog.sources import with_option
from crescando.client.alteration.changes import alter_table
from crescando.client.bulk.pin import Pinned, pin_all
from crescando.client.execution.handles import ControlHandle
from crescando.client.futures.procedures import procedure
from crescando.cluster.backups.parquet import BackupWriter, portable_column
from crescando.cluster.backups.routing_state import RoutingRestore, with_routing
from crescando.cluster.session.store import Session
from crescando.common.clock import time
from crescando.common.paths import local_path
from crescando.common.threads import Future
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.composition.durability.catalog import schemas_of, settled, table_of
from crescando.composition.durability.directory import MARKER, locked, read_marker
from crescando.composition.durability.format import Counter, Manifest, Marker, State
from crescando.composition.durability.local_disk import LocalDisk, LocalSource
from crescando.composition.durability.lock import DirectoryLock
from crescando.composition.durability.manifest import read_manifest
from crescando.composition.durability.parquet import read_chunks
from crescando.composition.durability.progress import Progress
from crescando.composition.durability.recovery import generation_path
from crescando.compute.statement.partitioner import RejectedKeyError
from crescando.compute.statement.shape import Column
from crescando.errors import (
    CrescandoError,
    DiskError,
    LoadConflictError,
    LoadGoneError,
    MemoryFullError,
    PluginError,
    SnapshotExpiredError,
    SpecError,
)
from crescando.levels import DISK_FORMATS, LEVEL, level_of
from crescando.registry import Configured, select
from crescando.roles.protocol.loads import RESTORE_JOB
from crescando.routing.control import Restore
from crescando.routing.store import StoreConfig
from crescando.schema import CustomPartition, Partition, TableSchema
from crescando.types import FULL_RING

_FOLDER = f"{generation_path(1)}/backup"

MEMORY_RETRY_S = 10.0
"""How long a restore retries rows that are refused for lack of memory; queued rows cause brief refusals."""

RESTARTS_MAX = 10
"""How often a backup begins again because its store has restarted, as when a holder is killed."""

_RETRY_S = 0.05

_BEFORE_TABLES = ("database", "schema", "sequence", "type")
"""The kinds of entries on which tables depend, in the order of their creation."""

_OLD_COUNTERS = "crescando_sequences"
"""The table in which the SQLAlchemy dialect of 0.1.0 keeps its counters, by table id."""

_LEASE_S = 300.0
"""How long the rows that a killed restore has staged stay in memory."""


@dataclass(frozen=True, slots=True)
class Backup:
    """The content of a backup.

    Attributes
    ----------
    position : int
        The log position at which all tables were read.
    rows : dict
        The number of rows by table name.
    """

    position: int
    rows: dict[str, int]


@procedure
def backup(store: Session, path: str | os.PathLike[str]) -> Backup:
    """Copy the catalog, all rows and a routing plug-in's state as of one log position, without downtime.

    The directory must be new, empty or left by a failed backup.

    Raises
    ------
    SpecError
        If the store has no tables, or `path` is a URL.
    DiskError
        If the directory holds something else or cannot be written.
    """
    _check_session(store)
    path = local_path(path, "the backup's directory")
    for _ in range(RESTARTS_MAX):
        process = _backend(store).process
        try:
            return _backup(store, path)
        except SnapshotExpiredError:
            if process is not None and _backend(store).process == process:
                raise
    return _backup(store, path)


def _backup(store: Session, path: str | os.PathLike[str]) -> Backup:
    with pin_all(store._dispatcher) as pinned, locked(path) as disk:
        # Counters are not pinned. If a table is gone by now, a restore derives its counters from its keys.
        state = _pinned_state(pinned, _counters(store))
        config = _config(store)
        state = with_routing(state, config, next(iter(pinned._holdings.values())).routing_state)
        if not state.tables:
            raise SpecError("the store has only temporary or uncommitted tables, which a backup omits")
        found = read_marker(disk)
        if found is not None and (found.kind, found.generation) != ("backup", 0):
            raise DiskError(str(disk.root), "already holds a store or a backup; choose a new directory")
        # Until an upgrade is final, the previous release must be able to restore it.
        marker = Marker(DISK_FORMATS[min(level_of(config), LEVEL)], os.urandom(16).hex(), 0, "backup")
        try:
            disk.remove(generation_path(1))
            disk.write(MARKER, msgspec.json.encode(marker))
            manifest = _write_checkpoint(store, pinned, state, disk)
            disk.write(MARKER, msgspec.json.encode(replace(marker, generation=1)))
        except BaseException as error:
            _discard(disk.lock)
            if isinstance(error, DiskError) and isinstance(cause := error.__cause__, OSError):
                fix = "check free space and permissions, then repeat the backup"
                raise DiskError(error.path, f"cannot be written: {cause.strerror}; {fix}") from cause
            raise
    return _summary(manifest)


def _counters(store: Session) -> dict[tuple[int, int], tuple[int, bool]]:
    store._dispatcher.check_entry()
    return _result(
        store, store._dispatcher.backend.sequences.counter_states(), "the request for the identity counters"
    )


def _backend(store: Session) -> LoopBackend:
    store._dispatcher.check_entry()
    return cast("LoopBackend", store._dispatcher.backend)


def _config(store: Session) -> StoreConfig:
    return _result(store, _backend(store).config.layout(), "the request for the configuration")[1]


def _order(store: Session, message: Restore) -> None:
    _result(store, _backend(store).config.order(message), "the change of the routing plug-in's state")


def _result[T](store: Session, future: Future[T], what: str) -> T:
    return ControlHandle[T](store._dispatcher, future, lambda result: result, what).result()


def _pinned_state(pinned: Pinned, counters: Mapping[tuple[int, int], tuple[int, bool]]) -> State:
    schemas = sorted(pinned.ticket.tables, key=lambda schema: schema.id)
    # A source discards its log, so followed tables are restored as ordinary ones.
    plain = (
        replace(x.keyed_by(x.unique_key), options=((RESTORED, x.followed),)) if x.followed else x
        for x in schemas
        if x.kind != "mirror"
    )
    secured = secured_names({each.name: each for each in schemas})
    kept = (with_option(x, ROW_SECURITY, SECURED) if x.name in secured else x for x in plain)
    tables = tuple(table_of(each, max(column.id for column in each.columns) + 1) for each in kept)
    keys = (each.key for each in sequences_of(schemas))
    saved = tuple(Counter(*key, counters[key][0], 1, counters[key][1]) for key in keys if key in counters)
    return settled(State(tables, schemas[-1].id + 1, counters=saved))


def _write_checkpoint(store: Session, pinned: Pinned, state: State, disk: LocalDisk) -> Manifest:
    writer = BackupWriter(disk, _FOLDER, Manifest(1, pinned.position, state, (FULL_RING,)))
    progress, tables = Progress(f"backing up to {disk.root}"), [x for x in state.tables if not x.view]
    for number, table in enumerate(tables, 1):
        n_done = 0
        for part in pinned.parts(table.name):
            for page in filter(len, store.read_pinned(pinned.ticket, part)):
                writer.add(table.id, page._columns)
                n_done += len(page)
                progress.update(f"wrote {n_done:,} rows of table {table.name!r} ({number} of {len(tables)})")
    return writer.finish()


def _discard(lock: DirectoryLock) -> None:
    """Free the space of a failed backup, if possible."""
    with suppress(DiskError):
        disk = LocalDisk(lock)  # The one that failed refuses further writes.
        marker = read_marker(disk)
        if marker is not None and not marker.generation:
            disk.remove(generation_path(1))


def restore(store: Session, path: str | os.PathLike[str]) -> Backup:
    """Create and fill the tables of a backup in a store of any size.

    Each table's rows appear atomically; constraints and views follow the last table. On failure the new
    tables are dropped. If the process is killed first, the next call completes the restore. The backup is
    only read. A routing plug-in's state is restored too, or else a `UserWarning` gives the reason.

    Rows are placed by the code and version that their partitioner plug-in has now. To choose another one,
    create the table first.

    Raises
    ------
    SpecError
        If the store already has one of the tables, unless it is empty and has the same columns and keys, or
        an interrupted restore of this backup has filled it. Also if the backup has a key twice.
    ConstraintError
        If the rows violate a constraint of such an existing table.
    DiskError
        If the directory is not a complete, intact backup.
    MemoryFullError
        If the rows exceed the store's memory limit.
    """
    _check_session(store)
    disk, manifest = open_backup(path)
    with RoutingRestore(manifest.state, _config(store), partial(_order, store)) as routing:
        return _restore(store, disk, manifest, routing)


@procedure
def _restore(store: Session, disk: LocalSource, manifest: Manifest, routing: RoutingRestore) -> Backup:
    job, summary = f"{RESTORE_JOB} {_complete_marker(disk).store}", _summary(manifest)
    schemas, catalog = schemas_of(manifest.state).values(), _catalog(store)
    new = [x for x in schemas if x.name not in catalog]
    empty = [x for x in schemas if x.name not in catalog or _lacks_rows(store, x, job, summary)]
    if not (empty or any(_missing(x, catalog[x.name]) for x in schemas)):
        raise _exists(min(x.name for x in schemas))
    created, progress = [], Progress(f"restoring {disk.root}")
    try:
        routing.apply()
        for schema in sorted((x for x in new if x.kind in _BEFORE_TABLES), key=_rank):
            store.create_table(schema)
            created.append(schema.name)
        for schema in (x for x in new if not x.view):
            recorded = tuple(each for each in schema.constraints if not each.is_enforced)
            table = replace(schema, constraints=recorded, partition=_current(schema.partition))
            store.create_table(table.with_references(()))
            created.append(schema.name)
        catalog = _catalog(store)
        targets = {x.id: catalog[x.name] for x in schemas if not x.view}
        _restore_counters(store, manifest.state, catalog)
        for schema in _parents_first([x for x in empty if not x.view], targets):
            counted = {each.column for each in manifest.state.counters if each.table == schema.id}
            saved = {
                targets[schema.id].column(x.name).id
                for x in schema.columns
                if x.id in counted or x.sequence_id >= 0
            }
            with _partitioner_remedies(schema):
                _load(store, schema, saved, job, _rows(disk, manifest, schema, targets, progress))
        _add_constraints(store, [x for x in schemas if not x.view], targets)
        for schema in (x for x in new if x.view and x.kind not in _BEFORE_TABLES):
            store.create_table(schema)
            created.append(schema.name)
    except LoadGoneError:
        raise  # Another restore may have taken over, and counts on the tables that are complete.
    except BaseException:
        with suppress(CrescandoError):
            _drop(store, created)
            routing.undo()
        raise
    return summary


def _current(partition: Partition) -> Partition:
    """Return a partition function with the version of its plug-in that this process has."""
    if not isinstance(partition, CustomPartition):
        return partition
    saved = partition.plugin
    return replace(partition, plugin=select(saved.kind, Configured(saved.name, saved.options)))


def _rank(entry: TableSchema) -> tuple[int, bool]:
    return _BEFORE_TABLES.index(entry.kind), bool(entry.columns[0].domain)  # A domain can use an enum.


def _catalog(store: Session) -> Mapping[str, TableSchema]:
    """Fetch the current tables and views."""
    store._dispatcher.check_entry()
    return _result(store, store._dispatcher.backend.catalog.refresh(), "the request for the catalog")


def _drop(store: Session, names: list[str]) -> None:
    """Drop tables and views at once, since they may depend on each other."""
    if dropped := [each for each in _catalog(store).values() if each.name in names]:
        _result(
            store, store._dispatcher.backend.ddl.redefine((), dropped), "the removal of the restored tables"
        )


def _restore_counters(store: Session, state: State, catalog: Mapping[str, TableSchema]) -> None:
    """Advance the counters of the store's tables and sequences to those of the backup."""
    current, schemas = _counters(store), schemas_of(state)
    for counter in state.counters:
        saved, table = (
            schemas[counter.table].column_by_id(counter.column),
            catalog[schemas[counter.table].name],
        )
        assert saved is not None
        column = table.column(saved.name)
        last, _ = current.get(key := counter_key(table, column), (None, True))
        if column.identity and (last is None or (counter.last - last) * column.identity.step > 0):
            done = store._dispatcher.backend.sequences.set_last_value(*key, counter.last, counter.is_called)
            _result(store, done, f"the change of the counter of table {table.name!r}")


def _parents_first(schemas: list[TableSchema], targets: Mapping[int, TableSchema]) -> list[TableSchema]:
    """Order loads so that they satisfy the foreign keys of the tables that the store already had."""
    by_name, sorter = {x.name: x for x in schemas}, TopologicalSorter[str]()
    for schema in schemas:
        parents = (key.table for key in targets[schema.id].enforced if isinstance(key, ForeignKey))
        sorter.add(schema.name, *(name for name in parents if name in by_name and name != schema.name))
    try:
        return [by_name[name] for name in sorter.static_order()]
    except CycleError as error:
        names = ", ".join(map(repr, sorted(set(error.args[1]))))
        raise SpecError(f"the foreign keys of tables {names} form a cycle; drop these tables first") from None


def _add_constraints(store: Session, schemas: list[TableSchema], targets: Mapping[int, TableSchema]) -> None:
    """Add what the tables lack; foreign keys last, because they need the unique constraints of others."""
    for are_keys in (False, True):
        for schema in schemas:
            added = [x for x in _missing(schema, targets[schema.id]) if isinstance(x, ForeignKey) == are_keys]
            if added:
                alter_table(store._dispatcher, schema.name, partial(_with_constraints, schema, added), None)


def _missing(saved: TableSchema, table: TableSchema) -> list[Constraint]:
    return [each for each in saved.constraints if each.name not in table.constraint_names]


def _with_constraints(saved: TableSchema, added: list[Constraint], table: TableSchema) -> TableSchema:
    """Return a table with more constraints, in the order of the backup."""
    ranks = {each.name: rank for rank, each in enumerate(saved.constraints)}
    constraints = {each.name: each for each in (*added, *table.constraints)}.values()
    return replace(table, constraints=tuple(sorted(constraints, key=lambda x: ranks.get(x.name, len(ranks)))))


def _lacks_rows(store: Session, schema: TableSchema, job: str, summary: Backup) -> bool:
    """Return whether an existing table is still to be filled; raises `SpecError` if it is another table."""
    if not _can_hold(store._dispatcher.backend.catalog.tables[schema.name], schema):
        raise _exists(schema.name)
    if schema.view:
        return False
    with store.begin_load(schema.name, job=job, lease_s=_LEASE_S) as load:
        if load.ticket.is_committed:
            return False
    if store.table(schema.name).count():
        raise _exists(schema.name)
    return summary.rows[schema.name] > 0


def _can_hold(table: TableSchema, saved: TableSchema) -> bool:
    """Return whether an existing table can take the place of one in the backup, with any placement."""
    if isinstance(saved.partition, CustomPartition) and not table.declared_key:
        # The plug-in may have stored keys twice.
        saved, table = _keyless(saved), _keyless(table)
    return _definition(table) == _definition(saved)


def _keyless(schema: TableSchema) -> TableSchema:
    return replace(schema.keyed_by(()), columns=tuple(replace(x, nullable=True) for x in schema.columns))


def _definition(schema: TableSchema) -> object:
    """Return what an existing table must share with that of the backup."""
    columns = [(x.name, x.type, x.nullable, x.enum, x.domain) for x in schema.columns]
    access = schema.options if schema.kind == "roles" else (schema.owner, schema.acls)
    return columns, schema.declared_key, schema.view, access


def _exists(table: str) -> SpecError:
    kind, name = ENTRY_KINDS.get(marker_of(table), "table"), table.removeprefix(marker_of(table))
    if kind == "roles":
        return SpecError("the store already has roles; restore into an empty store")
    return SpecError(f"{kind} {name!r} already exists; drop it, or restore into an empty store")


def _rows(
    disk: LocalSource,
    manifest: Manifest,
    schema: TableSchema,
    targets: Mapping[int, TableSchema],
    progress: Progress,
) -> Iterator[Sequence[Column]]:
    files = tuple(file for file in manifest.files if file.table == schema.id)
    has_ids = (schema.name, schema.column_names) == (_OLD_COUNTERS, ("table_id", "last_key"))
    n_done, n_rows = 0, sum(file.rows for file in files)
    for chunk in read_chunks(disk, _FOLDER, replace(manifest, files=files), portable_column):
        n_done += chunk.n_rows
        progress.update(f"read {n_done:,} of {n_rows:,} rows of table {schema.name!r}")
        if not has_ids:
            yield chunk.columns
            continue
        # Tables get new ids, and the id of a dropped one may now belong to another.
        is_kept = np.isin(chunk.columns[0].values, list(targets))
        ids, keys = (column.keep(is_kept) for column in chunk.columns)
        yield Column(ids.type, np.array([targets[x].id for x in ids.values.tolist()], ids.values.dtype)), keys


@contextmanager
def _partitioner_remedies(schema: TableSchema) -> Iterator[None]:
    """Explain how to restore rows that a changed partitioner has duplicated, or rejects."""
    try:
        yield
    except LoadConflictError as error:
        if not isinstance(schema.partition, CustomPartition):
            raise
        example = f", such as {error.keys[0]!r:.100}" if error.keys else ""
        raise SpecError(
            f"the backup stores keys of table {schema.name!r} twice{example}; create the table without a "
            "primary key, restore again, delete the unwanted rows, and add the key"
        ) from error
    except RejectedKeyError as error:
        raise PluginError(
            f"table {schema.name!r} cannot be restored: {error}, "
            "or first create the table with another partitioner"
        ) from error


def _load(
    store: Session, schema: TableSchema, saved: set[int], job: str, rows: Iterable[Sequence[Column]]
) -> None:
    with store.begin_load(schema.name, job=job, lease_s=_LEASE_S) as load:
        with store.stage(load.ticket, 0, 0) as part:
            for columns in rows:
                _retry_if_full(partial(part.write, dict(zip(schema.column_names, columns, strict=True))))
            receipt = _retry_if_full(part.finish)
        # The counters of the `saved` columns are restored as they were, even if a restart left them behind.
        load.commit([replace(receipt, supplied=tuple(x for x in receipt.supplied if x[0] not in saved))])


def _retry_if_full[T](call: Callable[[], T]) -> T:
    deadline = None
    while True:
        try:
            return call()
        except MemoryFullError:
            deadline = deadline or time.monotonic() + MEMORY_RETRY_S
            if time.monotonic() >= deadline:
                raise
        time.sleep(_RETRY_S)


def _check_session(store: object) -> None:
    if not isinstance(store, Session):
        raise SpecError(f"the first argument must be an open store, not {type(store).__name__}")


def open_backup(path: str | os.PathLike[str]) -> tuple[LocalSource, Manifest]:
    """Return a backup's directory and manifest; raises `DiskError` if it is not a complete backup."""
    disk = LocalSource(local_path(path, "the backup's directory").absolute())
    _complete_marker(disk)
    return disk, read_manifest(disk, _FOLDER)


def _complete_marker(disk: LocalSource) -> Marker:
    marker = read_marker(disk)
    if marker is None:
        raise DiskError(str(disk.root), "is empty or does not exist; specify the directory of a backup")
    if marker.kind != "backup":
        raise DiskError(str(disk.root), "is not a backup; open the store that owns it and back that up")
    if not marker.generation:
        raise DiskError(str(disk.root), "holds an incomplete backup; wait for it to finish, or repeat it")
    return marker


def _summary(manifest: Manifest) -> Backup:
    rows = {
        table.name: sum(file.rows for file in manifest.files if file.table == table.id)
        for table in manifest.state.tables
        if not table.view
    }
    return Backup(manifest.position, rows)
