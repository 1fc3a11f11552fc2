"""The Rubberband Config: members, ring, votes and catalog as one immutable value.

Routers call `destset` to find a message's destinations and `apply` to get the next Config (RB13 §6.3, Alg.
3). `cover` routes reads and writes, and `admission` validates configuration messages.

Invariants:

- Every result depends only on the Config and one message.
- The cached routing tables and encoding are derived from the fields, and do not affect equality.
- Sets are sorted wherever order matters, because their iteration order differs between processes.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from operator import gt
from types import MappingProxyType
from typing import Self

import msgspec
import numpy as np

from crescando.common.scopes import common
from crescando.errors import RemoteProtocolError, SpecError
from crescando.levels import FIRST_LEVEL, LEVEL
from crescando.registry import Plugin, select
from crescando.routing.base import Refusal, Route, Routes, route_one
from crescando.routing.batch import Message, Submission
from crescando.routing.catalog import EMPTY_CATALOG, Catalog, decode_catalog, loads_after
from crescando.routing.catalog_index import digest_of, has_reference
from crescando.routing.comparison import NO_COMPARISON, Comparison
from crescando.routing.control import (
    CatalogMessage,
    ColumnMessage,
    Command,
    CommitLoad,
    CreateTable,
    Denied,
    DropChange,
    DropTable,
    Finalize,
    Follow,
    Join,
    Leave,
    MembershipMessage,
    MessageId,
    Pin,
    Publish,
    PublishLoad,
    Ready,
    Redefine,
    Restore,
    SealLoad,
    SetCounter,
    Stage,
    Sync,
    Votes,
)
from crescando.routing.headroom import NO_SHORTAGE, Headroom, ReportHeadroom
from crescando.routing.loads import NO_LOADS, LoadOrder, Loads
from crescando.routing.membership import (
    AppMembership,
    Complaint,
    Dismissal,
    Inquiry,
    Vote,
    replica_groups,
    too_few_replicas,
)
from crescando.routing.placement import Labels, rule_of
from crescando.routing.rubberband.admission import admitted
from crescando.routing.rubberband.changes import (
    RingChanges,
    all_copies,
    begin_change,
    index_of,
    settled,
    target_of,
)
from crescando.routing.rubberband.cover import NOWHERE, Cover, cover_of
from crescando.routing.rubberband.hosts import Crowding, crowding, interleaved
from crescando.routing.rubberband.keyspace import Replace, Transformation, transformed
from crescando.routing.rubberband.messages import ConfigMessage, Reconfigure, decode_message
from crescando.routing.rubberband.ring import Ring, spread_ids
from crescando.routing.rubberband.run import MALFORMED, route_run
from crescando.routing.rubberband.transfers import RangeTransfer, borders, transfers, wanted
from crescando.routing.rubberband.zones import initial_ring, violation
from crescando.routing.store import Founding, ReplicaSet
from crescando.schema import TableSchema
from crescando.types import FULL_RING, REFERENCE_RANGE, KeyRange, LoadId, MessageKind, ProcessId, Scope


class _EncodedConfig(msgspec.Struct, frozen=True, array_like=True, tag="rubberband/7"):
    """The canonical encoding of a Config, with sets as sorted tuples.

    Routers of two releases compare its digest, so it can grow only with the level, and no type in it can.
    """

    clients: tuple[ProcessId, ...]
    storages: tuple[ProcessId, ...]
    supers: tuple[ProcessId, ...]
    votes: tuple[Vote, ...]
    ids: tuple[int, ...]
    processes: tuple[ProcessId, ...]
    replication: int
    promised: int  # The configured replication; see `Ring`, also for `zones`.
    catalog: msgspec.Raw
    layout: MessageId | None
    changes: RingChanges
    loads: Loads
    headroom: Headroom = NO_SHORTAGE
    retired: tuple[str, ...] = ()
    placement: Plugin | None = None
    labels: tuple[tuple[ProcessId, Labels], ...] = ()
    zones: tuple[KeyRange, ...] = (FULL_RING,)
    has_references: bool = False
    founding_replication: int = 0
    inquiries: tuple[Inquiry, ...] = ()
    draining: tuple[ProcessId, ...] = ()
    complaints: frozenset[Complaint] = frozenset()
    dismissals: frozenset[Dismissal] = frozenset()
    comparison: Comparison = NO_COMPARISON
    min_replicas: int = 1
    hosts: tuple[tuple[ProcessId, str], ...] = ()
    cluster_level: int = FIRST_LEVEL


# A module global is ten times faster to look up than an enum member.
_CONFIG, _READ = MessageKind.CONFIG, MessageKind.READ
_ENCODER = msgspec.msgpack.Encoder(order="deterministic")
_DECODER = msgspec.msgpack.Decoder(_EncodedConfig)

ROUTES_MAX = 4096
"""The number of routes of single messages that a Config caches."""


class _Memo:
    """The lazily computed values of one Config."""

    __slots__ = ("cover", "encoded", "routes")

    def __init__(self) -> None:
        self.cover: Cover | None = None
        self.encoded: bytes | None = None
        self.routes: dict[tuple[ProcessId, int, int, int], Routes] = {}
        """The routes of single data messages, by sender, table, mask of key ranges and replica choice."""


@dataclass(frozen=True, slots=True)
class Rubberband:
    """A routing Config with successor replication on a ring (RB13 §6). Implements `StoreConfig`.

    `found` or `genesis` creates the first one; all others come from `apply` and `decode`.

    Attributes
    ----------
    layout : MessageId or None
        The layout's version: the last message that began or dropped a change, or expelled a ring member.
    changes : tuple of RingChange
        The ring changes in progress, in order of completion.
    loads : Loads
        The open bulk loads and committed jobs.
    headroom : Headroom
        The storage processes that are short of memory.
    retired : tuple of str
        The storage and supervisor nodes that left on request and have not rejoined, sorted.
    placement : Plugin or None
        The rule that the ring and every queued change satisfy.
    labels : tuple of (ProcessId, labels)
        The labelled storage processes that are members or hold a ring position, sorted.
    founding_replication : int
        The setting with which the cluster has started, or 0 unless a move has asked for another replication.
    """

    ring: Ring
    membership: AppMembership
    catalog: Catalog = EMPTY_CATALOG
    layout: MessageId | None = None
    changes: RingChanges = ()
    loads: Loads = NO_LOADS
    headroom: Headroom = NO_SHORTAGE
    retired: tuple[str, ...] = ()
    placement: Plugin | None = None
    labels: tuple[tuple[ProcessId, Labels], ...] = ()
    founding_replication: int = 0
    hosts: tuple[tuple[ProcessId, str], ...] = ()
    """The host of each storage process that has named one, sorted."""
    cluster_level: int = LEVEL
    _memo: _Memo = field(init=False, compare=False, repr=False, default_factory=_Memo)

    @classmethod
    def found(cls, founding: Founding, ring_ids: Sequence[int] | None = None) -> Self:
        """Return the first Config of a store, through the interface that all routing plug-ins provide."""
        storages, hosts = founding.storages, founding.hosts
        config = cls.genesis(
            storages=interleaved(storages, hosts) if ring_ids is None else storages,
            replication=founding.replication,
            supers=founding.supers,
            ring_ids=ring_ids,
            labels=founding.labels,
            placement=founding.placement,
        )
        return replace(
            config,
            membership=replace(config.membership, min_replicas=founding.min_replicas),
            hosts=tuple((each, hosts[each.node]) for each in sorted(storages) if each.node in hosts),
        )

    @classmethod
    def genesis(
        cls,
        *,
        storages: Sequence[ProcessId],
        replication: int,
        supers: Iterable[ProcessId] = (),
        clients: Iterable[ProcessId] = (),
        ring_ids: Sequence[int] | None = None,
        labels: Mapping[str, Mapping[str, str]] | None = None,
        placement: Plugin | None = None,
    ) -> Self:
        """Like `found`, but from separate arguments, which can also name clients that are already members.

        `ring_ids` holds the ring position of each process in `storages`; by default, they are evenly spaced
        within each zone. `labels` is keyed by node name.

        Raises
        ------
        SpecError
            If a process has the wrong role, or the ring is invalid.
        PluginError
            If the placement fails or cannot be met.
        """
        members = {"client": frozenset(clients), "storage": frozenset(storages), "super": frozenset(supers)}
        for role, processes in members.items():
            for process in sorted(processes):
                if process.role != role:
                    raise SpecError(f"{process} cannot be a {role} process")
        ids = spread_ids(len(storages)) if ring_ids is None else tuple(map(int, ring_ids))
        if len(ids) != len(storages):
            raise SpecError(f"{len(ids)} ring ids were given for {len(storages)} processes")
        placed = sorted(zip(ids, storages, strict=True))
        ring = Ring(tuple(at for at, _ in placed), tuple(process for _, process in placed), replication)
        known = {
            process: tuple(sorted(node_labels.items()))
            for process in sorted(storages)
            if labels and (node_labels := labels.get(process.node))
        }
        if placement is not None:
            ring = initial_ring(
                rule_of(placement), storages, replication, known, None if ring_ids is None else ids
            )
        membership = AppMembership(members["client"], members["storage"], members["super"])
        return cls(ring, membership, placement=placement, labels=tuple(known.items()))

    def labels_of(self, process: ProcessId) -> Mapping[str, str]:
        """Return the labels that a storage process joined with."""
        return dict(dict(self.labels).get(process, ()))

    def violation(self, transformation: Transformation) -> str:
        """Return why the placement forbids a change after those in progress, or an empty string."""
        if self.placement is None:
            return ""
        # A process that cannot load the plug-in must fail, not reach a different verdict than its peers.
        rule = rule_of(self.placement)
        try:
            after = transformed(self.target, transformation)
        except SpecError as error:
            return f"{error} ({self.placement})"
        return violation(rule, after, dict(self.labels))

    def permits(self, transformation: Transformation) -> bool:
        """Return whether the placement allows a change after those in progress."""
        return not self.violation(transformation)

    def crowding(self, transformation: Transformation | None = None) -> Crowding:
        """Return how much replicas share hosts after the changes in progress and, if valid, one more."""
        ring = self.target
        if transformation is not None and self.hosts:
            with suppress(SpecError):
                ring = transformed(ring, transformation)
        return crowding(ring, dict(self.hosts))

    @property
    def min_replicas(self) -> int:
        """The fewest replicas that may acknowledge a write."""
        return min(self.membership.min_replicas, self.ring.promised)

    def standbys_for(self, process: ProcessId) -> tuple[ProcessId, ...]:
        """Return the standbys that the placement allows to replace a ring member."""
        return tuple(by for by in self.standbys if self.permits(Replace(process, by)))

    @property
    def clients(self) -> frozenset[ProcessId]:
        return self.membership.clients

    @property
    def storages(self) -> frozenset[ProcessId]:
        """The member storage processes, on the ring or on standby."""
        return self.membership.storages

    @property
    def supers(self) -> frozenset[ProcessId]:
        """The member supervisors."""
        return self.membership.supers

    @property
    def failed(self) -> frozenset[ProcessId]:
        """Expelled processes that still hold a ring position."""
        return frozenset(self.ring.processes) - self.membership.storages

    @property
    def pending(self) -> frozenset[ProcessId]:
        """Processes that a majority suspects, but that remain members for lack of a survivor."""
        return frozenset(self.membership.convicted())

    @property
    def standbys(self) -> tuple[ProcessId, ...]:
        """The responding storage processes with no position on the current or the target ring, sorted."""
        taken = {*self.ring.processes, *self.target.processes}
        return tuple(sorted(self.membership.staying() - taken))

    @property
    def target(self) -> Ring:
        """The ring after all changes in progress."""
        return target_of(self.ring, self.changes)

    @property
    def lacks_references(self) -> bool:
        """Whether there are reference tables, and no change has begun that copies them to all processes."""
        return has_reference(self.tables) and not self.target.has_references

    @property
    def tables(self) -> tuple[TableSchema, ...]:
        return self.catalog.tables

    def table(self, name: str) -> TableSchema:
        """Return a table by name, or raise `UnknownTableError`."""
        return self.catalog.table(name)

    def owned_arcs(self, process: ProcessId) -> tuple[KeyRange, ...]:
        """Return the key ranges of a ring member, even a failed one, ascending."""
        return self.ring.owned_ranges(process)

    @property
    def plugin(self) -> Plugin:
        return select("routing", "rubberband")

    def stores(self, process: ProcessId, table: int) -> bool:
        """Return True: all tables share the ring."""
        return True

    def transaction_refusal(self, tables: Sequence[int]) -> str:
        """Return an empty string: all tables share the ring."""
        return ""

    def replica_sets(self) -> tuple[ReplicaSet, ...]:
        """Return the live owners of each key range, in ring order."""
        return tuple(
            ReplicaSet(each, self.live_owners(each), self.ring.promised) for each in self.ring.key_ranges
        )

    def holders(self, scope: Scope) -> frozenset[ProcessId]:
        """Return the ring members, including failed ones, that own any part of a scope."""
        if self.ring.has_references and common(scope, (REFERENCE_RANGE,)):
            return frozenset(self.ring.processes)
        touched = self.ring.mask(scope)
        range_ids = [range_id for range_id in range(len(self.ring.key_ranges)) if touched >> range_id & 1]
        return frozenset(process for range_id in range_ids for process in self.ring.owners(range_id))

    def transfers(self, process: ProcessId) -> tuple[RangeTransfer, ...]:
        """Return the transfers that a process sends or receives, in the order of their changes."""
        return tuple(transfers(self.ring, self.changes, process))

    def wanted(self, process: ProcessId) -> Scope:
        """Return the ranges that a process owns or is receiving."""
        return wanted(self.ring, self.changes, process)

    def load_orders(self, message: Message, after: Self) -> tuple[LoadOrder, ...]:
        """Return what storage processes must do to their loads for a message, given the Config after it."""
        if self.loads == after.loads and not self.loads.jobs:
            return ()
        return self.loads.orders(decode_message(message.payload), after.loads)

    def borders(self) -> tuple[int, ...]:
        """Return the range boundaries of the current ring and of the changes in progress, ascending."""
        return borders(self.ring, self.changes)

    def live_owners(self, key_range: KeyRange) -> tuple[ProcessId, ...]:
        """Return the live owners of *all* of a range, in the successor order at its start."""
        touched = self.ring.mask((key_range,))
        range_ids = [range_id for range_id in range(len(self.ring.key_ranges)) if touched >> range_id & 1]
        others = [set(self.ring.owners(range_id)) for range_id in range_ids[1:]]
        return tuple(
            process
            for process in self.ring.owners(range_ids[0])
            if process in self.storages and all(process in owners for owners in others)
        )

    def is_member(self, process: ProcessId) -> bool:
        return process in self.membership

    def members(self) -> frozenset[ProcessId]:
        return self.clients | self.storages | self.supers

    def destset(self, message: Message) -> Mapping[ProcessId, Scope]:
        """Return a message's destinations, each with its scope (RB13 Alg. 3), or raise `Refusal`."""
        if message.kind is not _CONFIG:
            return self._data_destset(message)
        body = self._admitted(message)
        if body is None:
            return NOWHERE
        destinations = self.storages | self.supers
        if isinstance(body, Join) and body.process.role != "client":
            destinations |= {body.process}
        return MappingProxyType(dict.fromkeys(sorted(destinations), ()))

    def apply(self, message: Message) -> Self:
        """Return the Config after a message, or ``self`` if nothing changes."""
        after, _ = self._transition(message)
        return after

    def suspects(self, message: Message) -> frozenset[ProcessId]:
        """Return the processes that a message removes from the membership.

        They have left, or have been expelled or voted out. A last live replica stays `pending` instead.
        """
        _, suspected = self._transition(message)
        return suspected

    def route(self, batch: Submission, start: int, stop: int) -> Routes:
        """Route the messages ``start:stop`` as `destset` would; raises `ValueError` unless all are data."""
        outcome = self._unroutable(batch.sender)
        if outcome is not None:
            n = stop - start
            return Routes(np.zeros(n, np.int64), (outcome,) if n else ())
        routes = route_run(self._cover(), self.catalog, batch, start, stop)
        return self.headroom.filter_all(routes, batch, start, stop)

    def _route_one(self, batch: Submission, index: int) -> Routes:
        """Return `route_one` of a message; that of a data message is cached."""
        if batch.kind.size > 1 or batch.has_config or self.headroom.limits or not self.ring.ids:
            return route_one(self, batch, index)
        lows, highs = batch.range_low.tolist(), batch.range_high.tolist()
        if any(map(gt, lows, highs)):
            return route_one(self, batch, index)
        mask, choice = self._cover().mask(zip(lows, highs, strict=True)), -1
        if mask and batch.kind.item(0) == _READ:
            choice = batch.replica_offset.item(0) % self._cover().n_choices(mask)
        known, key = self._memo.routes, (batch.sender, batch.table.item(0), mask, choice)
        routes = known.get(key)
        if routes is None:
            if len(known) >= ROUTES_MAX:
                known.clear()
            routes = route_one(self, batch, index)
            if not isinstance(routes.routes[0], Refusal):  # Its traceback would retain the message.
                known[key] = routes
        return routes

    def encode(self) -> bytes:
        if self._memo.encoded is None:
            encoded = _EncodedConfig(
                tuple(sorted(self.clients)),
                tuple(sorted(self.storages)),
                tuple(sorted(self.supers)),
                tuple(sorted(self.membership.votes)),
                self.ring.ids,
                self.ring.processes,
                self.ring.replication,
                self.ring.promised,
                msgspec.Raw(_ENCODER.encode(self.catalog)),
                self.layout,
                self.changes,
                self.loads,
                self.headroom,
                self.retired,
                self.placement,
                self.labels,
                self.ring.zones,
                self.ring.has_references,
                self.founding_replication,
                self.membership.inquiries,
                tuple(sorted(self.membership.draining)),
                self.membership.complaints,
                self.membership.dismissals,
                self.membership.comparison,
                self.membership.min_replicas,
                self.hosts,
                self.cluster_level,
            )
            self._memo.encoded = _ENCODER.encode(encoded)
        return self._memo.encoded

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Reverse `encode`; raises `RemoteProtocolError` if the data is malformed."""
        try:
            encoded = _DECODER.decode(data)
            replicas = encoded.replication, encoded.promised
            ring = Ring(encoded.ids, encoded.processes, *replicas, encoded.zones, encoded.has_references)
            target_of(ring, encoded.changes)
            catalog = decode_catalog(encoded.catalog)
        except (msgspec.MsgspecError, SpecError, ValueError, RecursionError) as error:
            raise RemoteProtocolError(f"malformed configuration: {error}") from error
        membership = AppMembership(
            frozenset(encoded.clients),
            frozenset(encoded.storages),
            frozenset(encoded.supers),
            frozenset(encoded.votes),
            encoded.inquiries,
            frozenset(encoded.draining),
            encoded.complaints,
            encoded.dismissals,
            encoded.comparison,
            encoded.min_replicas,
        )
        return cls(
            ring,
            membership,
            catalog,
            encoded.layout,
            encoded.changes,
            encoded.loads,
            encoded.headroom,
            encoded.retired,
            encoded.placement,
            encoded.labels,
            encoded.founding_replication,
            encoded.hosts,
            encoded.cluster_level,
        )

    def at_level(self, level: int) -> Self:
        """Return this Config at another level."""
        return self if level == self.cluster_level else replace(self, cluster_level=level)

    def digest(self) -> bytes:
        rest = replace(self, catalog=msgspec.structs.replace(self.catalog, tables=()))
        return hashlib.blake2b(rest.encode() + digest_of(self.tables), digest_size=16).digest()

    def _data_destset(self, message: Message) -> Mapping[ProcessId, Scope]:
        outcome = self._unroutable(message.sender)
        if outcome is None:
            outcome = self._data_route(message)
        if isinstance(outcome, Refusal):
            # Raise a copy, to avoid attaching a traceback to a cached refusal.
            raise Refusal(outcome.reason)
        return outcome

    def _data_route(self, message: Message) -> Route:
        if self.catalog.by_id(message.table) is None:
            return self.catalog.missing(message.table)
        if not message.ranges or any(low > high for low, high in message.ranges):
            return Refusal(MALFORMED)
        mask = self._cover().mask(message.ranges)
        if message.kind is _READ:
            return self._cover().read(mask, message.replica_offset)
        return self.headroom.filter(self._cover().write(mask), message)

    def _unroutable(self, sender: ProcessId) -> Route | None:
        """Return the outcome of all data messages from a sender that may not send any, otherwise None."""
        if not self.is_member(sender):
            return NOWHERE
        if sender.role != "client":
            return Refusal(f"{sender} is not a client; only clients can read and write")
        return None

    def _cover(self) -> Cover:
        if self._memo.cover is None:
            relieved = self.membership.relieved(replica_groups(self.ring))
            self._memo.cover = cover_of(
                self.ring, self.storages, self.pending, self._receiving(), relieved, self.min_replicas
            )
        return self._memo.cover

    def _write_everywhere(self) -> Route:
        return self._cover().write(self._cover().mask((FULL_RING,)))

    def _receiving(self) -> dict[ProcessId, int]:
        """Return, for each receiver of a transfer, the mask of the key ranges whose writes it also gets."""
        found: dict[ProcessId, int] = {}
        for copy in all_copies(self.changes):
            found[copy.receiver] = found.get(copy.receiver, 0) | self.ring.mask(copy.scope)
        return found

    def _admitted(self, message: Message) -> ConfigMessage | None:
        """Run `admitted`, then check the placement rule, and that a load's owners can all commit it."""
        body = admitted(
            message, self.membership, self.ring, self.catalog, self.changes, self.layout, self.loads
        )
        if isinstance(body, Reconfigure) and (problem := self.violation(body.transformation)):
            raise Refusal(problem)
        if self.placement and isinstance(body, CreateTable | Stage):
            for table in (
                [body.schema]
                if isinstance(body, CreateTable)
                else [*(x for x in body.tables if x.id < 0), *body.deferred]
            ):
                if problem := rule_of(self.placement).table_refusal(self.catalog.visible(table)):
                    raise Refusal(problem)
        if self.membership.min_replicas > 1 and _must_be_durable(body, self.catalog):
            n_live = len(self.storages.intersection(self.ring.processes))
            if n_live < self.min_replicas:
                raise Refusal(too_few_replicas("the catalog", n_live, self.min_replicas))
        if isinstance(body, Publish) and body.written:
            self.headroom.require(self._write_everywhere(), body.may_grow * len(body.writes))
        if isinstance(body, CommitLoad | SealLoad | PublishLoad):
            outcome = self._write_everywhere()
            if isinstance(outcome, Refusal):
                # An unresponsive owner could return without having received the commit.
                raise Refusal(outcome.reason)
            if not isinstance(body, PublishLoad):
                self.loads.check_held(body, outcome)
        return body

    def _transition(self, message: Message) -> tuple[Self, frozenset[ProcessId]]:
        """Return the next Config and the processes that the message declares failed."""
        if message.kind is not _CONFIG:
            return self, frozenset()
        try:
            body = self._admitted(message)
        except Refusal:
            return self, frozenset()
        membership, changes, layout = self.membership, self.changes, self.layout
        at = MessageId(message.sender, message.number)
        match body:
            case None | Pin() | Sync() | Votes() | Follow() | Denied() | Command() | Restore():
                return self, frozenset()
            case Finalize(level):
                return self.at_level(max(level, self.cluster_level)), frozenset()
            case Join(process):
                membership = membership.joined(process)
            case Leave(process):
                membership = membership.without(process)
            case _ if isinstance(body, MembershipMessage):
                membership = membership.after(body, message.sender, replica_groups(self.ring))
            case _ if isinstance(body, CatalogMessage):
                after = self._with_catalog(self.catalog.after(body, message.sender))
                return (self if after is self else self._share_cover(after)), frozenset()
            case ReportHeadroom():
                after = replace(self, headroom=self.headroom.after(message.sender, body))
                return (self if after == self else self._share_cover(after)), frozenset()
            case Reconfigure():
                changes, layout = begin_change(body, at, self.ring, changes, membership), at
            case Ready(change_id, copy):
                index = index_of(changes, change_id)
                changes = (*changes[:index], changes[index].with_ready(copy), *changes[index + 1 :])
            case DropChange(change_id, _):
                changes = changes[: index_of(changes, change_id)]
            case _:
                loads = self.loads.after(body, LoadId(*at))
                return (
                    self if loads == self.loads else self._share_cover(replace(self, loads=loads))
                ), frozenset()
        after, suspected = self._settled(changes, membership, layout, at)
        if isinstance(body, Join | Leave) and body.process.role != "client":
            known, node = set(self.retired), {body.process.node}
            retired = known | node if isinstance(body, Leave) else known - node
            after = self._share_cover(replace(after, retired=tuple(sorted(retired))))
        if isinstance(body, Join) and body.process.role == "storage" and body.labels:
            joined = body.process, tuple(sorted(body.labels))
            after = self._share_cover(replace(after, labels=tuple(sorted((*after.labels, joined)))))
        if isinstance(body, Join) and body.process.role == "storage" and body.host:
            hosts = tuple(sorted((*after.hosts, (body.process, body.host))))
            after = self._share_cover(replace(after, hosts=hosts))
        return after, suspected

    def _settled(
        self, changes: RingChanges, membership: AppMembership, layout: MessageId | None, at: MessageId
    ) -> tuple[Self, frozenset[ProcessId]]:
        """Apply the consequences of the message `at`; return the next Config and the processes removed."""
        ring, remaining, membership, is_new_layout = settled(self.ring, changes, membership)
        suspected = frozenset(process for process in self.members() if process not in membership)
        if is_new_layout or len(changes) < len(self.changes):
            layout = at
        headroom = self.headroom.among(membership.storages)
        labels = tuple(each for each in self.labels if each[0] in membership or each[0] in ring.processes)
        founding = self.founding_replication
        if not founding and ring.promised != self.ring.promised:
            founding = self.ring.promised
        after = replace(
            self._with_catalog(self.catalog.among(membership)),
            founding_replication=founding,
            ring=ring,
            membership=membership,
            layout=layout,
            changes=remaining,
            headroom=headroom,
            labels=labels,
            hosts=tuple(each for each in self.hosts if each[0] in membership or each[0] in ring.processes),
        )
        return (self if after == self else self._share_cover(after)), suspected

    def _with_catalog(self, catalog: Catalog) -> Self:
        if catalog == self.catalog:
            return self
        after = replace(self, catalog=catalog, loads=loads_after(self.loads, self.catalog, catalog))
        # If rows must move for that, a supervisor begins `ShareReferences` instead.
        if not (self.ring.is_partitioned or self.changes) and after.lacks_references:
            return replace(after, ring=replace(self.ring, has_references=True))
        return after

    def _share_cover(self, after: Self) -> Self:
        """Let the next Config reuse this one's routing tables if they are still valid."""
        if (
            after.storages == self.storages
            and after.pending == self.pending
            and after.membership.draining == self.membership.draining
            and after.min_replicas == self.min_replicas
            and after.ring == self.ring
            and after.changes == self.changes
        ):
            # Build them now if necessary, so that routers that start from the same object share them.
            after._memo.cover = self._cover()
        return after


def _must_be_durable(body: ConfigMessage | None, catalog: Catalog) -> bool:
    """Return whether a message changes a part of the catalog that outlasts its sender."""
    if isinstance(body, Publish):
        return bool(body.tables or body.dropped)
    if isinstance(body, Redefine):  # It also releases locks, which must remain possible.
        return not any((old := catalog.by_id(each.id)) and old.locked_by for each in body.tables)
    return isinstance(body, CreateTable | DropTable | ColumnMessage | SetCounter)
