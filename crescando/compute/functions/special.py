"""The error function and the gamma function. They use the host's library, so only reads may call them."""

import math
from functools import partial

from crescando.compute.functions.registry import define
from crescando.compute.statement.functions import Cause

_define = partial(define, "mathematics", is_read_only=True)


@_define("erf", "erf: float8 -> float8", can_fail=False)
def _erf(x: float) -> float:
    """The error function."""
    return math.erf(x)


@_define("erfc", "erfc: float8 -> float8", can_fail=False)
def _erfc(x: float) -> float:
    """`1 - erf(x)`, without a loss of precision for large arguments."""
    return math.erfc(x)


@_define("gamma", "gamma: float8 -> float8")
def _gamma(x: float) -> float | Cause:
    """The gamma function."""
    try:
        return math.gamma(x) or Cause.FLOAT_RANGE
    except OverflowError, ValueError:
        return Cause.FLOAT_RANGE


@_define("lgamma", "lgamma: float8 -> float8")
def _log_gamma(x: float) -> float | Cause:
    """The natural logarithm of the absolute value of the gamma function."""
    try:
        return math.lgamma(x)
    except OverflowError, ValueError:
        return Cause.FLOAT_RANGE
