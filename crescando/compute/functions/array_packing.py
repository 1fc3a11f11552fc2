"""Converts between vectors of stored arrays and of their elements. `datatypes.arrays` has the format."""

from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.array_literals import ELEMENTS_MAX, too_many
from crescando.catalog.datatypes.arrays import BIAS, BYTES_MAX, TRAILER, out_of_range, too_large
from crescando.compute.columns.dictionary import unify_equality
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.casts import convert
from crescando.compute.expressions.distinct import factorise
from crescando.compute.expressions.joining import (
    ByteSet,
    Escapes,
    constant,
    escape_positions,
    joined,
    part_of,
    ranges,
    rows_of,
    run_sums,
    runs_of,
    strings_of,
    value_of,
)
from crescando.compute.expressions.slices import Slices
from crescando.compute.expressions.unhashed import unlisted
from crescando.compute.expressions.values import Errors, Value, errors_where, merge_errors
from crescando.compute.functions.equality import canonical_values
from crescando.compute.guard import claim
from crescando.compute.kernels.base import I64, Mask
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

_PRESENT, _NULL = 1, 2
"""The first byte of an item."""

_ESCAPES = Escapes({0: b"\1\1", 1: b"\1\2"})
_ZERO, _ESCAPE = ByteSet(b"\0"), ByteSet(b"\1")

_FROM_ONE = constant((1 + BIAS).to_bytes(TRAILER))


class Elements(NamedTuple):
    """Row n has ``lengths[n]`` of the `values` from ``starts[n]`` on, with the first subscript ``lowers[n]``.

    Equal arrays share their elements, and NULL has none.
    """

    values: Value
    starts: I64
    lengths: I64
    lowers: I64

    def flattened(self) -> Value:
        """Return the elements of all rows in order."""
        return self.values.take(ranges(self.starts, self.lengths))


def element_type(array: DataType) -> DataType:
    """Return the type of the elements of an array."""
    assert array.descriptor.element is not None
    return array.descriptor.element


def packed(elements: Value, lengths: I64, kind: DataType, lowers: I64 | None = None) -> Value:
    """Return one array for each length, from consecutive elements. One that exceeds a limit is an error.

    `lowers` has the first subscripts of existing arrays of these lengths; by default they are 1.
    """
    element = element_type(kind)
    if not element.is_textual and elements.type is not element:
        elements = convert(Value(elements.type, elements.data, elements.valid), element)
    error = _errors(elements, lengths)
    if error is not None:
        elements, lengths = elements.take((error == 0).repeat(lengths)), lengths * (error == 0)
    items = runs_of(_items(elements), lengths)
    parts = [part_of(items), _FROM_ONE if lowers is None else _trailers(np.where(lengths > 0, lowers, 1))]
    canonical, differs = _canonical(unlisted(elements))
    if differs.any():
        keys = runs_of(_items(canonical), lengths)
        parts = [part_of(keys), parts[1], parts[0].only(run_sums(differs, lengths) > 0)]
    arrays = value_of(joined(parts, len(lengths)), kind)
    arrays.error = error
    return arrays


def _trailers(lowers: I64) -> Slices:
    words = (lowers + BIAS).astype(">u8").view(np.uint8)
    return Slices(words, np.arange(8 - TRAILER, len(words), 8), np.array([TRAILER]))


def _errors(elements: Value, lengths: I64) -> Errors | None:
    """Return the error of each array, in the order in which `Layout.store` finds them."""
    error = None
    if elements.error is not None:
        error = errors_where(run_sums(elements.error > 0, lengths) > 0, Cause.of(out_of_range()))
    elif elements.type.is_textual and elements.size * elements.listed().get_dictionary().longest > BYTES_MAX:
        strings, index = strings_of(elements)
        sizes = run_sums(strings.char_lengths()[index] * elements.known(), lengths)
        error = errors_where(sizes > BYTES_MAX, Cause.of(too_large()))
    if elements.size > ELEMENTS_MAX:
        is_long = lengths > ELEMENTS_MAX
        others = None if error is None else error * ~is_long
        error = merge_errors(others, errors_where(is_long, Cause.of(too_many())))
    return error


def _canonical(elements: Value) -> tuple[Value, Mask]:
    """Return the canonical elements, and where they differ from the actual ones."""
    kind = elements.type
    if not (kind.is_float or (kind.descriptor.canonical and elements.size)):
        return elements, np.zeros(0, np.bool_)
    data = elements.data
    if kind.is_float:
        is_minus_zero = (data == 0) & np.signbit(data) & elements.known()
        return Value(kind, np.where(is_minus_zero, -data, data), elements.valid), is_minus_zero
    is_known = elements.known()
    firsts, index = factorise([np.where(is_known, data, -1)])  # The frames of a window repeat their elements.
    distinct = canonical_values(Value(kind, data[firsts], is_known[firsts], None, elements.dictionary))
    canonical = Value(kind, distinct.data[index], elements.valid, None, distinct.dictionary)
    own, other = unify_equality(elements.get_dictionary(), data, canonical.get_dictionary(), canonical.data)
    return canonical, (own != other) & is_known


def _item_type(element: DataType) -> np.dtype[Any]:
    return np.dtype([("tag", "u1"), ("bits", f">u{PHYSICAL[element].itemsize}")])


def _ordered(bits: NDArray[Any]) -> NDArray[Any]:
    """Invert the bits of negative floats after the sign, which is its own inverse."""
    return np.where(bits < 0, bits ^ np.iinfo(bits.dtype).max, bits)


def _items(elements: Value) -> StringArray:
    """Return the stored item of each element."""
    kind, is_known, n_rows = elements.type, elements.known(), elements.size
    if kind.is_textual:
        tags = Slices(np.array([_NULL, _PRESENT], np.uint8), is_known.astype(np.int64), np.ones(1, np.int64))
        return joined([tags, rows_of(elements, _ESCAPES), constant(b"\0")], n_rows)
    data, size = elements.data.astype(PHYSICAL[kind], copy=False), PHYSICAL[kind].itemsize
    if kind.is_float:
        data = _ordered(np.where(np.isnan(data), data.dtype.type("nan"), data).view(f"i{size}"))
    claim(n_rows * (size + 1))
    items = np.empty(n_rows, _item_type(kind))
    items["tag"] = np.where(is_known, _PRESENT, _NULL)
    items["bits"] = (data.view(f"u{size}") ^ (1 << 8 * size - 1)) * is_known
    return StringArray(items.view(np.uint8), np.arange(n_rows + 1) * items.itemsize)


def unpacked_arrays(arrays: Value) -> Elements:
    """Return the elements of each array."""
    strings, index = strings_of(arrays)
    stored, element = part_of(strings), element_type(arrays.type)
    ends = _key_lengths(stored, element)
    lowers = np.zeros(len(ends), np.int64)
    for n in range(1, TRAILER):
        lowers = lowers << 8 | stored.bytes_at(ends + n)
    skipped = np.where(stored.lengths > ends + TRAILER, ends + TRAILER, 0)  # Actual items follow the key.
    items = Slices(stored.heap, stored.starts + skipped, np.where(skipped, stored.lengths - skipped, ends))
    values, lengths = (_read_strings if element.is_textual else _read_numbers)(items, element)
    starts = lengths.cumsum() - lengths
    return Elements(values, starts[index], lengths[index] * arrays.known(), lowers[index] - BIAS)


def _key_lengths(stored: Slices, element: DataType) -> I64:
    """Return the size of the canonical items of each array."""
    ends = np.maximum(stored.lengths - TRAILER, 0)
    if element.is_float:
        size = _item_type(element).itemsize
        middles = ends // (2 * size) * size
        return np.where(stored.bytes_at(middles) == 0, middles, ends)
    if not element.descriptor.canonical:
        return ends
    zeros = _ZERO.positions(stored.heap)
    second_zeros = np.append(zeros[1:][zeros[1:] == zeros[:-1] + 1], len(stored.heap))
    found = second_zeros[second_zeros.searchsorted(stored.starts + 1).clip(max=len(second_zeros) - 1)]
    return np.where(stored.bytes_at(0) == 0, 0, np.minimum(found - stored.starts, ends))


def _read_numbers(items: Slices, kind: DataType) -> tuple[Value, I64]:
    layout, size = _item_type(kind), PHYSICAL[kind].itemsize
    counts = items.lengths // layout.itemsize
    whole_items = items._replace(lengths=counts * layout.itemsize)
    records = np.frombuffer(joined([whole_items], len(counts)).heap, layout)
    data = (records["bits"] ^ (1 << 8 * size - 1)).astype(f"u{size}").view(f"i{size}")
    valid = records["tag"] == _PRESENT
    data = (_ordered(data) if kind.is_float else data) * valid
    return Value(kind, data.view(PHYSICAL[kind]), None if valid.all() else valid), counts


def _read_strings(items: Slices, kind: DataType) -> tuple[Value, I64]:
    strings = joined([items], len(items.starts))
    stops = _ZERO.positions(strings.heap)
    starts = np.append(0, stops + 1)[:-1]
    contents = joined([Slices(strings.heap, starts + 1, np.maximum(stops - starts - 1, 0))], len(stops))
    values, valid = value_of(_unescaped(contents), kind), strings.heap[starts] == _PRESENT
    values.valid = None if valid.all() else valid
    return values, np.diff(stops.searchsorted(strings.offsets))


def _unescaped(strings: StringArray) -> StringArray:
    if not len(escapes := escape_positions(_ESCAPE, strings.heap)):
        return strings
    heap = strings.heap.copy()
    heap[np.minimum(escapes + 1, len(heap) - 1)] -= 1
    return StringArray(np.delete(heap, escapes), strings.offsets - escapes.searchsorted(strings.offsets))
