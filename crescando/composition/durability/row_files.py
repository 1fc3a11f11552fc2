"""The immutable files that hold the buffers of one storage process's checkpoints.

A buffer is stored as one or more checksummed *extents*. Many share a file, because each file costs two syncs.
A checkpoint keeps the earlier extents whose bytes have not changed, unless most of their file has.
The files therefore take at most twice the space of their content.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Mapping

import numpy as np
from zlib_ng.zlib_ng import crc32

from crescando.composition.durability.disk import Disk, ReadableDisk
from crescando.composition.durability.format import Extent, Extents
from crescando.compute.columns.buffers import OutgoingBuffer
from crescando.errors import DiskError

FILE_BYTES = 8 << 20
"""The size of a full file. A sync of the log can wait for that of one file."""

READ_BYTES = 512 << 10
"""Bytes are read, verified and copied in steps that fit into the processor's cache."""

MERGED_BYTES = 256 << 10
"""A smaller extent is merged with an appended one of at least its size, so that a buffer has few of them."""


def rows_path(folder: str) -> str:
    """Return the directory of a storage process's files."""
    return f"{folder}/rows"


def _name(number: int) -> str:
    return f"{number:06}.rows"


def unlisted_files(source: ReadableDisk, folder: str, listed: Iterable[int]) -> list[str]:
    """Return the paths of a storage process's files, except those with some numbers."""
    names = set(source.names(rows_path(folder))).difference(map(_name, listed))
    return [f"{rows_path(folder)}/{name}" for name in sorted(names)]


def size_of(extents: Iterable[Extent]) -> int:
    """Return the total size of some extents."""
    return sum(extent.size for extent in extents)


def read_extent(source: ReadableDisk, folder: str, extent: Extent) -> Iterator[bytes]:
    """Yield the bytes of an extent, and then raise `DiskError` if they were incomplete or corrupt."""
    path, end = f"{rows_path(folder)}/{_name(extent.file)}", extent.offset + extent.size
    size = checksum = 0
    for offset in range(extent.offset, end, READ_BYTES):
        data = source.read(path, offset, min(READ_BYTES, end - offset))
        size, checksum = size + len(data), crc32(data, checksum)
        yield data
    if (size, checksum) != (extent.size, extent.crc32):
        problem = "do not match the checksum in the manifest" if size == extent.size else "are cut short"
        raise DiskError(
            source.describe(path),
            f"bytes {extent.offset} to {end} {problem}; put the intact file back, or restore a backup",
        )


class RowFiles:
    """Writes the files of one directory. Its generators yield after each file.

    Attributes
    ----------
    extents : dict
        The stored buffers, by their identity.
    sizes : dict of int to int
        The files that hold them, with their sizes.
    rewritten_bytes : int
        The bytes that the last checkpoint wrote in place of others, as opposed to those of new rows.
    purges : bool
        Whether `replace_all` keeps only the files that have no outdated bytes at all.
    """

    def __init__(self, disk: Disk, folder: str) -> None:
        self.extents: dict[Hashable, Extents] = {}
        self.sizes: dict[int, int] = {}
        self.rewritten_bytes = 0
        self.purges = False
        self._disk, self._folder, self._directory = disk, folder, rows_path(folder)
        self._number = 1  # Of the file that is being filled.
        self._content = np.zeros(0, np.uint8)
        self._n_filled = 0

    def inherit(
        self,
        folder: str,
        sizes: Mapping[int, int],
        extents: Mapping[Hashable, Extents],
        *,
        keeps_all: bool = False,
    ) -> None:
        """Begin with some buffers of another directory on this disk. Their files, or all, are linked."""
        self.extents = dict(extents)
        needed = sizes if keeps_all else {each.file for parts in extents.values() for each in parts}
        self.sizes = {number: sizes[number] for number in sorted(needed)}
        self._number = max(self.sizes, default=0) + 1
        if self.sizes:
            self._disk.link(rows_path(folder), self._directory, list(map(_name, self.sizes)))

    def replace_all(self, buffers: Mapping[Hashable, OutgoingBuffer]) -> Iterator[None]:
        """Store exactly these buffers, and write only the bytes that no file has. `flush` must follow."""
        old_bytes = sum(map(size_of, self.extents.values()))
        prefixes = {key: _prefix(self.extents.get(key, ()), each.size) for key, each in buffers.items()}
        used = Counter[int]()
        for prefix in prefixes.values():
            for extent in prefix:
                used[extent.file] += extent.size
        present = set(self._disk.names(self._directory))
        self.sizes = {
            number: size
            for number, size in self.sizes.items()
            if used[number] >= (size if self.purges else size / 2) and _name(number) in present
        }
        new_bytes = sum(buffer.size for buffer in buffers.values())
        self.rewritten_bytes = min(old_bytes, new_bytes) - sum(used[number] for number in self.sizes)
        self.extents = {}
        for key, buffer in buffers.items():
            yield from self.add(key, buffer, prefixes[key])

    def add(self, key: Hashable, buffer: OutgoingBuffer, prefix: Extents = ()) -> Iterator[None]:
        """Store a buffer, and reuse those extents of its `prefix` whose files are kept."""
        extents: list[Extent] = []
        n_stored = offset = 0
        for extent in prefix:
            if extent.file in self.sizes:
                yield from self._write(buffer, n_stored, offset, extents)
                extents.append(extent)
                n_stored = offset + extent.size
            offset += extent.size
        yield from self._write(buffer, n_stored, buffer.size, extents)
        self.extents[key] = tuple(extents)

    def _write(self, buffer: OutgoingBuffer, start: int, stop: int, extents: list[Extent]) -> Iterator[None]:
        while start < stop:
            if not len(self._content):
                self._content = np.empty(FILE_BYTES, np.uint8)
            # The checksum is that of a copy, since an append can change the unused bits of a bitmap.
            copy = self._content[self._n_filled :][: stop - start]
            copy[:] = buffer.read(start, start + len(copy))
            extents.append(Extent(self._number, self._n_filled, len(copy), crc32(copy.data)))
            self._n_filled += len(copy)
            start += len(copy)
            if self._n_filled == len(self._content):
                self._end_file()
                yield

    def _end_file(self) -> None:
        self._disk.write(f"{self._directory}/{_name(self._number)}", self._content[: self._n_filled].data)
        self.sizes[self._number] = self._n_filled
        self._number, self._n_filled = self._number + 1, 0

    def flush(self) -> None:
        """Make all stored buffers durable."""
        if self._n_filled:
            self._end_file()
        self._content = np.zeros(0, np.uint8)

    def remove_unused(self) -> Iterator[None]:
        """Remove the files without a stored buffer, once the manifest no longer lists them."""
        for path in unlisted_files(self._disk, self._folder, self.sizes):
            self._disk.remove(path)
            yield


def _prefix(stored: Extents, size: int) -> Extents:
    """Return the extents to keep of a buffer that has grown to `size`."""
    n_new = size - size_of(stored)
    while stored and stored[-1].size <= min(n_new, MERGED_BYTES):
        stored, n_new = stored[:-1], n_new + stored[-1].size
    return stored
