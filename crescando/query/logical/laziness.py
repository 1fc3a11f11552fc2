"""The conditions under which CASE, COALESCE, AND and OR evaluate their arguments."""

from __future__ import annotations

from collections.abc import Sequence

from crescando.expressions.expression import Call, Expr
from crescando.query.logical import plan


def has_subquery(term: Expr) -> bool:
    """Return whether an expression has a subquery."""
    return any(isinstance(each, plan.Subquery) for each in plan.operands([term]))


def argument_guards(op: str, args: Sequence[Expr], position: int) -> list[Expr]:
    """Return conditions that are all true where a call needs one of its arguments."""
    earlier = args[:position]
    if op == "coalesce":
        return [Call("is_null", (each,)) for each in earlier]
    if op in ("and", "or"):
        others = [*earlier, *(each for each in args[position:] if not has_subquery(each))]
        return [_fails("is_false" if op == "and" else "is_true", each) for each in others]
    if op != "case":
        return []
    skipped = [_fails("is_true", each) for each in earlier[:-1:2]]
    is_result = position % 2 == 1
    return [*skipped, earlier[-1]] if is_result else skipped


def _fails(test: str, condition: Expr) -> Expr:
    return Call("not", (Call(test, (condition,)),))
