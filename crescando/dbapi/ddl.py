"""Render SQLAlchemy's DDL, with each constraint either enforced or only recorded."""
# mypy: allow-untyped-calls

import warnings
from typing import Any

from sqlalchemy import text
from sqlalchemy.dialects.postgresql.base import PGDDLCompiler

from crescando.dbapi import errors
from crescando.errors import RefusedError


class SchemaCompiler(PGDDLCompiler):
    """Compiles and executes DDL.

    With ``constraints=record``, indexes and unenforced constraints are *optional*: they do not affect any
    result, so one that the store cannot record is skipped with a warning.
    """

    dialect: Any
    sql_compiler: Any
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

    # Tables.
    def visit_create_table(self, create: Any, **kw: Any) -> Any:
        if not self.dialect.enforces_constraints:
            self._omitted = []
            self._required_part = super().visit_create_table(create, **kw)
            table = self.preparer.format_table(create.element)
            self._optional_parts = tuple(f"ALTER TABLE {table} ADD {each}" for each in self._omitted)
            self._omitted = None
        return super().visit_create_table(create, **kw)

    # Constraints.
    def visit_foreign_key_constraint(self, constraint: Any, **kw: Any) -> Any:
        for each in constraint.elements:
            self.sql_compiler.note_column(each.column, each.parent.type)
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
        condition = index.dialect_kwargs.get("sqlite_where")
        if condition is not None and index.dialect_kwargs.get("postgresql_where") is None:
            condition = text(condition) if isinstance(condition, str) else condition
            sql += f" WHERE {self.sql_compiler.process(condition, include_table=False, literal_binds=True)}"
        return self._with_enforcement(index, sql)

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
                f"table {table.name!r}: {sql} is not enforced; remove constraints=record from the URL",
                errors.UnenforcedConstraintWarning,
                stacklevel=2,
            )
        elif _own_setting(element) is not False:
            return sql
        return f"{sql} NOT ENFORCED"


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
