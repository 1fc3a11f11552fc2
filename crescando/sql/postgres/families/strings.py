"""Binds the string functions and pattern operators that a signature alone does not describe."""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.compute.functions.registry import VARIADIC_MAX
from crescando.errors import PostgresError
from crescando.sql import bytea_output
from crescando.sql.clock import CLOCK
from crescando.sql.postgres import meanings, rules
from crescando.sql.postgres.overloads import bound, overloaded
from crescando.sql.postgres.types import BOOL, BYTEA, TEXT, Type
from crescando.sql.postgres.values import Value, converted, invoked, padded, scalar
from crescando.sql.tree import Node, function, literal


@rules.CALLS.on("~", "~*", "!~", "!~*")
def _matches(symbol: str, operands: Sequence[Value], _call: rules.Call) -> Value | None:
    if len(operands) != 2:
        return None
    meaning = meanings.of_match(*operands)
    ignores_case = "*" in symbol or (meaning and meaning.source_type == meanings.CITEXT)
    flags = [Value(literal("i"), TEXT)] if ignores_case else []
    test = overloaded("regexp_like", [replace(padded(operands[0]), meaning=meaning), operands[1], *flags])
    return Value(Node("not", this=test.node), BOOL) if test and "!" in symbol else test


@rules.SETS.on("regexp_matches", "regexp_split_to_table")
def _rows(name: str, arguments: Sequence[Value]) -> list[Value] | None:
    found = bound("regexp_split_to_array", arguments)
    if found and name == "regexp_matches":
        operator = found.node.this.replace("regexp_split_to_array", "regexp_match_list")
        found.node = function(operator, *found.node.expressions)
        found.items = [Value.of(TEXT.array)]
    return [found] if found else None


@rules.CALLS.on("^@")
def _starts_with(_symbol: str, operands: Sequence[Value], _call: rules.Call) -> Value | None:
    return overloaded("starts_with", operands)


@rules.CALLS.on("substr", "substring")
def _substring(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if len(arguments) != 3 or ((count := arguments[2].literal) and "-" not in count.sign + count.text):
        return None
    found = overloaded(name, arguments)
    if found and found.node.this == "substr":
        found.node = function("substr_for", *found.node.expressions)
    return found


@rules.CALLS.on("octet_length")
def _octets(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    return overloaded(name, list(map(padded, arguments)))


@rules.CALLS.on("quote_literal", "quote_nullable")
def _quoted(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    return overloaded(name, [converted(each, TEXT) for each in arguments])


@rules.CASTS.on("bytea")
def _escaped(value: Value, kind: Type) -> Value | None:
    if value.type == BYTEA and kind.category == "string" and CLOCK.get().path.escapes_bytes:
        return converted(invoked(bytea_output.ESCAPE, value, result=TEXT), kind)
    return None


def _printed(value: Value) -> Value:
    """Return a value as its type prints it, which for a few types is not its cast to text."""
    if value.type == BOOL:
        return Value(function("left", converted(value, TEXT).node, literal(1)), TEXT)
    if value.type == Type("inet"):
        value = overloaded("abbrev", [value]) or value
    return converted(padded(value), TEXT)


@rules.CALLS.on("format", "concat_ws")
def _assembled(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if len(arguments) > VARIADIC_MAX:
        raise PostgresError("54023", f"a function takes at most {VARIADIC_MAX - 1} values")
    return overloaded(name, [*arguments[:1], *map(_printed, arguments[1:])])


@rules.CALLS.on("concat")
def _concatenated(_name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    return _assembled("concat_ws", [Value(literal(""), TEXT), *arguments], call)


@rules.CALLS.on("string_agg")
def _aggregated(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    """Treat a NULL separator as empty. In the store's dialect, it makes the result NULL."""
    are_strings = all(each.type.category in ("string", "unknown") for each in arguments)
    if len(arguments) != 2 or not are_strings or arguments[1].literal:
        return None
    value, separator = map(scalar, arguments)
    separator = Value(function("coalesce", separator.node, literal("")), TEXT)
    return Value(call(name, [value, separator]), TEXT)
