"""Gives the constraints, defaults and generated columns of the table API the meaning that they have in SQL.

The catalog stores them in the store's grammar, so an expression is translated if that would read it
differently. A schema or column that has an id comes from a catalog, and keeps its meaning. A constraint has
no id, so those that `Table.schema` has returned are recognised by their identity.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from weakref import WeakValueDictionary

from msgspec.structs import replace

from crescando.catalog.constraints import Check, Constraint, Unique, expressions_of
from crescando.errors import StatementError
from crescando.schema import ColumnDef, TableSchema

_STORED = WeakValueDictionary[int, Constraint]()


def remember_stored(schema: TableSchema) -> None:
    """Let the constraints of a stored table keep their meaning if they are added to a table again."""
    for each in filter(expressions_of, schema.constraints):
        _STORED[id(each)] = each


def new_schema(schema: TableSchema, added: Sequence[Constraint]) -> TableSchema:
    """Return a table with further constraints, and with its new expressions in the store's grammar."""
    columns = tuple(each if each.id >= 0 else _new_column(each, schema) for each in schema.columns)
    kept, new = (schema.constraints, added) if schema.id >= 0 else ((), (*schema.constraints, *added))
    return replace(schema, columns=columns, constraints=(*kept, *(new_constraint(x, schema) for x in new)))


def new_constraint(constraint: Constraint, schema: TableSchema) -> Constraint:
    """Return a constraint with its expressions in the store's grammar."""
    if id(constraint) in _STORED or not any(map(_differs, _expressions(constraint))):
        return constraint
    from crescando.expressions.binder.definitions import stored_check, stored_key

    def new(sql: str, translate: Callable[[TableSchema, str], str]) -> str:
        return _translated(sql, partial(translate, schema)) if _differs(sql) else sql

    try:
        if isinstance(constraint, Check):
            return replace(constraint, expression=new(constraint.expression, stored_check))
        assert isinstance(constraint, Unique)
        keys = zip(constraint.index.keys, constraint.elements, strict=True)
        elements = tuple(new(key, stored_key) + element.removeprefix(key) for key, element in keys)
        return replace(constraint, elements=elements, where=new(constraint.where, stored_check))
    except StatementError:
        if constraint.is_enforced:
            raise
        return constraint  # It is only recorded.


def _expressions(constraint: Constraint) -> tuple[str, ...]:
    """Like `expressions_of`, without the sort order of a key."""
    if isinstance(constraint, Unique) and constraint.elements:
        return *constraint.index.keys, constraint.where
    return expressions_of(constraint)


def _new_column(column: ColumnDef, schema: TableSchema) -> ColumnDef:
    if _differs(column.default) or _converts(column):
        from crescando.expressions.binder.definitions import stored_default

        column = replace(column, default=_translated(column.default, partial(stored_default, schema, column)))
    if _differs(column.generated):
        from crescando.expressions.binder.definitions import stored_formula

        sql = _translated(column.generated, partial(stored_formula, schema, column))
        column = replace(column, generated=sql)
    return column


def _converts(column: ColumnDef) -> bool:
    """Return whether a default may need a conversion that the store's grammar lacks, such as rounding."""
    if column.type.is_integer:
        return bool(column.default) and not column.default.lstrip("+-").isdigit()
    return "localtime" in column.default.lower()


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
