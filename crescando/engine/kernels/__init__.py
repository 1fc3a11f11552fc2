"""The inner loops of the scan, each in a NumPy version and a version compiled by numba.

A function marked ``@kernel`` in module ``x`` is the NumPy version and the specification. Its compiled
version has the same name in module ``x_compiled``. Callers write ``selected(find_few)(keys, constants)``;
a direct call always runs the NumPy version.

Invariants:

- A kernel depends only on its arguments, and both versions return bit-identical results. `crescando.warming`
  may therefore switch to the compiled set at any moment, even between two blocks of one scan.
- Compiled kernels declare their signatures, so they are compiled at import and never during a scan.
  They release the GIL.
"""

from __future__ import annotations

import sys
from typing import Any, Literal

from crescando.engine.kernels.base import F

KernelSet = Literal["numpy", "numba"]

_active: KernelSet = "numpy"
_compiled: dict[Any, Any] = {}
"""The compiled version of each NumPy kernel, filled on first use."""


def active() -> KernelSet:
    """Return the name of the kernel set in use."""
    return _active


def use(kernel_set: KernelSet) -> None:
    """Switch the kernel set. ``numba`` requires that all ``*_compiled`` modules have been imported."""
    global _active
    _active = kernel_set


def selected(kernel: F) -> F:
    """Return the version of a NumPy kernel that belongs to the set in use."""
    if _active == "numpy":
        return kernel
    try:
        found: F = _compiled[kernel]
    except KeyError:
        found = _compiled[kernel] = getattr(sys.modules[f"{kernel.__module__}_compiled"], kernel.__name__)
    return found
