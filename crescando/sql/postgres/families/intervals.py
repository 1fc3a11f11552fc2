"""Binds the arithmetic of dates, times and intervals, and the aggregates of intervals.

A stored interval is packed. Where its parts are evident from its expression, as for a literal or a difference
of timestamps, the binder computes with those integers instead.
"""

from collections.abc import Sequence
from functools import lru_cache, partial, reduce
from typing import Any

from crescando.catalog.datatypes.temporal.interval_strings import parse_interval
from crescando.catalog.datatypes.temporal.units import DAY, MONTH_DAYS
from crescando.errors import PostgresError
from crescando.sql.postgres import overloads, rules
from crescando.sql.postgres.bound_values import LiteralSlot, Render, rendered, resolved
from crescando.sql.postgres.deferral import converts_in_utc
from crescando.sql.postgres.families.time_casts import CATEGORIES, TIME, session_zone, typed
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import DATE, FLOAT8, INT4, INT8, INTERVAL, TIMESTAMP, TIMESTAMPTZ, UNKNOWN
from crescando.sql.postgres.values import Value, common_type, converted, invoked
from crescando.sql.tree import Node, binary, function, literal

Parts = list[Node | None]
"""The months, days and microseconds of an interval; None for 0. A NULL interval has a NULL part."""

_SIZES = (MONTH_DAYS * DAY, DAY, 1)
_LITERAL_MAX = 1 << 58
"""The microseconds of a part of a literal, about 9,000 years, beyond which integers might overflow."""

_ORDER = ("time", "clock", "interval", "number", "unknown")
"""The order into which the operands of + and * are put."""


def _is_call(node: Node, *names: str) -> bool:
    return node.key == "function" and node.this in names


def _is_part(node: Node) -> bool:
    """Return whether a node is the slot for a part of an interval literal."""
    return node.key == "slot" and getattr(node.value[1], "func", None) in (_part, _multiple)


def _multiple(render: Render, factor: int, text: str) -> Node:
    return literal(render(text).value * factor)


def _times(node: Node, factor: int) -> Node:
    if node.key == "literal":
        return literal(node.value * factor)
    if factor == 1:
        return node
    if _is_part(node):
        written: LiteralSlot = node.value[0]
        return written.slot(partial(_multiple, node.value[1], factor))
    return binary(node, "*", literal(factor))


def _sum(nodes: Parts) -> Node | None:
    known = list(filter(None, nodes))
    if len(known) > 1 and all(each.key == "literal" or _is_part(each) for each in known):
        return literal(sum(resolved(each).value for each in known))
    return reduce(lambda a, b: binary(a, "+", b), known) if known else None


@lru_cache(maxsize=256)
def _amounts(render: Render, merges_days: bool, text: str) -> dict[int, int]:
    """Return the parts of a literal by their index in `Parts`; none if it is too large."""
    months, days, micros = span = parse_interval(render(text).value)
    if any(abs(n) * size > _LITERAL_MAX for n, size in zip(span, _SIZES, strict=True)):
        return {}
    span = (months, 0, days * DAY + micros) if merges_days else span
    return {index: n for index, n in enumerate(span) if n} or {2: 0}


def _part(render: Render, merges_days: bool, index: int, text: str) -> Node:
    return literal(_amounts(render, merges_days, text)[index])


def _literal_parts(node: Node, merges_days: bool) -> Parts | None:
    """Return the parts of a literal. Its slots serve any other literal that has the same ones."""
    if node.key == "literal":
        amounts = _amounts(literal, merges_days, node.value)
        found = {index: literal(n) for index, n in amounts.items()}
    else:
        written, render = node.value
        indexes = written.inspected(lambda text: tuple(_amounts(render, merges_days, text)))
        found = {index: written.slot(partial(_part, render, merges_days, index)) for index in indexes}
    return list(map(found.get, range(len(_SIZES)))) if found else None


def parts(node: Node, *, merges_days: bool) -> Parts | None:
    """Return the parts of an interval, if they are evident. `merges_days` counts days as microseconds."""
    if node.key == "cast" and node.this.key in ("slot", "literal"):
        constant = rendered(node.this) if node.this.key == "slot" else node.this
        return _literal_parts(node.this, merges_days) if isinstance(constant.value, str) else None
    if _is_call(node, "elapsed"):
        [total], day = node.expressions, literal(DAY)
        return (
            [None, None, total] if merges_days else [None, binary(total, "/", day), binary(total, "%", day)]
        )
    if _is_call(node, "join_interval") and all(x.equals(literal(0)) for x in node.expressions[:2]):
        return [None, None, node.expressions[2]]
    if _is_call(node, "multiply_interval", "divide_interval"):
        match parts(node.expressions[0], merges_days=False):
            case [None, None, Node() as time]:
                product = binary(time, "*" if node.this == "multiply_interval" else "/", node.expressions[1])
                return [None, None, converted(Value(product, FLOAT8), INT8).node]
    if not _is_call(node, "negate_interval", "repeat_interval", "add_intervals", "subtract_intervals"):
        return None
    if (first := parts(node.expressions[0], merges_days=merges_days)) is None:
        return None
    if node.this == "negate_interval":
        return [x and _times(x, -1) for x in first]
    if node.this == "repeat_interval":
        return [x and binary(x, "*", node.expressions[1]) for x in first]
    second, sign = (
        parts(node.expressions[1], merges_days=merges_days),
        1 if node.this == "add_intervals" else -1,
    )
    return second and [_sum([x, y and _times(y, sign)]) for x, y in zip(first, second, strict=True)]


def _shifted(start: Value, amount: Node) -> Value:
    kind = start.type.base
    if kind == TIME:
        return Value(function("shift_time", start.node, amount), kind)
    is_zoned = kind == TIMESTAMPTZ and not converts_in_utc()
    found = parts(amount, merges_days=not is_zoned)
    if found is None or (is_zoned and any(found[:2])):
        zone = [session_zone().node] * (kind == TIMESTAMPTZ)
        return Value(
            function("shift_instant" if zone else "shift_timestamp", start.node, amount, *zone), kind
        )
    node = typed(start, kind).node
    for name, count in (("add_months", found[0]), ("add_micros", found[2])):
        node = function(name, node, count) if count else node
    return Value(node, kind)


def _difference(a: Value, b: Value) -> Value:
    kind = common_type((a, b), "-").base
    a, b = typed(a, kind), typed(b, kind)
    if kind == DATE:
        return invoked("date_diff", a, b, result=INT4)
    if kind == TIME:
        micros = binary(function("since_midnight", a.node), "-", function("since_midnight", b.node))
        return Value(function("join_interval", literal(0), literal(0), micros), INTERVAL)
    return Value(function("elapsed", function("micros_between", a.node, b.node)), INTERVAL)


@rules.CALLS.on("+", "-", "*")
def _arithmetic(symbol: str, operands: Sequence[Value], _call: rules.Call) -> Value | None:
    categories = {each.type.category for each in operands}
    if len(operands) != 2 or categories.isdisjoint(CATEGORIES) or not categories.issubset(_ORDER):
        return None
    a, b = operands if symbol == "-" else sorted(operands, key=lambda x: _ORDER.index(x.type.category))
    if symbol == "+" and (a.type.base, b.type.base) in ((DATE, UNKNOWN), (TIME, TIME)):
        raise PostgresError("42725", f"operator is not unique: {a.type} + {b.type}", hint="Add a cast.")
    match a.type.category, symbol, b.type.category:
        case "interval", "*", "number" if b.type.is_integer:
            return invoked("repeat_interval", a, b, result=INTERVAL)
        case "time", "+" | "-", "number" if a.type == DATE and b.type.is_integer:
            return Value(
                function("date_add", a.node, b.node if symbol == "+" else Node("neg", this=b.node)), DATE
            )
        case _, "-", _ if categories - {"unknown"} in ({"time"}, {"clock"}):
            return _difference(a, b)
        case "time" | "clock", "+" | "-", "clock" | "interval" | "unknown":
            amount = converted(b, INTERVAL).node
            amount = amount if symbol == "+" else function("negate_interval", amount)
            return _shifted(converted(a, TIMESTAMP) if a.type == DATE else a, amount)
    return overloads.overloaded(symbol, (a, b))


@rules.OPERANDS.on("interval")
def _lengths(values: Sequence[Value]) -> list[Node] | None:
    # Computed operands come first, so that a literal beside a column can still become a parameter.
    ordered = sorted(values, key=lambda x: x.bare is not None)
    if not all(parts(x.node, merges_days=True) for x in ordered):
        return None
    found = filter(None, (parts(x.node, merges_days=True) for x in values))
    return [_sum([months and _times(months, _SIZES[0]), micros]) or literal(0) for months, _, micros in found]


@rules.CALLS.on("sum", "avg")
def _total(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    if len(arguments) != 1 or arguments[0].type.category not in ("interval", "clock"):
        return None
    value = converted(arguments[0], INTERVAL)
    count = call("count", [value])
    if count.args.get("distinct") and (array := overloads.bound("array_agg", [value], call)):
        total = function("sum_intervals", array.node)
    else:
        found = parts(value.node, merges_days=False)
        # Each part of a sum of intervals is NULL only if its own operand is.
        if found is None or _has_sum(value.node):
            found = [function(each, value.node) for each in ("months_of", "days_of", "micros_of")]
        else:
            count = call("count", [Value(next(filter(None, found)), INT8)])
        total = function(
            "join_interval", *(call("sum", [Value(x, INT8)]) if x else literal(0) for x in found)
        )
    return Value(total if name == "sum" else function("divide_interval", total, count), INTERVAL)


def _has_sum(node: Node) -> bool:
    return any(_is_call(each, "add_intervals", "subtract_intervals") for each in node.parts())


@rules.CALLS.on("min", "max")
def _extreme(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    if len(arguments) != 1 or not _is_call(node := arguments[0].node, "elapsed"):
        return None
    return Value(function("elapsed", call(name, [Value(node.expressions[0], INT8)])), INTERVAL)


def interpolated(interval: Node, fraction: Node, clauses: dict[str, Any], *, is_descending: bool) -> Node:
    """Return ``percentile_cont`` of intervals. `clauses` has the FILTER of the call."""
    is_elapsed = _is_call(interval, "elapsed")
    key = interval.expressions[0] if is_elapsed else interval
    order = Node("order", expressions=[Node("ordered", this=key, desc=is_descending, nulls_first=False)])
    ends = [function(name, key, fraction, order=order, **clauses) for name in ("value_below", "value_above")]
    if is_elapsed:
        ends = [function("elapsed", each) for each in ends]
    return function("interpolate_intervals", *ends, fraction, function("count", key, **clauses))


@rules.CALLS.on("earlier frame bound", "later frame bound")
def _frame_offset(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value:
    """Bind the offset of a RANGE frame, given its sort key."""
    key, offset = arguments
    if offset.type.category not in ("interval", "unknown") or key.type.category != "time":
        raise unsupported(f"RANGE with an offset of type {offset.type} for a column of type {key.type}")
    amount = resolved(converted(offset, INTERVAL).node)
    found = parts(amount, merges_days=True)
    if found is None or any(x and x.key != "literal" for x in found):
        amount = function("frame_offset", amount)
        found = [function(each, amount) for each in ("months_of", "days_of", "micros_of")]
    elif sum(x.value * size for x, size in zip(found, _SIZES, strict=True) if x) < 0:
        raise PostgresError("22013", "invalid preceding or following size in window function")
    if key.type.base == TIMESTAMPTZ and not converts_in_utc():
        found = [None, None, _distance(key, amount, is_later=name == "later frame bound")]
    units = ("MONTH", "DAY", "MICROSECOND")
    amounts = [function("interval", x, literal(unit)) for x, unit in zip(found, units, strict=True) if x]
    return Value(reduce(lambda a, b: binary(a, "+", b), amounts), INTERVAL)


def _distance(key: Value, amount: Node, *, is_later: bool) -> Node:
    """Return the microseconds from a row to its frame's bound, since a day can have 23 or 25 hours."""
    step = amount if is_later else function("negate_interval", amount)
    micros = function("shift_length", key.node, step, session_zone().node)
    found = parts(amount, merges_days=False)
    is_positive = found is not None and all(x.key == "literal" and x.value >= 0 for x in found if x)
    # An offset must not be NULL, even if the key is. `query.bind.frames` recognizes both forms.
    length = micros if is_later else Node("neg", this=micros)
    return function("greatest" if is_positive else "coalesce", length, literal(0))
