"""Follow the source's functions, views and keys, and list what does not arrive."""

from collections.abc import Iterator, Mapping, Set

from msgspec.structs import replace

from crescando import Session, TableSchema
from crescando.catalog.constraints import Action, Constraint, ForeignKey, Unique
from crescando.catalog.sources import generated_view
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.overrides import omitted_overrides, read_objects, read_uses
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.definitions.relations import KINDS, Key, Relation
from crescando_postgres.follow.derived.computed_enums import follow_computed_enums
from crescando_postgres.follow.derived.gaps import Gaps
from crescando_postgres.follow.derived.row_security import read_marks
from crescando_postgres.follow.derived.unions import with_unions
from crescando_postgres.follow.derived.views import Followed, Views, oid_of
from crescando_postgres.follow.schema.description import Description
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.status import Omission
from crescando_postgres.mirror import Described, Mirror

_ACTIONS: dict[str, Action] = {
    "a": "no action",
    "r": "restrict",
    "c": "cascade",
    "n": "set null",
    "d": "set default",
}

_OF_PARENT = "a partitioned table that arrives as a view has no keys"


class Objects:
    """The views and keys of one mirror. Updating them commits at once, apart from its rows."""

    def __init__(self, store: Session, mirror: Mirror, mapper: Mapper, link: Link, slot: str) -> None:
        self._store, self._mirror, self._mapper, self._link = store, mirror, mapper, link
        self.views = Views(store, mirror, link, slot, mapper.collations)
        self.gaps = Gaps(store, mirror)
        self._described: dict[Relation, Described] = {}
        """What the next `_commit_descriptions` records."""

    def update(self, relations: Mapping[int, Relation], tables: Followed, failed: Set[int]) -> list[Omission]:
        """Return the omissions after the update. The problems of ``failed`` tables are reported elsewhere."""
        self._update_row_security(relations, tables.current)
        relations = with_unions(relations)
        relations = follow_computed_enums(
            self._link, self._mapper, self._mirror, relations, tables.published.values()
        )
        relations = self.record_definitions(relations, tables.published)
        for each in relations.values():
            # A view can rely on the primary key, or read ONLY a partitioned table.
            if (each.identity or each.has_partitions) and each.oid in tables.current:
                self._record_keys(each, tables.current, frozenset())
        self._commit_descriptions()
        reasons, current = self.views.update(relations, tables), tables.current
        self.views.functions.record()  # A new view can read further settings.
        self.gaps.update(relations, current.values(), {*tables.new, *failed})
        found = [Omission(KINDS[x.kind], str(x), reason) for x, reason in reasons.items() if x.oid >= 0]
        of_tables = {-view.oid: reason for view, reason in reasons.items() if view.oid < 0}
        for oid, table in current.items():
            for name in table.generated:
                own = self.views.generated.known.get(oid, {}).get(name)
                if reason := (own and own.problem) or of_tables.get(oid):
                    found.append(Omission("column", f"{table}.{name}", f"it is generated, and {reason}"))
        own_views = self._mirror.entries.views()
        found += omitted_overrides(self.views.functions.objects)
        found += (Omission("collation", *each) for each in self._mapper.collations.doubts().items())
        published = {*current, *tables.outdated, *tables.behind, *tables.new, *failed}
        parents = {oid for oid, each in relations.items() if each.kind == "p"} - published
        for each in relations.values():
            if each.stored_name in own_views and each not in reasons:
                found += self._describe_view(each)
            if each.oid in current:
                found += self._record_keys(each, current, parents)
                found += self._omissions_of(each, current[each.oid])
            elif each.oid in parents and each not in reasons:
                found += (Omission("constraint", f"{each}.{key.name}", _OF_PARENT) for key in each.keys)
            elif each.absence:
                found.append(Omission(KINDS[each.kind], str(each), each.absence.reason))
            elif each.kind == "r" and each.oid not in published:
                found.append(Omission("table", str(each), "it is not in the publication"))
        return found + self._commit_descriptions() + self.views.functions.omissions()

    def secure(self, relations: Mapping[int, Relation], names: Mapping[int, str]) -> None:
        """Add the marks of row-level security. ``names`` are those of the stored tables, by OID."""
        if marks := read_marks(self._link, relations):
            stored = [*names.items(), *self._view_names()]
            self._mirror.entries.set_row_security({name: marks[oid] for oid, name in stored if oid in marks})

    def _update_row_security(self, relations: Mapping[int, Relation], current: Mapping[int, Table]) -> None:
        """Also remove marks. A table that is not current keeps its own, since it has old rows."""
        marks = self.views.row_security = read_marks(self._link, relations)
        stored = [*((oid, each.stored_name) for oid, each in current.items()), *self._view_names()]
        self._mirror.entries.set_row_security({x: marks.get(oid) for oid, x in stored if oid in relations})

    def _view_names(self) -> list[tuple[int, str]]:
        return [(oid_of(version), name) for name, version in self._mirror.entries.views().items()]

    def record_definitions(
        self, relations: Mapping[int, Relation], published: Mapping[int, Table]
    ) -> dict[int, Relation]:
        """Record what the binder needs for the source's tables, and return `Functions.update`."""
        unpublished = {}
        for oid in published.keys() & relations.keys():
            table, relation = published[oid], relations[oid]
            if missing := set(relation.columns) - {each.name for each in table.columns}:
                unpublished[table.stored_name] = tuple(sorted(missing))
        objects = replace(read_objects(self._link), unpublished_columns=unpublished)
        uses = read_uses(self._link)
        self.views.differences = uses.of_relations
        return self.views.functions.update(relations, objects, uses.of_functions)

    def _describe_view(self, view: Relation) -> list[Omission]:
        description = Description(comments=view.comments, is_partitioned=view.has_partitions)
        if description != Description.of(self._store.schemas()[view.stored_name]):
            self._described[view] = Described(view.stored_name, description.encode())
        reason = "a reader's conditions may be evaluated, and fail, on rows that the view hides"
        return [Omission("view option", f"{view}.security_barrier", reason)] * view.has_option(
            "security_barrier"
        )

    def _record_keys(
        self, relation: Relation, current: Mapping[int, Table], parents: Set[int]
    ) -> list[Omission]:
        catalog, name = self._store.schemas(), current[relation.oid].stored_name
        stored, key_name, constraints, omitted = catalog[name], "", list[Constraint](), []
        for key in relation.keys:
            target = catalog.get(current[key.target].stored_name) if key.target in current else None
            if key.kind != "f" and key.columns == stored.unique_key and not key_name:
                key_name = key.name
            elif (constraint := _recorded(key, stored, target)) is not None:
                constraints.append(constraint)
            else:
                reason = "it refers to a table or column that is not followed"
                reason = _OF_PARENT if key.target in parents else reason
                omitted.append(Omission("constraint", f"{relation}.{key.name}", reason))
        key_name, recorded = (
            key_name or relation.identity * bool(stored.unique_key),
            {x.name for x in constraints},
        )
        view, known = generated_view(catalog, stored), self.views.generated.known.get(relation.oid, {})
        description = Description(
            tuple(each for each in relation.required if each not in stored.unique_key),
            relation.comments,
            next((each.name for each in relation.keys if each.kind == "p" and each.name in recorded), ""),
            {name: own.expression for name, own in known.items() if view and name in view.column_names},
            relation.has_partitions,
        )
        has_keys = tuple(constraints) == stored.constraints and key_name in ("", stored.key_name)
        if not has_keys or description != Description.of(stored):
            self._described[relation] = Described(name, description.encode(), key_name, tuple(constraints))
        return omitted

    def _commit_descriptions(self) -> list[Omission]:
        """The next update tries again with those that are refused."""
        described, self._described = self._described, {}
        errors = self._mirror.entries.describe(list(described.values()))
        return [
            Omission("constraint", str(relation), f"the store refuses its keys: {errors[each.name]}")
            for relation, each in described.items()
            if each.name in errors and relation.kind != "v"
        ]

    def _omissions_of(self, relation: Relation, table: Table) -> Iterator[Omission]:
        if relation.has_policy:
            yield Omission("row security", str(table), "a role needs a grant, and then reads all its rows")
        if table.filter_oid is not None:
            yield Omission("rows", str(table), "the publication has a row filter")
        if table.nullable_identity:
            yield Omission("key", str(table), table.nullable_identity)
        if table.has_children:
            yield Omission("rows", str(table), "the rows of its child tables arrive only in those")
        published = {each.name for each in table.columns}
        for name in relation.columns:
            if name not in published and name not in table.generated:
                yield Omission("column", f"{table}.{name}", "it is not in the publication")
        for column in table.columns:
            if self._mapper.is_converted(table, column):
                yield Omission("type", f"{table}.{column.name}", f"{column.type_name} is stored as text")


def _recorded(key: Key, table: TableSchema, target: TableSchema | None) -> Constraint | None:
    """Return a constraint that is not enforced, since the source has done that."""
    if not set(key.columns) <= set(table.column_names):
        return None
    if key.kind != "f":
        return Unique(
            key.columns, key.name, False, is_deferred=key.is_deferred, is_deferrable=key.is_deferrable
        )
    if target is None or not set(key.references) <= set(target.column_names):
        return None
    return ForeignKey(
        key.columns,
        target.name,
        key.references,
        _ACTIONS[key.on_delete],
        _ACTIONS[key.on_update],
        key.name,
        is_enforced=False,
        is_valid=key.is_valid,
        is_deferred=key.is_deferred,
        is_deferrable=key.is_deferrable,
    )
