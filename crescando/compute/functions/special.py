"""The error function and the gamma function. They use the host's library, so only reads may call them."""

import math
from collections.abc import Callable
from functools import partial

import numpy as np

from crescando.compute.expressions.arithmetic import Checked
from crescando.compute.expressions.values import Value
from crescando.compute.expressions.work import WORK
from crescando.compute.functions.registry import define
from crescando.compute.statement.functions import Cause

_ROWS_PER_CALL, _SAMPLE_ROWS = 8, 1_024

_define = partial(define, "mathematics", is_read_only=True)


def _mapped(function: Callable[[float], float], x: Value) -> Checked | None:
    """Call the library without the checks of the scalar form, which is left the columns that need those."""
    if 4 * len(np.unique(sample := x.data[:_SAMPLE_ROWS])) < len(sample):
        return None  # The scalar form is called once per distinct value.
    WORK.calls += len(x.data) // _ROWS_PER_CALL
    try:
        results = np.fromiter(map(function, x.data.tolist()), np.float64, len(x.data))
    except OverflowError, ValueError:
        return None
    return None if function is math.gamma and not results.all() else (results, None)


@_define("erf", "erf: float8 -> float8", can_fail=False, vector=partial(_mapped, math.erf))
def _erf(x: float) -> float:
    """The error function."""
    return math.erf(x)


@_define("erfc", "erfc: float8 -> float8", can_fail=False, vector=partial(_mapped, math.erfc))
def _erfc(x: float) -> float:
    """`1 - erf(x)`, without a loss of precision for large arguments."""
    return math.erfc(x)


@_define("gamma", "gamma: float8 -> float8", vector=partial(_mapped, math.gamma))
def _gamma(x: float) -> float | Cause:
    """The gamma function."""
    try:
        return math.gamma(x) or Cause.FLOAT_RANGE
    except OverflowError, ValueError:
        return Cause.FLOAT_RANGE


@_define("lgamma", "lgamma: float8 -> float8", vector=partial(_mapped, math.lgamma))
def _log_gamma(x: float) -> float | Cause:
    """The natural logarithm of the absolute value of the gamma function."""
    try:
        return math.lgamma(x)
    except OverflowError, ValueError:
        return Cause.FLOAT_RANGE
