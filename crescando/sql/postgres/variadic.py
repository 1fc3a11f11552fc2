"""Binds calls whose last arguments are the elements of an array, as in ``concat(VARIADIC tags)``."""

from collections.abc import Sequence

from crescando.errors import PostgresError
from crescando.sql.postgres import arrays, functions
from crescando.sql.postgres.families import json
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.operators import arithmetic
from crescando.sql.postgres.overloads import is_implicit, missing, plain_call
from crescando.sql.postgres.types import TEXT
from crescando.sql.postgres.values import NULL, Value, converted
from crescando.sql.tree import literal


def called(name: str, arguments: Sequence[Value]) -> Value:
    """Bind a call with VARIADIC before its last argument."""
    *fixed, array = arguments
    document = json.JSONB if name.startswith("jsonb_") else json.JSON
    match name.replace("jsonb_", "json_"), fixed:
        case "json_extract_path" | "json_extract_path_text", [value] if is_implicit(value.type, document):
            return _call("#>>" if name.endswith("text") else "#>", converted(value, document), array)
        case _ if not arrays.is_array(array):
            raise PostgresError("42804", "VARIADIC argument must be an array", hint="Add a cast.")
        case "concat", []:
            return _call("array_to_string", array, Value(literal(""), TEXT))
        case "concat_ws", [separator]:
            return _call("array_to_string", array, separator)
        case "json_build_array", []:
            return converted(json.built_array(array), document)
        case "num_nonnulls", []:
            return _call("cardinality", _call("array_remove", array, NULL))
        case "num_nulls", []:
            return arithmetic(_call("cardinality", array), "-", called("num_nonnulls", arguments))
        case ("format", [_]) | ("json_build_object", []):
            array = arrays.with_items(array)
            if not array.is_listed:
                raise unsupported(f"VARIADIC with a computed array in {name}", "List the arguments.")
            return _call(name, *fixed, *array.items)
    raise missing(name, arguments)


def _call(name: str, *arguments: Value) -> Value:
    return functions.called(name, arguments, plain_call)
