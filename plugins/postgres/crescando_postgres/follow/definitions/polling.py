"""Poll the source's catalog with one cheap query, and read only the definitions that a change can affect.

A poll and its definitions share a snapshot, so the merged result is a state that the source has had.
"""

from collections.abc import Collection, Iterable, Mapping, Set
from math import inf
from time import monotonic

from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.contents import contents_of
from crescando_postgres.follow.definitions.invalidations import Invalidations
from crescando_postgres.follow.definitions.publication import Table, read_definitions
from crescando_postgres.follow.definitions.relations import Relation, read_relations
from crescando_postgres.follow.definitions.versions import (
    Kind,
    Totals,
    Version,
    prepare_versions,
    read_versions,
)
from crescando_postgres.follow.status import Omission

_Versions = Mapping[tuple[Kind, int], Version]

_REUSE_S = 300.0
"""`Link.run_when_changed` is outside the snapshot, and can see an object that exists only between two polls.
Its results therefore also expire.
"""


class _Changes:
    """The objects whose versions differ between two polls, by OID.

    Attributes
    ----------
    relations, types : set of int
        Including all those of a changed schema.
    reshaped : set of int
        The relations of which more than the row of ``pg_class`` has changed.
    families : set of int
        The `relations` with their ancestors and descendants, before and after.
    upward : list of pairs
        Each child with its parent, before and after.
    """

    def __init__(self, old: _Versions, new: _Versions) -> None:
        both = [*old.values(), *new.values()]
        differing = {key for key in {*old, *new} if old.get(key) != new.get(key)}
        schemas = {oid for kind, oid in differing if kind == "schema"}
        changed = differing | {(each.kind, each.oid) for each in both if each.schema in schemas}
        self.relations = {oid for kind, oid in changed if kind == "relation"}
        self.types = {oid for kind, oid in changed if kind == "type"}
        altered = [(old[key], new[key]) for key in differing if key in old and key in new]
        self.reshaped = {x.oid for x, y in altered if x.kind == "relation" and x.parts != y.parts}
        self.has_altered_schema = any(each.kind == "schema" for each, _ in altered)
        self.upward = upward = [(each.oid, parent) for each in both for parent in each.parents]
        downward = [(parent, child) for child, parent in upward]
        self.families = _reachable(self.relations, upward) | _reachable(self.relations, downward)


class Poller:
    """The published tables and the other relations of the source.

    Attributes
    ----------
    relations : dict of int to Relation
        As of the latest poll. The caller must not change it.
    version : int
        Grows when views, functions or keys may have to follow a change.
    settings_version : int
        Grows when the settings or domains may have changed.
    polled_s : float
        The local time of the latest poll.
    cost_s : float
        The source's time for it, without the network's and without reading definitions.
    is_synchronous : bool
        Whether ``synchronous_standby_names`` lists this follower by name.
    omissions : list of Omission
        Those of the latest `Contents`.
    altered_views : set of int
        The changed views, and the tables with other columns, which can have views in the store.
        The caller clears it once they have followed.
    """

    def __init__(self, link: Link, publication: str) -> None:
        self.link, self._publication = link, publication
        self.relations: dict[int, Relation] = {}
        self.version = self.settings_version = 0
        self.polled_s, self.cost_s, self.is_synchronous = -inf, 0.0, False
        self.withheld: dict[int, str] = {}
        self.omissions: list[Omission] = []
        self._totals, self._expiry_s = Totals(), -inf
        self._versions: _Versions = {}
        self._definitions: dict[int, Table] = {}
        self._tables: dict[int, Table] = {}
        self._rejected: dict[Table, str] = {}
        self.altered_views: set[int] = set()
        self._invalidations = Invalidations(link)
        self._latest_invalidation: list[str] = []
        self._polled_invalidation: list[str] = []
        prepare_versions(link, publication)

    def tables(self) -> dict[int, Table]:
        """Poll, and return the tables by OID. Equal results are the same object."""
        self.link.in_snapshot(self._poll)
        self.polled_s, self._polled_invalidation = monotonic(), self._latest_invalidation
        if self.polled_s > self._expiry_s:
            self.link.definitions, self._expiry_s = {}, self.polled_s + _REUSE_S
        return self._tables

    def reject(self, views: Mapping[Table, str]) -> None:
        """Omit the materialized views that the store cannot take, until they are refreshed or altered."""
        self._rejected |= views
        self._choose_contents(self._definitions)
        self.version += 1

    def _choose_contents(self, definitions: Mapping[int, Table]) -> None:
        contents = contents_of(list(definitions.values()), self._rejected)
        self.omissions, self.withheld = contents.omissions, contents.withheld
        self._rejected = {view: why for view, why in self._rejected.items() if view.oid in self.withheld}
        if contents.tables != self._tables:
            self._tables = contents.tables

    def may_have_missed_ddl(self) -> bool:
        """Return whether a table, view or enum may have changed since the latest poll."""
        oids = {oid for table in self._tables.values() for oid, _ in table.files}
        oids |= {oid for oid, each in self.relations.items() if each.kind == "v"}
        self._latest_invalidation = self._invalidations.version(oids)
        # A commit sends its invalidations just after it becomes visible, so the catalog's rows count too.
        return self._latest_invalidation != self._polled_invalidation or self.has_altered_tables()

    def has_altered_tables(self) -> bool:
        """Return whether a table was rewritten, renamed, widened or dropped, or has other partitions.

        The log does not show that, so this query, which is far cheaper than a poll, precedes each batch.
        """
        tables = self._tables.values()
        oids = {oid for table in tables for oid, _ in table.files}
        parents = {oid for table in tables if table.is_partitioned for oid, file in table.files if not file}
        heads = sum(self._versions["relation", oid].head for oid in oids)
        n_links = sum(len(self.relations[oid].needs) for oid in parents & self.relations.keys())
        found = self.link.run_when_unlocked(f"""
            SELECT (SELECT coalesce(sum(xmin::text::int8), 0) FROM pg_class WHERE oid = ANY ({_array(oids)})),
                count(*)
            FROM pg_inherits WHERE inhparent = ANY ({_array(parents)}) AND NOT inhdetachpending""")
        return found != [[str(heads), str(n_links)]]

    def _poll(self) -> None:
        poll = read_versions(self.link, self._totals)
        self.cost_s, self.is_synchronous = poll.cost_s, poll.is_synchronous
        if poll.versions is not None:
            self._update(poll.totals, {(each.kind, each.oid): each for each in poll.versions})
        elif poll.totals != self._totals:
            self._update(poll.totals, self._versions)

    def _update(self, totals: Totals, versions: _Versions) -> None:
        """All queries precede the assignments, since any can fail."""
        changes = _Changes(self._versions, versions)
        relations = self._read_relations(changes.families)
        altered = changes.reshaped | {
            oid
            for oid in changes.families
            if oid not in relations or relations[oid] != self.relations.get(oid)
        }
        is_general = totals.shared != self._totals.shared
        has_other_types = is_general or bool(changes.types) or self._have_dependents(altered)
        if is_general:
            definitions = {each.oid: each for each in read_definitions(self.link, self._publication)}
        else:
            readers = [(needed, x.oid) for x in relations.values() if x.kind != "p" for needed in x.needs]
            oids = changes.families | _reachable(altered, readers + changes.upward)
            # The key of a partitioned table lists the partitions of its ancestors.
            oids |= {x.oid for x in self._definitions.values() if x.is_partitioned and x.root in oids}
            if has_other_types:
                oids |= {x.oid for x in self._definitions.values() if _may_use(x, changes.types)}
            definitions = self._read_definitions(oids, versions)

        if definitions != self._definitions:
            self._choose_contents(definitions)
        has_other_settings = has_other_types or totals.settings != self._totals.settings
        before_and_after = [x[oid] for x in (self.relations, relations) for oid in altered if oid in x]
        has_other_routines = (
            has_other_settings
            or changes.has_altered_schema
            or totals.routines != self._totals.routines
            or any(each.kind in ("v", "m") or each.generated for each in before_and_after)
        )
        if has_other_settings:
            self.settings_version += 1
        if has_other_routines:
            self._expiry_s = -inf
        if has_other_routines or altered or definitions != self._definitions:
            self.version += 1
        for old in (self.relations[oid] for oid in altered & self.relations.keys()):
            new = relations.get(old.oid, old)
            if old.kind == "v" or (old.columns, old.generated) != (new.columns, new.generated):
                self.altered_views.add(old.oid)
        self._totals, self._versions = totals, versions
        self.relations, self._definitions = relations, definitions

    def _read_relations(self, oids: Set[int]) -> dict[int, Relation]:
        old = self.relations
        if not oids:
            return old
        new = read_relations(self.link, oids if old else None)
        # A foreign key has the names of the columns that it references.
        renamed = {
            x for x in new.keys() & old.keys() if new[x].columns[: len(old[x].columns)] != old[x].columns
        }
        if referring := {x.oid for x in old.values() if any(key.target in renamed for key in x.keys)} - oids:
            new |= read_relations(self.link, referring)
        return _merged(old, oids, new)

    def _read_definitions(self, oids: Set[int], versions: _Versions) -> dict[int, Table]:
        wanted = [x.oid for x in versions.values() if x.may_be_stored and x.oid in oids]
        found = read_definitions(self.link, self._publication, wanted) if wanted else []
        return _merged(self._definitions, oids, {each.oid: each for each in found})

    def _have_dependents(self, oids: Set[int]) -> bool:
        """Return whether a function names one of some relations, or anything uses its row type."""
        query = f"""
            SELECT FROM pg_class c WHERE oid = ANY ({_array(oids)}) AND (
                EXISTS (
                    SELECT FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = c.oid
                        AND classid = 'pg_proc'::regclass OFFSET 0)
                OR EXISTS (
                    SELECT FROM pg_depend WHERE refclassid = 'pg_type'::regclass AND deptype = 'n'
                        AND refobjid = ANY (
                            ARRAY[reltype, (SELECT typarray FROM pg_type WHERE oid = reltype)])))
            LIMIT 1"""
        return bool(oids and self.link.run(query))


def describe_again(link: Link, publication: str, tables: Collection[Table]) -> dict[int, Table]:
    """Return the present definitions of some stored tables, by OID, without describing all others."""
    oids = {oid for table in tables for oid, _ in table.files}
    definitions = read_definitions(link, publication, oids)
    # A materialized view arrives only if its tables, or their ancestors, are published.
    if sources := {oid for each in definitions for oid, _, _ in each.reads}:
        ancestors = link.run(f"SELECT pg_partition_ancestors(oid)::oid FROM unnest({_array(sources)}) oid")
        others = (sources | {int(oid) for [oid] in ancestors}) - oids
        definitions += [each for each in read_definitions(link, publication, others) if each.is_member]
    return contents_of(definitions).tables


def _may_use(table: Table, types: Set[int]) -> bool:
    """Return whether a table depends on one of some types, or on types that its definition does not list."""
    return bool(table.generated) or any(
        each.oid in types
        or each.base.oid in types
        or each.base.parts
        or (each.base.n_arrays and each.oid >= 16384)
        for each in table.columns
    )


def _array(oids: Iterable[int]) -> str:
    return f"'{{{','.join(map(str, sorted(oids)))}}}'::oid[]"


def _merged[T](old: Mapping[int, T], removed: Set[int], new: Mapping[int, T]) -> dict[int, T]:
    kept = {oid: each for oid, each in old.items() if oid not in removed}
    return dict(sorted({**kept, **new}.items()))


def _reachable(start: Set[int], edges: Collection[tuple[int, int]]) -> set[int]:
    found = set(start)
    while further := {target for origin, target in edges if origin in found} - found:
        found |= further
    return found
