"""Rubberband, the default routing Config: an elastic ring with successor replication (RB13 §6).

Each row has a position on a ring of 64-bit integers. The positions of the storage processes divide the ring
into *key ranges*, each stored by f consecutive processes, its *owners*. A *change* moves ranges between
processes while the store keeps running.

Entry point: `config.Rubberband`.
Reading order: ring, messages, config, cover, changes, planner, zones.
"""

from crescando.routing.catalog import Catalog
from crescando.routing.control import (
    AddColumn,
    CreateTable,
    DropChange,
    DropColumn,
    DropTable,
    Join,
    Leave,
    MessageId,
    Pin,
    Ready,
    RenameColumn,
    Suspect,
    Trust,
    encode_message,
)
from crescando.routing.membership import AppMembership
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import (
    Contract,
    Copy,
    Expand,
    Rebalance,
    Replace,
    Replicate,
    ShareReferences,
    Transformation,
)
from crescando.routing.rubberband.messages import ConfigMessage, Reconfigure, decode_message
from crescando.routing.rubberband.ring import Ring

__all__ = [
    "AddColumn",
    "AppMembership",
    "Catalog",
    "ConfigMessage",
    "Contract",
    "Copy",
    "CreateTable",
    "DropChange",
    "DropColumn",
    "DropTable",
    "Expand",
    "Join",
    "Leave",
    "MessageId",
    "Pin",
    "Ready",
    "Rebalance",
    "Reconfigure",
    "RenameColumn",
    "Replace",
    "Replicate",
    "Ring",
    "Rubberband",
    "ShareReferences",
    "Suspect",
    "Transformation",
    "Trust",
    "decode_message",
    "encode_message",
]
