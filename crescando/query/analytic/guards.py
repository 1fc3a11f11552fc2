"""Finds the conditions under which an expression needs each of its subqueries.

DuckDB evaluates a subquery for all rows, even in a branch of CASE that few of them take. Guards prevent the
errors of the other rows. They also make joins slower, so `query` uses them only after an error.
"""

from __future__ import annotations

from collections.abc import Sequence

from crescando.client.expressions.expression import Call, Expr
from crescando.query.logical import plan, walk


def subquery_guards(expression: Expr, row_filter: Expr | None) -> dict[plan.Reference, list[Expr]]:
    """Return, for each subquery, conditions that are all true where its value matters.

    `row_filter` is the FILTER clause, if the expression is the argument of an aggregate.
    """
    found: dict[plan.Reference, list[Expr]] = {}

    def visit(term: Expr, guards: list[Expr]) -> None:
        if isinstance(term, plan.Reference) and isinstance(term.target, plan.Subquery):
            # A repeated subquery keeps the guards that all its places share.
            found[term] = [x for x in found.get(term, guards) if any(x is y for y in guards)]
        for position, child in enumerate(term.children()):
            if _has_subquery(child):
                own = _argument_guards(term.op, term.args, position) if isinstance(term, Call) else []
                visit(child, guards + own)

    visit(expression, walk.conditions(row_filter))
    return found


def _has_subquery(term: Expr) -> bool:
    return any(isinstance(each, plan.Subquery) for each in plan.operands([term]))


def _argument_guards(op: str, args: Sequence[Expr], position: int) -> list[Expr]:
    earlier = args[:position]
    if op == "coalesce":
        return [Call("is_null", (each,)) for each in earlier]
    if op in ("and", "or"):
        others = [*earlier, *(each for each in args[position:] if not _has_subquery(each))]
        return [_fails("is_false" if op == "and" else "is_true", each) for each in others]
    if op != "case":
        return []
    skipped = [_fails("is_true", each) for each in earlier[:-1:2]]
    is_result = position % 2 == 1
    return [*skipped, earlier[-1]] if is_result else skipped


def _fails(test: str, condition: Expr) -> Expr:
    return Call("not", (Call(test, (condition,)),))
