"""Estimate the cost of string functions and partition a frame's rows by it.

The scan uses the chunks (through `string_work`) to pause often. `batches` bounds the memory.
One unit of cost is one byte of a result or one byte comparison of a pattern search.
"""

from collections.abc import Callable, Container, Iterator, Sequence
from typing import Any

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.values import Value
from crescando.compute.functions import FUNCTIONS, SeriesSize
from crescando.compute.functions import GROWING as GROWING
from crescando.compute.statement.functions import STRING_LENGTH_MAX
from crescando.compute.statement.shape import Apply, Parameter, Term

Evaluate = Callable[[Term, RowFrame], Value]

CHUNK_COST = 1 << 24

SEARCHING = frozenset(("like", "ilike"))
_RESULT_MAX = 4.0 * STRING_LENGTH_MAX
_FORMATTED_MAX = 48.0  # Bytes of a value cast to a string.


def calls(terms: Sequence[Term], operators: Container[str]) -> list[Apply]:
    """Return the outermost calls of the given operators."""
    found, pending = [], list(terms)
    while pending:
        term = pending.pop()
        if isinstance(term, Apply):
            if term.op in operators:
                found.append(term)
            else:
                pending.extend(term.args)
    return found


def _leaves(terms: Sequence[Term]) -> Iterator[Term]:
    for term in terms:
        if isinstance(term, Apply):
            yield from _leaves(term.args)
        elif not (isinstance(term, Parameter) and term.many):
            yield term


class _Estimate:
    """The cost of each row from the actual lengths if `per_row`, otherwise one bound for any row."""

    def __init__(self, terms: Sequence[Term], frame: RowFrame, evaluate: Evaluate, *, per_row: bool) -> None:
        self._frame, self._evaluate, self._per_row = frame, evaluate, per_row
        self.cost: Any = 0.0
        for term in terms:
            self._size(term)

    def _size(self, term: Term) -> Any:
        """Add the cost of a term and return the estimated size of its value in bytes."""
        if not isinstance(term, Apply):
            if not term.type.is_textual or (isinstance(term, Parameter) and term.many):
                return 0.0
            value = self._evaluate(term, self._frame)
            dictionary = value.get_dictionary()
            return (
                dictionary.slices(value.data)[2].astype(np.float64)
                if self._per_row
                else float(dictionary.longest)
            )
        sizes = [self._size(argument) for argument in term.args]
        if term.op in SEARCHING:
            self.cost = self.cost + sizes[0] * sizes[1]
        if not term.type.is_textual:
            return 0.0
        size: Any = _FORMATTED_MAX if term.op == "cast" else 0.0
        estimate = FUNCTIONS[term.op].size if term.op in FUNCTIONS else None
        if isinstance(estimate, SeriesSize) and not calls(term.args, GROWING | SEARCHING):
            size = estimate.of_values(*(self._evaluate(each, self._frame) for each in term.args))
            size = size if self._per_row else float(size.max(initial=0))
        elif estimate is not None:
            pairs = zip(term.args, sizes, strict=True)
            size = estimate(*(self._count(arg) if arg.type.is_integer else each for arg, each in pairs))
        else:
            for each in sizes:
                size = np.maximum(size, each)
        size = np.minimum(size, _RESULT_MAX)
        self.cost = self.cost + size
        return size

    def _count(self, term: Term) -> Any:
        if calls((term,), GROWING | SEARCHING):
            # Assume the worst, because evaluating the count would itself be expensive.
            return _RESULT_MAX
        counts = self._evaluate(term, self._frame).data
        return np.maximum(counts.astype(np.float64), 0.0) if self._per_row else float(counts.max(initial=0))


def partition(terms: Sequence[Term], frame: RowFrame, evaluate: Evaluate) -> list[I64] | None:
    """Split a frame's rows into chunks of about `CHUNK_COST`, or return None if one chunk suffices.

    Rows with equal arguments share a chunk and count once. `evaluate` is passed to avoid an import cycle.
    """
    costly, n_rows = calls(terms, GROWING | SEARCHING), frame.n_rows
    if not costly or n_rows == 0:
        return None
    if _Estimate(costly, frame, evaluate, per_row=False).cost * n_rows <= CHUNK_COST:
        return None
    costs = np.broadcast_to(_Estimate(costly, frame, evaluate, per_row=True).cost, n_rows)
    if costs.sum() <= CHUNK_COST:
        return None

    groups = np.zeros(n_rows, np.int64)
    for leaf in dict.fromkeys(_leaves(costly)):
        data = evaluate(leaf, frame).data
        if len(data) > 1:
            distinct, codes = np.unique(data, return_inverse=True)
            groups = np.unique(groups * len(distinct) + codes, return_inverse=True)[1]
    order = np.argsort(groups, kind="stable")
    starts = np.flatnonzero(np.diff(groups[order], prepend=-1))
    totals = np.concatenate(([0.0], np.cumsum(costs[order[starts]])))
    if totals[-1] <= CHUNK_COST:
        return None
    cuts: list[int] = []
    at = 0
    while True:
        at = max(at + 1, int(np.searchsorted(totals, totals[at] + CHUNK_COST, "right")) - 1)
        if at >= len(starts):
            return np.split(order, cuts)
        cuts.append(int(starts[at]))
