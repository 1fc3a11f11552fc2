"""Render SQLAlchemy's DDL, with each constraint either enforced or only recorded."""
# mypy: allow-untyped-calls

from __future__ import annotations

import warnings
from typing import Any

from sqlalchemy import Identity, text
from sqlalchemy.sql import compiler

from crescando.dbapi import errors
from crescando.errors import RefusedError


class SchemaCompiler(compiler.DDLCompiler):
    """Compiles and executes DDL.

    Without ``constraints=enforce``, indexes and unenforced constraints are *optional*: they do not affect any
    result, so one that the store cannot record is skipped with a warning.
    """

    dialect: Any
    _is_optional = False
    _required_part = ""
    """A CREATE TABLE without its optional constraints."""
    _optional_parts: tuple[str, ...] = ()
    """The statements that add those constraints."""
    _omitted: list[str] | None = None
    """Collects the optional constraints while `_required_part` is compiled."""

    def run(self, cursor: Any, statement: str) -> None:
        """Execute the compiled statement."""
        if self._is_optional:
            return _run_optional(cursor, statement)
        try:
            cursor.execute(statement)
        except errors.DatabaseError as error:
            if not self._optional_parts or not _is_refusal(error):
                raise
            cursor.execute(self._translated(self._required_part))
            for part in self._optional_parts:
                _run_optional(cursor, self._translated(part))

    def _translated(self, sql: str) -> str:
        """Apply ``schema_translate_map``, as SQLAlchemy does for the main statement."""
        schemas = self.schema_translate_map
        return self.preparer._render_schema_translates(sql, schemas) if schemas else sql

    # Tables and columns.
    def visit_create_table(self, create: Any, **kw: Any) -> Any:
        if not self.dialect.enforces_constraints:
            self._omitted = []
            self._required_part = super().visit_create_table(create, **kw)
            table = self.preparer.format_table(create.element)
            self._optional_parts = tuple(f"ALTER TABLE {table} ADD {each}" for each in self._omitted)
            self._omitted = None
        return super().visit_create_table(create, **kw)

    def get_column_specification(self, column: Any, **kw: Any) -> str:
        kind = self.dialect.type_compiler_instance.process(column.type, type_expression=column)
        parts = [self.preparer.format_column(column), kind]
        if (default := self.get_column_default_string(column)) is not None:
            parts.append(f"DEFAULT {default}")
        elif (generator := column.computed or column.identity) is not None:
            parts.append(self.process(generator))
        elif is_generated_key(column) and kind.endswith(("INT", "INTEGER")):
            parts.append(self.process(Identity()))
        return " ".join(parts if column.nullable else (*parts, "NOT NULL"))

    def get_identity_options(self, identity_options: Any) -> str:
        # Like the bounds and the cache size, ``cycle`` has no effect: generated values never repeat.
        return (
            super().get_identity_options(identity_options).removesuffix("CYCLE").removesuffix("NO ").strip()
        )

    # Constraints.
    def visit_foreign_key_constraint(self, constraint: Any, **kw: Any) -> Any:
        return self._constraint(constraint, super().visit_foreign_key_constraint(constraint, **kw))

    def visit_unique_constraint(self, constraint: Any, **kw: Any) -> Any:
        return self._constraint(constraint, super().visit_unique_constraint(constraint, **kw))

    def visit_check_constraint(self, constraint: Any, **kw: Any) -> Any:
        return self._constraint(constraint, super().visit_check_constraint(constraint, **kw))

    def visit_column_check_constraint(self, constraint: Any, **kw: Any) -> str:
        return self._constraint(constraint, super().visit_column_check_constraint(constraint, **kw)) or ""

    def visit_add_constraint(self, create: Any, **kw: Any) -> Any:
        self._is_optional = self._is_implicitly_unenforced(create.element)
        return super().visit_add_constraint(create, **kw)

    def _constraint(self, constraint: Any, sql: str) -> str | None:
        if sql and self._omitted is not None and self._is_implicitly_unenforced(constraint):
            self._omitted.append(f"{sql} NOT ENFORCED")
            return None
        return self._with_enforcement(constraint, sql) if sql else None

    # Indexes.
    def visit_create_index(self, create: Any, *args: Any, **kw: Any) -> Any:
        self._is_optional = self._is_implicitly_unenforced(create.element)
        sql = super().visit_create_index(create, *args, **kw)
        if not (index := create.element).unique:
            return sql
        sql = self._with_enforcement(index, sql + _treatment_of_nulls(index))
        conditions = (index.dialect_kwargs.get(each) for each in ("postgresql_where", "sqlite_where"))
        if (condition := next((each for each in conditions if each is not None), None)) is None:
            return sql
        condition = text(condition) if isinstance(condition, str) else condition
        return f"{sql} WHERE {self.sql_compiler.process(condition, include_table=False, literal_binds=True)}"

    def define_unique_constraint_distinct(self, constraint: Any, **kw: Any) -> str:
        return _treatment_of_nulls(constraint)

    def visit_drop_index(self, drop: Any, **kw: Any) -> str:
        # An optional index may never have been recorded.
        may_be_missing = drop.if_exists or self._is_implicitly_unenforced(drop.element)
        sql = super().visit_drop_index(type(drop)(drop.element, if_exists=may_be_missing), **kw)
        # Index names are unique only within a table. Alembic uses this placeholder if it is given no table.
        table = drop.element.table
        return (
            sql
            if table is None or table.name == "no_table"
            else f"{sql} ON {self.preparer.format_table(table)}"
        )

    def _is_implicitly_unenforced(self, element: Any) -> bool:
        if element.__visit_name__ == "primary_key_constraint":
            return False
        return _own_setting(element) is None and not self.dialect.enforces_constraints

    def _with_enforcement(self, element: Any, sql: str) -> str:
        if self._is_implicitly_unenforced(element):
            table = element.parent.table if getattr(element, "is_column_level", False) else element.table
            warnings.warn(
                f"table {table.name!r}: {sql} is not enforced; add constraints=enforce to the engine's URL",
                errors.UnenforcedConstraintWarning,
                stacklevel=2,
            )
        elif _own_setting(element) is not False:
            return sql
        return f"{sql} NOT ENFORCED"


def is_generated_key(column: Any) -> bool:
    """Return whether a column is its table's autoincrement key, and has no other source of values."""
    return (
        column.table is not None
        and column is column.table.autoincrement_column
        and (column.default is None or column.default.is_sequence)
        and not getattr(column.server_default, "has_argument", False)
    )


def _treatment_of_nulls(key: Any) -> str:
    return " NULLS NOT DISTINCT " if key.dialect_kwargs.get("postgresql_nulls_not_distinct") else ""


def _own_setting(element: Any) -> bool | None:
    setting: bool | None = element.dialect_options["crescando"]["enforced"]
    return setting


def _run_optional(cursor: Any, statement: str) -> None:
    try:
        cursor.execute(statement)
    except errors.DatabaseError as error:
        if not _is_refusal(error):
            raise
        warnings.warn(f"{statement} is skipped: {error}", errors.UnenforcedConstraintWarning, stacklevel=2)


def _is_refusal(error: errors.DatabaseError) -> bool:
    """Distinguish a definition that the store does not accept from a failure such as a timeout."""
    is_invalid = isinstance(error, errors.ProgrammingError | errors.NotSupportedError | errors.DataError)
    return is_invalid or isinstance(error.__cause__, RefusedError)
