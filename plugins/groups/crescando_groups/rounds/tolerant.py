"""Atomic multicast in rounds (see `base`) that removes lost groups from its view (SC09 section 4.3.2)."""

from collections.abc import Collection

from crescando_groups.context import Context
from crescando_groups.contract import Message, View
from crescando_groups.credit import Credit
from crescando_groups.rounds.base import RoundProtocol
from crescando_groups.rounds.schedule import INSTANCE_S, Schedule, check_option
from crescando_groups.rounds.views import ViewExchange
from crescando_groups.topology import Topology


class _ViewProtocol(RoundProtocol):
    def __init__(
        self, context: Context, schedule: Schedule | None, idle_rounds: int, steps: int, batching: bool
    ) -> None:
        check_option("idle_rounds", idle_rounds, 0)
        self.views = ViewExchange(context, self._is_live, idle_rounds, steps, batching)
        super().__init__(context, self.views, schedule)

    @classmethod
    def survives(cls, topology: Topology, alive: Collection[str]) -> bool:
        """Return whether a majority of all members is alive, and each group has a majority or no member."""
        groups = {topology.group_of[member] for member in alive}
        return 2 * len(alive) > len(topology.members) and all(topology.has_majority(x, alive) for x in groups)

    def _is_live(self, group: str) -> bool:
        return any(map(self.context.is_trusted, self.context.topology.groups[group]))


class Tolerant(_ViewProtocol):
    """Atomic multicast that removes a group when all its members are suspected.

    False suspicions affect only progress: a removed group is added again and loses no message. The thesis
    assumes a perfect failure detector within groups. This class uses majority consensus instead, so a group
    with only a minority alive blocks all rounds; `MajorityTolerant` removes such a group.

    Parameters
    ----------
    context : Context
    steps : int
        The delays between groups while rounds run, 2 or 3; see `GenericBroadcast`.
    idle_rounds, batching
        As for `Rounds`.
    """

    name = "tolerant"

    def __init__(
        self, context: Context, *, steps: int = 2, idle_rounds: int = 1, batching: bool = True
    ) -> None:
        super().__init__(context, None, idle_rounds, steps, batching)


class PipelinedTolerant(_ViewProtocol):
    """`Tolerant` with the options of `PipelinedRounds`; `kappa` should cover `steps` delays."""

    name = "tolerant-pipelined"

    def __init__(
        self,
        context: Context,
        *,
        kappa: int = 120,
        eta: int = 60,
        instance_s: float = INSTANCE_S,
        steps: int = 2,
        idle_rounds: int = 20,
        batching: bool = True,
    ) -> None:
        super().__init__(context, Schedule(kappa, eta, instance_s), idle_rounds, steps, batching)


class MajorityTolerant(Tolerant):
    """`Tolerant` that removes a group as soon as it lacks a trusted majority.

    The survivors of such a group still acknowledge bundles, but deliver nothing. They do not hold back
    senders, and stop when their undelivered messages exceed the setting ``backlog_bytes``.
    """

    name = "tolerant-majority"
    has_flow_control = True  # The member's rule would wait for the survivors of a removed group.

    def __init__(
        self, context: Context, *, steps: int = 2, idle_rounds: int = 1, batching: bool = True
    ) -> None:
        super().__init__(context, steps=steps, idle_rounds=idle_rounds, batching=batching)
        self._credit = Credit(context, "read")
        context.steps.append(self._check_backlog)

    @classmethod
    def survives(cls, topology: Topology, alive: Collection[str]) -> bool:
        """Return whether a majority of all members is alive."""
        return 2 * len(alive) > len(topology.members)

    @classmethod
    def serves(cls, topology: Topology, alive: Collection[str]) -> Collection[str]:
        """Return the survivors whose group has a majority."""
        return [member for member in alive if topology.has_majority(topology.group_of[member], alive)]

    def can_send(self) -> bool:
        """Return whether every trusted member of a live group is within the window."""
        behind = filter(self._credit.is_exhausted, self._credit.unread)
        return not any(self._is_live(self.context.topology.group_of[member]) for member in behind)

    def send(self, message: Message) -> None:
        """Multicast a message and charge it to its addressees' windows."""
        self._credit.on_sent(message)
        super().send(message)

    def take(self) -> Message | View | None:
        """Return the next delivery and credit its sender."""
        if isinstance(delivery := super().take(), Message):
            self._credit.on_read(delivery)
        return delivery

    def _is_live(self, group: str) -> bool:
        topology = self.context.topology
        return topology.has_majority(group, list(filter(self.context.is_trusted, topology.groups[group])))

    def _check_backlog(self) -> None:
        context = self.context
        if self.views.n_bytes > context.settings.backlog_bytes and not self._is_live(context.group):
            context.stopped = "its group has no majority and its undelivered messages exceed backlog_bytes"
