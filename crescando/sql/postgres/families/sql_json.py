"""Binds what `parser.sql_json` reads, and the strict and unique JSON aggregates, by the plain builders."""

from collections.abc import Sequence
from functools import reduce
from itertools import product

from crescando.compute.functions.registry import VARIADIC_MAX
from crescando.sql.postgres import operators, rules
from crescando.sql.postgres.overloads import bound, filtered, plain_call
from crescando.sql.postgres.types import BOOL, BYTEA, INT8, RECORD, TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import NULL, Value, converted, invoked, scalar
from crescando.sql.tree import Node, binary, connected, function, literal

_JSON, _JSONB = Type("json"), Type("jsonb")

_ON_NULL, _UNIQUE = (" null on null", " absent on null"), ("", " with unique keys")
_RETURNING = ("", " returning json", " returning jsonb")


def _names(*choices: Sequence[str]) -> list[str]:
    return list(map("".join, product(*choices)))


_AGGREGATES = [
    *_names(["json_arrayagg"], _ON_NULL, _RETURNING),
    *_names(["json_objectagg"], _ON_NULL, _UNIQUE, _RETURNING),
    *_names(["json", "jsonb"], ["_agg_strict"]),
    *_names(["json", "jsonb"], ["_object_agg"], ["_strict", "_unique", "_unique_strict"]),
]
rules.AGGREGATES.update(dict.fromkeys(_AGGREGATES, True))


def _built(name: str, *arguments: Value, call: rules.Call = plain_call) -> Value:
    value = bound(name, arguments, call)
    assert value is not None
    return value


def _result_type(name: str, values: Sequence[Value]) -> Type:
    """A constructor returns ``jsonb`` if a value has that type."""
    has_binary = " " in name and "returning" not in name and any(each.type == _JSONB for each in values)
    return _JSONB if has_binary or "jsonb" in name else _JSON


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


def _is_member(value: Value, kind: Type) -> Node:
    """Test whether an object that omits NULL keeps a value. One of type ``jsonb`` omits JSON's null too."""
    if kind == _JSONB and value.type in (_JSON, _JSONB):
        return binary(_built(f"{value.type.name}_typeof", value).node, "<>", literal("null"))
    return _is_present(value)


def _only_if(condition: Node, node: Node) -> Node:
    return Node("case", ifs=[Node("if", this=condition, true=node)])


def _without_nulls(brackets: str, members: Sequence[tuple[Node, Value]]) -> Value:
    """Join the members of an array or object whose conditions hold. Each is given in its own brackets."""
    strings = []
    for is_kept, enclosed in members:
        inner = function("left", function("substr", converted(enclosed, TEXT).node, literal(2)), literal(-1))
        strings.append(Value(_only_if(is_kept, inner), TEXT))
    comma, n_max = Value(literal(", "), TEXT), VARIADIC_MAX - 1
    while len(strings) > n_max:  # NULLIF keeps a group without members from adding a comma.
        group = _built("concat_ws", comma, *strings[:n_max]).node
        strings[:n_max] = [Value(function("nullif", group, literal("")), TEXT)]
    listed = _built("concat_ws", comma, *strings).node if strings else literal("")
    parts = literal(brackets[0]), listed, literal(brackets[1])
    return converted(Value(reduce(lambda a, b: binary(a, "||", b), parts), TEXT), _JSON)


@rules.CALLS.on(*_names(["json_array"], _ON_NULL, _RETURNING))
def _array(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value:
    values = list(map(_typed, arguments))
    if "absent" in name:
        document = _without_nulls("[]", [(_is_present(x), _built("json_build_array", x)) for x in values])
    else:
        document = _built("json_build_array", *values)
    return converted(document, _result_type(name, values))


@rules.CALLS.on(*_names(["json_object"], _ON_NULL, _UNIQUE, _RETURNING))
def _object(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value:
    values = list(map(_typed, arguments))
    kind, complete = _result_type(name, values), _built("json_build_object", *values)
    if "absent" not in name:
        return _finished(name, complete, kind)
    pairs = zip(values[::2], values[1::2], strict=True)
    members = [(_is_member(value, kind), _built("json_build_object", key, value)) for key, value in pairs]
    document = _without_nulls("{}", members)
    if "unique" in name or kind == _JSONB:  # The keys of omitted members are checked too.
        document = Value(_only_if(_is_present(_finished(name, complete, _JSON)), document.node), _JSON)
    return converted(document, kind)


@rules.CALLS.on(*_AGGREGATES)
def _aggregate(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    is_object, values = "object" in name, list(map(_typed, arguments))
    if len(values) != 1 + is_object:
        return None
    plain, kind = "json_object_agg" if is_object else "json_agg", _result_type(name, values)
    if "absent" not in name and "strict" not in name:
        return _finished(name, _built(plain, *values, call=call), kind)
    if is_object:  # A NULL key is an error, whatever its value.
        is_kept = connected("or", [_is_member(values[1], kind), Node("not", this=_is_present(values[0]))])
    else:
        is_kept = _is_present(values[0])
    document = _built(plain, *values, call=filtered(call, is_kept))
    if "unique" in name:  # The keys of omitted rows must be unique too.
        has_rows = _is_present(_finished(name, _built(plain, *values, call=call), _JSON))
    else:
        count = call("count", [Value(literal(1), INT8)])
        count.args.update(order=None, distinct=False)
        has_rows = binary(count, ">", literal(0))
    # The result is empty for rows that are all omitted, and NULL only without any.
    filled = function("coalesce", document.node, literal("{  }" if is_object else "[]"))
    return converted(Value(_only_if(has_rows, filled), _JSON), kind)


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
