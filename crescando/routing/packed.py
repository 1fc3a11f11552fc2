"""The wire format of submissions and deliveries, with all header columns in one byte string.

The codec converts batches to and from this form, as declared in `ecast.wire`. A column with its usual content
(one kind, one table, one ring position per message) is omitted. The `flags` field records which columns are
present, and receivers share a read-only array for the others.

Invariants:

- Unpacking restores the values, types and lengths. Inconsistent input raises `ValueError`.
- Equal batches pack to equal bytes.
- Columns of 8-byte values come first, so all are aligned.
- Unpacked columns are views of `columns`, so they do not keep the payload alive.
"""

from collections.abc import Callable
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.routing.batch import SUBMISSION_TYPES, Delivery, Submission
from crescando.types import MessageKind, ProcessId, Scope

_UINT8, _UINT32, _UINT64, _INT64 = map(np.dtype, ("<u1", "<u4", "<u8", "<i8"))

_KIND = 3
"""Flag bits that hold the kind of all messages, or 0 if there is a kind column."""

_TABLES, _REPLICAS, _RANGES, _SPANS, _SCOPES = 4, 8, 16, 32, 64
"""Flags for the optional columns: tables, replica offsets, range offsets, upper bounds and scopes."""

_SUBMISSION_FLAGS = _KIND | _TABLES | _REPLICAS | _RANGES | _SPANS
_DELIVERY_FLAGS = _KIND | _TABLES | _SCOPES

_DELIVERY_TYPES = _INT64, _INT64, _UINT8, _INT64, _INT64, _INT64


class PackedSubmission(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The wire form of a `Submission` of `n` messages.

    `columns` holds the payload offsets and the lower range bounds, followed by whichever of these `flags`
    selects: upper bounds, range offsets, tables, replica offsets, kinds. `table` applies to all messages if
    there is no table column.
    """

    sender: ProcessId
    first: int
    acknowledged: int
    flags: int
    n: int
    table: int
    columns: bytes
    payload: bytes
    shared: bytes


class PackedDelivery(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The wire form of a `Delivery` of `n` messages.

    `columns` holds the payload offsets, numbers and positions, followed by whichever of these `flags`
    selects: scopes, tables, kinds.
    """

    sender: ProcessId
    scopes: tuple[Scope, ...]
    flags: int
    n: int
    table: int
    columns: bytes
    payload: bytes
    shared: bytes
    config: bytes = b""


_SHARED_MAX = 1024
"""Longer columns, which are rare, are allocated on demand."""

_FEW = 128
"""Views up to this length are created in advance."""

_TABLES_MAX = 64
"""Maximum number of tables with a cached constant column."""


class _SharedColumn:
    """A constant or ascending column of any length, served as views of one read-only array.

    ``short[n]`` is the view of length n, up to `_FEW`.
    """

    def __init__(self, make: Callable[[int], NDArray[Any]]) -> None:
        self._make = make
        self._whole = _frozen(make(_SHARED_MAX))
        self._bytes = self._whole.tobytes()
        self.short = [self._whole[:n] for n in range(_FEW + 1)]

    def column(self, n: int) -> NDArray[Any]:
        """Return the first `n` values."""
        if n <= _FEW:
            return self.short[n]
        return self._whole[:n] if n <= _SHARED_MAX else _frozen(self._make(n))

    def matches(self, data: bytes) -> bool:
        """Return whether `data` is the encoding of such a column."""
        size = len(data)
        if size <= len(self._bytes):
            return self._bytes.startswith(data)
        return data == self._make(size // self._whole.itemsize).tobytes()


def _frozen(array: NDArray[Any]) -> NDArray[Any]:
    array.flags.writeable = False
    return array


def _constant(value: int, dtype: np.dtype[Any]) -> _SharedColumn:
    return _SharedColumn(lambda n: np.full(n, value, dtype))


_ZEROS_4, _ZEROS_8 = _constant(0, _UINT32), _constant(0, _INT64)
_ASCENDING = _SharedColumn(lambda n: np.arange(n, dtype=_INT64))
_KINDS = {int(kind): _constant(int(kind), _UINT8) for kind in MessageKind}
_TABLE_COLUMNS: dict[int, _SharedColumn] = {}


def _table_column(table: int) -> _SharedColumn:
    known = _TABLE_COLUMNS.get(table)
    if known is None:
        if len(_TABLE_COLUMNS) >= _TABLES_MAX:
            # Table ids come from peers, so the cache must be bounded.
            _TABLE_COLUMNS.clear()
        known = _TABLE_COLUMNS[table] = _constant(table, _INT64)
    return known


def _common_kind(kinds: bytes) -> int:
    """Return the kind shared by all messages, or 0."""
    if kinds and kinds[0] in _KINDS and kinds == kinds[:1] * len(kinds):
        return kinds[0]
    return 0


def _is_constant(column: bytes) -> bool:
    """Return whether all values in a non-empty column of 8-byte numbers are equal."""
    return len(column) == 8 or (bool(column) and column == column[:8] * (len(column) >> 3))


def pack_submission(batch: Submission) -> PackedSubmission:
    """Return the wire form; raises `TypeError` if a column has the wrong type or length."""
    kind, table, replica, payloads = batch.kind, batch.table, batch.replica_offset, batch.payload_offsets
    ranges, low, high = batch.range_offsets, batch.range_low, batch.range_high
    types = kind.dtype, table.dtype, replica.dtype, ranges.dtype, low.dtype, high.dtype, payloads.dtype
    n = len(kind)
    if types != SUBMISSION_TYPES:
        raise TypeError("cannot serialise a submission: a column has the wrong type")
    if not (len(table) == len(replica) == n and len(ranges) == len(payloads) == n + 1) or len(low) != len(
        high
    ):
        raise TypeError("cannot serialise a submission: column lengths are inconsistent")
    kinds, lows = kind.tobytes(), low.tobytes()
    flags, parts = _common_kind(kinds), [payloads.tobytes(), lows]
    if high is not low and (highs := high.tobytes()) != lows:
        flags |= _SPANS
        parts.append(highs)
    if not _ASCENDING.matches(offsets := ranges.tobytes()):
        flags |= _RANGES
        parts.append(offsets)
    if not _is_constant(tables := table.tobytes()):
        flags |= _TABLES
        parts.append(tables)
    if not _ZEROS_4.matches(replicas := replica.tobytes()):
        flags |= _REPLICAS
        parts.append(replicas)
    if not flags & _KIND:
        parts.append(kinds)
    return PackedSubmission(
        batch.sender,
        batch.first,
        batch.acknowledged,
        flags,
        n,
        0 if flags & _TABLES else table.item(0),
        b"".join(parts),
        batch.payload,
        batch.shared,
    )


def unpack_submission(packed: PackedSubmission) -> Submission:
    """Reverse `pack_submission`; raises `ValueError` for unknown flags or inconsistent lengths."""
    flags, n, data = packed.flags, packed.n, packed.columns
    size = len(data)
    if 0 < flags <= _KIND and 0 < n < _FEW and size == 16 * n + 8:
        # Fast path: few messages, of one kind and table, each with a single ring position.
        points = np.frombuffer(data, _UINT64, n, 8 * n + 8)
        table = (_TABLE_COLUMNS.get(packed.table) or _table_column(packed.table)).short[n]
        return Submission(
            packed.sender,
            packed.first,
            _KINDS[flags].short[n],
            table,
            _ZEROS_4.short[n],
            _ASCENDING.short[n + 1],
            points,
            points,
            np.frombuffer(data, _INT64, n + 1),
            packed.payload,
            packed.shared,
            packed.acknowledged,
        )
    if n < 0 or flags & ~_SUBMISSION_FLAGS:
        raise ValueError("unknown submission format")
    # The number of ranges follows from the bytes left over by the columns of known length.
    fixed = 8 * (n + 1)
    fixed += (8 * (n + 1) if flags & _RANGES else 0) + (8 * n if flags & _TABLES else 0)
    fixed += (4 * n if flags & _REPLICAS else 0) + (0 if flags & _KIND else n)
    n_words = (size - fixed) >> 3
    n_ranges = n_words >> 1 if flags & _SPANS else n_words
    if size < fixed or fixed + 8 * n_ranges * (2 if flags & _SPANS else 1) != size:
        raise ValueError("column lengths do not match the submission's format")
    if n_ranges != n and not flags & _RANGES:
        raise ValueError("the ranges do not match the submission's messages")
    payloads = np.frombuffer(data, _INT64, n + 1)
    at = 8 * (n + 1)
    high = low = np.frombuffer(data, _UINT64, n_ranges, at)
    at += 8 * n_ranges
    if flags & _SPANS:
        high = np.frombuffer(data, _UINT64, n_ranges, at)
        at += 8 * n_ranges
    if flags & _RANGES:
        ranges = np.frombuffer(data, _INT64, n + 1, at)
        at += 8 * (n + 1)
    else:
        ranges = _ASCENDING.column(n + 1)
    if flags & _TABLES:
        table = np.frombuffer(data, _INT64, n, at)
        at += 8 * n
    else:
        table = _table_column(packed.table).column(n)
    if flags & _REPLICAS:
        replica = np.frombuffer(data, _UINT32, n, at)
        at += 4 * n
    else:
        replica = _ZEROS_4.column(n)
    kind = _KINDS[flags & _KIND].column(n) if flags & _KIND else np.frombuffer(data, _UINT8, n, at)
    return Submission(
        packed.sender,
        packed.first,
        kind,
        table,
        replica,
        ranges,
        low,
        high,
        payloads,
        packed.payload,
        packed.shared,
        packed.acknowledged,
    )


def pack_delivery(part: Delivery) -> PackedDelivery:
    """Return the wire form; raises `TypeError` if a column has the wrong type or length."""
    number, position, kind, table = part.number, part.position, part.kind, part.table
    scope, payloads = part.scope, part.payload_offsets
    n = len(number)
    types = number.dtype, position.dtype, kind.dtype, table.dtype, scope.dtype, payloads.dtype
    if types != _DELIVERY_TYPES:
        raise TypeError("cannot serialise a delivery: a column has the wrong type")
    if not len(position) == len(kind) == len(table) == len(scope) == n == len(payloads) - 1:
        raise TypeError("cannot serialise a delivery: column lengths are inconsistent")
    kinds = kind.tobytes()
    flags, parts = _common_kind(kinds), [payloads.tobytes(), number.tobytes(), position.tobytes()]
    if not _ZEROS_8.matches(scopes := scope.tobytes()):
        flags |= _SCOPES
        parts.append(scopes)
    if not _is_constant(tables := table.tobytes()):
        flags |= _TABLES
        parts.append(tables)
    if not flags & _KIND:
        parts.append(kinds)
    return PackedDelivery(
        part.sender,
        part.scopes,
        flags,
        n,
        0 if flags & _TABLES else table.item(0),
        b"".join(parts),
        part.payload,
        part.shared,
        part.config,
    )


def unpack_delivery(packed: PackedDelivery) -> Delivery:
    """Reverse `pack_delivery`; raises `ValueError` for unknown flags or inconsistent lengths."""
    flags, n, data = packed.flags, packed.n, packed.columns
    if 0 < flags <= _KIND and 0 < n <= _FEW and len(data) == 24 * n + 8:
        # Fast path: few messages, of one kind, table and scope.
        words = np.frombuffer(data, _INT64)
        return Delivery(
            packed.sender,
            words[n + 1 : 2 * n + 1],
            words[2 * n + 1 :],
            _KINDS[flags].short[n],
            (_TABLE_COLUMNS.get(packed.table) or _table_column(packed.table)).short[n],
            _ZEROS_8.short[n],
            packed.scopes,
            words[: n + 1],
            packed.payload,
            packed.shared,
            packed.config,
        )
    if n < 0 or flags & ~_DELIVERY_FLAGS:
        raise ValueError("unknown delivery format")
    n_words = 3 * n + 1 + (n if flags & _SCOPES else 0) + (n if flags & _TABLES else 0)
    if 8 * n_words + (0 if flags & _KIND else n) != len(data):
        raise ValueError("column lengths do not match the delivery's format")
    words = np.frombuffer(data, _INT64, n_words)
    at = 3 * n + 1
    if flags & _SCOPES:
        scope = words[at : at + n]
        at += n
    else:
        scope = _ZEROS_8.column(n)
    table = words[at:] if flags & _TABLES else _table_column(packed.table).column(n)
    kind = _KINDS[flags & _KIND].column(n) if flags & _KIND else np.frombuffer(data, _UINT8, n, 8 * n_words)
    return Delivery(
        packed.sender,
        words[n + 1 : 2 * n + 1],
        words[2 * n + 1 : 3 * n + 1],
        kind,
        table,
        scope,
        packed.scopes,
        words[: n + 1],
        packed.payload,
        packed.shared,
        packed.config,
    )
