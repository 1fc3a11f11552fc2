"""Turn the failure detector's findings into inquiries and votes; `routing.membership` counts them.

A message can wait in a queue for any length of time, so an overdue member only causes `OpenInquiry`, which is
harmless if it arrives late. Once an inquiry has been delivered, the supervisor probes the accused and the
storage processes. If the accused is still overdue, it votes, and names those that responded as witnesses.
An accused that only lags is one of them.
"""

import math
from collections.abc import Callable, Collection

import msgspec

from crescando.process import earliest
from crescando.roles.supervisor.detector import FailureDetector, Peer
from crescando.routing.control import OpenInquiry, Suspect, Trust
from crescando.routing.store import StoreConfig
from crescando.types import ProcessId


class _Suspicion(msgspec.Struct):
    """The proceedings against one overdue member."""

    inquiry: int  # The number of its latest known inquiry.
    awaited: int | None = None  # The number of the message whose delivery or refusal is awaited.
    is_opening: bool = False  # Whether that message is `OpenInquiry`.
    probed_s: float | None = None  # When the running probe began.
    refusals: int = 0  # The member's count at that time.
    was_witness: bool = False  # Whether the last vote stated that the member only lags.


class Voter:
    """The votes of one supervisor.

    `submit` logs a message and returns its number. `probe` pings a member, or connects to it.
    """

    def __init__(
        self,
        me: ProcessId,
        detector: FailureDetector,
        submit: Callable[[msgspec.Struct], int],
        probe: Callable[[ProcessId, float], None],
    ) -> None:
        self.me = me
        self.suspected: dict[ProcessId, _Suspicion] = {}
        self.n_suspicions = 0
        self.wake_at_s: float | None = None
        self._detector = detector
        self._submit = submit
        self._probe = probe
        self._voted: set[ProcessId] = set()
        self._restarted_s = -math.inf

    def on_decided(self, upto: int, refused: Collection[int] = ()) -> None:
        """Note that this supervisor's messages up to a number, and the refused ones, are in the log."""
        for suspicion in self.suspected.values():
            if suspicion.awaited is not None and (suspicion.awaited <= upto or suspicion.awaited in refused):
                suspicion.awaited = None

    def on_response(self, process: ProcessId, now_s: float) -> None:
        """Withdraw the vote against a member that is healthy again."""
        if process in self._voted and self._detector.is_healthy(self._detector.members[process], now_s):
            self._voted.remove(process)
            self._submit(Trust(process))

    def open_inquiries(self, config: StoreConfig, now_s: float) -> None:
        """Request an inquiry into each overdue member, unless a new vote would change nothing."""
        self._voted.intersection_update(self._detector.members)
        for process, peer in self._detector.members.items():
            if not self._detector.is_overdue(peer, now_s):
                continue
            if process not in self.suspected:
                self.suspected[process] = _Suspicion(config.membership.inquiry(process).number)
                self.n_suspicions += 1
            suspicion = self.suspected[process]
            is_idle = suspicion.awaited is None and suspicion.probed_s is None
            if is_idle and self._needs_inquiry(process, config, now_s):
                suspicion.awaited, suspicion.is_opening = self._submit(OpenInquiry(process)), True

    def _needs_inquiry(self, accused: ProcessId, config: StoreConfig, now_s: float) -> bool:
        healthy = {each for each, peer in self._storages(config) if self._detector.is_healthy(peer, now_s)}
        if not _may_vote(accused, healthy, config):
            return False
        inquiry = config.membership.inquiry(accused)
        if not inquiry.number:
            return (accused, self.me) not in config.membership.votes
        has_new_witness = accused in config.pending and not healthy <= inquiry.witnesses
        has_stopped = self.suspected[accused].was_witness and not self._only_lags(accused, now_s)
        return self.me not in inquiry.voters or has_new_witness or has_stopped

    def _only_lags(self, accused: ProcessId, now_s: float) -> bool:
        return not self._detector.is_unreachable(self._detector.members[accused], now_s)

    def advance(self, config: StoreConfig, now_s: float) -> None:
        """Start a probe for each new inquiry, and vote on those that have failed."""
        self.wake_at_s = None
        probed: set[ProcessId] = set()
        for accused, suspicion in list(self.suspected.items()):
            peer = self._detector.members.get(accused)
            if peer is None or not self._detector.is_overdue(peer, now_s):
                del self.suspected[accused]
                continue
            number = config.membership.inquiry(accused).number
            if suspicion.awaited is None and (suspicion.is_opening or number != suspicion.inquiry):
                # A Config without inquiries refuses the request, which is a round trip through the log too.
                suspicion.inquiry, suspicion.is_opening = number, False
                suspicion.probed_s, suspicion.refusals = now_s, peer.refusals
                probed |= {accused, *config.storages}
            if suspicion.probed_s is None:
                continue
            ends_s = suspicion.probed_s + self._detector.timing.probe_s
            if now_s < ends_s:
                self.wake_at_s = earliest(self.wake_at_s, ends_s)
            if now_s >= ends_s or peer.refusals > suspicion.refusals:
                witnesses = self._witnesses(accused, suspicion.probed_s, config, now_s)
                if witnesses is not None:
                    self._vote(accused, witnesses, config, now_s)
        for process in sorted(probed):
            self._probe(process, now_s)

    def _witnesses(
        self, accused: ProcessId, probed_s: float, config: StoreConfig, now_s: float
    ) -> set[ProcessId] | None:
        """Return the storage processes that answered a probe, or None if more answers are worth awaiting."""
        witnesses, is_complete = set(), True
        for process, peer in self._storages(config):
            if peer.answered_s >= probed_s and self._detector.is_healthy(peer, now_s):
                witnesses.add(process)
            elif not self._detector.is_overdue(peer, now_s):
                is_complete = False
        if is_complete:
            return witnesses
        if not witnesses or now_s < probed_s + self._detector.timing.probe_s or accused in config.pending:
            return None
        if self._only_lags(accused, now_s) and config.membership.min_replicas > 1:
            return None  # One survivor would not suffice.
        survivors = witnesses & config.membership.staying()
        groups = (each.owners for each in config.replica_sets() if accused in each.owners)
        return None if any(map(survivors.isdisjoint, groups)) else witnesses

    def _vote(self, accused: ProcessId, witnesses: set[ProcessId], config: StoreConfig, now_s: float) -> None:
        suspicion, detector = self.suspected[accused], self._detector
        suspicion.probed_s = None
        has_waited = self._restarted_s > max(detector.quorum_s, now_s - 2 * detector.timing.suspicion_s)
        if not (detector.reaches_routers(now_s) or has_waited or detector.members[accused].is_lost):
            # The log works, but most routers are silent. Either an outage is just ending, or this state is
            # permanent, as a consensus plug-in may allow. Another timeout distinguishes the two.
            self._restarted_s = now_s
            detector.restart(now_s)
        elif _may_vote(accused, witnesses, config):
            self._voted.add(accused)
            suspicion.was_witness = accused in config.storages and self._only_lags(accused, now_s)
            if suspicion.was_witness:
                witnesses = witnesses | {accused}
            suspicion.awaited = self._submit(Suspect(accused, suspicion.inquiry, tuple(sorted(witnesses))))

    def _storages(self, config: StoreConfig) -> list[tuple[ProcessId, Peer]]:
        return [(each, self._detector.members[each]) for each in config.storages]


def _may_vote(accused: ProcessId, responding: Collection[ProcessId], config: StoreConfig) -> bool:
    """Return whether to vote. Silence of all storage is an outage, which only makes ranges unavailable."""
    return bool(responding or config.owned_arcs(accused))
