"""Describe how a cycle would execute one operation alone, for `ScanEngine.explain`.

Nothing is executed: the matchers are built as for a batch of one, and selectivities come from a table sample.
In a larger batch the engine may choose differently.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

import numpy as np

from crescando.compute import kernels
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.evaluate import satisfied
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.predicates import is_fused
from crescando.compute.functions import plugins
from crescando.compute.statement.operations import by_shape
from crescando.compute.statement.row_keys import with_row_key
from crescando.compute.statement.shape import Apply, ColumnRef, Operation, Parameter, Shape, Term
from crescando.engine.base import AccessPath, Explained
from crescando.engine.plan import ColumnPath, ComputedPath, ShapePlan, n_nodes
from crescando.engine.scan.lookups.conditions import Condition, Conditions
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.keys import split_key
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.storage.table import ScanTable
from crescando.types import FULL_RING, ProcessId

if TYPE_CHECKING:
    from crescando.engine.scan.match.matcher import Path

NODE_COST = 5.0
"""The estimated cost per row of one predicate node in an unindexed scan, in index probes."""


def explain(
    table: ScanTable,
    plan: ShapePlan,
    parameters: tuple[object, ...],
    evaluator: Evaluator,
    block_rows: int | None,
) -> Explained:
    """Return the plan of one operation, following the routing of `BatchMatcher`."""
    from crescando.engine.scan.match.batch import BatchMatcher
    from crescando.engine.scan.match.matcher import POINT_BLOCK_ROWS, WIDE_BLOCK_ROWS, Matcher

    names = {column.id: column.name for column in with_row_key(table.schema).columns}
    head, kernel_set = (plan.shape.kind.value, table.schema.name, table.n_rows), kernels.active()
    if plan.is_insert:
        return Explained(*head, 0, (AccessPath("key lookup for each input row", "key", 1.0),), kernel_set)
    constants, sample = Constants([[parameters]]), TableSample(table)
    matcher = Matcher(plan, constants, np.zeros(1, np.int64), table, evaluator, sample)

    ((_, members),) = by_shape([Operation(0, ProcessId("", ""), 0, plan.shape, parameters, (FULL_RING,))])
    routed = BatchMatcher(table, [ShapeGroup(plan, members, constants)], 1, evaluator, sample)

    def without(rest: tuple[Term, ...]) -> tuple[Term, ...]:
        left = set(map(id, rest))
        return tuple(term for term in plan.conjuncts if id(term) not in left)

    def share(terms: tuple[Term, ...]) -> float:
        if not terms or not sample.n_rows:
            return 1.0
        return float(satisfied(terms, RowFrame(sample, constants, None, 0, evaluator))[0].mean())

    paths = {path: AccessPath(_text(path, names), _kind(path), cost) for path, cost in matcher.costs()}
    path, size = matcher.path, matcher.block_rows
    tester: str = kernel_set
    only_comparisons = not plan.computed and len(plan.column_paths) == len(plan.comparisons)
    if plan.fixes_key and (key := split_key(table, plan)):
        text = " and ".join(f"{names[column]} = ?" for column in table.key_ids)
        chosen = AccessPath(text, "point" if len(table.key_ids) == 1 else "composite", 0.0)
        step, rest, passing, tester = f"look up the primary key: {text}", key[1], 0.0, ""
    elif (undecided := routed.undecided(0)) is not None:
        chosen = AccessPath(_conjunction(without(undecided), names), "scan", routed.probe_cost)
        step, rest = f"match query sets with {kernel_set}: {chosen.text}", undecided
        passing, size = share(without(rest)), routed.block_rows(with_unfiltered=False)
    elif plan.comparisons and (only_comparisons or path in plan.comparisons):
        ordered = [paths[each] for each in sorted(plan.comparisons, key=lambda a: share(without(a.others)))]
        chosen, rest, passing = ordered[0], plan.residual, share(without(plan.residual))
        step = f"compare stored columns with {kernel_set}: {' and '.join(each.text for each in ordered)}"
        size = POINT_BLOCK_ROWS if plan.comparisons[0].is_point else WIDE_BLOCK_ROWS
    elif path is not None:
        chosen, rest = paths[path], path.rest
        passing = share(without(path.others if isinstance(path, ColumnPath) else rest))
        step = f"probe an index of the constants with {kernel_set}: {chosen.text}"
    else:
        step, rest, passing, tester = "scan every row", plan.conjuncts, 1.0, ""
        chosen = AccessPath(_conjunction(rest, names), "scan", NODE_COST * sum(map(n_nodes, rest)) or 1.0)
    leads = () if plan.fixes_key else Conditions.of(plan, is_ordered=True).leads
    steps = [*index_steps(table, leads, parameters), step]
    blocks = [block.n_rows for block in table.blocks(block_rows or size)]
    if rest:
        tester = "numexpr" if is_fused(rest, round(passing * max(blocks, default=0))) else "numpy"
        steps.append(f"filter with {tester}: {_conjunction(rest, names)}")
    steps.extend(output_steps(plan.shape, names))
    unused = sorted((each for each in paths.values() if each.text != chosen.text), key=lambda each: each.cost)
    return Explained(*head, len(blocks), (chosen, *unused), kernel_set, "", tuple(steps), tester)


def index_steps(
    table: ScanTable, leads: Iterable[Condition], parameters: tuple[object, ...]
) -> Iterator[str]:
    """Yield a step for each of some conditions that has an index at present."""
    names = {column.id: column.name for column in with_row_key(table.schema).columns}
    for lead in leads:
        key = lead.key(parameters)
        indexes = [each.indexes[key.name] for each in table.all_segments() if key.name in each.indexes]
        if indexes:
            subject = names[key.column] if key.function is None else render(key.function, names)
            n_rows, n_bytes = sum(each.n_covered for each in indexes), sum(each.n_bytes for each in indexes)
            yield (
                f"if few rows match, look them up in the index on {table.schema.name} ({subject}): "
                f"{n_rows:,} rows, {n_bytes / 2**20:,.1f} MiB"
            )


def output_steps(shape: Shape, names: dict[int, str]) -> Iterator[str]:
    """Describe what a read does with its matching rows."""
    if shape.group_by:
        yield f"group by {', '.join(render(term, names) for term in shape.group_by)}"
    if shape.aggregates:
        calls = (
            f"{a.function}({'*' if a.term is None else render(a.term, names)})" for a in shape.aggregates
        )
        yield f"aggregate {', '.join(calls)}"
    if shape.limit is not None:
        sorts = (
            render(shape.projections[s.output].term, names) + " desc" * s.is_descending for s in shape.order
        )
        yield f"keep the first rows by {', '.join((*sorts, 'all output columns'))}"


def _kind(path: Path) -> str:
    if isinstance(path, ComputedPath):
        return "computed"
    if not isinstance(path, ColumnPath):
        return "composite"
    operator = path.comparisons[0][0]
    return {"=": "point", "in": "list", "like": "prefix"}.get(operator, "range")


def _text(path: Path, names: dict[int, str]) -> str:
    if isinstance(path, ComputedPath):
        left = render(path.term, names)
        return " and ".join(f"{left} {operator} ?" for operator, _ in path.comparisons)
    return " and ".join(
        f"{names.get(part.column, '?')} {operator} ?"
        for part in path.parts
        for operator, _ in part.comparisons
    )


def _conjunction(terms: tuple[Term, ...], names: dict[int, str]) -> str:
    return " and ".join(render(term, names) for term in terms) or "every row"


def render(term: Term, names: dict[int, str]) -> str:
    """Format an expression for display, truncating long ones."""
    if isinstance(term, ColumnRef):
        return names.get(term.column, "?")
    if isinstance(term, Parameter):
        return "?"
    assert isinstance(term, Apply)
    args = [render(each, names) for each in term.args[:4]]
    op = plugins.name_of(term.op) if plugins.is_plugin(term.op) else term.op
    is_word = op.isidentifier() and op not in ("and", "or", "in", "like")
    if len(term.args) == 2 and not is_word:
        text = f"({args[0]} {op} {args[1]})"
    else:
        text = f"{op}({', '.join(args)}{', …' if len(term.args) > 4 else ''})"
    return text if len(text) <= 200 else f"{text[:200]}…"
