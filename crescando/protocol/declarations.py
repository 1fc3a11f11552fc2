"""The messages between roles and nodes, and who may send them. Consensus and E-Cast declare their own."""

from __future__ import annotations

import msgspec

from crescando.consensus.multipaxos.plugin import MultiPaxos
from crescando.consensus.plugin import Payloads
from crescando.engine.base import Results
from crescando.process import Declaration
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
from crescando.protocol.feeds import Changed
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
from crescando.protocol.migration import (
    AskCopies,
    CopiesTold,
    CopyHead,
    CopyUnknown,
    FetchParcels,
    Parcel,
)
from crescando.routing.ecast import wire as ecast
from crescando.routing.ecast.messages import (
    Batch,
)
from crescando.routing.ecast.snapshot import RouterSnapshot
from crescando.routing.packed import (
    PackedDelivery,
    pack_delivery,
    unpack_delivery,
)

CLIENT, STORAGE, SUPER, ROUTER = "client", "storage", "super", "router"


class _ReadBasic(msgspec.Struct, frozen=True, array_like=True, tag="read-basic"):
    reads: PackedDelivery
    seen: int
    laid: int


def _each(roles: list[tuple[str, str]], *kinds: type) -> list[Declaration]:
    return [Declaration(kind, roles) for kind in kinds]


COMMON = (
    *ecast.MESSAGES,
    *_each([(CLIENT, STORAGE)], Answered, Attach, Explain, Forget, Inquire, ReadReplica, Taken),
    *_each([(STORAGE, CLIENT)], BasicRefused, Changed, Inquired),
    Declaration(Results, [(STORAGE, CLIENT)], sender=lambda m: m.process),
    Declaration(Explains, [(STORAGE, CLIENT)], sender=lambda m: m.explanation.process),
    Declaration(
        ReadBasic,
        [(CLIENT, STORAGE)],
        sender=lambda m: m.reads.sender,
        form=_ReadBasic,
        pack=lambda m: _ReadBasic(pack_delivery(m.reads), m.seen, m.laid),
        unpack=lambda m: ReadBasic(unpack_delivery(m.reads), m.seen, m.laid),
    ),
    # Loads, pins and migration.
    *_each([(CLIENT, STORAGE)], AskCopies, AskPinned, AskStaged),
    *_each([(STORAGE, CLIENT)], Brought, CopiesTold, PinAnswered, StagedTold),
    *_each([(CLIENT, STORAGE), (STORAGE, STORAGE)], Bring, Unknown),
    *_each([(STORAGE, STORAGE)], CopyHead, CopyUnknown, FetchParcels, Parcel),
    Declaration(Lack, [(STORAGE, CLIENT), (STORAGE, STORAGE)]),
    # Supervision.
    Declaration(Ping, [(CLIENT, STORAGE), (SUPER, STORAGE), (SUPER, CLIENT), (SUPER, SUPER)]),
    Declaration(Pong, [(STORAGE, CLIENT), (STORAGE, SUPER), (CLIENT, SUPER), (SUPER, SUPER)]),
    Declaration(Weigh, [(CLIENT, STORAGE), (SUPER, STORAGE)]),
    Declaration(Weighs, [(STORAGE, CLIENT), (STORAGE, SUPER)]),
    Declaration(Retire, [(CLIENT, STORAGE), (CLIENT, SUPER)]),
    Declaration(Retires, [(STORAGE, CLIENT), (SUPER, CLIENT)]),
    Declaration(Watch, [(CLIENT, SUPER)]),
    Declaration(Watched, [(SUPER, CLIENT)]),
    # Discovery and recovery.
    Declaration(Describe, [(CLIENT, NODE), (NODE, NODE)]),
    Declaration(Described, [(NODE, CLIENT), (NODE, NODE)]),
    *_each([(CLIENT, NODE)], ChangeRouters, Recover),
    *_each([(NODE, CLIENT)], Recovering, RoutersChanged),
    *_each([(NODE, NODE)], AskStartup, FileContent, ReadFile, Startup),
)
"""The messages of every cluster, whatever its consensus plug-in."""

PAYLOADS = Payloads(Batch, RouterSnapshot, ecast.PackedBatch, ecast.pack_batch, ecast.unpack_batch)

DEFAULT = (*MultiPaxos.messages(PAYLOADS), *COMMON)
"""The messages of a cluster with the built-in components."""
