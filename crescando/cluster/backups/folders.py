"""The places that hold backups: local directories, and prefixes in object storage."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from crescando.common.paths import is_url
from crescando.composition.durability.directory import locked
from crescando.composition.durability.local_disk import LocalDisk, LocalSource
from crescando.errors import DiskError, SpecError

SCHEMES = "s3", "gs", "gcs", "abfs", "abfss"
"""The stores of `pyarrow.fs` in which a file appears whole or not at all."""

_SECRETS = re.compile(r"(?<=://)[^@?/]*:[^@]*@(?:[^/]*@)?|\?.*")


class LocalFolder(LocalSource):
    """A local directory. It can be changed only within `writing`."""

    is_exclusive = True
    """Whether `writing` keeps all other writers out."""

    _disk: LocalDisk

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Create the directory if necessary, and lock it."""
        with locked(self.root) as self._disk:
            yield

    def sizes(self, path: str) -> dict[str, int]:
        """Return the size of each file below a directory, by its path from there."""
        with self._reading(path):
            files = (each for each in (self.root / path).rglob("*") if each.is_file())
            return {each.relative_to(self.root / path).as_posix(): each.stat().st_size for each in files}

    def write(self, path: str, data: bytes | memoryview) -> None:
        """Create or replace a file, atomically and durably."""
        with self._changing():
            self._disk.write(path, data)

    def remove(self, path: str) -> None:
        """Remove a file, if it exists."""
        with self._changing():
            self._disk.remove(path)

    @contextmanager
    def _changing(self) -> Iterator[None]:
        try:
            yield
        except DiskError as error:
            if not isinstance(cause := error.__cause__, OSError):
                raise
            self._disk.forget_failure()  # The backup is abandoned, but its files must still be removed.
            fix = "check free space and permissions, then repeat the backup"
            raise DiskError(error.path, f"cannot be written: {cause.strerror}; {fix}") from cause


class RemoteFolder:
    """A prefix in object storage, with the methods of `LocalFolder`. Its errors omit the URL's secrets."""

    is_exclusive = False

    def __init__(self, url: str) -> None:
        from pyarrow import fs

        self._url, self._shown = url, _SECRETS.sub("", url).rstrip("/")
        if not url.startswith(tuple(f"{each}://" for each in SCHEMES)):
            raise SpecError(
                f"the backup's directory is a URL ({url.partition(':')[0]}://...) that is not supported; "
                "specify a local path, or a string that begins with s3://, gs:// or abfs://"
            )
        with self._using("", "opened"):
            self._files, root = fs.FileSystem.from_uri(url)
        self._root = root.rstrip("/")

    def describe(self, path: str) -> str:
        return f"{self._shown}/{path}" if path else self._shown

    def names(self, path: str) -> list[str]:
        from pyarrow import fs

        with self._using(path, "listed"):
            found = self._files.get_file_info(fs.FileSelector(self._path(path), allow_not_found=True))
        return sorted(each.base_name for each in found)

    def sizes(self, path: str) -> dict[str, int]:
        from pyarrow import fs

        selector = fs.FileSelector(self._path(path), allow_not_found=True, recursive=True)
        with self._using(path, "listed"):
            found = self._files.get_file_info(selector)
        return {x.path.removeprefix(f"{self._path(path)}/"): x.size for x in found if x.is_file}

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        with self._using(path, "read"), self._files.open_input_file(self._path(path)) as file:
            file.seek(offset)
            data: bytes = file.read(None if size < 0 else size)
            return data

    @contextmanager
    def writing(self) -> Iterator[None]:
        yield

    def write(self, path: str, data: bytes | memoryview) -> None:
        with self._using(path, "written"), self._files.open_output_stream(self._path(path), None) as file:
            file.write(data)

    def remove(self, path: str) -> None:
        with self._using(path, "removed"), suppress(FileNotFoundError):
            self._files.delete_file(self._path(path))

    def _path(self, path: str) -> str:
        return f"{self._root}/{path}" if path else self._root

    @contextmanager
    def _using(self, path: str, done: str) -> Iterator[None]:
        import pyarrow as pa

        try:
            yield
        except (OSError, pa.ArrowException) as error:
            reason = str(error).replace(self._url, self._shown).rstrip(". \n")
            fix = "check the credentials, their permissions and the service"
            if done == "opened":
                fix = "check the URL, in which special characters must be percent-encoded"
            raise DiskError(self.describe(path), f"cannot be {done}: {reason}; {fix}") from None


Folder = LocalFolder | RemoteFolder


def folder_at(path: str | os.PathLike[str]) -> Folder:
    """Return the folder at a path or URL, which need not exist."""
    return RemoteFolder(os.fspath(path)) if is_url(path) else LocalFolder(Path(path).expanduser().absolute())
