"""Joins the interpreter's rows. The result has the order of the left input."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.distinct import stable_order
from crescando.engine.expressions.values import Value, concatenate
from crescando.engine.statement.shape import Apply, ColumnRef, Term
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.vectors import (
    Rows,
    UnimplementedError,
    bounded,
    identities,
    numbered,
    padded,
)
from crescando.query.typer.expressions import TypedExpression
from crescando.schema import DataType


class _Equality(NamedTuple):
    left: Value
    right: Value
    matches_null: bool


def _share_keys(a: DataType, b: DataType) -> bool:
    return a is b or (a.is_integer and b.is_integer)


def _columns(term: Term) -> set[int]:
    if isinstance(term, Apply):
        return {column for each in term.args for column in _columns(each)}
    return {term.column} if isinstance(term, ColumnRef) else set()


def _equality(
    expressions: Expressions, condition: TypedExpression, left: Rows, right: Rows
) -> _Equality | None:
    """Return the values that a condition compares, if each input determines one of them."""
    match condition.term:
        case Apply("=", (a, b)):
            matches_null = False
        case Apply("or", (Apply("is_true", (Apply("=", (a, b)),)), Apply("and", tests))):
            if tests != tuple(Apply("is_null", (each,), DataType.BOOL) for each in (a, b)):
                return None
            matches_null = True
        case _:
            return None
    if not _share_keys(a.type, b.type):
        return None
    sources = [each.source for each in condition.inputs.values()]
    for sides in (((a, left), (b, right)), ((b, left), (a, right))):
        if all(sources[n] in rows.values for term, rows in sides for n in _columns(term)):
            first, second = (expressions.part(condition, term, _columns(term), rows) for term, rows in sides)
            return _Equality(first, second, matches_null)
    return None


def _pairs(equalities: Sequence[_Equality], n_left: int, n_right: int) -> tuple[I64, I64]:
    both = [concatenate([each.left, each.right], [n_left, n_right]) for each in equalities]
    firsts, ids = numbered(identities(both), n_left + n_right)
    sizes = np.bincount(ids[n_left:], minlength=len(firsts))
    counts, starts = sizes[ids[:n_left]], (sizes.cumsum() - sizes)[ids[:n_left]]
    for each in equalities:
        if each.left.valid is not None and not each.matches_null:
            counts *= each.left.valid
    places = np.arange(bounded(int(counts.sum()))) + np.repeat(starts - (counts.cumsum() - counts), counts)
    return np.repeat(np.arange(n_left), counts), stable_order(ids[n_left:], len(firsts))[places]


def membership(tested: Value, n_tested: int, members: Value, n_members: int) -> Value:
    """Return ``tested IN members``."""
    if not _share_keys(tested.type, members.type):
        raise UnimplementedError
    _, ids = numbered(
        identities([concatenate([tested, members], [n_tested, n_members])]), n_tested + n_members
    )
    is_member = np.isin(ids[:n_tested], ids[n_tested:])
    valid = tested.known() & (is_member | members.known().all()) if n_members else None
    return Value(DataType.BOOL, is_member, valid)


def _unmatched(matched: I64, n_rows: int) -> I64:
    return np.flatnonzero(np.bincount(matched, minlength=n_rows) == 0)


def joined(
    expressions: Expressions, side: str, left: Rows, right: Rows, conditions: Sequence[TypedExpression]
) -> Rows:
    """Return the rows of a join."""

    def paired(lefts: I64, rights: I64) -> Rows:
        n_rows = bounded(len(lefts), len(left.values) + len(right.values))
        values = {x: padded(value, lefts) for x, value in left.values.items()}
        values |= {x: padded(value, rights) for x, value in right.values.items()}
        return Rows(values, n_rows)

    equalities = {each: found for each in conditions if (found := _equality(expressions, each, left, right))}
    lefts, rights = _pairs(list(equalities.values()), left.n_rows, right.n_rows)
    if others := [each for each in conditions if each not in equalities]:
        kept = expressions.matching(others, paired(lefts, rights))
        lefts, rights = lefts[kept], rights[kept]
    lone_rights = _unmatched(rights, right.n_rows) if side in ("RIGHT", "FULL") else rights[:0]
    if side in ("LEFT", "FULL"):
        lone_lefts = _unmatched(lefts, left.n_rows)
        places = lefts.searchsorted(lone_lefts)
        lefts, rights = np.insert(lefts, places, lone_lefts), np.insert(rights, places, -1)
    return paired(np.append(lefts, np.full(len(lone_rights), -1)), np.append(rights, lone_rights))
