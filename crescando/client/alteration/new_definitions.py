"""Gives the checks, defaults and generated columns of the table API the meaning that they have in SQL.

The catalog stores them in the store's grammar, so an expression is translated if that would read it
differently. A schema or column that has an id comes from a catalog, and keeps its meaning.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from crescando.catalog.constraints import Check, Constraint
from crescando.errors import StatementError
from crescando.schema import ColumnDef, TableSchema


def new_schema(schema: TableSchema, added: Sequence[Constraint]) -> TableSchema:
    """Return a table with further constraints, and with its new expressions in the store's grammar."""
    columns = tuple(each if each.id >= 0 else _new_column(each, schema) for each in schema.columns)
    kept, new = (schema.constraints, added) if schema.id >= 0 else ((), (*schema.constraints, *added))
    return replace(schema, columns=columns, constraints=(*kept, *(new_constraint(x, schema) for x in new)))


def new_constraint(constraint: Constraint, schema: TableSchema) -> Constraint:
    """Return a constraint with its expression in the store's grammar."""
    if not isinstance(constraint, Check) or not _differs(constraint.expression):
        return constraint
    from crescando.expressions.binder.definitions import stored_check

    try:
        sql = _translated(constraint.expression, partial(stored_check, schema))
    except StatementError:
        if constraint.is_enforced:
            raise
        return constraint  # It is only recorded.
    return replace(constraint, expression=sql)


def _new_column(column: ColumnDef, schema: TableSchema) -> ColumnDef:
    if _differs(column.default):
        from crescando.expressions.binder.definitions import stored_default

        column = replace(column, default=_translated(column.default, partial(stored_default, schema, column)))
    if _differs(column.generated):
        from crescando.expressions.binder.definitions import stored_formula

        sql = _translated(column.generated, partial(stored_formula, schema, column))
        column = replace(column, generated=sql)
    return column


def _differs(sql: str) -> bool:
    """Return whether the store's grammar would read a valid expression differently from SQL."""
    if not sql:
        return False
    from crescando.expressions.parser import parse_where
    from crescando.expressions.strings import parse_string

    try:
        expression = parse_string(sql)
    except StatementError:
        return False  # Validating the definition reports it.
    with suppress(StatementError):
        return not expression.same_as(parse_where(sql))
    return True


def _translated(sql: str, translate: Callable[[str], str]) -> str:
    from crescando.expressions.parser import parse_where

    try:
        return translate(sql)
    except StatementError as error:
        try:
            parse_where(sql)
        except StatementError:
            raise error from None
        return sql  # It was copied from a catalog and calls the engine's own functions, or fails validation.
