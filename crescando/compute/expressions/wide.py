"""Vectorised casts, arithmetic and functions of wide decimals, with the results of `wide_scalars`.

Each returns None for values that it cannot handle, and the evaluator then computes them one by one. The
evaluator also applies the NULLs and errors of the arguments.
"""

from collections.abc import Callable
from decimal import ROUND_CEILING, ROUND_DOWN, ROUND_FLOOR, ROUND_HALF_UP
from functools import partial, reduce

import numpy as np

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute import kernels
from crescando.compute.columns import limbs
from crescando.compute.columns.limbs import Limbs
from crescando.compute.columns.scaled import I64, POWERS, UNITS_MAX, Mask, product_error, to_floats
from crescando.compute.columns.string_heap import StringArray, offsets_of
from crescando.compute.expressions import wide_logarithms
from crescando.compute.expressions.arithmetic import magnitude
from crescando.compute.expressions.casts import convert
from crescando.compute.expressions.joining import value_of
from crescando.compute.expressions.unpacked import PLACES_MAX, Unpacked, unpacked
from crescando.compute.expressions.values import Value, errors_where, merge_errors
from crescando.compute.expressions.wide_scalars import KEY_MAX, KEY_SCALE, QUOTIENT_DIGITS
from crescando.compute.kernels.double_double import Pair
from crescando.compute.statement.functions import Cause
from crescando.schema import DIGITS_MAX, DataType

ROUNDINGS = {
    "numeric_round": ROUND_HALF_UP,
    "numeric_trunc": ROUND_DOWN,
    "numeric_floor": ROUND_FLOOR,
    "numeric_ceil": ROUND_CEILING,
}

_ALL: Mask = np.ones(1, np.bool_)
_ZERO: Limbs = [np.zeros(1, np.int64)]

_FEW_VARIANCES = 32
"""Up to this many are computed one by one, since the vectorised form takes hundreds of NumPy calls."""

_FEW_ROOTS, _ROOT_ERROR = 256, 1e-9
"""The error bounds that of a root below `UNITS_MAX` in double-double arithmetic, which is about 1e-12."""

_BUCKETS_MAX = (1 << 31) - 1

_EXACT_POWER_MAX = 22
_FLOAT_POWERS = np.array([float(f"1e{n}") for n in range(-_EXACT_POWER_MAX, _EXACT_POWER_MAX + 1)])


def applied(op: str, kind: DataType, values: list[Value]) -> Value | None:
    """Compute one of `OPERATORS` with the result type `kind`."""
    operands = [_from_floats(each) if each.type.is_float else unpacked(each) for each in values]
    found = OPERATORS[op](kind, *operands) if all(operands) else None
    if isinstance(found, Unpacked) and kind.precision:
        units, cause = found.at_scale(kind.scale), Cause.OUT_OF_RANGE if op == "cast" else Cause.OVERFLOW
        # The limbs alone usually show that the numbers are short enough, which saves a pass.
        if len(units) == 1 or limbs.DIGITS * len(units) < kind.precision:
            return Unpacked(kind, units, kind.scale, error=found.error)
        error = merge_errors(found.error, errors_where(limbs.exceeds(units, kind.precision), cause))
        return Unpacked(kind, units, kind.scale, error=error)
    return found


def _from_floats(value: Value) -> Unpacked | None:
    floats = np.where(value.known(), value.data, np.float64(0))
    n_digits = 6 if value.type is DataType.FLOAT32 else 15
    sizes = np.abs(floats)
    scales = np.where(sizes, n_digits + _EXACT_POWER_MAX - _FLOAT_POWERS.searchsorted(sizes, "right"), 0)
    if ((scales < 0) | (scales > _EXACT_POWER_MAX)).any():
        return None
    factors = _FLOAT_POWERS[scales + _EXACT_POWER_MAX]
    products = sizes * factors
    # The rounding error of the product matters only at an apparent tie.
    nudges = np.sign(product_error(sizes, factors, products)) * (products - np.floor(products) == 0.5)
    digits = np.rint(products + nudges / 4).astype(np.int64)
    own = np.maximum(scales - limbs.trailing_zeros([digits], n_digits), 0)
    scale = int(own.max(initial=0))
    return Unpacked(
        VARDECIMAL, limbs.negated(limbs.shifted_rows([digits], scale - scales), floats < 0), scale, own
    )


def _rounded(x: Unpacked, scale: int, rounding: str) -> Limbs:
    if scale >= x.scale or rounding == ROUND_FLOOR:
        return x.at_scale(scale)
    flips = _ALL if rounding == ROUND_CEILING else x.units[-1] < 0
    tenths = limbs.shifted(limbs.negated(x.units, flips), scale + 1 - x.scale)
    tenths = limbs.add(tenths, [np.full(1, 5)]) if rounding == ROUND_HALF_UP else tenths
    return limbs.negated(limbs.shifted(tenths, -1), flips)


def _integer_strings(x: Unpacked) -> StringArray:
    """Print numbers of scale 0, from a matrix with a column for the sign and one for each digit."""
    sizes, is_negative = limbs.absolute(x.units)
    powers = POWERS[: limbs.DIGITS][::-1]
    digits = [(each[:, None] // powers % 10).astype(np.uint8) for each in reversed(limbs.spread(sizes))]
    characters = np.hstack([np.full((x.n_rows, 1), ord("-"), np.uint8), np.hstack(digits) + ord("0")])
    is_shown = np.logical_or.accumulate(characters > ord("0"), axis=1)
    is_shown[:, 0], is_shown[:, -1] = is_negative, True
    return StringArray(characters[is_shown], offsets_of(is_shown.sum(axis=1)))


def _printed(kind: DataType, x: Unpacked) -> Value | None:
    if compiled := kernels.compiled("decimals"):
        strings = StringArray(*compiled.print_decimals(*x.for_kernels()))
    elif x.scale:
        return None
    else:
        strings = _integer_strings(x)
    return value_of(strings, kind)


def _cast(kind: DataType, x: Unpacked) -> Value | None:
    if kind is DataType.STRING:
        return _printed(kind, x)
    if kind is VARDECIMAL:
        return Unpacked(kind, x.units, x.scale, x.scales)
    if kind.is_float:
        if len(x.units) == 1 and x.scale <= DIGITS_MAX:
            return convert(Value(DataType.FLOAT64, to_floats(x.units[0], x.scale)), kind)
        floats = (limbs.integers(x.units) / 10**x.scale).astype(np.float64)
        return Value(kind, floats) if kind is DataType.FLOAT64 else None
    units = _rounded(x, kind.scale, ROUND_DOWN if kind.is_integer else ROUND_HALF_UP)
    if kind.is_wide_decimal:
        return Unpacked(kind, units, kind.scale)
    if len(units := limbs.carried(units)) > 1:
        return None
    found = convert(
        Value(DataType.INT64, units[0]), kind if kind.is_integer else DataType.decimal(kind.precision)
    )
    return Value(kind, found.data, None, found.error)


def _at_common_scale(kind: DataType, units: Limbs, x: Unpacked, y: Unpacked) -> Unpacked:
    scales = None if x.scales is None and y.scales is None else np.maximum(x.row_scales, y.row_scales)
    return Unpacked(kind, units, max(x.scale, y.scale), scales)


def _aligned(x: Unpacked, y: Unpacked) -> tuple[Limbs, Limbs]:
    return x.at_scale(scale := max(x.scale, y.scale)), y.at_scale(scale)


def _add(operation: np.ufunc, kind: DataType, x: Unpacked, y: Unpacked) -> Unpacked:
    return _at_common_scale(kind, limbs.add(*_aligned(x, y), operation), x, y)


def _multiply(kind: DataType, x: Unpacked, y: Unpacked) -> Unpacked | None:
    if min(len(x.units), len(y.units)) > limbs.FACTOR_LIMBS_MAX:
        return None
    scales = None if x.scales is None and y.scales is None else x.row_scales + y.row_scales
    return Unpacked(kind, limbs.multiply(x.units, y.units), x.scale + y.scale, scales)


def _remainder(kind: DataType, x: Unpacked, y: Unpacked) -> Value | None:
    a, b = _aligned(x, y)
    if len(a) > 1 or len(b) > 1:
        return None
    found = _at_common_scale(kind, [np.fmod(a[0], np.where(b[0], np.abs(b[0]), 1))], x, y)
    found.error = errors_where(b[0] == 0, Cause.DIVISION_BY_ZERO)
    return found


def _on_units(function: np.ufunc, kind: DataType, x: Unpacked, y: Unpacked) -> Value | None:
    a, b = _aligned(x, y)
    if len(a) > 1 or len(b) > 1 or (function is np.lcm and magnitude(a[0]) * magnitude(b[0]) > UNITS_MAX):
        return None
    return _at_common_scale(kind, [function(a[0], b[0])], x, y)


def _whole_quotient(kind: DataType, x: Unpacked, y: Unpacked) -> Value | None:
    a, b = _aligned(x, y)
    if len(a) > 1 or len(b) > 1:
        return None
    units = np.abs(a[0]) // np.where(b[0], np.abs(b[0]), 1) * np.sign(a[0]) * np.sign(b[0])
    return Unpacked(kind, [units], 0, error=errors_where(b[0] == 0, Cause.DIVISION_BY_ZERO))


def _leading(units: Limbs, scale: int) -> tuple[I64, I64]:
    n_digits, head = limbs.leading(units)
    exponents = np.where(n_digits, n_digits - (1 + scale), 0)
    return exponents >> 2, head // POWERS[17 - (exponents & 3)]


def _divide(kind: DataType, x: Unpacked, y: Unpacked) -> Unpacked:
    (a, a_sign), (b, b_sign) = limbs.absolute(x.units), limbs.absolute(limbs.carried(y.units))
    scales = np.maximum(x.row_scales, y.row_scales)
    if compiled := kernels.compiled("decimals"):
        n_rows = y.n_rows if x.n_rows == 1 else x.n_rows
        operands = limbs.to_matrix(a, n_rows), x.scale, limbs.to_matrix(b, n_rows), y.scale
        matrix, scale, scales = compiled.quotients(
            *operands, np.full(n_rows, scales, np.int64), QUOTIENT_DIGITS
        )
        sizes = limbs.from_matrix(matrix)
    else:
        (m, p), (n, q) = _leading(a, x.scale), _leading(b, y.scale)
        scales = np.maximum(QUOTIENT_DIGITS - 4 * (m - n - (p <= q)), scales)
        scale = int(scales.max(initial=0)) + 1
        truncated = limbs.divide(limbs.shifted(a, scale - x.scale + y.scale), b)
        sizes = limbs.rounded_rows(truncated, scale - scales)
    error = errors_where(limbs.sign(b) == 0, Cause.DIVISION_BY_ZERO)
    return Unpacked(kind, limbs.negated(sizes, a_sign != b_sign), scale, scales, None, error)


def _square_roots(x: Unpacked) -> Limbs:
    """Return the roots of non-negative numbers, rounded to their own scales."""
    if compiled := kernels.compiled("decimals"):
        squares, _, scale, scales = x.for_kernels()
        return limbs.from_matrix(compiled.square_roots(squares, scale, scales))
    roots = limbs.square_root(limbs.shifted(x.units, x.scale + 2))
    return limbs.shifted(limbs.rounded_rows(roots, x.scale + 1 - x.row_scales), -1)


def _short_roots(x: Unpacked, scales: I64) -> I64 | None:
    """Return roots in the units of their own scales, if double-double arithmetic decides every rounding."""
    if (
        len(x.units) > 1
        or magnitude(x.units[0]) >= 1 << 53
        or max(x.scale, int(scales.max())) > _EXACT_POWER_MAX
    ):
        return None
    squares = Pair(np.abs(x.units[0]).astype(np.float64)) / Pair(float(10**x.scale))
    roots = squares.sqrt() * Pair(_FLOAT_POWERS[scales + _EXACT_POWER_MAX])
    whole = np.rint(roots.high)
    rest = roots.high - whole + roots.low
    if whole.max() > UNITS_MAX or (np.abs(rest - np.rint(rest)) > 0.5 - _ROOT_ERROR).any():
        return None
    units: I64 = whole.astype(np.int64) + np.rint(rest).astype(np.int64)
    return units


def _sqrt(kind: DataType, x: Unpacked) -> Value:
    sizes, is_negative = limbs.absolute(x.units)
    scales = np.maximum(QUOTIENT_DIGITS - 1 - 2 * _leading(sizes, x.scale)[0], x.row_scales)
    scale = int(scales.max(initial=0))
    if x.n_rows > _FEW_ROOTS and (short := _short_roots(x, scales)) is not None:
        roots = limbs.shifted_rows([short], scale - scales)
    else:
        roots = _square_roots(Unpacked(kind, limbs.shifted(sizes, scale - x.scale), scale, scales))
    return Unpacked(kind, roots, scale, scales, None, errors_where(is_negative, Cause.INVALID_POWER))


def _power(kind: DataType, x: Unpacked, y: Unpacked) -> Value | None:
    """Raise to a small constant power, if the result needs no rounding."""
    exponent = _constant(y) if len(y.units) == 1 and not y.scale else None
    if exponent not in (2, 3, 4) or x.scale * exponent > QUOTIENT_DIGITS or len(x.units) > 1:
        return None
    units = reduce(limbs.multiply, [x.units] * exponent)
    return Unpacked(kind, limbs.shifted(units, QUOTIENT_DIGITS - x.scale * exponent), QUOTIENT_DIGITS)


def _bucket(kind: DataType, x: Unpacked, first: Unpacked, last: Unpacked, count: Unpacked) -> Value | None:
    """Compute ``width_bucket``, if its bounds and count are valid constants and nothing can overflow."""
    scale = max(x.scale, first.scale, last.scale)
    units = [each.at_scale(scale) for each in (x, first, last)]
    if any(len(each) > 1 for each in (*units, count.units)):
        return None
    low, high = (_constant(Unpacked(VARDECIMAL, each, scale)) for each in units[1:])
    if (
        low is None
        or high is None
        or low == high
        or not 0 < (n_buckets := _constant(count) or 0) < _BUCKETS_MAX
    ):
        return None
    if (width := abs(high - low)) * n_buckets >= 1 << 62:
        return None
    offsets = np.clip(units[0][0] - low if low < high else low - units[0][0], -1, width)
    return Value(kind, np.where(offsets < 0, 0, offsets * n_buckets // width + 1))


def rounded_quotient(op: str, values: list[Value]) -> Value | None:
    """Apply one of `ROUNDINGS` to a quotient by integer division, given dividend, divisor and any places.

    A quotient is itself rounded, by less than ``10**-QUOTIENT_DIGITS / 2`` of its value. For integers a and
    b, a / b is a multiple of one half or at least 1 / 2b away from one. So that first rounding cannot change
    the result while a has at most `QUOTIENT_DIGITS` digits.
    """
    operands = [found for each in values if (found := unpacked(each))]
    if len(operands) < len(values):
        return None
    x, y, *places = operands
    scale = _constant(places[0]) if places else 0
    if scale is None or not 0 <= scale <= QUOTIENT_DIGITS:
        return None
    shift = scale + y.scale - x.scale
    dividend, divisor = limbs.shifted(x.units, max(shift, 0)), limbs.shifted(y.units, max(-shift, 0))
    if any(len(each) > 1 or limbs.exceeds(each, QUOTIENT_DIGITS).any() for each in (dividend, divisor)):
        return None
    a, b, rounding = dividend[0], np.where(divisor[0], divisor[0], 1), ROUNDINGS[op]
    if rounding == ROUND_FLOOR:
        units = a // b
    elif rounding == ROUND_CEILING:
        units = -(-a // b)
    else:
        half = np.abs(b) // 2 if rounding == ROUND_HALF_UP else 0
        units = (np.abs(a) + half) // np.abs(b) * np.sign(a) * np.sign(b)
    return Unpacked(VARDECIMAL, [units], scale, error=errors_where(divisor[0] == 0, Cause.DIVISION_BY_ZERO))


def _variance(
    kind: DataType,
    count: Unpacked,
    total: Unpacked,
    squares: Unpacked,
    is_sample: Unpacked,
    is_root: Unpacked,
) -> Value | None:
    if total.n_rows <= _FEW_VARIANCES:
        return None
    minuend, subtrahend = _multiply(kind, squares, count), _multiply(kind, total, total)
    takes_root = _constant(is_root)
    if minuend is None or subtrahend is None or takes_root is None:
        return None
    spread = _add(np.subtract, kind, minuend, subtrahend)
    degrees = limbs.add(count.units, is_sample.units, np.subtract)
    variance = _divide(kind, spread, Unpacked(kind, limbs.multiply(count.units, degrees), 0))
    is_positive = limbs.sign(spread.units) > 0
    units, scale = limbs.chosen(is_positive, variance.units, _ZERO), variance.scale
    if takes_root:
        units = _square_roots(Unpacked(kind, units, scale, variance.scales))
    return Unpacked(kind, units, scale, variance.row_scales * is_positive, limbs.sign(degrees) > 0)


def _constant(x: Unpacked) -> int | None:
    numbers = x.units[0]
    return int(numbers[0]) if len(numbers) and (numbers == numbers[0]).all() else None


def _round(rounding: str, kind: DataType, x: Unpacked, places: Unpacked | None = None) -> Value | None:
    n = 0 if places is None else _constant(places)
    if n is None and places is not None:
        return _round_rows(rounding, kind, x, places.units[0])
    if n is None or abs(n) > PLACES_MAX:
        return None
    return Unpacked(kind, limbs.shifted(_rounded(x, n, rounding), max(-n, 0)), max(n, 0))


def _round_rows(rounding: str, kind: DataType, x: Unpacked, places: I64) -> Value | None:
    """Round to places that differ by row."""
    if not len(places) or places.min() < -PLACES_MAX or places.max() > PLACES_MAX:
        return None
    units, scale = _ZERO, int(places.max(initial=0))
    for n in np.unique(places).tolist():
        units = limbs.chosen(places == n, limbs.shifted(_rounded(x, n, rounding), scale - n), units)
    return Unpacked(kind, units, scale, np.maximum(places, 0))


def _fit(kind: DataType, x: Unpacked, precision: Unpacked, scale: Unpacked) -> Value | None:
    n_digits, places = _constant(precision), _constant(scale)
    if n_digits is None or places is None or not 0 <= places <= min(n_digits - 1, PLACES_MAX):
        return None
    units = _rounded(x, places, ROUND_HALF_UP)
    return (
        None if limbs.exceeds(units, min(n_digits, 2 * PLACES_MAX)).any() else Unpacked(kind, units, places)
    )


def _scales(kind: DataType, x: Unpacked) -> Value:
    return Value(kind, np.full(x.n_rows, x.row_scales, np.int64))


def _canonical(kind: DataType, x: Unpacked) -> Unpacked:
    scales = x.scale - limbs.trailing_zeros(x.units, x.scale) if x.scale else None
    return Unpacked(kind, x.units, x.scale, scales)


def _key(kind: DataType, x: Unpacked) -> Value:
    keys = limbs.add(_rounded(x, KEY_SCALE, ROUND_FLOOR), _rounded(x, KEY_SCALE, ROUND_CEILING))
    if len(keys) > 1:
        keys = limbs.chosen(limbs.exceeds(keys, DIGITS_MAX - 1), [limbs.sign(keys) * KEY_MAX], keys)
    return Value(kind, np.clip(keys[0], -KEY_MAX, KEY_MAX))


def chosen(where: Mask, x: Unpacked, y: Unpacked) -> Unpacked:
    """Like ``np.where``, without NULLs and errors."""
    scales = None if x.type.precision else np.where(where, x.row_scales, y.row_scales)
    return Unpacked(x.type, limbs.chosen(where, *_aligned(x, y)), max(x.scale, y.scale), scales)


OPERATORS: dict[str, Callable[..., Value | None]] = {
    "cast": _cast,
    "widen": _cast,
    "+": partial(_add, np.add),
    "-": partial(_add, np.subtract),
    "*": _multiply,
    "%": _remainder,
    "div": _divide,
    "truediv": _divide,
    "floordiv": lambda *_: None,
    "neg": lambda kind, x: Unpacked(kind, limbs.negated(x.units, _ALL), x.scale, x.scales),
    "canonical": _canonical,
    "numeric_abs": lambda kind, x: Unpacked(kind, limbs.absolute(x.units)[0], x.scale, x.scales),
    "numeric_sign": lambda kind, x: Unpacked(kind, [limbs.sign(x.units)], 0),
    **{op: partial(_round, rounding) for op, rounding in ROUNDINGS.items()},
    "numeric_div_trunc": _whole_quotient,
    "numeric_gcd": partial(_on_units, np.gcd),
    "numeric_lcm": partial(_on_units, np.lcm),
    "scale": _scales,
    "min_scale": lambda kind, x: _scales(kind, _canonical(x.type, x)),
    "trim_scale": _canonical,
    "numeric_sqrt": _sqrt,
    "numeric_power": _power,
    "numeric_ln": wide_logarithms.natural,
    "numeric_log": wide_logarithms.common,
    "numeric_bucket": _bucket,
    "numeric_variance": _variance,
    "numeric_compare": lambda kind, x, y: Value(kind, limbs.sign(limbs.add(*_aligned(x, y), np.subtract))),
    "numeric_fit": _fit,
    "numeric_key": _key,
}
