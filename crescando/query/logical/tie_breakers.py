"""Recognizes the sort keys that the client computes only for the rows that tie in the earlier keys."""

from crescando.compute.expressions.ties import COSTLY_KEYS
from crescando.expressions.expression import Call, Expr
from crescando.query.logical import plan


def is_costly_key(term: Expr) -> bool:
    """Return whether an expression is the key of a string under a collation."""
    return isinstance(term, Call) and term.op in COSTLY_KEYS


def rarely_needed_keys(query: plan.Query) -> list[Expr]:
    """Return the costly keys that follow another key in a sort, a window or an aggregate.

    Storage should not compute these, since only the client sees which rows tie.
    """
    pipeline = query.pipeline
    later = list(pipeline.sort.keys[1:]) if pipeline.sort else []
    for call in pipeline.calls:
        later += call.order[1:]
        if window := call.window:
            later += window.order if window.partition else window.order[1:]
    return [each.term for each in later if is_costly_key(each.term)]
