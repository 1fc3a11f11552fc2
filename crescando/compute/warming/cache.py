"""The directory that holds the compiled kernels of an installation from source.

The file ``ready`` lists the modules that have been compiled, and a checksum of every file. A process loads
a module only if it is listed and all checksums match, because numba would otherwise compile it in the calling
process. Until then it uses that module's NumPy kernels. Once all are compiled, they are linked into a
subdirectory, which later processes load instead.
"""

import errno
import importlib.util
import itertools
import json
import os
import shutil
import zlib
from contextlib import suppress
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import TYPE_CHECKING

from crescando.compute.warming import trust
from crescando.compute.warming.sources import compiled_modules, kernels_digest

if TYPE_CHECKING:
    from filelock import BaseFileLock

ASSISTANT = "assistant"
"""The subdirectory of the second compiler."""

_READY = "ready"

_REMEDY = "set XDG_CACHE_HOME to a directory that only you can write, or install a platform wheel"

_UNWRITABLE = errno.EROFS, errno.EACCES, errno.EPERM, errno.ENOENT, errno.ENOTDIR, errno.ENOSPC

_PROCESSOR_FIELDS = "vendor_id", "cpu family", "model", "flags", "Features", "CPU implementer", "CPU part"
_VECTOR_FEATURES = "AVX", "AVX2", "AVX512F", "AVX512VBMI2", "ASIMDDP", "SVE"
_PROCESSOR_VARIABLES = "NUMBA_CPU_NAME", "NUMBA_CPU_FEATURES", "NUMBA_ENABLE_AVX"


def folder() -> Path:
    """Return the cache directory of the compiled kernels.

    Its name depends on the contents of their sources, the interpreter, the numba version and the processor.
    """
    if fixed := os.environ.get("CRESCANDO_KERNEL_CACHE"):
        return Path(fixed).resolve()
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(base, "crescando", "kernels", _key()).resolve()


def prepare(directory: Path) -> None:
    """Create a cache directory if necessary. Raise `PermissionError` if another user can write to it."""
    for each in (*reversed(directory.parents), directory):
        if not each.exists():
            each.mkdir(0o755, exist_ok=True)  # With `parents`, the umask alone would decide their mode.
    if reason := trust.why_unsafe_cache(directory):
        raise PermissionError(f"the cache is not used, because {reason}; {_REMEDY}")


def linked_folder(directory: Path) -> Path:
    """Return the folder of the linked kernels. Machines of several kinds may share a fixed `directory`."""
    return directory / f"linked-{_machine_key()}"


def link_failure(directory: Path) -> Path:
    """Return the file that holds the error of the last attempt to link. Its presence prevents a retry."""
    return directory / "link.log"


def explained(error: Exception) -> str:
    """Return the message of a failure to compile, with the remedy if the cache is not writable."""
    if isinstance(error, OSError) and error.errno in _UNWRITABLE and error.filename:
        return f"cannot write to {error.filename}: {error.strerror}; {_REMEDY}"
    return str(error)


def compiler_lock(directory: Path) -> BaseFileLock:
    """Return the lock that the compiler holds. The operating system releases it if the compiler dies."""
    from filelock import FileLock

    return FileLock(directory / "lock", mode=0o644)


def is_ready(directory: Path) -> bool:
    """Return whether `directory` holds every kernel of this installation, undamaged."""
    return ready_modules(directory) == compiled_modules()


def ready_modules(directory: Path) -> list[str]:
    """Return the first of `compiled_modules`, as far as `directory` holds them undamaged."""
    key, n_modules, checksums = _read_manifest(directory)
    is_sound = key == _key() and all(_checksum(directory / name) == x for name, x in checksums.items())
    return compiled_modules()[:n_modules] if is_sound else []


def discard_damaged(directory: Path) -> None:
    """Remove the files that numba would fail to read, and the ``ready`` file."""
    *_, checksums = _read_manifest(directory)
    for name, checksum in checksums.items():
        if _checksum(directory / name) != checksum:
            (directory / name).unlink(missing_ok=True)
    (directory / _READY).unlink(missing_ok=True)


def remove_leftovers(directory: Path) -> None:
    """Remove the temporary files of compilers that were interrupted."""
    for path in directory.glob("*.nb[ic].tmp*"):
        path.unlink(missing_ok=True)
    for path in directory.iterdir():
        if path.is_dir() and (path.name == ASSISTANT or path.name.endswith(".tmp")):
            shutil.rmtree(path, ignore_errors=True)


def clear(directory: Path) -> None:
    """Remove all compiled code."""
    for path in [directory / _READY, *_files(directory)]:
        path.unlink(missing_ok=True)


def mark_ready(directory: Path, n_modules: int | None = None) -> None:
    """Record that `directory` holds the first `n_modules` of `compiled_modules`, by default all."""
    checksums = {path.name: _checksum(path) for path in _files(directory)}
    manifest = {"key": _key(), "modules": n_modules, "files": checksums}
    draft = directory / f"{_READY}.tmp"
    draft.write_text(json.dumps(manifest))
    draft.replace(directory / _READY)


def _key() -> str:
    return f"{_machine_key()}-numba-{_numba_key()}-{kernels_digest()}"


def _machine_key() -> str:
    """Identify the interpreter and the processor, without the cost of importing LLVM."""
    # Unlike the tag of its bytecode, this suffix marks a free-threaded interpreter.
    interpreter = EXTENSION_SUFFIXES[0].split(".")[1]
    name, features, _ = settings = [os.environ.get(each) for each in _PROCESSOR_VARIABLES]
    # numba takes the host's features unless they are set, or the processor is generic.
    is_portable = name is not None and (features is not None or name.lower() == "generic")
    processor = settings if is_portable else [*settings, *_host_processor()]
    return f"{interpreter}-{zlib.crc32(repr(processor).encode()):08x}"


def _host_processor() -> list[str]:
    # NumPy asks the processor itself, which may be emulated, but knows only the vector instructions.
    features = getattr(importlib.import_module("numpy._core._multiarray_umath"), "__cpu_features__", {})
    found = [name for name in _VECTOR_FEATURES if features.get(name)]
    with suppress(OSError), open("/proc/cpuinfo") as lines:
        first_core = itertools.takewhile(str.strip, lines)
        found += [line for line in first_core if line.partition(":")[0].strip() in _PROCESSOR_FIELDS]
    return found


def _numba_key() -> str:
    """Identify numba's version by its file, which is much faster than `importlib.metadata`."""
    spec = importlib.util.find_spec("numba")
    if spec is None or spec.origin is None:
        return "none"
    checksum = _checksum(Path(spec.origin).with_name("_version.py"))
    return f"{checksum or 0:08x}"


def _files(directory: Path) -> list[Path]:
    return list(directory.glob("*.nb[ic]"))


def _read_manifest(directory: Path) -> tuple[str, int | None, dict[str, int]]:
    try:
        manifest = json.loads((directory / _READY).read_bytes())
        checksums = {Path(name).name: each for name, each in manifest["files"].items()}
        return manifest["key"], None if (n := manifest.get("modules")) is None else int(n), checksums
    except OSError, ValueError, LookupError, TypeError, AttributeError:
        return "", 0, {}


def _checksum(path: Path) -> int | None:
    try:
        return zlib.crc32(path.read_bytes())
    except OSError:
        return None
