"""Builds queries from the parts of a bound plan."""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.expressions.expression import Expr
from crescando.query.logical import plan, walk


def evaluated_queries(*roots: plan.Query) -> list[plan.Query]:
    """Return queries and all that they read, each after its inputs. Unused WITH queries are left out."""
    found: list[plan.Query] = []
    _add_with_inputs(roots, found, set())
    return found


def _add_with_inputs(queries: Sequence[plan.Query], found: list[plan.Query], seen: set[plan.Query]) -> None:
    """A recursive closure would keep the plan in a reference cycle."""
    for query in queries:
        if query not in seen:
            seen.add(query)
            _add_with_inputs(walk.children(query), found, seen)
            found.append(query)


def used_tables(queries: Sequence[plan.Query]) -> dict[plan.Query, plan.CommonTable]:
    """Return the WITH queries that queries read directly."""
    leaves = (leaf for each in queries for leaf in walk.leaves(each.root))
    return {x.common.query: x.common for x in leaves if isinstance(x, plan.SubqueryScan) and x.common}


def count_uses(query: plan.Query, root: plan.Query) -> int:
    """Return in how many places a plan reads a query."""
    return sum(walk.children(each).count(query) for each in walk.queries(root))


def relation_names(query: plan.Query) -> set[str]:
    """Return the tables and views that a query reads at any depth."""
    leaves = [leaf for each in walk.queries(query) for leaf in walk.leaves(each.root)]
    views = {each.view.name for each in leaves if isinstance(each, plan.SubqueryScan) and each.view}
    return views | {each.schema.name for each in leaves if isinstance(each, plan.Scan)}


def standalone(query: plan.Query) -> plan.Query:
    """Return an uncorrelated subquery that also defines the enclosing WITH queries that it uses."""
    queries = evaluated_queries(*walk.queries(query))
    defined = {table for each in queries for table in walk.common_tables(each)}
    used = used_tables(queries)
    tables = [used[each] for each in queries if each in used and used[each] not in defined]
    if not tables:
        return query
    # Each must follow those that it includes, also through a WITH query of its own that is unused.
    tables.sort(key=lambda each: len(walk.queries(each.query)))
    root = query.root
    if isinstance(root, plan.With):
        tables += root.tables
        root = root.input
    elif query in used:  # A recursive union iterates only if it is read as a WITH query.
        scan = replace(plan.SubqueryScan.of(query), common=used[query])
        root = plan.Project(scan, outputs_of(scan.fields, query.location))
    elif isinstance(root, plan.Values | plan.SetOperation):
        root = plan.SubqueryScan.of(query)
    return query.with_root(plan.With(root, tables, any(each.is_recursive for each in tables)))


def outputs_of(fields: Sequence[plan.Field | plan.Output], location: plan.Location) -> list[plan.Output]:
    """Return outputs that select columns."""
    return [plan.Output(each.name, plan.Reference(each, location), location) for each in fields]


def selecting(source: plan.Operator, terms: Sequence[Expr], location: plan.Location) -> plan.Query:
    """Return a query of expressions."""
    outputs = [plan.Output(f"column{number}", term, location) for number, term in enumerate(terms, 1)]
    return plan.Query(plan.Project(source, outputs), location)


def with_outputs(query: plan.Query, outputs: Sequence[plan.Output]) -> plan.Query:
    """Return a query with other outputs."""
    project, source = query.pipeline.project, query.pipeline.source
    new = plan.Project(project.input if project else source, outputs)
    return query.with_root(walk.replaced(query.root, project or source, new))


def with_limit(query: plan.Query, count: Expr | None) -> plan.Query:
    """Return a SELECT with another limit, or none, and without an offset."""
    pipeline = query.pipeline
    old = pipeline.with_.input if pipeline.with_ else query.root
    new = pipeline.limit.input if pipeline.limit else old
    if count is not None:
        new = plan.Limit(new, count, None, query.location, query.location)
    return query.with_root(walk.replaced(query.root, old, new))


def with_window(scan: plan.Leaf, function: str, location: plan.Location) -> plan.Query:
    """Return the query ``SELECT function() OVER (), *``."""
    call = plan.Aggregation(
        function,
        arguments=[],
        is_distinct=False,
        filter=None,
        order=[],
        within=[],
        window=plan.Over([], [], None),
        ignores_nulls=False,
    )
    outputs = [
        plan.Output(function, plan.Reference(call, location), location),
        *outputs_of(scan.fields, location),
    ]
    return plan.Query(plan.Project(plan.Window(scan, [call]), outputs), location)
