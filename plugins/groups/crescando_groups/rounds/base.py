"""The part of a round-based atomic multicast protocol that runs within one group.

A *group* is a set of members with its own consensus log. In each round, every group *seals* (closes) a
*bundle* of its members' messages, and an `Exchange` combines the bundles of all groups. A *local* message
addresses only its sender's group and needs no round. An optional `Schedule` pipelines rounds by deciding
when each is sealed and delivered.
"""

from collections import deque

from crescando_groups.context import Context
from crescando_groups.contract import GroupMulticast, Message
from crescando_groups.log import Log
from crescando_groups.rounds.exchange import Exchange
from crescando_groups.rounds.schedule import Schedule

BUNDLE_BYTES = 1 << 20
"""A bundle takes no further message once it has this size, because it is sent as one packet."""

Value = Message | int
"""A message, the marker r that seals the group's bundle r, or the marker -r that delivers its round."""


class RoundProtocol(GroupMulticast):
    """Executes the group's log, whose markers fix the order of local messages relative to rounds.

    A local message is delivered at its position in the log; any other waits for a bundle. Execution
    waits at a delivery marker until the round is complete. Without a schedule, rounds do not overlap and
    the marker that seals a bundle also delivers its round.

    Attributes
    ----------
    n_sealed, n_delivered : int
        The bundles that this group has sent, and those whose round it has delivered.
    """

    guarantees = frozenset({"integrity", "validity", "uniform", "total", "acyclic"})

    def __init__(self, context: Context, exchange: Exchange, schedule: Schedule | None) -> None:
        super().__init__(context)
        self.exchange, self._schedule = exchange, schedule
        self.n_sealed = self.n_delivered = 0
        self._decided: deque[Value] = deque()
        self._bundle: deque[Message] = deque()
        # The last markers that this member submitted, which may not be decided yet.
        self._last_seal = self._last_delivery = 0
        members = context.topology.groups[context.group]
        self._log: Log[Value] = Log(context, "log", members, Value, self._decided.extend)
        context.steps.append(self._step)

    def send(self, message: Message) -> None:
        """Submit a message to this group's log, whatever its destinations."""
        self._log.submit(message)

    def _step(self) -> float | None:
        """Execute the decided values and, as the leader, submit markers; return the next wake-up time."""
        while self._decided:
            if not self._execute(self._decided[0]):
                return None
            self._decided.popleft()
        return self._submit_markers() if self._log.leader == self.context.me else None

    def _execute(self, value: Value) -> bool:
        """Apply a value unless it must wait. Markers that successive leaders repeat have no effect."""
        schedule, now_s = self._schedule, self.context.now_s
        if isinstance(value, Message):
            (self.ready if value.to == (self.context.group,) else self._bundle).append(value)
            return True
        if value > self.n_sealed:
            self.n_sealed += 1
            self.exchange.send(self._seal())
            if schedule:
                schedule.on_sealed(now_s)
        if (-value if schedule else value) > self.n_delivered:
            if (messages := self.exchange.collect()) is None:
                if schedule:
                    schedule.on_blocked(now_s)
                return False
            self.n_delivered += 1
            self.ready.extend(messages)
            if schedule:
                schedule.on_delivered(now_s)
        return True

    def _seal(self) -> list[Message]:
        bundle, n_bytes = [], 0
        while self._bundle and n_bytes < BUNDLE_BYTES:
            bundle.append(self._bundle.popleft())
            n_bytes += len(bundle[-1].payload) + 64
        return bundle

    def _submit_markers(self) -> float | None:
        """Submit the markers that are due, and return when the next one is.

        A bundle is sealed if messages are waiting or the exchange needs one, even an empty one.
        """
        schedule, now_s, wakes = self._schedule, self.context.now_s, []
        if self._last_seal <= self.n_sealed and (self._bundle or self.exchange.is_wanted):
            if schedule and now_s < schedule.seal_at_s:
                wakes.append(schedule.seal_at_s)
            else:
                self._last_seal = self.n_sealed + 1
                self._log.submit(self._last_seal)
        if schedule and self._last_delivery <= self.n_delivered:
            if now_s < schedule.deliver_at_s:
                wakes.append(schedule.deliver_at_s)
            else:
                self._last_delivery = self.n_delivered + 1
                self._log.submit(-self._last_delivery)
        return min(wakes, default=None)
