"""Estimates and computes ``generate_series`` for many rows at once, such as the months of each contract."""

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.array_literals import ELEMENTS_MAX
from crescando.catalog.datatypes.arrays import array_type
from crescando.catalog.datatypes.temporal.units import DAY, MONTH_DAYS
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.intervals import are_moderate, spans
from crescando.compute.expressions.unpacked import unpacked
from crescando.compute.expressions.values import Value
from crescando.compute.functions.array_packing import packed
from crescando.compute.functions.time_vectors import shifted
from crescando.compute.guard import claim
from crescando.schema import DataType

_Floats = NDArray[np.float64]

_ROWS_PER_STEP_MIN = 32
"""One step of a vector costs as much as this many of the scalar implementation."""

_WORK_BYTES = 48
"""The memory that an element takes until it is packed."""


def _lengths(distances: NDArray[np.number], steps: NDArray[np.number], *arguments: Value) -> _Floats:
    lengths: _Floats = np.clip(distances / np.where(steps == 0, 1, steps) + 1, 0, ELEMENTS_MAX)
    for each in arguments:
        lengths = lengths * each.known()
    return lengths


def number_lengths(*bounds: Value) -> _Floats:
    """Estimate the length of each series of numerics. Very long numbers count as the worst case."""
    numbers = [each for each in map(unpacked, bounds) if each is not None]
    if len(numbers) == len(bounds):
        scale = max(each.scale for each in numbers)
        units = [each.at_scale(scale) for each in numbers]
        if all(len(each) == 1 for each in units):
            step = units[2][0] if units[2:] else np.full(1, 10.0**scale)
            return _lengths(units[1][0] - units[0][0], step, *bounds)
    return np.full(1, float(ELEMENTS_MAX))


def time_lengths(start: Value, stop: Value, step: Value, _zone: Value | None = None) -> _Floats:
    """Estimate the length of each series of timestamps."""
    months, days, micros = (each.astype(np.float64) for each in spans(step))
    return _lengths(stop.data - start.data, (months * MONTH_DAYS + days) * DAY + micros, start, stop, step)


def times(kind: DataType, start: Value, stop: Value, step: Value, zone: Value | None = None) -> Value | None:
    """Advance all series of timestamps in lockstep. Return None for few rows, or if one may fail."""
    estimates = time_lengths(start, stop, step)
    longest, n_rows = estimates.max(initial=1), len(estimates)
    if estimates.sum() < _ROWS_PER_STEP_MIN * longest or 2 * longest > ELEMENTS_MAX:
        return None
    is_known = start.known() & stop.known() & step.known()
    start, stop, step = (each.broadcast(n_rows) for each in (start, stop, step))
    parts = spans(step)
    signs = np.sign(np.array(parts))
    directions = np.sign(signs.sum(axis=0))
    is_irregular = (directions == 0) | (signs == -directions).any(axis=0)  # Mixed signs can stall a series.
    if (is_irregular & is_known).any() or not are_moderate(*parts):
        return None
    claim(int(estimates.sum()) * _WORK_BYTES)
    rows = np.flatnonzero(is_known)
    current, found = start.data[rows], list[tuple[I64, I64]]()
    while (is_inside := (stop.data[rows] - current) * directions[rows] >= 0).any():
        rows, current = rows[is_inside], current[is_inside]
        found.append((rows, current))
        match shifted(Value(kind, current), step.take(rows), zone):
            case (following, None) if ((following - current) * directions[rows] > 0).all():
                current = following
            case _:
                return None
    lengths = np.zeros(n_rows, np.int64)
    for rows, _ in found:
        lengths[rows] += 1
    elements, starts = np.empty(lengths.sum(), np.int64), lengths.cumsum() - lengths
    for position, (rows, values) in enumerate(found):
        elements[starts[rows] + position] = values
    return packed(Value(kind, elements), lengths, array_type(kind))
