"""Computes window functions on the interpreter's rows."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Value, concatenate
from crescando.expressions.expression import Expr
from crescando.query.execute.interpreter.aggregates import Ranges, aggregated
from crescando.query.execute.interpreter.domains import OWNER
from crescando.query.execute.interpreter.expressions import Expressions, coerced
from crescando.query.execute.interpreter.vectors import (
    UnimplementedError,
    VectorRows,
    keys_of,
    numbered,
    ordered,
    padded,
)
from crescando.query.logical import plan
from crescando.schema import DataType

_BOUNDS = "UNBOUNDED PRECEDING", "PRECEDING", "CURRENT ROW", "FOLLOWING", "UNBOUNDED FOLLOWING"


class _Window:
    """The rows in the order of a window. All other arrays, and the results, are in that order."""

    def __init__(self, expressions: Expressions, over: plan.Over, rows: VectorRows) -> None:
        self._expressions, self._frame, self._rows = expressions, over.frame, rows
        n_rows, keys = rows.n_rows, expressions.sort_keys(over.order, rows)
        self._places = np.arange(n_rows)
        values = [rows.values[OWNER]] if OWNER in rows.values else []
        if values := values + [expressions.value(each, rows) for each in over.partition]:
            _, partitions = numbered(
                [x for each in values for x in keys_of(each, are_nulls_first=False)], n_rows
            )
            self.order, ranks = ordered([partitions, *keys], n_rows)
            self._partitions = self._runs(partitions[self.order])
        else:
            self.order, ranks = ordered(keys, n_rows)
            starts = np.zeros(n_rows, np.int64)
            self._partitions = Ranges(self.order, starts, starts + n_rows)
        self._ranks = ranks[self.order]
        self._peers = self._runs(self._ranks)

    def _runs(self, ids: I64) -> Ranges:
        sizes = np.bincount(ids)
        stops = sizes.cumsum()[ids]
        return Ranges(self.order, stops - sizes[ids], stops)

    def unsorted(self, value: Value) -> Value:
        """Return a result in the original order of the rows."""
        places = np.empty(self._rows.n_rows, np.int64)
        places[self.order] = self._places
        return value.take(places)

    def result(self, call: plan.Aggregation) -> Value:
        frames = self._frames()  # DuckDB reports an invalid frame even if the function ignores it.
        if not (call.signature.needs_window and call.signature.method):
            return aggregated(self._expressions, call, self._rows, frames)
        if call.is_distinct or call.order or call.ignores_nulls or call.filter is not None:
            raise UnimplementedError
        if call.signature.method == "neighbor":
            return self._neighbours(call)
        if call.signature.method == "frame row":
            return self._end_of_frame(call, frames)
        ranks = {"row_number": self._places, "rank": self._peers.starts, "dense_rank": self._ranks}[call.name]
        return Value(DataType.INT64, ranks - ranks[self._partitions.starts] + 1)

    def _end_of_frame(self, call: plan.Aggregation, frames: Ranges) -> Value:
        (argument,) = self._expressions.typing.call(call).arguments
        places, has_rows = (
            frames.starts if call.name == "first_value" else frames.stops - 1,
            frames.sizes() > 0,
        )
        index = np.where(has_rows, self.order[places * has_rows], -1)
        return padded(self._expressions.typed(argument, self._rows), index)

    def _neighbours(self, call: plan.Aggregation) -> Value:
        typed, n_rows = self._expressions.typing.call(call), self._rows.n_rows
        value, *default = (
            coerced(self._expressions.typed(each, self._rows), each.column, typed.result, n_rows)
            for each in typed.arguments[::2]
        )
        distance = self._expressions.row_count(call.arguments[1]) if len(call.arguments) > 1 else 1
        places = self._places + (distance if call.name == "lead" else -distance)
        is_inside = (places >= self._partitions.starts) & (places < self._partitions.stops)
        index = np.where(is_inside, self.order[places * is_inside], n_rows + self.order if default else -1)
        return padded(concatenate([value, *default], [n_rows, n_rows]) if default else value, index)

    def _frames(self) -> Ranges:
        if self._frame is None:
            return Ranges(self.order, self._partitions.starts, self._peers.stops)
        (first, start), (last, end) = self._frame.bounds
        is_valid = start in _BOUNDS[:-1] and end in _BOUNDS[max(_BOUNDS.index(start), 1) :]
        if self._frame.exclusion or not is_valid:
            raise UnimplementedError
        if self._frame.unit == "ROWS":
            starts, stops = self._places, self._places + 1
        elif self._frame.unit == "RANGE" and first is None and last is None:
            starts, stops = self._peers.starts, self._peers.stops
        else:
            raise UnimplementedError
        starts = self._moved(starts, first, start)
        return Ranges(self.order, starts, np.maximum(self._moved(stops, last, end), starts))

    def _moved(self, places: I64, offset: Expr | None, bound: str) -> I64:
        if bound == "CURRENT ROW":
            return places
        distance = self._rows.n_rows if offset is None else self._expressions.row_count(offset)
        moved = places - distance if bound.endswith("PRECEDING") else places + distance
        return np.clip(moved, self._partitions.starts, self._partitions.stops)


class _Sorted(NamedTuple):
    """A result that is still in the order of its window."""

    call: plan.Aggregation
    window: _Window
    value: Value


def with_windows(expressions: Expressions, operator: plan.Window, rows: VectorRows) -> VectorRows:
    """Add the results of window functions. The rows come in the order of the last window that has one."""
    found, last = VectorRows(dict(rows.values), rows.n_rows), None
    for call in operator.calls:
        assert call.window is not None
        window = _Window(expressions, call.window, rows)
        value = window.result(call)
        if not (call.window.partition or call.window.order):
            found.values[call] = value
            continue
        if last is not None:
            found.values[last.call] = last.window.unsorted(last.value)
        last = _Sorted(call, window, value)
    if last is not None:
        found = found.take(last.window.order)
        found.values[last.call] = last.value
    return found
