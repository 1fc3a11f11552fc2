"""Finds the conditions under which an expression needs each of its subqueries.

DuckDB evaluates a subquery for all rows, even in a branch of CASE that few of them take. Guards prevent the
errors of the other rows. They also make joins slower, so `query` uses them only after an error,
except where they prevent effects.
"""

from crescando.expressions.expression import Call, Expr
from crescando.query.logical import plan, walk
from crescando.query.logical.laziness import argument_guards, has_subquery
from crescando.query.logical.volatility import has_effect


def subquery_guards(expression: Expr, row_filter: Expr | None) -> dict[plan.Reference, list[Expr]]:
    """Return, for each subquery, conditions that are all true where its value matters.

    `row_filter` is the FILTER clause, if the expression is the argument of an aggregate.
    """
    found = _conditions(expression, row_filter)
    return {reference: guards or _for_outer_rows(reference) for reference, guards in found.items()}


def has_window_guard(query: plan.Query) -> bool:
    """Return whether a guard depends on a window function, which a subquery can read only as a column."""
    guards = (x for term in query.terms() for each in _conditions(term, None).values() for x in each)
    return any(isinstance(each, plan.Aggregation) and each.window for each in plan.operands(guards))


def effect_guards(expression: Expr, row_filter: Expr | None) -> dict[plan.Reference, list[Expr]]:
    """Like `subquery_guards`, for correlated subqueries with effects. A guard would repeat any other."""
    return {
        reference: guards
        for reference, guards in _conditions(expression, row_filter).items()
        if isinstance(target := reference.target, plan.Subquery)
        and target.query.outer
        and has_effect(target.query)
    }


def _conditions(expression: Expr, row_filter: Expr | None) -> dict[plan.Reference, list[Expr]]:
    found: dict[plan.Reference, list[Expr]] = {}

    def visit(term: Expr, guards: list[Expr]) -> None:
        if isinstance(term, plan.Reference) and isinstance(term.target, plan.Subquery):
            # A repeated subquery keeps the guards that all its places share.
            found[term] = [x for x in found.get(term, guards) if any(x is y for y in guards)]
        for position, child in enumerate(term.children()):
            if has_subquery(child):
                own = argument_guards(term.op, term.args, position) if isinstance(term, Call) else []
                visit(child, guards + own)

    visit(expression, walk.conditions(row_filter))
    return found


def _for_outer_rows(reference: plan.Reference) -> list[Expr]:
    """Return a condition that is always true, but restricts a subquery to the keys of the outer rows."""
    assert isinstance(reference.target, plan.Subquery)
    columns = [each for each in reference.target.query.outer if isinstance(each.target, plan.Field)]
    return [each.is_null() | ~each.is_null() for each in columns[:1]]
