"""Rules that remove forms without a meaning of their own. Each changes one SELECT in place."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from crescando.client.expressions.expression import Call, Expr, Literal, call, connect
from crescando.query.logical import plan, walk
from crescando.query.rewrite.join_conditions import copy_constants_across_joins, make_joins_inner
from crescando.sql.aggregates import AGGREGATES

_EXTREMES = {"bool_and": "min", "every": "min", "bool_or": "max"}


def normalize(root: plan.Query) -> None:
    """Apply all rules, from the innermost query outwards."""
    for query in reversed(walk.queries(root)):
        if isinstance(query, plan.Select):
            for rule in RULES:
                rule(query)


def unwrapped(query: plan.Query) -> plan.Query:
    """Return a query without its redundant parentheses."""
    while isinstance(query, plan.Enclosed) and not (query.has_tail or query.common):
        query = query.source.query
    return query


def remove_parentheses(query: plan.Select) -> None:
    """``((SELECT ...))`` is ``(SELECT ...)``."""
    for item in walk.items(query.source):
        if isinstance(item, plan.Derived):
            item.query = unwrapped(item.query)
    if query.has_subqueries:
        for subquery in walk.subqueries(query):
            subquery.query = unwrapped(subquery.query)


def fold_subqueries_without_tables(query: plan.Select) -> None:
    """``WHERE at < (SELECT now())`` is ``WHERE at < now()``."""

    def folded(reference: plan.Reference) -> Expr:
        match reference.target:
            case plan.Subquery("VALUE", plan.Select(source=None, group=None, common=[]) as inner):
                value, *clauses = walk.terms(inner)
                if not clauses and not inner.outer and walk.is_scalar(value) and _has_own_type(value):
                    return value
        return reference

    if query.has_subqueries and query.where is not None:
        query.where = plan.substituted(query.where, folded)
        query.has_subqueries = bool(walk.subqueries(query))


def _has_own_type(value: Expr) -> bool:
    """A subquery keeps a constant from taking the type of its neighbours, which casts and times never do."""
    is_cast = isinstance(value, Call) and value.op == "cast"
    return (is_cast or any(map(walk.is_clock, walk.operands([value])))) and walk.is_self_typed(value)


def drop_clauses_of_tests(query: plan.Select) -> None:
    """EXISTS ignores a positive LIMIT. Without a limit, neither it nor IN depends on the order."""
    if not query.has_subqueries:
        return
    for subquery in walk.subqueries(query):
        inner = subquery.query
        if subquery.form in ("VALUE", "ARRAY") or inner.offset is not None or walk.has_invocation(inner):
            continue
        match subquery.form, inner.limit:
            case "EXISTS", Literal(value=count) if type(count) is int and count > 0:
                inner.limit = None
        if _is_only_sorted(inner):
            inner.order = ()


def drop_order_below_groups(query: plan.Select) -> None:
    """The order of a subquery's rows has no effect on counts, sums and extremes."""
    for item in walk.items(query.source):
        if isinstance(item, plan.Series) or item.query is None or not _is_only_sorted(item.query):
            continue
        if walk.is_grouped(query) and all(each.name in AGGREGATES for each in walk.aggregates(query)):
            item.query = replace(item.query, order=())  # Other uses of a view keep its order.


def _is_only_sorted(query: plan.Query) -> bool:
    """Return whether a query has an ORDER BY that does not choose or add rows."""
    if not query.order or query.limit is not None or query.offset is not None:
        return False
    if isinstance(query, plan.Select) and query.distinct:
        return False
    keys = (each.term for each in query.order)
    return all(isinstance(x, plan.Reference) and isinstance(x.target, plan.Field | plan.Output) for x in keys)


def flatten_joins(query: plan.Select) -> None:
    """Remove the parentheses of joins, and turn a first RIGHT JOIN into a LEFT JOIN."""
    if isinstance(query.source, plan.Joins) and not any(map(is_dependent, walk.items(query.source))):
        query.source = _flattened(query.source)


def is_dependent(item: walk.Item) -> bool:
    """Return whether an item of FROM may read the items before it."""
    if isinstance(item, plan.Series):
        return bool(walk.fields(item.bounds))
    return isinstance(item, plan.Derived) and bool(item.query.outer)


def _flattened(source: plan.Source) -> plan.Source:
    if not isinstance(source, plan.Joins):
        return source
    first = _flattened(source.first)
    joins = [replace(each, item=_flattened(each.item), is_natural=False) for each in source.joins]
    head = joins[0]
    if head.side == "RIGHT" or (head.side == "INNER" and isinstance(head.item, plan.Joins)):
        side = "LEFT" if head.side == "RIGHT" else "INNER"
        first, joins[0] = head.item, replace(head, item=first, side=side)
    if isinstance(first, plan.Joins) and all(each.side != plan.COMMA for each in first.joins):
        return plan.Joins(first.first, [*first.joins, *joins])
    return plan.Joins(first, joins)


def drop_null_matches(query: plan.Select) -> None:
    """``ON a = b OR a IS NULL AND b IS NULL`` is ``ON a = b`` if the joined table's ``b`` is NOT NULL."""
    if not isinstance(query.source, plan.Joins):
        return
    for join in query.source.joins:
        table = join.item
        if isinstance(table, plan.Table) and not (table.schema.view or table.relation):
            pairs = zip(table.fields, table.columns, strict=True)
            required = {field for field, name in pairs if not table.schema.column(name).nullable}
            join.on = walk.conjunction([_without_nulls(x, required) for x in walk.conditions(join.on)])


def _without_nulls(condition: Expr, required: set[plan.Field]) -> Expr:
    """Simplify a conjunct, for which NULL and FALSE are the same."""

    def is_false(test: Expr) -> bool:
        match test:
            case Call(op="is_null", args=(plan.Reference(target=target),)):
                return target in required
        return False

    match condition:
        case Call(op="is_true", args=(Call(op="=") as equality,)):
            return equality
        case Call(op="or", args=arms):
            kept = [arm for arm in arms if not any(map(is_false, walk.conditions(arm)))]
            if 0 < len(kept) < len(arms):
                return _without_nulls(connect("or", *kept), required)
    return condition


def lower_boolean_aggregates(query: plan.Select) -> None:
    """``bool_and`` and ``bool_or`` are ``min`` and ``max``, which storage computes."""
    if not query.has_aggregates:
        return
    for each in walk.aggregates(query):
        if each.name in _EXTREMES and each.window is None:
            # The conjunction still requires a Boolean.
            each.name, each.arguments = _EXTREMES[each.name], [call("and", each.arguments[0], True)]


RULES: tuple[Callable[[plan.Select], None], ...] = (
    remove_parentheses,
    fold_subqueries_without_tables,
    lower_boolean_aggregates,
    drop_clauses_of_tests,
    drop_order_below_groups,
    flatten_joins,
    drop_null_matches,
    make_joins_inner,
    copy_constants_across_joins,
)
