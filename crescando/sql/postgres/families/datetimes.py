"""Binds the functions of dates and times that read the clock, take a zone, or have faster operators."""

from collections.abc import Sequence

from crescando.catalog.datatypes.temporal import fields
from crescando.catalog.datatypes.temporal.units import HOUR, MICROS, MINUTE, SECOND
from crescando.compute.functions.time_fields import SCALES
from crescando.compute.statement.functions import OPERATORS, TRUNC_UNITS
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.clock import LATER_CLOCKS, statement_start
from crescando.sql.postgres import overloads, rules
from crescando.sql.postgres.deferral import DEFERRED, converts_in_utc
from crescando.sql.postgres.families.intervals import parts
from crescando.sql.postgres.families.time_casts import (
    CATEGORIES,
    TIME,
    constant_of,
    in_zone,
    is_utc,
    session_zone,
    typed,
    zone_named,
)
from crescando.sql.postgres.literals import cast_node, exact, unsupported
from crescando.sql.postgres.rules import Call
from crescando.sql.postgres.types import (
    BOOL,
    DATE,
    FLOAT8,
    INT4,
    INTERVAL,
    NUMERIC,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    UNKNOWN,
    Type,
)
from crescando.sql.postgres.values import Inputs, Value, cast, converted, invoked
from crescando.sql.tree import Node, binary, function, literal

_CLOCKS = {
    **dict.fromkeys(
        ("now", "transaction_timestamp", "statement_timestamp", "current_timestamp"), TIMESTAMPTZ
    ),
    "localtimestamp": TIMESTAMP,
    "localtime": TIME,
    "current_date": DATE,
}
_TIMESTAMP_FIELDS: dict[str, Node | None] = dict.fromkeys(("year", "month", "mday", "hour", "min", "sec"))

rules.PARAMETERS.update(
    make_date=dict.fromkeys(("year", "month", "day")),
    make_time=dict.fromkeys(("hour", "min", "sec")),
    make_timestamp=_TIMESTAMP_FIELDS,
    make_timestamptz=_TIMESTAMP_FIELDS,
    make_interval=dict.fromkeys(
        ("years", "months", "weeks", "days", "hours", "mins", "secs"), Node("number", -1, "0")
    ),
)


def _now(kind: Type) -> Value:
    if kind == DATE and converts_in_utc():
        return Value(function("current_date"), DATE)
    return converted(Value(function("now"), TIMESTAMPTZ), kind)


@rules.CALLS.on(*_CLOCKS, "current_time")
def _clock(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if name == "current_time":
        raise unsupported("CURRENT_TIME, whose type is time with time zone,", "Use LOCALTIME.")
    if not arguments:
        return _now(_CLOCKS[name])
    digits = arguments[0].constant() if name in ("current_timestamp", "localtimestamp", "localtime") else None
    return None if digits is None else _now(_CLOCKS[name]._replace(length=min(digits, 6) + 1))


def clock_default(node: Node, kind: Type) -> Node | None:
    """Bind a default that is just the clock. The writer applies its zone and the column's precision."""
    node = node.unnest()
    if node.key == "cast" and node.args["to"].value in (kind, kind.base):
        node = node.this.unnest()
    own = _CLOCKS.get(node.this) if node.key == "function" else None
    if not own or node.this in LATER_CLOCKS or kind.category not in ("time", "clock"):
        return None
    if own == DATE:
        return function("current_date") if kind.category == "time" and not node.expressions else None
    has_precision = [each.value for each in node.expressions] in ([], ["6"], [str(kind.length - 1)])
    return function("now") if has_precision and (own != TIME or kind.base == TIME) else None


def later_clock(name: str, inputs: Inputs, *, is_embedded: bool) -> Value | None:
    """Bind a function without arguments if it reads a later time than ``now()``."""
    if name in LATER_CLOCKS and DEFERRED.get() == "default":
        return Value(function(name), TIMESTAMPTZ)
    # The server has its own clock_timestamp(), which advances during a statement.
    if name not in LATER_CLOCKS or (name == "clock_timestamp" and (inputs.is_stored or not is_embedded)):
        return None
    if inputs.is_stored:  # Other definitions can read only the time of the transaction.
        return _now(TIMESTAMPTZ)
    return cast(Node("placeholder", -1, inputs.derive(_statement_start)), TIMESTAMPTZ)


def _statement_start(_parameters: object, _session: object) -> object:
    return statement_start()


@rules.CALLS.on("date", "timestamptz")
def _conversion(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    return converted(arguments[0], Type(name)) if len(arguments) == 1 else None


@rules.CALLS.on("isfinite")
def _is_finite(_name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    """No infinite value exists, so only NULL is not finite."""
    if len(arguments) != 1 or arguments[0].type.category not in CATEGORIES:
        return None
    node = typed(arguments[0], arguments[0].type).node
    return Value(binary(node, "=", node), BOOL)


@rules.CALLS.on("make_interval")
def _make_interval(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    omitted = [Value(literal(0), INT4)] * (len(rules.PARAMETERS[name]) - len(arguments))
    return overloads.overloaded(name, [*arguments, *omitted])


@rules.CALLS.on("make_timestamptz")
def _make_instant(_name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if arguments[7:] or not (local := overloads.overloaded("make_timestamp", arguments[:6])):
        return None
    return in_zone(
        local, zone_named(arguments[6], "zone_or_offset_named") if arguments[6:] else session_zone().node
    )


def _timestamp_type(values: Sequence[Value]) -> Type | None:
    """Choose between the overloads for the two types of timestamps."""
    kinds = {each.type.base for each in values} - {UNKNOWN, DATE}
    return TIMESTAMP if kinds == {TIMESTAMP} else TIMESTAMPTZ if kinds <= {TIMESTAMP, TIMESTAMPTZ} else None


@rules.CALLS.on("age")
def _age(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if len(arguments) not in (1, 2) or not (kind := _timestamp_type(arguments)):
        return None
    ends = [_now(DATE), *arguments][-2:]
    return invoked(name, *(converted(converted(x, kind), TIMESTAMP) for x in ends), result=INTERVAL)


@rules.CALLS.on("overlaps")
def _overlaps(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if len(arguments) != 4:
        return None
    known = [each for each in arguments if each.type.category != "interval"]
    kind = _timestamp_type(known) or TIME
    if not all(overloads.is_implicit(each.type, kind) for each in (*known, *arguments[::2])):
        return None
    ends: list[Value] = []
    for each in arguments:
        shifted = each.type.category == "interval" and overloads.bound("+", (ends[-1], each))
        ends.append(shifted or typed(each, kind))
    return overloads.overloaded(name, ends)


def _with_zone(arguments: Sequence[Value], *kinds: Type) -> list[Value] | None:
    """Convert arguments of these types, and the name of a zone after them. Its default is the session's."""
    fit = all(map(overloads.is_implicit, (each.type for each in arguments), (*kinds, TEXT)))
    if not fit or len(arguments) - len(kinds) not in (0, 1):
        return None
    zone = Value(zone_named(arguments[-1]), TEXT) if len(arguments) > len(kinds) else session_zone()
    return [*map(typed, arguments, kinds), zone]


@rules.CALLS.on("date_add", "date_subtract")
def _shifted_in_zone(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if not (given := _with_zone(arguments, TIMESTAMPTZ, INTERVAL)):
        return None
    start, amount, zone = given
    if name == "date_subtract":
        amount = invoked("negate_interval", amount, result=INTERVAL)
    return invoked("shift_instant", start, amount, zone, result=TIMESTAMPTZ)


@rules.SETS.on("generate_series")
def _series(_name: str, arguments: Sequence[Value]) -> list[Value] | None:
    if len(arguments) == 4 and (given := _with_zone(arguments, TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL)):
        return [invoked("instant_series", *given, result=TIMESTAMPTZ.array)]
    if len(arguments) != 3 or not overloads.is_implicit(arguments[2].type, INTERVAL):
        return None
    if not (kind := _timestamp_type(arguments[:2])) or all(each.type == UNKNOWN for each in arguments):
        return None
    values = list(map(converted, arguments, (kind, kind, INTERVAL)))
    if kind == TIMESTAMP:
        return [invoked("timestamp_series", *values, result=kind.array)]
    return [invoked("instant_series", *values, session_zone(), result=kind.array)]


@rules.CALLS.on("date_trunc")
def _date_trunc(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    match [each.type.category for each in arguments]:
        case ["string" | "unknown", "time"]:
            kind = _timestamp_type(arguments[1:]) or TIMESTAMPTZ
            zone = [session_zone().node] * (kind == TIMESTAMPTZ)
        case ["string" | "unknown", "time" | "unknown", "string" | "unknown"]:
            kind, zone = TIMESTAMPTZ, [zone_named(arguments[2])]
        case _:
            return None
    unit, value = converted(arguments[0], TEXT).node, typed(arguments[1], kind).node
    if (word := constant_of(unit)) is not None:
        unit = literal(fields.precision_named(word, kind.name))
        if unit.value in TRUNC_UNITS and all(map(is_utc, zone)):
            return Value(function(name, unit, value), kind)
    return Value(function("truncate_instant" if zone else "truncate_timestamp", unit, value, *zone), kind)


@rules.CALLS.on("extract", "date_part")
def _extract(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    match [each.type.category for each in arguments]:
        case ["string" | "unknown", "time" | "clock" | "interval"]:
            word, value = constant_of(arguments[0].node), arguments[1]
        case _:
            return None
    is_float = name == "date_part"
    value = typed(value, TIMESTAMP if is_float and value.type == DATE else value.type.base)
    unit = "" if word is None else fields.field_named(word, value.type.name)
    if unit == "epoch" and value.type.category == "time":
        node = function("extract", literal(unit), value.node)
        return (
            cast(node, FLOAT8) if is_float else Value(_decimal(node) if value.type == DATE else node, NUMERIC)
        )
    if unit == "epoch" and is_float and value.type == INTERVAL:
        match parts(value.node, merges_days=False):
            case [None, days, Node() as time]:
                node = _quotient(time, SECOND)
                return Value(binary(node, "+", binary(days, "*", literal(86_400))) if days else node, FLOAT8)
    if not (number := unit and _field(unit, value)):
        return overloads.overloaded(name, (arguments[0], value))
    if not (scale := SCALES.get(unit)):
        return cast(number, FLOAT8) if is_float else Value(_decimal(number), NUMERIC)
    if not is_float:
        return Value(binary(_decimal(number), "*", exact(f"1e-{scale}")), NUMERIC)
    if unit == "epoch":
        return Value(_quotient(number, SECOND), FLOAT8)
    # PostgreSQL converts the fraction separately, which decides the last digit.
    whole = binary(binary(number, "/", literal(SECOND)), "*", literal(SECOND // 10**scale))
    return Value(binary(whole, "+", _quotient(binary(number, "%", literal(SECOND)), 10**scale)), FLOAT8)


def _decimal(node: Node) -> Node:
    return cast_node(node, DataType.decimal(DIGITS_MAX))


def _quotient(node: Node, divisor: int) -> Node:
    return binary(cast(node, FLOAT8).node, "/", literal(divisor))


def _field(unit: str, value: Value) -> Node | None:
    """Compute a field with integer operators, if there are any; in microseconds if it has a fraction."""
    if value.type.category == "time":
        local = value.node if value.type == DATE else converted(value, TIMESTAMP).node
        if unit in MICROS and MICROS[unit] <= SECOND:
            return function("micros_between", local, function("date_trunc", literal("minute"), local))
        return function("extract", literal(unit), local) if f"extract_{unit}" in OPERATORS else None
    node = converted(value, INTERVAL).node
    if unit == "epoch":
        months, _, micros = parts(node, merges_days=True) or (node, None, None)
        return None if months else micros
    is_plain = node.key == "function" and node.this in ("elapsed", "join_interval")
    _, days, micros = (is_plain and parts(node, merges_days=False)) or (None, None, None)
    if unit not in MICROS:
        return days or function("days_of", node) if unit == "day" else None
    micros = micros or function("micros_of", node)
    if unit == "minute":
        return binary(binary(micros, "%", literal(HOUR)), "/", literal(MINUTE))
    return binary(micros, "/", literal(HOUR)) if unit == "hour" else binary(micros, "%", literal(MINUTE))
