"""Conversion of decimal columns from integers, and from and to Arrow.

A decimal is stored as an integer in *units* of ``10**-scale``. A value with more digits than its column
is never rounded; it raises a `TypeMismatchError` that names the row.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.scaled import floor_to, scale_up
from crescando.compute.expressions.decimals import exceeds_precision, format_decimal
from crescando.compute.statement.shape import Column
from crescando.errors import TypeMismatchError
from crescando.schema import DIGITS_MAX, ColumnDef

Mask = NDArray[np.bool_]


def rescaled(units: NDArray[Any], scale: int, definition: ColumnDef, valid: Mask | None) -> NDArray[Any]:
    """Convert `units` from `scale` to the column's scale. NULL slots are undefined."""
    kind = definition.type
    if units.dtype == np.uint64:
        _reject_rows(units > np.uint64(np.iinfo(np.int64).max), valid, units, scale, definition)
    units = units.astype(np.int64)
    if scale > kind.scale:
        scaled, lost = floor_to(units, scale, kind.scale)
    else:
        scaled, too_low, too_high = scale_up(units, scale, kind.scale)
        lost = too_low | too_high
    _reject_rows(lost | exceeds_precision(scaled, kind), valid, units, scale, definition)
    return scaled.astype(PHYSICAL[kind])


def _reject_rows(
    faulty: Mask, valid: Mask | None, units: NDArray[Any], scale: int, definition: ColumnDef
) -> None:
    if valid is not None:
        faulty = faulty & valid
    if faulty.any():
        row = int(faulty.argmax())
        problem = f"{format_decimal(int(units[row]), scale)} has more digits than {definition.type.value}"
        raise TypeMismatchError.of_value(definition.name, row, problem, "22003")


def units_from_arrow(pa: Any, array: Any, definition: ColumnDef, valid: Mask | None) -> NDArray[Any] | None:
    """Return Arrow decimals of any width in the column's units, with 0 for NULL.

    Return None if Arrow cannot rescale them exactly. Arrow does not report the row, so the caller then
    converts them one by one.
    """
    scale = definition.type.scale
    if not 0 <= array.type.scale <= 38:
        return None
    try:
        # Widened first, so that rescaling cannot overflow a 32-bit or 64-bit decimal.
        exact = array.cast(pa.decimal128(38, array.type.scale)).cast(pa.decimal128(DIGITS_MAX, scale))
    except pa.ArrowInvalid:
        return None
    # 18 digits fit the lower half of the 128 bits, which comes first.
    units = np.frombuffer(exact.buffers()[1], np.int64, 2 * len(exact), 16 * exact.offset)[::2]
    return rescaled(units if valid is None else np.where(valid, units, 0), scale, definition, valid)


def arrow_decimals(pa: Any, column: Column) -> Any:
    """Return a column as an Arrow decimal128 array of the same precision and scale."""
    units = column.values.astype(np.int64)
    halves = np.stack([units, units >> np.int64(63)], axis=1)
    kind = pa.decimal128(column.type.precision, column.type.scale)
    bits = None
    if column.valid is not None:
        bits = pa.py_buffer(np.packbits(column.valid, bitorder="little"))
    return pa.Array.from_buffers(kind, len(units), [bits, pa.py_buffer(halves)])
