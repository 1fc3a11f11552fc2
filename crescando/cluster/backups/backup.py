"""Take a backup: read a pin of all tables, and write the rows that the folder's latest backup lacks."""

import os
import warnings
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from msgspec.structs import replace

from crescando.catalog.names import RESTORED, ROW_SECURITY, SECURED
from crescando.catalog.sequences import sequences_of
from crescando.catalog.source_objects import secured_names
from crescando.catalog.sources import with_option
from crescando.client.bulk.pin import Pinned, pin_all
from crescando.client.data.answer import Answer
from crescando.client.futures.procedures import procedure
from crescando.cluster.backups.folders import Folder, folder_at
from crescando.cluster.backups.parquet import BackupWriter
from crescando.cluster.backups.requests import backend_of, check_session, fetch_config, fetch_counters
from crescando.cluster.backups.routing_state import with_routing
from crescando.cluster.backups.series import (
    OTHER_STORE,
    PARTS,
    SeriesWriter,
    load_manifest,
    manifest_names,
    time_of,
)
from crescando.cluster.backups.units import ReplicaLostError, TableUnits
from crescando.cluster.session.store import Session
from crescando.composition.durability.catalog import settled, table_of
from crescando.composition.durability.format import Counter, Manifest, State
from crescando.composition.durability.progress import Progress
from crescando.compute.statement.shape import Column
from crescando.errors import DiskError, SnapshotExpiredError, SpecError
from crescando.levels import DISK_FORMATS, LEVEL, level_of
from crescando.types import FULL_RING, ProcessId

RESTARTS_MAX = 10
"""How often a backup begins again because its store has restarted, as when a holder is killed."""


@dataclass(frozen=True, slots=True)
class Backup:
    """The content of a backup.

    Attributes
    ----------
    position : int
        The log position at which all tables were read.
    rows : dict
        The number of rows by table name.
    time : datetime or None
        When the store had these rows, by the clock of the program that took the backup. It is None for a
        backup in the format of version 0.8 or earlier.
    files : dict
        The paths or URLs of each table's Parquet files, by table name.
    written_bytes : int
        The size of the files that the call has added, as opposed to those that earlier backups already had.
    """

    position: int
    rows: dict[str, int]
    time: datetime | None = field(default=None, compare=False)
    files: dict[str, list[str]] = field(default_factory=dict, compare=False, repr=False)
    written_bytes: int = field(default=0, compare=False)


def summary_of(folder: Folder, name: str, manifest: Manifest, written_bytes: int = 0) -> Backup:
    """Describe the backup whose manifest has some name."""
    names = {table.id: table.name for table in manifest.state.tables if not table.view}
    rows, files = dict.fromkeys(names.values(), 0), {each: list[str]() for each in names.values()}
    for file in manifest.files:
        rows[names[file.table]] += file.rows
        files[names[file.table]].append(folder.describe(f"{PARTS}/{file.name}"))
    return Backup(manifest.position, rows, time_of(name), files, written_bytes)


def list_backups(path: str | os.PathLike[str]) -> list[Backup]:
    """Return the backups in a directory or at a URL, oldest first.

    Raises
    ------
    DiskError
        If there is none. A backup whose manifest is damaged is omitted, with a warning.
    """
    folder, found = folder_at(path), []
    for name in manifest_names(folder):
        try:
            found.append(summary_of(folder, name, load_manifest(folder, name)))
        except DiskError as error:
            warnings.warn(str(error), stacklevel=2)
    return found


@procedure
def backup(store: Session, path: str | os.PathLike[str], *, keep: int | timedelta | None = None) -> Backup:
    """Copy the catalog, all rows and a routing plug-in's state as of one log position, without downtime.

    Parameters
    ----------
    path : str or path
        A directory, or an ``s3://``, ``gs://`` or ``abfs://`` URL. If it holds earlier backups of the store,
        only the parts that have changed since the latest one are written.
    keep : int or timedelta, optional
        Once the backup is complete, remove all but this many backups, or all that are not needed for a
        restore to a time within this period. By default none is removed.

    Raises
    ------
    SpecError
        If the store has no tables.
    DiskError
        If the directory holds something else or cannot be written. Its earlier backups remain intact.
    """
    check_session(store)
    is_count, is_period = type(keep) is int and keep > 0, isinstance(keep, timedelta) and keep > timedelta()
    if not (keep is None or is_count or is_period):
        raise SpecError(f"keep must be a positive number of backups or a positive timedelta, not {keep!r}")
    folder = folder_at(path)
    for _ in range(RESTARTS_MAX):
        process = backend_of(store).process
        try:
            return _backup(store, folder, keep)
        except SnapshotExpiredError:
            if process is not None and backend_of(store).process == process:
                raise
    return _backup(store, folder, keep)


def _backup(store: Session, folder: Folder, keep: int | timedelta | None) -> Backup:
    series = SeriesWriter(folder)
    with pin_all(store._dispatcher) as pinned:
        time = datetime.now(UTC)  # After the pin, so that the backup has no write that is later.
        # Counters are not pinned. If a table is gone by now, a restore derives its counters from its keys.
        state = _pinned_state(pinned, fetch_counters(store))
        config, holding = fetch_config(store), next(iter(pinned._holdings.values()))
        state = with_routing(state, config, holding.routing_state)
        if not state.tables:
            raise SpecError("the store has only temporary or uncommitted tables, which a backup omits")
        # Until an upgrade is final, the previous release must be able to restore it.
        with series.announced(DISK_FORMATS[min(level_of(config), LEVEL)], holding.store):
            previous, names = series.latest(), {each.name for each in state.tables}
            # A store in memory has no id.
            if previous and not holding.store and names.isdisjoint(x.name for x in previous.state.tables):
                raise DiskError(folder.describe(""), OTHER_STORE)
            writer = BackupWriter(series, previous, time)
            _write_tables(pinned, state, writer, Progress(f"backing up to {folder.describe('')}"))
            manifest = Manifest(1, pinned.position, state, (FULL_RING,), files=tuple(writer.files))
            name = series.publish(manifest, time)
            pinned._backup_time = int(time.timestamp())
            if keep is not None:
                series.expire(keep)
    return summary_of(folder, name, manifest, writer.written_bytes)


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


def _write_tables(pinned: Pinned, state: State, writer: BackupWriter, progress: Progress) -> None:
    ids, lost, n_read = {table.id for table in state.tables if not table.view}, set[ProcessId](), 0

    def reported(name: str, pages: Iterable[Answer]) -> Iterator[Sequence[Column]]:
        nonlocal n_read
        for page in pages:
            yield page._columns
            n_read += len(page)
            progress.update(f"read {n_read:,} rows, now of table {name!r}")

    for index, schema in enumerate(pinned.ticket.tables):
        table, is_done = TableUnits(pinned, index, lost), schema.id not in ids
        while not is_done:
            try:
                for unit in table.divide(writer.known):
                    if not writer.reuse(unit.origin):
                        writer.add(schema, unit.origin, reported(schema.name, table.read(unit)))
                is_done = True
            except ReplicaLostError:
                writer.forget(schema)
