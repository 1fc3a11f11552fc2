"""Buffer the rows of a `StagedPart` and split them into encoded chunks by key range.

Invariants:

- A chunk lies within one key range, as far as the client knows the ring, so only that range's replicas
  receive it. Rows are buffered to keep such chunks large.
- The rows of a key range keep their order, on which the bounds of its zones depend.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from crescando.client.bulk.row_notes import encode_notes
from crescando.client.data.intake import TypedRows
from crescando.client.execution.inserts import place_rows
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.runs import RunLengthColumn
from crescando.compute.statement.encoded_rows import EncodedRows, EncodedValues
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.partitioner import partitioner_of
from crescando.compute.statement.ranges import RANGES_MAX, ranges_of_positions
from crescando.compute.statement.row_keys import RING_COLUMN, is_placed_at_random
from crescando.compute.statement.shape import Column, Scalar
from crescando.errors import StatementError, TypeMismatchError
from crescando.expressions.values.columns import RowSplit, null_column, split_column
from crescando.schema import CustomPartition, DataType, TableSchema
from crescando.types import RING_MAX, KeyRange, Scope

ROWS_MAX = 65_536
"""Maximum rows per chunk. Storage interns strings once per chunk, so small chunks are expensive."""

BUFFER_ROWS = 2 * ROWS_MAX
"""The buffer is flushed near this many rows, at its `bytes_max`, or near a full chunk for each key range."""

BUFFER_BYTES = 32 << 20

CHUNK_BYTES_MAX = 8 << 20
"""A larger chunk is halved; a single larger row is an error."""


@dataclass(frozen=True, slots=True)
class LoadChunk:
    """Encoded rows that are staged by one request, and the ring ranges that contain them."""

    n_rows: int
    ranges: Scope
    payload: bytes
    notes: bytes = b""


class ChunkBuffer:
    """The buffered rows of one part. They have exactly `columns`, which are in table order.

    If a chunk has the further columns of `stored`, those are padded. Its rows are then only for the driver.
    """

    def __init__(
        self, schema: TableSchema, columns: tuple[str, ...], write: str, stored: tuple[str, ...] = ()
    ) -> None:
        self.schema, self._stored = schema, stored or columns
        self._definitions = tuple(schema.column(name) for name in columns)
        self._fills_missing = write in ("insert", "overwrite")
        self._only_seeks = write in ("update", "delete")
        self._has_positions = any(each.id == RING_COLUMN.id for each in self._definitions)
        """Whether these are staged rows of a merge, which must be placed with the rows that they change."""
        # A partitioner plug-in could reject the padding.
        is_unplaced = self._stored != columns and isinstance(schema.partition, CustomPartition)
        self._is_evenly_spaced = is_unplaced or (is_placed_at_random(schema) and not self._has_positions)
        self.rejected_keys: dict[Scalar, str] = {}
        """See `CheckedPartitioner.sought_positions`."""
        self._buffered: list[tuple[Column, ...]] = []
        self._n_rows = self.n_bytes = 0
        self.bytes_max = BUFFER_BYTES
        self.on_rows: Callable[[tuple[Column, ...]], None] | None = None
        """Receives the columns of all rows as they are buffered."""

    def add(self, typed: TypedRows, boundaries: tuple[int, ...]) -> Iterator[LoadChunk]:
        """Buffer rows; if the buffer is full, return its chunks.

        `boundaries` are the ring positions at which key ranges start.
        """
        named = {each.name: values for each, values in zip(typed.definitions, typed.columns, strict=True)}
        return self.append(self.arrange(named, typed.n_rows), boundaries)

    def append(
        self, columns: tuple[Column, ...], boundaries: tuple[int, ...], notes: tuple[Column, ...] = ()
    ) -> Iterator[LoadChunk]:
        """Like `add`, for the result of `arrange` and the rows' `row_notes`."""
        if self.on_rows is not None:
            self.on_rows(columns)
        if len(self._stored) > len(columns):
            named = {x.name: values for x, values in zip(self._definitions, columns, strict=True)}
            columns = padded(self.schema, named, self._stored)
        self._buffered.append((*columns, *notes))
        self._n_rows += len(columns[0])
        self.n_bytes += sum(column.values.nbytes + column.strings.n_bytes for column in columns)
        # The range of the reference tables is a single position.
        n_ranges = sum(high - low > 1 for low, high in pairwise((0, *sorted(boundaries), RING_MAX)))
        n_rows_max = min(BUFFER_ROWS, ROWS_MAX * n_ranges)
        # A further batch of this size must fit too. A chunk of its excess would be small, and would need
        # dictionaries of its own.
        if self._n_rows + len(columns[0]) <= n_rows_max and self.n_bytes < self.bytes_max:
            return iter(())
        return self.flush(boundaries)

    def flush(self, boundaries: tuple[int, ...]) -> Iterator[LoadChunk]:
        """Empty the buffer and yield its rows as chunks. Nothing happens until the first is requested."""
        buffered, n_rows, n_bytes = self._buffered, self._n_rows, self.n_bytes
        self.clear()
        if not n_rows:
            return
        joined = tuple(Column.join(parts) for parts in zip(*buffered, strict=True))
        columns, notes = joined[: len(self._stored)], joined[len(self._stored) :]
        positions = self._positions(columns)
        # Values usually shrink to less than half. The margin avoids encoding a chunk only to split it.
        n_bytes -= sum(column.values.nbytes for column in columns) // 2
        size = min(ROWS_MAX, max(1, 3 * CHUNK_BYTES_MAX * n_rows // (4 * n_bytes)))
        for part in _split_rows(positions, np.array(sorted(boundaries), np.uint64), size):
            yield from self._chunks_of(columns, notes, positions, part)

    def _positions(self, columns: tuple[Column, ...]) -> NDArray[np.uint64]:
        schema, names = self.schema, list(self._stored)
        if self._is_evenly_spaced:
            return _evenly_spaced(len(columns[0]))
        if self._has_positions:
            given = columns[names.index(RING_COLUMN.name)]
            positions: NDArray[np.uint64] = given.values.view(np.uint64)
            if given.valid is None:
                return positions
            return np.where(given.valid, positions, _evenly_spaced(len(given)))  # New rows have none.
        if self._only_seeks and isinstance(schema.partition, CustomPartition) and schema.primary_key:
            keys = columns[names.index(schema.partition_key)]
            return partitioner_of(schema).sought_positions(keys, self.rejected_keys)
        return place_rows(schema, names, columns)

    def clear(self) -> None:
        """Discard the buffered rows."""
        self._buffered, self._n_rows, self.n_bytes = [], 0, 0

    def _chunks_of(
        self,
        columns: tuple[Column, ...],
        notes: tuple[Column, ...],
        positions: NDArray[np.uint64],
        rows: NDArray[np.int64],
    ) -> Iterator[LoadChunk]:
        start, stop = int(rows[0]), int(rows[-1]) + 1
        is_slice = stop - start == len(rows)
        split = RowSplit(rows, np.zeros(len(rows), np.uint8), rows, [len(rows)])
        taken = (
            column.slice(start, stop)
            if is_slice and not _needs_own_strings(column, len(rows))
            else split_column(column, split)[0]
            for column in columns
        )
        encoded = list(map(EncodedValues.of, taken))
        own_positions = positions[start:stop] if is_slice else positions[rows]
        if carries_positions(self.schema):
            encoded.append(self._encoded_positions(own_positions))
        payload = EncodedRows(len(rows), encoded).to_bytes()
        if len(payload) <= CHUNK_BYTES_MAX:
            yield LoadChunk(len(rows), _scope_of(own_positions), payload, encode_notes(notes, rows))
        elif len(rows) == 1:
            raise StatementError(
                f"a row takes {len(payload):,} bytes, above the limit of {CHUNK_BYTES_MAX:,}; "
                "split large values across rows",
                sqlstate="54000",
            )
        else:
            for half in (rows[: len(rows) // 2], rows[len(rows) // 2 :]):
                yield from self._chunks_of(columns, notes, positions, half)

    def _encoded_positions(self, positions: NDArray[np.uint64]) -> EncodedValues:
        words = positions.view(np.int64)
        if not self._is_evenly_spaced or len(words) < 2:
            return EncodedValues.of(Column(DataType.INT64, words))
        step = int(np.diff(words[:2])[0])
        return EncodedValues(DataType.INT64, RunLengthColumn(step, np.zeros(1, np.int64), words[:1]))

    def arrange(self, supplied: Mapping[str, Column], n_rows: int) -> tuple[Column, ...]:
        """Return exactly the load's columns, filling those that an insert omits with NULL."""
        names = dict.fromkeys(each.name for each in self._definitions)
        for name in supplied:
            if name not in names:
                raise TypeMismatchError(
                    f"column {name!r} is not part of the load, whose columns are {', '.join(names)}"
                )
        completed = []
        for definition in self._definitions:
            column = supplied.get(definition.name)
            if column is None:
                if not self._fills_missing:
                    raise TypeMismatchError(
                        f"column {definition.name!r} is part of the load but missing from the rows; "
                        "to leave it unchanged, begin the load with columns=[…]"
                    )
                column = null_column(definition, n_rows)
            completed.append(column)
        return tuple(completed)


def padded(table: TableSchema, given: Mapping[str, Column], names: Sequence[str]) -> tuple[Column, ...]:
    """Return the columns `names`. Those that are not given have unused values, which storage accepts."""
    n_rows = len(next(iter(given.values())))

    def padding(kind: DataType) -> Column:
        strings = [kind.descriptor.stored()] if kind.is_textual else []
        return Column(kind, np.zeros(n_rows, PHYSICAL[kind]), None, strings)

    return tuple(given[name] if name in given else padding(table.column(name).type) for name in names)


def _evenly_spaced(n_rows: int) -> NDArray[np.uint64]:
    """Spread rows without a partition key over the ring, from a random start.

    The rows of a key range are then a slice, whose positions take no space in a chunk.
    """
    step = np.uint64(RING_MAX // n_rows)
    positions = np.arange(n_rows, dtype=np.uint64)
    positions *= step
    positions += np.random.default_rng().integers(step, dtype=np.uint64)
    return positions


def _scope_of(positions: NDArray[np.uint64]) -> Scope:
    """Return ring ranges that cover a chunk. It lies in one key range, so gaps are not worth a sort."""
    if len(positions) <= RANGES_MAX:
        return ranges_of_positions(positions)
    return (KeyRange(int(positions.min()), int(positions.max())),)


def _needs_own_strings(column: Column, n_rows: int) -> bool:
    """Return whether a chunk of some of a column's rows might use only a small part of its dictionary."""
    return column.type.is_textual and (n_rows < len(column) or n_rows < len(column.strings))


def _split_rows(
    positions: NDArray[np.uint64], boundaries: NDArray[np.uint64], size: int
) -> Iterator[NDArray[np.int64]]:
    """Split the row indices by key range, and after every `size` rows."""
    first_range, last_range = boundaries.searchsorted([positions.min(), positions.max()], side="right")
    if first_range == last_range:
        yield from np.split(np.arange(len(positions)), range(size, len(positions), size))
        return
    range_of = boundaries.searchsorted(positions, side="right")
    order = range_of.astype(np.min_scalar_type(len(boundaries))).argsort(kind="stable")
    for start, stop in pairwise([0, *np.bincount(range_of).cumsum().tolist()]):
        for first in range(start, stop, size):
            yield order[first : min(first + size, stop)]
