"""Kernels that group, renumber and scatter rows by small integer keys."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.kernels.base import I32, I64, kernel


@kernel
def group_order(groups: I64, n_groups: int) -> tuple[I64, I64]:
    """Sort numbers from 0 to before `n_groups`, keeping the order of equals.

    Negative numbers are left out.

    Returns
    -------
    order : ndarray of int64
        Indices of the numbers, ascending by number.
    offsets : ndarray of int64, shape (n_groups + 1,)
        Where each number's run begins and ends.
    """
    # Sixteen-bit numbers sort by radix, in linear time.
    order = np.argsort(groups.astype(np.int16) if n_groups < 1 << 15 else groups, kind="stable")
    order = order[int(np.count_nonzero(groups < 0)) :]
    offsets = np.zeros(n_groups + 1, np.int64)
    np.cumsum(np.bincount(groups[order], minlength=n_groups), out=offsets[1:])
    return order, offsets


@kernel
def group_places(groups: I64, n_groups: int) -> tuple[I64, I64]:
    """Give where each number comes when they are sorted as by `group_order`.

    Returns
    -------
    places : ndarray of int64, shape (n,)
        Behind all others for negative numbers.
    offsets : ndarray of int64, shape (n_groups + 1,)
        Where each number's run begins and ends.
    """
    order, offsets = group_order(groups, n_groups)
    places = np.full(len(groups), len(order), np.int64)
    places[order] = np.arange(len(order))
    return places, offsets


@kernel
def scatter(into: NDArray[Any], places: I64, data: NDArray[Any], rows: I64) -> None:
    """Copy some values to some places.

    Parameters
    ----------
    into : ndarray
        Integers at least as wide as those of `data`; changed in place.
    places : ndarray of int64, shape (n,)
        If one comes twice, the last value stays.
    data : ndarray
    rows : ndarray of int64, shape (n,)
    """
    into[places] = data[rows]


@kernel
def number_codes(codes: I32, n_codes: int) -> tuple[I32, I32]:
    """Number distinct codes in the order in which they first come.

    Parameters
    ----------
    codes : ndarray of int32, shape (n,)
        From 0 to before `n_codes`.
    n_codes : int

    Returns
    -------
    used : ndarray of int32
        The code of each number.
    numbers : ndarray of int32, shape (n,)
    """
    # What is never written is never read: of many codes few pages are touched.
    first = np.empty(n_codes, np.int32)
    every = np.arange(len(codes), dtype=np.int32)
    first[codes[::-1]] = every[::-1]
    used = codes[first[codes] == every]
    first[used] = every[: len(used)]
    return used, first[codes]
