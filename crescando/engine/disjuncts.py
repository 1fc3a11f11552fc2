"""A predicate as an OR of ANDs of *atoms*, each of which is any test of one column.

The form is TRUE exactly where the predicate is, provided that no atom is an ERROR: De Morgan's laws and
distribution hold in three-valued logic.
"""

from __future__ import annotations

from itertools import product
from math import prod
from typing import NamedTuple

from crescando.engine.statement.shape import Apply, Term
from crescando.engine.validate import columns_of

DISJUNCTS_MAX, ATOMS_MAX = 16, 64
"""Bounds on the expansion, which can be exponential."""


class Atom(NamedTuple):
    """A test of one column, which must be TRUE or, if `is_negated`, FALSE."""

    column: int
    term: Term
    is_negated: bool


Disjuncts = tuple[tuple[Atom, ...], ...]


def disjuncts_of(term: Term, is_negated: bool = False) -> Disjuncts:
    """Return the normal form; it is empty if a test has several columns or the bounds are exceeded."""
    columns = columns_of(term)
    if len(columns) == 1:
        return ((Atom(min(columns), term, is_negated),),)
    if not isinstance(term, Apply) or term.op not in ("and", "or", "not") or len(term.args) > ATOMS_MAX:
        return ()
    if term.op == "not":
        return disjuncts_of(term.args[0], not is_negated)
    parts = [disjuncts_of(each, is_negated) for each in term.args]
    is_union = (term.op == "or") != is_negated
    if not all(parts) or (sum if is_union else prod)(map(len, parts)) > DISJUNCTS_MAX:
        return ()
    found = sum(parts, ()) if is_union else tuple(sum(each, ()) for each in product(*parts))
    return found if max(map(len, found)) <= ATOMS_MAX else ()
