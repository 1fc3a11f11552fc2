"""Fetch the changes of one table once for all subscriptions of a session.

The tap holds a lease that makes the storage processes record the table's changes. It fetches them with
*cuts*: ordered reads of the events after a log position. It keeps fetching when readers are slow, because
their buffers can be merged exactly, whereas storage keeps only enough history to cover interruptions.
"""

from collections.abc import Iterable, Sequence
from functools import partial

import numpy as np

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import rows_answer
from crescando.client.feeds.matching import SubscriptionGroup, TableChanges
from crescando.client.feeds.subscription import Subscription
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.common.clock import time
from crescando.common.threads import new_mutex
from crescando.compute.statement.shape import Kind, Shape
from crescando.engine.changes import Events
from crescando.errors import (
    ClosedError,
    OperationError,
    ReadFailedError,
    StatementError,
    UnknownTableError,
)
from crescando.roles.protocol.feeds import FeedCut, encode_cut, row_layout
from crescando.roles.protocol.requests import ReadOutcome, Request, SchemaChanged
from crescando.schema import TableSchema
from crescando.types import FULL_RING

POLL_S = 1.0
"""Maximum interval between cuts, in case a failure or a move has lost a change signal."""

PAUSE_FACTOR = 3.0
"""Pause after a cut, as a multiple of its processing time, so that busy tables yield larger batches."""

RETRY_S = 0.1

_TIMER_SLACK_S = 0.001

_SNAPSHOT = rows_answer()


class Tap:
    """Serves one session's subscriptions to one table. `Dispatcher.spawn` runs `steps` while any is open."""

    def __init__(self, dispatcher: Dispatcher, table: str) -> None:
        self.lock = new_mutex()
        self._dispatcher, self._table = dispatcher, table
        self._members: dict[Subscription, None] = {}
        self._groups: list[SubscriptionGroup] | None = None
        self._joining: list[Subscription] = []
        # `_is_woken`: a full round is due after the pause. `_expects_signal`: a cut has armed the signal.
        self._is_running = self._is_woken = self._expects_signal = False
        self._wakeup: Promise[None] = Promise()
        # `_retention` is the (retain_s, keeps_all) of the current lease.
        self._lease, self._renew_at_s, self._retention = b"", 0.0, (0.0, False)
        self._table_id = -1

    # Called from any thread.

    def add(self, subscription: Subscription) -> None:
        """Serve a subscription until it is closed."""
        with self.lock:
            self._members[subscription], self._groups = None, None
            self._joining.append(subscription)
            was_running, self._is_running = self._is_running, True
        if was_running:
            self._wakeup.set_result(None)
        else:
            self._dispatcher.spawn(self.steps(), f"crescando-feed-{self._table}")

    def wake(self) -> None:
        """Request a round for all members as soon as the current pause ends."""
        self._is_woken = True
        self._wakeup.set_result(None)

    def close(self) -> None:
        """End all subscriptions, because the session is closed."""
        self._fail(list(self._members), ClosedError("the session is closed; subscribe on a new one"))
        self.wake()

    def _fail(self, members: Iterable[Subscription], error: Exception) -> None:
        with self.lock:
            for each in (members := list(members)):
                each.error = each.error or error
        self._notify(members)

    def _notify(self, members: Iterable[Subscription]) -> None:
        with self.lock:
            waiters = [waiter for each in members for waiter in each.take_waiters()]
        for waiter in waiters:
            waiter.notify()

    # Run in the tap's own thread.

    def steps(self) -> Steps[None]:
        """Run rounds until no subscription is open.

        A full round serves all members. New members get a partial round at once, whose cost does not depend
        on the others.
        """
        resume_s = poll_s = 0.0
        while True:
            wakeup = self._wakeup = Promise()
            left_s = (resume_s if self._is_woken else poll_s) - time.monotonic()
            with self.lock:
                members, self._joining = self._joining, []
            # Storage signals the next change only after a cut, so a full round must follow a mere snapshot.
            if (
                is_full := left_s <= _TIMER_SLACK_S
                or self._dispatcher.is_closed
                or bool(members and not self._expects_signal)
            ):
                self._is_woken = self._expects_signal = False
                if not (members := self._open_members()):
                    return
            try:
                if not members:
                    self._dispatcher.backend.call_later(left_s, partial(wakeup.set_result, None))
                    yield wakeup
                    continue
                try:
                    pause_s = yield from self._round(members, is_full)
                except SchemaChanged, OperationError:
                    pause_s, is_full, self._is_woken = RETRY_S, True, True
                    yield self._dispatcher.backend.catalog.refresh()
                if is_full:
                    resume_s = time.monotonic() + min(pause_s, POLL_S)
                    poll_s = resume_s + min(POLL_S, self._retention[0] / 4)
            except Exception as error:  # noqa: BLE001  # The readers receive it.
                self._fail(members, error)
                self._is_woken, resume_s = True, 0.0

    def _open_members(self) -> list[Subscription]:
        with self.lock:
            members = [each for each in self._members if not (each.is_closed or each.error)]
            if len(members) < len(self._members):
                self._members, self._groups = dict.fromkeys(members), None
            if not members:
                self._is_running = False
                self._dispatcher.backend.on_change.pop(self._table_id, None)
            return members

    def _round(self, members: list[Subscription], is_full: bool) -> Steps[float]:
        """Renew the lease, take snapshots and fetch changes for `members`; return the pause in seconds."""
        catalog = self._dispatcher.backend.catalog.tables
        if (schema := catalog.get(self._table)) is None:
            raise UnknownTableError(self._table, tuple(catalog))
        if schema.view:
            raise StatementError(
                f"{self._table!r} is a view, which has no feed; subscribe to its tables", sqlstate="42809"
            )
        yield from self._renew(schema, members, is_full)
        self._rebind([each for each in members if each.request.schema is not schema], schema)
        yield from self._snapshots([x for x in members if x.wants_snapshot and not (x.lease or x.error)])
        # One cut per lease, so that an expired resume token cannot make established members resynchronise.
        by_lease: dict[tuple[bytes, bool], list[Subscription]] = {}
        for each in members:
            if each.lease and (is_full or not each.is_started):
                by_lease.setdefault((each.lease, each.is_started), []).append(each)
        worked_s = 0.0
        for group in by_lease.values():
            worked_s += yield from self._fetch_changes(schema, group)
        return PAUSE_FACTOR * worked_s

    def _renew(self, schema: TableSchema, members: list[Subscription], is_full: bool) -> Steps[None]:
        """Take a new lease if the current one is due, or the members need another retention or mode."""
        retention = max(each.retain_s for each in members), any(x.needs_all_events for x in members)
        if not is_full:
            retention = max(retention[0], self._retention[0]), retention[1] or self._retention[1]
        now_s, backend = time.monotonic(), self._dispatcher.backend
        if now_s < self._renew_at_s and (retention, schema.id) == (self._retention, self._table_id):
            return
        backend.on_change.pop(self._table_id, None)
        backend.on_change[schema.id], self._table_id = self.wake, schema.id
        lease, self._renew_at_s = self._dispatcher.nonce(), 0.0
        # A token issued just before the next renewal must still last for retain_s.
        yield (followed := backend.config.follow(schema.id, lease, 1.5 * retention[0], retention[1]))
        followed.result()
        self._lease, self._renew_at_s, self._retention = lease, now_s + retention[0] / 2, retention

    def _rebind(self, members: list[Subscription], schema: TableSchema) -> None:
        for each in members:
            if each.schema == schema:
                continue
            if row_layout(each.schema) != row_layout(schema):
                with self.lock:
                    each.resync()
                if not each.wants_snapshot:
                    continue  # Its unread batches still have the old columns.
            try:
                each.request, self._groups = each.bind(schema), None
                each.update_prefix()
            except StatementError as error:
                self._fail([each], error)

    def _snapshots(self, members: list[Subscription]) -> Steps[None]:
        if not members:
            return
        sent = [Pending() for _ in members]
        self._dispatcher.backend.submit_batch([each.request for each in members], sent)
        for each, pending in zip(members, sent, strict=True):
            yield pending
            try:
                snapshot = _SNAPSHOT(pending.result())
            except ReadFailedError as error:
                self._fail([each], error)
                continue
            with self.lock:
                each.start(snapshot, self._lease)
            self._notify([each])

    def _fetch_changes(self, schema: TableSchema, members: list[Subscription]) -> Steps[float]:
        """Fetch and distribute the changes for members that share a lease; return the processing time."""
        cut = encode_cut(FeedCut(schema.version, members[0].lease, min(each.position for each in members)))
        request = Request(
            Shape(Kind.READ, schema.id, schema.version), (), (FULL_RING,), entry=cut, schema=schema
        )
        self._dispatcher.backend.submit_batch([request], [pending := Pending()])
        yield pending
        try:
            outcome: ReadOutcome = pending.result()
        except SchemaChanged:
            yield self._dispatcher.backend.catalog.refresh()
            # Under a newer schema, the next round decides whether the changes are still usable.
            if self._dispatcher.backend.catalog.tables.get(self._table) == schema:
                self._renew_at_s = 0.0
                with self.lock:
                    for each in members:
                        each.resync()
            raise
        began_s, self._expects_signal = time.monotonic(), True
        parts = [Events(page.columns) for page in outcome.pages if len(page)]
        self._distribute(Events.join(parts) if parts else None, schema, outcome.position, members)
        return time.monotonic() - began_s

    def _distribute(
        self, events: Events | None, schema: TableSchema, position: int, members: Sequence[Subscription]
    ) -> None:
        """Queue each member's matching changes, advance it to `position`, and wake its reader."""
        deltas, resync = [], []
        if events is not None:
            changes, served = TableChanges(events, schema, position, self._lease), set(members)
            for group in self._grouped():
                since = np.array([each.position if each in served else position for each in group.members])
                if since.min() < position:
                    found, failed = group.match(changes, since)
                    deltas += found
                    resync += failed
        with self.lock:
            resumed = [each for each in members if not each.is_started]
            for each in resync:
                each.resync()
            for each in members:
                if each.lease:
                    each.position, each.lease, each.is_started = position, self._lease, True
            for each, delta in deltas:
                each.push(delta)
        self._notify([*resumed, *(each for each, _ in deltas)])
        if resync:
            self.wake()

    def _grouped(self) -> list[SubscriptionGroup]:
        with self.lock:
            if self._groups is None:
                by_shape: dict[tuple[Shape, bool, tuple[str, ...]], list[Subscription]] = {}
                for each in self._members:
                    by_shape.setdefault((each.request.shape, each.is_per_write, each.key), []).append(each)
                self._groups = list(map(SubscriptionGroup, by_shape.values()))
            return self._groups
