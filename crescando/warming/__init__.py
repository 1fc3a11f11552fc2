"""Background compilation of the scan kernels.

Scans use the NumPy kernels until the compiled ones are ready, so no query waits for the compiler. One
low-priority subprocess compiles them into a cache directory, the most used first, and each process loads
every module from there in a thread as soon as it is ready. Without numba or a writable cache, the NumPy
kernels stay in use and the reason is logged. Both sets of kernels return the same results.

Reading order: this file, cache, assistant, locator, boxing.
"""

from __future__ import annotations

import gc
import importlib.util
import os
import subprocess
import sys
import threading
from pathlib import Path

from crescando._clock import time
from crescando._logs import get_logger
from crescando.engine import kernels
from crescando.runtime.children import python_command
from crescando.warming import cache
from crescando.warming.assistant import Assistant
from crescando.warming.cache import folder

__all__ = ["VARIABLE", "compiling", "folder", "load", "main", "warm_kernels"]

VARIABLE = "CRESCANDO_KERNELS"
"""Environment variable: ``numpy`` disables the compiled kernels."""

_COMPILE_LIMIT_S = 3600.0
"""The compiler has a low priority, so a busy machine can delay it for a long time."""
_POLL_S = 0.5

_WAIT_S, _WAIT_POLL_S = 3.0, 0.05
"""Loading holds the interpreter lock for about as long as this wait, which a short program cannot recoup."""

_log = get_logger(__name__)
_lock = threading.Lock()
_thread: threading.Thread | None = None
_urgent: tuple[str, ...] | None = None
"""The modules to load first; None while nothing needs the kernels at once."""
_loading = threading.RLock()
"""Held while a module is imported. A fork would copy it half imported, with its locks and numba's held."""
_awaits_compiler = False


def warm_kernels(*, compiles: bool = True, may_wait: bool = False) -> threading.Thread | None:
    """Start preparing the compiled kernels in the background, once per process.

    Parameters
    ----------
    compiles : bool
        Whether to compile the kernels if they are not cached. If False, the thread waits
        for another process to do so; the launcher compiles once for all its nodes.
    may_wait : bool
        Whether to wait three seconds before loading cached kernels, unless a later call needs them.

    Returns
    -------
    threading.Thread or None
        The background thread, or None if ``CRESCANDO_KERNELS=numpy``.
    """
    global _thread
    if not may_wait and _urgent is None:
        hasten()
    with _lock:
        if _thread is None and os.environ.get(VARIABLE, "") != "numpy":
            _thread = threading.Thread(target=_warm, args=(compiles,), name="crescando-warming", daemon=True)
            _thread.start()
        return _thread


def hasten(first: tuple[str, ...] = ()) -> None:
    """End the wait before cached kernels are loaded, and begin with the modules `first`."""
    global _urgent
    _urgent = first


def is_loading() -> bool:
    """Return whether the background thread is running, and not waiting for the compiler."""
    return _thread is not None and _thread.is_alive() and not _awaits_compiler


def compiling() -> list[str] | None:
    """Return the command that compiles the kernels, or None if they are cached, disabled or unavailable."""
    if os.environ.get(VARIABLE, "") == "numpy" or _why_unavailable():
        return None
    directory = folder()
    return None if cache.is_ready(directory) else _command(directory)


def load(directory: Path, *, publishes: bool = False) -> None:
    """Load and activate the compiled kernels, compiling them into `directory` if necessary.

    The compiler `publishes` each module, so that other processes can load it before the rest is ready.
    """
    with Assistant(directory, is_wanted=publishes) as assistant:
        for n_done, name in enumerate(cache.compiled_modules(), 1):
            assistant.deliver(name)
            load_module(directory, name)
            if publishes:
                cache.mark_ready(directory, n_done)
    kernels.use("numba")


def load_module(directory: Path, name: str) -> None:
    """Import one module of compiled kernels and switch it in, compiling it into `directory` if necessary."""
    with _loading:
        import numba

        from crescando.warming import boxing, locator

        if getattr(numba.config, "DISABLE_JIT", False):
            raise OSError("numba's compiler is disabled by DISABLE_JIT")
        locator.install(directory)
        with boxing.uninterruptible_results():
            module = importlib.import_module(f"{kernels.__name__}.{name}")
        kernels.switch_in(module.__name__)


def _load_ready(directory: Path) -> None:
    """Switch in the modules that the compiler has finished so far."""
    for name in cache.ready_modules(directory):
        if f"{kernels.__name__}.{name}" not in sys.modules:
            load_module(directory, name)


def main(directory: Path, *, waits: bool = True) -> None:
    """Compile the kernels into `directory`. If another process is doing so, wait for it or return."""
    from filelock import Timeout

    if hasattr(os, "nice"):
        os.nice(10)
    if cache.is_ready(directory):
        return
    directory.mkdir(parents=True, exist_ok=True)
    try:
        # A short wait outlasts a process that only tests the lock.
        with cache.compiler_lock(directory).acquire(timeout=-1 if waits else 0.2):
            if not cache.is_ready(directory):
                _compile(directory)
    except Timeout:
        return


def _compile(directory: Path) -> None:
    cache.discard_damaged(directory)
    try:
        load(directory, publishes=True)
    except ImportError:
        raise
    except Exception:  # noqa: BLE001  # A damaged file without a checksum fails in any way that pickle can.
        cache.clear(directory)
        load(directory, publishes=True)
    cache.mark_ready(directory)


def _why_unavailable() -> str | None:
    if importlib.util.find_spec("numba") is None:
        return "numba is not installed"
    if os.environ.get("NUMBA_DISABLE_JIT", "0").strip() not in ("", "0"):
        return "NUMBA_DISABLE_JIT is set"
    if getattr(sys, "frozen", False) or not sys.executable:
        return "this program has no Python interpreter to run the compiler"
    return None


def _command(directory: Path) -> list[str]:
    return python_command(__name__, str(directory), "--no-wait")


def _warm(compiles: bool) -> None:
    try:
        # If nothing is cached, even a short program must start the compiler.
        load_at_s = time.monotonic() + (_WAIT_S if cache.is_probably_ready() else 0)
        while _urgent is None and time.monotonic() < load_at_s:
            time.sleep(_WAIT_POLL_S)
        with _loading:
            # Otherwise a standby imports it in the scan thread, when its first rows arrive.
            importlib.import_module("numpy.ma")
        if reason := _why_unavailable():
            _log.info("%s: using the NumPy kernels; results are the same", reason)
            return
        with _loading:
            importlib.import_module("llvmlite.binding")
        directory = folder()
        end_s = time.monotonic() + _COMPILE_LIMIT_S
        while not cache.is_ready(directory):
            if time.monotonic() > end_s:
                raise OSError(f"timed out after {_COMPILE_LIMIT_S:.0f} s waiting for the compiler process")
            if compiles and not _is_being_compiled(directory):
                _run_compiler(directory)
            else:
                _follow_compiler(directory)
        for name in _urgent or ():
            load_module(directory, f"{name}_compiled")
        load(directory)
        if gc.isenabled():
            gc.collect(1)  # Otherwise a statement would pause while numba's many objects are promoted.
    except Exception as error:  # noqa: BLE001  # The store works without the compiled kernels.
        _log.warning("using the NumPy kernels because the compiled kernels are unavailable: %s", error)


def _follow_compiler(directory: Path) -> None:
    global _awaits_compiler
    _awaits_compiler = True
    time.sleep(_POLL_S)
    _awaits_compiler = False
    _load_ready(directory)


def _is_being_compiled(directory: Path) -> bool:
    from filelock import Timeout

    directory.mkdir(parents=True, exist_ok=True)
    try:
        with cache.compiler_lock(directory).acquire(blocking=False):
            return False
    except Timeout:
        return True


def _run_compiler(directory: Path) -> None:
    # The output goes to a file, because the compiler outlives a short script and would lose a pipe.
    log = directory / "compiler.log"
    with log.open("wb") as output:
        child = subprocess.Popen(_command(directory), stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    while (code := child.poll()) is None:
        _follow_compiler(directory)
    if code:
        last = log.read_text(errors="replace").strip().splitlines()[-1:] or [f"exit code {code}"]
        raise OSError(f"compilation failed: {last[0]}")


def _reset_after_fork() -> None:
    """Let a forked child start a thread of its own, since the parent's does not exist there."""
    global _lock, _thread
    _lock = threading.Lock()
    _loading.release()
    if kernels.active() == "numpy":
        _thread = None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_loading.acquire, after_in_parent=_loading.release, after_in_child=_reset_after_fork
    )
