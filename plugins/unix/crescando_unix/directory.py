"""Socket files: permissions, stale files and long paths.

Files are addressed as ``/proc/self/fd/N/NAME``. This avoids the 107-byte limit on socket paths, and the
directory cannot be swapped between its check and its use.
"""

import asyncio
import fcntl
import os
import secrets
import socket
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

_FREE_PORTS = range(49152, 65536)
_LOCK_ATTEMPTS = 500
_LOCK_RETRY_S = 0.01


class SocketDirectory:
    """A directory of ``PORT.sock`` files, shared by `users`; raises `OSError` if it exists and is unsafe."""

    def __init__(self, path: Path, users: frozenset[int]) -> None:
        self._path = path
        self._users = users
        self._is_shared = len(users) > 1
        with suppress(FileNotFoundError):
            os.close(self._open(os.O_PATH))

    async def listen(self, port: int, cleanup: ExitStack) -> tuple[socket.socket, int]:
        """Return a listening socket and its port, a free one for 0. Closing `cleanup` removes its file."""
        with _naming(self._path):
            with suppress(FileExistsError):
                self._path.mkdir(0o700, parents=True)
                if self._is_shared:
                    self._path.chmod(0o711)
            directory = self._open(os.O_RDONLY)
            cleanup.callback(os.close, directory)
            # A socket that is bound but not yet listening looks stale to another process.
            await _lock(directory)
        try:
            port = port or _free_port(directory)
            file = _file(directory, port)
            with _naming(self._path / file.name), ExitStack() as on_error:
                if not _reclaim(file):
                    raise OSError("the address is in use; stop its process or choose another port")
                listener = on_error.enter_context(socket.socket(socket.AF_UNIX))
                listener.bind(str(file))
                cleanup.callback(_remove, file, file.lstat())
                file.chmod(0o666 if self._is_shared else 0o600)
                listener.listen(socket.SOMAXCONN)
                on_error.pop_all()
            return listener, port
        finally:
            fcntl.flock(directory, fcntl.LOCK_UN)

    def connect(self, port: int) -> socket.socket:
        """Return a connected, non-blocking socket."""
        with _naming(self._path / f"{port}.sock"):
            directory = self._open(os.O_PATH)
            try:
                return _connect(_file(directory, port))
            finally:
                os.close(directory)

    def _open(self, flags: int) -> int:
        if self._path.is_symlink():
            raise OSError(f"the socket directory {self._path} is a symbolic link; name its target")
        directory = os.open(self._path, flags | os.O_DIRECTORY | os.O_NOFOLLOW)
        status = os.fstat(directory)
        if status.st_uid not in self._users | {0}:
            problem = f"belongs to user {status.st_uid}; choose another or add the user to the option 'users'"
        elif status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            problem = "is writable by other users; choose a private one or run chmod go-w on it"
        else:
            return directory
        os.close(directory)
        raise PermissionError(f"the socket directory {self._path} {problem}")


@contextmanager
def _naming(path: Path) -> Iterator[None]:
    """Add the real path to errors, since callers know only host and port."""
    try:
        yield
    except OSError as error:
        raise type(error)(f"{path}: {error.strerror or error}") from error


async def _lock(directory: int) -> None:
    for _ in range(_LOCK_ATTEMPTS):
        with suppress(BlockingIOError):
            fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        await asyncio.sleep(_LOCK_RETRY_S)
    raise OSError("another process keeps the directory locked; stop it or choose another directory")


def _file(directory: int, port: int) -> Path:
    return Path(f"/proc/self/fd/{directory}/{port}.sock")


def _free_port(directory: int) -> int:
    # A random start keeps the clients of a stopped store from reaching the next one.
    start = secrets.randbelow(len(_FREE_PORTS))
    for offset in range(len(_FREE_PORTS)):
        port = _FREE_PORTS[start - offset]
        with suppress(FileExistsError):
            if _reclaim(_file(directory, port)):
                return port
    raise OSError("the socket directory has no free port; choose another directory")


def _connect(file: Path) -> socket.socket:
    # A Unix socket connects or fails at once; EAGAIN means a full backlog, not a connection in progress.
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.setblocking(False)
        connection.connect(str(file))
    except OSError:
        connection.close()
        raise
    return connection


def _reclaim(file: Path) -> bool:
    """Remove a socket file without a listener, and return whether the name is free."""
    try:
        if not stat.S_ISSOCK(file.lstat().st_mode):
            raise FileExistsError("the file is not a socket; move it or choose another port")
        with suppress(BlockingIOError):
            _connect(file).close()
    except FileNotFoundError, ConnectionRefusedError:
        file.unlink(missing_ok=True)
        return True
    return False


def _remove(file: Path, bound: os.stat_result) -> None:
    with suppress(OSError):
        if os.path.samestat(file.lstat(), bound):
            file.unlink()
