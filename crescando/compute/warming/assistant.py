"""A second compiler process, which takes the last modules while the first works through the others."""

import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

from crescando.common.cgroups import usable_cores
from crescando.common.children import python_command
from crescando.compute.warming.cache import ASSISTANT
from crescando.compute.warming.sources import LAST

MODULES = tuple(f"{name}_compiled" for name in LAST)
"""The last modules, which take about as long as all others together."""


class Assistant(ExitStack):
    """Compiles the `MODULES` that `directory` lacks, if there is a second core.

    It works in a subdirectory, where it resumes after an interruption.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory = directory
        self._own = directory / ASSISTANT
        self._child: subprocess.Popen[bytes] | None = None
        missing = [name for name in MODULES if not any(directory.glob(f"{name}.*"))]
        if missing and usable_cores() > 1:
            with suppress(OSError):
                command = python_command("crescando.warming", str(self._own), "--only", *missing)
                self._child = self.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL))
                self.callback(self._child.kill)

    def deliver(self, name: str) -> None:
        """Wait for a module if it is one of `MODULES`, and move its files. After a failure it has none."""
        if name in MODULES and self._child is not None and self._child.wait() == 0:
            for path in self._own.glob(f"{name}.*"):
                path.replace(self._directory / path.name)
