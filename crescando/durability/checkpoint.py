"""Write and read checkpoints: Parquet files, and the manifest that lists them with their checksums.

The manifest is written last and atomically, so an interrupted checkpoint leaves the previous one in effect.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any
from zlib import crc32

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.client.data.arrow import arrow_table, column_from_arrow
from crescando.client.data.arrow_results import result_array
from crescando.client.data.arrow_stored import stored_arrow
from crescando.datatypes.vardecimal import VARDECIMAL
from crescando.durability import format as stored
from crescando.durability.catalog import schemas_of
from crescando.durability.disk import Disk, ReadableDisk, damaged
from crescando.durability.entries import begin_of, event_of
from crescando.engine.base import TransferChunk
from crescando.engine.statement.load_steps import LoadRecords, OpenLoad
from crescando.engine.statement.partition import carries_positions, ring_positions
from crescando.engine.statement.shape import Column
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import Scope

MANIFEST = "manifest.json"

FILE_BYTES = 8 << 20
"""A file is built in memory, so it ends at about this size."""


class _Envelope(msgspec.Struct):
    crc32: int
    checkpoint: msgspec.Raw


def checkpoint_path(folder: str, number: int) -> str:
    """Return the directory of a checkpoint's files."""
    return f"{folder}/checkpoint-{number:06}"


def _table_directory(schema: TableSchema) -> str:
    """The id makes it unique on any file system; the rest is for readers, and at most 192 bytes long."""
    return f"{schema.id}-" + re.sub(r"\W", "_", schema.name[:48])


def write_manifest(disk: Disk, folder: str, manifest: stored.Manifest) -> None:
    """Make a checkpoint the current one."""
    body = msgspec.json.encode(manifest)
    disk.write(f"{folder}/{MANIFEST}", msgspec.json.encode(_Envelope(crc32(body), msgspec.Raw(body))))


def read_manifest(source: ReadableDisk, folder: str) -> stored.Manifest:
    """Return the current checkpoint's manifest; raises `DiskError` if it is damaged."""
    path = f"{folder}/{MANIFEST}"
    try:
        envelope = msgspec.json.decode(source.read(path), type=_Envelope)
        if crc32(bytes(envelope.checkpoint)) != envelope.crc32:
            raise damaged(source, path, "the manifest does not match its checksum")
        return msgspec.json.decode(envelope.checkpoint, type=stored.Manifest)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise damaged(source, path, f"the manifest is corrupt: {error}") from error


def portable_table(names: Sequence[str], columns: Sequence[Column]) -> Any:
    """Like `arrow_table`, with numbers that other programs can read.

    No Parquet decimal keeps a scale per value, so a ``vardecimal`` becomes a string.
    """
    import pyarrow as pa

    arrays = [
        result_array(name, column, as_string=lambda kind: kind is VARDECIMAL)
        if column.type.is_wide_decimal
        else stored_arrow(pa, column)
        for name, column in zip(names, columns, strict=True)
    ]
    return pa.Table.from_arrays(arrays, names=list(names))


def load_writer() -> None:
    """Import what a checkpoint needs, which would otherwise stall the clients of the process's first one."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    rows = arrow_table(["value"], [Column(DataType.INT64, np.zeros(1, np.int64), np.zeros(1, np.bool_))])
    pq.write_table(rows, pa.BufferOutputStream())


class CheckpointWriter:
    """Writes one checkpoint chunk by chunk; `manifest` describes it, without files and loads."""

    def __init__(
        self,
        disk: Disk,
        folder: str,
        manifest: stored.Manifest,
        to_arrow: Callable[[Sequence[str], Sequence[Column]], Any] = arrow_table,
    ) -> None:
        self._to_arrow = to_arrow
        self._disk = disk
        self._folder = folder
        self._manifest = manifest
        self._schemas = schemas_of(manifest.state)
        self._files: list[stored.File] = []
        self._file: stored.File | None = None
        self._sink: Any = None
        self._writer: Any = None

    def add(self, chunk: TransferChunk) -> None:
        """Add one chunk as a row group."""
        if chunk.records is not None:
            loads = (stored.OpenLoad(event_of(x.begin), x.position, x.sealed_at) for x in chunk.records.loads)
            self._manifest = replace(self._manifest, loads=tuple(loads))
            return
        import pyarrow as pa
        import pyarrow.parquet as pq

        if self._file is not None and (self._file.table, self._file.load) != (chunk.table, chunk.load):
            self.end_file()
        schema, columns = self._schemas[chunk.table], chunk.columns
        names = [] if chunk.load else list(schema.column_names)
        if chunk.load or carries_positions(schema):
            columns += (Column(DataType.INT64, chunk.position.view(np.int64)),)
        while len(names) < len(columns):
            name = f"_crescando_{len(names)}"
            while name in names:
                name += "_"
            names.append(name)
        rows = self._to_arrow(names, columns)
        if self._file is None:
            group = "staged" if chunk.load else _table_directory(schema)
            types = tuple(column.type.value for column in columns)
            self._file = stored.File(
                f"{group}/{len(self._files):06}.parquet", chunk.table, chunk.load, types, 0, 0, 0
            )
            self._sink = pa.BufferOutputStream()
            self._writer = pq.ParquetWriter(
                self._sink, rows.schema, use_dictionary=False, write_statistics=False
            )
        self._writer.write_table(rows)
        self._file = replace(self._file, rows=self._file.rows + len(rows))
        if self._sink.tell() >= FILE_BYTES:
            self.end_file()

    def finish(self) -> stored.Manifest:
        """Write the last file and the manifest."""
        self.end_file()
        manifest = replace(self._manifest, files=tuple(self._files))
        write_manifest(self._disk, self._folder, manifest)
        return manifest

    @property
    def buffered_bytes(self) -> int:
        """The size of the file that is being built."""
        return 0 if self._sink is None else int(self._sink.tell())

    def end_file(self) -> None:
        """Write the file that is being built, if any."""
        if self._file is not None:
            self._writer.close()
            data = memoryview(self._sink.getvalue())
            self._disk.write(
                f"{checkpoint_path(self._folder, self._manifest.number)}/{self._file.name}", data
            )
            self._files.append(replace(self._file, size=len(data), crc32=crc32(data)))
            self._file = self._sink = self._writer = None


def load_records(loads: tuple[stored.OpenLoad, ...]) -> TransferChunk:
    """Return the chunk that replaces an engine's record of loads; committed jobs are in the configuration."""
    records = LoadRecords(tuple(OpenLoad(begin_of(x.begin), x.position, x.sealed_at) for x in loads))
    return TransferChunk(0, 0, np.zeros(0, np.uint64), (), records=records)


def read_chunks(
    source: ReadableDisk, folder: str, manifest: stored.Manifest, scope: Scope
) -> Iterator[TransferChunk]:
    """Yield a checkpoint's rows within a scope; raises `DiskError` if a file is missing or corrupt."""
    schemas = schemas_of(manifest.state)
    for file in manifest.files:
        path = f"{checkpoint_path(folder, manifest.number)}/{file.name}"
        data, schema = source.read(path), schemas[file.table]
        if (len(data), crc32(data)) != (file.size, file.crc32):
            raise damaged(source, path, f"bytes 0 to {file.size} do not match the checksum in the manifest")
        for columns in _row_groups(data, file.types):
            if file.load or carries_positions(schema):
                position = columns.pop().values.view(np.uint64)
            else:
                position = ring_positions(schema, columns[schema.column_names.index(schema.partition_key)])
            inside = np.zeros(len(position), np.bool_)
            for low, high in scope:
                inside |= (position >= low) & (position <= high)
            if not inside.all():
                position, columns = position[inside], [column.keep(inside) for column in columns]
            if len(position):
                yield TransferChunk(schema.id, schema.version, position, tuple(columns), file.load)


def _row_groups(data: bytes, types: tuple[str, ...]) -> Iterator[list[Column]]:
    import pyarrow as pa
    import pyarrow.parquet as pq

    reader = pq.ParquetFile(pa.BufferReader(data))
    for index in range(reader.num_row_groups):
        yield columns_of(reader.read_row_group(index, use_threads=False), types)


def columns_of(rows: Any, types: tuple[str, ...]) -> list[Column]:
    """Return an `arrow_table` or a `portable_table` as columns of the named types."""
    import pyarrow as pa

    wide = {pa.string(): pa.large_string(), pa.binary(): pa.large_binary()}
    columns = []
    for array, name, kind in zip(rows.columns, rows.column_names, map(DataType, types), strict=True):
        values = array.cast(wide.get(array.type, array.type)).combine_chunks()
        is_stored_form = kind.is_packed and pa.types.is_large_binary(values.type)
        read = column_from_arrow(values, ColumnDef(name, DataType.BYTES if is_stored_form else kind))
        columns.append(Column(kind, read.values, read.valid, read.dictionary))
    return columns
