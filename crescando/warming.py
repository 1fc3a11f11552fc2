"""Background compilation of the scan kernels.

Scans use the NumPy kernels until the compiled ones are ready, so no query waits
for the compiler. A low-priority subprocess compiles them once into a cache
directory, and each process loads them from there in a thread. Without numba or
a writable cache, the NumPy kernels stay in use and the reason is logged. Both
sets of kernels return the same results.
"""

from __future__ import annotations

import hashlib
import importlib.metadata
import importlib.util
import logging
import os
import platform
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from crescando.engine import kernels

VARIABLE = "CRESCANDO_KERNELS"
"""Environment variable: ``numpy`` disables the compiled kernels."""

_COMPILE_LIMIT_S = 900.0
"""A busy machine takes several minutes, and longer for whoever waits for another process to compile."""
_LOOK_S = 0.5
_READY, _LOCK = "ready", "lock"
_COMPILE = [sys.executable, "-m", "crescando.warming"]

_log = logging.getLogger(__name__)
_lock = threading.Lock()
_thread: threading.Thread | None = None


def warm_kernels(*, compiles: bool = True) -> threading.Thread | None:
    """Start preparing the compiled kernels in the background, once per process.

    Parameters
    ----------
    compiles : bool
        Whether to compile the kernels if they are not cached. If False, the thread waits
        for another process to do so; the launcher compiles once for all its nodes.

    Returns
    -------
    threading.Thread or None
        The background thread, or None if ``CRESCANDO_KERNELS=numpy``.
    """
    global _thread
    with _lock:
        if _thread is None and os.environ.get(VARIABLE, "") != "numpy":
            _thread = threading.Thread(target=_warm, args=(compiles,), name="crescando-warming", daemon=True)
            _thread.start()
        return _thread


def folder() -> Path:
    """Return the cache directory of the compiled kernels.

    Its name depends on the sources, interpreter, numba version and architecture. Source
    paths and modification times are included because numba ignores its cache when they
    change. Numba itself distinguishes processor models within the directory.
    """
    if fixed := os.environ.get("CRESCANDO_KERNEL_CACHE"):
        return Path(fixed)
    sources = Path(kernels.__file__).resolve().parent
    digest = hashlib.blake2b(digest_size=8)
    for source in sorted(sources.glob("*.py")):
        digest.update(f"{source} {source.stat().st_mtime_ns}\n".encode())
        digest.update(source.read_bytes())
    version = importlib.metadata.version("numba")
    python = f"{sys.implementation.cache_tag}-{platform.machine()}"
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(base) / "crescando" / "kernels" / f"{python}-numba-{version}-{digest.hexdigest()}"


def compiling() -> list[str] | None:
    """Return the command that compiles the kernels, or None if they are cached, disabled or unavailable."""
    if os.environ.get(VARIABLE, "") == "numpy" or importlib.util.find_spec("numba") is None:
        return None
    place = folder()
    return None if (place / _READY).exists() else [*_COMPILE, str(place)]


def _warm(compiles: bool) -> None:
    try:
        if importlib.util.find_spec("numba") is None:
            _log.info("numba is not installed: using the NumPy kernels; results are the same")
            return
        place = folder()
        place.mkdir(parents=True, exist_ok=True)
        if not (place / _READY).exists():
            if compiles:
                _compile_elsewhere(place)
            else:
                _await_others(place)
        load(place)
    except Exception as error:  # noqa: BLE001  # Whatever is wrong with a compiler, the store goes on without.
        _log.warning("using the NumPy kernels because the compiled kernels are unavailable: %s", error)


def _compile_elsewhere(place: Path) -> None:
    """Have another process compile, so that this one's interpreter stays free."""
    command = [*_COMPILE, str(place)]
    done = subprocess.run(  # The command is our own module.
        command,
        capture_output=True,
        text=True,
        timeout=_COMPILE_LIMIT_S,
        stdin=subprocess.DEVNULL,
        check=False,
    )
    if done.returncode:
        last = done.stderr.strip().splitlines()[-1:] or [f"exit code {done.returncode}"]
        raise OSError(f"compilation failed: {last[0]}")


def _await_others(place: Path) -> None:
    """Wait until the kernels have been compiled by somebody else."""
    end_s = time.monotonic() + _COMPILE_LIMIT_S
    while not (place / _READY).exists():
        if time.monotonic() > end_s:
            raise OSError(f"timed out after {_COMPILE_LIMIT_S:.0f} s waiting for the compiler process")
        time.sleep(_LOOK_S)


def load(place: Path) -> None:
    """Load and activate the compiled kernels, compiling them into `place` if necessary."""
    from numba import config

    # The setting is the process's; it is ours only while our own functions are made.
    settings: Any = config
    before, settings.CACHE_DIR = settings.CACHE_DIR, str(place)
    try:
        from crescando.engine.kernels.compiled import KERNELS

        for source in sorted(Path(kernels.__file__).parent.glob("*_compiled.py")):
            importlib.import_module(f"{kernels.__name__}.{source.stem}")
    finally:
        settings.CACHE_DIR = before
    kernels.use(KERNELS)


def main(place: Path) -> None:
    """Compile the kernels into `place` and mark it ready. Concurrent callers wait for the first."""
    if hasattr(os, "nice"):
        os.nice(10)
    place.mkdir(parents=True, exist_ok=True)
    with _alone(place):
        if not (place / _READY).exists():
            load(place)
            (place / _READY).touch()


@contextmanager
def _alone(place: Path) -> Iterator[None]:
    """Keep other processes out of a folder, where the system has locks that end with their holder."""
    if importlib.util.find_spec("fcntl") is None:
        yield
        return
    import fcntl

    with (place / _LOCK).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else folder())
