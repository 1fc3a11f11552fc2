"""Fits the values that a client holds to their column: its normal form, precision, length and labels.

The rules of `sql.column_input` run once per distinct value. The engine checks the values that it computes.
"""

from collections.abc import Iterator
from typing import Any

import numpy as np

from crescando.catalog.datatypes import uuids
from crescando.catalog.datatypes.precisions import ROUNDING
from crescando.compute.columns.string_heap import StringArray, offsets_of
from crescando.compute.expressions.values import Value, from_column, to_column
from crescando.compute.functions import FUNCTIONS
from crescando.compute.functions.vectors import on_columns
from crescando.compute.statement.row_errors import too_long
from crescando.compute.statement.shape import Column
from crescando.errors import TypeMismatchError, ValueTooLongError
from crescando.expressions.values.columns import I64, Mask, column_from_list, string_column
from crescando.expressions.values.spellings import canonical_column
from crescando.schema import ColumnDef, DataType
from crescando.sql.column_input import CHAR, UUID, form_of, input_of, precision_of
from crescando.sql.constant import Constant, converted


class _UnsentError(ValueTooLongError, TypeMismatchError):
    """The length may come from an outdated catalog, which callers refresh after a `TypeMismatchError`."""

    def __init__(self, *args: Any) -> None:
        self.table, self.columns, self.key, self.cause = args[1], *args[3:]  # The base class formats them.
        super().__init__(*args)


def fitted_value(table: str, column: ColumnDef, value: Constant) -> Constant:
    """Return a value without the spaces that exceed its column's length, or raise if it does not fit."""
    if column.enum and value is not None:
        _check_labels(table, column, column_from_list([value], column))
    if not isinstance(value, str) or not 0 < column.max_length < len(value):
        return value
    fitted = FUNCTIONS["fit_length"].scalar(value, column.max_length)
    if not isinstance(fitted, str):
        raise too_long(table, [column], (value,), _UnsentError)
    return fitted


def fitted_column(table: str, column: ColumnDef, values: Column) -> Column:
    """Return new values as their column stores them, or raise the error of the first that it rejects."""
    return checked_column(table, column, normalised_column(column, values))


def normalised_column(column: ColumnDef, values: Column) -> Column:
    """Return values in the normal form of their column's declared type."""
    if (rules := input_of(column)) is None:
        return values
    if (digits := precision_of(column)) is not None:
        return _rounded(column, values, digits)
    if not len(values.strings):
        return values
    form, strings = form_of(column), values.strings
    if form is CHAR:
        return Column(values.type, values.values, values.valid, _without_padding(strings))
    is_pending = np.ones(len(strings), np.bool_)
    if form is UUID:
        strings, is_pending = _lowercase_uuids(strings)
    changed: dict[int, Any] = {}
    for row, code, value in _distinct(values, is_pending):
        try:
            changed[code] = converted(rules.normalise, value, column.type)
        except TypeMismatchError as error:
            raise TypeMismatchError.of_value(column.name, row, str(error), error.sqlstate) from None
    if changed:
        entries = np.arange(len(strings))
        entries[list(changed)] = len(strings) + np.arange(len(changed))
        strings = StringArray.join([strings, StringArray.of(changed.values())]).take(entries)
    return Column(values.type, values.values, values.valid, strings)


def checked_column(table: str, column: ColumnDef, values: Column) -> Column:
    """Like `fitted_column`, for values that are normal already or are copied from a table."""
    if column.is_canonical:
        values = canonical_column(values)
    if column.enum:
        _check_labels(table, column, values)
    limit, strings = column.max_length, values.strings
    # Counting bytes is cheaper than counting characters, and usually decides.
    if (
        not (limit and len(strings))
        or strings.lengths.max() <= limit
        or strings.char_lengths().max() <= limit
    ):
        return values
    fitted = []
    for row, value in enumerate(values.to_list()):
        try:
            fitted.append(fitted_value(table, column, value))
        except _UnsentError as error:
            error.column, error.row = column.name, row
            raise
    return string_column(values.type, fitted, values.valid)


def _distinct(values: Column, is_wanted: Mask) -> Iterator[tuple[int, int, Any]]:
    """Yield the first row, code and value of the wanted dictionary entries that rows use, in row order."""
    if not is_wanted.any():
        return
    rows = np.arange(len(values)) if values.valid is None else np.flatnonzero(values.valid)
    first = np.full(len(is_wanted), len(values))
    np.minimum.at(first, values.values[rows], rows)
    rows = np.sort(first[is_wanted & (first < len(values))])
    codes = values.values[rows]
    yield from zip(rows.tolist(), codes.tolist(), values.strings.take(codes).to_list(), strict=True)


def _without_padding(strings: StringArray) -> StringArray:
    starts, lengths = strings.starts, strings.lengths
    ends: I64 = starts + lengths
    if not (strings.heap[ends[lengths > 0] - 1] == ord(" ")).any():
        return strings
    # The positions that follow a byte other than a space are the possible ends.
    stops = np.append(0, np.flatnonzero(strings.heap != ord(" ")) + 1)
    kept = np.maximum(stops[stops.searchsorted(ends, "right") - 1] - starts, 0)
    halves = StringArray(strings.heap, offsets_of(np.stack([kept, lengths - kept], axis=1).ravel()))
    return halves.take(np.arange(0, len(halves), 2))


def _lowercase_uuids(strings: StringArray) -> tuple[StringArray, Mask]:
    """Return the strings in lower case, and which of them are still not UUIDs in standard form."""
    lowered = StringArray(np.frombuffer(strings.heap.tobytes().lower(), np.uint8).copy(), strings.offsets)
    candidates = np.flatnonzero(strings.lengths == uuids.LENGTH)
    is_pending = np.ones(len(strings), np.bool_)
    is_pending[candidates] = ~uuids.are_standard(lowered.take(candidates).heap.tobytes())
    return lowered, is_pending


def _rounded(column: ColumnDef, values: Column, digits: int) -> Column:
    old, kind = from_column(values), column.type
    new = on_columns(FUNCTIONS[ROUNDING[kind.value]], [old, Value(DataType.INT64, np.array([digits]))], kind)
    if new.error is not None and (failed := (new.error > 0) & old.known()).any():
        problem = f"a value is out of range after rounding to {column.declared}"
        raise TypeMismatchError.of_value(column.name, int(failed.argmax()), problem, "22008")
    return to_column(Value(kind, new.data, old.valid, None, new.dictionary))


def _check_labels(table: str, column: ColumnDef, values: Column) -> None:
    assert column.enum is not None
    unpack, ranks = column.type.descriptor.unpack, column.enum.ranks
    for row, _, stored in _distinct(values, np.ones(len(values.strings), np.bool_)):
        for label in unpack(stored) if unpack else (stored,):
            if label is not None and label not in ranks:
                problem = column.enum.rejection(label)
                message = f"{problem}, in column {column.name!r} of table {table!r}"
                error = TypeMismatchError(message, sqlstate="22P02", column=column.name, row=row)
                error.problem = problem
                raise error
