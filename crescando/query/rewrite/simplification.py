"""Applies the rules that make a whole plan read only what it needs, before it is cut."""

from __future__ import annotations

from msgspec.structs import replace

from crescando.expressions.expression import Expr, Literal
from crescando.expressions.parameters import UNBOUND
from crescando.query.logical import plan, walk
from crescando.query.logical.building import evaluated_queries, outputs_of, with_outputs
from crescando.query.logical.features import (
    ORDINARY_SELECT,
    SET_OPERATIONS,
    Feature,
    has_only,
)
from crescando.query.logical.grouping import determined_fields
from crescando.query.logical.regularity import is_regular
from crescando.query.logical.substitution import refresh, used_fields
from crescando.query.rewrite.anti_joins import make_anti_joins
from crescando.query.rewrite.flattening import flatten
from crescando.query.rewrite.normalize import normalize_joins, unwrapped
from crescando.query.rewrite.pruning import prune
from crescando.query.rewrite.pushdown import push_filters
from crescando.query.rewrite.unsharing import unshared
from crescando.query.typer import Typing

SIMPLIFIABLE = ORDINARY_SELECT | SET_OPERATIONS | {Feature.VALUES, Feature.INFERRED_GROUPS}
"""What a plan can have at any depth, since the rules move conditions and columns between its queries."""


def simplified(query: plan.Query, typing: Typing) -> plan.Query:
    """Return an equivalent plan, or raise the query's type errors. `typing` then has the columns of both."""
    if any(not table.is_used for each in walk.queries(query) for table in walk.common_tables(each)):
        typing.statement(query)
    root = unshared(query)
    typing.statement(root)
    for each in evaluated_queries(root):
        _add_select_list(refresh(each), typing)
        _add_determined_keys(each)
        if _is_ordinary_select(each):
            flatten(each, typing)
    for each in reversed(evaluated_queries(root)):
        if _is_ordinary_select(each):
            normalize_joins(each)
            make_anti_joins(each)
            push_filters(each, typing)
    prune(root, typing)
    typing.forget_queries()
    return root


def _is_ordinary_select(query: plan.Query) -> bool:
    return query.pipeline.project is not None and has_only(query, ORDINARY_SELECT) and is_regular(query)


def _add_select_list(query: plan.Query, typing: Typing) -> None:
    """Turn a query in parentheses into that query, or into a SELECT if it has clauses of its own."""
    pipeline = query.pipeline
    if pipeline.project or not isinstance(scan := pipeline.source, plan.SubqueryScan):
        return
    if query.root is scan:
        inner = unwrapped(query)
        if inner.pipeline.project and inner.names == query.names:
            query.rewrite(inner.root)
    elif all(each.constant is UNBOUND or each.constant is None for each in typing.columns(query)):
        outputs = outputs_of(scan.fields, query.location)  # A select list would fix the types of constants.
        typing.outputs(outputs)
        query.rewrite(with_outputs(query, outputs).root)


def _add_determined_keys(query: plan.Query) -> None:
    """Group by the columns that a primary key determines, since a fragment has no such key.

    Before: SELECT region, count(*) FROM shops s JOIN sales ON shop < s.id GROUP BY s.id
    After:  SELECT region, count(*) FROM shops s JOIN sales ON shop < s.id GROUP BY s.id, region
    """
    groups = query.pipeline.aggregate
    if not groups or groups.infers_keys or is_regular(query):
        return
    used = set(used_fields(query.with_root(_above_groups(query, groups))))
    added = [plan.Reference(x, groups.location) for x in determined_fields(groups, groups.keys, used)]
    query.rewrite(walk.replaced(query.root, groups, replace(groups, keys=[*groups.keys, *added])))


def _above_groups(query: plan.Query, groups: plan.GroupBy) -> plan.Operator:
    """Return the operators of a query without those of its rows, and without its aggregates."""

    def without_aggregates(term: Expr) -> Expr:
        match term:
            case plan.Reference(target=plan.Aggregation(window=None)):
                return Literal(None)
        return walk.with_arguments(term, without_aggregates)

    source = plan.OneRow(())
    having = map(without_aggregates, walk.tests_of(query.pipeline.group_filter))
    return walk.with_results(query, walk.filtered(source, list(having), groups.location), without_aggregates)
