"""GRANT, REVOKE and ALTER DEFAULT PRIVILEGES. There are no grant options, so the grantor is the owner."""

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from crescando.catalog.access import OWNER, PRIVILEGES, Acl, acl_of, defaults_key, merged, with_acl
from crescando.catalog.namespaces import require_database
from crescando.catalog.sequences import find_sequence
from crescando.catalog.sources import database_named
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.parser.cursor import Cursor
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.search_path import Name
from crescando_postgres.access.edits import AccessCommand, Edit, read_role, read_roles
from crescando_postgres.access.privileges import (
    LETTERS,
    Securable,
    of_database,
    of_entry,
    of_schema,
    of_sequence,
    relations_of,
)
from crescando_postgres.access.role_commands import set_membership
from crescando_postgres.access.roles import MAIN
from crescando_postgres.errors import PgError

_ALL = "all"
_PLURALS = {"tables": "table", "sequences": "sequence"} | dict.fromkeys(
    ("functions", "procedures", "routines"), "function"
)
"""A store has no user functions, so a grant on all of them is complete without a change."""

_APPLICABLE = PRIVILEGES | {"function": "X"}
# fmt: off
_REFUSED = (
    "function", "procedure", "routine", "type", "domain", "language", "large object", "tablespace",
    "foreign data wrapper", "foreign server", "parameter",
)
# fmt: on


class _Change(NamedTuple):
    is_grant: bool
    privileges: list[str]
    grantees: list[str]

    def letters(self, kind: str) -> str:
        """Return the privileges, which must apply to a kind of object."""
        if self.privileges == [_ALL]:
            return _APPLICABLE[kind]
        for each in self.privileges:
            if each not in LETTERS:
                raise PgError("42601", f'unrecognized privilege type "{each}"')
            if LETTERS[each] not in _APPLICABLE[kind]:
                raise PgError("0LP01", f"invalid privilege type {each.upper()} for {kind}")
        return "".join(LETTERS[each] for each in self.privileges)

    def applied(self, edit: Edit, acl: Acl, kind: str, owner: int) -> Acl:
        letters = self.letters(kind)
        grantees = [OWNER if each == owner else each for each in map(edit.grantee, self.grantees)]
        acl = merged(*((OWNER if x == owner else x, y) for x, y in acl))
        if self.is_grant:
            return merged(*acl, *((each, letters) for each in grantees))
        return merged(*((x, "".join(set(y) - set(letters)) if x in grantees else y) for x, y in acl))


def _read_privileges(cursor: Cursor) -> list[str]:
    cursor.refuse("grant option for", "admin option for", "alter system")
    names = [_ALL] if cursor.accept("all privileges", _ALL) else cursor.listed(cursor.label)
    if cursor.key() == "(":
        raise cursor.unsupported("a privilege on columns", "grant it on a view of them")
    return names


def _read_grantees(cursor: Cursor, verb: str, *, is_membership: bool = False) -> list[str]:
    cursor.expect("to" if verb == "grant" else "from")
    grantees = read_roles(cursor)
    cursor.refuse("with grant option", "with admin option")
    if is_membership and cursor.accept("granted by"):
        read_role(cursor)  # Only superusers grant roles, so the grantor has no effect.
    cursor.refuse("granted by")
    if verb == "revoke":
        cursor.accept("cascade", "restrict")
    return grantees


def _read_name(cursor: Cursor, is_qualified: bool) -> Name:
    parts = [cursor.identifier().name]
    while is_qualified and len(parts) < 3 and cursor.accept("."):
        parts.append(cursor.label())
    database, schema, local = ["", "", *parts][-3:]
    return Name(local, schema, database)


def read_grant(cursor: Cursor, verb: str) -> AccessCommand:
    """Read what follows GRANT or REVOKE."""
    privileges, is_grant = _read_privileges(cursor), verb == "grant"
    if not cursor.accept("on"):
        apply = partial(
            set_membership, privileges, _read_grantees(cursor, verb, is_membership=True), is_grant
        )
        return AccessCommand(f"{verb.upper()} ROLE", apply, not is_grant)
    kind = "table"
    if is_all := bool(cursor.accept("all")):
        kind = _PLURALS[cursor.expect(*_PLURALS)]
        cursor.expect("in schema")
    elif cursor.key(1) not in ("to", "from", ",", "."):
        if refused := cursor.accept(*_REFUSED):
            raise cursor.unsupported(f"{verb} on {refused}".upper())
        kind = cursor.expect("table", "sequence", "schema", "database")
    names = cursor.listed(partial(_read_name, cursor, kind in ("table", "sequence") and not is_all))
    change = _Change(is_grant, privileges, _read_grantees(cursor, verb))
    return AccessCommand(verb.upper(), partial(_grant, change, kind, is_all, names), not is_grant)


def _schema(edit: Edit, name: str) -> Securable:
    namespace = Resolver(edit.catalog, path=edit.path).namespace(name)
    if name in SYSTEM_SCHEMAS or namespace.is_temporary:
        raise PgError("0A000", f"changing the privileges of schema {name} is not supported")
    return of_schema(edit.catalog, namespace)


def _targets(edit: Edit, kind: str, is_all: bool, name: Name) -> Iterator[Securable]:
    if is_all:
        edit.require_schema(namespace := _schema(edit, name.local).entry.namespace)
        found = (
            x for each in edit.catalog.values() if each.namespace == namespace for x in relations_of(each)
        )
        yield from (each for each in found if each.kind.replace("view", "table") == kind)
    elif kind == "schema":
        yield _schema(edit, name.local)
    elif kind == "database":
        require_database(edit.catalog, database := database_named(edit.catalog, name.local))
        yield of_database(edit.catalog, database)
    else:
        names = Resolver({x: y for x, y in edit.catalog.items() if not y.is_hidden}, path=edit.path)
        if name.schema in SYSTEM_SCHEMAS or (name.local.startswith("pg_") and not names.relation(name)):
            raise PgError("0A000", "changing the privileges of a system relation is not supported")
        if name.schema:
            names.namespace(name.schema)
        edit.require_schema((entry := names.required(name)).namespace)
        if entry.kind == "sequence" and (sequence := find_sequence(edit.catalog, entry.stored_name)):
            yield of_sequence(sequence)
        elif kind == "sequence":
            raise PgError("42809", f'"{name.local}" is not a sequence')
        else:
            yield of_entry(entry)


def _grant(change: _Change, kind: str, is_all: bool, names: list[Name], edit: Edit) -> None:
    targets = [each for name in names for each in _targets(edit, kind, is_all, name)]
    if not targets:
        change.applied(edit, (), kind, MAIN)  # The roles and privileges must still be valid.
    for target in targets:
        acl = change.applied(edit, target.acl, target.kind, target.owner)
        if edit.owns(target):
            edit.put(with_acl(edit.latest(target.entry), target.key, acl))
            continue
        edit.require(target, PRIVILEGES[target.kind])
        sqlstate, outcome = ("01007", "were granted") if change.is_grant else ("01006", "could be revoked")
        edit.warnings.append(
            PgError(sqlstate, f'no privileges {outcome} for "{target.name}"', severity="WARNING")
        )


def read_default_privileges(cursor: Cursor) -> AccessCommand:
    """Read what follows ALTER."""
    cursor.expect("default privileges")
    lists: dict[str, list[str]] = {}
    while phrase := cursor.accept("for role", "for user", "in schema"):
        if (word := phrase.split()[0]) in lists:
            raise PgError("42601", "conflicting or redundant options")
        lists[word] = read_roles(cursor)
    verb, privileges = cursor.expect("grant", "revoke"), _read_privileges(cursor)
    cursor.refuse("on types")
    cursor.expect("on")
    kind = _PLURALS.get(cursor.expect(*_PLURALS, "schemas"), "schema")
    change = _Change(verb == "grant", privileges, _read_grantees(cursor, verb))
    apply = partial(_set_defaults, change, kind, lists.get("for", ["current_user"]), lists.get("in", []))
    return AccessCommand("ALTER DEFAULT PRIVILEGES", apply, may_revoke=False)


def _set_defaults(change: _Change, kind: str, owners: list[str], schemas: list[str], edit: Edit) -> None:
    """The defaults of a schema add to those of the database, which replace the built-in ones."""
    if schemas and kind == "schema":
        raise PgError("0LP01", "cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS")
    initial: Acl = () if schemas else ((OWNER, _APPLICABLE[kind]),)
    for owner in map(edit.role, owners):
        edit.require_member(owner.oid)
        key = defaults_key(kind, 0 if owner.oid == MAIN else owner.oid)
        for host in [_schema(edit, x) for x in schemas] or [of_database(edit.catalog, edit.path.database)]:
            old = acl_of(entry := edit.latest(host.entry), key)
            new = change.applied(edit, initial if old is None else old, kind, owner.oid)
            if kind != "function":
                edit.put(with_acl(entry, key, None if new == initial else new))
