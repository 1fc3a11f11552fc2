"""The check that a path given by a user names a local file or directory."""

import os
import re
from pathlib import Path

from crescando.errors import SpecError

_URL = re.compile(r"[A-Za-z][A-Za-z0-9+.-]+:/|.*://")
"""One slash suffices: `Path` reduces ``s3://bucket`` to ``s3:/bucket``, and ``dbfs:/data`` has only one."""


def is_url(path: str | os.PathLike[str]) -> bool:
    """Return whether a path is really a URL, whose scheme the file system would take for a folder."""
    return _URL.match(os.fspath(path)) is not None


def local_path(path: str | os.PathLike[str], what: str) -> Path:
    """Return a path with ``~`` expanded. Raise `SpecError`, which names it as `what`, if it is a URL."""
    if is_url(path):
        # The rest of a URL can contain a password.
        scheme = os.fspath(path).partition(":")[0]
        raise SpecError(f"{what} is a URL ({scheme}://...), which is not supported; specify a local path")
    return Path(path).expanduser()
