"""Expresses the correlated clauses that no executor implements by operators that all do."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from crescando.expressions.expression import Expr, Ordering, call, references
from crescando.query.logical import plan, walk
from crescando.query.logical.building import outputs_of, with_outputs
from crescando.query.logical.volatility import are_volatile, has_effect


def rank_correlated_limit(query: plan.Query) -> None:
    """Replace a LIMIT or OFFSET that reads an enclosing query with a filter on ``row_number()``."""
    limit, location = query.pipeline.limit, query.location
    if limit is None or not (fields := walk.fields(limit.terms())):
        return
    place = limit.offset_location if limit.count is None else limit.count_location
    if not fields <= walk.fields(query.outer):
        raise place.error("LIMIT and OFFSET cannot use the columns of their own query", "42P10")
    if any(each.lock for each in walk.queries(query)) or has_effect(query):
        raise place.unsupported(
            "a LIMIT or OFFSET that uses an outer column is not supported with a locking clause or a call "
            "that has side effects; lock or call in the enclosing query"
        )
    pipeline = query.pipeline
    if pipeline.project and not (pipeline.distinct or pipeline.window or _has_unrepeatable_call(query)):
        # The outputs, which may fail, are computed only for the rows that remain.
        keys = walk.with_keys(pipeline.sort.keys if pipeline.sort else (), walk.without_aliases)
        project = replace(pipeline.project, input=_ranked(pipeline.project.input, keys, limit, location))
        root = walk.replaced(limit.input, pipeline.project, project)
    else:
        root = _ranked_outputs(query, limit)
    query.rewrite(walk.replaced(query.root, limit, root))


def _has_unrepeatable_call(query: plan.Query) -> bool:
    """Return whether a query has set-returning outputs, or keys that could differ when evaluated again."""
    has_sets = any(isinstance(each, plan.Invocation) and each.name == "unnest" for each in query.operands)
    return has_sets or are_volatile(query.terms())


def _ranked(
    source: plan.Operator, order: Sequence[Ordering], limit: plan.Limit, location: plan.Location
) -> plan.Filter:
    rank = plan.Aggregation("row_number", [], False, None, [], [], plan.Over([], order, None), False)
    return plan.Filter(
        plan.Window(source, [rank]), _is_within(plan.Reference(rank, location), limit), location
    )


def _ranked_outputs(query: plan.Query, limit: plan.Limit) -> plan.Operator:
    """Apply a limit to a subquery that has all other clauses."""
    rows, keys = _with_sort_keys(query, limit)
    location = query.location
    scan = plan.SubqueryScan.of(rows)
    order = walk.with_keys(keys, lambda key: plan.Reference(scan.fields[_position(key, rows)], location))
    outputs = outputs_of(scan.fields[: len(query.names)], location)
    project = plan.Project(_ranked(scan, order, limit, location), outputs)
    return plan.SortBy(project, order, location) if order else project


def _with_sort_keys(query: plan.Query, limit: plan.Limit) -> tuple[plan.Query, list[Ordering]]:
    """Return the rows below a limit, and their sort keys, each of which has become an output."""
    pipeline, location = query.pipeline, query.location
    outputs = list(pipeline.outputs or outputs_of(pipeline.source.columns(), location))

    def exported(key: Expr) -> Expr:
        if isinstance(key, plan.Reference) and key.target in outputs:
            return key
        outputs.append(plan.Output("key", key, location))
        return plan.Reference(outputs[-1], location)

    root, keys = limit.input, []
    if sort := pipeline.sort:
        keys = walk.with_keys(sort.keys, exported)
        chooses_rows = pipeline.distinct and pipeline.distinct.keys
        root = replace(sort, keys=keys) if chooses_rows else sort.input
    rows = with_outputs(query.with_root(root), outputs)
    in_limit = set(map(id, _uses(limit.terms())))
    rows.outer = [each for each in query.outer if id(each) not in in_limit]
    return rows, keys


def _position(key: Expr, query: plan.Query) -> int:
    assert isinstance(key, plan.Reference)
    return query.pipeline.outputs.index(key.target)


def _is_within(position: Expr, limit: plan.Limit) -> Expr:
    """Return whether a limit keeps the row at a position, from 1. NULL stands for an omitted clause."""
    tests = []
    if limit.offset is not None:
        position = position - call("coalesce", call("offset_count", limit.offset), 0)
        tests.append(position > 0)
    if limit.count is not None:
        tests.append(call("coalesce", position <= call("limit_count", limit.count), True))
    return tests[0] & tests[1] if tests[1:] else tests[0]


def _uses(terms: Sequence[Expr]) -> Iterator[plan.Reference]:
    """Yield the references of expressions, with those in the arguments of their operands."""
    for term in terms:
        for each in references(term):
            assert isinstance(each, plan.Reference)
            yield each
            yield from _uses(plan.arguments(each.target))
