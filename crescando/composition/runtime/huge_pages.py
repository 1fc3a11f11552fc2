"""Move a server's functions and classes into huge pages, on Linux.

A short statement runs hundreds of functions once each. They are scattered over the heap, so nearly every call
misses the processor's cache of address translations, which is particularly slow in a virtual machine. A few
dozen huge pages hold them all.
"""

import ctypes
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

SETTINGS = Path("/sys/kernel/mm/transparent_hugepage")

PAGE_BYTES = 2 << 20
"""Other systems have far larger huge pages, which would waste memory."""

CHECK_S = 1.0
"""The interval at which new imports are looked for, since statements import their code at the first use."""

_MADV_COLLAPSE = 25

Collapse = Callable[[int], object]
"""Replaces the small pages at an aligned address by a huge one, if it can."""


@contextmanager
def code_in_huge_pages() -> Iterator[None]:
    """Move the imported code, and any that the block imports, in a background thread."""
    if not are_allowed(SETTINGS):
        yield
        return
    stop = threading.Event()
    arguments = stop, _collapse, CHECK_S
    thread = threading.Thread(target=follow_imports, args=arguments, name="crescando-pages", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def are_allowed(settings: Path) -> bool:
    """Return whether the system has suitable huge pages. The kernel would ignore the setting ``never``."""
    try:
        mode, n_bytes = (settings / "enabled").read_text(), int((settings / "hpage_pmd_size").read_text())
    except OSError, ValueError:
        return False
    return "[never]" not in mode and n_bytes == PAGE_BYTES


def follow_imports(stop: threading.Event, collapse: Collapse, check_s: float) -> None:
    """Collapse the pages of all modules whenever their number has changed."""
    n_modules = 0
    while not stop.wait(check_s):
        if n_modules != len(sys.modules):
            n_modules = len(sys.modules)
            for address in _pages_of_modules():
                collapse(address)


def _pages_of_modules() -> set[int]:
    """Return the addresses of the huge pages that would hold the modules' global objects."""
    addresses: set[int] = set()
    for module in sys.modules.copy().values():
        if type(module) is ModuleType:  # Any access to a lazy module would import it.
            addresses.update(id(each) & -PAGE_BYTES for each in vars(module).copy().values())
    return addresses


def _collapse(address: int) -> None:
    # Only a hint: it fails before Linux 6.1, if the page is partly unmapped, or if no huge page is free.
    ctypes.CDLL(None).madvise(ctypes.c_void_p(address), ctypes.c_size_t(PAGE_BYTES), _MADV_COLLAPSE)
