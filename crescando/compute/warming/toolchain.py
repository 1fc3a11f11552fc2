"""The programs and headers that linking the kernels requires."""

import os
import shlex
import shutil
import sys
import sysconfig
from pathlib import Path


def c_compiler() -> list[str]:
    """Return the command of the C compiler, which also runs the linker."""
    return shlex.split(os.environ.get("CC", "")) or ["cc"]


def cpp_compiler() -> list[str]:
    """Return the command of the C++ compiler."""
    return shlex.split(os.environ.get("CXX", "")) or ["c++"]


def missing() -> str | None:
    """Return what this machine lacks for linking, or None."""
    if sys.platform != "linux":
        return "Linux"
    for language, command in ("C", c_compiler()), ("C++", cpp_compiler()):
        if shutil.which(command[0]) is None:
            return f"a {language} compiler ({command[0]})"
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        return "Python's header files"
    return None
