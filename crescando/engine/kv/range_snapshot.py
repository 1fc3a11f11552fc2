"""Range snapshots of the reference engine, and the import of their chunks; see `engine.base.Image`.

A snapshot references the immutable rows of its key ranges, and converts a chunk to columns on request.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.values import to_column
from crescando.engine.base import TransferChunk
from crescando.engine.validate import validate_chunk
from crescando.errors import InvariantError
from crescando.schema import DataType, TableSchema
from crescando.types import Scope

if TYPE_CHECKING:
    from crescando.engine.kv.loads import KvLoads
    from crescando.engine.kv.table import KvTable

CHUNK_BYTES = 1 << 20
"""Target size of a chunk of table rows. The staged rows of a load form one chunk of any size."""

VALUE_BYTES = 80
"""Estimated size of one value: a reference and a Python object."""

_SavedRow = tuple[list[Any], tuple[Any, ...], int]
"""A row's values, key and ring position at the time of the snapshot."""


class KvRangeSnapshot:
    """A snapshot of the rows in a scope. Its chunks hold the load records, table rows, then staged rows."""

    def __init__(self, tables: Iterable[KvTable], scope: Scope, loads: KvLoads) -> None:
        records = loads.records()
        self._record_chunks = (
            [] if records.is_empty else [TransferChunk(0, 0, np.zeros(0, np.uint64), (), records=records)]
        )
        self._staged = loads.snapshot(scope)
        self._chunks: list[tuple[TableSchema, list[_SavedRow]]] = []
        self.n_rows = self.n_bytes = 0
        for table in tables:
            saved = [(row.values, row.key, row.position) for row in table.rows_in(scope)]
            self._chunks += ((table.schema, chunk) for chunk in _split_chunks(saved))
            self.n_rows += len(saved)
            self.n_bytes += sum(map(_row_bytes, saved))
        for _, _, staged in self._staged:
            self.n_rows += len(staged.rows)
            self.n_bytes += VALUE_BYTES * staged.n_values
        self.n_chunks = len(self._record_chunks) + len(self._chunks) + len(self._staged)
        self._is_closed = False

    def chunk(self, index: int) -> TransferChunk:
        """Return chunk `index`."""
        if not 0 <= index < self.n_chunks or self._is_closed:
            raise InvariantError(
                f"cannot read chunk {index} of {self.n_chunks}: out of range, or the snapshot is closed"
            )
        if index < len(self._record_chunks):
            return self._record_chunks[index]
        index -= len(self._record_chunks)
        if index >= len(self._chunks):
            schema, load, staged = self._staged[index - len(self._chunks)]
            return staged.chunk(schema, load)
        schema, saved = self._chunks[index]
        kinds = [column.type for column in schema.columns]
        rows: Sequence[Sequence[Any]] = [values for values, _, _ in saved]
        if not schema.primary_key:
            kinds += [DataType.INT64, DataType.INT64]
            rows = [(*values, *key) for values, key, _ in saved]
        columns = (
            to_column(as_value([row[index] for row in rows], kind)) for index, kind in enumerate(kinds)
        )
        positions = np.array([position for _, _, position in saved], np.uint64)
        return TransferChunk(schema.id, schema.version, positions, tuple(columns))

    def close(self) -> None:
        """Release the rows."""
        self._chunks, self._staged = [], []
        self._is_closed = True


def import_chunk(table: KvTable, chunk: TransferChunk) -> None:
    """Add a chunk's rows to a table; raise `InvariantError` if they do not fit its schema or key ranges."""
    from crescando.engine.kv.rows import KvRow

    schema = table.schema
    validate_chunk(chunk, schema)
    lists = [column.to_list() for column in chunk.columns]
    n_columns = len(schema.columns)
    key_indexes = [schema.column_names.index(name) for name in schema.primary_key]
    rows = []
    for values, position in zip(zip(*lists, strict=True), chunk.position.tolist(), strict=True):
        key = table.storage_key(tuple(values[index] for index in key_indexes), position) or values[n_columns:]
        rows.append(KvRow(list(values[:n_columns]), key, position))
    table.add(rows)


def _split_chunks(rows: Sequence[_SavedRow]) -> Iterator[list[_SavedRow]]:
    """Split rows into chunks of about `CHUNK_BYTES`."""
    chunk: list[_SavedRow] = []
    n_bytes = 0
    for row in rows:
        chunk.append(row)
        n_bytes += _row_bytes(row)
        if n_bytes >= CHUNK_BYTES:
            yield chunk
            chunk, n_bytes = [], 0
    if chunk:
        yield chunk


def _row_bytes(row: _SavedRow) -> int:
    """Estimate the size of a row."""
    return sum(VALUE_BYTES + (len(value) if isinstance(value, (str, bytes)) else 0) for value in row[0])
