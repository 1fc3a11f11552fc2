"""Both sets of kernels; the compiled one from the folder in which all processes of a machine keep it.

Imported as they are, each of the workers that run tests would compile all kernels beside
the sources, which takes a core for minutes.
"""

import importlib.util
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from types import ModuleType

import pytest

from crescando.compute import kernels, warming

HAS_COMPILED_KERNELS = warming.is_bundled() or importlib.util.find_spec("numba") is not None


def compiled_module(module: ModuleType) -> ModuleType:
    """Return the compiled counterpart of a kernel module, without changing the kernel set in use."""
    _load()
    return kernels._modules[module.__name__]


@cache
def _load() -> None:
    """Import the compiled kernels; the first process compiles them, the others wait."""
    if not HAS_COMPILED_KERNELS:
        pytest.skip("numba is not installed")
    before, place = kernels.active(), warming.folder()
    command = [sys.executable, "-m", "crescando.warming"]
    # If this fails, `load` repeats the work in this process and shows the error.
    subprocess.run(command, stdin=subprocess.DEVNULL, check=False)
    warming.load(place)
    kernels.use(before)


@contextmanager
def using(name: kernels.KernelSet) -> Iterator[str]:
    """Put the kernels of ``numpy`` or ``numba`` in use for a while."""
    if name == "numba":
        _load()
    # A store loads the kernels once per process. If that ended in the block, its exit would undo it for good.
    if loading := warming.warm_kernels():
        loading.join()
    before = kernels.active()
    kernels.use(name)
    try:
        yield kernels.active()
    finally:
        kernels.use(before)
