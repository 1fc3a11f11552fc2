"""A minimal application process for the ordering simulation."""

import random
from collections.abc import Sequence
from typing import Any

from crescando.process import Output
from crescando.routing.base import ExpelledEvent
from crescando.routing.batch import Message, submission
from crescando.testing.checks.trace import RecordedMulticast
from crescando.testing.harness.scenario import Draft
from crescando.types import ProcessId


class SimulatedMember:
    """A `ProcessCore` that only wraps a multicast endpoint.

    The world decides what it sends and when it withholds confirmations. `rng` draws its replica offsets.
    """

    def __init__(self, me: ProcessId, multicast: RecordedMulticast, rng: random.Random) -> None:
        self.me = me
        self.multicast = multicast
        self.rng = rng
        self.is_stuck = False
        self._stop = ""

    def submit(self, drafts: Sequence[Draft]) -> None:
        """Submit messages as one batch."""
        first = self.multicast.next_number
        messages = [
            Message(self.me, first + i, d.kind, d.table, d.ranges, self.rng.randrange(1 << 16), d.payload)
            for i, d in enumerate(drafts)
        ]
        self.multicast.submit(submission(messages, acknowledged=self.multicast.acknowledged))

    def hold(self, hold: bool) -> None:
        """Withhold or release confirmations. A stuck member always withholds them."""
        self.multicast.hold_confirms(hold or self.is_stuck)

    def on_start(self, now_s: float) -> None:
        self.multicast.on_start(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self.multicast.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self.multicast.on_disconnected(peer, now_s)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        if hasattr(self.multicast, "on_progress"):
            self.multicast.on_progress(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self.multicast.on_refused(peer, now_s)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        self.multicast.on_message(peer, message, now_s)

    def on_executed(self, result: Any, now_s: float) -> None:
        """Unused: a member has no engine."""

    def flush(self, now_s: float) -> Output:
        for event in self.multicast.take_events():
            if isinstance(event, ExpelledEvent):
                self._stop = f"expelled at {event.position}"
        out = self.multicast.flush(now_s)
        out.stop = self._stop
        return out
