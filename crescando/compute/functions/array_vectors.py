"""The vectorised forms of the functions in `arrays` that reports apply to every row or group."""

import numpy as np

from crescando.catalog.datatypes.arrays import array_type
from crescando.compute.expressions.joining import (
    ByteSet,
    chained,
    constant,
    integers,
    joined,
    ranges,
    rows_of,
    run_starts,
    run_sums,
    runs_of,
    value_of,
)
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value, both_valid
from crescando.compute.functions.array_packing import element_type, packed, unpacked_arrays
from crescando.compute.functions.registry import widened
from crescando.compute.functions.vectors import aligned, constant_of, from_results, is_small
from crescando.compute.guard import claim
from crescando.compute.kernels.base import I64
from crescando.compute.statement.functions import STRING_LENGTH_MAX
from crescando.schema import DataType


def arrays_of(elements: Value, lengths: I64, kind: DataType, lowers: I64 | None = None) -> Incomplete:
    """Like `packed`, but leave the arrays that exceed a limit to the scalar function."""
    arrays = packed(elements, lengths, kind, lowers)
    is_declined = np.zeros(len(lengths), np.bool_) if arrays.error is None else arrays.error > 0
    arrays.error = None
    return Incomplete(arrays, is_declined)


def constructed(*items: Value) -> Incomplete | None:
    """Compute ``array_of``."""
    if is_small(*items) or any(each.type is not items[0].type for each in items):
        return None
    columns = aligned(*items)
    n_rows, width = columns[0].size, len(columns)
    claim(8 * n_rows * width)
    by_row = np.arange(n_rows * width).reshape(width, n_rows).T.ravel()
    elements = chained(columns, [n_rows] * width).take(by_row)
    return arrays_of(elements, np.full(n_rows, width), array_type(elements.type))


def concatenated(*arrays: Value) -> Incomplete | None:
    """Compute ``array_cat``."""
    if is_small(*arrays) or any(each.type is not arrays[0].type for each in arrays):
        return None
    columns = aligned(*arrays)
    parts = list(map(unpacked_arrays, columns))
    sizes = np.array([each.values.size for each in parts])
    starts = np.array([each.starts for each in parts]).T + (sizes.cumsum() - sizes)
    lengths, lowers = np.array([each.lengths for each in parts]).T, np.array([x.lowers for x in parts]).T
    elements = chained([each.values for each in parts], sizes.tolist())
    found = arrays_of(
        elements.take(ranges(starts.ravel(), lengths.ravel())), lengths.sum(axis=1), arrays[0].type
    )
    found.value.valid = np.logical_or.reduce([each.known() for each in columns])
    return Incomplete(found.value, found.is_declined | ((lowers != 1) & (lengths > 0)).any(axis=1))


def cardinalities(arrays: Value) -> Value | None:
    """Compute ``cardinality``."""
    return None if is_small(arrays) else Value(DataType.INT64, unpacked_arrays(*aligned(arrays)).lengths)


def lengths(arrays: Value, dimension: Value) -> Value | None:
    """Compute ``array_length``."""
    if is_small(arrays):
        return None
    arrays, dimension = aligned(arrays, dimension)
    counts = unpacked_arrays(arrays).lengths
    return Value(DataType.INT64, counts, (counts > 0) & (dimension.data == 1))


def element_at(arrays: Value, subscript: Value) -> Value | None:
    """Compute ``array_get``."""
    if is_small(arrays, subscript):
        return None
    arrays, subscript = aligned(arrays, subscript)
    listed, kind = unpacked_arrays(arrays), widened(element_type(arrays.type))
    at = subscript.data - listed.lowers
    is_inside = (at >= 0) & (at < listed.lengths)
    if not is_inside.any():
        return from_results([None], kind).broadcast(len(at))
    found = listed.values.take((listed.starts + at) * is_inside)
    found = Value(kind, found.data.astype(np.int64), found.valid) if kind.is_integer else found
    return found.masked(both_valid(found.valid, is_inside), None)


def joined_strings(arrays: Value, separator: Value, null: Value) -> Incomplete | None:
    """Compute ``array_to_string`` of strings or integers, with constants."""
    kind, between, blank = element_type(arrays.type), constant_of(separator), constant_of(null)
    if is_small(arrays) or between is None or (blank is None and null.known().any()):
        return None
    if not (kind is DataType.STRING or kind.is_integer):
        return None
    listed = unpacked_arrays(*aligned(arrays))
    is_declined = listed.lengths * (len(between) + len(blank or "")) > STRING_LENGTH_MAX
    counts = listed.lengths * ~is_declined
    elements = listed.values.take(ranges(listed.starts, counts))
    if blank is None and elements.valid is not None:
        counts = run_sums(elements.valid, counts)
        elements = elements.take(elements.valid)
    parts = (
        constant(between.encode()).only(~run_starts(counts)),
        rows_of(elements) if kind is DataType.STRING else integers(elements.data).only(elements.known()),
        constant((blank or "").encode()).only(~elements.known()),
    )
    found = value_of(runs_of(joined(parts, elements.size), counts), DataType.STRING)
    found.valid = arrays.valid
    return Incomplete(found, is_declined)


def split(strings: Value, separator: Value, *null: Value) -> Incomplete | None:
    """Compute ``string_to_array`` with a separator of one byte."""
    between = (constant_of(separator) or "").encode()
    if is_small(strings) or null or len(between) != 1:
        return None
    [strings] = aligned(strings)
    contents = rows_of(strings)
    terminated = joined([contents, constant(between).only(contents.lengths > 0)], strings.size)
    stops = ByteSet(between).positions(terminated.heap)
    starts = np.append(0, stops + 1)[:-1]
    elements = value_of(
        joined([Slices(terminated.heap, starts, stops - starts)], len(stops)), DataType.STRING
    )
    found = arrays_of(elements, np.diff(stops.searchsorted(terminated.offsets)), array_type(DataType.STRING))
    found.value.valid = strings.valid
    return found
