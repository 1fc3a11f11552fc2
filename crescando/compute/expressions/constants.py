"""The parameters of all operations of one shape, converted to columns.

Converting once per batch lets a predicate be evaluated for many operations by array indexing, without a
Python call per operation. The conversion also checks the parameters' types.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, sorted_distinct
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.decimals import exceeds_precision
from crescando.compute.expressions.searching import candidates
from crescando.compute.expressions.values import Value, concatenate, from_column, interned
from crescando.compute.kernels.string_codes import NO_MASK, codes_in_range
from crescando.compute.statement.operations import Operations
from crescando.compute.statement.shape import Column, Parameter
from crescando.errors import TypeMismatchError
from crescando.schema import DataType


class InLists(msgspec.Struct, frozen=True):
    """One IN list per operation, concatenated.

    Operation i has the non-NULL values ``offsets[i]:offsets[i + 1]``, and also a NULL if ``has_null[i]`` is
    set.
    """

    offsets: I64
    values: Value
    has_null: NDArray[np.bool_]
    indexes: dict[tuple[DataType, int | None], tuple[I64, I64]] = msgspec.field(default_factory=dict)
    """The cache of `in_list`, by the tested type and the operation."""


class LookupTables:
    """The keys and values of ``lookup``, for each operation."""

    def __init__(self, keys: InLists, values: InLists) -> None:
        n_values = len(values.values.data)
        self._values = concatenate([values.values, as_value([None], values.values.type)], [n_values, 1])
        self._null = n_values
        self._sorted: list[tuple[I64, I64]] = []
        """Each operation's keys in order, and the indices of their values."""
        counts = np.minimum(np.diff(keys.offsets), np.diff(values.offsets))
        for start, first_value, n in zip(keys.offsets, values.offsets, counts, strict=False):
            listed = keys.values.data[start : start + n]
            order = np.argsort(listed, kind="stable")
            self._sorted.append((listed[order], order + first_value))

    def find(self, key: Value, operations: I64 | int) -> Value:
        """Return the value of each row's key in the table of the row's operation."""
        wanted, owners = np.broadcast_arrays(key.data, operations)
        key, indices = key.broadcast(len(wanted)), np.full(len(wanted), self._null, np.int64)
        for operation in sorted_distinct(np.asarray(operations)).tolist():
            keys, value_indices = self._sorted[operation]
            if len(keys):
                rows = np.flatnonzero((owners == operation) & key.known())
                at = candidates(keys, wanted[rows])
                indices[rows] = np.where(keys[at] == wanted[rows], value_indices[at], self._null)
        found = self._values.take(indices)
        found.error = key.error
        return found


ParameterBatch = Sequence[tuple[Any, ...]] | Operations
"""The parameters of consecutive operations: one tuple each, or a columnar batch."""


class Constants:
    """The parameters of `n` operations. Each parameter is converted to a column on first use."""

    def __init__(self, batches: Sequence[ParameterBatch]) -> None:
        self._batches = batches
        self.n = sum(map(len, batches))
        self.only: tuple[Any, ...] | None = None
        """The parameters, if there is just one operation."""
        if self.n == 1 and type(batches[0]) is list and batches[0]:
            self.only = batches[0][0]
        self._scalars: dict[Parameter, Value] = {}
        self._lists: dict[Parameter, InLists] = {}
        self._tables: dict[tuple[Parameter, Parameter], LookupTables] = {}

    def scalar(self, parameter: Parameter) -> Value:
        """Return one scalar parameter of every operation."""
        found = self._scalars.get(parameter)
        if found is None:
            values = [_scalar(list(run), parameter) for _, run in groupby(self._batches, _is_columnar)]
            found = values[0] if len(values) == 1 else concatenate(values, [len(p.data) for p in values])
            # Scan threads may convert concurrently, and must end up with the same dictionary.
            found = self._scalars.setdefault(parameter, found)
        return found

    def items(self, index: int) -> list[Any]:
        """Return one checked scalar parameter of every operation as Python objects."""
        items: list[Any] = []
        for batch in self._batches:
            items += (
                batch.parameters[index].to_list()
                if isinstance(batch, Operations)
                else [row[index] for row in batch]
            )
        return items

    def in_lists(self, parameter: Parameter) -> InLists:
        """Return one IN list parameter of every operation."""
        found = self._lists.get(parameter)
        if found is None:
            found = self._lists[parameter] = self._build_lists(parameter)
        return found

    def lookup_tables(self, keys: Parameter, values: Parameter) -> LookupTables:
        """Return two list parameters of every operation as the tables of ``lookup``."""
        found = self._tables.get((keys, values))
        if found is None:
            found = self._tables[keys, values] = LookupTables(self.in_lists(keys), self.in_lists(values))
        return found

    def check(self, parameters: Sequence[Parameter]) -> bool:
        """Return whether every operation's parameters have the declared types."""
        try:
            for parameter in parameters:
                if parameter.many:
                    self.in_lists(parameter)
                elif not self._quick_check(parameter):
                    self.scalar(parameter)
        except TypeMismatchError, IndexError:
            return False
        return True

    def _quick_check(self, parameter: Parameter) -> bool:
        """Check the common types without building arrays, which most small groups never need."""
        index, kind = parameter.index, parameter.type
        accepted, bound = kind.descriptor.stored, _BOUNDS.get(kind)
        if self.n > _LOOP_MAX or kind is DataType.FLOAT32:
            return False
        for batch in self._batches:
            if isinstance(batch, Operations):
                _check_column(batch.parameters[index], kind)
                continue
            for row in batch:
                item = row[index]
                if item is not None and (type(item) is not accepted or (bound and abs(row[index]) >= bound)):
                    return False
        return True

    def _build_lists(self, parameter: Parameter) -> InLists:
        flat: list[Any] = []
        lengths = np.zeros(self.n, np.int64)
        has_null = np.zeros(self.n, np.bool_)
        for index, items in enumerate(self._lists_of(parameter)):
            if type(items) is not tuple:
                raise TypeMismatchError(f"parameter {parameter.index} must be a tuple of values")
            if None in items:
                has_null[index] = True
                items = [item for item in items if item is not None]
            flat.extend(items)
            lengths[index] = len(items)
        offsets = np.zeros(self.n + 1, np.int64)
        np.cumsum(lengths, out=offsets[1:])
        return InLists(offsets, as_value(flat, parameter.type), has_null)

    def _lists_of(self, parameter: Parameter) -> Iterator[Any]:
        for batch in self._batches:
            if isinstance(batch, Operations):
                raise TypeMismatchError(
                    "a columnar batch takes only scalar parameters; send IN lists individually"
                )
            for row in batch:
                yield row[parameter.index]


def _is_columnar(batch: ParameterBatch) -> bool:
    return isinstance(batch, Operations)


def _scalar(batches: list[ParameterBatch], parameter: Parameter) -> Value:
    """Return one parameter of every operation in `batches`, which are all columnar or all tuples."""
    index, columns = parameter.index, []
    rows: list[Any] = []
    for batch in batches:
        if isinstance(batch, Operations):
            _check_column(batch.parameters[index], parameter.type)
            columns.append(batch.parameters[index])
        else:
            rows.extend([row[index] for row in batch])
    return from_column(Column.join(columns)) if columns else as_value(rows, parameter.type)


def validate_column(name: str, column: Column) -> None:
    """Raise `TypeMismatchError` unless the arrays of a received column are consistent with its type."""
    values, valid = column.values, column.valid
    if values.dtype != PHYSICAL[column.type] or values.ndim != 1:
        raise TypeMismatchError(f"column {name!r} holds {values.dtype}, not {PHYSICAL[column.type]}")
    if valid is not None and (valid.dtype != np.bool_ or valid.shape != values.shape):
        raise TypeMismatchError(f"column {name!r} has a validity mask of the wrong type or shape")
    if not column.type.is_textual:
        return
    try:
        column.strings.check()
    except TypeMismatchError as error:
        raise TypeMismatchError(f"column {name!r}: {error}") from error
    if len(column.strings) and column.strings.binary is not (column.type.descriptor.stored is bytes):
        raise TypeMismatchError(f"column {name!r} has dictionary values that are not {column.type.value}")
    mask = NO_MASK if valid is None else np.ascontiguousarray(valid)
    if not kernels.selected(codes_in_range)(np.ascontiguousarray(values), mask, len(column.dictionary)):
        raise TypeMismatchError(f"column {name!r} has codes outside its dictionary")


def _check_column(column: Column, kind: DataType) -> None:
    if column.type is not kind:
        raise TypeMismatchError(f"expected a column of type {kind.value}, not {column.type.value}")
    validate_column("parameter", column)
    if kind.is_decimal and exceeds_precision(column.values, kind).any():
        raise TypeMismatchError(f"a constant does not fit {kind.value}")


_BOUNDS = {
    kind: 10**kind.precision if kind.is_decimal else 1 << 8 * dtype.itemsize - 1
    for kind, dtype in PHYSICAL.items()
    if kind.descriptor.stored is int
}
"""Integers of a smaller magnitude fit the type."""

_LOOP_MAX = 512


def as_value(items: list[Any], kind: DataType) -> Value:
    """Convert Python constants in their stored representation to a `Value`; None is NULL.

    Raise `TypeMismatchError` if a constant has the wrong Python type or does not fit `kind`.
    """
    accepted = kind.descriptor.stored
    found = set(map(type, items))
    valid = None
    if type(None) in found:
        found.discard(type(None))
        valid = np.array([item is not None for item in items], np.bool_)
        filler = accepted()
        items = [filler if item is None else item for item in items]
    if found - {accepted}:
        raise TypeMismatchError(f"constants of type {kind.value} must be {accepted.__qualname__} objects")
    if kind.is_textual:
        dictionary, codes = interned(StringArray.of(items), kind)
        return Value(kind, codes, valid, None, dictionary)
    try:
        dtype = np.dtype(np.float64) if kind.is_float else PHYSICAL[kind]
        data = np.array(items, dtype)
    except OverflowError as error:
        raise TypeMismatchError(f"a constant does not fit {kind.value}") from error
    if kind.is_decimal and exceeds_precision(data, kind).any():
        raise TypeMismatchError(f"a constant does not fit {kind.value}")
    if kind is DataType.FLOAT32:
        if not _fit_float32(data).all():
            raise TypeMismatchError(f"a constant does not fit {kind.value}")
        data = data.astype(np.float32)
    return Value(kind, data, valid)


def _fit_float32(data: NDArray[Any]) -> NDArray[np.bool_]:
    """Return a mask of the float64 values that float32 represents exactly, including NaN."""
    with np.errstate(over="ignore"):
        single: NDArray[np.bool_] = (data.astype(np.float32) == data) | np.isnan(data)
    return single


def is_float32(value: float) -> bool:
    """Return whether a float is a valid FLOAT32 constant."""
    return bool(_fit_float32(np.array([value]))[0])
