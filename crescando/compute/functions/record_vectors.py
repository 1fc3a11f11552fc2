"""The vectorised forms of `records`: builds the text forms of rows, and splits them into fields."""

import numpy as np

from crescando.catalog.datatypes import STORED_AS
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.joining import (
    ByteSet,
    Escapes,
    constant,
    escape_positions,
    joined,
    part_of,
    ranges,
    run_starts,
    runs_of,
    strings_of,
    value_of,
)
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions.array_packing import Elements, unpacked_arrays
from crescando.compute.functions.array_vectors import arrays_of
from crescando.compute.functions.vectors import aligned, is_small
from crescando.schema import DataType

_NEEDS_QUOTES, _DOUBLED = ByteSet(b'",\\() \t\n\r\v\f'), ByteSet(b'"\\')
_QUOTE, _COMMA, _PARENTHESES = ByteSet(b'"'), ByteSet(b","), ByteSet(b"()")
_ESCAPES = Escapes({ord('"'): b'""', ord("\\"): b"\\\\"})


def records(fields: Value) -> Value | None:
    """Compute ``record_of``."""
    if is_small(fields):
        return None
    listed = unpacked_arrays(*aligned(fields))
    elements, counts = listed.flattened(), listed.lengths
    strings, index = strings_of(elements)
    needs_quotes = (_NEEDS_QUOTES.counts(strings) > 0) | (strings.lengths == 0)
    quote = constant(b'"').only(needs_quotes[index])
    field = [
        each.only(elements.known()) for each in (quote, part_of(_ESCAPES.applied(strings)).take(index), quote)
    ]
    contents = runs_of(joined([constant(b",").only(~run_starts(counts)), *field], len(index)), counts)
    return value_of(joined([constant(b"("), part_of(contents), constant(b")")], len(counts)), DataType.STRING)


def field_arrays(rows: Value) -> Incomplete | None:
    """Compute ``record_fields``."""
    if is_small(rows) or (fields := split(*aligned(rows))) is None:
        return None
    elements = fields.values.take(ranges(fields.starts, fields.lengths))
    return arrays_of(elements, fields.lengths, STORED_AS["_text"])


def split(rows: Value) -> Elements | None:
    """Return the fields of each row; None unless all rows have the form that `records` gives them."""
    distinct, index = strings_of(rows)
    whole = part_of(distinct)
    is_row = (
        (whole.lengths > 1)
        & (whole.bytes_at(0) == ord("("))
        & (whole.bytes_at(whole.lengths - 1) == ord(")"))
    )
    if not is_row[index[rows.known()]].all() or not is_row.any():
        return None
    inside = Slices(whole.heap, whole.starts + 1, whole.lengths - 2)
    terminated = joined([inside.only(is_row), constant(b",").only(is_row)], len(is_row))
    if (_QUOTE.counts(terminated) & 1).any():
        return None
    commas = _COMMA.positions(terminated.heap)
    stops = commas[_QUOTE.positions(terminated.heap).searchsorted(commas) & 1 == 0]
    starts = np.append(0, stops + 1)[:-1]
    if (values := _unquoted(Slices(terminated.heap, starts, stops - starts))) is None:
        return None
    bounds = stops.searchsorted(terminated.offsets)
    return Elements(
        values, bounds[index], np.diff(bounds)[index] * rows.known(), np.ones(len(index), np.int64)
    )


def _unquoted(fields: Slices) -> Value | None:
    is_quoted = (fields.bytes_at(0) == ord('"')) & (fields.bytes_at(fields.lengths - 1) == ord('"'))
    contents = joined(
        [Slices(fields.heap, fields.starts + is_quoted, fields.lengths - 2 * is_quoted)], len(is_quoted)
    )
    heap, n_doubled = contents.heap, _DOUBLED.counts(contents)
    if (n_doubled & 1).any() or (n_doubled + _PARENTHESES.counts(contents))[~is_quoted].any():
        return None
    escapes = escape_positions(_DOUBLED, heap)
    if 2 * len(escapes) != n_doubled.sum() or (heap[escapes] != heap[escapes + 1]).any():
        return None
    strings = StringArray(np.delete(heap, escapes), contents.offsets - escapes.searchsorted(contents.offsets))
    values = value_of(strings, DataType.STRING)
    values.valid = fields.lengths > 0
    return values
