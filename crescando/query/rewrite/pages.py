"""Moves a sort and a limit below the joins and outputs that keep each row once.

The rest of the query then runs only for a *page* of rows, whose keys restrict its reads.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crescando.expressions.expression import Expr, Ordering
from crescando.query.logical import plan, walk
from crescando.query.logical.features import (
    PLAIN_GROUPS,
    PROJECTION,
    SELECTION,
    WINDOWS,
    Feature,
    feature_of,
    has_only,
)
from crescando.query.logical.row_order import has_ordered_input
from crescando.query.logical.substitution import Substitution, refresh, used_fields
from crescando.query.logical.volatility import is_volatile
from crescando.query.rewrite.branches import only_appends
from crescando.query.rewrite.first_rows import rows_through
from crescando.query.rewrite.splits import UnsplittableError, signature_of
from crescando.query.rewrite.uniqueness import identify_joined_rows, keeps_each_row
from crescando.query.typer import Typing

_PAGED = SELECTION | {Feature.WINDOW, Feature.SORT, Feature.LIMIT, Feature.WITH}
"""A query with only these passes each filtered row to its limit once."""

_LIMITING_UNION = PROJECTION | {Feature.SORT, Feature.LIMIT, Feature.WITH}

_LIMITABLE_BRANCH = SELECTION | PLAIN_GROUPS | WINDOWS | {Feature.GROUPING_SETS, Feature.DISTINCT}
"""A sort and a limit can be added to a query with only these."""


class PageQueries(NamedTuple):
    """The query that chooses the rows, and the one that completes them."""

    lower: plan.Query
    upper: plan.Query


def page_below(query: plan.Query, typing: Typing) -> PageQueries:
    """Split a regular SELECT without volatile calls, or raise `UnsplittableError`.

    Before: SELECT id, (SELECT price FROM sales WHERE shop = s.id ORDER BY id DESC LIMIT 1)
            FROM shops s ORDER BY id LIMIT 2
    After:  SELECT id, (SELECT price FROM sales WHERE shop = page.id ORDER BY id DESC LIMIT 1)
            FROM (SELECT id FROM shops ORDER BY id LIMIT 2) page ORDER BY id
    """
    pipeline, steps = query.pipeline, walk.join_steps(query.pipeline.source)
    if not (steps and pipeline.limit and rows_through(pipeline.limit) is not None) or query.outer:
        raise UnsplittableError
    if not has_only(query, _PAGED):
        raise UnsplittableError
    if isinstance(pipeline.source, plan.OneRow) or (not pipeline.sort and has_ordered_input(query)):
        raise UnsplittableError
    choosing = _choosing_terms(query)
    lower, upper = _divided(steps, walk.fields(choosing), typing)
    if not (all(isinstance(each.item, plan.Scan) for each in lower) and all(map(walk.is_scalar, choosing))):
        lower, lookups = _with_late_columns(query, lower, choosing)
        upper = lookups + upper
    later = set(query.subqueries).difference(plan.operands(choosing))
    if not (upper or later):
        raise UnsplittableError
    return _Pager(query, lower, upper, typing).page()


def limit_branches(query: plan.Query, typing: Typing) -> None:
    """Repeat the sort and the limit of a UNION ALL in each of its operands.

    Before: SELECT price FROM sales UNION ALL SELECT price FROM refunds ORDER BY 1 LIMIT 2
    After:  (SELECT price FROM sales ORDER BY 1 LIMIT 2)
            UNION ALL (SELECT price FROM refunds ORDER BY 1 LIMIT 2) ORDER BY 1 LIMIT 2
    """
    pipeline, scan = query.pipeline, query.pipeline.source
    if not (pipeline.sort and pipeline.limit and isinstance(scan, plan.SubqueryScan)):
        return
    if feature_of(scan) is not Feature.SUBQUERY_SCAN or not has_only(query, _LIMITING_UNION):
        return
    if (n_rows := rows_through(pipeline.limit)) is None:
        return
    union = scan.query.root
    order = [*pipeline.sort.keys, *(Ordering(each.term, False, True) for each in pipeline.outputs)]
    order = walk.with_keys(order, walk.without_aliases)
    positions = dict(zip(scan.fields, scan.positions, strict=True))
    fields = [field for each in order if (field := walk.as_field(each.term)) and field in positions]
    if not (isinstance(union, plan.SetOperation) and only_appends(union) and len(fields) == len(order)):
        return
    for operand in union.operands:
        own, columns, location = operand.pipeline, typing.columns(operand), operand.location
        has_its_types = all(columns[positions[each]].type is typing.of(each).type for each in fields)
        if (
            has_its_types
            and own.project
            and has_only(operand, _LIMITABLE_BRANCH)
            and not is_volatile(operand)
        ):
            outputs = (plan.Reference(own.outputs[positions[each]], location) for each in fields)
            keys = [
                Ordering(x, y.is_descending, y.are_nulls_first) for x, y in zip(outputs, order, strict=True)
            ]
            operand.rewrite(
                plan.Limit(plan.SortBy(operand.root, keys, location), n_rows, None, location, location)
            )


def _choosing_terms(query: plan.Query) -> list[Expr]:
    """Return the expressions that are evaluated before the limit, apart from those of joins."""
    pipeline = query.pipeline
    terms = [*walk.tests_of(pipeline.row_filter), *(pipeline.sort.terms() if pipeline.sort else ())]
    return terms + [plan.Reference(each, query.location) for each in pipeline.calls]


def _uses(step: walk.JoinStep) -> set[plan.Field]:
    """Return the columns that a join reads."""
    terms = [*step.conditions, *(term for each in plan.operators(step.item) for term in each.terms())]
    for leaf in walk.leaves(step.item):
        terms += leaf.query.outer if isinstance(leaf, plan.SubqueryScan) else ()
    return walk.fields(terms)


def _divided(
    steps: Sequence[walk.JoinStep], needed: set[plan.Field], typing: Typing
) -> tuple[list[walk.JoinStep], list[walk.JoinStep]]:
    """Return the joins that must precede the limit, and those that can follow it."""
    lower: list[walk.JoinStep] = []
    upper: list[walk.JoinStep] = []
    for step in reversed(steps[1:]):
        if needed.isdisjoint(step.item.columns()) and keeps_each_row(step, typing):
            upper.insert(0, step)
        else:
            lower.insert(0, step)
            needed = needed | _uses(step)
    return [steps[0], *lower], upper


def _with_late_columns(
    query: plan.Query, steps: Sequence[walk.JoinStep], choosing: Sequence[Expr]
) -> tuple[list[walk.JoinStep], list[walk.JoinStep]]:
    """If the client chooses the page, fetch the strings that have no part in that afterwards, by key.

    Return the joins without those columns, and the joins that add them.

    Before: SELECT count(*) OVER (), id, kind FROM sales ORDER BY price, id LIMIT 3
    After:  SELECT n, page.id, kind
            FROM (SELECT count(*) OVER () AS n, id, price FROM sales ORDER BY price, id LIMIT 3) page
            LEFT JOIN sales USING (id) ORDER BY page.price, page.id
    """
    early = walk.fields(choosing).union(*map(_uses, steps))
    used, lower, lookups = set(used_fields(query)) - early, [], []
    for step in steps:
        if isinstance(table := step.item, plan.Scan) and table.schema.unique_key:
            schema, fields = table.schema, dict(zip(table.names, table.fields, strict=True))
            late = {x for x, y in fields.items() if y in used and schema.column(x).type.is_textual}
            if (late := late.difference(schema.unique_key)) and fields.keys() >= set(schema.unique_key):
                first = {x: replace(y) if x in late else y for x, y in fields.items()}
                second = {x: y if x in late else replace(y) for x, y in fields.items()}
                sides = (
                    [plan.Reference(x[name], query.location) for x in (second, first)]
                    for name in schema.unique_key
                )
                lookup = replace(table, fields=list(second.values()))
                lookups.append(walk.JoinStep(lookup, True, [key == probe for key, probe in sides]))
                step = step._replace(item=replace(table, fields=list(first.values())))
        lower.append(step)
    return lower, lookups


class _Pager:
    """Builds the two queries of one page."""

    def __init__(
        self, query: plan.Query, lower: list[walk.JoinStep], upper: list[walk.JoinStep], typing: Typing
    ) -> None:
        self._query, self._lower, self._upper, self._typing = query, lower, upper, typing
        self._source = walk.joined(lower[0].item, lower[1:])
        self._outputs: list[plan.Output] = []
        self._exported: dict[str, plan.Field] = {}
        typing.source(self._source)

    def page(self) -> PageQueries:
        query, location = self._query, self._query.location
        pipeline, limit = query.pipeline, query.pipeline.limit
        assert limit is not None
        order = walk.with_keys(pipeline.sort.keys if pipeline.sort else (), walk.without_aliases)
        tie_breakers, is_total = self._tie_breakers(order) if order else ([], True)
        for term in (*tie_breakers, *(each.term for each in order)):
            self._export(term)
        for call in pipeline.calls:
            self._export(walk.without_aliases(plan.Reference(call, location)))
        own = set(self._source.columns())
        # The outputs of the page are known only after its readers have been converted.
        pending = plan.OneRow(())
        root = walk.with_results(query, walk.joined(pending, self._upper), self._above)
        upper = query.with_root(walk.transformed(root, _without_window))
        columns = {x: self._export(plan.Reference(x, location)) for x in used_fields(upper) if x in own}
        upper = Substitution(columns, upper).query(upper)
        tests = list(map(walk.without_aliases, walk.tests_of(pipeline.row_filter)))
        rows = walk.filtered(self._source, tests, location)
        if is_total:
            lower = self._limited(rows, order, limit)
            upper.rewrite(walk.transformed(upper.root, _without_offset))
        else:
            lower = self._ranked(rows, [*order, *(Ordering(x, False, True) for x in tie_breakers)], limit)
        scan = plan.SubqueryScan.of(lower, list(self._exported.values()))
        upper.rewrite(walk.replaced(upper.root, walk.leaves(upper.root)[0], scan))
        return PageQueries(lower, refresh(upper))

    def _tie_breakers(self, order: Sequence[Ordering]) -> tuple[list[Expr], bool]:
        """Return the first outputs, as far as the page can compute them, and whether they break all ties."""
        keys, found = [each.term for each in order], list[Expr]()
        own, early = set(self._source.columns()), set(map(signature_of, keys))
        for output in self._query.pipeline.outputs:
            term = walk.without_aliases(output.term)
            if identify_joined_rows(self._lower, [*keys, *found], self._typing):
                return found, True
            if signature_of(term) in early or _is_same_in_all_rows(term):
                continue
            if not (walk.is_scalar(term) and walk.fields([term]) <= own):
                return found, False
            found.append(term)
        return found, True

    def _export(self, term: Expr) -> Expr:
        signature, location = signature_of(term), self._query.location
        if signature not in self._exported:
            field = walk.as_field(term)
            name = field.name if field else f"column{len(self._outputs) + 1}"
            self._outputs.append(plan.Output(name, term, location))
            self._exported[signature] = plan.Field(name, "", 0)
        return plan.Reference(self._exported[signature], location)

    def _above(self, term: Expr, *, is_operand: bool = False) -> Expr:
        """Replace what the page has computed already."""
        if signature_of(term) in self._exported and (not is_operand or walk.is_self_typed(term)):
            return self._export(term)
        return walk.with_arguments(term, lambda each: self._above(each, is_operand=True))

    def _as_query(self, root: plan.Operator) -> plan.Query:
        return refresh(plan.Query(walk.with_calls(root), self._query.location, is_nested=True))

    def _limited(self, rows: plan.Operator, order: Sequence[Ordering], limit: plan.Limit) -> plan.Query:
        if not self._outputs:
            self._export(plan.Reference(self._source.columns()[0], self._query.location))
        rows = plan.Project(plan.Window(rows, ()) if self._query.pipeline.window else rows, self._outputs)
        positions = dict(zip(self._exported, self._outputs, strict=True))
        keys = walk.with_keys(
            order, lambda x: plan.Reference(positions[signature_of(x)], self._query.location)
        )
        return self._as_query(
            replace(limit, input=plan.SortBy(rows, keys, self._query.location) if keys else rows)
        )

    def _ranked(self, rows: plan.Operator, order: Sequence[Ordering], limit: plan.Limit) -> plan.Query:
        """Return the rows up to the end of the page, and those that tie with its last one."""
        if any(isinstance(x, plan.Aggregation) for x in plan.operands(each.term for each in order)):
            raise UnsplittableError
        location = self._query.location
        rank = plan.Aggregation("rank", [], False, None, [], [], plan.Over([], order, None), False)
        is_wanted = plan.Reference(rank, location) <= rows_through(limit)
        return self._as_query(
            plan.Project(plan.Filter(plan.Window(rows, ()), is_wanted, location), self._outputs)
        )


def _is_same_in_all_rows(term: Expr) -> bool:
    """Return whether an output is a constant, or an aggregate over the whole result."""
    match term:
        case plan.Reference(target=plan.Aggregation(window=plan.Over([], [], None)) as call):
            return call.signature.is_basic
        case plan.Reference():
            return walk.is_clock(term.target)
    return all(map(_is_same_in_all_rows, term.children()))


def _without_window(operator: plan.Operator) -> plan.Operator:
    return operator.input if isinstance(operator, plan.Window) else operator


def _without_offset(operator: plan.Operator) -> plan.Operator:
    return replace(operator, offset=None) if isinstance(operator, plan.Limit) else operator
