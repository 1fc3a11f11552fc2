"""PostgreSQL's operators."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from crescando.errors import PostgresError
from crescando.schema import DIGITS_MAX
from crescando.sql.postgres.literals import DAY_US, quoted, reader, unsupported
from crescando.sql.postgres.types import (
    APPROXIMATE,
    BOOL,
    BPCHAR,
    BYTEA,
    DATE,
    FLOAT4,
    FLOAT8,
    INT2,
    INT4,
    INT8,
    INTERVAL,
    NUMERIC,
    RECORD,
    TEXT,
    TIMESTAMP,
    UNKNOWN,
    Type,
)
from crescando.sql.postgres.values import (
    Level,
    Literal,
    Value,
    cast,
    check_length,
    common_type,
    converted,
    interval,
    number,
    scalar,
    unified,
)

_ONE = Value("1", INT4)


def _missing(a: Value, symbol: str, b: Value) -> PostgresError:
    return PostgresError("42883", f"operator does not exist: {a.type} {symbol} {b.type}", hint="Add a cast.")


def predicate(sql: str, level: Level = Level.COMPARISON) -> Value:
    """Return a boolean expression."""
    return Value(sql, BOOL, level)


def ignores_spaces(values: Sequence[Value]) -> bool:
    """Return whether strings are compared as ``character``, without their trailing spaces."""
    names = {each.type.name for each in values}
    return "bpchar" in names and names <= {"bpchar", "varchar", "unknown"}


def comparable(values: Sequence[Value], symbol: str) -> list[Value]:
    """Convert the first value and those that it is compared with."""
    first = next((each for each in values if each.type != UNKNOWN), None)
    for each in values:
        if first and each.type != UNKNOWN and each.type.category != first.type.category:
            raise _missing(first, symbol, each)
    kind = common_type(values, symbol).base
    if kind == RECORD:
        if len({len(each.items) for each in values}) > 1:
            raise PostgresError("42601", "unequal number of entries in row expressions")
        columns = [operands(column, symbol) for column in zip(*(x.items for x in values), strict=True)]
        return [Value(f"({', '.join(row)})", RECORD) for row in zip(*columns, strict=True)]
    if kind == INTERVAL:
        return [Value(microseconds(converted(each, kind)), INT8) for each in values]
    if kind.category in ("json", "array"):
        raise unsupported(f"comparison of {kind} values")
    if ignores_spaces(values):
        return [each if each.type.name == "bpchar" else converted(each, BPCHAR) for each in values]
    if kind.category == "string":
        kind = TEXT
    kind = NUMERIC if kind == APPROXIMATE else kind
    is_time = kind.category == "time"
    return [converted(each, kind) if each.type == UNKNOWN or is_time else each for each in values]


def operands(values: Sequence[Value], symbol: str) -> list[str]:
    """Return the SQL of the operands of a comparison, with bare literals where a column gives their type."""
    values = comparable(values, symbol)
    has_column = any(not each.bare and not each.parameter and "\0" not in each.sql[:1] for each in values[:2])
    return [(has_column and each.bare) or each.at(Level.SUM) for each in values]


def compared(a: Value, symbol: str, b: Value) -> Value:
    """Translate a comparison."""
    return predicate(f" {symbol} ".join(operands((a, b), symbol)))


def between(value: Value, low: Value, high: Value, negation: str) -> Value:
    """Translate BETWEEN, whose comparisons are typed separately."""
    if value.type.is_integer:  # Released programs can pass an untyped fraction beside a numeric bound.
        low, high = comparable((value, low, high), ">=")[1:]
    (x, a), (y, b) = operands((value, low), ">="), operands((value, high), "<=")
    if x == y:
        return predicate(f"{x} {negation}BETWEEN {a} AND {b}")
    return predicate(f"{negation}({x} >= {a} AND {y} <= {b})", Level.NOT)


def among(value: Value, items: Sequence[Value], *, is_negated: bool) -> Value:
    """Translate IN with a list."""
    constants = [each for each in items if each.literal or each.parameter]
    if value.type == FLOAT4 and len(constants) > 1 and all(x.type != FLOAT8 for x in constants):
        # Several constants take their common type with the value, whereas a single one is a double.
        items = [
            converted(x, FLOAT4) if x.literal or (x.parameter and x.type == NUMERIC) else x for x in items
        ]
    first, *rest = operands((value, *items), "=")
    return predicate(f"{first} {'NOT ' * is_negated}IN ({', '.join(rest)})")


def quantified(value: Value, symbol: str, array: Value, *, is_all: bool) -> Value:
    """Translate a comparison with ANY or ALL of an array."""
    if array.type == UNKNOWN:
        value = scalar(value)
        array = converted(
            array, Type("text" if value.type.name == "varchar" else value.type.name, is_array=True)
        )
    if not array.type.is_array:
        raise PostgresError("42809", "op ANY/ALL (array) requires array on right side")
    is_membership = symbol == ("<>" if is_all else "=")
    if array.parameter:
        if not is_membership:
            raise unsupported(f"{symbol} {'ALL' if is_all else 'ANY'} with an array parameter")
        array.parameter[0].checks.append(partial(_check_array, array.parameter[1]))
        tested = operands((value, Value("NULL", Type(array.type.name), bare="NULL")), symbol)[0]
        return predicate(f"{tested} {'NOT ' * is_all}IN {array.sql}")
    if not array.items:
        return Value("TRUE" if is_all else "FALSE", BOOL)
    if is_membership:
        return among(value, array.items, is_negated=is_all)
    check_length(len(value.sql) * len(array.items))
    tests = (compared(value, symbol, each).sql for each in array.items)
    return predicate((" AND " if is_all else " OR ").join(tests), Level.OR)


def _check_array(index: int, parameters: list[Any]) -> None:
    if parameters[index] is None:
        parameters[index] = [None]


def padded(value: Value) -> Value:
    """Restore the trailing spaces of a char(n), which the store omits."""
    if value.type.name == "bpchar" and value.type.length:
        return Value(f"rpad({value.sql}, {value.type.length})", TEXT)
    return Value(value.shown, TEXT) if value.shown else value


def chosen(choices: Sequence[Value], place: str, write: Callable[[Sequence[Value]], str]) -> Value:
    """Translate an expression that yields one of its operands, such as CASE."""
    values, kind = unified(choices, place)
    result = Value(write(values), kind, is_wide=kind.is_integer and any(each.is_wide for each in values))
    if kind == BPCHAR:
        result.shown = write([converted(padded(each), TEXT) for each in choices])
    return result


def like(value: Value, keyword: str, pattern: Value, escape: Value | None) -> Value:
    """Translate LIKE or ILIKE, where `keyword` may start with NOT."""
    if not {value.type.category, pattern.type.category} <= {"string", "unknown"}:
        raise _missing(value, keyword, pattern)
    if escape and not escape.literal:
        raise unsupported("an ESCAPE that is not a literal")
    character = escape.literal.pinned() if escape and escape.literal else "\\"
    # Only a pattern without ESCAPE becomes a range scan.
    is_plain = character == "\\" and pattern.literal and character not in pattern.literal.text
    suffix = f" ESCAPE {quoted(character)}" if character and not is_plain else ""
    if character == "\\" and pattern.parameter and pattern.parameter[1] < pattern.parameter[0].n_parameters:
        inputs, index = pattern.parameter
        inputs.patterns.append(index)
        suffix = Literal(inputs, suffix).marker(lambda clause: clause * inputs.has_escapes)
    return predicate(
        f"{padded(scalar(value)).at(Level.SUM)} {keyword} {scalar(pattern).at(Level.SUM)}{suffix}"
    )


def concatenated(a: Value, b: Value) -> Value:
    """Translate ``||``."""
    kinds = {a.type.category, b.type.category}
    kind = BYTEA if "bytea" in kinds and "string" not in kinds else TEXT
    if "json" in kinds and "string" not in kinds:
        raise unsupported("concatenation of JSON values")
    if not kinds & {"string", "unknown"} and kinds != {"bytea"}:
        raise _missing(a, "||", b)
    left, right = converted(a, kind), converted(b, kind)
    first = left.sql if left.level == Level.OTHER else left.at(Level.ATOM)
    return Value(f"{first} || {right.at(Level.ATOM)}", kind, Level.OTHER)


def negated(value: Value) -> Value:
    """Translate a prefix minus."""
    if value.type == INTERVAL:
        return _scaled(value, "-1")
    if value.type.category != "number":
        raise PostgresError("42883", f"operator does not exist: - {value.type}")
    if value.literal:
        return number(replace(value.literal, sign="" if value.literal.sign else "-"))
    return Value(f"-({value.sql})", value.type.base, Level.SIGN, is_wide=value.is_wide)


def arithmetic(a: Value, symbol: str, b: Value) -> Value:
    """Translate ``+``, ``-``, ``*``, ``/``, ``%`` and ``^``."""
    kinds = {a.type.category, b.type.category}
    if kinds == {"unknown"}:
        raise PostgresError("42725", f"operator is not unique: unknown {symbol} unknown", hint="Add a cast.")
    if kinds & {"time", "interval"}:
        return _temporal(a, symbol, b)
    if not kinds <= {"number", "unknown"}:
        raise _missing(a, symbol, b)
    kind = common_type((a, b), symbol).base
    if symbol == "^":
        kind = APPROXIMATE if kind.name == "numeric" else FLOAT8
        return Value(f"power({converted(a, FLOAT8).sql}, {converted(b, FLOAT8).sql})", kind)
    a, b = (
        converted(x, NUMERIC if kind == APPROXIMATE else kind) if x.type == UNKNOWN else x for x in (a, b)
    )
    if kind.is_float:
        if symbol == "%":
            raise _missing(a, symbol, b)
        kind = FLOAT4 if a.type == b.type == FLOAT4 else FLOAT8
        a, b = (converted(x, FLOAT8) if x.literal or x.parameter else x for x in (a, b))
    elif kind == APPROXIMATE and (parts := _one_quotient(a, symbol, b)):
        return _divided(*parts)
    elif kind == NUMERIC and symbol == "/":
        return _divided(a, b)
    level = Level.SUM if symbol in "+-" else Level.PRODUCT
    sql = f"{a.at(level)} {symbol} {b.at(level + 1)}"
    if kind == FLOAT4:
        return cast(sql, kind)
    is_wide = kind.is_integer and kind != INT8 and (symbol in "+-*" or a.is_wide or b.is_wide)
    return Value(sql, kind, level, is_wide=is_wide)


def _divided(a: Value, b: Value) -> Value:
    sql = f"{a.at(Level.PRODUCT)} / {b.at(Level.POWER)}"
    return Value(sql, APPROXIMATE, Level.PRODUCT, is_nearest=True, quotient=(a, b))


def _one_quotient(a: Value, symbol: str, b: Value) -> tuple[Value, Value] | None:
    """Return an exact dividend and divisor for arithmetic on quotients, so that it is rounded only once."""
    if symbol == "%" or (symbol == "/" and b.quotient):  # Inverting b would hide its division by zero.
        return None
    if any(x.type.is_approximate and not x.quotient for x in (a, b)):
        return None
    (p, q), (r, s) = a.quotient or (a, _ONE), b.quotient or (b, _ONE)
    if symbol == "/":
        r, s = s, r
    dividend = _exact(p, "*", r) if symbol in "*/" else _exact(_exact(p, "*", s), symbol, _exact(r, "*", q))
    divisor = _exact(q, "*", s)
    if dividend is None or divisor is None:
        return None
    return dividend, divisor


def _exact(a: Value | None, symbol: str, b: Value | None) -> Value | None:
    """Add, subtract or multiply, unless the types of the operands allow an overflow."""
    if a is None or b is None:
        return None
    if a is _ONE or b is _ONE:
        return b if a is _ONE else a
    if not (x := _digits(a)) or not (y := _digits(b)):
        return None
    whole, scale = (x[0] + y[0], x[1] + y[1]) if symbol == "*" else (max(x[0], y[0]) + 1, max(x[1], y[1]))
    if whole + scale > DIGITS_MAX:
        return None
    # Two integers would make the division an integer division.
    first = converted(a, NUMERIC) if a.type.is_integer and b.type.is_integer else a
    level = Level.PRODUCT if symbol == "*" else Level.SUM
    return Value(
        f"{first.at(level)} {symbol} {b.at(level + 1)}", Type("numeric", whole + scale, scale), level
    )


def _digits(value: Value) -> tuple[int, int] | None:
    """Return the maximum number of digits before and after the point, if it is known."""
    if value.literal:
        whole, _, fraction = reader(NUMERIC)(NUMERIC, value.literal.pinned()).partition(".")
        return len(whole), len(fraction)
    if value.type.length:
        return value.type.length - value.type.scale, value.type.scale
    return None if value.is_wide else {INT2: (5, 0), INT4: (10, 0)}.get(value.type)


def microseconds(value: Value) -> str:
    """Return the length of an interval, in which a month has 30 days."""
    months, micros = (each.sql for each in value.items)
    return micros if months == "0" else f"({months} * {30 * DAY_US} + {micros})"


def _scaled(value: Value, factor: str) -> Value:
    return interval(*("0" if each.sql == "0" else f"({each.sql} * {factor})" for each in value.items))


def _temporal(a: Value, symbol: str, b: Value) -> Value:
    order = ("time", "interval")
    if symbol in "+*" and b.type.category in order and order[0] != a.type.category != b.type.category:
        a, b = b, a
    if UNKNOWN in (a.type, b.type):
        known = (b if a.type == UNKNOWN else a).type
        if known == DATE and symbol == "+":
            raise PostgresError("42725", "operator is not unique: date + unknown", hint="Add a cast.")
        other = FLOAT8 if symbol in "*/" else INTERVAL if symbol == "+" else known
        a, b = (converted(x, other) if x.type == UNKNOWN else x for x in (a, b))
    pair = a.type.category, b.type.category
    if pair == ("interval", "number") and symbol in "*/":
        if b.type.is_integer and symbol == "*":
            return _scaled(a, b.at(Level.ATOM))
        if a.items[0].sql != "0":
            raise unsupported("a fraction of an interval with months")
        factor = converted(b, FLOAT8).at(Level.ATOM)
        return interval(
            "0", converted(Value(f"{a.items[1].sql} {symbol} {factor}", FLOAT8, Level.PRODUCT), INT8).sql
        )
    if symbol not in "+-":
        raise _missing(a, symbol, b)
    if pair == ("interval", "interval"):
        parts = zip(a.items, b.items, strict=True)
        return interval(*(x.sql if y.sql == "0" else f"({x.sql} {symbol} {y.sql})" for x, y in parts))
    if pair == ("time", "interval"):
        a = converted(a, TIMESTAMP) if a.type == DATE else a
        steps = zip(b.items, ("MONTH", "MICROSECOND"), strict=True)
        moves = "".join(f" {symbol} INTERVAL ({n.sql}) {unit}" for n, unit in steps if n.sql != "0")
        return Value(a.at(Level.SUM) + moves, a.type, Level.SUM)
    if a.type == DATE and b.type.is_integer:
        return Value(f"date_add({a.sql}, {'-' * (symbol == '-')}({b.sql}))", DATE)
    if pair != ("time", "time") or symbol != "-":
        raise _missing(a, symbol, b)
    a, b = comparable((a, b), symbol)
    if a.type == DATE:
        return Value(f"date_diff({a.sql}, {b.sql})", INT4)
    return interval("0", f"micros_between({a.sql}, {b.sql})")
