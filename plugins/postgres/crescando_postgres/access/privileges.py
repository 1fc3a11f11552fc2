"""The objects that have an owner and privileges, and what a role may do with them."""

from collections.abc import Iterator
from functools import cached_property
from typing import NamedTuple

from crescando.catalog.access import EVERYONE, OWN, OWNER, PRIVILEGES, Acl, Key, acl_of
from crescando.catalog.names import SCHEMA, Namespace
from crescando.catalog.namespaces import database_entry, new_entry
from crescando.catalog.sequences import Sequence, sequences_of
from crescando.catalog.source_objects import secured_names
from crescando.schema import TableSchema
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando_postgres.access.roles import MAIN, READ_DATA, READ_ONLY, WRITE_DATA, Catalog, roles_of
from crescando_postgres.errors import PgError

NAMES = {
    "a": "INSERT",
    "r": "SELECT",
    "w": "UPDATE",
    "d": "DELETE",
    "D": "TRUNCATE",
    "x": "REFERENCES",
    "t": "TRIGGER",
    "U": "USAGE",
    "C": "CREATE",
    "T": "TEMPORARY",
    "c": "CONNECT",
    "X": "EXECUTE",
}
LETTERS = {name.lower(): letter for letter, name in NAMES.items()} | {"temp": "T"}

_IMPLIED = {
    READ_DATA: {"table": "r", "view": "r", "sequence": "r", "schema": "U"},
    WRITE_DATA: {"table": "awd", "view": "awd", "sequence": "w", "schema": "U"},
}

_SECURED_HINT = (
    "It has row-level security on the source, so pg_read_all_data does not cover it. Grant a role SELECT on "
    "it to show all its rows, or read it through a local view that filters them."
)


class Securable(NamedTuple):
    """An object, and where its privileges are stored. `entry` need not be in the catalog yet."""

    kind: str
    name: str
    owner: int
    entry: TableSchema
    key: Key = OWN

    @property
    def acl(self) -> Acl:
        """The privileges that were set, or else the initial ones."""
        if (acl := acl_of(self.entry, self.key)) is not None:
            return acl
        own = OWNER, PRIVILEGES.get(self.kind, "")
        if self.kind == "schema" and self.entry.namespace.is_temporary:  # Only its session can name it.
            return ((EVERYONE, "UC"),)
        if self.kind == "schema" and self.name in (SCHEMA, *SYSTEM_SCHEMAS):
            return own, (EVERYONE, "U")
        return ((EVERYONE, "Tc"), own) if self.kind == "database" else (own,)


def of_entry(entry: TableSchema) -> Securable:
    """Return the table, view, sequence or type of an entry."""
    return Securable(entry.kind, entry.local_name, entry.owner or MAIN, entry)


def of_sequence(sequence: Sequence) -> Securable:
    key = OWN if sequence.is_entry else ("sequence", sequence.column.name)
    return Securable("sequence", sequence.local_name, sequence.host.owner or MAIN, sequence.host, key)


def of_database(catalog: Catalog, name: str) -> Securable:
    entry = database_entry(catalog, name)
    return Securable("database", name, entry.owner or MAIN, entry)


def of_schema(catalog: Catalog, namespace: Namespace) -> Securable:
    """Return a schema. ``public`` belongs to the owner of its database until it is given another."""
    entry = catalog.get(namespace.entry) or new_entry(namespace.entry, namespace)
    default = of_database(catalog, namespace.database).owner if namespace.schema == SCHEMA else MAIN
    return Securable("schema", namespace.schema, entry.owner or default, entry)


def relations_of(entry: TableSchema) -> Iterator[Securable]:
    """Yield the table or view of an entry, and its sequences."""
    if entry.is_listed:
        yield of_entry(entry)
    yield from map(of_sequence, sequences_of([entry]))


def denied(what: str, hint: str = "") -> PgError:
    return PgError("42501", f"permission denied {what}", hint=hint)


class Rights:
    """The privileges of one role in one version of the catalog."""

    def __init__(self, catalog: Catalog, oid: int) -> None:
        self.catalog, self.oid, self.roles = catalog, oid, roles_of(catalog)
        self.is_superuser, self.groups = self.roles.is_superuser(oid), self.roles.groups(oid)

    def owns(self, target: Securable) -> bool:
        return self.is_superuser or target.owner in self.groups

    @cached_property
    def _secured(self) -> set[str]:
        return secured_names(self.catalog)

    def _needs_grant(self, target: Securable) -> bool:
        """Return whether it has row-level security on its source, whose policies do not apply here."""
        return bool(target.entry.options) and target.key == OWN and target.entry.name in self._secured

    def has(self, target: Securable, letters: str) -> bool:
        """Return whether the role has any of these privileges."""
        if self.is_superuser:
            return True
        needs_grant = self._needs_grant(target)
        if self.oid == READ_ONLY and not needs_grant:
            return any(each in "rUc" for each in letters)
        held = [
            y for x, y in target.acl if x == EVERYONE or (target.owner if x == OWNER else x) in self.groups
        ]
        if not needs_grant:
            held += (kinds.get(target.kind, "") for role, kinds in _IMPLIED.items() if role in self.groups)
        return not set(letters).isdisjoint("".join(held))

    def require(self, target: Securable, letters: str) -> None:
        if not self.has(target, letters):
            hint = _SECURED_HINT if "r" in letters and self._needs_grant(target) else ""
            raise denied(f"for {target.kind} {target.name}", hint)

    def require_schema(self, namespace: Namespace, letters: str = "U") -> None:
        self.require(of_schema(self.catalog, namespace), letters)

    def require_owner(self, target: Securable) -> None:
        if not self.owns(target):
            raise PgError("42501", f"must be owner of {target.kind} {target.name}")

    def require_member(self, role: int) -> None:
        if not self.roles.has(self.oid, role, is_inherited=False):
            raise PgError("42501", f'must be member of role "{self.roles.name_of(role)}"')

    def require_createdb(self, action: str) -> None:
        if not (self.is_superuser or (self.groups and self.roles.by_oid[self.oid].createdb)):
            raise denied(f"to {action} database")
