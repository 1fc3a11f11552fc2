"""Manage the large writes that clients have one storage process prepare.

This is the event loop's side; `preparation_worker` is the scan thread's.

Invariants:

- Each request gets one reply. If the process cannot prepare a write, it reports that it is ready.
- A preparation ends at its client's request or disconnection, or with its lease. Its branch stays until the
  writes delivered by then have run, since one of them may be its commit.
- The large writes of a table take turns, in an order that all processes share. Otherwise, each commit would
  leave the whole work of the next one to its log position.
"""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from crescando.catalog.hidden import intended_name
from crescando.compute.statement.shape import decode_parameters
from crescando.engine.preparing import LongTable, Statement
from crescando.roles.protocol.branches import (
    LEASE_S,
    POLL_S,
    WAIT_S,
    BranchReply,
    BranchRequest,
    EncodedStatement,
    Estimate,
    PreparationProgress,
    Prepare,
    State,
    Waiting,
)
from crescando.roles.storage.bulk.preparation_worker import EstimateJob, PreparationJob, PreparationWork
from crescando.roles.storage.scheduler.decoding import DecodedShape
from crescando.schema import TableSchema
from crescando.types import ProcessId, Scope

REQUESTS_MAX = 4_096
"""Limit on the queued estimates, and on the preparations. Further writes run unprepared."""

CYCLE_ESTIMATES = 64


class _Preparation(msgspec.Struct):
    job: PreparationJob
    table: int
    turn: int | None
    after: int
    """The log position that must be executed before its next step: its start, or its end."""
    until_s: float = 0.0
    is_due: bool = True
    is_waiting: bool = False
    is_refused: bool = False
    is_ended: bool = False
    request: int | None = None
    reply_at_s: float = 0.0


class Preparations:
    """The estimates and preparations of one storage process. `shape_of` returns None for a malformed shape.

    Attributes
    ----------
    long_tables : tuple of LongTable
        What the clients have been sent.
    """

    def __init__(self, shape_of: Callable[[bytes], DecodedShape | None]) -> None:
        self.long_tables: tuple[LongTable, ...] = ()
        self.is_active = False
        """Whether it has any request, preparation, waiter or reply."""
        self._shape_of = shape_of
        self._preparations: dict[tuple[bytes, ProcessId], _Preparation] = {}
        self._estimates: list[EstimateJob] = []
        self._waiters: dict[tuple[int, ProcessId], float] = {}
        """Until when each client counts as waiting for a table."""
        self._work = PreparationWork()
        self._to_send: list[tuple[ProcessId, Any]] = []

    def on_message(self, peer: ProcessId, message: BranchRequest, delivered: int, now_s: float) -> None:
        """Handle a client's request."""
        self.is_active = True
        if isinstance(message, Waiting):
            if not message.is_holder and len(self._waiters) + len(message.tables) <= REQUESTS_MAX:
                self._waiters.update(((table, peer), now_s + WAIT_S) for table in message.tables)
            self._to_send.append((peer, BranchReply(message.request, "ready")))
            return
        if isinstance(message, Estimate):
            if len(self._estimates) < REQUESTS_MAX and (write := self._decoded(message.write)):
                self._estimates.append(EstimateJob(peer, message.request, write))
                return
        elif isinstance(message, Prepare):
            found = self._preparations.get((message.token, peer)) or self._begin(peer, message, delivered)
            if found is not None and not found.is_ended:
                self._reply(peer, found, "unprepared")
                found.request, found.reply_at_s, found.until_s = (
                    message.request,
                    now_s + POLL_S,
                    now_s + LEASE_S,
                )
                found.is_due = not found.is_refused
                if found.is_refused:
                    self._reply(peer, found, found.job.state)
                return
        elif (found := self._preparations.get((message.token, peer))) is not None:
            self._end(peer, found, delivered)
        self._to_send.append((peer, BranchReply(message.request, "ready")))

    def _decoded(self, encoded: EncodedStatement | None) -> Statement | None:
        if encoded is None or (known := self._shape_of(encoded[0])) is None:
            return None
        try:
            return Statement(known.shape, decode_parameters(known.shape, encoded[1]))
        except msgspec.MsgspecError, ValueError, TypeError, IndexError, RecursionError:
            return None

    def _begin(self, peer: ProcessId, message: Prepare, delivered: int) -> _Preparation | None:
        writes = [write for each in message.writes if (write := self._decoded(each))]
        if not writes or len(self._preparations) >= REQUESTS_MAX:
            return None
        job = PreparationJob(writes, self._decoded(message.check))
        begun = _Preparation(job, writes[0].shape.table, message.turn, delivered)
        self._preparations[message.token, peer] = begun
        self._assign_turns()
        return begun

    def _reply(self, peer: ProcessId, preparation: _Preparation, state: State) -> None:
        if preparation.request is not None:
            job = preparation.job
            reply = BranchReply(
                preparation.request,
                state,
                reason=job.reason,
                share_done=job.share_done,
                is_waiting=preparation.is_waiting,
            )
            self._to_send.append((peer, reply))
            preparation.request = None

    def _end(self, peer: ProcessId, preparation: _Preparation, delivered: int) -> None:
        self._reply(peer, preparation, "ready")
        if not preparation.is_ended:
            preparation.is_ended, preparation.after = True, delivered

    def on_disconnected(self, peer: ProcessId, delivered: int) -> None:
        """End the preparations of a client."""
        for (_, client), each in self._preparations.items():
            if client == peer:
                each.request = None
                self._end(peer, each, delivered)

    def _assign_turns(self) -> None:
        first: dict[int, tuple[int, bytes]] = {}
        for (token, _), each in self._preparations.items():
            if each.turn is not None:
                first[each.table] = min(first.get(each.table, (each.turn, token)), (each.turn, token))
        for (token, _), each in self._preparations.items():
            each.is_waiting = each.turn is not None and first[each.table] != (each.turn, token)

    def _runnable(self, executed: int) -> list[_Preparation]:
        """Return those that the next cycle must advance or close."""
        reached = (each for each in self._preparations.values() if each.after <= executed)
        return [each for each in reached if each.is_ended or (each.is_due and not each.is_waiting)]

    def progress(self, tables: Iterable[TableSchema]) -> tuple[PreparationProgress, ...]:
        """Describe the preparations, in the order of their arrival, and then the waits for transactions."""
        by_id = {each.id: each for each in tables}
        names = {key: intended_name(each) or each.name for key, each in by_id.items()}
        waits = tuple(
            PreparationProgress(f"{key} {x}".encode(), names[key], "write", 0.0, True, str(x), str(holder))
            for key, x in self._waiters
            if key in by_id and (holder := by_id[key].locked_by)
        )
        prepared = tuple(
            PreparationProgress(token, names[x.table], x.job.kind, x.job.share_done, x.is_waiting)
            for (token, _), x in self._preparations.items()
            if x.table in names and not x.is_ended
        )
        return prepared + waits

    def has_work(self, executed: int) -> bool:
        """Return whether it needs a cycle, given the log position that the engine has reached."""
        return bool(self._estimates or self._runnable(executed))

    def take_work(self, executed: int, room: int | None, scope: Scope) -> PreparationWork:
        """Return the work for a cycle of maintenance."""
        runnable = self._runnable(executed)
        ended = [each.job for each in runnable if each.is_ended]
        self._preparations = {key: each for key, each in self._preparations.items() if each.job not in ended}
        self._assign_turns()
        estimates, self._estimates = self._estimates[:CYCLE_ESTIMATES], self._estimates[CYCLE_ESTIMATES:]
        running = [each.job for each in runnable if not each.is_ended]
        self._work = PreparationWork(estimates, ended, running, room, scope, executed)
        return self._work

    def on_executed(self, delivered: int) -> None:
        """Report the results of that cycle."""
        work, self._work = self._work, PreparationWork()
        for job in work.estimates:
            state: State = "unprepared" if job.is_large else "ready"
            self._to_send.append((job.client, BranchReply(job.request, state, delivered, n_rows=job.n_rows)))
        for (_, client), each in self._preparations.items():
            if each.job in work.running and each.job.state != "unprepared":
                each.is_due, each.is_refused = False, each.job.state != "ready"
                self._reply(client, each, each.job.state)

    def take_to_send(self, delivered: int, now_s: float) -> list[tuple[ProcessId, Any]]:
        """Expire leases, then return and clear the replies."""
        for (_, client), each in self._preparations.items():
            if now_s >= each.reply_at_s:
                self._reply(client, each, "unprepared")
            if now_s >= each.until_s:
                self._end(client, each, delivered)
        to_send, self._to_send = self._to_send, []
        self._waiters = {key: until_s for key, until_s in self._waiters.items() if now_s < until_s}
        self.is_active = bool(self._preparations or self._estimates or self._work.estimates or self._waiters)
        return to_send

    @property
    def wake_at_s(self) -> float | None:
        """When a reply is due or a lease expires."""
        current = [each for each in self._preparations.values() if not each.is_ended]
        due = (each.until_s if each.request is None else each.reply_at_s for each in current)
        return min((*due, *self._waiters.values()), default=None)
