"""Stateful routing: which processes receive each message of the log.

A *Config* is the replicated, immutable value that determines routing. *Data messages* are reads and writes;
*configuration messages* can change the Config. The *routers* order all messages and deliver them with the
E-Cast protocol. Rubberband is the default Config, which partitions rows over a ring of key ranges.

Entry points: `Config` and `Multicast`; for plug-ins, `BaseConfig`, `StoreConfig` and `Placement`.
Reading order: batch, base, broadcast, control, store, tables, ecast, rubberband.
"""

from crescando.routing.base import Config, Multicast, Refusal
from crescando.routing.batch import Message
from crescando.routing.control import Command
from crescando.routing.placement import Placement
from crescando.routing.store import Founding, ReplicaSet, StoreConfig, decode_config, found_config
from crescando.routing.tables import Access, BaseConfig, TableConfig

__all__ = [
    "Access",
    "BaseConfig",
    "Command",
    "Config",
    "Founding",
    "Message",
    "Multicast",
    "Placement",
    "Refusal",
    "ReplicaSet",
    "StoreConfig",
    "TableConfig",
    "decode_config",
    "found_config",
]
