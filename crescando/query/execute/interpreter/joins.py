"""Joins the interpreter's rows. The result has the order of the left input, and then that of the right."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.distinct import stable_order
from crescando.compute.expressions.values import Value, concatenate
from crescando.compute.statement.functions import TEMPORAL
from crescando.compute.statement.shape import Apply, ColumnRef, Term
from crescando.query.execute.interpreter.domains import Runs
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.lists import elements_of
from crescando.query.execute.interpreter.vectors import (
    UnimplementedError,
    VectorRows,
    bounded,
    converted,
    identities,
    numbered,
    padded,
)
from crescando.query.logical import plan
from crescando.query.typer import TypedExpression
from crescando.schema import DataType

_NULL_SAFE = "is not distinct from"
_MIRRORED = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<=", _NULL_SAFE: _NULL_SAFE}

Pairs = tuple[I64, I64]
"""The numbers of the left and of the right rows that match."""


class FirstPartners(NamedTuple):
    """Each left row needs only its first `n_rows` partners by a `key` of the right rows, and their ties."""

    key: Value
    is_descending: bool
    n_rows: int


class _Comparison(NamedTuple):
    """The condition ``right op left``, of which each input determines one side."""

    condition: TypedExpression
    left: Value
    op: str
    right: Value

    @property
    def is_equality(self) -> bool:
        return self.op in ("=", _NULL_SAFE)


def _share_keys(a: DataType, b: DataType) -> bool:
    return a is b or (a.is_integer and b.is_integer)


def _columns(term: Term) -> set[int]:
    if isinstance(term, Apply):
        return {column for each in term.args for column in _columns(each)}
    return {term.column} if isinstance(term, ColumnRef) else set()


def _comparison(
    expressions: Expressions, condition: TypedExpression, left: VectorRows, right: VectorRows
) -> _Comparison | None:
    match condition.term:
        case Apply(op, (a, b)) if op in _MIRRORED:
            if op != "=" and (a.type.is_textual or a.type.is_float):
                return None
        case Apply("or", (Apply("is_true", (Apply("=", (a, b)),)), Apply("and", tests))):
            if tests != tuple(Apply("is_null", (each,), DataType.BOOL) for each in (a, b)):
                return None
            op = _NULL_SAFE
        case _:
            return None
    are_times = a.type in TEMPORAL and b.type in TEMPORAL
    if not (are_times or _share_keys(a.type, b.type)):
        return None
    sources = [each.source for each in condition.inputs.values()]
    for sides, symbol in ((((a, left), (b, right)), _MIRRORED[op]), (((b, left), (a, right)), op)):
        if all(sources[n] in rows.values for term, rows in sides for n in _columns(term)):
            first, second = (expressions.part(condition, term, _columns(term), rows) for term, rows in sides)
            if are_times and first.type is not second.type:
                kind = second.type if second.type.is_timestamp else first.type
                first, second = converted(first, kind, left.n_rows), converted(second, kind, right.n_rows)
            return _Comparison(condition, first, symbol, second)
    return None


def _searchable(
    expressions: Expressions, left: VectorRows, right: VectorRows, conditions: Sequence[TypedExpression]
) -> tuple[list[_Comparison], list[_Comparison], list[TypedExpression]]:
    """Divide conditions into equalities, bounds on one value of the right rows, and all others."""
    found = [x for each in conditions if (x := _comparison(expressions, each, left, right))]
    equalities, bounds = [x for x in found if x.is_equality], [x for x in found if not x.is_equality]
    bounds = [each for each in bounds if _is_same(each.right, bounds[0].right)]
    others = [x for x in conditions if all(x is not each.condition for each in (*equalities, *bounds))]
    return equalities, bounds, others


def _is_same(a: Value, b: Value) -> bool:
    """Compare vectors without a dictionary. Each bound on an expression evaluates that anew."""
    return a is b or (np.array_equal(a.data, b.data) and np.array_equal(a.known(), b.known()))


def partner_runs(
    expressions: Expressions, left: VectorRows, right: VectorRows, conditions: Sequence[TypedExpression]
) -> tuple[I64, Runs] | None:
    """Return an order of the right rows with one run of partners for each left row, if one is known."""
    equalities, bounds, others = _searchable(expressions, left, right, conditions)
    return None if others else _runs(equalities, bounds, left.n_rows, right.n_rows, None)


def _pairs(
    equalities: Sequence[_Comparison],
    bounds: Sequence[_Comparison],
    n_left: int,
    n_right: int,
    wanted: FirstPartners | None = None,
) -> Pairs:
    """Return the pairs that satisfy some equalities, and some `bounds` on one value of the right rows."""
    order, runs = _runs(equalities, bounds, n_left, n_right, wanted)
    lefts, places = runs.pairs()
    rights = order[places]
    if bounds and ((rights[1:] < rights[:-1]) & (lefts[1:] == lefts[:-1])).any():
        rights = np.sort(lefts * n_right + rights) - lefts * n_right
    return lefts, rights


def _identities(left: Value, n_left: int, right: Value, n_right: int) -> list[I64]:
    """Return keys for the rows of both sides, which agree where a left and a right value are equal."""
    if left.type is DataType.STRING:
        small, large = sorted((left.get_dictionary(), right.get_dictionary()), key=len)
        if small is not large and len(small) <= n_left + n_right:
            codes = large.find_array(small.strings)
            left, right = (
                Value(DataType.INT64, codes.take(x.data) if x.dictionary is small else x.data, x.valid)
                for x in (left, right)
            )
    return identities([concatenate([left, right], [n_left, n_right])])


def _runs(
    equalities: Sequence[_Comparison],
    bounds: Sequence[_Comparison],
    n_left: int,
    n_right: int,
    wanted: FirstPartners | None,
) -> tuple[I64, Runs]:
    keys = [key for each in equalities for key in _identities(each.left, n_left, each.right, n_right)]
    firsts, ids = numbered(keys, n_left + n_right)
    if bounds:
        order, runs = _ranges(bounds, ids[:n_left], ids[n_left:], wanted)
    else:
        sizes, order = (
            np.bincount(ids[n_left:], minlength=len(firsts)),
            stable_order(ids[n_left:], len(firsts)),
        )
        runs = Runs(sizes.cumsum() - sizes, sizes).take(ids[:n_left])
    for each in (*equalities, *bounds):
        if each.left.valid is not None and each.op != _NULL_SAFE:
            runs = Runs(runs.starts, runs.sizes * each.left.valid)
    return order, runs


def _element_pairs(
    expressions: Expressions, condition: TypedExpression, left: VectorRows, right: VectorRows
) -> Pairs | None:
    """Return the pairs for a condition ``value = ANY (array)``, if each input determines one of the two."""
    if not (isinstance(term := condition.term, Apply) and term.op == "array_has"):
        return None
    (array, tested), sources = term.args, [each.source for each in condition.inputs.values()]
    for first, second in ((left, right), (right, left)):
        sides = (array, first), (tested, second)
        if array.type.descriptor.element is tested.type and all(
            sources[n] in rows.values for part, rows in sides for n in _columns(part)
        ):
            arrays, values = (expressions.part(condition, part, _columns(part), rows) for part, rows in sides)
            elements, lengths = elements_of(arrays)
            found, others = _pairs(
                [_Comparison(condition, elements, "=", values)], [], int(lengths.sum()), second.n_rows
            )
            owners = np.repeat(np.arange(first.n_rows), lengths)[found]
            lefts, rights = (owners, others) if first is left else (others, owners)
            return np.divmod(np.unique(lefts * right.n_rows + rights), max(right.n_rows, 1))
    return None


def _ranges(
    bounds: Sequence[_Comparison], left_ids: I64, right_ids: I64, wanted: FirstPartners | None
) -> tuple[I64, Runs]:
    """Sort the right rows by their equated values and then the bounded one; return that, and each range."""
    known = np.flatnonzero(bounds[0].right.known())
    distinct, ranks = np.unique(bounds[0].right.data[known], return_inverse=True)
    keys = right_ids[known] * (len(distinct) + 1) + ranks
    order = keys.argsort(kind="stable")
    low, high = np.zeros(len(left_ids), np.int64), np.full(len(left_ids), len(distinct))
    for each in bounds:
        rank = distinct.searchsorted(each.left.data, "left" if each.op in (">=", "<") else "right")
        low, high = (np.maximum(low, rank), high) if each.op in (">", ">=") else (low, np.minimum(high, rank))
    keys = keys[order]
    starts, stops = (keys.searchsorted(left_ids * (len(distinct) + 1) + each) for each in (low, high))
    if wanted and wanted.key is bounds[0].right:
        long = np.flatnonzero(stops - starts > wanted.n_rows)
        if wanted.is_descending:
            starts[long] = keys.searchsorted(keys[stops[long] - wanted.n_rows])
        else:
            stops[long] = keys.searchsorted(keys[starts[long] + wanted.n_rows - 1], "right")
    return known[order], Runs(starts, np.maximum(stops - starts, 0))


def membership(tested: Value, n_tested: int, members: Value, n_members: int) -> Value:
    """Return ``tested IN members``."""
    if not _share_keys(tested.type, members.type):
        raise UnimplementedError
    firsts, ids = numbered(_identities(tested, n_tested, members, n_members), n_tested + n_members)
    is_member = np.bincount(ids[n_tested:], minlength=len(firsts))[ids[:n_tested]] > 0
    valid = tested.known() & (is_member | members.known().all()) if n_members else None
    return Value(DataType.BOOL, is_member, valid)


def owned_membership(tested: Value, owners: I64, members: Value, member_owners: I64, n_owners: int) -> Value:
    """Like `membership`, where each tested value has only the members with its owner."""
    if not _share_keys(tested.type, members.type):
        raise UnimplementedError
    n_tested, n_members = len(owners), len(member_owners)
    keys = _identities(tested, n_tested, members, n_members)
    _, ids = numbered([np.append(owners, member_owners), *keys], n_tested + n_members)
    is_member = np.isin(ids[:n_tested], ids[n_tested:]) & tested.known()
    is_empty = np.bincount(member_owners, minlength=n_owners)[owners] == 0
    has_null = np.bincount(member_owners[~members.known()], minlength=n_owners)[owners] > 0
    return Value(DataType.BOOL, is_member, is_empty | is_member | (tested.known() & ~has_null))


def _unmatched(matched: I64, n_rows: int) -> I64:
    return np.flatnonzero(np.bincount(matched, minlength=n_rows) == 0)


def inputs_of(condition: TypedExpression) -> set[plan.Operand]:
    """Return the operands that a condition reads, also within its aliases and subqueries."""
    found = set[plan.Operand]()
    for source, _ in condition.inputs.values():
        if isinstance(source, TypedExpression):
            found |= inputs_of(source)
        else:
            found.update([source, *plan.operands(plan.arguments(source))])
    return found


def joined(
    expressions: Expressions,
    side: str,
    left: VectorRows,
    right: VectorRows,
    conditions: Sequence[TypedExpression],
    pairs: Pairs | None = None,
    wanted: FirstPartners | None = None,
) -> VectorRows:
    """Return the rows of a join. Those of a lateral one can be only among some `pairs`."""

    def paired(lefts: I64, rights: I64, used: set[plan.Operand] | None = None) -> VectorRows:
        values: dict[plan.Operand, Value] = {}
        for rows, index in ((left, lefts), (right, rights)):
            is_padded = side != "INNER" and index.min(initial=0) < 0
            for operand, value in rows.values.items():
                if used is None or operand in used:
                    values[operand] = padded(value, index) if is_padded else value.take(index)
        return VectorRows(values, len(lefts))

    for each in conditions if pairs is None else ():
        if (pairs := _element_pairs(expressions, each, left, right)) is not None:
            conditions = [other for other in conditions if other is not each]
            break
    if pairs is None:
        equalities, bounds, conditions = _searchable(expressions, left, right, conditions)
        pairs = _pairs(equalities, bounds, left.n_rows, right.n_rows, None if conditions else wanted)
    lefts, rights = pairs
    for condition in conditions:
        kept = expressions.holds(condition, paired(lefts, rights, inputs_of(condition))).nonzero()[0]
        lefts, rights = lefts[kept], rights[kept]
    lone_rights = _unmatched(rights, right.n_rows) if side in ("RIGHT", "FULL") else rights[:0]
    if side in ("LEFT", "FULL") and len(lone_lefts := _unmatched(lefts, left.n_rows)):
        places = lefts.searchsorted(lone_lefts)
        lefts, rights = np.insert(lefts, places, lone_lefts), np.insert(rights, places, -1)
    if len(lone_rights):
        lefts, rights = np.append(lefts, np.full(len(lone_rights), -1)), np.append(rights, lone_rights)
    bounded(len(lefts), len(left.values) + len(right.values))
    return paired(lefts, rights)
