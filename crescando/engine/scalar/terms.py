"""Compile a typed expression (`Term`) to a Python function of one row.

The logic is SQL's three-valued logic extended with ERROR. NULL is None, and an ERROR is its `Cause`.

- AND is the minimum in FALSE < UNKNOWN < ERROR < TRUE, and OR the maximum in FALSE < ERROR < UNKNOWN < TRUE.
- CASE evaluates only the arguments that the row reaches.
- Any other operator yields the smallest cause if an argument is an ERROR. Otherwise a NULL argument yields
  NULL, except for `ACCEPTS_NULL` and an empty IN list.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import itemgetter
from typing import Any

from crescando.engine.scalar.operators import (
    Operator,
    canonical,
    exact_number,
    operator_for,
    to_common_type,
    to_number,
)
from crescando.engine.statement.functions import LOOKUP, Cause
from crescando.engine.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.schema import ColumnDef, DataType

Compiled = Callable[[Sequence[Any]], Any]
"""Evaluates an expression on one row, whose values are in schema order."""

ACCEPTS_NULL = frozenset(
    {"is_null", "is_true", "is_false", "is_unknown", "coalesce", "nullif", "greatest", "least", "row_hash"}
)
"""Operators whose result need not be NULL where an argument is."""


def compile_term(term: Term, column_index: Mapping[int, int], parameters: tuple[Any, ...]) -> Compiled:
    """Compile a validated expression with one operation's `parameters` bound.

    `column_index` maps each column's catalog id to its position in a row.
    """
    if isinstance(term, ColumnRef):
        return itemgetter(column_index[term.column])
    if isinstance(term, Parameter):
        constant = parameters[term.index]
        return lambda row: constant
    if term.op == "in":
        in_list = term.args[1]
        assert isinstance(in_list, Parameter)
        subject = term.args[0]
        tested = compile_term(subject, column_index, parameters)
        return _membership(tested, subject.type, parameters[in_list.index], in_list.type)
    if term.op == LOOKUP:
        key, keys, values = term.args
        assert isinstance(keys, Parameter)
        assert isinstance(values, Parameter)
        subject_key = compile_term(key, column_index, parameters)
        return _lookup(subject_key, parameters[keys.index], parameters[values.index])
    arguments = [compile_term(argument, column_index, parameters) for argument in term.args]
    if term.op in ("and", "or"):
        return _junction(arguments, dominant=term.op == "or")
    if term.op == "case":
        return _case(arguments, [argument.type for argument in term.args], term.type)
    return _strict(term, arguments)


def smallest_cause(values: Sequence[Any]) -> Cause | None:
    """Return the smallest error cause among the values, or None if there is none."""
    causes = [value for value in values if type(value) is Cause]
    return min(causes) if causes else None


def cast_for_column(column: ColumnDef, value: Any, kind: DataType) -> Any:
    """Cast a value of type `kind` for storing in a column, or return the error's cause."""
    if type(value) is Cause:
        return value
    if value is None:
        return None if column.nullable else Cause.NULL_VALUE
    if column.type.is_number:
        return to_number(exact_number(value, kind), column.type)
    return value if column.type.descriptor.admits(value) else Cause.OUT_OF_RANGE


def _strict(term: Apply, arguments: list[Compiled]) -> Compiled:
    function: Operator = operator_for(term)
    accepts_null = term.op in ACCEPTS_NULL

    def run(row: Sequence[Any]) -> Any:
        values = [argument(row) for argument in arguments]
        cause = smallest_cause(values)
        if cause is not None:
            return cause
        return function(*values) if accepts_null or None not in values else None

    return run


def _junction(arguments: list[Compiled], *, dominant: bool) -> Compiled:
    def run(row: Sequence[Any]) -> Any:
        values = [argument(row) for argument in arguments]
        # Compare by identity, because 1 == True and a cause is an integer.
        if any(value is dominant for value in values):
            return dominant
        if any(value is None for value in values):
            return None
        cause = smallest_cause(values)
        return not dominant if cause is None else cause

    return run


def _case(arguments: list[Compiled], kinds: list[DataType], target: DataType) -> Compiled:
    conditions, results, otherwise = arguments[:-1:2], arguments[1:-1:2], arguments[-1]
    sources = kinds[1:-1:2]

    def run(row: Sequence[Any]) -> Any:
        for condition, result, source in zip(conditions, results, sources, strict=True):
            truth = condition(row)
            if type(truth) is Cause:
                return truth
            if truth is True:
                return _converted(result(row), source)
        return _converted(otherwise(row), kinds[-1])

    def _converted(value: Any, source: DataType) -> Any:
        return value if type(value) is Cause else to_common_type(value, source, target)

    return run


def _lookup(subject: Compiled, keys: tuple[Any, ...], values: tuple[Any, ...]) -> Compiled:
    table = dict(zip(*([x for x in each if x is not None] for each in (keys, values)), strict=False))

    def run(row: Sequence[Any]) -> Any:
        key = subject(row)
        return key if type(key) is Cause else table.get(key)

    return run


def _membership(subject: Compiled, kind: DataType, items: tuple[Any, ...], item_type: DataType) -> Compiled:
    members = {canonical(exact_number(item, item_type)) for item in items if item is not None}
    unknown = None if None in items else False

    def run(row: Sequence[Any]) -> Any:
        value = subject(row)
        if type(value) is Cause:
            return value
        if not items:
            return False  # Even for NULL.
        if value is None:
            return None
        return True if canonical(exact_number(value, kind)) in members else unknown

    return run
