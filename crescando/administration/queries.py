"""An administrator's blocking requests to the cluster, each with a deadline.

The leader supplies the Config, and storage processes report data sizes and transfer progress. Only `retire`
changes anything.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from typing import Any

from crescando.administration.plans import MovePlan, plan_for
from crescando.administration.progress import Copying
from crescando.administration.requests import Wish
from crescando.backend.loop_backend import LoopBackend
from crescando.composition.naming import Name, identify
from crescando.errors import CrescandoError, DeadlineError, refusal_error
from crescando.protocol.messages import RANGES_WEIGHED, Retire, Retires, Weigh, Weighs
from crescando.protocol.migration import AskCopies, CopiesTold, CopyId, CopyProgress
from crescando.routing.rubberband.changes import Changes
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.placement import Weight, Weights, cut, cut_at
from crescando.routing.store import StoreConfig, unsupported
from crescando.types import KeyRange, ProcessId

ANSWER_S = 5.0
"""Long enough for a leader election."""

COPIES_S = 0.5
"""Timeout for the receivers' progress reports."""

PARTS = 16
"""Sub-ranges into which a key range is split for size estimation."""

FINE = 4
"""A sub-range is split again while it has more than 1/`REFINEMENT` of the `plans.heavy_ranges` threshold."""

RETIRE_POLL_S = 0.02

ROUNDS_MAX = 16
"""Sixteen rounds of 16-way splits reach single positions of the 64-bit ring."""


Weighed = tuple[Weights, tuple[str, ...]]
"""The estimated sizes of key ranges, and warnings about missing estimates."""


class Questions:
    """Sends requests through the client process that `backend` returns."""

    def __init__(self, backend: Callable[[], LoopBackend]) -> None:
        self._backend = backend

    def layout(self, timeout_s: float = ANSWER_S) -> tuple[int, Rubberband]:
        """Return the result of `config`; raises `PluginError` if the Config has no ring."""
        position, config = self.config(timeout_s)
        if not isinstance(config, Rubberband):
            raise unsupported(config, "moves or healing")
        return position, config

    def config(self, timeout_s: float = ANSWER_S) -> tuple[int, StoreConfig]:
        """Return the leader's log position and Config; raises `CrescandoError` without a timely reply."""
        layout: tuple[int, StoreConfig] = answer(self._backend().layout(), timeout_s, "the lead router")
        return layout

    def plan(
        self, wish: Wish, config: Rubberband, weighed: Weighed | None = None
    ) -> tuple[MovePlan, Weighed | None]:
        """Return a plan and its size estimate, which a retry can pass back as `estimate`."""
        if weighed is None:
            # Skip estimation for a request that is refused regardless of sizes.
            plan = plan_for(wish, config, Weights())
            if plan.refusal and not wish.needs_weights:
                return plan, None
            weighed = self.weights(config)
        return plan_for(wish, config, *weighed), weighed

    def weights(self, config: Rubberband) -> Weighed:
        """Estimate the data distribution over the ring, subdividing dense ranges."""
        pieces = cut_at((*config.ring.borders, *config.target.borders))
        known: dict[KeyRange, Weight] = {}
        silent: set[str] = set()
        wanted = [part for piece in pieces for part in cut(piece, PARTS)]
        for _ in range(ROUNDS_MAX):
            # One process may own all these ranges, and it limits the ranges per request.
            for start in range(0, len(wanted), RANGES_WEIGHED):
                known.update(self._weigh(config, wanted[start : start + RANGES_WEIGHED], silent))
            weights = Weights.of(known)
            limit = weights.n_rows / (2 * FINE * len(config.target.processes))
            coarse = [part for part in weights.heavier_than(limit) if part.low < part.high]
            if not coarse:
                break
            for part in coarse:
                del known[part]
            wanted = [finer for part in coarse for finer in cut(part, PARTS)]
        return weights, tuple(f"size estimate is incomplete: {each}" for each in sorted(silent))

    def retire(self, name: Name, timeout_s: float) -> ProcessId:
        """Request that a standby or supervisor leave, wait until it has, and return its ID.

        Raises
        ------
        SpecError
            If no storage process or supervisor has that name.
        CrescandoError
            If the cluster refuses, as it does for a ring member.
        DeadlineError
            On timeout; the process may still leave.
        """
        deadline_s = time.monotonic() + timeout_s
        _, config = self.config(timeout_s)
        process = identify(
            name, sorted(config.storages | config.supers), "among the storage processes and supers"
        )
        told = self._backend().ask(process, Retire)
        while True:
            # Check the reply before reading the Config: leaving also fails the request, by disconnecting.
            fault = told.exception() if told.done() else None
            if told.done() and fault is None and isinstance(refused := told.result(), Retires):
                raise refusal_error(refused.refusal)
            _, config = self.config(max(0.0, deadline_s - time.monotonic()))
            if not config.is_member(process):
                return process
            if fault is not None:
                raise CrescandoError(f"could not ask {process} to leave: {fault}") from fault
            if time.monotonic() > deadline_s:
                raise DeadlineError(f"{process} did not leave within {timeout_s:.1f} s")
            time.sleep(RETIRE_POLL_S)

    def copies(self, changes: Changes) -> Copying:
        """Fetch the progress of range transfers from their receivers."""
        receivers = {copy.receiver for change in changes for copy in change.copies}
        asked = {receiver: self._backend().ask(receiver, AskCopies) for receiver in sorted(receivers)}
        deadline_s = time.monotonic() + COPIES_S
        found: dict[CopyId, CopyProgress] = {}
        silent: set[ProcessId] = set()
        for receiver, future in asked.items():
            try:
                told = answer(future, deadline_s - time.monotonic(), str(receiver))
            except CrescandoError:
                silent.add(receiver)
                continue
            if isinstance(told, CopiesTold):
                found.update((each.copy, each) for each in told.incoming)
        return Copying(found, frozenset(silent))

    def _weigh(
        self, config: Rubberband, ranges: Iterable[KeyRange], silent: set[str]
    ) -> dict[KeyRange, Weight]:
        """Fetch each range's size from one replica; a range must not span a ring boundary.

        A range without a reply counts as empty, and the reason is added to `errors`.
        """
        asked: dict[ProcessId, list[KeyRange]] = {}
        found: dict[KeyRange, Weight] = dict.fromkeys(ranges, (0, 0))
        for each in found:
            for owner in config.live_owners(each)[:1]:
                asked.setdefault(owner, []).append(each)
        futures = {
            owner: self._backend().ask(owner, partial(_weigh_question, ranges=tuple(here)))
            for owner, here in asked.items()
        }
        deadline_s = time.monotonic() + ANSWER_S
        for owner, future in futures.items():
            try:
                told = answer(future, deadline_s - time.monotonic(), str(owner))
            except CrescandoError as error:
                silent.add(str(error))
                continue
            if isinstance(told, Weighs) and len(told.weights) == len(asked[owner]):
                found.update(zip(asked[owner], told.weights, strict=True))
            else:
                silent.add(f"{owner} is overloaded")
        return found


def _weigh_question(request: int, *, ranges: tuple[KeyRange, ...]) -> Weigh:
    return Weigh(request, ranges)


def answer(future: Future[Any], timeout_s: float, whom: str) -> Any:
    """Return a future's result, converting a timeout to `DeadlineError`."""
    try:
        return future.result(max(0.0, timeout_s))
    except TimeoutError:
        raise DeadlineError(f"{whom} did not respond within {timeout_s:.1f} s") from None
