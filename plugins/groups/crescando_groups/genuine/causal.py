"""Uniform causal multicast on top of FIFO multicast (SC09 section 3.4).

A message carries how many messages each member had sent to each group in its causal past. Counts of
deliveries would miss a chain of messages that leaves a group and returns to it.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from crescando_groups.context import Context
from crescando_groups.contract import GroupMulticast, Message
from crescando_groups.genuine.fifo import FifoOrder

Counts = list[list[int]]
"""Messages sent, indexed by destination group and then by sender, in the topology's order."""


class CausalOrder[V]:
    """Multicasts values and delivers them in causal order. The parameters are those of `FifoOrder`."""

    def __init__(
        self,
        context: Context,
        kind: Any,
        deliver: Callable[[str, V], None],
        *,
        is_fenced: bool = False,
        is_gated: bool = True,
    ) -> None:
        self._context, self._deliver = context, deliver
        self._row = {group: n for n, group in enumerate(context.topology.groups)}
        self._column = {member: n for n, member in enumerate(context.topology.members)}
        self._counts: Counts = [[0] * len(self._column) for _ in self._row]
        self._n_delivered = [0] * len(self._column)
        self._waiting: dict[str, deque[tuple[Counts, V]]] = {}
        self._fifo: FifoOrder[tuple[Counts, V]] = FifoOrder(
            context, tuple[Counts, kind], self._on_fifo, is_fenced=is_fenced, is_gated=is_gated
        )

    def can_send(self) -> bool:
        """Return whether fewer than a window of values wait to be sent."""
        return self._fifo.can_send()

    def send(self, value: V, to: tuple[str, ...]) -> None:
        """Multicast a value to sorted groups."""
        for group in to:
            self._counts[self._row[group]][self._column[self._context.me]] += 1
        self._fifo.send((self._counts, value), to)

    def _on_fifo(self, sender: str, item: tuple[Counts, V]) -> None:
        self._waiting.setdefault(sender, deque()).append(item)
        while ready := next(filter(self._is_deliverable, self._waiting), None):
            counts, value = self._waiting[ready].popleft()
            if not self._waiting[ready]:
                del self._waiting[ready]
            self._n_delivered[self._column[ready]] += 1
            self._counts = [list(map(max, *rows)) for rows in zip(self._counts, counts, strict=True)]
            self._deliver(ready, value)

    def _is_deliverable(self, sender: str) -> bool:
        """Return whether all causal predecessors of a sender's next value were delivered to this group."""
        needed, own = self._waiting[sender][0][0][self._row[self._context.group]], self._column[sender]
        return all(n <= self._n_delivered[column] or column == own for column, n in enumerate(needed))


class Causal(GroupMulticast):
    """Causal order in two steps, while a majority of every group is alive.

    Parameters
    ----------
    context : Context
    stability_gate : bool
        Hold a message, for up to two steps per change of destinations, until the sender's earlier messages
        that do not cover its destinations are stable. Without the gate, as SC09 prints the algorithm, a
        message that is lost in its sender's crash can block the messages of correct members forever.
    """

    name = "causal"
    guarantees = frozenset({"integrity", "validity", "uniform", "fifo", "causal", "genuine"})

    def __init__(self, context: Context, *, stability_gate: bool = True) -> None:
        super().__init__(context)
        self._order: CausalOrder[Message] = CausalOrder(
            context, Message, lambda _, x: self.ready.append(x), is_gated=stability_gate
        )

    def can_send(self) -> bool:
        """Return whether `send` may be called."""
        return self._order.can_send()

    def send(self, message: Message) -> None:
        """Multicast a message of this member."""
        self._order.send(message, message.to)
