"""The exchange of bundles for the `Tolerant` protocols, among an agreed view of live groups (SC09 4.3.2)."""

from collections import Counter, deque
from collections.abc import Callable

from crescando_groups.context import Context
from crescando_groups.contract import Message
from crescando_groups.rounds.exchange import in_delivery_order
from crescando_groups.rounds.generic import Change, GenericBroadcast


class ViewExchange:
    """Completes a round when every group in the view has contributed a bundle.

    Unlike in the thesis, neither bundles nor view changes name a round. A delivered bundle joins its group's
    next round, and that of a removed group waits until the group is added again, so none is discarded. All
    members have delivered the same bundles at a view change, and therefore assign the same rounds.

    Attributes
    ----------
    view : set of str
    n_bytes : int
        The size of the messages that wait for this group's log.
    """

    def __init__(
        self, context: Context, is_live: Callable[[str], bool], idle_rounds: int, steps: int, batching: bool
    ) -> None:
        self._context, self._is_live, self._idle_rounds = context, is_live, idle_rounds
        self.broadcast = GenericBroadcast(context, self._on_bundle, self._on_change, steps, batching)
        self.view = set(context.topology.groups)
        self.n_bytes = self._barrier = 0  # The barrier is the last round that must run.
        self._last: Counter[str] = Counter()  # The round of each group's last delivered bundle.
        self._skipped: Counter[str] = Counter()  # The last round that ran without each group.
        self._waiting: dict[str, deque[list[Message]]] = {x: deque() for x in context.topology.groups}
        self._rounds: dict[int, list[Message]] = {}
        self._own_rounds: deque[int] = deque()  # The rounds of this group's uncollected bundles.
        self._check_at_s = context.now_s
        context.steps.append(self._request_changes)

    @property
    def is_wanted(self) -> bool:
        """Whether another group has begun a later round, or recent traffic predicts more."""
        group = self._context.group
        return group in self.view and self._begun(group) < max(self._barrier, *map(self._begun, self.view))

    def send(self, messages: list[Message]) -> None:
        """Broadcast this group's next bundle."""
        self.broadcast.broadcast(messages)
        if messages:
            self._barrier = max(self._barrier, self._begun(self._context.group) + self._idle_rounds)

    def collect(self) -> list[Message] | None:
        """Return the deliveries of this group's next round and of any that ran without it."""
        if not self._own_rounds or any(self._passed(group) < self._own_rounds[0] for group in self.view):
            return None
        last = self._own_rounds.popleft()
        numbers = sorted(number for number in self._rounds if number <= last)
        messages = [each for number in numbers for each in in_delivery_order(self._rounds.pop(number))]
        self.n_bytes -= _size(messages)
        return messages

    def _passed(self, group: str) -> int:
        """Return the last round that does not wait for a group."""
        return max(self._last[group], self._skipped[group])

    def _begun(self, group: str) -> int:
        """Predict the round of a group's latest bundle, so that others need not wait for its delivery."""
        n_pending = self.broadcast.n_held[group] - self.broadcast.n_delivered[group]
        return self._passed(group) + n_pending if n_pending else self._last[group]

    def _on_bundle(self, group: str, bundle: list[Message]) -> None:
        if group not in self.view:
            self._waiting[group].append(bundle)
            return
        self._last[group] = number = self._passed(group) + 1
        self._barrier = max(self._barrier, number + (self._idle_rounds if bundle else 0))
        if group == self._context.group:
            self._own_rounds.append(number)
        if messages := [each for each in bundle if self._context.group in each.to]:
            self._rounds.setdefault(number, []).extend(messages)
            self.n_bytes += _size(messages)

    def _on_change(self, change: Change) -> None:
        group = change.group
        if not change.is_add:
            self.view.discard(group)
        elif group not in self.view:
            self.view.add(group)
            # Some member may have completed any round that has a bundle.
            self._skipped[group] = max(self._last.values(), default=0)
            while self._waiting[group]:
                self._on_bundle(group, self._waiting[group].popleft())

    def _request_changes(self) -> None:
        """Request the removal of other groups that are not live, and the return of this one."""
        context, members = self._context, self._context.topology.members
        if context.now_s < self._check_at_s:
            return
        self._check_at_s = context.now_s + context.settings.heartbeat_s / 4
        # The requests of a partitioned minority would remove healthy groups once it reconnects.
        if 2 * sum(map(context.is_trusted, members)) <= len(members):
            return
        for group in context.topology.groups:
            if group == context.group:
                if group not in self.view and self._is_live(group):
                    self.broadcast.request(group, is_add=True)
            elif group in self.view and not self._is_live(group):
                self.broadcast.request(group, is_add=False)


def _size(messages: list[Message]) -> int:
    return sum(len(each.payload) + 128 for each in messages)
