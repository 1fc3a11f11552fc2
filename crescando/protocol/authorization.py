"""Which role may say what to which role: what is not listed here is refused.

Rules of the file: a table and nothing else. It is read where bytes become
messages (`wire.decoder_for`), so that what may not come is never built. A new
kind of message travels once it stands in the union of `wire` *and* here.

What takes the right to administer the cluster, and what becomes of it without.

A client has the right by its certificate (`transport.identity.ADMINISTRATOR`). Whoever reads and writes
tables may make and drop them too, since it can empty them as well; but who holds which range and who
orders is a matter of all tables and all clients, and no operation on rows can do as much harm.

Rules of the file: nothing is dropped here. What comes from a client without the right goes on with
why it is refused, so that whoever is asked answers with that: an ordered message in its own place,
alike at every router. It is looked at where bytes become messages (`wire.decoder_for`), so a sender
cannot leave it out, and whoever marks a message so itself denies only itself.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from crescando.consensus.multipaxos.messages import (
    Accept,
    Accepted,
    Canvass,
    CanvassReply,
    Decided,
    Fetch,
    Heartbeat,
    HeartbeatReply,
    Nack,
    Petition,
    Prepare,
    Promise,
    Removed,
    Snapshot,
)
from crescando.engine.base import Results
from crescando.errors import RemoteProtocolError
from crescando.protocol.discovery import (
    NODE,
    AskStartup,
    ChangeRouters,
    Describe,
    Described,
    FileContent,
    ReadFile,
    Recover,
    Recovering,
    RoutersChanged,
    Startup,
)
from crescando.protocol.loads import AskStaged, Bring, Brought, Lack, StagedTold, Unknown
from crescando.protocol.messages import (
    Answered,
    AskPinned,
    Attach,
    BasicRefused,
    Explain,
    Explains,
    Forget,
    Inquire,
    Inquired,
    PinAnswered,
    Ping,
    Pong,
    ReadBasic,
    ReadReplica,
    Retire,
    Retires,
    Taken,
    Watch,
    Watched,
    Weigh,
    Weighs,
)
from crescando.protocol.migration import AskCopies, CopiesTold, CopyHead, CopyUnknown, FetchParcels, Parcel
from crescando.routing.batch import CONFIG, Submission, fault_of, offsets_of
from crescando.routing.control import (
    AbortLoad,
    AddColumn,
    BeginLoad,
    CloseLoad,
    CommitLoad,
    CreateTable,
    Denied,
    DropColumn,
    DropTable,
    ExpireLoad,
    HaveLoad,
    Join,
    Leave,
    Pin,
    PublishLoad,
    Ready,
    RenewLoad,
    SealLoad,
    Suspect,
    Sync,
    Trust,
    encode_message,
)
from crescando.routing.ecast.messages import (
    ConfigRequest,
    ConfigState,
    Confirm,
    Deliver,
    DeliverRead,
    Expelled,
    Fenced,
    Hello,
    Inject,
    Lease,
    LeaseRequest,
    Outdated,
    Pulse,
    Quorum,
    ReadRefused,
    Resume,
    Route,
    Routers,
    Stable,
    StableUpTo,
    Welcome,
)
from crescando.routing.headroom import ReportHeadroom
from crescando.routing.rubberband.messages import decode_message
from crescando.types import ProcessId

ASKED = (ChangeRouters, Recover, Retire)
"""What only administrators ask of a process."""

FREE = (
    Join,
    Leave,
    # Tables, and what is read and loaded of them.
    CreateTable,
    DropTable,
    AddColumn,
    DropColumn,
    BeginLoad,
    RenewLoad,
    CloseLoad,
    CommitLoad,
    SealLoad,
    PublishLoad,
    AbortLoad,
    Pin,
    # No client may order these whatever its right: the order says who may.
    ExpireLoad,
    HaveLoad,
    Ready,
    ReportHeadroom,
    Suspect,
    Sync,
    Trust,
)
"""What is ordered without the right; all other configuration messages take it."""


def without_right(message: Any, denial: str) -> Any:
    """Give what a message becomes that comes from a client without the right to administer.

    Parameters
    ----------
    message : wire message
    denial : str
        Why it has none.
    """
    if isinstance(message, ASKED):
        return msgspec.structs.replace(message, denial=denial)
    if isinstance(message, Route) and message.submission.has_config:
        return Route(_without_orders(message.submission, denial))
    return message


def _without_orders(batch: Submission, denial: str) -> Submission:
    """Put the denial in the place of orders that take the right."""
    if fault_of(batch):
        # Its payloads cannot be told apart; the router refuses all of it.
        return batch
    kinds = batch.kind.tolist()
    payloads = [batch.payload_of(index) for index in range(len(batch))]
    denied = [index for index, kind in enumerate(kinds) if kind == CONFIG and not _is_free(payloads[index])]
    if not denied:
        return batch
    answer = encode_message(Denied(denial))
    for index in denied:
        payloads[index] = answer
    return msgspec.structs.replace(
        batch, payload=b"".join(payloads), payload_offsets=offsets_of([len(payload) for payload in payloads])
    )


def _is_free(payload: bytes) -> bool:
    try:
        return isinstance(decode_message(payload), FREE)
    except RemoteProtocolError:
        # No message at all: the order refuses it, and says what it is not.
        return True


CLIENT, STORAGE, SUPER, ROUTER = "client", "storage", "super", "router"

ROLES = (ROUTER, STORAGE, SUPER, CLIENT, NODE)
"""Every role there is; no other one gets a certificate or a session."""

_TO_THE_ORDER = (Hello, Resume, Route, Fenced, Confirm, ConfigRequest)
_FROM_THE_ORDER = (
    Welcome,
    Routers,
    Deliver,
    DeliverRead,
    Stable,
    Pulse,
    Expelled,
    Outdated,
    ConfigState,
    ReadRefused,
    Quorum,
)

PERMITS: Mapping[tuple[str, str], tuple[type, ...]] = {
    (ROUTER, ROUTER): (
        Accept,
        Accepted,
        Canvass,
        CanvassReply,
        Decided,
        Fetch,
        Heartbeat,
        HeartbeatReply,
        Nack,
        Petition,
        Prepare,
        Promise,
        Removed,
        Snapshot,
        StableUpTo,
    ),
    (ROUTER, CLIENT): _FROM_THE_ORDER,
    (ROUTER, STORAGE): (*_FROM_THE_ORDER, Lease),
    (ROUTER, SUPER): _FROM_THE_ORDER,
    (CLIENT, ROUTER): (*_TO_THE_ORDER, Inject),
    (STORAGE, ROUTER): (*_TO_THE_ORDER, LeaseRequest),
    (SUPER, ROUTER): _TO_THE_ORDER,
    (CLIENT, STORAGE): (
        Answered,
        AskCopies,
        AskPinned,
        AskStaged,
        Attach,
        Bring,
        Explain,
        Forget,
        Inquire,
        Ping,
        ReadBasic,
        ReadReplica,
        Retire,
        Taken,
        Unknown,
        Weigh,
    ),
    (STORAGE, CLIENT): (
        BasicRefused,
        Brought,
        CopiesTold,
        Explains,
        Inquired,
        Lack,
        PinAnswered,
        Pong,
        ReadRefused,
        Results,
        Retires,
        StagedTold,
        Weighs,
    ),
    (STORAGE, STORAGE): (Bring, CopyHead, CopyUnknown, FetchParcels, Lack, Parcel, Unknown),
    (SUPER, STORAGE): (Ping, Weigh),
    (STORAGE, SUPER): (Pong, Weighs),
    (SUPER, CLIENT): (Ping, Retires, Watched),
    (CLIENT, SUPER): (Pong, Retire, Watch),
    (SUPER, SUPER): (Ping, Pong),
    (CLIENT, NODE): (ChangeRouters, Describe, Recover),
    (NODE, CLIENT): (Described, Recovering, RoutersChanged),
    (NODE, NODE): (AskStartup, Describe, Described, FileContent, ReadFile, Startup),
}
"""What may travel, by sender's and receiver's role; pairs that are not here have no session."""

SENDERS: Mapping[type, Callable[[Any], ProcessId]] = {
    Accept: lambda message: message.ballot.node,
    Prepare: lambda message: message.ballot.node,
    Heartbeat: lambda message: message.ballot.node,
    Deliver: lambda message: message.ballot.node,
    DeliverRead: lambda message: message.ballot.node,
    Pulse: lambda message: message.ballot.node,
    Route: lambda message: message.submission.sender,
    Inject: lambda message: message.reads.sender,
    ReadBasic: lambda message: message.reads.sender,
    Results: lambda message: message.process,
    Explains: lambda message: message.explanation.process,
}
"""Whom a message names as the one that sends it; it must be the peer of the session (RB13 §5.2)."""
