"""Cuts, pads, joins and searches all strings of a value at once, without decoding them.

Each function returns None for the arguments that it does not handle, which leaves them to the function for
single values. A search compares bytes, since UTF-8 can only match at the start of a character.
"""

from collections.abc import Callable, Sequence
from math import prod
from typing import Any

import numpy as np

from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions import joining
from crescando.compute.expressions.arithmetic import magnitude
from crescando.compute.expressions.arrow_strings import ARROW_ROWS_MIN, from_arrow, to_arrow
from crescando.compute.expressions.slices import Slices, distinct_slices
from crescando.compute.expressions.values import Value
from crescando.compute.guard import claim
from crescando.compute.kernels.base import I64, Mask
from crescando.compute.statement.functions import STRING_LENGTH_MAX
from crescando.schema import DataType

_POSITION_MAX = 1 << 61
"""The sum of smaller positions cannot overflow."""

_SOUGHT_BYTES_MAX = 64
"""A search makes one pass over its candidates for each byte."""

_TRIMMED_BYTES_MAX = 256
"""Trimming makes one pass for each byte that it removes from a string."""

_ROWS_PER_RESULT = 16
"""If results repeat more often, Python computes the distinct ones faster than NumPy all rows."""

Bounds = Callable[..., tuple[Any, Any]]
"""Takes the lengths of strings and further integers; returns the first character to keep, and the end."""


class _Strings:
    """The distinct strings of a value in one heap. `index` has each row's."""

    def __init__(self, value: Value) -> None:
        strings, self.index = joining.strings_of(value)
        self._kind, self.heap, offsets = value.type, strings.heap, strings.offsets.astype(np.int64)
        self.starts, self.stops = offsets[:-1], offsets[1:]
        self._characters: I64 | None = None
        if not strings.binary and self.heap.max(initial=0) >= 0x80:
            self._characters = np.append(_offsets(self.heap & 0xC0 != 0x80), self.heap.size)

    def n_characters(self, starts: I64, stops: I64) -> I64:
        """Return the number of characters between offsets."""
        if self._characters is None:
            return stops - starts
        return self._characters.searchsorted(stops) - self._characters.searchsorted(starts)

    def advanced(self, offsets: I64, n_characters: I64) -> I64:
        """Return the offsets some characters further."""
        if self._characters is None:
            return offsets + n_characters
        found: I64 = self._characters[self._characters.searchsorted(offsets) + n_characters]
        return found

    def between(self, starts: I64, stops: I64) -> Slices:
        """Return parts of the heap, which are empty where they would end before their start."""
        return Slices(self.heap, starts, np.maximum(stops - starts, 0))

    def matches(self, sought: bytes) -> tuple[I64, I64, I64]:
        """Return the offsets of all matches, and each string's first index into them and number."""
        found = _offsets(self.heap[: max(self.heap.size - len(sought) + 1, 0)] == sought[0])
        for at, byte in enumerate(sought[1:], 1):
            found = found[self.heap[found + at] == byte]
        if sought[1:]:
            found = found[found + len(sought) <= self.stops[self.stops.searchsorted(found, "right")]]
        firsts = found.searchsorted(self.starts)
        return found, firsts, np.diff(firsts, append=len(found))

    def value(self, results: StringArray, *, are_distinct: bool = True) -> Value:
        """Return a result for each distinct string, or else for each row, as a value."""
        found = joining.value_of(results, self._kind)
        return found.take(self.index) if are_distinct else found


def _offsets(is_chosen: Mask) -> I64:
    claim(8 * int(np.count_nonzero(is_chosen)))
    return np.flatnonzero(is_chosen)


def _joined(*parts: Slices) -> StringArray:
    return joining.joined(parts, len(parts[0].starts))


def cut(value: Value, arguments: Sequence[Value], bounds: Bounds) -> Value | None:
    """Return a range of characters of each string."""
    numbers = [each.data.astype(np.int64) for each in arguments]
    if any(magnitude(each) > _POSITION_MAX for each in numbers):
        return None
    strings, are_constant = _Strings(value), all(len(each) == 1 for each in numbers)
    starts, lengths = strings.starts, strings.n_characters(strings.starts, strings.stops)
    if not are_constant:
        index, *numbers = np.broadcast_arrays(strings.index, *numbers)
        starts, lengths = starts[index], lengths[index]
    first, stop = (strings.advanced(starts, np.clip(x, 0, lengths)) for x in bounds(lengths, *numbers))
    return strings.value(_joined(strings.between(first, stop)), are_distinct=are_constant)


def padded(value: Value, length: int, fill: str, *, is_left: bool) -> Value | None:
    """Compute ``lpad`` or ``rpad``."""
    if not (0 <= length <= STRING_LENGTH_MAX and fill and fill.isascii()):
        return None
    strings = _Strings(value)
    n_kept = np.minimum(strings.n_characters(strings.starts, strings.stops), length)
    kept = strings.between(strings.starts, strings.advanced(strings.starts, n_kept))
    padding = joining.constant(fill.encode() * (length // len(fill) + 1))._replace(lengths=length - n_kept)
    parts = (padding, kept) if is_left else (kept, padding)
    return strings.value(joining.joined(parts, len(n_kept)))


def trimmed(value: Value, removed: str | bytes, *, at_start: bool, at_end: bool) -> Value | None:
    """Remove some characters from the ends of each string."""
    if isinstance(removed, str) and not removed.isascii():
        return None
    (heap, starts, lengths), index = distinct_slices(value)
    is_removed = np.zeros(256, np.bool_)
    is_removed[list(removed.encode() if isinstance(removed, str) else removed)] = True
    for is_start in [True] * at_start + [False] * at_end:
        rows = lengths.nonzero()[0]
        for _ in range(_TRIMMED_BYTES_MAX):
            rows = rows[is_removed[heap[starts[rows] + (0 if is_start else lengths[rows] - 1)]]]
            starts[rows] += is_start
            lengths[rows] -= 1
            if not len(rows := rows[lengths[rows] > 0]):
                break
        else:
            return None
    return joining.value_of(_joined(Slices(heap, starts, lengths)), value.type).take(index)


def positions(value: Value, sought: str) -> Value | None:
    """Compute ``strpos``."""
    if not 0 < len(encoded := sought.encode()) <= _SOUGHT_BYTES_MAX:
        return None
    strings = _Strings(value)
    found, firsts, counts = strings.matches(encoded)
    before = strings.n_characters(strings.starts, np.append(found, 0)[firsts])
    return Value(DataType.INT64, np.where(counts > 0, before + 1, 0)[strings.index])


def _fields(value: Value, separator: str) -> tuple[_Strings, Slices, I64] | None:
    """Split strings; return them, the fields of all in their order, and the number of separators in each."""
    if not 0 < len(encoded := separator.encode()) <= _SOUGHT_BYTES_MAX:
        return None
    strings = _Strings(value)
    found, firsts, counts = strings.matches(encoded)
    if (np.diff(found) < len(encoded)).any():  # Which of overlapping matches count depends on the earlier.
        return None
    starts = np.insert(found + len(encoded), firsts, strings.starts)
    return strings, strings.between(starts, np.insert(found, firsts + counts, strings.stops)), counts


def split_part(value: Value, separator: str, number: int) -> Value | None:
    """Return one field of each string."""
    if not 0 < abs(number) <= _POSITION_MAX or (split := _fields(value, separator)) is None:
        return None
    strings, fields, counts = split
    lasts, exists = (counts + 1).cumsum() - 1, abs(number) <= counts + 1
    chosen = lasts - counts + number - 1 if number > 0 else lasts + number + 1
    return strings.value(_joined(fields.take(chosen * exists).only(exists)))


def replaced(value: Value, old: str, new: str) -> Value | None:
    """Compute ``replace``."""
    if not old or value.size < ARROW_ROWS_MIN:
        return None
    import pyarrow.compute as pc

    strings, index = joining.strings_of(value)
    growth = max(len(new.encode()) / len(old.encode()), 1)
    if strings.lengths.max() * growth > STRING_LENGTH_MAX:
        return None
    claim(int(len(strings.heap) * growth))
    found = from_arrow(pc.replace_substring(to_arrow(strings), old, new))
    return joining.value_of(found, value.type).take(index)


def separated(separator: Value, values: Sequence[Value]) -> Value | None:
    """Compute ``concat_ws`` of values that have one length."""
    n_rows, between = values[0].size, joining.rows_of(separator)
    if _ROWS_PER_RESULT * prod(len(each.get_dictionary()) for each in (separator, *values)) < n_rows:
        return None
    parts, has_earlier = list[Slices](), np.zeros(n_rows, np.bool_)
    for each in values:
        parts += between.only(has_earlier & each.known()), joining.rows_of(each)
        has_earlier |= each.known()
    if sum(int(each.lengths.max()) for each in parts) > STRING_LENGTH_MAX:
        return None
    return joining.value_of(joining.joined(parts[1:], n_rows), DataType.STRING).masked(separator.valid, None)
