"""Values of type ``interval`` in the store's own dialect: their constants and their arithmetic."""

from collections.abc import Sequence
from datetime import time, timedelta
from typing import Any

from crescando.catalog.datatypes import BY_CLASS
from crescando.catalog.datatypes.intervals import Interval
from crescando.catalog.datatypes.temporal.units import DAY, divided
from crescando.compute.statement.functions import TEMPORAL, result_type
from crescando.compute.statement.shape import Apply, Term
from crescando.errors import TypeMismatchError
from crescando.expressions.interval import UNITS, steps_of
from crescando.schema import DataType
from crescando.sql.constant import Constant

INTERVAL_TYPE, TIME_TYPE = BY_CLASS[timedelta], BY_CLASS[time]

SHIFTED = (DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ, TIME_TYPE, INTERVAL_TYPE)
"""The types after which a parameter that is added or subtracted is assumed to be an interval."""


def interval_of(unit: str, amount: Constant) -> Any:
    """Return the value of ``INTERVAL amount unit``."""
    op, factor = UNITS[unit]
    if not isinstance(steps := steps_of(factor, unit, amount), int):
        return None
    if unit == "microsecond":  # `lit` writes a timedelta in this unit, and must keep its days.
        return Interval.of(0, *divided(steps, DAY))
    return Interval.of(*(steps * (op == each) for each in ("add_months", "date_add", "add_micros")))


def interval_arithmetic(op: str, terms: Sequence[Term]) -> Term:
    """Apply an arithmetic operator to operands that include an interval. Days are those of UTC."""
    left, right = terms[0], terms[-1]
    if op == "neg":
        return _call("negate_interval", left)
    if op in ("+", "*") and (right if op == "+" else left).type is not INTERVAL_TYPE:
        left, right = right, left
    if op in ("*", "div", "truediv") and right.type.is_number:
        return _call("multiply_interval" if op == "*" else "divide_interval", left, right)
    if op in ("+", "-") and right.type is INTERVAL_TYPE:
        amount = right if op == "+" else _call("negate_interval", right)
        if left.type in (INTERVAL_TYPE, TIME_TYPE):
            return _call("add_intervals" if left.type is INTERVAL_TYPE else "shift_time", left, amount)
        if left.type in TEMPORAL:
            shifted = _call("shift_timestamp", _cast(left, DataType.TIMESTAMP_NTZ), amount)
            return _cast(shifted, left.type) if left.type.is_timestamp else shifted
    raise TypeMismatchError(
        "an interval can only be added to or subtracted from a date, time, timestamp or interval, or scaled "
        f"by a number; the operands are {' and '.join(each.type.value for each in terms)}"
    )


def _call(op: str, *terms: Term) -> Term:
    return Apply(op, terms, result_type(op, tuple(each.type for each in terms)))


def _cast(term: Term, kind: DataType) -> Term:
    return term if term.type is kind else Apply("cast", (term,), kind)
