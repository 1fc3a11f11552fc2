"""Seeded hashes of whole rows, with which replicas find out whether and where they differ.

A hash depends only on the values, not on their encoding. It distinguishes all that a query can, even the two
zeros. Sums of hashes are independent of the row order, and each comparison has another seed.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.kernels.hashing import absorb, absorb_codes, finish_hashes
from crescando.compute.statement.partition import hash_strings, mix_word
from crescando.compute.statement.shape import Column
from crescando.errors import InvariantError

U64 = NDArray[np.uint64]

_NO_NULLS: Mask = np.zeros(0, np.bool_)
_CODE_DTYPES = tuple(map(np.dtype, (np.uint8, np.int16, np.int32)))


class HashedColumn(NamedTuple):
    """Numbers, or the codes of some `strings`, which are given by their hashes."""

    values: NDArray[Any]
    valid: Mask | None
    strings: U64 | None = None


def hash_values(columns: Iterable[HashedColumn], n_rows: int, seed: int) -> U64:
    """Return the hash of each row."""
    state, null = np.full(n_rows, mix_word(seed), np.uint64), np.uint64(mix_word(seed + 1))
    for column in columns:
        values = np.ascontiguousarray(column.values)
        valid = _NO_NULLS if column.valid is None else np.ascontiguousarray(column.valid)
        if len(values) != n_rows or len(valid) not in (0, n_rows):  # Kernels do not check bounds.
            raise InvariantError(f"a column of {n_rows} rows has {len(values)} values")
        if column.strings is None or not len(column.strings):
            kernels.selected(absorb)(state, _words(values), valid, null)
        else:
            codes = values if values.dtype in _CODE_DTYPES else values.astype(np.int32)
            kernels.selected(absorb_codes)(state, codes, column.strings, valid, null)
    kernels.selected(finish_hashes)(state)
    return state


def hash_columns(columns: tuple[Column, ...], seed: int) -> U64:
    """Hash the rows of some decoded columns."""
    hashed = (
        HashedColumn(x.values, x.valid, hash_strings(x.strings, seed) if x.type.is_textual else None)
        for x in columns
    )
    return hash_values(hashed, len(columns[0]), seed)


def _words(values: NDArray[Any]) -> U64:
    if values.dtype.kind != "f":
        return (values if values.itemsize == 8 else values.astype(np.int64)).view(np.uint64)
    values = values.astype(np.float64, copy=False)
    is_nan = np.isnan(values)
    return (np.where(is_nan, np.nan, values) if is_nan.any() else values).view(np.uint64)
