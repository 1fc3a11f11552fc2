"""Computes window functions on the interpreter's rows."""

from collections.abc import Hashable
from typing import Literal, NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.unpacked import concatenated
from crescando.compute.expressions.values import Value, concatenate
from crescando.expressions.expression import Expr, identity_of
from crescando.query.execute.interpreter.aggregates import Ranges, aggregated
from crescando.query.execute.interpreter.domains import OWNER
from crescando.query.execute.interpreter.expressions import Expressions, coerced
from crescando.query.execute.interpreter.range_frames import key_and_bound
from crescando.query.execute.interpreter.vectors import (
    DeclinedError,
    UnimplementedError,
    VectorRows,
    keys_of,
    numbered,
    ordered,
    padded,
)
from crescando.query.logical import plan, walk
from crescando.schema import DataType
from crescando.sql.aggregates import SIGNATURES

_Side = Literal["left", "right"]


class _Window:
    """The rows in the order of a window. All other arrays, and the results, are in that order."""

    def __init__(self, expressions: Expressions, over: plan.Over, rows: VectorRows) -> None:
        self._expressions, self._over, self._rows = expressions, over, rows
        n_rows = rows.n_rows
        self._places = np.arange(n_rows)
        values = [rows.values[OWNER]] if OWNER in rows.values else []
        if values := values + [expressions.value(each, rows) for each in over.partition]:
            _, partitions = numbered(
                [x for each in values for x in keys_of(each, are_nulls_first=False)], n_rows
            )
            self.order, ranks = ordered(expressions.sort_keys(over.order, rows, [partitions]), n_rows)
            self._partitions = self._runs(partitions[self.order])
        else:
            self.order, ranks = ordered(expressions.sort_keys(over.order, rows), n_rows)
            starts = np.zeros(n_rows, np.int64)
            self._partitions = Ranges(self.order, starts, starts + n_rows)
        self._ranks = ranks[self.order]
        self._peers = self._runs(self._ranks)
        if over.frame is None:
            self._frames = Ranges(self.order, self._partitions.starts, self._peers.stops)
        else:  # DuckDB reports an invalid frame even if the function ignores it.
            self._frames = self._frames_of(over.frame)

    def _runs(self, ids: I64) -> Ranges:
        sizes = np.bincount(ids)
        stops = sizes.cumsum()[ids]
        return Ranges(self.order, stops - sizes[ids], stops)

    def serves(self, over: plan.Over) -> bool:
        """Return whether another OVER clause is known to equal its own."""
        terms = [*over.partition, *(each.term for each in over.order)]
        return all(map(walk.is_scalar, terms)) and _identity(over) == _identity(self._over)

    def unsorted(self, value: Value) -> Value:
        """Return a result in the original order of the rows."""
        places = np.empty(self._rows.n_rows, np.int64)
        places[self.order] = self._places
        return value.take(places)

    def result(self, call: plan.Aggregation) -> Value:
        signature = SIGNATURES[call.name]
        if not (signature.needs_window and signature.method):
            return aggregated(self._expressions, call, self._rows, self._frames)
        if call.is_distinct or call.order or call.ignores_nulls or call.filter is not None:
            raise UnimplementedError
        if signature.method == "neighbor":
            return self._neighbours(call)
        if signature.method == "frame row":
            return self._row_of_frame(call)
        return self._rank(call)

    def _rank(self, call: plan.Aggregation) -> Value:
        starts, sizes = self._partitions.starts, self._partitions.sizes()
        match call.name:
            case "percent_rank":
                return Value(DataType.FLOAT64, (self._peers.starts - starts) / np.maximum(sizes - 1, 1))
            case "cume_dist":
                return Value(DataType.FLOAT64, (self._peers.stops - starts) / sizes)
            case "ntile":  # The first buckets have one row more than the others.
                (size, n_larger), places = (
                    np.divmod(sizes, self._positive(call.arguments[0])),
                    self._places - starts,
                )
                buckets = np.maximum(places // (size + 1), (places - n_larger) // np.maximum(size, 1))
                return Value(DataType.INT64, buckets + 1)
        ranks = {"row_number": self._places, "rank": self._peers.starts, "dense_rank": self._ranks}[call.name]
        return Value(DataType.INT64, ranks - ranks[starts] + 1)

    def _positive(self, term: Expr) -> int:
        if not (count := self._expressions.row_count(term)):
            raise DeclinedError
        return count

    def _row_of_frame(self, call: plan.Aggregation) -> Value:
        argument, frames = self._expressions.typing.call(call).arguments[0], self._frames
        n_skipped = self._positive(call.arguments[1]) - 1 if call.arguments[1:] else 0
        places = frames.stops - 1 if call.name == "last_value" else frames.starts + n_skipped
        has_row = frames.sizes() > n_skipped
        index = np.where(has_row, self.order[places * has_row], -1)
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

    def _frames_of(self, frame: plan.WindowFrame) -> Ranges:
        (first, start), (last, end) = frame.bounds
        if frame.exclusion or not frame.has_valid_bounds or (frame.unit == "GROUPS" and not self._over.order):
            raise UnimplementedError
        starts, stops = (
            self._edges(frame, first, start, "left"),
            self._edges(frame, last, end, "right"),
        )
        return Ranges(self.order, starts, np.maximum(stops, starts))

    def _edges(self, frame: plan.WindowFrame, offset: Expr | None, bound: str, side: _Side) -> I64:
        """Return the position on the left of each frame's first row, or on the right of its last one."""
        partitions, sign = self._partitions, -1 if bound.endswith("PRECEDING") else 1
        if bound.startswith("UNBOUNDED"):
            return partitions.starts if sign < 0 else partitions.stops
        if frame.unit == "RANGE" and offset is not None:
            return self._range_edges(frame, offset, side, is_following=sign > 0)
        distance = 0 if offset is None else sign * self._expressions.row_count(offset)
        if frame.unit == "ROWS":
            edges = self._places + (distance + 1 if side == "right" else distance)
        else:
            edges = self._ranks.searchsorted(self._ranks + distance, side)
        return np.clip(edges, partitions.starts, partitions.stops)

    def _range_edges(self, frame: plan.WindowFrame, offset: Expr, side: _Side, *, is_following: bool) -> I64:
        """Rank the bounds together with the sort keys, so that one search serves all partitions."""
        if len(self._over.order) != 1:
            raise UnimplementedError
        (order,), rows, n_rows = self._over.order, self._rows, self._rows.n_rows
        if not n_rows:
            raise DeclinedError  # An invalid offset is an error even without rows.
        key, is_added = self._expressions.value(order.term, rows), is_following != order.is_descending
        values = key_and_bound(
            self._expressions, key, offset, rows, is_added=is_added, is_signed=frame.has_signed_offsets
        )
        both = concatenated([each.take(self.order) for each in values], [n_rows, n_rows])
        keys = keys_of(both, is_descending=order.is_descending, are_nulls_first=order.are_nulls_first)
        _, ranks = numbered([np.tile(self._partitions.starts, 2), *keys], 2 * n_rows)
        edges = ranks[:n_rows].searchsorted(ranks[n_rows:], side)
        return np.maximum.accumulate(edges) if frame.follows_calendar else edges


def _identity(over: plan.Over) -> Hashable:
    """Return what is equal only for equal windows."""
    order = tuple((identity_of(x.term), x.is_descending, x.are_nulls_first) for x in over.order)
    keys = tuple(map(identity_of, over.partition)), order
    if (frame := over.frame) is None:
        return keys
    bounds = (bound if offset is None else (identity_of(offset), bound) for offset, bound in frame.bounds)
    return *keys, frame.unit, frame.exclusion, *bounds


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
        window = (
            last.window
            if last and last.window.serves(call.window)
            else _Window(expressions, call.window, rows)
        )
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
