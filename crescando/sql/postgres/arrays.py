"""Builds and converts arrays. `families.arrays` binds their functions.

A constructor remains a list of items, and a parameter a Python list, until `scalar` needs the array itself.
That lets ``= ANY`` become IN. A vector is stored as its string. Elements of char(n) keep their padding.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.catalog.datatypes import DataType
from crescando.catalog.datatypes.array_literals import lower_bound, mapped, multidimensional, split_array
from crescando.compute.expressions.strings import format_value
from crescando.compute.functions.elementwise import COMMENT
from crescando.compute.functions.registry import NAMES, VARIADIC_MAX
from crescando.compute.statement.functions import OPERATORS
from crescando.errors import PostgresError
from crescando.sql.aggregates import ARRAY_OF_ROWS
from crescando.sql.constant import Numeral, normalise, to_stored
from crescando.sql.postgres import oids, rules, values
from crescando.sql.postgres.array_items import pinned_items
from crescando.sql.postgres.deferral import converts_in_utc
from crescando.sql.postgres.inputs import parser
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.scope import BoundQuery, numbered, selected_from
from crescando.sql.postgres.types import (
    BOOL,
    BPCHAR,
    FLOAT4,
    FLOAT8,
    INT2,
    INT4,
    INT8,
    NUMERIC,
    RECORD,
    TEXT,
    UNKNOWN,
    VARDECIMAL,
    Type,
)
from crescando.sql.postgres.values import NULL, LiteralSlot, Value, cast, converted, invoked, padded, scalar
from crescando.sql.tree import BINARY, Node, function, literal

_ELEMENT = Node("element")
_WIDER = {INT2: INT8, INT4: INT8, FLOAT4: FLOAT8}
_TRUTH = (_ELEMENT, "true"), (Node("not", this=_ELEMENT), "false")
_OPERATORS = {**BINARY, "div": "div", "dpipe": "concat", "is": "is_null"}
_FREE_OF_SESSION = ("number", "string", "bool", "bytea", "uuid", "json")
"""The categories whose literals mean the same in every session."""


def is_array(value: Value) -> bool:
    """Return whether a value is an array or a vector."""
    return value.type.category == "array"


def typed(value: Value) -> Value:
    """Return a value whose type the store knows without a context."""
    value = scalar(value)
    if value.node.key not in ("placeholder", "null"):
        return value
    return cast(value.node, VARDECIMAL if value.type == NUMERIC else value.type)


def whole(value: Value) -> Value:
    """Return an array or a vector as a stored array."""
    return typed(value if value.type.is_array else converted(value, value.type.element.array))


def element_type(kind: Type) -> Type:
    """Return the type in which an array stores its elements."""
    return VARDECIMAL if kind.name == "numeric" else kind.element


def element(node: Node, array: Type) -> Value:
    """Return an element that was read from an array."""
    if array.name == "bpchar":
        return Value(function("rtrim", node), array.element, shown=node)
    return Value(node, element_type(array))


def as_element(value: Value) -> Value:
    """Return a value exactly as an array stores it."""
    value = scalar(value)
    if is_array(value):
        raise multidimensional()
    kind = element_type(value.type)
    node = (converted(value, kind) if kind == VARDECIMAL else padded(value)).node
    if kind in _WIDER and node.key != "slot":  # The store would widen a NULL that is cast directly.
        return cast(cast(node, _WIDER[kind]).node, kind)
    is_exact = node.args["to"].value is kind.data_type if node.key == "cast" else kind.category != "number"
    return typed(Value(node, kind)) if is_exact else cast(node, kind)


def as_element_of(value: Value, array: Type) -> Value:
    """Like `as_element`, after an assignment to the type of the elements."""
    kind = array.element if array.length else element_type(array)
    if kind == BPCHAR:
        return replace(typed(converted(padded(value), TEXT)), type=kind)
    return as_element(converted(value, kind))


def of_items(items: Sequence[Value], kind: Type | None = None) -> Value:
    """Bind ``ARRAY[...]``. A cast around it supplies `kind`."""
    if any(map(is_array, items)):
        raise multidimensional()
    items = [scalar(each) if each.type == RECORD else each for each in items]
    return _listed(items, kind or values.common_type(items, "ARRAY").array)


def _listed(items: Sequence[Value], kind: Type) -> Value:
    def item(value: Value) -> Value:
        if kind.element == BPCHAR:
            return replace(converted(value, BPCHAR), shown=converted(padded(value), TEXT).node)
        if value.type.name == kind.name and not kind.length:
            return value
        return converted(value, kind.element)

    return Value.of(kind, "array", list(map(item, items)))


def of_rows(query: BoundQuery) -> Value:
    """Bind ``ARRAY(query)``."""
    if len(query.outputs) != 1:
        raise PostgresError("42601", "subquery must return only one column")
    tree, outputs = query.converted(lambda _, value: as_element(value))
    if not tree.args.get("from_"):  # The store would take a constant query for a single value.
        tree = selected_from(tree, numbered(outputs), numbered(outputs))
    return Value(function(ARRAY_OF_ROWS, Node("subquery", this=tree)), outputs[0].type.array, "array")


def with_items(
    array: Value, split: Callable[[LiteralSlot], list[LiteralSlot | None]] = pinned_items
) -> Value:
    """Return an array literal as a list of items, and any other array as it is."""
    if array.bare and array.bare.key == "slot":
        return _listed(_strings(split(array.bare.value[0])), array.type)
    return array


def _strings(items: Sequence[LiteralSlot | None]) -> list[Value]:
    return [NULL if each is None else values.string(each) for each in items]


def for_each(
    name: str, array: Value, body: Callable[[Value], Value], comment: str, result: Type = BOOL
) -> Value:
    """Call a function of `compute.functions.elementwise` with the expression that `body` binds."""
    array, others = whole(array), list[Node]()

    def words(node: Node) -> list[str]:
        if node is _ELEMENT:
            return ["$0"]
        if not any(each is _ELEMENT for each in node.parts()):
            others.append(node)
            return [f"${len(others)}"]
        if node.key == "cast":
            return [*words(node.this), f"::{node.args['to'].value.value}"]
        op, operands = _operation(node)
        if op not in OPERATORS:
            raise unsupported(f"this operation on the elements of {array.type}", "Use unnest.")
        return [*(word for each in operands for word in words(each)), f"{op}/{len(operands)}"]

    expression = literal(" ".join(words(body(element(_ELEMENT, array.type)).node)) + COMMENT + comment)
    others += [cast(NULL.node, result).node] * result.is_array
    return Value(function(name, array.node, expression, *others), result)


def _operation(node: Node) -> tuple[str, Sequence[Node]]:
    """Return the engine's operator for a node, and its operands."""
    if node.key == "function":
        return NAMES[node.this].operator if node.this in NAMES else node.this, node.expressions
    if node.key == "case":
        branches = [x for each in node.args["ifs"] for x in (each.this, each.args["true"])]
        return "case", [*branches, node.args.get("default") or NULL.node]
    operands = (node.this, None if node.key == "is" else node.expression, node.args.get("escape"))
    return _OPERATORS.get(node.key, node.key), node.expressions or list(filter(None, operands))


def _transformed(array: Value, body: Callable[[Value], Value], result: Type) -> Value:
    """Cast an array, given the conversion of an element."""
    array, node = whole(array), body(element(_ELEMENT, array.type)).node
    if (node.this if node.key == "cast" else node) is _ELEMENT and array.type.data_type is result.data_type:
        return Value(array.node, result)
    if result.enum:  # Its function takes arrays too, and follows ALTER TYPE.
        labels = converted(array, TEXT.array)
        return invoked("enum_value", labels, Value(literal(result.enum.argument), TEXT), result=result)
    written = oids.type_name(result.oid, result.field("", (0, 0)).typmod)
    return for_each("array_map", array, body, "bpchar[]" if result == BPCHAR.array else written, result)


def element_key(value: Value, *, is_ordered: bool = False) -> Value:
    """Return what an element is compared by."""
    return (
        Value(value.node, TEXT) if value.type.name == "bpchar" else values.keyed(value, is_ordered=is_ordered)
    )


def has_keys(kind: Type, *, is_ordered: bool = False) -> bool:
    """Return whether elements are compared by something other than their stored form."""
    return element_key(element(_ELEMENT, kind), is_ordered=is_ordered).node is not _ELEMENT


@rules.KEYS.on("array")
def keys(array: Value, is_ordered: bool) -> Value | None:
    """Return the array of the `element_key` of each element, if that is another array."""

    def key_of(each: Value) -> Value:
        return element_key(replace(each, meaning=array.meaning), is_ordered=is_ordered)

    key = key_of(element(_ELEMENT, array.type))
    if key.node is _ELEMENT:
        return whole(array) if is_ordered and not array.type.is_array else None
    return for_each("array_map", array, key_of, "", key.type.array)


def printable(array: Value) -> Value:
    """Return an array whose elements the store writes as the session does."""
    needs_session = array.type.element.is_alias or array.type.name in ("timestamptz", "bytea")
    return whole(converted(array, TEXT.array) if needs_session else array)


def explicitly(value: Value, kind: Type) -> Value:
    """Convert to an array as CAST does, which truncates strings."""
    if not kind.length or kind.element.category != "string":
        return converted(values.verbatim(value, kind), kind)
    array = with_items(converted(value, TEXT.array))
    if array.is_listed and len(array.items) <= VARIADIC_MAX:
        return Value.of(kind, items=[values.explicitly(each, kind.element) for each in array.items])
    return _transformed(array, lambda each: as_element(values.explicitly(each, kind.element)), kind)


@rules.CASTS.on("array")
def _cast(value: Value, kind: Type) -> Value | None:
    """Convert from or to an array. `scalar` passes the value's own type."""
    source = value.type
    if source == kind:
        return _built(value) if value.is_listed else _of_parameter(value)
    if source == UNKNOWN:
        return _of_literal(value.literal, kind) if value.literal and kind.is_array else None
    if not {source.category, kind.category} <= {"array", "string"}:
        return None
    if kind.category == "string":
        return converted(
            cast(printable(value).node, TEXT) if source.is_array else Value(value.node, TEXT), kind
        )
    if source.category == "array" and not source.is_array:
        return converted(invoked("array_of_vector", value, result=TEXT.array), kind)
    if not kind.is_array:
        array = converted(value if source.is_array else replace(value, type=kind), kind.element.array)
        return Value(function("array_to_string", whole(array).node, literal(" "), literal("")), kind)
    if not source.is_array:
        return converted(cast(typed(value).node, TEXT.array), kind)
    if value.is_listed and not (kind.length and value.items):
        return replace(_listed(value.items, kind), name=value.name)
    old, new = source.element, kind.element
    if value.parameter and not (kind.length or new.is_alias or new.enum) and _is_wider(old, new):
        return replace(value, type=kind)
    return _converted(whole(value), kind)


def _is_wider(old: Type, new: Type) -> bool:
    """Return whether IN can compare with the values of a parameter without converting them."""
    if old.category != new.category or new.name in ("date", "float4", "cidr", "bpchar"):
        return False
    if "timestamptz" in (old.name, new.name):
        return converts_in_utc()
    return old.is_integer or (not new.is_integer and old.is_float == new.is_float)


def _converted(array: Value, kind: Type) -> Value:
    old, new = array.type.element, kind.element
    if old.is_alias and new.category == "string":
        return converted(values.routine(f"_{old.name} output", cast(array.node, TEXT)), kind)
    if new.is_alias and old.category == "string":
        return values.routine(f"_{new.name} input", cast(array.node, TEXT))
    if old.category == "string" and new.category in ("number", "bool"):
        return converted(cast(cast(array.node, TEXT).node, kind.base), kind)

    # The store's binder does not see this expression, so it must name the engine's operators exactly.
    def convert(value: Value) -> Value:
        if new.name == "numeric" and new.length:
            sizes = literal(new.length), literal(new.scale)
            return Value(function("numeric_fit", converted(value, VARDECIMAL).node, *sizes), VARDECIMAL)
        if old.name == "numeric" and new.is_integer:
            return cast(function("numeric_round", value.node), new)
        if new.category == "string" and old == BOOL:
            words = (Node("if", this=x, true=literal(y)) for x, y in _TRUTH)
            value = Value(Node("case", ifs=list(words), default=cast(NULL.node, TEXT).node), TEXT)
        if new.category == "string" and new.length:
            value = Value(function("fit_length", converted(value, TEXT).node, literal(new.length)), TEXT)
        return as_element_of(value, kind)

    return _transformed(array, convert, kind)


def _of_literal(written: LiteralSlot, kind: Type) -> Value:
    own = kind.element
    if own.category in _FREE_OF_SESSION and not (own.length or own.is_alias):
        slot = written.slot(partial(_read, kind))  # Statements that differ only in it share their plan.
        return replace(cast(slot, kind), bare=slot)
    if lower_bound(split_array(written.pinned())) != 1:
        return converted(_of_literal(written, TEXT.array), kind)
    return replace(_listed(_strings(pinned_items(written)), kind), name="")


def _read(kind: Type, string: str) -> Node:
    array = split_array(string) if kind.name == "bpchar" else parser(kind.oid)(string)
    return literal(_string(kind.data_type, array))


def _string(kind: DataType, array: list[Any]) -> str:
    return format_value(to_stored(normalise(array), kind), kind)


def _of_parameter(value: Value) -> Value:
    assert value.parameter is not None
    inputs, index = value.parameter
    declared = inputs.parameters.get(index, value.type)
    kind = TEXT.array if declared.element.is_alias else declared
    derived = inputs.derive(partial(_parameter_string, index, kind, declared))
    return converted(cast(values.parameter(inputs, derived, TEXT).node, kind), value.type)


def _parameter_string(
    index: int, kind: Type, declared: Type, parameters: list[Any], _session: object
) -> str | None:
    if (array := parameters[index]) is None:
        return None
    return _string(kind.data_type, array if kind == declared else mapped(str, array))


def _built(array: Value) -> Value:
    kind, nodes = array.type, [each.bare or each.node for each in array.items]
    are_constants = all(x.key == "null" or (x.key == "slot" and x.start < 0) for x in nodes)
    if are_constants and not (nodes and kind.name == "bpchar"):
        constants = [x if x.key == "null" else values.rendered(x) for x in nodes]
        if all(each.key in ("literal", "null") for each in constants):
            exact = [x.value.exact if isinstance(x.value, Numeral) else x.value for x in constants]
            return cast(literal(_string(kind.data_type, exact)), kind)
    nodes, name = [as_element(each).node for each in array.items], "array_of"
    while name == "array_of" or nodes[1:]:
        parts = [nodes[n : n + VARIADIC_MAX] for n in range(0, len(nodes), VARIADIC_MAX)]
        nodes = [function(name, *x) if x[1:] or name == "array_of" else x[0] for x in parts]
        name = "array_cat"
    return Value(nodes[0], kind)
