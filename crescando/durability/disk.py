"""File operations under one data directory, behind an interface that the simulator also implements."""

from __future__ import annotations

import os
import shutil
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

from crescando.errors import DiskError


class ReadableDisk(Protocol):
    """Read access to a data directory. Paths are relative, with forward slashes; errors are `DiskError`."""

    def describe(self, path: str) -> str:
        """Return a path as error messages show it."""
        ...

    def names(self, path: str) -> list[str]:
        """Return the sorted entries of a directory; none if it does not exist."""
        ...

    def read(self, path: str) -> bytes:
        """Return the content of a file."""
        ...


class Disk(ReadableDisk, Protocol):
    """Write access. Everything except `append` is durable when it returns."""

    def write(self, path: str, data: bytes | memoryview) -> None:
        """Create or replace a file atomically, with any missing parent directories."""
        ...

    def append(self, path: str, data: bytes | bytearray, *, sync: bool) -> None:
        """Append to an existing file; with `sync`, the whole file is durable on return."""
        ...

    def link(self, source: str, target: str) -> None:
        """Make an immutable file available under a second name."""
        ...

    def move(self, source: str, target: str) -> None:
        """Rename a directory atomically; the target's parent must exist."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file or a directory tree, if it exists."""
        ...


TEMP_SUFFIX = ".tmp"
"""Suffix of a file that `Disk.write` has not renamed yet."""

_APPEND = os.O_WRONLY | os.O_APPEND | getattr(os, "O_BINARY", 0)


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

    def link(self, source: str, target: str) -> None:
        self._files[target] = self._files[source]

    def move(self, source: str, target: str) -> None:
        for name in [name for name in self._files if name.startswith(f"{source}/")]:
            self._files[target + name[len(source) :]] = self._files.pop(name)

    def remove(self, path: str) -> None:
        self._files = {x: data for x, data in self._files.items() if not f"{x}/".startswith(f"{path}/")}


class LocalDisk:
    """A `Disk` on the local file system.

    After one failed write it refuses all others: a later fsync can succeed although data was dropped.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self._prefix = f"{root}/"
        self._refusal: DiskError | None = None
        self._mutex = threading.RLock()

    def describe(self, path: str) -> str:
        return str(self.root / path)

    def names(self, path: str) -> list[str]:
        with self._reading(path), suppress(FileNotFoundError, NotADirectoryError):
            return sorted(os.listdir(self.root / path))
        return []

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        with self._reading(path), (self.root / path).open("rb") as file:
            file.seek(offset)
            return file.read(size)

    def write(self, path: str, data: bytes | memoryview) -> None:
        with self._writing(path):
            target, temporary = self.root / path, self.root / (path + TEMP_SUFFIX)
            make_directory(target.parent)
            with temporary.open("wb") as file:
                file.write(data)
                file.flush()
                _sync(file.fileno())
            temporary.replace(target)
            _sync_directory(target.parent)

    def append(self, path: str, data: bytes | bytearray, *, sync: bool) -> None:
        # This is `_writing` without the cost of a context manager, which every commit would pay.
        with self._mutex:
            if self._refusal is not None:
                raise self._refusal
            try:
                # Opening each time detects a log that was deleted under a running store.
                descriptor = os.open(self._prefix + path, _APPEND)
                try:
                    n_written = os.write(descriptor, data)
                    while n_written < len(data):
                        n_written += os.write(descriptor, memoryview(data)[n_written:])
                    if sync:
                        _sync(descriptor)
                finally:
                    os.close(descriptor)
            except OSError as error:
                self._refusal = unwritable(self.describe(path), error)
                raise self._refusal from error

    def link(self, source: str, target: str) -> None:
        with self._writing(target):
            path = self.root / target
            make_directory(path.parent)
            try:
                os.link(self.root / source, path)
            except OSError:  # The file system has no hard links.
                self.write(target, self.read(source))
            _sync_directory(path.parent)

    def move(self, source: str, target: str) -> None:
        with self._writing(target):
            (self.root / source).rename(self.root / target)
            _sync_directory((self.root / target).parent)
            _sync_directory((self.root / source).parent)

    def remove(self, path: str) -> None:
        with self._writing(path):
            target = self.root / path
            if target.is_dir():
                shutil.rmtree(target)
            else:
                target.unlink(missing_ok=True)
            _sync_directory(target.parent)

    def close(self) -> None:
        """Wait for the write in progress and refuse later ones, so that the directory can be unlocked."""
        with self._mutex:
            self._refusal = DiskError(str(self.root), "the store is closed")

    @contextmanager
    def _reading(self, path: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise DiskError(
                self.describe(path), f"cannot be read: {error.strerror}; restore the file or its permissions"
            ) from error

    @contextmanager
    def _writing(self, path: str) -> Iterator[None]:
        with self._mutex:
            if self._refusal is not None:
                raise self._refusal
            try:
                yield
            except OSError as error:
                self._refusal = unwritable(self.describe(path), error)
                raise self._refusal from error


def unwritable(path: str, error: OSError) -> DiskError:
    """Return the error for a failed write."""
    return DiskError(
        path, f"cannot be written: {error.strerror}; check free space and permissions, then reopen the store"
    )


def damaged(source: ReadableDisk, path: str, problem: str) -> DiskError:
    """Return the error for a corrupt or missing file."""
    return DiskError(source.describe(path), f"{problem}; restore the data directory from a backup")


def make_directory(path: Path) -> None:
    """Create a directory and its parents durably, accessible to the owner only."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        _sync_directory(path.parent)


def _sync(descriptor: int) -> None:
    if sys.platform == "darwin":
        import fcntl

        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)  # fsync leaves data in the drive's cache there.
    else:
        os.fsync(descriptor)


def _sync_directory(path: Path) -> None:
    if sys.platform != "win32":
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
