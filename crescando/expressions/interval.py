"""INTERVAL expressions, as units with amounts. Added to a date or timestamp, they need no interval value."""

import math
import re
from decimal import Decimal
from fractions import Fraction

from crescando.errors import PredicateError, TypeMismatchError
from crescando.expressions.expression import INTERVAL, Call, Expr, call
from crescando.sql.constant import Constant, as_written

DAY_US = 86_400_000_000

UNITS = {
    "year": ("add_months", 12),
    "quarter": ("add_months", 3),
    "month": ("add_months", 1),
    "week": ("date_add", 7),
    "day": ("date_add", 1),
    "hour": ("add_micros", 3_600_000_000),
    "minute": ("add_micros", 60_000_000),
    "second": ("add_micros", 1_000_000),
    "millisecond": ("add_micros", 1_000),
    "microsecond": ("add_micros", 1),
}
"""For each unit, the operator that adds it and its length in that operator's steps."""

STEP_US = {"add_months": 30.0 * DAY_US, "date_add": float(DAY_US), "add_micros": 1.0}
"""The nominal length of each operator's step, in the order in which the parts of an interval are added."""

_PART = re.compile(r"\s*+([-+]?\d{1,18}(?:\.\d{1,9})?)\s*+([A-Za-z]++)\s*+", re.ASCII)


def unit_of(word: str) -> str | None:
    """Return the unit that a singular or plural word names, if any."""
    unit = word.lower().removesuffix("s")
    return unit if unit in UNITS else None


def interval(amount: object, word: str) -> Expr:
    """Return the interval of `amount` units; raise `PredicateError` for an unknown unit."""
    unit = unit_of(word)
    if unit is None:
        raise PredicateError(f"the unit {word!r} is not one of {', '.join(UNITS)}")
    return call(INTERVAL + unit, amount)


def parse_interval(text: str) -> Expr:
    """Parse a string such as ``1 day 2 hours``; raise `PredicateError` if it is malformed."""
    if not re.fullmatch(f"(?:{_PART.pattern})++", text, re.ASCII):
        raise PredicateError(
            f"{text!r} is not an interval; write '1 day 2 hours', for example", sqlstate="22007"
        )
    parts = [interval(Decimal(n) if "." in n else int(n), unit) for n, unit in _PART.findall(text)]
    return call(INTERVAL, *parts)


def parts_of(expression: Expr) -> list[tuple[str, Expr]]:
    """Return the units and amounts of an interval expression; empty for any other expression."""
    if not isinstance(expression, Call):
        return []
    op, args = expression.op, expression.args
    if op != INTERVAL and op.startswith(INTERVAL):
        return [(op.removeprefix(INTERVAL), args[0])]
    if op not in (INTERVAL, "+", "-", "neg", "*"):
        return []
    found = [parts_of(arg) for arg in args]
    if op == "*":
        parts, factor = (found[0], args[1]) if found[0] else (found[1], args[0])
        return [(unit, amount * factor) for unit, amount in parts]
    if op in ("-", "neg"):
        found[-1] = [(unit, -amount) for unit, amount in found[-1]]
    return [part for parts in found for part in parts] if all(found) else []


def steps_of(factor: int, unit: str, amount: Constant) -> Constant:
    """Return ``amount * factor`` as an integer; raise `TypeMismatchError` if it is not one."""
    if isinstance(amount, float) and math.isfinite(amount):
        amount = as_written(amount)
    if amount is None:
        return None
    if isinstance(amount, (int, Decimal)) and not isinstance(amount, bool):
        steps = Fraction(amount) * factor
        if steps.denominator == 1:
            return int(steps)
    raise TypeMismatchError(f"{amount!r} is not a valid number of {unit}s here; pass an integer")
