"""`StoreConfig`: what a running store needs from a routing plug-in, in addition to `Config`.

`Rubberband` and `TableConfig` implement it. `decode_config` finds the plug-in from an encoding's first field.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

import msgspec

from crescando.errors import PluginError, RemoteProtocolError
from crescando.registry import Choice, Plugin, select
from crescando.routing.base import Config
from crescando.routing.batch import Message
from crescando.routing.catalog import Catalog
from crescando.routing.control import MessageId
from crescando.routing.loads import LoadOrder, Loads
from crescando.routing.membership import AppMembership
from crescando.schema import TableSchema
from crescando.types import KeyRange, ProcessId, Scope


@dataclass(frozen=True, slots=True)
class Founding:
    """What a new cluster consists of; passed to the ``found`` class method of a routing plug-in.

    Attributes
    ----------
    plugin : Plugin
        The routing plug-in itself, to be recorded in encodings.
    storages, supers : tuple of ProcessId
        The first members.
    replication : int
        The cluster's ``replication`` setting.
    labels : mapping
        The labels of each node, by node name.
    placement : Plugin or None
        The selected placement rule.
    """

    plugin: Plugin
    storages: tuple[ProcessId, ...]
    supers: tuple[ProcessId, ...] = ()
    replication: int = 1
    labels: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    placement: Plugin | None = None
    min_replicas: int = 1
    """The fewest replicas that may acknowledge a write."""
    hosts: Mapping[str, str] = field(default_factory=dict)
    """The host of each storage node; empty in an embedded store."""


class ReplicaSet(NamedTuple):
    """The live owners and the configured number of replicas of a key range, in `table` or in all tables."""

    key_range: KeyRange
    owners: tuple[ProcessId, ...]
    replication: int
    table: str = ""


class Transfer(Protocol):
    """A range transfer in progress; see `rubberband.transfers.RangeTransfer` for the fields."""

    @property
    def change(self) -> MessageId: ...

    @property
    def number(self) -> int: ...

    @property
    def sender(self) -> ProcessId: ...

    @property
    def receiver(self) -> ProcessId: ...

    @property
    def scope(self) -> Scope: ...

    @property
    def missing(self) -> Scope: ...

    @property
    def awaited(self) -> Scope: ...

    @property
    def is_ready(self) -> bool: ...


class StoreConfig(Config, Protocol):
    """A Config that can serve a store. Subclassing `BaseConfig` is the short way to obtain one.

    A plug-in's class provides ``found(founding, **options)``, which returns the first Config, and
    ``decode(data)``. An encoding is a MessagePack array that starts with ``founding.plugin``.
    """

    @property
    def plugin(self) -> Plugin:
        """The plug-in that implements this Config."""

    @property
    def membership(self) -> AppMembership:
        """The members and their open votes."""

    @property
    def storages(self) -> frozenset[ProcessId]:
        """The member storage processes."""

    @property
    def supers(self) -> frozenset[ProcessId]:
        """The member supervisors."""

    @property
    def failed(self) -> frozenset[ProcessId]:
        """Expelled processes whose replicas have not been replaced."""

    @property
    def pending(self) -> frozenset[ProcessId]:
        """Suspected processes that remain members because they hold a last replica."""

    @property
    def standbys(self) -> tuple[ProcessId, ...]:
        """Member storage processes that own no key range, sorted."""

    @property
    def retired(self) -> tuple[str, ...]:
        """Nodes that left on request and have not rejoined, sorted."""

    @property
    def catalog(self) -> Catalog:
        """The tables and their next ids."""

    @property
    def tables(self) -> tuple[TableSchema, ...]:
        """All tables, by ascending catalog id."""

    @property
    def loads(self) -> Loads:
        """The open loads and committed jobs."""

    def load_orders(self, message: Message, after: Any) -> tuple[LoadOrder, ...]:
        """Return a delivered message's effect on loads, given the Config after it."""

    def owned_arcs(self, process: ProcessId) -> tuple[KeyRange, ...]:
        """Return the key ranges that a process serves, in the tables that it `stores`."""

    def stores(self, process: ProcessId, table: int) -> bool:
        """Return whether the key ranges of a process apply to a table."""

    def holders(self, scope: Scope) -> frozenset[ProcessId]:
        """Return the processes, failed or not, that own any part of a scope."""

    def replica_sets(self) -> tuple[ReplicaSet, ...]:
        """Return the replicas of all data, for status, readiness and metrics."""

    def transaction_refusal(self, tables: Sequence[int]) -> str:
        """Return why a transaction, which is routed by its first table, cannot run; empty if it can."""

    def wanted(self, process: ProcessId) -> Scope:
        """Return the ranges that a process owns or is receiving."""

    def borders(self) -> tuple[int, ...]:
        """Return the positions at which key ranges begin, now or after the moves in progress."""

    def transfers(self, process: ProcessId) -> Sequence[Transfer]:
        """Return the transfers that a process sends or receives, in the order of their moves."""


def found_config(
    routing: Choice,
    nodes: Sequence[str] = ("s1", "s2", "s3"),
    labels: Mapping[str, Mapping[str, str]] | None = None,
) -> StoreConfig:
    """Return a plug-in's first Config for the given storage nodes and one supervisor, for use in tests."""
    plugin = select("routing", routing)
    storages = tuple(ProcessId("storage", node) for node in nodes)
    founding = Founding(plugin, storages, (ProcessId("super", "u1"),), min(2, len(nodes)), labels or {})
    config: StoreConfig = plugin.call(founding, method="found")
    return config


class _Head(msgspec.Struct, array_like=True):
    plugin: Plugin | str  # Rubberband writes "name/format".


def plugin_of(data: bytes) -> Plugin:
    """Return the plug-in that an encoded Config names; raises `RemoteProtocolError` if it is malformed."""
    try:
        named = msgspec.msgpack.decode(data, type=_Head).plugin
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise RemoteProtocolError(f"malformed configuration: {error}") from error
    if isinstance(named, str):
        return select("routing", named.partition("/")[0])
    if named.kind != "routing":
        raise RemoteProtocolError(f"malformed configuration: it names the {named}")
    return named


def decode_config(data: bytes) -> StoreConfig:
    """Decode the Config of any routing plug-in.

    Raises
    ------
    PluginError
        If its plug-in is not installed in the recorded version.
    RemoteProtocolError
        If the encoding is malformed.
    """
    config: StoreConfig = plugin_of(data).factory.decode(data)
    return config


def user_tables(config: StoreConfig) -> list[TableSchema]:
    """Return the tables to report, which excludes views and internal tables."""
    return [each for each in config.tables if each.is_listed and not each.view]


def unsupported(config: StoreConfig, capability: str) -> PluginError:
    """Return the error for an operation that needs Rubberband's ring."""
    return PluginError(f"{config.plugin} does not support {capability}; that requires routing 'rubberband'")
