"""Annotators, which derive the obsolescence relation from an application's updates (PE02 section 3.4).

Pass each result as ``obsoletes=`` to one `send`, always of the same member. The bitmaps use the protocol's
message numbers, so other messages may be sent in between; these never become obsolete.
"""

from collections import deque
from collections.abc import Hashable
from functools import partial

from crescando.errors import SpecError
from crescando_groups.contract import MessageId
from crescando_groups.semantic.encodings import BITMAP_BITS, Bitmap, Deferred, Enumeration


class _Annotator[V]:
    """Remembers the latest update of the `horizon` most recently updated items."""

    def __init__(self, horizon: int = BITMAP_BITS) -> None:
        if not (isinstance(horizon, int) and 1 <= horizon <= BITMAP_BITS):
            raise SpecError(f"an annotator's horizon must be from 1 to {BITMAP_BITS}, not {horizon!r}")
        self._horizon = horizon
        self._latest: dict[Hashable, V] = {}

    def _remember(self, item: Hashable, update: V) -> None:
        self._latest[item] = update
        if len(self._latest) > self._horizon:
            del self._latest[next(iter(self._latest))]

    def _shift(self, bits: int, distance: int) -> int:
        return (bits << distance) & ((1 << self._horizon) - 1) if 0 <= distance < self._horizon else 0


class ItemAnnotator(_Annotator[tuple[int, int]]):
    """An update makes earlier updates of its item obsolete, up to `horizon` messages back."""

    def update(self, item: Hashable) -> Deferred:
        """Annotate a message that overwrites an item."""
        return Deferred(partial(self._update, item))

    def _update(self, item: Hashable, number: int) -> Bitmap:
        previous, bits = self._latest.pop(item, (0, 0))
        bits = self._shift(bits << 1 | 1, number - previous - 1) if previous else 0
        self._remember(item, (number, bits))
        return Bitmap(bits)


class OperationAnnotator(_Annotator[int]):
    """Annotates atomic operations, each sent as some updates and a commit.

    Only commits make messages obsolete, so an unfinished operation never displaces a finished one.
    """

    def __init__(self, horizon: int = BITMAP_BITS) -> None:
        super().__init__(horizon)
        self._bits = self._base = self._last_commit = 0

    def update(self, item: Hashable) -> Deferred:
        """Annotate a message that overwrites an item in the current operation."""
        return Deferred(partial(self._update, item))

    def commit(self) -> Deferred:
        """Annotate the message that ends the current operation."""
        return Deferred(self._commit)

    def _update(self, item: Hashable, number: int) -> Bitmap:
        self._supersede(self._latest.pop(item, 0), number)
        self._remember(item, number)
        return Bitmap(0)

    def _commit(self, number: int) -> Bitmap:
        # Figure 3.8 shifts once more here, which would mark the wrong messages.
        self._supersede(self._last_commit, number)
        self._last_commit = number
        return Bitmap(self._bits)

    def _supersede(self, older: int, number: int) -> None:
        self._bits, self._base = self._shift(self._bits, number - self._base), number
        if older:
            self._bits |= self._shift(1, number - older - 1)


class OperationObserver[K: Hashable, V]:
    """Applies one sender's operations to `state`, only when a commit is delivered."""

    def __init__(self) -> None:
        self.state: dict[K, V] = {}
        self._pending: dict[K, V] = {}

    def update(self, item: K, value: V) -> None:
        """Handle a delivered update."""
        self._pending[item] = value

    def commit(self) -> None:
        """Handle a delivered commit, which also completes the operations whose commits were purged."""
        self.state.update(self._pending)
        self._pending.clear()

    def abort(self) -> None:
        """Discard the unfinished operation of a sender that has failed."""
        self._pending.clear()


class ReplicaAnnotator(_Annotator[MessageId]):
    """Finds the updates that were overwritten before any read, in a totally ordered stream.

    Concurrent senders cannot know the order of their updates, so a replica reports them afterwards on any
    message that it sends. It lists identifiers, because a replica that skips messages cannot count positions.
    """

    def __init__(self, horizon: int = BITMAP_BITS) -> None:
        super().__init__(horizon)
        self._overwritten: deque[MessageId] = deque(maxlen=horizon)

    def on_update(self, item: Hashable, message_id: MessageId) -> None:
        """Handle a delivered message whose only effect is to overwrite an item."""
        if previous := self._latest.pop(item, None):
            self._overwritten.append(previous)
        self._remember(item, message_id)

    def on_read(self, item: Hashable) -> None:
        """Handle a delivered request that reads an item; the update that it reads never becomes obsolete."""
        self._latest.pop(item, None)

    def overwritten(self) -> Enumeration:
        """Annotate this replica's next message."""
        return Enumeration(tuple(self._overwritten))
