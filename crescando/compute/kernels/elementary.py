"""Logarithmic, trigonometric and hyperbolic functions of NumPy floats or arrays, the same on every platform.

Each is computed to more than 70 bits and rounded once. Outside its domain, a function's result is arbitrary.
The caller suppresses NumPy's warnings. `lanes` compiles this code, so it must not branch on its arguments.
"""

import math
from decimal import Context
from fractions import Fraction
from functools import cache
from typing import Any

import numpy as np

from crescando.compute.kernels import double_double
from crescando.compute.kernels.double_double import (
    ATANH_SERIES,
    LN2,
    ONE,
    Pair,
    choose,
    exp_parts,
    log,
    polynomial,
    two_sum,
)

DEGREE = math.pi / 180

_TINY, _HUGE = 1 / (1 << 27), float(1 << 60)
"""Below the first, sinh and its like round to their argument. Above the second, 1 is negligible."""

REDUCED_MAX = float(1 << 40)
"""Larger angles are reduced with fractions, which only the NumPy form does."""

_PI_BITS = 1_300
"""Enough to reduce the largest float."""

_HALF_PI_PARTS = 1.5707963267948966, 6.123233995736766e-17, -1.4973849048591698e-33
_HALF_PI = Pair(*_HALF_PI_PARTS[:2])
_LOG10_E = Pair.of(1 / Fraction(Context(prec=40).ln(10)))
_SINE_SERIES = [Pair.of(Fraction(1, math.factorial(2 * k + 1))) for k in range(11)]


def exp(x: Any) -> Any:
    """The exponential. Overflow and underflow are errors."""
    return double_double.exp(Pair(x))


def ln(x: Any) -> Any:
    """The natural logarithm of a positive number."""
    return np.where(x == np.inf, x, log(x).high)


def log10(x: Any) -> Any:
    """The decimal logarithm of a positive number."""
    return np.where(x == np.inf, x, (log(x) * _LOG10_E).high)


def cbrt(x: Any) -> Any:
    """The cube root."""
    root = double_double.exp(log(abs(x)) / Pair(3.0))
    return np.where(np.isinf(x) | (x == 0), x, np.copysign(root, x))


@cache
def _exact_half_pi() -> Fraction:
    """Sum Machin's formula."""

    def arccot(n: int) -> int:
        return sum((-1) ** (k // 2) * ((1 << _PI_BITS) // (k * n**k)) for k in range(1, _PI_BITS // 2, 2))

    return Fraction(8 * arccot(5) - 2 * arccot(239), 1 << _PI_BITS)


def _reduced(x: Any) -> tuple[Any, Pair]:
    """Return the nearest number of right angles, modulo 4, and the remaining angle."""
    count, rest = np.rint(x / _HALF_PI.high), Pair(x)
    for part in _HALF_PI_PARTS:
        rest -= Pair(count) * Pair(part)
    quadrant = count - 4 * np.floor(count / 4)
    if not isinstance(x, np.ndarray | np.floating):
        return quadrant, rest
    found = np.array([quadrant, rest.high, rest.low])
    for row in np.flatnonzero(np.isfinite(x) & (np.abs(x) > REDUCED_MAX)).tolist():
        exact = Fraction(float(np.ravel(x)[row]))
        count = round(exact / _exact_half_pi())
        rest = Pair.of(exact - count * _exact_half_pi())
        found.reshape(3, -1)[:, row] = count % 4, rest.high, rest.low
    return found[0], Pair(found[1], found[2])


def _sine_and_cosine(x: Any) -> tuple[Pair, Pair]:
    quadrant, rest = _reduced(x)
    sine = rest * polynomial(_SINE_SERIES, -(rest * rest))
    cosine, is_odd = (ONE - sine * sine).sqrt(), abs(quadrant - 2) == 1
    sine, cosine = choose(is_odd, cosine, sine), choose(is_odd, -sine, cosine)
    return choose(quadrant < 2, sine, -sine), choose(quadrant < 2, cosine, -cosine)


def sin(x: Any) -> Any:
    """The sine of a finite angle in radians."""
    return np.where(abs(x) < _TINY, x, _sine_and_cosine(x)[0].high)


def cos(x: Any) -> Any:
    """The cosine."""
    return _sine_and_cosine(x)[1].high


def tan(x: Any) -> Any:
    """The tangent."""
    sine, cosine = _sine_and_cosine(x)
    return np.where(abs(x) < _TINY, x, (sine / cosine).high)


def cot(x: Any) -> Any:
    """`1 / tan(x)`."""
    return 1 / tan(x)


def _angle(y: Pair, x: Pair, is_left: Any) -> Any:
    """Return the angle of a point in the first quadrant, or that of its mirror image in the second."""
    is_steep = y.high > x.high
    slope = choose(is_steep, x, y) / choose(is_steep, y, x)
    for _ in range(2):  # Halves the angle.
        slope /= ONE + (ONE + slope * slope).sqrt()
    angle = (slope * polynomial(ATANH_SERIES, -(slope * slope))).scaled(1)
    angle = choose(is_steep, _HALF_PI - angle, angle)
    return choose(is_left, _HALF_PI.scaled(1) - angle, angle).high


def atan2(y: Any, x: Any) -> Any:
    """The angle of the point (`x`, `y`)."""
    is_far = np.isinf(x) | np.isinf(y)
    a, b = (np.where(is_far & (each == each), np.isinf(each), abs(each)) for each in (y, x))
    b = b + (a == 0)
    twos = -np.frexp(np.maximum(a, b))[1]
    angle = _angle(Pair(np.ldexp(a, twos)), Pair(np.ldexp(b, twos)), np.signbit(x))
    return np.copysign(np.where(angle < 1 / _HUGE, a / b, angle), y)


def atan(x: Any) -> Any:
    """The inverse tangent, in radians."""
    return atan2(x, np.float64(1))


def _other_leg(x: Any) -> Pair:
    return (two_sum(1.0, x) * two_sum(1.0, -x)).sqrt()


def _odd(x: Any, of_magnitude: Any) -> Any:
    """Complete an odd function whose slope at zero is 1."""
    return np.where(abs(x) < _TINY, x, np.copysign(of_magnitude, x))


def asin(x: Any) -> Any:
    """The inverse sine of a number from -1 to 1."""
    return _odd(x, _angle(Pair(abs(x)), _other_leg(x), is_left=False))


def acos(x: Any) -> Any:
    """The inverse cosine."""
    return _angle(_other_leg(x), Pair(abs(x)), x < 0)


def _exponentials(x: Any) -> tuple[Pair, Pair, Any]:
    """Return the exponentials of ``|x|`` and ``-|x|``, divided by a common power of two."""
    rising, twos = exp_parts(Pair(abs(x)))
    return rising, (ONE / rising).scaled(-2 * twos), twos


def sinh(x: Any) -> Any:
    """The hyperbolic sine."""
    rising, falling, twos = _exponentials(x)
    return _odd(x, np.ldexp((rising - falling).high, twos - 1))


def cosh(x: Any) -> Any:
    """The hyperbolic cosine."""
    rising, falling, twos = _exponentials(x)
    return np.ldexp((rising + falling).high, twos - 1)


def tanh(x: Any) -> Any:
    """The hyperbolic tangent."""
    rising, falling, _ = _exponentials(x)
    return _odd(x, ((rising - falling) / (rising + falling)).high)


def _log_of(x: Pair) -> Pair:
    return log(x.high) + Pair(x.low / x.high)


def _area(x: Any, addend: Pair) -> Any:
    """Return ``ln(x + sqrt(x * x + addend))``."""
    total = choose(x > _HUGE, Pair(x), (Pair(x) + (Pair(x) * Pair(x) + addend).sqrt()))
    return np.where(x == np.inf, x, (_log_of(total) + choose(x > _HUGE, LN2, Pair(0.0))).high)


def asinh(x: Any) -> Any:
    """The inverse hyperbolic sine."""
    return _odd(x, _area(abs(x), ONE))


def acosh(x: Any) -> Any:
    """The inverse hyperbolic cosine of a number that is at least 1."""
    return _area(x, -ONE)


def atanh(x: Any) -> Any:
    """The inverse hyperbolic tangent of a number from -1 to 1."""
    return _odd(x, np.where(abs(x) == 1, np.inf, _log_of(two_sum(1.0, x) / two_sum(1.0, -x)).high / 2))


def positive_power(x: Any, y: Any) -> Any:
    """A finite power of a positive number."""
    # Past these bounds the result is zero or infinite anyway.
    return double_double.exp(log(x) * Pair(np.clip(y, -1e30, 1e30)))


PERIODIC = sin, cos, tan, cot

COMPILED = (
    *(exp, ln, log10, cbrt, positive_power),
    *(*PERIODIC, asin, acos, atan, atan2),
    *(sinh, cosh, tanh, asinh, acosh, atanh),
)
