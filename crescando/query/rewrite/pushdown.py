"""Rules that let a subquery produce fewer rows and columns. Each rewrites one query.

The uses of a view share its plan, so a rule gives its own use a copy. Queries that are `fixed` stay.
"""

from __future__ import annotations

from collections.abc import Container, Iterator

from msgspec.structs import replace

from crescando.expressions.expression import Call, Expr, InList, Literal
from crescando.query.logical import plan, walk
from crescando.sql.tree import COMPARISON_SYMBOLS


def _changeable_scans(query: plan.Query, fixed: Container[plan.Query] = ()) -> Iterator[plan.SubqueryScan]:
    """Yield the scans of views and subqueries that a rule may change."""
    for scan in walk.leaves(query.root):
        if isinstance(scan, plan.SubqueryScan) and not scan.common:
            inner = scan.query
            if inner.pipeline.project and not (inner.outer or inner in fixed or walk.has_invocation(inner)):
                yield scan


def _definitions(scan: plan.SubqueryScan) -> dict[plan.Field, Expr]:
    outputs = [scan.query.pipeline.outputs[at] for at in scan.positions]
    return {field: walk.without_aliases(x.term) for field, x in zip(scan.fields, outputs, strict=True)}


def _inlined(term: Expr, definitions: dict[plan.Field, Expr]) -> Expr:
    if isinstance(term, plan.Reference) and isinstance(term.target, plan.Field):
        return definitions.get(term.target, term)
    return walk.with_arguments(term, lambda each: _inlined(each, definitions))


def merge_subquery(query: plan.Query) -> bool:
    """Replace a lone subquery that only joins, filters and computes with its tables, if there is one.

    Before: SELECT kind, sum(price)
            FROM (SELECT kind, price FROM sales JOIN (VALUES (1), (2)) v (n) ON n = shop) s GROUP BY kind
    After:  SELECT kind, sum(price) FROM sales JOIN (VALUES (1), (2)) v (n) ON n = shop GROUP BY kind
    """
    scan = next(_changeable_scans(query), None)
    if scan is None or scan is not query.pipeline.source or query.subqueries or walk.has_invocation(query):
        return False
    inner, groups = scan.query.pipeline, query.pipeline.aggregate
    if not inner.only_filters or walk.has_variable_bounds(query):
        return False
    definitions = _definitions(scan)
    if not all(
        walk.is_scalar(x) and walk.fields([x]) and walk.is_self_typed(x) for x in definitions.values()
    ):
        return False
    if walk.has_constant_in_sets(query):
        return False
    if groups and groups.sets and _keys_share_a_column(groups, definitions):
        return False  # Two keys could become one expression, although a set makes only one of them NULL.

    def merged(term: Expr) -> Expr:
        return _inlined(walk.without_aliases(term), definitions)

    filters = [
        *map(walk.without_aliases, walk.tests_of(inner.row_filter)),
        *map(merged, walk.tests_of(query.pipeline.row_filter)),
    ]
    source = walk.with_groups(query, walk.filtered(inner.source, filters, query.location), merged)
    query.rewrite(walk.with_calls(walk.with_results(query, source, merged)))
    return True


def _keys_share_a_column(groups: plan.Aggregate, definitions: dict[plan.Field, Expr]) -> bool:
    keys = walk.fields(groups.terms())
    columns = [column for key in keys & definitions.keys() for column in walk.fields([definitions[key]])]
    return len(set(columns)) < len(columns)


def push_filters(query: plan.Query, fixed: Container[plan.Query]) -> None:
    """Repeat the comparison of a subquery's column with constants inside that subquery.

    A comparison rejects NULL, so the rows that an outer join adds instead do not pass the original.

    Before: SELECT * FROM (SELECT shop, rank() OVER (PARTITION BY shop ORDER BY price) FROM sales) s
            WHERE shop = 1
    After:  SELECT * FROM (SELECT shop, rank() OVER (PARTITION BY shop ORDER BY price) FROM sales
                WHERE shop = 1) s
            WHERE shop = 1
    """
    for scan in _changeable_scans(query, fixed):
        inner, definitions, pushed = scan.query, _definitions(scan), []
        for condition in walk.tests_of(query.pipeline.row_filter):
            field = _compared_field(condition)
            if field is not None and field in definitions and _can_filter_by(inner, definitions[field]):
                pushed.append(_inlined(condition, definitions))
        if pushed:
            filtered = inner.with_root(walk.with_row_filter(inner, pushed))
            query.rewrite(walk.replaced(query.root, scan, replace(scan, query=filtered)))


def _compared_field(condition: Expr) -> plan.Field | None:
    if isinstance(condition, InList) or (isinstance(condition, Call) and condition.op in COMPARISON_SYMBOLS):
        match [side for side in condition.children() if not all(map(walk.is_clock, plan.operands([side])))]:
            case [plan.Reference(target=plan.Field() as field)]:
                return field
    return None


def _can_filter_by(query: plan.Query, output: Expr) -> bool:
    """Return whether removing the input rows with one value of a column removes just those output rows."""
    field, pipeline = walk.as_field(output), query.pipeline
    if field is None or pipeline.limit or (pipeline.aggregate and pipeline.aggregate.sets):
        return False
    partitions = [each.window.partition for each in pipeline.calls if each.window]
    if pipeline.distinct and pipeline.distinct.keys:
        partitions.append(pipeline.distinct.keys)
    return all(field in map(walk.as_field, map(walk.without_aliases, keys)) for keys in partitions)


def prune_columns(query: plan.Query, fixed: Container[plan.Query]) -> None:
    """Replace the outputs of a subquery that nothing reads with a constant.

    Before: SELECT count(*)
            FROM (SELECT shop, kind FROM sales WHERE price > 9) a FULL JOIN shops s ON s.id = a.shop
    After:  SELECT count(*)
            FROM (SELECT shop, true FROM sales WHERE price > 9) a FULL JOIN shops s ON s.id = a.shop
    """
    used = set(query.operands)
    for other in walk.leaves(query.root):
        if isinstance(other, plan.SubqueryScan):
            used |= walk.fields(other.query.outer)
    for scan in _changeable_scans(query, fixed):
        inner, project = scan.query, scan.query.pipeline.project
        if inner.pipeline.distinct or (inner.pipeline.limit and not used.isdisjoint(scan.fields)):
            continue  # All outputs take part in choosing the rows.
        if project is None or inner.pipeline.aggregate or scan.view:
            continue
        fields, outputs = list(scan.fields), list(project.outputs)
        for at, output in enumerate(project.outputs):
            if fields[at] not in used and output not in inner.operands and walk.is_scalar(output.term):
                # The constant has another type, so it must be another column.
                fields[at], outputs[at] = replace(fields[at]), replace(output, term=Literal(True))
        pruned = inner.with_root(walk.replaced(inner.root, project, plan.Project(project.input, outputs)))
        query.rewrite(walk.replaced(query.root, scan, replace(scan, fields=fields, query=pruned)))


def reduce_tested_rows(query: plan.Query) -> None:
    """An uncorrelated EXISTS needs only one row, and IN, ANY and ALL need each value only once.

    Before: SELECT id, id IN (SELECT shop FROM sales), EXISTS (SELECT 1 FROM refunds) FROM shops
    After:  SELECT id, id IN (SELECT DISTINCT shop FROM sales), EXISTS (SELECT 1 FROM refunds LIMIT 1)
            FROM shops
    """
    for subquery in query.subqueries:
        inner, pipeline = subquery.query, subquery.query.pipeline
        if (
            not pipeline.project
            or inner.outer
            or pipeline.sort
            or pipeline.limit
            or walk.has_invocation(inner)
        ):
            continue
        rows = pipeline.distinct or pipeline.project
        if subquery.form == "EXISTS":
            first = plan.Limit(rows, Literal(1), None, inner.location, inner.location)
            inner.rewrite(walk.replaced(inner.root, rows, first))
        elif subquery.tested and not (pipeline.distinct or pipeline.aggregate):
            inner.rewrite(walk.replaced(inner.root, rows, plan.Distinct(rows)))
