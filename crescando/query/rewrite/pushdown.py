"""Rules that let a subquery produce fewer rows and columns. Each changes one SELECT in place.

The uses of a view share its plan, so a rule gives its own use a copy. Queries that are `fixed` stay.
"""

from __future__ import annotations

from collections.abc import Container, Iterator

from msgspec.structs import replace

from crescando.client.expressions.expression import Call, Expr, InList, Literal
from crescando.query.logical import plan, walk
from crescando.sql.tree import COMPARISON_SYMBOLS


def _subselects(
    query: plan.Select, fixed: Container[plan.Query] = ()
) -> Iterator[tuple[plan.Table | plan.Derived, plan.Select]]:
    """Yield the views and subqueries of FROM that a rule may change, with their queries."""
    if query.source is not None:
        query.source = walk.with_own_items(query.source)
    for item in walk.items(query.source):
        if isinstance(item, plan.Series) or (isinstance(item, plan.Derived) and item.common):
            continue
        inner = item.query
        if isinstance(inner, plan.Select) and not (
            inner.outer or inner in fixed or walk.has_invocation(inner)
        ):
            yield item, inner


def _definitions(item: plan.Table | plan.Derived, inner: plan.Select) -> dict[plan.Field, Expr]:
    outputs = inner.outputs
    if isinstance(item, plan.Table):
        outputs = [outputs[item.schema.column_names.index(name)] for name in item.columns]
    return {field: walk.without_aliases(x.term) for field, x in zip(item.fields, outputs, strict=True)}


def _inlined(term: Expr, definitions: dict[plan.Field, Expr]) -> Expr:
    if isinstance(term, plan.Reference) and isinstance(term.target, plan.Field):
        return definitions.get(term.target, term)
    return walk.with_arguments(term, lambda each: _inlined(each, definitions))


def merge_subquery(query: plan.Select) -> bool:
    """Replace a lone subquery that only joins, filters and computes with its tables, if there is one."""
    found = next(_subselects(query), None)
    if found is None or found[0] is not query.source or query.has_subqueries or walk.has_invocation(query):
        return False
    item, inner = found
    if inner.has_aggregates or inner.has_tail or inner.common or walk.is_grouped(inner):
        return False
    if inner.distinct is not None or inner.qualify is not None or walk.has_variable_bounds(query):
        return False
    definitions = _definitions(item, inner)
    if not all(
        walk.is_scalar(x) and walk.fields([x]) and walk.is_self_typed(x) for x in definitions.values()
    ):
        return False
    if walk.has_constant_in_sets(query):
        return False
    if _has_grouping_sets(query) and _keys_share_a_column(query, definitions):
        return False  # Two keys could become one expression, although a set makes only one of them NULL.

    def merged(term: Expr) -> Expr:
        return _inlined(walk.without_aliases(term), definitions)

    filters = [
        *map(walk.without_aliases, walk.conditions(inner.where)),
        *map(merged, walk.conditions(query.where)),
    ]
    walk.overwrite(query, walk.with_results(query, merged))
    query.source, query.where, query.has_subqueries = (
        inner.source,
        walk.conjunction(filters),
        inner.has_subqueries,
    )
    query.group = query.group and walk.with_group_keys(query.group, merged)
    query.having = walk.optional(merged, query.having)
    return True


def _has_grouping_sets(query: plan.Select) -> bool:
    return any(isinstance(each, plan.GroupingSet) for each in query.group or ())


def _keys_share_a_column(query: plan.Select, definitions: dict[plan.Field, Expr]) -> bool:
    keys = walk.fields(walk.group_keys(query.group))
    columns = [column for key in keys & definitions.keys() for column in walk.fields([definitions[key]])]
    return len(set(columns)) < len(columns)


def push_filters(query: plan.Select, fixed: Container[plan.Query]) -> None:
    """Repeat the comparison of a subquery's column with constants inside that subquery.

    A comparison rejects NULL, so the rows that an outer join adds instead do not pass the original.
    """
    for item, inner in _subselects(query, fixed):
        definitions, pushed = _definitions(item, inner), []
        for condition in walk.conditions(query.where):
            field = _compared_field(condition)
            if field is not None and field in definitions and _can_filter_by(inner, definitions[field]):
                pushed.append(_inlined(condition, definitions))
        if pushed:
            item.query = replace(inner, where=walk.conjunction([*walk.conditions(inner.where), *pushed]))


def _compared_field(condition: Expr) -> plan.Field | None:
    if isinstance(condition, InList) or (isinstance(condition, Call) and condition.op in COMPARISON_SYMBOLS):
        match [side for side in condition.children() if not all(map(walk.is_clock, walk.operands([side])))]:
            case [plan.Reference(target=plan.Field() as field)]:
                return field
    return None


def _can_filter_by(query: plan.Select, output: Expr) -> bool:
    """Return whether removing the input rows with one value of a column removes just those output rows."""
    field = walk.as_field(output)
    if field is None or query.limit is not None or query.offset is not None:
        return False
    if _has_grouping_sets(query):
        return False
    partitions = [each.window.partition for each in walk.aggregates(query) if each.window]
    if query.distinct:
        partitions.append(query.distinct)
    return all(field in map(walk.as_field, map(walk.without_aliases, keys)) for keys in partitions)


def prune_columns(query: plan.Select, fixed: Container[plan.Query]) -> None:
    """Replace the outputs of a subquery that nothing reads with a constant."""
    used = walk.fields(walk.terms(query))
    for other in walk.items(query.source):
        if isinstance(other, plan.Derived):
            used |= walk.fields(other.query.outer)
    for item, inner in _subselects(query, fixed):
        if inner.distinct is not None or inner.limit is not None or inner.offset is not None:
            continue  # All outputs take part in choosing the rows.
        if walk.is_grouped(inner) or isinstance(item, plan.Table):
            continue
        aliased = walk.operands(walk.terms(inner))
        outputs = [
            output
            if field in used or output in aliased or not walk.is_scalar(output.term)
            else replace(output, term=Literal(True))
            for field, output in zip(item.fields, inner.outputs, strict=True)
        ]
        item.query = replace(inner, outputs=outputs)


def reduce_tested_rows(query: plan.Select) -> None:
    """An uncorrelated EXISTS needs only one row, and IN, ANY and ALL need each value only once."""
    for subquery in walk.subqueries(query):
        inner = subquery.query
        if not isinstance(inner, plan.Select) or inner.outer or inner.has_tail or walk.has_invocation(inner):
            continue
        if subquery.form == "EXISTS":
            inner.limit = Literal(1)
        elif subquery.tested and inner.distinct is None and not walk.is_grouped(inner):
            inner.distinct = []
