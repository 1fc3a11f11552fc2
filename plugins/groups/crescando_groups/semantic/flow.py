"""The base class of the semantic protocols, whose readers may skip obsolete messages (PE02 5.2).

An *annotation* names the earlier messages that a message makes obsolete; they are purged from the delivery
queue. Readers report their unread counts, and a sender blocks while a trusted reader's buffer is full.
"""

from collections.abc import Collection, Iterable
from typing import ClassVar

import msgspec

from crescando.errors import SpecError
from crescando_groups.context import Channel, Context, encode
from crescando_groups.contract import GroupMulticast, Message, View
from crescando_groups.semantic.buffer import PurgingBuffer
from crescando_groups.semantic.encodings import Annotation, Bitmap, Deferred, Enumeration, ItemTag, parse
from crescando_groups.topology import Topology


class Status(msgspec.Struct, array_like=True, gc=False):
    """The highest number accepted from each sender, and how many of the addressee's messages are unread."""

    accepted: dict[str, int]
    n_unread: int


class SemanticMulticast(GroupMulticast):
    """A broadcast whose delivery queue drops obsolete messages.

    Parameters
    ----------
    context : Context
    buffer : int
        Messages of one sender that may be queued for one member, in transit to it or unread there, before
        `send` blocks. Purged messages do not count.

    Attributes
    ----------
    relates_senders : bool
        Whether a message may make another member's messages obsolete, which requires causal order.
    n_purged : int
        Messages purged from this member's delivery queue.
    """

    is_broadcast = has_flow_control = True
    relates_senders: ClassVar[bool] = False

    def __init__(self, context: Context, *, buffer: int = 128) -> None:
        if isinstance(buffer, bool) or not isinstance(buffer, int) or buffer < 1:
            raise SpecError(f"the option buffer must be a positive number of messages, not {buffer!r}")
        super().__init__(context)
        self.buffer, self.n_purged = buffer, 0
        self._members = members = context.topology.members
        self._peers = tuple(context.links)
        self._queue = PurgingBuffer()
        self._n_sent = 0
        self._accepted_by = {member: dict.fromkeys(members, 0) for member in members}
        self._accepted = self._accepted_by[context.me]
        self._unread_from = dict.fromkeys(members, 0)  # Unread here, by sender.
        self._unread_at = dict.fromkeys(self._peers, 0)  # This member's messages unread at each peer.
        self._outdated: set[str] = set()  # Members that are due a new `Status`.
        # A status supersedes all earlier ones, so a new connection needs only the current one.
        self._status: Channel[Status] = context.channel("status", Status, self._on_status, is_reliable=False)
        context.on_connection.append(lambda peer, _: self._outdated.add(peer))
        context.steps.append(self._report)

    @classmethod
    def survives(cls, topology: Topology, alive: Collection[str]) -> bool:
        """Require a majority of all members, whatever their groups."""
        return 2 * len(alive) > len(topology.members)

    def annotate(self, number: int, obsoletes: object) -> bytes:
        """Encode an item key, one of the three encodings or an annotator's result."""
        if obsoletes is None:
            return b""
        if isinstance(obsoletes, Deferred):
            obsoletes = obsoletes.resolve(number)
        elif isinstance(obsoletes, str | bytes):
            obsoletes = ItemTag(
                obsoletes.encode(errors="surrogatepass") if isinstance(obsoletes, str) else obsoletes
            )
        if not isinstance(obsoletes, Annotation):
            raise SpecError(
                f"obsoletes= cannot be of type {type(obsoletes).__name__}; pass an item key (str or bytes) "
                "or an annotator's result"
            )
        try:
            annotation = parse(encoded := encode(obsoletes))
        except (msgspec.MsgspecError, OverflowError, TypeError) as error:
            raise SpecError(f"obsoletes= is not a valid {type(obsoletes).__name__}: {error}") from None
        if len(encoded) > (limit := max(self.context.settings.payload_bytes, 4096)):
            raise SpecError(
                f"obsoletes= has {len(encoded):,} bytes, above the limit of {limit:,}; shorten it"
            )
        if isinstance(annotation, Bitmap) and annotation.bits < 0:
            raise SpecError("obsoletes= is not a valid Bitmap: the bits must not be negative")
        if isinstance(annotation, Enumeration):
            self._check_precedence(annotation, number)
        return encoded

    def _check_precedence(self, annotation: Enumeration, number: int) -> None:
        me = self.context.me
        for sender, older in annotation.ids:
            if sender != me and not self.relates_senders:
                raise SpecError(
                    f"protocol {self.name!r} cannot make a message of {sender!r} obsolete; use "
                    "'semantic-causal' or 'semantic-total'"
                )
            if older > (number - 1 if sender == me else self._accepted.get(sender, 0)):
                raise SpecError(
                    f"message {older} of {sender!r} does not precede this one; list only messages that this "
                    "member has sent or read"
                )

    def can_send(self) -> bool:
        """Return whether every reader has room for another message of this member."""
        me = self.context.me
        return all(
            self._n_in_transit(reader) + (self._unread_from[me] if reader == me else self._unread_at[reader])
            < self.buffer
            for reader in self._readers()
        )

    def take(self) -> Message | View | None:
        """Return the next delivery that is not known to be obsolete."""
        delivery = self.ready.popleft() if self.ready else self._queue.pop() if self._queue else None
        if isinstance(delivery, Message):
            self._release(delivery)
        return delivery

    def _readers(self) -> Iterable[str]:
        """Return the members that can block a sender; a crashed one must not."""
        return filter(self.context.is_trusted, self._members)

    def _n_in_transit(self, reader: str) -> int:
        return self._n_sent - self._accepted_by[reader][self.context.me]

    def _accept(self, message: Message) -> None:
        """Take responsibility for a sender's next message; any that it skips are obsolete."""
        self._accepted[message.sender] = message.number
        self._unread_from[message.sender] += 1
        self._outdated.add(message.sender)

    def _enqueue(self, message: Message) -> None:
        for purged in self._queue.purge(message):
            self.n_purged += 1
            self._release(purged)
        self._queue.append(message)
        self.context.again()  # The status step may have run already in this turn.

    def _release(self, message: Message) -> None:
        self._unread_from[message.sender] -= 1
        self._outdated.add(message.sender)

    def _on_status(self, peer: str, status: Status) -> None:
        self._accepted_by[peer].update(status.accepted)
        self._unread_at[peer] = status.n_unread

    def _report(self) -> None:
        for peer in self._peers:
            if peer in self._outdated:
                self._status.send((peer,), Status(self._accepted, self._unread_from[peer]))
        self._outdated.clear()
