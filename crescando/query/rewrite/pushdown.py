"""Moves conditions into the subqueries whose columns they test.

The plan must come from `unsharing`, since its queries are changed in place.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import permutations
from typing import NamedTuple

from msgspec.structs import replace

from crescando.errors import StatementError
from crescando.expressions.expression import Call, Expr, InList, Literal, identity_of
from crescando.query.logical import plan, walk
from crescando.query.logical.features import (
    DISTINCTS,
    PLAIN_GROUPS,
    SELECTION,
    SET_OPERATIONS,
    WINDOWS,
    Feature,
    feature_of,
    has_only,
)
from crescando.query.logical.laziness import may_fail
from crescando.query.logical.regularity import is_regular
from crescando.query.logical.substitution import Substitution, used_fields
from crescando.query.logical.volatility import is_volatile
from crescando.query.rewrite.flattening import definition, definitions_of
from crescando.query.typer import Typing
from crescando.schema import DataType
from crescando.sql.tree import COMPARISON_SYMBOLS

_FILTERED_ON_INPUT = (
    SELECTION
    | SET_OPERATIONS
    | WINDOWS
    | DISTINCTS
    | {
        Feature.GROUPS,
        Feature.GROUP_FILTER,
        Feature.SORT,
        Feature.WITH,
        Feature.SET_RETURNING_CALL,
    }
)
"""In a query with only these, each row depends only on the input rows of its own group or partition."""

_FILTERED_ON_RESULTS = (
    (SELECTION - {Feature.SUBQUERY})
    | PLAIN_GROUPS
    | WINDOWS
    | {
        Feature.GROUPING_SETS,
        Feature.SORT,
        Feature.WITH,
    }
)
"""A query with only these returns one row for each that passes the filter of its groups or windows."""

_REDUCIBLE = SELECTION | PLAIN_GROUPS | WINDOWS | DISTINCTS | {Feature.GROUPING_SETS, Feature.WITH}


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
    if feature_of(scan) is not Feature.SUBQUERY_SCAN or is_volatile(scan.query):
        return None
    with suppress(StatementError):  # The expression has become too large.
        return _below(scan.query, term, positions, typing)
    return None


def _below(
    query: plan.Query, term: Expr, positions: dict[plan.Field, int], typing: Typing
) -> list[OnRows] | None:
    pipeline = query.pipeline
    if not (has_only(query, _FILTERED_ON_INPUT) and is_regular(query)):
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
    pipeline = query.pipeline
    if not walk.is_scalar(output):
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
    tests = (test for each in _filters_of(query, leaf) for test in walk.tests_of(each))
    return [each for each in tests if _is_local(each, leaf)]


def table_tests(root: plan.Query, typing: Typing) -> dict[plan.Scan, list[Expr]]:
    """Return the `local_tests` of each table of a plan, with those of the columns that its own must equal."""
    readers = {
        x: query for query in walk.queries(root) for x in walk.leaves(query.root) if isinstance(x, plan.Scan)
    }
    found = {
        scan: list(map(walk.without_aliases, local_tests(query, scan))) for scan, query in readers.items()
    }
    scans = {field: scan for scan in readers for field in scan.fields}
    for scan in readers:
        typing.source(scan)
    partners: dict[plan.Field, list[plan.Field]] = {}
    for scan, query in readers.items():
        for test in (test for each in _filters_of(query, scan) for test in walk.tests_of(each)):
            sides = map(walk.as_field, test.args) if isinstance(test, Call) and test.op == "=" else ()
            for own, other in permutations([each for each in sides if each and each in scans], 2):
                if scans[own] is scan and _are_interchangeable(typing.of(own).type, typing.of(other).type):
                    partners.setdefault(other, []).append(own)
    for test in [test for own in found.values() for test in own if len(walk.fields([test])) == 1]:
        equal = list(walk.fields([test]))
        for each in equal:
            equal += (x for x in partners.get(each, ()) if x not in equal)
        for each in equal[1:]:
            found[scans[each]].append(
                Substitution({equal[0]: plan.Reference(each, root.location)}).term(test)
            )
    return found


def _are_interchangeable(a: DataType, b: DataType) -> bool:
    """Return whether no expression can distinguish equal values of two types."""
    return (a is b and not (a.is_float or a.descriptor.canonical)) or (a.is_integer and b.is_integer)


def _filters_of(query: plan.Query, leaf: plan.Leaf) -> list[plan.Filter | plan.Join]:
    """Return the operators whose conditions can move down to a leaf, from the top."""
    found: list[plan.Filter | plan.Join] = []
    for operator in reversed(plan.operators(query.pipeline.row_filter or query.pipeline.source)):
        if isinstance(operator, plan.Filter):
            found.append(operator)
        elif isinstance(operator, plan.Join) and leaf in walk.leaves(operator):
            side, other = ("RIGHT", "LEFT") if leaf in walk.leaves(operator.right) else ("LEFT", "RIGHT")
            if operator.side not in ("INNER", plan.COMMA, side):
                found = []  # A row without a match would take the place of a removed one.
            if operator.side in ("INNER", plan.COMMA, other):
                found.append(operator)
    return found


def _without_tests(query: plan.Query, leaf: plan.Leaf, tests: Sequence[Expr]) -> plan.Operator:
    """Remove some `local_tests`. Other operators can have the same expression, and must keep it."""
    root, removed = query.root, set(map(id, tests))
    for operator in _filters_of(query, leaf) if tests else ():
        kept = [each for each in walk.tests_of(operator) if id(each) not in removed]
        if isinstance(operator, plan.Join):
            root = walk.replaced(root, operator, replace(operator, on=walk.conjunction(kept)))
        else:
            root = walk.replaced(root, operator, walk.filtered(operator.input, kept, operator.location))
    return root


def push_filters(query: plan.Query, typing: Typing) -> None:
    """Move the conditions on the columns of one subquery into that subquery.

    Before: SELECT * FROM (SELECT shop, rank() OVER (PARTITION BY shop ORDER BY price) FROM sales) s
            WHERE shop = 1
    After:  SELECT * FROM (SELECT shop, rank() OVER (PARTITION BY shop ORDER BY price) FROM sales
                WHERE shop = 1) s
    """
    for scan in walk.leaves(query.root):
        if isinstance(scan, plan.SubqueryScan):
            tests = local_tests(query, scan)
            if scan.query.pipeline.aggregate:  # Other conditions on the groups may guard one that can fail.
                tests.sort(key=may_fail)
            moved = [each for each in tests if _push(scan, walk.without_aliases(each), typing)]
            query.rewrite(_without_tests(query, scan, moved))


def _push(scan: plan.SubqueryScan, test: Expr, typing: Typing) -> bool:
    """Add a condition to a subquery, as early as possible; return whether it could be added."""
    is_guarded = scan.query.pipeline.group_filter and may_fail(test)
    if not is_guarded and (places := on_input_rows(scan, test, typing)) is not None:
        for inner, term in places:
            inner.rewrite(walk.with_row_filter(inner, [term]))
        return True
    inner, pipeline = scan.query, scan.query.pipeline
    if feature_of(scan) is not Feature.SUBQUERY_SCAN or not has_only(inner, _FILTERED_ON_RESULTS):
        return False
    if not (pipeline.project and pipeline.calls and is_regular(inner)) or is_volatile(inner):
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
    query.rewrite(_without_tests(query, leaf, tests))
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
            not (pipeline.project and has_only(inner, _REDUCIBLE))
            or inner.outer
            or walk.has_invocation(inner)
        ):
            continue
        rows = pipeline.distinct or pipeline.project
        if subquery.form == "EXISTS":
            first = plan.Limit(rows, Literal(1), None, inner.location, inner.location)
            inner.rewrite(walk.replaced(inner.root, rows, first))
        elif subquery.tested and not (pipeline.distinct or pipeline.aggregate):
            inner.rewrite(walk.replaced(inner.root, rows, plan.Distinct(rows)))
