"""Restrict a read with a limit to the rows up to a guessed *cutoff* in its first sort column.

The cutoff is an ordinary comparison, so it selects zones and applies to changed rows. The rows that pass it
are a prefix of the order: if they reach the limit, they contain the result. Otherwise the read is repeated
with a wider cutoff, and finally without one.

An error in any matching row fails a read, wherever the row sorts. A read therefore gets a cutoff only if its
expressions cannot fail.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import ceil
from typing import Any, NamedTuple

import msgspec
import numpy as np

from crescando.engine.columns.sort_keys import KEY_MAX, KEY_MIN, Mask
from crescando.engine.expressions import string_cost
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.evaluate import evaluate
from crescando.engine.expressions.frame import Frame
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.fallible import fallible_parts
from crescando.engine.plan import ColumnPath, ShapePlan, make_plan
from crescando.engine.scan.match.comparisons import intervals
from crescando.engine.scan.match.domains import small_domain
from crescando.engine.scan.match.extents import ZoneMap
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.statement.shape import Apply, ColumnRef, Parameter, Shape, Sort, Term
from crescando.engine.storage import zones
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import columns_of, fits, terms_of
from crescando.errors import StatementError
from crescando.schema import DataType

MARGIN = 3
"""The first cutoff should pass this many times the limit."""

GROWTH = 16
"""Each further cutoff passes this many times more."""

SAVING_MIN = 4
"""A cutoff must reduce the rows by this factor to be worth the risk of a repetition."""

READS_MAX = 64
"""More reads of one shape share a whole scan instead."""

RESIDUAL_SHARE = 1 / 16
"""The assumed share of rows that pass the conjuncts other than comparisons."""

_TRIED_BYTES_MAX = 1 << 14
"""A function of a dictionary up to this size is tried on all its strings, to prove that it cannot fail."""

_JSONB_ACCESS = frozenset({"jsonb_get", "jsonb_get_text"})


class Comparison(NamedTuple):
    """A closed interval of a column's keys, after the number of sampled rows in it."""

    n_sampled: int
    column: int
    low: int
    high: int


class FirstSort(NamedTuple):
    """The stored column that sorts a read first."""

    column: ColumnRef
    is_descending: bool
    nulls_lead: bool


def first_sort(shape: Shape) -> FirstSort | None:
    """Return the first sort column of a limited read, unless it is computed or its keys have no order."""
    sorts = shape.order[:2] or (Sort(0, False),)
    terms = [shape.projections[each.output].term for each in sorts]
    match terms:
        case [ColumnRef() as column, *_]:
            found = FirstSort(column, sorts[0].is_descending, not sorts[0].is_descending)
        case [Apply("is_null", (tested,)), ColumnRef() as column] if tested == column:
            found = FirstSort(column, sorts[1].is_descending, sorts[0].is_descending)
        case _:
            return None
    return None if column.type.is_textual else found


def comparisons_of(plan: ShapePlan, zone_map: ZoneMap, constants: Constants) -> list[Comparison]:
    """Return the comparisons of a single operation."""
    found = []
    for access in plan.comparisons:
        low, high = intervals(zone_map.table, [(access, constants)])
        found.append(Comparison(zone_map.sample.counts(access, low, high)[0], access.column, low[0], high[0]))
    return found


def zones_of(zone_map: ZoneMap, comparisons: Sequence[Comparison]) -> Mask | None:
    """Return the zones in which all comparisons can hold, or None for all zones."""
    selected = None
    for _, column, low, high in comparisons:
        if (
            zone_map.is_selective(column)
            and (found := zone_map.overlapping(column, [low], [high])) is not None
        ):
            selected = found[0] if selected is None else selected & found[0]
    return selected


def guess(
    zone_map: ZoneMap, sort: FirstSort, comparisons: Sequence[Comparison], n_wanted: float, attempt: int
) -> int | None:
    """Return a key up to which `n_wanted` rows should pass the comparisons; None if that saves too little."""
    sample, column, n_rows = zone_map.sample, sort.column.column, MARGIN * n_wanted
    if not zone_map.is_selective(column):
        if comparisons or not zone_map.n_stored:
            return None  # A repetition would read the whole table again.
        keys = sample.sorted_keys(ColumnPath(column, (), (), ()))
        rank: int = ceil(n_rows * sample.n_rows / zone_map.n_stored) * GROWTH**attempt
        if rank * SAVING_MIN >= len(keys):
            return None
        return keys[~rank] if sort.is_descending else keys[rank]
    # The ends of a zone of NULLs lie outside this interval.
    low, high = int(KEY_MIN), int(KEY_MAX)
    for each in comparisons:
        if each.column == column:
            low, high = each.low, each.high
        elif each.n_sampled > 1:
            n_rows *= sample.n_rows / each.n_sampled
        else:
            return None
    best = zone_map.bounds(column)[1 if sort.is_descending else 0]
    is_inside = (best > low) & (best < high)
    selected = zones_of(zone_map, [each for each in comparisons if each.column != column])
    best = best[is_inside if selected is None else is_inside & selected]
    # The best zone of each key range may be nearly empty.
    rank = (ceil(n_rows / zones.ZONE_ROWS) + len(zone_map.table.ranges)) * GROWTH**attempt
    if rank * SAVING_MIN >= len(best):
        return None
    rank = len(best) - 1 - rank if sort.is_descending else rank
    best.partition(rank)
    return int(best[rank])


def may_lead_with_nulls(plan: ShapePlan, table: ScanTable, sort: FirstSort, *, has_writes: bool) -> bool:
    """Return whether a match may sort first by being NULL, which no comparison passes."""
    column = sort.column.column
    if not sort.nulls_lead or any(each.column == column for each in plan.comparisons):
        return False
    if has_writes:
        return any(each.id == column and each.nullable for each in table.schema.columns)
    return any(column in each.valid for each in table.all_segments())


def with_cutoffs(
    groups: Sequence[ShapeGroup], zone_map: ZoneMap, evaluator: Evaluator
) -> Iterator[ShapeGroup]:
    """Yield the groups of a batch, with cutoffs where they should pay; see `ShapeGroup.uncut`."""
    table, has_writes = zone_map.table, not all(each.plan.is_read for each in groups)
    for group in groups:
        plan = group.plan
        is_eligible = plan.shape.limit is not None and not plan.fixes_key and group.constants.n <= READS_MAX
        sort = first_sort(plan.shape) if is_eligible else None
        if sort is None or sort.column.type.is_float or not zone_map.is_selective(sort.column.column):
            yield group
            continue
        rows = group.members.rows()
        keys = [_cutoff(group, each, sort, zone_map, evaluator) for each in rows]
        is_cut = np.array([each is not None for each in keys])
        keeps_nulls = may_lead_with_nulls(plan, table, sort, has_writes=has_writes)
        if not is_cut.any() or (cut_plan := _cut_plan(plan, table, sort, keeps_nulls)) is None:
            yield group
            continue
        if not is_cut.all():
            yield group.keep(~is_cut)
            group = group.keep(is_cut)
        n_given = _n_parameters(plan)
        rows = [(*row[:n_given], key) for row, key in zip(rows, keys, strict=True) if key is not None]
        yield ShapeGroup(cut_plan, replace(group.members, parameters=[rows]), Constants([rows]), uncut=group)


def _cutoff(
    group: ShapeGroup, parameters: tuple[Any, ...], sort: FirstSort, zone_map: ZoneMap, evaluator: Evaluator
) -> int | None:
    plan, constants = group.plan, Constants([[parameters]])
    assert plan.shape.limit is not None
    n_wanted = parameters[plan.shape.limit.index] / (RESIDUAL_SHARE if plan.residual else 1)
    key = guess(zone_map, sort, comparisons_of(plan, zone_map, constants), n_wanted, group.n_attempts)
    if key is None or not fits(sort.column.type, key):
        return None
    parts = (part for term in terms_of(plan.shape) for part in fallible_parts(term))
    return key if all(_succeeds(each, zone_map.table, constants, evaluator) for each in parts) else None


def _succeeds(term: Term, table: ScanTable, constants: Constants, evaluator: Evaluator) -> bool:
    """Return whether an expression is known to fail on no value of its column."""
    if _is_jsonb_member(term, table):
        return True
    columns = columns_of(term)
    dictionary = table.dictionaries.get(min(columns)) if len(columns) == 1 else None
    if dictionary is None or dictionary.string_bytes > _TRIED_BYTES_MAX:
        return False
    if (
        string_cost.calls((term,), string_cost.GROWING)
        or (domain := small_domain(table, min(columns))) is None
    ):
        return False
    errors = evaluate(term, Frame(domain, constants, None, 0, evaluator)).error
    return errors is None or not errors.any()


def _is_jsonb_member(term: Term, table: ScanTable) -> bool:
    """Return whether an expression only descends into documents that their writers have validated."""
    if not (isinstance(term, Apply) and term.op in _JSONB_ACCESS and isinstance(term.args[1], Parameter)):
        return False
    document = term.args[0]
    if isinstance(document, ColumnRef):
        return any(
            x.id == document.column and x.is_normalised and x.declared == "jsonb"
            for x in table.schema.columns
        )
    return isinstance(document, Apply) and document.op == "jsonb_get" and _is_jsonb_member(document, table)


def _n_parameters(plan: ShapePlan) -> int:
    return 1 + max([each.index for each in plan.parameters])


def _cut_plan(plan: ShapePlan, table: ScanTable, sort: FirstSort, keeps_nulls: bool) -> ShapePlan | None:
    """Return the plan that has the cutoff as its last parameter, or None if its shape is too large."""
    if keeps_nulls not in plan.cut_plans:
        cutoff = Parameter(_n_parameters(plan), sort.column.type)
        test = Apply(">=" if sort.is_descending else "<=", (sort.column, cutoff), DataType.BOOL)
        if keeps_nulls:
            test = Apply("or", (test, Apply("is_null", (sort.column,), DataType.BOOL)), DataType.BOOL)
        where = Apply("and", (test, *plan.conjuncts), DataType.BOOL) if plan.conjuncts else test
        shape = msgspec.structs.replace(plan.shape, where=where, schema_version=table.schema.version)
        try:
            plan.cut_plans[keeps_nulls] = make_plan(shape, table.schema)
        except StatementError:
            plan.cut_plans[keeps_nulls] = None
    return plan.cut_plans[keeps_nulls]
