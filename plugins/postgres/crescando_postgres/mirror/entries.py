"""The catalog entries that a mirror keeps in addition to its rows: views, and keys that are only recorded."""

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.access import EVERYONE, OWN, OWNER, acl_of, with_acl
from crescando.catalog.constraints import Constraint
from crescando.catalog.names import (
    CALLED_PLUGINS,
    FORMER_SOURCES,
    INVOKER,
    READ_AS_OWNER,
    ROW_SECURITY,
    SECURED,
    SOURCE_CAVEATS,
    SOURCE_DESCRIPTION,
    SOURCE_FUNCTIONS,
    SOURCE_KEY,
    SOURCE_OBJECTS,
    SOURCE_VERSION,
    SOURCE_VIEW,
    SUSPENDED,
)
from crescando.catalog.source_functions import SourceFunction, encode_functions
from crescando.catalog.source_objects import SourceObjects
from crescando.catalog.sources import Gap, gap_of, with_gap, with_option
from crescando.catalog.user_types import EnumType
from crescando.client.execution.dispatcher import Catalog
from crescando.client.locks.catalog import table_of
from crescando.errors import Refused, RefusedError
from crescando.query.ddl.user_types import with_type_replaced
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, TableSchema, sources_of
from crescando_postgres.mirror.definitions import broken_views, is_expendable, redefinition
from crescando_postgres.mirror.link import Link
from crescando_postgres.mirror.state import State, StateRow
from crescando_postgres.mirror.successors import former_sources, reunited


class Change(NamedTuple):
    """New definitions of entries, the entries to drop, writes to the changed ones, and new views."""

    changed: Sequence[TableSchema] = ()
    dropped: Sequence[TableSchema] = ()
    writes: Sequence[Request] = ()
    added: Sequence[TableSchema] = ()


class Described(NamedTuple):
    """The `SOURCE_DESCRIPTION` of a table or view, and its keys, of which none is enforced."""

    name: str
    description: str
    key_name: str = ""
    constraints: tuple[Constraint, ...] = ()

    def applied_to(self, catalog: Catalog) -> TableSchema:
        """Return the new definition of the entry."""
        old = table_of(catalog, self.name)
        options = tuple({**dict(old.options), SOURCE_DESCRIPTION: self.description}.items())
        return replace(old, options=options, primary_key_name=self.key_name, constraints=self.constraints)


class ArrivingView(NamedTuple):
    """A view of the source.

    Attributes
    ----------
    definition : TableSchema
        The result of `define_view`, under any name in the view's schema.
    is_table : bool
        Whether it stands for a table of the source, whose grants cover new columns and partitions.
    read_as_owner : sequence of str
        See `READ_AS_OWNER`.
    collations : mapping
        They replace those that the query gives to some columns.
    description : str
        The first value of its option `SOURCE_DESCRIPTION`, if it needs one.
    row_security : str or None
        The value of its option `ROW_SECURITY`.
    """

    name: str
    definition: TableSchema
    version: str
    is_table: bool
    key: Sequence[str]
    is_invoker: bool
    read_as_owner: Sequence[str]
    collations: Mapping[str, str]
    description: str = ""
    gap: Gap | None = None
    row_security: str | None = None

    def entry(self, mirror: str) -> TableSchema:
        """Return its catalog entry in a mirror."""
        view, options = self.definition.with_ids(0), {SOURCE_VIEW: mirror, SOURCE_VERSION: self.version}
        options |= {name: value for name, value in view.options if name in (SOURCE_CAVEATS, CALLED_PLUGINS)}
        if self.read_as_owner:
            options[READ_AS_OWNER] = json.dumps(list(self.read_as_owner))
        if self.description:
            options[SOURCE_DESCRIPTION] = self.description
        if self.key:
            options[SOURCE_KEY] = " ".join(str(view.column_names.index(each)) for each in self.key)
        columns = tuple(replace(x, collation=self.collations.get(x.name, x.collation)) for x in view.columns)
        invoker = [INVOKER] if self.is_invoker else []
        entry = replace(view, name=self.name, columns=columns, options=(*options.items(), *invoker))
        return with_gap(with_option(entry, ROW_SECURITY, self.row_security), self.gap)


class Entries:
    """Each method commits at once, or raises `RefusedError` without any effect."""

    def __init__(self, link: Link, row: StateRow, name: str) -> None:
        self._link, self._row, self._name = link, row, name

    def commit(self, change_of: Callable[[Catalog], Change], note: str | None = None) -> None:
        """Apply a change, and store a new note with it. The position stays."""

        def attempt(catalog: Catalog) -> None:
            own, state = self._row.table(catalog), self._row.state
            changed, dropped, writes, added = change_of(catalog)
            ids = {each.id for each in (*changed, *dropped)}
            locked = [own, *(each for each in catalog.values() if each.id in ids)]
            hidden = [self._link.storage_for(each) for each in added]
            with self._link.locking(locked, hidden=hidden) as owner:
                self._row.verify()
                staged = self._link.backend.catalog.tables
                new_ids = [table_of(staged, each.name).id for each in hidden]
                changed = [*changed, *(replace(x, id=key) for x, key in zip(added, new_ids, strict=True))]
                state = state if note is None else State(state.position, note)
                self._row.publish(owner, own, state, changed, sorted({each.id for each in dropped}), writes)

        self._link.retrying(attempt)

    def set_definitions(self, functions: Sequence[SourceFunction], objects: SourceObjects) -> None:
        """Record the functions and objects of the source. If that fails, the mirror's next commit does."""
        encoded = {SOURCE_FUNCTIONS: encode_functions(functions), SOURCE_OBJECTS: objects.encode()}
        if encoded != self._row.definitions:
            self._row.definitions = encoded
            self.commit(lambda _: Change())

    def views(self) -> dict[str, str]:
        """Return the version of each view of this mirror, by name."""
        options = {
            x.name: dict(x.options)
            for x in self._link.backend.catalog.tables.values()
            if x.view and x.options
        }
        return {x: own[SOURCE_VERSION] for x, own in options.items() if own.get(SOURCE_VIEW) == self._name}

    def adopt_views(self, views: Sequence[ArrivingView]) -> dict[str, RefusedError]:
        """Add views, none of which reads another. Return the errors of refused ones, by name.

        Each replaces the mirror's own view of its name, and keeps that view's grants unless it reads more.
        """
        return self._commit_all(views, self._adoption)

    def _adoption(self, view: ArrivingView, catalog: Catalog) -> Change:
        new = view.entry(self._name)
        if (old := catalog.get(view.name)) is None:
            if view.row_security == SECURED:  # Default privileges are no grant on this relation.
                new = with_acl(new, OWN, None)
            return Change(added=[_without_wider_grants(new, catalog)])
        if (SOURCE_VIEW, self._name) not in old.options:
            raise RefusedError(Refused.TABLE_EXISTS(table=view.name))
        new = with_gap(
            replace(new, owner=old.owner, acls=old.acls, first_id=old.stable_id), gap_of(new) or gap_of(old)
        )
        if not (view.is_table or _columns_read(new) <= _columns_read(old)):
            new = _without_wider_grants(new, catalog)
        return Change(added=[new], dropped=[old, *_expendable(catalog, view.name, new)])

    def rename_view(self, name: str, new_name: str, column_names: Sequence[str]) -> None:
        """Rename a view of this mirror and its columns. The views over it follow."""

        def change_of(catalog: Catalog) -> Change:
            old = table_of(catalog, name)
            columns = [replace(x, name=y) for x, y in zip(old.columns, column_names, strict=True)]
            return Change(redefinition(self._link, catalog, old, new_name, columns, {}))

        self.commit(change_of)

    def suspend_view(self, name: str, version: str, reason: str) -> None:
        """Have queries of a view refused, until `adopt_views` replaces it."""
        options = (SOURCE_VIEW, self._name), (SOURCE_VERSION, version), (SUSPENDED, reason)
        self.commit(lambda catalog: Change([replace(table_of(catalog, name), options=options)]))

    def drop_view(self, name: str) -> None:
        """Drop a view of this mirror."""
        self.commit(
            lambda catalog: Change(dropped=[table_of(catalog, name), *_expendable(catalog, name, None)])
        )

    def redefine_table(
        self, table: str, name: str, columns: Sequence[ColumnDef], options: Mapping[str, str], note: str
    ) -> None:
        """See `Mirror.redefine`."""

        def change_of(catalog: Catalog) -> Change:
            old, kept, dropped = table_of(catalog, table), {each.id for each in columns}, []
            if lost := [each.name for each in old.columns if each.id not in kept]:
                for each in lost:
                    old = old.without_column(each)
                dropped = _expendable(catalog, table, old)
                # A new copy can keep the views of a column whose name has passed to another.
                if dropped and any(each.name in lost for each in columns):
                    raise RefusedError(
                        Refused.SOURCE_OF_VIEW(kind="table", table=table, view=dropped[0].name)
                    )
                catalog = {x: entry for x, entry in catalog.items() if entry not in dropped} | {table: old}
            return Change(redefinition(self._link, catalog, old, name, columns, options), dropped)

        self.commit(change_of, note)

    def replace_enum(self, old: EnumType, new: EnumType) -> None:
        """Rename an enum or add labels to it. Unlike ALTER TYPE, this waits for no table lock."""

        def change_of(catalog: Catalog) -> Change:
            users = {each.id for each in catalog.values() if old in each.used_types}
            return Change([x for x in with_type_replaced(catalog, old, new).values() if x.id in users])

        self.commit(change_of)

    def set_gap(self, name: str, gap: Gap | None) -> None:
        """Have statements on a table or view report that it lacks rows, or end that."""
        self.commit(lambda catalog: Change([with_gap(table_of(catalog, name), gap)]))

    def set_row_security(self, marks: Mapping[str, str | None]) -> None:
        """Set or remove the option `ROW_SECURITY` of those of some tables and views that exist."""

        def change_of(catalog: Catalog) -> Change:
            found = [(catalog[name], mark) for name, mark in marks.items() if name in catalog]
            outdated = [(x, mark) for x, mark in found if dict(x.options).get(ROW_SECURITY) != mark]
            return Change([with_option(x, ROW_SECURITY, mark) for x, mark in outdated])

        if change_of(self._link.backend.catalog.tables).changed:
            self.commit(change_of)

    def reunite_views(self) -> dict[str, list[str]]:
        """Have local views return to the former names that other entries of this mirror have taken.

        Return the former names that remain to each view which has followed a rename of this mirror.
        """
        catalog = self._link.backend.catalog.tables
        own = {*self.views(), *(name for name, each in catalog.items() if each.followed == self._name)}
        marked = (each for each in catalog.values() if FORMER_SOURCES in dict(each.options))
        found = {
            x.name: list(former_sources(x)) for x in marked if any(y.table in own for y in x.view_sources)
        }
        for view, names in found.items():
            for name in sorted(own.intersection(names)):
                # A view that keeps the old name alive for the source's clients is no successor.
                read = {catalog[each].stable_id for each in sources_of(catalog, [catalog[name]])}
                with suppress(RefusedError):
                    if former_sources(catalog[view])[name] not in read:
                        self.commit(partial(self._reunion, view, name))
                    names.remove(name)
        return found

    def _reunion(self, view: str, name: str, catalog: Catalog) -> Change:
        is_marked = view in catalog and name in former_sources(catalog[view])
        if not is_marked or (new := reunited(self._link, catalog, catalog[view], name)) is None:
            raise RefusedError(f"view {view!r} cannot read {name!r}")
        return Change([with_gap(new, None)])

    def describe(self, described: Sequence[Described]) -> dict[str, RefusedError]:
        """Record what the source has about tables and views. Return the errors of refused ones, by name."""
        return self._commit_all(described, lambda each, catalog: Change([each.applied_to(catalog)]))

    def _commit_all[Item: (ArrivingView, Described)](
        self, items: Sequence[Item], change_of: Callable[[Item, Catalog], Change]
    ) -> dict[str, RefusedError]:
        """Commit independent changes together, since a commit takes time for all entries of the catalog.

        If that is refused, bisection finds the causes.
        """

        def combined(catalog: Catalog) -> Change:
            changes = [change_of(each, catalog) for each in items]
            return Change(*(list(chain.from_iterable(parts)) for parts in zip(*changes, strict=True)))

        try:
            if items:
                self.commit(combined)
        except RefusedError as error:
            if len(items) == 1:
                return {items[0].name: error}
            middle = len(items) // 2
            return self._commit_all(items[:middle], change_of) | self._commit_all(items[middle:], change_of)
        return {}


def _expendable(catalog: Catalog, name: str, new: TableSchema | None) -> list[TableSchema]:
    views = broken_views(catalog, name, new)
    if needed := [each for each in views if not is_expendable(each)]:
        raise RefusedError(Refused.SOURCE_OF_VIEW(kind="view", table=name, view=needed[0].name))
    return views


def _columns_read(view: TableSchema) -> set[tuple[str, str]]:
    return {(each.table, column) for each in view.view_sources for column in ("", *each.columns)}


def _without_wider_grants(view: TableSchema, catalog: Catalog) -> TableSchema:
    """Keep only the grants of roles that can read all of a view's tables anyway."""
    tables = [catalog[name] for name in sources_of(catalog, [view]) if not catalog[name].view]

    def can_read(role: int, table: TableSchema) -> bool:
        return any(x in (role, EVERYONE) and "r" in letters for x, letters in acl_of(table, OWN) or ())

    if (acl := acl_of(view, OWN)) is None:
        return view
    kept = (each for each in acl if each[0] == OWNER or all(can_read(each[0], x) for x in tables))
    return with_acl(view, OWN, tuple(kept))
