"""Directs numba to the kernel cache. Importing this module imports numba."""

from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, ClassVar

from numba.core import caching, config

from crescando.compute.warming.sources import SOURCES, source_digest

_digest = cache(source_digest)


class KernelLocator:
    """A numba cache locator that identifies a kernel by the contents of its sources, not their path or age.

    It declines every other function, so the application's own numba settings are unaffected.
    """

    directory: ClassVar[Path]

    def __init__(self, function: Callable[..., Any], source: Path) -> None:
        self._line = function.__code__.co_firstlineno
        self._py_file = str(source)  # Read by numba for its warnings.

    @classmethod
    def from_function(cls, function: Callable[..., Any], source: str) -> KernelLocator | None:
        """Return a locator if `function` is defined in the directory of the kernels."""
        path = Path(source).resolve()
        return cls(function, path) if path.parent == SOURCES else None

    def ensure_cache_path(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)

    def get_cache_path(self) -> str:
        return str(self.directory)

    def get_source_stamp(self) -> str:
        """Return a digest of the kernel's module and the kernel modules it imports; a change recompiles."""
        return _digest(Path(self._py_file).stem)

    def get_disambiguator(self) -> str:
        """Distinguish functions of one name."""
        return str(self._line)


def install(directory: Path) -> None:
    """Make numba keep the kernels in `directory`."""
    KernelLocator.directory = directory
    implementation: Any = caching.CacheImpl
    if KernelLocator not in implementation._locator_classes:
        implementation._locator_classes = [KernelLocator, *implementation._locator_classes]
        settings: Any = config
        if chosen := settings.CACHE_LOCATOR_CLASSES:  # If set, numba ignores `_locator_classes`.
            settings.CACHE_LOCATOR_CLASSES = f"{__name__}.{KernelLocator.__name__},{chosen}"
