"""The sending side of one range transfer: streams a range snapshot as the receiver grants credit.

Invariants:

- Chunks are numbered in this order: write outcomes, load chunks that belong in the snapshot but arrived after
  it was taken, then the snapshot's own chunks. A number always denotes the same content.
- The bytes in flight exceed the receiver's credit by at most one chunk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence

from crescando.protocol.migration import (
    CopyProgress,
    FetchParts,
    RetainedOutcomes,
    TransferHeader,
    TransferId,
    TransferPart,
)
from crescando.roles.storage.bulk.migration_worker import ExportChunks, ExportedChunks, SnapshotTaken
from crescando.roles.storage.bulk.staging import PendingChunk
from crescando.types import ProcessId, Scope


class OutgoingTransfer:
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
        self, transfer_id: TransferId, sender: ProcessId, receiver: ProcessId, scope: Scope, missing: Scope
    ) -> None:
        self.transfer_id = transfer_id
        self.sender = sender
        self.receiver = receiver
        self.scope = scope
        self.missing = missing
        self.has_begun = False
        self._snapshot: SnapshotTaken | None = None
        self._preamble: Sequence[RetainedOutcomes | PendingChunk] = ()
        """The write outcomes and late load chunks, which precede the snapshot's chunks."""
        self.late: Sequence[PendingChunk] = ()
        self._next: int | None = None
        """The number of the next chunk; None until the first fetch on this connection."""
        self._in_flight: deque[tuple[int, int]] = deque()
        self._in_flight_bytes = 0
        self._credit = 0
        self._is_head_sent = False
        self._is_exporting = False
        self._sent_rows = self._sent_bytes = 0
        self._n_counted = 0
        self._began_s = 0.0

    @property
    def needs_connection(self) -> bool:
        """Whether it needs a connection to the receiver."""
        return self.has_begun

    def begin(self, now_s: float) -> None:
        """Start the transfer: this process holds all missing ranges from this log position on."""
        self.has_begun = True
        self._began_s = now_s

    def on_disconnected(self) -> None:
        """Forget the chunks in flight; the next fetch determines where to resume."""
        self._next = None
        self._in_flight.clear()
        self._in_flight_bytes = self._credit = 0
        self._is_head_sent = False

    def on_snapshot(self, snapshot: SnapshotTaken, outcomes: Sequence[RetainedOutcomes]) -> None:
        """Record the snapshot, and the write outcomes that are sent before it."""
        self._snapshot, self._preamble = snapshot, (*outcomes, *self.late)

    def on_fetch(self, fetch: FetchParts) -> None:
        """Process an acknowledgement with new credit; raises `ValueError` if it covers unsent chunks."""
        if self._next is None:
            self._next = fetch.next
        elif fetch.next > self._next:
            raise ValueError(f"the receiver acknowledged {fetch.next} chunks, but {self._next} were sent")
        while self._in_flight and self._in_flight[0][0] < fetch.next:
            self._in_flight_bytes -= self._in_flight.popleft()[1]
        self._credit = fetch.credit

    def messages(self) -> Iterator[TransferHeader | TransferPart]:
        """Yield the header, outcomes and late load chunks, which do not need the scan thread."""
        snapshot = self._snapshot
        if snapshot is None or self._next is None:
            return
        if not self._is_head_sent:
            self._is_head_sent = True
            n_chunks = len(self._preamble) + snapshot.n_chunks
            yield TransferHeader(self.transfer_id, n_chunks, snapshot.n_rows, snapshot.n_bytes)
        while self._next < len(self._preamble) and self._in_flight_bytes < self._credit:
            content = self._preamble[self._next]
            if isinstance(content, PendingChunk):
                if content.content is None:
                    # This process is still fetching the chunk itself.
                    break
                yield self._track(TransferPart(self.transfer_id, self._next, content.content))
            else:
                yield self._track(TransferPart(self.transfer_id, self._next, content))

    @property
    def wants_export(self) -> bool:
        """Whether the scan thread should export more chunks of the snapshot."""
        snapshot = self._snapshot
        if snapshot is None or self._next is None or self._is_exporting:
            return False
        return (
            0 <= self._next - len(self._preamble) < snapshot.n_chunks and self._in_flight_bytes < self._credit
        )

    def take_export(self) -> ExportChunks:
        """Return a request for as many chunks as the credit allows."""
        assert self._next is not None
        self._is_exporting = True
        return ExportChunks(
            self.transfer_id, self._next - len(self._preamble), self._credit - self._in_flight_bytes
        )

    def on_exported(self, exported: ExportedChunks) -> Iterator[TransferPart]:
        """Yield exported chunks to send, unless a reconnection has changed the next chunk number."""
        self._is_exporting = False
        if self._next != len(self._preamble) + exported.first:
            return
        for chunk in exported.chunks:
            if self._next >= self._n_counted:
                self._sent_rows += len(chunk.position)
                self._sent_bytes += chunk.n_bytes
                self._n_counted = self._next + 1
            yield self._track(TransferPart(self.transfer_id, self._next, chunk))

    def _track(self, chunk: TransferPart) -> TransferPart:
        self._in_flight.append((chunk.number, chunk.n_bytes))
        self._in_flight_bytes += chunk.n_bytes
        self._next = chunk.number + 1
        return chunk

    def progress(self, now_s: float) -> CopyProgress:
        snapshot = self._snapshot
        stage, blocker = self._stage
        return CopyProgress(
            self.transfer_id,
            self.sender,
            self.receiver,
            self.scope,
            stage,
            blocker,
            0 if snapshot is None else snapshot.n_rows,
            0 if snapshot is None else snapshot.n_bytes,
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
        if self._snapshot is None:
            return "connecting", "earlier operations have not been executed yet"
        if self._next is None:
            return "connecting", f"{self.receiver} has not requested data on this connection"
        if (
            self._next < len(self._preamble) + self._snapshot.n_chunks
            and self._in_flight_bytes >= self._credit
        ):
            return "sending", f"{self.receiver} is applying backpressure"
        return "sending", ""
