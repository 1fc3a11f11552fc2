"""Where `KvEngine` keeps row values: in process memory, or in an external `RowStore`.

Each version of a row is stored once under a new id and deleted when the last table or pin drops it. A store
therefore cannot return a stale version, and pins and shadow engines share rows without copying them.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, Protocol
from zlib import crc32

import msgspec

from crescando.errors import PluginError

Key = tuple[Any, ...]

_BATCH_ROWS = 512
_ROW_OVERHEAD = 400
"""Estimated bytes of a row's index entry here and of its header in the store."""


class RowStore(Protocol):
    """Byte strings by integer id: the back end of ``KvEngine(store)``.

    Calls are never concurrent. A method that cannot complete must raise, which stops the storage process.
    """

    def put(self, rows: Mapping[int, bytes]) -> None:
        """Store rows of any size. No id is ever used twice."""
        ...

    def get(self, ids: Sequence[int]) -> Mapping[int, bytes]:
        """Return stored rows. The engine detects missing and altered ones."""
        ...

    def delete(self, ids: Sequence[int]) -> None:
        """Free stored rows."""
        ...


@dataclass(slots=True, eq=False)
class KvRow:
    """Values in schema order, (hidden) key and ring position. Never modified, since snapshots share rows."""

    values: list[Any]
    key: Key
    position: int


class Heap:
    """Keeps rows in this process. A table's index holds the references that `store` returns.

    A reference exposes the row's ring ``position``; in this class it is the row itself.
    """

    def store(self, row: KvRow) -> Any:
        """Store a row for as long as the returned reference exists."""
        return row

    def fetch(self, references: Sequence[Any]) -> Iterator[KvRow]:
        """Return the referenced rows in order."""
        return iter(references)

    def flush(self) -> None:
        """Apply buffered writes and deletions, if any."""


@dataclass(slots=True, eq=False)
class _Reference:
    id: int
    size: int
    checksum: int
    key: Key
    position: int
    release: Callable[[tuple[int, int]], None]

    def __del__(self) -> None:
        # This can run in any thread, so it only queues the deletion.
        self.release((self.id, self.size))


class ExternalHeap(Heap):
    """Keeps row values in a `RowStore`, and verifies everything that it reads back."""

    def __init__(self, store: RowStore) -> None:
        self.n_bytes = 0
        self._store = store
        self._ids = count()
        self._unwritten: dict[int, bytes] = {}
        self._released: list[tuple[int, int]] = []
        self._release = self._released.append

    def store(self, row: KvRow) -> _Reference:
        """Buffer a row for the next `flush` and return its reference."""
        if len(self._unwritten) >= _BATCH_ROWS:
            self.flush()
        row_id, data = next(self._ids), msgspec.msgpack.encode(row.values)
        self._unwritten[row_id] = data
        size = len(data) + _ROW_OVERHEAD
        self.n_bytes += size
        return _Reference(row_id, size, crc32(data), row.key, row.position, self._release)

    def fetch(self, references: Sequence[_Reference]) -> Iterator[KvRow]:
        """Read rows in batches; raises `PluginError` if one is missing or altered."""
        for start in range(0, len(references), _BATCH_ROWS):
            batch = references[start : start + _BATCH_ROWS]
            found = {each.id: self._unwritten[each.id] for each in batch if each.id in self._unwritten}
            if written := [each.id for each in batch if each.id not in found]:
                found.update(self._store.get(written))
            for each in batch:
                data = found.get(each.id)
                if data is None or crc32(data) != each.checksum:
                    raise PluginError(
                        f"{self._store} has {'lost' if data is None else 'altered'} a row; "
                        "repair it and restart this storage node"
                    )
                yield KvRow(msgspec.msgpack.decode(data), each.key, each.position)

    def flush(self) -> None:
        """Delete released rows, then write the buffered ones; this order frees space first."""
        while self._released:
            batch = [self._released.pop() for _ in range(min(len(self._released), _BATCH_ROWS))]
            self.n_bytes -= sum(size for _, size in batch)
            if ids := [row_id for row_id, _ in batch if self._unwritten.pop(row_id, None) is None]:
                self._store.delete(ids)
        if self._unwritten:
            self._store.put(self._unwritten)
            self._unwritten = {}
