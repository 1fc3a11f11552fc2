"""The *domain* of a column: a few values that stand for all of its stored ones, followed by NULL.

An atom is evaluated once per value of the domain instead of once per row. A domain is valid for the rows
that are stored when it is made, so it serves one scan and no row images.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.frame_of_reference import Narrowed
from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN, float_keys, key_intervals, order_keys
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.frame import Source
from crescando.engine.expressions.values import Value
from crescando.engine.kernels.plain import I32
from crescando.engine.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import Table
from crescando.engine.validate import columns_of

VALUES_MAX = 1 << 15
"""The largest domain that lists every value. Evaluating an atom on it cannot be cancelled."""

ROWS_PER_VALUE = 8
"""With fewer rows per value, listing the values saves too little."""

STRING_BYTES_MAX = 256
"""A dictionary with a longer string is not used as a domain."""

_COMPARISONS = frozenset({"=", "<>", "<", "<=", ">", ">="})


class Domain:
    """A source of one column. A stored value's index is ``value - low``, or its interval among `borders`."""

    def __init__(
        self, table: Table, column_id: int, values: NDArray[Any], low: int = 0, borders: I64 | None = None
    ) -> None:
        self._column_id, self._low, self._borders = column_id, low, borders
        self.n_rows = len(values) + 1
        valid = np.arange(self.n_rows) < len(values)
        data = np.concatenate((values, values[:1]))
        self._value = Value(table.types[column_id], data, valid, None, table.pools.get(column_id))

    def column(self, column_id: int) -> Value:
        """Return the values."""
        return self._value

    def codes(self, source: Source) -> I32:
        """Return the index of the value that stands for each row."""
        codes: I32 = np.empty(source.n_rows, np.int32)
        lane = source.segment.data[self._column_id] if isinstance(source, Block) else None
        if self._borders is None and isinstance(lane, Narrowed) and lane.scale == 1 and lane.width <= 2:
            assert isinstance(source, Block)
            rows, bits = slice(source.start, source.stop), source.segment.valid.get(self._column_id)
            np.add(lane.numbers[rows], np.int32(lane.base - self._low), out=codes)
            valid = None if bits is None else bits[rows]
        else:
            stored = source.column(self._column_id)
            data, valid = stored.data, stored.valid
            if self._borders is not None:
                codes[:] = self._borders[1:].searchsorted(order_keys(data), "right")
            else:
                codes[:] = data - self._low if self._low else data
        if valid is not None:
            codes[(~valid).nonzero()[0]] = self.n_rows - 1
        return codes


def listed_domain(table: Table, column_id: int) -> Domain | None:
    """Return the dictionary, or the integers between the extremes; None if these are many."""
    kind, pool = table.types[column_id], table.pools.get(column_id)
    n_max = min(VALUES_MAX, table.n_stored // ROWS_PER_VALUE)
    if pool is not None:
        if len(pool) > n_max or pool.longest > STRING_BYTES_MAX:
            return None
        return Domain(table, column_id, np.arange(len(pool), dtype=np.int32))
    if kind.is_float:
        return None
    ends: list[int] = []
    for segment in table.all_segments():
        lane, n_rows = segment.data[column_id], segment.n_rows
        if n_rows == 0:
            continue
        # The values of NULL rows only widen the range. Offsets from a large base may wrap around.
        if isinstance(lane, Narrowed) and lane.numbers.ndim == 1:
            numbers = lane.numbers[:n_rows]
            ends += (lane.base + lane.scale * int(each) for each in (numbers.min(), numbers.max()))
        else:
            ends += int((values := lane[:n_rows]).min()), int(values.max())
        if max(ends) - min(ends) >= n_max:
            return None
    dtype = PHYSICAL[kind]
    bound = 2 if dtype.kind == "b" else np.iinfo(dtype).max
    if not ends or max(ends) >= bound or min(ends) < -bound:
        return None
    low = min(ends)
    values = np.arange(low, max(ends) + 1).astype(dtype)
    return Domain(table, column_id, values, low)


def interval_domain(
    table: Table, column_id: int, tests: Iterable[Term], constants: Constants
) -> Domain | None:
    """Return one number for each interval between the constants; None unless all tests are comparisons."""
    kind, parameters = table.types[column_id], _compared(column_id, tests)
    if kind.is_textual or parameters is None:
        return None
    least, greatest = float_keys(np.array([-np.inf, np.inf])) if kind.is_float else (KEY_MIN, KEY_MAX)
    # NaN is a value of its own, above infinity.
    found = [np.array([least]), *([float_keys(np.array([np.nan]))] if kind.is_float else [])]
    for value in map(constants.scalar, parameters):
        known = value.data[value.known()]
        for op in (">=", ">"):
            low, _ = key_intervals(kind.is_float, op, known, kind.scale, value.type.scale)
            found.append(low.clip(least, greatest))
    borders = np.unique(np.concatenate(found))
    values = (borders ^ ((borders >> 63) & KEY_MAX)).view(np.float64) if kind.is_float else borders
    return Domain(table, column_id, values, borders=borders)


def _compared(column_id: int, tests: Iterable[Term]) -> list[Parameter] | None:
    """Return the constants that a column is compared with, or None if it is tested in any other way."""
    parameters, pending = [], list(tests)
    while pending:
        match pending.pop():
            case term if column_id not in columns_of(term):
                pass
            case Apply("and" | "or" | "not", arguments):
                pending += arguments
            case Apply("is_null", (ColumnRef(),)):
                pass
            case Apply(op, (ColumnRef(), Parameter() as given) | (Parameter() as given, ColumnRef())) if (
                op in _COMPARISONS
            ):
                parameters.append(given)
            case _:
                return None
    return parameters
