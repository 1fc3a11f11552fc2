"""The contract of a rival: a store or library that is given the same rows and the same work.

Rules of the file: a rival offers every way in which it could do a batch, and the
contest keeps to the one that is fastest there. Nothing of it is tuned down; what
it does not do, compared with us, it says itself.
"""

from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any, ClassVar

import pyarrow as pa

Ways = Mapping[str, Callable[[Any], Any]]
"""Ways to do a batch, by name; each gives the same answer."""


class Rival:
    """One rival, without rows until `load`.

    Attributes
    ----------
    name, package : str
        And where to get it.
    module : str
        What must be importable.
    lacks : str
        What it does not do.
    """

    name: ClassVar[str]
    module: ClassVar[str]
    package: ClassVar[str]
    lacks: ClassVar[str]

    def available(self) -> str:
        """Give "" if it can run here, else why not."""
        try:
            import_module(self.module)
        except ImportError as error:
            return f"{error}; install {self.package}"
        return ""

    def version(self) -> str:
        """Give the version."""
        return str(getattr(import_module(self.module), "__version__", "?"))

    def load(self, table: pa.Table) -> None:
        """Take in the rows."""
        raise NotImplementedError

    def close(self) -> None:
        """Free everything; harmless when there is nothing."""
