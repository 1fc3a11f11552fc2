"""Out-of-band messages that transfer key ranges between storage processes (RB13 §6.4) and report progress.

The receiver requests numbered parts, so a transfer resumes where it stopped after a lost connection. The
receiver's credit limits the bytes in flight. A part that would occupy the link for long is sent in fragments.
"""

from typing import NamedTuple

import msgspec

from crescando.engine.base import BucketSums, EncodedChunk, Failed, StaleBuckets, TransferChunk
from crescando.engine.write_results import Written
from crescando.roles.protocol.loads import LateChunk
from crescando.routing.control import MessageId
from crescando.types import ProcessId, Scope


class TransferId(NamedTuple):
    """A range transfer's id: the message that began the ring change, and the transfer's number in it."""

    change: MessageId
    number: int


class RetainedOutcomes(msgspec.Struct, frozen=True, array_like=True, tag="outcomes"):
    """The retained outcomes of one client's writes to a range, which move with its rows."""

    client: ProcessId
    written: tuple[Written, ...]
    failed: tuple[Failed, ...]

    @property
    def n_bytes(self) -> int:
        """The approximate size in memory."""
        return sum(each.n_bytes for each in self.written) + 256 * len(self.failed)


class FetchParts(msgspec.Struct, frozen=True, array_like=True, tag="fetch-parcels"):
    """The receiver has all before byte `offset` of part `next`, and allows `credit` bytes in flight."""

    copy: TransferId
    next: int
    credit: int
    offset: int = 0
    held: BucketSums | None = None
    """The rows that it has from before a restart; sent until the first `TransferHeader` has arrived."""


class TransferHeader(msgspec.Struct, frozen=True, array_like=True, tag="copy-head"):
    """The sender's first message about a transfer on a connection, with the total to fetch."""

    copy: TransferId
    n_parts: int
    n_rows: int
    n_bytes: int


class Fragment(msgspec.Struct, frozen=True, array_like=True, tag="fragment"):
    """The next bytes of an encoded `TransferPart`."""

    data: bytes
    is_last: bool

    @property
    def n_bytes(self) -> int:
        """The size of its data."""
        return len(self.data)


class TransferPart(msgspec.Struct, frozen=True, array_like=True, tag="parcel"):
    """One numbered part of a transfer: write outcomes, rows or a load chunk, or a fragment of the part."""

    copy: TransferId
    number: int
    content: RetainedOutcomes | TransferChunk | EncodedChunk | StaleBuckets | LateChunk | Fragment

    @property
    def n_bytes(self) -> int:
        """The approximate size in memory."""
        return self.content.n_bytes


class TransferUnknown(msgspec.Struct, frozen=True, array_like=True, tag="copy-unknown"):
    """The process does not know the transfer, being behind or ahead in the log. The receiver retries."""

    copy: TransferId


class ProgressRequest(msgspec.Struct, frozen=True, array_like=True, tag="ask-copies"):
    """A client asks a storage process for the progress of its incoming and outgoing transfers."""

    request: int


class CopyProgress(msgspec.Struct, frozen=True, array_like=True):
    """The progress of one range transfer.

    Attributes
    ----------
    stage : str
        ``queued`` (the sender does not hold the range yet), ``connecting``, ``copying``, ``catching up`` or
        ``ready``. A sender reports ``sending`` instead of the last three.
    blocker : str
        What the transfer is waiting for, if anything.
    n_rows, n_bytes : int
        The total to transfer; 0 while unknown.
    rows, bytes : int
        The amount received or, for a sender, sent.
    rows_s : float
        The average number of rows per second.
    log_bytes : int
        The size of the buffered writes that remain to be replayed.
    """

    copy: TransferId
    sender: ProcessId
    receiver: ProcessId
    scope: Scope
    stage: str
    blocker: str
    n_rows: int
    n_bytes: int
    rows: int
    bytes: int
    rows_s: float
    log_bytes: int


class ProgressReply(msgspec.Struct, frozen=True, array_like=True, tag="copies-told"):
    """The reply to `ProgressRequest`."""

    request: int
    incoming: tuple[CopyProgress, ...]
    outgoing: tuple[CopyProgress, ...]
