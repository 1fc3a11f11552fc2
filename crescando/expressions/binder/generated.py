"""Extends an update by the generated columns that depend on the columns that it assigns."""

from collections.abc import Collection, Mapping, Sequence

from crescando.catalog.constraints import columns_in
from crescando.compute.statement.shape import Apply, Assignment, ColumnRef, Parameter, Term
from crescando.errors import StatementError
from crescando.expressions.binder.bind import Binder
from crescando.schema import ColumnDef, TableSchema


def generated_from(schema: TableSchema, names: Collection[str]) -> list[ColumnDef]:
    """Return the generated columns that depend on one of some columns."""
    return [x for x in schema.columns if x.generated and any(y in names for y in columns_in(x.generated))]


def with_generated_assignments(
    binder: Binder, schema: TableSchema, assignments: Sequence[Assignment], offset: int = 0
) -> tuple[Assignment, ...]:
    """Append or replace the assignments of generated columns. `offset` parameters precede the binder's."""
    from crescando.expressions.parser import parse_where

    terms = {each.column: each.term for each in assignments}
    for column in generated_from(schema, {each.name for each in schema.columns if each.id in terms}):
        terms[column.id] = on_new_row(binder.assignment(column, parse_where(column.generated)), terms, offset)
    return tuple(map(Assignment, terms, terms.values()))


def on_new_row(term: Term, assigned: Mapping[int, Term], offset: int) -> Term:
    """Replace the columns in a term with their assigned values, and add `offset` to its parameters."""
    if isinstance(term, ColumnRef):
        new = assigned.get(term.column, term)
        return new if new.type is term.type else Apply("cast", (new,), term.type)
    if isinstance(term, Parameter):
        return Parameter(term.index + offset, term.type, term.many)
    return Apply(term.op, tuple(on_new_row(each, assigned, offset) for each in term.args), term.type)


def generated_error(schema: TableSchema, column: str) -> StatementError:
    """Return the error for a value that a statement supplies for a generated column."""
    return StatementError(
        f"column {column!r} of table {schema.name!r} is a generated column and cannot take a value; "
        "omit it, or use DEFAULT",
        sqlstate="428C9",
    )
