"""Build typed columns from Python lists and NumPy arrays, and select, split and concatenate their rows.

A string column holds int32 codes into a `StringArray`, its dictionary, which may contain duplicates.

Invariants:

- Only the conversions of `constant.to_stored` and `ColumnInput.as_written` apply; `fitting` normalises the
  result. Any other value raises a `TypeMismatchError` that names the column, the row and a fix.
- In a newly built column, NULL slots hold 0.
- NumPy's ``datetime64`` has no time zone; a ``timestamp`` column takes it as UTC.
"""

from collections.abc import Iterator, Sequence
from decimal import Decimal
from fractions import Fraction
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.datetimes import DATE_MAX, DATE_MIN, TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.compute import kernels
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.kernels.grouping import factorize_codes
from crescando.compute.statement.shape import Column
from crescando.errors import TypeMismatchError
from crescando.schema import ColumnDef, DataType
from crescando.sql.column_input import input_of, is_json
from crescando.sql.constant import INTEGER_RANGE, normalise, to_stored

I64 = NDArray[np.int64]
Mask = NDArray[np.bool_]

_PER_MICROSECOND = {"ns": 10**3, "ps": 10**6, "fs": 10**9, "as": 10**12}

_YEAR_ERROR = "is outside the years 1 to 9999"

_ROWS_PER_ENTRY = 4
"""`concatenate` deduplicates dictionaries only if there are more than this many rows per entry."""

_SAMPLE = 1_024
"""Approximate number of strings sampled to estimate how often they repeat."""


def column_from_list(values: Sequence[object], definition: ColumnDef, *, nan_is_null: bool = False) -> Column:
    """Convert Python values, of any type that `normalise` accepts, to a column."""
    kind = definition.type
    exact = kind.descriptor.stored if kind.descriptor.is_plain else None
    types = set(map(type, values))
    has_null = type(None) in types
    types.discard(type(None))
    is_exact = exact is not None and types <= {exact} and not (exact is float and nan_is_null)
    stored: list[Any] = list(values) if is_exact else _convert_each(values, definition, nan_is_null)
    if not is_exact:
        has_null = None in stored
    valid: Mask | None = None
    if has_null:
        valid = np.fromiter((value is not None for value in stored), np.bool_, len(stored))
    if kind.is_textual:
        try:
            column = string_column(kind, stored, valid)
        except TypeMismatchError as error:
            raise TypeMismatchError.of_value(definition.name, None, str(error), error.sqlstate) from error
        return check_nullable(column, definition)
    if has_null:
        stored = [0 if value is None else value for value in stored]
    if exact is None and kind.is_timestamp:
        # A UTC offset can move a valid datetime out of range.
        for row, value in enumerate(stored):
            if not TIMESTAMP_MIN <= value <= TIMESTAMP_MAX:
                raise TypeMismatchError.of_value(
                    definition.name, row, f"{values[row]} {_YEAR_ERROR}", "22008"
                )
    if kind.is_integer:
        return check_nullable(Column(kind, _integers(stored, definition), valid), definition)
    return check_nullable(Column(kind, np.array(stored, PHYSICAL[kind]), valid), definition)


def null_column(definition: ColumnDef, n: int) -> Column:
    """Return a column of `n` NULLs, or raise `TypeMismatchError` if it is not nullable."""
    values = np.zeros(n, PHYSICAL[definition.type])
    return check_nullable(Column(definition.type, values, np.zeros(n, np.bool_) if n else None), definition)


def is_nan(value: object) -> bool:
    """Return whether a value is a Python or NumPy float NaN."""
    return isinstance(value, (float, np.floating)) and bool(value != value)


def _convert_each(
    values: Sequence[object], definition: ColumnDef, nan_is_null: bool, first_row: int = 0
) -> list[Any]:
    converted: list[Any] = []
    rules, kind = input_of(definition), definition.type
    for row, value in enumerate(values, first_row):
        try:
            constant = None if nan_is_null and is_nan(value) else normalise(value)
            converted.append(rules.as_written(constant) if rules else to_stored(constant, kind))
        except TypeMismatchError as error:
            problem = str(error)
            if is_nan(value):
                problem = f"NaN is not {definition.type.value}; pass nan_is_null=True to store it as NULL"
            raise TypeMismatchError.of_value(definition.name, row, problem, error.sqlstate) from error
    return converted


def _integers(values: list[Any], definition: ColumnDef) -> NDArray[Any]:
    try:
        wide = np.array(values, np.int64)
    except OverflowError:
        wide = np.array(_convert_each(values, definition, False), np.int64)  # Reports the row.
    return wide if definition.type is DataType.INT64 else _cast_integers(wide, definition)


def _cast_integers(wide: NDArray[Any], definition: ColumnDef, valid: Mask | None = None) -> NDArray[Any]:
    if np.can_cast(wide.dtype, PHYSICAL[definition.type]):
        return wide.astype(PHYSICAL[definition.type])
    low, high = INTEGER_RANGE[definition.type]
    outside = (wide < low) | (wide > high)
    if valid is not None:
        outside &= valid
    if outside.any():
        row = int(outside.argmax())
        raise _out_of_range(definition, row, wide[row])
    return wide.astype(PHYSICAL[definition.type])


def _out_of_range(definition: ColumnDef, row: int, value: object) -> TypeMismatchError:
    low, high = INTEGER_RANGE[definition.type]
    problem = f"{value} is out of range for {definition.type.value} ({low} to {high})"
    return TypeMismatchError.of_value(definition.name, row, problem, "22003")


def string_column(kind: DataType, values: Sequence[Any], valid: Mask | None) -> Column:
    """Dictionary-encode strings or bytes; NULL gets code 0. A lone surrogate raises `TypeMismatchError`."""
    n = len(values)
    sample = values if n <= _SAMPLE else values[:: n // _SAMPLE]
    if valid is None and 10 * len(set(sample)) > 9 * len(sample):
        # Mostly distinct: leave deduplication to the code that looks them up or stores them.
        return Column(kind, np.arange(n, dtype=np.int32), None, StringArray.of(values))
    # Built-ins only, so that no Python code runs per value.
    distinct = dict.fromkeys(values)
    distinct.pop(None, None)
    codes: dict[Any, int] = dict(zip(distinct, range(len(distinct)), strict=True))
    strings = StringArray.of(distinct)
    codes[None] = 0
    coded = np.fromiter(map(codes.__getitem__, values), np.int32, n)
    return Column(kind, coded, valid, strings)


def column_from_array(
    values: NDArray[Any],
    definition: ColumnDef,
    *,
    valid: Mask | None = None,
    nan_is_null: bool = False,
    takes_whole_floats: bool = False,
) -> Column:
    """Copy a one-dimensional NumPy array into a column.

    A row is NULL if it is masked, NaT, or False in `valid`. Whole floats fit an integer column with
    `takes_whole_floats`, and also with `nan_is_null`, because pandas stores nullable integers as floats.
    """
    if isinstance(values, np.ma.MaskedArray) and values.dtype.names is None:
        unmasked = ~np.ma.getmaskarray(values)
        valid = unmasked if valid is None else valid & unmasked
        values = np.asarray(values.data)
    kind = values.dtype.kind
    if kind in "OUT" or definition.type.is_packed or is_json(definition):
        listed = values.tolist() if kind in "OUT" else _scalars(values)
        if valid is not None:
            listed = [
                value if is_valid else None for value, is_valid in zip(listed, valid.tolist(), strict=True)
            ]
        return column_from_list(listed, definition, nan_is_null=nan_is_null)
    if kind == "f" and nan_is_null:
        present = ~np.isnan(values)
        valid = present if valid is None else valid & present
    if kind == "M":
        values = values.astype(values.dtype.newbyteorder("="), copy=False)
        present = ~np.isnat(values)
        valid = present if valid is None else valid & present
    if not len(values) or (valid is not None and not valid.any()):
        return null_column(definition, len(values))
    if valid is not None and valid.all():
        valid = None
    stored = _convert_array(values, definition, valid, nan_is_null or takes_whole_floats)
    if valid is not None:
        stored = np.where(valid, stored, stored.dtype.type(0))
    return check_nullable(Column(definition.type, stored, valid), definition)


def _scalars(values: NDArray[Any]) -> list[Any]:
    # A float stands for the shortest decimal form at its own width.
    return [float(str(each)) for each in values] if values.dtype.kind == "f" else list(values)


def _convert_array(
    values: NDArray[Any], definition: ColumnDef, valid: Mask | None, takes_whole_floats: bool
) -> NDArray[Any]:
    """Convert an array to the column's physical type. NULL slots are undefined."""
    from crescando.expressions.values.decimals import rescaled

    kind, target = values.dtype.kind, definition.type
    if kind == "b" and target is DataType.BOOL:
        # Every branch copies, because the caller may change the array while the write is in flight.
        return values.copy()
    if kind in "iu" and target.is_integer:
        return _cast_integers(values, definition, valid)
    if kind in "iu" and target.is_decimal:
        return rescaled(values, 0, definition, valid)
    if kind in "iu" and target.is_float:
        return _exact_floats(values, definition, valid)
    if kind == "f" and target.is_float:
        return _narrow_floats(values, definition, valid)
    if kind == "f" and target.is_decimal:
        # A float stands for its shortest decimal form, so 9.99 from a CSV file fits a scale of 2.
        present = values if valid is None else np.where(valid, values, 0)
        numbers = [Decimal(np.format_float_positional(value)) for value in present]
        return np.array(_convert_each(numbers, definition, False), PHYSICAL[target])
    if kind == "f" and target.is_integer and takes_whole_floats:
        return _whole_numbers(values, definition, valid)
    if kind == "M" and target is DataType.DATE:
        return _days(values, definition, valid)
    if kind == "M" and target.is_timestamp:
        return _microseconds(values, definition, valid)
    fix = ""
    if kind in "iuf" and target.is_number:
        fix = f"; convert with .astype({target.value!r})"
    elif kind == "S":
        fix = "; decode bytes with np.char.decode(values)"
        if target is DataType.BYTES:
            fix = "; this dtype drops trailing zero bytes, so pass a list"
    raise TypeMismatchError(
        f"column {definition.name!r} is {target.value} and cannot take {values.dtype}{fix}"
    )


def _exact_floats(values: NDArray[Any], definition: ColumnDef, valid: Mask | None) -> NDArray[Any]:
    limit = 1 << (24 if definition.type is DataType.FLOAT32 else 53)
    large = (values > limit) | (values < -limit) if values.dtype.kind == "i" else values > limit
    if valid is not None:
        large &= valid
    for row in np.flatnonzero(large).tolist():
        _convert_each([int(values[row])], definition, False, row)
    return values.astype(PHYSICAL[definition.type])


def _narrow_floats(values: NDArray[Any], definition: ColumnDef, valid: Mask | None) -> NDArray[Any]:
    if np.can_cast(values.dtype, PHYSICAL[definition.type]):
        return values.astype(PHYSICAL[definition.type])
    with np.errstate(over="ignore"):
        stored = values.astype(PHYSICAL[definition.type])
    lost = np.isinf(stored) & ~np.isinf(values)
    _reject_rows(lost, valid, values, definition, f"is out of range for {definition.type.value}", "22003")
    return stored


def _whole_numbers(values: NDArray[Any], definition: ColumnDef, valid: Mask | None) -> NDArray[Any]:
    present = values.astype(np.promote_types(values.dtype, np.float64))
    if valid is not None:
        present[~valid] = 0
    low, high = INTEGER_RANGE[definition.type]
    # As a float, the int64 maximum rounds up to 2**63, so the upper bound must be exclusive.
    outside = (present < low) | (present >= high + 1)
    _reject_rows(outside, valid, values, definition, f"is out of range for {definition.type.value}", "22003")
    _reject_rows(present != np.trunc(present), valid, values, definition, "is not a whole number")
    return present.astype(PHYSICAL[definition.type])


def _days(values: NDArray[Any], definition: ColumnDef, valid: Mask | None) -> NDArray[Any]:
    if values.dtype == "datetime64[D]":
        days = values.view(np.int64)
        _check_years(days, DATE_MIN, DATE_MAX, valid, values, definition)
    else:
        days, rest = np.divmod(_microseconds(values, definition, valid), 86_400_000_000)
        _reject_rows(
            rest != 0, valid, values, definition, "has a time of day; a date column takes whole days"
        )
    return days.astype(np.int32)


def _microseconds(values: NDArray[Any], definition: ColumnDef, valid: Mask | None) -> NDArray[Any]:
    exact = values
    unit, count = np.datetime_data(values.dtype)
    if unit in _PER_MICROSECOND:
        # NumPy's own conversion overflows for the earliest values, such as pd.Timestamp.min.
        tick = Fraction(count, _PER_MICROSECOND[unit])
        whole, rest = np.divmod(values.astype(np.int64), tick.denominator)
        problem = "is finer than a microsecond; round to microseconds"
        _reject_rows(rest != 0, valid, values, definition, problem)
        exact = whole.view(f"datetime64[{tick.numerator}us]")
    if exact.dtype != "datetime64[us]":
        # Checked in the array's own unit, because the conversion to a finer one can wrap.
        bounds = np.array([TIMESTAMP_MIN, TIMESTAMP_MAX], "datetime64[us]").astype(exact.dtype)
        low, high = bounds.astype(np.int64).tolist()
        _check_years(exact.astype(np.int64), low, high, valid, values, definition)
        exact = exact.astype("datetime64[us]")
    numbers = exact.astype(np.int64)
    _check_years(numbers, TIMESTAMP_MIN, TIMESTAMP_MAX, valid, values, definition)
    return numbers


def _check_years(
    ticks: I64, low: int, high: int, valid: Mask | None, values: NDArray[Any], definition: ColumnDef
) -> None:
    if ticks.min() < low or ticks.max() > high:
        _reject_rows((ticks < low) | (ticks > high), valid, values, definition, _YEAR_ERROR, "22008")


def _reject_rows(
    faulty: Mask,
    valid: Mask | None,
    values: NDArray[Any],
    definition: ColumnDef,
    fault: str,
    sqlstate: str | None = None,
) -> None:
    if valid is not None:
        faulty = faulty & valid
    if faulty.any():
        row = int(faulty.argmax())
        raise TypeMismatchError.of_value(definition.name, row, f"{values[row]} {fault}", sqlstate)


def check_nullable(column: Column, definition: ColumnDef) -> Column:
    """Return `column`, or raise `TypeMismatchError` if it violates NOT NULL."""
    if not definition.nullable and column.valid is not None and not column.valid.all():
        row = int(column.valid.argmin())
        raise TypeMismatchError(
            f"column {definition.name!r} is not nullable; row {row} has NULL",
            sqlstate="23502",
            column=definition.name,
        )
    return column


class RowSplit(NamedTuple):
    """An assignment of rows to at most 256 parts, computed once and applied to each column of an insert.

    Attributes
    ----------
    rows : ndarray of int64
        Row indices, in the order that is cheapest to read. Each part keeps this order.
    part : ndarray of uint8
        The part of each entry of `rows`.
    order : ndarray of int64
        The same indices, grouped by part.
    stops : list of int
        The end of each part in `order`.
    """

    rows: I64
    part: NDArray[np.uint8]
    order: I64
    stops: list[int]

    @staticmethod
    def of(rows: I64, part: NDArray[np.uint8], n_parts: int) -> RowSplit:
        """Assign ``rows[i]`` to ``part[i]``."""
        # A stable sort of uint8 is a radix sort, which takes linear time.
        order = rows if n_parts == 1 else rows[np.argsort(part, kind="stable")]
        return RowSplit(rows, part, order, np.cumsum(np.bincount(part, minlength=n_parts)).tolist())

    @staticmethod
    def of_parts(part_of: NDArray[Any], first: int, n_parts: int) -> RowSplit:
        """Select up to `n_parts` parts, starting at `first`, given the part number of every row."""
        n_parts = min(n_parts, int(part_of.max()) + 1 - first)
        rows = ((part_of >= first) & (part_of < first + n_parts)).nonzero()[0]
        return RowSplit.of(rows, (part_of[rows] - first).astype(np.uint8), n_parts)

    def parts(self) -> Iterator[I64]:
        """Yield the row indices of each part."""
        for start, stop in pairwise([0, *self.stops]):
            yield self.order[start:stop]


def take(column: Column, rows: I64) -> Column:
    """Return the given rows of a column, dropping the unused entries of a large dictionary."""
    return split_column(column, RowSplit.of(rows, np.zeros(len(rows), np.uint8), 1))[0]


def split_column(column: Column, split: RowSplit) -> list[Column]:
    """Return one column per part, each as `take` would."""
    kind, strings, order, stops = column.type, column.strings, split.order, split.stops
    valid = None if column.valid is None else _gather(column.valid, order)
    starts = [0, *stops[:-1]]
    if not kind.is_textual:
        return list(map(Column(kind, _gather(column.values, order), valid).slice, starts, stops))
    if not len(strings):  # All are NULL.
        return list(map(Column(kind, np.zeros(len(order), np.int32), valid).slice, starts, stops))
    per_row: StringArray | None = None
    values = _gather(column.values, order[: stops[0]])
    if _is_copy_cheaper(column, values if valid is None else np.where(valid[: stops[0]], values, 0)):
        present = None if column.valid is None else _gather(column.valid, split.rows)
        per_row = strings.partition(_gather(column.values, split.rows), present, split.part, len(stops))
    else:
        values = _gather(column.values, order)
        if valid is not None:
            values = np.where(valid, values, np.int32(0))
    taken = []
    for start, stop in zip(starts, stops, strict=True):
        mask = None if valid is None else valid[start:stop]
        if per_row is None:
            codes, used = _compact(values[start:stop], strings)
        else:
            codes, used = np.arange(stop - start, dtype=np.int32), per_row.slice(start, stop)
        taken.append(Column(kind, codes, mask, used))
    return taken


def _gather(array: NDArray[Any], rows: I64) -> NDArray[Any]:
    taken = np.empty(len(rows), array.dtype)
    # With `out` and without bounds checks, this takes half the time.
    np.take(array, rows, out=taken, mode="clip")
    return taken


def _compact(codes: NDArray[Any], strings: StringArray) -> tuple[NDArray[Any], StringArray]:
    """Drop unused dictionary entries and renumber the codes, unless the dictionary is already small."""
    if 4 * len(strings) <= len(codes) and len(strings.heap) <= 2 * len(codes):
        return codes, strings
    used, numbers = kernels.selected(factorize_codes)(np.ascontiguousarray(codes, np.int32), len(strings))
    return numbers, strings.take(used)


def _is_copy_cheaper(column: Column, codes: NDArray[Any]) -> bool:
    """Estimate whether copying one string per row is cheaper than compacting the dictionary for `codes`."""
    strings = column.strings
    if 2 * len(strings) <= len(column.values) or len(strings) <= 2 * len(codes):
        return False
    sample = codes[:: max(len(codes) // _SAMPLE, 1)].astype(np.int64)
    n_bytes = int((strings.offsets[sample + 1].astype(np.int64) - strings.offsets[sample]).sum())
    # Exception: a long string that most rows share should be sent only once.
    return n_bytes * len(strings) <= 4 * len(strings.heap) * len(sample)


def concatenate(columns: Sequence[Column]) -> Column:
    """Concatenate columns of one type.

    Dictionaries are deduplicated only if strings repeat often; otherwise that would dominate the cost.
    """
    if len(columns) == 1:
        return columns[0]
    first = columns[0]
    valid: Mask | None = None
    if any(column.valid is not None for column in columns):
        valid = np.concatenate(
            [np.ones(len(column), np.bool_) if column.valid is None else column.valid for column in columns]
        )
    if not first.type.is_textual:
        return Column(first.type, np.concatenate([column.values for column in columns]), valid)
    strings = StringArray.join([column.strings for column in columns])
    lengths = [len(column.strings) for column in columns]
    new_codes: NDArray[Any] = np.arange(len(strings), dtype=np.int32)
    if len(strings) * _ROWS_PER_ENTRY < sum(map(len, columns)):
        dictionary = Dictionary(binary=first.type.descriptor.stored is bytes)
        new_codes = dictionary.intern_array(strings)
        strings = dictionary.strings
    translated = []
    for column, start in zip(columns, np.cumsum([0, *lengths[:-1]]).tolist(), strict=True):
        # The codes of NULL rows are undefined and may lie outside the dictionary.
        codes = column.values if column.valid is None else np.where(column.valid, column.values, 0)
        mapping = new_codes[start : start + len(column.strings)]
        translated.append(mapping[codes] if len(mapping) else np.zeros(len(column), np.int32))
    return Column(first.type, np.concatenate(translated), valid, strings)
