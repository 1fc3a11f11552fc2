"""Evaluate expressions on some stored rows, in a time that depends only on their number.

Ordering strings or matching a pattern usually processes a whole dictionary. The rows here get a dictionary of
their own instead.
"""

from typing import Any

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame, RowSource, gather
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Errors, Value, distinct_codes
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine.plan import ShapePlan

SHARED_STRINGS_MAX = 1 << 15
"""A dictionary of up to this many strings is used as it is, with its cached results."""


class _LocalRows:
    """Some rows of a source, without references to its large dictionaries."""

    def __init__(self, source: RowSource, rows: I64) -> None:
        self._source, self._rows = source, rows
        self._columns: dict[int, Value] = {}
        self.n_rows = len(rows)

    def column(self, column_id: int) -> Value:
        if column_id not in self._columns:
            self._columns[column_id] = localised(gather(self._source, column_id, self._rows))
        return self._columns[column_id]


def localised(value: Value) -> Value:
    """Return some values without a reference to a large dictionary."""
    if value.dictionary is None or len(value.dictionary) <= SHARED_STRINGS_MAX:
        return value
    used, codes = distinct_codes(value.data, len(value.dictionary))
    dictionary = value.dictionary.subset(used)
    dictionary.lineage.is_transient = True
    return Value(value.type, codes.astype(np.int32), value.valid, None, dictionary)


def _is_cheap(term: Term) -> bool:
    """Return whether a condition cannot fail, and needs only stored numbers or codes."""
    match term:
        case Apply(op="and" | "or" | "not"):
            return all(map(_is_cheap, term.args))
        case Apply(op="=" | "<>" | "in", args=(ColumnRef(), Parameter())) | Apply("is_null", (ColumnRef(),)):
            return True
        case Apply(op="<" | "<=" | ">" | ">=", args=(ColumnRef() as column, Parameter())):
            return not column.type.is_textual
    return not isinstance(term, Apply)


class BoundStatement:
    """A valid statement with its parameters."""

    def __init__(self, plan: ShapePlan, parameters: tuple[Any, ...], evaluator: Evaluator) -> None:
        self.plan, self.parameters, self._evaluator = plan, parameters, evaluator
        self._constants = Constants([[parameters]])
        self._cheap = [each for each in plan.conjuncts if _is_cheap(each)]

    def frame(self, source: RowSource, rows: I64) -> RowFrame:
        """Return the input of its expressions for one or more rows."""
        return RowFrame(_LocalRows(source, rows), self._constants, None, 0, self._evaluator)

    def candidates(self, source: RowSource) -> I64:
        """Return the rows that satisfy the cheap conjuncts. No other row can match or fail."""
        frame = RowFrame(source, self._constants, None, 0, self._evaluator)
        is_candidate = np.ones(source.n_rows, np.bool_)
        for term in self._cheap:
            truth = evaluate(term, frame)
            is_candidate &= truth.data
            if truth.valid is not None:
                is_candidate &= truth.valid
        return is_candidate.nonzero()[0]

    def matches(self, source: RowSource, candidates: I64) -> tuple[I64, Errors | None]:
        """Return the candidates that satisfy the predicate, and the error of each candidate."""
        where = self.plan.shape.where
        if where is None or len(self._cheap) == len(self.plan.conjuncts) or not len(candidates):
            return candidates, None
        truth = evaluate(where, self.frame(source, candidates)).broadcast(len(candidates))
        return candidates[truth.data & truth.known()], truth.error
