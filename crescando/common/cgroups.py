"""Read the limits that a container or service manager has set for this process."""

import math
import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

ROOT = Path("/")


def directories(controller: str, root: Path = ROOT) -> Iterator[Path]:
    """Yield the directories of this process's cgroup (v1 or v2) and of its ancestors."""
    for line in read(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and controller not in controllers.split(","):
            continue
        mount = root / "sys/fs/cgroup" / (controllers and controller)
        # A container may mount its own cgroup as the root, which is the last ancestor.
        own = PurePosixPath(path.lstrip("/"))
        yield from (mount / group for group in (own, *own.parents))


def cpu_quotas(root: Path = ROOT) -> Iterator[float]:
    """Yield each quota as a number of cores."""
    for group in directories("cpu", root):
        words = read(group / "cpu.max").split()
        words = words or [read(group / name).strip() for name in ("cpu.cfs_quota_us", "cpu.cfs_period_us")]
        if len(words) == 2 and all(each.isdigit() and int(each) for each in words):
            yield int(words[0]) / int(words[1])


def usable_cores() -> int:
    """Return the cores that the affinity mask and the quota allow. More threads would only be throttled."""
    affinity = getattr(os, "sched_getaffinity", None)
    n_cores = len(affinity(0)) if affinity is not None else os.cpu_count() or 1
    return min([n_cores, *map(math.ceil, cpu_quotas())])


def read(path: Path) -> str:
    """Return the contents of a file of the kernel, or an empty string if it is missing."""
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
