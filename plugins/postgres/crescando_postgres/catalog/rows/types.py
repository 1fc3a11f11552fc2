"""The rows that describe types."""

from collections.abc import Iterator

from crescando.sql.postgres.overloads import PREFERRED
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import OWNER_OID, SYSTEM_OID, TYPES, TYPES_BY_OID, Type
from crescando_postgres.catalog.entries import Entry
from crescando_postgres.catalog.introspection import expression_reference
from crescando_postgres.catalog.overloads import procedure_oids
from crescando_postgres.catalog.relations import Row, rows_of
from crescando_postgres.types import field_of

_ENUM = Type("", 0, 0, 4, "E", kind="e")


def type_with(oid: int) -> Type:
    """Return a built-in type, or else an enum or its array type without a name."""
    return TYPES_BY_OID.get(oid) or (
        Type("", oid, 0, -1, "A", oid - 1) if oid & 1 else _ENUM._replace(oid=oid)
    )


def _type(kind: Type, namespace: int) -> Row:
    return {
        "oid": kind.oid,
        "typname": kind.name,
        "typnamespace": namespace,
        "typowner": OWNER_OID,
        "typlen": kind.size,
        "typbyval": 0 < kind.size <= 8,
        "typtype": "p" if kind.category in "PX" else kind.kind,
        "typcategory": kind.category,
        "typispreferred": namespace == SYSTEM_OID and kind.name in (*PREFERRED, "oid"),
        "typisdefined": True,
        "typdelim": ",",
        "typelem": kind.element,
        "typarray": kind.array,
        "typalign": kind.alignment,
        "typstorage": kind.storage,
        "typtypmod": -1,
        "typcollation": kind.collation,
        **{column: procedure_oids()[name][0] for column, name in builtin.io_functions(kind).items()},
    }


@rows_of("pg_type", "constant")
def _built_in() -> Iterator[Row]:
    return (_type(each, SYSTEM_OID) for each in TYPES.values())


@rows_of("pg_type", "entry")
def _defined(entry: Entry) -> Iterator[Row]:
    if entry.kind != "type":
        return
    base = type_with(field_of(column := entry.table.columns[0]).oid)
    row = _type(base, entry.namespace_oid) | {
        "oid": entry.oid,
        "typname": entry.name,
        "typarray": entry.oid + 1,
    }
    if column.domain:
        row.update(typtype="d", typelem=0, typbasetype=base.oid, typtypmod=field_of(column).typmod)
        row.update(typndims=int(base.is_array), typnotnull=not column.domain.nullable)
        row.update(typinput=procedure_oids()["domain_in"][0], typreceive=procedure_oids()["domain_recv"][0])
    for oid, _ in entry.each("default"):
        row["typdefaultbin"] = expression_reference(oid)
        row["typdefault"] = lambda session: session.definitions.default(entry.table, column, False)
    owner = {"typowner": entry.table.owner or OWNER_OID}
    yield row | owner
    yield _type(Type(f"_{entry.name}", entry.oid + 1, 0, -1, "A", entry.oid), entry.namespace_oid) | owner


@rows_of("pg_enum", "entry")
def _labels(entry: Entry) -> Iterator[Row]:
    labels = dict(entry.each("label"))
    # Some clients order the labels by OID.
    for position, (oid, label) in enumerate(zip(sorted(labels), labels.values(), strict=True), 1):
        yield {"oid": oid, "enumtypid": entry.oid, "enumsortorder": float(position), "enumlabel": label}


@rows_of("pg_collation", "constant")
def _collations() -> Iterator[Row]:
    row = {
        "collnamespace": SYSTEM_OID,
        "collowner": OWNER_OID,
        "collencoding": -1,
        "collisdeterministic": True,
    }
    yield row | {"oid": builtin.DEFAULT_COLLATION, "collname": "default", "collprovider": "d"}
    yield row | {"oid": 950, "collname": "C", "collprovider": "c", "collcollate": "C", "collctype": "C"}
