"""Postpones the error of an uncorrelated subquery until a row of its write needs the result.

Subqueries run before their write, whereas PostgreSQL runs each when it is first needed: not in a branch of
CASE that no row takes, and not for a write that matches no row. A subquery that has failed is therefore
replaced with an expression that fails on each row that evaluates it, and the write is made all-or-nothing.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.datatypes.arrays import array_type
from crescando.compute.statement.functions import Cause
from crescando.errors import ReadFailedError, RowsRejectedError
from crescando.expressions.expression import Call, Expr, Literal, call
from crescando.query.logical import plan
from crescando.query.logical.writes import Assignment, Change
from crescando.schema import DataType

_CAUSE = Cause.INVALID_BUCKETS
"""The row error that stands for that of a subquery. Writes rarely cause it otherwise."""


class Failure(NamedTuple):
    """The error of a subquery, and the types of the columns that it would have returned."""

    error: ReadFailedError
    types: Sequence[DataType]

    def replacement(self, subquery: plan.Subquery, column: int = 0) -> Expr:
        """Return the expression that takes the place of the subquery."""
        kind = self.types[column] if subquery.form == "VALUE" else DataType.BOOL
        null = Literal(None).engine_cast(array_type(self.types[0]) if subquery.form == "ARRAY" else kind)
        return Call("case", (call("width_bucket", 0.0, 0.0, 1.0, 0).is_null(), null, null))


def depends_on_rows(error: ReadFailedError) -> bool:
    """Return whether an error is a cardinality violation or a data exception."""
    return error.sqlstate.startswith(("21", "22"))


@contextmanager
def reporting(failure: Failure) -> Iterator[None]:
    """Raise the error of a subquery instead of that of its replacement."""
    try:
        yield
    except (ReadFailedError, RowsRejectedError) as error:
        if error.sqlstate != _CAUSE.sqlstate:
            raise
        raise failure.error from None


def without_failed(change: Change, failures: Mapping[plan.Query, Failure]) -> Change:
    """Return a write in whose assignments and condition the subqueries that have failed are replaced."""

    def operand(reference: plan.Reference) -> Expr:
        target = reference.target
        if isinstance(target, plan.Subquery) and target.query in failures:
            return failures[target.query].replacement(target)
        return reference

    def converted(term: Expr) -> Expr:
        return plan.substituted(term, operand)

    assignments: list[Assignment] = []
    for columns, value in change.assignments:
        match value:
            case plan.Reference(target=plan.Subquery() as row) if row.query in failures:
                values = (failures[row.query].replacement(row, at) for at in range(len(columns)))
                assignments += (Assignment([x], y) for x, y in zip(columns, values, strict=True))
            case _:
                assignments.append(Assignment(columns, None if value is None else converted(value)))
    source = change.input
    if isinstance(source, plan.Filter):
        source = replace(source, condition=converted(source.condition))
    return replace(change, input=source, assignments=assignments)
