"""Converts literals and placeholder values to the typed parameters of a statement's shape.

The binder creates one `Slot` per parameter, and `fill` supplies the slots' values for each execution.

Invariants:

- A constant is typed once, by `type_constant`, from the operand that it is compared or combined with.
- A shape is reused for other values of the same Python types. A value that needs another shape raises
  `Rebind`.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from fractions import Fraction
from typing import Any

from msgspec import Struct

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.common.dates import dt
from crescando.errors import PredicateError, TypeMismatchError, counted
from crescando.expressions.exact import compared
from crescando.expressions.expression import Expr, InList, Literal, Placeholder, with_children
from crescando.schema import DIGITS_MAX, ColumnDef, DataType
from crescando.sql.column_input import input_of
from crescando.sql.constant import (
    INT64_MAX,
    INT64_MIN,
    Constant,
    StoredList,
    adapt,
    describe,
    normalise,
    parse_datetime,
    physical,
    to_stored,
    type_of,
    units_of,
    with_elements,
)
from crescando.sql.routines import SystemSession


class Unbound:
    """The value of a placeholder while a statement is only being prepared."""


UNBOUND = Unbound()


Value = Constant | Unbound
"""The value of a placeholder. A tuple is the list of an IN, or an array."""


Convert = Callable[[Constant], Constant]

NOW = Placeholder("\0now")
"""The current time is a parameter, so that no plan holds it and all replicas see one value."""


class Slot(Struct, frozen=True):
    """The source and type of one parameter of a shape.

    Attributes
    ----------
    kind : DataType
        The parameter's type.
    peer_type : DataType or None
        The type of the operand that the value is compared or combined with.
    target : ColumnDef or None
        The column that the value is assigned to, if any.
    source : Literal, Placeholder, or a tuple of constants and placeholders
    many : bool
        Whether the parameter is an IN list.
    is_fixed : bool
        Whether `source` has no placeholder.
    stored : object
        The physical value at the time of binding.
    convert : callable or None
        Applied to each value, or to a whole IN list, before it is typed.
    compute : callable or None
        Returns the physical value from several placeholders. `source` is one of them, and `NOW` if possible.
    """

    kind: DataType
    peer_type: DataType | None
    target: ColumnDef | None
    source: Any
    many: bool
    is_fixed: bool
    stored: Any
    convert: Convert | None = None
    compute: Callable[[Mapping[int | str, Value]], Any] | None = None


class Rebind(Exception):  # noqa: N818  # A signal between two functions, not an error.
    """The values do not fit the cached shape, so the statement must be bound again with them."""


def literal_type(kind: DataType) -> DataType:
    """Return the type of a constant that is combined with a `kind`: the widest of its family."""
    if kind.is_integer:
        return DataType.INT64
    if kind.is_decimal:
        return DataType.decimal(DIGITS_MAX, kind.scale)
    return DataType.FLOAT64 if kind.is_float else kind


def type_constant(value: Constant | Unbound, peer_type: DataType | None) -> tuple[DataType, Any]:
    """Return the type and physical value of a constant that is combined with an operand of `peer_type`.

    A malformed date or timestamp, or an integer beyond int64, raises `TypeMismatchError`.
    """
    if value is None or isinstance(value, Unbound):
        return (DataType.INT64 if peer_type is None else literal_type(peer_type)), None
    if peer_type is not None and peer_type.is_wide_decimal:
        with suppress(TypeMismatchError):
            return peer_type, to_stored(value, peer_type)
        peer_type = VARDECIMAL
    if peer_type is not None and (peer_type.is_packed or isinstance(value, tuple)):
        return peer_type, to_stored(value, peer_type)
    value = adapt(value, peer_type)
    if type(value) is dt.date and peer_type is not None and peer_type.is_timestamp:
        return peer_type, physical(dt.datetime.combine(value, dt.time()))
    if peer_type is DataType.TIMESTAMP and isinstance(value, dt.datetime):
        return peer_type, physical(value)  # Without a zone it is read as UTC, as a string is.
    if isinstance(value, str):
        if peer_type is DataType.TIMESTAMP:
            return peer_type, physical(parse_datetime(value))
        if peer_type is not None and peer_type.descriptor.parse:
            return peer_type, to_stored(value, peer_type)
        return DataType.STRING, physical(value)
    if peer_type is not None and (
        (peer_type.is_decimal and (type(value) is int or isinstance(value, Decimal)))
        or (peer_type.is_integer and isinstance(value, Decimal))
    ):
        units = units_of(value, peer_type.scale)
        if units is not None:
            return literal_type(peer_type), units
    if (
        peer_type is not None
        and peer_type.is_float
        and isinstance(value, int)
        and not isinstance(value, bool)
    ):
        exact = exact_float(value)
        if exact is not None:
            return DataType.FLOAT64, exact
    kind = type_of(value)
    assert kind is not None
    return kind, physical(value)


def type_list(values: Iterable[Constant], peer_type: DataType) -> tuple[tuple[Any, ...], bool]:
    """Return the physical values of an IN list, and whether any was dropped because it cannot match.

    A value that cannot be compared with `peer_type` raises `TypeMismatchError`.
    """
    if type(values) is StoredList:
        return tuple(values), False
    kind = literal_type(peer_type)
    if kind is DataType.INT64 and _are_int64(values):
        return tuple(values), False
    listed: list[Any] = []
    dropped = False
    for given in values:
        value = given if type(given) is str else compared(kind, given)
        if value is None:
            listed.append(None)
            continue
        if isinstance(value, tuple) and not kind.descriptor.element:
            raise TypeMismatchError(
                "one value of the IN list is itself a list; write IN ? or IN :name without parentheses"
            )
        if kind.is_number and isinstance(value, (int, float, Decimal)) and not isinstance(value, bool):
            number: int | float | None
            if kind.is_float:
                number = exact_float(value)
            else:
                number = _as_int64(value) if kind is DataType.INT64 else units_of(value, kind.scale)
            if number is None:
                dropped = True
            else:
                listed.append(number)
            continue
        own, stored = type_constant(value, peer_type)
        if own is not kind and kind.is_wide_decimal:
            dropped = True
            continue
        if own is not kind:
            is_nan = isinstance(value, float) and value != value
            hint = "; remove missing values first, in pandas with .dropna()" if is_nan else ""
            raise TypeMismatchError(
                f"IN cannot compare {peer_type.value} with {value!r}, which is {describe(value)}{hint}"
            )
        listed.append(kind.descriptor.canonical(stored) if kind.descriptor.canonical else stored)
    return tuple(listed), dropped


def _are_int64(values: Iterable[Any]) -> bool:
    """Return whether a list or tuple has only integers of 64 bits, without a call for each."""
    if type(values) not in (list, tuple) or set(map(type, values)) != {int}:
        return False
    return bool(min(values) >= INT64_MIN and max(values) <= INT64_MAX)


def _as_int64(value: int | float | Decimal) -> int | None:
    if isinstance(value, float) and not value.is_integer():  # Also NaN and the infinities.
        return None
    if isinstance(value, Decimal) and value != value.to_integral_value():
        return None
    return int(value) if INT64_MIN <= value <= INT64_MAX else None


def exact_float(value: int | float | Decimal) -> float | None:
    try:
        stored = float(value)
    except OverflowError:
        return None
    if isinstance(value, float):
        return stored
    return stored if math.isfinite(stored) and Fraction(stored) == value else None


def fit_column(value: Constant, column: ColumnDef) -> Any:
    """Return the physical value of a constant that is stored in `column`, or raise `TypeMismatchError`."""
    if value is None and not column.nullable:
        raise TypeMismatchError(
            f"column {column.name!r} is not nullable and cannot take NULL",
            sqlstate="23502",
            column=column.name,
        )
    try:
        rules, canonical = input_of(column), column.type.descriptor.canonical
        stored = rules.stored(value) if rules else to_stored(value, column.type)
        return (
            canonical(stored) if column.is_canonical and canonical and isinstance(stored, bytes) else stored
        )
    except TypeMismatchError as error:
        raise TypeMismatchError.of_value(column.name, None, str(error), error.sqlstate) from error


def list_values(source: Any, values: Mapping[int | str, Value]) -> tuple[Constant, ...]:
    """Return the constants of an IN list, with its placeholders replaced by `values`."""
    if isinstance(source, Placeholder):
        value = values.get(source.key, UNBOUND)
        if isinstance(value, Unbound):
            return ()
        if not isinstance(value, tuple):
            raise TypeMismatchError(f"{source!r} follows IN and takes a list, not {value!r}")
        return value
    listed: list[Constant] = []
    for each in source:
        value = values.get(each.key, UNBOUND) if isinstance(each, Placeholder) else each
        if not isinstance(value, Unbound):
            listed.append(value)
    return tuple(listed)


def fill(slots: Sequence[Slot], values: Mapping[int | str, Value]) -> tuple[Any, ...]:
    """Return an operation's parameters for a bound shape, or raise `Rebind` or `TypeMismatchError`."""
    return tuple([slot.stored if slot.is_fixed else _fill_slot(slot, values) for slot in slots])


def _fill_slot(slot: Slot, values: Mapping[int | str, Value]) -> Any:
    if slot.many:
        assert slot.peer_type is not None
        listed: Any = list_values(slot.source, values)
        if slot.convert is not None and type(listed) is not StoredList:
            listed = slot.convert(listed)
        stored, dropped = type_list(listed, slot.peer_type)
        if dropped and not stored:
            raise Rebind
        return stored
    if slot.compute is not None:
        return slot.compute(values)
    value = values[slot.source.key]
    if slot.convert is not None and not isinstance(value, Unbound):
        value = slot.convert(value)
    if slot.target is not None:
        return fit_column(value, slot.target) if not isinstance(value, Unbound) else None
    if type(value) is int and not INT64_MIN <= value <= INT64_MAX:
        raise Rebind
    kind, stored = type_constant(value, slot.peer_type)
    if kind is not slot.kind:
        raise Rebind
    return stored


def fill_slot(slot: Slot, value: object) -> Any:
    """Like `fill`, for one slot whose source is a placeholder."""
    return _fill_slot(slot, {slot.source.key: _bound_value(value)})


def bindings(
    keys: Sequence[int | str], params: Sequence[object] | Mapping[str, object]
) -> dict[int | str, Value]:
    """Return the caller's normalised value for each placeholder.

    Missing or surplus values raise `PredicateError`, and unsupported Python types `TypeMismatchError`.
    """
    given = by_key(params)
    if given.keys() != set(keys):
        missing = [key for key in keys if key not in given]
        extra = [key for key in given if key not in set(keys)]
        problem = (
            f"no value for parameter {missing[0]!r}"
            if missing
            else f"{extra[0]!r} is not a parameter of the statement"
            if isinstance(extra[0], str)
            else "remove the extra values"
        )
        raise PredicateError(
            f"the statement has {counted(len(keys), 'parameter')} and was given "
            f"{counted(len(given), 'value')}: {problem}"
        )
    return {key: _bound_value(given[key]) for key in keys}


def by_key(params: Sequence[object] | Mapping[str, object]) -> dict[Any, Any]:
    """Return parameter values by position or name; raise `PredicateError` for a lone value."""
    if type(params) is not tuple and isinstance(params, Mapping):
        return dict(params)
    if not isinstance(params, (str, bytes)):
        try:
            return dict(enumerate(params))
        except TypeError:
            pass  # Reported below.
    raise PredicateError(
        f"params must be a sequence or mapping of values, not {params!r}; write ({params!r},)"
    )


def _bound_value(value: object) -> Value:
    if value.__class__ in _PLAIN:
        return value  # type: ignore[return-value]
    if type(value) is int and INT64_MIN <= value <= INT64_MAX:
        return value
    if _are_int64(value):  # type: ignore[arg-type]
        return tuple(value)  # type: ignore[arg-type]
    if isinstance(value, (list, tuple, set, frozenset, range)) or (
        # A frame would yield its columns or their names.
        getattr(value, "shape", None)
        and not (isinstance(value, memoryview) or hasattr(type(value), "columns"))
    ):
        return with_elements(value, map(normalise, value))  # type: ignore[call-overload]
    return value if isinstance(value, SystemSession) else normalise(value)  # type: ignore[return-value]


_PLAIN = frozenset({str, float, bool, type(None), StoredList})


def with_values(expression: Expr, values: Mapping[int | str, Value]) -> Expr:
    """Return an expression with literals in place of its placeholders."""
    if isinstance(expression, Placeholder):
        return Literal(values[expression.key])
    if isinstance(expression, InList):
        return InList(with_values(expression.term, values), list_values(expression.values, values))
    return with_children(expression, lambda each: with_values(each, values))


def placeholders(expressions: Iterable[Expr]) -> tuple[int | str, ...]:
    """Return the distinct placeholder keys, in order of appearance."""
    found: dict[int | str, None] = {}
    for expression in expressions:
        _collect(expression, found)
    return tuple(found)


def _collect(expression: Expr, found: dict[int | str, None]) -> None:
    if isinstance(expression, Placeholder):
        found[expression.key] = None
    for child in expression.children():
        _collect(child, found)
    if isinstance(expression, InList):
        listed = (expression.values,) if isinstance(expression.values, Placeholder) else expression.values
        for each in listed:
            if isinstance(each, Placeholder):
                found[each.key] = None
