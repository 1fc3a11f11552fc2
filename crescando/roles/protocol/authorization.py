"""Which messages each role may send, and which need the administrator's right.

A client has that right through its certificate. Creating and dropping tables does not need it, because a
client that can write a table can also empty it. Changes to placement or routers affect all tables and do.

An unauthorized request is not dropped. The decoder marks it with the reason, so the sender cannot omit
the mark, and the receiver refuses it. A marked configuration message is logged as `Denied`, which all routers
refuse at the same log position.
"""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from crescando.errors import RemoteProtocolError
from crescando.process import Declaration
from crescando.roles.protocol.declarations import CLIENT, ROUTER, STORAGE, SUPER
from crescando.roles.protocol.discovery import (
    NODE,
    ChangeRouters,
    Recover,
    RemoveNode,
    Revoke,
)
from crescando.roles.protocol.messages import (
    Retire,
)
from crescando.routing.batch import CONFIG, Submission, offsets_of, submission_error
from crescando.routing.control import (
    AbortLoad,
    AddColumn,
    BeginLoad,
    CloseLoad,
    CommitLoad,
    Complain,
    CreateTable,
    Denied,
    Depart,
    Drain,
    DropColumn,
    DropTable,
    Expel,
    ExpireLoad,
    Follow,
    HaveLoad,
    Join,
    Leave,
    OpenInquiry,
    Pin,
    Publish,
    PublishLoad,
    Ready,
    Redefine,
    RenameColumn,
    RenewLoad,
    ReportDigests,
    SealLoad,
    SetCounter,
    SetLock,
    Stage,
    Suspect,
    Sync,
    Trust,
    Votes,
    decode_control,
    encode_message,
)
from crescando.routing.ecast.messages import (
    RouteRequest,
)
from crescando.routing.headroom import ReportHeadroom
from crescando.types import ProcessId

ADMIN_REQUESTS = (ChangeRouters, Recover, RemoveNode, Retire, Revoke)
"""Out-of-band requests that need the administrator's right."""

UNPRIVILEGED = (
    Join,
    Leave,
    # Schema changes, loads, pins and feeds.
    CreateTable,
    DropTable,
    AddColumn,
    DropColumn,
    Redefine,
    RenameColumn,
    SetCounter,
    SetLock,
    Stage,
    Publish,
    BeginLoad,
    RenewLoad,
    CloseLoad,
    CommitLoad,
    SealLoad,
    PublishLoad,
    AbortLoad,
    Pin,
    Follow,
    # The Config itself refuses these from any client, so the right is irrelevant.
    Complain,
    ReportDigests,
    Depart,
    Drain,
    Expel,
    ExpireLoad,
    HaveLoad,
    OpenInquiry,
    Ready,
    ReportHeadroom,
    Suspect,
    Sync,
    Trust,
    Votes,
)
"""Configuration messages that do not need the administrator's right; all others do."""


def mark_denied(message: Any, denial: str) -> Any:
    """Return a non-administrator's message, marked with the reason `denial` wherever it needs the right."""
    if isinstance(message, ADMIN_REQUESTS):
        return msgspec.structs.replace(message, denial=denial)
    if isinstance(message, RouteRequest) and message.submission.has_config:
        return RouteRequest(_deny_config_messages(message.submission, denial))
    return message


def _deny_config_messages(batch: Submission, denial: str) -> Submission:
    """Replace the configuration messages that need the right with `Denied`."""
    if submission_error(batch):
        # The submission is malformed, so the router refuses all of it.
        return batch
    kinds = batch.kind.tolist()
    payloads = [batch.payload_of(index) for index in range(len(batch))]
    denied = [
        index for index, kind in enumerate(kinds) if kind == CONFIG and not _is_unprivileged(payloads[index])
    ]
    if not denied:
        return batch
    replacement = encode_message(Denied(denial))
    for index in denied:
        payloads[index] = replacement
    return msgspec.structs.replace(
        batch, payload=b"".join(payloads), payload_offsets=offsets_of([len(payload) for payload in payloads])
    )


def _is_unprivileged(payload: bytes) -> bool:
    try:
        return isinstance(decode_control(payload), UNPRIVILEGED)
    except RemoteProtocolError:
        # A routing plug-in may understand what this module cannot decode.
        return False


ROLES = (ROUTER, STORAGE, SUPER, CLIENT, NODE)
"""The roles of a store's processes; no other role can connect to a store."""


def permits_of(declarations: Iterable[Declaration]) -> dict[tuple[str, str], tuple[type, ...]]:
    """Return the permitted messages by sender and receiver role. Other pairs get no connection."""
    permits: dict[tuple[str, str], tuple[type, ...]] = {}
    for each in declarations:
        for roles in each.roles:
            permits[roles] = (*permits.get(roles, ()), each.kind)
    return permits


def senders_of(declarations: Iterable[Declaration]) -> dict[type, Callable[[Any], ProcessId]]:
    """Return the sender checks by message: the named sender must be the connection's peer (RB13 §5.2)."""
    return {each.kind: each.sender for each in declarations if each.sender}
