"""Chooses a page of a table's rows before the correlated subqueries of its outputs run.

Each subquery then needs only the rows that match a key of the page. The new subqueries take over the fields
of the scans that they replace, so that no expression changes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crescando.expressions.expression import Call, Expr
from crescando.query.logical import plan, walk
from crescando.query.rewrite.splits import UnsplittableError


class Lookup(NamedTuple):
    """A subquery of one table, in which `probe` must equal the page's column `key`."""

    query: plan.Query
    probe: Expr
    key: plan.Field

    def restricted(self, test: Expr) -> plan.SubqueryScan:
        """Return a replacement for its scan, with the rows that pass a test."""
        rows = walk.filtered(self.query.pipeline.source, [test], self.query.location)
        fields = _used_fields(self.query)
        return plan.SubqueryScan.of(
            plan.Query(_projected(self.query, rows, fields), self.query.location, is_nested=True), fields
        )


class Page(NamedTuple):
    """The scan of the page, the query's operators on top of that, and its subqueries."""

    scan: plan.SubqueryScan
    upper: plan.Operator
    lookups: Sequence[Lookup]


def page_below(query: plan.Query) -> Page:
    """Split a query, or raise `UnsplittableError`.

    Before: SELECT id, (SELECT price FROM sales WHERE shop = s.id ORDER BY id DESC LIMIT 1)
            FROM shops s ORDER BY id LIMIT 2
    After:  WITH page AS (SELECT id FROM shops ORDER BY id LIMIT 2),
                listed AS (SELECT id, shop, price FROM sales WHERE shop IN (SELECT id FROM page))
            SELECT id, (SELECT price FROM listed WHERE shop = page.id ORDER BY id DESC LIMIT 1)
            FROM page ORDER BY id
    """
    pipeline, correlated = query.pipeline, [each.query for each in query.subqueries if each.query.outer]
    table, sort, limit = pipeline.source, pipeline.sort, pipeline.limit
    if not (correlated and isinstance(table, plan.Scan) and sort and limit) or pipeline.combines_rows:
        raise UnsplittableError
    order = walk.with_keys(sort.keys, walk.without_aliases)
    tests = list(map(walk.without_aliases, walk.tests_of(pipeline.row_filter)))
    keys = [each.term for each in order]
    # The outputs, and so the subqueries, would break ties.
    if not _identify_a_row(keys, table) or not all(map(walk.is_scalar, [*keys, *tests, *limit.terms()])):
        raise UnsplittableError
    fields = _used_fields(query)
    rows = _projected(query, walk.filtered(table, tests, query.location), fields)
    lower = query.with_root(replace(limit, input=replace(sort, input=rows, keys=order)))
    scan = plan.SubqueryScan.of(lower, fields)
    upper = walk.replaced(query.root, limit, walk.replaced(sort, pipeline.row_filter or table, scan))
    return Page(scan, upper, [_lookup(each, fields) for each in dict.fromkeys(correlated)])


def _identify_a_row(keys: Sequence[Expr], table: plan.Scan) -> bool:
    fields = set(map(walk.as_field, keys))
    names = {name for field, name in zip(table.fields, table.names, strict=True) if field in fields}
    return bool(table.schema.unique_key) and names.issuperset(table.schema.unique_key)


def _used_fields(query: plan.Query) -> list[plan.Field]:
    return [each for leaf in walk.leaves(query.root) for each in leaf.fields if each in query.operands]


def _projected(query: plan.Query, rows: plan.Operator, fields: Sequence[plan.Field]) -> plan.Project:
    location = query.location
    return plan.Project(rows, [plan.Output(x.name, plan.Reference(x, location), location) for x in fields])


def _lookup(query: plan.Query, page_fields: Sequence[plan.Field]) -> Lookup:
    table, groups = query.pipeline.source, query.pipeline.aggregate
    # Only the scan of a table shows what its primary key determines.
    if not isinstance(table, plan.Scan) or (groups and groups.has_keys) or query.subqueries:
        raise UnsplittableError
    arguments = (walk.fields(plan.arguments(each)) for each in query.pipeline.calls)
    if any(each.intersection(page_fields) for each in arguments):  # It may aggregate the outer rows.
        raise UnsplittableError
    for test in walk.tests_of(query.pipeline.row_filter):
        if isinstance(test, Call) and test.op == "=":
            for probe, other in (test.args, test.args[::-1]):
                key = walk.as_field(other)
                if key and key in page_fields and walk.as_field(probe) in table.fields:
                    return Lookup(query, probe, key)
    raise UnsplittableError
