"""Rules that spell out what a query leaves implicit, so that the later ones can rely on it."""

from msgspec.structs import replace

from crescando.expressions.expression import Expr, Literal
from crescando.expressions.parameters import UNBOUND
from crescando.query.logical import plan, walk
from crescando.query.logical.building import outputs_of, with_outputs
from crescando.query.logical.grouping import determined_fields
from crescando.query.logical.obstacles import obstacle_to_storage
from crescando.query.logical.regularity import is_regular
from crescando.query.logical.substitution import used_fields
from crescando.query.rewrite.normalize import unwrapped
from crescando.query.typer import Typing


def add_select_list(query: plan.Query, typing: Typing) -> None:
    """Turn a query in parentheses into that query, or into a SELECT if it has clauses of its own.

    Before: (SELECT id FROM sales ORDER BY price, id LIMIT 9) UNION (SELECT id FROM shops) ORDER BY 1
    After:  SELECT id FROM ((SELECT id FROM sales ORDER BY price, id LIMIT 9) UNION SELECT id FROM shops) u
            ORDER BY 1
    """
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


def add_determined_keys(query: plan.Query, _: Typing) -> None:
    """Group by the columns that a primary key determines, since a fragment has no such key.

    Before: SELECT region, count(*) FROM shops s JOIN sales ON shop < s.id GROUP BY s.id
    After:  SELECT region, count(*) FROM shops s JOIN sales ON shop < s.id GROUP BY s.id, region
    """
    groups = query.pipeline.aggregate
    if not groups or is_regular(query):
        return
    if groups.infers_keys:
        _list_inferred_keys(query, groups)
        return
    used = set(used_fields(query.with_root(_above_groups(query, groups))))
    added = [plan.Reference(x, groups.location) for x in determined_fields(groups, groups.keys, used)]
    query.rewrite(walk.replaced(query.root, groups, replace(groups, keys=[*groups.keys, *added])))


def _list_inferred_keys(query: plan.Query, groups: plan.GroupBy) -> None:
    """List the keys of GROUP BY ALL, so that the query can be merged with its reader."""
    keys = [walk.without_aliases(each.term) for each in query.pipeline.outputs if walk.is_scalar(each.term)]
    root = walk.replaced(query.root, groups, replace(groups, keys=keys, infers_keys=False))
    if (
        (walk.fields(keys) or not keys)
        and not obstacle_to_storage(query)
        and is_regular(query.with_root(root))
    ):
        query.rewrite(root)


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
