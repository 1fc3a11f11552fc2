"""The functions that report privileges, and the text form of access control lists."""

import re
from collections.abc import Callable
from functools import partial

from crescando.catalog.access import EVERYONE, OWNER, PRIVILEGES, Acl, acl_of
from crescando.catalog.constraints import quoted
from crescando.catalog.names import SCHEMA, Namespace
from crescando.catalog.sources import database_named
from crescando.schema import TableSchema
from crescando_postgres.access.privileges import (
    LETTERS,
    NAMES,
    Rights,
    Securable,
    of_database,
    of_entry,
    of_schema,
    of_sequence,
)
from crescando_postgres.access.roles import MAIN, Roles
from crescando_postgres.catalog.overloads import FUNCTIONS
from crescando_postgres.catalog.session import Session
from crescando_postgres.errors import PgError

_function = partial(FUNCTIONS.define, reads_schemas=True)

_INITIAL = {
    **dict.fromkeys("FS", ("", "U")),
    **dict.fromkeys("lT", ("U", "U")),
    "c": ("", ""),
    "d": ("Tc", "CTc"),
    "f": ("X", "X"),
    "L": ("", "rw"),
    "n": ("", "UC"),
    "p": ("", "sA"),
    "r": ("", "arwdDxt"),
    "s": ("", "rwU"),
    "t": ("", "C"),
}
"""The initial privileges of PUBLIC and of the owner, by kind of object."""

_APPLICABLE = PRIVILEGES | {
    "column": "arwx",
    "any_column": "arwx",
    "function": "X",
    "type": "U",
    "tablespace": "C",
}
_NAME = r'"(?:[^"]|"")*+"|\w*'
_ITEM = re.compile(rf"({_NAME})=([{''.join(NAMES)}]*)/({_NAME})")


def acl_items(roles: Roles, acl: Acl, owner: int) -> list[str]:
    """Return a list as values of ``aclitem``."""

    def shown(oid: int) -> str:
        name = roles.by_oid[oid].name if oid in roles.by_oid else str(oid or "")
        return name if re.fullmatch(r"\w*", name, re.ASCII) else quoted(name)

    return [f"{shown(owner if x == OWNER else x)}={letters}/{shown(owner)}" for x, letters in acl]


def acl_column(target: Securable) -> Callable[[Session], list[str]] | None:
    """Return the value of a column such as ``relacl``. pg_dump expects one for ``public``."""
    if acl_of(target.entry, target.key) is None and (target.kind, target.name) != ("schema", SCHEMA):
        return None
    return lambda session: acl_items(session.rights.roles, target.acl, target.owner)


def owner_column(entry: TableSchema) -> Callable[[Session], str]:
    """Return the value of a column such as ``tableowner``, which changes without the entry."""
    return lambda session: session.rights.roles.name_of(entry.owner or MAIN)


@_function("pg_get_userbyid", "oid -> name")
def _user(session: Session, oid: int) -> str:
    return session.rights.roles.name_of(oid)


@_function("acldefault", "char oid -> _text")
def _initial(session: Session, kind: str, owner: int) -> list[str]:
    if kind not in _INITIAL:
        raise PgError("22023", f"unrecognized object type abbreviation: {kind}")
    acl = tuple(each for each in zip((EVERYONE, OWNER), _INITIAL[kind], strict=True) if each[1])
    return acl_items(session.rights.roles, acl, owner)


def _exploded(column: int, session: Session, items: list[str | None]) -> list[object]:
    values: list[object] = []
    for item in items:
        if not (found := _ITEM.fullmatch(item or "")):
            raise PgError("22P02", f'invalid input syntax for type aclitem: "{item!s:.100}"')
        names = (x[1:-1].replace('""', '"') if x[:1] == '"' else x for x in found.group(3, 1))
        oids = [_role(session, each or "public") for each in names]
        values += ((*oids, NAMES[letter], "f")[column] for letter in found[2])
    return values


for _n, _column in enumerate(("grantor _oid", "grantee _oid", "privilege_type _text", "is_grantable _bool")):
    _function(f"aclexplode.{_column.split()[0]}", f"_text -> {_column.split()[1]}")(partial(_exploded, _n))


def _is_oid(argument: str) -> bool:
    return argument.isascii() and argument.isdecimal() and len(argument) <= 10


def _role(session: Session, name: str) -> int:
    roles = session.rights.roles
    if _is_oid(name) and name not in roles.by_name:
        return int(name)
    return EVERYONE if name == "public" else roles.required(name).oid


def _wanted(privileges: str, known: Callable[[str], bool]) -> list[tuple[str, bool]]:
    """Return each privilege of a list, and whether it has WITH GRANT OPTION or WITH ADMIN OPTION."""
    found = [
        re.subn(" with (grant|admin) option$", "", each.strip().lower()) for each in privileges.split(",")
    ]
    for name, _ in found:
        if not known(name):
            raise PgError("22023", f'unrecognized privilege type: "{name:.100}"')
    return [(name, bool(n)) for name, n in found]


@_function("pg_has_role", "text text text? -> bool")
def _has_role(session: Session, *arguments: str) -> bool:
    *_, member, group = session.rights.oid, *(_role(session, each) for each in arguments[:-1])
    roles = session.rights.roles
    return any(
        roles.is_superuser(member) if has_option else roles.has(member, group, is_inherited=name == "usage")
        for name, has_option in _wanted(arguments[-1], ("member", "usage").__contains__)
    )


def _target(session: Session, kind: str, name: str) -> Securable | str | None:
    """Return an object; for a built-in one, the privileges of PUBLIC; None for an unknown OID."""
    snapshot = session.snapshot
    if kind in ("function", "type", "tablespace"):
        return "XU"
    if kind in ("schema", "database"):
        oids = snapshot.namespaces if kind == "schema" else snapshot.databases
        name = name if kind == "schema" else database_named(snapshot.schemas, name)
        if name not in oids and not _is_oid(name):
            raise PgError("3F000" if kind == "schema" else "3D000", f'{kind} "{name:.100}" does not exist')
        if not (name := name if name in oids else next((x for x, y in oids.items() if y == int(name)), "")):
            return None
        if kind == "database":
            return of_database(snapshot.schemas, name)
        return (
            ""
            if name in session.foreign_schemas
            else of_schema(snapshot.schemas, Namespace(snapshot.database, name))
        )
    if (oid := session.oid_of(name, "regclass")) not in snapshot.relations.names:
        return None
    if (part := snapshot.parts.get(oid)) and part.kind == "sequence":
        return of_sequence(part.value)
    if kind == "sequence":
        raise PgError("42809", f'"{snapshot.relations.names[oid][1]}" is not a sequence')
    return (
        of_entry(part.table)
        if part
        else of_entry(snapshot.by_oid[oid].table)
        if oid in snapshot.by_oid
        else "r"
    )


def _has_privilege(kind: str, session: Session, *arguments: str) -> bool | None:
    rights = session.rights
    if len(arguments) > 2 + (kind == "column"):
        rights, arguments = Rights(rights.catalog, _role(session, arguments[0])), arguments[1:]
    target = _target(session, kind, arguments[0])
    wanted = _wanted(arguments[-1], lambda name: LETTERS.get(name, "?") in _APPLICABLE[kind])
    if target is None:
        return None
    if isinstance(target, str):
        return rights.is_superuser or any(LETTERS[x] in target and not has_option for x, has_option in wanted)
    if kind == "column" and not (_is_oid(column := arguments[1]) or column in target.entry.column_names):
        raise PgError("42703", f'column "{column:.100}" of relation "{target.name}" does not exist')
    return any(
        rights.owns(target) if has_option else rights.has(target, LETTERS[x]) for x, has_option in wanted
    )


for _kind in sorted(_APPLICABLE.keys() - {"view"}):
    _signature = "text " * (2 + (_kind == "column")) + "text? -> bool"
    _function(f"has_{_kind}_privilege", _signature)(partial(_has_privilege, _kind))
