"""Converts columns of wide decimals from and to Arrow's decimal128, without Python objects."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns import limbs
from crescando.compute.columns.scaled import Mask
from crescando.compute.expressions.unpacked import Unpacked, decoded
from crescando.compute.expressions.values import to_column
from crescando.compute.statement.shape import Column
from crescando.schema import DataType

_WORD = 1 << 32


def to_decimal128(pa: Any, column: Column) -> Any:
    """Return a column of a sized type as an Arrow array."""
    kind, strings = column.type, column.strings
    if not len(strings):
        return pa.nulls(len(column), kind.descriptor.arrow(pa))
    words = _words(decoded(strings.heap, strings.starts, strings.lengths), kind.scale)
    return _array(pa, kind, words.take(column.values, axis=0, mode="clip"), column.valid)


def write_decimal128(pa: Any, value: Unpacked) -> Any:
    """Like `to_decimal128`, for a value."""
    return _array(pa, value.type, _words(value, value.type.scale), value.valid)


def _words(value: Unpacked, scale: int) -> NDArray[np.uint32]:
    *lower, top = value.at_scale(scale)
    words = np.stack([top, top >> 63], axis=1).view(np.uint32)
    for carry in reversed(lower):
        for n in range(4):
            words[:, n] = total = words[:, n].astype(np.int64) * limbs.BASE + carry
            carry = total >> 32
    return words


def _array(pa: Any, kind: DataType, words: NDArray[np.uint32], valid: Mask | None) -> Any:
    bits = None if valid is None else pa.py_buffer(np.packbits(valid, bitorder="little"))
    return pa.Array.from_buffers(kind.descriptor.arrow(pa), len(words), [bits, pa.py_buffer(words)])


def from_decimal128(array: Any, kind: DataType) -> Column | None:
    """Return an Arrow array with the scale of `kind` as a column; None if a value has too many digits."""
    value = read_decimal128(array, kind)
    return None if value is None else to_column(value)


def read_decimal128(array: Any, kind: DataType) -> Unpacked | None:
    """Like `from_decimal128`, as a value."""
    halves = np.frombuffer(array.buffers()[1] or b"", np.int64, 2 * len(array), 16 * array.offset).reshape(
        -1, 2
    )
    valid = array.is_valid().to_numpy(zero_copy_only=False) if array.null_count else None
    low, high = (halves if valid is None else halves * valid[:, None]).T
    units = [low]
    if (high != low >> 63).any():
        units = [high]
        for word in (low >> 32, low):
            units = limbs.add(limbs.multiply(units, [np.full(1, _WORD)]), [word & (_WORD - 1)])
    if limbs.exceeds(units, kind.precision).any():
        return None
    return Unpacked(kind, units, kind.scale, None, valid)
