"""Start, track and cancel ring changes on behalf of an administrator.

A move is planned against the layout that will exist after all changes in progress. If the layout changes
before the move reaches the log, it is planned again. Once logged, it proceeds without this client, which only
polls it. Its outcome comes from the supervisors' events or, if they do not respond, is inferred from the
Config.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, replace

from crescando.administration.events import Chronicle
from crescando.administration.plans import MovePlan, describe, plan_of
from crescando.administration.progress import Progress, State, progress_of
from crescando.administration.queries import Questions, Weighed
from crescando.administration.requests import Wish
from crescando.backend.loop_backend import LoopBackend
from crescando.client.execution.dispatcher import Desk
from crescando.client.execution.handles import ControlHandle
from crescando.errors import CrescandoError, MoveDroppedError, OperationError, RefusedError, SpecError
from crescando.routing.control import DropChange, MessageId
from crescando.routing.happenings import Dropped, Ended
from crescando.routing.rubberband.changes import Change
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import (
    Contract,
    Expand,
    Rebalance,
    Replace,
    Transformation,
)
from crescando.routing.rubberband.messages import Reconfigure
from crescando.routing.rubberband.placement import Weight
from crescando.routing.rubberband.ring import Ring

ATTEMPTS = 5
"""Limit on planning attempts; two concurrent administrators cause one retry."""

POLL_S = 0.1

ORDER_S = 60.0
"""How long to wait for a change to reach the log; longer than the client's own timeout."""

LOOKS = 20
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
        return f"{describe(self.transformation)}; done in {self.took_s:.1f} s"


class Move(ControlHandle[Moved]):
    """A ring change in progress, returned by ``expand``, ``contract``, ``replace`` and ``rebalance``.

    Call `result` or await the move to obtain a `Moved`. This raises `MoveDroppedError` if the change
    was dropped, `SpecError` if the request is invalid, and `RefusedError` if the cluster refused it.
    Abandoning the wait does not cancel the move.
    """

    __slots__ = (
        "_begun_s",
        "_cancel",
        "_cancelled",
        "_looks",
        "change",
        "outcome",
        "plan",
        "progress",
        "wish",
    )

    def __init__(self, desk: Desk, wish: Wish | None, cancel: Callable[[Move], None], what: str) -> None:
        self.outcome: Future[Moved] = Future()
        super().__init__(desk, self.outcome, lambda moved: moved, what)
        self.wish = wish
        self.plan: MovePlan | None = None
        """The plan being executed; None until planning is complete."""
        self.change: MessageId | None = None
        """The message that started the change, once it is submitted."""
        self.progress = Progress()
        """The progress at the last poll."""
        self._cancel = cancel
        self._cancelled = ""
        self._looks = 0
        self._begun_s = time.monotonic()

    def cancel(self, reason: str = "cancelled by an administrator") -> None:
        """Request that this change and all changes queued behind it be dropped.

        Returns immediately; `result` reports whether the change completed first. A dropped change
        leaves the previous layout in effect.
        """
        self._cancelled = reason
        self._cancel(self)

    def _name(self) -> str:
        known = None if self.plan is None else self.plan.transformation
        return super()._name() if known is None else describe(known)

    def __repr__(self) -> str:
        return f"<move: {self._name()}; {self.progress}>"


class Moves:
    """Starts and tracks one administrator's moves; used only in the worker thread.

    `denial` returns why this client may not change the cluster, or an empty string.
    """

    def __init__(
        self,
        backend: Callable[[], LoopBackend],
        questions: Questions,
        chronicle: Chronicle,
        denial: Callable[[], str],
    ) -> None:
        self._backend = backend
        self._denial = denial
        self._questions = questions
        self._chronicle = chronicle
        self._followed: dict[MessageId, Move] = {}
        self._position = -1

    # Starting.

    def begin(self, move: Move) -> None:
        """Plan and submit a move; report any error through its handle."""
        try:
            self._begin(move)
        except Exception as error:  # noqa: BLE001  # Reported through the handle.
            self._fail(move, error)

    def _begin(self, move: Move) -> None:
        assert move.wish is not None
        if denial := self._denial():
            # The routers would refuse too, but only after every planning attempt.
            raise RefusedError(denial)
        weighed: Weighed | None = None
        for attempt in range(1, ATTEMPTS + 1):
            _, config = self._questions.layout()
            plan, weighed = self._questions.plan(move.wish, config, weighed)
            if move._cancelled:
                raise MoveDroppedError(move._cancelled)
            if plan.refusal or plan.transformation is None:
                raise SpecError(plan.refusal)
            move.plan = plan
            try:
                self._order(move, Reconfigure(plan.transformation, plan.instructions, plan.layout))
            except RefusedError:
                move.change = None
                if attempt == ATTEMPTS:
                    raise
                # The layout has probably changed; plan against the new one.
                continue
            self._follow(move, plan)
            return

    def _order(self, move: Move, message: Reconfigure) -> None:
        """Submit a change and wait until it is in the log; raise `OperationError` if failed or unknown."""
        client = self._backend()

        def numbered(number: int) -> None:
            move.change = MessageId(client.core.me, number)

        ordered = client.order(message, numbered)
        deadline_s = time.monotonic() + ORDER_S
        while time.monotonic() < deadline_s:
            try:
                ordered.result(POLL_S)
            except TimeoutError:
                # Once the Config contains the change, slow confirmations need not be awaited.
                if self._is_under_way(move):
                    return
            except RefusedError:
                raise
            except OperationError:
                if self._is_under_way(move):
                    return
                raise
            else:
                return
        raise OperationError(f"could not determine whether {move._name()} has started; check status()")

    def _is_under_way(self, move: Move) -> bool:
        try:
            _, config = self._questions.layout(1.0)
        except CrescandoError:
            return False
        return any(change.id == move.change for change in config.changes)

    # Tracking.

    def planned(self, change: MessageId) -> tuple[Weight, ...]:
        """Return the estimated size of each transfer of a change; empty if it is not tracked."""
        move = self._followed.get(change)
        return () if move is None or move.plan is None else move.plan.weights

    def look(self) -> float | None:
        """Update the tracked moves; return the delay until the next poll, or None if none remain."""
        if not self._followed:
            return None
        try:
            position, config = self._questions.layout(1.0)
        except CrescandoError as error:
            for move in self._followed.values():
                move.progress = replace(move.progress, blocker=f"the routers ({error})")
            return POLL_S
        if position < self._position:
            # A new leader is still behind its predecessor.
            return POLL_S
        self._position = position
        told = self._questions.copies(config.changes)
        under_way = {change.id: place for place, change in enumerate(config.changes)}
        for change, move in list(self._followed.items()):
            place = under_way.get(change)
            if place is None:
                self._conclude(change, move, config)
            else:
                assert move.plan is not None
                move.progress = progress_of(config.changes[place], place, told, move.plan.weights)
        return POLL_S if self._followed else None

    def _conclude(self, change: MessageId, move: Move, config: Rubberband) -> None:
        """Resolve a move that is absent from the Config's changes in progress."""
        plan = move.plan
        assert plan is not None
        transformation = plan.transformation
        assert transformation is not None
        told = self._chronicle.conclusion(change)
        if told is None and move._looks < LOOKS:
            # The event may be in flight, or the router may not have learned of the change yet.
            move._looks += 1
            return
        if told is None:
            is_done = config.ring == plan.after or has_effect(transformation, config.ring)
        else:
            is_done = isinstance(told.what, Ended)
        del self._followed[change]
        if is_done:
            took_s = time.monotonic() - move._begun_s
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
            reason = told.what.reason if told and isinstance(told.what, Dropped) else ""
            self._fail(move, MoveDroppedError(reason or self._reason(move, config)))

    @staticmethod
    def _reason(move: Move, config: Rubberband) -> str:
        """Infer from the Config why a move was dropped."""
        assert move.plan is not None
        parties = {party for copy in move.plan.copies for party in (copy.sender, copy.receiver)}
        out = sorted(parties.difference(config.storages))
        mute = sorted(parties.intersection(config.pending))
        if out:
            return f"participant {', '.join(map(str, out))} has failed"
        if mute:
            return f"participant {', '.join(map(str, mute))} is not responding"
        return move._cancelled or "it was cancelled, or an earlier change was dropped"

    def cancel(self, move: Move) -> None:
        """Request that a move be dropped, if it is in progress."""
        if move.done() or move.change is None:
            return
        # The outcome arrives as an event. The request is refused if the move has already ended.
        self._backend().order(DropChange(move.change, move._cancelled), _not_numbered)

    def adopt(self, make: Callable[[Change], Move]) -> tuple[Move, ...]:
        """Track every change in progress, including other clients', and return them in completion order."""
        _, config = self._questions.layout()
        if any(change.id not in self._followed for change in config.changes):
            weights, _ = self._questions.weights(config)
            for change in config.changes:
                if change.id not in self._followed:
                    move = make(change)
                    move.change, move.plan = change.id, plan_of(change, config, weights)
                    self._follow(move, move.plan)
        return tuple(self._followed[change.id] for change in config.changes)

    def _follow(self, move: Move, plan: MovePlan) -> None:
        assert move.change is not None
        move.progress = replace(
            move.progress,
            state="queued",
            copies=len(plan.copies),
            rows_total=plan.rows,
            bytes_total=plan.n_bytes,
        )
        self._chronicle.start()
        self._followed[move.change] = move

    def _fail(self, move: Move, error: Exception) -> None:
        state: State = "dropped" if isinstance(error, MoveDroppedError) else "failed"
        move.progress = replace(move.progress, state=state, blocker="", eta_s=None)
        if not move.outcome.done():
            move.outcome.set_exception(error)

    def end(self, error: Exception) -> None:
        """Fail all handles and stop tracking; the changes themselves continue."""
        for move in self._followed.values():
            if not move.outcome.done():
                move.outcome.set_exception(error)
        self._followed.clear()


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


def _not_numbered(_: int) -> None:
    """Discard the number assigned to a submitted message."""
