"""CREATE, ALTER and DROP ROLE, and the GRANT and REVOKE of membership."""

import re
import secrets
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.sql.parser.cursor import Cursor
from crescando_postgres.access.edits import OWN_ROLES, AccessCommand, Edit, read_role, read_roles
from crescando_postgres.access.owners import dependencies
from crescando_postgres.access.privileges import denied
from crescando_postgres.access.roles import MAIN, OIDS, READ_ONLY, ROLES_MAX, Role, Roles, roles_entry
from crescando_postgres.auth import stored_verifier
from crescando_postgres.errors import PgError

ROLE_BYTES_MAX = 4096
"""For a password, and for the settings of a role. Each role can set its own, and every process holds them."""

_Assignments = Sequence[tuple[str, str | None]]

_FLAGS = ("login", "superuser", "createdb", "inherit")
_IMPLIED = ("createrole", "replication", "bypassrls")
"""Accepted only with SUPERUSER, which includes them. Dumps list them for superusers."""
_MEMBERSHIPS = {"in role": "groups", "in group": "groups", "role": "members", "user": "members"}


def read_role_command(cursor: Cursor, verb: str, read_set: Callable[[], _Assignments]) -> AccessCommand:
    """Read what follows the verb. `read_set` reads a SET or RESET."""
    cursor.refuse("user mapping for", "user mapping if", "role all", "user all")
    noun, tag = cursor.expect("role", "user", "group"), f"{verb.upper()} ROLE"
    if verb == "drop":
        return AccessCommand(tag, partial(_drop, bool(cursor.accept("if exists")), read_roles(cursor)))
    name = read_role(cursor)
    if verb == "create":
        options = {"login": noun == "user"} | _options(cursor, name, *_MEMBERSHIPS)
        return AccessCommand(tag, partial(_create, name, options), may_revoke=False)
    cursor.refuse("in database", hint="set it for the role or for the database")
    if noun == "group" and (action := cursor.accept("add user", "drop user")):
        return AccessCommand(tag, partial(set_membership, [name], read_roles(cursor), action == "add user"))
    if cursor.accept("rename to"):
        return AccessCommand(tag, partial(_alter, name, {"name": read_role(cursor)}))
    if cursor.key() in ("set", "reset"):
        return AccessCommand(tag, partial(_configure, name, () if cursor.accept("reset all") else read_set()))
    return AccessCommand(tag, partial(_alter, name, _options(cursor, name)))


def _options(cursor: Cursor, name: str, *memberships: str) -> dict[str, Any]:
    options: dict[str, Any] = {}
    value: object
    implied = ""
    cursor.accept("with")
    while cursor.key() not in ("", ";"):
        if cursor.accept("connection limit - 1", *(f"no{each}" for each in _IMPLIED)):
            continue
        if cursor.peek(2).value == "infinity" and cursor.accept("valid until"):
            cursor.take()
            continue
        if word := cursor.accept(*_IMPLIED):
            implied = word
            continue
        cursor.refuse("connection limit", "valid until", "admin", "sysid", "unencrypted password")
        if cursor.accept("password", "encrypted password"):
            key, value = (
                "verifier",
                "" if cursor.accept("null") else _verifier(name, cursor.value_of("string")),
            )
        elif phrase := cursor.accept(*memberships):
            key, value = _MEMBERSHIPS[phrase], read_roles(cursor)
        else:
            word = cursor.expect(*_FLAGS, *(f"no{each}" for each in _FLAGS))
            key, value = word.removeprefix("no"), word in _FLAGS
        if key in options:
            raise PgError("42601", "conflicting or redundant options")
        options[key] = value
    if implied and not options.get("superuser"):
        raise PgError("0A000", f"{implied.upper()} is not supported without SUPERUSER", hint="Omit it.")
    return options


def _verifier(name: str, password: str) -> str:
    if re.fullmatch("md5[0-9a-f]{32}", password):
        raise PgError("0A000", "an MD5 password is not supported", hint="Set it again, with SCRAM-SHA-256.")
    if len(password.encode()) > ROLE_BYTES_MAX:
        raise PgError("54000", f"a password can have at most {ROLE_BYTES_MAX:,} bytes")
    return stored_verifier(name, password)


def _store(edit: Edit, stored: list[Role]) -> None:
    """Set the roles; of two with one OID, the later counts."""
    edit.roles = Roles(stored)
    edit.put(roles_entry(edit.catalog, edit.roles.stored))


def _require_superuser(edit: Edit, action: str) -> None:
    if not edit.is_superuser:
        raise denied(f"to {action} role")


def _require_unused(edit: Edit, name: str) -> None:
    if name in ("public", "none", *OWN_ROLES) or name.startswith("pg_"):
        raise PgError("42939", f'role name "{name}" is reserved')
    if name in edit.roles.by_name:
        raise PgError("42710", f'role "{name}" already exists')
    if len(name.encode()) > 63:
        raise PgError("42622", "the name of a role can have at most 63 bytes")


def _changeable(edit: Edit, name: str) -> Role:
    if (role := edit.role(name)).oid not in OIDS:
        hint = "Use the server's options for its password, and ALTER DATABASE for settings." * role.login
        raise PgError("0A000", f'changing the built-in role "{role.name}" is not supported', hint=hint)
    return role


def _create(name: str, options: dict[str, Any], edit: Edit) -> None:
    _require_superuser(edit, "create")
    _require_unused(edit, name)
    if len(edit.roles.stored) >= ROLES_MAX:
        raise PgError("54000", f"a store can have at most {ROLES_MAX:,} roles", hint="Drop one first.")
    while (oid := secrets.choice(OIDS)) in edit.roles.by_oid:
        pass
    fields = {key: value for key, value in options.items() if key not in _MEMBERSHIPS.values()}
    _store(edit, [*edit.roles.stored, Role(name, oid, **fields)])
    set_membership(options.get("groups", ()), [name], True, edit)
    set_membership([name], options.get("members", ()), True, edit)


def _alter(name: str, fields: dict[str, Any], edit: Edit) -> None:
    if edit.role(name).oid != edit.oid or fields.keys() - {"verifier", "settings"}:
        _require_superuser(edit, "alter")
    role = edit.role(name)
    if role.oid not in OIDS and fields.keys() <= set(_FLAGS) and replace(role, **fields) == role:
        return  # A dump repeats the attributes of the built-in roles.
    role = _changeable(edit, name)
    if "name" in fields:
        if role.oid in (edit.oid, edit.settings.login, edit.settings.session_role):
            raise PgError("0A000", "current user cannot be renamed")
        _require_unused(edit, fields["name"])
    _store(edit, [*edit.roles.stored, replace(role, **fields)])


def _configure(name: str, assignments: _Assignments, edit: Edit) -> None:
    """Change the settings with which a role's sessions start. RESET ALL has no `assignments`."""
    values = dict([*edit.role(name).settings, *assignments] if assignments else ())
    settings = tuple((x, edit.settings.checked_default(x, y)) for x, y in values.items() if y is not None)
    if sum(len(f"{x}={y}".encode()) for x, y in settings) > ROLE_BYTES_MAX:
        raise PgError("54000", f"the settings of a role can have at most {ROLE_BYTES_MAX:,} bytes")
    _alter(name, {"settings": settings}, edit)


def _drop(may_be_missing: bool, names: list[str], edit: Edit) -> None:
    _require_superuser(edit, "drop")
    for name in names:
        if may_be_missing and not edit.find(name):
            continue
        if edit.role(name).oid in (edit.oid, edit.settings.login, edit.settings.session_role):
            raise PgError("55006", "current user cannot be dropped")
        oid = _changeable(edit, name).oid
        if found := list(dependencies(edit.catalog, oid)):
            message = f'role "{name}" cannot be dropped because some objects depend on it'
            hint = "Use REASSIGN OWNED and DROP OWNED in their databases."
            raise PgError("2BP01", message, detail="\n".join(found[:100]), hint=hint)
        _store(edit, [_without(each, oid) for each in edit.roles.stored if each.oid != oid])


def _without(role: Role, group: int) -> Role:
    return replace(role, member_of=tuple(each for each in role.member_of if each != group))


def set_membership(groups: Sequence[str], members: Sequence[str], is_grant: bool, edit: Edit) -> None:
    """Add members to roles, or remove them."""
    for group in map(edit.role, groups):
        _require_superuser(edit, "grant" if is_grant else "revoke")
        if group.oid in (MAIN, READ_ONLY):
            hint = "Use SUPERUSER, or pg_read_all_data."
            raise PgError("0A000", f'membership in the login "{group.name}" is not supported', hint=hint)
        for name in (each for each in members if edit.role(each).oid != MAIN):  # It acts as any role.
            if is_grant and group.oid in edit.role(name).member_of:
                continue
            member = _without(_changeable(edit, name), group.oid)
            if is_grant and member.oid in edit.roles.groups(group.oid, is_inherited=False):
                raise PgError("0LP01", f'role "{group.name}" is a member of role "{member.name}"')
            member = replace(member, member_of=member.member_of + (group.oid,) * is_grant)
            _store(edit, [*edit.roles.stored, member])
