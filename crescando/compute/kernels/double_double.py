"""Double-double arithmetic (Dekker, 1971), from which the elementary functions are built.

The C library's functions differ between platforms in the last bit, which would let replicas diverge. This
uses only operations that IEEE 754 defines exactly. Changing their order changes what a replay computes.
"""

import math
from collections.abc import Sequence
from decimal import Context
from fractions import Fraction
from typing import Any

import numpy as np

from crescando.compute.kernels.products import product_error


class Pair:
    """A number as the unevaluated sum of two floats, or of two arrays. `high` is the nearest float."""

    __slots__ = ("high", "low")

    def __init__(self, high: Any, low: Any = 0.0) -> None:
        self.high, self.low = high, low

    @staticmethod
    def of(exact: Fraction) -> Pair:
        """Round a constant."""
        return Pair(high := float(exact), float(exact - Fraction(high)))

    def __neg__(self) -> Pair:
        return Pair(-self.high, -self.low)

    def __add__(self, other: Pair) -> Pair:
        total = two_sum(self.high, other.high)
        return two_sum(total.high, total.low + (self.low + other.low))

    def __sub__(self, other: Pair) -> Pair:
        return self + -other

    def __mul__(self, other: Pair) -> Pair:
        high, low = self.high * other.high, product_error(self.high, other.high)
        return two_sum(high, low + (self.high * other.low + self.low * other.high))

    def __truediv__(self, other: Pair) -> Pair:
        quotient = self.high / other.high
        return two_sum(quotient, (self + other * Pair(-quotient)).high / other.high)

    def sqrt(self) -> Pair:
        """Return the square root."""
        root = Pair(np.sqrt(self.high))
        return two_sum(root.high, (self - root * root).high / (2 * root.high + (root.high == 0)))

    def scaled(self, twos: Any) -> Pair:
        """Multiply by a power of two."""
        return Pair(np.ldexp(self.high, twos), np.ldexp(self.low, twos))


def choose(condition: Any, a: Pair, b: Pair) -> Pair:
    """Like ``np.where``."""
    return Pair(np.where(condition, a.high, b.high)[()], np.where(condition, a.low, b.low)[()])


def two_sum(a: Any, b: Any) -> Pair:
    """Add two floats exactly."""
    total = a + b
    part = total - a
    return Pair(total, (a - (total - part)) + (b - part))


def polynomial(coefficients: Sequence[Pair], x: Pair) -> Pair:
    """Evaluate a polynomial whose constant term comes first."""
    total = coefficients[-1]
    for coefficient in coefficients[-2::-1]:
        total = total * x + coefficient
    return total


ONE, LN2 = Pair(1.0), Pair.of(Fraction(Context(prec=40).ln(2)))

# Both series reach about 90 bits on their reduced arguments.
ATANH_SERIES = [Pair.of(Fraction(2, 2 * k + 1)) for k in range(17)]
EXP_SERIES = [Pair.of(Fraction(1, math.factorial(k))) for k in range(20)]


def log(x: Any) -> Pair:
    """Return the logarithm of a positive float, as ``2 atanh((m - 1) / (m + 1))`` of a mantissa near 1."""
    mantissa, twos = np.frexp(x)
    small = mantissa < 0.707
    mantissa, twos = mantissa * (1.0 + small), twos.astype(np.float64) - small
    ratio = Pair(mantissa - 1.0) / two_sum(mantissa, 1.0)
    return ratio * polynomial(ATANH_SERIES, ratio * ratio) + LN2 * Pair(twos)


def exp_parts(x: Pair) -> tuple[Pair, Any]:
    """Return the exponential as a mantissa and a power of two."""
    # Past these bounds the result is zero or infinite anyway.
    x = Pair(np.clip(x.high, -800.0, 800.0), np.clip(x.low, -1.0, 1.0))
    twos = np.rint(x.high / LN2.high)
    return polynomial(EXP_SERIES, x + LN2 * Pair(-twos)), twos.astype(np.int32)


def exp(x: Pair) -> Any:
    """Return the exponential as a float."""
    mantissa, twos = exp_parts(x)
    return np.ldexp(mantissa.high, twos)
