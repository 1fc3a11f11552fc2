"""Helpers that declare compiled kernels. Importing this module imports numba."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from numba import njit, types


def compiled(*signatures: Any) -> Callable[[Callable[..., Any]], Any]:
    """Compile a function for the given signatures at import, so that no scan waits for the compiler."""
    return njit(list(signatures), cache=True, nogil=True, boundscheck=False, error_model="numpy")


def readable(kind: Any) -> Any:
    """Return the numba type of a contiguous array that may be read-only."""
    return types.Array(kind, 1, "C", readonly=True)
