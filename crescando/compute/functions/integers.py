"""The functions of integers whose result depends on the width of their type in PostgreSQL."""

import math
import re
from functools import partial
from typing import Any

import numpy as np

from crescando.compute import kernels
from crescando.compute.expressions.arithmetic import Checked
from crescando.compute.expressions.joining import joined, value_of
from crescando.compute.expressions.slices import Incomplete, Slices, distinct_slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions.registry import define
from crescando.compute.functions.vectors import is_small
from crescando.compute.kernels.digits import read_hex
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

_DIGITS = np.frombuffer(b"0123456789abcdef", np.uint8)

_HEXADECIMAL, _BINARY = "[xX][0-9a-fA-F]*", "[bB]?[01]*"
_UNSIGNED_SQL = (
    f"CASE WHEN regexp_full_match(s, '{_HEXADECIMAL}') THEN '0x' || rpad(substr(s, 2), 16, '0') "
    f"WHEN regexp_full_match(s, '{_BINARY}') THEN '0b' || rpad(ltrim(s, 'bB'), 64, '0') "
    "ELSE 'invalid bit string: ' || s END"  # The cast then fails with 22P02.
)
# DuckDB reads these digits only as unsigned. Flipping the first bit and subtracting it gives it a sign.
_SIGNED_SQL = f"CAST(xor(CAST({_UNSIGNED_SQL} AS UBIGINT), {1 << 63}::HUGEINT) - {1 << 63} AS BIGINT)"


def _hexadecimal_bits(strings: Value) -> Incomplete:
    slices, index = distinct_slices(strings)
    bits, is_read = kernels.selected(read_hex)(*slices)
    return Incomplete(Value(DataType.INT64, bits[index]), ~is_read[index])


@define(
    "mathematics",
    "leading_bits",
    "_: text -> int8",
    vector=_hexadecimal_bits,
    duckdb=f"invoke(lambda s: {_SIGNED_SQL}, {{}})",
)
def _leading_bits(string: str) -> int | Cause:
    """The first 64 bits of a bit string such as `x1f` or `b101`, padded with zeros, in two's complement."""
    if re.fullmatch(_HEXADECIMAL, string):
        bits = int(string[1:17].ljust(16, "0"), 16)
    elif re.fullmatch(_BINARY, string):
        bits = int(string.lstrip("bB")[:64].ljust(64, "0"), 2)
    else:
        return Cause.INVALID_BITS
    return int.from_bytes(bits.to_bytes(8), signed=True)


def _define_shifts(kind: str, bits: int) -> None:
    half, count_mask = 1 << bits - 1, max(bits, 32) - 1

    def counts(n: Value) -> Any:
        return n.data.astype(np.int64) & count_mask

    def all_left(i: Value, n: Value) -> Checked:
        return (i.data << counts(n)).astype(f"int{bits}").astype(np.int64), None

    def all_right(i: Value, n: Value) -> Checked:
        return i.data >> counts(n), None

    @define("mathematics", f"{kind}shl", f"<<: {kind} int4 -> {kind}", can_fail=False, vector=all_left)
    def left(i: int, n: int) -> int:
        """Shifts left, and discards the bits beyond the type."""
        return ((i << (n & count_mask)) + half) % (2 * half) - half

    @define("mathematics", f"{kind}shr", f">>: {kind} int4 -> {kind}", can_fail=False, vector=all_right)
    def right(i: int, n: int) -> int:
        """Shifts right, and keeps the sign."""
        return i >> (n & count_mask)


def _digits(bits: int, letter: str, i: int) -> str:
    """The hexadecimal, octal or binary digits, in two's complement."""
    return format(i % (1 << bits), letter)


def _all_digits(bits: int, digit_bits: int, i: Value) -> Value | None:
    if is_small(i):
        return None
    rest = i.data.astype(np.uint64) & np.uint64((1 << bits) - 1)
    width = max(-(-int(rest.max()).bit_length() // digit_bits), 1)
    characters, lengths = np.empty((len(rest), width), np.uint8), np.ones(len(rest), np.int64)
    for place in reversed(range(width)):
        characters[:, place] = _DIGITS[rest.astype(np.uint8) & (1 << digit_bits) - 1]
        rest >>= digit_bits
        lengths += rest != 0
    digits = Slices(characters.ravel(), np.arange(width, characters.size + 1, width) - lengths, lengths)
    return value_of(joined([digits], len(lengths)), DataType.STRING)


def _define_functions(kind: str, bits: int) -> None:
    def fitting(result: int) -> int | Cause:
        return Cause.OVERFLOW if result >> bits - 1 else result

    def all_gcd(i: Value, n: Value) -> Incomplete:
        found = np.gcd(i.data.astype(np.int64), n.data.astype(np.int64))
        return Incomplete(Value(DataType.INT64, found), found >> bits - 1 != 0)

    def all_lcm(i: Value, n: Value) -> Incomplete:
        a, b = i.data.astype(np.int64), n.data.astype(np.int64)
        may_overflow = np.abs(a.astype(np.float64) * b) >= 1 << bits - 2
        return Incomplete(Value(DataType.INT64, np.lcm(np.where(may_overflow, 0, a), b)), may_overflow)

    @define("mathematics", f"{kind}gcd", f"gcd: {kind} {kind} -> {kind}", vector=all_gcd)
    def gcd(i: int, n: int) -> int | Cause:
        """The greatest common divisor."""
        return fitting(math.gcd(i, n))

    @define("mathematics", f"{kind}lcm", f"lcm: {kind} {kind} -> {kind}", vector=all_lcm)
    def lcm(i: int, n: int) -> int | Cause:
        """The least common multiple."""
        return fitting(math.lcm(i, n))

    for name, letter, digit_bits in ("hex", "x", 4), ("oct", "o", 3), ("bin", "b", 1):
        vector = partial(_all_digits, bits, digit_bits)
        define(
            "mathematics", f"to_{name}{bits}", f"to_{name}: {kind} -> text", can_fail=False, vector=vector
        )(partial(_digits, bits, letter))


_define_shifts("int2", 16)
for _kind, _bits in (("int4", 32), ("int8", 64)):
    _define_shifts(_kind, _bits)
    _define_functions(_kind, _bits)
