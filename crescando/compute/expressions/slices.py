"""`Slices`, the form in which kernels read the strings of a value, and the casts that read plain numbers."""

from typing import NamedTuple

import numpy as np

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute import kernels
from crescando.compute.columns import limbs
from crescando.compute.columns.scaled import POWERS
from crescando.compute.expressions.casts import convert
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import Value, distinct_codes
from crescando.compute.expressions.work import KERNEL_BYTES_PER_CALL, WORK
from crescando.compute.kernels.base import I64, U8, Mask
from crescando.compute.kernels.digits import read_decimals
from crescando.schema import DataType


class Slices(NamedTuple):
    """Strings within a heap."""

    heap: U8
    starts: I64
    lengths: I64

    def bytes_at(self, offsets: I64 | int) -> U8:
        """Return a byte of each string, which is arbitrary outside of it."""
        if not len(self.heap):
            return np.zeros(len(self.starts), np.uint8)
        return self.heap.take(self.starts + offsets, mode="clip")

    def take(self, rows: I64) -> Slices:
        """Return some of the strings."""
        return Slices(self.heap, self.starts[rows], self.lengths[rows])

    def only(self, is_kept: Mask) -> Slices:
        """Return the strings in some rows, and empty strings in the others."""
        return Slices(self.heap, self.starts, self.lengths * is_kept)


class Incomplete(NamedTuple):
    """The result of a vectorised function that leaves some rows to the function for single values."""

    value: Value
    is_declined: Mask


def distinct_slices(value: Value) -> tuple[Slices, I64]:
    """Return the strings that a value uses, and each row's index among them."""
    value = value.listed()
    dictionary = value.get_dictionary()
    used, index = distinct_codes(value.data, len(dictionary))
    slices = Slices(*dictionary.slices(used))
    WORK.calls += int(slices.lengths.sum()) // KERNEL_BYTES_PER_CALL
    return slices, index


def is_readable(kind: DataType) -> bool:
    """Return whether `numbers_in` can yield a type."""
    return kind.is_exact or kind in (VARDECIMAL, DataType.FLOAT64)


def read_numbers(kind: DataType, strings: Value) -> Incomplete | None:
    """Apply `numbers_in` to a value, or return None for other types."""
    if not is_readable(kind):
        return None
    slices, index = distinct_slices(strings)
    value, is_declined = numbers_in(kind, slices)
    return Incomplete(value.take(index), is_declined[index])


def numbers_in(kind: DataType, slices: Slices) -> Incomplete:
    """Cast strings such as ``-1.50``, on which all rules for numbers agree."""
    units, scales = kernels.selected(read_decimals)(*slices)
    is_declined, scales = scales < 0, np.maximum(scales, 0)
    value: Value
    if kind is VARDECIMAL:
        scale = int(scales.max(initial=0))
        if (scales == scale).all():
            value = Unpacked(kind, [units], scale)
        else:
            value = Unpacked(kind, limbs.multiply([units], [POWERS[scale - scales]]), scale, scales)
    elif kind.is_float:
        value = Value(kind, units / POWERS[scales])
        is_declined |= np.abs(units) > 1 << 53  # It would be rounded twice.
    elif kind.is_integer:
        value = convert(Value(DataType.INT64, units), kind)
        is_declined |= scales > 0
    else:
        shifts = np.maximum(kind.scale - scales, 0)
        value = Value(kind, units * POWERS[shifts])
        is_declined |= (scales > kind.scale) | (np.abs(units) >= POWERS[kind.precision - shifts])
    return Incomplete(value, is_declined)
