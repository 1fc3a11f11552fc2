"""Binds the functions and operators whose result depends on the `meanings` of their strings."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from crescando.common.lazy import lazy_import
from crescando.sql.postgres import meanings, rules
from crescando.sql.postgres.bound_values import Meaning
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.meanings import CITEXT, FOREIGN_MONEY, MONEY, source_type
from crescando.sql.postgres.types import FLOAT8, INT8, TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import Value, cast, converted, required, scalar, unified
from crescando.sql.tree import Node, binary, function, literal

if TYPE_CHECKING:
    from crescando.sql.postgres.overloads import bound, overloaded
else:
    lazy_import(globals(), "crescando.sql.postgres.overloads", "bound", "overloaded")

_OF_OTHER_TYPES = ("||", "lower", "upper", "length")
"""They have another meaning for ranges, paths and the like."""

_FLAGS_AT = {"regexp_match": 2, "regexp_split_to_array": 2, "regexp_replace": 3}
"""The searches that ignore the case of ``citext``, and the position of their flags."""


@rules.CALLS.on(*_OF_OTHER_TYPES)
def _refuse_other_type(name: str, arguments: Sequence[Value], _call: rules.Call) -> None:
    for each in arguments:
        if source_type(each) not in ("", CITEXT, MONEY):
            raise meanings.refusal(source_type(each), name)


@rules.CALLS.on("strpos", "position", "replace", "split_part", "starts_with", "string_to_array")
def _refuse_loose_search(name: str, arguments: Sequence[Value], _call: rules.Call) -> None:
    if meanings.rules_of(meanings.common(arguments)).is_loose:
        raise unsupported(
            f"{name} with a nondeterministic collation", 'Add COLLATE "C" to search for the exact string.'
        )


def _citext_of(arguments: Sequence[Value]) -> Meaning | None:
    """If ``citext`` overloads a call, return the meaning of its arguments as plain strings."""
    meaning = meanings.common(arguments[:2])
    return meanings.typed(meaning) if meaning and meaning.source_type == CITEXT else None


def _text(node: Node, meaning: Meaning | None = None) -> Value:
    return Value(node, TEXT, meaning=meaning)


def _in_case(name: str, value: Value, meaning: Meaning) -> Value:
    return _text(meanings.case_changed(name, converted(value, TEXT).node, meaning))


def _as_pattern(value: Value) -> Value:
    escaping = map(literal, ("([^a-zA-Z_0-9])", r"\\\1", "g"))
    return _text(function("regexp_replace", converted(value, TEXT).node, *escaping))


@rules.CALLS.on(*_FLAGS_AT)
def _search_in_citext(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    given, flags = arguments[: _FLAGS_AT[name]], arguments[_FLAGS_AT[name] :]
    has_only_flags = len(given) == _FLAGS_AT[name] and [x.type.is_integer for x in flags] in ([], [False])
    if not (has_only_flags and _citext_of(arguments)):
        return None
    # The last of two conflicting flags applies.
    own = binary(literal("i"), "||", converted(flags[0], TEXT).node) if flags else literal("i")
    return overloaded(name, [*given, _text(own)])


@rules.CALLS.on("strpos", "replace", "split_part", "translate")
def _of_citext(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    if (meaning := _citext_of(arguments)) is None or len(arguments) != (2 if name == "strpos" else 3):
        return None
    string, part, *rest = _text(converted(arguments[0], TEXT).node, meaning), *arguments[1:]
    if name == "strpos":
        return bound(name, [_in_case("lower", each, meaning) for each in (string, part)], call)
    if name == "replace":
        return overloaded("regexp_replace", [string, _as_pattern(part), *rest, _text(literal("gi"))])
    if name == "split_part":
        parts = overloaded("regexp_split_to_array", [string, _as_pattern(part), _text(literal("i"))])
        return parts and bound("[]", [parts, *rest], call)
    lowered = bound(name, [string, _in_case("lower", part, meaning), *rest], call)
    return lowered and bound(name, [lowered, _in_case("upper", part, meaning), *rest], call)


@rules.CALLS.on(*meanings.CASE_CHANGES)
def _case_change(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if len(arguments) != 1 or arguments[0].type.is_array or not meanings.rules_of(arguments[0].meaning).cases:
        return None
    return Value(meanings.case_changed(name, converted(arguments[0], TEXT).node, arguments[0].meaning), TEXT)


@rules.CALLS.on("casefold")
def _casefold(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    if len(arguments) == 1 and name in meanings.rules_of(arguments[0].meaning).cases:
        return _case_change(name, arguments, call)
    return bound("lower", arguments, call)


@rules.CALLS.on(*meanings.EXTREMES)
def _extreme(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    meaning = meanings.common(arguments)
    if meaning is None or not meanings.has_key(meaning, is_ordered=True):
        return None
    values, kind = unified(arguments, name.upper())
    if not meanings.has_strings(kind) or (name in ("min", "max") and len(arguments) != 1):
        return None
    keys = [meanings.reversible_key(each, meaning) for each in values]
    result = kind if kind.name == "bpchar" or kind.is_array or name in ("least", "greatest") else TEXT
    return meanings.restored(call(name, keys), result, meaning)


def _cents(value: Value) -> Value:
    return Value(function("money_cents", scalar(value).node), INT8)


@rules.CALLS.on("sum", "+", "-", "*", "/")
def _of_money(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    if FOREIGN_MONEY in map(source_type, arguments):
        raise meanings.refusal(FOREIGN_MONEY, name)
    meaning = next((each.meaning for each in arguments if source_type(each) == MONEY), None)
    if meaning is None:
        return None
    amounts = [source_type(each) == MONEY or each.type == UNKNOWN for each in arguments]
    if name == "sum" and len(arguments) == 1:
        return meanings.restored(cast(call(name, [_cents(arguments[0])]), INT8).node, TEXT, meaning)
    is_scaled = (name, amounts) in (("*", [True, False]), ("*", [False, True]), ("/", [True, False]))
    is_quotient = name == "/" and [source_type(each) for each in arguments] == [MONEY, MONEY]
    if not (is_scaled or is_quotient or (name in ("+", "-") and amounts == [True, True])):
        raise meanings.refusal(MONEY, f"this use of {name}")
    a, b = (_cents(each) if is_amount else each for each, is_amount in zip(arguments, amounts, strict=True))
    if a.type.is_integer and b.type.is_integer and not is_quotient:
        return meanings.restored(binary(a.node, name, b.node), TEXT, meaning)
    result = bound(name, [required(each, FLOAT8, name) for each in (a, b)], call)
    if result is None or is_quotient:
        return result
    return meanings.restored(converted(result, INT8).node, TEXT, meaning)


@rules.CASTS.on("number")
def _amount(value: Value, kind: Type) -> Value | None:
    if source_type(value) == FOREIGN_MONEY:
        raise meanings.refusal(FOREIGN_MONEY, f"a cast to {kind}")
    if source_type(value) != MONEY or kind.name != "numeric":
        return None
    digits = function("translate", value.node, *map(literal, ("$,", "")))
    return converted(converted(Value(digits, TEXT), Type("numeric", 19, 2)), kind)
