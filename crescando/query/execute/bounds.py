"""Evaluates the constant bounds of a query."""

from crescando.errors import PredicateError
from crescando.expressions.expression import Expr
from crescando.query.execute.plans import ParamValues, constant


def row_bounds(terms: tuple[Expr, Expr], values: ParamValues) -> tuple[int, int | None]:
    """Evaluate OFFSET and LIMIT."""
    offset, limit = [constant(term, values, "LIMIT or OFFSET") for term in terms]
    for clause, count in (("OFFSET", offset), ("LIMIT", limit)):
        if count is not None and (type(count) is not int or count < 0):
            raise PredicateError(
                f"{clause} must be a non-negative integer or NULL, not {count!r}",
                sqlstate="2201X" if clause == "OFFSET" else "2201W",
            )
    return offset or 0, limit
