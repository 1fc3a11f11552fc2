"""List the wire messages, each with the (sender, receiver) roles that may exchange it.

`codec` builds its decoders from these lists and rejects all else. Consensus and E-Cast supply their own.
"""

import msgspec

from crescando.consensus.multipaxos.plugin import MultiPaxos
from crescando.consensus.plugin import Payloads
from crescando.engine.base import Results
from crescando.process import Declaration
from crescando.roles.protocol.branches import (
    BranchReply,
    EndPreparation,
    Estimate,
    LongTables,
    Prepare,
    Waiting,
)
from crescando.roles.protocol.discovery import (
    NODE,
    ChangeRouters,
    Describe,
    Enrol,
    FileContent,
    NodeStatus,
    ReadFile,
    Recover,
    Recovering,
    RemoveNode,
    Revoke,
    RosterReply,
    RoutersChanged,
    ShareRoster,
    Startup,
    StartupRequest,
)
from crescando.roles.protocol.feeds import Changed
from crescando.roles.protocol.loads import (
    ChunkAck,
    ChunkData,
    ChunkUnknown,
    FetchChunk,
    StagingReply,
    StagingRequest,
)
from crescando.roles.protocol.messages import (
    Attach,
    BasicRefused,
    CancelReads,
    Explain,
    ExplainReply,
    Inquire,
    InquiryReply,
    OutcomesAck,
    PageCredit,
    Ping,
    PinReply,
    PinRequest,
    Pong,
    ReadBasic,
    ReadPinned,
    ReadReplica,
    Retire,
    RetireRefused,
    SizeReply,
    SizeRequest,
    Watch,
    WatchReply,
)
from crescando.roles.protocol.migration import (
    FetchParts,
    ProgressReply,
    ProgressRequest,
    TransferHeader,
    TransferPart,
    TransferUnknown,
)
from crescando.roles.protocol.pins import PinId
from crescando.roles.protocol.samples import SampleReply, SampleRequest
from crescando.roles.protocol.vacuum import VacuumReply, VacuumRequest
from crescando.routing.ecast import wire as ecast
from crescando.routing.ecast.messages import (
    InstanceBatch,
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
    config_position: int


class _ReadPinned(msgspec.Struct, frozen=True, array_like=True, tag="read-pinned"):
    pin: PinId
    reads: PackedDelivery


def _each(roles: list[tuple[str, str]], *kinds: type) -> list[Declaration]:
    return [Declaration(kind, roles) for kind in kinds]


COMMON = (
    *ecast.MESSAGES,
    *_each([(CLIENT, STORAGE)], OutcomesAck, Attach, Explain, CancelReads, Inquire, ReadReplica, PageCredit),
    *_each([(STORAGE, CLIENT)], BasicRefused, Changed, InquiryReply),
    Declaration(Results, [(STORAGE, CLIENT)], sender=lambda m: m.process),
    Declaration(ExplainReply, [(STORAGE, CLIENT)], sender=lambda m: m.explanation.process),
    Declaration(
        ReadBasic,
        [(CLIENT, STORAGE)],
        sender=lambda m: m.reads.sender,
        form=_ReadBasic,
        pack=lambda m: _ReadBasic(pack_delivery(m.reads), m.seen, m.config_position),
        unpack=lambda m: ReadBasic(unpack_delivery(m.reads), m.seen, m.config_position),
    ),
    Declaration(SampleRequest, [(CLIENT, STORAGE)]),
    Declaration(SampleReply, [(STORAGE, CLIENT)]),
    Declaration(VacuumRequest, [(CLIENT, STORAGE)]),
    Declaration(VacuumReply, [(STORAGE, CLIENT)]),
    *_each([(CLIENT, STORAGE)], Estimate, Prepare, EndPreparation, Waiting),
    *_each([(STORAGE, CLIENT)], BranchReply, LongTables),
    # Loads, pins and migration.
    Declaration(
        ReadPinned,
        [(CLIENT, STORAGE)],
        sender=lambda m: m.reads.sender,
        form=_ReadPinned,
        pack=lambda m: _ReadPinned(m.pin, pack_delivery(m.reads)),
        unpack=lambda m: ReadPinned(m.pin, unpack_delivery(m.reads)),
    ),
    *_each([(CLIENT, STORAGE)], ProgressRequest, PinRequest, StagingRequest),
    *_each([(STORAGE, CLIENT)], ChunkAck, ProgressReply, PinReply, StagingReply),
    *_each([(CLIENT, STORAGE), (STORAGE, STORAGE)], ChunkData, ChunkUnknown),
    *_each([(STORAGE, STORAGE)], TransferHeader, TransferUnknown, FetchParts, TransferPart),
    Declaration(FetchChunk, [(STORAGE, CLIENT), (STORAGE, STORAGE)]),
    # Supervision.
    Declaration(Ping, [(CLIENT, STORAGE), (SUPER, STORAGE), (SUPER, CLIENT), (SUPER, SUPER)]),
    Declaration(Pong, [(STORAGE, CLIENT), (STORAGE, SUPER), (CLIENT, SUPER), (SUPER, SUPER)]),
    Declaration(SizeRequest, [(CLIENT, STORAGE), (SUPER, STORAGE)]),
    Declaration(SizeReply, [(STORAGE, CLIENT), (STORAGE, SUPER)]),
    Declaration(Retire, [(CLIENT, STORAGE), (CLIENT, SUPER)]),
    Declaration(RetireRefused, [(STORAGE, CLIENT), (SUPER, CLIENT)]),
    Declaration(Watch, [(CLIENT, SUPER)]),
    Declaration(WatchReply, [(SUPER, CLIENT)]),
    # Discovery and recovery.
    Declaration(Describe, [(CLIENT, NODE), (NODE, NODE)]),
    Declaration(NodeStatus, [(NODE, CLIENT), (NODE, NODE)]),
    *_each([(CLIENT, NODE)], ChangeRouters, Recover, RemoveNode, Revoke),
    *_each([(NODE, CLIENT)], Recovering, RoutersChanged),
    *_each([(NODE, NODE)], StartupRequest, FileContent, ReadFile, Startup, ShareRoster, Enrol),
    Declaration(RosterReply, [(NODE, CLIENT), (NODE, NODE)]),
)
"""The messages of every cluster, whatever its consensus plug-in."""

PAYLOADS = Payloads(InstanceBatch, RouterSnapshot, ecast.PackedBatch, ecast.pack_batch, ecast.unpack_batch)

DEFAULT = (*MultiPaxos.messages(PAYLOADS), *COMMON)
"""The messages of a cluster with the built-in components."""
