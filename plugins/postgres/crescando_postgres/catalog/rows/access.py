"""The rows that describe roles and privileges."""

from collections.abc import Iterator
from zlib import crc32

from crescando.catalog.access import EVERYONE, OWNER
from crescando.catalog.namespaces import INCOMPLETE, database_entry
from crescando.sql.information_schema import named, yes
from crescando_postgres.access.owners import is_defaults
from crescando_postgres.access.privileges import NAMES, denied, relations_of
from crescando_postgres.access.roles import MAIN, READ_ONLY, roles_of
from crescando_postgres.catalog.privileges import acl_items
from crescando_postgres.catalog.relations import Row, rows_of
from crescando_postgres.catalog.session import Session
from crescando_postgres.catalog.snapshot import Snapshot

_MASK = "********"
_OBJECT_TYPES = {"default table": "r", "default sequence": "S", "default schema": "n"}


def _config(settings: tuple[tuple[str, str], ...]) -> list[str] | None:
    return [f"{name}={value}" for name, value in settings] or None


@rows_of("pg_roles", "snapshot")
def _roles(snapshot: Snapshot) -> Iterator[Row]:
    for each in roles_of(snapshot.schemas).by_oid.values():
        row: Row = {"oid": each.oid, "rolname": each.name, "rolsuper": each.superuser, "rolconnlimit": -1}
        row.update(rolcreatedb=each.createdb, rolinherit=each.inherit, rolcanlogin=each.login)
        yield row | {
            "rolcreaterole": each.oid == MAIN,
            "rolpassword": _MASK,
            "rolconfig": _config(each.settings),
        }


@rows_of("pg_authid", "session")
def _roles_with_verifiers(session: Session) -> Iterator[Row]:
    # Unlike the snapshot of a transaction, the guard sees that SUPERUSER was revoked.
    if not session.guard.rights.is_superuser:
        raise denied("for table pg_authid")
    for row in _roles(session.snapshot):
        yield row | {"rolpassword": session.rights.roles.by_oid[row["oid"]].verifier or None}


@rows_of("pg_user", "snapshot")
def _users(snapshot: Snapshot) -> Iterator[Row]:
    for each in roles_of(snapshot.schemas).by_oid.values():
        if each.login:
            row = {"usename": each.name, "usesysid": each.oid, "usesuper": each.superuser, "passwd": _MASK}
            yield row | {"usecreatedb": each.createdb, "useconfig": _config(each.settings)}


@rows_of("pg_auth_members", "snapshot")
def _members(snapshot: Snapshot) -> Iterator[Row]:
    for each in roles_of(snapshot.schemas).by_oid.values():
        row = {"member": each.oid, "grantor": MAIN, "inherit_option": each.inherit, "set_option": True}
        yield from (row | {"roleid": group} for group in each.member_of)


@rows_of("pg_db_role_setting", "snapshot")
def _settings(snapshot: Snapshot) -> Iterator[Row]:
    for each in roles_of(snapshot.schemas).stored:
        if each.settings:
            yield {"setrole": each.oid, "setconfig": _config(each.settings)}
    for name, oid in snapshot.databases.items():
        options = database_entry(snapshot.schemas, name).options
        if options and INCOMPLETE not in options:
            yield {"setdatabase": oid, "setconfig": _config(options)}


@rows_of("pg_default_acl", "snapshot")
def _defaults(snapshot: Snapshot) -> Iterator[Row]:
    for entry in snapshot.schemas.values():
        for kind, part, acl in entry.acls if entry.namespace.database == snapshot.database else ():
            if is_defaults(kind):
                owner = int(part) or MAIN
                yield {
                    "oid": 1 << 30 | crc32(f"{entry.id} {kind} {part}".encode()) >> 2,
                    "defaclrole": owner,
                    "defaclnamespace": 0
                    if entry.kind == "database"
                    else snapshot.namespaces[entry.namespace.schema],
                    "defaclobjtype": _OBJECT_TYPES[kind],
                    "defaclacl": acl_items(roles_of(snapshot.schemas), acl, owner),
                }


def _grants(session: Session, *, has_public: bool) -> Iterator[Row]:
    """Yield the privileges on tables and views that the current role has granted or holds."""
    rights = session.rights
    for entry in (each for each in session.snapshot.entries.values() if each.table.is_listed):
        target = next(relations_of(entry.table))
        row = named("table", entry.name, entry.table.namespace) | {
            "grantor": rights.roles.name_of(target.owner)
        }
        for key, letters in (*target.acl, *[(READ_ONLY, "r")] * (rights.oid == READ_ONLY)):
            grantee = target.owner if key == OWNER else key
            is_shown = rights.owns(target) or rights.oid == READ_ONLY or grantee in rights.groups
            for letter in letters if is_shown or (has_public and grantee == EVERYONE) else ():
                yield row | {
                    "grantee": "PUBLIC" if grantee == EVERYONE else rights.roles.name_of(grantee),
                    "privilege_type": NAMES[letter],
                    "is_grantable": yes(rights.roles.has(grantee, target.owner)),
                    "with_hierarchy": yes(letter == "r"),
                    "columns": entry.numbers if letter in "arwx" else (),
                }


rows_of("table_privileges", "session")(lambda session: _grants(session, has_public=True))
rows_of("role_table_grants", "session")(lambda session: _grants(session, has_public=False))


def _column_grants(session: Session, *, has_public: bool) -> Iterator[Row]:
    for row in _grants(session, has_public=has_public):
        yield from (row | {"column_name": name} for name in row["columns"])


rows_of("column_privileges", "session")(lambda session: _column_grants(session, has_public=True))
rows_of("role_column_grants", "session")(lambda session: _column_grants(session, has_public=False))


@rows_of("enabled_roles", "session")
def _enabled_roles(session: Session) -> Iterator[Row]:
    rights = session.rights
    return ({"role_name": name} for name, oid in session.roles.items() if rights.roles.has(rights.oid, oid))


@rows_of("applicable_roles", "session")
def _applicable_roles(session: Session) -> Iterator[Row]:
    roles = session.rights.roles
    for row in _enabled_roles(session):
        for group in roles.by_name[row["role_name"]].member_of:
            yield {"grantee": row["role_name"], "role_name": roles.name_of(group), "is_grantable": "NO"}
