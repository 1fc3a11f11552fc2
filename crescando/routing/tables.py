"""Routing of whole tables: `BaseConfig`, which plug-ins subclass, and the `TableConfig` that runs it.

Invariants:

- A table's holders are fixed at its creation and name incarnations, so an empty process never serves it.
- A write reaches every live holder (a process that stores the table) or none, whatever the plug-in returns.
- Forks, copies and staged rows have the holders of their table; the plug-in does not place them.
- Plug-in code runs only for configuration messages. Its results become part of the encoding, whose digest
  the routers compare, and data messages are routed by lookup.
"""

import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property
from operator import methodcaller
from typing import Any, Literal, NamedTuple, Self

import msgspec
import numpy as np

from crescando.catalog.differences import difference
from crescando.errors import PluginError, RemoteProtocolError
from crescando.levels import FIRST_LEVEL, LEVEL
from crescando.registry import Plugin
from crescando.routing.admission import check_control, check_join
from crescando.routing.base import Refusal, Route, Routes
from crescando.routing.batch import Message, Submission, is_spanning, spanning
from crescando.routing.catalog import EMPTY_CATALOG, Catalog, loads_after
from crescando.routing.control import (
    AddColumn,
    BeginLoad,
    Command,
    CommitLoad,
    ControlMessage,
    CreateTable,
    Denied,
    DropChange,
    DropColumn,
    DropTable,
    Finalize,
    Follow,
    Join,
    Leave,
    MembershipMessage,
    Pin,
    Publish,
    PublishLoad,
    Ready,
    Redefine,
    RenameColumn,
    Restore,
    SealLoad,
    SetCounter,
    SetLock,
    Stage,
    Sync,
    Votes,
    decode_control,
)
from crescando.routing.definitions import declared
from crescando.routing.drafts import served_id
from crescando.routing.headroom import NO_SHORTAGE, Headroom, ReportHeadroom
from crescando.routing.loads import NO_LOADS, LoadOrder, Loads
from crescando.routing.membership import AppMembership, ReplicaGroups, has_survivors, too_few_replicas
from crescando.routing.store import Founding, ReplicaSet, Transfer, unsupported
from crescando.schema import TableSchema
from crescando.types import FULL_RING, KeyRange, LoadId, MessageKind, ProcessId, Scope

REPEATS = 32
"""Evaluations of each plug-in call; a fair coin passes as deterministic once in two billion calls."""

AccessKind = Literal["create", "write", "read"]


class Access(NamedTuple):
    """A class of messages to be routed by `BaseConfig.destset`.

    Attributes
    ----------
    kind : str
        ``create``, ``write`` or ``read``.
    table : str
        The table's name.
    nodes : tuple of str
        The candidates, sorted: the live founding storage nodes for ``create``, else the live holders.
    labels : mapping
        The labels of each candidate, by node name.
    """

    kind: AccessKind
    table: str
    nodes: tuple[str, ...]
    labels: Mapping[str, Mapping[str, str]]


class BaseConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The base class of routing plug-ins that store each table whole on the nodes of their choice.

    Annotated fields are the plug-in's options and its replicated state. Methods may depend only on the
    fields and their arguments. Membership, the catalog, loads, pins and encoding are handled for them.
    """

    def destset(self, access: Access) -> Iterable[str]:
        """Return some of ``access.nodes``, or raise `Refusal`. The default returns all.

        For ``create``, they become the table's holders. For ``write``, all must be returned. For ``read``,
        the load is spread over those returned.
        """
        return access.nodes

    def check_ddl(self, action: Literal["alter", "drop"], table: str) -> None:
        """Raise `Refusal` to prevent a table from being altered or dropped. The default allows both."""

    def apply(self, command: Command) -> Self:
        """Return the state after an administrator's command, or raise `Refusal`."""
        raise Refusal("commands are not supported")

    def suspects(self, command: Command) -> Iterable[str]:
        """Return the storage nodes that a command declares failed. The default returns none."""
        return ()

    def validate(self, nodes: tuple[str, ...]) -> None:
        """Raise `ValueError` if the options do not suit a new cluster with these storage nodes."""

    @classmethod
    def found(cls, founding: Founding, /, **options: Any) -> TableConfig:
        """Return the first Config of a cluster."""
        rules, storages = msgspec.convert(options, cls), tuple(sorted(founding.storages))
        rules.validate(_nodes(storages))
        labels = {node: dict(founding.labels.get(node, {})) for node in _nodes(storages)}
        membership = AppMembership(
            storages=frozenset(storages),
            supers=frozenset(founding.supers),
            min_replicas=founding.min_replicas,
        )
        state = _State(founding.plugin, _saved(rules, cls), storages, labels, membership, cluster_level=LEVEL)
        config = TableConfig(cls, state)
        if founding.placement is not None:
            raise unsupported(config, f"the {founding.placement}")
        return config

    @classmethod
    def decode(cls, data: bytes) -> TableConfig:
        """Reconstruct a Config from its encoding."""
        return TableConfig(cls, _decode_state(data))


class ConfirmHolders(msgspec.Struct, frozen=True, array_like=True, tag="confirm_holders"):
    """The holders that a storage process computed for a new table.

    Comparing them exposes plug-ins that depend on the process, as with ``hash()``; repetition cannot.
    """

    table: int
    holders: tuple[ProcessId, ...]


class _Table(msgspec.Struct, frozen=True, array_like=True):
    """A table's holders, failed or not, and the destinations or refusal of each kind of access."""

    holders: tuple[ProcessId, ...]
    fault: str = ""  # Set if the plug-in failed or diverged on this table; all access is then refused.
    read: tuple[ProcessId, ...] | str = ()
    write: tuple[ProcessId, ...] | str = ()


class _State(msgspec.Struct, frozen=True, array_like=True):
    """Routers of two releases compare the digest of its encoding, so it can change only with the level."""

    plugin: Plugin
    rules: str  # The fields of the `BaseConfig` subclass, as JSON.
    founders: tuple[ProcessId, ...]  # The first storage processes; no others can hold tables.
    labels: dict[str, dict[str, str]]
    membership: AppMembership
    catalog: Catalog = EMPTY_CATALOG
    tables: tuple[tuple[int, _Table], ...] = ()
    loads: Loads = NO_LOADS
    headroom: Headroom = NO_SHORTAGE
    retired: frozenset[str] = frozenset()
    restores: tuple[tuple[ProcessId, Restore], ...] = ()  # Those in progress, each with its client.
    cluster_level: int = FIRST_LEVEL


class SavedState(msgspec.Struct):
    """The stored form, which names nodes because incarnations do not survive a restart."""

    state: msgspec.Raw
    holders: dict[int, tuple[str, ...]]
    faults: dict[int, str]


class _Fault(Refusal):
    """A refusal caused by a defect of the plug-in."""


_Body = ControlMessage | ConfirmHolders
_BODIES: msgspec.msgpack.Decoder[_Body] = msgspec.msgpack.Decoder(_Body)


@dataclass(frozen=True)
class TableConfig:
    """The `StoreConfig` of a `BaseConfig` subclass; see the protocol for its methods."""

    rules_type: type[BaseConfig]
    _state: _State

    @property
    def rules(self) -> BaseConfig:
        """A new copy of the plug-in's state, so that a plug-in that mutates it changes nothing."""
        return msgspec.json.decode(self._state.rules, type=self.rules_type)

    @property
    def plugin(self) -> Plugin:
        return self._state.plugin

    @property
    def membership(self) -> AppMembership:
        return self._state.membership

    @property
    def storages(self) -> frozenset[ProcessId]:
        return self.membership.storages

    @property
    def supers(self) -> frozenset[ProcessId]:
        return self.membership.supers

    @property
    def min_replicas(self) -> int:
        """The fewest replicas that may acknowledge a write to a table with that many holders."""
        return self.membership.min_replicas

    @property
    def failed(self) -> frozenset[ProcessId]:
        return frozenset(self._state.founders) - self.storages

    @cached_property
    def pending(self) -> frozenset[ProcessId]:
        return frozenset(self.membership.convicted())

    @property
    def standbys(self) -> tuple[ProcessId, ...]:
        return tuple(sorted(self.storages.difference(self._state.founders)))

    @property
    def retired(self) -> tuple[str, ...]:
        return tuple(sorted(self._state.retired))

    @property
    def catalog(self) -> Catalog:
        return self._state.catalog

    @property
    def tables(self) -> tuple[TableSchema, ...]:
        return self.catalog.tables

    @property
    def loads(self) -> Loads:
        return self._state.loads

    @property
    def cluster_level(self) -> int:
        return self._state.cluster_level

    def at_level(self, level: int) -> Self:
        """Return this Config at another level."""
        return self._with(cluster_level=level)

    def is_member(self, process: ProcessId) -> bool:
        return process in self.membership

    def members(self) -> frozenset[ProcessId]:
        return self.membership.clients | self.storages | self.supers

    # Placement. Every founder owns the whole key space; tables that it does not store stay empty there.

    @cached_property
    def _tables(self) -> dict[int, _Table]:
        return dict(self._state.tables)

    def replicas(self, table: int) -> tuple[ProcessId, ...]:
        """Return the live holders of a table."""
        known = self._tables.get(table)
        return () if known is None else tuple(each for each in known.holders if each in self.storages)

    def stores(self, process: ProcessId, table: int) -> bool:
        return process in self.replicas(table)

    def avoided(self, process: ProcessId, tables: Iterable[int]) -> tuple[int, ...]:
        """Return those of the tables that a process holds, but whose reads go to other holders."""
        held = {table: self._tables[table].read for table in tables if self.stores(process, table)}
        return tuple(
            x for x, readers in held.items() if not isinstance(readers, str) and process not in readers
        )

    def replica_sets(self) -> tuple[ReplicaSet, ...]:
        return tuple(
            ReplicaSet(FULL_RING, self.replicas(each.id), len(self._tables[each.id].holders), each.name)
            for each in self.tables
            if not (each.view or each.is_hidden)
        )

    def owned_arcs(self, process: ProcessId) -> tuple[KeyRange, ...]:
        return (FULL_RING,) if process in self._state.founders else ()

    def wanted(self, process: ProcessId) -> Scope:
        return self.owned_arcs(process)

    def holders(self, scope: Scope) -> frozenset[ProcessId]:
        return frozenset(self._state.founders)

    def borders(self) -> tuple[int, ...]:
        return (0,)

    def transfers(self, process: ProcessId) -> tuple[Transfer, ...]:
        return ()

    def load_orders(self, message: Message, after: Self) -> tuple[LoadOrder, ...]:
        return self.loads.orders(decode_control(message.payload), after.loads)

    def transaction_refusal(self, tables: Sequence[int]) -> str:
        # The engine reports dropped tables, so that the client rebinds the transaction.
        known = [each for each in map(self.catalog.by_id, dict.fromkeys(tables)) if each is not None]
        for schema in known:
            table = self._tables[schema.id]
            if isinstance(table.write, str):
                return table.write
            if self.replicas(schema.id) != self.replicas(known[0].id):
                first, other = (self.catalog.visible(each).name for each in (known[0], schema))
                return (
                    f"{self.plugin} does not support transactions over tables on different nodes; "
                    f"store {first!r} and {other!r} on the same nodes"
                )
        return ""

    def confirmation(self, table: int) -> ConfirmHolders:
        """Return the message that every storage process submits for a new table."""
        return ConfirmHolders(table, self._tables[table].holders)

    # Data messages.

    def destset(self, message: Message) -> Mapping[ProcessId, Scope]:
        if message.kind is MessageKind.CONFIG:
            body = self._admitted(message)
            if body is None:
                return {}
            if not isinstance(body, Join | Leave | MembershipMessage):
                self._after(body, message, is_strict=True)  # Called only to raise refusals.
            joiner = set() if message.sender.role == "client" else {message.sender}
            return dict.fromkeys(sorted(self.storages | self.supers | joiner), ())
        choices = self._choices(message.sender, message.table, is_read=message.kind is MessageKind.READ)
        route = self._state.headroom.filter(choices[message.replica_offset % len(choices)], message)
        if isinstance(route, Refusal):
            raise route
        return route

    def route(self, batch: Submission, start: int, stop: int) -> Routes:
        tables, reads = batch.table[start:stop], batch.kind[start:stop] == MessageKind.READ
        group = np.zeros(stop - start, np.int64)
        found: list[Route] = []
        for table in np.unique(tables).tolist():
            for is_read in (False, True):
                choices = self._choices(batch.sender, table, is_read=is_read)
                rows = (tables == table) & (reads == is_read)
                group[rows] = len(found) + batch.replica_offset[start:stop][rows] % len(choices)
                found += choices
        used, dense = np.unique(group, return_inverse=True)
        routes = Routes(dense.astype(np.int64), tuple(found[index] for index in used.tolist()))
        return self._state.headroom.filter_all(routes, batch, start, stop)

    def _choices(self, sender: ProcessId, table: int, *, is_read: bool) -> list[Route]:
        """Return the routes among which a data message's replica offset chooses."""
        if not self.is_member(sender):
            return [{}]
        if sender.role != "client":
            return [Refusal(f"{sender} is not a client; only clients can read and write")]
        if is_spanning(table) and not is_read:
            return [self._spanning_route(sender, spanning(table))]
        known = self._tables.get(table)
        if known is None:
            return [self.catalog.missing(table)]
        targets = known.read if is_read else known.write
        if isinstance(targets, str) and self._is_exempt(sender, table):
            targets = self.replicas(table)
        if isinstance(targets, str):
            return [Refusal(targets)]
        if is_read:
            return [{each: (FULL_RING,)} for each in targets]
        return [{each: (FULL_RING,) if each == targets[0] else () for each in targets}]

    def _spanning_route(self, sender: ProcessId, written: int) -> Route:
        """Add every process that might have to vote, since routers cannot see which tables were read."""
        (route,) = self._choices(sender, written, is_read=False)
        if isinstance(route, Refusal):
            return route
        voters = (each for each in self._state.founders if each in self.storages and each not in self.pending)
        return {**dict.fromkeys(voters, ()), **route}

    def _restoring(self, sender: ProcessId) -> Restore:
        return dict(self._state.restores).get(sender, Restore())

    def _is_exempt(self, sender: ProcessId, table: int) -> bool:
        """Return whether a client is restoring a table, and only the plug-in could refuse access to it."""
        schema = self.catalog.by_id(table)
        if (
            schema is None
            or schema.view
            or self.catalog.visible(schema).name not in self._restoring(sender).tables
        ):
            return False
        return not self._tables[table].fault and self.pending.isdisjoint(self.replicas(table))

    # Configuration messages.

    def apply(self, message: Message) -> Self:
        # Storage processes follow the routers' decision even where the plug-in behaves differently.
        try:
            body = self._admitted(message) if message.kind is MessageKind.CONFIG else None
            after = self if body is None else self._after(body, message, is_strict=False)
        except Refusal:
            return self
        return self if after == self else after

    def suspects(self, message: Message) -> frozenset[ProcessId]:
        return self.members() - self.apply(message).members()

    def _admitted(self, message: Message) -> _Body | None:
        """Decode a message that its sender may send; None if it is void."""
        sender = message.sender
        try:
            body = _BODIES.decode(message.payload)
        except msgspec.MsgspecError, ValueError, RecursionError:
            body = None
        match body:
            case Join(process):
                check_join(message, process, self.membership, self._state.founders)
            case _ if not self.is_member(sender):
                return None
            case None | Ready() | DropChange():
                raise Refusal(f"{self.plugin} does not support this message: it is a move or malformed")
            case Leave(process):
                if process != sender:
                    raise Refusal(f"{sender} cannot leave on behalf of {process}")
                if process in self._state.founders:
                    raise Refusal(str(unsupported(self, f"the moves needed to remove {process}")))
            case Command() | Restore() | ConfirmHolders():
                if sender.role != ("client" if isinstance(body, Command | Restore) else "storage"):
                    raise Refusal(f"a {sender.role} may not submit {type(body).__name__}")
            case _:
                check_control(sender, body, self.membership, self.catalog, self.loads)
        return body

    def _after(self, body: _Body, message: Message, *, is_strict: bool) -> Self:
        """Return the next Config; `is_strict` adds the refusals that depend on the plug-in."""
        state, members, sender = self._state, self.membership, message.sender
        node = set() if sender.role == "client" else {sender.node}
        match body:
            case Join():
                return self._with(retired=state.retired - node)._settled(members.joined(sender))
            case Leave():
                return self._with(retired=state.retired | node)._settled(members.without(sender))
            case _ if isinstance(body, MembershipMessage):
                return self._settled(members.after(body, sender, self._groups))
            case CreateTable() | Stage():
                after = self._with_catalog(self.catalog.after(body, sender))
                for schema in after.tables:
                    if schema.id not in self._tables:
                        after = after._placed(schema, sender, is_strict)
                return after._settled(members)
            case SetCounter() | SetLock():
                return self._with(catalog=self.catalog.after(body, sender))
            case DropTable() | AddColumn() | DropColumn() | RenameColumn() | Redefine() | Publish():
                after = self._with_catalog(self.catalog.after(body, sender))
                if is_strict:
                    self._check_ddl(after.catalog, sender)
                    after._check_references()
                if is_strict and isinstance(body, Publish):
                    for table in body.written:
                        (route,) = self._choices(sender, table, is_read=False)
                        state.headroom.require(route, body.may_grow * len(body.writes))
                names = {each.id: each.name for each in self.tables}
                renamed = [each for each in after.tables if each.name != names[each.id]]
                try:
                    after = after._routed(renamed, is_strict)
                except _Fault as fault:  # No defect: a plug-in may derive a table's nodes from its name.
                    raise Refusal(
                        f"a renamed table stays on its nodes, but {fault.reason}; choose another name"
                    ) from None
                # A pending process may have lost its last table.
                return after._settled(members)
            case ConfirmHolders():
                return self._confirmed(body)
            case Command():
                return self._commanded(body, is_strict)
            case Restore():
                return self._with_restore(body, sender, is_strict)
            case Finalize(level):
                return self.at_level(max(level, self.cluster_level))
            case ReportHeadroom():
                return self._with(headroom=state.headroom.after(sender, body))
            case Pin(pinned):
                for table in pinned or self._tables:
                    if is_strict and self._tables[table].fault:
                        raise Refusal(self._tables[table].fault)
                return self
            case Sync() | Votes() | Follow() | Denied() | Ready() | DropChange():
                return self
        if is_strict and isinstance(body, BeginLoad | CommitLoad | SealLoad | PublishLoad):
            (route,) = self._choices(sender, body.table, is_read=False)
            if isinstance(route, Refusal):
                raise route
            if isinstance(body, CommitLoad | SealLoad):
                self.loads.check_held(body, route)
        return self._with(loads=self.loads.after(body, LoadId(sender, message.number)))

    def _with(self, tables: Mapping[int, _Table] | None = None, **changes: Any) -> Self:
        if tables is not None:
            changes["tables"] = tuple(sorted(tables.items()))
        return replace(self, _state=msgspec.structs.replace(self._state, **changes))

    def _with_catalog(self, catalog: Catalog) -> Self:
        """Return the Config with another catalog, whose new tables are not placed yet."""
        if catalog is self.catalog:
            return self
        tables = {each.id: self._tables[each.id] for each in catalog.tables if each.id in self._tables}
        loads = loads_after(self.loads, self.catalog, catalog)
        return self._with(catalog=catalog, tables=tables, loads=loads)

    @cached_property
    def _groups(self) -> ReplicaGroups:
        return self._state.founders, *(table.holders for table in self._tables.values())

    def _settled(self, members: AppMembership) -> Self:
        """Expel the convicted members that leave survivors, and route around them."""
        members = members.settled_among(self._groups)
        after = self._with_catalog(self.catalog.among(members))
        after = after._with(membership=members, headroom=self._state.headroom.among(members.storages))
        after = after._with(restores=tuple(each for each in self._state.restores if each[0] in members))
        is_same = (after.failed, after.pending) == (self.failed, self.pending)
        is_same = is_same and members.draining == self.membership.draining
        is_same = is_same and members.min_replicas == self.min_replicas
        return after if is_same else after._routed(after.tables)

    def _placed(self, schema: TableSchema, sender: ProcessId, is_strict: bool) -> Self:
        """Place a new table with its `_original`, or let the plug-in choose among the responding founders."""
        name = self.catalog.visible(schema).name
        if not schema.view and (original := self._original(schema, name)) is not None:
            # Rewriting, truncating or merging into a table writes to it.
            if is_strict and isinstance(reason := self._tables[original.id].write, str):
                raise Refusal(reason)
            return self._with(tables=self._tables | {schema.id: self._tables[original.id]})
        staying = self.membership.staying()
        live = tuple(each for each in self._state.founders if each in staying)
        try:
            table = _Table(live if schema.view else self._new_holders(name, live, sender))
        except Refusal as refusal:
            if is_strict:
                raise
            table = _Table((), refusal.reason)
        after = self._with(tables=self._tables | {schema.id: table})._routed([schema], is_strict)
        if is_strict:
            after._check_references()
        return after

    def _original(self, schema: TableSchema, name: str) -> TableSchema | None:
        """Return the table that a new one serves, or that it is to replace under this name."""
        stored = [each for each in self.tables if each.id in self._tables and not each.view]
        served = served_id(schema)
        # A mirror forks a followed table without locking it.
        for each in stored:
            if each.id == served or (served is None and each.name == name and each.followed):
                return each
        return next((each for each in stored if each.name == name and each.locked_by), None)

    def _new_holders(
        self, name: str, live: tuple[ProcessId, ...], sender: ProcessId
    ) -> tuple[ProcessId, ...]:
        restore = self._restoring(sender)
        if name not in restore.tables:
            return self._targets("create", name, live)
        former = [each for each in self._state.founders if each.node in restore.tables[name]]
        kept = tuple(each for each in live if each in former or not former)
        try:
            return kept if kept and restore.keeps_holders else self._targets("create", name, live)
        except Refusal:
            if not kept:
                raise
            return kept

    def _with_restore(self, body: Restore, sender: ProcessId, is_strict: bool) -> Self:
        restores = tuple(each for each in self._state.restores if each[0] != sender)
        after = self._with(restores=(*restores, (sender, body)) if body.tables else restores)
        if not body.rules:
            return after
        try:
            rules = _saved(msgspec.json.decode(body.rules, type=self.rules_type), self.rules_type)
        except msgspec.MsgspecError as error:
            raise Refusal(f"{self.plugin} cannot read the backup's state: {error}") from error
        return after._with(rules=rules)._routed(after.tables, is_strict)

    def _check_references(self) -> None:
        """Refuse foreign keys between tables on different nodes, since transactions enforce them."""
        by_name = {each.name: each for each in self.tables}
        for parent in self.tables:
            for reference in parent.referenced_by:
                child = by_name[reference.table]
                if self._tables[child.id].holders != self._tables[parent.id].holders:
                    raise Refusal(
                        f"foreign key {reference.key.name!r} cannot be enforced, because {self.plugin} "
                        f"stores {child.name!r} and {parent.name!r} on different nodes; store them on the "
                        "same nodes, or declare it NOT ENFORCED"
                    )

    def _confirmed(self, report: ConfirmHolders) -> Self:
        """Mark a table as faulty if a storage process computed different holders for it."""
        schema = self.catalog.by_id(report.table)
        if schema is None or report == self.confirmation(schema.id):
            return self
        fault = (
            f"{self.plugin} is not deterministic: processes chose different nodes for table "
            f"{schema.name!r}; drop the table, and test the plug-in with check_config"
        )
        table = _Table(self._tables[schema.id].holders, fault)
        return self._with(tables=self._tables | {schema.id: table})._routed([schema])

    def _commanded(self, command: Command, is_strict: bool) -> Self:
        """Apply a command to the plug-in's state, expel the nodes that it suspects, and reroute tables."""
        saved = self._call(
            "apply", lambda rules: _saved(rules.apply(command), self.rules_type, self._state.rules)
        )
        members = self.membership
        for node in self._call("suspects", lambda rules: _names(rules.suspects(command))):
            if node not in _nodes(members.storages):
                raise Refusal(f"{self.plugin} suspects {node!r}, which is not a live storage node")
            for process in sorted(each for each in members.storages if each.node == node):
                if not has_survivors(process, self._groups, members.staying()):
                    raise Refusal(f"{self.plugin} cannot expel {process}, which holds a last replica")
                members = members.without(process)
        after = self._with(rules=saved)._settled(members)
        return after._routed(after.tables, is_strict)

    # Calls of the plug-in.

    def _check_ddl(self, after: Catalog, sender: ProcessId) -> None:
        successors = self.catalog.successors(after.tables)
        for schema in difference(self.tables, after.tables):
            changed = after.by_id(successors.get(schema.id, schema.id))
            is_same = changed is not None and declared(changed) == declared(schema)
            # Dropping is the only remedy for a faulty table, and a temporary one must end with its session.
            if not (
                is_same
                or schema.is_hidden
                or schema.view
                or schema.temporary_of
                or schema.name in self._restoring(sender).tables
                or self._tables[schema.id].fault
            ):
                action = "drop" if changed is None else "alter"
                self._call("check_ddl", methodcaller("check_ddl", action, schema.name))

    def _routed(self, schemas: Iterable[TableSchema], is_strict: bool = False) -> Self:
        """Recompute the destinations of tables; `is_strict` raises a defect instead of recording it."""

        def outcome(kind: AccessKind, schema: TableSchema) -> tuple[ProcessId, ...] | str:
            if schema.view:
                return f"{schema.name!r} is a view, which stores no rows"
            live = self.replicas(schema.id)
            responding = tuple(each for each in live if each not in self.pending)
            # Writing around a pending replica would make it diverge.
            if responding != live and (kind == "write" or not responding):
                down = min(self.pending.intersection(live))
                return f"table {schema.name!r} is unavailable: {down} is not responding"
            n_required = min(self.min_replicas, len(self._tables[schema.id].holders))
            if kind == "write" and len(live) < n_required:
                return too_few_replicas(f"table {schema.name!r}", len(live), n_required)
            relieved = self.membership.relieved([live])
            if kind == "read":
                responding = tuple(each for each in responding if each not in relieved)
            try:
                # The first destination of a write reports its result.
                return tuple(sorted(self._targets(kind, schema.name, responding), key=relieved.__contains__))
            except Refusal as refusal:
                if is_strict and isinstance(refusal, _Fault):
                    raise
                return refusal.reason

        tables = dict(self._tables)
        for schema in schemas:
            old, schema = tables[schema.id], self.catalog.visible(schema)
            read, write = old.fault or outcome("read", schema), old.fault or outcome("write", schema)
            tables[schema.id] = _Table(old.holders, old.fault, read, write)
        return self._with(tables=tables)

    def _targets(self, kind: AccessKind, table: str, live: tuple[ProcessId, ...]) -> tuple[ProcessId, ...]:
        """Return the plug-in's choice among `live`; it must be a non-empty subset, and all for a write."""
        nodes = _nodes(live)
        if not nodes:
            raise Refusal(f"table {table!r} is unavailable: no storage node is responding")

        def call(rules: BaseConfig) -> list[str]:
            labels = {node: dict(sorted(self._state.labels[node].items())) for node in nodes}
            return _names(rules.destset(Access(kind, table, nodes, labels)))

        chosen = self._call("destset", call)
        if not chosen or not set(chosen) <= set(nodes) or (kind == "write" and len(chosen) < len(nodes)):
            raise _Fault(
                f"{self.plugin} chose {chosen} to {kind} table {table!r}; destset must return "
                f"{'all' if kind == 'write' else 'one or more'} of {list(nodes)}"
            )
        return tuple(each for each in live if each.node in chosen)

    def _call[T](self, method: str, call: Callable[[BaseConfig], T]) -> T:
        """Call the plug-in repeatedly; errors and varying results become refusals that name it."""

        rules = cache(lambda: self.rules)

        def attempt() -> T | Refusal:
            try:
                return call(rules())
            except Refusal as refusal:
                return Refusal(f"{self.plugin}: {refusal.reason}")
            except Exception as error:  # noqa: BLE001  # A plug-in may raise anything.
                return _Fault(f"{self.plugin} failed in {method}: {type(error).__name__}: {error}")

        first = attempt()
        if any(repr(attempt()) != repr(first) for _ in range(REPEATS - 1)):
            raise _Fault(
                f"{self.plugin} is not deterministic: equal calls of {method} gave different results"
            )
        if isinstance(first, Refusal):
            # The reason becomes part of the encoding, which cannot hold lone surrogates.
            raise type(first)(first.reason.encode(errors="backslashreplace").decode())
        return first

    # Encodings.

    @cached_property
    def _encoded(self) -> bytes:
        return msgspec.msgpack.encode(self._state, order="deterministic")

    def encode(self) -> bytes:
        return self._encoded

    @classmethod
    def decode(cls, data: bytes) -> Self:
        state = _decode_state(data)
        return cls(state.plugin.factory, state)

    def digest(self) -> bytes:
        return hashlib.blake2b(self._encoded, digest_size=16).digest()

    def saved_state(self) -> bytes:
        """Return, as JSON, what `restored` needs in addition to the catalog and the jobs."""
        tables = self._state.tables
        holders = {key: _nodes(table.holders) for key, table in tables}
        faults = {key: table.fault for key, table in tables if table.fault}
        return msgspec.json.encode(SavedState(msgspec.Raw(self._state.rules), holders, faults))

    def restored(self, catalog: Catalog, loads: Loads, state: bytes) -> Self:
        """Return this founding Config with stored tables on their original nodes, including failed ones.

        Raises
        ------
        PluginError
            If the state does not fit the plug-in, or names a node that this cluster lacks.
        """
        try:
            saved = msgspec.json.decode(state, type=SavedState)
            stored = bytes(saved.state).decode()
            rules = _saved(msgspec.json.decode(stored, type=self.rules_type), self.rules_type, stored)
        except msgspec.MsgspecError as error:
            raise PluginError(f"{self.plugin} cannot read its stored state: {error}") from error
        founders, tables = {each.node: each for each in self._state.founders}, {}
        for schema in catalog.tables:
            nodes = tuple(founders) if schema.view else saved.holders[schema.id]
            if missing := ", ".join(node for node in nodes if node not in founders):
                raise PluginError(
                    f"{self.plugin} stores table {schema.name!r} on {missing} and does not support moves; "
                    "start the cluster with its original storage nodes"
                )
            tables[schema.id] = _Table(tuple(founders[x] for x in nodes), saved.faults.get(schema.id, ""))
        return self._with(rules=rules, catalog=catalog, loads=loads, tables=tables)._routed(catalog.tables)


def _nodes(processes: Iterable[ProcessId]) -> tuple[str, ...]:
    return tuple(process.node for process in processes)


def _names(returned: Iterable[str]) -> list[str]:
    if isinstance(returned, str):
        raise TypeError(f"expected a collection of node names, not the string {returned!r}")
    return sorted(set(returned))


def _saved(rules: object, expected: type[BaseConfig], previous: str = "") -> str:
    """Encode a state. A field that `previous` lacks is omitted until it changes, for older code."""
    if type(rules) is not expected:
        raise TypeError(f"expected a {expected.__name__}, not a {type(rules).__name__}")
    # Decoding checks the field types, so that no command can leave an unreadable state.
    checked = msgspec.json.decode(msgspec.json.encode(rules), type=expected)
    encoded = msgspec.json.encode(checked, order="deterministic")
    if previous:
        defaulted = msgspec.json.encode(msgspec.json.decode(previous, type=expected), order="deterministic")
        stored, before, after = (msgspec.json.decode(x) for x in (previous.encode(), defaulted, encoded))
        encoded = msgspec.json.encode(_updated(stored, before, after))
    return encoded.decode()


def _updated(stored: Any, before: Any, after: Any) -> Any:
    """Apply a change to a `stored` JSON value, which is `before` without the defaults of new fields."""
    if before == after:
        return stored
    if not all(isinstance(each, dict) for each in (stored, before, after)):
        return after
    return {
        name: _updated(stored[name], before[name], value) if name in stored and name in before else value
        for name, value in after.items()
        if name in stored or name not in before or before[name] != value
    }


def _decode_state(data: bytes) -> _State:
    try:
        return msgspec.msgpack.decode(data, type=_State)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise RemoteProtocolError(f"malformed configuration: {error}") from error
