"""Keep a view in the store for each view of the source over followed tables, and each parent of partitions.

A view is bound under a provisional name, and then replaces its predecessor in one commit. New views and
partitions share a commit until another view reads one of them.
"""

import secrets
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crescando import Session, TableSchema
from crescando.catalog.constraints import quoted
from crescando.catalog.names import GENERATED_VIEW, INVOKER, SOURCE_CAVEATS, Namespace
from crescando.catalog.source_objects import Caveats
from crescando.catalog.sources import (
    DOMAINS_SETTING,
    FORMATS_SETTING,
    READERS_ZONE,
    Gap,
    SessionDefaults,
    generated_view,
    with_option,
)
from crescando.cluster.session.inspection import define_view
from crescando.common.logs import get_logger
from crescando.errors import CrescandoError, RefusedError, StatementError
from crescando.schema import dependent_views
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.definitions.relations import Relation, leaves, query_of
from crescando_postgres.follow.definitions.unpublished import PUBLISH, PUBLISH_PARTITION
from crescando_postgres.follow.derived.functions import Functions
from crescando_postgres.follow.derived.generated import GeneratedColumns
from crescando_postgres.follow.derived.partition_views import partition_query
from crescando_postgres.follow.derived.unions import union_query
from crescando_postgres.follow.problems import LockedError, is_transient
from crescando_postgres.follow.progress.gate import ignored_settings
from crescando_postgres.follow.schema.collations import Collations
from crescando_postgres.follow.schema.description import PARTITIONED
from crescando_postgres.follow.schema.records import digest
from crescando_postgres.mirror import ArrivingView, Mirror

_log = get_logger(__name__)

_FORMAT = 2
"""A part of each view's version. Raising it replaces the stored views, so that they get new `Caveats`."""


class _OmittedError(Exception):
    """The reason why a view cannot arrive."""


class _Version(Struct, frozen=True, array_like=True):
    """What the store records about a view: its OID and column numbers on the source, and a digest."""

    oid: int
    numbers: tuple[int, ...]
    digest: str

    def encode(self) -> str:
        return msgspec.json.encode(self).decode()


def oid_of(version: str) -> int:
    """Return the source's OID of a view with a recorded version."""
    return msgspec.json.decode(version, type=_Version).oid


def awaited_version(oid: int, numbers: tuple[int, ...]) -> str:
    """Return the version of a placeholder, which any definition replaces."""
    return _Version(oid, numbers, "").encode()


class Followed(NamedTuple):
    """The followed tables, by OID.

    Attributes
    ----------
    current : mapping
        Those that the stream updates.
    outdated : mapping
        Those that are about to be copied again, with the columns that will stay as they are.
    behind : set
        Those that are stalled, or whose latest definition the follower has yet to read.
    new : set
        Those that are being added.
    published : mapping
        The definitions of all of them.
    """

    current: Mapping[int, Table]
    outdated: Mapping[int, Set[str]]
    behind: Set[int]
    new: Set[int]
    published: Mapping[int, Table]


class Views:
    """The views of one mirror."""

    def __init__(self, store: Session, mirror: Mirror, link: Link, slot: str, collations: Collations) -> None:
        self._store, self._mirror, self._link, self._collations = store, mirror, link, collations
        self._provisional = f"crescando_arriving_{digest(slot)}_"
        self._refusals: dict[int, tuple[_Version, str]] = {}
        """By OID, a version that the store has refused, and the reason."""
        self._own: dict[str, _Version] = {}
        self.generated = GeneratedColumns(link, self._obstacle)
        self.functions = Functions(store, mirror, link)
        self.differences: Mapping[int, Sequence[str]] = {}
        """See `StoredUses.of_relations`."""
        self.row_security: Mapping[int, str] = {}
        """See `read_marks`."""
        self._context: list[object] = []

    def update(self, relations: Mapping[int, Relation], tables: Followed) -> dict[Relation, str]:
        """Create, replace and drop views; return the reason for each that is missing or outdated.

        The views over tables that are behind stay as they are. A parent lacks its new partitions until they
        arrive, and lets go of the columns that a new copy will change, so that it survives with its grants.
        """
        self._context = self._context_of_caveats()
        self._drop_provisional()
        self._read_own()
        available, frozen = {*tables.current, *tables.outdated}, set(tables.behind)
        stored = available | frozen
        wanted = {x: y for x, y in relations.items() if y.kind in ("v", "p") and x not in stored}
        wanted = self._generated_views(relations, tables) | wanted
        # A detached partition replaces its view when it arrives as a table.
        kept = {tables.published[oid].stored_name for oid in tables.new if oid in tables.published}
        reasons = dict[Relation, str]()
        self._free_names(wanted, relations.keys())
        pending: dict[int, ArrivingView] = {}

        def omit(view: Relation, reason: str) -> None:
            reasons[view] = reason
            available.discard(view.oid)
            if view.stored_name in self._own:
                frozen.add(view.oid)
                if tables.outdated.keys().isdisjoint(_needs(view, relations, tables)):
                    self._suspend(view.stored_name, reason)

        def commit_pending() -> None:
            errors = self._mirror.entries.adopt_views(list(pending.values()))
            if pending:
                self._read_own()
            for oid, each in pending.items():
                if each.name in errors:
                    omit(wanted[oid], f"the store refuses its new definition: {errors[each.name]}")
            pending.clear()

        for view in _in_order(wanted):
            is_parent = view.kind == "p"
            needs = _needs(view, relations, tables)
            if any(oid in pending or -oid in pending for oid in needs):  # The latter adds generated columns.
                commit_pending()
            awaits_copy = not tables.outdated.keys().isdisjoint(needs)
            try:
                self._follow_names(view)
                if view.oid < 0 and -view.oid not in self.generated.known:
                    raise LockedError(view.name)
                lets_go = is_parent or view.is_partition or (view.oid < 0 and self._has_readers(view))
                if not frozen.isdisjoint(needs) or (awaits_copy and not lets_go):
                    frozen.add(view.oid)
                    if view.stored_name not in self._own:
                        reasons[view] = "it reads a table that is behind its source"
                else:
                    if is_parent and not needs:
                        raise _OmittedError(f"it {view.gap or 'reads no followed table'}")
                    sources = _sources(needs, relations, tables, available)
                    available.add(view.oid)
                    if arriving := self._new_version(view, sources, tables):
                        pending[view.oid] = arriving
                        if view.stored_name in self._own and not view.is_partition:
                            commit_pending()  # It can release a view that is replaced next.
            except LockedError:
                available.discard(view.oid)
                frozen.add(view.oid)
                reasons[view] = "its definition is locked on the source"
            except _OmittedError as error:
                omit(view, str(error))
            kept.add(view.stored_name)
        commit_pending()
        return reasons | self._drop_others(kept, wanted)

    def _generated_views(self, relations: Mapping[int, Relation], tables: Followed) -> dict[int, Relation]:
        """Return the views that add generated columns, without the columns that a new copy will change."""
        catalog, found = self._store.schemas(), {}
        for oid in sorted({*tables.current, *tables.outdated, *tables.behind} & relations.keys()):
            table = relations[oid]
            if table.generated and table.stored_name in catalog:
                stored = catalog[table.stored_name].column_names
                if oid not in tables.behind:
                    with suppress(LockedError):
                        self.generated.read(
                            table, stored, tables.published.get(oid), is_final=oid in tables.current
                        )
                known = self.generated.known.get(oid)
                if known is None or not all(each.problem for each in known.values()):
                    found[-oid] = self.generated.view(table, tables.outdated.get(oid, stored))
        return found

    def _context_of_caveats(self) -> list[object]:
        """Return what the binder's `Caveats` of any view depend on. It is empty for most sources."""
        objects, settings = self.functions.objects, self._mirror.settings
        roles = ("", *SessionDefaults.of(settings).of_roles)
        ignores_settings = any(ignored_settings(settings, role) for role in roles)
        types = sorted(objects.namesakes.get("type", ()))
        facts = objects.casts, objects.operator_classes, objects.collated_domains, types, ignores_settings
        return [digest(*facts)] if any(facts) else []

    def _has_readers(self, view: Relation) -> bool:
        return bool(dependent_views(self._store.schemas().values(), view.stored_name))

    def _obstacle(self, schema: str, query: str) -> str:
        if self.functions.are_called_by(query):  # The source keeps its values when the function changes.
            return "it calls a function of the source"
        try:
            self._define(schema, query, "")
        except StatementError as error:
            return f"the store cannot compute it: {str(error).splitlines()[0]}"
        return ""

    def _read_own(self) -> None:
        views = self._mirror.entries.views()
        self._own = {name: msgspec.json.decode(each, type=_Version) for name, each in views.items()}

    def _free_names(self, wanted: Mapping[int, Relation], existing: Set[int]) -> None:
        """Drop each view that the source has dropped and whose name it has given to another of these."""
        new_names = {wanted[each.oid].stored_name for each in self._own.values() if each.oid in wanted}
        for name in sorted(new_names & self._own.keys()):
            if name in self._own and abs(self._own[name].oid) not in existing:
                with suppress(RefusedError):  # A local view needs it, and will read its successor.
                    self._mirror.entries.drop_view(name)
                    self._read_own()

    def _follow_names(self, view: Relation) -> None:
        """Rename a view and its columns in place, so that its grants and the views over it stay."""
        old_name = next((name for name, each in self._own.items() if each.oid == view.oid), "")
        catalog, names = self._store.schemas(), dict(zip(view.numbers, view.columns, strict=True))
        if old_name not in catalog or (old_name != view.stored_name and view.stored_name in catalog):
            return
        old = catalog[old_name]
        columns = tuple(map(names.get, self._own[old_name].numbers, old.column_names))
        is_possible = old.namespace.schema == view.schema and len(set(columns)) == len(old.columns)
        if is_possible and (old_name, old.column_names) != (view.stored_name, columns):
            with suppress(RefusedError):  # The attempt to replace it reports the obstacle.
                self._mirror.entries.rename_view(old_name, view.stored_name, columns)
                self._read_own()

    def _suspend(self, name: str, reason: str) -> None:
        """Keep a view and its grants, but have queries of it refused until it is replaced."""
        if self._own[name].digest != reason:
            self._own[name] = replace(self._own[name], digest=reason)
            self._mirror.entries.suspend_view(name, self._own[name].encode(), reason)
            _log.warning("view %s is behind its source: %s", name, reason)

    def _new_version(self, view: Relation, sources: list[Relation], tables: Followed) -> ArrivingView | None:
        """Return None if the store has the present version."""
        catalog = self._store.schemas()
        stored = {x.oid: catalog[x.stored_name].column_names for x in sources if x.stored_name in catalog}
        columns = dict(zip(view.numbers, view.columns, strict=True))
        if view.kind == "p" or view.is_partition:
            shared = set(view.columns)
            for each in (x for x in sources if x.oid in stored):
                with_generated = generated_view(catalog, catalog[each.stored_name])
                generated = set(with_generated.column_names if with_generated else ()) - set(stored[each.oid])
                shared &= {*tables.outdated.get(each.oid, stored[each.oid]), *generated}
            columns = {number: name for number, name in columns.items() if name in shared}
        names = [each.stored_name for each in sources]
        keys = (each.columns for each in view.keys if each.kind == "p" and not each.is_deferrable)
        key = next((each for each in keys if set(each) <= set(columns.values())), ())
        meanings = [
            (x.source_type, x.collation) for name in names if name in catalog for x in catalog[name].columns
        ]
        computed = [self._own.get(name + GENERATED_VIEW) for name in names if view.oid > 0]
        facts = view.version, view.options, columns, key, self._collations.doubts(), names, stored
        settings = [
            self._mirror.settings.get(each) for each in (FORMATS_SETTING, DOMAINS_SETTING, "datestyle")
        ]
        collations: dict[str, str] = {}
        # A partition or its parent can have another expression than the stored table, but the same collation.
        if view.oid < 0 or view.kind == "p" or view.is_partition:
            for each in (x for x in sources if x.oid in tables.published):
                collations |= self._generated_collations(tables.published[each.oid])
        # A partitioned table computes the generated columns of its partitions.
        table = tables.published.get(-view.oid)
        owners = [oid for oid, _ in table.files] if table else [abs(view.oid)]
        differences = sorted({each for oid in owners for each in self.differences.get(oid, ())})
        extra = collations, differences, self._context, _FORMAT
        version = _Version(view.oid, tuple(columns), digest(*facts, meanings, computed, settings, *extra))
        if self._own.get(view.stored_name) == version:
            return None
        if view.stored_name not in self._own and (local := catalog.get(view.stored_name)):
            raise _OmittedError(f"the store has its own {local.kind} of this name")
        refused, reason = self._refusals.get(view.oid, (None, ""))
        if refused == version:
            raise _OmittedError(reason)
        if view.oid < 0:
            query, path = view.version, ""
        elif view.is_partition:
            query, path = partition_query(self._link, view, sources[0], columns.values()), ""
        elif view.kind == "v":
            query, path = query_of(self._link, view)
            path = self.functions.search_path if view.oid in self.functions.reads else path
        else:
            query, path = union_query(self._link, view, sources, columns.values()), ""
        try:
            definition = self._define(view.schema, query, path)
        except CrescandoError as error:
            if is_transient(error):
                raise
            reason = f"the store cannot run its query: {str(error).splitlines()[0]}"
            if isinstance(error, StatementError):
                self._refusals[view.oid] = version, reason
            raise _OmittedError(reason) from None
        caveats = Caveats.of(definition)
        caveats.differences.update(differences)
        if view.is_partition:  # Its own gap names the missing partitions that concern it.
            caveats.without_children.add(catalog[sources[0].stored_name].stable_id)
        # A function reads with the privileges of the current role, even within a view.
        is_invoker, of_functions = view.has_option(INVOKER[0]), self.functions.reads.get(view.oid, set())
        of_owner = [each.stored_name for each in sources if each.oid not in of_functions]
        return ArrivingView(
            view.stored_name,
            with_option(definition, SOURCE_CAVEATS, caveats.encode()),
            version.encode(),
            is_table=view.kind == "p" or view.is_partition,
            key=key,
            is_invoker=is_invoker or bool(of_functions),
            read_as_owner=of_owner if of_functions and not is_invoker else (),
            collations=collations,
            description=PARTITIONED if view.has_partitions else "",
            gap=Gap(view.gap, 0) if view.gap else None,
            row_security=self.row_security.get(view.oid),
        )

    def _generated_collations(self, table: Table) -> dict[str, str]:
        """A generated column has its own collation, whatever that of its expression."""
        own = {name: self._collations.name(each) for name, each in table.generated_collations}
        return dict.fromkeys(table.generated, "") | own

    def _define(self, schema: str, query: str, path: str) -> TableSchema:
        namespace, name = Namespace(schema=schema), self._provisional + secrets.token_hex(8)
        with self._store.subsession() as session:
            session.sql(f"SET TIME ZONE {literal(READERS_ZONE)}")
            session.sql(f"SET DateStyle = {literal(self._mirror.settings.get('datestyle', 'ISO, MDY'))}")
            if path:
                session.sql(f"SET search_path = {path}")
            if not namespace.exists_in(session.schemas()):
                session.sql(f"CREATE SCHEMA {quoted(schema)}")
            return define_view(session, f"CREATE VIEW {quoted(schema)}.{name} AS {query}")

    def _drop_provisional(self) -> None:
        """Earlier releases stored views under their provisional names, and a crash could leave one."""
        for each in self._store.schemas().values():
            if each.view and each.local_name.startswith(self._provisional):
                self._mirror.entries.drop_view(each.name)

    def _drop_others(self, kept: Set[str], wanted: Mapping[int, Relation]) -> dict[Relation, str]:
        reasons = {}
        for name in sorted(self._own.keys() - kept):
            try:
                if name in self._mirror.entries.views():  # It may have been dropped with another.
                    self._mirror.entries.drop_view(name)
            except RefusedError as error:
                entry = self._store.schemas()[name]
                gone = Relation(0, entry.namespace.schema, entry.local_name, "v")
                if successor := wanted.get(self._own[name].oid):
                    reasons[gone] = f"the source has renamed it to {successor}; use that name in local views"
                    self._suspend(name, reasons[gone])
                else:
                    reasons[gone] = f"it stays, although the source has dropped it: {error}"
        return reasons


def _in_order(views: Mapping[int, Relation]) -> list[Relation]:
    """Return views after those that they read. PostgreSQL can store a cycle, which no query can read."""
    try:
        order = list(TopologicalSorter({x: y.needs for x, y in views.items()}).static_order())
    except CycleError:
        order = list(views)
    # Any view may need a table's generated columns.
    return sorted((views[oid] for oid in order if oid in views), key=lambda view: view.oid > 0)


def _needs(view: Relation, relations: Mapping[int, Relation], tables: Followed) -> Sequence[int]:
    return [x for x in leaves(view, relations) if x not in tables.new] if view.kind == "p" else view.needs


def _sources(
    needs: Sequence[int],
    relations: Mapping[int, Relation],
    tables: Followed,
    available: Set[int],
) -> list[Relation]:
    """Return what a view reads, if the store has all of it."""
    for oid in needs:
        if oid in relations and (absence := relations[oid].absence):
            raise _OmittedError(f"it needs {relations[oid]}, and {absence.reason}")
        if oid not in available or oid not in relations:
            name = relations.get(oid, "a sequence or a system relation")
            raise _OmittedError(f"it needs {name}, which is not followed{_fix_for(oid, relations, tables)}")
    return [relations[oid] for oid in needs]


def _fix_for(oid: int, relations: Mapping[int, Relation], tables: Followed) -> str:
    """Return the end of the message about a relation that is not followed."""
    if oid not in relations or oid in tables.new:
        return ""
    if relations[oid].kind != "r" or oid in tables.published:
        return "; crescando_omissions shows why"
    return f"; {PUBLISH_PARTITION if relations[oid].bound else PUBLISH}"
