"""The functions from which `query.execute.statistics` builds variances and covariances.

A product of floats is exactly the sum of its rounded value and its error. Storage sums both without rounding,
so subtracting the product of the means loses nothing, however far the values are from zero.
"""

import sys
from typing import Any

import numpy as np

from crescando.compute.columns.scaled import F64
from crescando.compute.expressions.arithmetic import Checked
from crescando.compute.expressions.float_sums import float_digits, nearest_floats
from crescando.compute.expressions.values import Value, errors_where
from crescando.compute.functions.registry import define
from crescando.compute.kernels.base import Mask
from crescando.compute.kernels.products import ERROR_SCALE, product_error
from crescando.compute.statement.functions import Cause

_BLOCK_GROUPS = 1 << 13

_UNDERFLOW = 2.0**-1068
"""A bound on what the products of one row can lose to underflow."""


def _scaled_errors(a: Any, b: Any) -> Any:
    with np.errstate(all="ignore"):
        return product_error(a, b) * ERROR_SCALE


def _product_errors(a: Value, b: Value) -> Checked:
    return _scaled_errors(a.data, b.data), None


@define("mathematics", "product_error", "_: float8 float8 -> float8", can_fail=False, vector=_product_errors)
def _product_error(a: float, b: float) -> float:
    """What rounding takes from a product, in units of 2**-53."""
    return float(_scaled_errors(a, b))


def _comoments(count: F64, *sums: F64) -> tuple[F64, Mask]:
    """Return the results, and where they overflow."""
    x, y, products, errors = (np.stack(sums[at : at + 2]) for at in range(0, len(sums), 2))
    with np.errstate(all="ignore"):
        # count * sum(x * y) - sum(x) * sum(y), as eight exact products.
        left = np.concatenate([products, errors / ERROR_SCALE, -x, -x])
        right = np.concatenate([np.broadcast_to(count, (4, len(count))), y, y[::-1]])
        terms = np.concatenate([left * right, product_error(left, right)])
        terms = terms[terms.any(axis=1)]  # Most remainders and errors are zero.
        is_finite = np.isfinite(terms).all(axis=0)
        digits, exponent = float_digits(np.where(is_finite, terms, 0.0))
        found = nearest_floats(np.array([each.sum(axis=0) for each in digits]), exponent) / count
        found[np.abs(found) < count * _UNDERFLOW] = 0.0
    is_defined = np.isfinite(x[0]) & np.isfinite(y[0])
    overflows = is_defined & ~(is_finite & np.isfinite(found))
    return np.where(is_defined, found, np.nan), overflows


def _vector_of_comoments(*values: Value) -> Checked:
    arguments = np.broadcast_arrays(*(each.data for each in values))
    found, overflows = np.empty(len(arguments[0])), np.empty(len(arguments[0]), np.bool_)
    for start in range(0, len(found), _BLOCK_GROUPS):
        block = slice(start, start + _BLOCK_GROUPS)
        found[block], overflows[block] = _comoments(*(each[block] for each in arguments))
    return found, errors_where(overflows, Cause.FLOAT_RANGE)


@define("mathematics", "comoment", f"_: {'float8 ' * 9}-> float8", vector=_vector_of_comoments)
def _comoment(*arguments: float) -> float | Cause:
    """The sum of the products of the deviations of x and y from their means.

    The count is followed by the sums of x, y, their products and `product_error`, each with its remainder.
    """
    found, overflows = _comoments(*np.array(arguments, np.float64)[:, None])
    return Cause.FLOAT_RANGE if overflows[0] else float(found[0])


def _correlations(xy: Any, xx: Any, yy: Any) -> Any:
    with np.errstate(all="ignore"):
        product = xx * yy
        # One root is exact if the comoments are equal, but their product may leave the range of floats.
        is_normal = (product >= sys.float_info.min) & (product < np.inf)
        return np.clip(xy / np.where(is_normal, np.sqrt(product), np.sqrt(xx) * np.sqrt(yy)), -1.0, 1.0)


def _vector_of_correlations(xy: Value, xx: Value, yy: Value) -> Checked:
    return _correlations(xy.data, xx.data, yy.data), None


@define(
    "mathematics",
    "correlation",
    "_: float8 float8 float8 -> float8",
    can_fail=False,
    vector=_vector_of_correlations,
)
def _correlation(xy: float, xx: float, yy: float) -> float:
    """The correlation coefficient, given three results of `comoment`."""
    return float(_correlations(xy, xx, yy))
