"""Traverses and copies the parts of a logical plan."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from crescando.expressions.expression import (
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
from crescando.expressions.parameters import placeholders
from crescando.query.logical import plan
from crescando.sql.tree import COMPARISON_SYMBOLS

Convert = Callable[[Expr], Expr]
GroupItem = Expr | plan.GroupingSet


def leaves(root: plan.Operator) -> list[plan.Leaf]:
    """Return the leaves of one query, from left to right."""
    source: Any = root
    while source.n_inputs == 1:
        source = source.input
    found: list[Any] = [x for x in plan.operators(source) if not x.n_inputs] if source.n_inputs else [source]
    return found


def scans(root: plan.Query) -> list[plan.Scan]:
    """Return the scans of tables at any depth."""
    return [leaf for each in queries(root) for leaf in each.operators if type(leaf) is plan.Scan]


def transformed(root: plan.Operator, convert: Callable[[plan.Operator], plan.Operator]) -> plan.Operator:
    """Convert the operators of one query, each after its inputs. Unchanged subtrees keep their identity."""
    done: list[plan.Operator] = []
    operator: Any
    for operator in plan.operators(root):
        if operator.n_inputs == 1:
            if (source := done.pop()) is not operator.input:
                operator = replace(operator, input=source)
        elif operator.n_inputs:
            right, left = done.pop(), done.pop()
            if left is not operator.left or right is not operator.right:
                operator = replace(operator, left=left, right=right)
        done.append(convert(operator))
    return done[0]


def replaced(root: plan.Operator, old: plan.Operator, new: plan.Operator) -> plan.Operator:
    """Return a tree in which one subtree is replaced."""
    return transformed(root, lambda each: new if each is old else each)


def filtered(source: plan.Operator, tests: Sequence[Expr], location: plan.Location) -> plan.Operator:
    """Return the rows that pass all tests. Adjacent filters become one."""
    if not tests:
        return source
    if isinstance(source, plan.Filter):
        return replace(source, condition=connect("and", source.condition, *tests))
    return plan.Filter(source, connect("and", *tests), location)


def with_row_filter(query: plan.Query, tests: Sequence[Expr]) -> plan.Operator:
    """Return the operators of a query with further conditions on the rows of its source."""
    rows = query.pipeline.row_filter or query.pipeline.source
    return replaced(query.root, rows, filtered(rows, tests, query.location))


def tests_of(operator: plan.Filter | plan.Join | None) -> list[Expr]:
    """Return the conjuncts of a filter or join, if there is one."""
    return [each for term in operator.terms() for each in conjuncts(term)] if operator else []


class JoinStep(NamedTuple):
    """Joins an operator to the result of the steps before it."""

    item: plan.Operator
    is_left: bool
    conditions: Sequence[Expr]


def join_steps(source: plan.Operator) -> list[JoinStep] | None:
    """Return inner and left joins as a sequence; None if a right or full join prevents that."""
    steps: list[JoinStep] = []
    while isinstance(source, plan.Join):
        if source.side in ("INNER", "LEFT"):
            steps.append(JoinStep(source.right, source.side == "LEFT", tests_of(source)))
        elif source.side == plan.COMMA and (further := join_steps(source.right)):
            steps += reversed(further)
        else:
            return None
        source = source.left
    return [JoinStep(source, False, ()), *reversed(steps)]


def joined(source: plan.Operator, steps: Iterable[JoinStep]) -> plan.Operator:
    """Apply join steps to a source."""
    for each in steps:
        source = plan.Join(
            source, each.item, "LEFT" if each.is_left else "INNER", conjunction(each.conditions)
        )
    return source


def is_dependent(leaf: plan.Leaf) -> bool:
    """Return whether a leaf may read the leaves to its left."""
    return bool(leaf.query.outer if isinstance(leaf, plan.SubqueryScan) else fields(leaf.terms()))


def conditions(predicate: Expr | None) -> list[Expr]:
    """Return the conjuncts of an optional clause."""
    return [] if predicate is None else list(conjuncts(predicate))


def conjunction(parts: Sequence[Expr]) -> Expr | None:
    """The inverse of `conditions`."""
    return connect("and", *parts) if parts else None


def fields(expressions: Iterable[Expr]) -> set[plan.Field]:
    """Return the columns that expressions read, also in their correlated subqueries."""
    return {each for each in plan.operands(expressions) if isinstance(each, plan.Field)}


def children(query: plan.Query) -> list[plan.Query]:
    """Return the queries whose rows a query reads directly."""
    found: list[plan.Query] = []
    for leaf in query.operators:
        if type(leaf) is plan.SetOperation:
            found += leaf.operands
        elif type(leaf) is plan.SubqueryScan:
            found.append(leaf.common.query if leaf.common else leaf.query)
    return found + [each.query for each in query.operands if type(each) is plan.Subquery]


def common_tables(query: plan.Query) -> Sequence[plan.CommonTable]:
    """Return the WITH queries that a query defines."""
    return query.root.tables if type(query.root) is plan.With else ()


def queries(root: plan.Query) -> list[plan.Query]:
    """Return a query and all that it reads or defines, each once and after a query that uses it."""
    pipeline = root.pipeline
    if (
        isinstance(pipeline.source, plan.Scan)
        and not pipeline.with_
        and plan.Subquery not in map(type, root.operands)
    ):
        return [root]  # Most statements.
    found, seen = [root], {root}
    for query in found:
        for child in children(query) + [each.query for each in common_tables(query)]:
            if child not in seen:
                seen.add(child)
                found.append(child)
    return found


def invocations(root: plan.Query) -> list[plan.Invocation]:
    """Return the invocations at any depth."""
    return [x for each in queries(root) for x in each.operands if isinstance(x, plan.Invocation)]


def parameters(terms: Sequence[Expr]) -> tuple[int | str, ...]:
    """Return the parameters of expressions, without those inside their subqueries."""
    return placeholders([*terms, *(x for each in plan.operands(terms) for x in plan.arguments(each))])


def queries_in(terms: Iterable[Expr]) -> list[plan.Query]:
    """Return the queries that expressions read, at any depth."""
    return [
        x for each in plan.operands(terms) if isinstance(each, plan.Subquery) for x in queries(each.query)
    ]


def has_variable_bounds(query: plan.Query) -> bool:
    """Return whether LIMIT or OFFSET is more than an expression of constants."""
    limit = query.pipeline.limit
    return limit is not None and bool(plan.operands(limit.terms()))


def is_clock(operand: plan.Operand) -> bool:
    """Return whether an operand is the time of the statement, which is the same for all rows."""
    return isinstance(operand, plan.Invocation) and operand.name in CLOCKS


def has_invocation(query: plan.Query) -> bool:
    """Return whether a query, at any depth, has a call that may be volatile or return several rows."""
    return not all(map(is_clock, invocations(query)))


def is_scalar(term: Expr) -> bool:
    """Return whether an expression depends only on the columns of one row."""
    return all(isinstance(each, plan.Field | plan.Output) or is_clock(each) for each in plan.operands([term]))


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
    if type(target) is plan.Field:
        return plan.Reference(target, term.location)
    if isinstance(target, plan.Subquery):
        target = replace(target, tested=list(map(convert, target.tested)))
    elif isinstance(target, plan.Invocation):
        target = replace(target, arguments=list(map(convert, target.arguments)))
    elif isinstance(target, plan.Aggregation):
        if window := target.window:
            partition = list(map(convert, window.partition))
            if frame := window.frame:
                frame = frame._replace(
                    bounds=[(optional(convert, offset), side) for offset, side in frame.bounds]
                )
            window = plan.Over(partition, with_keys(window.order, convert), frame)
        target = replace(
            target,
            arguments=list(map(convert, target.arguments)),
            filter=optional(convert, target.filter),
            order=with_keys(target.order, convert),
            within=with_keys(target.within, convert),
            window=window,
        )
    return plan.Reference(target, term.location)


def with_terms(operator: plan.Operator, convert: Convert) -> plan.Operator:
    """Convert the expressions of any operator but a `Project`, whose columns would become other ones."""
    if not operator.terms():
        return replace(operator)
    changes: dict[str, object] = {}
    match operator:
        case plan.Filter():
            changes["condition"] = convert(operator.condition)
        case plan.Join():
            changes["on"] = optional(convert, operator.on)
        case plan.SortBy():
            changes["keys"] = with_keys(operator.keys, convert)
        case plan.Limit():
            changes["count"] = optional(convert, operator.count)
            changes["offset"] = optional(convert, operator.offset)
        case plan.GroupBy() | plan.Distinct():
            changes["keys"] = with_group_keys(operator.keys, convert)
        case plan.Series():
            changes["bounds"] = list(map(convert, operator.bounds))
        case plan.Values():
            changes["rows"] = [list(map(convert, row)) for row in operator.rows]
    return replace(operator, **changes)


def without_aliases(term: Expr) -> Expr:
    """Replace each use of an output with that output's expression."""
    if isinstance(term, plan.Reference) and isinstance(term.target, plan.Output):
        return without_aliases(term.target.term)
    return with_arguments(term, without_aliases)


def with_results(query: plan.Query, source: plan.Operator, convert: Convert) -> plan.Operator:
    """Move the operators that follow a query's groups, or else its filtered rows, onto another source.

    `convert` adapts their expressions, and sees no aliases.
    """
    pipeline = query.pipeline
    outputs = {each: replace(each, term=convert(without_aliases(each.term))) for each in pipeline.outputs}
    old = pipeline.group_filter or pipeline.aggregate or pipeline.row_filter or pipeline.source

    def key(term: Expr) -> Expr:
        if isinstance(term, plan.Reference) and isinstance(term.target, plan.Output):
            return plan.Reference(outputs[term.target], term.location)
        return convert(without_aliases(term))

    moved, operator = [], query.root
    while operator is not old and isinstance(operator, plan.Unary):
        moved.append(operator)
        operator = operator.input
    for each in reversed(moved):
        if isinstance(each, plan.Project):
            source = plan.Project(source, list(outputs.values()))
        else:
            source = with_terms(replace(each, input=source), key)
    return source


def with_groups(query: plan.Query, source: plan.Operator, convert: Convert) -> plan.Operator:
    """Like `with_results`, for the `GroupBy` of a query and the filter of its groups, if it has them."""
    for operator in filter(None, (query.pipeline.aggregate, query.pipeline.group_filter)):
        source = with_terms(replace(operator, input=source), lambda each: convert(without_aliases(each)))
    return source


def with_calls(root: plan.Operator) -> plan.Operator:
    """Make the `GroupBy` and the `Window` of a rewritten query compute the calls that it now uses."""
    operators = plan.operators(root)
    if {plan.GroupBy, plan.Window}.isdisjoint(map(type, operators)):
        return root
    used = plan.operands(term for each in operators for term in each.terms())
    calls = [each for each in used if isinstance(each, plan.Aggregation)]

    def updated(operator: plan.Operator) -> plan.Operator:
        if isinstance(operator, plan.GroupBy):
            return replace(operator, calls=[each for each in calls if not each.window])
        if isinstance(operator, plan.Window):
            return replace(operator, calls=[each for each in calls if each.window])
        return operator

    return transformed(root, updated)


def as_field(term: Expr) -> plan.Field | None:
    """Return the column that is a whole expression."""
    return term.target if isinstance(term, plan.Reference) and isinstance(term.target, plan.Field) else None
