"""Applies ``to_char`` and ``to_number`` to many numbers, with one call of their definitions for each *shape*.

Where the digits go depends on how many there are, but not on which they are. For example, ``-1234.50`` and
``-9876.30`` have the shape ``-abcd.e0``. The pattern ``9G999D99`` makes ``-a,bcd.e0`` of that, and each row
then fills in its own digits.
"""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute.columns import limbs
from crescando.compute.columns.scaled import POWERS
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions import wide
from crescando.compute.expressions.distinct import factorise
from crescando.compute.expressions.joining import part_of, strings_of, value_of
from crescando.compute.expressions.slices import Incomplete
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import Value
from crescando.compute.guard import claim
from crescando.compute.kernels.base import I64, U8
from crescando.schema import DIGITS_MAX, DataType

MARKS = "".join(map(chr, range(1, DIGITS_MAX + 1)))
"""The control characters that stand for the digits of a number, from the last to the first."""

_STRING_BYTES_MAX = 64

_ZERO = ord("0")


class Reading(NamedTuple):
    """The offsets of the characters that are digits of a number, with its scale and sign."""

    offsets: list[int]
    scale: int
    is_negative: bool


def _probe(n_digits: int, n_zeros: int, scale: int, is_negative: bool) -> str:
    """Return a number in `MARKS`, except for its leading and trailing zeros."""
    digits = (MARKS[n_zeros:n_digits][::-1] + "0" * n_zeros).rjust(scale + 1, "0")
    return "-" * is_negative + (f"{digits[:-scale]}.{digits[-scale:]}" if scale else digits)


def formatted(value: Value, scale: int, write: Callable[[str], str]) -> Value | None:
    """Round numbers to a scale, and pass their strings through `write`."""
    rounded = wide.applied("numeric_round", VARDECIMAL, [value, Value(DataType.INT64, np.array([scale]))])
    if not isinstance(rounded, Unpacked) or len(units := limbs.carried(rounded.units)) > 1:
        return None
    if limbs.exceeds(units, DIGITS_MAX).any():
        return None
    sizes = np.abs(units[0])
    shape = POWERS.searchsorted(sizes, "right"), limbs.trailing_zeros([sizes], scale), units[0] >> 63
    firsts, index = factorise([np.broadcast_to(each, sizes.shape).astype(np.int64) for each in shape])
    shapes = zip(*(np.broadcast_to(each, sizes.shape)[firsts].tolist() for each in shape), strict=True)
    probes = StringArray.of([write(_probe(n, n_zeros, scale, sign < 0)) for n, n_zeros, sign in shapes])
    strings = probes.take(index)
    claim(8 * len(strings.heap))
    at = ((strings.heap > 0) & (strings.heap <= DIGITS_MAX)).nonzero()[0]
    owners = np.arange(len(index)).repeat(np.diff(at.searchsorted(strings.offsets)))
    heap = strings.heap.copy()
    heap[at] = sizes[owners] // POWERS[heap[at] - 1] % 10 + _ZERO
    return value_of(StringArray(heap, strings.offsets), DataType.STRING)


def parsed(value: Value, n_whole_max: int, read: Callable[[str], Reading | None]) -> Incomplete | None:
    """Read ASCII strings. Decline those that `read` does, and those with too many digits before the point."""
    strings, rows = strings_of(value)
    if strings.lengths.max() > _STRING_BYTES_MAX or strings.heap.max(initial=0) >= 0x80:
        return None
    digits = strings.heap - np.uint8(_ZERO)
    masked = np.where(digits < 10, np.uint8(_ZERO), strings.heap)
    shapes, index = strings_of(_hashed(StringArray(masked, strings.offsets)))
    readings = [x if x and len(x.offsets) <= DIGITS_MAX else Reading([], 0, False) for x in map(read, shapes)]
    counts, scales, signs = (
        np.array(each, np.int64) for each in zip(*[(len(a), b, c) for a, b, c in readings], strict=True)
    )
    offsets = np.array([x for each in readings for x in each.offsets], np.int64)
    units = _numbers(digits, part_of(strings).starts, offsets, counts, index)
    counts, scales = counts[index], scales[index]
    is_declined = (counts == 0) | (units >= POWERS.take(n_whole_max + scales, mode="clip"))
    scale = int(scales.max())
    aligned = limbs.multiply([units * (1 - 2 * signs[index])], [POWERS[scale - scales]])
    return Incomplete(Unpacked(VARDECIMAL, aligned, scale, scales).take(rows), is_declined[rows])


def _hashed(strings: StringArray) -> Value:
    found = value_of(strings, DataType.STRING)
    return Value(found.type, found.data, dictionary=found.dictionary)


def _numbers(digits: U8, starts: I64, offsets: I64, counts: I64, index: I64) -> I64:
    """Return the number that the digits at the offsets of its shape form in each string."""
    units, firsts, counts = np.zeros(len(index), np.int64), (counts.cumsum() - counts)[index], counts[index]
    for n in range(counts.max()):
        next_digits = digits.take(starts + offsets.take(firsts + n, mode="clip"), mode="clip")
        units = np.where(n < counts, 10 * units + next_digits, units)
    return units
