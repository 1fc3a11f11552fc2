"""SQL operators and functions on single Python values.

`operator_for` returns a function that takes values in their stored representation: decimals as scaled
integers, dates as days and timestamps as microseconds. It returns a value of the expression's type, always a
Python float for the float types, or the `Cause` of an error. `terms` propagates NULL and ERROR.
"""

from __future__ import annotations

import math
import operator
from calendar import monthrange
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import ROUND_HALF_UP, Context, Decimal
from fractions import Fraction
from functools import cmp_to_key, partial
from typing import Any

import numpy as np

from crescando.engine.expressions import case
from crescando.engine.expressions import string_functions as strings
from crescando.engine.expressions.power import power
from crescando.engine.expressions.row_hash import hash_row
from crescando.engine.expressions.strings import format_value, parse_string
from crescando.engine.statement.functions import DATE_MAX, DATE_MIN, STRING_LENGTH_MAX, Cause
from crescando.engine.statement.shape import Apply
from crescando.schema import DataType

Operator = Callable[..., Any]

BITS = {DataType.INT8: 8, DataType.INT16: 16, DataType.INT32: 32, DataType.INT64: 64}
DAY_US = 86_400_000_000

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DIGITS_MAX = 400
"""More decimal digits, on either side of the point, than affect the rounding of a float64."""


def is_nan(value: Any) -> bool:
    """Return whether a value is NaN."""
    return isinstance(value, float) and value != value


def exact_number(value: Any, kind: DataType) -> Any:
    """Return the exact number that a non-NULL stored value represents: a `Fraction` for decimals."""
    return Fraction(value, 10**kind.scale) if kind.is_decimal else value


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


def fits(value: int, kind: DataType) -> bool:
    """Return whether an integer fits an integer type."""
    half = 1 << (BITS[kind] - 1)
    return -half <= value < half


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


def _to_decimal(value: int | float | Fraction, target: DataType) -> Any:
    if isinstance(value, float) and not math.isfinite(value):
        return Cause.INVALID_CONVERSION
    units = half_away(Fraction(value) * 10**target.scale)
    if abs(units) < 10**target.precision:
        return units
    return Cause.INVALID_CONVERSION if isinstance(value, float) else Cause.OUT_OF_RANGE


def half_away(value: Fraction) -> int:
    """Round to an integer, with ties away from zero."""
    magnitude = math.floor(abs(value) + Fraction(1, 2))
    return -magnitude if value < 0 else magnitude


def _to_float32(value: int | float) -> Any:
    # Convert an integer directly from int64, because going through float64 would round twice.
    exact = np.float64(value) if isinstance(value, float) else np.int64(value)
    with np.errstate(over="ignore"):
        narrow = float(exact.astype(np.float32))
    if math.isinf(narrow) and not math.isinf(value):
        return Cause.OVERFLOW
    return narrow


def in_calendar(value: int, kind: DataType) -> bool:
    """Return whether a date or timestamp is in the years 1 to 9999."""
    return DATE_MIN <= (value if kind is DataType.DATE else value // DAY_US) <= DATE_MAX


def operator_for(term: Apply) -> Operator:
    """Return the function that implements an expression's operator for its argument types.

    Its arguments are never ERROR, and are NULL only for the operators in `terms.ACCEPTS_NULL`.
    """
    op, kinds = term.op, [argument.type for argument in term.args]
    if op in _BY_ORDER:
        return _comparison(op, kinds)
    if op in _BINARY and any(kind.is_decimal for kind in kinds):
        return _on_decimals(op, kinds, term.type)
    if op in _BINARY:
        if op != "truediv" and any(kind.is_float for kind in kinds):
            return _FLOAT[op]
        return _BINARY[op] if op != "truediv" or all(kind.is_integer for kind in kinds) else _float_div
    if op.startswith("extract_"):
        return _extract(op.removeprefix("extract_"), kinds[0])
    if op.startswith("trunc_"):
        return _truncate(op.removeprefix("trunc_"), kinds[0])
    if op == "cast":
        return _cast(kinds[0], term.type)
    if op in ("neg", "abs"):
        return _checked_unary(operator.neg if op == "neg" else abs, term.type)
    if op == "round":
        return _decimal_rounding(term.type) if term.type.is_decimal else _rounding(term.type)
    if op == "floor" and kinds[0].is_decimal:
        return lambda value: value // 10 ** kinds[0].scale
    if op == "ceil" and kinds[0].is_decimal:
        return lambda value: math.ceil(exact_number(value, kinds[0]))
    if op == "trunc":
        return partial(_toward_zero, term.type)
    if op in ("sqrt", "power"):
        on_floats: Operator = _square_root if op == "sqrt" else _power
        return lambda *values: on_floats(*map(float, map(exact_number, values, kinds)))
    if op in ("greatest", "least"):
        return _extreme(max if op == "greatest" else min, kinds, term.type)
    if op == "add_months":
        return partial(_add_months, term.type)
    if op == "coalesce":
        return _coalesce(kinds, term.type)
    if op == "nullif":
        return _nullif(kinds)
    return hash_row if op == "row_hash" else _PLAIN[op]


def _comparison(op: str, kinds: list[DataType]) -> Operator:
    test, (left, right) = _BY_ORDER[op], kinds
    if left.is_decimal or right.is_decimal:
        return lambda a, b: test(compare(exact_number(a, left), exact_number(b, right)), 0)
    if not any(kind.is_float for kind in kinds):
        return test
    return lambda a, b: test(compare(a, b), 0)


def _int64(value: int) -> Any:
    return value if fits(value, DataType.INT64) else Cause.OVERFLOW


def _div(a: int, b: int) -> Any:
    if b == 0:
        return Cause.DIVISION_BY_ZERO
    quotient = abs(a) // abs(b)
    return _int64(quotient if (a < 0) == (b < 0) else -quotient)


def _remainder(a: int, b: int) -> Any:
    if b == 0:
        return Cause.DIVISION_BY_ZERO
    rest = abs(a) % abs(b)
    return -rest if a < 0 else rest


def _floor_div(a: int, b: int) -> Any:
    return Cause.DIVISION_BY_ZERO if b == 0 else _int64(a // b)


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
    "+": lambda a, b: _int64(a + b),
    "-": lambda a, b: _int64(a - b),
    "*": lambda a, b: _int64(a * b),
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

    def exact(a: int, b: int) -> Any:
        if b == 0 and op not in ("+", "-", "*"):
            return Cause.DIVISION_BY_ZERO
        x, y = Fraction(exact_number(a, left)), Fraction(exact_number(b, right))
        if target.is_float:
            return float(x / y)
        units = int(_ON_FRACTIONS[op](x, y) * 10**target.scale)
        return units if abs(units) < 10**target.precision else Cause.OVERFLOW

    return exact


def _decimal_rounding(kind: DataType) -> Operator:
    def rounded(units: int, digits: int = 0) -> Any:
        step = 10 ** max(kind.scale - max(digits, -_DIGITS_MAX), 0)
        result = half_away(Fraction(units, step)) * step
        return result if abs(result) < 10**kind.precision else Cause.OVERFLOW

    return rounded


def _checked_unary(function: Operator, kind: DataType) -> Operator:
    if kind.is_float or kind.is_decimal:
        return function

    def checked(value: int) -> Any:
        result = function(value)
        return result if fits(result, kind) else Cause.OVERFLOW

    return checked


def _floor(value: int | float) -> Any:
    return float(math.floor(value)) if isinstance(value, float) and math.isfinite(value) else value


def _ceil(value: int | float) -> Any:
    is_finite = isinstance(value, float) and math.isfinite(value)
    return math.copysign(math.ceil(value), value) if is_finite else value


def _sign(value: int | float) -> Any:
    return value if is_nan(value) else type(value)((value > 0) - (value < 0))


def _toward_zero(kind: DataType, value: int | float, digits: int = 0) -> Any:
    if not math.isfinite(value):
        return value
    step = Fraction(10) ** (kind.scale - max(-_DIGITS_MAX, min(_DIGITS_MAX, digits)))
    # A float is taken as it prints, so that 0.29 stays 0.29.
    result = math.trunc(Fraction(repr(value)) / step) * step
    return math.copysign(result, value) if kind.is_float else int(result)


def _square_root(value: float) -> Any:
    return Cause.INVALID_ARGUMENT if value < 0 else math.sqrt(value)


def _power(base: float, exponent: float) -> Any:
    data, error = power(np.array([base]), np.array([exponent]))
    return float(data[0]) if error is None else Cause(int(error[0]))


def _extreme(choose: Operator, kinds: list[DataType], target: DataType) -> Operator:
    def extreme(*values: Any) -> Any:
        pairs = zip(values, kinds, strict=True)
        known = [to_common_type(value, kind, target) for value, kind in pairs if value is not None]
        causes = [value for value in known if type(value) is Cause]
        return min(causes) if causes else choose(known, key=cmp_to_key(compare), default=None)

    return extreme


def _rounding(kind: DataType) -> Operator:
    """Return ``round`` for integers and floats; ties of the exact binary value round away from zero."""
    context = Context(prec=3 * _DIGITS_MAX, rounding=ROUND_HALF_UP)

    def rounded(value: int | float, digits: int = 0) -> Any:
        digits = max(-_DIGITS_MAX, min(_DIGITS_MAX, digits))
        if kind.is_integer and digits >= 0:
            return value
        if kind.is_float and not math.isfinite(value):
            return value
        result = Decimal(value).quantize(Decimal(1).scaleb(-digits), context=context)
        if kind.is_float:
            return Cause.OVERFLOW if math.isinf(float(result)) else float(result)
        return int(result) if fits(int(result), kind) else Cause.OVERFLOW

    return rounded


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


def _concat(left: str, right: str) -> Any:
    return left + right if len(left) + len(right) <= STRING_LENGTH_MAX else Cause.OVERFLOW


def _substr(string: str, start: int, count: int | None = None) -> Any:
    if count is None:
        return string[max(start, 1) - 1 :]
    if count < 0:
        return Cause.INVALID_ARGUMENT
    return string[max(start, 1) - 1 : max(start + count - 1, 0)]


def _date_add(day: int, days: int) -> Any:
    return day + days if in_calendar(day + days, DataType.DATE) else Cause.OUT_OF_RANGE


def _add_months(kind: DataType, value: int, months: int) -> Any:
    day = _calendar_day(value, kind)
    year, month = divmod(day.year * 12 + day.month - 1 + months, 12)
    if not date.min.year <= year <= date.max.year:
        return Cause.OUT_OF_RANGE
    shifted = date(year, month + 1, min(day.day, monthrange(year, month + 1)[1]))
    days = shifted.toordinal() - _EPOCH.toordinal()
    return days if kind is DataType.DATE else days * DAY_US + value % DAY_US


def _add_micros(value: int, micros: int) -> Any:
    return value + micros if in_calendar(value + micros, DataType.TIMESTAMP) else Cause.OUT_OF_RANGE


_PLAIN: dict[str, Operator] = {
    "not": operator.not_,
    "is_null": lambda value: value is None,
    "is_unknown": lambda value: value is None,
    "is_true": lambda value: value is True,
    "is_false": lambda value: value is False,
    "floor": _floor,
    "ceil": _ceil,
    "sign": _sign,
    **strings.FUNCTIONS,
    "concat": _concat,
    "lower": case.lower,
    "upper": case.upper,
    "length": len,
    "substr": _substr,
    "date_add": _date_add,
    "date_diff": operator.sub,
    "add_micros": _add_micros,
    "micros_between": _BINARY["-"],
}


def _day(value: int, kind: DataType) -> int:
    """Return the date of a date or timestamp, clamped to the years 1 to 9999."""
    day = value if kind is DataType.DATE else value // DAY_US
    return max(DATE_MIN, min(DATE_MAX, day))


def _calendar_day(value: int, kind: DataType) -> date:
    return date.fromordinal(_day(value, kind) + _EPOCH.toordinal())


_DATE_FIELDS: dict[str, Callable[[date], int]] = {
    "year": lambda day: day.year,
    "quarter": lambda day: (day.month + 2) // 3,
    "month": lambda day: day.month,
    "week": lambda day: day.isocalendar().week,
    "day": lambda day: day.day,
    "dow": lambda day: day.isoweekday() % 7,
    "isodow": date.isoweekday,
    "doy": lambda day: day.timetuple().tm_yday,
    "isoyear": lambda day: day.isocalendar().year,
}

_FIRST_DAY: dict[str, Callable[[date], date]] = {
    "year": lambda day: day.replace(month=1, day=1),
    "quarter": lambda day: day.replace(month=day.month - (day.month - 1) % 3, day=1),
    "month": lambda day: day.replace(day=1),
    "week": lambda day: day - timedelta(days=day.weekday()),
}


def _extract(part: str, kind: DataType) -> Operator:
    if part in _DATE_FIELDS:
        return lambda value: _DATE_FIELDS[part](_calendar_day(value, kind))
    if part == "epoch":
        return lambda value: _day(value, kind) * DAY_US + (value % DAY_US if kind.is_timestamp else 0)
    unit, base = {"hour": (3_600, 24), "minute": (60, 60), "second": (1, 60)}[part]
    return lambda value: value // 1_000_000 // unit % base


def _truncate(unit: str, kind: DataType) -> Operator:
    if unit in _FIRST_DAY:

        def to_first(value: int) -> int:
            first = _FIRST_DAY[unit](_calendar_day(value, kind))
            days = first.toordinal() - _EPOCH.toordinal()
            return days if kind is DataType.DATE else days * DAY_US

        return to_first
    if kind is DataType.DATE:
        return lambda value: _day(value, kind)
    step = {"day": 86_400, "hour": 3_600, "minute": 60, "second": 1}[unit] * 1_000_000
    return lambda value: value - value % step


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
        return lambda value: _day(value, DataType.TIMESTAMP)
    return lambda value: to_number(exact_number(value, source), target)
