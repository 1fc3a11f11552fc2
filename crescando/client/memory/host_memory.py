"""Read the memory limit of this process, and how much of it is free."""

import ctypes
import mmap
import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

from crescando.common.cgroups import ROOT, directories, read
from crescando.compute.columns import pages
from crescando.errors import ConfigError

VARIABLE, QUERY_VARIABLE = "CRESCANDO_MEMORY", "CRESCANDO_QUERY_MEMORY"
"""The limit of the process, and that of DuckDB within it."""

_STATM = "/proc/self/statm"

_CGROUP_FILES = "memory.max", "memory.high", "memory.limit_in_bytes"

_SIZE = re.compile(r"(?ai)([1-9]\d{0,5}(?:\.\d+)?) ?([MGT])(i?)B")


class Room(NamedTuple):
    """The size that the process can reach under its limit and ``ulimit``, and the bytes that remain."""

    limit_bytes: int
    free_bytes: int


def size_in(variable: str) -> int | None:
    """Return the size in an environment variable, if that is set."""
    if not (size := os.environ.get(variable)):
        return None
    if not (found := _SIZE.fullmatch(size)):
        raise ConfigError(f"{variable} is {size!r}; set it to a size such as 512MiB or 4GB")
    return int(float(found[1]) * (1024 if found[3] else 1000) ** (2 + "MGT".index(found[2].upper())))


def check_settings() -> None:
    """Raise `ConfigError` if a variable is malformed, or if the process already exceeds its limit."""
    size_in(QUERY_VARIABLE)
    if (limit := size_in(VARIABLE)) is not None and (used := _anonymous_bytes() or 0) > limit:
        raise ConfigError(
            f"{VARIABLE} is {os.environ[VARIABLE]!r}, but the process needs {used >> 20} MiB without any "
            "rows; raise it"
        )


def spare_address_space() -> None:
    """Let large arrays reserve address space only if that is free. Arrow must not have been imported yet."""
    if any(True for _ in unused_rlimits()):
        os.environ.setdefault("ARROW_DEFAULT_MEMORY_POOL", "system")  # Its own reserves a gibibyte at once.
    else:
        with suppress(OSError):
            pages.may_reserve = Path("/proc/sys/vm/overcommit_memory").read_text().strip() != "2"


def _anonymous_bytes() -> int | None:
    """Return the resident memory without the pages of files, which the system can drop at any time."""
    try:
        descriptor = os.open(_STATM, os.O_RDONLY)
    except OSError:
        return None
    try:
        _, resident, mapped, *_ = os.read(descriptor, 256).split()
    finally:
        os.close(descriptor)
    return (int(resident) - int(mapped)) * mmap.PAGESIZE


def limit_bytes() -> int:
    """Return `VARIABLE`, or else four fifths of the RAM or of the cgroup's limit, whichever is less."""
    return size_in(VARIABLE) or _host_bytes()


@cache
def _host_bytes() -> int:
    return min([physical_bytes(), *cgroup_limits()]) * 4 // 5  # The rest absorbs what no claim covers.


def room() -> Room:
    """Measure the process. Without ``/proc`` its use is unknown, and half of the limit counts as free."""
    limit = limit_bytes()
    used = _anonymous_bytes() or limit // 2
    free = min([limit - used, *unused_rlimits()])
    return Room(used + free, free)


def physical_bytes() -> int:
    """Return the size of the host's RAM."""
    if sys.platform == "win32":
        # MEMORYSTATUSEX: the structure's size comes first, the total RAM in its second 64-bit word.
        status = (ctypes.c_uint64 * 8)(64)
        ctypes.windll.kernel32.GlobalMemoryStatusEx(status)
        return int(status[1])
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def cgroup_limits(root: Path = ROOT) -> Iterator[int]:
    """Yield the memory limits of this process's cgroup (v1 or v2) and of its ancestors."""
    for group in directories("memory", root):
        values = (read(group / name).strip() for name in _CGROUP_FILES)
        yield from (int(value) for value in values if value.isdigit())


def unused_rlimits() -> Iterator[int]:
    """Yield the bytes that remain under ``ulimit -v`` and ``ulimit -d``, where these are set."""
    if sys.platform != "win32":
        try:
            import resource
        except ImportError:
            return

        for kind, field in ((resource.RLIMIT_AS, "VmSize"), (resource.RLIMIT_DATA, "VmData")):
            limit, _ = resource.getrlimit(kind)
            if limit != resource.RLIM_INFINITY:
                lines = read(Path("/proc/self/status")).splitlines()
                status = dict(line.partition(":")[::2] for line in lines)
                yield max(0, limit - 1024 * int(status.get(field, "0").split()[0]))
