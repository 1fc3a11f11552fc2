"""Prepare the steps of bulk loads out of band, before the client submits them to the log.

A step is a chunk of rows or the end of a load. `Client` drives the uploader, which sends a step to the
replicas, and fails it with `RefusedError` after `beside_s` without progress. Steps are not ordered with the
session's other operations.

Invariants:

- A chunk is logged once all its replicas, by the cached Config, have acknowledged its bytes. The bytes are
  kept until the chunk has its outcome, because a replica unknown to this client may fetch them.
- A replica that stays a member but does not respond to this client is *bypassed*: it fetches the chunks from
  the other replicas, and confirms the load only in the log.
- A chunk is sent to a replica again only after a refusal or on a new connection.
- A commit or seal is logged once every replica, by a Config no older than the last chunk, has confirmed that
  it lacks no chunk of the winning attempts (one per input partition). All replicas can then execute it
  without waiting for data.
"""

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from typing import Any

import msgspec

from crescando.errors import LoadLostError, RefusedError, refusal_error
from crescando.process import earliest
from crescando.roles.client.reads.config_cache import ConfigCache
from crescando.roles.client.tracking.records import (
    ClientEvent,
    Completion,
    ExecutedBatch,
    TokenBatch,
    TokenRequest,
)
from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.loads import (
    HOLDERS_MAX,
    ChunkAck,
    ChunkData,
    ChunkEntry,
    ChunkUnknown,
    FetchChunk,
    StagingReply,
    StagingRequest,
    encode_chunk,
)
from crescando.roles.protocol.requests import LoadEnd, Request, StagedChunk
from crescando.routing.base import Config, Refusal
from crescando.routing.batch import Message
from crescando.routing.control import CommitLoad, LoadMessage, PublishLoad, SealLoad, Winner, encode_message
from crescando.routing.loads import NO_LOADS, digest_of
from crescando.types import FULL_RING, KeyRange, MessageKind, ProcessId

RETRY_S = 0.2
"""Delay before retrying a replica that had no room, lacked chunks or was disconnected."""

REPLY_TIMEOUT_S = 2.0
"""Time without a reply or progress after which a replica may have been replaced."""

BYPASS_S = 5.0
"""Time without a reply or progress after which a replica is bypassed. A hung one is expelled earlier."""


class _PendingStep(msgspec.Struct, eq=False):
    """A step that is not logged yet.

    `due_s` maps the replicas that have not confirmed it to the time of the next attempt for each. `awaited`
    are those that have not replied to it on their current connection. `config` is the Config that determined
    the replicas. The timeout runs from `progressed_s`.
    """

    token: int
    request: Request
    progressed_s: float
    first_refused_s: float | None = None
    due_s: dict[ProcessId, float] = msgspec.field(default_factory=dict)
    awaited: set[ProcessId] = msgspec.field(default_factory=set)
    confirmed: set[ProcessId] = msgspec.field(default_factory=set)
    config: Config | None = None
    n_bytes: int = 0
    n_retries: int = 0


class ChunkUploader:
    """One client's load steps that are not logged yet, and the bytes of logged chunks without an outcome.

    `numbers` yields the numbers of out-of-band requests. Steps that fail are appended to `events`.
    """

    def __init__(
        self,
        me: ProcessId,
        limits: ClientLimits,
        config_cache: ConfigCache,
        numbers: Iterator[int],
        events: list[ClientEvent],
    ) -> None:
        self.me = me
        self.limits = limits
        self.wake_at_s: float | None = None
        self._config_cache = config_cache
        self._numbers = numbers
        self._waiting: deque[TokenRequest] = deque()
        self._pending: dict[int, _PendingStep] = {}
        self._pending_bytes = 0
        self._by_digest: dict[bytes, set[int]] = {}
        self._queries: dict[int, tuple[int, ProcessId]] = {}
        """The token and replica of each unanswered `StagingRequest`, by request number."""
        self._logged: dict[int, StagedChunk] = {}
        """Logged chunks that have no outcome, by token."""
        self._bypassed: set[ProcessId] = set()
        self._to_send: list[tuple[ProcessId, Any]] = []
        self._events = events
        self._now_s = 0.0

    def __len__(self) -> int:
        """Return the number of steps that are not logged."""
        return len(self._waiting) + len(self._pending)

    def append(self, steps: TokenBatch) -> None:
        """Queue steps of loads."""
        self._waiting += steps.pairs()

    def finish(self, events: Iterable[ClientEvent]) -> None:
        """Release the bytes of the chunks whose outcomes are among the events."""
        if not self._logged:
            return
        for each in events:
            if isinstance(each, ExecutedBatch):
                for token in each.tokens:
                    self._logged.pop(token, None)
            elif isinstance(each, Completion) and not each.is_stable:
                self._logged.pop(each.token, None)

    def take_all(self) -> list[int]:
        """Abandon the steps that are not logged, and return their tokens."""
        tokens = [*self._pending, *(token for token, _ in self._waiting)]
        self._waiting.clear()
        self._pending.clear()
        self._queries.clear()
        self._by_digest.clear()
        self._pending_bytes = 0
        return tokens

    # Messages.

    def on_message(self, peer: ProcessId, message: ChunkAck | FetchChunk | StagingReply) -> None:
        """Handle a storage process's reply, or its request for a chunk that it lacks."""
        self._bypassed.discard(peer)
        match message:
            case ChunkAck(digest, refusal):
                for token in self._by_digest.get(digest, ()):
                    self._on_reply(self._pending[token], peer, is_done=not refusal)
            case FetchChunk(digest):
                payload = self._payload(digest)
                self._to_send.append(
                    (peer, ChunkUnknown(digest) if payload is None else ChunkData(digest, payload))
                )
            case StagingReply(request, n_missing, lost, refusal):
                token, _ = self._queries.pop(request, (0, peer))
                step = self._pending.get(token)
                if step is not None and (lost or refusal):
                    self._close(step)
                    error = LoadLostError(lost) if lost else RefusedError(refusal)
                    self._events.append(Completion(token, error=error))
                elif step is not None:
                    self._on_reply(step, peer, is_done=n_missing == 0)

    def _payload(self, digest: bytes) -> bytes | None:
        for token in self._by_digest.get(digest, ()):
            load = self._pending[token].request.load
            assert isinstance(load, StagedChunk)
            return load.payload
        return next((each.payload for each in self._logged.values() if each.digest == digest), None)

    def _on_reply(self, step: _PendingStep, peer: ProcessId, *, is_done: bool) -> None:
        step.awaited.discard(peer)
        if peer not in step.due_s:
            return
        if is_done:
            del step.due_s[peer]
            step.confirmed.add(peer)
        else:
            # Attempts that are refused again were no progress.
            if step.first_refused_s is None:
                step.first_refused_s = step.progressed_s
            step.progressed_s = step.first_refused_s
            step.n_retries += 1
            step.due_s[peer] = self._now_s + RETRY_S * 2.0 ** min(step.n_retries // 4, 2)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Postpone the timeouts of the steps that wait in a connection on which data is moving."""
        self._bypassed.discard(peer)
        for step in self._pending.values():
            if peer in step.awaited and peer in step.due_s:
                step.progressed_s = now_s
                step.due_s[peer] = now_s + REPLY_TIMEOUT_S

    def on_connected(self, peer: ProcessId) -> None:
        """End the bypassing of a replica."""
        self._bypassed.discard(peer)

    def on_disconnected(self, peer: ProcessId) -> None:
        """Resend at once whatever the peer has not confirmed."""
        self._queries = {number: each for number, each in self._queries.items() if each[1] != peer}
        for step in self._pending.values():
            step.awaited.discard(peer)
            if peer in step.due_s:
                step.due_s[peer] = 0.0

    # Sending.

    def flush(
        self, now_s: float, lead: ProcessId | None, reachable: Collection[ProcessId]
    ) -> list[TokenBatch]:
        """Return the steps that can now enter the log, one per batch, because a commit is sent alone."""
        self._now_s = now_s
        ready: list[TokenBatch] = []
        self._admit(now_s)
        for step in list(self._pending.values()):
            error = self._find_replicas(step)
            self._bypass_silent(step, reachable)
            if error is not None:
                self._close(step)
                self._events.append(Completion(step.token, error=error))
            elif step.config is not None and not step.due_s:
                self._close(step)
                ready.append(TokenBatch.of_one(step.token, self._log_request(step)))
            elif now_s >= step.progressed_s + self.limits.beside_s:
                self._close(step)
                self._events.append(Completion(step.token, error=self._timeout_error(step)))
            else:
                self._send_due(step, now_s, reachable)
        if self._pending:
            self._to_send += self._config_cache.poll(now_s, lead)
        self.wake_at_s = self._next_s()
        return ready

    def take_to_send(self) -> list[tuple[ProcessId, Any]]:
        """Return and clear the outgoing messages."""
        to_send, self._to_send = self._to_send, []
        return to_send

    def _admit(self, now_s: float) -> None:
        """Start waiting steps while their chunks fit `beside_bytes`; one step always fits."""
        while self._waiting:
            token, request = self._waiting[0]
            load = request.load
            n_bytes = len(load.payload) if isinstance(load, StagedChunk) else 0
            if self._pending_bytes and self._pending_bytes + n_bytes > self.limits.beside_bytes:
                break
            self._waiting.popleft()
            self._pending[token] = _PendingStep(token, request, now_s, n_bytes=n_bytes)
            self._pending_bytes += n_bytes
            if isinstance(load, StagedChunk):
                self._by_digest.setdefault(load.digest, set()).add(token)
            else:
                # A replica that this client does not know yet may hold some of the chunks.
                self._config_cache.refresh()

    def _close(self, step: _PendingStep) -> None:
        del self._pending[step.token]
        self._pending_bytes -= step.n_bytes
        load = step.request.load
        if isinstance(load, StagedChunk):
            tokens = self._by_digest[load.digest]
            tokens.discard(step.token)
            if not tokens:
                del self._by_digest[load.digest]

    def _find_replicas(self, step: _PendingStep) -> Exception | None:
        """Update the step's replicas from the cached Config; return an error if it refuses the step."""
        config, load = self._config_cache.config, step.request.load
        is_new = config is not None and config is not step.config
        if isinstance(load, LoadEnd):
            if load.kind == "publish":
                step.config = config or step.config
                return None
            is_new = is_new and self._config_cache.router_position >= load.staged
        if config is None or (isinstance(load, LoadEnd) and self._config_cache.router_position < load.staged):
            self._config_cache.refresh()
            return None
        if not is_new:
            return None
        assert load is not None
        ranges = step.request.ranges if isinstance(load, StagedChunk) else (FULL_RING,)
        try:
            replicas = _replicas_of(config, self.me, step.request.shape.table, ranges)
        except Refusal as refusal:
            # The cached Config may be stale, so wait briefly for a newer one.
            if step.config is None and self._now_s < step.progressed_s + REPLY_TIMEOUT_S:
                self._config_cache.refresh()
                return None
            return refusal_error(refusal.reason)
        step.config = config
        if isinstance(load, LoadEnd) and (known := getattr(config, "loads", NO_LOADS).find(load.load)):
            wanted = digest_of(each[:2] for each in load.winners)
            step.confirmed.update(process for process, attempts in known.have if attempts == wanted)
        step.due_s = {
            replica: step.due_s.get(replica, 0.0) for replica in replicas if replica not in step.confirmed
        }
        return None

    def _bypass_silent(self, step: _PendingStep, reachable: Collection[ProcessId]) -> None:
        """Stop waiting for the silent replicas of a chunk that another replica holds."""
        if not (isinstance(step.request.load, StagedChunk) and step.confirmed):
            return
        # A replica that has refused the chunk is applying backpressure.
        if step.first_refused_s is None and self._now_s >= step.progressed_s + BYPASS_S:
            self._bypassed.update(
                each for each in step.due_s if each in step.awaited or each not in reachable
            )
        for each in self._bypassed:
            step.due_s.pop(each, None)

    def _send_due(self, step: _PendingStep, now_s: float, reachable: Collection[ProcessId]) -> None:
        """Send the due messages; refresh the Config in case an unresponsive replica was replaced."""
        load = step.request.load
        for replica, due_s in step.due_s.items():
            if now_s < due_s:
                continue
            if replica not in reachable or replica in self._bypassed:
                self._config_cache.refresh()
                step.due_s[replica] = now_s + RETRY_S
                continue
            step.due_s[replica] = now_s + REPLY_TIMEOUT_S
            if replica in step.awaited:
                self._config_cache.refresh()
                # A `StagingRequest` is repeated, because a later one for the same load replaces it.
                if isinstance(load, StagedChunk):
                    continue
            step.awaited.add(replica)
            if isinstance(load, StagedChunk):
                self._to_send.append((replica, ChunkData(load.digest, load.payload)))
            elif load is not None:
                number = next(self._numbers)
                self._queries[number] = step.token, replica
                attempts = tuple((partition, attempt) for partition, attempt, _, _ in load.winners)
                self._to_send.append((replica, StagingRequest(number, load.load, load.staged, attempts)))

    def _log_request(self, step: _PendingStep) -> Request:
        """Return the step's request with its log entry in place of its data."""
        load = step.request.load
        if isinstance(load, StagedChunk):
            self._logged[step.token] = load
            holders = tuple(sorted(step.confirmed))[:HOLDERS_MAX]
            entry = ChunkEntry(
                load.load,
                load.partition,
                load.attempt,
                load.chunk,
                load.n_rows,
                load.digest,
                step.request.ranges,
                holders,
            )
            return msgspec.structs.replace(step.request, load=None, entry=encode_chunk(entry))
        assert load is not None
        return msgspec.structs.replace(
            step.request, load=None, entry=encode_message(_message(load)), is_config=True
        )

    def _timeout_error(self, step: _PendingStep) -> Exception:
        unresponsive = ", ".join(map(str, sorted(step.due_s))) or "the lead router"
        what = "the rows" if isinstance(step.request.load, StagedChunk) else "the complete load"
        return RefusedError(
            f"the request was not submitted because {unresponsive} did not acknowledge {what} within "
            f"{self.limits.beside_s:g} s; try again"
        )

    def _next_s(self) -> float | None:
        due = [due_s for step in self._pending.values() for due_s in step.due_s.values()]
        deadlines = [step.progressed_s + self.limits.beside_s for step in self._pending.values()]
        return earliest(
            min(due, default=None),
            min(deadlines, default=None),
            self._config_cache.wake_at_s if self._pending else None,
        )


def _replicas_of(config: Config, me: ProcessId, table: int, ranges: Iterable[KeyRange]) -> list[ProcessId]:
    """Return the destinations of a write to the key ranges."""
    return sorted(config.destset(Message(me, 1, MessageKind.WRITE, table, tuple(ranges), 0, b"")))


def _message(end: LoadEnd) -> LoadMessage:
    if end.kind == "publish":
        return PublishLoad(end.load, end.table, end.job, end.epoch, end.lock, end.fingerprint)
    winners = tuple(Winner(*winner) for winner in end.winners)
    if end.kind == "seal":
        return SealLoad(end.load, end.table, end.job, end.epoch, winners, end.lock)
    return CommitLoad(end.load, end.table, end.job, end.epoch, winners, end.lock, end.fingerprint)
