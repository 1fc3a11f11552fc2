"""Converts the decimal columns that data frames represent as floats or integers, such as means."""

from collections.abc import Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.paged import Page
from crescando.common.lazy import lazy_import
from crescando.compute.expressions.python_values import python_values
from crescando.compute.expressions.unpacked import value_of
from crescando.compute.statement.shape import Column
from crescando.roles.protocol.narrowing import widened
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions import wide
else:
    lazy_import(globals(), "crescando.compute.expressions", "wide")

FrameTypes = tuple[DataType | None, ...]
"""For each column, the type that data frames use instead of its own, if any. It is empty if none has one."""

_INT64 = np.iinfo(np.int64)


def converted_pages(pages: Sequence[Page], kinds: FrameTypes) -> Sequence[Page]:
    """Return pages with their frame types. A column stays exact unless all its integers fit."""
    if not kinds:
        return pages
    columns = []
    for pieces, kind in zip(zip(*pages, strict=True), kinds, strict=True):
        converted = [_converted(each, kind) for each in pieces] if kind else []
        is_converted = converted and all(each.type is kind for each in converted)
        columns.append(converted if is_converted else pieces)
    return list(zip(*columns, strict=True))


def _converted(column: Column, kind: DataType) -> Column:
    """Return decimals in the type `kind`, or unchanged if an integer does not fit."""
    if not (column.type.is_decimal or column.type.is_wide_decimal):
        return column
    if not len(column):
        return Column(kind, np.zeros(0, kind.value))
    values = _floats(widened(column)) if kind is DataType.FLOAT64 else _integers(widened(column))
    return column if values is None else Column(kind, values, column.valid)


def _cast(column: Column, kind: DataType) -> NDArray[Any] | None:
    """Convert a column with NumPy, or return None for NaN and numbers that are too long for that."""
    try:
        found = wide.applied("cast", kind, [value_of(column)])
    except OverflowError:
        return None
    return None if found is None else found.data


def _floats(column: Column) -> NDArray[Any]:
    if (values := _cast(column, DataType.FLOAT64)) is not None:
        return values
    return np.array([float(each or 0) for each in python_values(column)])


def _integers(column: Column) -> NDArray[Any] | None:
    is_whole = column.type is not VARDECIMAL and not column.type.scale
    if is_whole and (values := _cast(column, DataType.INT64)) is not None:
        return values
    numbers = [each or Decimal(0) for each in python_values(column)]
    if all(x == x.to_integral_value() and _INT64.min <= x <= _INT64.max for x in numbers):
        return np.array(list(map(int, numbers)), np.int64)
    return None
