"""The sending side of one range transfer: streams a range snapshot as the receiver grants credit.

Invariants:

- Chunks are numbered in this order: write outcomes, load chunks that belong in the snapshot but arrived after
  it was taken, `StaleBuckets` if the receiver has former rows, and the snapshot's own chunks. A number
  always denotes the same content.
- The bytes in flight exceed the receiver's credit by at most one chunk, and stay within the `SendWindow`.
- Nothing is sent twice on one connection.
"""

from collections import deque
from collections.abc import Iterator, Sequence

from crescando.engine.base import BucketSums
from crescando.roles.protocol.codec import encode
from crescando.roles.protocol.migration import (
    CopyProgress,
    FetchParts,
    Fragment,
    RetainedOutcomes,
    TransferHeader,
    TransferId,
    TransferPart,
)
from crescando.roles.storage.bulk.migration_worker import ExportChunks, ExportedChunks, SnapshotTaken
from crescando.roles.storage.bulk.send_window import SendWindow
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
        self._held: BucketSums | None = None
        self.late: Sequence[PendingChunk] = ()
        self._next: int | None = None
        """The number of the next chunk to queue; None until the first fetch on this connection."""
        self._queue: deque[TransferPart] = deque()
        self._encoded = b""
        """The first queued chunk, if it is being sent in fragments, of which `_offset` bytes have left."""
        self._offset = 0
        self._window = SendWindow()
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
        self._queue.clear()
        self._encoded, self._window = b"", SendWindow()
        self._offset = self._credit = 0
        self._is_head_sent = False

    def on_snapshot(self, snapshot: SnapshotTaken, outcomes: Sequence[RetainedOutcomes]) -> None:
        """Record the snapshot, and the write outcomes that are sent before it."""
        self._snapshot, self._preamble = snapshot, (*outcomes, *self.late)

    def on_fetch(self, fetch: FetchParts, now_s: float) -> None:
        """Process an acknowledgement with new credit; raises `ValueError` if it covers unsent chunks."""
        self._held = self._held or fetch.held
        if self._next is None:
            self._next = fetch.next
        elif fetch.next > self._next:
            raise ValueError(f"the receiver acknowledged {fetch.next} chunks, but {self._next} were sent")
        self._window.on_acknowledged((fetch.next, fetch.offset), now_s)
        self._credit = fetch.credit

    def messages(self, now_s: float) -> Iterator[TransferHeader | TransferPart]:
        """Yield the header, and as much of the available chunks as may be sent now."""
        snapshot = self._snapshot
        if snapshot is None or self._next is None:
            return
        if not self._is_head_sent:
            self._is_head_sent = True
            yield TransferHeader(self.transfer_id, self._n_chunks, snapshot.n_rows, snapshot.n_bytes)
        while self._next < len(self._preamble):
            content = self._preamble[self._next]
            if isinstance(content, PendingChunk):
                if content.content is None:
                    # This process is still fetching the chunk itself.
                    break
                self._enqueue(TransferPart(self.transfer_id, self._next, content.content))
            else:
                self._enqueue(TransferPart(self.transfer_id, self._next, content))
        window = self._window
        while self._queue and self._has_credit and window.room_bytes >= window.message_bytes:
            yield self._next_message(now_s)

    def _next_message(self, now_s: float) -> TransferPart:
        """Take the first queued chunk, or its next fragment if the window is too small for it."""
        part, bytes_max = self._queue[0], self._window.message_bytes
        if self._encoded or part.n_bytes > bytes_max:
            self._encoded = self._encoded or encode(part)
            data = self._encoded[self._offset : self._offset + bytes_max]
            self._offset += len(data)
            part = TransferPart(part.copy, part.number, Fragment(data, self._offset == len(self._encoded)))
        end = part.number, self._offset
        if self._offset == len(self._encoded):
            self._queue.popleft()
            self._encoded, self._offset, end = b"", 0, (part.number + 1, 0)
        self._window.on_sent(end, part.n_bytes, now_s)
        return part

    @property
    def _has_credit(self) -> bool:
        return self._window.in_flight_bytes < self._credit

    @property
    def _n_chunks(self) -> int:
        assert self._snapshot is not None
        return len(self._preamble) + (self._held is not None) + self._snapshot.n_chunks

    @property
    def wants_export(self) -> bool:
        """Whether the scan thread should export more chunks of the snapshot."""
        snapshot = self._snapshot
        if snapshot is None or self._next is None or self._is_exporting:
            return False
        return len(self._preamble) <= self._next < self._n_chunks and self._export_bytes > 0

    @property
    def _export_bytes(self) -> int:
        """Exports run ahead of the window, so that sending continues during a long cycle of operations."""
        return self._credit - self._window.in_flight_bytes - sum(each.n_bytes for each in self._queue)

    def take_export(self) -> ExportChunks:
        """Return a request for as many chunks as the credit allows, and at least one."""
        assert self._next is not None
        self._is_exporting = True
        return ExportChunks(
            self.transfer_id, self._next - len(self._preamble), max(self._export_bytes, 1), self._held
        )

    def on_exported(self, exported: ExportedChunks) -> None:
        """Queue exported chunks, unless a reconnection has changed the next chunk number."""
        self._is_exporting = False
        if self._next != len(self._preamble) + exported.first:
            return
        for chunk in exported.chunks:
            if self._next >= self._n_counted:
                self._sent_rows += chunk.n_rows
                self._sent_bytes += chunk.n_bytes
                self._n_counted = self._next + 1
            self._enqueue(TransferPart(self.transfer_id, self._next, chunk))

    def _enqueue(self, chunk: TransferPart) -> None:
        self._queue.append(chunk)
        self._next = chunk.number + 1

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
        has_more = self._queue or self._next < self._n_chunks
        if has_more and not self._has_credit:
            return "sending", f"{self.receiver} is applying backpressure"
        return "sending", ""
