"""Finds what the subqueries of a write depend on: the row that is being written, and shared WITH queries."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from crescando.query.locked_subqueries import locking_queries
from crescando.query.logical import walk
from crescando.query.logical.binder import QueryBinder
from crescando.query.logical.volatility import is_volatile
from crescando.query.plans import PlanContext
from crescando.sql.tree import QUERIES, Node


def target_columns(context: PlanContext, write: Node, parts: Iterable[Node]) -> list[Node]:
    """Return the columns of a write's own table that its FROM items and these `parts` of it use."""
    binder = QueryBinder(context.parsed, context.catalog, expands_views=False)
    sources = binder.write(write)
    scope = sources.scope("excluded") if write.key == "insert" else sources.scope()
    for each in parts:
        if each.key in QUERIES:
            binder.subquery(each, scope)
        else:
            binder.expressions(scope).expression(each)
    return [x.node for x in binder.uses if x.target in sources.target.fields and not _names_output(x.node)]


def shared_volatile_queries(context: PlanContext, write: Node, subqueries: Iterable[Node]) -> list[int]:
    """Return the positions of the WITH queries that lock rows or are volatile, and have several readers."""
    binder = QueryBinder(context.parsed, context.catalog)
    sources = binder.write(write)
    readers = Counter(x for each in subqueries for x in walk.queries(binder.subquery(each, sources.outer)))
    return [
        at
        for at, each in enumerate(sources.common)
        if readers[each.query] > 1
        and (is_volatile(each.query) or locking_queries(write.args["with_"].expressions[at]))
    ]


def _names_output(column: Node) -> bool:
    """Check for an alias in ORDER BY or GROUP BY, which does not make a write's subquery correlated."""
    node, name = column, column.name.lower()
    while node.parent and node.parent.key not in QUERIES:
        node = node.parent
    is_key = node.arg_key in ("order", "group") and not column.table
    return is_key and any(each.alias.lower() == name for each in node.parent.expressions)
