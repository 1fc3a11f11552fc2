"""Match the chunks of bulk loads with their log entries, and queue them for the engine.

A client sends a chunk's data directly to the replicas and logs only its digest. A chunk is *ordered* once
that entry is delivered, and *staged* once the engine has its rows, which stay invisible until the commit.

Invariants:

- Data that arrives before its log entry is buffered, for a limited time and up to a limited size.
- An entry that arrives before its data delays no other operation. The data is fetched by digest from another
  process or the client, and then staged under the entry's original log position.
- A commit never waits for data: each process first logs `HaveLoad`, and the Config refuses a commit that
  lacks one.
- The Config at an entry's position determines whether its load is open.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from crescando.engine.base import Failed
from crescando.engine.statement.load_steps import (
    Abort,
    Begin,
    Commit,
    LoadRule,
    LoadStep,
    LoadWork,
    LoadWrite,
    Publish,
    Seal,
    Stage,
)
from crescando.engine.statement.shape import Kind, Shape, decode_parameters
from crescando.errors import LOAD_GONE
from crescando.process import earliest
from crescando.protocol.loads import (
    CHUNK_BYTES_MAX,
    RESTORE_JOB,
    AskStaged,
    Bring,
    Brought,
    ChunkOrder,
    Lack,
    LateChunk,
    StagedTold,
    Unknown,
)
from crescando.protocol.requests import LOAD_REPEAT, load_digest
from crescando.roles.limits import StorageLimits
from crescando.routing.control import HaveLoad
from crescando.routing.loads import Load, LoadOrder, Loads, digest_of
from crescando.routing.store import StoreConfig
from crescando.scopes import common
from crescando.types import FULL_RING, LoadId, ProcessId, Scope

FETCH_S = 0.5
"""Time that a source has to send a requested chunk before the next source is tried."""

VAIN_MAX = 3
"""Failed rounds over all sources after which a chunk is lost. A source may receive it between rounds."""

AGAIN_S = 2.0
"""Delay between rounds once a chunk is lost; earlier rounds follow sooner."""

SAID_MAX = 8
"""Limit on the distinct sets of attempts for which a process logs `HaveLoad`, per load."""

WHOLE: Scope = (FULL_RING,)

_ROWS = Shape(Kind.INSERT, -1, 0)
"""The shape with which a chunk's columns are encoded."""

STAGING = Shape(Kind.UPSERT, -1, 0)
SHOWING = Shape(Kind.UPSERT, -1, 1)
"""Placeholder shapes under which the scheduler learns the cost of staging and of the other load steps."""


Put = Callable[[LoadStep, Shape, int], None]
"""Queues a load step after everything delivered, given its cost shape and its size in bytes."""


Attempt = tuple[int, int]
"""A partition number and an attempt number."""


@dataclass(slots=True)
class _Kept:
    """A chunk's data, buffered until `until_s`."""

    payload: bytes
    until_s: float
    is_ordered: bool = False


@dataclass(slots=True, eq=False)
class _Order:
    """The log entry of a chunk."""

    chunk: ChunkOrder
    sender: ProcessId
    number: int
    position: int
    scope: Scope


@dataclass(slots=True, eq=False)
class _Lacking:
    """The fetch of missing chunk data: the log entries that need it, and the sources left in this round."""

    orders: list[_Order]
    sources: deque[ProcessId]
    asked: ProcessId | None = None
    ask_at_s: float = 0.0
    unknown: set[ProcessId] = field(default_factory=set)
    n_vain: int = 0
    """The number of rounds in which every source replied that it lacks the data."""

    @property
    def is_lost(self) -> bool:
        return self.n_vain >= VAIN_MAX


class Late:
    """A load chunk that belongs in a range snapshot, but whose data had not arrived when that was taken.

    `content` is set when the data arrives or the load ends; the range transfer then forwards it.
    """

    def __init__(self, digest: bytes) -> None:
        self.digest = digest
        self.content: LateChunk | None = None


class Staging:
    """The load chunks of one storage process.

    `fail` reports a failed operation to its client. `n_late` counts chunks that arrived after their log
    entry.
    """

    def __init__(
        self,
        me: ProcessId,
        limits: StorageLimits,
        *,
        put: Put,
        fail: Callable[[ProcessId, Failed], None],
    ) -> None:
        self.me = me
        self._limits = limits
        self._put = put
        self._fail = fail
        self._loads = Loads()
        self._layout: StoreConfig | None = None
        self._kept: OrderedDict[bytes, _Kept] = OrderedDict()
        """Chunk data by digest, the earliest to expire first."""
        self._unordered_bytes = self._ordered_bytes = 0
        self._lacking: dict[bytes, _Lacking] = {}
        self._late: list[tuple[_Order, Late]] = []
        self._asked: dict[tuple[ProcessId, LoadId], AskStaged] = {}
        self._said: dict[LoadId, set[bytes]] = {}
        """For each load, the digests of the sets of attempts for which `HaveLoad` has been queued."""
        self._to_say: list[HaveLoad] = []
        self._sessions: set[ProcessId] = set()
        self._clients: set[ProcessId] = set()
        self._to_send: list[tuple[ProcessId, Any]] = []
        self._now_s = 0.0
        self.n_late = 0

    @property
    def n_bytes(self) -> int:
        """The size of the buffered chunk data."""
        return self._unordered_bytes + self._ordered_bytes

    @property
    def n_lacking(self) -> int:
        """The number of ordered chunks whose data is missing."""
        return len(self._lacking)

    @property
    def is_restoring(self) -> bool:
        """Whether an open load is restoring a backup."""
        return any(load.job.startswith(RESTORE_JOB) for load in self._loads.open)

    # Connections.

    def on_connected(self, peer: ProcessId) -> None:
        (self._clients if peer.role == "client" else self._sessions).add(peer)

    def on_disconnected(self, peer: ProcessId) -> None:
        """Drop a peer's requests, and redirect the fetches that were sent to it."""
        self._clients.discard(peer)
        self._sessions.discard(peer)
        self._asked = {key: each for key, each in self._asked.items() if key[0] != peer}
        for lacking in self._lacking.values():
            if lacking.asked == peer:
                lacking.asked, lacking.ask_at_s = None, 0.0

    @property
    def is_idle(self) -> bool:
        """Whether no chunk is retained or missing, and there is nothing to send."""
        return not (self._kept or self._lacking or self._to_say or self._to_send)

    def needed(self) -> frozenset[ProcessId]:
        """Return the storage processes from which chunks are being fetched."""
        return frozenset(
            each.asked
            for each in self._lacking.values()
            if each.asked is not None and each.asked.role == self.me.role
        )

    # Chunk data.

    def on_message(self, peer: ProcessId, message: Bring | Lack | Unknown | AskStaged, now_s: float) -> bool:
        """Handle a message; return False if it is malformed and the connection must be closed."""
        self._now_s = now_s
        match message:
            case Bring(digest, payload):
                if len(payload) > CHUNK_BYTES_MAX or load_digest(payload) != digest:
                    return False
                refusal = self._take(digest, payload)
                if peer.role == "client":
                    self._to_send.append((peer, Brought(digest, refusal)))
            case Lack(digest):
                kept = self._kept.get(digest)
                answer = Unknown(digest) if kept is None else Bring(digest, kept.payload)
                self._to_send.append((peer, answer))
            case Unknown(digest):
                lacking = self._lacking.get(digest)
                if lacking is not None:
                    lacking.unknown.add(peer)
                    if lacking.asked == peer:
                        lacking.asked, lacking.ask_at_s = None, 0.0
            case AskStaged():
                self._asked[peer, message.load] = message
        return True

    def _take(self, digest: bytes, payload: bytes) -> str:
        """Buffer a chunk's data and stage it if it is ordered. Return the reason for a refusal, or ""."""
        lacking = self._lacking.pop(digest, None)
        if lacking is not None:
            self.n_late += 1
            self._keep(digest, payload, is_ordered=True)
            for order in lacking.orders:
                self._arrive(order, payload)
            return ""
        known = self._kept.get(digest)
        if known is not None:
            known.until_s = self._now_s + self._limits.stage_s
            self._kept.move_to_end(digest)
            return ""
        if not self._make_room(digest, len(payload)):
            return f"{self.me}: {self._unordered_bytes:,} bytes of chunks are waiting to be ordered"
        self._keep(digest, payload, is_ordered=False)
        return ""

    def _make_room(self, digest: bytes, n_bytes: int) -> bool:
        """Evict unordered chunks with higher digests, and return whether this one may then be buffered.

        All processes thus prefer the same chunks, which prevents a deadlock over buffer space. An evicted
        chunk is fetched again when its client orders it.
        """
        while self._unordered_bytes and self._unordered_bytes + n_bytes > self._limits.stage_bytes:
            last = max(known for known, kept in self._kept.items() if not kept.is_ordered)
            if last < digest:
                return False
            self._forget(last)
        return True

    def _keep(self, digest: bytes, payload: bytes, *, is_ordered: bool) -> None:
        self._forget(digest)
        self._kept[digest] = _Kept(payload, self._now_s + self._limits.stage_s, is_ordered)
        self._count(len(payload), is_ordered=is_ordered)
        self._cut_down()

    def _count(self, n_bytes: int, *, is_ordered: bool) -> None:
        if is_ordered:
            self._ordered_bytes += n_bytes
        else:
            self._unordered_bytes += n_bytes

    def _forget(self, digest: bytes) -> None:
        kept = self._kept.pop(digest, None)
        if kept is not None:
            self._count(-len(kept.payload), is_ordered=kept.is_ordered)

    def _cut_down(self) -> None:
        """Evict the oldest ordered chunks above the limit. They are kept only for replicas that lack them."""
        excess, gone = self._ordered_bytes - self._limits.stage_kept_bytes, []
        for digest, kept in self._kept.items():
            if excess <= 0:
                break
            if kept.is_ordered:
                gone.append(digest)
                excess -= len(kept.payload)
        for digest in gone:
            self._forget(digest)

    # Log messages.

    def follow(self, layout: StoreConfig) -> None:
        """Set the initial Config."""
        self._layout, self._loads = layout, layout.loads

    def follow_orders(
        self, orders: Iterable[LoadOrder], sender: ProcessId, number: int, at: int, layout: StoreConfig
    ) -> bool:
        """Queue a configuration message's load steps, and return whether its sender awaits an outcome."""
        self._layout, self._loads = layout, layout.loads
        is_awaited = False
        for order in orders:
            load = order.load
            if order.kind == "repeat":
                failed = Failed(number, at, WHOLE, "repeat", (), LOAD_REPEAT)
                self._fail(sender, failed)
                continue
            if order.kind in ("commit", "seal", "abort"):
                # The chunks that count are here, or the Config would have refused a commit or seal.
                self._drop(load.id)
            if order.kind in ("commit", "publish", "abort"):
                self._said.pop(load.id, None)
            ends = order.kind in ("commit", "seal", "publish")
            is_awaited = is_awaited or ends
            scope = WHOLE if ends else ()
            step = LoadStep(at, sender, number, scope, work_of(order))
            self._put(step, SHOWING, 0)
        return is_awaited

    def order(
        self, chunk: ChunkOrder, sender: ProcessId, number: int, at: int, scope: Scope
    ) -> Failed | None:
        """Stage a chunk whose log entry was delivered, or start fetching its data.

        If the load is no longer open, return the failure, which is the same on every replica.
        """
        load = self._loads.find(chunk.load)
        if load is None or load.is_closed:
            return Failed(number, at, scope, "load", (), f"{LOAD_GONE}: {chunk.load}")
        order = _Order(chunk, sender, number, at, scope)
        kept = self._kept.get(chunk.digest)
        if kept is not None:
            if not kept.is_ordered:
                self._forget(chunk.digest)
                self._keep(chunk.digest, kept.payload, is_ordered=True)
            self._arrive(order, kept.payload)
            return None
        lacking = self._lacking.get(chunk.digest)
        if lacking is None:
            lacking = self._lacking[chunk.digest] = _Lacking([], deque())
        lacking.orders.append(order)
        lacking.n_vain = 0
        self._name_sources(lacking)
        return None

    def _name_sources(self, lacking: _Lacking) -> None:
        """List the sources: the holders named in the log entry, the current replicas, then the client."""
        named: dict[ProcessId, None] = {}
        storages = frozenset[ProcessId]() if self._layout is None else self._layout.storages
        for order in lacking.orders:
            named.update(dict.fromkeys(each for each in order.chunk.holders if each in storages))
            if self._layout is not None:
                named.update(dict.fromkeys(sorted(self._layout.holders(order.chunk.ranges) & storages)))
            if order.sender in self._clients:
                named[order.sender] = None
        named.pop(self.me, None)
        lacking.sources = deque(named)

    def _arrive(self, order: _Order, payload: bytes) -> None:
        """Queue a chunk for the engine, and pass it to any range transfer that is waiting for it."""
        for late in [each for each in self._late if each[0] is order]:
            self._late.remove(late)
            late[1].content = LateChunk(order.chunk, order.sender, order.number, order.position, payload)
        step = step_of(order.chunk, order.sender, order.number, order.position, order.scope, payload)
        if isinstance(step, Failed):
            self._fail(order.sender, step)
        else:
            self._put(step, STAGING, len(payload))

    def _drop(self, load: LoadId) -> None:
        """Stop fetching the chunks of a load that is committed, sealed or aborted."""
        for digest, lacking in list(self._lacking.items()):
            gone = [order for order in lacking.orders if order.chunk.load == load]
            lacking.orders = [order for order in lacking.orders if order.chunk.load != load]
            for order in gone:
                for late in [each for each in self._late if each[0] is order]:
                    self._late.remove(late)
                    late[1].content = LateChunk(order.chunk, order.sender, order.number, order.position, b"")
                reason = f"{LOAD_GONE}: {load}"
                self._fail(
                    order.sender, Failed(order.number, order.position, order.scope, "load", (), reason)
                )
            if not lacking.orders:
                del self._lacking[digest]

    # Range transfers.

    def late(self, scope: Scope) -> list[Late]:
        """Return the chunks that a snapshot of `scope` at the current log position would lack."""
        found = []
        for lacking in self._lacking.values():
            for order in lacking.orders:
                if common(order.chunk.ranges, scope):
                    late = Late(order.chunk.digest)
                    self._late.append((order, late))
                    found.append(late)
        return found

    # Output at the end of an event loop turn.

    def flush(self, now_s: float, *, delivered: int) -> None:
        """Request missing chunks, expire buffered data, and answer status requests."""
        self._now_s = now_s
        if not (self._lacking or self._kept or self._asked):
            return
        for digest, lacking in self._lacking.items():
            if lacking.asked is None and now_s >= lacking.ask_at_s:
                self._ask(digest, lacking)
            elif lacking.asked is not None and now_s >= lacking.ask_at_s:
                lacking.asked, lacking.ask_at_s = None, now_s
                self._ask(digest, lacking)
        while self._kept and now_s >= next(iter(self._kept.values())).until_s:
            self._forget(next(iter(self._kept)))
        for (client, load), question in list(self._asked.items()):
            told = self._told(question, delivered)
            if told is not None:
                del self._asked[client, load]
                self._to_send.append((client, told))

    def _ask(self, digest: bytes, lacking: _Lacking) -> None:
        """Request a chunk from its next source, or start another round."""
        if not lacking.sources:
            self._name_sources(lacking)
            known = set(lacking.sources)
            # A round fails only if every source has replied; an unreachable one may have the data.
            if known <= lacking.unknown:
                lacking.n_vain += 1
                lacking.unknown.clear()
                lacking.ask_at_s = self._now_s + AGAIN_S * 4.0 ** min(0, lacking.n_vain - VAIN_MAX)
                return
        source = lacking.sources.popleft()
        if source in lacking.unknown:
            lacking.ask_at_s = self._now_s
            return
        lacking.asked, lacking.ask_at_s = source, self._now_s + FETCH_S
        if source in self._sessions or source in self._clients:
            self._to_send.append((source, Lack(digest)))

    def asked_in(self, peer: ProcessId) -> None:
        """Send the requests that were waiting for a connection to this peer."""
        self._to_send += [
            (peer, Lack(digest)) for digest, lacking in self._lacking.items() if lacking.asked == peer
        ]

    def _told(self, question: AskStaged, delivered: int) -> StagedTold | None:
        """Return the reply to a client's status request, or None if it must wait."""
        if delivered < question.upto:
            return StagedTold(question.request, -1)
        load = self._loads.find(question.load)
        if load is None:
            # The client learns the outcome of the load from the log.
            return StagedTold(question.request, 0)
        counting = frozenset(question.attempts)
        lacking = [
            each
            for each in self._lacking.values()
            if any(
                order.chunk.load == load.id and _attempt_of(order.chunk) in counting for order in each.orders
            )
        ]
        n_lost = sum(each.is_lost for each in lacking)
        if n_lost:
            lost = f"no reachable process has the rows of {n_lost} chunks of load {load.id}"
            return StagedTold(question.request, len(lacking), lost)
        if lacking or not load.is_closed:
            return StagedTold(question.request, len(lacking)) if lacking else None
        return self._say(question, load)

    def _say(self, question: AskStaged, load: Load) -> StagedTold | None:
        """Submit `HaveLoad` for the chosen attempts of a closed load, and reply once it is in the log."""
        have = digest_of(question.attempts)
        if (self.me, have) in load.have:
            return StagedTold(question.request, 0)
        said = self._said.setdefault(load.id, set())
        if have not in said and len(said) < SAID_MAX:
            said.add(have)
            self._to_say.append(HaveLoad(load.id, have))
        return None

    def take_to_say(self) -> list[HaveLoad]:
        """Return and clear the messages to submit to the log."""
        to_say, self._to_say = self._to_say, []
        return to_say

    def take_to_send(self) -> list[tuple[ProcessId, Any]]:
        to_send, self._to_send = self._to_send, []
        return to_send

    @property
    def wake_at_s(self) -> float | None:
        """When to try the next source or to expire buffered data."""
        return earliest(
            min((each.ask_at_s for each in self._lacking.values()), default=None),
            next(iter(self._kept.values())).until_s if self._kept else None,
        )


def _attempt_of(chunk: ChunkOrder) -> Attempt:
    return chunk.partition, chunk.attempt


def step_of(
    chunk: ChunkOrder, sender: ProcessId, number: int, at: int, scope: Scope, payload: bytes
) -> LoadStep | Failed:
    """Return the engine step that stages a chunk, or a failure if its data is malformed."""
    try:
        columns = decode_parameters(_ROWS, payload)
    except (msgspec.MsgspecError, ValueError, TypeError, IndexError, RecursionError):
        return Failed(number, at, scope, "invalid", (), "the chunk data is malformed")
    work = Stage(str(chunk.load), chunk.partition, chunk.attempt, chunk.chunk, columns)
    return LoadStep(at, sender, number, scope, work)


def work_of(order: LoadOrder) -> LoadWork:
    """Convert a load command from the Config into work for the engine."""
    load, name = order.load, str(order.load.id)
    winners = tuple((each.partition, each.attempt) for each in order.winners if each.n_rows)
    match order.kind:
        case "begin":
            write, rule = LoadWrite(load.write), LoadRule(load.rule)
            return Begin(name, load.table, write, rule, load.columns, job_of(load), load.epoch)
        case "commit":
            return Commit(name, job_of(load), load.epoch, winners)
        case "seal":
            return Seal(name, job_of(load), load.epoch, winners)
        case "publish":
            return Publish(name, job_of(load), load.epoch)
        case _:
            return Abort(name)


def job_of(load: Load) -> str:
    """Return the engine's name for a load's job; job names are unique only within a table."""
    return f"{load.table}/{load.job}"
