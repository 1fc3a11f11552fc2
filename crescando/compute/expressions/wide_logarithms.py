"""Logarithms of many numerics at once, with exactly the digits and scales of `functions.numeric_math`.

They are computed to about 24 digits after the point, and again with more where that does not decide the
rounding. If a number is too long, the result is None, and the caller uses the function for single values.
"""

from decimal import Context, Decimal
from fractions import Fraction
from functools import cache

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns import limbs
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import errors_where
from crescando.compute.expressions.wide_scalars import QUOTIENT_DIGITS
from crescando.compute.kernels.double_double import LN2, ONE, Pair, log, two_sum
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

_EXACT_MAX, _SCALE_MAX, _RESULT_MAX = 1 << 53, 20, 9e18
_ERROR = 1e-23

_CENTRES = 512
"""A mantissa is reduced by the nearest of this many values, half of which are in its range."""

_PRECISE = Context(prec=60)
_LN10 = Fraction(_PRECISE.ln(10))
_POWERS: I64 = 10 ** np.arange(19, dtype=np.int64)
_FLOAT_POWERS = np.array([float(10**n) for n in range(_SCALE_MAX + 1)])


def natural(kind: DataType, x: Unpacked) -> Unpacked | None:
    """Compute ``ln``."""
    return _logarithms(kind, x, ONE)


def common(kind: DataType, x: Unpacked, *with_base: Unpacked) -> Unpacked | None:
    """Compute ``log`` to the base 10."""
    return None if with_base else _logarithms(kind, x, Pair.of(1 / _LN10))


def _logarithms(kind: DataType, x: Unpacked, factor: Pair) -> Unpacked | None:
    if len(x.units) > 1 or not 0 <= x.scale < QUOTIENT_DIGITS or not x.n_rows:
        return None
    is_positive = x.units[0] > 0
    units = np.where(is_positive & x.known(), x.units[0], 2 * _POWERS[x.scale])
    if units.max() >= _EXACT_MAX:
        return None
    row_scales = np.full(len(units), x.row_scales, np.int64)
    if compiled := kernels.compiled("logarithms"):
        tables = _kernel_tables(x.scale)
        own, scales = compiled.rounded_logarithms(
            units, row_scales, *tables, factor.high, factor.low, QUOTIENT_DIGITS, _ERROR
        )
    else:
        own, scales = np.zeros_like(units), np.full(len(units), -1)
    if len(rest := np.flatnonzero(scales < 0)):
        if (found := _rounded(units[rest], x.scale, row_scales[rest], factor)) is None:
            return None
        own[rest], scales[rest] = found
    scale, error = int(scales.max()), errors_where(~is_positive, Cause.INVALID_LOGARITHM)
    return Unpacked(kind, limbs.multiply([own], [_POWERS[scale - scales]]), scale, scales, None, error)


def _rounded(units: I64, scale: int, row_scales: I64, factor: Pair) -> tuple[I64, I64] | None:
    """Return the units and the scale of each logarithm, times a factor."""
    scales = np.maximum(QUOTIENT_DIGITS - _magnitudes(units, scale), row_scales)
    if scales.max() > _SCALE_MAX:
        return None
    found = _ln(units) + Pair.of(-scale * _LN10)
    scaled = found * factor * Pair(_FLOAT_POWERS[scales])
    whole = np.rint(scaled.high)
    rest = scaled.high - whole + scaled.low
    is_undecided = 0.5 - np.abs(rest - np.rint(rest)) < _ERROR * _FLOAT_POWERS[scales] + 1e-12
    if np.abs(whole).max() > _RESULT_MAX:
        return None
    own = whole.astype(np.int64) + np.rint(rest).astype(np.int64)
    precise = _PRECISE.ln if factor is ONE else _PRECISE.log10
    for row in np.flatnonzero(is_undecided):
        number = Decimal(int(units[row])).scaleb(-scale, _PRECISE)
        own[row] = round(precise(number).scaleb(int(scales[row]), _PRECISE))
    return own, scales


def _magnitudes(units: I64, scale: int) -> I64:
    """Return PostgreSQL's estimates of the decimal exponents of the logarithms."""
    one, exponents = _POWERS[scale], _POWERS.searchsorted(units, "right") - 1 - scale
    dropped = _POWERS[np.maximum(scale - 4 + exponents // 4 * 4, 0)]
    sizes = np.abs(np.log(units // dropped * dropped / float(one)))
    far: I64 = (sizes >= 10).astype(np.int64) - (sizes < 0.1)
    distances = np.abs(units - one)
    near = np.where(distances, _POWERS.searchsorted(distances, "right") - 1 - scale, 0)
    return np.where(distances <= one // 10, near, far)


@cache
def _tables() -> tuple[Pair, Pair]:
    """Return the logarithms of the centres, and of the powers of two."""
    return log((np.arange(_CENTRES) + 0.5) / _CENTRES), LN2 * Pair(np.arange(64.0))


@cache
def _kernel_tables(scale: int) -> list[NDArray[np.float64]]:
    of_centres, of_twos = _tables()
    return [np.column_stack([x.high, x.low]) for x in (of_centres, of_twos + Pair.of(-scale * _LN10))]


def _ln(units: I64) -> Pair:
    (mantissas, twos), (of_centres, of_twos) = np.frexp(units.astype(np.float64)), _tables()
    index = (mantissas * _CENTRES).astype(np.int64)
    centres = (index + 0.5) / _CENTRES
    ratio = Pair(mantissas - centres) / two_sum(mantissas, centres)
    square = ratio.high * ratio.high
    # The ratio is so small that single floats suffice for all terms of 2 atanh but the first.
    tail = ratio.high * square * (2 / 3 + square * (2 / 5 + square * (2 / 7)))
    reduced = two_sum(2 * ratio.high, tail + 2 * ratio.low)
    return (
        reduced
        + Pair(of_centres.high[index], of_centres.low[index])
        + Pair(of_twos.high[twos], of_twos.low[twos])
    )
