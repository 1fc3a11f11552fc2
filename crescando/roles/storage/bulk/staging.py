"""Match the chunks of bulk loads with their log entries, and queue them for the engine.

A client sends a chunk's data directly to the replicas and logs only its digest. A chunk is *ordered* once
that entry is delivered, and *staged* once the engine has its rows, which stay invisible until the commit.

Invariants:

- Data that arrives before its log entry is buffered, for a limited time and up to a limited size. Data that
  does not fit is refused, and the client resends it; evicted data is fetched again.
- An entry that arrives before its data delays no other operation. The data is fetched by digest from another
  process or the client, and then staged under the entry's original log position.
- A commit never waits for data: each process first logs `HaveLoad` (it has every chunk), and the Config
  refuses a commit that lacks one.
- The Config at an entry's position determines whether its load is open.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

import msgspec

from crescando.common.lazy import lazy_import
from crescando.common.scopes import common
from crescando.compute.columns.buffers import MalformedRowsError
from crescando.compute.statement.load_steps import (
    REMOVALS,
    Abort,
    Begin,
    Commit,
    Deletion,
    LoadRule,
    LoadStep,
    LoadWork,
    LoadWrite,
    Publish,
    Seal,
    Stage,
)
from crescando.compute.statement.shape import Kind, Shape
from crescando.engine.base import Failed
from crescando.errors import LOAD_GONE
from crescando.process import earliest
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.loads import (
    CHUNK_BYTES_MAX,
    RESTORE_JOB,
    ChunkAck,
    ChunkData,
    ChunkEntry,
    ChunkUnknown,
    FetchChunk,
    LateChunk,
    StagingReply,
    StagingRequest,
)
from crescando.roles.protocol.requests import LOAD_REPEAT, load_digest
from crescando.roles.storage.scheduler.backpressure import MemoryGauge
from crescando.routing.control import CloseLoad, HaveLoad
from crescando.routing.loads import Load, LoadOrder, Loads, digest_of
from crescando.routing.store import StoreConfig
from crescando.types import FULL_RING, LoadId, ProcessId, Scope

if TYPE_CHECKING:
    from crescando.compute.statement.encoded_rows import EncodedRows
else:
    lazy_import(globals(), "crescando.compute.statement.encoded_rows", "EncodedRows")

FETCH_S = 0.5
"""Time without progress from the source of a requested chunk, after which the next source is tried."""

FAILED_ROUNDS_MAX = 3
"""Failed rounds over all sources after which a chunk is lost. A source may receive it between rounds."""

RETRY_S = 2.0
"""Delay between rounds once a chunk is lost; earlier rounds follow sooner."""

HAVE_LOADS_MAX = 8
"""Limit per load on the sets of attempts for which `HaveLoad` is logged; further requests get no reply."""

WHOLE: Scope = (FULL_RING,)

STAGING = Shape(Kind.UPSERT, -1, 0)
LOAD_CONTROL = Shape(Kind.UPSERT, -1, 1)
"""Placeholder shapes under which the scheduler learns the cost of staging and of the other load steps."""


Put = Callable[[LoadStep, Shape, int], None]
"""Queues a load step after everything delivered, given its cost shape and its size in bytes."""


Attempt = tuple[int, int]
"""A partition number and an attempt number."""

_KEPT_SHARE, _KEPT_BYTES_MIN = 16, 16 << 20
"""Ordered chunks take at most this share of the memory limit, or else room for two large ones."""


class _Buffered(msgspec.Struct):
    """A chunk's data, buffered until `until_s`."""

    payload: bytes
    until_s: float
    is_ordered: bool = False


class _OrderedChunk(msgspec.Struct, eq=False):
    """The log entry of a chunk."""

    chunk: ChunkEntry
    sender: ProcessId
    number: int
    position: int
    scope: Scope


class _MissingChunk(msgspec.Struct, eq=False):
    """The fetch of missing chunk data: the log entries that need it, and the sources left in this round."""

    orders: list[_OrderedChunk]
    sources: deque[ProcessId]
    source: ProcessId | None = None
    retry_at_s: float = 0.0
    awaited: set[ProcessId] = msgspec.field(default_factory=set)
    """The sources that have not answered a request on their current connection, and so get no other."""
    declined: set[ProcessId] = msgspec.field(default_factory=set)
    n_failed_rounds: int = 0
    """The number of rounds in which every source replied that it lacks the data."""

    @property
    def is_lost(self) -> bool:
        return self.n_failed_rounds >= FAILED_ROUNDS_MAX


class PendingChunk:
    """A load chunk that belongs in a range snapshot, but whose data had not arrived when that was taken.

    `content` is set when the data arrives or the load ends; the range transfer then forwards it.
    """

    def __init__(self, digest: bytes) -> None:
        self.digest = digest
        self.content: LateChunk | None = None


class LoadStaging:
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
        memory: MemoryGauge,
    ) -> None:
        self.me, self._memory = me, memory
        self._limits = limits
        self._put = put
        self._fail = fail
        self._loads = Loads()
        self._config: StoreConfig | None = None
        self._buffered: OrderedDict[bytes, _Buffered] = OrderedDict()
        """Chunk data by digest, the earliest to expire first."""
        self._unordered_bytes = self._ordered_bytes = 0
        self._missing: dict[bytes, _MissingChunk] = {}
        self._late: list[tuple[_OrderedChunk, PendingChunk]] = []
        self._status_requests: dict[tuple[ProcessId, LoadId], StagingRequest] = {}
        self._submitted: dict[LoadId, set[bytes]] = {}
        """For each load, the digests of the sets of attempts for which `HaveLoad` has been queued."""
        self._to_submit: list[HaveLoad] = []
        self._connected: set[ProcessId] = set()
        self._clients: set[ProcessId] = set()
        self._to_send: list[tuple[ProcessId, Any]] = []
        self._now_s = 0.0
        self.n_late = 0
        self.is_disk_behind = False
        """Whether so many staged rows await a checkpoint that new chunks are refused, as backpressure."""
        self.removals_refusal = ""
        """Why the engine cannot match rows by a global key, or an empty string."""
        self.deletion_refusal = ""
        """Why it cannot replace the rows that match a predicate, or an empty string."""

    @property
    def n_bytes(self) -> int:
        """The size of the buffered chunk data."""
        return self._unordered_bytes + self._ordered_bytes

    @property
    def n_missing(self) -> int:
        """The number of ordered chunks whose data is missing."""
        return len(self._missing)

    @property
    def is_restoring(self) -> bool:
        """Whether an open load is restoring a backup."""
        return any(load.job.startswith(RESTORE_JOB) for load in self._loads.open)

    # Connections.

    def on_connected(self, peer: ProcessId) -> None:
        (self._clients if peer.role == "client" else self._connected).add(peer)

    def on_disconnected(self, peer: ProcessId) -> None:
        """Drop a peer's requests, and redirect the fetches that were sent to it."""
        self._clients.discard(peer)
        self._connected.discard(peer)
        self._status_requests = {key: each for key, each in self._status_requests.items() if key[0] != peer}
        for missing in self._missing.values():
            missing.awaited.discard(peer)
            if missing.source == peer:
                missing.source, missing.retry_at_s = None, 0.0

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Keep waiting for the chunks that were requested from a peer whose data is moving."""
        for missing in self._missing.values():
            if peer in missing.awaited:
                missing.source, missing.retry_at_s = peer, now_s + FETCH_S

    @property
    def is_idle(self) -> bool:
        """Whether no chunk is missing, and there is nothing to send."""
        return not (self._missing or self._to_submit or self._to_send)

    @property
    def has_requests(self) -> bool:
        """Whether a status request waits for a later delivery."""
        return bool(self._status_requests)

    def needed_peers(self) -> frozenset[ProcessId]:
        """Return the storage processes from which chunks are being fetched."""
        return frozenset(
            peer
            for each in self._missing.values()
            for peer in (each.source, *each.awaited)
            if peer is not None and peer.role == self.me.role
        )

    # Chunk data.

    def on_message(
        self, peer: ProcessId, message: ChunkData | FetchChunk | ChunkUnknown | StagingRequest, now_s: float
    ) -> bool:
        """Handle a message; return False if it is malformed and the connection must be closed."""
        self._now_s = now_s
        match message:
            case ChunkData(digest, payload):
                if len(payload) > CHUNK_BYTES_MAX or load_digest(payload) != digest:
                    return False
                refusal = self._receive(digest, payload)
                self.on_progress(peer, now_s)
                if peer.role == "client":
                    self._to_send.append((peer, ChunkAck(digest, refusal)))
            case FetchChunk(digest):
                buffered = self._buffered.get(digest)
                answer = ChunkUnknown(digest) if buffered is None else ChunkData(digest, buffered.payload)
                self._to_send.append((peer, answer))
            case ChunkUnknown(digest):
                missing = self._missing.get(digest)
                if missing is not None:
                    missing.awaited.discard(peer)
                    missing.declined.add(peer)
                    if missing.source == peer:
                        missing.source, missing.retry_at_s = None, 0.0
            case StagingRequest():
                self._status_requests[peer, message.load] = message
        return True

    def _receive(self, digest: bytes, payload: bytes) -> str:
        """Buffer a chunk's data and stage it if it is ordered. Return the reason for a refusal, or ""."""
        missing = self._missing.pop(digest, None)
        if missing is not None:
            self.n_late += 1
            self._buffer(digest, payload, is_ordered=True)
            for order in missing.orders:
                self._stage(order, payload)
            return ""
        known = self._buffered.get(digest)
        if known is not None:
            known.until_s = self._now_s + self._limits.stage_s
            self._buffered.move_to_end(digest)
            return ""
        if self.is_disk_behind:
            return f"{self.me}: staged rows are waiting to be written to disk"
        if not self._make_room(digest, len(payload)):
            return f"{self.me}: {self._unordered_bytes:,} bytes of chunks are waiting to be ordered"
        self._buffer(digest, payload, is_ordered=False)
        return ""

    def _make_room(self, digest: bytes, n_bytes: int) -> bool:
        """Evict unordered chunks with higher digests, and return whether this one may then be buffered.

        All processes thus prefer the same chunks, which prevents a deadlock over buffer space. An evicted
        chunk is fetched again when its client orders it.
        """
        while self._unordered_bytes and self._unordered_bytes + n_bytes > self._limits.stage_bytes:
            last = max(known for known, buffered in self._buffered.items() if not buffered.is_ordered)
            if last < digest:
                return False
            self._forget(last)
        return True

    def _buffer(self, digest: bytes, payload: bytes, *, is_ordered: bool) -> None:
        self._forget(digest)
        self._buffered[digest] = _Buffered(payload, self._now_s + self._limits.stage_s, is_ordered)
        self._count(len(payload), is_ordered=is_ordered)
        self._evict_ordered()

    def _count(self, n_bytes: int, *, is_ordered: bool) -> None:
        if is_ordered:
            self._ordered_bytes += n_bytes
        else:
            self._unordered_bytes += n_bytes

    def _forget(self, digest: bytes) -> None:
        buffered = self._buffered.pop(digest, None)
        if buffered is not None:
            self._count(-len(buffered.payload), is_ordered=buffered.is_ordered)

    def _evict_ordered(self) -> None:
        """Evict the oldest ordered chunks above the limit. They are kept only for replicas that lack them."""
        affordable = max(self._memory.limit_bytes // _KEPT_SHARE, _KEPT_BYTES_MIN)
        excess, dropped = self._ordered_bytes - min(self._limits.stage_kept_bytes, affordable), []
        for digest, buffered in self._buffered.items():
            if excess <= 0:
                break
            if buffered.is_ordered:
                dropped.append(digest)
                excess -= len(buffered.payload)
        for digest in dropped:
            self._forget(digest)

    # Log messages.

    def begin(self, config: StoreConfig) -> None:
        """Set the initial Config."""
        self._config, self._loads = config, config.loads

    def on_config(
        self, orders: Iterable[LoadOrder], sender: ProcessId, number: int, at: int, config: StoreConfig
    ) -> bool:
        """Queue a configuration message's load steps, and return whether its sender awaits an outcome."""
        self._config, self._loads = config, config.loads
        is_awaited = False
        for order in orders:
            load = order.load
            if order.kind == "repeat":
                failed = Failed(number, at, WHOLE, "repeat", (), LOAD_REPEAT)
                self._fail(sender, failed)
                continue
            if order.kind in ("commit", "seal", "abort"):
                # The chunks that count are here, or the Config would have refused a commit or seal.
                self._stop_fetching(load.id)
            if order.kind in ("commit", "publish", "abort"):
                self._submitted.pop(load.id, None)
            ends = order.kind in ("commit", "seal", "publish")
            is_awaited = is_awaited or ends
            scope = WHOLE if ends else ()
            step = LoadStep(at, sender, number, scope, work_of(order))
            self._put(step, LOAD_CONTROL, 0)
        return is_awaited

    def on_closed(self, body: CloseLoad) -> None:
        """Check a load as if its client had asked, since that may not reach this process."""
        load, config = self._loads.find(body.load), self._config
        if body.attempts is None or load is None or config is None:
            return
        if config.wanted(self.me) and config.stores(self.me, load.table):
            self._status_requests[self.me, load.id] = StagingRequest(0, load.id, -1, body.attempts)

    def on_ordered(
        self, chunk: ChunkEntry, sender: ProcessId, number: int, at: int, scope: Scope
    ) -> Failed | None:
        """Stage a chunk whose log entry was delivered, or start fetching its data.

        If the load is no longer open, return the failure, which is the same on every replica.
        """
        load = self._loads.find(chunk.load)
        if load is None or load.is_closed:
            return Failed(number, at, scope, "load", (), f"{LOAD_GONE}: {chunk.load}")
        if self.removals_refusal and self._needs_removals(load, chunk):
            return Failed(number, at, scope, "invalid", (), self.removals_refusal)
        if self.deletion_refusal and load.deletion:
            return Failed(number, at, scope, "invalid", (), self.deletion_refusal)
        order = _OrderedChunk(chunk, sender, number, at, scope)
        buffered = self._buffered.get(chunk.digest)
        if buffered is not None:
            if not buffered.is_ordered:
                self._forget(chunk.digest)
                self._buffer(chunk.digest, buffered.payload, is_ordered=True)
            self._stage(order, buffered.payload)
            return None
        missing = self._missing.get(chunk.digest)
        if missing is None:
            missing = self._missing[chunk.digest] = _MissingChunk([], deque())
        missing.orders.append(order)
        missing.n_failed_rounds = 0
        self._list_sources(missing)
        return None

    def _needs_removals(self, load: Load, chunk: ChunkEntry) -> bool:
        """Return whether a chunk can be committed only together with the partition `REMOVALS`."""
        if load.write in ("insert", "overwrite"):
            return chunk.partition == REMOVALS
        assert self._config is not None
        return any(table.id == load.table and table.global_key for table in self._config.tables)

    def _list_sources(self, missing: _MissingChunk) -> None:
        """List the sources: the holders named in the log entry, the current replicas, then the client."""
        sources: dict[ProcessId, None] = {}
        storages = frozenset[ProcessId]() if self._config is None else self._config.storages
        for order in missing.orders:
            sources.update(dict.fromkeys(each for each in order.chunk.holders if each in storages))
            if self._config is not None:
                sources.update(dict.fromkeys(sorted(self._config.holders(order.chunk.ranges) & storages)))
            if order.sender in self._clients:
                sources[order.sender] = None
        sources.pop(self.me, None)
        missing.sources = deque(sources)

    def _stage(self, order: _OrderedChunk, payload: bytes) -> None:
        """Queue a chunk for the engine, and pass it to any range transfer that is waiting for it."""
        for late in [each for each in self._late if each[0] is order]:
            self._late.remove(late)
            late[1].content = LateChunk(order.chunk, order.sender, order.number, order.position, payload)
        step = step_of(
            order.chunk,
            order.sender,
            order.number,
            order.position,
            order.scope,
            payload,
        )
        if isinstance(step, Failed):
            self._fail(order.sender, step)
        else:
            self._put(step, STAGING, len(payload))

    def _stop_fetching(self, load: LoadId) -> None:
        """Stop fetching the chunks of a load that is committed, sealed or aborted."""
        for digest, missing in list(self._missing.items()):
            dropped = [order for order in missing.orders if order.chunk.load == load]
            missing.orders = [order for order in missing.orders if order.chunk.load != load]
            for order in dropped:
                for late in [each for each in self._late if each[0] is order]:
                    self._late.remove(late)
                    late[1].content = LateChunk(order.chunk, order.sender, order.number, order.position, b"")
                reason = f"{LOAD_GONE}: {load}"
                self._fail(
                    order.sender,
                    Failed(order.number, order.position, order.scope, "load", (), reason),
                )
            if not missing.orders:
                del self._missing[digest]

    # Range transfers.

    def late(self, scope: Scope) -> list[PendingChunk]:
        """Return the chunks that a snapshot of `scope` at the current log position would lack."""
        found = []
        for missing in self._missing.values():
            for order in missing.orders:
                if common(order.chunk.ranges, scope):
                    late = PendingChunk(order.chunk.digest)
                    self._late.append((order, late))
                    found.append(late)
        return found

    # Output at the end of an event loop turn.

    def flush(self, now_s: float, *, delivered: int) -> None:
        """Request missing chunks, expire buffered data, and answer status requests."""
        self._now_s = now_s
        if not (self._missing or self._buffered or self._status_requests):
            return
        for digest, missing in self._missing.items():
            if missing.source is None and now_s >= missing.retry_at_s:
                self._request_chunk(digest, missing)
            elif missing.source is not None and now_s >= missing.retry_at_s:
                missing.source, missing.retry_at_s = None, now_s
                self._request_chunk(digest, missing)
        while self._buffered and now_s >= next(iter(self._buffered.values())).until_s:
            self._forget(next(iter(self._buffered)))
        for (client, load), request in list(self._status_requests.items()):
            reply = self._status(request, delivered)
            if reply is not None and client != self.me:
                del self._status_requests[client, load]
                self._to_send.append((client, reply))
            elif reply is not None and not reply.n_missing:
                del self._status_requests[client, load]

    def _request_chunk(self, digest: bytes, missing: _MissingChunk) -> None:
        """Request a chunk from its next source, or start another round."""
        if not missing.sources:
            self._list_sources(missing)
            known = set(missing.sources)
            # A round fails only if every source has replied; an unreachable one may have the data.
            if known <= missing.declined:
                missing.n_failed_rounds += 1
                missing.declined.clear()
                missing.retry_at_s = self._now_s + RETRY_S * 4.0 ** min(
                    0, missing.n_failed_rounds - FAILED_ROUNDS_MAX
                )
                return
        source = missing.sources.popleft()
        if source in missing.declined:
            missing.retry_at_s = self._now_s
            return
        missing.source, missing.retry_at_s = source, self._now_s + FETCH_S
        if source in self._connected or source in self._clients:
            self._send_fetch(source, digest, missing)

    def _send_fetch(self, source: ProcessId, digest: bytes, missing: _MissingChunk) -> None:
        if source not in missing.awaited:
            missing.awaited.add(source)
            self._to_send.append((source, FetchChunk(digest)))

    def resume_fetches(self, peer: ProcessId) -> None:
        """Send the requests that were waiting for a connection to this peer."""
        for digest, missing in self._missing.items():
            if missing.source == peer:
                self._send_fetch(peer, digest, missing)

    def _status(self, request: StagingRequest, delivered: int) -> StagingReply | None:
        """Return the reply to a client's status request, or None if it must wait."""
        if delivered < request.upto:
            return StagingReply(request.request, -1)
        load = self._loads.find(request.load)
        if load is None:
            # The client learns the outcome of the load from the log.
            return StagingReply(request.request, 0)
        if self.removals_refusal and any(partition == REMOVALS for partition, _ in request.attempts):
            # Without this process's confirmation, the routers refuse the commit, so no replica applies it.
            return StagingReply(request.request, 0, refusal=self.removals_refusal)
        if self.deletion_refusal and load.deletion:
            return StagingReply(request.request, 0, refusal=self.deletion_refusal)
        chosen = frozenset(request.attempts)
        missing = [
            each
            for each in self._missing.values()
            if any(
                order.chunk.load == load.id and _attempt_of(order.chunk) in chosen for order in each.orders
            )
        ]
        n_lost = sum(each.is_lost for each in missing)
        if n_lost:
            lost = f"no reachable process has the rows of {n_lost} chunks of load {load.id}"
            return StagingReply(request.request, len(missing), lost)
        if missing or not load.is_closed:
            return StagingReply(request.request, len(missing)) if missing else None
        return self._confirm(request, load)

    def _confirm(self, request: StagingRequest, load: Load) -> StagingReply | None:
        """Submit `HaveLoad` for the chosen attempts of a closed load, and reply once it is in the log."""
        have = digest_of(request.attempts)
        if (self.me, have) in load.have:
            return StagingReply(request.request, 0)
        submitted = self._submitted.setdefault(load.id, set())
        if have not in submitted and len(submitted) < HAVE_LOADS_MAX:
            submitted.add(have)
            self._to_submit.append(HaveLoad(load.id, have))
        return None

    def take_to_submit(self) -> list[HaveLoad]:
        """Return and clear the messages to submit to the log."""
        to_submit, self._to_submit = self._to_submit, []
        return to_submit

    def take_to_send(self) -> list[tuple[ProcessId, Any]]:
        to_send, self._to_send = self._to_send, []
        return to_send

    @property
    def wake_at_s(self) -> float | None:
        """When to try the next source or to expire buffered data."""
        return earliest(
            min((each.retry_at_s for each in self._missing.values()), default=None), self.expiry_s
        )

    @property
    def expiry_s(self) -> float | None:
        """When buffered data expires."""
        return next(iter(self._buffered.values())).until_s if self._buffered else None


def _attempt_of(chunk: ChunkEntry) -> Attempt:
    return chunk.partition, chunk.attempt


def step_of(
    chunk: ChunkEntry, sender: ProcessId, number: int, at: int, scope: Scope, payload: bytes
) -> LoadStep | Failed:
    """Return the engine step that stages a chunk, or a failure if its data is malformed."""
    try:
        columns = EncodedRows.from_bytes(payload)
    except MalformedRowsError:
        return Failed(number, at, scope, "invalid", (), "the chunk data is malformed")
    work = Stage(str(chunk.load), chunk.partition, chunk.attempt, chunk.chunk, columns)
    return LoadStep(at, sender, number, scope, work)


def work_of(order: LoadOrder) -> LoadWork:
    """Convert a load command from the Config into work for the engine."""
    load, name = order.load, str(order.load.id)
    # Even without rows, `REMOVALS` makes the commit match rows by their global key.
    winners = tuple(
        (each.partition, each.attempt) for each in order.winners if each.n_rows or each.partition == REMOVALS
    )
    try:
        deletion = Deletion.decode(load.deletion) if load.deletion else None
    except ValueError:
        return Abort(name)  # The engine then never opens the load, and refuses its chunks.
    match order.kind:
        case "begin":
            write, rule = LoadWrite(load.write), LoadRule(load.rule)
            return Begin(name, load.table, write, rule, load.columns, job_of(load), load.epoch)
        case "commit":
            return Commit(name, job_of(load), load.epoch, winners)
        case "seal":
            return Seal(name, job_of(load), load.epoch, winners, deletion)
        case "publish":
            return Publish(name, job_of(load), load.epoch, deletion)
        case _:
            return Abort(name)


def job_of(load: Load) -> str:
    """Return the engine's name for a load's job; job names are unique only within a table."""
    return f"{load.table}/{load.job}"
