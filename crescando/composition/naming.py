"""Resolve the process names that users pass to administrative commands."""

from collections.abc import Iterable

from crescando.errors import SpecError, nearest_name
from crescando.types import ProcessId

ProcessName = ProcessId | str
"""``ProcessId("storage", "s2", 1)``, ``"storage/s2#1"``, ``"storage/s2"`` or ``"s2"``."""


def identify(name: ProcessName, known: Iterable[ProcessId], among: str = "") -> ProcessId:
    """Return the process with a name; the latest incarnation, unless the name specifies one.

    Raises `SpecError` if there is none. `among` describes `known` in that error's message.
    """
    processes = sorted(known, key=lambda process: process.incarnation, reverse=True)
    for process in processes:
        if name == process or str(name) in (str(process), f"{process.role}/{process.node}", process.node):
            return process
    names = tuple(sorted({f"{process.role}/{process.node}" for process in processes}))
    nearest = nearest_name(str(name), names)
    hint = f"did you mean {nearest}?" if nearest else f"available: {', '.join(names)}"
    raise SpecError(f"no process {among}{' ' if among else ''}is named {name}; {hint}")
