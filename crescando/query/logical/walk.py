"""Traverses and copies the parts of a logical plan."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from msgspec.structs import replace

from crescando.client.expressions.expression import (
    CLOCKS,
    INTERVAL,
    Call,
    Expr,
    Literal,
    Ordering,
    Placeholder,
    conjuncts,
    connect,
    with_children,
)
from crescando.query.logical import plan
from crescando.sql.tree import COMPARISON_SYMBOLS

Convert = Callable[[Expr], Expr]
Item = plan.Table | plan.Derived | plan.Series
GroupItem = Expr | plan.GroupingSet


def items(source: plan.Source | None) -> list[Item]:
    """Return the tables, subqueries and functions of a FROM clause."""
    if isinstance(source, plan.Joins):
        return [*items(source.first), *(item for join in source.joins for item in items(join.item))]
    return [] if source is None else [source]


def with_own_items(source: plan.Source) -> plan.Source:
    """Return a copy of a FROM clause, whose items can be changed without affecting other queries."""
    if not isinstance(source, plan.Joins):
        return replace(source)
    joins = [replace(each, item=with_own_items(each.item)) for each in source.joins]
    return plan.Joins(with_own_items(source.first), joins)


def source_of(query: plan.Query) -> plan.Source | None:
    """Return the FROM clause of any query."""
    return query.source if isinstance(query, plan.Select | plan.Enclosed) else None


def group_keys(group: Sequence[GroupItem] | None) -> list[Expr]:
    """Return the expressions of a GROUP BY clause, from all its grouping sets."""
    keys = []
    for each in group or ():
        keys += group_keys(each.items) if isinstance(each, plan.GroupingSet) else [each]
    return keys


def conditions(predicate: Expr | None) -> list[Expr]:
    """Return the conjuncts of an optional clause."""
    return [] if predicate is None else list(conjuncts(predicate))


def conjunction(parts: Sequence[Expr]) -> Expr | None:
    """The inverse of `conditions`."""
    return connect("and", *parts) if parts else None


def _source_terms(source: plan.Source | None, query: plan.Query) -> Iterator[Expr | None]:
    if isinstance(source, plan.Series):
        yield from source.bounds
    elif isinstance(source, plan.Joins):
        yield from _source_terms(source.first, query)
        for join in source.joins:
            yield from _source_terms(join.item, query)
            yield join.on
            yield from (plan.Reference(field, query.node) for fields in join.using for field in fields)


def terms(query: plan.Query) -> list[Expr]:
    """Return the expressions of a query's own clauses."""
    found = [*(each.term for each in query.order), query.limit, query.offset]
    if isinstance(query, plan.Values):
        found += (term for row in query.rows for term in row)
    if isinstance(query, plan.Select | plan.Enclosed):
        found += (each.term for each in query.outputs)
    if isinstance(query, plan.Select):
        found += [query.where, query.having, query.qualify, *(query.distinct or ())]
        found += [*group_keys(query.group), *_source_terms(query.source, query)]
    return [each for each in found if each is not None]


def arguments(operand: plan.Operand) -> Sequence[Expr]:
    """Return the expressions that an operand evaluates in its own query."""
    if isinstance(operand, plan.Invocation):
        return operand.arguments
    if isinstance(operand, plan.Subquery):
        return [*operand.tested, *operand.query.outer]
    if isinstance(operand, plan.Output):
        return [operand.term]
    if isinstance(operand, plan.Field):
        return []
    found = [*operand.arguments, operand.filter, *(each.term for each in operand.order)]
    if window := operand.window:
        found += [*window.partition, *(each.term for each in window.order)]
        if window.frame:
            found += (offset for offset, _ in window.frame.bounds)
    return [each for each in found if each is not None]


def operands(expressions: Iterable[Expr]) -> list[plan.Operand]:
    """Return the operands of expressions, with those of their `arguments`."""
    found: dict[plan.Operand, None] = {}
    pending = list(expressions)[::-1]
    while pending:
        term = pending.pop()
        if not isinstance(term, plan.Reference):
            pending += reversed(term.children())
        elif term.target not in found:
            found[term.target] = None
            pending += reversed(arguments(term.target))
    return list(found)


def fields(expressions: Iterable[Expr]) -> set[plan.Field]:
    """Return the columns that expressions read, also in their correlated subqueries."""
    return {each for each in operands(expressions) if isinstance(each, plan.Field)}


def aggregates(query: plan.Query) -> list[plan.Aggregate]:
    """Return the aggregates and window functions in a query's own clauses."""
    return [each for each in operands(terms(query)) if isinstance(each, plan.Aggregate)]


def subqueries(query: plan.Query) -> list[plan.Subquery]:
    """Return the subqueries in a query's own clauses."""
    return [each for each in operands(terms(query)) if isinstance(each, plan.Subquery)]


def children(query: plan.Query) -> list[plan.Query]:
    """Return the queries whose rows a query reads directly."""
    if isinstance(query, plan.SetOperation):
        return list(query.operands)
    found = []
    for item in items(source_of(query)):
        if isinstance(item, plan.Derived) and item.common:
            found.append(item.common.query)
        elif not isinstance(item, plan.Series) and item.query:
            found.append(item.query)
    return found + [each.query for each in subqueries(query)]


def queries(root: plan.Query) -> list[plan.Query]:
    """Return a query and all that it reads or defines, each once and after a query that uses it."""
    found, seen = [root], {root}
    for query in found:
        for child in (*children(query), *(each.query for each in query.common)):
            if child not in seen:
                seen.add(child)
                found.append(child)
    return found


def is_grouped(query: plan.Select) -> bool:
    """Return whether a query combines rows into groups."""
    has_clause = query.group is not None or query.having is not None
    return has_clause or any(each.window is None for each in aggregates(query))


def has_constant_in_sets(query: plan.Select) -> bool:
    """Return whether a grouping set has a constant key. Only its alias distinguishes it from an equal one."""
    sets = [each for each in query.group or () if isinstance(each, plan.GroupingSet)]
    return any(not fields([key]) for key in group_keys(sets))


def has_variable_bounds(query: plan.Query) -> bool:
    """Return whether LIMIT or OFFSET is more than an expression of constants."""
    return bool(operands(each for each in (query.limit, query.offset) if each is not None))


def is_clock(operand: plan.Operand) -> bool:
    """Return whether an operand is the time of the statement, which is the same for all rows."""
    return isinstance(operand, plan.Invocation) and operand.name in CLOCKS


def has_invocation(query: plan.Query) -> bool:
    """Return whether a query, at any depth, has a call that may be volatile or return several rows."""
    used = operands(term for each in queries(query) for term in terms(each))
    return any(isinstance(each, plan.Invocation) and not is_clock(each) for each in used)


def is_scalar(term: Expr) -> bool:
    """Return whether an expression depends only on the columns of one row."""
    return all(isinstance(each, plan.Field | plan.Output) or is_clock(each) for each in operands([term]))


def is_self_typed(term: Expr) -> bool:
    """Return whether an expression has the same type and value in any other.

    A literal such as 0.1 is exact only next to a decimal, and an interval of some units is no value.
    """
    if isinstance(term, Call):
        if term.op == "cast" or term.op in COMPARISON_SYMBOLS:
            return True
        return not term.op.startswith(INTERVAL) and all(map(is_self_typed, term.args))
    is_numeral = isinstance(term, Literal) and isinstance(term.value, float)
    return not (is_numeral or isinstance(term, Placeholder))


def optional(convert: Convert, term: Expr | None) -> Expr | None:
    """Convert a clause, if it exists."""
    return None if term is None else convert(term)


def with_keys(order: Sequence[Ordering], convert: Convert) -> list[Ordering]:
    """Return an ORDER BY clause with converted keys."""
    return [Ordering(convert(each.term), each.is_descending, each.are_nulls_first) for each in order]


def with_group_keys(group: Sequence[GroupItem], convert: Convert) -> list[GroupItem]:
    """Return a GROUP BY clause with converted keys."""
    return [
        each._replace(items=with_group_keys(each.items, convert))
        if isinstance(each, plan.GroupingSet)
        else convert(each)
        for each in group
    ]


def with_arguments(term: Expr, convert: Convert) -> Expr:
    """Return an expression with its direct operands converted, including those of an aggregate."""
    if not isinstance(term, plan.Reference):
        return with_children(term, convert)
    target = term.target
    if isinstance(target, plan.Subquery):
        target = replace(target, tested=list(map(convert, target.tested)))
    elif isinstance(target, plan.Invocation):
        target = replace(target, arguments=list(map(convert, target.arguments)))
    elif isinstance(target, plan.Aggregate):
        if window := target.window:
            partition = list(map(convert, window.partition))
            if frame := window.frame:
                frame = frame._replace(
                    bounds=[(optional(convert, offset), side) for offset, side in frame.bounds]
                )
            window = plan.Window(partition, with_keys(window.order, convert), frame)
        target = replace(
            target,
            arguments=list(map(convert, target.arguments)),
            filter=optional(convert, target.filter),
            order=with_keys(target.order, convert),
            within=with_keys(target.within, convert),
            window=window,
        )
    return plan.Reference(target, term.node)


def without_aliases(term: Expr) -> Expr:
    """Replace each use of an output with that output's expression."""
    if isinstance(term, plan.Reference) and isinstance(term.target, plan.Output):
        return without_aliases(term.target.term)
    return with_arguments(term, without_aliases)


def with_results(query: plan.Select, convert: Convert) -> plan.Select:
    """Copy a query, and convert the expressions that follow HAVING. `convert` sees no aliases."""
    outputs = {each: replace(each, term=convert(without_aliases(each.term))) for each in query.outputs}

    def key(term: Expr) -> Expr:
        if isinstance(term, plan.Reference) and isinstance(term.target, plan.Output):
            return plan.Reference(outputs[term.target], term.node)
        return convert(without_aliases(term))

    return replace(
        query,
        outputs=list(outputs.values()),
        distinct=query.distinct and list(map(key, query.distinct)),
        qualify=optional(key, query.qualify),
        order=with_keys(query.order, key),
    )


def as_field(term: Expr) -> plan.Field | None:
    """Return the column that is a whole expression."""
    return term.target if isinstance(term, plan.Reference) and isinstance(term.target, plan.Field) else None


def overwrite(query: plan.Select, equivalent: plan.Select) -> None:
    """Replace a query for all its uses."""
    for name in plan.Select.__struct_fields__:
        setattr(query, name, getattr(equivalent, name))
