"""Bind rows that are used as values: selected, aggregated, or chosen by CASE.

The engine has no row type, so the binder represents a row such as ``ROW(1, 'a b')`` in one of two ways:

- An *expanded* row has the type `RECORD`, and one expression per field in `Value.items`: ``1`` and ``'a b'``.
  Row constructors and references to a table's whole row begin in this form.
- A *stored* row is one string in PostgreSQL's text format: ``(1,"a b")``. `Type.fields` describes its fields.

`scalar` converts an expanded row when a single value is needed, and `expanded` converts it back. The strings
do not sort as the rows do, since ``(10)`` precedes ``(9)``, so sorting uses the function ``record_key``.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.sql.postgres import meanings, rules
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import BOOL, BYTEA, RECORD, TEXT, UNKNOWN, RowField, Type
from crescando.sql.postgres.values import (
    NULL,
    Value,
    cast,
    converted,
    invoked,
    keyed,
    padded,
    range_checked,
    scalar,
)
from crescando.sql.tree import Node, connected, function, literal

if TYPE_CHECKING:
    from crescando.compute.functions import records
    from crescando.sql.postgres import arrays
else:
    lazy_import(globals(), "crescando.compute.functions", "records")
    lazy_import(globals(), "crescando.sql.postgres", "arrays")

_SORTED_AS_TEXT = ("bool", "uuid", "date", "time", "timestamp")
"""The types, other than strings, whose text forms sort as their values do."""


def is_stored(value: Value) -> bool:
    """Return whether a value is a stored row, and not an array of them."""
    return value.type.fields is not None and not value.type.is_array


def fields_of(kind: Type) -> list[Value]:
    """Return the fields of a stored row, or of the elements of an array of them, without expressions."""
    return [replace(Value.of(each.type, each.name), meaning=each.meaning) for each in kind.fields or ()]


def presence(row: Value) -> Node | None:
    """Return the test that an expanded row is not itself NULL, or None if it never is."""
    if row.absence and row.absence.key != "literal":
        return Node("not", this=row.absence)
    # A NOT NULL column is also NULL in a grouping set that lacks the row.
    if required := next((each for each in row.items if each.is_required), None):
        return Node("not", this=_is_null(required.node))
    return None


def _is_null(node: Node) -> Node:
    return Node("is", this=node, expression=NULL.node)


def text_form(fields: Sequence[Value]) -> Value:
    """Return the text form of a row."""
    return invoked("record_of", arrays.of_items(list(map(_text, fields)), TEXT.array), result=TEXT)


def _text(field: Value) -> Value:
    """Return the text form of a field. It can differ from a cast: a boolean is ``t``, not ``true``."""
    if field.type == BOOL:
        return Value(function("left", converted(field, TEXT).node, literal(1)), TEXT)
    if field.type.category == "network":
        return cast(field.node, TEXT)
    return converted(range_checked(padded(field)), TEXT)


def _stored(row: Value) -> Value:
    if row.node.key == "tuple":  # The operand of a comparison has no items.
        raise unsupported("a value of type record in this place")
    items = list(map(arrays.typed, row.items))
    node = text_form(items).node
    if is_present := presence(row):
        node = Node("case", ifs=[Node("if", this=is_present, true=node)])
    fields = tuple(
        RowField(old.name, new.type, new.meaning) for old, new in zip(row.items, items, strict=True)
    )
    return Value(node, RECORD._replace(fields=fields), row.name)


def expanded(value: Value) -> Value:
    """Convert a stored row to an expanded row. Return any other value unchanged."""
    if not is_stored(value):
        return value
    strings, items = function("record_fields", value.node), []
    for n, field in enumerate(fields_of(value.type), 1):
        string = Value(function("array_get", strings, literal(n)), TEXT)
        item = replace(string, type=field.type) if is_stored(field) else converted(string, field.type)
        items.append(replace(item, name=field.name, meaning=field.meaning))
    return replace(Value.of(RECORD, items=items), absence=_is_null(value.node))


def fields_tested(value: Value, *, are_null: bool) -> Node:
    """Bind IS NULL or IS NOT NULL for a row. Each is true only if it is true of every field."""
    row = expanded(value)
    tests = [_is_null(scalar(each).node) for each in row.items]
    if are_null:  # The fields of the null value are null too.
        return connected("and", tests) if tests else row.absence or literal(True)
    return Node("not", this=connected("or", tests) if tests else row.absence or literal(False))


def _is_same(a: Type, b: Type) -> bool:
    """Return whether a text form means the same in two types."""
    if a.fields is None or b.fields is None:
        return (a.name, a.is_array, a.enum) == (b.name, b.is_array, b.enum)
    pairs = zip(a.fields, b.fields, strict=False)
    return len(a.fields) == len(b.fields) and all(
        x.name == y.name and _is_same(x.type, y.type) for x, y in pairs
    )


@rules.CASTS.on("record")
def _cast(value: Value, kind: Type) -> Value | None:
    """Convert from or to a row. `scalar` passes `RECORD` as both types."""
    if value.type == RECORD:
        return _stored(value) if kind == RECORD else converted(_stored(value), kind)
    if is_stored(value) and kind.category == "string":
        return converted(Value(value.node, TEXT), kind)
    if kind.fields is None or kind.is_array:
        return None
    if value.type == UNKNOWN and value.is_null:
        return replace(cast(NULL.node, kind), bare=NULL.node)
    if is_stored(value) and not _is_same(value.type, kind):
        raise unsupported("one result from rows whose fields differ in name or type", "Convert them to JSON.")
    return replace(value, type=kind) if is_stored(value) else None


# Comparisons


def comparison_kind(field: Value) -> str:
    """Return how ``record_key`` compares a field."""
    kind = field.type
    if kind.is_array or kind.enum or meanings.has_key(field.meaning, is_ordered=True):
        return meanings.UNORDERED
    if kind.category == "number" and not kind.is_alias:
        return records.NUMBER
    if kind.category == "string" or kind.name in _SORTED_AS_TEXT:
        return records.PADDED if kind.name == "bpchar" else records.STRING
    if kind == BYTEA:
        return records.BYTES
    return records.INSTANT if kind.name == "timestamptz" else meanings.UNORDERED


def is_spelled_freely(value: Value) -> bool:
    """Return whether equal values can have different text forms, as 1.0 and 1.00 do."""
    if value.type.fields is not None:
        return any(is_spelled_freely(x) or meanings.is_loose(x.meaning) for x in fields_of(value.type))
    return value.type.element.name in ("numeric", "float4", "float8", "interval", "json", "jsonb", "bpchar")


@rules.KEYS.on("record")
def _key(value: Value, is_ordered: bool) -> Value | None:
    if not is_stored(value) or not (is_ordered or is_spelled_freely(value)):
        return None
    kinds = key_kinds(
        fields_of(value.type), "sorting by" if is_ordered else "grouping by", is_ordered=is_ordered
    )
    return invoked("record_key", value, Value(literal(kinds), TEXT), result=BYTEA)


def ordering_keys(a: Value, b: Value) -> list[Node] | None:
    """Return keys that order two stored rows of one type. Comparing their fields would repeat each row."""
    if not (is_stored(a) and is_stored(b) and _is_same(a.type, b.type)):
        return None
    fields = [*fields_of(a.type), *fields_of(b.type)]
    # The text form of a date does not sort correctly in all years.
    if any(comparison_kind(x) == meanings.UNORDERED or x.type.category == "time" for x in fields):
        return None
    return [keyed(each, is_ordered=True).node for each in (a, b)]


def key_kinds(fields: Sequence[Value], operation: str, *, is_ordered: bool) -> str:
    """Return the second argument of ``record_key``, or refuse the operation."""
    kinds = ""
    for field in fields:
        kind = comparison_kind(field)
        is_plain = not (is_ordered or is_spelled_freely(field) or meanings.is_loose(field.meaning))
        if kind == meanings.UNORDERED and not is_plain:
            raise unsupported(f'{operation} a row with the field "{field.name}"', "List its fields.")
        kinds += records.STRING if kind == meanings.UNORDERED else kind
    return kinds


@rules.CALLS.on(*meanings.EXTREMES)
def _extreme(name: str, arguments: Sequence[Value], _call: rules.Call) -> None:
    if any(each.type.name == RECORD.name for each in arguments):
        raise PostgresError("0A000", f"{name} of rows is not supported", hint="Sort by their fields.")
