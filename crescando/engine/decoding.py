"""Vectorised MessagePack decoding of operation payloads into parameter columns.

A storage process uses this for large deliveries, to avoid a Python object per operation. It handles the
output of `statement.shape.encode_call` (a *call*) for single operations with scalar parameters. For any other
input the functions return None, and the caller decodes the payloads one at a time.

A *marker* is the first byte of a MessagePack value. Out-of-bounds reads are always detected: every value must
begin inside its payload, and the last value must end exactly where the payload does.
"""

from typing import TYPE_CHECKING, Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.string_heap import StringArray, offsets_of
from crescando.compute.kernels.strings import gather_slices
from crescando.compute.statement.shape import Column, JoinShape, Kind, Shape
from crescando.errors import TypeMismatchError
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.engine.validate import parameters_of
else:
    lazy_import(globals(), "crescando.engine.validate", "parameters_of")

U8 = NDArray[np.uint8]

SHAPES_MAX = 0x80
"""Shape indexes below this take one byte; `read_calls` returns None for larger ones."""

PARAMETERS_MAX = 64
"""With more parameters than this, vectorised decoding gains nothing because the columns are short."""

_PADDING = 16
"""Bytes appended to the payloads, so that reading a marker and the next eight bytes stays in bounds."""

# Markers. A call is an array of three: shape index, encoded parameters and an empty array of further writes.
_CALL, _NO_MORE_STEPS, _NIL, _FALSE, _TRUE, _FLOAT = 0x93, 0x90, 0xC0, 0xC2, 0xC3, 0xCB

_INVALID = 255
"""The width table entry for a marker of another type."""


def _marker_table(default: int, *spans: tuple[int, int, int]) -> U8:
    """Return a 256-entry lookup table, filled from (first marker, last marker, value) spans."""
    table = np.full(256, default, np.uint8)
    for first, last, byte in spans:
        table[first : last + 1] = byte
    return table


# For each marker, the width in bytes of the integer or length that follows it.
_INTEGER = _marker_table(
    _INVALID,
    (0x00, 0x7F, 0),
    (0xE0, 0xFF, 0),
    (0xCC, 0xCC, 1),
    (0xCD, 0xCD, 2),
    (0xCE, 0xCE, 4),
    (0xCF, 0xCF, 8),
    (0xD0, 0xD0, 1),
    (0xD1, 0xD1, 2),
    (0xD2, 0xD2, 4),
    (0xD3, 0xD3, 8),
    (_NIL, _NIL, 0),
)
_STRING = _marker_table(
    _INVALID, (0xA0, 0xBF, 0), (0xD9, 0xD9, 1), (0xDA, 0xDA, 2), (0xDB, 0xDB, 4), (_NIL, _NIL, 0)
)
_BINARY = _marker_table(_INVALID, (0xC4, 0xC4, 1), (0xC5, 0xC5, 2), (0xC6, 0xC6, 4), (_NIL, _NIL, 0))

_UINT64 = 0xCF
_SIGNED = 0xD0
"""The first of the four markers of signed integers."""


class CallBatch(msgspec.Struct):
    """The payloads of a delivery, parsed as far as their parameters.

    Attributes
    ----------
    data : ndarray of uint8
        The concatenated payloads, with padding.
    shape : ndarray of int64, shape (n,)
        Shape index of each call.
    start, stop : ndarray of int64, shape (n,)
        Byte range of each call's parameters in `data`.
    """

    data: U8
    shape: I64
    start: I64
    stop: I64


def read_calls(payload: bytes, offsets: I64) -> CallBatch | None:
    """Parse the payloads ``payload[offsets[i]:offsets[i + 1]]``; None unless all are single operations."""
    payload += bytes(_PADDING)
    data = np.frombuffer(payload, np.uint8)
    start, end = offsets[:-1], offsets[1:]
    if (end - start < 5).any():
        return None
    shape = data[start + 1]
    size = _string_spans(data, start + 2, _BINARY)
    if size is None or (data[start] != _CALL).any() or (shape >= SHAPES_MAX).any():
        return None
    begin, length, present = size
    stop = begin + length
    if not present.all() or (stop + 1 != end).any() or (data[stop] != _NO_MORE_STEPS).any():
        return None
    return CallBatch(data, shape.astype(np.int64), begin, stop)


def read_columns(calls: CallBatch, indexes: I64, types: tuple[DataType, ...]) -> tuple[Column, ...] | None:
    """Decode the parameters of the calls at `indexes` into columns; None unless they have these types."""
    data, offset, stop = calls.data, calls.start[indexes], calls.stop[indexes]
    n = len(types)
    header = bytes([0x90 | n]) if n < 16 else b"\xdc" + n.to_bytes(2, "big")
    for byte in header:
        if (offset >= stop).any() or (data[offset] != byte).any():
            return None
        offset = offset + 1
    columns = []
    for kind in types:
        if (offset >= stop).any():
            return None
        decoded = _read_column(data, offset, stop, kind)
        if decoded is None:
            return None
        column, offset = decoded
        columns.append(column)
    return tuple(columns) if (offset == stop).all() else None


def _read_column(data: U8, offset: I64, stop: I64, kind: DataType) -> tuple[Column, I64] | None:
    """Decode the value at each offset. Return the column and the next offsets, or None on a mismatch."""
    if kind.is_textual:
        return _read_strings(data, offset, stop, kind)
    marker = data[offset]
    missing = marker == _NIL
    valid = ~missing if missing.any() else None
    if kind is DataType.BOOL:
        is_true = marker == _TRUE
        is_invalid = ~(is_true | missing | (marker == _FALSE))
        return None if is_invalid.any() else (Column(kind, is_true, valid), offset + 1)
    if kind.is_float:
        return _read_floats(data, offset, kind, valid)
    width = _INTEGER[marker]
    if (width == _INVALID).any():
        return None
    raw = _words_at(data, offset + 1)
    if ((marker == _UINT64) & (raw > np.uint64(np.iinfo(np.int64).max))).any():
        return None
    # The integer occupies the high bytes of the big-endian word.
    shift = np.where(width == 0, 0, 64 - 8 * width.astype(np.int64))
    signed = (marker >= _SIGNED) & (marker < 0xE0)
    number = np.where(signed, raw.view(np.int64) >> shift, (raw >> shift.astype(np.uint64)).view(np.int64))
    number = np.where(width == 0, marker.view(np.int8), number)
    if valid is not None:
        number[missing] = 0
    physical = PHYSICAL[kind]
    bounds = np.iinfo(physical)
    if len(number) and (int(number.min()) < bounds.min or int(number.max()) > bounds.max):
        return None
    return Column(kind, number.astype(physical), valid), offset + 1 + width


def _read_floats(data: U8, offset: I64, kind: DataType, valid: Mask | None) -> tuple[Column, I64] | None:
    present = np.ones(len(offset), np.bool_) if valid is None else valid
    if (data[offset[present]] != _FLOAT).any():
        return None
    number = np.where(present, _words_at(data, offset + 1).view(np.float64), 0.0)
    if kind is DataType.FLOAT32:
        with np.errstate(over="ignore"):
            single = number.astype(np.float32)
        if ((single != number) & ~np.isnan(number)).any():
            return None
        number = single
    return Column(kind, number, valid), offset + 1 + 8 * present


def _read_strings(data: U8, offset: I64, stop: I64, kind: DataType) -> tuple[Column, I64] | None:
    """Decode strings without deduplication: each row has its own dictionary entry."""
    size = _string_spans(data, offset, _BINARY if kind.descriptor.stored is bytes else _STRING)
    if size is None:
        return None
    start, length, present = size
    if (start + length > stop).any():
        return None
    heap = kernels.selected(gather_slices)(data, start, length)
    strings = StringArray(heap, offsets_of(length), kind.descriptor.stored is bytes)
    try:
        strings.check()
    except TypeMismatchError:
        return None
    codes = np.arange(len(offset), dtype=np.int32)
    return Column(kind, codes, None if present.all() else present, strings), start + length


def _string_spans(data: U8, offset: I64, widths: U8) -> tuple[I64, I64, Mask] | None:
    """Return the start, length and validity of each string; None if a value is not a string or NULL."""
    marker = data[offset]
    width = widths[marker].astype(np.int64)
    if (width == _INVALID).any():
        return None
    present = marker != _NIL
    long = (_words_at(data, offset + 1) >> (64 - 8 * np.maximum(width, 1)).astype(np.uint64)).view(np.int64)
    short = np.where(present, marker & 0x1F, 0)
    return offset + 1 + width, np.where(width == 0, short, long), present


def _words_at(data: U8, offset: I64) -> NDArray[np.uint64]:
    """Return the big-endian 64-bit word at each offset."""
    words: NDArray[Any] = np.ndarray((len(data) - 7,), ">u8", data, 0, (1,))
    return words[offset].astype(np.uint64)


def parameter_types(shape: Shape) -> tuple[DataType, ...] | None:
    """Return a shape's parameter types by index, or None if it cannot be decoded into columns."""
    if shape.kind in (Kind.INSERT, Kind.UPSERT) or type(shape) is JoinShape:
        return None
    parameters = parameters_of(shape)
    if any(each.many for each in parameters) or len(parameters) > PARAMETERS_MAX:
        return None
    # Rejects unused indexes, and an index used with two types, which is listed twice.
    if [each.index for each in parameters] != list(range(len(parameters))):
        return None
    return tuple(each.type for each in parameters)
