"""One router's view of the log: the replicated state (`MSeq`), the send window and the unrouted backlog.

A leader routes each instance as it learns it. A follower keeps instances unrouted until the leader reports
them stable, and must route that backlog before it can lead or provide a snapshot. It does so in bounded
slices, so that heartbeats continue: a stalled destination can leave 100,000 instances unstable.

This module knows nothing of connections and sends nothing.
"""

from typing import TYPE_CHECKING

from crescando.common.lazy import lazy_import
from crescando.routing.base import Config
from crescando.routing.ecast.backlog import Backlog, RefusedInstances
from crescando.routing.ecast.limits import RouterLimits
from crescando.routing.ecast.messages import InstanceBatch, StableUpTo
from crescando.routing.ecast.mseq import LearnedBatch, MessageRun, MSeq
from crescando.routing.ecast.notices import follower_notice
from crescando.routing.ecast.stability import SendWindow, entry_of
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.routing.ecast.snapshot import RouterSnapshot, restore, take_snapshot
else:
    lazy_import(globals(), "crescando.routing.ecast.snapshot", "restore", "take_snapshot")


class RouterLog[C: Config]:
    """Applies learned batches and stability notices for `Router`.

    Attributes
    ----------
    mseq : MSeq
        The replicated state.
    window : SendWindow
        The instances that are routed but not stable.
    due : dict of ProcessId to None
        The destinations that may have deliveries to be sent.
    settled : dict of ProcessId to None
        The senders that may have new outcomes to be reported.
    hint : StableUpTo or None
        The leader's latest stability notice, until it has been applied completely.
    """

    def __init__(self, config: C, limits: RouterLimits) -> None:
        self.mseq: MSeq[C] = MSeq(config)
        self.window: SendWindow[C] = SendWindow(limits.lag_bytes)
        self.due: dict[ProcessId, None] = {}
        self.settled: dict[ProcessId, None] = {}
        self.hint: StableUpTo | None = None
        self._limits = limits
        self._config_type = type(config)
        self._backlog: Backlog[C] = Backlog()
        self._refused = RefusedInstances()
        self._hinted = 0  # The instance up to which `hint` has been applied.

    @property
    def n_pending(self) -> int:
        """The amount of unstable work known to this router; 0 when it is quiescent."""
        return self.window.n_pending + len(self._backlog)

    # Learning.

    def learn(self, instance: int, batch: InstanceBatch, *, routes: bool) -> LearnedBatch[C]:
        """Apply a decided instance. Route it now if `routes`, otherwise add it to the backlog."""
        window = self.window
        if window.lost:
            window.forget_acknowledged(batch.submissions)
        learned = self.mseq.learn(instance, batch, defers=True)
        if routes:
            self._route(instance, learned)
        else:
            self._backlog.add(instance, learned)
            if learned.suspected:
                self._stop_awaiting(learned.suspected)
        return learned

    def _route(self, instance: int, learned: LearnedBatch[C]) -> None:
        """Route an instance and add it to the send window."""
        self._record_refusals(instance, learned.runs)
        entry = entry_of(instance, learned.runs, learned.suspected)
        self.due |= dict.fromkeys(entry.last)
        settled = self.window.add(entry)
        if settled:
            self.settle(settled)
        if learned.suspected:
            self._stop_awaiting(learned.suspected)

    def _record_refusals(self, instance: int, runs: list[MessageRun[C]]) -> None:
        if self.mseq.record_refusals(runs):
            self._refused.add(instance)

    def _stop_awaiting(self, suspected: set[ProcessId]) -> None:
        for process in sorted(suspected):
            self.settle(self.window.suspect(process))

    def settle(self, senders: set[ProcessId]) -> None:
        """Mark senders as having new outcomes."""
        for sender in sorted(senders):
            self.settled[sender] = None

    # The backlog.

    @property
    def is_routed(self) -> bool:
        """Whether the backlog is empty."""
        return not self._backlog

    def route_slice(self) -> None:
        """Route a bounded part of the backlog."""
        limits = self._limits
        for instance, learned in self._backlog.take(limits.slice_instances, limits.slice_messages):
            self._route(instance, learned)
        if self.is_routed:
            # The instance that declared a process failed may have been dropped before one that awaits it.
            self.settle(self.window.drop_non_members(self.mseq.config.is_member))

    # Stability.

    def set_hint(self, hint: StableUpTo) -> None:
        self.hint, self._hinted = hint, 0

    def apply_hint(self, learned: int) -> bool:
        """Drop the learned instances that the hint reports as stable; return whether it made progress."""
        hint = self.hint
        if hint is None:
            return False
        upto = min(hint.instance, learned)
        if upto == hint.instance:
            self.hint = None
        if upto <= self._hinted:
            return False
        self._hinted = upto
        self.settle(self.window.stabilise(upto, hint.lost, frozenset(hint.unstable), hint.trimmed))
        for instance, runs in self._backlog.drop(upto, hint):
            self._record_refusals(instance, runs)
        return True

    def notice(self, learned: int) -> StableUpTo:
        """Return the stability notice for followers."""
        return follower_notice(learned, self.window, self._refused)

    # Snapshots.

    def snapshot(self) -> RouterSnapshot:
        """Return this state as a snapshot. The backlog must be empty."""
        return take_snapshot(self.mseq, self.window)

    def install(self, instance: int, snapshot: RouterSnapshot) -> None:
        """Replace this state with a snapshot taken after `instance`. All outboxes start closed."""
        self.mseq, self.window = restore(snapshot, self._config_type, SendWindow(self._limits.lag_bytes))
        self._backlog = Backlog()
        self._refused.begin(instance + 1)
