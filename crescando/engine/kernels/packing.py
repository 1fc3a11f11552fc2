"""Kernels that pack integers into fewer bytes and unpack them."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.kernels.base import I64, Mask, kernel


@kernel
def divide(numbers: NDArray[Any], divisor: int, into: NDArray[np.float64]) -> None:
    """Give numbers divided by another one, each rounded once."""
    np.copyto(into, numbers)
    into /= divisor


@kernel
def pack(values: NDArray[Any], valid: Mask, base: int, scale: int, into: NDArray[Any]) -> bool:
    """Write the numbers ``(value - base) / scale`` as narrower ones; gives whether all are whole and fit.

    Parameters
    ----------
    values : ndarray of int32 or int64, shape (n,)
    valid : ndarray of bool, shape (n,) or (0,)
        Others may be anything and become 0; none of them says that all are valid.
    base, scale : int
    into : ndarray of int8, int16 or int32, shape (n,)
        Holds anything if some do not fit.
    """
    numbers, fits = _scaled(values, valid, base, scale, 8 * into.itemsize)
    np.copyto(into, numbers, casting="unsafe")
    return fits


@kernel
def pack_bytes(values: NDArray[Any], valid: Mask, base: int, scale: int, into: NDArray[np.uint8]) -> bool:
    """Do as `pack` does, for numbers of one to six bytes each.

    Parameters
    ----------
    into : ndarray of uint8, shape (n, width)
        The lower bytes of each, the lowest first.
    """
    numbers, fits = _scaled(values, valid, base, scale, 8 * into.shape[1])
    into[:] = numbers.astype("<i8").view(np.uint8).reshape(-1, 8)[:, : into.shape[1]]
    return fits


def _scaled(values: NDArray[Any], valid: Mask, base: int, scale: int, n_bits: int) -> tuple[I64, bool]:
    """Give numbers, and whether all are whole and have no more bits."""
    wide = values.astype(np.int64)
    if len(valid):
        wide = np.where(valid, wide, np.int64(base))
    numbers = whole = wide - np.int64(base)
    if scale != 1:
        # The nearest number is the only one that can be right, and whether it is right is looked at. One
        # of six bytes is far below 2**52, so that what the quotient is rounded by is far below a half.
        numbers = np.rint(whole / scale).astype(np.int64)
    right = 64 - n_bits
    return numbers, bool(
        ((numbers << right >> right == numbers) & (numbers * np.int64(scale) == whole)).all()
    )


@kernel
def widen_bytes(numbers: NDArray[np.uint8], base: int, scale: int, into: NDArray[Any]) -> None:
    """Do as `widen` does for numbers of some bytes each; shape (n, width)."""
    n_rows, width = numbers.shape
    words = np.zeros((n_rows, 8), np.uint8)
    words[:, 8 - width :] = numbers
    np.copyto(into, words.view("<i8").reshape(-1) >> (64 - 8 * width), casting="unsafe")
    widen(into, base, scale, into)


@kernel
def take_bytes(numbers: NDArray[np.uint8], rows: I64, base: int, scale: int, into: NDArray[Any]) -> None:
    """Do as `widen_bytes` does for some rows."""
    widen_bytes(numbers[rows], base, scale, into)


@kernel
def take_bits(packed: NDArray[np.uint8], rows: I64) -> Mask:
    """Give some of the bits that lie in bytes, the first one lowest."""
    bits: Mask = (packed[rows >> 3] >> (rows & 7).astype(np.uint8) & np.uint8(1)).view(np.bool_)
    return bits


@kernel
def widen(numbers: NDArray[Any], base: int, scale: int, into: NDArray[Any]) -> None:
    """Give numbers as the values they stand for, ``base + scale * number``.

    Parameters
    ----------
    numbers : ndarray of a signed integer type, shape (n,)
    base, scale : int
    into : ndarray of a wider one, shape (n,)
        Written; sums wrap round as its numbers do.
    """
    np.copyto(into, numbers)
    if scale != 1:
        into *= into.dtype.type(scale)
    into += into.dtype.type(base)
