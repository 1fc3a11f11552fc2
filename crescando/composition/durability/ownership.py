"""Create the files of a data directory with its owner, group and permissions, under any user."""

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from posixpath import split

from crescando.composition.durability.format import MARKER
from crescando.errors import DiskError

_READABLE = stat.S_IROTH | stat.S_IXOTH
_CREATE = os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0)


class Ownership:
    """The owner and the modes for one directory. Paths are relative to `descriptor`, except on Windows.

    Raises
    ------
    DiskError
        If the owner could not use the files that this process would create.
    """

    def __init__(self, root: Path, descriptor: int | None) -> None:
        self._descriptor = descriptor
        self._root = status = root.stat()
        creator = (root / MARKER).stat().st_uid if (root / MARKER).exists() else None
        # A volume can be writable for the user whose store it holds without belonging to that user.
        self._user, self._group = creator or status.st_uid, status.st_gid
        self._mode = stat.S_IRWXU | status.st_mode & (stat.S_ISGID | stat.S_IRWXG | _READABLE)
        # Most directories are readable for all by default, which is no decision to publish the rows.
        self._is_public = any(map(_is_readable_for_all, root.glob("generation-*")))
        if sys.platform == "win32" or creator is None or os.geteuid() in (0, self._user):
            return
        if status.st_mode & stat.S_ISVTX:
            raise DiskError(
                str(root),
                f"belongs to UID {self._user} and has the sticky bit, which keeps users from replacing each "
                "other's files; run this as that user or as root, remove the bit with chmod -t, or open it "
                "with read_only=True",
            )
        if self._user and os.geteuid() != status.st_uid and not self._shares_group():
            raise DiskError(
                str(root),
                f"belongs to UID {self._user}, who could not use the files that UID {os.geteuid()} would "
                "write; run this as that user or as root, or open it with read_only=True",
            )

    @property
    def _is_group_writable(self) -> bool:
        return self._mode & stat.S_IRWXG == stat.S_IRWXG

    def _shares_group(self) -> bool:
        import pwd

        if not self._is_group_writable or self._group not in (os.getegid(), *os.getgroups()):
            return False
        try:
            owner = pwd.getpwuid(self._user)
        except KeyError:  # A container platform assigns arbitrary users, but one group.
            return True
        return self._group in os.getgrouplist(owner.pw_name, owner.pw_gid)

    def create_file(self, path: str) -> int:
        """Return the descriptor of a new file; raise `FileExistsError` if the name is taken."""
        with self._parent_of(path) as (parent, name):
            descriptor = os.open(name, _CREATE | os.O_WRONLY, 0o600, dir_fd=parent)
            self._assign(descriptor, parent, self._mode & 0o666)
            return descriptor

    def touch(self, path: str) -> None:
        """Create an empty file unless it exists."""
        with suppress(FileExistsError):
            os.close(self.create_file(path))

    def create_directory(self, path: str, *, is_private: bool = False) -> None:
        """Create a subdirectory. One that `is_private` admits only those who may have to remove it."""
        mode = self._mode if self._is_public and not is_private else self._mode & ~_READABLE
        if is_private and not self._is_group_writable:
            mode = stat.S_IRWXU
        with self._parent_of(path) as (parent, name):
            if sys.platform == "win32":
                os.mkdir(name, stat.S_IRWXU)
                return
            # If this process dies now, the owner must be able to list the directory in order to remove it.
            os.mkdir(name, 0o755 if os.geteuid() == 0 != self._user else mode, dir_fd=parent)
            descriptor = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
            self._assign(descriptor, parent, mode)
            os.close(descriptor)

    def show_to_writers(self, descriptor: int) -> None:
        """Let all users who can write the directory read a private file."""
        if self._is_group_writable:
            self._assign(descriptor, self._descriptor, 0o640)

    def assign_files(self, folder: Path) -> None:
        """Pass the files that other code has written in a private folder to the owner."""
        if sys.platform == "win32" or os.geteuid() != 0 or folder.stat().st_uid != self._user:
            return
        for path in folder.iterdir():
            with suppress(OSError):
                if path.lstat().st_nlink == 1:
                    os.chown(path, self._user, self._group, follow_symlinks=False)

    @contextmanager
    def _parent_of(self, path: str) -> Iterator[tuple[int | None, str]]:
        folder, name = split(path)
        if sys.platform == "win32" or not folder:
            yield self._descriptor, path
            return
        parent = os.open(folder, os.O_RDONLY | os.O_DIRECTORY, dir_fd=self._descriptor)
        try:
            yield parent, name
        finally:
            os.close(parent)

    def _assign(self, descriptor: int, parent: int | None, mode: int) -> None:
        if sys.platform == "win32" or parent is None:
            return
        # A symbolic link must not make root hand over a file in another user's directory.
        folder = os.fstat(parent)
        is_inside = folder.st_uid == self._user or os.path.samestat(folder, self._root)
        try:
            os.fchown(descriptor, self._user if os.geteuid() == 0 and is_inside else -1, self._group)
        except OSError:
            mode &= ~stat.S_IRWXG  # They would apply to another group.
        with suppress(OSError):  # Some file systems have no permissions.
            os.fchmod(descriptor, mode)


def _is_readable_for_all(path: Path) -> bool:
    try:
        return path.stat().st_mode & _READABLE == _READABLE
    except FileNotFoundError:  # Another process is opening the directory.
        return False
