"""The source files of the compiled kernels: their order and their digests."""

import functools
import hashlib
import re
from pathlib import Path

from crescando.compute import kernels

SOURCES = Path(kernels.__file__).resolve().parent

FIRST = (
    "program_columns",
    "program_groups",
    "program_probes",
    "programs",
    "comparing",
    "rows",
    "lookups",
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

_BOXING = Path(__file__).with_name("boxing.py")
_LINKER = Path(__file__).with_name("linking")
_IMPORTED = re.compile(rb"\nfrom crescando\.compute\.kernels\.(\w+) import")


def source_digest(*modules: str) -> str:
    """Return a digest of kernel modules and the sources whose code numba copies into them."""
    sources = {_BOXING.name: _BOXING.read_bytes()}
    pending = list(modules)
    while pending:
        if (name := pending.pop()) not in sources:
            sources[name] = (SOURCES / f"{name}.py").read_bytes()
            pending += [each.decode() for each in _IMPORTED.findall(sources[name])]
    return hashlib.blake2b(repr(sorted(sources.items())).encode(), digest_size=8).hexdigest()


@functools.cache
def kernels_digest() -> str:
    """Return the digest of all compiled modules."""
    return source_digest(*compiled_modules())


def linked_digest() -> str:
    """Return a digest of all that a linked library is built from: the kernels and the linker."""
    linker = sorted(path for path in _LINKER.iterdir() if path.suffix in (".py", ".c"))
    contents = b"".join([kernels_digest().encode(), *(path.read_bytes() for path in linker)])
    return hashlib.blake2b(contents, digest_size=8).hexdigest()


def compiled_modules() -> list[str]:
    """Return the names of the modules that hold compiled kernels, the most used first."""
    names = sorted(path.stem for path in SOURCES.glob("*_compiled.py"))
    return sorted(names, key=_place_of)


def _place_of(module: str) -> int:
    name = module.removesuffix("_compiled")
    return len(FIRST) + 1 + LAST.index(name) if name in LAST else (*FIRST, name).index(name)
