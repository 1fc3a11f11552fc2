"""Finds the calls that keep a planner from evaluating a query, or a part of it, more than once."""

from __future__ import annotations

from crescando.client.expressions.draws import DRAWS
from crescando.query.logical import plan, walk


def is_volatile(query: plan.Query) -> bool:
    """Return whether a query, or a view or WITH query that it reads, calls a volatile function."""
    return any(each.name in DRAWS or _has_effect(each) for each in walk.invocations(query))


def is_repeatable(query: plan.Query) -> bool:
    """Return whether running a query again on the same state selects the same rows, and has no effect.

    Random values that are only returned do not count, since those of a discarded result are never seen.
    """
    if any(map(_has_effect, walk.invocations(query))):
        return False
    own = (each for each in plan.operators(query.root) if not isinstance(each, plan.Project))
    terms = [term for each in own for term in each.terms()]
    terms += (term for each in walk.queries(query)[1:] for term in each.terms())
    return not any(isinstance(each, plan.Invocation) and each.name in DRAWS for each in plan.operands(terms))


def _has_effect(call: plan.Invocation) -> bool:
    return call.routine is not None and call.routine.is_volatile
