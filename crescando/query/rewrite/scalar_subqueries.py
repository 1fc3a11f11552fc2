"""Prepares the uncorrelated scalar subqueries of a cut, whose values restrict its other reads."""

from collections.abc import Callable

from msgspec.structs import replace

from crescando.expressions.expression import Call, Expr, connect, with_children
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.logical.determinism import is_deterministic
from crescando.query.logical.features import PROJECTION, has_only
from crescando.schema import DataType
from crescando.sql.tree import COMPARISON_SYMBOLS


def shared_source(query: plan.Query) -> plan.Query | None:
    """Return the WITH query that is the whole FROM clause of a query."""
    source = query.pipeline.source
    return source.common.query if isinstance(source, plan.SubqueryScan) and source.common else None


def single_row_tables(root: plan.Query) -> set[plan.Query]:
    """Return the WITH queries of which a scalar subquery selects every row, and so expects at most one.

    Fetching that row once is cheaper than evaluating the query in storage for each reader.
    """
    readers = (x.query for each in walk.queries(root) for x in each.subqueries if x.form == "VALUE")
    return {source for each in readers if (source := shared_source(each)) and has_only(each, PROJECTION)}


def combine_bounds(query: plan.Query, type_of: Callable[[Expr], DataType]) -> None:
    """Turn a bound that several subqueries compute into one subquery, since a key filter has one source.

    Before: SELECT id, rank() OVER (ORDER BY price) FROM sales
            WHERE id > (SELECT id FROM sales ORDER BY id DESC LIMIT 1) - (SELECT count(*) FROM shops)
    After:  SELECT id, rank() OVER (ORDER BY price) FROM sales
            WHERE id > (SELECT (SELECT id FROM sales ORDER BY id DESC LIMIT 1) - (SELECT count(*) FROM shops))
    """
    where, location = query.pipeline.row_filter, query.location
    if where is None or len(query.subqueries) < 2:
        return
    bounds: dict[int, Expr] = {}
    comparisons = [x for x in walk.tests_of(where) if isinstance(x, Call) and x.op in COMPARISON_SYMBOLS]
    for side in (side for each in comparisons if walk.fields([each]) for side in each.args):
        if _has_only_subqueries(side) and _keeps_its_type(type_of(side)):
            bound = replace(selecting(plan.OneRow(()), [side], location), is_nested=True)
            if is_deterministic(bound):
                bounds[id(side)] = plan.Reference(plan.Subquery("VALUE", bound), location)
    if bounds:
        tests = [with_children(each, lambda x: bounds.get(id(x), x)) for each in walk.tests_of(where)]
        query.rewrite(walk.replaced(query.root, where, replace(where, condition=connect("and", *tests))))


def _has_only_subqueries(term: Expr) -> bool:
    operands = [each for each in plan.operands([term]) if not walk.is_clock(each)]
    return len(operands) > 1 and all(isinstance(each, plan.Subquery) for each in operands)


def _keeps_its_type(kind: DataType) -> bool:
    """A float or a string may be a constant that takes its type from the other operand."""
    return kind.is_exact or kind.is_timestamp or kind is DataType.DATE
