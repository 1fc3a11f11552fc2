"""Roots, powers, logarithms and trigonometry of floats, with PostgreSQL's errors."""

from collections.abc import Callable
from inspect import signature
from typing import Any

import numpy as np

from crescando.compute.expressions import degrees
from crescando.compute.expressions.arithmetic import Checked
from crescando.compute.expressions.elementary import applied
from crescando.compute.expressions.power import power
from crescando.compute.expressions.values import Value, errors_where, merge_errors
from crescando.compute.functions.registry import Function, define, register, takes
from crescando.compute.kernels import elementary
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

_FLOAT = DataType.FLOAT64

_Test = Callable[[Any, Any], Any]
"""Takes the first argument and the result, and returns where the call fails."""


def _function(
    body: Callable[..., Any], fails: _Test | None = None, cause: Cause = Cause.OUTSIDE_DOMAIN, alias: str = ""
) -> Function:
    def computed(*arguments: Any) -> Any:
        with np.errstate(all="ignore"):
            result = applied(body, *arguments) if body in elementary.COMPILED else body(*arguments)
        return np.where(result == result, result, np.nan)  # The sign of a NaN depends on the processor.

    def scalar(*arguments: float) -> float | Cause:
        result = float(computed(*map(np.float64, arguments)))
        return cause if fails and fails(arguments[0], result) else result

    def vector(*values: Value) -> Checked:
        arrays = np.broadcast_arrays(*(each.data for each in values))
        result = computed(*arrays)
        return result, errors_where(fails(arrays[0], result), cause) if fails else None

    name, parameters = body.__name__.lstrip("_"), list(signature(body).parameters)
    return Function(
        name, ", ".join(parameters), body.__doc__ or "", takes(*[_FLOAT] * len(parameters), returns=_FLOAT),
        scalar,
        postgres=(name, *alias.split()), can_fail=fails is not None, vector=vector, expects="numbers",
    )  # fmt: skip


def _is_out_of_range(x: Any, result: Any) -> Any:
    return np.isfinite(x) & (x != 0) & (np.isinf(result) | (result == 0))


def _degrees(x: Any) -> Any:
    """Converts radians to degrees."""
    return x / elementary.DEGREE


def _radians(x: Any) -> Any:
    """Converts degrees to radians."""
    return x * elementary.DEGREE


def _each(fails: _Test | None, *bodies: Callable[..., Any]) -> list[Function]:
    return [_function(body, fails) for body in bodies]


register(
    "mathematics",
    _function(elementary.cbrt, alias="||/"),
    _function(elementary.ln, lambda x, _: x <= 0, Cause.INVALID_LOGARITHM),
    _function(elementary.log10, lambda x, _: x <= 0, Cause.INVALID_LOGARITHM, "log"),
    *(_function(body, _is_out_of_range, Cause.FLOAT_RANGE) for body in (elementary.exp, _degrees, _radians)),
    *_each(lambda x, _: np.isinf(x), elementary.sin, elementary.cos, elementary.tan, elementary.cot),
    *_each(lambda x, _: np.isinf(x), degrees.sind, degrees.cosd, degrees.tand, degrees.cotd),
    *_each(lambda x, _: abs(x) > 1, elementary.asin, elementary.acos, degrees.asind, degrees.acosd),
    *_each(None, elementary.atan, elementary.atan2, degrees.atand, degrees.atan2d),
    *_each(None, elementary.sinh, elementary.cosh, elementary.tanh, elementary.asinh),
    _function(elementary.acosh, lambda x, _: x < 1),
    _function(elementary.atanh, lambda x, _: abs(x) > 1),
)


def _roots(x: Value) -> Checked:
    return np.sqrt(np.where(x.data < 0, 0.0, x.data)), errors_where(x.data < 0, Cause.INVALID_POWER)


@define("mathematics", "dsqrt", "sqrt dsqrt |/: float8 -> float8", vector=_roots)
def _root(x: float) -> float | Cause:
    """The square root."""
    return Cause.INVALID_POWER if x < 0 else float(np.sqrt(x))


def _powers(x: Any, y: Any) -> Checked:
    result, error = power(x, y)
    is_invalid = np.zeros(1, np.bool_) if error is None else error == Cause.INVALID_ARGUMENT
    is_beyond = _is_out_of_range(x, result) & np.isfinite(y) & ~is_invalid
    return result, merge_errors(
        errors_where(is_invalid, Cause.INVALID_POWER), errors_where(is_beyond, Cause.FLOAT_RANGE)
    )


@define(
    "mathematics",
    "dpow",
    "power pow dpow ^: float8 float8 -> float8",
    vector=lambda x, y: _powers(x.data, y.data),
)
def _power(x: float, y: float) -> float | Cause:
    """`x` to the power of `y`."""
    result, error = _powers(np.array([x]), np.array([y]))
    return float(result[0]) if error is None else Cause(int(error[0]))
