"""Type names in column definitions and casts."""

from __future__ import annotations

from crescando.client.expressions.lexer import TYPES
from crescando.client.sql.tokens import Cursor
from crescando.errors import SpecError, SqlError
from crescando.schema import DIGITS_MAX, DataType

_TYPES = {
    **TYPES,
    **dict.fromkeys(("char", "character", "nchar", "nvarchar", "clob", "uuid"), "string"),
    **dict.fromkeys(("bytes", "blob", "bytea", "binary", "varbinary"), "bytes"),
    "int2": "int16",
    "int4": "int32",
    "float4": "float32",
    "float8": "float64",
    "dec": "decimal",
    "datetime": "timestamp_ntz",
}


def read_type(cursor: Cursor) -> DataType:
    """Consume a type name with its arguments."""
    token = cursor.peek()
    word = token.text.lower()
    if token.kind != "word":
        raise cursor.error("expected a type")
    if word not in _TYPES:
        known = ", ".join(dict.fromkeys(_TYPES.values()))
        raise cursor.unsupported(f"the type {word.upper()}", f"the types are {known}")
    if not any(map(cursor.accept, ("double precision", "character varying", "char varying"))):
        cursor.take()
    name, sizes = _TYPES[word], list[int]()
    while cursor.accept("," if sizes else "("):
        if not cursor.peek().text.isdecimal() or len(cursor.peek().text) > 10:
            raise cursor.error("expected an integer")
        sizes.append(int(cursor.take().text))
    if sizes:
        cursor.expect(")")
    if word == "timestamp" and not cursor.accept("with time zone") and cursor.accept("without time zone"):
        name = "timestamp_ntz"
    if len(sizes) > (2 if name == "decimal" else 1):
        raise SqlError(f"the type {word.upper()} has too many arguments", cursor.text, token.start)
    try:
        return DataType.decimal(*(sizes or (DIGITS_MAX, 3))) if name == "decimal" else DataType(name)
    except SpecError as error:
        raise SqlError(str(error), cursor.text, token.start) from None


_USUAL = {
    "bool": "boolean",
    "int8": "tinyint",
    "int16": "smallint",
    "int32": "integer",
    "int64": "bigint",
    "float32": "real",
    "float64": "double",
    "string": "text",
    "bytes": "blob",
}


def type_name(kind: DataType) -> str:
    """Return the usual SQL name of a type."""
    return _USUAL.get(kind.value, kind.value).upper()
