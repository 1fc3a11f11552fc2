"""The grammar of a column definition: its type, default and identity."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from crescando.client.expressions.expression import ColumnName, resolve
from crescando.constraints import Identity
from crescando.query.ddl import changes
from crescando.query.ddl.changes import Change
from crescando.query.ddl.constraints import read_constraint
from crescando.query.ddl.cursor import DdlCursor
from crescando.query.ddl.expressions import default_of
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.tokens import unquoted
from crescando.sql.type_names import read_declared_type, type_name

_SERIALS = {
    **dict.fromkeys(("smallserial", "serial2"), DataType.INT16),
    **dict.fromkeys(("serial", "serial4"), DataType.INT32),
    **dict.fromkeys(("bigserial", "serial8"), DataType.INT64),
}
_WIDER = {DataType.INT8: DataType.INT16, DataType.INT16: DataType.INT32, DataType.INT32: DataType.INT64}
# fmt: off
_AFTER_DEFAULT = (
    "not", "null", "primary", "unique", "check", "references", "constraint", "generated", "collate",
    "default", "auto_increment", "autoincrement", "comment", "on",
)
# fmt: on


@dataclass(frozen=True, slots=True)
class Column:
    """A parsed column. Its constraints are applied after all columns, since they can mention later ones."""

    name: ColumnName
    definition: ColumnDef
    constraints: list[Change]

    def added_to(self, schema: TableSchema) -> TableSchema:
        """Append the column. A name that differs only in case becomes a duplicate, unless it is quoted."""
        column = replace(self.definition, name=resolve(self.name, schema.column_names))
        schema = replace(schema, columns=(*schema.columns, column))
        if column.identity is None:
            return schema
        return changes.with_identity(schema, ColumnName(column.name), column.identity)


def read_column(cursor: DdlCursor) -> Column:
    """Consume a column definition."""
    name, constraints = cursor.name(), list[Change]()
    fields: dict[str, Any]
    if serial := cursor.accept(*_SERIALS):
        fields = {"type": _SERIALS[serial], "identity": Identity(), "declared": serial}
    else:
        fields = read_column_type(cursor)
    while True:
        label = cursor.name().name if cursor.accept("constraint") else ""
        if (constraint := read_constraint(cursor, label, name)) is not None:
            constraints.append(constraint)
        elif cursor.accept("not null"):
            fields["nullable"] = False
            cursor.accept("on conflict abort")
        elif cursor.peek().is_word("default", "generated", "autoincrement", "auto_increment"):
            if "default" in fields or "identity" in fields:
                raise cursor.error(f"column {name.name!r} can have only one default or identity")
            fields |= _read_source(cursor)
        elif cursor.accept("comment", "character set"):
            cursor.take()
        elif not (cursor.accept("null") or cursor.accept_collation()):
            break
    if cursor.peek().is_word("as"):
        raise cursor.unsupported("a generated column", "compute it in a view")
    return Column(name, ColumnDef(name.name, **fields), constraints)


def read_column_type(cursor: DdlCursor) -> dict[str, Any]:
    """Consume a type, and return the fields of `ColumnDef` that it sets."""
    if cursor.peek(1).text == ".":
        raise cursor.unsupported(f"the type {cursor.peek().text}.{unquoted(cursor.peek(2))}"[:200])
    if word := cursor.accept("json", "jsonb"):
        kind, declared = DataType.STRING, word
    else:
        kind, declared = read_declared_type(cursor)
    if kind.is_integer and cursor.accept("unsigned"):
        kind, declared = _WIDER.get(kind, kind), f"{type_name(kind).lower()} unsigned"
    if cursor.peek().text == "[" or cursor.peek().is_word("array"):
        raise cursor.unsupported("an array type", "store the elements in a table of their own")
    length = ColumnDef("", kind, declared=declared).string_type.length
    return {
        "type": kind,
        "declared": declared,
        "max_length": length if length and cursor.accept("enforced") else 0,
    }


def read_default(cursor: DdlCursor) -> dict[str, Any]:
    """Consume what follows DEFAULT; see `default_of`."""
    return default_of(cursor, cursor.expression(*_AFTER_DEFAULT))


def read_identity(cursor: DdlCursor) -> Identity:
    """Consume what follows GENERATED."""
    is_always = bool(cursor.accept("always"))
    if not is_always:
        cursor.expect("by default")
    if cursor.accept("as ("):
        raise cursor.unsupported("a generated column", "compute it in a view")
    cursor.expect("as identity")
    if not cursor.accept("("):
        return Identity(is_always=is_always)
    identity = read_sequence_options(cursor)
    cursor.expect(")")
    return replace(identity, is_always=is_always)


def read_sequence_options(cursor: DdlCursor) -> Identity:
    """Consume the options of an identity column or a sequence."""
    numbers: dict[str, int] = {}
    while True:
        if option := cursor.accept("start", "increment", "minvalue", "maxvalue", "cache"):
            cursor.accept("with", "by")
            numbers[option] = cursor.integer()
        elif cursor.accept("sequence name"):
            cursor.object_name()
        elif cursor.accept("as"):
            read_declared_type(cursor)
        elif cursor.peek().is_word("cycle"):
            raise cursor.unsupported("CYCLE", "generated values never repeat")
        elif not cursor.accept("no minvalue", "no maxvalue", "no cycle"):
            break
    step = numbers.get("increment", 1)
    first = numbers.get("minvalue", 1) if step > 0 else numbers.get("maxvalue", -1)
    return Identity(numbers.get("start", first), step)


def _read_source(cursor: DdlCursor) -> dict[str, Any]:
    word = cursor.take().text.lower()
    if word == "default":
        return read_default(cursor)
    return {"identity": read_identity(cursor) if word == "generated" else Identity()}
