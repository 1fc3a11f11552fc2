"""Checks a statement against a role's privileges: a query or write by what it uses, and DDL by its tree.

An unknown kind of DDL is denied.
"""

import json
from collections.abc import Collection, Iterable

from crescando.catalog.names import DATABASE, GENERATED_VIEW, INVOKER, READ_AS_OWNER, Namespace, namespace_of
from crescando.catalog.sequences import Sequence, calls_in, find_sequence, sequence_name
from crescando.catalog.source_functions import functions_of
from crescando.catalog.source_objects import Caveats
from crescando.catalog.sources import is_generated_view, mirror_entries
from crescando.catalog.user_types import TYPE_ENTRY
from crescando.query.usage import (
    Action,
    DefaultUse,
    RelationUse,
    SequenceUse,
    Use,
    definition_uses,
    locked_by_view,
    statement_uses,
)
from crescando.schema import TableSchema, sources_of
from crescando.sql.bound import Bound, parsed_from
from crescando.sql.parser.locks import MODES
from crescando.sql.postgres.statements import Translated
from crescando.sql.tree import Node, Parsed
from crescando_postgres.access.privileges import (
    Rights,
    Securable,
    denied,
    of_database,
    of_entry,
    of_schema,
    of_sequence,
)
from crescando_postgres.access.roles import Catalog
from crescando_postgres.errors import PgError

SEQUENCE_CALLS = {
    "nextval": "Uw",
    "currval": "Ur",
    "setval": "w",
    "sequence_last_value": "r",
    "sequence_is_called": "r",
}
"""The privileges of which each function needs one. The last two stand for a sequence in FROM."""

COMPUTED_CALLS = ("nextval", "currval", "setval")
"""The functions that can have a computed name, which `Guard` checks when it is evaluated."""

_ACTIONS = {Action.READ: "r", Action.INSERT: "a", Action.UPDATE: "w", Action.DELETE: "d", Action.LOCK: "w"}
_LOCKS = {"access share": "r", "row exclusive": "awdD"}
_WITHOUT_EFFECT = ("analyze", "vacuum", "reindex", "comment", "create extension", "drop extension", "pragma")


class Check:
    """The check of one statement. It holds only while the entries in `consulted` are unchanged."""

    def __init__(self, rights: Rights) -> None:
        self._rights, self._catalog = rights, rights.catalog
        self.consulted: set[str] = set()
        self._named: set[str] = set()
        self._opened: set[tuple[str, str]] = set()

    def statement(self, translated: Translated) -> None:
        """Raise unless the role may run a statement that is bound for the same catalog."""
        used = [each for each in translated.used.values() if each]
        self._named = {each.name for each in used}
        for each in used:
            if each.kind not in ("schema", "database"):
                self._rights.require_schema(each.namespace)
        self._source_functions(translated.calls_source)
        assert isinstance(translated.source, Bound)
        if translated.kind == "ddl":
            self._definition(parsed_from(translated.source), translated.tag)
        else:
            self._uses(statement_uses(translated.source, self._catalog))

    def _entry(self, name: str) -> TableSchema | None:
        self.consulted.add(name)
        return self._catalog.get(name)

    # Queries and writes

    def _uses(self, uses: Iterable[Use]) -> None:
        for use in uses:
            match use:
                case RelationUse(name, action):
                    self._relation(name, _ACTIONS[action])
                case SequenceUse(function, sequence) if function in SEQUENCE_CALLS:
                    if sequence is not None:
                        self.call(function, sequence)
                    elif function not in COMPUTED_CALLS:
                        raise denied(f"for function {function}")
                case DefaultUse(table, columns):
                    self.defaults(table, columns)

    def _relation(self, name: str, letters: str, rights: Rights | None = None) -> None:
        """Check a table, or a view and, with its owner's privileges, whatever that reads."""
        if (entry := self._entry(name)) is None:
            raise PgError("42P01", f'relation "{name}" does not exist')
        if is_generated_view(entry):
            self._relation(name.removesuffix(GENERATED_VIEW), letters, rights)
            return
        (rights or self._rights).require(target := of_entry(entry), letters)
        if entry.view and (name, letters) not in self._opened:
            self._opened.add((name, letters))
            self._source_functions(Caveats.of(entry).functions)
            owner = Rights(self._catalog, target.owner)
            reader = self._rights if INVOKER in entry.options else owner
            exempt = json.loads(dict(entry.options).get(READ_AS_OWNER, "[]"))
            locked = locked_by_view(entry, self._catalog)
            for source in entry.view_sources:
                is_exempt = source.table.removesuffix(GENERATED_VIEW) in exempt
                self._relation(source.table, letters, owner if is_exempt else reader)
                if source.table in locked:
                    self._relation(source.table, "w", reader)
            for function, sequence in calls_in(entry.view):
                self.call(function, sequence, reader if SEQUENCE_CALLS[function] == "r" else None)

    def _source_functions(self, oids: Collection[int]) -> None:
        """Check calls by the current role, even within a view. A source's grant applies to its namesake."""
        if not oids:
            return
        rights, mirrors = self._rights, mirror_entries(self._catalog, DATABASE)
        names = {rights.roles.name_of(each) for each in rights.groups}
        for overloads in (x for each in mirrors for x in functions_of(each).values()):
            for each in overloads:
                if each.oid in oids and each.callers is not None and names.isdisjoint(each.callers):
                    hint = "On the source, grant EXECUTE on it to PUBLIC, or to a role of the same name."
                    raise denied(f"for function {each.name}", hint)

    def call(self, function: str, name: str, rights: Rights | None = None) -> None:
        """Check one of the `SEQUENCE_CALLS`."""
        if (sequence := find_sequence(self._catalog, name)) is None:
            raise denied(f"for sequence {name:.200}")
        (rights or self._rights).require(of_sequence(sequence), SEQUENCE_CALLS[function])

    def defaults(self, table: TableSchema, columns: Collection[str]) -> None:
        """Check the sequences that the defaults of some columns use. That of an identity is exempt."""
        for column in (each for each in table.columns if each.name in columns):
            if column.is_serial and column.has_sequence:
                self._rights.require(of_sequence(Sequence(table, column)), SEQUENCE_CALLS["nextval"])
            for call in calls_in(column.default):
                self.call(*call)

    # DDL

    def _definition(self, parsed: Parsed, tag: str) -> None:
        tree = parsed.tree
        rights, (verb, _, kind) = self._rights, tree.key.partition(" ")
        names = [tree.name] if tree.this else [each.name for each in tree.expressions]
        if tree.key == "owner":  # This changes at most the owner.
            for each in subjects(self._catalog, tree, tag) if tag.startswith("ALTER") else ():
                rights.require_owner(each)
        elif tree.key == "set comment":
            entry = tree.value[0]
            rights.require_owner(
                of_database(self._catalog, entry.namespace.database)
                if entry.kind == "database"
                else of_schema(self._catalog, entry.namespace)
                if entry.kind == "schema"
                else of_entry(entry)
            )
        elif verb == "lock":
            for name in names:
                self._relation(name, _LOCKS.get(MODES[tree.value], "wdD"))
        elif verb == "truncate":
            tables = [name for name in names if (found := self._entry(name)) and not found.view]
            for table in map(self._catalog.__getitem__, tables):
                self._relation(table.name, "D")
                if tree.args["cascades"]:  # The loop reaches these too.
                    tables += {each.table for each in table.referenced_by}.difference(tables)
                if tree.args["restarts"] and any(x.has_sequence or x.owns for x in table.columns):
                    rights.require_owner(of_entry(table))
        elif kind == "schema":
            self._schemas(verb, tree.value)
        elif kind in ("table", "view", "index", "sequence", "type", "domain"):
            self._object(tree, verb, kind, names)
            if self._needs_query(tree):
                self._uses(definition_uses(parsed, self._catalog))
        elif tree.key not in _WITHOUT_EFFECT:
            raise denied(f"for {tag}")

    def _schemas(self, verb: str, namespaces: list[Namespace]) -> None:
        for each in {"create": [], "alter": namespaces[:1]}.get(verb, namespaces):
            self.consulted.add(each.entry)
            if each.exists_in(self._catalog) and not each.is_temporary:
                self._rights.require_owner(of_schema(self._catalog, each))
        if verb != "drop":
            self._rights.require(of_database(self._catalog, namespaces[0].database), "C")

    def _object(self, tree: Node, verb: str, kind: str, names: list[str]) -> None:
        rights, catalog = self._rights, self._catalog
        if verb == "create":
            self._creation(tree.name)
        if verb != "create" or kind == "index" or tree.text("modifier") == "or replace":
            self.consulted.update(names)
            for name in names:
                for each in _found(catalog, "table" if verb == "create" else kind, name):
                    self.consulted.add(each.entry.name)
                    rights.require_schema(each.entry.namespace)
                    if not (verb == "drop" and rights.owns(of_schema(catalog, each.entry.namespace))):
                        rights.require_owner(each)
        if kind == "sequence" and (column := tree.value.get("owner")):
            table = of_entry(catalog[column[0]])
            owners = [rights.oid] if verb == "create" else [x.owner for x in _found(catalog, kind, tree.name)]
            if any(each != table.owner for each in owners):
                raise PgError("55000", "sequence must have same owner as table it is linked to")
        if verb == "alter" and kind in ("type", "domain"):
            new = (tree.value.domain or tree.value.enum).name
            if namespace_of(new, catalog) != namespace_of(tree.name, catalog):
                self._creation(new)
        if tree.key != "create view":
            self._parts(tree)

    def _needs_query(self, tree: Node) -> bool:
        """Return whether DDL needs the privileges of its query. Most views are checked when they are read."""
        if tree.key != "create view":
            return tree.key == "create table" and tree.expression is not None
        named = [self._catalog[name] for name in self._named - {tree.name}]
        sources = map(self._catalog.__getitem__, sources_of(self._catalog, named))
        # Such a view can stop the follower at a change of schema.
        return any(each.followed for each in (*named, *sources))

    def _parts(self, tree: Node) -> None:
        for node in tree.walk():
            if node.key == "like":
                self._rights.require(of_entry(self._catalog[node.value.name]), "r")
            elif node.key == "foreign key" and node.table != tree.name:
                self._relation(node.table, "x")
            elif node.key == "rename":
                self._creation(tree.name if tree.key == "alter index" else node.text("to"))
            elif tree.key == "alter table" and node.key in ("set identity", "restart"):
                self._altered_sequence(tree.name, node.name)
            elif tree.key == "alter table" and node.key in ("add column", "set type"):
                # These evaluate their expressions for the existing rows.
                domain = node.args["to"].value.domain
                for sql in (
                    domain.default if domain else "",
                    *(x.value for x in node.walk() if x.key == "stored"),
                ):
                    for call in calls_in(sql):
                        self.call(*call)

    def _altered_sequence(self, name: str, column: str) -> None:
        """Identity options also apply to the sequence that a default names, which can have another owner."""
        if (table := self._entry(name)) is None:
            return
        for linked in (x for x in table.columns if x.name == column and x.sequence_id >= 0):
            for each in _found(self._catalog, "sequence", sequence_name(table, linked)):
                self._rights.require_owner(each)

    def _creation(self, name: str) -> None:
        namespace = namespace_of(name, self._catalog)
        self._rights.require_schema(namespace, "C")
        if namespace.is_temporary and not self._rights.has(
            of_database(self._catalog, namespace.database), "T"
        ):
            raise denied(f'to create temporary tables in database "{namespace.database}"')


def tree_of(translated: Translated) -> Node:
    """Return the bound tree, without binding a statement again for its literals."""
    source = translated.source
    assert isinstance(source, Bound)
    tree: Node = parsed_from(source.lifted[0] if source.lifted else source).tree
    return tree


def subjects(catalog: Catalog, tree: Node, tag: str) -> list[Securable]:
    """Return the object of an ALTER statement, if it exists."""
    if tag == "ALTER SCHEMA":
        return [of_schema(catalog, each) for each in tree.value[:1] if each.exists_in(catalog)]
    return _found(catalog, tag.split()[1].lower(), tree.name)


def _found(catalog: Catalog, kind: str, name: str) -> list[Securable]:
    """Return the objects that a stored name can mean. An index has the owner of its table."""
    if kind == "index":
        pairs = (
            (x, y) for x in catalog.values() for y in x.constraint_names if x.namespace.prefix + y == name
        )
        return [of_entry(table)._replace(kind=kind, name=index) for table, index in pairs]
    if kind in ("type", "domain"):
        name = TYPE_ENTRY + name
    elif (kind == "sequence" or name not in catalog) and (sequence := find_sequence(catalog, name)):
        return [of_sequence(sequence)]
    return [of_entry(catalog[name])] if name in catalog else []
