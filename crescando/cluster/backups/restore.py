"""Restore a backup, or one of its tables beside the live ones.

A restore creates the tables without enforced constraints, runs one load per table, and then adds the
constraints, which validates them. Foreign keys may therefore form cycles.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import Constraint, ForeignKey
from crescando.catalog.names import ENTRY_KINDS, local_name_of, marker_of, resolve_name
from crescando.catalog.sequences import counter_key, find_sequence
from crescando.client.alteration.changes import alter_table
from crescando.client.futures.procedures import procedure
from crescando.cluster.backups.backup import Backup, summary_of
from crescando.cluster.backups.copies import copy_of
from crescando.cluster.backups.folders import Folder, folder_at
from crescando.cluster.backups.parquet import is_intact, portable_column
from crescando.cluster.backups.requests import (
    backend_of,
    check_session,
    fetch_catalog,
    fetch_config,
    fetch_counters,
    result_of,
)
from crescando.cluster.backups.routing_state import RoutingRestore
from crescando.cluster.backups.series import MANIFESTS, PARTS, load_manifest, manifest_names, time_of
from crescando.cluster.session.store import Session
from crescando.common.clock import time
from crescando.composition.durability.catalog import schemas_of
from crescando.composition.durability.directory import read_marker
from crescando.composition.durability.format import Manifest, State
from crescando.composition.durability.parquet import read_chunks
from crescando.composition.durability.progress import Progress
from crescando.compute.statement.partitioner import RejectedKeyError
from crescando.compute.statement.shape import Column
from crescando.errors import (
    CrescandoError,
    DiskError,
    LoadConflictError,
    LoadGoneError,
    MemoryFullError,
    PluginError,
    SpecError,
    UnknownTableError,
)
from crescando.registry import Configured, select
from crescando.roles.protocol.loads import RESTORE_JOB
from crescando.routing.control import Restore
from crescando.schema import CustomPartition, Partition, TableSchema

MEMORY_RETRY_S = 10.0
"""How long a restore retries rows that are refused for lack of memory; queued rows cause brief refusals."""

_RETRY_S = 0.05

_BEFORE_TABLES = ("database", "schema", "sequence", "type")
"""The kinds of entries on which tables depend, in the order of their creation."""

_OLD_COUNTERS = "crescando_sequences"
"""The table in which the SQLAlchemy dialect of 0.1.0 keeps its counters, by table id."""

_LEASE_S = 300.0
"""How long the rows that a killed restore has staged stay in memory."""


class Source(NamedTuple):
    """A backup: its folder, and the name and content of its manifest."""

    folder: Folder
    name: str
    manifest: Manifest


def restore(
    store: Session,
    path: str | os.PathLike[str],
    *,
    at: datetime | None = None,
    table: str | None = None,
    name: str | None = None,
) -> Backup:
    """Create and fill the tables of a backup in a store of any size.

    All files are verified first. Each table's rows appear atomically; constraints and views follow the last
    table. On failure the new tables are dropped. If the process is killed first, the next call completes the
    restore. A routing plug-in's state is restored too, or else a `UserWarning` gives the reason.

    Rows are placed by the code and version that their partitioner plug-in has now. To choose another one,
    create the table first.

    Parameters
    ----------
    path : str or path
        The directory or URL of the backups, which is only read.
    at : datetime, optional
        Use the last backup at or before this time, instead of the latest. A naive value is local time.
    table, name : str, optional
        Restore only `table`, as a new table called `name`. That has the saved columns, primary key and
        placement, but no defaults, other constraints, indexes or privileges.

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
    check_session(store)
    if (table is None) != (name is None):
        raise SpecError("to restore one table, specify both the table and its new name")
    source = find_backup(path, at)
    if table is not None and name is not None:
        return _restore_copy(store, source, table, name)
    with RoutingRestore(source.manifest.state, fetch_config(store), partial(_order, store)) as routing:
        return _restore(store, source, routing)


def find_backup(path: str | os.PathLike[str], at: datetime | None) -> Source:
    """Return the latest backup, or the last before a time; raises `DiskError` if there is none."""
    if not isinstance(at, datetime | None):
        raise SpecError(f"at must be a datetime, not {type(at).__name__}")
    folder = folder_at(path)
    names = manifest_names(folder)
    if at is not None:
        try:
            at = at if at.tzinfo else at.astimezone()
        except ValueError, OverflowError:
            raise SpecError(f"the time {at} is out of range; omit it to use the latest backup") from None
        times = {each: taken for each in names if (taken := time_of(each))}
        if not times:
            raise DiskError(
                folder.describe(""), "holds a backup that records no time; restore it without one"
            )
        if not (names := [each for each, taken in times.items() if taken <= at]):
            first = min(times.values()).astimezone(at.tzinfo).isoformat(" ")
            problem = f"has no backup from before {at.isoformat(' ')}; specify a time from {first} on"
            raise DiskError(folder.describe(""), problem)
    return Source(folder, names[-1], load_manifest(folder, names[-1]))


def _verify(source: Source, tables: set[int], progress: Progress) -> None:
    """Raise `DiskError` for the first damaged part of some tables."""
    files = [each for each in source.manifest.files if each.table in tables]
    for number, file in enumerate(files, 1):
        if not is_intact(source.folder, file):
            raise DiskError(
                source.folder.describe(f"{PARTS}/{file.name}"),
                "does not match its checksum; put the intact file back, or restore a backup or a table "
                "that does not use it",
            )
        progress.update(f"verified {number:,} of {len(files):,} files")


@procedure
def _restore_copy(store: Session, source: Source, table: str, name: str) -> Backup:
    schemas, catalog = {x.name: x for x in schemas_of(source.manifest.state).values()}, fetch_catalog(store)
    saved, name = schemas.get(resolve_name(table, schemas, ignores_case=True)), resolve_name(name, catalog)
    if saved is None:
        raise UnknownTableError(table, tuple(x.name for x in schemas.values() if not x.view))
    if saved.view:
        raise SpecError(f"{table!r} is a view and stores no rows; restore the tables that it reads")
    if name in catalog or find_sequence(catalog, name):
        raise SpecError(f"relation {name!r} already exists; drop it, or choose another name")
    if "." in local_name_of(name, catalog) and "." not in saved.local_name:
        raise SpecError(f"the schema of {name!r} does not exist; create it, or choose another name")
    progress = Progress(f"restoring {source.folder.describe('')}")
    _verify(source, {saved.id}, progress)
    copy = replace(copy_of(saved, name, catalog), partition=_current(saved.partition))
    store.create_table(copy)
    try:
        with _partitioner_remedies(copy):
            # Unlike that of a whole store, this job may not take the memory that live writes need.
            _load(store, copy, set(), source.name, _rows(source, saved, {}, progress))
    except BaseException:
        with suppress(CrescandoError):
            _drop(store, [name])
        raise
    whole = summary_of(*source)
    return Backup(whole.position, {name: whole.rows[saved.name]}, whole.time, {name: whole.files[saved.name]})


@procedure
def _restore(store: Session, source: Source, routing: RoutingRestore) -> Backup:
    manifest, marker, summary = source.manifest, read_marker(source.folder), summary_of(*source)
    job = f"{RESTORE_JOB} {marker and marker.store} {source.name}"
    schemas, catalog = schemas_of(manifest.state).values(), fetch_catalog(store)
    new = [x for x in schemas if x.name not in catalog]
    empty = [x for x in schemas if x.name not in catalog or _lacks_rows(store, x, job, summary)]
    if not (empty or any(_missing(x, catalog[x.name]) for x in schemas)):
        raise _exists(min(x.name for x in schemas))
    created, progress = [], Progress(f"restoring {source.folder.describe('')}")
    _verify(source, {each.id for each in empty}, progress)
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
        catalog = fetch_catalog(store)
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
                _load(store, schema, saved, job, _rows(source, schema, targets, progress))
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


def _order(store: Session, message: Restore) -> None:
    result_of(store, backend_of(store).config.order(message), "the change of the routing plug-in's state")


def _current(partition: Partition) -> Partition:
    """Return a partition function with the version of its plug-in that this process has."""
    if not isinstance(partition, CustomPartition):
        return partition
    saved = partition.plugin
    return replace(partition, plugin=select(saved.kind, Configured(saved.name, saved.options)))


def _rank(entry: TableSchema) -> tuple[int, bool]:
    return _BEFORE_TABLES.index(entry.kind), bool(entry.columns[0].domain)  # A domain can use an enum.


def _drop(store: Session, names: list[str]) -> None:
    """Drop tables and views at once, since they may depend on each other."""
    if dropped := [each for each in fetch_catalog(store).values() if each.name in names]:
        result_of(
            store, store._dispatcher.backend.ddl.redefine((), dropped), "the removal of the restored tables"
        )


def _restore_counters(store: Session, state: State, catalog: Mapping[str, TableSchema]) -> None:
    """Advance the counters of the store's tables and sequences to those of the backup."""
    current, schemas = fetch_counters(store), schemas_of(state)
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
            result_of(store, done, f"the change of the counter of table {table.name!r}")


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
    source: Source, schema: TableSchema, targets: Mapping[int, TableSchema], progress: Progress
) -> Iterator[Sequence[Column]]:
    files = tuple(file for file in source.manifest.files if file.table == schema.id)
    has_ids = (schema.name, schema.column_names) == (_OLD_COUNTERS, ("table_id", "last_key"))
    n_done, n_rows = 0, sum(file.rows for file in files)
    for chunk in read_chunks(
        source.folder, MANIFESTS, replace(source.manifest, files=files), portable_column
    ):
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
