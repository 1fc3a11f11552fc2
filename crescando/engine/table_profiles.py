"""Estimate the rows that a predicate matches, from what the storage processes report of a long table."""

import math
from collections.abc import Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute import guard
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Value
from crescando.compute.functions.plugins import is_plugin
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine import preparing
from crescando.engine.preparing import LongTable
from crescando.errors import CrescandoError, QueryMemoryError

if TYPE_CHECKING:
    from crescando.compute.expressions import evaluate
    from crescando.compute.expressions.constants import Constants, as_value
    from crescando.compute.expressions.frame import RowFrame
else:
    lazy_import(globals(), "crescando.compute.expressions", "evaluate")
    lazy_import(globals(), "crescando.compute.expressions.constants", "Constants", "as_value")
    lazy_import(globals(), "crescando.compute.expressions.frame", "RowFrame")


class TableProfile:
    """The parts of a long table, one for each storage process. Any thread may use it."""

    def __init__(self, parts: Sequence[LongTable]) -> None:
        self._longest = max(parts, key=attrgetter("n_rows"))
        self._sample = _JoinedSample(parts)

    @property
    def n_rows(self) -> int:
        """The size of the longest part."""
        return self._longest.n_rows

    def lower_bound(self, estimate: int) -> int:
        """Return an estimate of matching rows, less three standard deviations of its sample."""
        weight = self.n_rows / preparing.SAMPLE_ROWS
        return int(estimate - 3 * math.sqrt(estimate * weight))

    def may_match_many(self, where: Term | None, parameters: tuple[Any, ...]) -> bool:
        """Return whether a predicate may match `LARGE_ROWS` in one process, judging only its equalities."""
        return self._longest.n_rows * self._share(where, parameters) >= preparing.LARGE_ROWS

    def matches_fewer(self, n_rows: int, where: Term | None, parameters: tuple[Any, ...]) -> bool:
        """Return whether the sample shows fewer than `n_rows`. This costs more than a pipelined write."""
        if where is None or not self._sample.can_evaluate(where):
            return False
        try:
            return self._sample.estimate(where, parameters) < n_rows
        except CrescandoError:
            return False

    def _share(self, where: Term | None, parameters: tuple[Any, ...]) -> float:
        """Estimate the share of matching rows for the most common constants, with independent columns."""
        peaks = self._longest.peaks
        match where:
            case Apply("=", (ColumnRef(column), Parameter())) if column in peaks:
                return peaks[column]
            case Apply("in", (ColumnRef(column), Parameter(index))) if column in peaks:
                return min(peaks[column] * len(parameters[index]), 1.0)
            case Apply("and", terms):
                share = 1.0
                for each in terms:
                    share *= self._share(each, parameters)
                return share
            case Apply("or", terms):
                return min(sum(self._share(each, parameters) for each in terms), 1.0)
        return 1.0


class _SmallAllocations:
    """A memory guard that leaves a predicate with long intermediate strings to storage."""

    def check(self) -> None:
        pass

    def claim(self, n_bytes: int) -> None:
        raise QueryMemoryError(f"an estimate cannot use {n_bytes:,} bytes")


class _JoinedSample:
    """The columns that all parts have sampled, as one `RowSource`."""

    def __init__(self, parts: Sequence[LongTable]) -> None:
        self._samples = [each.sample for each in parts if each.sample is not None]
        self._types = {}
        if len(self._samples) == len(parts):
            for column, (kind, _) in self._samples[0].columns.items():
                if all(column in each.columns for each in self._samples):
                    self._types[column] = kind
        self._columns: dict[int, Value] = {}
        self._evaluator = Evaluator()
        self.n_rows = sum(each.n_rows for each in self._samples)

    def column(self, column_id: int) -> Value:
        if column_id not in self._columns:
            items = [item for each in self._samples for item in each.columns[column_id].values]
            self._columns[column_id] = as_value(items, self._types[column_id])
        return self._columns[column_id]

    def can_evaluate(self, term: Term) -> bool:
        if isinstance(term, ColumnRef):
            return self._types.get(term.column) == term.type
        if isinstance(term, Apply):
            return not is_plugin(term.op) and all(map(self.can_evaluate, term.args))
        return bool(self._types)

    def estimate(self, where: Term, parameters: tuple[Any, ...]) -> float:
        """Return the matching rows of the part that has the most."""
        frame = RowFrame(self, Constants([[parameters]]), None, 0, self._evaluator)
        with np.errstate(all="ignore"):
            truth = guard.call_with(guard.GUARD, _SmallAllocations(), evaluate.evaluate, where, frame)
        truth = truth.broadcast(self.n_rows)
        matches = truth.data if truth.valid is None else truth.data & truth.valid
        most, start = 0.0, 0
        for each in self._samples:
            most = max(most, each.weight * int(np.count_nonzero(matches[start : start + each.n_rows])))
            start += each.n_rows
        return most
