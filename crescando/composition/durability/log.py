"""The write-ahead log: checksummed frames in numbered segment files.

Invariants:

- An empty frame ends a segment. It is written after the next segment exists and before that is used,
  so a missing or truncated segment is detected.
- A header's checksum covers its offset, so row data that resembles a frame is not taken for one.
- An invalid frame is a torn write, and is skipped, only if nothing valid follows; otherwise reading fails.
- The first configuration change of a segment has all tables, so reading can begin at any segment.
"""

import re
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from operator import attrgetter

import msgspec
from msgspec.structs import replace
from zlib_ng.zlib_ng import crc32

from crescando.catalog.differences import changes, differing
from crescando.composition.durability.disk import Disk, ReadableDisk
from crescando.composition.durability.format import Change, Chunk, CounterChange, Delta, Entry, Record, State
from crescando.errors import DiskError

SEGMENT_BYTES = 16 << 20
"""A segment is read into memory whole, so it ends at about this size."""

UNCHECKED_BYTES = 64 << 10
"""The free space is checked at the first record, and then at this interval."""

_MAGIC = b"CRLG"
_HEADER = struct.Struct("<4sQII")
"""Magic, payload length, payload checksum, header checksum."""

_ID = attrgetter("id")
_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(Record)


def segment_path(folder: str, number: int) -> str:
    """Return the path of a segment."""
    return f"{folder}/log-{number:06}"


def segments(source: ReadableDisk, folder: str) -> list[int]:
    """Return the numbers of a directory's segments, ascending."""
    return sorted(int(name[4:]) for name in source.names(folder) if re.fullmatch(r"log-[0-9]+", name))


def _header_checksum(offset: int, length: int, checksum: int) -> int:
    return crc32(struct.pack("<QQI", offset, length, checksum))


class _Definitions:
    """The state of a segment's latest configuration change, which the next one need not repeat."""

    def __init__(self) -> None:
        self._state = State()

    def omitted(self, entry: Entry) -> Entry:
        if type(entry) is not Change:
            return entry
        old, new = self._state, entry.state
        self._state = new
        removed, added = changes(old.tables, new.tables)
        dropped = {each.id for each in removed} - {each.id for each in added}
        indexes = tuple(differing(new.counters, old.counters))
        state = replace(new, tables=tuple(added), counters=tuple(new.counters[at] for at in indexes))
        return replace(entry, state=state, delta=Delta(tuple(sorted(dropped)), len(new.counters), indexes))

    def restored(self, entry: Entry) -> Entry:
        if type(entry) is not Change:
            return entry
        if entry.delta is None:
            from crescando.composition.durability import upgrade

            entry = upgrade.change(entry, self._state)
        old, new, delta = self._state, entry.state, entry.delta
        assert delta is not None
        tables, counters = list(old.tables), list(old.counters[: delta.n_counters])
        for key in delta.dropped:
            del tables[bisect_left(tables, key, key=_ID)]
        for at, counter in zip(delta.counter_indexes, new.counters, strict=True):
            counters[at : at + 1] = [counter]
        for each in new.tables:
            tables[bisect_left(tables, each.id, key=_ID) : bisect_right(tables, each.id, key=_ID)] = [each]
        self._state = replace(new, tables=tuple(tables), counters=tuple(counters))
        return replace(entry, state=self._state, delta=None)


def _converted(record: Record, convert: Callable[[Entry], Entry]) -> Record:
    has_change = Change in map(type, record.entries)
    return replace(record, entries=list(map(convert, record.entries))) if has_change else record


class LogWriter:
    """Appends records to a log, from a new segment on."""

    def __init__(self, disk: Disk, folder: str, number: int = 1) -> None:
        self.number = number
        self._disk = disk
        self._folder = folder
        self._path = segment_path(folder, number)
        self._size = 0
        self._unchecked_bytes = UNCHECKED_BYTES
        self._definitions = _Definitions()
        disk.write(self._path, b"")

    def append(self, record: Record, *, sync: bool) -> int:
        """Append one record and return its size."""
        frame = bytearray(_HEADER.size)
        _ENCODER.encode_into(_converted(record, self._definitions.omitted), frame, _HEADER.size)
        self._unchecked_bytes += len(frame)
        if self._unchecked_bytes > UNCHECKED_BYTES and _may_add_rows(record):
            self._disk.require_room(self._path, len(frame))
            self._unchecked_bytes = 0
        self._append(frame, sync=sync)
        if self._size >= SEGMENT_BYTES:
            self.roll()
        return len(frame)

    def sync(self) -> None:
        """Make everything appended durable."""
        self._disk.append(self._path, b"", sync=True)

    def roll(self) -> None:
        """Continue in a new segment."""
        self.sync()
        next_path = segment_path(self._folder, self.number + 1)
        self._disk.write(next_path, b"")
        self._append(bytearray(_HEADER.size), sync=True)
        self.number, self._path = self.number + 1, next_path
        self._size, self._definitions = 0, _Definitions()

    def _append(self, frame: bytearray, *, sync: bool) -> None:
        self._disk.append(self._path, _framed(frame, self._size), sync=sync)
        self._size += len(frame)


def _may_add_rows(record: Record) -> bool:
    """Return False for a record that only deletes rows or changes definitions."""
    return any(each.kind != "delete" for each in record.statements) or any(
        isinstance(each, Chunk | CounterChange) or (isinstance(each, Change) and each.loads)
        for each in record.entries
    )


def _framed(frame: bytearray, offset: int) -> bytearray:
    """Fill in the header that precedes a payload."""
    length, checksum = len(frame) - _HEADER.size, crc32(memoryview(frame)[_HEADER.size :])
    _HEADER.pack_into(frame, 0, _MAGIC, length, checksum, _header_checksum(offset, length, checksum))
    return frame


def close_log(disk: Disk, folder: str, number: int) -> int:
    """Make the entries of a log immutable, without any torn record; return the next segment's number."""
    last = Segment(disk, folder, number)
    if not any(record.entries for record in last):
        return number  # It is not needed.
    if last.is_torn:
        disk.write(last.path, disk.read(last.path, 0, last.end))
    disk.write(segment_path(folder, number + 1), b"")
    disk.append(last.path, _framed(bytearray(_HEADER.size), last.end), sync=True)
    return number + 1


class DamagedLogError(DiskError):
    """A log segment is missing or corrupt."""


class Segment:
    """One file of a log. Iteration yields the records before `end`, the offset of the first other frame.

    `is_closed` means that the log continues in the next segment. An invalid frame makes the segment corrupt
    if a valid one follows, and torn otherwise.
    """

    def __init__(self, source: ReadableDisk, folder: str, number: int) -> None:
        self.number, self.path = number, segment_path(folder, number)
        self._data = data = source.read(self.path)
        self.end = 0
        while payload := _payload(data, self.end):
            self.end += _HEADER.size + len(payload)
        self.is_empty = not data
        self.is_closed = payload is not None
        self.is_corrupt = not self.is_closed and next(self._payloads_from(self.end), None) is not None
        self.is_torn = self.end < len(data) and not (self.is_closed or self.is_corrupt)

    def __iter__(self) -> Iterator[Record]:
        data, offset, definitions = memoryview(self._data), 0, _Definitions()
        while offset < self.end:
            _, length, _, _ = _HEADER.unpack_from(data, offset)
            offset += _HEADER.size + length
            yield _converted(_DECODER.decode(data[offset - length : offset]), definitions.restored)

    def valid_records(self) -> Iterator[Record]:
        """Yield all valid records, even after an invalid one, without their unchanged table definitions."""
        return (_DECODER.decode(payload) for payload in self._payloads_from(0) if payload)

    def _payloads_from(self, offset: int) -> Iterator[memoryview]:
        for found in re.compile(_MAGIC).finditer(self._data, offset):
            if (payload := _payload(self._data, found.start())) is not None:
                yield payload


class LogReader:
    """Iterates over the records from one segment on; afterwards `last` is the segment in which they end.

    Raises
    ------
    DamagedLogError
        If a segment is missing or corrupt.
    """

    last: Segment

    def __init__(self, source: ReadableDisk, folder: str, first: int) -> None:
        self._source = source
        self._folder = folder
        self._first = first

    def __iter__(self) -> Iterator[Record]:
        source, number = self._source, self._first
        present = segments(source, self._folder)
        while True:
            path = source.describe(segment_path(self._folder, number))
            if number not in present:
                raise DamagedLogError(path, "this log segment is missing")
            self.last = Segment(source, self._folder, number)
            yield from self.last
            if not self.last.is_closed:
                break
            number += 1
        # A crash while the log rolls over leaves an empty segment after the last one.
        later = (source.read(segment_path(self._folder, each)) for each in present if each > number)
        if self.last.is_corrupt or any(later):
            raise DamagedLogError(path, f"the log is corrupt at offset {self.last.end}")


def _payload(data: bytes, offset: int) -> memoryview | None:
    start = offset + _HEADER.size
    if start > len(data):
        return None
    magic, length, checksum, header_checksum = _HEADER.unpack_from(data, offset)
    if magic != _MAGIC or header_checksum != _header_checksum(offset, length, checksum):
        return None
    payload = memoryview(data)[start : start + length]
    return payload if len(payload) == length and crc32(payload) == checksum else None
