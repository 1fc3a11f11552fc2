"""Rules that remove forms without a meaning of their own."""

from operator import is_

from msgspec.structs import replace

from crescando.expressions.expression import Call, Expr, Literal, call, connect, references
from crescando.query.logical import plan, walk
from crescando.query.logical.building import with_outputs
from crescando.query.logical.features import (
    PLAIN_GROUPS,
    SELECTION,
    WINDOWS,
    Feature,
    has_only,
)
from crescando.schema import DataType

_SORTED_FOR_READER = (
    SELECTION
    | PLAIN_GROUPS
    | WINDOWS
    | {
        Feature.INFERRED_GROUPS,
        Feature.GROUPING_SETS,
        Feature.DISTINCT,
        Feature.SORT,
        Feature.WITH,
        Feature.SET_RETURNING_CALL,
    }
)
"""A query with only these has the same rows without its sort."""


def unwrapped(query: plan.Query) -> plan.Query:
    """Return a query without its redundant parentheses."""
    while isinstance(query.root, plan.SubqueryScan):
        query = query.root.query
    return query


def remove_parentheses(subquery: plan.Subquery) -> None:
    """Remove the redundant parentheses of a subquery in an expression.

    Before: SELECT id FROM sales WHERE price = (((SELECT max(price) FROM refunds)))
    After:  SELECT id FROM sales WHERE price = (SELECT max(price) FROM refunds)
    """
    subquery.query = unwrapped(subquery.query)


def spell_memberships(operator: plan.Filter) -> plan.Filter:
    """Turn ``= ANY`` of a subquery into IN, and ``<> ALL`` into NOT IN.

    Before: SELECT id FROM shops
            WHERE id = ANY (SELECT shop FROM sales) AND id <> ALL (SELECT price FROM refunds WHERE price > 9)
    After:  SELECT id FROM shops
            WHERE id IN (SELECT shop FROM sales) AND id NOT IN (SELECT price FROM refunds WHERE price > 9)
    """
    tests: dict[plan.Operand, Expr] = {}
    for use in references(operator.condition):
        match use:
            case plan.Reference(target=plan.Subquery("= ANY" | "<> ALL" as form) as subquery):
                test = plan.Reference(replace(subquery, form="IN"), use.location)
                tests[subquery] = test if form == "= ANY" else ~test
    if not tests:
        return operator
    return replace(operator, condition=plan.substituted(operator.condition, lambda x: tests.get(x.target, x)))


def spell_elements(operator: plan.Filter | plan.Join) -> plan.Operator:
    """Turn the containment of one column in an array into a test of an element, which can be a join's key.

    Before: SELECT id FROM sales WHERE ARRAY[id, id + 1] @> ARRAY[shop]
    After:  SELECT id FROM sales WHERE shop = ANY (ARRAY[id, id + 1])
    """
    tests = walk.tests_of(operator)
    spelled = list(map(_as_element_test, tests))
    if all(map(is_, tests, spelled)):
        return operator
    return walk.with_terms(operator, lambda _: connect("and", *spelled))


def _as_element_test(condition: Expr) -> Expr:
    """Convert a conjunct, for which NULL and FALSE are the same."""
    match condition:
        case (
            Call(op="array_contains" | "array_overlaps", args=(array, Call(op="array_of", args=(element,))))
            | Call(op="array_overlaps", args=(Call(op="array_of", args=(element,)), array))
        ) if walk.fields([element]) and walk.fields([array]):
            return call("array_has", array, element)
    return condition


def skip_nested_scans(scan: plan.SubqueryScan) -> plan.SubqueryScan:
    """Remove the redundant parentheses of a subquery in FROM.

    Before: SELECT count(*) FROM ((SELECT id FROM sales WHERE shop = 1)) s
    After:  SELECT count(*) FROM (SELECT id FROM sales WHERE shop = 1) s
    """
    inner = unwrapped(scan.query)
    return scan if scan.view or inner is scan.query else replace(scan, query=inner)


def fold_subqueries_without_tables(operator: plan.Filter) -> plan.Filter:
    """Replace a subquery without FROM, such as ``(SELECT now())``, with its value.

    Before: SELECT id FROM sales WHERE weight < (SELECT CAST(0.5 AS float8))
    After:  SELECT id FROM sales WHERE weight < CAST(0.5 AS float8)
    """
    values: dict[plan.Operand, Expr] = {}
    for use in references(operator.condition):
        match use:
            case plan.Reference(
                target=plan.Subquery("VALUE", plan.Query(plan.Project(plan.OneRow(), [output])))
            ):
                value = output.term
                if not walk.fields([value]) and walk.is_scalar(value) and _has_own_type(value):
                    values[use.target] = value
    if not values:
        return operator
    return replace(
        operator, condition=plan.substituted(operator.condition, lambda x: values.get(x.target, x))
    )


def _has_own_type(value: Expr) -> bool:
    """A subquery keeps a constant from taking the type of its neighbours, which casts and times never do."""
    is_cast = isinstance(value, Call) and value.op == "cast"
    return (is_cast or any(map(walk.is_clock, plan.operands([value])))) and walk.is_self_typed(value)


def drop_clauses_of_tests(subquery: plan.Subquery) -> None:
    """EXISTS ignores a positive LIMIT. Without a limit, neither it nor IN depends on the order.

    Before: SELECT id FROM shops s
            WHERE EXISTS (SELECT 1 FROM sales WHERE shop = s.id ORDER BY price LIMIT 1)
    After:  SELECT id FROM shops s WHERE EXISTS (SELECT 1 FROM sales WHERE shop = s.id)
    """
    inner = subquery.query
    if not (subquery.form == "EXISTS" or subquery.tested) or walk.has_invocation(inner):
        return
    match inner.pipeline.limit:
        case plan.Limit(count=Literal(value=count), offset=None) as limit:
            if subquery.form == "EXISTS" and type(count) is int and count > 0:
                inner.rewrite(walk.replaced(inner.root, limit, limit.input))
    inner.rewrite(_unsorted(inner))


def drop_constants_of_exists(subquery: plan.Subquery) -> None:
    """EXISTS ignores a select list of constants.

    Before: SELECT id FROM shops s WHERE EXISTS (SELECT NULL FROM sales WHERE shop = s.id)
    After:  SELECT id FROM shops s WHERE EXISTS (SELECT true FROM sales WHERE shop = s.id)
    """
    inner = subquery.query
    if not (subquery.form == "EXISTS" and inner.pipeline.project and has_only(inner, SELECTION)):
        return
    outputs = inner.pipeline.outputs
    if all(_is_cast_literal(each.term) and each not in inner.operands for each in outputs):
        inner.rewrite(with_outputs(inner, [replace(outputs[0], term=Literal(True))]).root)


def _is_cast_literal(term: Expr) -> bool:
    """A parameter must stay, since it has to be bound."""
    return isinstance(term, Call) and term.op == "cast" and isinstance(term.args[0], Literal)


def drop_order_below_groups(groups: plan.GroupBy) -> plan.Operator:
    """The order of a subquery's rows has no effect on counts, sums and extremes.

    Before: SELECT max(total)
            FROM (SELECT shop, sum(price) AS total FROM sales GROUP BY shop ORDER BY shop) s
    After:  SELECT max(total) FROM (SELECT shop, sum(price) AS total FROM sales GROUP BY shop) s
    """

    def unsorted(scan: plan.Operator) -> plan.Operator:
        if isinstance(scan, plan.SubqueryScan) and (root := _unsorted(scan.query)) is not scan.query.root:
            return replace(scan, query=scan.query.with_root(root))  # Other uses of a view keep its order.
        return scan

    ignores_order = all(each.signature.is_basic for each in groups.calls)
    return walk.transformed(groups, unsorted) if ignores_order else groups


def _unsorted(query: plan.Query) -> plan.Operator:
    """Return the operators of a query without its `SortBy`, unless that chooses or adds rows."""
    sort = query.pipeline.sort
    if not (sort and has_only(query, _SORTED_FOR_READER)):
        return query.root
    for key in sort.terms():
        if not (isinstance(key, plan.Reference) and isinstance(key.target, plan.Field | plan.Output)):
            return query.root
    return walk.replaced(query.root, sort, sort.input)


def flip_joins(join: plan.Join) -> plan.Join:
    """Turn a first RIGHT JOIN into a LEFT JOIN, and begin with a join in parentheses.

    Before: SELECT region, price FROM shops s RIGHT JOIN sales ON shop = s.id
    After:  SELECT region, price FROM sales LEFT JOIN shops s ON shop = s.id
    """
    gains = join.side == "RIGHT" or (join.side == "INNER" and isinstance(join.right, plan.Join))
    if not gains or isinstance(join.left, plan.Join) or any(map(walk.is_dependent, walk.leaves(join))):
        return join
    return plan.Join(join.right, join.left, "LEFT" if join.side == "RIGHT" else "INNER", join.on)


def drop_null_matches(join: plan.Join) -> plan.Join:
    """Drop the match of NULL with NULL if the joined table's column is NOT NULL.

    Before: SELECT count(*) FROM sales JOIN shops s ON shop = s.id OR shop IS NULL AND s.id IS NULL
    After:  SELECT count(*) FROM sales JOIN shops s ON shop = s.id
    """
    table = join.right
    if join.on is None or not isinstance(table, plan.Scan) or table.schema.view or table.is_served:
        return join
    not_null = {each.name for each in table.schema.columns if not each.nullable}
    required = {field for field, name in zip(table.fields, table.names, strict=True) if name in not_null}
    tests = walk.tests_of(join)
    kept = [_without_nulls(each, required) for each in tests]
    return join if all(map(is_, tests, kept)) else replace(join, on=walk.conjunction(kept))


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


def lower_boolean_aggregates(aggregate: plan.Aggregation) -> None:
    """``bool_and`` and ``bool_or`` are ``min`` and ``max``, which storage computes without SQL's casts.

    Before: SELECT shop, bool_and(price > 1) FROM sales GROUP BY shop
    After:  SELECT shop, min((price > 1)::integer)::boolean FROM sales GROUP BY shop
    """
    signature = aggregate.signature
    if signature.is_extreme and signature.result is DataType.BOOL and aggregate.window is None:
        aggregate.name = str(signature.method)
        aggregate.arguments = [call("and", aggregate.arguments[0], True)]  # This still requires a Boolean.
