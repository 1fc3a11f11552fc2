"""Loading and background compilation of the scan kernels.

Linked kernels load in milliseconds, when a store opens. A platform wheel contains them. An installation from
source starts on the NumPy kernels, so no query waits for the compiler: one low-priority subprocess compiles
into a cache directory, the most used modules first, and then links them. Until then, or on a machine that
cannot link, each process loads the modules with numba in a thread. Without numba or a private cache, the
NumPy kernels stay in use and the reason is logged. Both sets of kernels return the same results.

Reading order: this file, linked, trust, sources, cache, compiler, assistant, locator, boxing, toolchain,
linking.
"""

import gc
import importlib.util
import os
import sys
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from crescando.common.clock import time
from crescando.common.lazy import lazy_import
from crescando.common.logs import get_logger
from crescando.common.threads import Mutex
from crescando.compute import kernels
from crescando.compute.warming import cache, compiler, linked
from crescando.compute.warming.cache import folder
from crescando.compute.warming.sources import compiled_modules

if TYPE_CHECKING:
    from crescando.common.children import python_command
else:
    lazy_import(globals(), "crescando.common.children", "python_command")

__all__ = ["VARIABLE", "compiling", "folder", "load", "main", "warm_kernels"]

VARIABLE = "CRESCANDO_KERNELS"
"""Environment variable: ``numpy`` disables the compiled kernels."""

_COMPILE_LIMIT_S = 3600.0
"""The compiler has a low priority, so a busy machine can delay it for a long time."""
_POLL_S = 0.5

_WAIT_S, _WAIT_POLL_S = 3.0, 0.05
"""numba holds the interpreter lock for about as long as this wait, which a short program cannot recoup."""

_log = get_logger("crescando.warming")
_lock = Mutex()
_thread: threading.Thread | None = None
_urgent: tuple[str, ...] | None = None
"""The modules to load first; None while nothing needs the kernels at once."""
_loading = Mutex()
"""Held while a module is imported. A fork would copy it half imported, with its locks and numba's held."""
_awaits_compiler = False
_linked: Literal["untried", "loaded", "unavailable"] = "untried"


def load_linked() -> bool:
    """Activate the linked kernels of the wheel or the cache, once per process. Return whether they loaded."""
    global _linked
    if _linked == "untried" and not _is_disabled():
        with _loading:
            if _linked == "untried":
                _linked = "loaded" if _load_bundled() or _load_cached() else "unavailable"
    return _linked == "loaded"


def _load_bundled() -> bool:
    if not linked.BUNDLED.exists():
        return False
    try:
        _activate(linked.BUNDLED)
    except ImportError as error:
        # With numba, they are compiled as in an installation from source.
        if _why_unavailable():
            _log.warning(
                "using the slower NumPy kernels, because those in %s cannot run: %s; "
                "install crescando[kernels] to compile them on this machine",
                linked.BUNDLED,
                error,
            )
        return False
    return True


def _load_cached(directory: Path | None = None) -> bool:
    if _why_unavailable():
        return False
    try:
        _activate(cache.linked_folder(directory or folder()))
    except ImportError, RuntimeError, OSError:  # Not linked yet, not executable, or no home directory.
        return False
    return True


def _activate(linked_folder: Path) -> None:
    for module in linked.load(linked_folder):
        kernels.switch_in(module)
    kernels.use("numba")


def is_bundled() -> bool:
    """Return whether this installation contains kernels that can run here."""
    try:
        return bool(linked.load(linked.BUNDLED))
    except ImportError:
        return False


def warm_kernels(*, compiles: bool = True, may_wait: bool = False) -> threading.Thread | None:
    """Load the linked kernels, or else start preparing the compiled ones in the background, once per process.

    Parameters
    ----------
    compiles : bool
        Whether to compile the kernels if they are not cached. If False, the thread waits
        for another process to do so; the launcher compiles once for all its nodes.
    may_wait : bool
        Whether to wait three seconds before numba loads cached kernels, unless a later call needs them.

    Returns
    -------
    threading.Thread or None
        The background thread, or None if ``CRESCANDO_KERNELS=numpy``.
    """
    global _thread
    load_linked()
    if not may_wait and _urgent is None:
        hasten()
    with _lock:
        if _thread is None and not _is_disabled():
            _thread = threading.Thread(target=_warm, args=(compiles,), name="crescando-warming", daemon=True)
            _thread.start()
        return _thread


def hasten(first: tuple[str, ...] = ()) -> None:
    """End the wait before numba loads cached kernels, and begin with the modules `first`."""
    global _urgent
    _urgent = first


def is_loading() -> bool:
    """Return whether the background thread is running, and not waiting for the compiler."""
    return _thread is not None and _thread.is_alive() and not _awaits_compiler


def compiling() -> list[str] | None:
    """Return the command that compiles the kernels, or None if they are ready, disabled or unavailable."""
    if _is_disabled() or _why_unavailable() or is_bundled():
        return None
    directory = folder()
    return None if compiler.is_finished(directory) else _command(directory)


def progress() -> tuple[int, int]:
    """Return the number of modules that have been compiled, and the number of all."""
    return len(cache.ready_modules(folder())), len(compiled_modules())


def load(directory: Path, *, publishes: bool = False) -> None:
    """Load and activate the compiled kernels, compiling them into `directory` if necessary.

    If it `publishes` each module, other processes can load it before the rest is ready.
    """
    directory = directory.resolve()
    cache.prepare(directory)
    if publishes:
        compiler.compile_modules(directory)
    with _loading:
        if _load_bundled() or _load_cached(directory):
            return
    for name in compiled_modules():
        _load_module(directory, name)
    kernels.use("numba")


def _load_module(directory: Path, name: str) -> None:
    with _loading:
        kernels.switch_in(compiler.import_module(directory, name))


def _load_ready(directory: Path) -> None:
    """Switch in the modules that the compiler has finished so far."""
    for name in cache.ready_modules(directory):
        if f"{kernels.__name__}.{name}" not in sys.modules:
            _load_module(directory, name)


def main(directory: Path, *, waits: bool = True) -> None:
    """Compile the kernels into `directory`. If another process is doing so, wait for it or return."""
    compiler.run(directory.resolve(), waits=waits)


def _is_disabled() -> bool:
    return os.environ.get(VARIABLE, "") == "numpy"


def _why_unavailable() -> str | None:
    if importlib.util.find_spec("numba") is None:
        return "numba is not installed"
    if os.environ.get("NUMBA_DISABLE_JIT", "0").strip() not in ("", "0"):
        return "NUMBA_DISABLE_JIT is set"
    if getattr(sys, "frozen", False) or not sys.executable:
        return "this program has no Python interpreter to run the compiler"
    if not compiled_modules():
        return "the package is in an archive, or is installed without its source files"
    return None


def _command(directory: Path) -> list[str]:
    return python_command("crescando.warming", str(directory), "--no-wait")


def _warm(compiles: bool) -> None:
    try:
        if _linked != "loaded":
            _compile_and_load(compiles)
        with _loading:
            # Otherwise a standby imports it in the scan thread, when its first rows arrive.
            importlib.import_module("numpy.ma")
    except Exception as error:  # noqa: BLE001  # The store works without the compiled kernels.
        _log.warning("using the slower NumPy kernels: %s", cache.explained(error))


def _compile_and_load(compiles: bool) -> None:
    if reason := _why_unavailable():
        _log.info("%s: using the NumPy kernels; results are the same", reason)
        return
    directory = folder()
    cache.prepare(directory)
    # If nothing is cached, even a short program must start the compiler.
    load_at_s = time.monotonic() + (_WAIT_S if compiler.is_finished(directory) else 0)
    while _urgent is None and time.monotonic() < load_at_s:
        time.sleep(_WAIT_POLL_S)
    end_s = time.monotonic() + _COMPILE_LIMIT_S
    while not compiler.is_finished(directory):
        # A cache that is complete but read-only cannot be linked, and numba can load it.
        if cache.is_ready(directory) and not os.access(directory, os.W_OK):
            break
        if time.monotonic() > end_s:
            raise OSError(f"timed out after {_COMPILE_LIMIT_S:.0f} s waiting for the compiler process")
        if compiles and not _is_being_compiled(directory):
            _run_compiler(directory)
        else:
            _follow_compiler(directory)
    if not cache.linked_folder(directory).exists():
        for name in _urgent or ():
            _load_module(directory, f"{name}_compiled")
    load(directory)
    if gc.isenabled():
        gc.collect(1)  # Otherwise a statement would pause while numba's many objects are promoted.


def _follow_compiler(directory: Path) -> None:
    global _awaits_compiler
    _awaits_compiler = True
    time.sleep(_POLL_S)
    _awaits_compiler = False
    _load_ready(directory)


def _is_being_compiled(directory: Path) -> bool:
    from filelock import Timeout

    try:
        with cache.compiler_lock(directory).acquire(blocking=False):
            return False
    except Timeout:
        return True


def _run_compiler(directory: Path) -> None:
    import subprocess

    # The output goes to a file, because the compiler outlives a short script and would lose a pipe.
    log = directory / "compiler.log"
    log.touch(0o644)
    with log.open("wb") as output:
        child = subprocess.Popen(_command(directory), stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    while (code := child.poll()) is None:
        _follow_compiler(directory)
    if code:
        last = log.read_text(errors="replace").strip().splitlines()[-1:]
        raise OSError(last[0] if last else f"the compiler exited with status {code}")


def _reset_after_fork() -> None:
    """Let a forked child start a thread of its own, since the parent's does not exist there."""
    global _lock, _thread
    _lock = Mutex()
    _loading.release()
    if kernels.active() == "numpy":
        _thread = None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_loading.acquire, after_in_parent=_loading.release, after_in_child=_reset_after_fork
    )
