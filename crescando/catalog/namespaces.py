"""The catalog entries of databases and schemas, and the catalog's rules for the objects in them."""

from collections.abc import Container, Mapping, Sequence

from msgspec.structs import replace

from crescando.catalog import names
from crescando.catalog.names import Namespace, namespace_of
from crescando.catalog.user_types import VALUE
from crescando.errors import OUTDATED, PostgresError, RefusedError
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import ProcessId

ON_COMMIT = "on commit"
"""Among the `options` of a temporary table, with the value ``drop`` or ``delete rows``."""

INCOMPLETE = "copy of template", "incomplete"
"""Among the `options` of a database until its template has been copied."""

_COLUMN = ColumnDef(VALUE, DataType.STRING)


def new_entry(name: str, namespace: Namespace, column: ColumnDef = _COLUMN) -> TableSchema:
    """Return a catalog entry without rows."""
    return TableSchema(name, (column,), "", view=f'SELECT NULL AS "{VALUE}" LIMIT 0', namespace=namespace)


def located(table: TableSchema, catalog: Container[str]) -> TableSchema:
    """Set the `namespace` of a new entry. The catalog then refuses it if that schema is dropped first."""
    return replace(table, namespace=namespace_of(table.name, catalog))


def database_entry(catalog: Mapping[str, TableSchema], name: str) -> TableSchema:
    """Return the entry of a database, or else a new one."""
    return catalog.get(key := names.DATABASE_ENTRY + name) or new_entry(key, Namespace(name))


def require_database(catalog: Mapping[str, TableSchema], name: str) -> None:
    """Raise unless a database can be used."""
    if not names.has_database(catalog, name):
        raise PostgresError("3D000", f'database "{name:.63}" does not exist')
    if INCOMPLETE in database_entry(catalog, name).options:
        hint = "Wait for its CREATE DATABASE, or drop it if that was interrupted."
        raise PostgresError("55000", f'database "{name}" is incomplete', hint=hint)


def databases_of(catalog: Mapping[str, TableSchema]) -> list[str]:
    """Return the names of all databases."""
    return sorted({*names.BUILT_IN_DATABASES, *(each.namespace.database for each in catalog.values())})


def namespaces_of(catalog: Mapping[str, TableSchema], database: str = names.DATABASE) -> list[Namespace]:
    """Return the schemas of a database, including the temporary ones that have objects."""
    found = {
        x.namespace for x in catalog.values() if x.kind not in ("roles", "database", "tombstone", "mirror")
    }
    found |= {Namespace(database)} if Namespace(database).exists_in(catalog) else set()
    return sorted(each for each in found if each.database == database)


def placed(
    tables: Sequence[TableSchema], sender: ProcessId | None = None, before: Sequence[TableSchema] = ()
) -> list[TableSchema]:
    """Derive `namespace` and `temporary_of` for all entries of a catalog, after a change by `sender`.

    The entries `before` the change are placed already. Raises `RefusedError` if an entry has lost its schema.
    """
    catalog, result = {each.name for each in tables}, []
    known = {each.name: each for each in before}
    if any(name.startswith((names.SCHEMA_ENTRY, names.DATABASE_ENTRY)) for name in catalog ^ known.keys()):
        known = {}
    for table in tables:
        if known.get(table.name) is table:
            result.append(table)
            continue
        namespace, old = namespace_of(table.name, catalog), table.namespace
        if namespace == names.PUBLIC != old and table.stored_name.startswith(old.prefix):
            raise RefusedError(f"{OUTDATED}; {table.stored_name!r} needs the schema {old.schema!r}")
        owner = (table.temporary_of or sender) if namespace.is_temporary else None
        is_unchanged = namespace == old and owner == table.temporary_of
        result.append(table if is_unchanged else replace(table, namespace=namespace, temporary_of=owner))
    return result


def require_room(catalog: Mapping[str, TableSchema], kind: names.Kind, n_new: int = 1) -> None:
    """Raise `RefusedError` unless the store can have further databases or schemas."""
    limit = names.DATABASES_MAX if kind == "database" else names.SCHEMAS_MAX
    if sum(each.kind == kind for each in catalog.values()) + n_new > limit:
        raise RefusedError(f"a store can have at most {limit:,} {kind}s; drop one first", sqlstate="54000")
