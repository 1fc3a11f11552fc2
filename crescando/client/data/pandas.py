"""Builds the DataFrame of `Answer.to_pandas`. pandas is optional and imported on first use."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes import BY_CLASS
from crescando.client.data.paged import Page
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.expressions.python_values import python_values
from crescando.compute.statement.shape import Column
from crescando.expressions.values.columns import concatenate
from crescando.roles.protocol.narrowing import widened
from crescando.schema import DataType

_SEPARATE_MAX = 50

_DECODED_ROWS = 1 << 16

_COPIED_BYTES_MAX = 256
"""Rows always share a longer string, since many copies of it could exhaust the memory."""


def frame(names: Sequence[str], pages: Sequence[Page]) -> Any:
    """Return one or more pages as a DataFrame; see `Answer.to_pandas` for the dtypes."""
    import pandas as pd

    series = [pd.Series(_array(pd, pieces), copy=False) for pieces in zip(*pages, strict=True)]
    # Named afterwards, because names can repeat.
    built = pd.DataFrame(dict(enumerate(series)), copy=False)
    built.columns = pd.Index(list(names))
    # pandas warns of a frame with a hundred separate arrays, but joining those of a large one is expensive.
    return built.copy() if len(series) >= _SEPARATE_MAX else built


def converted_values(column: Column) -> NDArray[Any]:
    """Return a column whose stored form NumPy cannot use: as durations if possible, or else as objects."""
    if column.type is BY_CLASS[timedelta]:
        from crescando.client.data.arrow_results import durations

        if (lengths := durations(column)) is not None:
            return np.asarray(lengths)
    # np.array would turn lists of equal length into a second dimension.
    return np.fromiter(python_values(column), object, len(column))


def _array(pd: Any, pieces: Sequence[Column]) -> Any:
    """Return the values of a column in new arrays."""
    kind = pieces[0].type
    if kind is DataType.STRING:
        return _strings(pd, pieces)
    if not kind.is_timestamp and (kind.is_textual or kind.descriptor.to_python):
        objects = converted_values(widened(concatenate(pieces)))
        # pandas would infer durations from objects, and drop the months of intervals.
        return pd.Series(objects, dtype=objects.dtype, copy=False) if kind.is_packed else objects
    values, missing = np.concatenate([each.values for each in pieces], dtype=PHYSICAL[kind]), _missing(pieces)
    if kind.is_timestamp:
        instants = values.view("datetime64[us]")
        if missing is not None:
            instants[missing] = np.datetime64("NaT", "us")
        return pd.DatetimeIndex(instants, copy=False).tz_localize(
            "UTC" if kind is DataType.TIMESTAMP else None
        )
    if missing is None:
        return values
    kinds = {"b": pd.arrays.BooleanArray, "i": pd.arrays.IntegerArray, "f": pd.arrays.FloatingArray}
    return kinds[values.dtype.kind](values, missing)


def _missing(pieces: Sequence[Column]) -> NDArray[np.bool_] | None:
    if all(each.valid is None or each.valid.all() for each in pieces):
        return None
    return np.concatenate([np.zeros(len(x), np.bool_) if x.valid is None else ~x.valid for x in pieces])


def _strings(pd: Any, pieces: Sequence[Column]) -> Any:
    kind = pd.api.types.pandas_dtype("str")
    if not isinstance(kind, np.dtype):
        from crescando.client.data.arrow_results import paged_array

        return kind.__from_arrow__(paged_array("", pieces))
    # Before pandas 3, strings are objects. The rows of a page share those that are equal.
    objects, start = np.empty(sum(map(len, pieces)), object), 0
    for each in pieces:
        is_diverse = (
            2 * len(each.strings) > len(each) and each.strings.lengths.max(initial=0) <= _COPIED_BYTES_MAX
        )
        decode = _decode_rows if is_diverse else _decode_entries
        decode(each, objects[start : start + len(each)])
        start += len(each)
    return pd.Series(objects, dtype=object, copy=False)


def _decode_entries(column: Column, objects: NDArray[Any]) -> None:
    """Decode each entry of the dictionary once."""
    strings = column.strings
    choices = np.empty(len(strings) + 1, object)  # The last is None.
    choices[:-1] = strings.decode(strings.starts, strings.lengths)
    objects[:] = choices[column.values if column.valid is None else np.where(column.valid, column.values, -1)]


def _decode_rows(column: Column, objects: NDArray[Any]) -> None:
    """Decode the string of each row. If few repeat, that is faster than visiting objects in random order."""
    strings = column.strings
    for start in range(0, len(column), _DECODED_ROWS):
        part = column.slice(start, start + _DECODED_ROWS)
        rows = slice(None) if part.valid is None else part.valid
        _, starts, lengths = strings.slices(part.values[rows])
        decoded = np.fromiter(strings.decode(starts, lengths), object, len(starts))
        objects[start : start + len(part)][rows] = decoded
