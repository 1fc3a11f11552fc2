"""Merges a query into the sorted, grouped or limited subquery that is its only input.

`flattening` has already removed the other subqueries, and `pushdown` has moved most conditions.
"""

from contextlib import suppress

from msgspec.structs import replace

from crescando.errors import StatementError
from crescando.expressions.expression import Call, Expr, InList
from crescando.query.logical import plan, walk
from crescando.query.logical.building import evaluated_queries
from crescando.query.logical.features import Feature, feature_of
from crescando.query.logical.laziness import may_fail
from crescando.query.logical.obstacles import obstacle_to_storage
from crescando.query.logical.regularity import is_regular
from crescando.query.logical.substitution import Substitution
from crescando.query.rewrite.flattening import used_definitions
from crescando.query.typer import Typing
from crescando.sql.tree import COMPARISON_SYMBOLS


def merge_readers(root: plan.Query, typing: Typing) -> None:
    """Merge the pairs of queries that storage can then run in one step.

    Before: SELECT shop, n * 2 FROM (SELECT shop, count(*) AS n FROM sales GROUP BY shop ORDER BY shop) s
            WHERE n > 1 LIMIT 3
    After:  SELECT shop, count(*) * 2 FROM sales GROUP BY shop HAVING count(*) > 1 ORDER BY shop LIMIT 3
    """
    typing.forget_queries()  # Pruning has changed their columns.
    for query in evaluated_queries(root):
        while feature_of(query.pipeline.source) is Feature.SUBQUERY_SCAN and (one := merged(query, typing)):
            query.rewrite(one.root)


def merged(query: plan.Query, typing: Typing) -> plan.Query | None:
    """Return a query without the subquery that it reads, if possible. It changes neither of them."""
    if not (isinstance(scan := query.pipeline.source, plan.SubqueryScan) and _can_merge(query, scan)):
        return None
    typing.source(scan)
    with suppress(StatementError):  # An expression has become too large.
        if (definitions := used_definitions(query, scan, typing)) is not None:
            reader = Substitution(definitions, query).query(query)
            is_late = any(may_fail(each.term) for each in query.pipeline.outputs)
            one = query.with_root(_stacked(reader, scan.query, is_late=is_late))
            return one if is_regular(one) else None
    return None


def _can_merge(query: plan.Query, scan: plan.SubqueryScan) -> bool:
    outer, inner = query.pipeline, scan.query.pipeline
    if query.outer or query.subqueries:
        return False
    if (inner.combines_rows and outer.combines_rows) or (inner.aggregate and inner.distinct):
        return False
    if inner.limit and (outer.combines_rows or outer.row_filter or outer.sort or outer.limit):
        return False
    if (scan.query.subqueries and outer.combines_rows) or not walk.scans(query):
        return False
    return not obstacle_to_storage(query) and is_regular(query) and is_regular(scan.query)


def _stacked(reader: plan.Query, subquery: plan.Query, *, is_late: bool) -> plan.Operator:
    """Return the operators of both queries, given a reader that already uses the subquery's expressions."""
    outer, inner, location = reader.pipeline, subquery.pipeline, reader.location
    early, late = list(map(walk.without_aliases, walk.tests_of(inner.row_filter))), list[Expr]()
    for test in map(walk.without_aliases, walk.tests_of(outer.row_filter)):
        is_on_keys = walk.is_scalar(test) and walk.fields([test]) and _only_compares(test)
        (early if is_on_keys else late).append(test)
    rows = walk.filtered(inner.source, early, location)
    if inner.distinct:
        rows = plan.GroupBy(rows, [walk.without_aliases(each.term) for each in inner.outputs], (), location)
    elif inner.aggregate and not inner.aggregate.keys and plan.Aggregation not in map(type, reader.operands):
        # In DuckDB's SQL, only an aggregate makes the rows one group.
        count = plan.Aggregation("count", [], False, None, [], [], None, False)
        late.append(plan.Reference(count, location) >= 0)
    rows = walk.filtered(walk.with_groups(subquery, rows, lambda each: each), late, location)
    sort, limit = outer.sort, outer.limit
    if inner.sort and not (sort or outer.combines_rows):
        sort = replace(inner.sort, keys=walk.with_keys(inner.sort.keys, walk.without_aliases))
        limit = limit and replace(limit, precedes_outputs=limit.count is not None)
    if inner.limit:
        limit = replace(inner.limit, precedes_outputs=inner.limit.precedes_outputs or is_late)
    for each in filter(
        None, (outer.aggregate, outer.group_filter, outer.project, outer.distinct, sort, limit)
    ):
        rows = replace(each, input=rows)
    tables = [*walk.common_tables(reader), *walk.common_tables(subquery)]
    return walk.with_calls(plan.With(rows, tables) if tables else rows)


def _only_compares(test: Expr) -> bool:
    """Such a condition cannot fail, and has the same result for all rows of a group."""
    is_test = isinstance(test, InList) or (isinstance(test, Call) and test.op in COMPARISON_SYMBOLS)
    return is_test and all(walk.as_field(each) or not walk.fields([each]) for each in test.children())
