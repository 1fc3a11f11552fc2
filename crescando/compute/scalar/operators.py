"""SQL operators on single Python values.

`operator_for` returns a function that takes values in their stored representation: decimals as scaled
integers, dates as days and timestamps as microseconds. It returns a value of the expression's type, always a
Python float for the float types, or the `Cause` of an error. `terms` propagates NULL and ERROR.
"""

import math
import operator
from collections.abc import Callable
from fractions import Fraction
from functools import cmp_to_key, partial
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.expressions import wide_scalars
from crescando.compute.expressions.datetimes import DAY_US
from crescando.compute.expressions.row_hash import former_hash_row, hash_row
from crescando.compute.functions import FUNCTIONS
from crescando.compute.functions.stored import BITS as BITS
from crescando.compute.functions.stored import checked, day_of, fits, half_away, in_calendar
from crescando.compute.functions.stored import exact_number as exact_number
from crescando.compute.functions.stored import is_nan as is_nan
from crescando.compute.statement.functions import EAGER_COALESCE, Cause
from crescando.compute.statement.shape import Apply
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions.strings import format_value, parse_string
else:
    lazy_import(globals(), "crescando.compute.expressions.strings", "format_value", "parse_string")

Operator = Callable[..., Any]


def canonical(value: Any) -> Any:
    """Return a hashable key under which equal values of one column, including NaNs, are equal."""
    # A float column holds no strings, so this key is unambiguous.
    return "NaN" if is_nan(value) else value


def compare(left: Any, right: Any) -> int:
    """Compare two values and return -1, 0 or 1. NaN equals itself and exceeds every number."""
    if left < right:
        return -1
    if left > right:
        return 1
    return is_nan(left) - is_nan(right)


_BY_ORDER: dict[str, Callable[[int, int], bool]] = {
    "=": operator.eq,
    "<>": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def to_common_type(value: Any, source: DataType, kind: DataType) -> Any:
    """Cast a number to the common type of several expressions, or return the error's cause."""
    return value if value is None or source is kind else to_number(exact_number(value, source), kind)


def to_number(value: bool | int | float | Fraction, target: DataType) -> Any:
    """Cast a bool or a result of `exact_number` to a numeric type, or return the error's cause."""
    if target.is_decimal:
        return _to_decimal(value, target)
    if isinstance(value, Fraction):
        value = float(value) if target.is_float else math.trunc(value)
    if target is DataType.FLOAT64:
        return float(value)
    if target is DataType.FLOAT32:
        return _to_float32(value)
    if isinstance(value, float):
        if not math.isfinite(value) or not fits(math.trunc(value), target):
            return Cause.INVALID_CONVERSION
        return math.trunc(value)
    return int(value) if fits(int(value), target) else Cause.OUT_OF_RANGE


def number_cast(source: DataType, target: DataType) -> Operator:
    """Return `to_number` for stored values. Where no digit is lost, it needs only integers."""
    if source.is_wide_decimal or target.is_wide_decimal:
        return partial(wide_scalars.cast, source, target)
    if not (_is_exact(source) and _is_exact(target) and source.scale <= target.scale):
        return lambda value: to_number(exact_number(value, source), target)
    factor = 10 ** (target.scale - source.scale)
    limit = 10**target.precision if target.is_decimal else 1 << BITS[target] - 1
    lowest = target.is_decimal - limit
    return lambda value: units if lowest <= (units := value * factor) < limit else Cause.OUT_OF_RANGE


def _is_exact(kind: DataType) -> bool:
    return kind.is_integer or kind.is_decimal


def _to_decimal(value: int | float | Fraction, target: DataType) -> Any:
    if isinstance(value, float) and not math.isfinite(value):
        return Cause.INVALID_CONVERSION
    units = half_away(Fraction(value) * 10**target.scale)
    if abs(units) < 10**target.precision:
        return units
    return Cause.INVALID_CONVERSION if isinstance(value, float) else Cause.OUT_OF_RANGE


def _to_float32(value: int | float) -> Any:
    # Convert an integer directly from int64, because going through float64 would round twice.
    exact = np.float64(value) if isinstance(value, float) else np.int64(value)
    with np.errstate(over="ignore"):
        narrow = float(exact.astype(np.float32))
    if math.isinf(narrow) and not math.isinf(value):
        return Cause.OVERFLOW
    return narrow


def operator_for(term: Apply) -> Operator:
    """Return the function that implements an expression's operator for its argument types.

    Its arguments are never ERROR, and are NULL only for the operators in `terms.ACCEPTS_NULL`.
    """
    op, kinds = term.op, [argument.type for argument in term.args]
    if op in FUNCTIONS:
        return FUNCTIONS[op].on_values(kinds)
    if op in _BY_ORDER:
        return _comparison(op, kinds)
    if term.type.is_wide_decimal and (op in _BINARY or op == "neg"):
        return wide_scalars.negate if op == "neg" else partial(wide_scalars.binary, op, kinds, term.type)
    if op in _BINARY and any(kind.is_decimal for kind in kinds):
        return _on_decimals(op, kinds, term.type)
    if op in _BINARY:
        if op != "truediv" and any(kind.is_float for kind in kinds):
            return _FLOAT[op]
        return _BINARY[op] if op != "truediv" or all(kind.is_integer for kind in kinds) else _float_div
    if op == "cast":
        return _cast(kinds[0], term.type)
    if op == "neg":
        return lambda value: checked(-value, term.type)
    if op in ("greatest", "least"):
        return _extreme(max if op == "greatest" else min, kinds, term.type)
    if op == EAGER_COALESCE:
        return _coalesce(kinds, term.type)
    if op == "nullif":
        return _nullif(kinds)
    if op == "row_hash":
        return former_hash_row
    return hash_row if op == "hash_row" else _PLAIN[op]


def _comparison(op: str, kinds: list[DataType]) -> Operator:
    test, (left, right) = _BY_ORDER[op], kinds
    if left.scale != right.scale and _is_exact(left) and _is_exact(right):
        left_factor, right_factor = 10**right.scale, 10**left.scale
        return lambda a, b: test(a * left_factor, b * right_factor)
    if left.scale != right.scale:
        return lambda a, b: test(compare(exact_number(a, left), exact_number(b, right)), 0)
    if not any(kind.is_float for kind in kinds):
        return test
    return lambda a, b: test(compare(a, b), 0)


def _div(a: int, b: int) -> Any:
    if b == 0:
        return Cause.DIVISION_BY_ZERO
    quotient = abs(a) // abs(b)
    return checked(quotient if (a < 0) == (b < 0) else -quotient)


def _remainder(a: int, b: int) -> Any:
    if b == 0:
        return Cause.DIVISION_BY_ZERO
    rest = abs(a) % abs(b)
    return -rest if a < 0 else rest


def _floor_div(a: int, b: int) -> Any:
    return Cause.DIVISION_BY_ZERO if b == 0 else checked(a // b)


def _true_div(a: int, b: int) -> Any:
    return Cause.DIVISION_BY_ZERO if b == 0 else a / b


def _float_div(a: float, b: float) -> Any:
    return Cause.DIVISION_BY_ZERO if b == 0 else float(a) / float(b)


def _float_floor_div(a: float, b: float) -> Any:
    return Cause.DIVISION_BY_ZERO if b == 0 else float(a) // float(b)


def _float_remainder(a: float, b: float) -> Any:
    if b == 0:
        return Cause.DIVISION_BY_ZERO
    a, b = float(a), float(b)
    return math.nan if math.isinf(a) or is_nan(a) or is_nan(b) else math.fmod(a, b)


_BINARY: dict[str, Operator] = {
    "+": lambda a, b: checked(a + b),
    "-": lambda a, b: checked(a - b),
    "*": lambda a, b: checked(a * b),
    "div": _div,
    "floordiv": _floor_div,
    "truediv": _true_div,
    "%": _remainder,
}

_FLOAT: dict[str, Operator] = {
    "+": lambda a, b: float(a) + float(b),
    "-": lambda a, b: float(a) - float(b),
    "*": lambda a, b: float(a) * float(b),
    "div": _float_div,
    "floordiv": _float_floor_div,
    "%": _float_remainder,
}


_ON_FRACTIONS: dict[str, Operator] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "floordiv": operator.floordiv,
    "%": lambda a, b: -(-a % abs(b)) if a < 0 else a % abs(b),
}


def _on_decimals(op: str, kinds: list[DataType], target: DataType) -> Operator:
    """Return a binary operator on decimals, which uses exact fractions unless one operand is a float."""
    left, right = kinds
    if left.is_float or right.is_float:
        on_floats = _float_div if op == "truediv" else _FLOAT[op]
        return lambda a, b: on_floats(float(exact_number(a, left)), float(exact_number(b, right)))

    shifts = [target.scale - left.scale, target.scale - right.scale]
    shifts = [shifts[0] - right.scale, 0] if op == "*" else shifts
    if op in ("+", "-", "*") and target.is_decimal and min(shifts) >= 0:
        function, limit, (x, y) = _ON_FRACTIONS[op], 10**target.precision, (10**each for each in shifts)
        return lambda a, b: units if -limit < (units := function(a * x, b * y)) < limit else Cause.OVERFLOW

    def exact(a: int, b: int) -> Any:
        if b == 0 and op not in ("+", "-", "*"):
            return Cause.DIVISION_BY_ZERO
        x, y = Fraction(exact_number(a, left)), Fraction(exact_number(b, right))
        if target.is_float:
            return float(x / y)
        units = int(_ON_FRACTIONS[op](x, y) * 10**target.scale)
        return units if abs(units) < 10**target.precision else Cause.OVERFLOW

    return exact


def _extreme(choose: Operator, kinds: list[DataType], target: DataType) -> Operator:
    key: Any = target.descriptor.canonical or cmp_to_key(compare)

    def extreme(*values: Any) -> Any:
        pairs = zip(values, kinds, strict=True)
        known = [to_common_type(value, kind, target) for value, kind in pairs if value is not None]
        causes = [value for value in known if type(value) is Cause]
        return min(causes) if causes else choose(known, key=key, default=None)

    return extreme


def _coalesce(kinds: list[DataType], target: DataType) -> Operator:
    def first(*values: Any) -> Any:
        pairs = zip(values, kinds, strict=True)
        return next((to_common_type(value, kind, target) for value, kind in pairs if value is not None), None)

    return first


def _nullif(kinds: list[DataType]) -> Operator:
    equal = _comparison("=", kinds)

    def unless_equal(left: Any, right: Any) -> Any:
        return None if left is not None and right is not None and equal(left, right) else left

    return unless_equal


_PLAIN: dict[str, Operator] = {
    "not": operator.not_,
    "is_null": lambda value: value is None,
    "is_unknown": lambda value: value is None,
    "is_true": lambda value: value is True,
    "is_false": lambda value: value is False,
}


def _cast(source: DataType, target: DataType) -> Operator:
    if source is target or (source.is_timestamp and target.is_timestamp):
        return lambda value: value
    if source is DataType.STRING:
        return lambda string: parse_string(string, target)
    if target is DataType.STRING:
        return lambda value: format_value(value, source)
    if target.is_timestamp:
        return lambda day: day * DAY_US if in_calendar(day, DataType.DATE) else Cause.OUT_OF_RANGE
    if target is DataType.DATE:
        return lambda value: day_of(value, DataType.TIMESTAMP)
    return number_cast(source, target)
