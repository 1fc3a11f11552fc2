"""Kernels on query sets: one 64-bit word per row, with a bit for each operation that the row satisfies."""

from __future__ import annotations

import numpy as np

from crescando.engine.kernels.plain import I32, I64, U64


def intersect(sets: U64, table: U64, codes: I32) -> None:
    """Intersect each row's set with ``table[code]``."""
    sets &= table.take(codes)


def count_members(sets: U64) -> I64:
    """Return how many sets contain each of the 64 operations."""
    return np.asarray(_bits(sets[sets != 0]).sum(axis=0, dtype=np.int64))


def list_members(sets: U64, n_members: int) -> tuple[I64, I64]:
    """Return the row and bit of every member, of which there are `n_members`, ordered by row and bit."""
    rows, bits = np.divmod(_bits(sets).ravel().nonzero()[0], 64)
    return rows, bits


def _bits(sets: U64) -> np.ndarray[tuple[int, ...], np.dtype[np.uint8]]:
    return np.unpackbits(sets.astype("<u8").view(np.uint8), bitorder="little").reshape(-1, 64)
