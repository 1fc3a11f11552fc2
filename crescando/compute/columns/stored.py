"""Convert columns and dictionaries to and from their stored form (`segment_format`).

Reading validates whatever a kernel uses as an index or a length, since kernels do not check bounds.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

import crescando.common.segment_format as stored
from crescando.compute.columns.buffers import (
    U8,
    IncomingBuffer,
    MalformedRowsError,
    OutgoingBuffers,
    require,
)
from crescando.compute.columns.dictionary import Dictionary, Heap
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.encoded import ColumnData
from crescando.compute.columns.frame_of_reference import FrameOfReference, is_valid_frame, number_dtype
from crescando.compute.columns.pages import with_capacity
from crescando.compute.columns.runs import RunLengthColumn
from crescando.compute.columns.sequential_codes import SequentialCodes
from crescando.compute.columns.string_heap import StringArray, offsets_of
from crescando.compute.kernels.strings import HEAP_PADDING
from crescando.schema import DataType

APPENDABLE = ("plain", "frame")
"""The encodings whose buffer only grows when rows are appended."""

_CODE_DTYPES = {1: np.uint8, 2: np.int16, 4: np.int32}


def write_column(kind: DataType, data: ColumnData, n_rows: int, buffers: OutgoingBuffers) -> stored.Column:
    """Describe the first rows of a column, without their validity and dictionary."""
    if isinstance(data, FrameOfReference):
        numbers = buffers.add(data.numbers[:n_rows])
        return stored.Column(kind.value, "frame", (data.width, data.base, data.scale), (numbers,))
    if isinstance(data, SequentialCodes):
        return stored.Column(kind.value, "sequential", (), data.write(n_rows, buffers))
    if isinstance(data, RunLengthColumn):
        return stored.Column(kind.value, "runs", (data.step,), data.write(buffers))
    return stored.Column(kind.value, "plain", (data.dtype.itemsize,), (buffers.add(data[:n_rows]),))


def read_column(
    column: stored.Column, buffers: Sequence[IncomingBuffer], n_rows: int, capacity: int, n_strings: int
) -> ColumnData:
    """Return a column with room for `capacity` rows. `n_strings` is the size of its dictionary, if any."""
    kind, own = DataType(column.type), [buffers[index] for index in column.buffers]
    require(kind.is_textual == (column.dictionary is not None), "only strings have a dictionary")
    match column.encoding, column.parameters, own:
        case "plain", [width], [values] if kind.is_textual and width in _CODE_DTYPES:
            return values.array(_CODE_DTYPES[width], n_rows, capacity)
        case "plain", [width], [values] if width == PHYSICAL[kind].itemsize:
            array = values.array(PHYSICAL[kind], n_rows, capacity)
            if kind is DataType.BOOL:
                array[:n_rows] = array[:n_rows].view(np.uint8) != 0
            return array
        case "frame", [width, base, scale], [numbers] if is_valid_frame(kind, width, base, scale):
            array = numbers.array(number_dtype(width), n_rows, capacity)
            return FrameOfReference(array, base, scale, PHYSICAL[kind])
        case "sequential", [], [_, _, _, _] if kind.is_textual:
            return SequentialCodes.read(own, n_rows, capacity, n_strings)
        case "runs", [step], [starts, bases] if kind is DataType.INT64 and step >> 63 in (0, -1):
            return RunLengthColumn.read(step, starts, bases, n_rows)
    raise MalformedRowsError(f"a column of type {kind.value} has an invalid encoding")


def check_codes(data: ColumnData, valid: ColumnData | None, n_rows: int, n_strings: int) -> None:
    """Require the codes from `read_column` to lie in their dictionary. Those of NULL rows are corrected."""
    if not isinstance(data, np.ndarray) or not n_rows:
        return  # Sequential codes are checked as they are read.
    codes = data[:n_rows]
    if int(codes.min()) < 0 or int(codes.max()) >= n_strings:
        outside = (codes < 0) | (codes.astype(np.int64) >= n_strings)
        require(valid is not None and not valid[:n_rows][outside].any(), "a code lies outside its dictionary")
        codes[outside] = 0


def write_strings(strings: Heap, buffers: OutgoingBuffers) -> stored.Strings:
    """Describe a dictionary. Both buffers only grow with it, for as long as the width stays the same."""
    width = next(each for each in (1, 2, 4) if strings.longest < 1 << 8 * each or each == 4)

    def read_lengths(start: int, stop: int) -> U8:
        lengths = strings.lengths(start // width, -(-stop // width)).astype(f"<u{width}")
        return lengths.view(np.uint8)[start % width :][: stop - start]

    lengths = buffers.add_computed(width * strings.n_strings, read_lengths)
    return stored.Strings(strings.n_strings, width, lengths, buffers.add(strings.data))


def read_strings(strings: stored.Strings, buffers: Sequence[IncomingBuffer], kind: DataType) -> StringArray:
    """Return the strings of a chunk, which need not be distinct."""
    offsets, heap = offsets_of(_read_lengths(strings, buffers).astype(np.int64)), buffers[strings.heap]
    array = StringArray(heap.array(np.uint8, heap.size), offsets, kind.descriptor.stored is bytes)
    array.check()
    return array


def read_dictionary(
    strings: stored.Strings, buffers: Sequence[IncomingBuffer], *, binary: bool
) -> Dictionary:
    """Return a table's dictionary. Its hash table and its sort order are built at their first use."""
    require(strings.n_strings, "a dictionary is empty")
    lengths, data = _read_lengths(strings, buffers), buffers[strings.heap]
    heap = with_capacity(np.zeros(0, np.uint8), 0, data.size + HEAP_PADDING)
    data.copy_to(heap)
    return Dictionary.from_heap(heap, lengths, binary=binary)


def _read_lengths(strings: stored.Strings, buffers: Sequence[IncomingBuffer]) -> NDArray[Any]:
    require(strings.width in (1, 2, 4), "the lengths of strings have an invalid width")
    lengths = buffers[strings.lengths].array(f"<u{strings.width}", strings.n_strings)
    require(lengths.sum(dtype=np.int64) == buffers[strings.heap].size, "strings do not match their lengths")
    return lengths
