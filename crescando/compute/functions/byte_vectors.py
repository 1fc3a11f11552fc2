"""The vectorised forms of the functions that rearrange or replace the bytes of strings and of ``bytea``.

Each takes a value and constants; see `vectors.with_constants`.
"""

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.joining import (
    NOT_ASCII,
    ByteSet,
    Escapes,
    constant,
    joined,
    part_of,
    run_sums,
    runs_of,
    strings_of,
    value_of,
)
from crescando.compute.expressions.slices import Incomplete, Slices, distinct_slices
from crescando.compute.expressions.values import Value
from crescando.compute.guard import claim
from crescando.compute.kernels.digits import md5_digits
from crescando.compute.statement.functions import STRING_LENGTH_MAX
from crescando.schema import DataType

_BACKSLASH = ByteSet(b"\\")
_NUL_OR_NOT_ASCII = ByteSet(bytes([0, *range(0x80, 0x100)]))
_NOT_IN_NAMES = ByteSet(bytes(set(range(256)) - set(b"abcdefghijklmnopqrstuvwxyz0123456789_")))

_IN_LITERALS, _IN_NAMES = Escapes({ord("'"): b"''", ord("\\"): b"\\\\"}), Escapes({ord('"'): b'""'})


def _retyped(value: Value, kind: DataType, declining: ByteSet | None) -> Incomplete:
    """Return the same bytes as another type, except for the strings that have certain bytes."""
    strings, index = strings_of(value)
    is_declined = np.zeros(len(strings), np.bool_) if declining is None else declining.occurs_in(strings)
    return Incomplete(value_of(strings, kind).take(index), is_declined[index])


def without_escapes(kind: DataType, value: Value) -> Incomplete:
    """Compute a function that only decodes the escapes that begin with a backslash."""
    return _retyped(value, kind, _BACKSLASH)


def to_bytes(value: Value, encoding: str) -> Incomplete | None:
    """Compute ``convert_to``."""
    return _retyped(value, DataType.BYTES, None) if encoding.upper() in ("UTF8", "UTF-8") else None


def from_bytes(value: Value, encoding: str) -> Incomplete | None:
    """Compute ``convert_from``."""
    if encoding.upper() not in ("UTF8", "UTF-8") or value.get_dictionary().longest > STRING_LENGTH_MAX:
        return None
    strings, index = strings_of(value)
    is_declined = _NUL_OR_NOT_ASCII.occurs_in(strings)
    found = value_of(strings.take(np.arange(len(strings)), ~is_declined), DataType.STRING)
    return Incomplete(found.take(index), is_declined[index])


def first_characters(value: Value) -> Incomplete:
    """Compute ``ascii``."""
    slices = Slices(*value.get_dictionary().slices(value.data))
    firsts = slices.bytes_at(0).astype(np.int64) * (slices.lengths > 0)
    return Incomplete(Value(DataType.INT64, firsts), firsts >= 0x80)


def bytes_at(value: Value, index: int) -> Incomplete | None:
    """Compute ``get_byte``."""
    if not 0 <= index <= value.get_dictionary().longest:
        return None
    slices = Slices(*value.get_dictionary().slices(value.data))
    return Incomplete(Value(DataType.INT64, slices.bytes_at(index).astype(np.int64)), slices.lengths <= index)


def bits_at(value: Value, index: int) -> Incomplete | None:
    """Compute ``get_bit``."""
    if (found := bytes_at(value, index // 8)) is not None:
        found.value.data = found.value.data >> index % 8 & 1
    return found


def bit_counts(value: Value) -> Value:
    """Compute ``bit_count``."""
    strings, index = strings_of(value)
    claim(8 * len(strings.heap))
    return Value(DataType.INT64, run_sums(np.bitwise_count(strings.heap), strings.lengths)[index])


def with_bits(value: Value, index: int, mask: int, bits: int) -> Incomplete | None:
    """Replace some bits of the byte at an index."""
    if not 0 <= index <= value.get_dictionary().longest:
        return None
    strings, rows = strings_of(value)
    heap, has_byte = strings.heap.copy(), strings.lengths > index
    at = strings.starts[has_byte] + index
    heap[at] = heap[at] & (0xFF ^ mask) | bits & mask
    return Incomplete(value_of(StringArray(heap, strings.offsets), value.type).take(rows), ~has_byte[rows])


def reversed_bytes(value: Value) -> Incomplete:
    """Compute ``reverse``."""
    strings, index = strings_of(value)
    is_declined = NOT_ASCII.occurs_in(strings) & (not strings.binary)
    strings = strings.take(np.arange(len(strings)), ~is_declined) if is_declined.any() else strings
    offsets = strings.offsets.astype(np.int64)
    backwards = StringArray(strings.heap[: offsets[-1]][::-1].copy(), offsets[-1] - offsets[::-1])
    return Incomplete(value_of(backwards, value.type).take(len(strings) - 1 - index), is_declined[index])


def capitalized(value: Value) -> Incomplete:
    """Compute ``initcap``."""
    strings, index = strings_of(value)
    is_letter = (strings.heap | 0x20) - np.uint8(ord("a")) < 26
    follows_word = np.append(False, is_letter | (strings.heap - np.uint8(ord("0")) < 10))
    follows_word[strings.offsets] = False
    case_bits = is_letter.view(np.uint8) * np.uint8(0x20)
    heap = (strings.heap | case_bits) ^ case_bits * ~follows_word[:-1]
    found = value_of(StringArray(heap, strings.offsets), value.type)
    return Incomplete(found.take(index), NOT_ASCII.occurs_in(strings)[index])


def repeated(value: Value, count: int) -> Value | None:
    """Compute ``repeat``."""
    if not 0 < count * max(value.get_dictionary().longest, 1) <= STRING_LENGTH_MAX:
        return None
    strings, index = strings_of(value)
    claim(8 * count * len(strings))
    copies = joined([part_of(strings).take(np.arange(len(strings)).repeat(count))], count * len(strings))
    return value_of(runs_of(copies, np.full(len(strings), count)), value.type).take(index)


def translated(value: Value, old: str, new: str) -> Value | None:
    """Compute ``translate``."""
    if not old.isascii():
        return None
    strings, index = strings_of(value)
    escapes = Escapes({ord(x): new[n : n + 1].encode() for n, x in reversed(list(enumerate(old)))})
    return value_of(escapes.applied(strings), value.type).take(index)


def overlaid(value: Value, new: str | bytes, start: int, count: int | None = None) -> Incomplete | None:
    """Compute ``overlay``."""
    inserted, count = new if isinstance(new, bytes) else new.encode(), len(new) if count is None else count
    if (
        start < 1
        or count < 0
        or start + count + len(new) + value.get_dictionary().longest > STRING_LENGTH_MAX
    ):
        return None
    strings, index = strings_of(value)
    is_declined = NOT_ASCII.occurs_in(strings) & (not strings.binary)
    whole = part_of(strings).only(~is_declined)
    skipped = np.minimum(whole.lengths, start - 1 + count)
    head = whole._replace(lengths=np.minimum(whole.lengths, start - 1))
    parts = head, constant(inserted), Slices(whole.heap, whole.starts + skipped, whole.lengths - skipped)
    return Incomplete(value_of(joined(parts, len(strings)), value.type).take(index), is_declined[index])


def literals(value: Value) -> Value | None:
    """Compute ``quote_literal``."""
    if 2 * value.get_dictionary().longest + 3 > STRING_LENGTH_MAX:
        return None
    (strings, index), quote = strings_of(value), constant(b"'")
    parts = (
        constant(b"E").only(_BACKSLASH.occurs_in(strings)),
        quote,
        part_of(_IN_LITERALS.applied(strings)),
        quote,
    )
    return value_of(joined(parts, len(strings)), value.type).take(index)


def identifiers(value: Value, *, keyword_bytes_max: int) -> Incomplete | None:
    """Compute ``quote_ident``. The names that could be keywords are declined."""
    if 2 * value.get_dictionary().longest + 2 > STRING_LENGTH_MAX:
        return None
    strings, index = strings_of(value)
    is_quoted = _NOT_IN_NAMES.occurs_in(strings) | (part_of(strings).bytes_at(0) <= ord("9"))
    quote, is_declined = constant(b'"').only(is_quoted), ~is_quoted & (strings.lengths <= keyword_bytes_max)
    found = joined([quote, part_of(_IN_NAMES.applied(strings)), quote], len(strings))
    return Incomplete(value_of(found, value.type).take(index), is_declined[index])


def md5_hashes(value: Value) -> Value:
    """Compute ``md5``."""
    slices, index = distinct_slices(value)
    digits = kernels.selected(md5_digits)(*slices)
    return value_of(StringArray(digits, np.arange(0, len(digits) + 1, 32)), DataType.STRING).take(index)
