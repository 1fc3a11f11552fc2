"""Finds the columns that identify a row, and the joins that keep each row exactly once."""

from collections.abc import Collection, Mapping

from crescando.expressions.expression import Call, Expr, Literal, Placeholder, identity_of
from crescando.expressions.parameters import Value
from crescando.query.logical import plan, walk
from crescando.query.logical.features import (
    DISTINCTS,
    PLAIN_SELECT,
    PROJECTION,
    Feature,
    has_only,
)
from crescando.query.typer import Typing
from crescando.query.typer.operators import GenericTyping

_KEEPING_ONE_ROW = (
    PROJECTION | DISTINCTS | {Feature.WINDOW, Feature.SORT, Feature.WITH, Feature.VOLATILE_CALL}
)


def row_count(term: Expr | None, values: Mapping[int | str, Value]) -> int | None:
    """Return a limit that is a constant or a parameter. A plan can rely only on whether it exceeds 1."""
    if isinstance(term, Call) and term.op == "cast":
        term = term.args[0]
    if not isinstance(term, Literal | Placeholder):
        return None
    value = term.value if isinstance(term, Literal) else values.get(term.key)
    return value if type(value) is int else None


def always_has_one_row(query: plan.Query) -> bool:
    """Return whether a query aggregates all its rows, or has no tables and no conditions."""
    if query.pipeline.aggregate:
        return has_only(query, _KEEPING_ONE_ROW | {Feature.ROW_FILTER, Feature.TOTAL})
    return isinstance(query.pipeline.source, plan.OneRow) and has_only(query, _KEEPING_ONE_ROW)


def always_matches_once(step: walk.JoinStep) -> bool:
    """Return whether a join has no condition, and its subquery `always_has_one_row`."""
    item = step.item
    if not isinstance(item, plan.SubqueryScan):
        return False
    is_unconditional = all(isinstance(each, Literal) and each.value is True for each in step.conditions)
    return is_unconditional and always_has_one_row(item.query)


def keeps_each_row(step: walk.JoinStep, typing: Typing) -> bool:
    """Return whether a join neither removes nor repeats a row of its left input."""
    return always_matches_once(step) or (step.is_left and matches_at_most_once(step, typing))


def matches_at_most_once(step: walk.JoinStep, typing: Typing) -> bool:
    """Return whether a join's equalities find at most one row."""
    own = set(step.item.columns())
    equated = set()
    for condition in step.conditions:
        if isinstance(condition, Call) and condition.op == "=":
            for key, probe in (condition.args, condition.args[::-1]):
                field = walk.as_field(key)
                if field in own and walk.is_scalar(probe) and own.isdisjoint(walk.fields([probe])):
                    a, b = typing.column(key).type, typing.column(probe).type
                    # A conversion could merge two keys.
                    if (a is b or (a.is_integer and b.is_integer)) and GenericTyping.is_exact([probe]):
                        equated.add(field)
    return is_unique(step.item, equated, typing)


def is_unique(item: plan.Operator, fields: Collection[plan.Field | None], typing: Typing) -> bool:
    """Return whether no two rows of an item of FROM have the same values in some columns."""
    if isinstance(item, plan.Scan):
        names = {name for field, name in zip(item.fields, item.names, strict=True) if field in fields}
        return bool(item.schema.unique_key) and names.issuperset(item.schema.unique_key)
    if not isinstance(item, plan.SubqueryScan):
        return False
    query, pipeline = item.query, item.query.pipeline
    count = row_count(pipeline.limit.count, typing.values) if pipeline.limit else None
    if count is not None and count <= 1:
        return True
    if not pipeline.project:
        return False
    positions = [at for field, at in zip(item.fields, item.positions, strict=True) if field in fields]
    return identify_rows(query, [walk.without_aliases(pipeline.outputs[at].term) for at in positions], typing)


def identify_rows(query: plan.Query, terms: Collection[Expr], typing: Typing) -> bool:
    """Return whether no two rows of a SELECT agree in some expressions."""
    if not has_only(query, PLAIN_SELECT):
        return False
    pipeline, known = query.pipeline, set(map(identity_of, terms))

    def are_known(keys: Collection[Expr]) -> bool:
        return all(identity_of(walk.without_aliases(each)) in known for each in keys)

    if pipeline.distinct and are_known(pipeline.distinct.keys or [each.term for each in pipeline.outputs]):
        return True
    if groups := pipeline.aggregate:
        return are_known(groups.terms())
    if isinstance(pipeline.source, plan.OneRow):
        return True
    steps = walk.join_steps(pipeline.source)
    return steps is not None and identify_joined_rows(steps, terms, typing)


def identify_joined_rows(steps: list[walk.JoinStep], terms: Collection[Expr], typing: Typing) -> bool:
    """Like `identify_rows`, for the result of some joins."""
    fields = set(map(walk.as_field, terms))
    return all(is_unique(x.item, fields, typing) or matches_at_most_once(x, typing) for x in steps)
