"""Rules that derive more from the conditions of a chain of joins. Each changes one SELECT in place."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crescando.client.expressions.expression import Call, Expr, InList, Literal, Placeholder
from crescando.query.logical import plan, walk
from crescando.sql.tree import COMPARISON_SYMBOLS

_STRICT = {*COMPARISON_SYMBOLS, "like", "ilike"}
"""Tests that are not true if an operand is NULL."""


def _chain(query: plan.Select) -> Sequence[plan.Join]:
    """Return the joins of a query, unless one of them can replace earlier rows with NULL."""
    if not isinstance(query.source, plan.Joins) or any(
        x.side in ("RIGHT", "FULL") for x in query.source.joins
    ):
        return ()
    return query.source.joins


def _required(conditions: Iterable[Expr]) -> set[plan.Field | None]:
    """Return the columns that are not NULL in a row that satisfies the conditions."""
    tests = (x for x in conditions if isinstance(x, InList) or (isinstance(x, Call) and x.op in _STRICT))
    return {walk.as_field(operand) for test in tests for operand in test.children()}


def make_joins_inner(query: plan.Select) -> None:
    """A left join whose rows without a match a later condition rejects is an inner join."""
    later = walk.conditions(query.where)
    for join in reversed(_chain(query)):
        if join.side == "LEFT":
            fields = (field for item in walk.items(join.item) for field in item.fields)
            if not _required(later).isdisjoint(fields):
                join.side = "INNER"
        if join.side == "INNER":
            later += walk.conditions(join.on)


def copy_constants_across_joins(query: plan.Select) -> None:
    """``a = b AND b = 7`` implies ``a = 7``, which filters the other table before the join."""
    if not (joins := _chain(query)):
        return
    where, constants = walk.conditions(query.where), {}
    pairs = [(a, b) for join in joins if join.side == "INNER" for a, b, _ in join.using]
    for condition in (
        *where,
        *(x for join in joins if join.side == "INNER" for x in walk.conditions(join.on)),
    ):
        match condition:
            case Call(op="=", args=(plan.Reference(target=plan.Field() as field), other)):
                if isinstance(other, Literal | Placeholder):
                    constants[field] = other
                elif partner := walk.as_field(other):
                    pairs.append((field, partner))
    integers = {
        field: kind
        for item in walk.items(query.source)
        if isinstance(item, plan.Table)
        for field, name in zip(item.fields, item.columns, strict=True)
        if (kind := item.schema.column(name).type).is_integer
    }
    for known, other_field in (*pairs, *((b, a) for a, b in reversed(pairs))):
        has_one_type = known in integers and integers[known] is integers.get(other_field)
        if has_one_type and known in constants and other_field not in constants:
            constants[other_field] = constants[known]
            where.append(plan.Reference(other_field, query.node) == constants[known])
    query.where = walk.conjunction(where)
