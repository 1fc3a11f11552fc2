"""The Parquet files of a backup, in types that other programs can read."""

import re
from collections.abc import Iterable, Sequence
from datetime import datetime
from hashlib import sha256
from itertools import count
from posixpath import dirname
from typing import Any

import numpy as np
from zlib_ng.zlib_ng import crc32

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.arrow import column_from_arrow
from crescando.client.data.arrow_results import result_array
from crescando.client.data.arrow_stored import stored_arrow
from crescando.cluster.backups.folders import Folder
from crescando.cluster.backups.series import PARTS, SeriesWriter
from crescando.composition.durability import format as stored
from crescando.composition.durability.parquet import stored_column
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.shape import Column
from crescando.schema import ColumnDef, DataType, TableSchema

FILE_BYTES = 8 << 20
"""A file is built in memory, so it ends at about this size."""

_STEP_ROWS = 1024
"""A full file has a multiple of this many rows, unless they are very long."""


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


def is_intact(folder: Folder, file: stored.File) -> bool:
    """Read a part, and return whether it has its checksum."""
    data = folder.read(f"{PARTS}/{file.name}")
    return (len(data), crc32(data)) == (file.size, file.crc32)


def _is_check_due(file: stored.File, since: datetime, now: datetime) -> bool:
    """Return whether a part's time of day, which derives from its name, lies between two backups."""
    day_s = 86_400
    return (now.timestamp() - crc32(file.name.encode())) % day_s < (now - since).total_seconds()


class BackupWriter:
    """Writes the parts of a backup, except those that the `previous` one has.

    Each shared part is verified about once a day, and written again if it is damaged.

    Attributes
    ----------
    files : list of File
        The parts so far.
    known : dict
        The intact parts of the previous backup, by their origin.
    written_bytes : int
        The size of the new parts.
    """

    def __init__(self, series: SeriesWriter, previous: stored.Manifest | None, time: datetime) -> None:
        self.files: list[stored.File] = []
        self.known: dict[str, list[stored.File]] = {}
        self.written_bytes = 0
        self._series, self._numbers = series, count()
        self._by_content: dict[tuple[str, str], list[stored.File]] = {}
        # Readers ignore a repeated name, so equal rows of a table without a key need two files.
        self._used: set[str] = set()
        sizes, damaged = series.folder.sizes(PARTS), {""}
        for file in previous.files if previous else ():
            self.known.setdefault(file.origin, []).append(file)
            is_due = _is_check_due(file, series.previous_time, time)
            if sizes.get(file.name) == file.size and (not is_due or is_intact(series.folder, file)):
                self._remember(file)
            else:
                damaged.add(file.origin)
        self.known = {origin: files for origin, files in self.known.items() if origin not in damaged}

    def _remember(self, file: stored.File) -> None:
        self._by_content.setdefault((dirname(file.name), file.sha256), []).append(file)

    def _use(self, file: stored.File) -> None:
        self.files.append(file)
        self._used.add(file.name)

    def reuse(self, origin: str) -> bool:
        """Add the previous backup's parts with some origin; return False if it has none."""
        files = self.known.get(origin, ())
        if not files or any(each.name in self._used for each in files):
            return False
        for each in files:
            self._use(each)
        return True

    def forget(self, schema: TableSchema) -> None:
        """Drop the parts of a table, in order to begin it again."""
        self.files = [each for each in self.files if each.table != schema.id]
        self._used = {each.name for each in self.files}

    def add(self, schema: TableSchema, origin: str, pages: Iterable[Sequence[Column]]) -> None:
        """Add the rows of one unit. The same rows give the same parts, whatever their pages."""
        import pyarrow as pa

        pending, types = None, tuple[str, ...]()
        for page in pages:
            names, columns = _with_positions(schema, page)
            rows, types = portable_table(names, columns), tuple(each.type.value for each in columns)
            pending = rows if pending is None else pa.concat_tables([pending, rows])
            while n_rows := _rows_of_full_file(pending):
                self._write(schema, origin, types, pending.slice(0, n_rows))
                pending = pending.slice(n_rows)
        if pending is not None and len(pending):
            self._write(schema, origin, types, pending)

    def _write(self, schema: TableSchema, origin: str, types: tuple[str, ...], rows: Any) -> None:
        import pyarrow as pa
        import pyarrow.parquet as pq

        sink = pa.BufferOutputStream()
        pq.write_table(rows.combine_chunks(), sink, len(rows), use_dictionary=False, write_statistics=False)
        data, directory = memoryview(sink.getvalue()), _table_directory(schema)
        digest = sha256(data).hexdigest()
        equal = (x for x in self._by_content.get((directory, digest), ()) if x.name not in self._used)
        name = next((each.name for each in equal if is_intact(self._series.folder, each)), "")
        is_new = not name
        name = name or f"{directory}/{self._series.name}-{next(self._numbers):06}.parquet"
        file = stored.File(name, schema.id, "", types, len(rows), len(data), crc32(data), origin, digest)
        if is_new:
            self._series.folder.write(f"{PARTS}/{name}", data)
            self.written_bytes += len(data)
            self._remember(file)
        self._use(file)


def _with_positions(schema: TableSchema, columns: Sequence[Column]) -> tuple[list[str], Sequence[Column]]:
    """Return the names and columns of a file. A restore computes ring positions again, so they are zero."""
    names = list(schema.column_names)
    if not carries_positions(schema):
        return names, columns
    name = f"_crescando_{len(names)}"
    while name in names:
        name += "_"
    return [*names, name], (*columns, Column(DataType.INT64, np.zeros(len(columns[0]), np.int64)))


def _rows_of_full_file(rows: Any) -> int:
    """Return how many of the first rows of an Arrow table fill a file, or 0 if it can take more."""
    if rows.nbytes < FILE_BYTES:
        return 0
    ends = range(_STEP_ROWS, len(rows) + 1, _STEP_ROWS)
    end = next((each for each in ends if rows.slice(0, each).nbytes >= FILE_BYTES), 0)
    return end or (len(rows) if rows.nbytes >= 2 * FILE_BYTES else 0)
