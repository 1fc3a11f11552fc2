"""Replaces a subquery of FROM that only joins, filters and computes with its tables.

A lateral subquery thus becomes an ordinary join, and one without FROM becomes expressions.
"""

from collections.abc import Container, Sequence
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from crescando.errors import StatementError
from crescando.expressions.expression import Call, ColumnName, Expr, Literal, references
from crescando.query.logical import plan, walk
from crescando.query.logical.building import outputs_of
from crescando.query.logical.features import (
    LIMITS,
    PLAIN_SELECT,
    SELECTION,
    Feature,
    feature_of,
    has_only,
)
from crescando.query.logical.regularity import is_regular
from crescando.query.logical.substitution import Substitution, refresh, used_fields
from crescando.query.logical.volatility import is_volatile
from crescando.query.rewrite.uniqueness import always_matches_once
from crescando.query.typer import TypedColumn, Typing

_NODES_MAX = 512
"""The size of an output that is repeated, which could otherwise double with each level of subqueries."""

_TAKING_EXPRESSIONS = PLAIN_SELECT | LIMITS | {Feature.VOLATILE_CALL, Feature.SET_RETURNING_CALL}
"""In a query with only these, any expression can replace a column. A grouping set, in contrast, could make
only one of two equal keys NULL."""

_TAKING_SUBQUERIES = (SELECTION - {Feature.JOIN, Feature.SUBQUERY}) | {
    Feature.SORT,
    Feature.LIMIT,
    Feature.WITH,
    Feature.VOLATILE_CALL,
    Feature.SET_RETURNING_CALL,
}
"""A subquery can replace one only here. It would run for all rows of a join, and some clauses allow none."""


def definition(term: Expr, column: TypedColumn) -> Expr | None:
    """Return an output as an expression that has its column's type and value within any other."""
    if any(isinstance(each, plan.Output) for each in plan.operands([term])):
        term = walk.without_aliases(term)  # Otherwise its aggregates need not be copied.
    return self_typed(term, column)


def self_typed(term: Expr, column: TypedColumn) -> Expr | None:
    """Like `definition`, for an expression without aliases."""
    if isinstance(term, Literal) and (term.value is None or column.literal_scale is not None):
        return term  # Like its column, it adapts to the other operands.
    if term.size > _NODES_MAX or column.literal_scale is not None:
        return None
    if isinstance(term, ColumnName) or (isinstance(term, Call) and term.op == "cast"):
        return term
    is_typed = walk.is_self_typed(term) and not column.type.is_float and bool(references(term))
    return term if is_typed else term.engine_cast(column.type)


def definitions_of(scan: plan.SubqueryScan, term: Expr, typing: Typing) -> dict[plan.Field, Expr] | None:
    """Return the `definition` of each column of a SELECT that an expression uses, if they all have one."""
    return _defined(scan, walk.fields([term]), typing)


def used_definitions(
    query: plan.Query, scan: plan.SubqueryScan, typing: Typing
) -> dict[plan.Field, Expr] | None:
    """Like `definitions_of`, for the columns that a query uses."""
    return _defined(scan, set(used_fields(query)), typing)


def _defined(
    scan: plan.SubqueryScan, used: Container[plan.Field], typing: Typing
) -> dict[plan.Field, Expr] | None:
    found = {}
    for field, at in zip(scan.fields, scan.positions, strict=True):
        if field in used:
            if (output := definition(scan.query.pipeline.outputs[at].term, typing.of(field))) is None:
                return None
            found[field] = output
    return found


def flatten(query: plan.Query, typing: Typing) -> None:
    """Flatten the subqueries of a regular SELECT, each of which has been flattened itself.

    Before: WITH given AS (SELECT 3 AS wanted)
            SELECT kind, total FROM given, shops s, LATERAL (SELECT kind, price * 2 AS total FROM sales
                WHERE shop = s.id) x
            WHERE s.id = wanted
    After:  SELECT kind, price * 2 FROM shops s, sales WHERE s.id = 3 AND shop = s.id
    """
    _remove_nested_joins(query, typing)
    for scan in walk.leaves(query.pipeline.source):
        if isinstance(scan, plan.SubqueryScan):
            with suppress(StatementError):  # An expression has become too large.
                if (flat := _flattened(query, scan.fields[0], typing)) and is_regular(flat):
                    query.rewrite(flat.root)
    if query.subqueries:
        _fold_subqueries(query, typing)


def _remove_nested_joins(query: plan.Query, typing: Typing) -> None:
    """Turn each join in parentheses into a subquery, so that the other rules see only a chain of leaves.

    Before: SELECT n, region FROM generate_series(1, 2) n
            LEFT JOIN (sales JOIN shops s ON s.id = shop) ON sales.id = n
    After:  SELECT n, region FROM generate_series(1, 2) n
            LEFT JOIN (SELECT sales.id, region FROM sales JOIN shops s ON s.id = shop) x ON x.id = n
    """
    location = query.location
    while joins := [
        x.item for x in walk.join_steps(query.pipeline.source) or () if isinstance(x.item, plan.Join)
    ]:
        columns = [each for each in joins[0].columns() if isinstance(each, plan.Field)]
        inner = refresh(
            plan.Query(plan.Project(joins[0], outputs_of(columns, location)), location, is_nested=True)
        )
        typing.source(scan := plan.SubqueryScan.of(inner))
        if is_regular(inner):
            flatten(inner, typing)
            refresh(inner)
        outer = query.with_root(walk.replaced(query.root, joins[0], scan))
        uses = {x: plan.Reference(y, location) for x, y in zip(columns, scan.fields, strict=True)}
        query.rewrite(Substitution(uses, outer).query(outer).root)


def _can_merge(query: plan.Query) -> bool:
    is_selection = query.pipeline.project is not None and has_only(query, SELECTION)
    return is_selection and is_regular(query) and not is_volatile(query)


def _flattened(query: plan.Query, first: plan.Field, typing: Typing) -> plan.Query | None:
    """Return a query without the subquery that has the column `first`."""
    from crescando.query.logical.row_order import has_ordered_input

    steps = walk.join_steps(query.pipeline.source) or []
    at = next((n for n, each in enumerate(steps) if first in each.item.columns()), None)
    if at is None or not isinstance(scan := steps[at].item, plan.SubqueryScan):
        return None
    if feature_of(scan) is not Feature.SUBQUERY_SCAN or not _can_merge(scan.query):
        return None
    step = walk.JoinStep(scan, False, ()) if always_matches_once(steps[at]) else steps[at]
    inner = scan.query.pipeline
    has_tables = not isinstance(inner.source, plan.OneRow)
    if has_tables and scan.query.outer and has_ordered_input(query):
        return None  # Only a lateral join keeps that order.
    definitions = _definitions(query, scan, typing)
    inner_steps = walk.join_steps(inner.source)
    if definitions is None or inner_steps is None:
        return None
    tests = [*map(walk.without_aliases, walk.tests_of(inner.row_filter)), *step.conditions]
    if step.is_left:
        # An expression would not be NULL in a row without a match.
        are_columns = all(walk.as_field(each) in inner.source.columns() for each in definitions.values())
        if not (has_tables and len(inner_steps) == 1 and are_columns and all(map(walk.is_scalar, tests))):
            return None
        steps[at], tests = walk.JoinStep(inner.source, True, tests), []
    elif has_tables:
        steps[at : at + 1] = inner_steps
    elif at > 0 or len(steps) == 1:
        del steps[at]
    elif steps[1].is_left:  # Its row must stay, but its columns are no longer used.
        if inner.row_filter:
            return None
    else:
        tests += steps[1].conditions
        steps[:2] = [walk.JoinStep(steps[1].item, False, ())]
    source = walk.joined(steps[0].item, steps[1:]) if steps else plan.OneRow(())
    where = query.pipeline.row_filter  # The subquery's conditions can guard it, and so come first.
    rows = walk.filtered(source, [*tests, *walk.tests_of(where)], (where or query).location)
    flat = query.with_root(walk.replaced(query.root, where or query.pipeline.source, rows))
    return _without_constant_keys(Substitution(definitions, flat).query(flat))


def _definitions(query: plan.Query, scan: plan.SubqueryScan, typing: Typing) -> dict[plan.Field, Expr] | None:
    """Return what replaces each column that a query uses, unless one of them must remain a column."""
    if (found := used_definitions(query, scan, typing)) is None:
        return None
    if not (has_only(query, _TAKING_EXPRESSIONS) or _are_distinct_columns(list(found.values()), scan.query)):
        return None
    takes_subqueries = query.pipeline.source is scan and has_only(query, _TAKING_SUBQUERIES)
    return found if takes_subqueries or all(map(walk.is_scalar, found.values())) else None


def _are_distinct_columns(terms: Sequence[Expr], query: plan.Query) -> bool:
    """Return whether expressions are different columns of a query's own FROM clause."""
    fields = set(map(walk.as_field, terms))
    return len(fields) == len(terms) and fields.issubset(query.pipeline.source.columns())


def _without_constant_keys(query: plan.Query) -> plan.Query:
    """Drop the keys of GROUP BY that have become constants, as long as another remains."""
    groups = query.pipeline.aggregate
    if groups and feature_of(groups) is Feature.GROUPS:
        keys = [each for each in groups.terms() if walk.fields([each]) or not walk.is_scalar(each)]
        if 0 < len(keys) < len(groups.keys):
            query.rewrite(walk.replaced(query.root, groups, replace(groups, keys=keys)))
    return query


def _fold_subqueries(query: plan.Query, typing: Typing) -> None:
    """Replace the scalar subqueries that flattening has left without FROM with their values.

    One that is a whole key or output stays, since a constant has another meaning there.
    """

    def converted(operator: plan.Operator) -> plan.Operator:
        is_condition = isinstance(operator, plan.Filter | plan.Join)
        return walk.with_terms(operator, partial(_folded, typing)) if is_condition else operator

    if not any(isinstance(each.query.pipeline.source, plan.OneRow) for each in query.subqueries):
        return
    pipeline = query.pipeline
    rows = walk.transformed(pipeline.row_filter or pipeline.source, converted)
    if not has_only(query, _TAKING_EXPRESSIONS):
        query.rewrite(walk.replaced(query.root, pipeline.row_filter or pipeline.source, rows))
        return
    within = partial(_with_folded_operands, typing)
    results = walk.with_results(query, walk.with_groups(query, rows, within), within)
    query.rewrite(walk.with_calls(results))


def _folded(typing: Typing, term: Expr) -> Expr:
    match term:
        case plan.Reference(
            target=plan.Subquery("VALUE", plan.Query(plan.Project(plan.OneRow(), [output])))
        ) if walk.is_scalar(output.term):
            value = definition(output.term, typing.of(term.target))
            return term if value is None else value
    return _with_folded_operands(typing, term)


def _with_folded_operands(typing: Typing, term: Expr) -> Expr:
    return walk.with_arguments(term, partial(_folded, typing))
