"""Compile a typed expression (`Term`) to a Python function of one row.

The logic is SQL's three-valued logic extended with ERROR. NULL is None, and an ERROR is its `Cause`.

- AND is the minimum in FALSE < UNKNOWN < ERROR < TRUE, and OR the maximum in FALSE < ERROR < UNKNOWN < TRUE.
- CASE and COALESCE evaluate only the arguments that the row reaches.
- Any other operator yields the smallest cause if an argument is an ERROR. Otherwise a NULL argument yields
  NULL, except for `ACCEPTS_NULL`, `Function.accepts_null` and an empty IN list.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import itemgetter
from typing import Any

from crescando.compute.functions import FUNCTIONS
from crescando.compute.functions.plugins import calls_last
from crescando.compute.scalar.operators import (
    Operator,
    canonical,
    exact_number,
    number_cast,
    operator_for,
    to_common_type,
    to_number,
)
from crescando.compute.statement.functions import EAGER_COALESCE, LOOKUP, Cause
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.schema import ColumnDef, DataType

Compiled = Callable[[Sequence[Any]], Any]
"""Evaluates an expression on one row, whose values are in schema order."""

Prepared = Callable[[Sequence[Any], Sequence[Any]], Any]
"""Evaluates an expression on one row and the parameters of one operation."""

ACCEPTS_NULL = frozenset(
    {"is_null", "is_true", "is_false", "is_unknown", "nullif", "greatest", "least", "hash_row"}
    | {EAGER_COALESCE, "row_hash"}
)
"""Operators whose result need not be NULL where an argument is."""


def compile_term(term: Term, column_index: Mapping[int, int], parameters: tuple[Any, ...]) -> Compiled:
    """Like `prepare_term`, with one operation's `parameters` bound."""
    if isinstance(term, ColumnRef):
        return itemgetter(column_index[term.column])
    prepared = prepare_term(term, column_index)
    return lambda row: prepared(row, parameters)


def prepare_term(term: Term, column_index: Mapping[int, int]) -> Prepared:
    """Compile a validated expression. `column_index` maps each column's catalog id to its position in a row.

    The result is thread-safe. It retains the latest list of each IN or lookup.
    """
    if isinstance(term, ColumnRef):
        position = column_index[term.column]
        return lambda row, _: row[position]
    if isinstance(term, Parameter):
        index = term.index
        return lambda _, parameters: parameters[index]
    if term.op == "in":
        subject, in_list = term.args
        assert isinstance(in_list, Parameter)
        return _membership(prepare_term(subject, column_index), subject.type, in_list)
    if term.op == LOOKUP:
        key, keys, values = term.args
        assert isinstance(keys, Parameter)
        assert isinstance(values, Parameter)
        return _lookup(prepare_term(key, column_index), keys.index, values.index)
    if term.op in ("and", "or"):
        operands = [prepare_term(each, column_index) for each in calls_last(term.args)]
        return _junction(operands, dominant=term.op == "or")
    arguments = [prepare_term(argument, column_index) for argument in term.args]
    if term.op == "case":
        return _case(arguments, [argument.type for argument in term.args], term.type)
    if term.op == "coalesce":
        return _coalesce(term, arguments)
    return _strict(term, arguments)


def prepare_assignment(column: ColumnDef, term: Term, column_index: Mapping[int, int]) -> Prepared:
    """Like `prepare_term`, followed by `cast_for_column`."""
    evaluate, for_null = prepare_term(term, column_index), None if column.nullable else Cause.NULL_VALUE
    if column.type.is_number:
        cast = number_cast(term.type, column.type)
    else:
        cast = partial(cast_for_column, column, kind=term.type)

    def run(row: Sequence[Any], parameters: Sequence[Any]) -> Any:
        value = evaluate(row, parameters)
        return for_null if value is None else value if type(value) is Cause else cast(value)

    return run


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


def _strict(term: Apply, arguments: list[Prepared]) -> Prepared:
    function: Operator = operator_for(term)
    accepts_null = FUNCTIONS[term.op].accepts_null if term.op in FUNCTIONS else term.op in ACCEPTS_NULL
    first, last = arguments[0], arguments[-1]

    def unary(row: Sequence[Any], parameters: Sequence[Any]) -> Any:
        value = first(row, parameters)
        return value if type(value) is Cause or (value is None and not accepts_null) else function(value)

    def binary(row: Sequence[Any], parameters: Sequence[Any]) -> Any:
        left, right = first(row, parameters), last(row, parameters)
        if type(left) is Cause or type(right) is Cause:
            return smallest_cause((left, right))
        return function(left, right) if accepts_null or not (left is None or right is None) else None

    def run(row: Sequence[Any], parameters: Sequence[Any]) -> Any:
        values = [argument(row, parameters) for argument in arguments]
        if Cause in map(type, values):
            return smallest_cause(values)
        return function(*values) if accepts_null or None not in values else None

    return {1: unary, 2: binary}.get(len(arguments), run)


def _junction(arguments: list[Prepared], *, dominant: bool) -> Prepared:
    def run(row: Sequence[Any], parameters: Sequence[Any]) -> Any:
        result: Any = not dominant
        for argument in arguments:
            # Compare by identity, because 1 == True and a cause is an integer.
            if (value := argument(row, parameters)) is dominant:
                return dominant
            if value is None or result is None:
                result = None
            elif type(value) is Cause:
                result = smallest_cause((result, value))
        return result

    return run


def _coalesce(term: Apply, arguments: list[Prepared]) -> Prepared:
    branches = list(zip(arguments, (each.type for each in term.args), strict=True))

    def run(row: Sequence[Any], parameters: Sequence[Any]) -> Any:
        for argument, source in branches:
            value = argument(row, parameters)
            if value is not None:
                return value if type(value) is Cause else to_common_type(value, source, term.type)
        return None

    return run


def _case(arguments: list[Prepared], kinds: list[DataType], target: DataType) -> Prepared:
    branches = list(zip(arguments[:-1:2], arguments[1:-1:2], kinds[1:-1:2], strict=True))

    def run(row: Sequence[Any], parameters: Sequence[Any]) -> Any:
        for condition, result, source in branches:
            truth = condition(row, parameters)
            if type(truth) is Cause:
                return truth
            if truth is True:
                return _converted(result(row, parameters), source)
        return _converted(arguments[-1](row, parameters), kinds[-1])

    def _converted(value: Any, source: DataType) -> Any:
        return value if type(value) is Cause else to_common_type(value, source, target)

    return run


def _lookup(subject: Prepared, keys: int, values: int) -> Prepared:
    latest: tuple[Any, Any, dict[Any, Any]] = None, None, {}

    def run(row: Sequence[Any], parameters: Sequence[Any]) -> Any:
        nonlocal latest
        found, lists = latest, (parameters[keys], parameters[values])
        if found[0] is not lists[0] or found[1] is not lists[1]:
            table = dict(zip(*([x for x in each if x is not None] for each in lists), strict=False))
            found = latest = *lists, table
        key = subject(row, parameters)
        return key if type(key) is Cause else found[2].get(key)

    return run


def _membership(subject: Prepared, kind: DataType, in_list: Parameter) -> Prepared:
    latest: tuple[Any, set[Any], bool | None] = None, set(), False

    def run(row: Sequence[Any], parameters: Sequence[Any]) -> Any:
        nonlocal latest
        value, items, found = subject(row, parameters), parameters[in_list.index], latest
        if type(value) is Cause:
            return value
        if not items:
            return False  # Even for NULL.
        if value is None:
            return None
        if found[0] is not items:
            members = {canonical(exact_number(item, in_list.type)) for item in items if item is not None}
            found = latest = items, members, None if None in items else False
        return True if canonical(exact_number(value, kind)) in found[1] else found[2]

    return run
