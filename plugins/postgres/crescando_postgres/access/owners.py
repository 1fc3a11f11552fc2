"""OWNER TO, REASSIGN OWNED and DROP OWNED."""

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from crescando.catalog.access import OWN, OWNER, merged
from crescando.catalog.names import SCHEMA, SEQUENCE_ENTRY
from crescando.catalog.namespaces import require_database
from crescando.schema import TableSchema
from crescando.sql.clock import Clock
from crescando.sql.parser.cursor import Cursor
from crescando.sql.postgres.statements import Translated
from crescando_postgres.access.checks import subjects, tree_of
from crescando_postgres.access.edits import AccessCommand, Edit, read_role, read_roles
from crescando_postgres.access.privileges import Rights, Securable, of_database, of_entry
from crescando_postgres.access.roles import MAIN, OIDS, Catalog
from crescando_postgres.errors import PgError


def new_owner(edit: Edit, name: str) -> int | None:
    """Return the role that is to own an object, or None if the statement names none."""
    if not name:
        return None
    role = edit.role(name)
    if role.oid != MAIN and role.oid not in OIDS:
        raise PgError("0A000", f'the built-in role "{role.name}" cannot own objects')
    edit.require_member(role.oid)
    return role.oid


def owner_named_by(translated: Translated, edit: Edit) -> int | None:
    """Return the `new_owner` of DDL, unless IF EXISTS skips the statement."""
    tree = tree_of(translated)
    is_skipped = tree.args.get("may_be_missing") and not subjects(edit.catalog, tree, translated.tag)
    return None if is_skipped else new_owner(edit, translated.new_owner)


def owned_by(clock: Clock, owner: int | None) -> Clock:
    """Return the clock of a statement that creates an object for the result of `new_owner`."""
    return (
        clock
        if owner is None
        else clock._replace(path=replace(clock.path, role=0 if owner == MAIN else owner))
    )


def alter_owner(translated: Translated, owner: int, edit: Edit) -> None:
    """Apply the OWNER TO of an ALTER statement."""
    tree = tree_of(translated)
    for target in subjects(edit.catalog, tree, translated.tag):
        if target.owner != owner and any(each.key == "rename" for each in tree.expressions):
            raise PgError(
                "0A000", "OWNER TO together with RENAME is not supported", hint="Send two statements."
            )
        is_linked = target.kind == "sequence" and (target.key != OWN or target.entry.columns[0].is_serial)
        if is_linked and target.owner != owner:
            raise PgError(
                "0A000", f'cannot change owner of sequence "{target.name}"', hint="Alter its table."
            )
        _transfer(edit, target, owner)


def alter_database_owner(name: str, owner: int, edit: Edit) -> None:
    require_database(edit.catalog, name)
    _transfer(edit, of_database(edit.catalog, name), owner)


def _transfer(edit: Edit, target: Securable, owner: int) -> None:
    edit.require_owner(target)
    if target.owner == owner:
        return
    entry = target.entry
    if target.kind == "database":
        edit.require_createdb("change owner of")
    elif target.kind == "schema":
        edit.require(of_database(edit.catalog, entry.namespace.database), "C")
    elif not edit.is_superuser:
        Rights(edit.catalog, owner).require_schema(entry.namespace, "C")
    is_default = owner == MAIN and not (entry.kind == "schema" and entry.namespace.schema == SCHEMA)
    for each in (entry, *(edit.catalog[SEQUENCE_ENTRY + name] for x in entry.columns for name in x.owns)):
        acls = tuple(
            (
                kind,
                part,
                acl if is_defaults(kind) else merged(*((OWNER if x == owner else x, y) for x, y in acl)),
            )
            for kind, part, acl in each.acls
        )
        edit.put(replace(each, owner=0 if is_default else owner, acls=acls))


def is_defaults(kind: str) -> bool:
    """Return whether the key of a list, of which this is the first part, is a `defaults_key`."""
    return kind.startswith("default ")


def _without_grants(entry: TableSchema, role: int) -> TableSchema:
    acls = []
    for kind, part, acl in entry.acls:
        kept = tuple(each for each in acl if each[0] != role)
        if not (is_defaults(kind) and (part == str(role) or (entry.kind == "schema" and not kept))):
            acls.append((kind, part, kept))
    return replace(entry, acls=tuple(acls))


def _title(entry: TableSchema) -> str:
    database, name = entry.namespace.database, entry.namespace.schema
    if entry.kind == "database":
        return f"database {database}"
    return f"{entry.kind} {name}{entry.local_name and '.'}{entry.local_name} in database {database}"


def dependencies(catalog: Catalog, role: int) -> Iterator[str]:
    """Describe what keeps a role from being dropped."""
    for entry in catalog.values():
        if entry.owner == role:
            yield f"owner of {_title(entry)}"
        elif entry.acls and _without_grants(entry, role) != entry:
            yield f"privileges for {_title(entry)}"


def read_owned(cursor: Cursor, verb: str) -> AccessCommand:
    """Read what follows REASSIGN or DROP."""
    cursor.expect("owned by")
    names = read_roles(cursor)
    if verb == "drop":
        cursor.accept("cascade", "restrict")
        return AccessCommand("DROP OWNED", partial(_drop_owned, names))
    cursor.expect("to")
    return AccessCommand("REASSIGN OWNED", partial(_reassign, names, read_role(cursor)))


def _affected(edit: Edit, names: list[str]) -> Iterator[tuple[int, TableSchema]]:
    """Pair each role with the databases, and with the entries of the current one."""
    for role in map(edit.role, names):
        edit.require_member(role.oid)
        if role.oid not in OIDS:
            raise PgError("2BP01", f"the objects of role {role.name} are required by the database system")
        for entry in edit.catalog.values():
            if not entry.is_hidden and (
                entry.kind == "database" or entry.namespace.database == edit.path.database
            ):
                yield role.oid, edit.latest(entry)


def _reassign(names: list[str], successor: str, edit: Edit) -> None:
    owner = new_owner(edit, successor)
    assert owner is not None
    for role, entry in _affected(edit, names):
        if entry.owner == role:
            _transfer(edit, of_entry(entry), owner)


def _drop_owned(names: list[str], edit: Edit) -> None:
    for role, entry in _affected(edit, names):
        if entry.owner == role and entry.kind != "database":
            message = f"DROP OWNED is not supported for the owner of {_title(entry)}"
            raise PgError("0A000", message, hint="Drop its objects, or use REASSIGN OWNED first.")
        if edit.owns(of_entry(entry)):
            edit.put(_without_grants(entry, role))
