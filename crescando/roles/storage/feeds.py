"""Serve change feeds from the change logs of one storage process. Only the scan thread changes them.

A table is *followed*, and its changes are logged, while a feed holds a lease on it. A feed fetches changes
with a *cut*: a logged read of the events after a position. Every replica keeps its own change log, so any of
them can answer. There is no state per subscription. A cut fails if its lease has expired or its events were
discarded, and the feed then resynchronizes.
"""

from collections.abc import Iterator
from itertools import pairwise
from typing import Any, cast

import msgspec
import numpy as np

from crescando.catalog.hidden import without_hidden_columns
from crescando.compute.statement.shape import Column
from crescando.engine.base import CapabilityError, Engine, Failed, Results, Rows, TransferChunk
from crescando.engine.changes import ChangeCapture, Events
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.feeds import FeedCut, row_layout
from crescando.roles.storage.change_log import ChangeLog, Floors
from crescando.routing.control import Follow
from crescando.schema import DataType, TableSchema
from crescando.types import ProcessId, Scope

LEASES_MAX = 1 << 16
"""Limit on the leases of one table; the oldest are evicted."""

PAGE_BYTES = 4 << 20

READER_S = 30.0
"""A session counts as a reader for this long after its last cut."""

GAP = "the changes after that position are no longer available"

_NO_PROCESS = ProcessId("", "")
_NO_EVENTS = (Column(DataType.INT64, np.zeros(0, np.int64)),)


class StartFollowing(msgspec.Struct, frozen=True):
    """A delivered `Follow`."""

    position: int
    follow: Follow


class ReadCut(msgspec.Struct, frozen=True):
    """A delivered `FeedCut`."""

    position: int
    sender: ProcessId
    number: int
    table: int
    scope: Scope
    cut: FeedCut


class Gap(msgspec.Struct, frozen=True):
    """The commit of a bulk load, whose changes are not captured."""

    position: int
    table: int


FeedStep = StartFollowing | ReadCut | Gap


class _History(msgspec.Struct, array_like=True):
    """The state that accompanies a table's events in a range transfer. Times are relative."""

    floors: Floors
    leases: dict[bytes, float]
    keeps_all_s: float


class _Followed(msgspec.Struct):
    log: ChangeLog
    leases: dict[bytes, float] = msgspec.field(default_factory=dict)
    until_s: float = 0.0
    keeps_all_until_s: float = 0.0
    readers: dict[ProcessId, tuple[int, float]] = msgspec.field(default_factory=dict)
    """The position and time of each session's last cut."""
    to_signal: dict[ProcessId, None] = msgspec.field(default_factory=dict)
    """The readers to signal at the next change."""

    def add_lease(self, lease: bytes, until_s: float, now_s: float) -> None:
        leases = self.leases
        while leases and (len(leases) >= LEASES_MAX or next(iter(leases.values())) < now_s):
            del leases[next(iter(leases))]
        leases[lease], self.until_s = until_s, max(self.until_s, until_s)


class Feeds:
    """The followed tables.

    Attributes
    ----------
    schemas : dict
        The main engine's tables, by id.
    signals : list of (ProcessId, int)
        Sessions to notify, each with the table that has changed.
    n_readers, lag : int
        For metrics: the sessions that follow a table, and the events that the slowest has not fetched.
    """

    def __init__(self, limits: StorageLimits) -> None:
        self.followed: dict[int, _Followed] = {}
        self.schemas: dict[int, TableSchema] = {}
        self.signals: list[tuple[ProcessId, int]] = []
        self.n_readers = self.lag = 0
        self._limits = limits
        # The version and log position at which each table last changed its `row_layout`.
        self._layout_since: dict[int, tuple[int, int]] = {}
        self._now_s = self._measure_at_s = 0.0
        self._position = -1
        self._refusal = ""

    @property
    def n_bytes(self) -> int:
        """The memory of all logs."""
        return sum(each.log.n_bytes for each in self.followed.values())

    def begin_cycle(self, engine: Engine, now_s: float, upto: int) -> None:
        """Stop following the tables whose leases have expired."""
        self._now_s, self._position = now_s, upto
        if not self.followed or now_s < self._measure_at_s:
            return
        self._measure_at_s, self.n_readers, self.lag = now_s + 0.5, 0, 0
        for table, each in list(self.followed.items()):
            each.readers = {x: last for x, last in each.readers.items() if now_s < last[1] + READER_S}
            each.to_signal = {x: None for x in each.to_signal if x in each.readers}
            if each.until_s < now_s:
                del self.followed[table]
                self.capture(engine)
            elif each.readers:
                self.n_readers += len(each.readers)
                self.lag = max(self.lag, each.log.count_after(min(each.readers.values())[0]))

    def capture(self, engine: Engine) -> None:
        """Make the main engine, or a shadow engine, capture the followed tables."""
        try:
            cast("ChangeCapture", engine).capture(tuple(self.followed))
        except CapabilityError as error:
            self._refusal = str(error)
            self.followed.clear()

    def collect(self, engine: Engine) -> None:
        """Log the changes that an engine has captured."""
        for captured in cast("ChangeCapture", engine).take_changes():
            each = self.followed.get(captured.table)
            if each is None or not self._is_current(captured.table, captured.version):
                continue  # A shadow engine replays writes that precede a change of the columns.
            if captured.events is None:
                each.log.clear(captured.position)
            else:
                self._append(each, captured.events)
            self._signal(each)

    def _append(self, each: _Followed, events: Events) -> None:
        """Log events, purge superseded ones, and trim the largest log while all exceed `feed_bytes`."""
        each.log.append(events)
        if each.keeps_all_until_s < self._now_s:
            each.log.purge(self._limits.feed_purge_bytes)
        while self.n_bytes > self._limits.feed_bytes:
            max((x.log for x in self.followed.values()), key=lambda log: log.n_bytes).drop_oldest()

    def _signal(self, each: _Followed) -> None:
        self.signals += [(reader, each.log.schema.id) for reader in each.to_signal]
        each.to_signal.clear()

    def take(self, step: FeedStep, engine: Engine) -> Iterator[Results]:
        """Perform a step between two operations."""
        if isinstance(step, ReadCut):
            yield from self._answer(step)
        elif isinstance(step, StartFollowing):
            each, until_s = self._follow(step.follow.table, step.position), self._now_s + step.follow.lease_s
            each.add_lease(step.follow.lease, until_s, self._now_s)
            if step.follow.keeps_all:
                each.keeps_all_until_s = max(each.keeps_all_until_s, until_s)
            self.capture(engine)
        elif step.table in self.followed:
            each = self.followed[step.table]
            each.log.clear(step.position)
            self._signal(each)

    def alter(self, table: int, schema: TableSchema | None, position: int) -> None:
        """Note that a table was created, altered or dropped. A change of its columns discards its events."""
        each, old = self.followed.get(table), self.schemas.pop(table, None)
        if each is not None:
            self._signal(each)
        if schema is None:
            self.followed.pop(table, None)
            self._layout_since.pop(table, None)
            return
        schema = self.schemas[table] = without_hidden_columns(schema)
        if each is not None:
            each.log.schema = schema
        if old is None:  # A joining process receives the earlier events with its ranges.
            self._layout_since[table] = schema.version, -1
        elif row_layout(old) != row_layout(schema):
            self._layout_since[table] = schema.version, position
            if each is not None:
                each.log.clear(position)

    def _is_current(self, table: int, version: int) -> bool:
        """Return whether the rows of a schema version have the table's present columns."""
        return self._layout_since[table][0] <= version <= self.schemas[table].version

    def _follow(self, table: int, start: int) -> _Followed:
        if table not in self.followed:
            self.followed[table] = _Followed(ChangeLog(self.schemas[table], start))
            self.followed[table].log.clear(self._layout_since[table][1])
        return self.followed[table]

    def _answer(self, step: ReadCut) -> Iterator[Results]:
        each, cut = self.followed.get(step.table), step.cut
        if (
            each is None
            or each.leases.get(cut.lease, -1.0) < self._now_s
            or not self._is_current(step.table, cut.version)
            or not max((at for _, at in each.log.floors(step.scope)), default=-1) <= cut.after < step.position
        ):
            kind, reason = ("unsupported", self._refusal) if self._refusal else ("schema", GAP)
            failed = Failed(step.number, step.position, step.scope, kind, (), reason)
            yield Results(_NO_PROCESS, step.sender, step.position, failed=(failed,))
            return
        each.readers[step.sender], each.to_signal[step.sender] = (step.position, self._now_s), None
        pages = _pages(each.log.after(cut.after, step.scope)) or [_NO_EVENTS]
        number, position, scope = np.array([[step.number], [step.position], [0]], np.int64)
        for part, columns in enumerate(pages):
            offsets, names = np.array([0, len(columns[0])], np.int64), ("",) * len(columns)
            rows = Rows(
                number, position, scope, (step.scope,), offsets, names, columns, part, part + 1 < len(pages)
            )
            yield Results(_NO_PROCESS, step.sender, step.position, rows=(rows,))

    # Range transfers.

    def expect(self, scope: Scope, position: int) -> None:
        """Prepare for ranges that are transferred as of a position."""
        for each in self.followed.values():
            each.log.forget(scope, position)

    def export(self, scope: Scope) -> list[TransferChunk]:
        """Return the events and leases that accompany transferred ranges."""
        chunks = []
        for table, each in self.followed.items():
            leases = {lease: until_s - self._now_s for lease, until_s in each.leases.items()}
            history = _History(each.log.floors(scope), leases, each.keeps_all_until_s - self._now_s)
            encoded, version = msgspec.msgpack.encode(history), each.log.schema.version
            chunks += [
                TransferChunk(table, version, np.zeros(0, np.uint64), columns, history=encoded)
                for columns in _pages(each.log.after(-1, scope)) or [()]
            ]
        return chunks

    def import_chunk(self, chunk: TransferChunk, engine: Engine) -> None:
        """Import a chunk that `export` produced."""
        history = msgspec.msgpack.decode(chunk.history, type=_History)
        if chunk.table not in self.schemas:
            return
        each = self._follow(chunk.table, self._position)
        for lease, left_s in history.leases.items():
            each.add_lease(lease, self._now_s + left_s, self._now_s)
        each.keeps_all_until_s = max(each.keeps_all_until_s, self._now_s + history.keeps_all_s)
        each.log.set_floors(history.floors)
        if chunk.columns and self._is_current(chunk.table, chunk.version):
            self._append(each, Events(chunk.columns))
        self.capture(engine)


def _pages(parts: list[Events]) -> list[tuple[Any, ...]]:
    """Return the columns of events, in pages of about `PAGE_BYTES`."""
    if not parts:
        return []
    events = Events.join(parts)
    n_pages = min(len(events), 1 + events.n_bytes // PAGE_BYTES)
    if n_pages == 1:
        return [events.columns]
    bounds = [page * len(events) // n_pages for page in range(n_pages + 1)]
    return [events.take(np.arange(start, stop)).columns for start, stop in pairwise(bounds)]
