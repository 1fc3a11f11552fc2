"""Loads linked kernels, from a platform wheel or from the cache, without numba.

The manifest of a linked folder names the sources and the interpreter that it was built for, and has a
checksum of each file. Nothing is loaded unless all of them match, and no other user can write them.
"""

import importlib.util
import json
import zlib
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from types import ModuleType

from crescando.compute import kernels
from crescando.compute.warming import sources, trust

BUNDLED = Path(__file__).with_name("bundled")
"""The linked folder of a platform wheel."""

LIBRARY = "_kernels.so"

_MANIFEST = "manifest.json"


def write_manifest(folder: Path) -> None:
    """Record what the files in `folder` were built for."""
    checksums = {path.name: zlib.crc32(path.read_bytes()) for path in sorted(folder.iterdir())}
    manifest = {"interpreter": EXTENSION_SUFFIXES[0], "sources": sources.linked_digest(), "files": checksums}
    (folder / _MANIFEST).write_text(json.dumps(manifest))


def why_unusable(folder: Path) -> str | None:
    """Return why the kernels in `folder` must not be loaded, or None."""
    try:
        folder.stat()  # If it were missing during the next test, another user could still create it.
        why_unsafe = trust.why_unsafe_installation if folder == BUNDLED else trust.why_unsafe_cache
        if reason := why_unsafe(folder):
            return reason
        manifest = json.loads((folder / _MANIFEST).read_bytes())
        if manifest["interpreter"] != EXTENSION_SUFFIXES[0]:
            return "they were built for another Python interpreter"
        if manifest["sources"] != sources.linked_digest():
            return "they were built from other sources"
        for name, checksum in manifest["files"].items():
            if zlib.crc32((folder / name).read_bytes()) != checksum:
                return f"{name} is damaged"
    except OSError as error:
        return f"cannot read {error.filename}: {error.strerror}"
    except ValueError, LookupError, TypeError, AttributeError:
        return f"{_MANIFEST} is damaged"
    return None


def load(folder: Path) -> list[ModuleType]:
    """Return the kernel modules in `folder`. Raise `ImportError` if they are unusable."""
    if reason := why_unusable(folder):
        raise ImportError(reason)
    library = _run_file(folder / LIBRARY, "_kernels", {})
    if not library.is_supported():
        raise ImportError("this processor lacks the instructions of x86-64-v3, such as AVX2")
    members: dict[str, dict[str, object]] = {}
    for qualified_name, function in library.functions().items():
        module, _, name = qualified_name.partition(".")
        members.setdefault(module, {})[name] = function
    return [_module(folder, name, functions) for name, functions in members.items()]


def _module(folder: Path, short_name: str, functions: dict[str, object]) -> ModuleType:
    name, source = f"{kernels.__name__}.{short_name}", folder / f"{short_name}.py"
    if source.exists():
        return _run_file(source, name, functions)
    module = ModuleType(name)
    vars(module).update(functions)
    return module


def _run_file(path: Path, name: str, members: dict[str, object]) -> ModuleType:
    """Create a module from a file. It stays out of `sys.modules`, where its name means the numba source."""
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    vars(module).update(members)
    spec.loader.exec_module(module)
    return module
