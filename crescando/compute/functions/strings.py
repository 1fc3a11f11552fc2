"""String functions, with PostgreSQL's semantics.

Lengths count code points. A result that would grow beyond `STRING_LENGTH_MAX` is an OVERFLOW, detected before
it is allocated.
"""

import hashlib
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

import numpy as np

from crescando.compute.expressions import case, string_parts, strings
from crescando.compute.expressions.patterns import like_matcher
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions import byte_vectors
from crescando.compute.functions.registry import Function, register, takes
from crescando.compute.functions.vectors import Computed, constant_of, is_small, with_constants
from crescando.compute.statement.functions import STRING_LENGTH_MAX, Cause
from crescando.schema import DataType

BOOL, BYTES, INTEGER, STRING = DataType.BOOL, DataType.BYTES, DataType.INT32, DataType.STRING

_matcher = lru_cache(maxsize=64)(like_matcher)


def _like(string: str, pattern: str, escape: str = "", *, ignore_case: bool = False) -> bool | Cause:
    try:
        matches = _matcher(pattern, escape, ignore_case=ignore_case)
    except ValueError:
        return Cause.INVALID_ARGUMENT
    return matches(string)


def _may_escape(pattern: Value, escape: Value | None) -> bool:
    """Whether the escape character may matter. PostgreSQL's dialect passes one with any computed pattern."""
    if escape is None:
        return False
    if len(pattern.data) != 1 or len(escape.data) != 1:
        return True
    (written,), (character,) = (each.get_dictionary().decode(each.data) for each in (pattern, escape))
    return len(character) != 1 or character in written


def _like_columns(string: Value, pattern: Value, escape: Value | None = None) -> Computed | None:
    if _may_escape(pattern, escape):
        return None
    return strings.like(string.get_dictionary(), string.data, pattern.get_dictionary(), pattern.data), None


def _ilike_columns(string: Value, pattern: Value, escape: Value | None = None) -> Computed | None:
    if _may_escape(pattern, escape) or len(pattern.data) != 1:
        return None
    (constant,) = pattern.get_dictionary().decode(pattern.data)
    found = strings.like_by_automaton(string.get_dictionary(), string.data, constant, ignore_case=True)
    return None if found is None else (found, None)


def _substr(string: str, start: int, count: int | None = None) -> str | Cause:
    if count is None:
        return string[max(start, 1) - 1 :]
    if count < 0:
        return Cause.INVALID_ARGUMENT
    return string[max(start, 1) - 1 : max(start + count - 1, 0)]


def _cutting(bounds: string_parts.Bounds) -> Callable[..., Value | None]:
    """Return the vectorised form of a function that keeps a range of characters."""
    return lambda s, *numbers: None if is_small(s, *numbers) else string_parts.cut(s, numbers, bounds)


def _substr_columns(string: Value, start: Value, count: Value | None = None) -> Value | None:
    if count is None:
        return _cutting(lambda length, i: (i - 1, length))(string, start)
    if (count.data < 0).any():
        return None
    return _cutting(lambda _, i, n: (i - 1, i - 1 + n))(string, start, count)


def _containing(string: Value, sought: str) -> Computed | None:
    found = string_parts.positions(string, sought)
    return None if found is None else (found.data > 0, None)


def _with_affixes(string: Value, prefix: str, suffix: str) -> Computed:
    return strings.match_affixes(string.get_dictionary(), string.data, prefix, suffix), None


def _replace(string: str, old: str, new: str) -> str | Cause:
    if not old:
        return string
    growth = string.count(old) * (len(new) - len(old))
    is_too_long = growth > 0 and len(string) + growth > STRING_LENGTH_MAX
    return Cause.OVERFLOW if is_too_long else string.replace(old, new)


def _pad(string: str, length: int, fill: str = " ", *, left: bool) -> str | Cause:
    missing = length - len(string)
    if missing <= 0 or not fill:
        return string[: max(length, 0)]
    if length > STRING_LENGTH_MAX:
        return Cause.OVERFLOW
    padding = (fill * (missing // len(fill) + 1))[:missing]
    return padding + string if left else string + padding


def fit_length(string: str, length: int) -> str | Cause:
    """Return a string as a column of this length stores it. Only spaces are cut off."""
    return Cause.TOO_LONG if string[length:].strip(" ") else string[:length]


def _fit_columns(string: Value, length: Value) -> Computed | None:
    fits = (strings.lengths(string.get_dictionary(), string.data) <= length.data).all() and len(
        length.data
    ) == 1
    return (string.data, None, string.dictionary) if fits else None


def _split_part(string: str, delimiter: str, n: int) -> str | Cause:
    if n == 0:
        return Cause.INVALID_ARGUMENT
    fields = string.split(delimiter) if delimiter else [string]
    return "" if abs(n) > len(fields) else fields[n - 1 if n > 0 else n]


def _case_mapping(name: str, description: str, scalar: Callable[[str], str]) -> Function:
    return Function(
        name, "s", description, takes(STRING, returns=STRING), scalar, postgres=(name,), can_fail=False,
        vector=partial(strings.change_case, upper=name == "upper"),
    )  # fmt: skip


def _trimmed(name: str, value: Value, characters: Value | None = None) -> Computed | None:
    if (removed := " " if characters is None else constant_of(characters)) is None:
        return None
    slices = Slices(*value.get_dictionary().slices(value.data))
    is_removed = np.zeros(256, np.bool_)
    is_removed[np.frombuffer(removed.encode(), np.uint8)] = True
    first, last = slices.bytes_at(0), slices.bytes_at(slices.lengths - 1)
    is_declined = (is_removed[first] | is_removed[last]) & (slices.lengths > 0)
    found = None
    if is_declined.any() and not is_small(value):  # Before a cast, there is usually nothing to trim.
        found = string_parts.trimmed(value, removed, at_start=name != "rtrim", at_end=name != "ltrim")
    return found or Incomplete(Value(STRING, value.data, dictionary=value.dictionary), is_declined)


def _trimming(name: str, description: str, strip: Callable[[str, str], str], *aliases: str) -> Function:
    return Function(
        name, "s[, t]", description, takes(STRING, STRING, returns=STRING, optional=1),
        lambda s, t=" ": strip(s, t), names=(name, *aliases), postgres=(name, *aliases), can_fail=False,
        vector=partial(_trimmed, name),
        # By default DuckDB removes other kinds of space too.
        duckdb=lambda types: name + ("({}, ' ')" if len(types) == 1 else "({all})"),
    )  # fmt: skip


def _padding(name: str, description: str) -> Function:
    return Function(
        name, "s, n[, t]", description, takes(STRING, INTEGER, STRING, returns=STRING, optional=1),
        partial(_pad, left=name == "lpad"), postgres=(name,), size=lambda s, n, t=0: n,
        vector=with_constants(lambda s, n, t=" ": string_parts.padded(s, n, t, is_left=name == "lpad")),
    )  # fmt: skip


def _search(name: str, description: str, scalar: Callable[[str, str], bool], **options: Any) -> Function:
    signatures = takes(STRING, STRING, returns=BOOL)
    return Function(
        name, "s, t", description, signatures, scalar, can_fail=False, duckdb=name + "({all})", **options
    )


# fmt: off
register(
    "strings",
    Function(
        "length", "s", "Number of characters.",
        takes(STRING, returns=INTEGER) + takes(BYTES, returns=INTEGER), len,
        names=("length", "len", "char_length", "character_length"),
        postgres=("length", "char_length", "character_length"), can_fail=False, expects="a string or bytes",
        vector=lambda s: (strings.lengths(s.dictionary, s.data), None),
        duckdb=lambda types: "length({})" if types[0] is STRING else None,
    ),
    _case_mapping(
        "lower",
        "Lower case by Unicode 14, with every version of Python. A `Σ` that ends a word becomes `ς`.",
        case.lower,
    ),
    _case_mapping("upper", "Upper case by Unicode 14. It can be longer: `ß` becomes `SS`.", case.upper),
    Function(
        "substr", "s, i[, n]", "`n` characters from position `i`, or the rest. A negative `n` is an error.",
        [x for kind in (STRING, BYTES) for x in takes(kind, INTEGER, INTEGER, returns=kind, optional=1)],
        _substr, names=("substr", "substring"), postgres=("substr", "substring"),
        expects="a string or bytes, and integers",
        vector=_substr_columns,
    ),
    Function(
        "substr_for", "s, i, n", "`substr`, with the standard's error for a negative `n`.",
        [x for kind in (STRING, BYTES) for x in takes(kind, INTEGER, INTEGER, returns=kind)],
        lambda s, i, n: Cause.INVALID_SUBSTRING if n < 0 else _substr(s, i, n), vector=_substr_columns,
    ),
    Function(
        "left", "s, n", "The first `n` characters; if negative, all but the last `-n`.",
        takes(STRING, INTEGER, returns=STRING), lambda s, n: s[:n], postgres=("left",), can_fail=False,
        vector=_cutting(lambda length, n: (0, np.where(n < 0, length + n, n))),
    ),
    Function(
        "right", "s, n", "The last `n` characters; if negative, all but the first `-n`.",
        takes(STRING, INTEGER, returns=STRING), lambda s, n: s[-n:] if n else "",
        postgres=("right",), can_fail=False,
        vector=_cutting(lambda length, n: (np.where(n < 0, -n, length - n), length)),
    ),
    _trimming("trim", "Removes the characters in `t` (default: space) from both ends.", str.strip, "btrim"),
    _trimming("ltrim", "Likewise, from the start.", str.lstrip),
    _trimming("rtrim", "Likewise, from the end.", str.rstrip),
    _padding("lpad", "Prepends `t` (default: space) up to length `n`. A longer `s` loses its end."),
    _padding("rpad", "Likewise, appending."),
    Function(
        "replace", "s, t, u", "Replaces every `t` with `u`. An empty `t` changes nothing.",
        takes(STRING, STRING, STRING, returns=STRING), _replace,
        postgres=("replace",), size=lambda s, t, u: s * np.maximum(u, 1.0), duckdb="replace({all})",
        vector=with_constants(string_parts.replaced),
    ),
    Function(
        "reverse", "s", "The characters in reverse order.",
        takes(STRING, returns=STRING), lambda s: s[::-1], postgres=("reverse",), can_fail=False,
        vector=with_constants(byte_vectors.reversed_bytes),
    ),
    Function(
        "md5", "s", "The MD5 hash of the UTF-8 encoding, in hexadecimal.", takes(STRING, returns=STRING),
        lambda s: hashlib.md5(s.encode(errors="surrogatepass"), usedforsecurity=False).hexdigest(),
        postgres=("md5",), can_fail=False, size=lambda s: s * 0 + 32, duckdb="md5({all})",
        vector=byte_vectors.md5_hashes,
    ),
    Function(
        "repeat", "s, n", "`n` copies; empty unless `n` is positive.", takes(STRING, INTEGER, returns=STRING),
        lambda s, n: Cause.OVERFLOW if len(s) * n > STRING_LENGTH_MAX else s * n,
        postgres=("repeat",), size=lambda s, n: s * n, vector=with_constants(byte_vectors.repeated),
    ),
    Function(
        "split_part", "s, t, n",
        "Field `n` of `s` split at `t`, or the empty string. "
        "A negative `n` counts from the end; 0 is an error.",
        takes(STRING, STRING, INTEGER, returns=STRING), _split_part, postgres=("split_part",),
        vector=with_constants(string_parts.split_part),
    ),
    Function(
        "strpos", "s, t", "Position of the first `t`, or 0.",
        takes(STRING, STRING, returns=INTEGER), lambda s, t: s.find(t) + 1,
        names=("strpos", "instr"), postgres=("strpos", "position"), can_fail=False, duckdb="strpos({all})",
        vector=with_constants(string_parts.positions),
    ),
    Function(
        "translate", "s, t, u",
        "Replaces each character of `t` with the one at its position in `u`, or removes it if there is none.",
        takes(STRING, STRING, STRING, returns=STRING),
        lambda s, t, u: s.translate({ord(x): u[n : n + 1] for n, x in reversed(list(enumerate(t)))}),
        postgres=("translate",), can_fail=False, vector=with_constants(byte_vectors.translated),
    ),
    Function(
        "ascii", "s", "The code point of the first character, or 0.", takes(STRING, returns=INTEGER),
        lambda s: ord(s[0]) if s else 0, postgres=("ascii",), can_fail=False,
        vector=with_constants(byte_vectors.first_characters),
    ),
    Function(
        "chr", "n", "The character with a code point. 0 and surrogates are errors.",
        takes(INTEGER, returns=STRING),
        lambda n: chr(n) if 0 < n < 0xD800 or 0xDFFF < n <= 0x10FFFF else Cause.INVALID_ARGUMENT,
        postgres=("chr",),
    ),
    _search(
        "starts_with", "Prefix test, without wildcards.", str.startswith,
        names=("starts_with", "startswith"), postgres=("starts_with",),
        vector=with_constants(lambda s, t: _with_affixes(s, t, "")),
    ),
    _search(
        "ends_with", "Suffix test.", str.endswith, names=("ends_with", "endswith"),
        vector=with_constants(lambda s, t: _with_affixes(s, "", t)),
    ),
    _search("contains", "Substring test.", str.__contains__, vector=with_constants(_containing)),
    Function(
        "fit_length", "s, n", "The assignment of `s` to a column of length `n`.",
        takes(STRING, INTEGER, returns=STRING), fit_length, names=(), vector=_fit_columns,
    ),
    # These are written as operators.
    Function(
        "concat", "s, t", "`s || t`",
        takes(STRING, STRING, returns=STRING) + takes(BYTES, BYTES, returns=BYTES),
        lambda s, t: s + t if len(s) + len(t) <= STRING_LENGTH_MAX else Cause.OVERFLOW,
        names=(), size=lambda s, t: s + t, duckdb="({} || {})", expects="two strings or two bytes values",
        vector=strings.concatenate_strings,
    ),
    Function(
        "like", "s, t[, u]", "`s LIKE t ESCAPE u`", takes(STRING, STRING, STRING, returns=BOOL, optional=1),
        _like, names=(), vector=_like_columns,
        duckdb=lambda types: "({} LIKE {})" if len(types) == 2 else None,
    ),
    Function(
        "ilike", "s, t[, u]", "`s ILIKE t ESCAPE u`", takes(STRING, STRING, STRING, returns=BOOL, optional=1),
        partial(_like, ignore_case=True), names=(), vector=_ilike_columns,
    ),
)
# fmt: on
