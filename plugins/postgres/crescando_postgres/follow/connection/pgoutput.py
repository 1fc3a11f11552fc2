"""The messages of streaming replication, and of version 1 of the ``pgoutput`` plug-in.

Each function takes a whole CopyData message. Values stay bytes, to be converted by column.
"""

import struct
from typing import Any, NamedTuple

from crescando_postgres.mirror import UNCHANGED

KEEPALIVE, BEGIN, COMMIT, RELATION, TYPE, INSERT, UPDATE, DELETE, TRUNCATE = b"kBCRYIUDT"
_NEW, _TEXT, _NULL, _FULL = b"Ntnf"

KIND = 25
"""The offset of pgoutput's message, after the header of XLogData."""

Row = tuple[Any, ...]

keepalive = struct.Struct(">xQ").unpack_from
"""Returns the position up to which the log has been decoded."""
keepalive_time = struct.Struct(">9xq").unpack_from
"""Returns when it was sent, in microseconds since 2000."""
begin = struct.Struct(f">{KIND + 1}xQ8xI").unpack_from
"""Returns the start of the commit record, and the transaction ID."""
commit = struct.Struct(f">{KIND + 10}xQq").unpack_from
"""Returns the end of the commit record, and its time in microseconds since 2000."""
table_oid = struct.Struct(f">{KIND + 1}xI").unpack_from

_size = struct.Struct(">xI").unpack_from


class Relation(NamedTuple):
    """The name, type and modifier of the columns of later rows, and their key unless that `is_full`."""

    columns: list[tuple[str, int, int]]
    key: set[str]
    is_full: bool


def relation(message: bytes) -> Relation:
    """Decode a Relation message."""
    at = message.index(0, message.index(0, KIND + 5) + 1) + 1
    identity, count = struct.unpack_from(">BH", message, at)
    found, at = Relation([], set(), identity == _FULL), at + 3
    for _ in range(count):
        end = message.index(0, at + 1)
        name = message[at + 1 : end].decode()
        oid, modifier = struct.unpack_from(">Ii", message, end + 1)
        found.columns.append((name, oid, modifier))
        if message[at] & 1 and identity != _FULL:
            found.key.add(name)
        at = end + 9
    return found


def row(message: bytes, at: int = KIND + 5) -> tuple[Row, int]:
    """Return the row whose tag is at an offset, by default the first, and its end."""
    values: list[Any] = []
    at += 3
    for _ in range(message[at - 2] << 8 | message[at - 1]):
        if message[at] == _TEXT:
            start = at + 5
            at = start + _size(message, at)[0]
            values.append(message[start:at])
        else:
            values.append(None if message[at] == _NULL else UNCHANGED)
            at += 1
    return tuple(values), at


def update(message: bytes) -> tuple[Row | None, Row]:
    """Return the old row, if the source has logged it, and the new one."""
    first, end = row(message)
    return (None, first) if message[KIND + 5] == _NEW else (first, row(message, end)[0])


def truncated(message: bytes) -> tuple[int, ...]:
    """Return the OIDs of a Truncate message."""
    return struct.unpack_from(f">{_size(message, KIND)[0]}I", message, KIND + 6)


def feedback(position: int, flushed: int, time_s: float) -> bytes:
    """Return a report that requests a keepalive. The source may free its log up to `flushed`."""
    return struct.pack(">cQQQq?", b"r", position, flushed, position, int(time_s * 1e6), True)
