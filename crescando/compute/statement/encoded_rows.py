"""The rows of one chunk of a load or a transfer, in the encodings in which the scan engine stores them."""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import msgspec
import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

import crescando.common.segment_format as stored
from crescando.compute.columns.buffers import IncomingBuffer, MalformedRowsError, OutgoingBuffers, require
from crescando.compute.columns.dictionary import Heap, code_dtype
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.encoded import ColumnData
from crescando.compute.columns.frame_of_reference import narrowed, take_encoded
from crescando.compute.columns.runs import RunLengthColumn
from crescando.compute.columns.sequential_codes import SequentialCodes
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.stored import (
    check_codes,
    read_column,
    read_strings,
    write_column,
    write_strings,
)
from crescando.compute.columns.string_heap import NO_STRINGS, StringArray
from crescando.compute.statement.shape import Column
from crescando.errors import CrescandoError
from crescando.schema import DataType

U64 = NDArray[np.uint64]

_DECODER = msgspec.msgpack.Decoder(stored.Chunk)


class EncodedValues(NamedTuple):
    """Like a `Column`, but `data` can have any encoding."""

    type: DataType
    data: ColumnData
    valid: Mask | None = None
    strings: StringArray = NO_STRINGS

    @staticmethod
    def of(column: Column) -> EncodedValues:
        """Return a column in its narrowest encoding."""
        kind, values = column.type, column.values
        valid = None if column.valid is None or column.valid.all() else column.valid
        if not kind.is_textual:
            return EncodedValues(kind, narrowed(kind, values, valid), valid)
        dtype, codes = code_dtype(len(column.strings)), None
        if dtype.itemsize > 1 and 0 < len(values) < 2 * len(column.strings):
            codes = SequentialCodes.of(values, valid, len(values))
        return EncodedValues(kind, values.astype(dtype) if codes is None else codes, valid, column.strings)

    def take(self, rows: I64 | slice) -> EncodedValues:
        """Return some rows, which keep a frame of reference. A slice must have an end."""
        valid = None if self.valid is None else self.valid[rows]
        return EncodedValues(self.type, take_encoded(self.data, rows), valid, self.strings)


class EncodedRows(Sequence[Column]):
    """Rows with their own dictionaries and, optionally, ring positions. Indexing decodes a column."""

    def __init__(self, n_rows: int, encoded: Iterable[EncodedValues], positions: U64 | None = None) -> None:
        self.n_rows, self.encoded, self.positions = n_rows, tuple(encoded), positions

    @staticmethod
    def of(columns: Sequence[Column], positions: U64 | None = None) -> EncodedRows:
        """Encode one or more valid columns of the same length, unless they are encoded."""
        if isinstance(columns, EncodedRows):
            return columns
        return EncodedRows(len(columns[0]), map(EncodedValues.of, columns), positions)

    def __len__(self) -> int:
        return len(self.encoded)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return EncodedRows(self.n_rows, self.encoded[index], self.positions)
        kind, data, valid, strings = self.encoded[index]
        return Column(kind, data[: self.n_rows].astype(PHYSICAL[kind], copy=False), valid, strings)

    @property
    def types(self) -> list[DataType]:
        """The types of the columns."""
        return [each.type for each in self.encoded]

    @property
    def n_bytes(self) -> int:
        """The size of the buffers."""
        return sum(buffer.size for buffer in self._layout()[1])

    def take(self, rows: I64) -> EncodedRows:
        """Return some rows, which share the dictionaries."""
        positions = None if self.positions is None else self.positions[rows]
        return EncodedRows(len(rows), (each.take(rows) for each in self.encoded), positions)

    def to_bytes(self) -> bytes:
        """Serialise the rows as a `segment_format.Chunk`."""
        layout, buffers = self._layout()
        return msgspec.msgpack.encode(stored.Chunk(layout, tuple(x.read(0, x.size).data for x in buffers)))

    def _layout(self) -> tuple[stored.Layout, OutgoingBuffers]:
        buffers, columns, dictionaries = OutgoingBuffers(), [], list[stored.Strings]()
        for kind, data, valid, strings in self.encoded:
            column = write_column(kind, data, self.n_rows, buffers)
            if valid is not None:
                column = replace(column, validity=buffers.add_bits(valid))
            if kind.is_textual:
                column = replace(column, dictionary=len(dictionaries))
                dictionaries.append(write_strings(Heap.of(strings), buffers))
            columns.append(column)
        positions = None if self.positions is None else buffers.add(self.positions)
        segment = stored.Segment(self.n_rows, tuple(columns), positions)
        return stored.Layout(tuple(dictionaries), (segment,)), buffers

    @staticmethod
    def from_bytes(data: bytes | memoryview) -> EncodedRows:
        """Deserialise and validate untrusted rows; raises `MalformedRowsError`."""
        try:
            chunk = _DECODER.decode(data)
            (segment,) = chunk.layout.segments
            # Iterators let each buffer be read once, so that a small chunk cannot take much memory.
            buffers = [IncomingBuffer(len(each), iter((each,))) for each in chunk.buffers]
            n_rows, positions = segment.n_rows, None
            if segment.positions is not None:
                positions = buffers[segment.positions].array(np.uint64, n_rows)
            # Runs can stand for any number of rows, which the first column must therefore bound.
            require(segment.columns[0].encoding != "runs", "the first column cannot have runs")
            columns = [_read_values(each, chunk.layout, buffers, n_rows) for each in segment.columns]
        except (msgspec.MsgspecError, CrescandoError, ValueError, IndexError, RecursionError) as error:
            raise MalformedRowsError(str(error)) from error
        return EncodedRows(n_rows, columns, positions)


def _read_values(
    column: stored.Column, layout: stored.Layout, buffers: Sequence[IncomingBuffer], n_rows: int
) -> EncodedValues:
    kind, strings = DataType(column.type), NO_STRINGS
    if column.dictionary is not None:
        strings = read_strings(layout.dictionaries[column.dictionary], buffers, kind)
    data = read_column(column, buffers, n_rows, n_rows, len(strings))
    if isinstance(data, RunLengthColumn):
        data = data[:n_rows]
    valid = None if column.validity is None else buffers[column.validity].mask(n_rows)
    if kind.is_textual:
        check_codes(data, valid, n_rows, len(strings))
    return EncodedValues(kind, data, valid, strings)
