"""The sending side of one range transfer: streams a range snapshot as the receiver grants credit.

Invariants:

- Chunks are numbered in this order: write outcomes, load chunks that belong in the snapshot but arrived after
  it was taken, then the snapshot's own chunks. A number always denotes the same content.
- The bytes in flight exceed the receiver's credit by at most one chunk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence

from crescando.protocol.migration import CopyHead, CopyId, CopyProgress, FetchParcels, Outcomes, Parcel
from crescando.roles.storage.bulk.migration_worker import ImageTaken, Made, Make
from crescando.roles.storage.bulk.staging import Late
from crescando.types import ProcessId, Scope


class Outgoing:
    """One range transfer that this process sends.

    Attributes
    ----------
    scope, missing : Scope
        The ranges that the receiver must hold, and those that it lacks and is sent.
    has_begun : bool
        Whether the step that takes its snapshot has been queued.
    late : sequence of PendingChunk
        The load chunks that the snapshot lacks.
    """

    def __init__(
        self, copy: CopyId, sender: ProcessId, receiver: ProcessId, scope: Scope, missing: Scope
    ) -> None:
        self.copy = copy
        self.sender = sender
        self.receiver = receiver
        self.scope = scope
        self.missing = missing
        self.has_begun = False
        self._image: ImageTaken | None = None
        self._outcomes: Sequence[Outcomes | Late] = ()
        self.late: Sequence[Late] = ()
        self._next: int | None = None
        """The number of the next chunk; None until the first fetch on this connection."""
        self._on_way: deque[tuple[int, int]] = deque()
        self._on_way_bytes = 0
        self._credit = 0
        self._is_headed = False
        self._is_making = False
        self._sent_rows = self._sent_bytes = 0
        self._counted = 0
        self._began_s = 0.0

    @property
    def needs_session(self) -> bool:
        """Whether it needs a connection to the receiver."""
        return self.has_begun

    def begin(self, now_s: float) -> None:
        """Start the transfer: this process holds all missing ranges from this log position on."""
        self.has_begun = True
        self._began_s = now_s

    def end_session(self) -> None:
        """Forget the chunks in flight; the next fetch determines where to resume."""
        self._next = None
        self._on_way.clear()
        self._on_way_bytes = self._credit = 0
        self._is_headed = False

    def on_image(self, image: ImageTaken, outcomes: Sequence[Outcomes]) -> None:
        """Record the snapshot, and the write outcomes that are sent before it."""
        self._image, self._outcomes = image, (*outcomes, *self.late)

    def on_fetch(self, fetch: FetchParcels) -> None:
        """Process an acknowledgement with new credit; raises `ValueError` if it covers unsent chunks."""
        if self._next is None:
            self._next = fetch.next
        elif fetch.next > self._next:
            raise ValueError(f"the receiver acknowledged {fetch.next} chunks, but {self._next} were sent")
        while self._on_way and self._on_way[0][0] < fetch.next:
            self._on_way_bytes -= self._on_way.popleft()[1]
        self._credit = fetch.credit

    def messages(self) -> Iterator[CopyHead | Parcel]:
        """Yield the header, outcomes and late load chunks, which do not need the scan thread."""
        image = self._image
        if image is None or self._next is None:
            return
        if not self._is_headed:
            self._is_headed = True
            n_parcels = len(self._outcomes) + image.n_pieces
            yield CopyHead(self.copy, n_parcels, image.n_rows, image.n_bytes)
        while self._next < len(self._outcomes) and self._on_way_bytes < self._credit:
            content = self._outcomes[self._next]
            if isinstance(content, Late):
                if content.content is None:
                    # This process is still fetching the chunk itself.
                    break
                yield self._sent(Parcel(self.copy, self._next, content.content))
            else:
                yield self._sent(Parcel(self.copy, self._next, content))

    @property
    def wants_make(self) -> bool:
        """Whether the scan thread should export more chunks of the snapshot."""
        image = self._image
        if image is None or self._next is None or self._is_making:
            return False
        return 0 <= self._next - len(self._outcomes) < image.n_pieces and self._on_way_bytes < self._credit

    def make(self) -> Make:
        """Return a request for as many chunks as the credit allows."""
        assert self._next is not None
        self._is_making = True
        return Make(self.copy, self._next - len(self._outcomes), self._credit - self._on_way_bytes)

    def on_made(self, made: Made) -> Iterator[Parcel]:
        """Yield exported chunks to send, unless a reconnection has changed the next chunk number."""
        self._is_making = False
        if self._next != len(self._outcomes) + made.first:
            return
        for piece in made.pieces:
            if self._next >= self._counted:
                self._sent_rows += len(piece.position)
                self._sent_bytes += piece.n_bytes
                self._counted = self._next + 1
            yield self._sent(Parcel(self.copy, self._next, piece))

    def _sent(self, parcel: Parcel) -> Parcel:
        self._on_way.append((parcel.number, parcel.n_bytes))
        self._on_way_bytes += parcel.n_bytes
        self._next = parcel.number + 1
        return parcel

    def progress(self, now_s: float) -> CopyProgress:
        image = self._image
        stage, blocker = self._stage
        return CopyProgress(
            self.copy,
            self.sender,
            self.receiver,
            self.scope,
            stage,
            blocker,
            0 if image is None else image.n_rows,
            0 if image is None else image.n_bytes,
            self._sent_rows,
            self._sent_bytes,
            self._sent_rows / (now_s - self._began_s) if now_s > self._began_s and self.has_begun else 0.0,
            0,
        )

    @property
    def _stage(self) -> tuple[str, str]:
        """The stage of the transfer and what blocks it, for progress reports."""
        if not self.has_begun:
            return "queued", "this process has not yet received the range from an earlier change"
        if self._image is None:
            return "connecting", "earlier operations have not been executed yet"
        if self._next is None:
            return "connecting", f"{self.receiver} has not requested data on this connection"
        if self._next < len(self._outcomes) + self._image.n_pieces and self._on_way_bytes >= self._credit:
            return "sending", f"{self.receiver} is applying backpressure"
        return "sending", ""
