"""Helpers that declare compiled kernels. Importing this module imports numba."""

from collections.abc import Callable
from typing import Any

from numba import njit, types

OPTIONS: dict[str, Any] = {
    "nogil": True,
    "boundscheck": False,
    "error_model": "numpy",
    "no_cfunc_wrapper": True,
}


def compiled(*signatures: Any) -> Callable[[Callable[..., Any]], Any]:
    """Compile a function for the given signatures at import, so that no scan waits for the compiler."""
    return njit(list(signatures), cache=True, **OPTIONS)


def inlined(function: Callable[..., Any]) -> Any:
    """Declare a helper of kernels. LLVM inlines it, which compiles several times faster than if numba did."""
    options: dict[str, Any] = {**OPTIONS, "forceinline": True, "no_cpython_wrapper": True}
    return njit(**options)(function)


def readable(kind: Any) -> Any:
    """Return the numba type of a contiguous array that may be read-only."""
    return types.Array(kind, 1, "C", readonly=True)
