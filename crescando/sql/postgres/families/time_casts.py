"""Binds the casts of dates, times and intervals, and the conversions between time zones."""

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.catalog.datatypes.precisions import ROUNDING, with_precision
from crescando.catalog.datatypes.temporal import fields, zone_names
from crescando.catalog.datatypes.temporal.datetime_strings import RELATIVE
from crescando.catalog.datatypes.temporal.interval_strings import format_interval, read_interval
from crescando.catalog.datatypes.temporal.zones import zone_of
from crescando.catalog.sources import READERS_ZONE
from crescando.schema import DataType
from crescando.sql.clock import CLOCK
from crescando.sql.postgres import rules, zones
from crescando.sql.postgres.deferral import conversion_zone, converts_in_utc
from crescando.sql.postgres.inputs import parser
from crescando.sql.postgres.types import DATE, INTERVAL, TEXT, TIMESTAMP, TIMESTAMPTZ, UNKNOWN, Type
from crescando.sql.postgres.values import (
    Inputs,
    LiteralSlot,
    Value,
    cast,
    converted,
    parameter,
    resolved,
    string,
)
from crescando.sql.tree import Node, function, literal

TIME = Type("time")
CATEGORIES = ("time", "clock", "interval")

_RELATIVE = re.compile("|".join(RELATIVE))

_RESOLVERS = {"zone_named": zone_names.resolved, "zone_or_offset_named": zone_names.resolved_offset}


def constant_of(node: Node) -> str | None:
    """Return a string literal, and make the tree specific to it; return None for any other expression."""
    found = resolved(node).value if node.key in ("slot", "literal") else None
    return found if isinstance(found, str) else None


def typed(value: Value, kind: Type) -> Value:
    """Convert a value, and state the type of a parameter, which the store cannot infer from NULL."""
    value = converted(value, kind)
    return cast(value.node, kind) if value.node.key == "placeholder" else value


def _derived(inputs: Inputs, source: int | str, read: Callable[[str], Any], kind: Type) -> Value:
    """Return a value that the client reads from a parameter or a string at each execution."""
    return cast(parameter(inputs, inputs.derive(partial(_read_source, source, read)), kind).node, kind)


def _read_source(
    source: int | str, read: Callable[[str], Any], parameters: list[Any], _session: object
) -> Any:
    given = source if isinstance(source, str) else parameters[source]
    return None if given is None else read(given)


# Zones


@rules.IMPLICIT.on("zone")
def session_zone() -> Value:
    """Return the definition of the zone of the session that evaluates the expression."""
    return Value(literal(zones.definition(conversion_zone())), TEXT)


def zone_named(name: Value, resolver: str = "zone_named") -> Node:
    """Return the definition of the zone that a string or an interval names."""
    if name.type.category == "interval":
        return function("fixed_zone", name.node)
    name, resolve = converted(name, TEXT), _RESOLVERS[resolver]
    if (written := constant_of(name.node)) is not None:
        return literal(resolve(written))
    if name.parameter:
        return _derived(*name.parameter, resolve, TEXT).node
    return name.node if name.is_null else function(resolver, name.node)


def is_utc(zone: Node) -> bool:
    """Return whether a definition is known to have no offset."""
    return zone.key == "literal" and zone_of(zone.value).is_utc


def in_zone(value: Value, zone: Node) -> Value:
    """Convert an instant to its local time, or a local time to its instant."""
    name, kind = ("to_local", TIMESTAMP) if value.type.base == TIMESTAMPTZ else ("from_local", TIMESTAMPTZ)
    return cast(value.node, kind) if is_utc(zone) else Value(function(name, value.node, zone), kind)


@rules.CALLS.on("timezone")
def _at_time_zone(_name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    match [each.type.category for each in arguments]:
        case ["string" | "unknown" | "interval", "time" | "unknown"]:
            zone, value = arguments
            kind = TIMESTAMP if value.type.base == TIMESTAMP else TIMESTAMPTZ
            return in_zone(converted(value, kind), zone_named(zone))
        case ["time" | "unknown"]:  # AT LOCAL
            kind = TIMESTAMP if arguments[0].type.base == TIMESTAMP else TIMESTAMPTZ
            return in_zone(converted(arguments[0], kind), session_zone().node)
    return None


# Casts


@rules.CASTS.on(*CATEGORIES)
def _cast(value: Value, kind: Type) -> Value | None:
    source = value.type.base
    if kind.category not in CATEGORIES:
        if source == TIMESTAMPTZ and kind.category == "string" and not converts_in_utc():
            return converted(Value(function("local_string", value.node, session_zone().node), TEXT), kind)
        return None
    if kind.length:
        return _rounded(converted(value, kind.base), kind)
    if source == kind:
        return replace(value, type=kind)
    if source.category in ("string", "unknown"):
        return _parsed(value, kind)
    if (source, kind) == (TIME, INTERVAL):
        return Value(
            function("join_interval", literal(0), literal(0), function("since_midnight", value.node)), kind
        )
    if kind == TIME and source in (TIMESTAMP, TIMESTAMPTZ, INTERVAL):
        node = function("micros_of", value.node) if source == INTERVAL else typed(value, TIMESTAMP).node
        return Value(function("time_of_day", node), kind)
    if source.category == kind.category and TIMESTAMPTZ in (source, kind) and not converts_in_utc():
        return converted(
            in_zone(converted(value, TIMESTAMP) if source == DATE else value, session_zone().node), kind
        )
    return None


def _is_relative(text: str) -> bool:
    return _RELATIVE.search(text.lower()) is not None


def _parsed(value: Value, kind: Type) -> Value | None:
    """Read a constant in the client, which has the clock and the names of zones."""
    if value.node.key == "slot":
        written: LiteralSlot = value.node.value[0]
        # A definition keeps the time at which it was made, as in PostgreSQL.
        if kind != INTERVAL and written.inspected(_is_relative) and not written.inputs.is_stored:
            return _derived(written.inputs, written.pinned(), parser(kind.oid), kind)
        if value.type != UNKNOWN:
            is_now = kind != INTERVAL and written.inputs.is_stored and written.text.lower() == "now"
            if kind == TIMESTAMPTZ and conversion_zone() == READERS_ZONE and not is_now:
                return None  # Only its reader knows the zone.
            return converted(Value(function("now"), TIMESTAMPTZ) if is_now else string(written), kind)
    elif value.parameter and value.type != UNKNOWN:
        return _derived(*value.parameter, parser(kind.oid), kind)
    elif (
        (order := CLOCK.get().path.date_order) != "MDY" and kind.category == "time" and value.type != UNKNOWN
    ):
        return Value(function(f"ordered_{kind.name}", value.node, session_zone().node, literal(order)), kind)
    return None


def _rounded(value: Value, kind: Type) -> Value:
    if (digits := kind.length - 1) == 6 or value.is_null:
        return replace(value, type=kind)
    if value.bare and value.bare.key == "slot":
        written, render = value.bare.value
        bare = written.slot(partial(_rounded_literal, kind.data_type, digits, render))
        return replace(cast(bare, kind), bare=bare)
    return Value(function(ROUNDING[kind.data_type.value], value.node, literal(digits)), kind)


def _rounded_literal(kind: DataType, digits: int, render: Callable[[str], Node], written: str) -> Node:
    own: Any = kind.descriptor
    return literal(own.format(with_precision(kind, own.parse(render(written).value), digits)))


@rules.CALLS.on("interval fields")
def _interval_fields(_name: str, arguments: Sequence[Value], _call: rules.Call) -> Value:
    """Restrict an interval to fields such as ``day to second(2)``."""
    value, (names, _, digits) = arguments[0], arguments[1].node.value.rstrip(")").partition("(")
    unit = names.split()[-1].replace("second", "microsecond")
    if value.literal and value.type == UNKNOWN:
        span = fields.truncated_interval(unit, read_interval(value.literal.pinned(), names))
        result = string(LiteralSlot(value.literal.inputs, format_interval(span)))
    else:
        result = Value(
            function("truncate_interval", literal(unit), converted(value, INTERVAL).node), INTERVAL
        )
    result = converted(result, INTERVAL._replace(length=min(int(digits or 6), 6) + 1))
    return replace(result, name=value.name, is_name_weak=value.is_name_weak)
