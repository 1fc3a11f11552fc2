"""The binder's rules for wide decimals.

PostgreSQL's dialect writes ``widen(a) * b`` for all arithmetic on numerics. Only this binder knows the types
of all operands, so it drops `widen` wherever 18 digits are certain to suffice.
"""

import math
from collections.abc import Sequence
from decimal import Decimal

from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.vardecimal import UNROUNDED, VARDECIMAL, fitted, parse, rescaled, unpack
from crescando.compute.expressions.wide_scalars import KEY_MAX, KEY_SCALE, decimal_of
from crescando.compute.statement.functions import result_type, whole_digits
from crescando.compute.statement.shape import Apply, Parameter, Term
from crescando.expressions.parameters import Rebind, Slot
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.constant import Constant, Numeral, as_written

FUNCTIONS = {name: f"numeric_{name}" for name in ("abs", "sign", "round", "trunc", "floor", "ceil")}
"""The operators that stand in for those of other numbers."""


def exact_constant(value: Constant) -> Constant:
    """Return a float as it is written."""
    return as_written(value) if isinstance(value, float) and math.isfinite(value) else value


def cast_constant(target: DataType, value: Constant) -> Constant:
    """Round a number as the engine's cast does."""
    if isinstance(value, float):
        value = value.exact if isinstance(value, Numeral) else decimal_of(value, DataType.FLOAT64)
    elif isinstance(value, str) or type(value) is int:
        value = parse(value) if isinstance(value, str) else Decimal(value)
    if target.precision and isinstance(value, Decimal):
        return fitted(value, target.precision, target.scale)
    return value


def _units(value: Constant, scale: int, bound: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int | Decimal):
        raise Rebind
    units = Decimal(value).scaleb(scale, UNROUNDED)
    if not units.is_finite() or units.copy_abs() >= bound or units != int(units):
        raise Rebind
    return int(units)


def fitting_constant(kind: DataType, value: Constant) -> Constant:
    """Return a constant, or raise `Rebind` if it is a number that `kind` does not hold."""
    if kind.precision and isinstance(value, int | Decimal):
        _units(value, kind.scale, 10**kind.precision)
    return value


def fits_scale(stored: bytes, scale: int) -> bool:
    """Return whether a stored wide decimal needs at most `scale` fractional digits."""
    value = unpack(stored)
    return value.is_finite() and rescaled(value, scale) == value


def key_constant(value: Constant) -> Constant:
    """Return the ``numeric_key`` of a constant, or raise `Rebind` if other numbers share it."""
    return None if value is None else 2 * _units(value, KEY_SCALE, KEY_MAX // 2)


def equality_type(a: DataType, b: DataType) -> DataType:
    """Return a type that holds all values of two exact types."""
    scale = max(a.scale, b.scale)
    precision = max(whole_digits(a), whole_digits(b)) + scale
    return (
        VARDECIMAL
        if VARDECIMAL in (a, b) or precision > PRECISION_MAX
        else DataType.decimal(precision, scale)
    )


def without_widening(term: Term) -> Term | None:
    """Return arithmetic on ``widen(x)`` in 18 digits, in which it may overflow; None for any other term."""
    if not isinstance(term, Apply) or term.op not in ("+", "-", "*", "%") or not term.type.is_wide_decimal:
        return None
    args = tuple(x.args[0] if isinstance(x, Apply) and x.op == "widen" else x for x in term.args)
    if term.type is VARDECIMAL or not all(each.type.is_exact for each in args):
        return None
    kind = result_type(term.op, [each.type for each in args])
    if kind.is_integer and any(x is not y and is_constant(x) for x, y in zip(args, term.args, strict=True)):
        return None  # A widened integer constant is a cast to numeric, whose result must be a decimal.
    return Apply(term.op, args, kind)


def is_constant(term: Term) -> bool:
    """Return whether a term has no columns."""
    return all(map(is_constant, term.args)) if isinstance(term, Apply) else isinstance(term, Parameter)


def has_one_scale(term: Term) -> bool:
    """Check for a number with the same scale in all rows, so that equal values have one stored form."""
    if term.type is not VARDECIMAL:
        return term.type.is_exact
    if not isinstance(term, Apply):
        return False
    if term.op in ("+", "-", "*", "%", "neg", "numeric_abs", "widen", "cast"):
        return all(is_constant(each) or has_one_scale(each) for each in term.args)
    return term.op in FUNCTIONS.values() and all(map(is_constant, term.args[1:]))


def fits(term: Term, slots: Sequence[Slot], *, uses_values: bool) -> bool:
    """Check that arithmetic cannot exceed 18 digits, by its types, literals and possibly parameters."""
    return bool(_units_max(term, slots, uses_values) < 10**DIGITS_MAX)


def _units_max(term: Term, slots: Sequence[Slot], uses_values: bool) -> int:
    scale = term.type.scale
    if isinstance(term, Parameter) and (uses_values or slots[term.index].is_fixed):
        return int(abs(slots[term.index].stored or 0))
    if isinstance(term, Apply) and term.op == "*":
        return math.prod(_units_max(each, slots, uses_values) for each in term.args)
    if isinstance(term, Apply) and term.op in ("+", "-", "%", "neg", "abs"):
        return int(sum(_units_max(x, slots, uses_values) * 10 ** (scale - x.type.scale) for x in term.args))
    return int(10 ** (whole_digits(term.type) + scale) - 1)
