"""The catalog of tables, an immutable value inside the Config. `Catalog.after` applies a DDL message.

Invariants:

- Table ids, and column ids within a table, are never reused, because a statement may have been bound against
  an older catalog.
- Every change of a table's definition increments its version.
- A locked table keeps its version until its owner changes, unlocks or drops it, or the owner is gone.
- A hidden table exists only while a draft holds it, or the table that it is to replace is locked.
- Only entries of the same process depend on a temporary one, so all can be dropped when it leaves.
- Every copy of an enum or a domain equals the definition in its own entry.
- Equal catalogs encode to equal bytes.
- An invalid change raises `Refusal`.
"""

import collections
from bisect import bisect_left
from collections.abc import Container, Sequence
from itertools import count, pairwise
from operator import attrgetter
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey
from crescando.catalog.differences import changes, difference
from crescando.catalog.hidden import intended_name, without_hidden_columns
from crescando.catalog.names import SEQUENCE_ENTRY, namespace_of
from crescando.catalog.namespaces import placed
from crescando.catalog.references import linked, retargeted, with_names
from crescando.catalog.sequences import sequences_of, used_sequences, with_sequence_rules
from crescando.catalog.user_types import TYPE_ENTRY
from crescando.common.lazy import lazy_import
from crescando.errors import (
    DROPPED,
    OUTDATED,
    CrescandoError,
    Refused,
    RefusedError,
    UnknownTableError,
)
from crescando.routing.base import Refusal
from crescando.routing.catalog_index import concerned_by, stands_alone
from crescando.routing.control import (
    AddColumn,
    CatalogMessage,
    CreateTable,
    DropColumn,
    DropTable,
    Publish,
    Redefine,
    RenameColumn,
    SetCounter,
    SetLock,
    Stage,
)
from crescando.routing.definitions import canonical, check_layout, checked, locked, reserved
from crescando.routing.drafts import Draft, preempted, published, released, staged
from crescando.routing.loads import Loads
from crescando.routing.named_locks import NamedLock, after_set_lock
from crescando.routing.sequences import Counter, after_set, surviving
from crescando.schema import ColumnDef, TableSchema
from crescando.types import HIDDEN, ProcessId

if TYPE_CHECKING:
    from crescando.catalog.remarks import without_dropped
    from crescando.routing.followed import check_followed
    from crescando.routing.views import check_views
else:
    lazy_import(globals(), "crescando.catalog.remarks", "without_dropped")
    lazy_import(globals(), "crescando.routing.followed", "check_followed")
    lazy_import(globals(), "crescando.routing.views", "check_views")

_ID = attrgetter("id")


class Catalog(msgspec.Struct, frozen=True, array_like=True):
    """The tables by ascending id, the next ids of their columns and of tables, counters, locks and drafts."""

    tables: tuple[TableSchema, ...] = ()
    next_columns: tuple[int, ...] = ()
    next_table: int = 0
    counters: tuple[Counter, ...] = ()
    locks: tuple[NamedLock, ...] = ()
    drafts: tuple[Draft, ...] = ()

    @property
    def held(self) -> set[int]:
        """The ids of the entries that drafts hold."""
        return {key for draft in self.drafts for key in draft.held}

    def draft(self, process: ProcessId, owner: int) -> Draft:
        """Return a draft; an unknown one holds nothing."""
        return next((x for x in self.drafts if x[:2] == (process, owner)), Draft(process, owner))

    def by_id(self, table_id: int) -> TableSchema | None:
        index = bisect_left(self.tables, table_id, key=_ID)
        if index < len(self.tables) and self.tables[index].id == table_id:
            return self.tables[index]
        return None

    def table(self, name: str) -> TableSchema:
        """Return a table by name, or raise `UnknownTableError`, which suggests the closest name."""
        for table in self.tables:
            if table.name == name:
                return table
        raise UnknownTableError(name, tuple(table.name for table in self.tables))

    def missing(self, table_id: int) -> Refusal:
        """Return the refusal for a table id that `by_id` does not find."""
        if 0 <= table_id < self.next_table:
            return Refusal(f"{DROPPED} (id {table_id})")
        return Refusal(f"no table has the id {table_id}")

    def original(self, table: TableSchema) -> TableSchema:
        """Return the table that a hidden one is to replace; any other table is its own original."""
        if not table.is_hidden or intended_name(table):
            return table
        return next((each for each in self.tables if _copy_name(each) == table.name), table)

    def visible(self, table: TableSchema) -> TableSchema:
        """Return a table as plug-ins see it: a hidden one has the name that it is to get."""
        if not table.is_hidden:
            return table
        name = intended_name(table) or self.original(table).name
        return replace(table, name=name, namespace=namespace_of(name, {each.name for each in self.tables}))

    def successors(self, after: Sequence[TableSchema]) -> dict[int, int]:
        """Map the id of each table that its hidden copy has replaced in `after` to the id of that copy."""
        old, added = changes(self.tables, after)
        new = {each.id: each for each in added}
        dropped = {x.stable_id: x.id for x in old if x.id not in new and not x.is_hidden}
        copies = (x for x in old if x.is_hidden and x.id in new and not new[x.id].is_hidden)
        found = {(new[x.id] if intended_name(x) else self.original(x)).stable_id: x.id for x in copies}
        return {dropped[key]: copy for key, copy in found.items() if key in dropped}

    def after(self, message: CatalogMessage, sender: ProcessId | None = None) -> Catalog:
        """Return the catalog after a DDL message.

        Raises `Refusal` if a name is taken or unknown, a table is locked, or the resulting schema is invalid.
        """
        if isinstance(message, Publish):
            message = replace(message, writes=b"")
        # Every role validates a message and then applies it, and the roles of a process share catalogs.
        before, key, after = _latest[0]
        if before is not self or key != (message, sender):
            after = self._after(message, sender)
            _latest[0] = self, (message, sender), after
        return after

    def _after(self, message: CatalogMessage, sender: ProcessId | None) -> Catalog:
        unlocked: set[int] = set()
        match message:
            case CreateTable(schema):
                return self._respecting_locks(self._with_table(self._created(schema, sender), sender), ())
            case DropTable(name):
                dropped = self._require(name)
                tables = [each for each in self.tables if each is not dropped]
            case AddColumn(name):
                tables = self._with_column(self._require(name), message)
            case DropColumn(name):
                tables = self._without_column(self._require(name), message)
            case RenameColumn(name):
                tables = self._renamed(self._require(name), message)
            case Redefine(tables=(), dropped=[key]) if (after := self._without_lone_table(*key)) is not None:
                return self._respecting_locks(after, ())
            case Redefine():
                tables = self._redefined(message, sender)
                unlocked = {*(each.id for each in message.tables), *(key for key, _ in message.dropped)}
            case Stage() | Publish():
                assert sender is not None
                return self._drafted(message, self.draft(sender, message.owner))
            case SetCounter(table):
                return replace(self, counters=after_set(self.counters, message, self.by_id(table)))
            case SetLock():
                assert sender is not None
                return replace(self, locks=after_set_lock(self.locks, message, sender))
        return self._respecting_locks(self._changed(tables, sender), unlocked)

    def _with_table(self, new: TableSchema, sender: ProcessId | None) -> Catalog:
        """Add a table. The rules see only the part of a large catalog that it concerns."""
        if (concerned := concerned_by(new, self.tables)) is None:
            return self._changed([*self.tables, new], sender)
        indexes = [bisect_left(self.tables, each.id, key=_ID) for each in concerned]
        part = Catalog(tuple(concerned), tuple(self.next_columns[at] for at in indexes), self.next_table)
        part = part._changed([*concerned, new], sender)
        tables = [*self.tables, new]
        for at, old, each in zip([*indexes, -1], [*concerned, None], part.tables, strict=True):
            if each != old:
                tables[at] = each
        next_columns = self.next_columns + part.next_columns[-1:]
        return replace(self, tables=tuple(tables), next_columns=next_columns, next_table=part.next_table)

    def _without_lone_table(self, table_id: int, version: int) -> Catalog | None:
        """Drop a table of a large catalog without visiting the others, or return None if the rules must."""
        table = self.by_id(table_id)
        if (
            not (table and table.version == version and stands_alone(table, self.tables))
            or table_id in self.held
        ):
            return None
        at = bisect_left(self.tables, table_id, key=_ID)
        return replace(
            self,
            tables=self.tables[:at] + self.tables[at + 1 :],
            next_columns=self.next_columns[:at] + self.next_columns[at + 1 :],
            counters=tuple(each for each in self.counters if each.table != table_id),
        )

    def _drafted(self, message: Stage | Publish, draft: Draft) -> Catalog:
        drafts = tuple(each for each in self.drafts if each is not draft)
        next_columns = dict(zip(map(_ID, self.tables), self.next_columns, strict=True))
        lost: set[int] = set()
        next_table = self.next_table
        if isinstance(message, Stage):
            drafts, lost = preempted(drafts, message.preempted)
            merged = [x for x in drafts if x.process == draft.process and x.owner in message.merged]
            drafts = tuple(each for each in drafts if each not in merged)
            draft = draft._replace(held=tuple(key for x in (draft, *merged) for key in x.held))
            tables, after = staged(released(self.tables, lost), draft, message, next_columns, self.next_table)
            drafts = (*drafts, after)
            if message.n_reserved:
                next_table = after.reserved[-1] + 1
        else:
            tables = published(self.tables, draft, message, next_columns)
            if message.kept:
                drafts = (*drafts, draft._replace(held=tuple(sorted(message.kept)), reserved=()))
        changed = replace(self, drafts=drafts, next_table=next_table)._changed(tables, draft.process)
        if isinstance(message, Publish):
            _check_sequences(changed.tables, self.tables)
        is_mirror = isinstance(message, Publish) and message.is_mirror
        return self._respecting_locks(changed, {*draft.held, *lost}, is_mirror)

    def _respecting_locks(self, after: Catalog, own: Container[int], is_mirror: bool = False) -> Catalog:
        """Return the next catalog, unless it changes a followed table, or a locked entry besides `own`."""
        held = self.held
        for each in difference(self.tables, after.tables):
            if each.followed and not is_mirror:
                check_followed(each, after.by_id(each.id))
            if (each.locked_by or each.id in held) and each.id not in own:
                raise locked(each)
        return after

    def among(self, members: Container[ProcessId]) -> Catalog:
        """Return the catalog without the locks, drafts and temporary entries of non-members."""
        locks = tuple(each for each in self.locks if each.process in members)
        drafts = tuple(each for each in self.drafts if each.process in members)
        after = (
            self
            if (locks, drafts) == (self.locks, self.drafts)
            else replace(self, locks=locks, drafts=drafts)
        )
        ended = self.held - after.held | {
            x.id for x in self.tables if x.locked_by and x.locked_by not in members
        }
        kept = [each for each in self.tables if each.temporary_of is None or each.temporary_of in members]
        if not ended and len(kept) == len(self.tables):
            return after
        after = after._changed(released(kept, ended), None)
        # A locked table may have lost a temporary dependent, but its version identifies the lock.
        versions = {each.id: each.version for each in kept}
        return replace(
            after,
            tables=tuple(replace(x, version=versions[x.id]) if x.locked_by else x for x in after.tables),
        )

    def _created(self, schema: TableSchema, sender: ProcessId | None) -> TableSchema:
        schema = canonical(replace(schema.unlocked(), temporary_of=None))
        if not schema.is_hidden:
            return (replace(schema, options=()) if schema.followed else schema).with_ids(self.next_table)
        original = self.original(schema)
        if original.followed:
            check_followed(original, None)
        if original.locked_by is None or original.locked_by != sender:
            raise reserved(schema)
        return replace(self._numbered(schema, original), id=self.next_table, version=1)

    def _numbered(self, new: TableSchema, old: TableSchema) -> TableSchema:
        """Assign ids to the columns that a definition adds to the table `old`."""
        unused = count(self.next_columns[self.tables.index(old)])
        columns = tuple(x if old.column_by_id(x.id) else replace(x, id=next(unused)) for x in new.columns)
        if any(left.id >= right.id for left, right in pairwise(columns)):
            raise Refusal(f"the columns of table {old.name!r} cannot be reordered; new ones come last")
        return replace(new, columns=columns)

    def _require(self, name: str) -> TableSchema:
        try:
            return self.table(name)
        except UnknownTableError as error:
            raise Refusal(str(error)) from error

    def _with_column(self, table: TableSchema, message: AddColumn) -> list[TableSchema]:
        """Append a column under the table's next column id; it must be nullable."""
        _check_unused(table, message.column.name)
        if not message.column.nullable:
            raise Refusal(
                f"column {message.column.name!r} must be nullable, since existing rows have no value for it"
            )
        column = replace(message.column, id=self.next_columns[self.tables.index(table)])
        return self._replacing(replace(table, columns=(*table.columns, column)))

    def _without_column(self, table: TableSchema, message: DropColumn) -> list[TableSchema]:
        if message.column in table.key_columns or message.column in table.global_key:
            raise Refusal(
                f"column {message.column!r} is part of a key of table {table.name!r} and cannot be dropped"
            )
        dropped = _column(table, message.column)
        if len(table.columns) == 1:
            raise Refusal(
                f"{dropped.name!r} is the only column of table {table.name!r}; drop the table instead"
            )
        return self._replacing(table.without_column(dropped.name))

    def _renamed(self, table: TableSchema, message: RenameColumn) -> list[TableSchema]:
        old = _column(table, message.column)
        _check_unused(table, message.name)
        new = table.renamed(old.name, message.name)
        return retargeted(self._replacing(new), table, new)

    def _redefined(self, message: Redefine, sender: ProcessId | None) -> list[TableSchema]:
        current = {(each.id, each.version): each for each in self.tables}
        held = self.held
        for key in (*message.dropped, *((each.id, each.version) for each in message.tables)):
            if key not in current:
                raise Refusal(OUTDATED)
            if self.original(current[key]).locked_by not in (None, sender) or key[0] in held:
                raise locked(self.original(current[key]))
        pairs = []
        for new in message.tables:
            old = current[new.id, new.version]
            original = self.original(old)
            if new.locked_by and old.locked_by:
                raise locked(old)
            if new.is_hidden and (new.name != old.name or new.locked_by):
                raise reserved(new)
            if old.is_hidden and not new.is_hidden and (original.id, original.version) not in message.dropped:
                raise Refusal(f"the copy of table {original.name!r} can only replace that table")
            new = canonical(checked(self._numbered(new, old)))
            check_layout(old, new)
            new = replace(new, locked_by=sender) if new.locked_by else new.unlocked()
            pairs.append(
                (old if new.is_hidden else original, replace(new, temporary_of=original.temporary_of))
            )
        replaced = self._replacing(*(new for _, new in pairs))
        tables = [each for each in replaced if (each.id, each.version) not in message.dropped]
        for original, new in pairs:
            tables = retargeted(tables, original, new)
        return tables

    def _replacing(self, *changed: TableSchema) -> list[TableSchema]:
        by_id = {each.id: each for each in changed}
        return [by_id.get(each.id, each) for each in self.tables]

    def _changed(self, tables: Sequence[TableSchema], sender: ProcessId | None) -> Catalog:
        """Return the catalog with these tables, validated and linked, and new versions where they differ."""
        old, held = {each.id: each for each in self.tables}, self.held
        for name, n in collections.Counter([each.name for each in tables]).most_common(1):
            if n > 1:
                raise Refusal(Refused.TABLE_EXISTS(table=name))
        try:
            tables = placed(_without_abandoned(tables, held), sender, self.tables)
            tables = with_sequence_rules(tables, self.tables)
            tables = linked(
                [
                    x if old.get(x.id) == x else without_dropped(old.get(x.id, x), with_names(checked(x)))
                    for x in tables
                ],
                self.tables,
            )
        except RefusedError as error:
            raise Refusal(error.reason) from error
        changed = difference(tables, self.tables)
        _check_types(tables, changed, difference(self.tables, tables))
        _check_temporary(tables, changed)
        # The end of its draft gives a held table a new version anyway.
        outdated = check_views(tables, self.tables) - held | {x.id for x in changed if x.id in old}
        next_columns = dict(zip(old, self.next_columns, strict=True))
        next_columns |= {x.id: max(next_columns.get(x.id, 0), x.columns[-1].id + 1) for x in changed}
        ids = {each.id for each in tables}
        return Catalog(
            tuple([replace(x, version=x.version + 1) if x.id in outdated else x for x in tables]),
            tuple([next_columns[each.id] for each in tables]),
            max([self.next_table, *(each.id + 1 for each in changed)]),
            surviving(self._inherited_counters(tables), tables),
            self.locks,
            tuple(x._replace(held=tuple(filter(ids.__contains__, x.held))) for x in self.drafts),
        )

    def _inherited_counters(self, tables: Sequence[TableSchema]) -> tuple[Counter, ...]:
        """Return the counters; a copy that replaces a table takes over those that it has not set itself."""
        successors = self.successors(tables) if self.counters else {}
        moved = (x._replace(table=successors[x.table]) for x in self.counters if x.table in successors)
        return tuple(sorted({(x.table, x.column): x for x in (*moved, *self.counters)}.values()))


EMPTY_CATALOG = Catalog()

_latest: list[tuple[Catalog, object, Catalog]] = [(EMPTY_CATALOG, None, EMPTY_CATALOG)]
"""The arguments and the result of the latest `Catalog.after`."""

_FIELDS = msgspec.msgpack.Decoder(list[msgspec.Raw])
_TABLE = msgspec.msgpack.Decoder(TableSchema)
_CATALOG = msgspec.msgpack.Decoder(Catalog)
_decoded: list[dict[bytes, TableSchema]] = [{}]
"""The tables of the latest `decode_catalog`, by their encodings."""


def decode_catalog(data: msgspec.Raw) -> Catalog:
    """Decode a catalog. Clients fetch one after each change, so the previous one's tables are reused."""
    tables, *others = _FIELDS.decode(data)
    known = _decoded[0]
    _decoded[0] = found = {x: known.get(x) or _TABLE.decode(x) for x in map(bytes, _FIELDS.decode(tables))}
    return replace(_CATALOG.decode(msgspec.msgpack.encode([(), *others])), tables=tuple(found.values()))


def loads_after(loads: Loads, before: Catalog, after: Catalog) -> Loads:
    """Return the loads after a catalog change. Committed jobs stay with a table that is rewritten."""
    if before.tables is after.tables or not (loads.open or loads.jobs):
        return loads
    if successors := before.successors(after.tables):
        jobs = tuple((successors.get(table, table), job, epoch) for table, job, epoch in loads.jobs)
        writes = tuple(x._replace(table=successors.get(x.table, x.table)) for x in loads.writes)
        loads = replace(loads, jobs=jobs, writes=writes)
    return loads.without_tables(after.tables, before.tables)


def _copy_name(table: TableSchema) -> str:
    return f"{HIDDEN}{table.id}"


def _without_abandoned(tables: Sequence[TableSchema], held: Container[int]) -> list[TableSchema]:
    """Omit the hidden tables whose original is no longer locked."""
    in_use = {_copy_name(each) for each in tables if each.locked_by and each.id not in held}
    return [x for x in tables if not x.name.startswith(HIDDEN) or x.id in held or x.name in in_use]


def _check_temporary(tables: Sequence[TableSchema], changed: Sequence[TableSchema]) -> None:
    """Refuse an entry that depends on a temporary one, unless they end together."""
    temporary = {each.name: each for each in tables if each.temporary_of}
    if not temporary:
        return
    uses = [(x, source.table) for x in tables for source in x.view_sources]
    uses += [(x, key.table) for x in tables for key in x.constraints if type(key) is ForeignKey]
    uses += [(x, TYPE_ENTRY + used.name) for x in changed if not x.is_hidden for used in x.used_types]
    targets = {name: (x.temporary_of, x.kind, x.local_name) for name, x in temporary.items()}
    for each in sequences_of(temporary.values()):
        targets[each.name] = each.host.temporary_of, "sequence", each.local_name
    uses += [(x, name) for x in changed if not x.is_hidden for name in sorted(used_sequences(x))]
    for user, name in uses:
        owner, kind, local_name = targets.get(name, (None, "", ""))
        if owner and owner != user.temporary_of:
            raise Refusal(
                f"{user.stored_name!r} cannot depend on the temporary {kind} {local_name!r}; "
                "make both temporary or both permanent"
            )


def _check_sequences(tables: Sequence[TableSchema], before: Sequence[TableSchema]) -> None:
    """Refuse a draft that others' changes of sequences have outdated; it locks neither names nor uses."""
    if (shared := _shared_names(tables)) and (taken := shared - _shared_names(before)):
        raise Refusal(Refused.TABLE_EXISTS(table=min(taken)))
    new, old = (
        {name for x in entries if not x.is_hidden for name in used_sequences(without_hidden_columns(x))}
        for entries in (difference(tables, before), difference(before, tables))
    )
    if (added := new - old) and (missing := added - {each.name for each in sequences_of(tables)}):
        raise Refusal(f"{OUTDATED}; sequence {min(missing)!r} was dropped or renamed")


def _shared_names(tables: Sequence[TableSchema]) -> set[str]:
    """Return the names that denote both a created sequence and a table or view."""
    names = {each.name for each in tables}
    return {name for name in names if SEQUENCE_ENTRY + name in names}


def _check_types(
    tables: Sequence[TableSchema], new: Sequence[TableSchema], old: Sequence[TableSchema]
) -> None:
    """Refuse a change from `old` to `new` that was prepared before a type was altered, dropped or used."""
    has_changed = {x.defined_type for x in old} - {None, *(x.defined_type for x in new)}
    users = [
        each
        for each in (tables if has_changed else new)
        if not each.is_hidden and without_hidden_columns(each).used_types
    ]
    types = {x.defined_type.oid: x.defined_type for x in tables if x.view and x.defined_type} if users else {}
    for table in map(without_hidden_columns, users):
        for used in table.used_types:
            if types.get(used.oid) != used:
                raise Refusal(
                    f"{OUTDATED}; {table.name!r} uses type {used.name!r}, which is missing or differs"
                )


def _column(table: TableSchema, name: str) -> ColumnDef:
    try:
        return table.column(name)
    except CrescandoError as error:
        raise Refusal(str(error)) from error


def _check_unused(table: TableSchema, name: str) -> None:
    if name in table.column_names:
        raise Refusal(Refused.COLUMN_EXISTS(column=name, table=table.name))
