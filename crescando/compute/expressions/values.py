"""`Value`, the typed vector to which every expression evaluates, and helpers that combine and convert it.

Invariants:

- A row is an ERROR where `error` is nonzero, otherwise NULL where `valid` is false, and otherwise `data`.
- The data of NULL and ERROR rows is arbitrary, except that string codes always exist in the dictionary.
- Arrays are shared between values, so a consumer never modifies them.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask, order_keys
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.kernels.grouping import factorize_codes
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Column
from crescando.schema import DataType

Errors = NDArray[np.unsignedinteger[Any]]
"""A code of `Cause` per row. The codes have 8 bits, unless a function plug-in has failed."""


@dataclass(slots=True)
class Value:
    """A vector of one type. Each array has one element per row, or a single one for a constant.

    `data` holds stored values, which for strings are codes in `dictionary`. `valid` is None if no row is
    NULL, and `error` is None if no row failed.
    """

    type: DataType
    data: NDArray[Any]
    valid: Mask | None = None
    error: Errors | None = None
    dictionary: Dictionary | None = None

    @property
    def size(self) -> int:
        """The length of `data`. A subclass that computes `data` on first use does not do so for this."""
        return len(self.data)

    def listed(self) -> Value:
        """Return the same rows for a reader that never compares codes; see `unhashed`."""
        return self

    def masked(self, valid: Mask | None, error: Errors | None) -> Value:
        """Return the same data with other NULLs and errors."""
        return Value(self.type, self.data, valid, error, self.dictionary)

    def take(self, rows: NDArray[Any]) -> Value:
        """Return a copy of the given rows."""
        return Value(
            self.type,
            self.data[rows],
            None if self.valid is None else self.valid[rows],
            None if self.error is None else self.error[rows],
            self.dictionary,
        )

    def slice(self, start: int, stop: int) -> Value:
        """Return a view of a range of rows. All arrays must have full length."""
        return Value(
            self.type,
            self.data[start:stop],
            None if self.valid is None else self.valid[start:stop],
            None if self.error is None else self.error[start:stop],
            self.dictionary,
        )

    def broadcast(self, n: int) -> Value:
        """Return the value with constant arrays repeated to length `n`."""
        if (
            len(self.data) == n
            and (self.valid is None or len(self.valid) == n)
            and (self.error is None or len(self.error) == n)
        ):
            return self
        return Value(
            self.type,
            broadcast_array(self.data, (n,)),
            None if self.valid is None else broadcast_array(self.valid, (n,)),
            None if self.error is None else broadcast_array(self.error, (n,)),
            self.dictionary,
        )

    def get_dictionary(self) -> Dictionary:
        """Return the dictionary of a string value."""
        assert self.dictionary is not None
        return self.dictionary

    def keys(self) -> NDArray[Any]:
        """Return integers that sort as the values do: int64 order keys, or int32 ranks for strings."""
        if self.type.is_textual:
            ranks: NDArray[Any] = self.get_dictionary().ranks()[self.data]
            return ranks
        return order_keys(self.data)

    def local_keys(self) -> NDArray[Any]:
        """Like `keys`, for comparisons only between its own rows, which can be much cheaper."""
        return self.get_dictionary().ranks_among(self.data) if self.type.is_textual else self.keys()

    def rough_keys(self) -> I64 | None:
        """Return integers that may tie but never misorder the rows, if those are cheaper than `data`."""
        return None

    def known(self) -> Mask:
        """Return a mask of the rows that are neither NULL nor ERROR."""
        shape = self.data.shape
        known = np.ones(shape, np.bool_) if self.valid is None else self.valid
        if self.error is not None:
            known = known & (self.error == 0)
        return known


def broadcast_array(array: NDArray[Any], shape: tuple[int, ...]) -> NDArray[Any]:
    """Broadcast an array to `shape`. The result may be a read-only view."""
    if array.shape == shape:
        return array
    view = np.broadcast_to(array, shape)
    # A view this short counts as contiguous, so it would reach a compiled kernel uncopied and read-only.
    return view if view.size > 1 else view.copy()


def both_valid(left: Mask | None, right: Mask | None) -> Mask | None:
    """Combine validity: a row is valid if both are."""
    if left is None:
        return right
    return left if right is None else left & right


def merge_errors(left: Errors | None, right: Errors | None) -> Errors | None:
    """Merge row errors. The smallest cause wins, so the result does not depend on argument order."""
    if left is None:
        return right
    if right is None:
        return left
    if left.dtype != right.dtype:
        left, right = left.astype(np.uint64), right.astype(np.uint64)
    # Unsigned wrap-around makes "no error" the largest number.
    one = np.uint8(1)
    combined: Errors = np.minimum(left - one, right - one) + one
    return combined


def errors_where(where: Mask, cause: Cause) -> Errors | None:
    """Return errors with `cause` on the masked rows, or None if there are none."""
    if not where.any():
        return None
    return where.astype(np.uint8) * np.uint8(cause)


def with_errors(source: Value, target: DataType, data: NDArray[Any], error: Errors | None) -> Value:
    """Build the result of a unary operator on `source`, ignoring new errors on its NULL and ERROR rows."""
    if error is not None:
        known = source.known()
        error = np.where(known, error, np.uint8(0))
    return Value(target, data, source.valid, merge_errors(source.error, error), source.dictionary)


def interned(strings: StringArray, kind: DataType) -> tuple[Dictionary, NDArray[Any]]:
    """Return a new dictionary of the strings, and the code of each."""
    dictionary = new_dictionary(kind)
    if len(strings) == 1 or (strings.is_distinct and len(strings)):
        return dictionary, dictionary.init_distinct(strings)
    dictionary.reserve(len(strings))
    return dictionary, dictionary.intern_array(strings)


def from_column(column: Column) -> Value:
    """Convert a `Column` to a `Value`; strings get a new dictionary."""
    if not column.type.is_textual:
        return Value(column.type, column.values, column.valid)
    dictionary, codes = interned(column.strings, column.type)
    dictionary.lineage.is_transient = True
    if len(codes) == 0:
        return Value(column.type, np.zeros(len(column), np.int64), column.valid, None, dictionary)
    safe_codes = column.values if column.valid is None else np.where(column.valid, column.values, 0)
    return Value(column.type, codes.take(safe_codes), column.valid, None, dictionary)


def to_column(value: Value) -> Column:
    """Convert a `Value` without errors to a `Column`, whose dictionary has only the strings in use."""
    valid = value.valid
    if valid is not None and np.count_nonzero(valid) == len(valid):
        valid = None
    data = value.data
    if valid is not None:
        data = np.where(valid, data, np.zeros(1, data.dtype))
    dictionary = value.dictionary
    if dictionary is None or not value.type.is_textual:
        return Column(value.type, np.ascontiguousarray(data, PHYSICAL[value.type]), valid)
    used, codes = kernels.selected(factorize_codes)(np.ascontiguousarray(data, np.int32), len(dictionary))
    strings = dictionary.take(used)
    strings.is_distinct = True
    return Column(value.type, codes, valid, strings)


def as_integers(data: NDArray[Any]) -> NDArray[Any]:
    """Reinterpret floats, Booleans and int8 as integer types of the same width that the kernels accept."""
    if data.dtype.kind in "fb" or data.dtype == np.int8:
        return data.view(_SAME_WIDTH[data.dtype.itemsize])
    return data


_SAME_WIDTH = {1: np.uint8, 2: np.int16, 4: np.int32, 8: np.int64}


def distinct_codes(codes: NDArray[Any], n_strings: int) -> tuple[I64, I64]:
    """Return the distinct codes in ascending order, and each row's index among them."""
    if n_strings > 16 * len(codes) + 1024:
        if (codes[1:] > codes[:-1]).all():  # Usual for a column of unique strings.
            return codes.astype(np.int64), np.arange(len(codes))
        used, where = np.unique(codes, return_inverse=True)
        return used.astype(np.int64), where.astype(np.int64)
    seen = np.zeros(n_strings, np.bool_)
    seen[codes] = True
    used = seen.nonzero()[0]
    if len(used) == n_strings:
        return used, codes.astype(np.int64, copy=False)
    index = np.empty(n_strings, np.int64)
    index[used] = np.arange(len(used))
    return used, index[codes]


def overlay(value: Value, rows: I64, other: Value) -> Value:
    """Return a copy of `value` with `rows` from `other`; both share a type and dictionary, without errors."""
    data = value.data.copy()
    data[rows] = other.data
    valid = value.valid
    if valid is not None or other.valid is not None:
        valid = np.ones(len(data), np.bool_) if valid is None else valid.copy()
        valid[rows] = True if other.valid is None else other.valid
    return Value(value.type, data, valid, None, value.dictionary)


def normalise_zero(value: Value) -> Value:
    """Replace -0.0 by 0.0, so that equal floats have one representation."""
    if not value.type.is_float:
        return value
    return Value(value.type, value.data + value.data.dtype.type(0), value.valid, value.error)


def concatenate(values: Sequence[Value], lengths: Sequence[int]) -> Value:
    """Concatenate values of one type, broadcasting each to its length."""
    kind = values[0].type
    parts = [value.broadcast(n) for value, n in zip(values, lengths, strict=True)]
    if len(parts) == 1:
        return parts[0]
    dictionary: Dictionary | None = None
    if kind.is_textual:
        dictionary = parts[0].get_dictionary()
        if any(value.dictionary is not dictionary for value in parts):
            dictionary = new_dictionary(kind)
            dictionary.lineage.is_transient = True
            parts = [recode(value, dictionary) for value in parts]
    valid = None
    if any(value.valid is not None for value in parts):
        valid = np.concatenate(
            [np.ones(len(v.data), np.bool_) if v.valid is None else v.valid for v in parts]
        )
    error = None
    if any(value.error is not None for value in parts):
        error = np.concatenate(
            [np.zeros(len(v.data), np.uint8) if v.error is None else v.error for v in parts]
        )
    return Value(kind, np.concatenate([value.data for value in parts]), valid, error, dictionary)


def recode(value: Value, dictionary: Dictionary) -> Value:
    """Re-encode a string value in another dictionary, adding the strings that it uses."""
    value = value.listed()
    source = value.get_dictionary()
    if source is dictionary:
        return value
    used, index = distinct_codes(value.data, len(source))
    codes = dictionary.intern_from(source, used)
    return Value(value.type, codes[index], value.valid, value.error, dictionary)


def new_dictionary(kind: DataType) -> Dictionary:
    """Return a new dictionary for strings or for bytes."""
    return Dictionary(binary=kind.descriptor.stored is bytes)


def empty(kind: DataType) -> Value:
    """Return a value with no rows."""
    dictionary = new_dictionary(kind) if kind.is_textual else None
    return Value(kind, np.zeros(0, PHYSICAL[kind]), None, None, dictionary)


def sort_keys(value: Value, *, is_descending: bool) -> list[I64]:
    """Return integer sort columns, most significant first. NULL sorts first in ascending order."""
    keys = value.local_keys().astype(np.int64, copy=False)
    if value.valid is None:
        return [~keys if is_descending else keys]
    valid = value.valid.astype(np.int64)
    keys = np.where(value.valid, keys, np.int64(0))
    return [~valid, ~keys] if is_descending else [valid, keys]
