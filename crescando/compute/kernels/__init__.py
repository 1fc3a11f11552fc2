"""The inner loops of the scan, each in a NumPy version and a version compiled by numba.

A function marked ``@kernel`` in module ``x`` is the NumPy version and the specification. Its compiled
version has the same name in module ``x_compiled``. Callers write ``selected(find_few)(keys, constants)``;
a direct call always runs the NumPy version.

Some compiled modules have no such namesakes: `data_rows`, `decimals`, `documents`, `document_members`,
`elementary`, `logarithms`, `lookups`, `rows`, `sorting` and `sums`. Callers obtain them from `compiled`, or
else use general code.

Invariants:

- A kernel depends only on its arguments, and both versions return bit-identical results. `crescando.warming`
  may therefore switch in a compiled module at any moment, even between two blocks of one scan.
- Compiled kernels declare their signatures, so they are compiled at import and never during a scan.
  Their parameters are numbers, arrays or bytes, and are passed by position, so that they can be linked.
  They release the GIL, except for brief ones such as those of `rows`, `data_rows` and `sorting`.
"""

from types import ModuleType
from typing import Any, Literal

from crescando.compute.kernels.base import F

KernelSet = Literal["numpy", "numba"]

_active: KernelSet = "numpy"
_modules: dict[str, ModuleType] = {}
"""The loaded modules of compiled kernels, by the names of their NumPy versions."""
_early: set[str] = set()
"""The modules whose compiled kernels are in use before the whole set is."""
_compiled: dict[Any, Any] = {}
"""The compiled version of each NumPy kernel, filled on first use."""


def active() -> KernelSet:
    """Return the name of the kernel set in use."""
    return _active


def use(kernel_set: KernelSet) -> None:
    """Switch the kernel set. ``numba`` requires that all ``*_compiled`` modules were switched in."""
    global _active
    _active = kernel_set
    _early.clear()


def switch_in(module: ModuleType) -> None:
    """Use the kernels of one ``*_compiled`` module, whatever the set in use."""
    name = module.__name__.removesuffix("_compiled")
    _modules[name] = module
    _early.add(name)


def compiled(module: str) -> Any:
    """Return a module of compiled kernels that have no NumPy version in this package, if it is in use."""
    name = f"{__name__}.{module}"
    return _modules[name] if _active == "numba" or name in _early else None


def selected(kernel: F) -> F:
    """Return the version of a NumPy kernel that belongs to the set in use."""
    if _active == "numpy" and kernel.__module__ not in _early:
        return kernel
    try:
        found: F = _compiled[kernel]
    except KeyError:
        found = _compiled[kernel] = getattr(_modules[kernel.__module__], kernel.__name__)
    return found
