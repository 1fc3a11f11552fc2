"""Cached Bloom filters of containers, which spare most values a test for a constant's elements.

Operations with different constants share the *signatures*, and each decodes only the values that pass.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from functools import partial
from typing import Any
from zlib import crc32

import numpy as np

from crescando.compute.expressions.values import Value
from crescando.compute.functions import cache
from crescando.compute.functions.vectors import cached, map_distinct
from crescando.schema import DataType

UNDECIDED = -1
"""Covers every signature, so that the test itself decides, or reports its error."""

_WANTED_MAX = 16
"""Most values would pass the filter for one of more elements."""

Test = Callable[[Sequence[Value]], Value]


def signature_of(items: Iterable[tuple[str, Any]]) -> int:
    """Return the signature of labelled scalars. Equal numbers are equal floats, however they are written."""
    bits = 0
    for label, item in items:
        code = crc32(
            ascii((label, item if isinstance(item, str | bytes | None) else float(item) + 0.0)).encode()
        )
        bits |= 1 << code % 63 | 1 << (code >> 10) % 63 | 1 << (code >> 20) % 63
    return bits


def constant_of(column: Value, other: Value) -> Any:
    """Return the stored value of `other` if it is a known constant and `column` is worth screening."""
    if len(column.data) < cache.ROWS_MIN or len(other.data) != 1 or not other.known().all():
        return None
    return other.get_dictionary().decode(other.data)[0] if other.type.is_textual else other.data.item()


def screened(
    test: Test, column: Value, constant: Value, key: Hashable, sign: Callable[[Any], int], wanted: list[int]
) -> Value:
    """Apply a test that is FALSE unless a value's signature covers one of `wanted`. `key` names `sign`."""
    signed = cached(key, partial(map_distinct, sign, kind=DataType.INT64), [column], DataType.INT64)
    passes = np.logical_or.reduce([signed.data & each == each for each in wanted]) | ~signed.known()
    n_rows, rows = len(passes), passes.nonzero()[0]
    found, valid, errors = np.zeros(n_rows, np.bool_), np.ones(n_rows, np.bool_), np.zeros(n_rows, np.uint8)
    if len(rows):
        tested = test([column.broadcast(n_rows).take(rows), constant])
        found[rows], valid[rows] = tested.data, True if tested.valid is None else tested.valid
        if tested.error is not None:
            errors = errors.astype(tested.error.dtype)
            errors[rows] = tested.error
    return Value(DataType.BOOL, found, None if valid.all() else valid, errors if errors.any() else None)


def screened_arrays(
    test: Test,
    arrays: Value,
    constant: Value,
    elements: Callable[[Any], Collection[Any]],
    wanted: Collection[Any],
) -> Value:
    """Apply a test that is FALSE for arrays whose `elements` include neither NULL nor one of `wanted`."""
    if not 0 < len(wanted) <= _WANTED_MAX or None in wanted:
        return test([arrays, constant])

    def sign(stored: bytes) -> int:
        return UNDECIDED if None in (items := elements(stored)) else signature_of(("", x) for x in items)

    return screened(
        test, arrays, constant, "array signature", sign, [signature_of([("", x)]) for x in wanted]
    )
