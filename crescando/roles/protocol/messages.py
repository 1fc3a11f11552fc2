"""Out-of-band messages between clients, storage processes and supervisors.

They include inquiries about results, reads that bypass the log, and heartbeats. Everything that changes data
or configuration goes through the log instead (RB13 §3.2). A reply repeats the `request` number of its
request.
"""

from typing import Annotated

import msgspec

from crescando.engine.base import Failed, Partials, Results, Rows
from crescando.engine.write_results import Written
from crescando.process import NO_USAGE, Usage
from crescando.roles.protocol.pins import PinCommand, PinId, PinResponse
from crescando.roles.protocol.requests import Explanation
from crescando.routing.batch import Delivery
from crescando.routing.events import Event
from crescando.types import KeyRange, Number, ProcessId, Scope

Numbers = Annotated[tuple[Number, ...], msgspec.Meta(max_length=1 << 20)]
"""Operation numbers. The limit is far above what flow control lets a client have in flight."""

ColumnIds = Annotated[tuple[int, ...], msgspec.Meta(max_length=1 << 16)]


class Attach(msgspec.Struct, frozen=True, array_like=True, tag="attach"):
    """A client's first message on a connection to a storage process, which then sends it results."""


class OutcomesAck(msgspec.Struct, frozen=True, array_like=True, tag="answered"):
    """The client has the outcomes of all operations up to a number, so the outcome cache may drop them."""

    upto: Number


class CancelReads(msgspec.Struct, frozen=True, array_like=True, tag="forget"):
    """The client no longer waits for these reads, so they need not be executed."""

    numbers: Numbers


class PageCredit(msgspec.Struct, frozen=True, array_like=True, tag="taken"):
    """The client has consumed pages of long results, so that as many more may be sent; see
    `roles.storage.outbox`.
    """

    pages: int


class Inquire(msgspec.Struct, frozen=True, array_like=True, tag="inquire"):
    """Asks a replica about operations whose outcomes the client lacks."""

    inquiry: int
    numbers: Numbers


class Queued(msgspec.Struct, frozen=True, array_like=True):
    """An operation that has been delivered to a replica but not yet executed."""

    number: int
    scope: Scope
    is_write: bool


class InquiryReply(msgspec.Struct, frozen=True, array_like=True, tag="inquired"):
    """The reply to `Inquire`. Operations that it omits were answered earlier or never delivered here.

    A `queued` write will be reported for every owned range, whatever its scope, and a `queued` read for its
    scope. `failed` lists writes that every replica refused.
    """

    inquiry: int
    queued: tuple[Queued, ...]
    written: tuple[Written, ...]
    failed: tuple[Failed, ...] = ()


class ReadReplica(msgspec.Struct, frozen=True, array_like=True, tag="read-replica"):
    """Requests one replica's current rows of a key range. The reply is `Results` with the number
    ``-request``.
    """

    request: Number
    table: int
    key_range: KeyRange
    columns: ColumnIds


class ReadBasic(msgspec.Struct, frozen=True, array_like=True, tag="read-basic"):
    """A client's basic reads for one storage process, each with the scope to answer.

    Attributes
    ----------
    reads : Delivery
        Numbered in the client's out-of-band sequence. Its log positions are unused.
    seen : int
        The highest log position that the session has observed. The results must not be older.
    config_position : int
        The position of the Config by which the client chose this process.
    """

    reads: Delivery
    seen: int
    config_position: int


class BasicRefused(msgspec.Struct, frozen=True, array_like=True, tag="basic-refused"):
    """Basic reads that this storage process will not answer, although another may.

    Attributes
    ----------
    is_busy : bool
        Whether the process is overloaded or lagging, so that the client should avoid it for a while.
    config : bytes
        The Config after `position` if the client's is out of date, otherwise empty.
    """

    numbers: tuple[int, ...]
    reason: str
    is_busy: bool = False
    position: int = -1
    config: bytes = b""


class Explain(msgspec.Struct, frozen=True, array_like=True, tag="explain"):
    """Requests a storage process's plan for an operation, which is encoded by `compute.statement.shape`."""

    request: int
    shape: bytes
    parameters: bytes


class ExplainReply(msgspec.Struct, frozen=True, array_like=True, tag="explains"):
    """The reply to `Explain`."""

    request: int
    explanation: Explanation


SIZE_RANGES_MAX = 1024
"""Maximum number of ranges measured after one cycle; each inspects the rows of a key range."""


class SizeRequest(msgspec.Struct, frozen=True, array_like=True, tag="weigh"):
    """Asks a storage process for the current size of key ranges.

    If it `precedes_split`, the process also prepares to split its ranges into these.
    """

    request: int
    ranges: Scope
    precedes_split: bool = False


class SizeReply(msgspec.Struct, frozen=True, array_like=True, tag="weighs"):
    """The reply to `SizeRequest`: (rows, bytes) per range, or empty if too many ranges were requested.

    The reply to a request without ranges has the `room`: the bytes of rows that fit before the process is
    full, or None without a limit.
    """

    request: int
    sizes: tuple[tuple[int, int], ...]
    room: int | None = None


class PinRequest(msgspec.Struct, frozen=True, array_like=True, tag="ask-pinned"):
    """A request about a pinned snapshot; see `roles.storage.bulk.pins`."""

    request: int
    question: PinCommand


class PinReply(msgspec.Struct, frozen=True, array_like=True, tag="pin-answered"):
    """The reply to `PinRequest`."""

    request: int
    answer: PinResponse


PINNED_NUMBERS = 1 << 48
"""The first number of a client's reads of pins, which distinguishes them from reads that need a lease."""


class ReadPinned(msgspec.Struct, frozen=True, array_like=True, tag="read-pinned"):
    """A client's ordinary reads of a pin for one storage process, each with the scope to answer.

    The reply is `Results` with negated numbers, or one `PinReply` with the first number that refuses all.
    """

    pin: PinId
    reads: Delivery


class Retire(msgspec.Struct, frozen=True, array_like=True, tag="retire"):
    """Asks a standby storage process or a supervisor to leave the cluster and stop.

    The receiver's decoder sets `denial` if the sender is not an administrator.
    """

    request: int
    denial: str = ""


class RetireRefused(msgspec.Struct, frozen=True, array_like=True, tag="retires"):
    """Refuses `Retire`. A process that leaves sends no reply."""

    request: int
    refusal: str


class Watch(msgspec.Struct, frozen=True, array_like=True, tag="watch"):
    """Requests a supervisor's events after a log position, or all for -1; see `roles.supervisor.history`."""

    request: int
    after: int


class WatchReply(msgspec.Struct, frozen=True, array_like=True, tag="watched"):
    """The reply to `Watch`, sent as soon as there is something to report.

    Attributes
    ----------
    since : int
        The supervisor has no events up to this position. If `Watch.after` was lower, the client has missed
        some.
    upto : int
        The events are complete up to this position, which the next request passes as `after`.
    events : tuple of Event
        In log order.
    """

    request: int
    since: int
    upto: int
    events: tuple[Event, ...]


class Ping(msgspec.Struct, frozen=True, array_like=True, tag="ping"):
    """A heartbeat. A supervisor's ping to a client also lists the supervisors and storage processes."""

    sent_s: float
    supers: tuple[ProcessId, ...] = ()
    storages: tuple[ProcessId, ...] = ()


class Pong(msgspec.Struct, frozen=True, array_like=True, tag="pong"):
    """The reply to `Ping`, whose time it echoes."""

    sent_s: float
    is_full: bool = False
    """Whether the storage process is above its memory watermark."""
    usage: Usage = NO_USAGE
    moves_rows: bool = False
    """Whether a transfer, a load or a long result may be filling its link."""
    is_working: bool = False
    """Whether the storage process delays its confirmations for work that it is executing."""
    cycle_s: float = 0.0
    """The CPU time of its running cycle so far; see `roles.storage.activity`."""


LONG_BYTES = 1 << 20
"""Results up to this size bypass flow control, unless they are pages of a longer result."""


def is_long(results: Results) -> bool:
    """Return whether results are subject to flow control, so that the client must reply with `PageCredit`."""
    pages: tuple[Rows | Partials, ...] = (*results.rows, *results.partials)
    n_bytes = 0
    for page in pages:
        if page.part or page.has_more:
            return True
        n_bytes += page.n_bytes
    if pages and (results.written or results.failed):
        n_bytes += msgspec.structs.replace(results, rows=(), partials=()).n_bytes
    return n_bytes > LONG_BYTES
