"""Binds the JSON functions that take values of any type or return sets, and the comparisons and casts."""

from collections.abc import Sequence
from functools import partial
from json import dumps
from typing import Any

from msgspec.structs import replace

from crescando.compute.functions.json_members import MEMBERS_MAX
from crescando.errors import PostgresError
from crescando.sql.postgres import arrays, json_records, literals, meanings, rows, rules
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.overloads import bound, is_implicit, overloaded
from crescando.sql.postgres.types import BOOL, BYTEA, INT4, NUMERIC, RECORD, TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import (
    Value,
    assigned,
    cast,
    converted,
    invoked,
    keyed,
    padded,
    parameter,
    range_checked,
    scalar,
    unified,
)
from crescando.sql.tree import Node, binary, function, literal

JSON, JSONB = Type("json"), Type("jsonb")

_STRUCTURED = ("record", "array", "json")


def _both(*suffixes: str) -> list[str]:
    return [f"{kind}_{suffix}" for kind in ("json", "jsonb") for suffix in suffixes]


def _type_of(function: str) -> Type:
    return JSONB if "jsonb" in function else JSON


def _constant(string: str) -> Value:
    return Value(literal(string), TEXT)


def _text(value: Value) -> Value:
    if value.type.category == "network":  # Its cast always appends the prefix length, unlike its output.
        return cast(value.node, TEXT)
    return converted(range_checked(padded(scalar(value))), TEXT)


def _strings(values: Sequence[Value]) -> Value:
    return Value.of(TEXT.array, items=list(map(_text, values)))


def _when(*branches: tuple[Node, Node]) -> Node:
    return Node("case", ifs=[Node("if", this=test, true=result) for test, result in branches])


# Comparisons and casts


def _require_order(kind: Type) -> None:
    if kind.name == "json":
        raise PostgresError("42883", "type json has no comparison operators", hint="Cast it to jsonb.")


@rules.KEYS.on("json")
def _key(value: Value, is_ordered: bool) -> Value:
    _require_order(value.type)
    if is_ordered and value.meaning and meanings.rules_of(value.meaning).key:
        return invoked("collated_jsonb_sort_key", value, _constant(value.meaning.collation), result=BYTEA)
    if is_ordered:
        return invoked("jsonb_sort_key", value, result=BYTEA)
    return invoked("jsonb_canonical", value, result=JSONB)


@rules.CALLS.on(*meanings.EXTREMES)
def _extreme(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    kinds = [each.type for each in arguments]
    if not {JSONB, JSONB.array} & set(kinds) or (name in ("min", "max") and kinds != [JSONB.array]):
        return None
    documents, kind = unified(arguments, name.upper())
    _require_order(kind)
    meaning = meanings.common(arguments)

    def tagged(document: Value) -> Value:
        key = keyed(replace(document, meaning=meaning), is_ordered=True)
        return invoked("collation_tagged", key, document, result=BYTEA)

    if kind.is_array:
        keys = [arrays.for_each("array_map", each, tagged, "", BYTEA.array) for each in documents]
        return converted(Value(function("collation_string", call(name, keys)), TEXT.array), kind)
    if meanings.rules_of(meaning).key:
        return Value(function("collation_string", call(name, list(map(tagged, documents)))), JSONB)
    return invoked("jsonb_extreme", Value(literal(name == "greatest"), BOOL), *documents, result=JSONB)


@rules.CASTS.on("json", "uuid")
def _cast(value: Value, kind: Type) -> Value | None:
    source = value.type
    if source == JSONB:
        if kind == BOOL:
            word = invoked("jsonb_scalar", value, _constant("boolean"), result=TEXT)
            return Value(binary(word.node, "=", literal("true")), BOOL)
        if kind.category == "number":
            digits = invoked("jsonb_scalar", value, _constant("number"), result=TEXT)
            return converted(converted(digits, NUMERIC) if kind.is_integer else digits, kind)
        return replace(value, type=kind) if kind == JSON else None
    if value.parameter and (source.category == "string" or (source, kind) == (JSON, JSONB)):
        # It remains a parameter, so that a comparison with a key remains a lookup.
        inputs, index = value.parameter
        return parameter(inputs, inputs.derive(partial(_checked, kind, index)), kind)
    return None


def _checked(kind: Type, index: int, parameters: list[Any], _session: object) -> Any:
    value = parameters[index]
    return literals.checked(kind, value) if isinstance(value, str) else value


# Paths


@rules.CALLS.on("[]", "[:]", "[]=")
def _subscript(symbol: str, operands: Sequence[Value], _call: rules.Call) -> Value | None:
    document, step = operands[:2]
    if document.type != JSONB:
        return None
    is_slice = len(operands) > 2 + (symbol == "[]=")
    if is_slice or not (is_implicit(step.type, INT4) or is_implicit(step.type, TEXT)):
        raise PostgresError("42804", "a subscript of jsonb must be one integer or string")
    if symbol == "[]":
        return overloaded("#>", [document, _strings([converted(step, TEXT)])])
    value = assigned(operands[2], JSONB, document.name)
    if step.type.is_integer:
        document = Value(function("coalesce", document.node, literal("[]")), JSONB)
    return invoked("jsonb_assign", document, converted(step, TEXT), value, result=JSONB)


@rules.CALLS.on(*_both("extract_path", "extract_path_text"))
def _extracted(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    kinds = [_type_of(name), *[TEXT] * (len(arguments) - 1)]
    if len(arguments) < 2 or not all(map(is_implicit, (each.type for each in arguments), kinds)):
        return None
    document, *steps = map(converted, arguments, kinds)
    return overloaded("#>>" if name.endswith("text") else "#>", [document, _strings(steps)])


_PATH_FUNCTIONS = ("exists", "match", "query", "query_array", "query_first")


@rules.CALLS.on("@?", "@@", *(f"jsonb_path_{x}{zone}" for x in _PATH_FUNCTIONS for zone in ("", "_tz")))
def _path_query(name: str, arguments: Sequence[Value], _call: rules.Call) -> None:
    if name != "@@" or arguments[0].type == JSONB:
        raise unsupported(f"the SQL/JSON path language ({name})", "Use ->, #>, @> or jsonb_array_elements.")


@rules.CALLS.on(*_both("populate_record", "populate_recordset"))
def _populated(name: str, _arguments: Sequence[Value], _call: rules.Call) -> None:
    raise unsupported(name, f"Use {name.replace('populate', 'to')} with a column definition list.")


@rules.CALLS.on(*json_records.NAMES)
def _record(_name: str, _arguments: Sequence[Value], _call: rules.Call) -> None:
    raise json_records.misplaced()


for _name, _last in {"set": {"create_if_missing": True}, "insert": {"insert_after": False}}.items():
    rules.PARAMETERS[f"jsonb_{_name}"] = {
        **dict.fromkeys(("jsonb_in", "path", "replacement")),
        **{key: literal(default) for key, default in _last.items()},
    }

# Builders


def _spelling(kind: Type) -> str:
    """Return how ``json_of`` treats the text form of a type."""
    if kind.name in ("json", "jsonb", "bool", "int2", "int4", "int8"):
        return "json"
    if kind.name in ("numeric", "float4", "float8"):
        return "number"
    return kind.name if kind.name in ("timestamp", "timestamptz") else "string"


def _shape(value: Value) -> Any:
    """Return how ``json_of_record`` converts the text form of a value."""
    meanings.require_plain_json(value)
    kind = value.type
    if kind.category == "array":
        return {"array": _shape(Value.of(kind.element))}
    if kind.fields is not None:
        return {"row": [[each.name, _shape(each)] for each in rows.fields_of(kind)]}
    return "bool" if kind == BOOL else _spelling(kind)


def _json(value: Value, comma: Value | None = None) -> Value:
    """Convert any value to ``json``. `comma` separates the members of a row or array."""
    meanings.require_plain_json(value)
    if value.type == RECORD and comma is None and 0 < len(value.items) <= MEMBERS_MAX:
        return _if_present(value, _of_members("row", _field_names(value), value.items))
    comma = comma or _constant(",")
    if value.type == RECORD:
        return _if_present(value, _object(_field_names(value), value.items, ":", comma))
    if rows.is_stored(value):
        return invoked("json_of_record", value, _constant(dumps(_shape(value))), comma, result=JSON)
    if value.type.fields is not None:
        return _json(arrays.for_each("array_map", value, _json, "json[]", JSON.array), comma)
    spelling = _spelling(value.type.element)
    if value.type.category == "array":
        if value.type.element.category == "network" and not value.is_listed:
            value = converted(value, TEXT)  # See `_text`.
        strings = _strings(value.items) if value.is_listed else converted(value, TEXT.array)
        return invoked("json_of_array", strings, _constant(spelling), comma, result=JSON)
    if spelling == "json":
        return Value(_text(value).node, JSON)
    return invoked("json_of", _text(value), _constant(spelling), result=JSON)


def _jsonb(value: Value) -> Value:
    """Convert any value to ``jsonb``. Only those parts are parsed that may have another spelling there."""
    if value.type == RECORD and 0 < len(value.items) <= MEMBERS_MAX:
        return _normal(_if_present(value, _of_members("jsonb", _field_names(value), value.items)))
    return _as_type(_json(value), JSONB, is_normal=_is_spelled_normally(value))


def _is_spelled_normally(value: Value) -> bool:
    """Return whether a value is the same string in ``json`` and ``jsonb``. A float can have an exponent."""
    if value.type == JSONB:
        return value.is_normal
    return value.type.category not in _STRUCTURED and not value.type.is_float


def _normal(document: Value) -> Value:
    return Value(document.node, JSONB, normal=document.node)


def _as_type(document: Value, kind: Type, *, is_normal: bool = False) -> Value:
    """Convert built ``json``, which may already have the text form of ``jsonb``."""
    if kind == JSON:
        return document
    return _normal(document if is_normal else converted(document, JSONB))


def _field_names(row: Value) -> list[Value]:
    return [_constant(each.name) for each in row.items]


def _if_present(row: Value, document: Value) -> Value:
    is_present = rows.presence(row)
    return Value(_when((is_present, document.node)), JSON) if is_present else document


def _of_members(style: str, keys: Sequence[Value], values: Sequence[Value]) -> Value:
    """Build an object with constant keys, or an array if there are none; see `json_members`."""
    convert = _jsonb if style == "jsonb" else _json
    for each in values:
        meanings.require_plain_json(each)
    members = [convert(each) if each.type.category in _STRUCTURED else each for each in values]
    layout = " ".join([style, *(_spelling(each.type) for each in members)])
    strings = (arrays.typed(_text(each)) for each in members)
    return invoked("json_of_members", _strings(keys), _constant(layout), *strings, result=JSON)


def _object(keys: Sequence[Value], values: Sequence[Value], colon: str, comma: Value) -> Value:
    members = _strings(list(map(_json, values)))
    return invoked("json_of_fields", _strings(keys), members, _constant(colon), comma, result=JSON)


def _object_key(value: Value) -> Value:
    if value.type.category in _STRUCTURED:
        raise PostgresError("22023", f"the key of a JSON object must be a scalar, not of type {value.type}")
    if _spelling(value.type).startswith("timestamp"):
        return invoked("json_text_at", _json(value), _strings([]), result=TEXT)
    return _text(value)


def _require_type(value: Value) -> None:
    if value.type == UNKNOWN:
        message = "could not determine polymorphic type because input has type unknown"
        raise PostgresError("42804", message, hint="Add a cast.")


@rules.CALLS.on("to_json", "to_jsonb")
def _to_json(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if len(arguments) != 1:
        return None
    _require_type(arguments[0])
    return _jsonb(arguments[0]) if name == "to_jsonb" else _json(arguments[0])


@rules.CALLS.on("array_to_json", "row_to_json")
def _composite(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if not arguments or arguments[0].type.category != ("record" if name == "row_to_json" else "array"):
        return None
    if len(arguments) == 1:
        return _json(arguments[0])
    if len(arguments) > 2 or not is_implicit(arguments[1].type, BOOL):
        return None
    is_pretty = converted(arguments[1], BOOL).node
    comma = _when((is_pretty, literal(",\n ")), (Node("not", this=is_pretty), literal(",")))
    return _json(arguments[0], Value(comma, TEXT))


@rules.CALLS.on(*_both("build_array"))
def _build_array(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value:
    kind = _type_of(name)
    if 0 < len(arguments) <= MEMBERS_MAX:
        return _as_type(_of_members(kind.name, [], arguments), kind, is_normal=True)
    elements = Value.of(JSON.array, items=list(map(_json, arguments)))
    return _as_type(built_array(elements), kind)


def built_array(elements: Value) -> Value:
    """Convert an array to ``json``, spaced as by ``json_build_array``."""
    return _json(elements, _constant(", "))


@rules.CALLS.on(*_both("build_object"))
def _build_object(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value:
    if len(arguments) % 2:
        raise PostgresError("22023", f"{name} takes alternating keys and values, an even number of arguments")
    kind, keys, values = _type_of(name), list(map(_object_key, arguments[::2])), arguments[1::2]
    if 0 < len(keys) <= MEMBERS_MAX and not any(x.key == "column" for key in keys for x in key.node.parts()):
        return _as_type(_of_members(kind.name, keys, values), kind, is_normal=True)
    return _as_type(_object(keys, values, " : ", _constant(", ")), kind)


# Aggregates and sets

rules.AGGREGATES.update(dict.fromkeys(_both("agg", "object_agg"), True))


def _collected(value: Value, call: rules.Call) -> Value:
    array = bound("array_agg", [value], call)
    assert array is not None
    return array


@rules.CALLS.on(*_both("agg"))
def _aggregate(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    if len(arguments) != 1:
        return None
    _require_type(value := arguments[0])
    if name == "jsonb_agg" and value.type == RECORD and _has_unique_names(value):
        documents = _collected(_text(_jsonb(value)), call)
        return _normal(invoked("json_of_array", documents, _constant("json"), _constant(", "), result=JSON))
    if value.type.category in ("record", "array"):
        array = invoked("json_of_lines", _collected(_text(_json(value)), call), result=JSON)
    else:  # It is converted afterwards, so that DISTINCT compares and sorts it by its own type.
        array = _json(_collected(padded(value), call), _constant(", "))
    return _as_type(array, _type_of(name), is_normal=_is_spelled_normally(value))


def _has_unique_names(row: Value) -> bool:
    """Return whether ``jsonb`` is known to keep all fields of a row, so that DISTINCT sees them."""
    names = {each.name for each in row.items if each.type.element.category != "record"}
    return len(names) == len(row.items)


@rules.CALLS.on(*_both("object_agg"))
def _object_aggregate(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    if len(arguments) != 2:
        return None
    pair = invoked("json_pair", _object_key(arguments[0]), _json(arguments[1]), result=TEXT)
    return _as_type(invoked("json_of_pairs", _collected(pair, call), result=JSON), _type_of(name))


@rules.SETS.on(*_both("each", "each_text", "array_elements", "array_elements_text", "object_keys"))
def _members(name: str, arguments: Sequence[Value]) -> list[Value] | None:
    kind, is_text = _type_of(name), name.endswith("text")
    if len(arguments) != 1 or not is_implicit(arguments[0].type, kind):
        return None
    document = converted(arguments[0], kind)
    if kind == JSONB and not document.is_normal:
        document = invoked("jsonb_input", document, result=kind)
    keys = invoked("json_keys", document, result=TEXT.array)
    if name.endswith("keys"):
        return [keys]
    operator, element = "json_values" if "each" in name else "json_elements", TEXT if is_text else kind
    values = invoked(operator, document, Value(literal(is_text), BOOL), result=element.array)
    return [replace(keys, name="key")] * ("each" in name) + [replace(values, name="value")]
