"""The catalog of tables, an immutable value inside the Config. `Catalog.after` applies a DDL message.

Invariants:

- Table ids, and column ids within a table, are never reused, because a statement may have been bound against
  an older catalog.
- Every change of a table's definition increments its version.
- A locked table keeps its version until its owner's `Redefine` unlocks or drops it, or the owner is gone.
- A hidden table exists only while the table that it is to replace is locked, and has the same column ids.
- Every copy of an enum or a domain equals the definition in its own entry.
- Equal catalogs encode to equal bytes.
- An invalid change raises `Refusal`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Container, Mapping, Sequence
from itertools import count, pairwise

import msgspec
from msgspec.structs import replace

from crescando.errors import (
    DROPPED,
    LOCKED,
    OUTDATED,
    CrescandoError,
    Refused,
    RefusedError,
    UnknownTableError,
)
from crescando.references import has_same_layout, linked, retargeted, with_names
from crescando.routing.base import Refusal
from crescando.routing.control import (
    AddColumn,
    CatalogMessage,
    CreateTable,
    DropColumn,
    DropTable,
    Redefine,
    RenameColumn,
    SetCounter,
    SetLock,
)
from crescando.routing.loads import Loads
from crescando.routing.named_locks import NamedLock, after_set_lock
from crescando.routing.sequences import Counter, after_set, surviving
from crescando.routing.views import check_views
from crescando.schema import ColumnDef, RangePartition, TableSchema
from crescando.types import HIDDEN, ProcessId


class Catalog(msgspec.Struct, frozen=True, array_like=True):
    """The tables by ascending id, the next ids of their columns and of tables, counters and named locks."""

    tables: tuple[TableSchema, ...] = ()
    next_columns: tuple[int, ...] = ()
    next_table: int = 0
    counters: tuple[Counter, ...] = ()
    locks: tuple[NamedLock, ...] = ()

    def by_id(self, table_id: int) -> TableSchema | None:
        index = bisect_left(self.tables, table_id, key=_id_of)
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
        if not table.is_hidden:
            return table
        return next((each for each in self.tables if _copy_name(each) == table.name), table)

    def visible(self, table: TableSchema) -> TableSchema:
        """Return a table as plug-ins see it: a hidden one has the name of its original."""
        return replace(table, name=self.original(table).name)

    def successors(self, after: Sequence[TableSchema]) -> dict[int, int]:
        """Map the id of each table that its hidden copy has replaced in `after` to the id of that copy."""
        changed = _difference(self.tables, after)
        visible = {each.id for each in _difference(after, self.tables) if not each.is_hidden}
        return {self.original(x).id: x.id for x in changed if x.is_hidden and x.id in visible}

    def after(self, message: CatalogMessage, sender: ProcessId | None = None) -> Catalog:
        """Return the catalog after a DDL message.

        Raises `Refusal` if a name is taken or unknown, a table is locked, or the resulting schema is invalid.
        """
        # Every role validates a message and then applies it, and the roles of a process share catalogs.
        before, key, after = _latest[0]
        if before is not self or key != (message, sender):
            after = self._after(message, sender)
            _latest[0] = self, (message, sender), after
        return after

    def _after(self, message: CatalogMessage, sender: ProcessId | None) -> Catalog:
        released: set[int] = set()
        match message:
            case CreateTable(schema):
                tables = [*self.tables, self._created(schema, sender)]
            case DropTable(name):
                dropped = self._require(name)
                tables = [each for each in self.tables if each is not dropped]
            case AddColumn(name):
                tables = self._with_column(self._require(name), message)
            case DropColumn(name):
                tables = self._without_column(self._require(name), message)
            case RenameColumn(name):
                tables = self._renamed(self._require(name), message)
            case Redefine():
                tables = self._redefined(message, sender)
                released = {*(each.id for each in message.tables), *(key for key, _ in message.dropped)}
            case SetCounter(table):
                return replace(self, counters=after_set(self.counters, message, self.by_id(table)))
            case SetLock():
                assert sender is not None
                return replace(self, locks=after_set_lock(self.locks, message, sender))
        after = self._changed(tables)
        for each in self.tables:
            if each.locked_by and each.id not in released and after.by_id(each.id) != each:
                raise _locked(each)
        return after

    def among(self, members: Container[ProcessId]) -> Catalog:
        """Return the catalog without the locks and hidden tables of processes that are not members."""
        tables = [
            replace(each, locked_by=None) if each.locked_by and each.locked_by not in members else each
            for each in self.tables
        ]
        after = self if tuple(_without_abandoned(tables)) == self.tables else self._changed(tables)
        locks = tuple(each for each in self.locks if each.process in members)
        return after if locks == self.locks else replace(after, locks=locks)

    def _created(self, schema: TableSchema, sender: ProcessId | None) -> TableSchema:
        schema = _canonical(replace(schema, locked_by=None))
        if not schema.is_hidden:
            return schema.with_ids(self.next_table)
        original = self.original(schema)
        if original.locked_by is None or original.locked_by != sender:
            raise _reserved(schema)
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
        if message.column in table.key_columns:
            raise Refusal(
                f"column {message.column!r} is part of a key of table {table.name!r} and cannot be dropped"
            )
        dropped = _column(table, message.column)
        if len(table.columns) == 1:
            raise Refusal(
                f"{dropped.name!r} is the only column of table {table.name!r}; drop the table instead"
            )
        changed = replace(
            table,
            columns=tuple(column for column in table.columns if column.id != dropped.id),
            constraints=tuple(each for each in table.constraints if dropped.name not in each.columns),
            indexes=tuple(each for each in table.indexes if dropped.name not in each.columns),
        )
        return self._replacing(changed)

    def _renamed(self, table: TableSchema, message: RenameColumn) -> list[TableSchema]:
        old = _column(table, message.column)
        _check_unused(table, message.name)
        new = table.renamed(old.name, message.name)
        return retargeted(self._replacing(new), table, new)

    def _redefined(self, message: Redefine, sender: ProcessId | None) -> list[TableSchema]:
        current = {(each.id, each.version): each for each in self.tables}
        for key in (*message.dropped, *((each.id, each.version) for each in message.tables)):
            if key not in current:
                raise Refusal(OUTDATED)
            if self.original(current[key]).locked_by not in (None, sender):
                raise _locked(self.original(current[key]))
        changes = []
        for new in message.tables:
            old = current[new.id, new.version]
            original = self.original(old)
            if new.locked_by and old.locked_by:
                raise _locked(old)
            if new.is_hidden and (new.name != old.name or new.locked_by):
                raise _reserved(new)
            if old.is_hidden and not new.is_hidden and (original.id, original.version) not in message.dropped:
                raise Refusal(f"the copy of table {original.name!r} can only replace that table")
            new = _canonical(_checked(self._numbered(new, old)))
            if not has_same_layout(old, new):
                raise Refusal(f"the column types, keys and partitioning of table {old.name!r} cannot change")
            changes.append(
                (
                    old if new.is_hidden else original,
                    replace(new, locked_by=sender if new.locked_by else None),
                )
            )
        replaced = self._replacing(*(new for _, new in changes))
        tables = [each for each in replaced if (each.id, each.version) not in message.dropped]
        for original, new in changes:
            tables = retargeted(tables, original, new)
        return tables

    def _replacing(self, *changed: TableSchema) -> list[TableSchema]:
        by_id = {each.id: each for each in changed}
        return [by_id.get(each.id, each) for each in self.tables]

    def _changed(self, tables: Sequence[TableSchema]) -> Catalog:
        """Return the catalog with these tables, validated and linked, and new versions where they differ."""
        old, names = {each.id: each for each in self.tables}, set[str]()
        for table in tables:
            if table.name in names:
                raise Refusal(Refused.TABLE_EXISTS(table=table.name))
            names.add(table.name)
        tables = [x if old.get(x.id) == x else with_names(_checked(x)) for x in _without_abandoned(tables)]
        try:
            tables = linked(tables, self.tables)
        except RefusedError as error:
            raise Refusal(error.reason) from error
        _check_types(tables, old)
        below_views = check_views(tables, self.tables)
        next_columns = dict(zip(old, self.next_columns, strict=True))
        return Catalog(
            tuple(
                x
                if old.get(x.id, x) == x and x.name not in below_views
                else replace(x, version=x.version + 1)
                for x in tables
            ),
            tuple(max(next_columns.get(each.id, 0), each.columns[-1].id + 1) for each in tables),
            max([self.next_table, *(each.id + 1 for each in tables)]),
            surviving(self._inherited_counters(tables), tables),
            self.locks,
        )

    def _inherited_counters(self, tables: Sequence[TableSchema]) -> tuple[Counter, ...]:
        """Return the counters; a copy that replaces a table takes over those that it has not set itself."""
        successors = self.successors(tables)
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
        loads = replace(loads, jobs=jobs)
    return loads.without_tables(after.tables, before.tables)


def _id_of(table: TableSchema) -> int:
    return table.id


def _difference(tables: Sequence[TableSchema], others: Sequence[TableSchema]) -> list[TableSchema]:
    """Return the tables that have no equal among `others`."""
    by_id = {each.id: each for each in others}
    return [each for each in tables if by_id.get(each.id) != each]


def _copy_name(table: TableSchema) -> str:
    return f"{HIDDEN}{table.id}"


def _without_abandoned(tables: Sequence[TableSchema]) -> list[TableSchema]:
    """Omit the hidden tables whose original is no longer locked."""
    in_use = {_copy_name(each) for each in tables if each.locked_by}
    return [each for each in tables if each.name in in_use or not each.is_hidden]


def _check_types(tables: Sequence[TableSchema], old: Mapping[int, TableSchema]) -> None:
    """Refuse a change that was prepared before a type was altered or dropped, or got another user."""
    before, after = ([x.defined_type for x in each if x.defined_type] for each in (old.values(), tables))
    types, has_changed = {each.oid: each for each in after}, before != after
    for table in (each for each in tables if has_changed or old.get(each.id) != each):
        for used in table.used_types:
            if types.get(used.oid) != used:
                raise Refusal(
                    f"{OUTDATED}; {table.name!r} uses type {used.name!r}, which is missing or differs"
                )


def _locked(table: TableSchema) -> Refusal:
    return Refusal(f"{LOCKED}: {table.name!r}, by {table.locked_by}; retry when that has ended")


def _reserved(table: TableSchema) -> Refusal:
    return Refusal(f"table name {table.name!r} begins with the reserved prefix {HIDDEN!r}; choose another")


def _column(table: TableSchema, name: str) -> ColumnDef:
    try:
        return table.column(name)
    except CrescandoError as error:
        raise Refusal(str(error)) from error


def _check_unused(table: TableSchema, name: str) -> None:
    if name in table.column_names:
        raise Refusal(Refused.COLUMN_EXISTS(column=name, table=table.name))


def _checked(schema: TableSchema) -> TableSchema:
    try:
        schema.validate()
    except CrescandoError as error:
        raise Refusal(Refused.INVALID_SCHEMA(problem=str(error))) from error
    return schema


def _canonical(schema: TableSchema) -> TableSchema:
    # 0, 0.0 and -0.0 are equal but encode differently, so normalise the partition bounds.
    partition = schema.partition
    if not isinstance(partition, RangePartition):
        return schema
    low, high = _canonical_bound(partition.low), _canonical_bound(partition.high)
    return replace(schema, partition=RangePartition(low, high, partition.version))


def _canonical_bound(bound: int | float | str) -> int | float | str:
    if isinstance(bound, float) and bound.is_integer() and -(1 << 63) <= bound < 1 << 64:
        return int(bound)
    return bound
