"""The wire declarations of E-Cast: which roles may exchange each message, and how its sender is checked.

Messages that contain batches are serialised in a packed form with the same tag; see `routing.packed`.
"""

from collections.abc import Sequence
from functools import reduce
from operator import or_
from typing import Any

import msgspec

from crescando.consensus.base import Ballot
from crescando.locking.messages import LockReplies, LockReport, LockRequests
from crescando.process import Declaration
from crescando.routing.ecast.messages import (
    ConfigRequest,
    ConfigState,
    Confirm,
    Deliver,
    DeliverRead,
    Expelled,
    Fenced,
    FromLeader,
    InstanceBatch,
    Lease,
    LeaseRequest,
    Outdated,
    PathProbe,
    PathReply,
    Pulse,
    QuorumStatus,
    ReadRefused,
    RelayProgress,
    RelayRequest,
    Resume,
    RouteRequest,
    RouterHello,
    Routers,
    RouterWelcome,
    SnapshotReadRequest,
    Stable,
    StableUpTo,
    ToLeader,
)
from crescando.routing.packed import (
    PackedDelivery,
    PackedSubmission,
    pack_delivery,
    pack_submission,
    unpack_delivery,
    unpack_submission,
)
from crescando.routing.roster import Roster
from crescando.types import ProcessId


class PackedBatch(msgspec.Struct, frozen=True, array_like=True, tag="batch"):
    """The wire form of an `InstanceBatch`."""

    submissions: tuple[PackedSubmission, ...]
    roster: Roster | None = None


class _RouteRequest(msgspec.Struct, frozen=True, array_like=True, tag="route"):
    submission: PackedSubmission


class _ReadRequest(msgspec.Struct, frozen=True, array_like=True, tag="inject"):
    reads: PackedSubmission
    seen: int
    written: int


class _Deliver(msgspec.Struct, frozen=True, array_like=True, tag="deliver"):
    ballot: Ballot
    instance: int
    previous: int
    last: int
    parts: tuple[PackedDelivery, ...]


class _DeliverRead(msgspec.Struct, frozen=True, array_like=True, tag="deliver-read"):
    ballot: Ballot
    position: int
    previous: int
    parts: tuple[PackedDelivery, ...]


def pack_batch[V](value: V) -> V | PackedBatch:
    """Pack a batch; return any other value unchanged."""
    return (
        PackedBatch(tuple(map(pack_submission, value.submissions)), value.roster)
        if isinstance(value, InstanceBatch)
        else value
    )


def unpack_batch[V](value: V) -> V | InstanceBatch:
    """Reverse `pack_batch`."""
    return (
        InstanceBatch(tuple(map(unpack_submission, value.submissions)), value.roster)
        if isinstance(value, PackedBatch)
        else value
    )


def _leader(message: Deliver | DeliverRead | Pulse) -> ProcessId:
    return message.ballot.node


_TO_ROUTER = [(role, "router") for role in ("client", "storage", "super")]
_FROM_ROUTER = [(router, role) for role, router in _TO_ROUTER]
_BETWEEN_ROUTERS = [("router", "router")]

_SESSION_MESSAGES = (
    Declaration(RouterHello, [*_TO_ROUTER, *_BETWEEN_ROUTERS]),
    *(Declaration(kind, _TO_ROUTER) for kind in (Resume, Fenced, Confirm, ConfigRequest)),
    *(
        Declaration(kind, _FROM_ROUTER)
        for kind in (RouterWelcome, Routers, Stable, Expelled, Outdated, ConfigState, QuorumStatus)
    ),
    *(Declaration(kind, [("client", "router")]) for kind in (LockReport, LockRequests)),
    Declaration(LockReplies, [("router", "client")]),
    Declaration(LeaseRequest, [("storage", "router")]),
    Declaration(Lease, [("router", "storage")]),
    Declaration(ReadRefused, [*_FROM_ROUTER, ("storage", "client")]),
    Declaration(Pulse, _FROM_ROUTER, sender=_leader),
    Declaration(
        RouteRequest,
        _TO_ROUTER,
        sender=lambda m: m.submission.sender,
        form=_RouteRequest,
        pack=lambda m: _RouteRequest(pack_submission(m.submission)),
        unpack=lambda m: RouteRequest(unpack_submission(m.submission)),
    ),
    Declaration(
        SnapshotReadRequest,
        [("client", "router")],
        sender=lambda m: m.reads.sender,
        form=_ReadRequest,
        pack=lambda m: _ReadRequest(pack_submission(m.reads), m.seen, m.written),
        unpack=lambda m: SnapshotReadRequest(unpack_submission(m.reads), m.seen, m.written),
    ),
    Declaration(
        Deliver,
        _FROM_ROUTER,
        sender=_leader,
        form=_Deliver,
        pack=lambda m: _Deliver(m.ballot, m.instance, m.previous, m.last, tuple(map(pack_delivery, m.parts))),
        unpack=lambda m: Deliver(
            m.ballot, m.instance, m.previous, m.last, tuple(map(unpack_delivery, m.parts))
        ),
    ),
    Declaration(
        DeliverRead,
        _FROM_ROUTER,
        sender=_leader,
        form=_DeliverRead,
        pack=lambda m: _DeliverRead(m.ballot, m.position, m.previous, tuple(map(pack_delivery, m.parts))),
        unpack=lambda m: DeliverRead(m.ballot, m.position, m.previous, tuple(map(unpack_delivery, m.parts))),
    ),
)
"""The messages between an application process and the leader, which a follower can relay."""


def _envelope(kind: Any, roles: Sequence[tuple[str, str]], contents: Sequence[Declaration]) -> Declaration:
    """Declare a relay's envelope, which holds one of `contents` in its wire form."""

    def converted(envelope: Any, converters: dict[type, Any]) -> Any:
        convert = converters.get(type(envelope.message))
        return kind(envelope.process, envelope.session, convert(envelope.message)) if convert else envelope

    packers = {each.message: each.pack for each in contents}
    unpackers = {each.form: each.unpack for each in contents}
    return Declaration(
        kind[reduce(or_, [each.message for each in contents])],
        roles,
        form=kind[reduce(or_, [each.form or each.message for each in contents])],
        pack=lambda envelope: converted(envelope, packers),
        unpack=lambda envelope: converted(envelope, unpackers),
    )


def _session_messages(roles: Sequence[tuple[str, str]]) -> list[Declaration]:
    return [each for each in _SESSION_MESSAGES if not set(each.roles).isdisjoint(roles)]


MESSAGES = (
    *_SESSION_MESSAGES,
    Declaration(StableUpTo, _BETWEEN_ROUTERS),
    Declaration(PathProbe, _TO_ROUTER),
    Declaration(PathReply, _FROM_ROUTER),
    Declaration(RelayRequest, _TO_ROUTER),
    _envelope(ToLeader, _BETWEEN_ROUTERS, [*_session_messages(_TO_ROUTER), Declaration(RelayProgress)]),
    _envelope(FromLeader, [*_BETWEEN_ROUTERS, *_FROM_ROUTER], _session_messages(_FROM_ROUTER)),
)
