"""Binds ``json[b]_to_record[set]``, whose columns the alias defines."""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.sql.postgres import arrays, overloads
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.sets import unnested
from crescando.sql.postgres.types import BOOL, TEXT, Type
from crescando.sql.postgres.user_types import Lookup, cast_to_defined
from crescando.sql.postgres.values import NULL, Value, converted, invoked
from crescando.sql.tree import Node, binary, function, literal

NAMES = ("json_to_record", "jsonb_to_record", "json_to_recordset", "jsonb_to_recordset")


def misplaced() -> PostgresError:
    """Return the error for such a function without column definitions, or the reverse."""
    message = "json[b]_to_record[set] must be in FROM with a column definition list, which nothing else takes"
    hint = "Write FROM jsonb_to_record(...) AS t(a integer), without WITH ORDINALITY."
    return PostgresError("42601", message, hint=hint)


def objects(name: str, arguments: Sequence[Value]) -> Value:
    """Return an output with the object of each row."""
    kind = Type(name.partition("_")[0])
    if len(arguments) != 1 or not overloads.is_implicit(arguments[0].type, kind):
        raise overloads.missing(name, arguments)
    document = converted(arguments[0], kind)
    if name.endswith("set"):
        document = unnested(
            invoked("json_elements", document, Value(literal(False), BOOL), result=kind.array)
        )
    return replace(document, name="object")


def member(document: Value, name: str, target: Node, binder: Lookup) -> Value:
    """Convert a member of an object to the type of its column."""
    # json_keys reports a document that is not an object.
    operands = _unless_null(function("json_keys", document.node), document), Value(literal(name), TEXT)
    value, string = (overloads.overloaded(symbol, operands) for symbol in ("->", "->>"))
    assert value is not None
    assert string is not None
    if target.args.get("fields"):
        raise unsupported(f'an interval with fields as the type of column "{name}"')
    if target.args.get("is_defined"):
        return cast_to_defined(
            _input(value, string, cast_to_defined(NULL, target, binder).type), target, binder
        )
    return _input(value, string, target.value)


def _input(value: Value, string: Value, kind: Type) -> Value:
    if kind.category == "json":
        string = _unless_null(string.node, value)
    elif kind.is_array:
        is_text = Value(literal(kind.element.category != "json"), BOOL)
        elements = converted(invoked("json_elements", value, is_text, result=TEXT.array), TEXT)
        is_array = binary(function("json_typeof", value.node), "=", literal("array"))
        branch = Node("if", this=is_array, true=elements.node)
        string = Value(Node("case", ifs=[branch], default=string.node), TEXT)
    elif kind.category == "string" and kind.length:
        # A cast would truncate, whereas the conversion of an array reports excess length.
        array = converted(invoked("array_of", string, result=TEXT.array), kind._replace(is_array=True))
        return arrays.element(function("array_get", array.node, literal(1)), array.type)
    return converted(string, kind)


def _unless_null(tested: Node, value: Value) -> Value:
    is_known = Node("not", this=Node("is", this=tested, expression=NULL.node))
    return Value(Node("case", ifs=[Node("if", this=is_known, true=value.node)]), value.type)
