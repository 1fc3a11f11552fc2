"""The catalog as a transaction with uncommitted DDL sees it.

Invariant: a private definition has the id and version of its stored table, which has all of its columns.
Requests that are bound to it therefore run in the store as they are.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import chain, count
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey
from crescando.catalog.names import DATABASE_ENTRY, LOST
from crescando.catalog.sequences import sequences_in
from crescando.client.execution.backend import Backend
from crescando.client.execution.dispatcher import Catalog
from crescando.schema import ColumnDef, TableSchema
from crescando.types import HIDDEN

NEW = -1
"""The id of a table that the store has yet to create."""


@dataclass(frozen=True, eq=False)
class Definitions:
    """One state of a transaction's DDL, or a change of it.

    Attributes
    ----------
    tables : mapping
        The definition of each entry that the transaction holds, by id; None for one that it has dropped.
    originals : mapping
        In a change, the id of the table that each copy replaces.
    """

    tables: Mapping[int, TableSchema | None] = field(default_factory=dict)
    originals: Mapping[int, int] = field(default_factory=dict)


class PrivateCatalog:
    """A transaction's `definitions` on top of the committed ones. `stored` has what the store holds."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.definitions = Definitions()
        self.stored: dict[int, TableSchema] = {}
        self._latest: tuple[object, object, Catalog] = None, None, {}

    def current(self) -> Catalog:
        """Return the tables by name, as one object until they change."""
        committed, definitions, latest = self._backend.catalog.tables, self.definitions, self._latest
        if latest[0] is not committed or latest[1] is not definitions:
            tables = self.over(committed)
            latest = self._latest = committed, definitions, latest[2] if tables == latest[2] else tables
        return latest[2]

    def over(self, committed: Catalog) -> Catalog:
        """Return committed tables with the transaction's changes."""
        own = self.definitions.tables
        if not self.stored:
            return committed
        tables = {name: x for name, x in committed.items() if x.id not in own and not name.startswith(HIDDEN)}
        tables.update((each.name, each) for each in own.values() if each is not None)
        return {each.name: each for each in sorted(tables.values(), key=attrgetter("id"))}

    def is_new(self, table: int) -> bool:
        """Return whether the transaction has created a stored table, so that no other can read it."""
        return table in self.stored and self.stored[table].is_hidden

    def effect(self, method: str, *arguments: Any) -> tuple[dict[int, TableSchema], Definitions]:
        """Return the entries that a method of `Ddl` would change, as they are now and afterwards.

        Raises `RefusedError` as the store would, except that the locks of others are ignored.
        """
        subjects = []
        if method == "create_table":
            subjects = list(arguments)
        elif method == "redefine":
            subjects = list(chain(*arguments))
        current = {each.id: each for each in _involved(self.current(), subjects) if each.namespace != LOST}
        own = self.definitions.tables
        old = {key: _unlocked(x) for key, x in sorted(current.items()) if key in own or not x.is_hidden}
        after, successors = self._backend.drafts.preview(list(old.values()), method, *arguments)
        changes: dict[int, TableSchema | None] = dict.fromkeys(old.keys() - {each.id for each in after})
        for each in after:
            if (was := old.get(each.id)) is None or replace(each, version=was.version) != was:
                changes[each.id] = each
        originals = {new: original for original, new in successors.items()}
        return {key: current[key] for key in changes if key in old}, Definitions(changes, originals)

    def update(self, changes: Definitions) -> None:
        """Apply changes to entries that are `stored`, and adopt the stored versions."""
        tables: dict[int, TableSchema | None] = {}
        for key, each in {**self.definitions.tables, **changes.tables}.items():
            if each is not None and (each.id, each.version) != (key, version := self.stored[key].version):
                tables[key] = replace(each, id=key, version=version)
            elif each is not None or not self.is_new(key):
                tables[key] = each
        self.definitions = Definitions(tables)

    def annotate(self, table: TableSchema) -> None:
        """Like `update`, for a private definition that keeps its name and version. It spares `over`."""
        committed, tables = self._backend.catalog.tables, self.current()
        self.definitions = Definitions({**self.definitions.tables, table.id: table})
        self._latest = committed, self.definitions, {**tables, table.name: table}

    def numbered(self, copy: TableSchema) -> tuple[TableSchema, TableSchema]:
        """Return a statement's hidden copy with ids for its new columns, and its original."""
        original = next(x for x in self.current().values() if f"{HIDDEN}{x.id}" == copy.name)
        unused = count(self.stored[original.id].columns[-1].id + 1)
        columns = (x if original.column_by_id(x.id) else replace(x, id=next(unused)) for x in copy.columns)
        return replace(copy, columns=tuple(columns)), original

    def outgrown(self, tables: Iterable[TableSchema]) -> list[TableSchema]:
        """Return the changes of `stored` that new definitions need."""
        needed = (_extended(self.stored[each.id], each) for each in tables)
        return [each for each in needed if each.columns != self.stored[each.id].columns]


def _involved(catalog: Catalog, subjects: list[TableSchema]) -> Iterable[TableSchema]:
    """Return the entries that can affect, or be affected by, a change of some tables.

    That is all of them, unless the tables are temporary and independent. Only entries of its own schema can
    depend on a temporary table.
    """
    if not subjects or not all(map(_is_independent, subjects)):
        return catalog.values()
    ids, names = {each.id for each in subjects}, {each.name for each in subjects}
    near = [
        each
        for each in catalog.values()
        if each.id in ids or each.name in names or (each.temporary_of and (each.view or each.constraints))
    ]
    if not all(map(_is_independent, near)):
        return catalog.values()
    return [*near, *filter(None, (catalog.get(DATABASE_ENTRY + x.namespace.database) for x in subjects))]


def _is_independent(table: TableSchema) -> bool:
    """Return whether an entry is a temporary table that names no other entry."""
    if table.view or table.is_hidden or table.used_types or not table.namespace.is_temporary:
        return False
    has_sequences = any(x.identity or x.owns or x.sequence or sequences_in(x.default) for x in table.columns)
    return not has_sequences and not any(isinstance(each, ForeignKey) for each in table.constraints)


def storage_for(table: TableSchema, name: str) -> TableSchema:
    """Return the hidden table for the rows and counters of a new entry. The client enforces its rules."""
    columns = tuple(map(_stored_column, table.columns))
    names = {x.name: stored.name for x, stored in zip(table.columns, columns, strict=True)}
    key = tuple(names[each] for each in table.declared_key)
    placed_by = names.get(table.partition_key, "")
    stored = TableSchema(name, columns, placed_by, (), table.partition, NEW, view=table.view and "SELECT")
    return stored.keyed_by(key)


def serving_name(unique: str, table: TableSchema) -> str:
    """Return the name for a fork, a copy or staged rows of a table; see `routing.drafts.served_id`.

    Routers place it by the table's id, since the transaction may have created or renamed the table.
    """
    return f"{HIDDEN}{unique}@{table.id}${table.name}"


def has_same_key(stored: TableSchema, table: TableSchema) -> bool:
    """Return whether a hidden table has the global key of its definition, which changes without a rewrite."""
    return [stored.column(x).id for x in stored.global_key] == [table.column(x).id for x in table.global_key]


def _stored_column(column: ColumnDef) -> ColumnDef:
    return ColumnDef(f"c{column.id}", column.type, column.nullable, column.id, identity=column.identity)


def _extended(stored: TableSchema, table: TableSchema) -> TableSchema:
    """Return a stored table that can serve a new definition, and still those of earlier savepoints."""
    added = [x for x in table.columns if not stored.column_by_id(x.id)]
    if not stored.is_hidden:
        hidden = (ColumnDef(f"{HIDDEN}{x.id}", x.type, True, x.id) for x in added)
        return replace(stored, columns=(*stored.columns, *hidden))
    columns = []
    for each in stored.columns:
        if (new := table.column_by_id(each.id)) is None or new.nullable:
            columns.append(replace(each, nullable=True, identity=None))
        else:
            columns.append(_stored_column(new) if new.identity else each)
    key = stored.global_key if has_same_key(stored, table) else ()  # Its columns may become nullable.
    return replace(stored, columns=(*columns, *map(_stored_column, added)), global_key=key)


def _unlocked(table: TableSchema) -> TableSchema:
    return replace(table, locked_by=None).with_references(table.referenced_by) if table.locked_by else table
