"""Mathematical functions of numerics, with the result scales of PostgreSQL 15.

It chooses a scale from an estimate of the result's magnitude, for at least 16 significant digits.
"""

import math
from bisect import bisect_right
from collections.abc import Callable
from decimal import MAX_EMAX, MIN_EMIN, ROUND_HALF_EVEN, Context, Decimal
from functools import lru_cache, wraps
from typing import Any

import numpy as np

from crescando.catalog.datatypes.arrays import LAYOUTS
from crescando.catalog.datatypes.vardecimal import PLACES_MAX, UNROUNDED, rescaled, scale_of
from crescando.compute.expressions.arithmetic import Checked
from crescando.compute.expressions.values import Value, errors_where, merge_errors
from crescando.compute.functions.array_packing import element_type
from crescando.compute.functions.registry import define
from crescando.compute.statement.functions import TEMPORAL, Cause

_SIGNIFICANT, _GUARD_DIGITS = 16, 12
_LOG10_E = 0.434294481903252
_INT32_MAX = (1 << 31) - 1
_ZERO, _TEN = Decimal(0), Decimal(10)

_Body = Callable[..., Decimal | Cause]


def _numeric(operator: str, *lines: str) -> Callable[[_Body], _Body]:
    """Like `define`, for a function that is NaN if an argument is."""

    def add(body: _Body) -> _Body:
        @wraps(body)
        def total(*values: Decimal) -> Decimal | Cause:
            return Decimal("NaN") if any(each.is_nan() for each in values) else body(*values)

        return define("mathematics", operator, *lines)(total)

    return add


def _scale(magnitude: int, *arguments: Decimal) -> int:
    return min(max(_SIGNIFICANT - magnitude, *map(scale_of, arguments)), PLACES_MAX)


@lru_cache(maxsize=256)
def _digits(count: int) -> Context:
    return Context(max(count, 1) + _GUARD_DIGITS, ROUND_HALF_EVEN, MIN_EMIN, MAX_EMAX, traps=[])


def _log_magnitude(x: Decimal) -> int:
    """Estimate the decimal exponent of ``ln(x)``, from the distance to 1 or two digits in base 10,000."""
    if Decimal("0.9") <= x <= Decimal("1.1"):
        return 0 if x == 1 else UNROUNDED.subtract(x, 1).adjusted()
    leading = rescaled(x, 4 - x.adjusted() // 4 * 4, "ROUND_DOWN")
    exponent = _digits(1).ln(leading).adjusted()
    return exponent + (exponent < 0)


@_numeric("numeric_sqrt", "sqrt: numeric -> numeric")
def _sqrt(x: Decimal) -> Decimal | Cause:
    """The square root."""
    if x < 0:
        return Cause.INVALID_POWER
    scale = _scale(x.adjusted() // 4 * 2 + 1 if x else 1, x)
    doubled = math.isqrt(4 * int(x.scaleb(2 * scale, UNROUNDED)))
    return Decimal((doubled + 1) // 2).scaleb(-scale, UNROUNDED)


def _sized(magnitude: int, scale: int, compute: Callable[[Context], Decimal]) -> Decimal | Cause:
    """Compute a result of about ``10**magnitude``, unless it is too large or rounds to zero."""
    if magnitude > PLACES_MAX:
        return Cause.OVERFLOW
    return rescaled(_ZERO if magnitude < -scale - 3 else compute(_digits(magnitude + scale)), scale)


def _exp_magnitude(x: Decimal) -> int:
    return int(max(min(float(x) * _LOG10_E, 2 * PLACES_MAX), -2 * PLACES_MAX))


@_numeric("numeric_exp", "exp: numeric -> numeric")
def _exp(x: Decimal) -> Decimal | Cause:
    """The exponential."""
    return _sized(magnitude := _exp_magnitude(x), _scale(magnitude, x), x.exp)


@_numeric("numeric_ln", "ln: numeric -> numeric")
def _ln(x: Decimal) -> Decimal | Cause:
    """The natural logarithm."""
    if x <= 0:
        return Cause.INVALID_LOGARITHM
    return _sized(magnitude := _log_magnitude(x), _scale(magnitude, x), x.ln)


@_numeric("numeric_log", "log log10: numeric -> numeric", "log: numeric numeric -> numeric")
def _log(*arguments: Decimal) -> Decimal | Cause:
    """The logarithm of the last argument, to the base of the first or else 10."""
    base, x = (_TEN, *arguments)[-2:]
    if base <= 0 or x <= 0:
        return Cause.INVALID_LOGARITHM
    if base == 1:
        return Cause.DIVISION_BY_ZERO
    magnitude = _log_magnitude(x) - _log_magnitude(base)
    return _sized(magnitude, _scale(magnitude, base, x), lambda c: c.divide(x.ln(c), base.ln(c)))


@define("mathematics", "numeric_power", "power pow ^: numeric numeric -> numeric")
def _power(x: Decimal, y: Decimal) -> Decimal | Cause:
    """`x` to the power of `y`."""
    if x.is_nan() or y.is_nan():
        return Decimal(1 if x == 1 or y == 0 else "NaN")
    is_whole = y == (whole := int(y))
    if (not x and y < 0) or (x < 0 and not is_whole):
        return Cause.INVALID_POWER
    is_small = is_whole and -_INT32_MAX - 1 <= whole <= _INT32_MAX
    if not x:
        return rescaled(Decimal(not y), _scale(0, x) if is_small else _SIGNIFICANT)
    # The estimate has eight digits, and its rounding decides the scale of results such as 100 ^ 0.5.
    places = max(8 - _log_magnitude(size := x.copy_abs()), 0)
    magnitude = _exp_magnitude(rescaled(UNROUNDED.multiply(rescaled(size.ln(_digits(8)), places), y), places))
    return _sized(magnitude, _scale(0, x) if is_small else _scale(magnitude, x, y), lambda c: c.power(x, y))


@_numeric("numeric_div_trunc", "div: numeric numeric -> numeric")
def _div(x: Decimal, y: Decimal) -> Decimal | Cause:
    """The quotient, rounded toward zero."""
    return UNROUNDED.divide_int(x, y) if y else Cause.DIVISION_BY_ZERO


def _on_units(function: Callable[..., int], *values: Decimal) -> Decimal:
    scale = max(map(scale_of, values))
    return Decimal(function(*(int(x.scaleb(scale, UNROUNDED)) for x in values))).scaleb(-scale, UNROUNDED)


@_numeric("numeric_gcd", "gcd: numeric numeric -> numeric")
def _gcd(x: Decimal, y: Decimal) -> Decimal:
    """The greatest common divisor."""
    return _on_units(math.gcd, x, y)


@_numeric("numeric_lcm", "lcm: numeric numeric -> numeric")
def _lcm(x: Decimal, y: Decimal) -> Decimal:
    """The least common multiple."""
    return _on_units(math.lcm, x, y)


@define("mathematics", "factorial", "factorial: int8 -> numeric")
def _factorial(n: int) -> Decimal | Cause:
    """The factorial of 0 to 449."""
    return Decimal(math.factorial(n)) if 0 <= n < PLACES_MAX else Cause.OVERFLOW


@define("mathematics", "scale", "scale: numeric -> int4", can_fail=False)
def _written_scale(x: Decimal) -> int | None:
    """The number of fractional digits."""
    return None if x.is_nan() else scale_of(x)


@define("mathematics", "min_scale", "min_scale: numeric -> int4", can_fail=False)
def _min_scale(x: Decimal) -> int | None:
    """The number of fractional digits without trailing zeros."""
    return _written_scale(_trim_scale(x))


@define("mathematics", "trim_scale", "trim_scale: numeric -> numeric", can_fail=False)
def _trim_scale(x: Decimal) -> Decimal:
    """Removes trailing fractional zeros."""
    return x.normalize(UNROUNDED)


@define("mathematics", "numeric_bucket", "width_bucket: numeric numeric numeric int4 -> int4")
def _numeric_bucket(x: Decimal, first: Decimal, last: Decimal, count: int) -> int | Cause:
    """The number of the bucket of `x`, among `count` of equal width; 0 or `count + 1` outside them."""
    if count <= 0 or first == last or any(each.is_nan() for each in (x, first, last)):
        return Cause.INVALID_BUCKETS
    if x < first if first < last else x > first:
        return 0
    offset = UNROUNDED.multiply(UNROUNDED.subtract(x, first), count)
    bucket = min(int(UNROUNDED.divide_int(offset, UNROUNDED.subtract(last, first))), count) + 1
    return bucket if bucket <= _INT32_MAX else Cause.OVERFLOW


def _buckets(x: Any, first: Any, last: Any, count: Any) -> Checked:
    with np.errstate(all="ignore"):
        is_valid = (count > 0) & (first != last) & np.isfinite(first) & np.isfinite(last) & (x == x)
        sign, count = np.sign(last - first), count.astype(np.float64)
        inside = count * (x - first) / (last - first) + 1
        bucket = np.where(x * sign < first * sign, 0, np.where(x * sign >= last * sign, count + 1, inside))
        fits = is_valid & (bucket < _INT32_MAX + 1)
    invalid, overflow = (
        errors_where(~is_valid, Cause.INVALID_BUCKETS),
        errors_where(is_valid & ~fits, Cause.OVERFLOW),
    )
    return np.where(fits, bucket, 0).astype(np.int64), merge_errors(invalid, overflow)


def _bucket_vector(*values: Value) -> Checked:
    return _buckets(*(each.data for each in values))


@define(
    "mathematics", "width_bucket", "width_bucket: float8 float8 float8 int4 -> int4", vector=_bucket_vector
)
def _bucket(x: float, first: float, last: float, count: int) -> int | Cause:
    """The number of the bucket of `x`, among `count` of equal width; 0 or `count + 1` outside them."""
    bucket, error = _buckets(*np.array([[x], [first], [last], [count]], np.float64))
    return int(bucket[0]) if error is None else Cause(int(error[0]))


def _searched_buckets(x: Value, arrays: Value) -> Checked | None:
    """Search one ascending array of integers or times."""
    if not (x.type.is_integer or x.type in TEMPORAL) or element_type(arrays.type).is_textual:
        return None
    if len(arrays.data) != 1 or not (arrays.known()[0] and len(x.data)):
        return None
    elements = LAYOUTS[arrays.type].load(arrays.get_dictionary().decode(arrays.data)[0])
    if None in elements or list(elements) != sorted(elements):
        return None
    bounds = np.array(elements, np.int64)
    first, last = bounds.searchsorted([x.data.min(), x.data.max()], "right")
    if first == last:  # Neighboring rows tend to share a bucket.
        return np.full(len(x.data), first, np.int32), None
    return bounds.searchsorted(x.data, "right").astype(np.int32), None


@define("mathematics", "float8_array_bucket", "width_bucket: float8 _float8 -> int4")
@define(
    "mathematics",
    "array_bucket",
    *(f"width_bucket: {x} _{x} -> int4" for x in ("int4", "int8", "numeric")),
    *(f"_: {x} _{x} -> int4" for x in ("date", "timestamp", "timestamptz")),
    vector=_searched_buckets,
)
def _array_bucket(x: Any, bounds: list[Any]) -> int | Cause:
    """The number of ascending `bounds` that are at most `x`."""
    if None in bounds:
        return Cause.NULL_ARGUMENT
    return bisect_right(bounds, (x != x, x == x and x), key=lambda y: (y != y, y == y and y))
