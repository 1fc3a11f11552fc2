"""Data directories on the local file system.

Invariants:

- Every change is relative to the descriptor of a `DirectoryLock`, so it cannot reach another directory.
- A write succeeds only if the directory is still in place afterwards, so that the next start finds it.
- Files that were restored over the directory are detected before a write: by the marker, the manifests, and
  the identity and length of each log segment that is being appended to.
"""

import errno
import os
import shutil
import stat
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from posixpath import basename, dirname
from zlib import crc32

import msgspec

from crescando.common.threads import Future, Mutex
from crescando.composition.durability.disk import TEMP_SUFFIX, sync_directory, sync_file, unwritable
from crescando.composition.durability.format import MARKER
from crescando.composition.durability.lock import DirectoryLock, replaced
from crescando.composition.durability.manifest import MANIFEST
from crescando.composition.runtime.scan_threads import ScanThreads
from crescando.errors import DiskError

_APPEND = os.O_WRONLY | os.O_APPEND | getattr(os, "O_BINARY", 0)

RESERVE_BYTES = 2 << 20
"""The space that new rows leave unused, so that the store can still be opened to delete some."""

SMALL_FILE_BYTES = 64 << 10
"""Larger files, which are those of checkpoints, leave a quarter of the reserve."""

_Stamp = tuple[int, int, int] | None
"""The device, inode and change time of a file; None if it does not exist."""


class LocalSource:
    """A `ReadableDisk` for a directory that this process has not locked."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def describe(self, path: str) -> str:
        return str(self.root / path)

    def names(self, path: str) -> list[str]:
        with self._reading(path), suppress(FileNotFoundError, NotADirectoryError):
            if sys.platform == "win32":
                return sorted(os.listdir(self.root / path))
            descriptor = self._open(path, os.O_RDONLY | os.O_DIRECTORY)
            try:
                return sorted(os.listdir(descriptor))
            finally:
                os.close(descriptor)
        return []

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        with self._reading(path), open(path, "rb", opener=self._open) as file:
            file.seek(offset)
            return file.read(size)

    def _open(self, path: str, flags: int) -> int:
        return os.open(self.root / path, flags)

    @contextmanager
    def _reading(self, path: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise DiskError(
                self.describe(path), f"cannot be read: {error.strerror}; restore the file or its permissions"
            ) from error


class _OpenFile(msgspec.Struct):
    """A file that is being appended to, and the length that the appends have given it."""

    path: str
    descriptor: int
    identity: os.stat_result
    size: int


class LocalDisk(LocalSource):
    """A `Disk` in a locked directory.

    After one failed write it refuses all others: a later fsync can succeed although data was dropped.
    """

    def __init__(self, lock: DirectoryLock, thread: ScanThreads | None = None) -> None:
        super().__init__(lock.root)
        self.lock = lock
        self._thread = thread
        self._refusal: DiskError | None = None
        self._mutex = Mutex()
        self._open_files: dict[str, _OpenFile] = {}  # At most one for each subdirectory.
        self._root_path, self._marker_path = str(self.root), str(self.root / MARKER)
        self._stamps: dict[str, _Stamp] = {}  # Of those two paths, as of their last `_verify`.
        with self._reading(MARKER):
            self._marker_checksum = self._checksum(MARKER)
        self._manifest_checksums: dict[str, int] = {}
        self._reserve_bytes = 0

    def keep_reserve(self) -> None:
        """Leave some space unused from now on. A nearly full disk must still take the deletion of rows."""
        with suppress(OSError):
            self._reserve_bytes = min(RESERVE_BYTES, shutil.disk_usage(self.root).total // 8)

    def require_room(self, path: str, n_bytes: int) -> None:
        with self._writing(path):
            self._require_space(n_bytes, self._reserve_bytes)

    def forget_failure(self) -> None:
        """Accept writes again. The caller must discard all that it has built on this disk, and recover."""
        self._refusal = None

    def write(self, path: str, data: bytes | memoryview) -> None:
        with self._writing(path):
            self._make_directory(dirname(path))
            if len(data) > SMALL_FILE_BYTES:
                self._require_space(len(data), self._reserve_bytes // 4)
            descriptor = self._create(path + TEMP_SUFFIX)
        try:  # Without the mutex, so that the log does not wait for a checkpoint.
            with open(descriptor, "wb") as file:
                file.write(data)
                file.flush()
                sync_file(descriptor)
        except OSError as error:
            raise self._refuse(path, error) from error
        with self._writing(path):
            self._rename(path + TEMP_SUFFIX, path)
            if path == MARKER:
                self._marker_checksum = crc32(data)
            elif basename(path) == MANIFEST:
                self._manifest_checksums[path] = crc32(data)
            self._sync_directory(dirname(path))
            self._check(self._root_path)

    def append(self, path: str, data: bytes | bytearray, *, sync: bool) -> None:
        # This is `_writing` without the cost of a context manager, which every commit would pay.
        with self._mutex:
            if self._refusal is not None:
                raise self._refusal
            try:
                self._check(self._marker_path)
                file = self._file_to_append(path)
                self._check_file(file)
                n_written = os.write(file.descriptor, data)
                while n_written < len(data):
                    n_written += os.write(file.descriptor, memoryview(data)[n_written:])
                file.size += n_written
                if sync:
                    sync_file(file.descriptor)
                self._check(self._root_path)
            except (OSError, DiskError) as error:
                raise self._refuse(path, error) from error

    def link(self, source: str, target: str, names: Sequence[str]) -> None:
        with self._writing(target):
            self._make_directory(target)
            root = self.lock.descriptor
            for name in names:
                old, new = f"{source}/{name}", f"{target}/{name}"
                try:
                    os.link(self.lock.locate(old), self.lock.locate(new), src_dir_fd=root, dst_dir_fd=root)
                except OSError:  # The file system has no hard links.
                    self.write(new, self.read(old))
            self._sync_directory(target)

    def move(self, source: str, target: str) -> None:
        with self._writing(target):
            self._rename(source, target)
            self._sync_directory(dirname(target))
            self._sync_directory(dirname(source))

    def remove(self, path: str) -> None:
        with self._writing(path):
            self._forget(path)
            if self._is_directory(path):
                shutil.rmtree(self.lock.locate(path), dir_fd=self.lock.descriptor)
            else:
                with suppress(FileNotFoundError):
                    os.unlink(self.lock.locate(path), dir_fd=self.lock.descriptor)
            if path == MARKER:
                self._marker_checksum = None
            self._sync_directory(dirname(path))

    def offload(self, steps: Iterator[None]) -> Future[None] | None:
        if self._thread is None:
            return None
        future = Future[None]()

        def finish(_: object, error: Exception | None) -> None:
            if error is None:
                future.set_result(None)
            else:
                future.set_exception(error)

        self._thread.submit(lambda: list(steps), finish)
        return future

    def close(self) -> None:
        """Refuse all further changes, so that the directory can be unlocked."""
        with self._mutex:
            self._refusal = DiskError(str(self.root), "the store is closed")
            while self._open_files:
                # A network file system may report a failed write again here.
                with suppress(OSError):
                    os.close(self._open_files.popitem()[1].descriptor)

    # Operations relative to the locked directory.

    def _open(self, path: str, flags: int) -> int:
        return os.open(self.lock.locate(path), flags, 0o666, dir_fd=self.lock.descriptor)

    def _create(self, path: str) -> int:
        with suppress(FileNotFoundError):
            os.unlink(self.lock.locate(path), dir_fd=self.lock.descriptor)
        return self.lock.ownership.create_file(self.lock.locate(path))

    def _require_space(self, n_bytes: int, spare_bytes: int) -> None:
        if spare_bytes and shutil.disk_usage(self.root).free - n_bytes < spare_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _is_directory(self, path: str) -> bool:
        with suppress(FileNotFoundError):
            return stat.S_ISDIR(os.stat(self.lock.locate(path), dir_fd=self.lock.descriptor).st_mode)
        return False

    def _make_directory(self, path: str) -> None:
        if path and not self._is_directory(path):
            self._make_directory(dirname(path))
            self.lock.ownership.create_directory(self.lock.locate(path))
            self._sync_directory(dirname(path))

    def _sync_directory(self, path: str) -> None:
        sync_directory(self.lock.locate(path), self.lock.descriptor)

    def _rename(self, source: str, target: str) -> None:
        self._forget(source)
        self._forget(target)
        root = self.lock.descriptor
        os.replace(self.lock.locate(source), self.lock.locate(target), src_dir_fd=root, dst_dir_fd=root)

    def _file_to_append(self, path: str) -> _OpenFile:
        folder = path.rpartition("/")[0]
        file = self._open_files.get(folder)
        if file is not None and file.path == path:
            return file
        if file is not None:
            self._forget(file.path)
        descriptor = self._open(path, _APPEND)
        status = os.fstat(descriptor)
        file = self._open_files[folder] = _OpenFile(path, descriptor, status, status.st_size)
        return file

    def _forget(self, path: str) -> None:
        """Stop checking a file or a directory tree that this disk is about to change."""
        for folder, file in list(self._open_files.items()):
            if _is_within(file.path, path):
                del self._open_files[folder]
                os.close(file.descriptor)
        for manifest in list(self._manifest_checksums):
            if _is_within(manifest, path):
                del self._manifest_checksums[manifest]

    # Checks that the directory is still the one that was locked.

    def _check(self, path: str) -> None:
        """Run `_verify` if the directory or the marker has changed in any way; this costs one `stat`."""
        stamp = _stamp(path)
        if stamp is None or stamp != self._stamps.get(path):
            self._verify()
            self._stamps[path] = stamp

    def _verify(self) -> None:
        """Compare identities and contents; new permissions, owners and times do no harm."""
        self.lock.check()
        if self._checksum(MARKER) != self._marker_checksum:
            raise replaced(self.root)
        for path, checksum in self._manifest_checksums.items():
            if self._checksum(path) != checksum:
                raise replaced(self.root)
        for file in self._open_files.values():
            self._check_file(file)

    def _check_file(self, file: _OpenFile) -> None:
        status = os.stat(f"{self._root_path}/{file.path}")
        if status.st_size != file.size or not os.path.samestat(status, file.identity):
            raise replaced(self.root)

    def _checksum(self, path: str) -> int | None:
        with suppress(FileNotFoundError), open(path, "rb", opener=self._open) as file:
            return crc32(file.read())
        return None

    @contextmanager
    def _writing(self, path: str) -> Iterator[None]:
        with self._mutex:
            if self._refusal is not None:
                raise self._refusal
            try:
                self.lock.check()
                self._check(self._marker_path)
                yield
            except (OSError, DiskError) as error:
                raise self._refuse(path, error) from error

    def _refuse(self, path: str, error: OSError | DiskError) -> DiskError:
        """Return the error with which this write and all later ones fail."""
        if isinstance(error, DiskError):
            self._refusal = DiskError(error.path, error.problem)
        elif isinstance(error, FileNotFoundError | NotADirectoryError):
            self._refusal = replaced(self.root)
        else:
            self._refusal = unwritable(self.describe(path), error)
        return self._refusal


def _stamp(path: str) -> _Stamp:
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return None
    return status.st_dev, status.st_ino, status.st_ctime_ns


def _is_within(path: str, tree: str) -> bool:
    return f"{path}/".startswith(f"{tree}/")
