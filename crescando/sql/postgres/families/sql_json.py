"""Binds what `parser.sql_json` reads, and the strict and unique JSON aggregates, by the plain builders."""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from itertools import product

from crescando.sql.postgres import operators, rules
from crescando.sql.postgres.overloads import bound, filtered, plain_call
from crescando.sql.postgres.types import BOOL, BYTEA, INT8, RECORD, TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import NULL, Value, converted, invoked, scalar
from crescando.sql.tree import Node, binary, function, literal

_JSON, _JSONB = Type("json"), Type("jsonb")

_ON_NULL, _UNIQUE = (" null on null", " absent on null"), ("", " with unique keys")
_RETURNING = ("", " returning json")


def _names(*choices: Sequence[str]) -> list[str]:
    return list(map("".join, product(*choices)))


_AGGREGATES = [
    *_names(["json_arrayagg"], _ON_NULL, _RETURNING),
    *_names(["json_objectagg"], _ON_NULL, _UNIQUE, _RETURNING),
    *_names(["json", "jsonb"], ["_agg_strict"]),
    *_names(["json", "jsonb"], ["_object_agg"], ["_strict", "_unique", "_unique_strict"]),
]
rules.AGGREGATES.update(_AGGREGATES)


def _built(name: str, *arguments: Value, call: rules.Call = plain_call) -> Value:
    value = bound(name, arguments, call)
    assert value is not None
    return value


def _result_type(name: str, values: Sequence[Value]) -> Type:
    """A constructor returns ``jsonb`` if a value has that type."""
    has_binary = " " in name and "returning" not in name and any(each.type == _JSONB for each in values)
    return _JSONB if has_binary or name.startswith("jsonb") else _JSON


def _finished(name: str, document: Value, kind: Type) -> Value:
    if "unique" in name:
        document = invoked("json_with_unique_keys", document, result=_JSON)
    return converted(document, kind)


def _typed(value: Value) -> Value:
    return scalar(value) if value.type == UNKNOWN else value


def _is_present(value: Value) -> Node:
    if value.type == RECORD:
        return operators.distinct(value, NULL)
    return Node("not", this=Node("is", this=scalar(value).node, expression=NULL.node))


def _only_if(condition: Node, node: Node) -> Node:
    return Node("case", ifs=[Node("if", this=condition, true=node)])


def _without_nulls(brackets: str, members: Sequence[tuple[Value, Value]]) -> Value:
    """Join the members of an array or object whose values are not NULL. Each is given in its own brackets."""
    strings = []
    for value, enclosed in members:
        inner = function("left", function("substr", converted(enclosed, TEXT).node, literal(2)), literal(-1))
        strings.append(Value(_only_if(_is_present(value), inner), TEXT))
    listed = _built("concat_ws", Value(literal(", "), TEXT), *strings).node if strings else literal("")
    parts = literal(brackets[0]), listed, literal(brackets[1])
    return converted(Value(reduce(lambda a, b: binary(a, "||", b), parts), TEXT), _JSON)


@rules.CALLS.on(*_names(["json_array"], _ON_NULL, _RETURNING))
def _array(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value:
    values = list(map(_typed, arguments))
    if "absent" in name:
        document = _without_nulls("[]", [(each, _built("json_build_array", each)) for each in values])
    else:
        document = _built("json_build_array", *values)
    return converted(document, _result_type(name, values))


@rules.CALLS.on(*_names(["json_object"], _ON_NULL, _UNIQUE, _RETURNING))
def _object(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value:
    values = list(map(_typed, arguments))
    if "absent" in name:
        pairs = zip(values[::2], values[1::2], strict=True)
        document = _without_nulls("{}", [(x, _built("json_build_object", key, x)) for key, x in pairs])
    else:
        document = _built("json_build_object", *values)
    return _finished(name, document, _result_type(name, values))


@rules.CALLS.on(*_AGGREGATES)
def _aggregate(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    is_object, values = "object" in name, list(map(_typed, arguments))
    if len(values) != 1 + is_object:
        return None
    plain, kind = "json_object_agg" if is_object else "json_agg", _result_type(name, values)
    if "absent" not in name and "strict" not in name:
        return _finished(name, _built(plain, *values, call=call), kind)
    document = _built(plain, *values, call=filtered(call, _is_present(values[-1])))
    # The result is empty for rows that are all omitted, and NULL only without any.
    count = call("count", [Value(literal(1), INT8)])
    count.args.update(order=None, distinct=False)
    filled = function("coalesce", document.node, literal("{  }" if is_object else "[]"))
    return _finished(name, Value(_only_if(binary(count, ">", literal(0)), filled), _JSON), kind)


def _string(value: Value) -> Value | None:
    """Return an operand that can hold JSON as a string."""
    if value.type == BYTEA:
        return _built("convert_from", value, Value(literal("UTF8"), TEXT))
    return converted(value, TEXT) if value.type.category in ("string", "unknown", "json") else None


@rules.CALLS.on(*_names(["is json "], ["value", "scalar", "array", "object"], _UNIQUE))
def _is_json(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    options = Value(literal(name.split()[2]), TEXT), Value(literal("unique" in name), BOOL)
    string = _string(arguments[0])
    return string and invoked("is_json", string, *options, result=BOOL)


@rules.CALLS.on(*_names(["json"], _UNIQUE), "json_serialize")
def _conversion(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if len(arguments) != 1 or not (string := _string(arguments[0])):
        return None
    document = _finished(name, converted(string, _JSON), _JSON)
    return converted(document, TEXT) if name == "json_serialize" else document


@rules.CALLS.on("json_scalar")
def _scalar(_name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    return _built("to_json", _typed(arguments[0])) if len(arguments) == 1 else None
