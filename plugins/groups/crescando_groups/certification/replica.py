"""The base class of the certification protocols: versioned items, read validation and backpressure."""

from abc import abstractmethod
from collections import Counter
from typing import ClassVar

import msgspec
from msgspec.structs import replace

from crescando.errors import SpecError
from crescando_groups.certification.payloads import Outcome, Read, Value, decode_request
from crescando_groups.certification.placement import Placement, Prefixes, Submission
from crescando_groups.context import Channel, Context, encode
from crescando_groups.contract import GroupMulticast, Message, View


class Replica(GroupMulticast):
    """Holds its group's items and certifies transactions on them (SC09 section 6.3).

    A sent payload is a `Read` or a `Commit`, and the placement determines its destinations. A delivered
    payload is a `Value` or an `Outcome`, under the sender and number of the request.

    Attributes
    ----------
    is_genuine : bool
        Whether only the origin's group and the holders of its items take part in a transaction.
    allows_remote_items : bool
        Whether a transaction may use items that its origin does not hold.
    """

    guarantees = frozenset({"serializable"})
    has_flow_control = True
    is_genuine: ClassVar[bool] = False
    allows_remote_items: ClassVar[bool] = False

    def __init__(self, context: Context, placement: Prefixes | None = None) -> None:
        super().__init__(context)
        self.placement = Placement(context.topology, placement)
        self._items: dict[str, tuple[bytes | None, int]] = {}  # Value and version.
        self._n_open = 0
        self._backlog: Counter[str] = Counter()
        self._paused: set[str] = set()  # Senders that this replica has paused.
        self._paused_by: set[str] = set()  # Replicas that have paused this member.
        self._pauses: Channel[bool] = context.channel("certify-pause", bool, self._on_pause)

    def can_send(self) -> bool:
        """Return whether this member's open requests and every trusted replica's backlog are in bounds."""
        context = self.context
        return self._n_open < context.settings.window and not any(map(context.is_trusted, self._paused_by))

    def send(self, message: Message) -> None:
        """Execute a read or submit a transaction."""
        try:
            request = decode_request(message.payload)
        except msgspec.DecodeError as error:
            raise SpecError(
                f"protocol {self.name!r} cannot decode the payload ({error}); use it through Items"
            ) from None
        items = [request.item] if isinstance(request, Read) else [*request.reads, *request.writes]
        remote = [item for item in items if not self._holds(item)]
        if remote and not self.allows_remote_items:
            raise SpecError(
                f"group {self.context.group!r} does not hold item {remote[0]!r}; run the transaction in a "
                "group that holds all its items, or use protocol 'certify-remote'"
            )
        self._n_open += 1
        if isinstance(request, Read):
            self._read(message, request)
            return
        submission = Submission(message, self.placement)
        if request.writes or remote:
            self._submit(replace(message, to=submission.groups))
        else:
            # The local items reflect a prefix of the serial order, so reading them needs no agreement.
            self._finish(submission, self._certify(submission))

    def take(self) -> Message | View | None:
        """Return the next delivery, if there is one."""
        delivery = super().take()
        if isinstance(delivery, Message):
            self._count(delivery.sender, -1)
        return delivery

    @abstractmethod
    def _submit(self, message: Message) -> None:
        """Order a transaction and eventually `_finish` it at its deciders."""

    def _holds(self, item: str) -> bool:
        return self.context.group in self.placement.holders(item)

    def _lookup(self, item: str) -> tuple[bytes | None, int]:
        return self._items.get(item, (None, 0))

    def _read(self, message: Message, read: Read) -> None:
        self._deliver(message, Value(read.token, *self._lookup(read.item)))

    def _certify(self, submission: Submission) -> bool:
        """Return whether the reads of this group's items are current."""
        return all(self._lookup(x)[1] == version for x, version in submission.reads.items() if self._holds(x))

    def _finish(self, submission: Submission, is_committed: bool) -> None:
        writes = {x: value for x, value in submission.writes.items() if is_committed and self._holds(x)}
        for item, value in writes.items():
            self._items[item] = value, self._lookup(item)[1] + 1
        is_mine = submission.message.sender == self.context.me
        if is_mine or writes:
            token = submission.token if is_mine else None
            self._deliver(submission.message, Outcome(token, is_committed, writes))

    def _deliver(self, request: Message, reply: Value | Outcome) -> None:
        if request.sender == self.context.me:
            self._n_open -= 1
        self._count(request.sender, 1)
        self.ready.append(replace(request, payload=encode(reply)))

    def _count(self, sender: str, change: int) -> None:
        """Track a sender's queued transactions and unread deliveries, and pause it at a full window."""
        self._backlog[sender] += change
        backlog, window = self._backlog[sender], self.context.settings.window
        if backlog >= window and sender not in self._paused:
            self._paused.add(sender)
            self._pauses.send((sender,), True)
        elif 2 * backlog <= window and sender in self._paused:
            self._paused.remove(sender)
            self._pauses.send((sender,), False)

    def _on_pause(self, replica: str, is_paused: bool) -> None:
        (self._paused_by.add if is_paused else self._paused_by.discard)(replica)
