"""Online backup and restore. A backup is a data directory with one checkpoint and no log.

A backup reads a pin of all tables, and a restore runs one load per table. The backup's marker
(``store.json``) names generation 0, meaning no data, until the checkpoint is complete. An interrupted backup
is thus never restored, and the next attempt can distinguish its files from anything else and replace them.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.client.bulk.pin import Pinned, pin_all
from crescando.client.data.arrow import arrow_table
from crescando.client.store import Session
from crescando.durability.catalog import schemas_of, table_of
from crescando.durability.checkpoint import CheckpointWriter, columns_of, read_chunks, read_manifest
from crescando.durability.directory import MARKER, locked, read_marker
from crescando.durability.disk import LocalDisk
from crescando.durability.format import VERSION, Manifest, Marker, State
from crescando.durability.recovery import generation_path
from crescando.engine.base import TransferChunk
from crescando.errors import CrescandoError, DiskError, LoadGoneError, MemoryFullError, SpecError
from crescando.protocol.loads import RESTORE_JOB
from crescando.schema import TableSchema
from crescando.types import FULL_RING

T = TypeVar("T")

_FOLDER = f"{generation_path(1)}/backup"

MEMORY_RETRY_S = 10.0
"""How long a restore retries rows that are refused for lack of memory; queued rows cause brief refusals."""

_RETRY_S = 0.05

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


def backup(store: Session, path: str | os.PathLike[str]) -> Backup:
    """Copy the catalog and all rows, as of one log position, while the store continues to serve.

    The directory must be new, empty or left by a failed backup.

    Raises
    ------
    SpecError
        If the store has no tables.
    DiskError
        If the directory holds something else or cannot be written.
    """
    _check_session(store)
    with pin_all(store._dispatcher) as pinned, locked(path) as disk:
        found = read_marker(disk)
        if found is not None and (found.kind, found.generation) != ("backup", 0):
            raise DiskError(str(disk.root), "already holds a store or a backup; choose a new directory")
        marker = Marker(VERSION, os.urandom(16).hex(), 0, "backup")
        try:
            disk.remove(generation_path(1))
            disk.write(MARKER, msgspec.json.encode(marker))
            manifest = _write_checkpoint(store, pinned, disk)
            disk.write(MARKER, msgspec.json.encode(replace(marker, generation=1)))
        except BaseException as error:
            _discard(disk.root)
            if isinstance(error, DiskError) and isinstance(cause := error.__cause__, OSError):
                fix = "check free space and permissions, then repeat the backup"
                raise DiskError(error.path, f"cannot be written: {cause.strerror}; {fix}") from cause
            raise
    return _summary(manifest)


def _write_checkpoint(store: Session, pinned: Pinned, disk: LocalDisk) -> Manifest:
    schemas = sorted(pinned.ticket.tables, key=lambda schema: schema.id)
    tables = tuple(table_of(each, max(column.id for column in each.columns) + 1) for each in schemas)
    state = State(tables, schemas[-1].id + 1)
    writer = CheckpointWriter(disk, _FOLDER, Manifest(1, pinned.position, state, (FULL_RING,)))
    for schema in schemas:
        for chunk in _pinned_chunks(store, pinned, schema):
            writer.add(chunk)
    return writer.finish()


def _pinned_chunks(store: Session, pinned: Pinned, schema: TableSchema) -> Iterator[TransferChunk]:
    types = tuple(column.type.value for column in schema.columns)
    for part in pinned.parts(schema.name):
        for page in filter(len, store.read_pinned(pinned.ticket, part)):
            columns = columns_of(page.to_arrow(), types)
            # A restore computes the ring positions again.
            yield TransferChunk(schema.id, schema.version, np.zeros(len(page), np.uint64), tuple(columns))


def _discard(root: Path) -> None:
    """Free the space of a failed backup, if possible."""
    disk = LocalDisk(root)  # The one that failed refuses further writes.
    with suppress(DiskError):
        marker = read_marker(disk)
        if marker is not None and not marker.generation:
            disk.remove(generation_path(1))


def restore(store: Session, path: str | os.PathLike[str]) -> Backup:
    """Create and fill the tables of a backup in a store of any size.

    Each table's rows appear atomically. On failure the new tables are dropped. If the process is killed
    first, the next call keeps the tables that are complete and fills the others. The backup is only read.

    Raises
    ------
    SpecError
        If the store already has one of the tables, unless it is empty and has the same definition, or an
        interrupted restore of this backup has filled it.
    DiskError
        If the directory is not a complete, intact backup.
    MemoryFullError
        If the rows exceed the store's memory limit.
    """
    _check_session(store)
    disk, manifest = open_backup(path)
    job, summary = f"{RESTORE_JOB} {_complete_marker(disk).store}", _summary(manifest)
    schemas = schemas_of(manifest.state).values()
    existing = {schema.name for schema in schemas}.intersection(store.tables())
    remaining = [x for x in schemas if x.name not in existing or _lacks_rows(store, x, job, summary)]
    if not remaining:
        raise _exists(min(existing))
    created = []
    try:
        for schema in remaining:
            if schema.name not in existing:
                store.create_table(schema)
                created.append(schema.name)
            _load(store, schema, job, disk, manifest)
    except LoadGoneError:
        raise  # Another restore may have taken over, and counts on the tables that are complete.
    except BaseException:
        with suppress(CrescandoError):
            for name in created:
                store.drop_table(name)
        raise
    return summary


def _lacks_rows(store: Session, schema: TableSchema, job: str, summary: Backup) -> bool:
    """Return whether an existing table is still to be filled; raises `SpecError` if it is another table."""
    table = store.table_nowait(schema.name).result()
    if _definition(table.schema) != _definition(schema):
        raise _exists(schema.name)
    with store.begin_load(schema.name, job=job, lease_s=_LEASE_S) as load:
        if load.ticket.is_committed:
            return False
    if table.count():
        raise _exists(schema.name)
    return summary.rows[schema.name] > 0


def _definition(schema: TableSchema) -> object:
    """Return a schema without the ids that a catalog assigns."""
    columns = [(column.name, column.type, column.nullable) for column in schema.columns]
    return columns, schema.primary_key, schema.partition_key, schema.partition


def _exists(table: str) -> SpecError:
    return SpecError(f"table {table!r} already exists; drop it, or restore into an empty store")


def _load(store: Session, schema: TableSchema, job: str, disk: LocalDisk, manifest: Manifest) -> None:
    files = tuple(file for file in manifest.files if file.table == schema.id)
    chunks = read_chunks(disk, _FOLDER, replace(manifest, files=files), (FULL_RING,))
    with store.begin_load(schema.name, job=job, lease_s=_LEASE_S) as load:
        with store.stage(load.ticket, 0, 0) as part:
            for chunk in chunks:
                _retry_if_full(partial(part.write, arrow_table(schema.column_names, chunk.columns)))
            receipt = _retry_if_full(part.finish)
        load.commit([receipt])


def _retry_if_full(call: Callable[[], T]) -> T:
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


def open_backup(path: str | os.PathLike[str]) -> tuple[LocalDisk, Manifest]:
    """Return a backup's directory and manifest; raises `DiskError` if it is not a complete backup."""
    disk = LocalDisk(Path(path).expanduser().absolute())
    _complete_marker(disk)
    return disk, read_manifest(disk, _FOLDER)


def _complete_marker(disk: LocalDisk) -> Marker:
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
        x.name: sum(file.rows for file in manifest.files if file.table == x.id) for x in manifest.state.tables
    }
    return Backup(manifest.position, rows)
