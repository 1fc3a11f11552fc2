"""The rows that describe databases, schemas and comments."""

from collections.abc import Iterator

from crescando.catalog.names import DATABASE, DATABASE_ENTRY, Namespace
from crescando.catalog.sources import SessionDefaults, database_named, source_settings
from crescando_postgres.access.privileges import of_database, of_schema
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import OWNER_OID
from crescando_postgres.catalog.entries import Entry
from crescando_postgres.catalog.privileges import acl_column
from crescando_postgres.catalog.relations import RELATIONS, Row, rows_of
from crescando_postgres.catalog.snapshot import Snapshot

_DEFAULT_TABLESPACE = 1663


@rows_of("pg_tablespace", "constant")
def _tablespaces() -> Iterator[Row]:
    yield {"oid": _DEFAULT_TABLESPACE, "spcname": "pg_default", "spcowner": OWNER_OID}


@rows_of("pg_database", "snapshot")
def _databases(snapshot: Snapshot) -> Iterator[Row]:
    for name, oid in snapshot.databases.items():
        own = of_database(snapshot.schemas, name)
        row = {
            "oid": oid,
            "datname": name,
            "datdba": own.owner,
            "datacl": acl_column(own),
            "encoding": builtin.UTF8,
        }
        row.update(datallowconn=True, datconnlimit=-1, dattablespace=_DEFAULT_TABLESPACE)
        row.update(datlocprovider="c", datcollate="C", datctype="C")
        if database_named(snapshot.schemas, name) == DATABASE:
            row.update(SessionDefaults.of(source_settings(snapshot.schemas, name)).locale)
        yield row


@rows_of("pg_namespace", "snapshot")
def _namespaces(snapshot: Snapshot) -> Iterator[Row]:
    for name, oid in snapshot.namespaces.items():
        own = of_schema(snapshot.schemas, Namespace(snapshot.database, name))
        yield {"oid": oid, "nspname": name, "nspowner": own.owner, "nspacl": acl_column(own)}


def _comment(catalog: str, oid: int, comment: str, number: int = 0) -> Row:
    return {"objoid": oid, "classoid": RELATIONS[catalog].oid, "objsubid": number, "description": comment}


@rows_of("pg_shdescription", "snapshot")
def _database_comments(snapshot: Snapshot) -> Iterator[Row]:
    for name, oid in snapshot.databases.items():
        if entry := snapshot.schemas.get(DATABASE_ENTRY + name):
            yield from (_comment("pg_database", oid, comment) for _, _, comment in entry.comments if comment)


@rows_of("pg_description", "snapshot")
def _schema_comments(snapshot: Snapshot) -> Iterator[Row]:
    for name, oid in snapshot.namespaces.items():
        if (entry := snapshot.schemas.get(Namespace(snapshot.database, name).entry)) and entry.comments:
            yield from (_comment("pg_namespace", oid, comment) for _, _, comment in entry.comments if comment)
        elif oid == builtin.PUBLIC_OID:  # Without it, pg_dump would write a command that removes it.
            yield _comment("pg_namespace", oid, "standard public schema")


@rows_of("pg_description", "entry")
def _comments(entry: Entry) -> Iterator[Row]:
    for kind, name, comment in entry.table.comments:
        if not kind or (kind == "column" and name in entry.numbers):
            yield _comment(entry.catalog, entry.oid, comment, entry.numbers.get(name, 0))
        elif kind == "sequence":
            own = (oid for oid, each in entry.each("sequence") if each.column.name == name)
            yield from (_comment("pg_class", oid, comment) for oid in own)
        elif kind == "index" and (oid := entry.oid_of("index", name)):
            yield _comment("pg_class", oid, comment)
        elif kind == "constraint" and (oid := entry.oid_of("constraint", name)):
            yield _comment("pg_constraint", oid, comment)
