"""The rows that describe tables, views and their columns."""

from collections.abc import Iterator

from crescando.catalog.constraints import Check, ForeignKey
from crescando.catalog.names import INVOKER
from crescando.schema import TableSchema
from crescando_postgres.access.privileges import of_entry, of_sequence
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import OWNER_OID, TYPES, Type
from crescando_postgres.catalog.entries import Entry
from crescando_postgres.catalog.introspection import expression_reference
from crescando_postgres.catalog.privileges import acl_column, owner_column
from crescando_postgres.catalog.relations import RELATIONS, Row, rows_of
from crescando_postgres.catalog.rows.types import type_with
from crescando_postgres.catalog.sizes import PAGE_BYTES
from crescando_postgres.types import field_of


def _class(oid: int, name: str, namespace: int, kind: str, width: int) -> Row:
    return {
        "oid": oid,
        "relname": name,
        "relnamespace": namespace,
        "relowner": OWNER_OID,
        "relam": builtin.METHODS["heap"] if kind == "r" else 0,
        "reltuples": {"i": 0.0, "S": 1.0}.get(kind, -1.0),
        "relpersistence": "p",
        "relkind": kind,
        "relnatts": width,
        "relispopulated": True,
        "relreplident": "d" if kind == "r" else "n",
    }


def class_row(entry: Entry, oid: int, name: str, kind: str, width: int) -> Row:
    """Return the ``pg_class`` row of an entry or of one of its indexes."""
    persistence = "t" if entry.table.namespace.is_temporary else "p"
    target = of_sequence(entry.parts[oid].value) if kind == "S" else of_entry(entry.table)
    row = _class(oid, name, entry.namespace_oid, kind, width) | {"relpersistence": persistence}
    return row | {"relowner": target.owner, "relacl": None if kind == "i" else acl_column(target)}


def attribute_row(relation: int, number: int, name: str, kind: Type) -> Row:
    """Return a row of ``pg_attribute``."""
    return {
        "attrelid": relation,
        "attname": name,
        "atttypid": kind.oid,
        "attstattarget": -1,
        "attlen": kind.size,
        "attnum": number,
        "attndims": int(kind.is_array),
        "attcacheoff": -1,
        "atttypmod": -1,
        "attbyval": 0 < kind.size <= 8,
        "attalign": kind.alignment,
        "attstorage": kind.storage,
        "attislocal": True,
        "attcollation": kind.collation,
    }


@rows_of("pg_class", "constant")
def _system_classes() -> Iterator[Row]:
    for each in RELATIONS.values():
        yield _class(each.oid, each.name, builtin.NAMESPACES[each.namespace], each.kind, len(each.columns))


@rows_of("pg_attribute", "constant")
def _system_columns() -> Iterator[Row]:
    for each in RELATIONS.values():
        for number, (name, kind) in enumerate(each.columns.items(), 1):
            yield attribute_row(each.oid, number, name, TYPES[kind])


def _has_triggers(table: TableSchema) -> bool:
    """PostgreSQL enforces foreign keys with triggers, and clients look for them only if there are any."""
    return bool(table.referenced_by) or any(isinstance(each, ForeignKey) for each in table.constraints)


@rows_of("pg_class", "entry")
def _classes(entry: Entry) -> Iterator[Row]:
    table = entry.table
    if entry.kind == "view":
        row = class_row(entry, entry.oid, entry.name, "v", len(table.columns)) | {"relhasrules": True}
        yield row | {"reloptions": ["=".join(INVOKER)] if INVOKER in table.options else None}
    elif entry.kind == "table":
        yield class_row(entry, entry.oid, entry.name, "r", len(table.columns)) | {
            "relhasindex": bool(entry.each("index")),
            "relhastriggers": _has_triggers(table),
            "relchecks": sum(isinstance(each, Check) for each in table.constraints),
            "reltuples": lambda session: -1.0 if (n := session.sizes.rows(table)) is None else float(n),
            "relpages": lambda session: -(-(session.sizes.bytes(table) or 0) // PAGE_BYTES),
        }


@rows_of("pg_attribute", "entry")
def _columns(entry: Entry) -> Iterator[Row]:
    with_default = {column.name for _, column in entry.each("default")}
    for number, column in enumerate(entry.table.columns if entry.table.is_listed else (), 1):
        field = field_of(column)
        row = attribute_row(entry.oid, number, column.name, type_with(field.oid))
        row |= (
            {"atttypid": column.domain.oid, "attndims": 0} if column.domain else {"atttypmod": field.typmod}
        )
        if entry.kind == "table":
            row.update(attnotnull=not column.nullable, atthasdef=column.name in with_default)
            row["attgenerated"] = "s" if column.generated else ""
            if column.identity and not column.is_serial:
                row["attidentity"] = "a" if column.identity.is_always else "d"
        yield row


@rows_of("pg_attrdef", "entry")
def _defaults(entry: Entry) -> Iterator[Row]:
    for oid, column in entry.each("default") if entry.kind == "table" else ():
        number = entry.numbers[column.name]
        yield {"oid": oid, "adrelid": entry.oid, "adnum": number, "adbin": expression_reference(oid)}


@rows_of("pg_rewrite", "entry")
def _rules(entry: Entry) -> Iterator[Row]:
    for oid, _ in entry.each("rule"):
        row = {"oid": oid, "rulename": "_RETURN", "ev_class": entry.oid, "ev_type": "1", "ev_enabled": "O"}
        yield row | {"is_instead": True, "ev_qual": "<>", "ev_action": expression_reference(oid)}


@rows_of("pg_tables", "entry")
def _tables(entry: Entry) -> Iterator[Row]:
    if entry.kind == "table":
        row: Row = {
            "schemaname": entry.schema,
            "tablename": entry.name,
            "tableowner": owner_column(entry.table),
        }
        yield row | {"hasindexes": bool(entry.each("index")), "hastriggers": _has_triggers(entry.table)}


@rows_of("pg_views", "entry")
def _views(entry: Entry) -> Iterator[Row]:
    if entry.kind == "view":
        row: Row = {
            "schemaname": entry.schema,
            "viewname": entry.name,
            "viewowner": owner_column(entry.table),
        }
        yield row | {"definition": lambda session: session.definitions.view(entry.table, False)}
