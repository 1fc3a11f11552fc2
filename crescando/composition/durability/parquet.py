"""Read the Parquet files of a backup, or of a checkpoint of formats 1 to 7."""

from collections.abc import Callable, Iterator
from typing import Any
from zlib import crc32

import numpy as np

from crescando.composition.durability import format as stored
from crescando.composition.durability.catalog import schemas_of
from crescando.composition.durability.disk import ReadableDisk, damaged
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.string_heap import StringArray, shrink_offsets
from crescando.compute.statement.partition import carries_positions, ring_positions
from crescando.compute.statement.shape import Column
from crescando.engine.base import TransferChunk
from crescando.schema import DataType


def file_path(folder: str, manifest: stored.Manifest, file: stored.File) -> str:
    """Return the path of a Parquet file."""
    return f"{folder}/checkpoint-{manifest.number:06}/{file.name}"


def stored_column(array: Any, kind: DataType) -> Column:
    """Convert an Arrow array of stored values, in which packed values are binary."""
    import pyarrow as pa

    valid = array.is_valid().to_numpy(zero_copy_only=False) if array.null_count else None
    if array.null_count == len(array):
        return Column(kind, np.zeros(len(array), PHYSICAL[kind]), valid)
    if kind is DataType.BOOL:
        return Column(kind, array.fill_null(False).to_numpy(zero_copy_only=False), valid)
    strings = StringArray.of(())
    if kind.is_textual:
        encoded = array.cast(pa.large_binary()).dictionary_encode()
        _, offsets, heap = encoded.dictionary.buffers()
        ends = shrink_offsets(np.frombuffer(offsets, np.int64, len(encoded.dictionary) + 1))
        data = np.frombuffer(heap or b"", np.uint8, int(ends[-1]))
        array, strings = encoded.indices, StringArray(data, ends, kind.descriptor.stored is bytes)
    # Of a 128-bit decimal, this takes the low word.
    step = array.type.byte_width // PHYSICAL[kind].itemsize
    words = np.frombuffer(array.buffers()[1], PHYSICAL[kind], step * (array.offset + len(array)))
    values = words[step * array.offset :: step].copy()
    if valid is not None:
        values[~valid] = 0
    return Column(kind, values, valid, strings)


def read_chunks(
    source: ReadableDisk,
    folder: str,
    manifest: stored.Manifest,
    to_column: Callable[[Any, DataType], Column] = stored_column,
) -> Iterator[TransferChunk]:
    """Yield the rows of a manifest's Parquet files; raises `DiskError` if one is missing or corrupt."""
    if not manifest.files:
        return
    import pyarrow as pa
    import pyarrow.parquet as pq

    schemas = schemas_of(manifest.state)
    for file in manifest.files:
        path = file_path(folder, manifest, file)
        data, schema = source.read(path), schemas[file.table]
        if (len(data), crc32(data)) != (file.size, file.crc32):
            raise damaged(source, path, f"bytes 0 to {file.size} do not match the checksum in the manifest")
        reader = pq.ParquetFile(pa.BufferReader(data))
        for index in range(reader.num_row_groups):
            arrays = reader.read_row_group(index, use_threads=False).columns
            columns = [
                to_column(array.combine_chunks(), DataType(kind))
                for array, kind in zip(arrays, file.types, strict=True)
            ]
            if file.load or carries_positions(schema):
                position = columns.pop().values.view(np.uint64)
            else:
                position = ring_positions(schema, columns[schema.column_names.index(schema.partition_key)])
            yield TransferChunk(schema.id, schema.version, position, tuple(columns), file.load)
