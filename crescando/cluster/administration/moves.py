"""Start, track and cancel ring changes on behalf of an administrator.

A move is planned against the layout that will exist after all changes in progress. If the layout changes
before the move reaches the log, it is planned again. Once logged, it proceeds without this client, which only
polls it. Its outcome comes from the supervisors' events or, if they do not respond, is inferred from the
Config.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import ControlHandle
from crescando.cluster.administration.events import EventLog
from crescando.cluster.administration.queries import AdminQueries, SizeEstimate
from crescando.cluster.administration.requests import ChangeRequest
from crescando.common.clock import time
from crescando.common.threads import Future
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.errors import CrescandoError, MoveDroppedError, OperationError, RefusedError, SpecError
from crescando.routing.control import DropChange, MessageId
from crescando.routing.events import Dropped, Ended
from crescando.routing.rubberband.changes import RingChange
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import (
    Contract,
    Expand,
    Rebalance,
    Replace,
    Replicate,
    ShareReferences,
    Transformation,
)
from crescando.routing.rubberband.messages import Reconfigure
from crescando.routing.rubberband.placement import RangeSize
from crescando.routing.rubberband.ring import Ring

if TYPE_CHECKING:
    from crescando.cluster.administration.plans import MovePlan
    from crescando.cluster.administration.progress import MoveState

ATTEMPTS = 5
"""Limit on planning attempts; a layout change causes a retry, and the last refusal is raised."""

POLL_S = 0.1

SUBMIT_S = 60.0
"""How long to wait for a change to reach the log; longer than the client's own timeout."""

OUTCOME_POLLS = 20
"""Polls to wait for the event that ends a move, before inferring its outcome from the Config."""


@dataclass(frozen=True, slots=True)
class Moved:
    """The result of a completed move.

    Attributes
    ----------
    transformation : Transformation
        The change made to the ring.
    change : MessageId
        The message that started the change.
    rows, n_bytes : int
        The amount of data to transfer, as estimated during planning.
    took_s : float
        Seconds from request to completion, as observed by this client.
    """

    transformation: Transformation
    change: MessageId
    rows: int
    n_bytes: int
    took_s: float

    def __str__(self) -> str:
        from crescando.cluster.administration.plans import describe

        return f"{describe(self.transformation)}; done in {self.took_s:.1f} s"


class Move(ControlHandle[Moved]):
    """A ring change in progress, returned by ``expand``, ``contract``, ``replace`` and ``rebalance``.

    Call `result` or await the move to obtain a `Moved`. This raises `MoveDroppedError` if the change
    was dropped, `SpecError` if the request is invalid, and `RefusedError` if the cluster refused it.
    Abandoning the wait does not cancel the move.
    """

    __slots__ = (
        "_cancel",
        "_cancel_reason",
        "_n_polls",
        "_started_s",
        "change",
        "outcome",
        "plan",
        "progress",
        "wish",
    )

    def __init__(
        self, dispatcher: Dispatcher, wish: ChangeRequest | None, cancel: Callable[[Move], None], what: str
    ) -> None:
        from crescando.cluster.administration.progress import Progress

        self.outcome: Future[Moved] = Future()
        super().__init__(dispatcher, self.outcome, lambda moved: moved, what)
        self.wish = wish
        self.plan: MovePlan | None = None
        """The plan being executed; None until planning is complete."""
        self.change: MessageId | None = None
        """The message that started the change, once it is submitted."""
        self.progress = Progress()
        """The progress at the last poll."""
        self._cancel = cancel
        self._cancel_reason = ""
        self._n_polls = 0  # Polls spent waiting for the event that ends the move.
        self._started_s = time.monotonic()

    def cancel(self, reason: str = "cancelled by an administrator") -> None:
        """Request that this change and all changes queued behind it be dropped.

        Returns immediately; `result` reports whether the change completed first. A dropped change
        leaves the previous layout in effect.
        """
        self._cancel_reason = reason
        self._cancel(self)

    def _name(self) -> str:
        from crescando.cluster.administration.plans import describe

        known = None if self.plan is None else self.plan.transformation
        return super()._name() if known is None else describe(known)

    def __repr__(self) -> str:
        return f"<move: {self._name()}; {self.progress}>"


class MoveTracker:
    """Starts and tracks one administrator's moves; used only in the worker thread.

    `denial` returns why this client may not change the cluster, or an empty string.
    """

    def __init__(
        self,
        backend: Callable[[], LoopBackend],
        queries: AdminQueries,
        event_log: EventLog,
        denial: Callable[[], str],
    ) -> None:
        self._backend = backend
        self._denial = denial
        self._queries = queries
        self._event_log = event_log
        self._tracked: dict[MessageId, Move] = {}
        self._position = -1  # The highest log position that a poll has seen.

    # Starting.

    def start(self, move: Move) -> None:
        """Plan and submit a move; report any error through its handle."""
        try:
            self._plan_and_submit(move)
        except Exception as error:  # noqa: BLE001  # Reported through the handle.
            self._fail(move, error)

    def _plan_and_submit(self, move: Move) -> None:
        assert move.wish is not None
        if denial := self._denial():
            # The routers would refuse too, but only after every planning attempt.
            raise RefusedError(denial)
        estimate: SizeEstimate | None = None
        for attempt in range(1, ATTEMPTS + 1):
            _, config = self._queries.layout()
            plan, estimate = self._queries.plan(move.wish, config, estimate)
            if plan.after is not None and not plan.refusal:
                self._queries.prepare_split(config, plan.after.borders)
            if move._cancel_reason:
                raise MoveDroppedError(move._cancel_reason)
            if plan.refusal or plan.transformation is None:
                raise SpecError(plan.refusal)
            move.plan = plan
            try:
                self._submit(move, Reconfigure(plan.transformation, plan.instructions, plan.layout))
            except RefusedError:
                move.change = None
                if attempt == ATTEMPTS:
                    raise
                # The layout has probably changed; plan against the new one.
                continue
            self._track(move, plan)
            return

    def _submit(self, move: Move, message: Reconfigure) -> None:
        """Submit a change and wait until it is in the log; raise `OperationError` if failed or unknown."""
        client = self._backend()

        def numbered(number: int) -> None:
            move.change = MessageId(client.core.me, number)

        ordered = client.config.order(message, numbered)
        deadline_s = time.monotonic() + SUBMIT_S
        while time.monotonic() < deadline_s:
            try:
                ordered.result(POLL_S)
            except TimeoutError:
                # Once the Config contains the change, slow confirmations need not be awaited.
                if self._is_in_progress(move):
                    return
            except RefusedError:
                raise
            except OperationError:
                if self._is_in_progress(move):
                    return
                raise
            else:
                return
        raise OperationError(f"could not determine whether {move._name()} has started; check status()")

    def _is_in_progress(self, move: Move) -> bool:
        try:
            _, config = self._queries.layout(1.0)
        except CrescandoError:
            return False
        return any(change.id == move.change for change in config.changes)

    # Tracking.

    def planned_sizes(self, change: MessageId) -> tuple[RangeSize, ...]:
        """Return the estimated size of each transfer of a change; empty if it is not tracked."""
        move = self._tracked.get(change)
        return () if move is None or move.plan is None else move.plan.weights

    def poll(self) -> float | None:
        """Update the tracked moves; return the delay until the next poll, or None if none remain."""
        from crescando.cluster.administration.progress import progress_of

        if not self._tracked:
            return None
        try:
            position, config = self._queries.layout(1.0)
        except CrescandoError as error:
            for move in self._tracked.values():
                move.progress = replace(move.progress, blocker=f"the routers ({error})")
            return POLL_S
        if position < self._position:
            # A new leader is still behind its predecessor.
            return POLL_S
        self._position = position
        reports = self._queries.transfer_reports(config.changes)
        in_progress = {change.id: index for index, change in enumerate(config.changes)}
        for change, move in list(self._tracked.items()):
            index = in_progress.get(change)
            if index is None:
                self._conclude(change, move, config)
            else:
                assert move.plan is not None
                move.progress = progress_of(config.changes[index], index, reports, move.plan.weights)
        return POLL_S if self._tracked else None

    def _conclude(self, change: MessageId, move: Move, config: Rubberband) -> None:
        """Resolve a move that is absent from the Config's changes in progress."""
        plan = move.plan
        assert plan is not None
        transformation = plan.transformation
        assert transformation is not None
        event = self._event_log.outcome_of(change)
        if event is None and move._n_polls < OUTCOME_POLLS:
            # The event may be in flight, or the router may not have learned of the change yet.
            move._n_polls += 1
            return
        if event is None:
            is_done = config.ring == plan.after or has_effect(transformation, config.ring)
        else:
            is_done = isinstance(event.what, Ended)
        del self._tracked[change]
        if is_done:
            took_s = time.monotonic() - move._started_s
            move.progress = replace(
                move.progress,
                state="done",
                ready=len(plan.copies),
                rows=plan.rows,
                n_bytes=plan.n_bytes,
                eta_s=0.0,
                blocker="",
            )
            move.outcome.set_result(Moved(transformation, change, plan.rows, plan.n_bytes, took_s))
        else:
            reason = event.what.reason if event and isinstance(event.what, Dropped) else ""
            self._fail(move, MoveDroppedError(reason or self._drop_reason(move, config)))

    @staticmethod
    def _drop_reason(move: Move, config: Rubberband) -> str:
        """Infer from the Config why a move was dropped."""
        assert move.plan is not None
        parties = {party for copy in move.plan.copies for party in (copy.sender, copy.receiver)}
        failed = sorted(parties.difference(config.storages))
        unresponsive = sorted(parties.intersection(config.pending))
        if failed:
            return f"participant {', '.join(map(str, failed))} has failed"
        if unresponsive:
            return f"participant {', '.join(map(str, unresponsive))} is not responding"
        return move._cancel_reason or "it was cancelled, or an earlier change was dropped"

    def cancel(self, move: Move) -> None:
        """Request that a move be dropped, if it is in progress."""
        if move.done() or move.change is None:
            return
        # The outcome arrives as an event. The request is refused if the move has already ended.
        self._backend().config.order(DropChange(move.change, move._cancel_reason), _ignore_number)

    def adopt(self, make: Callable[[RingChange], Move]) -> tuple[Move, ...]:
        """Track every change in progress, including other clients', and return them in completion order."""
        from crescando.cluster.administration.plans import plan_of

        _, config = self._queries.layout()
        if any(change.id not in self._tracked for change in config.changes):
            weights, _ = self._queries.estimate_sizes(config)
            for change in config.changes:
                if change.id not in self._tracked:
                    move = make(change)
                    move.change, move.plan = change.id, plan_of(change, config, weights)
                    self._track(move, move.plan)
        return tuple(self._tracked[change.id] for change in config.changes)

    def _track(self, move: Move, plan: MovePlan) -> None:
        assert move.change is not None
        move.progress = replace(
            move.progress,
            state="queued",
            copies=len(plan.copies),
            rows_total=plan.rows,
            bytes_total=plan.n_bytes,
        )
        self._event_log.start()
        self._tracked[move.change] = move

    def _fail(self, move: Move, error: Exception) -> None:
        state: MoveState = "dropped" if isinstance(error, MoveDroppedError) else "failed"
        move.progress = replace(move.progress, state=state, blocker="", eta_s=None)
        if not move.outcome.done():
            move.outcome.set_exception(error)

    def fail_all(self, error: Exception) -> None:
        """Fail all handles and stop tracking; the changes themselves continue."""
        for move in self._tracked.values():
            if not move.outcome.done():
                move.outcome.set_exception(error)
        self._tracked.clear()


def has_effect(transformation: Transformation, ring: Ring) -> bool:
    """Return whether a ring shows the result of a transformation."""
    at = dict(zip(ring.processes, ring.ids, strict=True))
    match transformation:
        case Expand(process, wanted) | Rebalance(process, wanted):
            return at.get(process) == wanted
        case Contract(process):
            return process not in at
        case Replace(process, by):
            return by in at and process not in at
        case Replicate(replication):
            return ring.promised == replication
        case ShareReferences():
            return ring.has_references


def _ignore_number(_: int) -> None:
    """Discard the number assigned to a submitted message."""
