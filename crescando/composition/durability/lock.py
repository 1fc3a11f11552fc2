"""The lock of a data directory, and the descriptor through which its holder reaches the files.

A path can come to name another directory while a store runs. The descriptor cannot, so every change to a file
is relative to it. Windows has no such descriptors, but it refuses to remove or rename a directory while the
lock file in it is open.
"""

import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from crescando.composition.durability.disk import sync_directory, unwritable
from crescando.composition.durability.ownership import Ownership
from crescando.errors import DiskError

LOCK = "store.lock"

SHARED_LOCK, PARTICIPANTS = "shared.lock", "participants"
"""See `cluster.sharing_locks`."""


class LockFile:
    """An open file or directory whose lock ends with this process, and is not passed to a forked child."""

    def __init__(self, path: Path | str, flags: int, dir_fd: int | None = None) -> None:
        self.descriptor = os.open(path, flags, 0o666, dir_fd=dir_fd)
        self._pid = os.getpid()
        _lock_files.add(self)

    def try_lock(self, *, is_shared: bool = False) -> bool:
        """Take the lock, unless another holder excludes that."""
        import fcntl

        try:
            fcntl.flock(self.descriptor, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def unlock(self) -> None:
        """Release the lock, if it is held."""
        import fcntl

        if self._pid == os.getpid():
            fcntl.flock(self.descriptor, fcntl.LOCK_UN)

    def read(self) -> bytes:
        """Return the content of the file."""
        return os.pread(self.descriptor, os.fstat(self.descriptor).st_size, 0)

    def write(self, data: bytes) -> None:
        """Replace the content in place, which normally needs no free space."""
        os.ftruncate(self.descriptor, os.pwrite(self.descriptor, data, 0))

    def close(self) -> None:
        """Release the lock and the descriptor. Closing again has no effect."""
        if self in _lock_files:
            self.unlock()
            _lock_files.discard(self)
            os.close(self.descriptor)


_lock_files: set[LockFile] = set()


class InUseError(DiskError):
    """Another store has locked the directory."""


def in_use(root: Path) -> InUseError:
    """Return the error for a directory that another store has locked."""
    return InUseError(
        str(root),
        "is in use by another store; close that one, open both with shared=True, or reach it with "
        "crescando.connect() once its server has started or its program has called serve()",
    )


def is_shared(root: Path) -> bool:
    """Return whether any process has opened a directory with ``shared=True``, even if none holds it now."""
    if sys.platform == "win32":
        return False
    try:
        with closing(LockFile(root / SHARED_LOCK, os.O_RDONLY)) as file:
            return not file.try_lock()
    except OSError:
        return False


@contextmanager
def excluding_writers(root: Path) -> Iterator[None]:
    """Hold a directory's lock together with other readers, without writing anything."""
    if sys.platform == "win32":
        raise DiskError(str(root), "cannot be opened read-only on Windows; omit read_only")
    with ExitStack() as stack:
        try:
            file = stack.enter_context(closing(LockFile(root / LOCK, os.O_RDONLY)))
            if not file.try_lock(is_shared=True):
                raise in_use(root)
        except FileNotFoundError:
            pass  # A copy may lack the file, in which case no store has opened it.
        except OSError as error:
            raise DiskError(
                str(root / LOCK), f"cannot be read: {error.strerror}; check its permissions"
            ) from error
        yield


class DirectoryLock:
    """Creates a directory if necessary, and holds its lock until `release`.

    Attributes
    ----------
    root : Path
        The absolute path under which the directory was found.
    descriptor : int or None
        The ``dir_fd`` argument for the results of `locate`.

    Raises
    ------
    DiskError
        If the directory is in use or cannot be written.
    """

    def __init__(self, root: Path) -> None:
        self.root, self._pid = root, os.getpid()
        self.descriptor: int | None = None
        with ExitStack() as stack:
            try:
                make_directory(root)
                self._acquire(stack)
            except TimeoutError:
                raise in_use(root) from None
            except OSError as error:
                raise unwritable(str(root), error) from error
            self._resources = stack.pop_all()

    def _acquire(self, stack: ExitStack) -> None:
        if sys.platform == "win32":
            import filelock

            self.ownership = Ownership(self.root, None)
            stack.enter_context(filelock.FileLock(self.root / LOCK, timeout=0, thread_local=False))
            self._identities = {path: path.stat() for path in (self.root, self.root / LOCK)}
            return
        self.descriptor = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY)
        stack.callback(os.close, self.descriptor)
        self.ownership = Ownership(self.root, self.descriptor)
        self.ownership.touch(LOCK)
        file = LockFile(LOCK, os.O_RDWR | os.O_NOFOLLOW, self.descriptor)
        stack.callback(file.close)
        if not file.try_lock():
            raise in_use(self.root)
        # An open descriptor keeps the inode number from being reused.
        self._identities = {self.root: os.fstat(self.descriptor), self.root / LOCK: os.fstat(file.descriptor)}

    def locate(self, path: str) -> str:
        """Return the name by which a function of `os` finds a file, given ``dir_fd=descriptor``."""
        if self.descriptor is None:
            return str(self.root / path)
        return path or "."

    def check(self) -> None:
        """Raise `DiskError` unless `root` still names the locked directory, with the same lock file."""
        for path, identity in self._identities.items():
            try:
                status = path.stat()
            except FileNotFoundError, NotADirectoryError:
                raise replaced(self.root) from None
            except OSError as error:
                raise unwritable(str(self.root), error) from error
            if not os.path.samestat(status, identity):
                raise replaced(self.root)

    @contextmanager
    def private_folder(self, name: str) -> Iterator[Path]:
        """Provide an empty subdirectory to code that needs a path, and remove it afterwards.

        On Linux the path leads through a descriptor, so that it cannot come to name another directory.
        """
        self.check()
        self._remove_folder(name)
        self.ownership.create_directory(self.locate(name), is_private=True)
        with ExitStack() as stack:
            stack.callback(self._remove_folder, name)
            folder = os.open(self.locate(name), os.O_RDONLY | os.O_NOFOLLOW, dir_fd=self.descriptor)
            stack.callback(os.close, folder)
            pinned = Path(f"/proc/self/fd/{folder}")
            yield pinned if pinned.is_dir() else self.root / name

    def _remove_folder(self, name: str) -> None:
        if os.getpid() != self._pid:  # A forked child must not remove its parent's files.
            return
        with suppress(DiskError):
            self.check()
            shutil.rmtree(self.locate(name), ignore_errors=True, dir_fd=self.descriptor)

    def release(self) -> None:
        """Unlock the directory. Any later use of `descriptor` fails."""
        self.descriptor = -1
        self._resources.close()


def replaced(root: Path) -> DiskError:
    """Return the error for a directory that is no longer the one that was locked."""
    return DiskError(
        str(root),
        "the directory or its files were removed, renamed, replaced or mounted over while in use, so nothing "
        "more is stored; put the intended directory in place, then reopen the store",
    )


def make_directory(path: Path) -> None:
    """Create a directory and its parents durably, accessible to the owner only."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        sync_directory(str(path.parent))


def _close_inherited() -> None:
    """Keep a forked child from holding the locks after its parent has died."""
    for file in _lock_files.copy():
        file.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited)
