"""Removes the columns that nothing reads, and the joins that are then without effect.

The plan must come from `unsharing`, since its queries are changed in place.
"""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.expressions.expression import Literal
from crescando.query.logical import plan, walk
from crescando.query.logical.building import evaluated_queries
from crescando.query.logical.features import (
    ORDINARY_SELECT,
    Feature,
    feature_of,
    has_only,
)
from crescando.query.logical.regularity import is_regular
from crescando.query.logical.substitution import refresh, used_fields
from crescando.query.logical.volatility import are_volatile, is_volatile
from crescando.query.rewrite.uniqueness import identify_rows, keeps_each_row
from crescando.query.typer import Typing

if TYPE_CHECKING:
    from crescando.query.rewrite.branches import only_appends
else:
    lazy_import(globals(), "crescando.query.rewrite.branches", "only_appends")

_PRUNABLE = ORDINARY_SELECT - {Feature.DISTINCT}
"""In a query with only these, an output that no clause uses matters only if it `_affects_rows`."""


def prune(root: plan.Query, typing: Typing) -> None:
    """Prune all subqueries of a plan.

    Before: SELECT max(price) FROM (SELECT *, rank() OVER (ORDER BY id) FROM sales) a
            LEFT JOIN shops s ON s.id = shop
    After:  SELECT max(price) FROM (SELECT price FROM sales) a
    """
    _prune_inputs(root, typing)
    done: set[plan.CommonTable] = set()
    while (table := _next_table(root, done)) is not None:
        _prune_table(root, table, typing)
        done.add(table)


def _next_table(root: plan.Query, done: Collection[plan.CommonTable]) -> plan.CommonTable | None:
    """Return a shared query whose readers have all been pruned."""
    queries = evaluated_queries(root)
    tables = {table.query: table for each in queries for table in walk.common_tables(each)}
    return next((tables[x] for x in reversed(queries) if x in tables and tables[x] not in done), None)


def _prune_table(root: plan.Query, table: plan.CommonTable, typing: Typing) -> None:
    uses = [
        (reader, leaf)
        for reader in walk.queries(root)
        for leaf in walk.leaves(reader.root)
        if isinstance(leaf, plan.SubqueryScan) and leaf.common is table
    ]
    if all(feature_of(scan) is Feature.SHARED_SCAN for _, scan in uses) and not table.query.outer:
        used = {at for reader, scan in uses for at in _used_positions(reader, scan)}
        kept = _needed(table.query, used or {0}, typing)
        _keep_outputs(table.query, kept)
        for reader, scan in uses:
            reader.rewrite(walk.replaced(reader.root, scan, _narrowed(scan, kept)))
    if not table.query.outer:
        _prune_inputs(table.query, typing)


def _prune_inputs(query: plan.Query, typing: Typing) -> None:
    """Prune the queries that a query reads. Those that can use the columns of others come first."""
    # An expression can repeat a subquery, at each level of nesting.
    for subquery in {each.query: each for each in query.subqueries}.values():
        if subquery.form == "EXISTS":
            _keep_outputs(subquery.query, _needed(subquery.query, set(), typing))
        _prune_inputs(subquery.query, typing)
    for leaf in reversed(walk.leaves(query.root)):
        if isinstance(leaf, plan.SetOperation):
            for each in leaf.operands:
                _prune_inputs(each, typing)
        elif _remove_join(query, leaf, typing):
            continue
        elif isinstance(leaf, plan.SubqueryScan) and feature_of(leaf) is Feature.SUBQUERY_SCAN:
            kept = _needed(leaf.query, _used_positions(query, leaf), typing)
            _keep_outputs(leaf.query, kept)
            _prune_inputs(leaf.query, typing)
            query.rewrite(walk.replaced(query.root, leaf, _narrowed(leaf, kept)))
    refresh(query)


def _used_positions(reader: plan.Query, scan: plan.SubqueryScan) -> set[int]:
    used = set(used_fields(reader))
    return {at for field, at in zip(scan.fields, scan.positions, strict=True) if field in used}


def _narrowed(scan: plan.SubqueryScan, kept: Sequence[int]) -> plan.SubqueryScan:
    """Return a scan of all columns of a query that now has only those at some earlier positions."""
    known = dict(zip(scan.positions, scan.fields, strict=True))
    fields = [known.get(at) or plan.Field("unused", "", 0) for at in kept] or [plan.Field("present", "", 0)]
    return replace(scan, fields=fields, positions=range(len(fields)))


def _remove_join(query: plan.Query, leaf: plan.Leaf, typing: Typing) -> bool:
    """Remove a join that changes no row and whose columns are unused; return whether a leaf is such."""
    steps = walk.join_steps(query.pipeline.source) or []
    step = next((each for each in steps[1:] if each.item is leaf), None)
    if step is None or not keeps_each_row(step, typing) or are_volatile(step.conditions):
        return False
    queries = walk.queries(leaf.query) if isinstance(leaf, plan.SubqueryScan) else []
    if not all(map(is_regular, queries)) or any(map(is_volatile, queries[:1])):
        return False
    source = walk.joined(steps[0].item, [each for each in steps[1:] if each is not step])
    without = query.with_root(walk.replaced(query.root, query.pipeline.source, source))
    if not set(leaf.fields).isdisjoint(used_fields(without)):
        return False
    query.rewrite(without.root)
    return True


def _needed(query: plan.Query, used: Collection[int], typing: Typing) -> list[int]:
    """Return the positions of the columns that a query must keep, if its reader uses some of them."""
    everything, pipeline = list(range(len(query.names))), query.pipeline
    if len(used) == len(everything):
        return everything
    if isinstance(union := query.root, plan.SetOperation) and only_appends(union):
        kept = set(used) or {0}
        while (more := {at for each in union.operands for at in _needed(each, kept, typing)}) != kept:
            kept = more
        return sorted(kept)
    if not (pipeline.project and has_only(query, _PRUNABLE) and is_regular(query)):
        return everything
    outputs = pipeline.outputs
    wanted = {outputs[at] for at in (*used, *_tie_breakers(query, used, typing))}
    wanted.update(each for each in outputs if _affects_rows(each))
    if pipeline.aggregate and not pipeline.aggregate.keys and not any(map(_has_aggregate, wanted)):
        wanted.update([each for each in outputs if _has_aggregate(each)][:1])  # It makes the query one group.
    clauses = [term for each in query.operators if each is not pipeline.project for term in each.terms()]
    aliases = set(plan.operands([*clauses, *(each.term for each in wanted)]))
    return [at for at, each in enumerate(outputs) if each in wanted or each in aliases]


def _affects_rows(output: plan.Output) -> bool:
    calls = [each for each in plan.operands([output.term]) if isinstance(each, plan.Invocation)]
    return any(each.name == "unnest" for each in calls) or are_volatile([output.term])


def _has_aggregate(output: plan.Output) -> bool:
    return any(
        isinstance(each, plan.Aggregation) and not each.window for each in plan.operands([output.term])
    )


def _tie_breakers(query: plan.Query, used: Collection[int], typing: Typing) -> range:
    """Return the outputs that decide which values a limit keeps of the rows whose sort keys tie."""
    pipeline = query.pipeline
    if not (pipeline.sort and pipeline.limit):
        return range(0)
    terms = list(map(walk.without_aliases, pipeline.sort.terms()))
    for at in range(max(used, default=0)):
        if identify_rows(query, terms, typing):
            return range(at)
        terms.append(walk.without_aliases(pipeline.outputs[at].term))
    return range(max(used, default=0))


def _keep_outputs(query: plan.Query, kept: Sequence[int]) -> None:
    if len(kept) == len(query.names):
        return
    if isinstance(union := query.root, plan.SetOperation):
        for each in union.operands:
            _keep_outputs(each, kept)
        query.rewrite(replace(union, fields=[union.fields[at] for at in kept]))
        return
    project = query.pipeline.project
    assert project is not None
    outputs = [project.outputs[at] for at in kept] or [plan.Output("present", Literal(True), query.location)]
    root = walk.with_calls(walk.replaced(query.root, project, plan.Project(project.input, outputs)))
    query.rewrite(
        walk.transformed(root, _without_unused_window) if not query.pipeline.window_filter else root
    )


def _without_unused_window(operator: plan.Operator) -> plan.Operator:
    return operator.input if isinstance(operator, plan.Window) and not operator.calls else operator
