"""Refuse a statement whose model has a type that its stored column lacks, and name the conversion.

Releases up to 0.8.0 stored UUIDs, times and JSON as plain strings, and intervals as timestamps. A model does
not show how its table was created, and a comparison with such a column could silently match no row. Each
compiled statement therefore records its columns of these types, and is checked once for each catalog.

Those releases also only recorded constraints. A write is refused until the constraints of its models are
enforced, since applications such as Optuna rely on a violation to detect an existing row.
"""
# mypy: allow-untyped-calls

import os
import shlex
from collections.abc import Iterator
from typing import Any, NamedTuple

from sqlalchemy import (
    ARRAY,
    JSON,
    Alias,
    CheckConstraint,
    Float,
    ForeignKeyConstraint,
    Numeric,
    Table,
    TableClause,
    Time,
    TypeDecorator,
    UniqueConstraint,
    Uuid,
)
from sqlalchemy.dialects.postgresql import INTERVAL, JSONB
from sqlalchemy.dialects.postgresql.base import PGCompiler

from crescando.catalog.constraints import Check, ForeignKey, Unique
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
    written : set of MetaData
        The models of the tables that it writes, if their constraints must be enforced.
    checked_for : object
        The catalog and the translation of schemas under which they were last met.
    """

    dialect: Any
    checked_for: object = None

    def __init__(self, *args: Any, **kw: Any) -> None:
        self.expectations: set[_Expectation] = set()
        self.written: set[Any] = set()
        super().__init__(*args, **kw)

    def note_column(self, column: Any, kind: Any) -> None:
        """Record that the statement uses a column as a type."""
        table = getattr(column, "table", None)
        while isinstance(table, Alias):
            table = table.element
        # An unsized numeric works on its old column, but is converted with the others.
        if isinstance(table, TableClause) and (target := _target(kind, self.dialect)) not in ("", "numeric"):
            self.expectations.add(_Expectation(table, column.name, target))

    def _note_write(self, table: Any) -> None:
        if isinstance(table, Table) and self.dialect.enforces_constraints:
            self.written.add(table.metadata)

    def visit_column(self, column: Any, *args: Any, **kw: Any) -> Any:
        self.note_column(column, column.type)
        return super().visit_column(column, *args, **kw)

    def visit_insert(self, insert_stmt: Any, *args: Any, **kw: Any) -> Any:
        # With joined inheritance, the ORM compiles one statement for each of several tables.
        table = insert_stmt._annotations.get("_emit_insert_table", insert_stmt.table)
        self._note_write(table)
        for column in table.c:
            self.note_column(column, column.type)
        sql = super().visit_insert(insert_stmt, *args, **kw)
        if (key := _generated_key(table)) is not None and insert_stmt.select is None:
            is_supplied = key.key in (*self.binds, *(self.column_keys or ())) or insert_stmt._multi_values
            if not is_supplied and key.key not in (getattr(x, "key", x) for x in insert_stmt._values or ()):
                self.expectations.add(_Expectation(table, key.name, IDENTITY))
        return sql

    def visit_update(self, update_stmt: Any, *args: Any, **kw: Any) -> Any:
        self._note_write(table := update_stmt._annotations.get("_emit_update_table", update_stmt.table))
        for column in table.c:
            self.note_column(column, column.type)
        return super().visit_update(update_stmt, *args, **kw)

    def visit_delete(self, delete_stmt: Any, *args: Any, **kw: Any) -> Any:
        self._note_write(delete_stmt.table)
        return super().visit_delete(delete_stmt, *args, **kw)


def check(context: Any) -> None:
    """Raise `ProgrammingError` if the statement of an execution needs a conversion."""
    if context is None or context.compiled is None:
        return
    if not (recorder := context.compiled.sql_compiler).expectations and not recorder.written:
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
        unenforced = _unenforced(recorder, catalog, schemas)
        if unenforced or any(each is None or each.is_needed for each in found):
            catalog = Catalog.fetch(driver)
            found = [_conversion(each, catalog, schemas) for each in recorder.expectations]
            unenforced = _unenforced(recorder, catalog, schemas)
    needed = sorted((each for each in found if each and each.is_needed), key=str)
    if needed or unenforced:
        others = (_conversion(each, catalog, schemas) for each in _of_all_models(recorder))
        conversions = needed + [each for each in others if each and each.is_needed]
        raise _unconverted(context.dialect, _lack(needed[0]) if needed else unenforced, conversions)
    recorder.checked_for = catalog, schemas and dict(schemas)


def _unenforced(recorder: ColumnRecorder, catalog: Catalog, schemas: Any) -> str:
    """Describe a constraint of the written models that the store only records; empty if there is none."""
    if all(each.is_enforced for table in catalog.entries.values() for each in table.constraints):
        return ""
    for model in (each for metadata in recorder.written for each in metadata.tables.values()):
        table = catalog.table((schemas or {}).get(model.schema, model.schema), model.name)
        for each in table.constraints if table else ():
            if not each.is_enforced and _expects(model, each):
                return (
                    f"constraint {each.name!r} of table {model.name!r} is not enforced, "
                    "and the URL lacks constraints=record"
                )
    return ""


def _expects(model: Any, stored: Check | ForeignKey | Unique) -> bool:
    """Return whether a model declares a stored constraint without ``crescando_enforced=False``."""
    kinds = {Check: CheckConstraint, ForeignKey: ForeignKeyConstraint, Unique: UniqueConstraint}
    kind: Any = kinds[type(stored)]
    candidates = [x for part in (model, *model.c) for x in part.constraints if isinstance(x, kind)]
    if kind is UniqueConstraint:
        candidates += (each for each in model.indexes if each.unique)
    # The store names an unnamed constraint itself, and the text of a check does not list its columns.
    matching = [x for x in candidates if x.name == stored.name] or [
        x
        for x in candidates
        if not x.name and (kind is CheckConstraint or {y.name for y in x.columns} == set(stored.columns))
    ]
    return bool(matching) and all(x.dialect_options["crescando"]["enforced"] is not False for x in matching)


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
    read = {getattr(each.table, "metadata", None) for each in recorder.expectations}
    for metadata in read | recorder.written:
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


def _lack(needed: Conversion) -> str:
    wanted = "a generated key" if needed.target == IDENTITY else f"the type {needed.target}"
    return f"column {needed.column.name!r} of table {needed.table.name!r} lacks {wanted}, which its model has"


def _unconverted(dialect: Any, reason: str, conversions: list[Conversion]) -> ProgrammingError:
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
    words += sorted(set(map(str, conversions)))
    return ProgrammingError(
        f"{reason}; to convert the tables, stop the application and run: {shlex.join(words)}",
        sqlstate="42804",
    )
