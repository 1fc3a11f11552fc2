"""Build the command for a Python child process that does not import from the working directory.

``python -m`` puts the working directory first on the module path, where a stray ``platform.py`` would
run. The child executes this file as a script instead. The script loads the parent's copy of the package
by location, so an uninstalled checkout works without adding its folder to the path.
"""

import importlib.util
import runpy
import sys
from pathlib import Path

_SCRIPT = Path(__file__).resolve()


def python_command(module: str, *arguments: str) -> list[str]:
    """Return a command that runs `module` like ``python -m``, with this process's copy of crescando."""
    return [sys.executable, "-P", str(_SCRIPT), module, *arguments]


def _run_module() -> None:
    spec = importlib.util.spec_from_file_location("crescando", _SCRIPT.parents[1] / "__init__.py")
    assert spec is not None
    assert spec.loader is not None
    package = sys.modules["crescando"] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(package)
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _run_module()
