"""Let the lookups and commits of all locking transactions share requests.

While one round is in the store, the next collects. Its lookups become one read per table and set of columns.
Its commits become one commit, with one check and at most two writes per table: their locks keep them from
touching the same rows, unless one has borrowed a row from an earlier one. If that commit has no effect, each
transaction commits on its own.

A caller only adds to the next round. The main thread never sends one, since an interrupt would leave it half
sent.
"""

from asyncio import AbstractEventLoop, _get_running_loop
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.local_rows import physical_rows
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.client.locks.statements.moves import Trails
from crescando.client.locks.table import LockTable
from crescando.client.transactions.buffer.layout import FEW, TableLayout, Values, coalesced
from crescando.client.transactions.buffer.lookups import Found, Lookup
from crescando.client.transactions.commit.certification import commit_request, position_of
from crescando.client.transactions.commit.effects import Effects
from crescando.client.transactions.interrupts import run_uninterrupted
from crescando.common.clock import time
from crescando.common.threads import new_mutex
from crescando.errors import (
    ClosedError,
    ConflictError,
    ReadCancelledError,
    RefusedError,
    TransactionTooLargeError,
)
from crescando.roles.protocol.commits import CONFLICT_MESSAGE
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.types import NO_POSITION, Position

SHARED_MAX = 256
"""A lookup of more values, or a commit of more rows, is sent on its own, so that it delays no round."""

DELAY_S, BUSY_S = 0.02, 0.002
"""A commit waits up to `DELAY_S` for others, as long as one has run a statement within `BUSY_S`."""

ALONE_S = 1.0
"""How long `Rounds.is_alone` remembers other sessions. Those of one round are answered together, so for a
moment none of them is active."""


def _read() -> Pending:
    """Return the promise of a read of the latest rows, which no session's write keeps from a retry."""
    return Pending(sessions=(0,))


@dataclass(slots=True, eq=False)
class _Batch:
    values: dict[Values, None] = field(default_factory=dict)
    sent: Pending = field(default_factory=_read)
    done: Promise[None] = field(default_factory=Promise)
    """Separate from `sent`, which a cancelled statement would cancel or notify."""
    found: Found | None = None
    position: int = NO_POSITION
    after: int | None = 0


def _end_batch(batch: _Batch, _sent: Pending) -> None:
    batch.done.set_result(None)


class Rounds:
    """The rounds of the sessions that share a backend. It is thread-safe."""

    def __init__(self, session: Dispatcher) -> None:
        self._session, self._backend = session, session.backend
        self.read_now = session.backend.read_now
        self._seed = int.from_bytes(session.nonce()[:7], "little")
        self._is_routed = not session.has_replica
        self._mutex = new_mutex()
        self._batches: dict[Lookup, _Batch] = {}
        self._commits: list[Effects] = []
        self._n_in_flight = 0
        self._is_collecting, self._shared_until_s = False, 0.0
        self.locks, self.trails = LockTable.of(session), Trails()
        self._alone: tuple[Effects, Pending] | None = None
        """The commit in flight, if it has one member."""

    @staticmethod
    def of(session: Dispatcher) -> Rounds:
        """Return the rounds that a session uses."""
        root = session.root
        rounds: Rounds = root.shared.get(Rounds) or root.shared.setdefault(Rounds, Rounds(root.unordered))
        return rounds

    def is_alone(self) -> bool:
        """Return whether the client has the only replica, and no session has recently had work to share."""
        if self._is_routed:
            return False
        now_s = time.monotonic()
        # A transaction that waits for a lookup is among the writers, unlike one that commits.
        if len(self.locks.writers) > bool(self._batches) or self._backend.in_flight:
            self._shared_until_s = now_s + ALONE_S
        return now_s >= self._shared_until_s

    def look_up(
        self, lookup: Lookup, values: Sequence[Values], after: int | None
    ) -> Steps[tuple[Found, Position]]:
        """Return the rows with some distinct values, among those of other transactions, and their position.

        `after` is as for `Backend.read_now`.
        """
        if len(values) <= FEW and (
            now := self._backend.read_now(*lookup.statement(values, self._seed), after)
        ):
            return lookup.grouped(now[1]), Position(now[0])
        return (yield from self.look_up_all({lookup: values}, after))[lookup]

    def look_up_all(
        self, wanted: Mapping[Lookup, Sequence[Values]], after: int | None = None
    ) -> Steps[dict[Lookup, tuple[Found, Position]]]:
        """Like `look_up`, for several lookups that share a round trip."""
        batches, results = dict[Lookup, _Batch](), {}
        if sum(map(len, wanted.values())) > SHARED_MAX:
            for lookup, values in wanted.items():
                batches[lookup] = batch = _Batch(dict.fromkeys(values))
                batch.sent.add_done_callback(partial(_end_batch, batch))
            reads = [lookup.read(batch.values, self._next_seed()) for lookup, batch in batches.items()]
            self._backend.submit_batch(reads, [batch.sent for batch in batches.values()])
        elif wanted:
            with self._mutex:
                for lookup, values in wanted.items():
                    batch = self._batches.get(lookup) or self._batches.setdefault(lookup, _Batch())
                    batch.values.update(dict.fromkeys(values))
                    batch.after = None if after is None or batch.after is None else max(after, batch.after)
                    batches[lookup] = batch
            self._send_soon()
        for lookup, batch in batches.items():
            yield batch.done
            if batch.found is None:
                outcome = batch.sent.result()
                batch.position, batch.found = outcome.position, lookup.grouped(physical_rows(outcome))
            results[lookup] = batch.found, Position(batch.position)
        return results

    def read(self, request: Request) -> Steps[list[Values]]:
        """Return the current rows of a read that is not part of a round."""
        self._backend.submit_batch([request], [sent := _read()])
        yield sent
        return physical_rows(sent.result())

    def commit(self, effects: Effects) -> None:
        """Add a commit to the next round."""
        with self._mutex:
            if not effects.is_withdrawn:
                self._commits.append(effects)
        self._send_soon()

    def withdraw(self, effects: Effects) -> None:
        """Cancel a commit unless it has been sent, or would take others with it."""
        with self._mutex:
            if effects in self._commits:
                self._commits.remove(effects)
            effects.is_withdrawn, alone = not effects.is_sent, self._alone
        if effects.is_withdrawn:
            effects.done.set_exception(ReadCancelledError("the transaction was cancelled and had no effect"))
        elif alone is not None and alone[0] is effects and not alone[1].done():
            self._backend.cancel((alone[1],))

    def _next_seed(self) -> int:
        self._seed += 1  # The hash mixes its seed first, so consecutive ones are independent.
        return self._seed

    def _send_soon(self) -> None:
        """In the store's own loop, let the other tasks that are ready join the round."""
        loop = _get_running_loop()
        if self._n_in_flight:  # The end of that round sends the next.
            return
        if loop is None or loop is not self._backend.event_loop or self.is_alone():
            run_uninterrupted(self._session, self._send)
        elif not self._is_collecting:
            self._is_collecting = True
            loop.call_soon(self._collect, loop, time.monotonic() + DELAY_S)

    def _collect(self, loop: AbstractEventLoop, end_s: float) -> None:
        """Delay commits while other transactions are busy, since those are about to commit too."""
        now_s = time.monotonic()
        if now_s < end_s and not self._batches and self.locks.has_active(now_s - BUSY_S):
            loop.call_later(BUSY_S / 2, self._collect, loop, end_s)
        else:
            self._is_collecting = False
            self._send()

    def _send(self) -> None:
        """Send what has been collected, unless a round is in flight."""
        with self._mutex:
            if self._n_in_flight or not (self._batches or self._commits):
                return
            batches, commits, self._batches, self._commits = self._batches, self._commits, {}, []
            self._n_in_flight = len(batches) + bool(commits) + 1
            for commit in commits:
                commit.is_sent = True
        # The previous round may have kept the store's replica busy.
        answered = [
            batches.pop(lookup) for lookup, batch in list(batches.items()) if self._read_now(lookup, batch)
        ]
        requests = [lookup.read(batch.values, self._next_seed()) for lookup, batch in batches.items()]
        pendings = [batch.sent for batch in batches.values()]
        for batch in batches.values():
            batch.sent.add_done_callback(partial(self._on_read, batch))
        if commits:
            sessions = tuple(session for each in commits for session in each.sessions)
            (sent := Pending(sessions=sessions)).add_done_callback(partial(self._on_commit, commits))
            self._alone = (commits[0], sent) if len(commits) == 1 else None
            try:
                requests.append(self._combined(commits))
                pendings.append(sent)
            except (ConflictError, TransactionTooLargeError) as error:
                sent.set_exception(error)
        try:
            if requests:
                self._backend.submit_batch(requests, pendings)
        except ClosedError as error:
            for each in pendings:
                each.set_exception(error)
        for batch in answered:
            batch.done.set_result(None)
        self._end_requests(len(answered) + 1)

    def _read_now(self, lookup: Lookup, batch: _Batch) -> bool:
        now = self._backend.read_now(*lookup.statement(batch.values, self._seed), batch.after)
        if now is not None:
            batch.position, batch.found = now[0], lookup.grouped(now[1])
        return now is not None

    def _combined(self, commits: Sequence[Effects]) -> Request:
        expected: dict[Lookup, Found] = {}
        rows: dict[TableLayout, dict[Values, Values | None]] = {}
        inserts: dict[TableLayout, list[Request]] = {}
        for each in commits:
            if each.locker.error is not None:
                raise ConflictError(CONFLICT_MESSAGE)
            for lookup, found in each.expected:
                merged, layout = expected.setdefault(lookup, {}), lookup.layout
                written = rows[layout] if layout in rows and lookup is layout.lookups.get("key") else {}
                # Members can disagree only if another client wrote a row, or a lender has withdrawn.
                for values, seen in found.items():
                    if seen != ([written[values]] if values in written else merged.setdefault(values, seen)):
                        raise ConflictError(CONFLICT_MESSAGE)
            for layout, changed in each.rows:
                rows.setdefault(layout, {}).update(changed)
            for layout, requests in each.inserts:
                inserts.setdefault(layout, []).extend(requests)
        writes = [x for layout, changed in rows.items() for x in layout.replace(changed, self._next_seed())]
        writes += (x for requests in inserts.values() for x in coalesced(requests))
        checks = [
            lookup.check(found, self._next_seed(), is_routed=self._is_routed)
            for lookup, found in expected.items()
            if found
        ]
        writes = writes or [next(iter(expected)).layout.noop_write()]
        return commit_request(
            checks, writes, [x for each in commits for x in each.locks], self._backend.request_bytes_max
        )

    def _on_read(self, batch: _Batch, _sent: Pending) -> None:
        batch.done.set_result(None)
        self._end_requests(1)

    def _on_commit(self, commits: Sequence[Effects], sent: Pending) -> None:
        self._alone = None
        for each in commits:
            try:
                position = position_of(sent)
            except ConflictError, SchemaChanged, RefusedError, TransactionTooLargeError:
                each.done.set_result(None)
            except Exception as error:  # noqa: BLE001  # The waiter receives it.
                each.done.set_exception(error)
            else:
                each.done.set_result(position)
        self._end_requests(1)

    def _end_requests(self, n: int) -> None:
        with self._mutex:
            self._n_in_flight -= n
        if self._batches or self._commits:
            self._send_soon()
