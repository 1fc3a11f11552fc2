"""Inverts a conversion between a time and a number, such as ``to_timestamp(millis / 1000.0)``.

Each of its operators rounds in its own way, but none ever decreases. A binary search with the engine's
evaluator therefore finds the exact value of the column from which the conversion reaches a bound.
"""

from collections.abc import Sequence
from decimal import Decimal
from typing import Any, NamedTuple

from crescando.catalog.datatypes.datetimes import TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.compute.expressions.python_values import python_value
from crescando.compute.scalar.terms import prepare_term
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Apply, ColumnRef, Term
from crescando.expressions.binder.bounds import formula_of, is_constant
from crescando.expressions.parameters import Rebind
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.constant import INT64_MAX, INT64_MIN

_PRODUCTS, _QUOTIENTS = ("*", "float8mul"), ("div", "truediv", "float8div")
_ROUNDINGS = "numeric_floor", "numeric_round", "numeric_key"

_GROWING = {
    **dict.fromkeys(("+", "float8pl", *_PRODUCTS), (0, 1)),
    **dict.fromkeys(("-", "float8mi", "cast", "widen", "numeric_compare", *_QUOTIENTS, *_ROUNDINGS), (0,)),
    "from_epoch": (0,),
    "extract_epoch": (0,),
    "add_micros": (1,),
}
"""The arguments in which each operator never decreases, provided that factors and divisors are positive."""


class _Step:
    """A call whose arguments are all constant, except for that at `position`."""

    def __init__(self, call: Apply, position: int) -> None:
        self._call, self.position = call, position
        self._constants = {n: formula_of(each) for n, each in enumerate(call.args) if n != position}
        inputs = tuple(ColumnRef(n, each.type) for n, each in enumerate(call.args))
        self.evaluate = prepare_term(Apply(call.op, inputs, call.type), {n: n for n in range(len(inputs))})

    def arguments(self, parameters: Sequence[Any]) -> list[Any]:
        """Return a row for `evaluate` with the constants, or raise `Rebind` if the call could decrease."""
        call = self._call
        row: list[Any] = [0] * len(call.args)
        for n, formula in self._constants.items():
            row[n] = formula(parameters)
            if row[n] is not None and call.op in (*_PRODUCTS, *_QUOTIENTS):
                factor = Decimal(str(python_value(call.args[n].type, row[n])))
                if not factor.is_finite() or factor <= 0:
                    raise Rebind
                # The scale of a numeric quotient varies, which can reverse the order of inexact ones.
                if call.op in _QUOTIENTS and call.type.is_wide_decimal and factor.log10() % 1:
                    raise Rebind
        return row


class EpochConversion(NamedTuple):
    """The `steps` that are applied to a column, innermost first."""

    column: ColumnRef
    steps: Sequence[_Step]

    def least(self, result: float, parameters: Sequence[Any]) -> int | None:
        """Return the least value of the column that yields at least `result`; None if all yield NULL.

        Raises `Rebind` unless both that value and its predecessor can be converted.
        """
        rows = [step.arguments(parameters) for step in self.steps]
        if any(None in row for row in rows):
            return None
        low, high = _limits(self.column.type)
        is_low_known = is_high_known = False
        while high - low > 1:
            middle = (low + high) // 2
            found = self._converted(middle, rows)
            # A conversion fails only when a value is too far from zero.
            is_reached = middle > 0 if found is None else found >= result
            if is_reached:
                high, is_high_known = middle, found is not None
            else:
                low, is_low_known = middle, found is not None
        if not (is_low_known and is_high_known):
            raise Rebind
        return high

    def _converted(self, value: Any, rows: Sequence[list[Any]]) -> Any:
        for step, row in zip(self.steps, rows, strict=True):
            row[step.position] = value
            value = step.evaluate(row, ())
            if type(value) is Cause:
                return None
        return value


def epoch_conversion(term: Term) -> EpochConversion | None:
    """Recognize a growing function of a column that computes a time from a number, or uses an epoch."""
    if term.type.is_wide_decimal or not (term.type.is_timestamp or _extracts_epoch(term)):
        return None
    calls = []
    while isinstance(term, Apply):
        if (position := _growing_argument(term)) is None:
            return None
        calls.append((term, position))
        term = term.args[position]
    if not (calls and isinstance(term, ColumnRef) and (term.type.is_exact or term.type.is_timestamp)):
        return None
    return EpochConversion(term, [_Step(call, position) for call, position in reversed(calls)])


def _extracts_epoch(term: Term) -> bool:
    return isinstance(term, Apply) and (term.op == "extract_epoch" or any(map(_extracts_epoch, term.args)))


def _growing_argument(call: Apply) -> int | None:
    varying = [n for n, each in enumerate(call.args) if not is_constant(each)]
    if len(varying) != 1 or varying[0] not in _GROWING.get(call.op, ()):
        return None
    # A narrower cast fails for ordinary times, and a range would hide that error.
    if call.op == "cast" and call.type not in (DataType.INT64, DataType.FLOAT64):
        return None
    source = call.args[varying[0]].type
    is_ordered = source.is_timestamp if call.op == "extract_epoch" else source.is_numeric
    return varying[0] if is_ordered else None


def _limits(kind: DataType) -> tuple[int, int]:
    if kind.is_timestamp:
        return TIMESTAMP_MIN, TIMESTAMP_MAX
    return (INT64_MIN, INT64_MAX) if kind.is_integer else (-(10**DIGITS_MAX), 10**DIGITS_MAX)
