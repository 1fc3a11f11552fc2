"""Refuse a statement whose model has a type that its stored column lacks, and name the conversion.

Releases up to 0.8.0 stored UUIDs, times and JSON as plain strings, and intervals as timestamps. A model does
not show how its table was created, and a comparison with such a column could silently match no row. Each
compiled statement therefore records its columns of these types, and is checked once for each catalog.
"""
# mypy: allow-untyped-calls

import os
import shlex
from collections.abc import Iterator
from typing import Any, NamedTuple

from sqlalchemy import ARRAY, JSON, Alias, Float, Numeric, TableClause, Time, TypeDecorator, Uuid
from sqlalchemy.dialects.postgresql import INTERVAL, JSONB
from sqlalchemy.dialects.postgresql.base import PGCompiler

from crescando.common.paths import is_url
from crescando.dbapi.catalog import Catalog
from crescando.dbapi.conversion import IDENTITY, Conversion
from crescando.dbapi.errors import ProgrammingError, translated
from crescando.dbapi.reflection import driver_of


class _Expectation(NamedTuple):
    """A column of a model, and the `Conversion.target` that it must already have."""

    table: Any
    name: str
    target: str


class ColumnRecorder(PGCompiler):
    """Records the `expectations` of a statement.

    Attributes
    ----------
    checked_for : object
        The catalog and the translation of schemas under which they were last met.
    """

    checked_for: object = None

    def __init__(self, *args: Any, **kw: Any) -> None:
        self.expectations: set[_Expectation] = set()
        super().__init__(*args, **kw)

    def note_column(self, column: Any, kind: Any) -> None:
        """Record that the statement uses a column as a type."""
        table = getattr(column, "table", None)
        while isinstance(table, Alias):
            table = table.element
        # An unsized numeric works on its old column, but is converted with the others.
        if isinstance(table, TableClause) and (target := _target(kind, self.dialect)) not in ("", "numeric"):
            self.expectations.add(_Expectation(table, column.name, target))

    def visit_column(self, column: Any, *args: Any, **kw: Any) -> Any:
        self.note_column(column, column.type)
        return super().visit_column(column, *args, **kw)

    def visit_insert(self, insert_stmt: Any, *args: Any, **kw: Any) -> Any:
        # With joined inheritance, the ORM compiles one statement for each of several tables.
        table = insert_stmt._annotations.get("_emit_insert_table", insert_stmt.table)
        for column in table.c:
            self.note_column(column, column.type)
        sql = super().visit_insert(insert_stmt, *args, **kw)
        if (key := _generated_key(table)) is not None and insert_stmt.select is None:
            is_supplied = key.key in (*self.binds, *(self.column_keys or ())) or insert_stmt._multi_values
            if not is_supplied and key.key not in (getattr(x, "key", x) for x in insert_stmt._values or ()):
                self.expectations.add(_Expectation(table, key.name, IDENTITY))
        return sql

    def visit_update(self, update_stmt: Any, *args: Any, **kw: Any) -> Any:
        for column in update_stmt._annotations.get("_emit_update_table", update_stmt.table).c:
            self.note_column(column, column.type)
        return super().visit_update(update_stmt, *args, **kw)


def check(context: Any) -> None:
    """Raise `ProgrammingError` if the statement of an execution needs a conversion."""
    if context is None or context.compiled is None:
        return
    if not (recorder := context.compiled.sql_compiler).expectations:
        return
    driver, schemas = (
        driver_of(context.root_connection),
        context.execution_options.get("schema_translate_map"),
    )
    driver._check()
    with translated():
        catalog = Catalog.cached(driver)
        if recorder.checked_for == (catalog, schemas):
            return
        found = [_conversion(each, catalog, schemas) for each in recorder.expectations]
        # Another client may have just created or converted the table.
        if any(each is None or each.is_needed for each in found):
            catalog = Catalog.fetch(driver)
            found = [_conversion(each, catalog, schemas) for each in recorder.expectations]
    if needed := sorted((each for each in found if each and each.is_needed), key=str):
        others = (_conversion(each, catalog, schemas) for each in _of_all_models(recorder))
        raise _unconverted(context.dialect, needed, [each for each in others if each and each.is_needed])
    recorder.checked_for = catalog, schemas and dict(schemas)


def _target(kind: Any, dialect: Any) -> str:
    """Return the `Conversion.target` for a type of SQLAlchemy, or an empty string."""
    kind = kind._unwrapped_dialect_impl(dialect)
    while isinstance(kind, TypeDecorator):
        kind = kind.impl_instance._unwrapped_dialect_impl(dialect)
    match kind:
        case ARRAY():
            element = _target(kind.item_type, dialect)
            return f"{element}[]" if element not in ("", "numeric") else ""
        case Uuid(native_uuid=True):
            return "uuid"
        case JSON():
            return "jsonb" if isinstance(kind, JSONB) else "json"
        case Time(timezone=False):
            return "time"
        case INTERVAL():
            return "interval"
        case Numeric(precision=None) if not isinstance(kind, Float):
            return "numeric"
    return ""


def _generated_key(table: Any) -> Any:
    """Return the autoincrement column of a table, unless its model has another source of values."""
    key = getattr(table, "autoincrement_column", None)
    return (
        None if key is None or not (key.default is None or getattr(key.default, "optional", False)) else key
    )


def _of_all_models(recorder: ColumnRecorder) -> Iterator[_Expectation]:
    """Yield the expectations of all tables that share their `MetaData` with those of a statement."""
    for metadata in {getattr(each.table, "metadata", None) for each in recorder.expectations} - {None}:
        for table in getattr(metadata, "tables", {}).values():
            for column in table.c:
                if target := _target(column.type, recorder.dialect):
                    yield _Expectation(table, column.name, target)
            if (key := _generated_key(table)) is not None:
                yield _Expectation(table, key.name, IDENTITY)


def _conversion(expected: _Expectation, catalog: Catalog, schemas: Any) -> Conversion | None:
    """Return the conversion of a column, needed or not; None if the column does not exist."""
    schema = (schemas or {}).get(expected.table.schema, expected.table.schema)
    table, column = catalog.table(schema, expected.table.name), None
    if table is not None:
        column = catalog.column(schema, expected.table.name, expected.name)
    return None if table is None or column is None else Conversion(table, column, expected.target)


def _unconverted(dialect: Any, needed: list[Conversion], others: list[Conversion]) -> ProgrammingError:
    options, database = dialect.connect_options, dialect.connect_options.get("database")
    if not isinstance(database, str | os.PathLike) or str(database).startswith(":memory:"):
        database = "DIRECTORY"
    elif not is_url(str(database)):
        database = os.path.abspath(database)
    words = ["crescando", "convert", "--db", str(database)]
    for name in sorted(options.keys() & {"client", "tls", "transport"}):
        words += [f"--{name}", str(options[name])]
    if not dialect.enforces_constraints:
        words += ["--constraints", "record"]
    words += sorted(set(map(str, needed + others)))
    first = needed[0]
    wanted = "a generated key" if first.target == IDENTITY else f"the type {first.target}"
    return ProgrammingError(
        f"column {first.column.name!r} of table {first.table.name!r} lacks {wanted}, which its model has; "
        f"to convert the tables, stop the application and run: {shlex.join(words)}",
        sqlstate="42804",
    )
