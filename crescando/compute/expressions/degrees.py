"""Trigonometric functions in degrees. As in PostgreSQL, each is scaled to be exact at 30, 45 or 60."""

from collections.abc import Callable
from functools import cache, partial
from typing import Any

import numpy as np

from crescando.compute.expressions.elementary import applied
from crescando.compute.kernels import elementary
from crescando.compute.kernels.elementary import DEGREE

sin, cos = partial(applied, elementary.sin), partial(applied, elementary.cos)
asin, acos = partial(applied, elementary.asin), partial(applied, elementary.acos)
atan, atan2 = partial(applied, elementary.atan), partial(applied, elementary.atan2)


@cache
def _at(function: Callable[[Any], Any], x: float) -> float:
    return float(function(np.float64(x)))


def _ratio(angle: Any, complement: Any, is_small: Any) -> Any:
    """Return the sine of an acute angle: directly if it is small, and else from its complement."""
    direct = sin(angle * DEGREE) / _at(sin, 30 * DEGREE) / 2
    return np.where(is_small, direct, 1 - (1 - cos(complement * DEGREE)) / (1 - _at(cos, 60 * DEGREE)) / 2)


def _acute(x: Any) -> tuple[Any, Any, Any]:
    """Reflect an angle into the first quadrant, and return the signs of its sine and cosine."""
    turn = np.fmod(x, 360.0)
    size = np.where(turn < 0, -turn, turn)
    half = np.minimum(size, 360 - size)
    return np.minimum(half, 180 - half), 1 - 2.0 * ((turn < 0) != (size > 180)), 1 - 2.0 * (half > 90)


def sind(x: Any) -> Any:
    """The sine of an angle in degrees."""
    angle, sign, _ = _acute(x)
    return sign * _ratio(angle, 90 - angle, angle <= 30)


def cosd(x: Any) -> Any:
    """The cosine of an angle in degrees."""
    angle, _, sign = _acute(x)
    return sign * _ratio(90 - angle, angle, angle > 60)


def tand(x: Any) -> Any:
    """The tangent of an angle in degrees."""
    return sind(x) / cosd(x) + 0.0


def cotd(x: Any) -> Any:
    """The cotangent of an angle in degrees."""
    return cosd(x) / sind(x) + 0.0


def _acute_angles(x: Any) -> tuple[Any, Any]:
    """Return the inverse sine and cosine of a number from 0 to 1."""
    low, high = asin(x) / _at(asin, 0.5) * 30, acos(x) / _at(acos, 0.5) * 60
    return np.where(x <= 0.5, low, 90 - high), np.where(x <= 0.5, 90 - low, high)


def asind(x: Any) -> Any:
    """The inverse sine, in degrees."""
    return np.copysign(_acute_angles(abs(x))[0], x)


def acosd(x: Any) -> Any:
    """The inverse cosine, in degrees."""
    of_sine, of_cosine = _acute_angles(abs(x))
    return np.where(x < 0, 90 + of_sine, of_cosine)


def atand(x: Any) -> Any:
    """The inverse tangent, in degrees."""
    return atan(x) / _at(atan, 1.0) * 45


def atan2d(y: Any, x: Any) -> Any:
    """The angle of the point (`x`, `y`), in degrees."""
    return atan2(y, x) / _at(atan, 1.0) * 45
