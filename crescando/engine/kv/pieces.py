"""Range snapshots of the reference engine, and the import of their chunks; see `engine.base.Image`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np

from crescando.engine.base import Piece
from crescando.engine.expressions.constants import as_value
from crescando.engine.expressions.values import to_column
from crescando.engine.kv.loads import KvLoads
from crescando.engine.kv.rows import Row
from crescando.engine.kv.table import KvTable
from crescando.engine.validate import validate_piece
from crescando.errors import InvariantError
from crescando.schema import DataType, TableSchema
from crescando.types import Scope

PIECE_BYTES = 1 << 20
"""Target size of a chunk."""

VALUE_BYTES = 80
"""Estimated size of one value: a reference and a Python object."""

_Kept = tuple[list[Any], tuple[Any, ...], int]
"""A row's values, key and ring position at the time of the snapshot."""


class KvImage:
    """A snapshot of the rows in a scope. Its chunks hold the load records, table rows, then staged rows."""

    def __init__(self, tables: Iterable[KvTable], scope: Scope, loads: KvLoads) -> None:
        records = loads.records()
        self._head = [] if records.is_empty else [Piece(0, 0, np.zeros(0, np.uint64), (), records=records)]
        self._staged = loads.pieces(scope)
        self._pieces: list[tuple[TableSchema, list[_Kept]]] = []
        self.n_rows = self.n_bytes = 0
        for table in tables:
            kept = [(row.values, row.key, row.position) for row in table.rows_in(scope)]
            self._pieces += ((table.schema, some) for some in _cut(kept))
            self.n_rows += len(kept)
            self.n_bytes += sum(map(_weight, kept))
        for _, _, hidden in self._staged:
            self.n_rows += len(hidden.rows)
            self.n_bytes += VALUE_BYTES * hidden.n_values
        self.n_pieces = len(self._head) + len(self._pieces) + len(self._staged)
        self._is_closed = False

    def piece(self, index: int) -> Piece:
        """Return chunk `index`."""
        if not 0 <= index < self.n_pieces or self._is_closed:
            raise InvariantError(
                f"cannot read chunk {index} of {self.n_pieces}: out of range, or the snapshot is closed"
            )
        if index < len(self._head):
            return self._head[index]
        index -= len(self._head)
        if index >= len(self._pieces):
            schema, load, hidden = self._staged[index - len(self._pieces)]
            places = list(hidden.rows)
            ring = np.array([at[2] for at in places], np.uint64)
            return Piece(schema.id, schema.version, ring, hidden.columns(schema, places), load)
        schema, kept = self._pieces[index]
        kinds = [column.type for column in schema.columns]
        rows: Sequence[Sequence[Any]] = [values for values, _, _ in kept]
        if not schema.primary_key:
            kinds += [DataType.INT64, DataType.INT64]
            rows = [(*values, *key) for values, key, _ in kept]
        columns = (
            to_column(as_value([row[place] for row in rows], kind)) for place, kind in enumerate(kinds)
        )
        positions = np.array([position for _, _, position in kept], np.uint64)
        return Piece(schema.id, schema.version, positions, tuple(columns))

    def close(self) -> None:
        """Release the rows."""
        self._pieces, self._staged = [], []
        self._is_closed = True


def take_in(table: KvTable, piece: Piece) -> None:
    """Add a chunk's rows to a table; raise `InvariantError` if they do not fit its schema or key ranges."""
    schema = table.schema
    validate_piece(piece, schema)
    lists = [column.to_list() for column in piece.columns]
    n_columns = len(schema.columns)
    key_places = [schema.column_names.index(name) for name in schema.primary_key]
    rows = []
    for values, position in zip(zip(*lists, strict=True), piece.position.tolist(), strict=True):
        key = table.key_at(tuple(values[place] for place in key_places), position) or values[n_columns:]
        rows.append(Row(list(values[:n_columns]), key, position))
    table.add(rows)


def _cut(rows: Sequence[_Kept]) -> Iterator[list[_Kept]]:
    """Split rows into chunks of about `CHUNK_BYTES`."""
    piece: list[_Kept] = []
    n_bytes = 0
    for row in rows:
        piece.append(row)
        n_bytes += _weight(row)
        if n_bytes >= PIECE_BYTES:
            yield piece
            piece, n_bytes = [], 0
    if piece:
        yield piece


def _weight(row: _Kept) -> int:
    """Estimate the size of a row."""
    return sum(VALUE_BYTES + (len(value) if isinstance(value, (str, bytes)) else 0) for value in row[0])
