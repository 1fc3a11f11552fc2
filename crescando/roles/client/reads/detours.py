"""Route reads around the storage processes that this client suspects, and find those that wait for one.

While there are none, route them to the nearest replicas.

The Config chooses a read's replicas by its replica offset, so the client tries offsets on its cached Config.
Routers take no part in this, and a stale Config costs only time.
"""

from collections.abc import Iterator, Mapping
from math import inf

import numpy as np
from msgspec.structs import replace

from crescando.common.scopes import common
from crescando.roles.client.reads.config_cache import ConfigCache
from crescando.roles.client.reads.proximity import LOAD_MAX, Proximity
from crescando.roles.client.suspicion import Suspicions
from crescando.roles.client.tracking.in_flight import InFlight
from crescando.roles.client.tracking.in_flight_batches import InFlightTable
from crescando.roles.protocol.requests import Request
from crescando.routing.base import Config, Refusal, Routes, destset, route
from crescando.routing.batch import Message, Submission, submission
from crescando.types import FULL_RING, MessageKind, ProcessId, Scope

OFFSETS_MAX = 32
"""Number of replica offsets tried for a read."""

NEAR_OFFSETS_MAX = 5
"""Those tried in search of a near replica. Consecutive offsets select different ones."""

REPEATS_MAX = 3
"""A read that has been repeated this often is no longer repeated on mere suspicion."""

CONFIG_AGE_S = 1.0
"""Interval at which the Config is requested while there are suspects."""

SILENCE_S_LARGE, SILENCE_S_MAX, SILENCE_S_ARRIVING = 0.3, 1.0, 3.0
"""The silence after which a read is repeated if its result may be large, and so take time to encode; if it
has run for long or the link is busy; and if its result may have begun to arrive.
"""

SILENCE_S_EACH = 0.0002
"""The silence required for each operation in flight, so that a pause under load causes no retry storm."""


class Detours:
    """Applies one client's `suspicions` to its reads of all isolation levels."""

    def __init__(self, suspicions: Suspicions, cache: ConfigCache, proximity: Proximity) -> None:
        self.suspicions, self.proximity = suspicions, proximity
        self.config_cache = cache
        self._suspects: dict[ProcessId, float] = {}
        self._requested_s = -inf
        self._is_fresh = False
        self._n_configs = 0

    def needs_config(self, now_s: float) -> bool:
        """Return whether to request the Config now; call it only while there are suspects."""
        if self.suspicions.suspects == self._suspects and now_s < self._requested_s + CONFIG_AGE_S:
            return False
        self._suspects, self._requested_s, self._is_fresh = dict(self.suspicions.suspects), now_s, False
        return True

    def on_config(self) -> None:
        """Note that the leader has sent its Config."""
        self._is_fresh = True
        self._n_configs += 1

    def diverted(self, sent: Submission) -> Submission:
        """Return a submission whose reads avoid the suspects where other replicas can serve them."""
        suspects, preferred = self.suspicions.suspects, self.proximity.preferred
        if not (suspects or preferred) or (config := self.config_cache.config) is None or sent.has_config:
            return sent
        if not suspects:
            return sent if len(sent) > LOAD_MAX else _nearest(config, sent, preferred)
        routes = route(config, sent, 0, len(sent))
        changed = {slot: message for slot, _, message in self._detours(config, sent, routes)}
        if not changed:
            return sent
        messages = [changed.get(slot) or sent.message(slot) for slot in range(len(sent))]
        return submission(messages, shared=sent.shared, acknowledged=sent.acknowledged)

    def stranded(self, table: InFlightTable, now_s: float) -> list[InFlight]:
        """Return the reads that have waited long enough for a suspect, and that other replicas can serve."""
        config = self.config_cache.config
        silent_s = now_s - min(self.suspicions.suspects.values())
        if config is None or not self._is_fresh or silent_s < min(len(table) * SILENCE_S_EACH, SILENCE_S_MAX):
            return []
        found: dict[int, InFlight] = {}
        for batch in table.batches:
            if (sent := batch.submission) is None:
                continue
            if batch.checked_config == self._n_configs and now_s < batch.recheck_s:
                continue
            batch.checked_config, batch.recheck_s = self._n_configs, inf
            routes = batch.routes or route(config, sent, 0, len(sent))
            for slot, owed, _ in self._detours(config, sent, routes):
                if (read := table.get(batch.first + slot)) is None:
                    continue
                awaited = [process for process, scope in owed.items() if common(read.missing, scope)]
                times_s = [self._due_s(each, read.request, batch.sent_s, now_s) for each in awaited]
                if (due_s := min(times_s, default=inf)) <= now_s:
                    found[batch.first + slot] = read
                else:
                    batch.recheck_s = min(batch.recheck_s, due_s)
        return [found[number] for number in sorted(found)]

    def is_silent(self, process: ProcessId, now_s: float) -> bool:
        """Return whether a request for a large result should go to another process. Any thread may ask."""
        since_s = self.suspicions.suspects.get(process, inf)
        was_busy = self.suspicions.is_transferring(since_s)
        return now_s >= since_s + (SILENCE_S_ARRIVING if was_busy else SILENCE_S_LARGE)

    def _detours(
        self, config: Config, sent: Submission, routes: Routes
    ) -> Iterator[tuple[int, Mapping[ProcessId, Scope], Message]]:
        """For each read that can avoid the suspects on its route, yield its index, their scopes and how."""
        suspects = self.suspicions.suspects
        for group, target in enumerate(routes.routes):
            if isinstance(target, Refusal) or suspects.keys().isdisjoint(target):
                continue
            owed = {process: scope for process, scope in target.items() if process in suspects}
            unavoidable: set[int] = set()
            for slot in np.flatnonzero((routes.group == group) & (sent.kind == MessageKind.READ)).tolist():
                if (table := sent.table.item(slot)) in unavoidable:
                    continue
                if (detour := self._detour(config, sent.message(slot))) is None:
                    unavoidable.add(table)
                else:
                    yield slot, owed, detour

    def _detour(self, config: Config, read: Message) -> Message | None:
        # A Config offers only the smallest sets of replicas, and a suspect may be in all of them. The whole
        # ring has more choices, and the read's predicate still selects the same rows.
        for ranges in dict.fromkeys((read.ranges, (FULL_RING,))):
            for offset in range(read.replica_offset, read.replica_offset + OFFSETS_MAX):
                other = Message(read.sender, read.number, read.kind, read.table, ranges, offset, read.payload)
                target = destset(config, other)
                if not isinstance(target, Refusal) and self.suspicions.suspects.keys().isdisjoint(target):
                    return other
        return None

    def _due_s(self, suspect: ProcessId, read: Request, sent_s: float, now_s: float) -> float:
        since_s = self.suspicions.suspects[suspect]
        if self.suspicions.progress_s(suspect) >= sent_s:
            needed_s = SILENCE_S_ARRIVING
        elif self.suspicions.is_transferring(now_s):
            needed_s = SILENCE_S_MAX
        else:
            # A pause that is shorter than the work done so far does not justify doing it again.
            worked_s = min(since_s - sent_s, SILENCE_S_MAX)
            needed_s = max(worked_s, SILENCE_S_LARGE if _may_be_large(read) else 0.0)
        return since_s + needed_s


def _nearest(config: Config, sent: Submission, near: frozenset[ProcessId]) -> Submission:
    """Return a submission whose reads have offsets that select only near processes, where possible."""
    offsets, is_far = sent.replica_offset.copy(), sent.kind == MessageKind.READ
    for shift in range(NEAR_OFFSETS_MAX):
        tried = sent.replica_offset + np.uint32(shift)
        routes = route(config, replace(sent, replica_offset=tried), 0, len(sent))
        are_near = np.array([isinstance(each, Refusal) or near.issuperset(each) for each in routes.routes])
        found = is_far & are_near[routes.group]
        offsets[found], is_far = tried[found], is_far & ~found
        if not is_far.any():
            break
    return replace(sent, replica_offset=offsets)


def _may_be_large(read: Request) -> bool:
    is_by_key = all(each.low == each.high for each in read.ranges)
    return not (is_by_key or read.shape.is_grouped or read.shape.limit is not None)
