"""The roles of a store. They share one catalog entry, so concurrent changes cannot form a cycle."""

from collections.abc import Iterable, Mapping
from functools import lru_cache

import msgspec
from msgspec.structs import replace

from crescando.catalog.names import PUBLIC, ROLES_ENTRY
from crescando.catalog.namespaces import new_entry
from crescando.schema import TableSchema
from crescando_postgres.auth import READ_ONLY_USER, USER
from crescando_postgres.errors import PgError

Catalog = Mapping[str, TableSchema]

ROLES_MAX = 1_000

OIDS = range(1 << 20, 1 << 31)
"""A role draws its OID at random, so that it inherits nothing from a dropped or a restored one. Names can be
reused, so all state of a role is keyed by its OID.
"""

MAIN, READ_ONLY = 10, 16382
MONITOR, READ_STATS, SIGNAL, READ_DATA, WRITE_DATA = 3373, 3375, 4200, 6181, 6182


class Role(msgspec.Struct, frozen=True, omit_defaults=True):
    """A role. The names of the fields are part of the stored format."""

    name: str
    oid: int
    login: bool = False
    superuser: bool = False
    createdb: bool = False
    inherit: bool = True
    verifier: str = ""
    member_of: tuple[int, ...] = ()
    settings: tuple[tuple[str, str], ...] = ()


_BUILT_IN = (
    Role(USER, MAIN, login=True, superuser=True, createdb=True),
    Role(READ_ONLY_USER, READ_ONLY, login=True, member_of=(READ_DATA,)),
    Role("pg_monitor", MONITOR, member_of=(READ_STATS,)),
    Role("pg_read_all_stats", READ_STATS),
    Role("pg_signal_backend", SIGNAL),
    Role("pg_read_all_data", READ_DATA),
    Role("pg_write_all_data", WRITE_DATA),
)


class Roles:
    """The built-in and the stored roles of one version of the catalog."""

    def __init__(self, stored: Iterable[Role]) -> None:
        self.by_oid = {each.oid: each for each in (*_BUILT_IN, *stored)}
        self.by_name = {each.name: each for each in self.by_oid.values()}

    @property
    def stored(self) -> list[Role]:
        return [each for each in self.by_oid.values() if each.oid in OIDS]

    def required(self, name: str, sqlstate: str = "42704") -> Role:
        """Return a role, or raise if there is none."""
        if name not in self.by_name:
            raise PgError(sqlstate, f'role "{name:.63}" does not exist')
        return self.by_name[name]

    def name_of(self, oid: int) -> str:
        return self.by_oid[oid].name if oid in self.by_oid else f"unknown (OID={oid})"

    def is_superuser(self, oid: int) -> bool:
        return oid in self.by_oid and self.by_oid[oid].superuser

    def groups(self, oid: int, *, is_inherited: bool = True) -> set[int]:
        """Return a role and those whose privileges it inherits, or else all of which it is a member."""
        found, pending = set[int](), [oid]
        while pending:
            if (role := self.by_oid.get(pending.pop())) and role.oid not in found:
                found.add(role.oid)
                pending += role.member_of if role.inherit or not is_inherited else ()
        return found

    def has(self, oid: int, other: int, *, is_inherited: bool = True) -> bool:
        """Return whether a role has the privileges of another, or else whether it may become that."""
        return self.is_superuser(oid) or other in self.groups(oid, is_inherited=is_inherited)

    def may_see(self, own: int, other: int) -> bool:
        """Return whether a role may see the statements of a login."""
        return self.has(own, other) or self.has(own, READ_STATS)

    def may_signal(self, own: int, target: int) -> bool:
        """Return whether a role may cancel the statements of a login, and terminate its sessions."""
        if self.is_superuser(target):
            return self.is_superuser(own)
        return self.has(own, target) or self.has(own, SIGNAL)


def roles_of(catalog: Catalog) -> Roles:
    """Return the roles of a catalog."""
    return _decoded(entry.options if (entry := catalog.get(ROLES_ENTRY)) else ())


@lru_cache(maxsize=8)
def _decoded(options: tuple[tuple[str, str], ...]) -> Roles:
    return Roles(role for _, each in options for role in msgspec.json.decode(each, type=list[Role]))


def roles_entry(catalog: Catalog, stored: Iterable[Role]) -> TableSchema:
    """Return the entry that stores these roles."""
    entry = catalog.get(ROLES_ENTRY) or new_entry(ROLES_ENTRY, PUBLIC)
    return replace(entry, options=(("roles", msgspec.json.encode(list(stored)).decode()),))
