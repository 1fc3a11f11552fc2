"""Vectorised LIKE, case conversion, length, concatenation and casts for encoded strings.

Functions work per distinct string where that is cheaper than per row. Lengths count code points. LIKE has no
default escape character, and casts from strings are strict. `compute.functions.strings` defines the functions
that use them.
"""

import re
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions import joining
from crescando.compute.expressions.decimals import format_decimal, parse_decimal
from crescando.compute.expressions.patterns import STRING_BYTES_MAX, LikeAutomata
from crescando.compute.expressions.patterns import like_matcher as like_matcher
from crescando.compute.expressions.slices import Incomplete
from crescando.compute.expressions.values import Value, distinct_codes
from crescando.compute.kernels.strings import equal_slices
from crescando.compute.statement.functions import STRING_LENGTH_MAX, Cause
from crescando.errors import PostgresError
from crescando.schema import DataType

Array = NDArray[Any]

_INTEGER = re.compile(r"[+-]?[0-9]+", re.ASCII)
_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?", re.ASCII)
_SPECIAL = re.compile(r"[+-]?(inf|infinity|nan)", re.ASCII | re.IGNORECASE)
AUTOMATON_ROWS_MIN = 64
"""Fewer strings do not repay building an automaton."""
_SHORT_BYTES = 256
"""Copying strings up to this length is cheaper than finding the duplicates among them."""


def decode_used(dictionary: Dictionary, codes: Array) -> tuple[list[Any], I64]:
    """Return decoded strings that include those of `codes`, and each row's index into them."""
    if len(dictionary) <= len(codes) and dictionary.longest <= _SHORT_BYTES:
        return dictionary.strings.to_list(), codes.astype(np.int64, copy=False)
    used, index = np.unique(codes, return_inverse=True)
    return dictionary.decode(used), index


def change_case(value: Value, *, upper: bool) -> Incomplete:
    """Convert ASCII strings to upper or lower case, and decline the others."""
    strings, index = joining.strings_of(value)
    is_changed = strings.heap - np.uint8(ord("a" if upper else "A")) < 26
    heap = strings.heap ^ is_changed.view(np.uint8) * np.uint8(0x20)
    found = joining.value_of(StringArray(heap, strings.offsets), value.type)
    return Incomplete(found.take(index), joining.NOT_ASCII.occurs_in(strings)[index])


def _used_codes(dictionary: Dictionary, codes: Array) -> tuple[Array, Array]:
    """Return codes that include all of `codes`, not necessarily distinct, and each row's index into them."""
    if dictionary.longest > _SHORT_BYTES:
        return distinct_codes(codes, len(dictionary))
    return (
        (np.arange(len(dictionary)), codes)
        if len(dictionary) <= len(codes)
        else (codes, np.arange(len(codes)))
    )


def lengths(dictionary: Dictionary, codes: Array) -> I64:
    """Return the lengths in code points, or in bytes for binary strings."""
    used, index = _used_codes(dictionary, codes)
    return dictionary.take(used).char_lengths()[index]


def concatenate_strings(left: Value, right: Value) -> Incomplete:
    """Concatenate strings, once per distinct pair. Decline those that may exceed `STRING_LENGTH_MAX`."""
    (heads, a), (tails, b) = joining.strings_of(left), joining.strings_of(right)
    pairs, index = distinct_codes(a * len(tails) + b, len(heads) * len(tails))
    parts = joining.part_of(heads).take(pairs // len(tails)), joining.part_of(tails).take(pairs % len(tails))
    is_long = parts[0].lengths + parts[1].lengths > STRING_LENGTH_MAX
    found = joining.joined([each.only(~is_long) for each in parts], len(pairs))
    return Incomplete(joining.value_of(found, left.type).take(index), is_long[index])


def like(
    dictionary: Dictionary, codes: Array, patterns: Dictionary, pattern_codes: Array
) -> NDArray[np.bool_]:
    """Return whether each row matches its LIKE pattern, by affixes, an automaton or else `like_matcher`."""
    if len(pattern_codes) == 1:
        (pattern,) = patterns.decode(pattern_codes)
        ends = prefix_and_suffix(pattern)
        if ends is not None:
            return match_affixes(dictionary, codes, *ends)
        if (found := like_by_automaton(dictionary, codes, pattern)) is not None:
            return found
        matches = like_matcher(pattern)
        strings, index = decode_used(dictionary, codes)
        return np.fromiter(map(matches, strings), np.bool_, len(strings))[index]
    a, b = np.broadcast_arrays(codes.astype(np.int64), pattern_codes.astype(np.int64))
    pairs, index = np.unique(b * len(dictionary) + a, return_inverse=True)
    chosen, number = np.unique(pairs // len(dictionary), return_inverse=True)
    decoded = patterns.decode(chosen)
    affixes = [prefix_and_suffix(pattern) for pattern in decoded]
    simple = np.array([each is not None and each[1] is not None for each in affixes], np.bool_)[number]
    result = np.zeros(len(pairs), np.bool_)
    string_codes = pairs % len(dictionary)
    prefixes, suffixes = ([each[part] or "" if each else "" for each in affixes] for part in (0, 1))
    result[simple] = _match_affix_lists(dictionary, string_codes[simple], prefixes, suffixes, number[simple])
    others = (~simple).nonzero()[0]
    current, matches = -1, like_matcher("")
    for pair, string in zip(others.tolist(), dictionary.decode(string_codes[others]), strict=True):
        if number[pair] != current:
            current = int(number[pair])
            matches = like_matcher(decoded[current])
        result[pair] = matches(string)
    return result[index]


def like_by_automaton(
    dictionary: Dictionary, codes: Array, pattern: str, *, ignore_case: bool = False
) -> Mask | None:
    """Return where strings match a pattern without escapes, or None if a kernel cannot decide that."""
    if len(codes) < AUTOMATON_ROWS_MIN or dictionary.longest > STRING_BYTES_MAX:
        return None
    if not LikeAutomata.fit(pattern, ignore_case=ignore_case):
        return None
    automata = LikeAutomata([pattern], ignore_case=ignore_case)
    return automata.matches(automata.run(dictionary, codes), 0)


def prefix_and_suffix(pattern: str) -> tuple[str, str | None] | None:
    """Return the prefix and suffix of a LIKE pattern of the form ``prefix%suffix``, or None for other forms.

    A pattern without wildcards yields ``(pattern, None)``.
    """
    segments = pattern.split("%")
    if "_" in pattern or len(segments) > 2:
        return None
    return segments[0], segments[1] if len(segments) == 2 else None


def literal_prefixes(patterns: Dictionary) -> tuple[I64, Mask, Mask]:
    """Analyse the literal prefix of each LIKE pattern in a dictionary.

    Return three arrays indexed by code: the number of bytes before the first wildcard; whether there is no
    wildcard; and whether the prefix alone decides a match, because there is no wildcard or only a final
    ``%``.
    """
    strings = patterns.strings
    starts, lengths = strings.starts, strings.lengths
    # Wildcards are ASCII, so these bytes never occur inside another code point.
    heap = np.append(strings.heap, np.uint8(ord("%")))
    wildcards = ((heap == ord("%")) | (heap == ord("_"))).nonzero()[0]
    first = wildcards[np.searchsorted(wildcards, starts)]
    n_bytes = np.minimum(first - starts, lengths)
    is_literal = n_bytes == lengths
    return n_bytes, is_literal, is_literal | ((n_bytes + 1 == lengths) & (heap[first] == ord("%")))


def like_bounds(dictionary: Dictionary, patterns: Dictionary) -> tuple[I64, I64]:
    """Return for each pattern's code a closed interval of dictionary ranks that contains all its matches.

    It is empty where ``low > high``, and exact if the prefix alone decides a match; see `literal_prefixes`.
    """
    n_bytes, is_literal, _ = literal_prefixes(patterns)
    low, high = dictionary.rank_ranges(patterns.strings, patterns.strings.starts, n_bytes, ~is_literal)
    return low, high - 1


def match_affixes(dictionary: Dictionary, codes: Array, prefix: str, suffix: str | None) -> NDArray[np.bool_]:
    """Return whether each string matches ``prefix%suffix`` or, if `suffix` is None, equals `prefix`."""
    if suffix is None and not dictionary.lineage.is_transient:
        equal: NDArray[np.bool_] = codes == dictionary.find(prefix)
        return equal
    used, index = distinct_codes(codes, len(dictionary))
    matching = _match_affix_lists(dictionary, used, [prefix], [suffix or ""], np.zeros(len(used), np.int64))
    if suffix is None:
        matching &= dictionary.slices(used)[2] == len(prefix.encode(errors="surrogatepass"))
    by_row: NDArray[np.bool_] = matching[index]
    return by_row


def _match_affix_lists(
    dictionary: Dictionary, codes: I64, prefixes: list[str], suffixes: list[str], number: I64
) -> NDArray[np.bool_]:
    """Return whether each string matches ``prefix%suffix``, with the pair that its `number` selects."""
    heap, starts, sizes = dictionary.slices(codes)
    stops = starts + sizes
    literals = [StringArray.of(each) for each in (prefixes, suffixes)]
    head, tail = (each.lengths[number] for each in literals)
    matching: NDArray[np.bool_] = sizes >= head + tail
    for literal, begins, spans in ((literals[0], starts, head), (literals[1], stops - tail, tail)):
        at = matching.nonzero()[0]
        firsts = literal.starts[number[at]]
        same = kernels.selected(equal_slices)(heap, begins[at], spans[at], literal.heap, firsts, spans[at])
        matching[at[~same]] = False
    return matching


def format_value(value: Any, kind: DataType) -> str:
    """Cast a stored value to a string, as PostgreSQL does in the UTC time zone."""
    own = kind.descriptor
    if own.format is None:
        return format_decimal(value, kind.scale)
    # NULL rows may hold any value.
    return own.format(min(max(value, own.bounds[0]), own.bounds[1]) if own.bounds else value)


def parse_string(string: str, target: DataType) -> Any:
    """Parse one string into a stored value, or return the error's cause."""
    if target.is_integer:
        # The length limit is far above any int64, and bounds the cost of parsing.
        if len(string) > 400 or _INTEGER.fullmatch(string) is None:
            return Cause.INVALID_CONVERSION
        number = int(string)
        bounds = np.iinfo(PHYSICAL[target])
        return number if bounds.min <= number <= bounds.max else Cause.OUT_OF_RANGE
    if target.is_float:
        return _parse_float(string, target)
    if target.is_decimal:
        return parse_decimal(string, target)
    own = target.descriptor
    assert own.parse is not None
    try:
        value = own.parse(string)
    except PostgresError as error:
        return Cause.of(error)
    except ValueError:
        return Cause.INVALID_CONVERSION
    return value if own.admits(value) else Cause.OUT_OF_RANGE


def _parse_float(string: str, target: DataType) -> float | Cause:
    if len(string) > 400:
        return Cause.INVALID_CONVERSION
    if _SPECIAL.fullmatch(string) is not None:
        return float(string)
    if _NUMBER.fullmatch(string) is None:
        return Cause.INVALID_CONVERSION
    with np.errstate(over="ignore"):
        number = float(PHYSICAL[target].type(float(string)))
    return Cause.OVERFLOW if number in (float("inf"), float("-inf")) else number
