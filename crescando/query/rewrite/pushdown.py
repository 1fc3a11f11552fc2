"""Moves conditions into the subqueries whose columns they test.

The plan must come from `unsharing`, since its queries are changed in place.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from crescando.errors import StatementError
from crescando.expressions.expression import Call, Expr, InList, Literal, identity_of
from crescando.query.logical import plan, walk
from crescando.query.logical.regularity import is_regular, returns_sets
from crescando.query.logical.substitution import Substitution, used_fields
from crescando.query.logical.volatility import is_volatile
from crescando.query.rewrite.flattening import definition, definitions_of
from crescando.query.typer import Typing
from crescando.sql.tree import COMPARISON_SYMBOLS


class OnRows(NamedTuple):
    """An expression over the FROM clause of a SELECT."""

    query: plan.Query
    term: Expr


def on_input_rows(scan: plan.SubqueryScan, term: Expr, typing: Typing) -> list[OnRows] | None:
    """Return an expression over a scan's columns as one over the input of each SELECT that yields its rows.

    Removing the input rows with one value of the latter removes just the rows with that value of the former.
    Return None if that does not hold.
    """
    used = walk.fields([term])
    positions = {field: at for field, at in zip(scan.fields, scan.positions, strict=True) if field in used}
    if scan.common or is_volatile(scan.query):
        return None
    with suppress(StatementError):  # The expression has become too large.
        return _below(scan.query, term, positions, typing)
    return None


def _below(
    query: plan.Query, term: Expr, positions: dict[plan.Field, int], typing: Typing
) -> list[OnRows] | None:
    pipeline = query.pipeline
    if pipeline.limit or not is_regular(query):
        return None
    if not pipeline.only_filters and _may_see_spellings(term, typing):
        return None
    if isinstance(pipeline.source, plan.SetOperation):
        for columns in map(typing.columns, pipeline.source.operands):
            if any(columns[at].type is not typing.of(field).type for field, at in positions.items()):
                return None  # The set operation converts it.
        parts = [_below(each, term, positions, typing) for each in pipeline.source.operands]
        return None if None in parts else [each for part in parts for each in part or ()]
    if not pipeline.project:
        return None
    definitions = {}
    for field, at in positions.items():
        output = definition(pipeline.outputs[at].term, typing.of(field))
        if output is None or not _can_filter_by(query, output):
            return None
        definitions[field] = output
    return [OnRows(query, Substitution(definitions).term(term))]


def _may_see_spellings(term: Expr, typing: Typing) -> bool:
    """Return whether an expression could distinguish equal values, such as 1.0 and 1.00, in one group."""
    is_test = isinstance(term, InList) or (isinstance(term, Call) and term.op in COMPARISON_SYMBOLS)
    computed = [each for each in (term.children() if is_test else [term]) if walk.as_field(each) is None]
    kinds = [typing.of(each).type for each in walk.fields(computed)]
    return any(kind.is_float or kind.descriptor.canonical for kind in kinds)


def _can_filter_by(query: plan.Query, output: Expr) -> bool:
    """Return whether removing the input rows with one value of a column removes just those output rows."""
    pipeline, groups = query.pipeline, query.pipeline.aggregate
    if not walk.is_scalar(output) or (groups and (groups.sets or not groups.keys)):
        return False
    partitions = [each.window.partition for each in pipeline.calls if each.window]
    if pipeline.distinct and pipeline.distinct.keys:
        partitions.append(pipeline.distinct.keys)
    name = identity_of(output)
    return all(name in map(identity_of, map(walk.without_aliases, keys)) for keys in partitions)


def _is_local(test: Expr, leaf: plan.Leaf) -> bool:
    fields = walk.fields([test])
    return bool(fields) and fields.issubset(leaf.fields) and walk.is_scalar(test)


def local_tests(query: plan.Query, leaf: plan.Leaf) -> list[Expr]:
    """Return the conditions of a query that only select among the rows of one leaf."""
    tests: list[Expr] = []
    for operator in reversed(plan.operators(query.pipeline.row_filter or query.pipeline.source)):
        if isinstance(operator, plan.Filter):
            tests += walk.tests_of(operator)
        elif isinstance(operator, plan.Join) and leaf in walk.leaves(operator):
            side = "RIGHT" if leaf in walk.leaves(operator.right) else "LEFT"
            if operator.side in ("LEFT", "RIGHT", "FULL") and operator.side != side:
                tests = []  # A row without a match would take the place of a removed one.
            if operator.side not in (side, "FULL"):
                tests += walk.tests_of(operator)
    return [each for each in tests if _is_local(each, leaf)]


def without_tests(root: plan.Operator, tests: Sequence[Expr]) -> plan.Operator:
    """Remove some conjuncts from the conditions of a query's rows."""
    removed = set(map(id, tests))

    def converted(operator: plan.Operator) -> plan.Operator:
        if not isinstance(operator, plan.Filter | plan.Join):
            return operator
        kept = [each for each in walk.tests_of(operator) if id(each) not in removed]
        if len(kept) == len(walk.tests_of(operator)):
            return operator
        if isinstance(operator, plan.Join):
            return replace(operator, on=walk.conjunction(kept))
        return walk.filtered(operator.input, kept, operator.location)

    return walk.transformed(root, converted)


def _with_rows(query: plan.Query, moved: Sequence[Expr]) -> plan.Operator:
    rows = query.pipeline.row_filter or query.pipeline.source
    return walk.replaced(query.root, rows, without_tests(rows, moved))


def push_filters(query: plan.Query, typing: Typing) -> None:
    """Move the conditions on the columns of one subquery into that subquery.

    Before: SELECT * FROM (SELECT shop, rank() OVER (PARTITION BY shop ORDER BY price) FROM sales) s
            WHERE shop = 1
    After:  SELECT * FROM (SELECT shop, rank() OVER (PARTITION BY shop ORDER BY price) FROM sales
                WHERE shop = 1) s
    """
    for scan in walk.leaves(query.root):
        if isinstance(scan, plan.SubqueryScan):
            moved = [
                each for each in local_tests(query, scan) if _push(scan, walk.without_aliases(each), typing)
            ]
            query.rewrite(_with_rows(query, moved))


def _push(scan: plan.SubqueryScan, test: Expr, typing: Typing) -> bool:
    """Add a condition to a subquery, as early as possible; return whether it could be added."""
    if (places := on_input_rows(scan, test, typing)) is not None:
        for inner, term in places:
            inner.rewrite(walk.with_row_filter(inner, [term]))
        return True
    inner, pipeline = scan.query, scan.query.pipeline
    if scan.common or not pipeline.calls or pipeline.limit or pipeline.distinct or inner.subqueries:
        return False
    if returns_sets(inner) or is_volatile(inner) or not is_regular(inner) or not pipeline.project:
        return False
    definitions = definitions_of(scan, test, typing)
    if definitions is None:
        return False
    results = pipeline.project.input  # The groups or the windows, which may have a filter already.
    filtered = walk.filtered(results, [Substitution(definitions).term(test)], inner.location)
    inner.rewrite(walk.with_calls(walk.replaced(inner.root, results, filtered)))
    return True


def enclose(query: plan.Query, leaf: plan.Leaf) -> plan.Query:
    """Replace a leaf with a subquery that has its conditions and the columns in use, and return that.

    Before: SELECT region, price FROM shops s LEFT JOIN sales ON shop < s.id AND kind = 'a'
    After:  SELECT region, price FROM shops s
            LEFT JOIN (SELECT shop, price FROM sales WHERE kind = 'a') x ON shop < s.id
    """
    tests, location = local_tests(query, leaf), query.location
    query.rewrite(_with_rows(query, tests))
    # The subquery's scan takes over the columns, so that no expression above it changes.
    used = set(used_fields(query))
    inner = {each: replace(each) for each in leaf.fields}
    references = {outer: plan.Reference(own, location) for outer, own in inner.items()}
    substitution = Substitution(references)
    conditions = [substitution.term(walk.without_aliases(each)) for each in tests]
    rows = walk.filtered(replace(leaf, fields=list(inner.values())), conditions, location)
    fields = [each for each in leaf.fields if each in used]
    outputs = [plan.Output(each.name, references[each], location) for each in fields]
    project = plan.Project(rows, outputs or [plan.Output("present", Literal(True), location)])
    enclosed = plan.Query(project, location, is_nested=True)
    query.rewrite(walk.replaced(query.root, leaf, plan.SubqueryScan.of(enclosed, fields)))
    return enclosed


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
