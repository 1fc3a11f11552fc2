"""Access to a running embedded store through its data directory.

The store serves as usual, over mutual TLS, and keeps its URL and certificates in a private subdirectory.

Invariants:

- Every start creates a new CA, so the credentials in a copy of the directory end with that run.
- The client certificate has the administrator's right, since its owner can also read the CA's key.
- The URL is valid only while its file is locked. The lock ends with the process and is not copied.
- Clients never probe the store's own lock, which could make a starting store fail.
"""

import datetime
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from crescando.composition.durability.disk import unwritable
from crescando.composition.durability.lock import DirectoryLock, LockFile
from crescando.errors import CredentialsError
from crescando.transport.credentials import FileCredentials, check_private
from crescando.transport.identity import SCHEME

ACCESS = "access"
_CLIENT, _URL, _NETWORK = "client.pem", "url", "network"
CERTIFICATE, URL = f"{ACCESS}/{_CLIENT}", f"{ACCESS}/{_URL}"

LIFETIME = datetime.timedelta(days=100 * 365)
"""The certificates are never renewed, so they must outlast any run."""


@contextmanager
def published(lock: DirectoryLock, listen: Callable[[Path], str]) -> Iterator[str]:
    """Create a CA, call `listen` with its directory, and publish the resulting URL."""
    from crescando.certificates import Authority, write_private

    with ExitStack() as stack:
        try:
            folder = stack.enter_context(lock.private_folder(ACCESS))
            authority = Authority.create(folder, lifetime=LIFETIME)
            authority.issue("client/local", "admin/local", path=folder / _CLIENT)
            url = listen(folder)
            if url.startswith(f"{SCHEME}127."):
                write_private(folder / _NETWORK, _network().encode())
            # Locked before clients can find it, so that a stopped client cannot hold up the start.
            write_private(draft := folder / "url.new", url.encode())
            (file := stack.enter_context(closing(LockFile(draft, os.O_RDWR | os.O_NOFOLLOW)))).try_lock()
            lock.ownership.show_to_writers(file.descriptor)  # They must be able to test the lock.
            lock.ownership.assign_files(folder)
            draft.replace(folder / _URL)
        except OSError as error:
            raise unwritable(str(lock.root / ACCESS), error) from error
        yield url


class ServedCredentials(FileCredentials):
    """The client certificate of a served directory. Its absence between two servers is no error."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / CERTIFICATE)

    def refresh(self) -> bool:
        return self.path.exists() and super().refresh()

    def _check_access(self) -> None:
        # Root has named the directory, and the certificate admits it only to the store of that.
        check_private(self.path, is_any_owner=os.geteuid() == 0)


def served_url(directory: str | os.PathLike[str]) -> str | None:
    """Return the URL of the store that serves a directory, or None.

    Raises
    ------
    CredentialsError
        If this user or container cannot connect.
    """
    path = Path(directory).expanduser() / ACCESS / _URL
    hint = "run this as the user of the program that serves it"
    try:
        file = path.open("r+", errors="replace")  # Also for writing, which fails on a read-only mount.
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise CredentialsError(str(directory), f"cannot access the store: {error.strerror}; {hint}") from None
    import fcntl

    with file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            if os.geteuid() not in (0, owner := os.fstat(file.fileno()).st_uid):
                raise CredentialsError(str(directory), f"the store belongs to UID {owner}; {hint}") from None
            _require_network(directory, path.with_name(_NETWORK))
            return file.read()
    return None


def _network() -> str:
    """Return what identifies the loopback interface of this thread, or "" if that is unknown."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text() + os.readlink("/proc/thread-self/ns/net")
    except OSError:
        return ""


def _require_network(directory: str | os.PathLike[str], path: Path) -> None:
    with suppress(OSError):
        if len({path.read_text(), _network()} - {""}) > 1:
            raise CredentialsError(
                str(directory),
                "the store runs in another container or host, whose loopback address cannot be reached from "
                "here; share its network namespace, or serve it with serve(tls=...) and connect to its URL",
            )


def names_directory(target: object) -> bool:
    """Return whether a target is a path, rather than a URL or an address that lacks its scheme."""
    if isinstance(target, str):
        return bool(target) and (":" not in target or os.path.isdir(os.path.expanduser(target)))
    return isinstance(target, os.PathLike)
