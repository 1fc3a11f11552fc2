"""The Parquet files of a backup, in types that other programs can read."""

import re
from collections.abc import Sequence
from typing import Any
from zlib import crc32

import numpy as np
from msgspec.structs import replace

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.arrow import column_from_arrow
from crescando.client.data.arrow_results import result_array
from crescando.client.data.arrow_stored import stored_arrow
from crescando.composition.durability import format as stored
from crescando.composition.durability.catalog import schemas_of
from crescando.composition.durability.disk import Disk
from crescando.composition.durability.manifest import write_manifest
from crescando.composition.durability.parquet import file_path, stored_column
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.shape import Column
from crescando.schema import ColumnDef, DataType, TableSchema

FILE_BYTES = 8 << 20
"""A file is built in memory, so it ends at about this size."""


def _table_directory(schema: TableSchema) -> str:
    """The id makes it unique on any file system; the rest is for readers, and at most 192 bytes long."""
    return f"{schema.id}-" + re.sub(r"\W", "_", schema.name[:48])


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


def portable_column(array: Any, kind: DataType) -> Column:
    """Convert a column of a `portable_table`."""
    import pyarrow as pa

    if not kind.is_wide_decimal or array.type in (pa.binary(), pa.large_binary()):
        return stored_column(array, kind)
    numbers = array.cast(pa.large_string()) if array.type == pa.string() else array
    return column_from_arrow(numbers, ColumnDef("value", kind))


class BackupWriter:
    """Writes the rows of a backup; `manifest` describes it, without its files."""

    def __init__(self, disk: Disk, folder: str, manifest: stored.Manifest) -> None:
        self._disk, self._folder, self._manifest = disk, folder, manifest
        self._schemas = schemas_of(manifest.state)
        self._files: list[stored.File] = []
        self._file: stored.File | None = None
        self._sink: Any = None
        self._writer: Any = None

    def add(self, table: int, columns: Sequence[Column]) -> None:
        """Add some rows of a table as a row group."""
        import pyarrow as pa
        import pyarrow.parquet as pq

        if self._file is not None and self._file.table != table:
            self._end_file()
        schema = self._schemas[table]
        names = list(schema.column_names)
        if carries_positions(schema):  # The format has this column, but a restore computes it again.
            name = f"_crescando_{len(names)}"
            while name in names:
                name += "_"
            names.append(name)
            columns = (*columns, Column(DataType.INT64, np.zeros(len(columns[0]), np.int64)))
        rows = portable_table(names, columns)
        if self._file is None:
            name = f"{_table_directory(schema)}/{len(self._files):06}.parquet"
            self._file = stored.File(name, table, "", tuple(x.type.value for x in columns), 0, 0, 0)
            self._sink = pa.BufferOutputStream()
            self._writer = pq.ParquetWriter(
                self._sink, rows.schema, use_dictionary=False, write_statistics=False
            )
        self._writer.write_table(rows)
        self._file = replace(self._file, rows=self._file.rows + len(rows))
        if self._sink.tell() >= FILE_BYTES:
            self._end_file()

    def finish(self) -> stored.Manifest:
        """Write the last file and the manifest."""
        self._end_file()
        manifest = replace(self._manifest, files=tuple(self._files))
        write_manifest(self._disk, self._folder, manifest)
        return manifest

    def _end_file(self) -> None:
        if self._file is not None:
            self._writer.close()
            data = memoryview(self._sink.getvalue())
            self._disk.write(file_path(self._folder, self._manifest, self._file), data)
            self._files.append(replace(self._file, size=len(data), crc32=crc32(data)))
            self._file = self._sink = self._writer = None
