"""The owners and access control lists of catalog entries. Only the PostgreSQL server enforces them.

A list pairs roles with the letters of their privileges, as PostgreSQL's ``aclitem`` has them. Its key in
`TableSchema.acls` is `OWN`, ``("sequence", column)``, or a `defaults_key`.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from crescando.catalog.names import DATABASE_ENTRY
from crescando.schema import TableSchema

Acl = tuple[tuple[int, str], ...]
Key = tuple[str, str]

OWN: Key = "", ""

EVERYONE, OWNER = 0, -1
"""The grantees that stand for PUBLIC, and for the current owner of the object."""

PRIVILEGES = {"table": "arwdDxt", "view": "arwdDxt", "sequence": "rwU", "schema": "UC", "database": "CTc"}

_ORDER = "arwdDxtUCTc"


def defaults_key(kind: str, owner: int) -> Key:
    """Return the key, in the entry of a schema or database, of the privileges on an owner's new objects."""
    return f"default {'table' if kind == 'view' else kind}", str(owner)


def acl_of(entry: TableSchema | None, key: Key) -> Acl | None:
    """Return a list, or None if it was never set."""
    return next((each[2] for each in entry.acls if each[:2] == key), None) if entry else None


def with_acl(entry: TableSchema, key: Key, acl: Acl | None) -> TableSchema:
    """Set or remove a list."""
    others = [each for each in entry.acls if each[:2] != key]
    return replace(entry, acls=tuple(sorted(others if acl is None else [*others, (*key, acl)])))


def merged(*items: tuple[int, str]) -> Acl:
    """Return a list with one item for each grantee that has privileges."""
    found: dict[int, str] = {}
    for grantee, letters in items:
        found[grantee] = found.get(grantee, "") + letters
    return tuple((x, "".join(each for each in _ORDER if each in y)) for x, y in found.items() if y)


def with_initial_access(
    entry: TableSchema, catalog: Mapping[str, TableSchema], owner: int = 0
) -> TableSchema:
    """Give a new entry, whose `namespace` is set, its owner and that role's default privileges."""
    entry = replace(entry, owner=owner)
    return with_new_sequences(with_acl(entry, OWN, _initial(entry.kind, entry, catalog)), None, catalog)


def with_new_sequences(
    table: TableSchema, old: TableSchema | None, catalog: Mapping[str, TableSchema]
) -> TableSchema:
    """Apply the default privileges to the sequences that a table's columns have gained."""
    for each in () if table.view else table.columns:
        if each.has_sequence and not (old and (before := old.column_by_id(each.id)) and before.has_sequence):
            table = with_acl(table, ("sequence", each.name), _initial("sequence", table, catalog))
    return table


def _initial(kind: str, entry: TableSchema, catalog: Mapping[str, TableSchema]) -> Acl | None:
    key, namespace = defaults_key(kind, entry.owner), entry.namespace
    general, local = (
        acl_of(catalog.get(x), key) for x in (DATABASE_ENTRY + namespace.database, namespace.entry)
    )
    if general is None and local is None:
        return None
    return merged(*([(OWNER, PRIVILEGES[kind])] if general is None else general), *(local or ()))
