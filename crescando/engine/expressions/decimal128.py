"""Converts columns of wide decimals from and to Arrow's decimal128, without Python objects."""

from __future__ import annotations

from typing import Any

import numpy as np

from crescando.engine.columns import limbs
from crescando.engine.expressions.unpacked import Unpacked, decoded
from crescando.engine.expressions.values import to_column
from crescando.engine.statement.shape import Column
from crescando.schema import DataType

_WORD = 1 << 32


def to_decimal128(pa: Any, column: Column) -> Any:
    """Return a column of a sized type as an Arrow array."""
    kind, strings = pa.decimal128(column.type.precision, column.type.scale), column.strings
    if not len(strings):
        return pa.nulls(len(column), kind)
    *lower, top = decoded(strings.heap, strings.starts, strings.lengths).at_scale(kind.scale)
    words = np.stack([top, top >> 63], axis=1).view(np.uint32)
    for carry in reversed(lower):
        for n in range(4):
            words[:, n] = total = words[:, n].astype(np.int64) * limbs.BASE + carry
            carry = total >> 32
    bits = None if column.valid is None else pa.py_buffer(np.packbits(column.valid, bitorder="little"))
    data = pa.py_buffer(words.take(column.values, axis=0, mode="clip"))
    return pa.Array.from_buffers(kind, len(column), [bits, data])


def from_decimal128(array: Any, kind: DataType) -> Column | None:
    """Return an Arrow array with the scale of `kind` as a column; None if a value has too many digits."""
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
    return to_column(Unpacked(kind, units, kind.scale, None, valid))
