"""Recognizes the sort keys that the client computes only for the rows that tie in the earlier keys."""

from __future__ import annotations

from collections.abc import Callable

from crescando.engine.expressions.ties import COSTLY_KEYS
from crescando.engine.statement.functions import TIMESTAMPS
from crescando.expressions.expression import Call, Expr
from crescando.query.logical import plan, walk
from crescando.schema import DataType


def is_costly_key(term: Expr) -> bool:
    """Return whether an expression is the key of a string under a collation."""
    return isinstance(term, Call) and term.op in COSTLY_KEYS


def rarely_needed_keys(query: plan.Query, type_of: Callable[[Expr], DataType]) -> list[Expr]:
    """Return the costly keys of ORDER BY that follow a time or a measurement, and so have few ties to break.

    Storage should not compute these. It should compute the others, since it keeps them for later statements.
    """
    pipeline = query.pipeline
    if pipeline.limit and not (pipeline.distinct or query.outer):
        return []  # Its input can be too large for the interpreter, and DuckDB would compute all keys.
    terms = [each.term for each in pipeline.sort.keys] if pipeline.sort else []
    return [
        term
        for at, term in enumerate(terms)
        if is_costly_key(term) and any(rarely_ties(type_of(walk.without_aliases(x))) for x in terms[:at])
    ]


def rarely_ties(kind: DataType) -> bool:
    """Return whether a type is usual for times and measurements, as opposed to categories."""
    return kind in TIMESTAMPS or (kind.is_numeric and not kind.is_integer)
