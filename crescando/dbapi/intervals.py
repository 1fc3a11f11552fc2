"""Arithmetic on SQLAlchemy's generic ``Interval``. Only ``postgresql.INTERVAL`` is the store's own type.

SQLAlchemy stores an ``Interval`` as the timestamp ``1970-01-01 + interval``. Every expression that yields an
interval is rendered in that representation too. Parameters, comparisons, sorting and results therefore need
no translation; only arithmetic does, which converts its operands to microseconds.
"""
# mypy: allow-untyped-calls

from __future__ import annotations

import re
from datetime import timedelta
from functools import reduce
from typing import Any

from sqlalchemy import BindParameter, Date, DateTime, Double, Interval, ScalarSelect, exc, type_coerce
from sqlalchemy.dialects.postgresql import INTERVAL
from sqlalchemy.sql import compiler, elements, functions, operators
from sqlalchemy.types import TypeDecorator, TypeEngine

_EPOCH = "CAST('1970-01-01' AS TIMESTAMP_NTZ)"
_DAY_US = 86_400_000_000
_FIELDS = {
    "day": f"/ {_DAY_US}",
    "hour": f"% {_DAY_US} / 3600000000",
    "minute": "% 3600000000 / 60000000",
    "second": "% 60000000 / 1000000",
}

_ARITHMETIC = (operators.add, operators.sub, operators.mul, operators.truediv)
_WRAPPERS = (elements.Grouping, elements.Label, compiler._CompileLabel, elements.Over)
_COMPUTING = ("sum", "avg", "abs")
"""Functions that need an interval as a number."""
_PRESERVING = (
    *("min", "max", "coalesce", "nullif", "greatest", "least", "date_trunc"),
    *("lag", "lead", "first_value", "last_value", "nth_value", "any_value"),
)
"""Other functions whose result has the type of their argument."""


def _unwrapped(element: Any) -> Any:
    while isinstance(element, (*_WRAPPERS, elements.FunctionFilter)):
        element = element.func if isinstance(element, elements.FunctionFilter) else element.element
    return element


def _as_binary(element: Any) -> Any:
    """Undo SQLAlchemy's flattening of ``a + b + c``, whose operands can have different types."""
    is_chain = isinstance(element, elements.ExpressionClauseList) and element.operator in _ARITHMETIC
    if is_chain and any(map(_kind, element.clauses)):
        return reduce(lambda a, b: elements.BinaryExpression(a, b, element.operator), element.clauses)
    return element


def _call(element: Any) -> tuple[str, Any]:
    """Return a function's name and the argument that determines its type."""
    if not isinstance(element, functions.Function) or not (arguments := list(element.clauses)):
        return "", None
    name = element.name.lower()
    return name, arguments[-1 if name == "date_trunc" else 0]


def _is_native(element: Any) -> bool:
    """Return whether an expression is an INTERVAL in the store's own syntax."""
    element = _unwrapped(element)
    text = element.name if getattr(element, "is_literal", False) else getattr(element, "text", "")
    return isinstance(text, str) and re.match(r"[\s(-]*interval\b", text, re.IGNORECASE) is not None


def _kind(element: Any) -> type[TypeEngine[Any]] | None:
    """Return `Interval`, `DateTime`, `Date`, `Double` for a ratio of intervals, or None.

    SQLAlchemy's own type is wrong or missing for several combinations, such as a timestamp minus a date.
    """
    element, found = _as_binary(_unwrapped(element)), None
    if not isinstance(element, elements.ColumnElement) or _is_native(element):
        return None
    name, argument = _call(element)
    if isinstance(element, elements.BinaryExpression):
        found = _result_kind(element.operator, element.left, element.right)
    elif isinstance(element, elements.UnaryExpression) and element.operator is operators.neg:
        found = _kind(element.element)
    elif isinstance(element, elements.ColumnClause) and element._proxies:
        found = _kind(element._proxies[0])  # A column of a subquery.
    elif isinstance(element, ScalarSelect) and (selected := list(element.element._all_selected_columns)):
        found = _kind(selected[0])
    elif name in _COMPUTING + _PRESERVING:
        found = _kind(argument)
    elif name == "date":
        found = Date
    declared = element.type
    while isinstance(declared, TypeDecorator) and not isinstance(declared, Interval):
        declared = declared.impl_instance
    return found or next((kind for kind in (Interval, DateTime, Date) if isinstance(declared, kind)), None)


def _result_kind(operator: Any, left: Any, right: Any) -> type[TypeEngine[Any]] | None:
    if operator not in _ARITHMETIC:
        return None
    kinds = {_kind(left), _kind(right)}
    if Interval not in kinds:
        return Interval if operator is operators.sub and kinds in ({DateTime}, {DateTime, Date}) else None
    if operator in (operators.mul, operators.truediv):
        return Double if kinds == {Interval} else Interval
    # An operand of unknown type is assumed to be a timestamp.
    return Interval if kinds == {Interval} or _is_native(left) or _is_native(right) else DateTime


def _from_micros(micros: str) -> str:
    return f"add_micros({_EPOCH}, {micros})"


def _rounded(micros: str) -> str:
    return f"CAST(round({micros}) AS BIGINT)"


class IntervalCompiler(compiler.SQLCompiler):
    """Translates the expressions that compute with intervals, and leaves all others unchanged."""

    def visit_binary(self, binary: Any, *args: Any, **kw: Any) -> Any:
        operator, left, right = binary.operator, binary.left, binary.right
        if kw.get("add_to_result_map") and (kind := _kind(binary)):
            # SQLAlchemy 2.0 does not label -x or DISTINCT x, and would take each operand for a result column.
            kw.pop("add_to_result_map")("anon", "anon", (binary, *kw.get("result_map_targets", ())), kind())
        if operator in _ARITHMETIC and (text := self._arithmetic(operator, left, right, kw)):
            return text
        if operators.is_comparison(operator) and operator in compiler.OPERATORS:
            # The store compares a difference itself with an INTERVAL literal, or in days.
            if sides := self._native_comparison(left, right, kw):
                return compiler.OPERATORS[operator].join(sides)
            if sides := self._native_comparison(right, left, kw):
                return compiler.OPERATORS[operator].join(reversed(sides))
        return super().visit_binary(binary, *args, **kw)

    def visit_expression_clauselist(self, clauselist: Any, **kw: Any) -> Any:
        if (binary := _as_binary(clauselist)) is not clauselist:
            return self.process(binary, **kw)
        return super().visit_expression_clauselist(clauselist, **kw)

    def visit_neg_unary_operator(self, unary: Any, operator: Any, **kw: Any) -> Any:
        if _kind(unary.element) is Interval:
            return _from_micros(f"-{self._micros(unary.element, kw)}")
        return self._generate_generic_unary_operator(unary, "-", **kw)

    def visit_extract(self, extract: Any, **kw: Any) -> Any:
        field = extract.field.lower()
        if field == "epoch" or _kind(extract.expr) is not Interval:
            return super().visit_extract(extract, **kw)
        if field not in _FIELDS:
            raise exc.CompileError(f"an interval has no field {field!r}; use epoch, {', '.join(_FIELDS)}")
        return f"({self._micros(extract.expr, kw)} {_FIELDS[field]})"

    def visit_function(self, func: Any, *args: Any, **kw: Any) -> Any:
        return self._aggregate(super().visit_function, func, *args, **kw)

    def visit_funcfilter(self, funcfilter: Any, **kw: Any) -> Any:
        return self._aggregate(super().visit_funcfilter, funcfilter, **kw)

    def visit_over(self, over: Any, **kw: Any) -> Any:
        return self._aggregate(super().visit_over, over, **kw)

    def render_literal_value(self, value: Any, type_: Any) -> Any:
        if isinstance(value, timedelta) and not isinstance(type_, INTERVAL):
            return _from_micros(str(value // timedelta(microseconds=1)))
        return super().render_literal_value(value, type_)

    def _add_to_result_map(self, keyname: str, name: str, objects: Any, type_: Any) -> None:
        if not isinstance(type_, TypeDecorator) or isinstance(type_, Interval):
            kind = _kind(objects[0])
            if kind in (Interval, Double) or (kind and isinstance(type_, Interval)):
                type_ = type_ if kind is Interval and isinstance(type_, Interval) else kind()
        super()._add_to_result_map(keyname, name, objects, type_)

    def _aggregate(self, visit: Any, element: Any, *args: Any, **kw: Any) -> Any:
        """Apply a function to microseconds, and convert the result after any FILTER and OVER clause."""
        function = _unwrapped(element)
        name, argument = _call(function)
        if name not in _COMPUTING or _kind(argument) is not Interval:
            return visit(element, *args, **kw)
        is_enclosed = kw.get("in_micros") is function
        if element is function:
            if add := kw.pop("add_to_result_map", None):
                add(name, name, (function, name), Interval())
            distinct = getattr(argument, "operator", None) is operators.distinct_op
            micros = self._micros(argument.element if distinct else argument, kw)
            text = f"{name}({'DISTINCT ' if distinct else ''}{micros})"
        else:
            text = visit(element, **kw | {"in_micros": function})
        return text if is_enclosed else _from_micros(_rounded(text) if name == "avg" else text)

    def _arithmetic(self, operator: Any, left: Any, right: Any, kw: dict[str, Any]) -> str | None:
        """Render arithmetic that involves or yields an interval; None leaves it to SQLAlchemy."""
        if operator is operators.add and not _is_native(right):
            # An untyped parameter takes the type of the other operand, but only an interval can be added.
            if isinstance(right, BindParameter) and _kind(left) is _kind(right) is DateTime:
                right = type_coerce(right, Interval).typed_expression
            if _kind(left) is Interval and _kind(right) is not Interval:
                left, right = right, left
        elif operator is operators.mul and _kind(right) is Interval:
            left, right = right, left
        first, second = _kind(left), _kind(right)
        if operator in (operators.add, operators.sub):
            sign = compiler.OPERATORS[operator]
            if second is Interval:
                return f"({self.process(left, **kw)}{sign}INTERVAL ({self._micros(right, kw)}) MICROSECOND)"
            if second is not None and _result_kind(operator, left, right) is Interval:
                return _from_micros(f"{self._micros(left, kw)} - {self._micros(right, kw)}")
        elif first is Interval:
            micros = self._micros(left, kw)
            if operator is operators.truediv and second is Interval:
                return f"({micros} / CAST({self._micros(right, kw)} AS DOUBLE))"
            factor = f"CAST({self.process(right, **kw)} AS DOUBLE)"
            return _from_micros(_rounded(f"{micros} {'*' if operator is operators.mul else '/'} {factor}"))
        return None

    def _native_comparison(self, difference: Any, other: Any, kw: dict[str, Any]) -> tuple[str, str] | None:
        difference = _unwrapped(difference)
        if not isinstance(difference, elements.BinaryExpression) or difference.operator is not operators.sub:
            return None
        is_native = _is_native(other) and _kind(difference.right) in (DateTime, Date)
        is_in_days = _kind(other) is Interval and _kind(difference.left) is _kind(difference.right) is Date
        if not is_native and not is_in_days:
            return None
        text = self._generate_generic_binary(difference, " - ", **kw)
        return text if is_native else _from_micros(f"({text}) * {_DAY_US}"), self.process(other, **kw)

    def _micros(self, element: Any, kw: dict[str, Any]) -> str:
        """Render an interval's length, or the time from 1970 to a date or timestamp."""
        return f"micros_between(CAST({self.process(element, **kw)} AS TIMESTAMP_NTZ), {_EPOCH})"
