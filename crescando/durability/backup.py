"""Online backup and restore. A backup is a data directory with one checkpoint and no log."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.client.bulk.pin import Pinned
from crescando.client.data.arrow import arrow_table
from crescando.client.store import Session
from crescando.durability.checkpoint import CheckpointWriter, columns_of, read_manifest, read_pieces
from crescando.durability.convert import schemas_of, table_of
from crescando.durability.directory import MARKER, locked, read_marker
from crescando.durability.disk import LocalDisk
from crescando.durability.format import VERSION, Manifest, Marker, State
from crescando.durability.recovery import generation_path
from crescando.engine.base import Piece
from crescando.errors import CrescandoError, DiskError, SpecError
from crescando.schema import TableSchema
from crescando.types import FULL_RING

_FOLDER = f"{generation_path(1)}/backup"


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
    """Copy all tables, as of one log position, into a new directory while the store continues to serve.

    Raises
    ------
    SpecError
        If the store has no tables.
    DiskError
        If the directory is not empty or cannot be written.
    """
    _check_session(store)
    names = store.tables()
    if not names:
        raise SpecError("the store has no tables to back up; check that it is the intended one")
    with locked(path) as disk:
        if read_marker(disk) is not None:
            raise DiskError(str(disk.root), "already holds a store or a backup; choose a new directory")
        with store.pin(*names) as pinned:
            schemas = sorted(map(pinned.ticket.schema, names), key=lambda schema: schema.id)
            tables = tuple(table_of(each, max(column.id for column in each.columns) + 1) for each in schemas)
            state = State(tables, schemas[-1].id + 1)
            writer = CheckpointWriter(disk, _FOLDER, Manifest(1, pinned.position, state, (FULL_RING,)))
            for schema in schemas:
                for piece in _pinned_pieces(store, pinned, schema):
                    writer.add(piece)
            manifest = writer.finish()
        # Written last, so that an interrupted backup is never taken for a complete one.
        disk.write(MARKER, msgspec.json.encode(Marker(VERSION, os.urandom(16).hex(), 1, "backup")))
    return _summary(manifest)


def restore(store: Session, path: str | os.PathLike[str]) -> Backup:
    """Create and fill the tables of a backup in a store of any size.

    Each table's rows appear atomically. On failure the new tables are dropped. The backup is only read.

    Raises
    ------
    SpecError
        If the store already has one of the tables.
    DiskError
        If the directory is not a complete, intact backup.
    """
    _check_session(store)
    disk, manifest = open_backup(path)
    schemas = schemas_of(manifest.state).values()
    existing = sorted({schema.name for schema in schemas}.intersection(store.tables()))
    if existing:
        raise SpecError(f"table {existing[0]!r} already exists; drop it, or restore into an empty store")
    created = []
    try:
        for schema in schemas:
            store.create_table(schema)
            created.append(schema.name)
            _load(store, schema, disk, manifest)
    except BaseException:
        with suppress(CrescandoError):
            for name in created:
                store.drop_table(name)
        raise
    return _summary(manifest)


def _pinned_pieces(store: Session, pinned: Pinned, schema: TableSchema) -> Iterator[Piece]:
    types = tuple(column.type.value for column in schema.columns)
    for part in pinned.parts(schema.name):
        for page in filter(len, store.read_pinned(pinned.ticket, part)):
            columns = columns_of(page.to_arrow(), types)
            # A restore computes the ring positions again.
            yield Piece(schema.id, schema.version, np.zeros(len(page), np.uint64), tuple(columns))


def _check_session(store: object) -> None:
    if not isinstance(store, Session):
        raise SpecError(f"the first argument must be an open store, not {type(store).__name__}")


def open_backup(path: str | os.PathLike[str]) -> tuple[LocalDisk, Manifest]:
    """Return a backup's directory and manifest; raises `DiskError` if it is not a backup."""
    disk = LocalDisk(Path(path).expanduser().absolute())
    marker = read_marker(disk)
    if marker is None:
        raise DiskError(str(disk.root), "is empty or does not exist; specify the directory of a backup")
    if marker.kind != "backup":
        raise DiskError(str(disk.root), "is not a backup; open the store that owns it and back that up")
    return disk, read_manifest(disk, _FOLDER)


def _load(store: Session, schema: TableSchema, disk: LocalDisk, manifest: Manifest) -> None:
    files = tuple(file for file in manifest.files if file.table == schema.id)
    pieces = read_pieces(disk, _FOLDER, replace(manifest, files=files), (FULL_RING,))
    with store.begin_load(schema.name, job="crescando restore") as load:
        with store.stage(load.ticket, 0, 0) as part:
            for piece in pieces:
                part.write(arrow_table(schema.column_names, piece.columns))
            receipt = part.finish()
        load.commit([receipt])


def _summary(manifest: Manifest) -> Backup:
    rows = {
        x.name: sum(file.rows for file in manifest.files if file.table == x.id) for x in manifest.state.tables
    }
    return Backup(manifest.position, rows)
