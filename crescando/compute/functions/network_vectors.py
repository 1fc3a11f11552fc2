"""Applies the functions of `networks` to columns, as one `Address` of IPv4 whose other fields are arrays."""

from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np

from crescando.catalog.datatypes.networks import Address
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.joining import constant, integers, joined, value_of
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions.vectors import aligned, is_small
from crescando.compute.kernels.base import Mask
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

_STORED = np.dtype([("width", "u1"), ("network", ">u4"), ("prefix", "u1"), ("number", ">u4")])

_WIDTH = 32

_OFFSET_MAX = 1 << 40
"""Arithmetic with larger integers could wrap around."""


class _Partial(NamedTuple):
    result: Any
    has_failed: Mask


def unless(fails: Any, cause: Cause, result: Any) -> Any:
    """Return the result of a function or its error, for single values or arrays."""
    if isinstance(fails, np.ndarray):
        return _Partial(result, fails)
    return cause if fails else result


def least(a: Any, b: Any) -> Any:
    """Like `min`, for integers or arrays."""
    return b + (a - b) * (a < b)


def bit_length(number: Any) -> Any:
    """Like `int.bit_length`, also for an array of addresses."""
    return np.frexp(number)[1] if isinstance(number, np.ndarray) else number.bit_length()


def _unpacked(value: Value) -> tuple[Any, Mask]:
    """Return an argument, and the rows that are declined."""
    if not value.type.is_textual:
        return value.data.astype(np.int64), (value.data > _OFFSET_MAX) | (value.data < -_OFFSET_MAX)
    stored = Slices(*value.get_dictionary().slices(value.data))
    is_declined, number = stored.lengths != _STORED.itemsize, np.zeros(len(value.data), np.int64)
    for at in range(_STORED.itemsize - 4, _STORED.itemsize):
        number = number << 8 | stored.bytes_at(at)
    prefix: Any = stored.bytes_at(_STORED.itemsize - 5).astype(np.int64) * ~is_declined
    return Address(_WIDTH, prefix, number), is_declined  # type: ignore[arg-type]


def _packed(address: Address, n_rows: int, kind: DataType) -> Value:
    stored = np.empty(n_rows, _STORED)
    stored["width"], stored["network"] = _WIDTH, address.network.number
    stored["prefix"], stored["number"] = address.prefix, address.number
    return value_of(StringArray(stored.view(np.uint8), np.arange(n_rows + 1) * _STORED.itemsize), kind)


def on_columns(function: Callable[..., Any], kind: DataType, *values: Value) -> Incomplete | None:
    """Compute a function with the result type `kind`. Decline IPv6 and the rows that fail."""
    if is_small(*values):
        return None
    n_rows = len(aligned(*values)[0].data)
    arguments, declined = zip(*map(_unpacked, values), strict=True)
    found, is_declined = function(*arguments), np.zeros(n_rows, np.bool_)
    if isinstance(found, _Partial):
        found, declined = found.result, (*declined, found.has_failed)
    for each in declined:
        is_declined |= each
    if isinstance(found, Address):
        return Incomplete(_packed(found, n_rows, kind), is_declined)
    if kind.is_textual:
        return Incomplete(value_of(joined(found, n_rows), kind), is_declined)
    return Incomplete(
        Value(kind, np.full(n_rows, found, bool if kind is DataType.BOOL else int)), is_declined
    )


def printed(address: Address, has_prefix: Any) -> list[Slices]:
    """Return the parts of the text form of IPv4 addresses."""
    number: Any = address.number
    octets = [integers(number >> shift & 0xFF) for shift in (24, 16, 8, 0)]
    prefix = constant(b"/").only(has_prefix), integers(np.asarray(address.prefix)).only(has_prefix)
    return [octets[0], *(part for each in octets[1:] for part in (constant(b"."), each)), *prefix]
