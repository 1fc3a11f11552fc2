"""The grammar of column and table constraints."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from crescando.client.execution.dispatcher import Catalog
from crescando.client.expressions.expression import ColumnName
from crescando.client.integrity.checks import canonical_check
from crescando.constraints import ACTIONS, Check, ForeignKey, Identity, Index, Unique, quoted
from crescando.errors import SpecError, StatementError
from crescando.query.ddl import changes
from crescando.query.ddl.changes import Change
from crescando.query.ddl.cursor import DdlCursor
from crescando.query.ddl.expressions import standard_sql, with_names_quoted
from crescando.schema import TableSchema

_ATTRIBUTES: dict[str, dict[str, bool]] = {
    "not enforced": {"is_enforced": False},
    "enforced": {"is_enforced": True},
    "not valid": {"is_valid": False},
    "initially deferred": {"is_deferred": True},
    "initially immediate": {"is_deferred": False},
    "not deferrable": {"is_deferred": False},
    # Without SET CONSTRAINTS, inheritance and other conflict policies, these are the default behavior.
    "deferrable": {},
    "no inherit": {},
    "on conflict abort": {},
}


def is_table_constraint(cursor: DdlCursor) -> bool:
    """Return whether a constraint comes next. A column can have a name such as ``key`` or ``unique``."""
    first, second = cursor.peek(), cursor.peek(1)
    if first.is_word("primary", "foreign"):
        return second.is_word("key")
    if first.is_word("check", "unique", "key", "index", "exclude", "fulltext", "spatial"):
        has_columns = cursor.peek(2).text == "(" and cursor.peek(3).kind != "number"
        return has_columns or second.text.lower() in ("(", "key", "index", "nulls", "using")
    return first.is_word("constraint")


def read_constraint(cursor: DdlCursor, name: str, column: ColumnName | None = None) -> Change | None:
    """Consume what follows ``CONSTRAINT name``, in the definition of `column` or else of a table."""
    if cursor.accept("primary key"):
        return _primary_key(cursor, name, column)
    if cursor.accept("unique"):
        cursor.accept("key", "index", "nulls distinct")
        if cursor.accept("nulls not distinct"):
            raise cursor.unsupported("NULLS NOT DISTINCT", "declare the columns NOT NULL")
        if column is None and cursor.peek().text != "(" and not cursor.peek().is_word("using"):
            name = cursor.name().name
        columns = _key_columns(cursor) if column is None else [column]
        unique = Unique((), name, **read_attributes(cursor, "a unique constraint", "is_enforced"))
        return lambda schema, _: changes.with_unique(schema, columns, unique)
    if cursor.accept("check"):
        cursor.expect("(")
        sql = standard_sql(cursor, cursor.expression())
        cursor.expect(")")
        fields = read_attributes(cursor, "a check", "is_enforced", "is_valid")
        return lambda schema, _: _with_check(schema, Check(sql, name, **fields))
    if column is not None:
        return _foreign_key(cursor, name, [column]) if cursor.accept("references") else None
    if cursor.accept("foreign key"):
        columns = cursor.enclosed(cursor.name)
        cursor.expect("references")
        return _foreign_key(cursor, name, columns)
    if cursor.accept("key", "index"):
        return _inline_index(cursor)
    return None


def read_table_constraint(cursor: DdlCursor) -> Change:
    """Consume a table constraint with its optional name."""
    change = read_constraint(cursor, cursor.name().name if cursor.accept("constraint") else "")
    if change is not None:
        return change
    if cursor.peek().is_word("exclude", "fulltext", "spatial"):
        raise cursor.unsupported(cursor.peek().text.upper())
    raise cursor.error("expected PRIMARY KEY, UNIQUE, CHECK or FOREIGN KEY")


def read_attributes(cursor: DdlCursor, subject: str, *allowed: str) -> dict[str, Any]:
    """Consume the clauses that can end a constraint, and return the fields that they set."""
    fields: dict[str, Any] = {}
    while True:
        at, phrase = cursor.at, cursor.accept(*_ATTRIBUTES)
        if not phrase and not cursor.accept_storage_option():
            return fields
        for field, value in _ATTRIBUTES.get(phrase, {}).items():
            if field in allowed:
                fields[field] = value
            elif phrase in ("not enforced", "not valid", "initially deferred"):
                cursor.at = at
                raise cursor.unsupported(f"{phrase.upper()} on {subject}")


def key_column(cursor: DdlCursor) -> ColumnName:
    """Consume a column of a key, whose order has no effect."""
    name = cursor.name()
    cursor.accept_collation()
    cursor.accept("asc", "desc")
    cursor.accept("nulls first", "nulls last")
    return name


def _with_check(schema: TableSchema, check: Check) -> TableSchema:
    # The names are quoted at once, since a later action of the statement may rename or drop a column.
    try:
        sql = canonical_check(check.expression, schema)
    except (SpecError, StatementError):
        if check.is_enforced:
            raise
        sql = with_names_quoted(check.expression, schema)
    return changes.with_constraint(schema, replace(check, expression=sql))


def _key_columns(cursor: DdlCursor) -> list[ColumnName]:
    if cursor.peek().is_word("using"):
        raise cursor.unsupported("USING INDEX", "list the columns")
    return cursor.enclosed(lambda: key_column(cursor))


def _primary_key(cursor: DdlCursor, name: str, column: ColumnName | None) -> Change:
    is_generated = False
    if column is not None:
        columns = [column]
        cursor.accept("asc", "desc")
    elif cursor.peek(2).is_word("autoincrement") and cursor.accept("("):
        columns, is_generated = [cursor.name()], True
        cursor.expect("autoincrement )")
    else:
        columns = _key_columns(cursor)
    read_attributes(cursor, "a primary key")

    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        schema = changes.with_primary_key(schema, columns, name)
        return changes.with_identity(schema, columns[0], Identity()) if is_generated else schema

    return change


def _foreign_key(cursor: DdlCursor, name: str, columns: Sequence[ColumnName]) -> Change:
    table = cursor.object_name()
    references = cursor.enclosed(cursor.name) if cursor.peek().text == "(" else []
    fields: dict[str, Any] = {}
    while clause := cursor.accept("on delete", "on update", "match"):
        if clause == "match":
            # With one column, FULL and SIMPLE are the same.
            if not cursor.accept("simple") and not (len(columns) == 1 and cursor.accept("full")):
                raise cursor.unsupported(f"MATCH {cursor.peek().text.upper()}", "use MATCH SIMPLE")
        elif action := cursor.accept(*ACTIONS):
            fields[clause.replace(" ", "_")] = action
        elif cursor.accept("set default"):
            raise cursor.unsupported(f"{clause.upper()} SET DEFAULT", "use SET NULL, CASCADE or RESTRICT")
        else:
            raise cursor.error("expected NO ACTION, RESTRICT, CASCADE or SET NULL")
    fields |= read_attributes(cursor, "a foreign key", "is_enforced", "is_valid", "is_deferred")
    key = ForeignKey((), "", name=name, **fields)
    return lambda schema, catalog: changes.with_foreign_key(schema, catalog, columns, table, references, key)


def _inline_index(cursor: DdlCursor) -> Change:
    """Consume MySQL's ``KEY name (columns)``."""
    name = "" if cursor.peek().text == "(" else cursor.name().name
    columns = _key_columns(cursor)

    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        names = changes.column_names(schema, columns)
        index = Index(name or changes.index_name(schema, names), tuple(map(quoted, names)))
        return replace(schema, indexes=(*schema.indexes, index))

    return change
