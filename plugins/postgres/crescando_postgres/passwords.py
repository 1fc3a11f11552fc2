"""Passwords from files and environment variables."""

import os
from pathlib import Path

from crescando.common.logs import get_logger
from crescando.common.text import utf8_text
from crescando.errors import SpecError

_PASSWORD_BYTES = 1024

_log = get_logger(__name__)


class Password:
    """The password in a file or else in an environment variable; `initial` is None if there is neither."""

    def __init__(self, path: str | None, variable: str) -> None:
        self.initial = os.environ.get(variable) if path is None else read_password(path)
        # A pipe, as from process substitution, can be read only once.
        self._path = path if path is not None and Path(path).expanduser().is_file() else None

    def current(self) -> str | None:
        """Read the file again."""
        return self.initial if self._path is None else read_password(self._path)


def read_password(path: str) -> str:
    """Return the content of a file, without a byte order mark and final line breaks."""
    try:
        with Path(path).expanduser().open("rb") as file:
            content = file.read(_PASSWORD_BYTES + 1)
    except OSError as error:
        raise SpecError(f"cannot read the password file {path}: {error.strerror}") from None
    if len(content) > _PASSWORD_BYTES:
        raise SpecError(f"the password file {path} is longer than {_PASSWORD_BYTES} bytes")
    password = utf8_text(content, f"the password file {path}").rstrip("\r\n")
    if password != password.strip() or "\n" in password:
        _log.warning(
            "the password file %s has surrounding spaces or several lines, which clients must send too", path
        )
    return password
