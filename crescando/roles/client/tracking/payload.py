"""Encode queued requests into a `Submission`, the columnar batch of messages that a client sends the leader.

Each distinct shape is encoded once per submission. A message's payload holds the shape's index and the
parameters. All writes of a write batch, or of a transaction's commit, share one message.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import accumulate, chain
from typing import Any, overload

import numpy as np

from crescando.catalog.names import MIRROR_ENTRY
from crescando.compute.statement.shape import (
    CallPayload,
    Kind,
    Shape,
    encode_call,
    encode_calls,
    encode_parameters,
    encode_shapes,
)
from crescando.roles.client.tracking.in_flight_batches import READ, WRITE, SentBatch
from crescando.roles.client.tracking.records import TokenBatch
from crescando.roles.protocol.commits import CERTIFIED
from crescando.roles.protocol.feeds import CUT
from crescando.roles.protocol.loads import ORDERED_CHUNK
from crescando.roles.protocol.requests import BatchStep, Request, RequestBatch
from crescando.routing.batch import GROWS, I64, U8, U32, U64, Submission, offsets_of
from crescando.types import MessageKind, ProcessId, Scope

_READ = Kind.READ
_READ_MESSAGE, _WRITE_MESSAGE = int(MessageKind.READ), int(MessageKind.WRITE)
_CONFIG_MESSAGE = int(MessageKind.CONFIG)

_Header = tuple[int, int, int, bool]
"""A shape's number in the submission, message kind and table, and whether it may add data."""

Encodings = dict[int, tuple[Shape, bytes, bool]]
"""By a shape's id: the shape, so that the id is not reused, its encoding, and whether it may add data."""

ENCODINGS_MAX, ENCODING_BYTES_MAX = 512, 4096

ENCODE_BATCH = 256
"""The number of requests encoded at once, which bounds the work wasted when a submission fills up."""


class ReplicaOffsets:
    """An endless, deterministic sequence of offsets that spread reads over the replicas.

    It is a linear congruential generator, since the quality of the randomness does not matter.
    """

    def __init__(self, seed: int) -> None:
        self._state = (abs(seed) * 2654435761 + 12345) & 0xFFFFFFFF

    def __next__(self) -> int:
        self._state = (self._state * 1664525 + 1013904223) & 0xFFFFFFFF
        return self._state >> 8

    def __iter__(self) -> Iterator[int]:
        return self

    def take(self, n: int) -> U32:
        """Return the next `n` offsets."""
        if n <= 32:
            state, taken = self._state, []
            for _ in range(n):
                state = (state * 1664525 + 1013904223) & 0xFFFFFFFF
                taken.append(state >> 8)
            self._state = state
            return np.array(taken, np.uint32)
        factors, increments = _steps(n)
        states = factors * np.uint32(self._state) + increments
        self._state = int(states[-1])
        return states >> np.uint32(8)


def _steps(n: int) -> tuple[U32, U32]:
    """Return the multipliers and increments that advance the generator by 1 to `n` steps."""
    factors = np.cumprod(np.full(n, 1664525, np.uint32), dtype=np.uint32)
    powers = np.concatenate((np.ones(1, np.uint32), factors[:-1]))
    return factors, np.uint32(1013904223) * np.cumsum(powers, dtype=np.uint32)


def first_table(commit: Request) -> int:
    """Return the table by which a commit is normally routed."""
    return commit.steps[0].shape.table


class SubmissionBuilder:
    """Build one submission from the front of the queue `waiting`, removing the requests that it takes.

    It takes at most `n_max` requests, and stops once payloads and shapes reach `bytes_max`, which the last
    request may exceed. `encodings` is a cache that a client shares between its submissions. `tokens` and
    `requests` describe the operations taken. `commit_table` returns the `Message.table` of a commit.
    """

    def __init__(
        self,
        waiting: deque[TokenBatch],
        n_max: int,
        bytes_max: int,
        encodings: Encodings | None = None,
        commit_table: Callable[[Request], int] = first_table,
    ) -> None:
        self._commit_table = commit_table
        self._encodings = {} if encodings is None else encodings
        self.tokens: list[int] = []
        self._shapes: dict[bytes, int] = {}
        self._headers: dict[int, _Header] = {}
        """By the shape's id, which is not reused while its requests are alive."""
        self._kinds = bytearray()
        self._tables: list[int] = []
        self._growing: list[int] = []
        """The indexes of the messages that may add data."""
        self._ranges: list[Scope] = []
        self._payloads: list[bytes] = []
        self._lengths: list[int] = []
        self._room = bytes_max
        parts: list[Sequence[Request]] = []
        while waiting and self._room > 0 and (n_left := n_max - len(self.tokens)) > 0:
            tokens, requests = waiting[0].tokens, waiting[0].requests
            is_uniform = type(requests) is RequestBatch
            # A configuration message is submitted alone, because the log reserves room for it.
            if parts and (len(tokens) > n_left or (not is_uniform and requests[0].is_config)):
                break
            n = (self._take_uniform if is_uniform else self._take_each)(requests[:n_left])
            waiting.popleft()
            if n < len(tokens):
                waiting.appendleft(TokenBatch(tokens[n:], requests[n:]))
                tokens, requests = tokens[:n], requests[:n]
            self.tokens += tokens
            parts.append(requests)
        self.requests = parts[0] if len(parts) == 1 else _RequestChain(parts)

    def __len__(self) -> int:
        return len(self._kinds)

    def _take_each(self, requests: Sequence[Request]) -> int:
        """Take requests until the submission is full, at least one; return how many."""
        headers, kinds = self._headers, self._kinds
        n_before = len(kinds)
        for request in requests:
            shape = request.shape
            if request.is_config:
                payload, kind, table, grows, self._room = request.entry, _CONFIG_MESSAGE, -1, False, 0
            elif request.entry and request.steps:
                calls, grows = self._calls(request.steps)
                payload = encode_call(CERTIFIED, request.entry, calls)
                kind, table = _WRITE_MESSAGE, self._commit_table(request)
            elif request.entry and shape.kind is _READ:
                payload, kind, table, grows = (
                    encode_call(CUT, request.entry),
                    _READ_MESSAGE,
                    shape.table,
                    False,
                )
            elif request.entry:
                payload = encode_call(ORDERED_CHUNK, request.entry)
                kind, table, grows = _WRITE_MESSAGE, shape.table, True
            else:
                code, kind, table, grows = headers.get(id(shape)) or self._header(shape)
                calls, others_grow = self._calls(request.steps) if request.steps else ((), False)
                payload = encode_call(code, encode_parameters(shape, request.parameters), calls)
                grows |= others_grow
            if grows:
                self._growing.append(len(kinds))
            kinds.append(kind)
            self._tables.append(table)
            self._ranges.append(request.ranges)
            self._payloads.append(payload)
            self._lengths.append(n_bytes := len(payload))
            self._room -= n_bytes
            if self._room <= 0:
                break
        return len(kinds) - n_before

    def _take_uniform(self, requests: Any) -> int:
        """Like `_take_each`, for a `RequestBatch`, without creating a `Request` per operation."""
        code, kind, table, grows = self._headers.get(id(requests.shape)) or self._header(requests.shape)
        n = 0
        while n < len(requests) and (self._room > 0 or not n):
            payload, lengths = encode_calls(code, requests.parameters[n : n + ENCODE_BATCH])
            if len(payload) > self._room:
                lengths = lengths[: bisect_left(list(accumulate(lengths)), self._room) + 1]
                payload = payload[: sum(lengths)]
            self._payloads.append(payload)
            self._lengths += lengths
            self._room -= len(payload)
            n += len(lengths)
        if grows:
            self._growing += range(len(self), len(self) + n)
        self._kinds += bytes((kind,)) * n
        self._tables += [table] * n
        self._ranges += requests.ranges[:n]
        return n

    def _calls(self, steps: Sequence[BatchStep]) -> tuple[tuple[CallPayload, ...], bool]:
        """Encode the steps of a message; return them, and whether any may add data.

        The state of a mirror is exempt, since the mirror must write it to free memory.
        """
        calls, any_grows = [], False
        for step in steps:
            code, _, _, grows = self._headers.get(id(step.shape)) or self._header(step.shape)
            calls.append(CallPayload(code, encode_parameters(step.shape, step.parameters)))
            any_grows |= grows and not (step.schema and step.schema.name.startswith(MIRROR_ENTRY))
        return tuple(calls), any_grows

    def _header(self, shape: Shape) -> _Header:
        """Add a shape that `_headers` lacks."""
        key, shapes = id(shape), self._shapes
        _, encoded, grows = self._encodings.get(key) or self._encode(shape)
        if encoded not in shapes:
            self._room -= len(encoded)
            shapes[encoded] = len(shapes)
        kind = _READ_MESSAGE if shape.kind is _READ else _WRITE_MESSAGE
        header = self._headers[key] = shapes[encoded], kind, shape.table, grows
        return header

    def _encode(self, shape: Shape) -> tuple[Shape, bytes, bool]:
        entry = shape, shape.encode(), shape.may_grow
        if len(self._encodings) >= ENCODINGS_MAX:
            self._encodings.clear()
        if len(entry[1]) <= ENCODING_BYTES_MAX:
            self._encodings[id(shape)] = entry
        return entry

    def sent_batch(self, first: int) -> SentBatch:
        """Return the operations, numbered from `first`, for tracking."""
        return SentBatch(first, self.tokens, self.requests, self._kinds.translate(_STATES), self._ranges)

    def submission(
        self, sender: ProcessId, first: int, acknowledged: int, offsets: ReplicaOffsets
    ) -> Submission:
        """Return the messages, numbered from `first`; `offsets` spreads reads over the replicas."""
        shared = encode_shapes(tuple(self._shapes))
        if len(self._kinds) == 1 and (scope := self._ranges[0]):
            kind, table, ranges, ends = _single_message_columns(
                self._kinds[0], self._tables[0], len(scope), self._lengths[0]
            )
            offset = np.array((next(offsets) | (GROWS if self._growing else 0),), np.uint32)
            lows, highs = zip(*scope, strict=True)
            low = np.array(lows, np.uint64)
            high = low if lows == highs else np.array(highs, np.uint64)
            payload = self._payloads[0]
            return Submission(
                sender, first, kind, table, offset, ranges, low, high, ends, payload, shared, acknowledged
            )
        replica_offset = offsets.take(len(self._kinds))
        if len(self._growing) == 1:
            replica_offset[self._growing[0]] = replica_offset.item(self._growing[0]) | GROWS
        elif self._growing:
            replica_offset[self._growing] |= np.uint32(GROWS)
        range_offsets, low, high = _range_columns(self._ranges)
        return Submission(
            sender=sender,
            first=first,
            kind=np.frombuffer(bytes(self._kinds), np.uint8),
            table=np.array(self._tables, np.int64),
            replica_offset=replica_offset,
            range_offsets=range_offsets,
            range_low=low,
            range_high=high,
            payload_offsets=offsets_of(self._lengths),
            payload=b"".join(self._payloads),
            shared=shared,
            acknowledged=acknowledged,
        )


class _RequestChain(Sequence[Request]):
    """A concatenation of request sequences that copies nothing, since few requests are ever looked up."""

    __slots__ = ("_ends", "_parts")

    def __init__(self, parts: list[Sequence[Request]]) -> None:
        self._parts = parts
        self._ends = list(accumulate(map(len, parts)))

    def __len__(self) -> int:
        return self._ends[-1]

    @overload
    def __getitem__(self, index: int) -> Request: ...
    @overload
    def __getitem__(self, index: slice) -> list[Request]: ...
    def __getitem__(self, index: int | slice) -> Request | list[Request]:
        if isinstance(index, slice):
            return [self[each] for each in range(*index.indices(len(self)))]
        index = range(len(self))[index]
        part = bisect_right(self._ends, index)
        return self._parts[part][index - self._ends[part]]


_STATES = bytes(READ if kind == _READ_MESSAGE else WRITE for kind in range(256))


@lru_cache(1024)
def _single_message_columns(kind: int, table: int, n_ranges: int, n_bytes: int) -> tuple[U8, I64, I64, I64]:
    """Return the read-only kind, table, range offsets and payload offsets of one message."""
    numbers = np.array((table, 0, n_ranges, 0, n_bytes), np.int64)
    numbers.flags.writeable = False
    return np.frombuffer(bytes((kind,)), np.uint8), numbers[:1], numbers[1:3], numbers[3:]


def _range_columns(ranges: list[Scope]) -> tuple[I64, U64, U64]:
    """Return the offsets, lower ends and upper ends of the messages' key ranges."""
    n = len(ranges)
    if n > 8 and len(ranges[0]) == 1 and ranges.count(ranges[0]) == n:
        ends = np.array(ranges[0][0][:], np.uint64).repeat(n)
        return np.arange(n + 1, dtype=np.int64), ends[:n], ends[n:]
    flat = list(chain.from_iterable(ranges))
    lows = np.array([each.low for each in flat], np.uint64)
    highs = np.array([each.high for each in flat], np.uint64)
    return offsets_of(list(map(len, ranges))), lows, highs
