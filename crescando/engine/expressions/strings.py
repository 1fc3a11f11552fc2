"""Vectorised LIKE, case conversion, length, concatenation, substring and casts for dictionary-encoded
strings.

Functions take a dictionary and codes, and work per distinct string where that is cheaper than per row. String
results get a new dictionary. Positions and lengths count code points. LIKE has no default escape character,
and casts from strings are strict. The remaining string functions are in `string_functions`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.dictionary import Pool
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.columns.string_heap import Texts
from crescando.engine.expressions.datetimes import DAY_US
from crescando.engine.expressions.decimals import read, write
from crescando.engine.expressions.patterns import STRING_BYTES_MAX, Automata
from crescando.engine.expressions.patterns import like_matcher as like_matcher
from crescando.engine.expressions.values import Errors, distinct_codes, raised
from crescando.engine.kernels.texts import equal_slices
from crescando.engine.statement.functions import TEXT_MAX, TIMESTAMP_MAX, TIMESTAMP_MIN, Cause
from crescando.schema import DataType

Array = NDArray[Any]

_INTEGER = re.compile(r"[+-]?[0-9]+", re.ASCII)
_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?", re.ASCII)
_SPECIAL = re.compile(r"[+-]?(inf|infinity|nan)", re.ASCII | re.IGNORECASE)
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}", re.ASCII)
_TIMESTAMP = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2})(?:[T ]([0-9]{2}:[0-9]{2})(:[0-9]{2}(\.[0-9]{1,6})?)?"
    r"(Z|[+-][0-9]{2}(?::[0-9]{2})?)?)?",
    re.ASCII,
)
AUTOMATON_ROWS_MIN = 64
"""Fewer strings do not repay building an automaton."""
_SHORT_BYTES = 256
"""Copying strings up to this length is cheaper than finding the duplicates among them."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def used_texts(pool: Pool, codes: Array) -> tuple[list[Any], I64]:
    """Return decoded strings that include those of `codes`, and each row's index into them."""
    if len(pool) <= len(codes):
        return pool.texts.to_list(), codes.astype(np.int64, copy=False)
    used, index = np.unique(codes, return_inverse=True)
    return pool.decode(used), index


def map_texts(pool: Pool, codes: Array, function: Callable[[str], str]) -> tuple[Pool, I64]:
    """Apply a function once per distinct string; return a new dictionary and each row's code."""
    texts, index = used_texts(pool, codes)
    target = Pool()
    return target, target.intern(map(function, texts))[index]


def change_case(pool: Pool, codes: Array, *, upper: bool) -> tuple[Pool, I64]:
    """Convert strings to upper or lower case; ASCII ones without decoding them."""
    used, index = _used_codes(pool, codes)
    strings = pool.take(used)
    if strings.heap.max(initial=0) >= 0x80:
        return map_texts(pool, codes, str.upper if upper else str.lower)
    is_changed = strings.heap - np.uint8(ord("a" if upper else "A")) < 26
    target = Pool()
    heap = strings.heap ^ is_changed.view(np.uint8) * np.uint8(0x20)
    return target, target.intern_texts(Texts(heap, strings.offsets))[index]


def _used_codes(pool: Pool, codes: Array) -> tuple[Array, Array]:
    """Return codes that include all of `codes`, not necessarily distinct, and each row's index into them."""
    if pool.longest > _SHORT_BYTES:
        return distinct_codes(codes, len(pool))
    return (np.arange(len(pool)), codes) if len(pool) <= len(codes) else (codes, np.arange(len(codes)))


def lengths(pool: Pool, codes: Array) -> I64:
    """Return the lengths in code points, or in bytes for binary strings."""
    used, index = _used_codes(pool, codes)
    return pool.take(used).lengths_in_points()[index]


def concatenate_texts(
    left: Pool, left_codes: Array, right: Pool, right_codes: Array
) -> tuple[Pool, I64, Errors | None]:
    """Concatenate strings, once per distinct pair. A result longer than `TEXT_MAX` is an OVERFLOW error."""
    a, b = np.broadcast_arrays(left_codes.astype(np.int64), right_codes.astype(np.int64))
    pairs, index = np.unique(a * len(right) + b, return_inverse=True)
    target = Pool(binary=left.binary)
    nothing: Any = b"" if left.binary else ""
    couples = list(zip(left.decode(pairs // len(right)), right.decode(pairs % len(right)), strict=True))
    long = np.array([len(head) + len(tail) > TEXT_MAX for head, tail in couples], np.bool_)
    joined = (nothing if over else head + tail for (head, tail), over in zip(couples, long, strict=True))
    codes = target.intern(joined)[index]
    return target, codes, raised(long[index], Cause.OVERFLOW)


def substrings(
    pool: Pool, codes: Array, starts: Array, counts: Array | None
) -> tuple[Pool, I64, Errors | None]:
    """Return up to `counts` code points (or bytes) from 1-based `starts`. A negative count is an error."""
    if len(starts) == 1 and (counts is None or (len(counts) == 1 and counts[0] >= 0)):
        start = int(starts[0])
        part = slice(max(start, 1) - 1, None if counts is None else max(start + int(counts[0]) - 1, 0))
        used, index = used_texts(pool, codes)
        target = Pool(binary=pool.binary)
        return target, target.intern([each[part] for each in used])[index], None
    shape = np.broadcast_shapes(codes.shape, starts.shape, () if counts is None else counts.shape)
    rows = [np.broadcast_to(codes, shape).tolist(), np.broadcast_to(starts, shape).tolist()]
    ends = [None] * shape[0] if counts is None else np.broadcast_to(counts, shape).tolist()
    error = np.zeros(shape, np.uint8)
    if counts is not None:
        error = np.broadcast_to(counts < 0, shape).astype(np.uint8) * np.uint8(Cause.INVALID_ARGUMENT)

    used, index = used_texts(pool, np.broadcast_to(codes, shape))
    rows[0] = index.tolist()

    def cut(place: int, start: int, count: int | None) -> Any:
        first = max(start, 1) - 1
        return used[place][first : None if count is None else max(start + max(count, 0) - 1, 0)]

    known: dict[tuple[Any, ...], Any] = {}
    texts = []
    for key in zip(*rows, ends, strict=True):
        text = known.get(key)
        if text is None:
            text = known[key] = cut(*key)
        texts.append(text)
    target = Pool(binary=pool.binary)
    return target, target.intern(texts), error if error.any() else None


def like(pool: Pool, codes: Array, patterns: Pool, pattern_codes: Array) -> NDArray[np.bool_]:
    """Return whether each row's string matches its LIKE pattern."""
    if len(pattern_codes) == 1:
        (pattern,) = patterns.decode(pattern_codes)
        ends = literal_ends(pattern)
        if ends is not None:
            return _has_ends(pool, codes, *ends)
        if (found := like_quickly(pool, codes, pattern)) is not None:
            return found
        matches = like_matcher(pattern)
        texts, index = used_texts(pool, codes)
        return np.fromiter(map(matches, texts), np.bool_, len(texts))[index]
    a, b = np.broadcast_arrays(codes.astype(np.int64), pattern_codes.astype(np.int64))
    pairs, index = np.unique(b * len(pool) + a, return_inverse=True)
    chosen, number = np.unique(pairs // len(pool), return_inverse=True)
    pieces = patterns.decode(chosen)
    demands = [literal_ends(pattern) for pattern in pieces]
    simple = np.array([each is not None and each[1] is not None for each in demands], np.bool_)[number]
    result = np.zeros(len(pairs), np.bool_)
    sought = pairs % len(pool)
    heads, tails = ([each[part] or "" if each else "" for each in demands] for part in (0, 1))
    result[simple] = _begin_and_end(pool, sought[simple], heads, tails, number[simple])
    others = (~simple).nonzero()[0]
    current, matches = -1, like_matcher("")
    for place, text in zip(others.tolist(), pool.decode(sought[others]), strict=True):
        if number[place] != current:
            current = int(number[place])
            matches = like_matcher(pieces[current])
        result[place] = matches(text)
    return result[index]


def like_quickly(pool: Pool, codes: Array, pattern: str, *, ignore_case: bool = False) -> Mask | None:
    """Return where strings match a pattern without escapes, or None if a kernel cannot decide that."""
    if len(codes) < AUTOMATON_ROWS_MIN or pool.longest > STRING_BYTES_MAX:
        return None
    if not Automata.fit(pattern, ignore_case=ignore_case):
        return None
    automata = Automata([pattern], ignore_case=ignore_case)
    return automata.matches(automata.run(pool, codes), 0)


def literal_ends(pattern: str) -> tuple[str, str | None] | None:
    """Return the prefix and suffix of a LIKE pattern of the form ``prefix%suffix``, or None for other forms.

    A pattern without wildcards yields ``(pattern, None)``.
    """
    pieces = pattern.split("%")
    if "_" in pattern or len(pieces) > 2:
        return None
    return pieces[0], pieces[1] if len(pieces) == 2 else None


def literal_heads(patterns: Pool) -> tuple[I64, Mask, Mask]:
    """Analyse the literal prefix of each LIKE pattern in a dictionary.

    Return three arrays indexed by code: the number of bytes before the first wildcard; whether there is no
    wildcard; and whether the prefix alone decides a match, because there is no wildcard or only a final
    ``%``.
    """
    texts = patterns.texts
    starts, lengths = texts.starts, texts.lengths
    # Wildcards are ASCII, so these bytes never occur inside another code point.
    heap = np.append(texts.heap, np.uint8(ord("%")))
    wildcards = ((heap == ord("%")) | (heap == ord("_"))).nonzero()[0]
    first = wildcards[np.searchsorted(wildcards, starts)]
    n_bytes = np.minimum(first - starts, lengths)
    is_whole = n_bytes == lengths
    return n_bytes, is_whole, is_whole | ((n_bytes + 1 == lengths) & (heap[first] == ord("%")))


def like_bounds(pool: Pool, patterns: Pool) -> tuple[I64, I64]:
    """Return for each pattern's code a closed interval of dictionary ranks that contains all its matches.

    It is empty where ``low > high``, and exact if the prefix alone decides a match; see `literal_prefixes`.
    """
    n_bytes, is_whole, _ = literal_heads(patterns)
    low, high = pool.spans_of(patterns.texts, patterns.texts.starts, n_bytes, ~is_whole)
    return low, high - 1


def _has_ends(pool: Pool, codes: Array, beginning: str, end: str | None) -> NDArray[np.bool_]:
    """Return whether each string matches ``prefix%suffix`` or, if `suffix` is None, equals `prefix`."""
    if end is None:
        equal: NDArray[np.bool_] = codes == pool.find(beginning)
        return equal
    used, index = distinct_codes(codes, len(pool))
    matching = _begin_and_end(pool, used, [beginning], [end], np.zeros(len(used), np.int64))
    spread: NDArray[np.bool_] = matching[index]
    return spread


def _begin_and_end(
    pool: Pool, codes: I64, heads: list[str], tails: list[str], number: I64
) -> NDArray[np.bool_]:
    """Return whether each string starts with ``prefixes[number]`` and the rest ends with
    ``suffixes[number]``.
    """
    heap, starts, sizes = pool.slices(codes)
    stops = starts + sizes
    literals = [Texts.of(each) for each in (heads, tails)]
    head, tail = (each.lengths[number] for each in literals)
    matching: NDArray[np.bool_] = sizes >= head + tail
    for literal, begins, spans in ((literals[0], starts, head), (literals[1], stops - tail, tail)):
        at = matching.nonzero()[0]
        firsts = literal.starts[number[at]]
        same = kernels.selected(equal_slices)(heap, begins[at], spans[at], literal.heap, firsts, spans[at])
        matching[at[~same]] = False
    return matching


def format_values(values: Array, kind: DataType) -> tuple[Pool, I64]:
    """Apply `format_value` once per distinct value."""
    used, index = np.unique(values, return_inverse=True)
    target = Pool()
    return target, target.intern(format_value(value, kind) for value in used.tolist())[index]


def format_value(value: int, kind: DataType) -> str:
    """Format an exact number, date or timestamp as PostgreSQL does in the UTC time zone."""
    if kind.is_exact:
        return write(value, kind.scale)
    micros = value * DAY_US if kind is DataType.DATE else value
    # NULL rows may hold any value.
    moment = _EPOCH + timedelta(microseconds=min(max(micros, TIMESTAMP_MIN), TIMESTAMP_MAX))
    if kind is DataType.DATE:
        return moment.date().isoformat()
    local = moment.replace(tzinfo=None).isoformat(" ", "microseconds").rstrip("0").rstrip(".")
    return local + "+00" if kind is DataType.TIMESTAMP else local


def parse(pool: Pool, codes: Array, target: DataType) -> tuple[Array, Errors | None]:
    """Cast strings to numbers, dates or timestamps; also return the errors."""
    texts, index = used_texts(pool, codes)
    dtype = PHYSICAL[target]
    data = np.zeros(len(texts), dtype)
    error = np.zeros(len(texts), np.uint8)
    for place, text in enumerate(texts):
        parsed = parse_text(text, target)
        if isinstance(parsed, Cause):
            error[place] = parsed
        else:
            data[place] = parsed
    return data[index], error[index] if error.any() else None


def parse_text(text: str, target: DataType) -> int | float | Cause:
    """Parse one string into a stored value, or return the error's cause."""
    if target.is_integer:
        # The length limit is far above any int64, and bounds the cost of parsing.
        if len(text) > 400 or _INTEGER.fullmatch(text) is None:
            return Cause.INVALID_CONVERSION
        number = int(text)
        bounds = np.iinfo(PHYSICAL[target])
        return number if bounds.min <= number <= bounds.max else Cause.OUT_OF_RANGE
    if target.is_float:
        return _parse_float(text, target)
    if target.is_decimal:
        return read(text, target)
    try:
        return _parse_moment(text, target)
    except (ValueError, OverflowError):
        return Cause.INVALID_CONVERSION


def _parse_float(text: str, target: DataType) -> float | Cause:
    if len(text) > 400:
        return Cause.INVALID_CONVERSION
    if _SPECIAL.fullmatch(text) is not None:
        return float(text)
    if _NUMBER.fullmatch(text) is None:
        return Cause.INVALID_CONVERSION
    with np.errstate(over="ignore"):
        number = float(PHYSICAL[target].type(float(text)))
    return Cause.OVERFLOW if number in (float("inf"), float("-inf")) else number


def _parse_moment(text: str, target: DataType) -> int | Cause:
    if target is DataType.DATE:
        if _DATE.fullmatch(text) is None:
            return Cause.INVALID_CONVERSION
        return date.fromisoformat(text).toordinal() - _EPOCH.toordinal()
    found = _TIMESTAMP.fullmatch(text)
    if found is None:
        return Cause.INVALID_CONVERSION
    day, minute, second, fraction, zone = found.groups()
    if zone and target is DataType.TIMESTAMP_NTZ:
        return Cause.INVALID_CONVERSION
    seconds = (second or ":00")[:3]
    micros = (fraction or ".0")[1:].ljust(6, "0")
    offset = "+00:00" if zone in (None, "Z") else zone
    moment = datetime.fromisoformat(f"{day}T{minute or '00:00'}{seconds}.{micros}{offset}")
    delta = moment - _EPOCH
    micros_total = (delta.days * 86_400 + delta.seconds) * 1_000_000 + delta.microseconds
    in_calendar = TIMESTAMP_MIN <= micros_total <= TIMESTAMP_MAX
    return micros_total if in_calendar else Cause.OUT_OF_RANGE
