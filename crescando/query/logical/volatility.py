"""Finds the calls that keep a planner from evaluating a query, or a part of it, more than once."""

from __future__ import annotations

from msgspec.structs import replace

from crescando.client.expressions.draws import DRAWS, is_draw
from crescando.query.logical import plan, walk
from crescando.query.sequence_functions import is_sequence_call
from crescando.sql.tree import Node


def is_volatile(query: plan.Query) -> bool:
    """Return whether a query, or a view or WITH query that it reads, calls a volatile function."""
    return any(is_draw(each) or _has_effect(each) for each in _nodes(query))


def is_repeatable(query: plan.Query) -> bool:
    """Return whether running a query again on the same state selects the same rows, and has no effect.

    Random values that are only returned do not count, since those of a discarded result are never seen.
    """
    if any(map(_has_effect, _nodes(query))):
        return False
    clauses = replace(query, outputs=[]) if isinstance(query, plan.Select) else query
    terms = [term for each in (clauses, *walk.queries(query)[1:]) for term in walk.terms(each)]
    return not any(isinstance(each, plan.Invocation) and each.name in DRAWS for each in walk.operands(terms))


def _has_effect(node: Node) -> bool:
    return is_sequence_call(node) or (node.key == "routine" and node.value.is_volatile)


def _nodes(query: plan.Query) -> set[Node]:
    found: set[Node] = set()
    for each in walk.queries(query):
        if each.node not in found:
            found |= each.node.parts()
    return found
