"""The receiving side of one range transfer: fetches chunks and passes them to the scan thread.

Invariants:

- Chunks arrive in sequence; a new connection resumes at the first missing one.
- A flow control window bounds the bytes that are in flight or not yet imported.
- Every message is acknowledged at once, since the sender measures the link by that.
- The receiver submits at most one verdict: `Ready` once the main engine holds all ranges, or `DropChange`,
  which aborts the move if the engine refuses, memory is short, the backlog exceeds `copy_bytes` or the sender
  stays unreachable.
"""

from collections import deque

from crescando.compute.statement.load_steps import LoadStep
from crescando.process import earliest
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.codec import decode
from crescando.roles.protocol.loads import LateChunk
from crescando.roles.protocol.migration import (
    CopyProgress,
    FetchParts,
    Fragment,
    RetainedOutcomes,
    TransferHeader,
    TransferId,
    TransferPart,
)
from crescando.roles.storage.bulk.migration_worker import Chunk, ImportChunks, ShadowState
from crescando.roles.storage.bulk.staging import step_of
from crescando.routing.control import DropChange, Ready
from crescando.types import ProcessId, Scope

RETRY_S = 0.1
"""Delay before repeating a fetch from a sender that does not know the transfer yet."""


class IncomingTransfer:
    """One range transfer that this process receives.

    Attributes
    ----------
    scope, missing : Scope
        The ranges that the receiver must hold, and those that it lacked when the ring change began.
    has_begun : bool
        Whether the step that opens its shadow engine has been queued.
    has_verdict : bool
        Whether `verdict` has returned a message.
    is_ready : bool
        Whether its `Ready` message is in the log.
    retry_at_s : float or None
        When to repeat the fetch.
    """

    def __init__(
        self,
        transfer_id: TransferId,
        sender: ProcessId,
        receiver: ProcessId,
        scope: Scope,
        missing: Scope,
        limits: StorageLimits,
    ) -> None:
        self.transfer_id = transfer_id
        self.sender = sender
        self.receiver = receiver
        self.scope = scope
        self.missing = missing
        self.has_begun = False
        self.is_summarizing = False
        """Whether the first fetch must wait for the sums of the former rows."""
        self.has_verdict = self.is_ready = False
        self.retry_at_s: float | None = None
        self._limits = limits
        self._next = 0
        self._head: TransferHeader | None = None
        self._state: ShadowState | None = None
        self._to_import: deque[Chunk] = deque()
        self._late: deque[LoadStep] = deque()
        self._pending_sizes: deque[int] = deque()
        """The size of each chunk that has arrived and is not yet imported."""
        self._pending_bytes = 0
        self._n_imported = 0
        self._is_last_imported = False
        self._fragments = bytearray()
        """What has arrived of the next chunk on this connection."""
        self._arrived_bytes = 0
        self._disconnected_s: float | None = None
        self._began_s = 0.0

    @property
    def needs_connection(self) -> bool:
        """Whether it needs a connection to the sender."""
        return self.has_begun and bool(self.missing) and not self.is_ready

    @property
    def has_all_chunks(self) -> bool:
        """Whether every chunk has arrived."""
        return not self.missing or (self._head is not None and self._next == self._head.n_parts)

    # Exchange with the sender.

    def begin(self, now_s: float) -> None:
        """Start the transfer: the sender holds all missing ranges from this log position on."""
        self.has_begun = True
        self._began_s = now_s
        self._disconnected_s = now_s

    def on_connected(self) -> FetchParts:
        """Return the request that starts or resumes the transfer."""
        self._disconnected_s = None
        self._fragments.clear()
        return self.fetch()

    def on_disconnected(self, now_s: float) -> None:
        """Start the timeout for reaching the sender."""
        self.retry_at_s = None
        if self._disconnected_s is None:
            self._disconnected_s = now_s

    def fetch(self) -> FetchParts:
        """Return a request that acknowledges the received chunks and grants credit for more."""
        self.retry_at_s = None
        credit = max(0, self._limits.copy_window_bytes - self._pending_bytes)
        held = self._state.sums if self._state is not None and self._head is None else None
        return FetchParts(self.transfer_id, self._next, credit, len(self._fragments), held)

    def on_unknown(self, now_s: float) -> None:
        """Schedule a retry, because the sender has not reached the transfer's log position."""
        self.retry_at_s = now_s + RETRY_S

    def on_head(self, head: TransferHeader) -> None:
        """Record the size of the transfer."""
        self._head = head

    def on_chunk(self, chunk: TransferPart) -> RetainedOutcomes | None:
        """Accept the next chunk or fragment, and return its write outcomes if it has any.

        A duplicate is ignored; a gap raises `ValueError`.
        """
        if self._head is None or chunk.number > self._next:
            raise ValueError(f"received chunk {chunk.number}, expected chunk {self._next}")
        if chunk.number < self._next:
            return None
        if isinstance(chunk.content, Fragment):
            self._fragments += chunk.content.data
            return self.on_chunk(self._assemble()) if chunk.content.is_last else None
        self._next += 1
        self._arrived_bytes += chunk.n_bytes
        if isinstance(chunk.content, RetainedOutcomes):
            return chunk.content
        if isinstance(chunk.content, LateChunk):
            self._take_late(chunk.content)
            return None
        self._to_import.append(chunk.content)
        self._pending_sizes.append(chunk.n_bytes)
        self._pending_bytes += chunk.n_bytes
        return None

    def _assemble(self) -> TransferPart:
        encoded, self._fragments = bytes(self._fragments), bytearray()
        chunk = decode(encoded)
        if not isinstance(chunk, TransferPart) or isinstance(chunk.content, Fragment):
            raise ValueError(f"the fragments of chunk {self._next} contain another message")
        return chunk

    def _take_late(self, late: LateChunk) -> None:
        if late.payload:
            step = step_of(late.entry, late.sender, late.number, late.position, (), late.payload)
            # A malformed chunk fails on every replica, so it can be skipped.
            if isinstance(step, LoadStep):
                self._late.append(step)

    # Exchange with the scan thread.

    @property
    def wants_import(self) -> bool:
        """Whether the shadow engine is open and has chunks, or the end of the transfer, to receive."""
        if self._state is None or self.has_verdict or self._is_last_imported or not self.missing:
            return False
        return bool(self._to_import) or self.has_all_chunks

    def take_import(self) -> ImportChunks:
        """Return the received chunks as work for the scan thread."""
        chunks, late = tuple(self._to_import), tuple(self._late)
        self._to_import.clear()
        self._late.clear()
        self._is_last_imported = self.has_all_chunks
        return ImportChunks(self.transfer_id, chunks, self._is_last_imported, late)

    def on_state(self, state: ShadowState) -> bool:
        """Record the shadow engine's progress, and return whether to send a fetch."""
        self._state = state
        if self.is_summarizing and state.sums is not None:
            self.is_summarizing = False
            return True
        freed = state.n_imported - self._n_imported
        self._n_imported = state.n_imported
        for _ in range(freed):
            self._pending_bytes -= self._pending_sizes.popleft()
        return freed > 0 and not self.has_all_chunks

    def verdict(
        self, now_s: float, *, is_full: bool, has_former_rows: bool = False
    ) -> Ready | DropChange | None:
        """Return `Ready` or `DropChange` to submit to the log, at most once."""
        if self.has_verdict:
            return None
        if self._state is not None and self._state.is_held and not (is_full and self.missing):
            self.has_verdict = True
            return Ready(self.transfer_id.change, self.transfer_id.number)
        reason = self._abort_reason(now_s, is_full, has_former_rows)
        if reason:
            self.has_verdict = True
            is_unreachable = self._deadline_s is not None and now_s >= self._deadline_s
            return DropChange(
                self.transfer_id.change,
                f"{self.receiver} aborted the transfer from {self.sender}: {reason}",
                self.sender if is_unreachable else None,
            )
        return None

    def _abort_reason(self, now_s: float, is_full: bool, has_former_rows: bool) -> str:
        if self._state is not None and self._state.refusal:
            return self._state.refusal
        if is_full and self.has_begun and self.missing:
            if has_former_rows:
                return f"{self.receiver} needs the memory of its outdated rows, and will fetch all rows"
            # Running out of memory would also lose the ranges that it already serves.
            return (
                f"{self.receiver} is above its memory watermark; move less data to it, or raise "
                "storage.memory_bytes"
            )
        waiting = self._pending_bytes + (0 if self._state is None else self._state.log_bytes)
        if waiting > self._limits.copy_bytes:
            return (
                f"{waiting:,} bytes are waiting to be executed, above the limit of "
                f"{self._limits.copy_bytes:,} (storage.copy_bytes); move less data at once, or reduce "
                "writes during the move"
            )
        if self._deadline_s is not None and now_s >= self._deadline_s:
            return f"no connection to the sender for {self._limits.copy_patience_s:g} s"
        return ""

    @property
    def _deadline_s(self) -> float | None:
        """When to abort for lack of a connection."""
        if self._disconnected_s is None or not self.needs_connection or self.has_all_chunks:
            return None
        return self._disconnected_s + self._limits.copy_patience_s

    @property
    def wake_at_s(self) -> float | None:
        """The time of the next retry or timeout."""
        if self.has_verdict or not self.needs_connection:
            return None
        return earliest(self._deadline_s, self.retry_at_s)

    def progress(self, now_s: float) -> CopyProgress:
        state, head = self._state, self._head
        stage, blocker = self._stage
        rows = 0 if state is None else state.n_rows
        return CopyProgress(
            self.transfer_id,
            self.sender,
            self.receiver,
            self.scope,
            stage,
            blocker,
            0 if head is None else head.n_rows,
            0 if head is None else head.n_bytes,
            rows,
            self._arrived_bytes,
            rows / (now_s - self._began_s) if now_s > self._began_s and self.has_begun else 0.0,
            0 if state is None else state.log_bytes,
        )

    @property
    def _stage(self) -> tuple[str, str]:
        """The stage of the transfer and what blocks it, for progress reports."""
        if self._state is not None and self._state.is_held:
            return "ready", "" if self.has_verdict else "the other transfers of this change"
        if not self.has_begun:
            return "queued", f"{self.sender} has not yet received the range from an earlier change"
        if not self.missing:
            return "queued", "an earlier change is transferring the range"
        if self.has_all_chunks:
            return "catching up", ""
        if self._disconnected_s is not None:
            return "connecting", f"no connection to {self.sender}"
        if self.is_summarizing:
            return "connecting", f"{self.receiver} is hashing the rows that it has kept"
        if self._head is None:
            return "connecting", f"{self.sender} has not reached this log position"
        return "copying", ""
