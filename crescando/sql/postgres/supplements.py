"""Binds the calls that PostgreSQL would reject, by the signatures of the store's own functions.

These rules apply only after those of PostgreSQL and the functions of a source, so no valid call changes its
meaning. The system catalogs do not list them.
"""

from collections.abc import Callable, Sequence

from crescando.compute.functions.registry import FAMILY_OF, NAMES, Function
from crescando.schema import ColumnDef, DataType
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.dialects import INTERVAL_UNITS
from crescando.sql.postgres import overloads
from crescando.sql.postgres.bound_values import resolved
from crescando.sql.postgres.families import time_casts
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.rules import Call
from crescando.sql.postgres.types import (
    BOOL,
    DATE,
    FLOAT8,
    INT8,
    INTERVAL,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    UNKNOWN,
    VARDECIMAL,
    Type,
    type_of,
)
from crescando.sql.postgres.values import Value, cast, converted, keyed, required, scalar
from crescando.sql.tree import literal

_FAMILIES = ("strings", "numbers", "datetimes", "fields")
"""The families of the registry whose documented functions are available under their own names."""

_ON_INSTANTS = ("extract_epoch", "add_micros", "micros_between")
"""The functions of timestamps that use no calendar. The others work on the session's local time."""

_ON_BITS = ("bitand", "bitor", "bitxor")
"""PostgreSQL has these for bit strings, as which it reads untyped arguments."""


def is_known(name: str) -> bool:
    """Return whether `bound` has a function of this name."""
    return name in _RULES or _registered(name) is not None


def bound(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    """Bind a call, or return None if the store has no such signature either."""
    return _RULES.get(name, _scalar)(name, arguments, call)


def _registered(name: str) -> Function | None:
    entry = NAMES.get(name)
    return entry if entry and entry.parameters and FAMILY_OF[entry.operator] in _FAMILIES else None


def _type(kind: DataType) -> Type:
    """Return the type of an argument or a result. The engine computes all integers in 64 bits."""
    return INT8 if kind.is_integer else type_of(ColumnDef("", kind)).base


def _scalar(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    """Bind a function of the registry, with the first of the signatures that fit best."""
    entry, given = _registered(name), [each.type for each in arguments]
    if entry is None or (name in _ON_BITS and set(given) == {UNKNOWN}):
        return None
    results = {
        tuple(map(_type, each.arguments)): _type(each.result)
        for each in entry.signatures
        if len(each.arguments) == len(given)
    }
    if not (matches := overloads.best_matches(list(results), given, overloads.is_lenient)):
        return None
    values, result = list(map(time_casts.typed, arguments, matches[0])), results[matches[0]]
    is_local = TIMESTAMPTZ in matches[0] and entry.operator not in _ON_INSTANTS
    if is_local:
        values = [converted(each, TIMESTAMP) if each.type.base == TIMESTAMPTZ else each for each in values]
    node = overloads.plain_call(name, values)
    return converted(Value(node, TIMESTAMP if is_local and result == TIMESTAMPTZ else result), result)


def _days_between(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    dates = [converted(each, DATE) if each.type.category == "time" else each for each in arguments]
    return _scalar(name, dates, call)


def _earlier(_name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    """Bind ``date_sub``, which subtracts days or an interval."""
    if len(arguments) != 2:
        return None
    start, amount = (
        converted(x, y) if x.type == UNKNOWN else x for x, y in zip(arguments, (DATE, INT8), strict=True)
    )
    if start.type.category != "time" or amount.type.category not in ("number", "interval"):
        return None
    return overloads.bound("-", (start, amount))


def _interval(name: str, arguments: Sequence[Value], _call: Call) -> Value:
    """Bind ``INTERVAL amount unit``, whose name includes the unit."""
    [amount], unit = arguments, name.partition(" ")[2]
    one = cast(literal("3 months" if unit == "quarter" else f"1 {unit}"), INTERVAL)
    amount = amount if amount.type.is_integer else required(amount, FLOAT8, "INTERVAL")
    product = overloads.bound("*", (one, amount))
    assert product
    return product


def _widened(_name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if len(arguments) != 1 or arguments[0].type.category not in ("number", "unknown"):
        return None
    return converted(arguments[0], VARDECIMAL)


def _boolean_extreme(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    return Value(call(name, arguments), BOOL) if [each.type for each in arguments] == [BOOL] else None


def _aggregate(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    """Bind an aggregate by its `AggregateSignature`."""
    entry, values = SIGNATURES[name], list[Value]()
    if not 0 <= len(entry.arguments) - len(arguments) <= entry.n_optional:
        return None
    for value, wanted in zip(arguments, entry.arguments, strict=False):
        if wanted is None:
            value = scalar(value)
        elif wanted is DataType.STRING and value.type.category != "bytea":
            value = converted(scalar(value), TEXT)
        elif not overloads.is_implicit(value.type, _type(wanted)):
            return None
        elif value.type == UNKNOWN or value.literal:
            value = converted(value, _type(wanted))
        values.append(value)
    if entry.has_constant and values[1:]:
        values[1] = Value(resolved(values[1].bare or values[1].node), values[1].type)
    elif values[1:]:  # The sort key of arg_min or arg_max.
        values[1] = keyed(values[1], is_ordered=True)
    if name == "quantile_disc" and keyed(values[0], is_ordered=True) is not values[0]:
        raise unsupported(f"{name} of these values", "Use percentile_disc.")
    node, first = call(name, values), values[0]
    if entry.result:
        return Value(node, _type(entry.result))
    # Only its length restores the padding of a char(n).
    return Value(node, first.type if first.type.name == "bpchar" else first.type.base, is_wide=first.is_wide)


_RULES: dict[str, Callable[[str, Sequence[Value], Call], Value | None]] = {
    **dict.fromkeys(("median", "total", "mode", "quantile_cont", "quantile_disc"), _aggregate),
    **dict.fromkeys(("arg_min", "arg_max", "string_agg", "group_concat"), _aggregate),
    **dict.fromkeys(("min", "max"), _boolean_extreme),
    **dict.fromkeys(("date_diff", "datediff"), _days_between),
    **dict.fromkeys((f"interval {unit}" for unit in INTERVAL_UNITS), _interval),
    "date_sub": _earlier,
    "widen": _widened,
}
