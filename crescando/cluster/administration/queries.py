"""An administrator's blocking requests to the cluster, each with a deadline.

The leader supplies the Config, and storage processes report data sizes and transfer progress. Only `retire`
and `compare` change anything.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from crescando.cluster.administration.requests import ChangeRequest
from crescando.common.clock import time
from crescando.common.threads import Future
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.composition.naming import ProcessName, identify
from crescando.errors import CrescandoError, DeadlineError, refusal_error
from crescando.roles.protocol.messages import SIZE_RANGES_MAX, Retire, RetireRefused, SizeReply, SizeRequest
from crescando.roles.protocol.migration import CopyProgress, ProgressReply, ProgressRequest, TransferId
from crescando.routing.control import Compare
from crescando.routing.rubberband.changes import RingChanges
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.placement import RangeSize, RangeSizes, cut, cut_at, measured_borders
from crescando.routing.store import StoreConfig, unsupported
from crescando.types import KeyRange, ProcessId

if TYPE_CHECKING:
    from crescando.cluster.administration.plans import MovePlan
    from crescando.cluster.administration.progress import TransferReports

REPLY_S = 5.0
"""Long enough for a leader election."""

PROGRESS_S = 0.5
"""Timeout for the receivers' progress reports."""

ROOM_S = 1.0
"""Timeout for the free memory of receivers. One that runs out of it still drops the change."""

PARTS = 16
"""Sub-ranges into which a key range is split for size estimation."""

REFINEMENT = 4
"""A sub-range is split again while it has more than 1/`REFINEMENT` of the `plans.heavy_ranges` threshold."""

RETIRE_POLL_S, VERIFY_POLL_S = 0.02, 0.1

ROUNDS_MAX = 16
"""Sixteen rounds of 16-way splits reach single positions of the 64-bit ring."""


SizeEstimate = tuple[RangeSizes, tuple[str, ...]]
"""The estimated sizes of key ranges, and warnings about missing estimates."""


class AdminQueries:
    """Sends requests through the client process that `backend` returns."""

    def __init__(self, backend: Callable[[], LoopBackend]) -> None:
        self._backend = backend

    def layout(self, timeout_s: float = REPLY_S) -> tuple[int, Rubberband]:
        """Return the result of `config`; raises `PluginError` if the Config has no ring."""
        position, config = self.config(timeout_s)
        if not isinstance(config, Rubberband):
            raise unsupported(config, "moves or healing")
        return position, config

    def config(self, timeout_s: float = REPLY_S) -> tuple[int, StoreConfig]:
        """Return the leader's log position and Config; raises `CrescandoError` without a timely reply."""
        layout: tuple[int, StoreConfig] = wait_reply(
            self._backend().config.layout(), timeout_s, "the lead router"
        )
        return layout

    def plan(
        self, request: ChangeRequest, config: Rubberband, estimate: SizeEstimate | None = None
    ) -> tuple[MovePlan, SizeEstimate | None]:
        """Return a plan and its size estimate, which a retry can pass back as `estimate`."""
        from crescando.cluster.administration.plans import plan_for, within_room

        if estimate is None:
            # Skip estimation for a request that is refused regardless of sizes.
            plan = plan_for(request, config, RangeSizes())
            if plan.refusal and not request.needs_sizes:
                return plan, None
            estimate = self.estimate_sizes(config)
        plan = plan_for(request, config, *estimate)
        return within_room(plan, self._rooms({each.receiver for each in plan.copies})), estimate

    def _rooms(self, processes: Iterable[ProcessId]) -> dict[ProcessId, int]:
        """Return the bytes that each process can still hold, if it responds and has a limit."""
        futures = {each: self._backend().out_of_band.ask_room(each) for each in sorted(processes)}
        deadline_s, rooms = time.monotonic() + ROOM_S, {}
        for process, future in futures.items():
            with suppress(CrescandoError):
                if (room := wait_reply(future, deadline_s - time.monotonic(), str(process))) is not None:
                    rooms[process] = room
        return rooms

    def estimate_sizes(self, config: Rubberband) -> SizeEstimate:
        """Estimate the data distribution over the ring, subdividing dense ranges."""
        ranges = cut_at((*measured_borders(config.ring), *config.target.borders))
        known: dict[KeyRange, RangeSize] = {}
        errors: set[str] = set()
        wanted = [part for key_range in ranges for part in cut(key_range, PARTS)]
        for _ in range(ROUNDS_MAX):
            # One process may own all these ranges, and it limits the ranges per request.
            for start in range(0, len(wanted), SIZE_RANGES_MAX):
                known.update(self._fetch_sizes(config, wanted[start : start + SIZE_RANGES_MAX], errors))
            weights = RangeSizes.of(known)
            limit = weights.n_rows / (2 * REFINEMENT * len(config.target.processes))
            coarse = [part for part in weights.larger_than(limit) if part.low < part.high]
            if not coarse:
                break
            for part in coarse:
                del known[part]
            wanted = [finer for part in coarse for finer in cut(part, PARTS)]
        return weights, tuple(f"size estimate is incomplete: {each}" for each in sorted(errors))

    def retire(self, name: ProcessName, timeout_s: float) -> ProcessId:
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
        reply = self._backend().out_of_band.ask(process, Retire)
        while True:
            # Check the reply before reading the Config: leaving also fails the request, by disconnecting.
            fault = reply.exception() if reply.done() else None
            if reply.done() and fault is None and isinstance(refused := reply.result(), RetireRefused):
                raise refusal_error(refused.refusal)
            _, config = self.config(max(0.0, deadline_s - time.monotonic()))
            if not config.is_member(process):
                return process
            if fault is not None:
                raise CrescandoError(f"could not ask {process} to leave: {fault}") from fault
            if time.monotonic() > deadline_s:
                raise DeadlineError(f"{process} did not leave within {timeout_s:.1f} s")
            time.sleep(RETIRE_POLL_S)

    def compare(self, timeout_s: float) -> StoreConfig:
        """Start a comparison of the replicas; return a Config with its verdict or that of a later one."""
        deadline_s = time.monotonic() + timeout_s
        wait_reply(self._backend().config.order(Compare(), lambda _: None), timeout_s, "the lead router")
        _, config = self.config()
        number = config.membership.comparison.number
        while (comparison := config.membership.comparison).verdict.number < number:
            if time.monotonic() > deadline_s:
                nodes = ", ".join(sorted(each.node for each in comparison.awaited))
                raise DeadlineError(
                    f"{nodes} did not report digests within {timeout_s:g} s; the comparison continues, and "
                    "'crescando status' shows any difference"
                )
            time.sleep(VERIFY_POLL_S)
            _, config = self.config()
        return config

    def transfer_reports(self, changes: RingChanges) -> TransferReports:
        """Fetch the progress of range transfers from their receivers."""
        from crescando.cluster.administration.progress import TransferReports

        receivers = {copy.receiver for change in changes for copy in change.copies}
        futures = {
            receiver: self._backend().out_of_band.ask(receiver, ProgressRequest)
            for receiver in sorted(receivers)
        }
        deadline_s = time.monotonic() + PROGRESS_S
        found: dict[TransferId, CopyProgress] = {}
        silent: set[ProcessId] = set()
        for receiver, future in futures.items():
            try:
                reply = wait_reply(future, deadline_s - time.monotonic(), str(receiver))
            except CrescandoError:
                silent.add(receiver)
                continue
            if isinstance(reply, ProgressReply):
                found.update((each.copy, each) for each in reply.incoming)
        return TransferReports(found, frozenset(silent))

    def prepare_split(self, config: Rubberband, borders: Iterable[int]) -> None:
        """Have storage processes prepare for new borders. The split does not depend on their replies."""
        from crescando.routing.rubberband.placement import cut_at

        existing = config.borders()
        parts = set(cut_at((*existing, *borders))).difference(cut_at(existing))
        request = partial(SizeRequest, ranges=tuple(sorted(parts)), precedes_split=True)
        owners = sorted({owner for each in parts for owner in config.live_owners(each)})
        futures = {owner: self._backend().out_of_band.ask(owner, request) for owner in owners}
        deadline_s = time.monotonic() + REPLY_S
        for owner, future in futures.items():
            with suppress(CrescandoError):
                wait_reply(future, deadline_s - time.monotonic(), str(owner))

    def _fetch_sizes(
        self, config: Rubberband, ranges: Iterable[KeyRange], errors: set[str]
    ) -> dict[KeyRange, RangeSize]:
        """Fetch each range's size from one replica; a range must not span a ring boundary.

        A range without a reply counts as empty, and the reason is added to `errors`.
        """
        by_owner: dict[ProcessId, list[KeyRange]] = {}
        found: dict[KeyRange, RangeSize] = dict.fromkeys(ranges, (0, 0))
        for each in found:
            for owner in config.live_owners(each)[:1]:
                by_owner.setdefault(owner, []).append(each)
        futures = {
            owner: self._backend().out_of_band.ask(owner, partial(_size_request, ranges=tuple(owned)))
            for owner, owned in by_owner.items()
        }
        deadline_s = time.monotonic() + REPLY_S
        for owner, future in futures.items():
            try:
                reply = wait_reply(future, deadline_s - time.monotonic(), str(owner))
            except CrescandoError as error:
                errors.add(str(error))
                continue
            if isinstance(reply, SizeReply) and len(reply.sizes) == len(by_owner[owner]):
                found.update(zip(by_owner[owner], reply.sizes, strict=True))
            else:
                errors.add(f"{owner} is overloaded")
        return found


def _size_request(request: int, *, ranges: tuple[KeyRange, ...]) -> SizeRequest:
    return SizeRequest(request, ranges)


def wait_reply(future: Future[Any], timeout_s: float, peer: str) -> Any:
    """Return a future's result, converting a timeout to `DeadlineError`."""
    try:
        return future.result(max(0.0, timeout_s))
    except TimeoutError:
        raise DeadlineError(f"{peer} did not respond within {timeout_s:.1f} s") from None
