"""The inner loops of the scan, each in a NumPy version and a version compiled by numba.

A function marked ``@kernel`` in module ``x`` is the NumPy version and the specification. Its compiled
version has the same name in module ``x_compiled``. Callers write ``selected(find_few)(keys, constants)``;
a direct call always runs the NumPy version.

Seven compiled modules have no such namesakes: `data_rows`, `decimals`, `documents`, `logarithms`, `rows`,
`sorting` and `sums`. Callers obtain them from `compiled`, or else use general code outside this package.

Invariants:

- A kernel depends only on its arguments, and both versions return bit-identical results. `crescando.warming`
  may therefore switch in a compiled module at any moment, even between two blocks of one scan.
- Compiled kernels declare their signatures, so they are compiled at import and never during a scan.
  They release the GIL, except for brief ones such as those of `rows`, `data_rows` and `sorting`.
"""

from __future__ import annotations

import sys
from typing import Any, Literal

from crescando.engine.kernels.base import F

KernelSet = Literal["numpy", "numba"]

_active: KernelSet = "numpy"
_early: set[str] = set()
"""The modules whose compiled kernels are in use before the whole set is."""
_compiled: dict[Any, Any] = {}
"""The compiled version of each NumPy kernel, filled on first use."""


def active() -> KernelSet:
    """Return the name of the kernel set in use."""
    return _active


def use(kernel_set: KernelSet) -> None:
    """Switch the kernel set. ``numba`` requires that all ``*_compiled`` modules have been imported."""
    global _active
    _active = kernel_set
    _early.clear()


def switch_in(compiled_module: str) -> None:
    """Use the kernels of one ``*_compiled`` module that has been imported, whatever the set in use."""
    _early.add(compiled_module.removesuffix("_compiled"))


def compiled(module: str) -> Any:
    """Return a module of compiled kernels that have no NumPy version in this package, if it is in use."""
    name = f"{__name__}.{module}"
    return sys.modules[f"{name}_compiled"] if _active == "numba" or name in _early else None


def selected(kernel: F) -> F:
    """Return the version of a NumPy kernel that belongs to the set in use."""
    if _active == "numpy" and kernel.__module__ not in _early:
        return kernel
    try:
        found: F = _compiled[kernel]
    except KeyError:
        found = _compiled[kernel] = getattr(sys.modules[f"{kernel.__module__}_compiled"], kernel.__name__)
    return found
