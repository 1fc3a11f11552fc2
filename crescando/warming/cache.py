"""The directory that holds the compiled kernels.

The file ``ready`` lists the modules that have been compiled, and a checksum of every file. A process loads
a module only if it is listed and all checksums match, because numba would otherwise compile it in the calling
process. Until then it uses that module's NumPy kernels.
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
from typing import TYPE_CHECKING

from crescando.engine import kernels

if TYPE_CHECKING:
    from filelock import BaseFileLock

SOURCES = Path(kernels.__file__).resolve().parent

FIRST = (
    "program_columns",
    "program_groups",
    "programs",
    "comparing",
    "rows",
    "zones",
    "limits",
    "query_sets",
    "reducing",
    "grouping",
    "merging",
    "packing",
    "sequential_codes",
    "posting",
    "strings",
    "string_offsets",
    "ranking",
)
"""The modules in the order of their use, in which they are compiled. The others follow."""

LAST = "probing", "searching", "string_codes"
"""The modules that come after those, because a second process compiles them."""

FOR_LOADS = "string_offsets", "strings", "string_codes", "packing", "sequential_codes", "hashing"
"""The modules that loads and transfers use."""

_READY = "ready"
_BOXING = Path(__file__).with_name("boxing.py")
_IMPORTED = re.compile(rb"^from crescando\.engine\.kernels\.(\w+) import", re.MULTILINE)


def folder() -> Path:
    """Return the cache directory of the compiled kernels.

    Its name depends on the contents of their sources, the interpreter, the numba version and the processor.
    """
    if fixed := os.environ.get("CRESCANDO_KERNEL_CACHE"):
        return Path(fixed).absolute()
    return _root() / _key()


def _root() -> Path:
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(base).absolute() / "crescando" / "kernels"


def is_probably_ready() -> bool:
    """Return whether this interpreter's kernels were compiled, without the cost of importing LLVM."""
    pattern = f"{sys.implementation.cache_tag}-*-{source_digest(*compiled_modules())}/{_READY}"
    return not os.environ.get("CRESCANDO_KERNEL_CACHE") and any(_root().glob(pattern))


def source_digest(*modules: str) -> str:
    """Return a digest of kernel modules and the sources whose code numba copies into them."""
    sources = {_BOXING.name: _BOXING.read_bytes()}
    pending = list(modules)
    while pending:
        if (name := pending.pop()) not in sources:
            sources[name] = (SOURCES / f"{name}.py").read_bytes()
            pending += [each.decode() for each in _IMPORTED.findall(sources[name])]
    return hashlib.blake2b(repr(sorted(sources.items())).encode(), digest_size=8).hexdigest()


def compiled_modules() -> list[str]:
    """Return the names of the modules that hold compiled kernels, the most used first."""
    names = sorted(path.stem for path in SOURCES.glob("*_compiled.py"))
    return sorted(names, key=_place_of)


def _place_of(module: str) -> int:
    name = module.removesuffix("_compiled")
    return len(FIRST) + 1 + LAST.index(name) if name in LAST else (*FIRST, name).index(name)


def compiler_lock(directory: Path) -> BaseFileLock:
    """Return the lock that the compiler holds. The operating system releases it if the compiler dies."""
    from filelock import FileLock

    return FileLock(directory / "lock")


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
    from llvmlite import binding

    name, features = map(os.environ.get, ("NUMBA_CPU_NAME", "NUMBA_CPU_FEATURES"))
    processor = [name or binding.get_host_cpu_name(), name, features]
    # numba takes the host's features unless they are set, or the processor is generic.
    if features is None and (name or "").lower() != "generic":
        with suppress(RuntimeError):  # LLVM cannot list the features on every platform.
            processor += [binding.get_host_cpu_features().flatten(), os.environ.get("NUMBA_ENABLE_AVX")]
    return (
        f"{sys.implementation.cache_tag}-{platform.machine()}-{zlib.crc32(repr(processor).encode()):08x}"
        f"-numba-{importlib.metadata.version('numba')}-{source_digest(*compiled_modules())}"
    )


def _files(directory: Path) -> list[Path]:
    return list(directory.glob("*.nb[ic]"))


def _read_manifest(directory: Path) -> tuple[str, int | None, dict[str, int]]:
    try:
        manifest = json.loads((directory / _READY).read_bytes())
        checksums = {Path(name).name: each for name, each in manifest["files"].items()}
        return manifest["key"], None if (n := manifest.get("modules")) is None else int(n), checksums
    except (OSError, ValueError, LookupError, TypeError, AttributeError):
        return "", 0, {}


def _checksum(path: Path) -> int | None:
    try:
        return zlib.crc32(path.read_bytes())
    except OSError:
        return None
