"""Checks that no other user can replace compiled code. Its checksums lie beside it, and prove nothing."""

import os
import stat
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path


def why_unsafe_cache(folder: Path) -> str | None:
    """Return how another user could change what a resolved `folder` of the cache holds, or None."""
    above = _why_unsafe(folder.parents, may_be_sticky=True)
    return above or _why_unsafe([folder, *folder.rglob("*")])


def why_unsafe_installation(folder: Path) -> str | None:
    """Like `why_unsafe_cache`, for a folder of the package. Those who can write its code are trusted."""
    return _why_unsafe([folder, *folder.rglob("*")], installed=os.stat(__file__))


def _why_unsafe(
    paths: Iterable[Path], *, may_be_sticky: bool = False, installed: os.stat_result | None = None
) -> str | None:
    if sys.platform == "win32":
        return None  # It has no such modes, and the cache is in the user's profile.
    # In a user namespace, the files of root have the owner of "/".
    users = {os.geteuid(), 0, os.stat("/").st_uid}
    groups = set()
    if installed is not None:
        users.add(installed.st_uid)
        if installed.st_mode & stat.S_IWGRP:
            groups.add(installed.st_gid)
    for path in paths:
        with suppress(FileNotFoundError):  # The compiler removes its temporary files.
            # A link in the cache could lead anywhere, and fails the test of its mode.
            found = path.stat(follow_symlinks=installed is not None)
            if found.st_uid not in users:
                return f"{path} belongs to another user"
            if may_be_sticky and found.st_mode & stat.S_ISVTX:
                continue
            is_shared = found.st_mode & stat.S_IWGRP and found.st_gid not in groups
            if found.st_mode & stat.S_IWOTH or (is_shared and not _has_private_group(path, found)):
                return f"other users can write {path}"
    return None


def _has_private_group(path: Path, found: os.stat_result) -> bool:
    """Return whether the group's rights are those of the owner alone, as is usual with the umask 002."""
    import grp
    import pwd

    try:
        user, group = pwd.getpwuid(found.st_uid), grp.getgrgid(found.st_gid)
        # With an access control list, the group's bits stand for all whom it names.
        has_list = sys.platform == "linux" and "system.posix_acl_access" in os.listxattr(path)
    except KeyError, OSError:
        return False
    return group.gr_name == user.pw_name and set(group.gr_mem) <= {user.pw_name} and not has_list
