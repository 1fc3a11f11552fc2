"""A queue of result pages that overflows into a temporary file."""

import shutil
import tempfile
from collections import deque
from typing import IO, NamedTuple

from crescando.client.data.answer import Answer
from crescando.client.data.paged import PagedBlock
from crescando.client.data.room import array_bytes
from crescando.common.threads import Mutex
from crescando.compute.statement.relations import decode_copy, encode_copy
from crescando.errors import ReadLostError
from crescando.types import Position

MEMORY_BYTES = 32 << 20
"""Pages beyond this size may go to the file."""


class _Extent(NamedTuple):
    """A page whose columns are in the file."""

    start: int
    n_bytes: int
    position: Position
    names: tuple[str, ...]


class Spool:
    """First in, first out. One thread may append while another pops, and any may close it.

    The file has no name, so it disappears with the process. It leaves at least half of the disk's free space.

    Attributes
    ----------
    memory_bytes : int
        The size of the pages that are not in the file, as widened columns.
    lacks_file : bool
        Whether the file could not take the last page that was meant for it.
    """

    def __init__(self) -> None:
        self._pages: deque[Answer | _Extent] = deque()
        self._file: IO[bytes] | None = None
        self._lock = Mutex()  # A signal handler may close a stream.
        self._file_bytes = self._file_bytes_max = self.memory_bytes = 0
        self.is_closed = self.lacks_file = False

    def __len__(self) -> int:
        return len(self._pages)

    def __del__(self) -> None:
        if self._file is not None:
            self._file.close()

    def append(self, page: Answer, *, may_spill: bool = False) -> None:
        """Add a page. It stays in memory if the file cannot take it."""
        with self._lock:
            if self.is_closed:
                return
            n_bytes = array_bytes(page._pages())
            if may_spill and self.memory_bytes + n_bytes > MEMORY_BYTES:
                extent = self._write(page)
                self.lacks_file = extent is None
                if extent is not None:
                    self._pages.append(extent)
                    return
            self._pages.append(page)
            self.memory_bytes += n_bytes

    def pop(self) -> Answer | None:
        """Remove and return the oldest page, if there is one."""
        with self._lock:
            if not self._pages:
                return None
            page = self._pages.popleft()
            if isinstance(page, _Extent):
                return self._read(page)
            self.memory_bytes -= array_bytes(page._pages())
            return page

    def close(self) -> None:
        """Discard all pages, including later ones."""
        with self._lock:
            self.is_closed = True
            self._pages.clear()
            if self._file is not None:
                self._file.close()

    def _write(self, page: Answer) -> _Extent | None:
        (columns,) = page._pages()
        data = encode_copy(range(len(columns)), columns)
        try:
            if self._file is None:
                self._file_bytes_max = shutil.disk_usage(tempfile.gettempdir()).free // 2
                self._file = tempfile.TemporaryFile(buffering=0, prefix="crescando-")  # noqa: SIM115
            if self._file_bytes + len(data) > self._file_bytes_max:
                return None
            self._file.seek(self._file_bytes)
            if self._file.write(data) != len(data):
                return None
        except OSError:
            return None
        extent = _Extent(self._file_bytes, len(data), page.position, page.names)
        self._file_bytes += len(data)
        return extent

    def _read(self, extent: _Extent) -> Answer:
        assert self._file is not None
        try:
            self._file.seek(extent.start)
            columns = tuple(decode_copy(self._file.read(extent.n_bytes)).values())
        except OSError as error:
            raise ReadLostError(
                f"the temporary file with the rest of the result cannot be read ({error}); "
                "check the directory in TMPDIR, and run the query again"
            ) from error
        return Answer(extent.position, extent.position, PagedBlock.whole(extent.names, [columns]))
