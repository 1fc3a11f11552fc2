"""Queue the ordinary reads of pins, which are decoded, scheduled and reported like all other reads.

They have a queue of their own, because they need not wait for earlier writes. Each carries the log position
of its pin, by which the scan thread finds the pin.
"""

import msgspec
import numpy as np

from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.messages import PINNED_NUMBERS, ReadPinned
from crescando.roles.protocol.pins import PinFault
from crescando.roles.storage.bulk.pin_worker import PinResult, PinWork
from crescando.roles.storage.bulk.pins import PinManager
from crescando.roles.storage.deliveries import DeliveryDecoder
from crescando.roles.storage.leased_reads import is_well_formed
from crescando.roles.storage.reporting import Reporter
from crescando.roles.storage.scheduler.budget import CycleBudget
from crescando.roles.storage.scheduler.decoding import ShapeCache
from crescando.roles.storage.scheduler.deferred import DeferredScans
from crescando.types import ProcessId

QUEUE_SHARE = 0.25
"""The part of ``storage.queue_bytes`` that reads of pins may take in addition. Further reads are refused."""


class PinReads:
    """The queued reads of one storage process's pins."""

    def __init__(
        self,
        limits: StorageLimits,
        pins: PinManager,
        reporter: Reporter,
        deferred: DeferredScans,
        shapes: ShapeCache,
    ) -> None:
        self._pins, self._reporter, self._deferred = pins, reporter, deferred
        self._bytes_max = QUEUE_SHARE * limits.queue_bytes
        # Only reads arrive here, so nothing is ever applied or staged.
        self._arrivals = DeliveryDecoder(
            limits,
            outcome_cache=reporter.outcome_cache,
            apply=lambda *_: None,
            fail=reporter.fail,
            stage=lambda *_: None,
        )
        self._arrivals.shapes = shapes
        self.waiting = self._arrivals.waiting
        self._running: tuple[CycleBudget, int] | None = None
        """The budget of the running cycle's reads, and their mean size."""

    def take(self, client: ProcessId, message: ReadPinned, now_s: float) -> bool:
        """Queue or refuse reads; return False if they are malformed and the connection must be closed."""
        reads = message.reads
        if reads.sender != client or not is_well_formed(reads) or reads.number.item(0) < PINNED_NUMBERS:
            return False
        found = self._pins.position_for(message.pin, reads, now_s)
        if isinstance(found, int) and self.waiting.n_bytes + self._deferred.pinned_bytes > self._bytes_max:
            found = PinFault("busy", f"{self._pins.me} has too many pinned reads queued")
        if isinstance(found, PinFault):
            self._pins.reply(client, reads.number.item(0), found)
        else:
            at = np.full(len(reads), found, np.int64)
            self._arrivals.take_reads(msgspec.structs.replace(reads, position=at), found)
        return True

    def admit(self, work: PinWork) -> None:
        """Add the reads that fit into a cycle to its work."""
        admitted = self.waiting.take()
        work.reads, work.expected_s = admitted.entries, admitted.budget.expected_s
        self._running = admitted.budget, admitted.n_bytes // max(admitted.budget.n, 1)

    def on_executed(self, result: PinResult) -> None:
        """Report a cycle's results, and schedule the scans that it has deferred."""
        if self._running is not None:
            (budget, bytes_each), self._running = self._running, None
            budget.learn(result.cpu_s)
            self._deferred.on_cycle(result.deferred, bytes_each, is_pinned=True)
            self._reporter.report(result.results)
