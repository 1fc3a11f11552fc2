"""File operations under one data directory, behind an interface that the simulator also implements."""

import errno
import os
import sys
from collections.abc import Iterator, Sequence
from typing import Protocol

from crescando.common.threads import Future
from crescando.errors import DiskError


class ReadableDisk(Protocol):
    """Read access to a data directory. Paths are relative, with forward slashes; errors are `DiskError`."""

    def describe(self, path: str) -> str:
        """Return a path as error messages show it."""
        ...

    def names(self, path: str) -> list[str]:
        """Return the sorted entries of a directory; none if it does not exist."""
        ...

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        """Return the content of a file, or at most `size` bytes of it."""
        ...


class Disk(ReadableDisk, Protocol):
    """Write access. Everything except `append` is durable when it returns."""

    def write(self, path: str, data: bytes | memoryview) -> None:
        """Create or replace a file atomically, with any missing parent directories."""
        ...

    def append(self, path: str, data: bytes | bytearray, *, sync: bool) -> None:
        """Append to an existing file; with `sync`, the whole file is durable on return."""
        ...

    def require_room(self, path: str, n_bytes: int) -> None:
        """Fail like a write if so many bytes of new rows would take space that the disk keeps in reserve."""
        ...

    def link(self, source: str, target: str, names: Sequence[str]) -> None:
        """Make some immutable files of one directory available in another."""
        ...

    def move(self, source: str, target: str) -> None:
        """Rename a directory atomically; the target's parent must exist."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file or a directory tree, if it exists."""
        ...

    def offload(self, steps: Iterator[None]) -> Future[None] | None:
        """Run steps in the disk's thread, after any earlier ones. Return None if it has no thread."""
        ...


TEMP_SUFFIX = ".tmp"
"""Suffix of a file that `Disk.write` has not renamed yet."""

_UNSUPPORTED = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)
"""How the file systems of macOS, such as SMB and WebDAV, report that they lack ``F_FULLFSYNC``."""


class MemoryDisk:
    """A `Disk` whose files last as long as the object."""

    def __init__(self) -> None:
        self._files: dict[str, bytes] = {}

    def describe(self, path: str) -> str:
        return f"{path} in memory"

    def names(self, path: str) -> list[str]:
        prefix = f"{path}/" if path else ""
        return sorted({x[len(prefix) :].partition("/")[0] for x in self._files if x.startswith(prefix)})

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        if path not in self._files:
            raise DiskError(self.describe(path), "does not exist")
        return self._files[path][offset : None if size < 0 else offset + size]

    def write(self, path: str, data: bytes | memoryview) -> None:
        self._files[path] = bytes(data)

    def append(self, path: str, data: bytes | bytearray, *, sync: bool) -> None:
        self._files[path] += data

    def require_room(self, path: str, n_bytes: int) -> None:
        return None

    def link(self, source: str, target: str, names: Sequence[str]) -> None:
        for name in names:
            self._files[f"{target}/{name}"] = self._files[f"{source}/{name}"]

    def move(self, source: str, target: str) -> None:
        for name in [name for name in self._files if name.startswith(f"{source}/")]:
            self._files[target + name[len(source) :]] = self._files.pop(name)

    def remove(self, path: str) -> None:
        self._files = {x: data for x, data in self._files.items() if not f"{x}/".startswith(f"{path}/")}

    def offload(self, steps: Iterator[None]) -> None:
        return None


class UnwritableError(DiskError):
    """A write has failed, although the files may be readable."""

    is_full = False


def unwritable(path: str, error: OSError) -> UnwritableError:
    """Return the error for a failed write."""
    failure = UnwritableError(
        path, f"cannot be written: {error.strerror}; check free space and permissions, then reopen the store"
    )
    failure.is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
    return failure


def damaged(source: ReadableDisk, path: str, problem: str) -> DiskError:
    """Return the error for a corrupt or missing file."""
    return DiskError(source.describe(path), f"{problem}; restore the data directory from a backup")


def sync_file(descriptor: int) -> None:
    """Make the content of an open file durable."""
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)  # fsync leaves data in the drive's cache there.
        except OSError as error:
            # After an I/O error, fsync could succeed although the data was dropped.
            if error.errno not in _UNSUPPORTED:
                raise
            os.fsync(descriptor)
    else:
        os.fsync(descriptor)


def sync_directory(path: str, dir_fd: int | None = None) -> None:
    """Make the entries of a directory durable."""
    if sys.platform != "win32":
        descriptor = os.open(path, os.O_RDONLY, dir_fd=dir_fd)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
