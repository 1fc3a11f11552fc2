"""Columnar message batches, which senders submit and destinations receive.

Invariants:

- Batches are immutable. A single message is a batch of one.
- Routing headers are fixed-width NumPy columns. Routers do not decode ``shared`` or data payloads.
- Batches cannot form reference cycles, so the garbage collector does not track them (``gc=False``).
"""

from collections.abc import Sequence
from itertools import accumulate, pairwise
from operator import gt

import msgspec
import numpy as np
from msgspec.structs import force_setattr
from numpy.typing import NDArray

from crescando.types import MESSAGES_PER_INSTANCE_MAX, KeyRange, MessageKind, ProcessId, Scope

U8 = NDArray[np.uint8]
U32 = NDArray[np.uint32]
U64 = NDArray[np.uint64]
I64 = NDArray[np.int64]

CONFIG = int(MessageKind.CONFIG)
"""A plain int, because comparing a column with an enum member is ten times slower."""

GROWS = 1 << 31
"""Set in the replica offset of a write that may add data, because routers do not decode payloads."""

_MEMBERS = {int(kind): kind for kind in MessageKind}
_KINDS = bytes(_MEMBERS)
_UINT8, _UINT32, _UINT64, _INT64 = map(np.dtype, (np.uint8, np.uint32, np.uint64, np.int64))

SUBMISSION_TYPES = _UINT8, _INT64, _UINT32, _INT64, _UINT64, _UINT64, _INT64
"""The dtypes of a submission's columns, in field order."""

_POINTS_MAX = 1024
_POINTS = np.arange(_POINTS_MAX + 1, dtype=_INT64).tobytes()
"""The encoded range offsets 0, 1, 2, ... of the common case, in which each message has one range."""

FEW = 8
"""Up to this length, a Python loop is faster than NumPy."""

NUMBER_MAX = (1 << 63) - 1
"""Sequence numbers are stored in int64 columns."""

CONFIG_BYTES_MAX = 1 << 20
"""The rest of a larger configuration message counts as data, so that it leaves the reserve to votes."""

HEADER_BYTES = 64
"""Approximate overhead of each message and each submission, for flow control."""


def spanning(table: int) -> int:
    """Return the `Message.table` of a commit that writes a table, and has read tables on other processes.

    The function is its own inverse. Only clients of a `TableConfig` use it.
    """
    return -2 - table


def is_spanning(table: int) -> bool:
    """Return whether a `Message.table` is a result of `spanning`."""
    return table <= -2


class Message(msgspec.Struct, frozen=True):
    """A single message, as passed to the methods of a Config.

    Parameters
    ----------
    sender : ProcessId
    number : int
        The sender's sequence number, from 1.
    kind : MessageKind
    table : int
        Catalog id, or -1.
    ranges : tuple of KeyRange
        Disjoint closed ring ranges that a data message can touch.
    replica_offset : int
        A random number that spreads reads across replicas. The top bit is set if a write may add data.
    payload : bytes
        The encoded configuration message, or opaque bytes for a data message.
    """

    sender: ProcessId
    number: int
    kind: MessageKind
    table: int
    ranges: tuple[KeyRange, ...]
    replica_offset: int
    payload: bytes


class Submission(msgspec.Struct, frozen=True, array_like=True, tag="submission", gc=False):
    """The n consecutive messages of one sender numbered ``first`` to ``last``, as columns.

    Attributes
    ----------
    kind, table, replica_offset : ndarray, shape (n,)
        The fields of each `Message`.
    range_offsets : ndarray, shape (n + 1,)
        Message i has the entries ``range_offsets[i]:range_offsets[i + 1]`` of `range_low` and `range_high`.
    payload_offsets : ndarray, shape (n + 1,)
        The same for the bytes of `payload`.
    shared : bytes
        Data that several payloads refer to (statement shapes), sent once.
    acknowledged : int
        The number up to which the sender has received all outcomes.
    n_bytes : int
        The size charged against windows and credits.
    has_config : bool
        Whether any message is a configuration message.
    """

    sender: ProcessId
    first: int
    kind: U8
    table: I64
    replica_offset: U32
    range_offsets: I64
    range_low: U64
    range_high: U64
    payload_offsets: I64
    payload: bytes
    shared: bytes = b""
    acknowledged: int = 0
    # Read often, so computed once in `__post_init__`, which overwrites any arguments.
    last: int = 0
    n_bytes: int = 0
    has_config: bool = False

    def __post_init__(self) -> None:
        n = len(self.kind)
        force_setattr(self, "last", self.first + n - 1)
        force_setattr(self, "n_bytes", len(self.payload) + len(self.shared) + HEADER_BYTES * (n + 1))
        force_setattr(self, "has_config", CONFIG in self.kind.tobytes())

    def __len__(self) -> int:
        return len(self.kind)

    @property
    def begins_with_config(self) -> bool:
        return self.has_config and self.kind.item(0) == CONFIG

    @property
    def config_bytes(self) -> int:
        """The part of `n_bytes` that is charged for configuration messages."""
        if not self.has_config:
            return 0
        is_config = self.kind == CONFIG
        payload = int(np.diff(self.payload_offsets)[is_config].clip(max=CONFIG_BYTES_MAX).sum())
        return payload + HEADER_BYTES * (int(is_config.sum()) + 1)

    def n_fitting(self, n_bytes: int) -> int:
        """Return how many leading messages fit into `n_bytes`."""
        if self.n_bytes <= n_bytes:
            return len(self.kind)
        room = n_bytes - len(self.shared) - HEADER_BYTES
        sizes = self.payload_offsets[1:] + HEADER_BYTES * np.arange(1, len(self) + 1)
        return int(np.searchsorted(sizes, room, side="right"))

    def ranges_of(self, index: int) -> tuple[KeyRange, ...]:
        start, stop = self.range_offsets.item(index), self.range_offsets.item(index + 1)
        low, high = self.range_low, self.range_high
        if stop - start == 1:
            return (KeyRange(low.item(start), high.item(start)),)
        return tuple([KeyRange(low.item(at), high.item(at)) for at in range(start, stop)])

    def payload_of(self, index: int) -> bytes:
        return self.payload[self.payload_offsets.item(index) : self.payload_offsets.item(index + 1)]

    def message(self, index: int) -> Message:
        return Message(
            self.sender,
            self.first + index,
            _MEMBERS[self.kind.item(index)],
            self.table.item(index),
            self.ranges_of(index),
            self.replica_offset.item(index),
            self.payload_of(index),
        )

    def slice(self, start: int, stop: int) -> Submission:
        """Return the messages ``start:stop`` as a submission."""
        if start == 0 and stop == len(self.kind):
            return self
        ranges = self.range_offsets[start : stop + 1]
        payloads = self.payload_offsets[start : stop + 1]
        return msgspec.structs.replace(
            self,
            first=self.first + start,
            kind=self.kind[start:stop],
            table=self.table[start:stop],
            replica_offset=self.replica_offset[start:stop],
            range_offsets=ranges - ranges[0],
            range_low=self.range_low[ranges[0] : ranges[-1]],
            range_high=self.range_high[ranges[0] : ranges[-1]],
            payload_offsets=payloads - payloads[0],
            payload=self.payload[int(payloads[0]) : int(payloads[-1])],
        )


def offsets_of(lengths: Sequence[int]) -> I64:
    """Return the cumulative offsets of `lengths`, starting with 0."""
    return np.fromiter(accumulate(lengths, initial=0), _INT64, len(lengths) + 1)


def submission(messages: Sequence[Message], *, shared: bytes = b"", acknowledged: int = 0) -> Submission:
    """Build a submission; raises `ValueError` unless given consecutive messages of one sender."""
    if not messages:
        raise ValueError("a submission needs at least one message")
    first = messages[0]
    for index, message in enumerate(messages):
        if message.sender != first.sender or message.number != first.number + index:
            raise ValueError("a submission must hold consecutive messages of one sender")
    ranges = [key_range for message in messages for key_range in message.ranges]
    return Submission(
        sender=first.sender,
        first=first.number,
        kind=np.array([message.kind for message in messages], _UINT8),
        table=np.array([message.table for message in messages], _INT64),
        replica_offset=np.array([message.replica_offset for message in messages], _UINT32),
        range_offsets=offsets_of([len(message.ranges) for message in messages]),
        range_low=np.array([r.low for r in ranges], _UINT64),
        range_high=np.array([r.high for r in ranges], _UINT64),
        payload_offsets=offsets_of([len(message.payload) for message in messages]),
        payload=b"".join(message.payload for message in messages),
        shared=shared,
        acknowledged=acknowledged,
    )


def submission_error(batch: Submission) -> str:
    """Return why an untrusted submission is malformed, or an empty string."""
    kind, table, replica, payloads = batch.kind, batch.table, batch.replica_offset, batch.payload_offsets
    ranges, low, high = batch.range_offsets, batch.range_low, batch.range_high
    types = kind.dtype, table.dtype, replica.dtype, ranges.dtype, low.dtype, high.dtype, payloads.dtype
    if types != SUBMISSION_TYPES:
        return f"header columns have the wrong types: {', '.join(map(str, types))}"
    n = len(kind)
    if not 0 < n <= MESSAGES_PER_INSTANCE_MAX or batch.first < 1 or batch.last > NUMBER_MAX:
        return "the submission is empty, too large, or numbered out of bounds"
    if len(table) != n or len(replica) != n:
        return "header columns differ in length"
    if n == 1 and _is_one_valid(batch):
        return ""
    has_points = n <= _POINTS_MAX and len(ranges) == n + 1 and _POINTS.startswith(ranges.tobytes())
    if not _are_valid_offsets(payloads, n, len(batch.payload)):
        return "payload offsets do not partition the payload"
    if len(low) != n if has_points else not _are_valid_offsets(ranges, n, len(low)):
        return "range offsets do not partition the ranges"
    if len(high) != len(low) or (high is not low and _exceeds(low, high)):
        return "ring ranges are malformed"
    # On short input, bytes methods are ten times faster than NumPy.
    if kind.tobytes().strip(_KINDS):
        return "unknown message kind"
    return "a data message names no ring range" if not has_points and _lacks_range(kind, ranges) else ""


def _is_one_valid(batch: Submission) -> bool:
    """Return whether a submission of one message, with columns of the right types, is plainly valid."""
    low, high = batch.range_low, batch.range_high
    return (
        batch.payload_offsets.tolist() == [0, len(batch.payload)]
        and batch.range_offsets.tolist() == [0, low.size]
        and low.size > 0
        and low.ndim == 1
        and (high is low or (high.shape == low.shape and not _exceeds(low, high)))
        and batch.kind.item(0) in _MEMBERS
    )


def _are_valid_offsets(offsets: I64, n: int, size: int) -> bool:
    """Return whether `offsets` divide `size` items into `n` consecutive slices."""
    if len(offsets) != n + 1 or offsets.item(0) != 0 or offsets.item(n) != size:
        return False
    return n == 1 or _ascends(offsets)


def _ascends(offsets: I64) -> bool:
    if len(offsets) <= FEW:
        numbers = offsets.tolist()
        return bool(numbers == sorted(numbers))
    return bool((offsets[1:] >= offsets[:-1]).all())


def _exceeds(low: U64, high: U64) -> bool:
    """Return whether any range has ``low > high``."""
    if len(low) <= FEW:
        return any(map(gt, low.tolist(), high.tolist()))
    return bool((low > high).any())


def _lacks_range(kind: U8, ranges: I64) -> bool:
    """Return whether any data message has no range."""
    if len(kind) <= FEW:
        named = pairwise(ranges.tolist())
        return any(a == b and k != CONFIG for k, (a, b) in zip(kind.tolist(), named, strict=True))
    none = ranges[1:] == ranges[:-1]
    return bool(none.any() and (kind[none] != CONFIG).any())


class Delivery(msgspec.Struct, frozen=True, array_like=True, tag="delivery", gc=False):
    """The messages of one submission that are addressed to one destination, in log order.

    Attributes
    ----------
    number, position : ndarray, shape (n,)
        The sender's sequence numbers, and the log positions.
    scope : ndarray, shape (n,)
        Each message's index into `scopes`.
    scopes : tuple of Scope
        Key ranges for which this destination reports the result. Empty for a write that other replicas
        report.
    config : bytes
        Set only for the destination's own join: the encoded Config after it, from which the destination
        starts (RB13 §6.1).
    """

    sender: ProcessId
    number: I64
    position: I64
    kind: U8
    table: I64
    scope: I64
    scopes: tuple[Scope, ...]
    payload_offsets: I64
    payload: bytes
    shared: bytes
    config: bytes = b""

    def __len__(self) -> int:
        return len(self.number)

    @property
    def n_bytes(self) -> int:
        """The size charged against credits, computed as for `Submission.n_bytes`."""
        size = len(self.payload) + len(self.shared) + HEADER_BYTES * (len(self.number) + 1)
        return size + len(self.config)

    def payload_of(self, index: int) -> bytes:
        return self.payload[self.payload_offsets.item(index) : self.payload_offsets.item(index + 1)]

    def scope_of(self, index: int) -> Scope:
        return self.scopes[int(self.scope[index])]

    def after(self, index: int) -> Delivery:
        """Return the delivery without its first `index` messages."""
        if index == 0:
            return self
        payloads = self.payload_offsets[index:]
        return msgspec.structs.replace(
            self,
            number=self.number[index:],
            position=self.position[index:],
            kind=self.kind[index:],
            table=self.table[index:],
            scope=self.scope[index:],
            payload_offsets=payloads - payloads[0],
            payload=self.payload[int(payloads[0]) :],
        )

    def keep(self, kept: NDArray[np.bool_]) -> Delivery:
        """Return the messages selected by a Boolean mask."""
        if kept.all():
            return self
        payload, offsets = _gather_payloads(self, kept.nonzero()[0])
        return msgspec.structs.replace(
            self,
            number=self.number[kept],
            position=self.position[kept],
            kind=self.kind[kept],
            table=self.table[kept],
            scope=self.scope[kept],
            payload_offsets=offsets,
            payload=payload,
        )


def gather(
    batch: Submission, selected: I64, scope: I64, scopes: tuple[Scope, ...], positions: I64
) -> Delivery:
    """Build one destination's delivery from the messages at the ascending indices `selected`.

    `scope` (indices into `scopes`) and `positions` have one entry per selected message.
    """
    n, first, end = len(selected), selected.item(0), selected.item(-1) + 1
    if end - first == n:
        # The selection is contiguous, so the columns can be views.
        rows: slice | I64 = slice(first, end)
        offsets = batch.payload_offsets[first : end + 1]
        low = offsets.item(0)
        payload = batch.payload[low : offsets.item(-1)]
        if low:
            offsets = offsets - low
    else:
        rows = selected
        payload, offsets = _gather_payloads(batch, selected)
    return Delivery(
        sender=batch.sender,
        number=batch.first + selected,
        position=positions,
        kind=batch.kind[rows],
        table=batch.table[rows],
        scope=scope,
        scopes=scopes,
        payload_offsets=offsets,
        payload=payload,
        shared=batch.shared,
    )


def _gather_payloads(batch: Submission | Delivery, selected: I64) -> tuple[bytes, I64]:
    n, n_all = len(selected), len(batch)
    ends = batch.payload_offsets
    width = int(ends[1])
    if width and width * n_all == len(batch.payload) and (ends[1:] - ends[:-1] == width).all():
        # Payloads of equal length, common for one statement, are gathered as the rows of a matrix.
        rows = np.frombuffer(batch.payload, np.uint8).reshape(n_all, width)
        return rows[selected].tobytes(), np.arange(n + 1, dtype=np.int64) * width
    starts, stops = ends[selected], ends[selected + 1]
    offsets = np.zeros(n + 1, np.int64)
    np.cumsum(stops - starts, out=offsets[1:])
    view = memoryview(batch.payload)
    slices = [view[a:b] for a, b in zip(starts.tolist(), stops.tolist(), strict=True)]
    return b"".join(slices), offsets
