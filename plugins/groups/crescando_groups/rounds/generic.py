"""Generic broadcast in which bundles commute and view changes conflict with everything (SC09 4.3.2).

A *bundle* is one group's batch of messages, and a *view* is the set of live groups (see `views`).
Time is divided into epochs. Within one, a bundle is delivered once a majority of all members has
acknowledged it. A view change goes through a system-wide log and ends the epoch: members stop acknowledging
and report what they hold, and the first majority of reports determines the cut. The two majorities intersect,
so the cut includes every bundle that was delivered anywhere. Conflicting messages never take the fast path,
which is why it needs no quorum of two thirds.
"""

from collections import Counter, deque
from collections.abc import Callable

import msgspec

from crescando.errors import SpecError
from crescando_groups.context import Channel, Context
from crescando_groups.contract import Message
from crescando_groups.log import Log
from crescando_groups.relay import Relay

BundleCopy = tuple[str, int, list[Message]]
"""A group, the number of one of its bundles, and that bundle."""

Ack = tuple[int, tuple[int, ...]]
"""The epoch in which the sender acknowledges, and how many bundles of each group it holds."""

CLOSED = -1
"""The epoch of an `Ack` whose sender has already reported."""


class Change(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A request to add or remove a group, which has no effect after its epoch."""

    epoch: int
    group: str
    is_add: bool


class Report(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """What a member holds at the end of an epoch, with the bundles that a majority may still lack."""

    epoch: int
    held: dict[str, int]
    undelivered: list[BundleCopy]


class GenericBroadcast:
    """Delivers each group's bundles in FIFO order, and the same bundles everywhere between view changes.

    It makes progress while a majority of all members is alive.

    Parameters
    ----------
    context : Context
    on_bundle, on_change : callable
        Receive the deliveries.
    steps : int
        With 2, members acknowledge to all. With 3, they acknowledge to the sending group, which announces
        the majority; this takes up to one more delay but a linear number of packets.
    batching : bool

    Attributes
    ----------
    epoch : int
    n_held, n_delivered : Counter
        The number of bundles of each group.
    """

    def __init__(
        self,
        context: Context,
        on_bundle: Callable[[str, list[Message]], None],
        on_change: Callable[[Change], None],
        steps: int,
        batching: bool,
    ) -> None:
        if steps not in (2, 3):
            raise SpecError(f"the option steps must be 2 or 3, not {steps!r}")
        self._context, self._on_bundle, self._on_change, self._steps = context, on_bundle, on_change, steps
        groups, members = context.topology.groups, context.topology.members
        self.epoch = self._log_epoch = 0
        self.n_held: Counter[str] = Counter()
        self.n_delivered: Counter[str] = Counter()
        self._n_relayed: Counter[str] = Counter()
        self._n_sent = 0
        self._undelivered: dict[str, dict[int, list[Message]]] = {group: {} for group in groups}
        self._retained: dict[str, deque[tuple[float, BundleCopy]]] = {group: deque() for group in groups}
        self._acks: dict[str, Ack] = dict.fromkeys(members, (0, (0,) * len(groups)))
        self._announced: dict[str, tuple[int, int]] = dict.fromkeys(groups, (0, 0))
        self._gossiped = self._acks[context.me]
        self._gossip_at_s = self._forward_at_s = context.now_s
        self._to_acknowledge: set[str] = set()
        self._requested: set[Change] = set()
        self._changes: list[Change] = []
        self._reports: list[Report] = []
        self._cuts: deque[tuple[dict[str, int], list[Change]]] = deque()  # Decided, not yet installed.
        self._has_reported = self._is_dirty = False
        self._quorum = len(members) // 2 + 1
        self._relay: Relay[list[Message]] = Relay(
            context, "bundle", list[Message], self._on_relayed, batching=batching
        )
        self._ack: Channel[Ack] = context.channel("ack", Ack, self._on_ack)
        self._stable: Channel[tuple[int, int]] = context.channel("stable", tuple[int, int], self._on_stable)
        self._copy: Channel[BundleCopy] = context.channel(
            "copy", BundleCopy, lambda _, copy: self._hold(*copy)
        )
        self._log: Log[Change | Report] = Log(context, "views", members, Change | Report, self._on_decided)
        context.steps.append(self._step)

    def broadcast(self, bundle: list[Message]) -> None:
        """Broadcast this group's next bundle; all its members do so in the same order."""
        context = self._context
        self._n_sent += 1
        # This group needs a copy too: a lagging member may wait for a cut before it seals the bundle itself.
        self._relay.send(context.topology.groups, bundle)
        self._hold(context.group, self._n_sent, bundle)
        context.again()

    def request(self, group: str, is_add: bool) -> None:
        """Ask for a view change. Another change may supersede it, so repeat the call while it is needed."""
        if (change := Change(self.epoch, group, is_add)) not in self._requested:
            self._requested.add(change)
            self._log.submit(change)

    # Inputs.

    def _on_relayed(self, group: str, bundle: list[Message]) -> None:
        self._n_relayed[group] += 1
        self._hold(group, self._n_relayed[group], bundle)

    def _hold(self, group: str, number: int, bundle: list[Message]) -> None:
        undelivered = self._undelivered[group]
        if number > self.n_held[group]:
            undelivered[number] = bundle
        while (number := self.n_held[group] + 1) in undelivered:
            self.n_held[group], self._is_dirty = number, True
            self._retained[group].append((self._context.now_s, (group, number, undelivered[number])))
            self._to_acknowledge.add(group)

    def _on_ack(self, member: str, ack: Ack) -> None:
        self._acks[member], self._is_dirty = ack, True

    def _on_stable(self, member: str, stable: tuple[int, int]) -> None:
        group = self._context.topology.group_of[member]
        self._announced[group], self._is_dirty = max(self._announced[group], stable), True

    def _on_decided(self, values: list[Change | Report]) -> None:
        self._is_dirty = True
        for value in values:
            if value.epoch != self._log_epoch:
                continue
            if isinstance(value, Change):
                self._changes.append(value)
                continue
            self._reports.append(value)
            for copy in value.undelivered:
                self._hold(*copy)
            if len(self._reports) == self._quorum:
                cut = {x: max(each.held.get(x, 0) for each in self._reports) for x in self._undelivered}
                self._cuts.append((cut, self._changes))
                self._log_epoch, self._changes, self._reports = self._log_epoch + 1, [], []

    # Progress.

    def _step(self) -> None:
        context = self._context
        if self._is_dirty:
            self._is_dirty = False
            self._install_cuts()
            self._deliver_stable()
            if self._changes and not (self._cuts or self._has_reported):
                self._report()
        if self._to_acknowledge or context.now_s >= self._gossip_at_s:
            self._acknowledge()
        if context.now_s >= self._forward_at_s:
            self._forward_at_s = context.now_s + context.settings.heartbeat_s
            self._forward()

    def _install_cuts(self) -> None:
        """Once all bundles of a cut are held, deliver them and the view changes, and end the epoch."""
        while self._cuts and all(self.n_held[group] >= n for group, n in self._cuts[0][0].items()):
            cut, changes = self._cuts.popleft()
            for group, number in cut.items():
                self._deliver(group, number)
            self.epoch, self._has_reported = self.epoch + 1, False
            self._requested.clear()
            self._to_acknowledge.update(cut)
            for change in changes:
                self._on_change(change)

    def _deliver_stable(self) -> None:
        """Deliver the bundles that a majority has acknowledged in this epoch."""
        context = self._context
        for index, (group, members) in enumerate(context.topology.groups.items()):
            if self.n_held[group] == self.n_delivered[group]:
                continue
            counts = sorted(held[index] if epoch == self.epoch else 0 for epoch, held in self._acks.values())
            epoch, announced = self._announced[group]
            stable = max(counts[-self._quorum], announced if epoch == self.epoch else 0)
            if stable > self.n_delivered[group]:
                if self._steps == 3 and next(filter(context.is_trusted, members), None) == context.me:
                    self._stable.send(context.topology.members, (self.epoch, stable))
                self._deliver(group, min(stable, self.n_held[group]))

    def _deliver(self, group: str, last: int) -> None:
        while self.n_delivered[group] < last:
            self.n_delivered[group] += 1
            self._on_bundle(group, self._undelivered[group].pop(self.n_delivered[group]))

    def _report(self) -> None:
        self._has_reported = True
        copies = [(group, *each) for group, bundles in self._undelivered.items() for each in bundles.items()]
        self._log.submit(Report(self.epoch, dict(self.n_held), copies))

    def _acknowledge(self) -> None:
        """With three steps, a periodic copy to all serves trimming and replaces a lost announcement."""
        context, topology = self._context, self._context.topology
        ack = CLOSED if self._has_reported else self.epoch, tuple(self.n_held[x] for x in topology.groups)
        if self._steps == 3 and context.now_s < self._gossip_at_s:
            self._ack.send(topology.members_of(sorted(self._to_acknowledge)), ack)
        else:
            self._gossip_at_s = context.now_s + context.settings.heartbeat_s
            if ack != self._gossiped:
                self._gossiped = ack
                self._ack.send(topology.members, ack)
        self._to_acknowledge.clear()

    def _forward(self) -> None:
        """Drop the bundles that all members hold, and pass on those that their group may never resend."""
        context = self._context
        for index, (group, members) in enumerate(context.topology.groups.items()):
            retained = self._retained[group]
            while retained:
                held_at_s, copy = retained[0]
                lacking = [member for member, (_, held) in self._acks.items() if held[index] < copy[1]]
                if lacking:
                    is_recent = context.now_s < held_at_s + context.settings.suspicion_s
                    is_coming = all(map(context.is_trusted, members)) and any(
                        map(context.is_trusted, lacking)
                    )
                    if is_recent or is_coming:
                        break
                    self._copy.send(lacking, copy)
                retained.popleft()
