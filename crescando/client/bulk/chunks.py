"""Rows of a staged part, cut into chunks along the ring.

Rules of the file: rows are collected until there are enough that each chunk of them can lie in one
arc of the ring, so that every byte goes to those who are to hold it and to nobody else; rows of one
position keep their order.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from crescando.client.data.columns import null_column, take
from crescando.client.data.intake import Intake, take_in
from crescando.client.execution.inserts import place_rows
from crescando.engine.statement.partition import with_positions
from crescando.engine.statement.ranges import ranges_of_positions
from crescando.engine.statement.shape import Column, Kind, Shape, encode_parameters
from crescando.errors import StatementError, TypeMismatchError
from crescando.schema import TableSchema
from crescando.types import Scope

ROWS_MAX = 32_768
"""Rows per chunk. Storage interns strings once per chunk, so small chunks are expensive."""

COLLECTED_ROWS = 2 * ROWS_MAX
"""Rows that are collected before chunks are cut."""

COLLECTED_BYTES = 32 << 20

CHUNK_BYTES_MAX = 8 << 20
"""A chunk of more is cut in two, unless it is one row."""


@dataclass(frozen=True, slots=True)
class Chunk:
    """Rows that are staged together.

    Attributes
    ----------
    n_rows : int
    ranges : Scope
        Where they lie.
    payload : bytes
    """

    n_rows: int
    ranges: Scope
    payload: bytes


class Chunks:
    """The rows of one part that are not cut yet.

    Parameters
    ----------
    schema : TableSchema
    columns : tuple of str
        In the table's order; each chunk has exactly these.
    write : str
    """

    def __init__(self, schema: TableSchema, columns: tuple[str, ...], write: str) -> None:
        self.schema = schema
        self._definitions = tuple(schema.column(name) for name in columns)
        self._fills = write in ("insert", "overwrite")
        # Of which kind means nothing here: the order tells.
        self._shape = Shape(Kind.INSERT, schema.id, schema.version)
        self._waiting: list[tuple[Column, ...]] = []
        self._n_rows = self._n_bytes = 0

    def add(self, rows: object, borders: tuple[int, ...], nan_is_null: bool | None = None) -> Iterator[Chunk]:
        """Take rows; gives the chunks that are to be staged now.

        Raises
        ------
        UnknownColumnError, TypeMismatchError
            If the rows do not fit.
        """
        taken = take_in(self.schema, rows, fills_missing=self._fills, nan_is_null=nan_is_null)
        self._waiting.append(self._completed(taken))
        self._n_rows += taken.n_rows
        self._n_bytes += sum(column.values.nbytes + column.texts.n_bytes for column in taken.columns)
        if self._n_rows < COLLECTED_ROWS and self._n_bytes < COLLECTED_BYTES:
            return iter(())
        return self.rest(borders)

    def rest(self, borders: tuple[int, ...]) -> Iterator[Chunk]:
        """Give what is left as chunks."""
        waiting, n_rows, n_bytes = self._waiting, self._n_rows, self._n_bytes
        self.clear()
        if not n_rows:
            return
        columns = tuple(Column.join(some) for some in zip(*waiting, strict=True))
        positions = place_rows(self.schema, [each.name for each in self._definitions], columns)
        if not self.schema.partition_key:
            # Any row may take any position. In ascending order, each chunk is a slice.
            positions.sort()
        columns = with_positions(self.schema, columns, positions)
        order = np.argsort(positions, kind="stable")
        # The margin avoids encoding a chunk only to split it.
        size = min(ROWS_MAX, max(1, 3 * CHUNK_BYTES_MAX * n_rows // (4 * n_bytes)))
        for part in _cut(order, positions[order], np.array(sorted(borders), np.uint64), size):
            yield from self._chunks_of(columns, positions, np.sort(part))

    def clear(self) -> None:
        """Forget what waits."""
        self._waiting, self._n_rows, self._n_bytes = [], 0, 0

    def _chunks_of(
        self, columns: tuple[Column, ...], positions: NDArray[np.uint64], rows: NDArray[np.int64]
    ) -> Iterator[Chunk]:
        start, stop = int(rows[0]), int(rows[-1]) + 1
        is_slice = stop - start == len(rows)
        taken = tuple(
            column.slice(start, stop) if is_slice and not column.type.is_textual else take(column, rows)
            for column in columns
        )
        payload = encode_parameters(self._shape, taken)
        if len(payload) <= CHUNK_BYTES_MAX:
            yield Chunk(len(rows), ranges_of_positions(positions[rows]), payload)
        elif len(rows) == 1:
            raise StatementError(
                f"a row takes {len(payload):,} bytes, above the limit of {CHUNK_BYTES_MAX:,}; "
                "split large values across rows"
            )
        else:
            for half in (rows[: len(rows) // 2], rows[len(rows) // 2 :]):
                yield from self._chunks_of(columns, positions, half)

    def _completed(self, taken: Intake) -> tuple[Column, ...]:
        """Give exactly the load's columns: NULL where an insert leaves one out."""
        given = dict(zip(taken.definitions, taken.columns, strict=True))
        for definition in taken.definitions:
            if definition not in self._definitions:
                names = ", ".join(each.name for each in self._definitions)
                raise TypeMismatchError(
                    f"column {definition.name!r} is not part of the load, whose columns are {names}"
                )
        completed = []
        for definition in self._definitions:
            column = given.get(definition)
            if column is None:
                if not self._fills:
                    raise TypeMismatchError(
                        f"column {definition.name!r} is part of the load but missing from the rows; "
                        "to leave it unchanged, begin the load with columns=[…]"
                    )
                column = null_column(definition, taken.n_rows)
            completed.append(column)
        return tuple(completed)


def _cut(
    order: NDArray[np.int64], positions: NDArray[np.uint64], borders: NDArray[np.uint64], size: int
) -> Iterator[NDArray[np.int64]]:
    """Cut rows that ascend by position where arcs begin, and where there are too many."""
    cuts = [0, *np.searchsorted(positions, borders).tolist(), len(order)]
    for start, stop in pairwise(cuts):
        for first in range(start, stop, size):
            yield order[first : min(first + size, stop)]
