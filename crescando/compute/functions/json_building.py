"""The vectorised forms of `json_builders`, for constant kinds and separators.

A row that exceeds a limit, or has an invalid key, is declined, so that the scalar form reports its error.
"""

from collections.abc import Sequence

import numpy as np

from crescando.catalog.datatypes import json
from crescando.compute import kernels
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.joining import (
    ByteSet,
    Escapes,
    constant,
    joined,
    part_of,
    ranges,
    rows_of,
    run_starts,
    run_sums,
    runs_of,
    strings_of,
    value_of,
)
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions.array_packing import unpacked_arrays
from crescando.compute.functions.json_normalizing import normalized
from crescando.compute.functions.json_outlines import are_valid
from crescando.compute.functions.vectors import aligned, constant_of, is_small
from crescando.compute.kernels.base import I64, Mask
from crescando.schema import DataType

_ESCAPES = Escapes({code: json.quoted(chr(code))[1:-1].encode() for code in (*range(32), *b'"\\')})
_OPENERS, _SPACE = ByteSet(b"[{"), ByteSet(b" ")
_QUOTE, _NULL = constant(b'"'), constant(b"null")


def converted(value: Value, kind: str) -> list[Slices]:
    """Return the parts of ``json_of`` for each row. They are empty where it is NULL."""
    if kind == "json":
        return [rows_of(value)]
    strings, index = strings_of(value)
    if kind == "number":
        numbers = part_of(strings)
        quote = _QUOTE.only((_ends_with(numbers, b"NaN") | _ends_with(numbers, b"Infinity"))[index])
        parts = [quote, numbers.take(index), quote]
    elif kind in ("timestamp", "timestamptz"):
        times = part_of(_ESCAPES.applied(_with_letter_t(strings)))
        signs = part_of(strings).bytes_at(strings.lengths - 3)
        has_short_offset = (strings.lengths >= 3) & ((signs == ord("+")) | (signs == ord("-")))
        parts = [_QUOTE, times.take(index), constant(b":00").only(has_short_offset[index]), _QUOTE]
    else:
        parts = [_QUOTE, part_of(_ESCAPES.applied(strings)).take(index), _QUOTE]
    return parts if value.valid is None else [each.only(value.valid) for each in parts]


def _ends_with(strings: Slices, suffix: bytes) -> Mask:
    matches = strings.lengths >= len(suffix)
    for offset, byte in enumerate(suffix, -len(suffix)):
        matches &= strings.bytes_at(strings.lengths + offset) == byte
    return matches


def _with_letter_t(strings: StringArray) -> StringArray:
    """Replace the first space of each string."""
    spaces = np.append(_SPACE.positions(strings.heap), len(strings.heap))
    firsts, heap = spaces[spaces.searchsorted(strings.starts)], strings.heap.copy()
    heap[firsts[firsts < strings.offsets[1:]]] = ord("T")
    return StringArray(heap, strings.offsets)


def _or_null(documents: Value) -> list[Slices]:
    """Return the parts of the values of fields, which are ``null`` in place of NULL."""
    strings = rows_of(documents)
    return [strings, _NULL.only(strings.lengths == 0)]


def _n_openers(documents: StringArray) -> I64:
    if not (compiled := kernels.compiled("documents")):
        return _OPENERS.counts(documents)
    arrays, objects = (compiled.count_byte(*part_of(documents), each) for each in b"[{")
    counts: I64 = arrays + objects
    return counts


def enclosed(
    opener: bytes, members: Sequence[Slices], counts: I64, closer: bytes, is_declined: Mask | bool = False
) -> Incomplete:
    """Return one document for each count, from the parts of consecutive members."""
    n_members = int(counts.sum())
    sizes = run_sums(sum((each.lengths for each in members), np.zeros(n_members, np.int64)), counts)
    is_declined = is_declined | (sizes > json.LENGTH_MAX - len(opener + closer))
    if is_declined.any():
        members = [each.only((~is_declined).repeat(counts)) for each in members]
    if counts.all():  # The brackets can be parts of the members, which saves a copy.
        is_first = run_starts(counts)
        parts = [constant(opener).only(is_first), *members, constant(closer).only(np.roll(is_first, -1))]
        documents = runs_of(joined(parts, n_members), counts)
    else:
        contents = part_of(runs_of(joined(members, n_members), counts))
        documents = joined([constant(opener), contents, constant(closer)], len(counts))
    if (sizes >= json.DEPTH_MAX).any() and (may_be_deep := _n_openers(documents) > json.DEPTH_MAX).any():
        is_declined[may_be_deep] |= ~are_valid(part_of(documents).take(may_be_deep.nonzero()[0]))
    return Incomplete(value_of(documents, DataType.STRING), is_declined)


def values(strings: Value, kind: Value) -> Value | None:
    """Compute ``json_of``."""
    if is_small(strings) or (name := constant_of(kind)) is None:
        return None
    if strings.get_dictionary().longest > json.LENGTH_MAX // 8:
        return None
    [strings] = aligned(strings)
    return value_of(joined(converted(strings, name), len(strings.data)), DataType.STRING)


def arrays(elements: Value, kind: Value, comma: Value) -> Incomplete | None:
    """Compute ``json_of_array``."""
    if is_small(elements) or (name := constant_of(kind)) is None or (separator := constant_of(comma)) is None:
        return None
    listed = unpacked_arrays(*aligned(elements))
    strings, commas = listed.flattened(), constant(separator.encode()).only(~run_starts(listed.lengths))
    members = [commas, *converted(strings, name), _NULL.only(~strings.known())]
    return enclosed(b"[", members, listed.lengths, b"]")


def lines(elements: Value) -> Incomplete | None:
    """Compute ``json_of_lines``."""
    if is_small(elements):
        return None
    listed = unpacked_arrays(*aligned(elements))
    strings, follows = listed.flattened(), ~run_starts(listed.lengths)
    separators = constant(b", ").only(follows), constant(b"\n ").only(follows & strings.known())
    members = [*separators, rows_of(strings), _NULL.only(~strings.known())]
    return enclosed(b"[", members, listed.lengths, b"]")


def objects(keys: Value, fields: Value, colon: Value, comma: Value) -> Incomplete | None:
    """Compute ``json_of_fields``."""
    between, separator = constant_of(colon), constant_of(comma)
    if is_small(keys, fields) or between is None or separator is None:
        return None
    names, contents = map(unpacked_arrays, aligned(keys, fields))
    counts = np.minimum(names.lengths, contents.lengths)
    name, content = (each.values.take(ranges(each.starts, counts)) for each in (names, contents))
    commas = constant(separator.encode()).only(~run_starts(counts))
    members = [commas, *converted(name, "string"), constant(between.encode()), *_or_null(content)]
    is_invalid = (names.lengths != contents.lengths) | (run_sums(~name.known(), counts) > 0)
    return enclosed(b"{", members, counts, b"}", is_invalid)


def alternating(elements: Value, *others: Value) -> Incomplete | None:
    """Compute ``json_object`` of one array."""
    if others or is_small(elements):
        return None
    listed = unpacked_arrays(*aligned(elements))
    counts = listed.lengths // 2
    at = ranges(listed.starts, 2 * counts)
    name, content = listed.values.take(at[::2]), listed.values.take(at[1::2])
    commas, null = constant(b", ").only(~run_starts(counts)), _NULL.only(~content.known())
    members = [commas, *converted(name, "string"), constant(b" : "), *converted(content, "string"), null]
    is_invalid = (listed.lengths % 2 == 1) | (run_sums(~name.known(), counts) > 0)
    return enclosed(b"{", members, counts, b"}", is_invalid)


def normalized_alternating(*values: Value) -> Incomplete | None:
    """Compute ``jsonb_object`` of one array."""
    if (built := alternating(*values)) is None or (found := normalized(built.value)) is None:
        return None
    return Incomplete(found.value, found.is_declined | built.is_declined)


def pair(key: Value, field: Value) -> Incomplete | None:
    """Compute ``json_pair``."""
    if is_small(key, field):
        return None
    key, field = aligned(key, field)
    parts = [*converted(key, "string"), constant(b" : "), *_or_null(field)]
    found = enclosed(b"", parts, np.ones(len(key.data), np.int64), b"")
    found.value.valid = key.valid
    return found


def pairs(fields: Value) -> Incomplete | None:
    """Compute ``json_of_pairs``."""
    if is_small(fields):
        return None
    listed = unpacked_arrays(*aligned(fields))
    strings, counts = listed.flattened(), listed.lengths
    members = [constant(b", ").only(~run_starts(counts)), rows_of(strings)]
    return enclosed(b"{ ", members, counts, b" }", run_sums(~strings.known(), counts) > 0)
