"""The directory that holds the compiled kernels.

The file ``ready`` lists what was compiled and a checksum of every file. A process loads the kernels only if
all checksums match, because numba would otherwise compile the missing ones in the calling process. Until then
it uses the NumPy kernels.
"""

from __future__ import annotations

import hashlib
import importlib.metadata
import json
import os
import platform
import re
import sys
import zlib
from contextlib import suppress
from pathlib import Path

from filelock import BaseFileLock, FileLock

from crescando.engine import kernels

SOURCES = Path(kernels.__file__).resolve().parent

_READY = "ready"
_IMPORTED = re.compile(rb"^from crescando\.engine\.kernels\.(\w+) import", re.MULTILINE)


def folder() -> Path:
    """Return the cache directory of the compiled kernels.

    Its name depends on the contents of their sources, the interpreter, the numba version and the processor.
    """
    if fixed := os.environ.get("CRESCANDO_KERNEL_CACHE"):
        return Path(fixed).absolute()
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(base).absolute() / "crescando" / "kernels" / _key()


def source_digest(*modules: str) -> str:
    """Return a digest of kernel modules and those they import, whose code numba copies into them."""
    sources: dict[str, bytes] = {}
    pending = list(modules)
    while pending:
        if (name := pending.pop()) not in sources:
            sources[name] = (SOURCES / f"{name}.py").read_bytes()
            pending += [each.decode() for each in _IMPORTED.findall(sources[name])]
    return hashlib.blake2b(repr(sorted(sources.items())).encode(), digest_size=8).hexdigest()


def compiled_modules() -> list[str]:
    """Return the names of the modules that hold compiled kernels."""
    return sorted(path.stem for path in SOURCES.glob("*_compiled.py"))


def compiler_lock(directory: Path) -> BaseFileLock:
    """Return the lock that the compiler holds. The operating system releases it if the compiler dies."""
    return FileLock(directory / "lock")


def is_ready(directory: Path) -> bool:
    """Return whether `directory` holds every kernel of this installation, undamaged."""
    key, checksums = _read_manifest(directory)
    return key == _key() and all(_checksum(directory / name) == each for name, each in checksums.items())


def discard_damaged(directory: Path) -> None:
    """Remove the files that numba would fail to read, and the ``ready`` file."""
    _, checksums = _read_manifest(directory)
    for name, checksum in checksums.items():
        if _checksum(directory / name) != checksum:
            (directory / name).unlink(missing_ok=True)
    (directory / _READY).unlink(missing_ok=True)


def clear(directory: Path) -> None:
    """Remove all compiled code."""
    for path in [directory / _READY, *_files(directory)]:
        path.unlink(missing_ok=True)


def mark_ready(directory: Path) -> None:
    """Record that `directory` is complete."""
    manifest = {"key": _key(), "files": {path.name: _checksum(path) for path in _files(directory)}}
    draft = directory / f"{_READY}.tmp"
    draft.write_text(json.dumps(manifest))
    draft.replace(directory / _READY)


def _key() -> str:
    from llvmlite import binding

    processor = [binding.get_host_cpu_name(), *map(os.environ.get, ("NUMBA_CPU_NAME", "NUMBA_CPU_FEATURES"))]
    with suppress(RuntimeError):  # LLVM cannot list the features on every platform.
        processor += [binding.get_host_cpu_features().flatten(), os.environ.get("NUMBA_ENABLE_AVX")]
    return (
        f"{sys.implementation.cache_tag}-{platform.machine()}-{zlib.crc32(repr(processor).encode()):08x}"
        f"-numba-{importlib.metadata.version('numba')}-{source_digest(*compiled_modules())}"
    )


def _files(directory: Path) -> list[Path]:
    return list(directory.glob("*.nb[ic]"))


def _read_manifest(directory: Path) -> tuple[str, dict[str, int]]:
    try:
        manifest = json.loads((directory / _READY).read_bytes())
        return manifest["key"], {Path(name).name: each for name, each in manifest["files"].items()}
    except (OSError, ValueError, LookupError, TypeError, AttributeError):
        return "", {}


def _checksum(path: Path) -> int | None:
    try:
        return zlib.crc32(path.read_bytes())
    except OSError:
        return None
