"""Evaluate an operand of CASE, COALESCE, AND or OR on only the rows that need it.

Built-in operators are cheaper on all rows. A function plug-in has an unknown cost, and takes a further call
for each row on which it fails.
"""

from collections.abc import Callable

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.values import Value
from crescando.compute.functions.vectors import from_results
from crescando.compute.statement.shape import Term


def on_rows(evaluate: Callable[[Term, RowFrame], Value], term: Term, frame: RowFrame, mask: Mask) -> Value:
    """Evaluate an expression on the masked rows. The others get arbitrary values, but no errors."""
    if mask.all():
        return evaluate(term, frame)
    if not mask.any():
        return from_results([None], term.type)
    rows = mask.nonzero()[0]
    operations = frame.operations if isinstance(frame.operations, int) else frame.operations[rows]
    subset = RowFrame(_Subset(frame, rows), frame.constants, None, operations, frame.evaluator)
    found = evaluate(term, subset).broadcast(len(rows)).take(np.maximum(mask.cumsum() - 1, 0))
    if found.error is not None:
        found.error = np.where(mask, found.error, np.uint8(0))
    return found


class _Subset:
    """Some rows of a frame. Unlike a `Selection`, it accepts constant columns of length 1."""

    def __init__(self, frame: RowFrame, rows: I64) -> None:
        self._frame, self._rows, self.n_rows = frame, rows, len(rows)

    def column(self, column_id: int) -> Value:
        """Return one column by its catalog id."""
        return self._frame.column(column_id).broadcast(self._frame.n_rows).take(self._rows)
