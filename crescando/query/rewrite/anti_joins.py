"""Recognizes a left join that only looks for the rows without a match."""

from crescando.expressions.expression import Call, Expr, Literal, call
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.logical.substitution import refresh, used_fields
from crescando.query.rewrite.join_conditions import required_fields
from crescando.query.typer import Typing


def make_anti_joins(query: plan.Query, _: Typing) -> None:
    """NOT EXISTS needs only the distinct keys of the other table, and not every match.

    Before: SELECT region FROM shops s LEFT JOIN sales a ON shop = s.id WHERE a.id IS NULL
    After:  SELECT region FROM shops s WHERE NOT EXISTS (SELECT true FROM sales WHERE shop = s.id)
    """
    for test in walk.tests_of(query.pipeline.row_filter):
        if isinstance(test, Call) and test.op == "is_null" and (field := walk.as_field(test.args[0])):
            steps = walk.join_steps(query.pipeline.source) or []
            for step in (each for each in steps if _shows_no_match(field, each)):
                _replace_join(query, steps, step, test)


def _shows_no_match(field: plan.Field, step: walk.JoinStep) -> bool:
    """Return whether a column of a left-joined table is NULL only in the rows without a match."""
    table = step.item
    if not (step.is_left and isinstance(table, plan.Scan) and field in table.fields):
        return False
    if table.schema.view or not all(map(walk.is_scalar, step.conditions)):
        return False
    name = table.names[table.fields.index(field)]
    return name in table.schema.unique_key or field in required_fields(step.conditions)


def _replace_join(query: plan.Query, steps: list[walk.JoinStep], step: walk.JoinStep, test: Expr) -> None:
    row_filter, location = query.pipeline.row_filter, query.location
    assert row_filter is not None
    first, *others = (each for each in steps if each is not step)
    tests = [each for each in walk.tests_of(row_filter) if each is not test]
    rows = walk.filtered(walk.joined(first.item, others), tests, location)
    without = query.with_root(walk.replaced(query.root, row_filter, rows))
    if set(used_fields(without)).isdisjoint(step.item.columns()):
        matches = selecting(walk.filtered(step.item, step.conditions, location), [Literal(True)], location)
        matches.is_nested = True
        exists = plan.Reference(plan.Subquery("EXISTS", refresh(matches)), location)
        query.rewrite(walk.with_row_filter(without, [call("not", exists)]))
