"""The catalog entries that a mirror keeps in addition to its rows: views, and keys that are only recorded."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.access import EVERYONE, OWN, OWNER, acl_of, with_acl
from crescando.catalog.constraints import Constraint
from crescando.catalog.names import (
    FORMER_SOURCES,
    INVOKER,
    READ_AS_OWNER,
    SOURCE_DESCRIPTION,
    SOURCE_KEY,
    SOURCE_VERSION,
    SOURCE_VIEW,
    SUSPENDED,
)
from crescando.catalog.source_functions import SourceFunction, encode_functions
from crescando.catalog.sources import Gap, gap_of, with_gap
from crescando.catalog.user_types import EnumType
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.locks import table_of
from crescando.errors import Refused, RefusedError
from crescando.mirror.definitions import broken_views, is_expendable, redefinition
from crescando.mirror.link import Link
from crescando.mirror.state import State, StateRow
from crescando.mirror.successors import former_sources, reunited
from crescando.protocol.requests import Request
from crescando.query.ddl.user_types import with_type_replaced
from crescando.schema import ColumnDef, TableSchema, sources_of


class Change(NamedTuple):
    """New definitions of entries, the entries to drop, and writes to the changed ones."""

    changed: Sequence[TableSchema] = ()
    dropped: Sequence[TableSchema] = ()
    writes: Sequence[Request] = ()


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


class Entries:
    """Each method commits at once, or raises `RefusedError` without any effect."""

    def __init__(self, link: Link, row: StateRow, name: str) -> None:
        self._link, self._row, self._name = link, row, name

    def commit(self, change_of: Callable[[Catalog], Change], note: str | None = None) -> None:
        """Apply a change, and store a new note with it. The position stays."""

        def attempt(catalog: Catalog) -> None:
            own, state = self._row.table(catalog), self._row.state
            changed, dropped, writes = change_of(catalog)
            ids = {each.id for each in (*changed, *dropped)}
            with self._link.locking([own, *(each for each in catalog.values() if each.id in ids)]) as owner:
                self._row.verify()
                state = state if note is None else State(state.position, note)
                self._row.publish(owner, own, state, changed, sorted({each.id for each in dropped}), writes)

        self._link.retrying(attempt)

    def set_functions(self, functions: Sequence[SourceFunction]) -> None:
        """Record the functions of the source. If that fails, the mirror's next commit does."""
        if (encoded := encode_functions(functions)) != self._row.functions:
            self._row.functions = encoded
            self.commit(lambda _: Change())

    def views(self) -> dict[str, str]:
        """Return the version of each view of this mirror, by name."""
        options = {
            x.name: dict(x.options) for x in self._link.backend.catalog().values() if x.view and x.options
        }
        return {x: own[SOURCE_VERSION] for x, own in options.items() if own.get(SOURCE_VIEW) == self._name}

    def adopt_view(
        self,
        draft: str,
        name: str,
        version: str,
        *,
        is_parent: bool,
        key: Sequence[str] = (),
        is_invoker: bool = False,
        read_as_owner: Sequence[str] = (),
        collations: Mapping[str, str] = {},
    ) -> None:
        """Rename the view `draft`, which replaces the mirror's own view of that name.

        It keeps that view's grants unless it reads more. Those on a parent of partitions cover new ones.
        `collations` replace those that the query gives to some columns. For `read_as_owner`, see
        `READ_AS_OWNER`.
        """

        def change_of(catalog: Catalog) -> Change:
            new, options = table_of(catalog, draft), {SOURCE_VIEW: self._name, SOURCE_VERSION: version}
            if read_as_owner:
                options[READ_AS_OWNER] = json.dumps(list(read_as_owner))
            if key:
                options[SOURCE_KEY] = " ".join(str(new.column_names.index(each)) for each in key)
            columns = tuple(replace(x, collation=collations.get(x.name, x.collation)) for x in new.columns)
            new = replace(
                new, name=name, columns=columns, options=(*options.items(), *[INVOKER] * is_invoker)
            )
            if (old := catalog.get(name)) is None:
                return Change([_without_wider_grants(new, catalog)])
            if name not in self.views():
                raise RefusedError(Refused.TABLE_EXISTS(table=name))
            new = with_gap(replace(new, owner=old.owner, acls=old.acls, first_id=old.stable_id), gap_of(old))
            if not (is_parent or _columns_read(new) <= _columns_read(old)):
                new = _without_wider_grants(new, catalog)
            return Change([new], [old, *_expendable(catalog, name, new)])

        self.commit(change_of)

    def rename_view(self, name: str, new_name: str, column_names: Sequence[str]) -> None:
        """Rename a view of this mirror and its columns. The views over it follow."""

        def change_of(catalog: Catalog) -> Change:
            old = table_of(catalog, name)
            columns = [replace(x, name=y) for x, y in zip(old.columns, column_names, strict=True)]
            return Change(redefinition(self._link, catalog, old, new_name, columns, {}))

        self.commit(change_of)

    def suspend_view(self, name: str, version: str, reason: str) -> None:
        """Have queries of a view refused, until `adopt_view` replaces it."""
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
        """Have statements on a table or view warn that it lacks rows, or end that."""
        self.commit(lambda catalog: Change([with_gap(table_of(catalog, name), gap)]))

    def reunite_views(self) -> dict[str, list[str]]:
        """Have local views return to the former names that other entries of this mirror have taken.

        Return the former names that remain to each view which has followed a rename of this mirror.
        """
        catalog = self._link.backend.catalog()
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
        if not described:
            return {}
        try:
            self.commit(lambda catalog: Change([each.applied_to(catalog) for each in described]))
        except RefusedError as error:
            if len(described) == 1:
                return {described[0].name: error}
            middle = len(described) // 2
            return self.describe(described[:middle]) | self.describe(described[middle:])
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
