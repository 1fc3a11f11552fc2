"""The compiler process, which fills the cache and links the result, and the loading of modules by numba."""

import importlib
import os
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING

from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.warming import cache, linked
from crescando.compute.warming.sources import compiled_modules

if TYPE_CHECKING:
    from crescando.compute.warming import toolchain
else:
    lazy_import(globals(), "crescando.compute.warming", "toolchain")


def import_module(directory: Path, name: str) -> ModuleType:
    """Import one module of compiled kernels with numba, compiling it into `directory` if necessary."""
    import numba

    from crescando.compute.warming import boxing, locator

    if getattr(numba.config, "DISABLE_JIT", False):
        raise OSError("numba's compiler is disabled by DISABLE_JIT")
    locator.install(directory)
    with boxing.uninterruptible_results():
        return importlib.import_module(f"{kernels.__name__}.{name}")


def is_finished(directory: Path) -> bool:
    """Return whether a compiler has nothing left to do in `directory`."""
    if linked.why_unusable(cache.linked_folder(directory)) is None:
        return True
    cannot_link = toolchain.missing() is not None or cache.link_failure(directory).exists()
    return cannot_link and cache.is_ready(directory)


def run(directory: Path, *, waits: bool) -> None:
    """Compile and link the kernels. If another process is doing so, wait for it or return."""
    from filelock import Timeout

    if hasattr(os, "nice"):
        os.nice(10)
    cache.prepare(directory)
    if is_finished(directory):
        return
    try:
        # A short wait outlasts a process that only tests the lock.
        with cache.compiler_lock(directory).acquire(timeout=-1 if waits else 0.2):
            if not is_finished(directory):
                modules = _compile_or_repair(directory)
                cache.remove_leftovers(directory)
                _link(modules, directory)
    except Timeout:
        return


def assist(directory: Path, names: list[str]) -> None:
    """Compile some modules as the `Assistant`. That of an interrupted compiler may still be running."""
    cache.prepare(directory)
    with cache.compiler_lock(directory):
        for name in names:
            import_module(directory, name)


def _compile_or_repair(directory: Path) -> list[ModuleType]:
    if not cache.is_ready(directory):
        cache.discard_damaged(directory)
    try:
        return compile_modules(directory)
    except ImportError:
        raise
    except Exception:  # noqa: BLE001  # A damaged file without a checksum fails in any way that pickle can.
        cache.clear(directory)
        return compile_modules(directory)


def compile_modules(directory: Path) -> list[ModuleType]:
    """Publish each module as soon as it is compiled, so that other processes can load it before the rest."""
    from crescando.compute.warming.assistant import Assistant

    modules, n_published = [], len(cache.ready_modules(directory))
    with Assistant(directory) as assistant:
        for name in compiled_modules():
            assistant.deliver(name)
            modules.append(import_module(directory, name))
            if len(modules) > n_published:
                cache.mark_ready(directory, len(modules))
    return modules


def _link(modules: list[ModuleType], directory: Path) -> None:
    if toolchain.missing() is not None:
        return
    try:
        from crescando.compute.warming.linking import link

        link(modules, folder := cache.linked_folder(directory))
        # Otherwise the first application would create it, and its umask could admit other users.
        (folder / "__pycache__").mkdir(exist_ok=True)
    except Exception as error:  # noqa: BLE001  # It relies on numba's internals; numba can still load them.
        cache.link_failure(directory).write_text(f"{error}\n")
