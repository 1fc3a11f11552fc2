"""The functions of integers whose result depends on the width of their type in PostgreSQL."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from crescando.engine.expressions.arithmetic import Checked
from crescando.engine.expressions.values import Value
from crescando.engine.functions.registry import define
from crescando.engine.statement.functions import Cause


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


def _define_functions(kind: str, bits: int) -> None:
    def fitting(result: int) -> int | Cause:
        return Cause.OVERFLOW if result >> bits - 1 else result

    @define("mathematics", f"{kind}gcd", f"gcd: {kind} {kind} -> {kind}")
    def gcd(i: int, n: int) -> int | Cause:
        """The greatest common divisor."""
        return fitting(math.gcd(i, n))

    @define("mathematics", f"{kind}lcm", f"lcm: {kind} {kind} -> {kind}")
    def lcm(i: int, n: int) -> int | Cause:
        """The least common multiple."""
        return fitting(math.lcm(i, n))

    @define("mathematics", f"to_hex{bits}", f"to_hex: {kind} -> text", can_fail=False)
    def to_hex(i: int) -> str:
        """The hexadecimal digits, in two's complement."""
        return f"{i % (1 << bits):x}"


_define_shifts("int2", 16)
for _kind, _bits in (("int4", 32), ("int8", 64)):
    _define_shifts(_kind, _bits)
    _define_functions(_kind, _bits)
