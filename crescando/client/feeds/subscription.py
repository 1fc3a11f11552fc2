"""The log position and unread batches of one subscription. Its `Tap` produces them; its `Feed` reads them.

Unread changes are merged by key, unless each write must be its own batch. If they exceed `BUFFER_BYTES` and
no reader is waiting, they are dropped and the reader receives a new snapshot.
"""

import threading
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import blake2b

import msgspec
import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.compute.columns.sort_keys import I64
from crescando.compute.statement.shape import Column
from crescando.engine.changes import key_numbers
from crescando.errors import StatementError
from crescando.expressions.values.columns import concatenate, take
from crescando.roles.protocol.feeds import row_layout
from crescando.roles.protocol.requests import Request, ResultPage
from crescando.schema import DataType, TableSchema
from crescando.types import Position

BUFFER_BYTES = 64 << 20
"""If the unread changes exceed this even after merging, they are dropped and a new snapshot follows."""

MERGE_AT = 16
"""Number of unread deltas above which they are merged by key."""

_OVERHEAD_BYTES = 1024

_BY_DECLARED_KEY = "k"
"""Begins the tokens of a feed without `by_stored_key`. Those of releases before 0.6 lack it."""


def is_by_stored_key(token: str) -> bool:
    """Return whether the reader that holds a token identifies rows by their stored key."""
    return bool(token) and not token.startswith(_BY_DECLARED_KEY)


class ChangeBatch(msgspec.Struct, frozen=True, gc=False):
    """One step of a feed. Applying it turns the previous state into the rows at `position`.

    Attributes
    ----------
    position : int
        The state reflects exactly the writes up to this log position.
    upserts : Answer
        New and changed rows, with all columns.
    removed : Answer
        The keys of rows that were deleted or no longer match; whole rows if the table has no primary key.
        It may include keys that the reader does not hold.
    is_snapshot : bool
        Whether `upserts` replaces the whole previous state.
    token : str
        Resumes a feed after this batch: ``table.subscribe(..., after=token)``.
    """

    position: int
    upserts: Answer
    removed: Answer
    is_snapshot: bool
    token: str


class Delta(msgspec.Struct, frozen=True, gc=False):
    """A subscription's changes up to `position`.

    `positions` is set for per-write delivery, and holds the log position of each upsert and each removal.
    """

    position: int
    lease: bytes
    upserts: ResultPage
    removed: ResultPage
    n_bytes: int
    positions: tuple[I64, I64] | None = None


@dataclass(eq=False, slots=True)
class Subscription:
    """The state that a feed and its tap share, guarded by `lock`.

    Attributes
    ----------
    bind : callable
        Returns the snapshot read, `request`, for a given schema.
    position : int
        The log position up to which changes have been queued.
    lease : bytes
        The storage lease under which `position` is valid. It is empty if a snapshot is needed.
    wants_snapshot : bool
        Whether the application is ready for a snapshot, which replaces all unread batches.
    by_stored_key : bool
        As for `Table.subscribe`.
    """

    bind: Callable[[TableSchema], Request]
    request: Request
    keeps_all: bool
    retain_s: float
    lock: threading.RLock
    position: int = -1
    lease: bytes = b""
    wants_snapshot: bool = True
    by_stored_key: bool = False
    is_started: bool = False
    is_closed: bool = False
    error: Exception | None = None
    _prefix: str = ""
    _snapshot: ChangeBatch | None = None
    _deltas: deque[Delta] | None = None
    _n_bytes: int = 0
    _token: str | None = None
    _is_awaited: bool = False
    _waiters: set[Promise[None]] = field(default_factory=set)

    @property
    def schema(self) -> TableSchema:
        """The schema that the predicate is bound to."""
        assert self.request.schema is not None
        return self.request.schema

    @property
    def key(self) -> tuple[str, ...]:
        """The columns by which the reader identifies rows; empty if it compares whole rows."""
        return self.schema.primary_key if self.by_stored_key else self.schema.unique_key

    @property
    def needs_all_events(self) -> bool:
        """Whether it needs the events that storage, which compares declared keys, considers obsolete."""
        return self.keeps_all or self.key != self.schema.unique_key

    @property
    def is_per_write(self) -> bool:
        """Whether each write is delivered as its own batch, so that deltas cannot be merged."""
        return self.keeps_all or not self.key

    def update_prefix(self) -> None:
        """Compute the token prefix, which identifies the table, its columns and the predicate."""
        described = msgspec.structs.replace(self.request.shape, schema_version=0).encode()
        described += msgspec.msgpack.encode((row_layout(self.schema), self.request.parameters))
        marker = "" if self.by_stored_key else _BY_DECLARED_KEY
        self._prefix = marker + blake2b(described, digest_size=8).hexdigest()

    def resume(self, token: str) -> None:
        """Resume after a token. A token for another table, columns or predicate leads to a snapshot."""
        try:
            prefix, lease, position = token.split(":")
            resumed = int(position), bytes.fromhex(lease)
            if not (0 <= resumed[0] < 1 << 63 and 0 < len(resumed[1]) <= 16):
                raise ValueError
        except AttributeError, TypeError, ValueError:
            raise StatementError(f"after must be the token of a batch or a feed, not {token!r:.80}") from None
        if is_by_stored_key(token) and self.key != self.schema.primary_key:
            self.by_stored_key = True
            self.update_prefix()
        if prefix == self._prefix:
            (self.position, self.lease), self._token = resumed, token

    def token(self) -> str | None:
        """Return the token for everything that the application has received."""
        with self.lock:
            is_current = self.lease and self._snapshot is None and not self._deltas
            return self._token_at(self.lease, self.position) if is_current else self._token

    def _token_at(self, lease: bytes, position: int) -> str:
        return f"{self._prefix}:{lease.hex()}:{position}"

    # Called by the tap, with the lock held.

    def start(self, snapshot: Answer, lease: bytes) -> None:
        """Replace all unread batches with a snapshot."""
        self.position, self.lease, self.is_started = snapshot.position, lease, True
        names = self.key or snapshot.names
        nothing = np.zeros(0, np.int64)
        none = [take(snapshot._columns[snapshot.names.index(name)], nothing) for name in names]
        removed, token = Answer.of(snapshot.position, names, none), self._token_at(lease, snapshot.position)
        self._snapshot = ChangeBatch(snapshot.position, snapshot, removed, True, token)
        self._deltas, self._n_bytes = None, 0

    def push(self, delta: Delta) -> None:
        """Queue changes. On overflow, drop the whole queue unless a reader is already waiting for it."""
        deltas = self._deltas = self._deltas or deque()
        deltas.append(delta)
        self._n_bytes += delta.n_bytes + _OVERHEAD_BYTES
        if (
            not self.is_per_write
            and len(deltas) > 1
            and (len(deltas) > MERGE_AT or self._n_bytes > BUFFER_BYTES)
        ):
            self._merge()
        if self._n_bytes > BUFFER_BYTES and not self._is_awaited:
            self._snapshot = self._deltas = None
            self.resync()

    def resync(self) -> None:
        """Resynchronise with a snapshot once the application has read the queued batches."""
        self.lease, self.wants_snapshot = b"", self._is_awaited or not self.is_started

    def take_waiters(self) -> list[Promise[None]]:
        """Resolve and return the waiters. The caller must run their callbacks after releasing the lock."""
        waiters, self._is_awaited = [], False
        with suppress(KeyError):
            while True:
                waiters.append(self._waiters.pop())
                waiters[-1].fulfil(None)
        return waiters

    # Called by the feed, with the lock held.

    def waiter(self) -> Promise[None]:
        """Return a promise that is resolved at the next batch, error or close."""
        self._is_awaited = True
        self._waiters.add(waiter := Promise[None]())
        return waiter

    def wait(self, waiter: Promise[None]) -> Steps[None]:
        """Wait without the lock, and forget the waiter if the wait ends early."""
        try:
            yield waiter
        finally:
            self._waiters.discard(waiter)  # This can run in a finalizer, which must take no lock.

    def pop(self) -> ChangeBatch | None:
        """Return the next batch, if there is one."""
        batch, self._snapshot = self._snapshot, None
        while batch is None and self._deltas:
            batch = self._pop_write() if self._deltas[0].positions else self._pop_all()
        if batch is not None:
            self._token = batch.token
        return batch

    def _pop_all(self) -> ChangeBatch:
        assert self._deltas
        if len(self._deltas) > 1:
            self._merge()
        delta, self._n_bytes = self._deltas.pop(), 0
        return self._batch(delta, delta.position, delta.upserts, delta.removed)

    def _pop_write(self) -> ChangeBatch | None:
        """Pop the changes of the oldest write; return None if they cancel out."""
        assert self._deltas
        delta = self._deltas.popleft()
        assert delta.positions is not None
        position = min(each.item(0) for each in delta.positions if len(each))
        heads, tails, rest = [], [], []
        for page, positions in zip((delta.upserts, delta.removed), delta.positions, strict=True):
            n = int(positions.searchsorted(position, "right"))
            heads.append(ResultPage((), page.block, page.start, page.start + n))
            tails.append(ResultPage((), page.block, page.start + n, page.stop))
            rest.append(positions[n:])
        if any(map(len, rest)):
            self._deltas.appendleft(
                Delta(delta.position, delta.lease, tails[0], tails[1], delta.n_bytes, (rest[0], rest[1]))
            )
        else:
            self._n_bytes -= delta.n_bytes + _OVERHEAD_BYTES
        if not self.key and all(map(len, heads)):
            heads = _net_changes(*heads)
        return self._batch(delta, position, *heads) if any(map(len, heads)) else None

    def _batch(self, delta: Delta, position: int, upserts: ResultPage, removed: ResultPage) -> ChangeBatch:
        at = Position(position)
        return ChangeBatch(
            at, Answer(at, at, upserts), Answer(at, at, removed), False, self._token_at(delta.lease, at)
        )

    def _merge(self) -> None:
        """Keep only the last change of each key."""
        assert self._deltas
        deltas, last = list(self._deltas), self._deltas[-1]
        upserts = tuple(map(concatenate, zip(*[each.upserts.columns for each in deltas], strict=True)))
        removed = tuple(map(concatenate, zip(*[each.removed.columns for each in deltas], strict=True)))
        keys = [upserts[last.upserts.names.index(name)] for name in last.removed.names]
        numbers = key_numbers(list(map(concatenate, zip(keys, removed, strict=True))))
        lengths = [len(each.upserts) for each in deltas] + [len(each.removed) for each in deltas]
        sequence = np.repeat(np.tile(np.arange(len(deltas)), 2), lengths)
        newest = np.zeros(len(numbers), np.int64)
        np.maximum.at(newest, numbers, sequence)
        is_kept, n = sequence == newest[numbers], len(upserts[0])
        pages = [
            ResultPage.of((), names, tuple(take(column, mask.nonzero()[0]) for column in columns))
            for names, columns, mask in (
                (last.upserts.names, upserts, is_kept[:n]),
                (last.removed.names, removed, is_kept[n:]),
            )
        ]
        n_bytes = sum(x.values.nbytes + x.strings.n_bytes for page in pages for x in page.columns)
        self._deltas, self._n_bytes = (
            deque([Delta(last.position, last.lease, pages[0], pages[1], n_bytes)]),
            n_bytes,
        )


def _float_bits(column: Column) -> Column:
    """Return floats as their bits, because 0.0 and -0.0 compare equal but are different values."""
    if not column.type.is_float:
        return column
    return Column(DataType.INT64, column.values.astype(np.float64).view(np.int64), column.valid)


def _net_changes(upserts: ResultPage, removed: ResultPage) -> list[ResultPage]:
    """Drop the keyless rows that one write both adds and removes, so that their order does not matter."""
    pages = upserts, removed
    columns = map(concatenate, zip(upserts.columns, removed.columns, strict=True))
    rows = key_numbers(list(map(_float_bits, columns))).tolist()
    sides = rows[: len(upserts)], rows[len(upserts) :]
    found = []
    for page, own, other in zip(pages, sides, sides[::-1], strict=True):
        surplus = Counter(other)
        kept = []
        for index, row in enumerate(own):
            surplus[row] -= 1
            if surplus[row] < 0:
                kept.append(index)
        found.append(
            ResultPage.of((), page.names, tuple(take(x, np.array(kept, np.int64)) for x in page.columns))
        )
    return found
