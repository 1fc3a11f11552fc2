"""Builds strings from parts, for all rows at once: arrays, JSON documents and joined lists.

A part is a `Slices` with one string per row, or a single one for all rows. Its heap has only strings that are
in use, because `joined` copies it. Every function claims its result before it builds it.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.string_heap import NO_STRINGS, StringArray, offsets_of, shrink_offsets
from crescando.compute.expressions.slices import Slices
from crescando.compute.expressions.unhashed import StringList, Unhashed, unlisted
from crescando.compute.expressions.values import Value, concatenate, distinct_codes, interned
from crescando.compute.expressions.work import KERNEL_BYTES_PER_CALL, WORK
from crescando.compute.guard import claim
from crescando.compute.kernels.base import I64, U8, Mask
from crescando.compute.kernels.digits import print_integers
from crescando.compute.kernels.strings import gather_slices
from crescando.schema import DataType

_SLICE_BYTES = 16
"""The size of a start and a length."""


def ranges(starts: I64, lengths: I64) -> I64:
    """Return the concatenation of ``range(start, start + length)`` for each pair."""
    ends = lengths.cumsum()
    total = ends.item(-1) if len(ends) else 0
    claim(8 * total)
    found: I64 = (starts - (ends - lengths)).repeat(lengths) + np.arange(total)
    return found


def run_sums(numbers: I64 | Mask, counts: I64) -> I64:
    """Return the sums of consecutive runs of numbers, given the length of each run."""
    totals, ends = np.zeros(len(numbers) + 1, np.int64), counts.cumsum()
    numbers.cumsum(out=totals[1:])
    sums: I64 = totals[ends] - totals[ends - counts]
    return sums


def run_starts(counts: I64) -> Mask:
    """Return which rows are the first of their run, given the length of each run."""
    ends = counts.cumsum()
    is_first = np.zeros((ends.item(-1) if len(ends) else 0) + 1, np.bool_)
    is_first[ends - counts] = True
    return is_first[:-1]


def constant(string: bytes) -> Slices:
    """Return a part that is the same in all rows."""
    return Slices(np.frombuffer(string, np.uint8), np.zeros(1, np.int64), np.array([len(string)]))


def integers(numbers: NDArray[Any]) -> Slices:
    """Return a part with the digits of some integers."""
    if not len(numbers):
        return part_of(NO_STRINGS)
    return Slices(*kernels.selected(print_integers)(np.ascontiguousarray(numbers, np.int64)))


def part_of(strings: StringArray) -> Slices:
    """Return a part with one row per string."""
    return Slices(strings.heap, strings.starts, strings.lengths)


def strings_of(value: Value) -> tuple[StringArray, I64]:
    """Return the strings that a value uses, without gaps, and each row's index among them."""
    value = value.listed()
    dictionary = value.get_dictionary()
    used, index = distinct_codes(value.data, len(dictionary))
    is_whole_list = len(used) == len(dictionary) and isinstance(dictionary, StringList)
    return dictionary.strings if is_whole_list else dictionary.take(used), index


def rows_of(value: Value, escapes: Escapes | None = None) -> Slices:
    """Return a part with the strings of a value, which are empty where it is NULL."""
    strings, index = strings_of(value)
    part = part_of(strings if escapes is None else escapes.applied(strings)).take(index)
    return part if value.valid is None else part.only(value.valid)


def joined(parts: Sequence[Slices], n_rows: int) -> StringArray:
    """Concatenate the parts in each row."""
    claim(_SLICE_BYTES * n_rows * len(parts))
    starts, lengths = np.empty((2, n_rows, len(parts)), np.int64)
    sizes, heap_size = np.zeros(n_rows, np.int64), 0
    for n, part in enumerate(parts):
        starts[:, n], lengths[:, n] = part.starts + heap_size, part.lengths
        sizes += part.lengths
        heap_size += part.heap.size
    offsets = offsets_of(sizes)
    claim(max(offsets.item(-1), heap_size if parts[1:] else 0))
    WORK.calls += offsets.item(-1) // KERNEL_BYTES_PER_CALL
    heap = np.concatenate([part.heap for part in parts]) if parts[1:] else np.ascontiguousarray(parts[0].heap)
    return StringArray(kernels.selected(gather_slices)(heap, starts.ravel(), lengths.ravel()), offsets)


def runs_of(strings: StringArray, counts: I64) -> StringArray:
    """Concatenate consecutive runs of strings, without copying them."""
    bounds = np.zeros(len(counts) + 1, np.int64)
    counts.cumsum(out=bounds[1:])
    return StringArray(strings.heap, strings.offsets[bounds])


def value_of(strings: StringArray, kind: DataType) -> Value:
    """Return strings as a value of a type that is stored as strings or bytes."""
    typed = StringArray(strings.heap, strings.offsets, kind.descriptor.stored is bytes)
    if len(typed) > 1 and not strings.is_distinct:
        return Unhashed(Value(kind, np.arange(len(typed)), dictionary=StringList(typed)))
    typed.is_distinct = True
    dictionary, codes = interned(typed, kind)
    dictionary.lineage.is_transient = True
    return Value(kind, codes, None, None, dictionary)


def chained(values: Sequence[Value], lengths: Sequence[int]) -> Value:
    """Like `concatenate`, but without hashing the strings of different dictionaries."""
    kind, parts = values[0].type, [x.listed().broadcast(n) for x, n in zip(values, lengths, strict=True)]
    if not kind.is_textual or all(each.dictionary is parts[0].dictionary for each in parts):
        return unlisted(concatenate(parts, lengths))
    lists, indexes = list[StringArray](), list[Value]()
    for each in parts:
        strings, index = strings_of(each)
        indexes.append(Value(DataType.INT64, index + sum(map(len, lists)), each.valid, each.error))
        lists.append(strings)
    rows = concatenate(indexes, lengths)
    return value_of(StringArray.join(lists), kind).take(rows.data).masked(rows.valid, rows.error)


class ByteSet:
    """Finds certain bytes in a heap."""

    def __init__(self, members: bytes) -> None:
        self._flags = bytes(code in members for code in range(256))
        is_range = members and len(set(members)) == max(members) - min(members) + 1
        self._range = (min(members), max(members)) if is_range else None

    def flags(self, heap: U8) -> Mask:
        """Return which bytes are members."""
        if self._range is None:
            return np.frombuffer(heap.tobytes().translate(self._flags), np.bool_)
        first, last = self._range
        found: Mask = heap == first if first == last else heap - np.uint8(first) <= last - first
        return found

    def positions(self, heap: U8) -> I64:
        """Return the offsets of the members."""
        is_member = self.flags(heap)
        claim(8 * int(np.count_nonzero(is_member)))
        return is_member.nonzero()[0]

    def occurs_in(self, strings: StringArray) -> Mask:
        """Return which strings have a member."""
        found, is_filled = np.zeros(len(strings), np.bool_), strings.lengths > 0
        if (is_member := self.flags(strings.heap[: strings.offsets[-1]])).any() and is_filled.any():
            found[is_filled] = np.logical_or.reduceat(is_member, strings.starts[is_filled])
        return found

    def counts(self, strings: StringArray) -> I64:
        """Return the number of members in each string."""
        before = self.positions(strings.heap).searchsorted(strings.offsets)
        return before[1:] - before[:-1]


NOT_ASCII = ByteSet(bytes(range(0x80, 0x100)))


def escape_positions(escape: ByteSet, heap: U8) -> I64:
    """Return the offsets of the bytes that begin an escape. In a run of them, every second is an operand."""
    at = escape.positions(heap)
    if not len(at):
        return at
    is_first = np.append(True, at[1:] != at[:-1] + 1)
    found: I64 = at[(at - np.maximum.accumulate(at * is_first)) % 2 == 0]
    return found


class Escapes:
    """Replaces certain bytes with strings."""

    def __init__(self, replacements: Mapping[int, bytes]) -> None:
        self._replaced = ByteSet(bytes(list(replacements)))
        self._replacements = part_of(StringArray.of([replacements.get(code, b"") for code in range(256)]))

    def applied(self, strings: StringArray) -> StringArray:
        """Return the strings with their replacements."""
        heap = strings.heap
        if not len(at := self._replaced.positions(heap)):
            return strings
        starts = np.append(0, at + 1)
        between = Slices(heap, starts, np.append(at, len(heap)) - starts)
        replacements = self._replacements.take(np.append(heap[at], 0))
        replacements.lengths[-1] = 0  # Nothing follows the end of the heap.
        growth = np.append(0, (replacements.lengths[:-1] - 1).cumsum())
        offsets = strings.offsets + growth[at.searchsorted(strings.offsets)]
        escaped = joined([between, replacements], len(starts))
        return StringArray(escaped.heap, shrink_offsets(offsets), strings.binary)
