"""The rows of ``information_schema``: the store's, and those that need PostgreSQL's types or spelling."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from crescando.sql.information_schema import named, rows_of, yes
from crescando_postgres.catalog import spelling
from crescando_postgres.catalog.builtin import DATABASE, NAMESPACES, OWNER, TYPES_BY_OID, format_type
from crescando_postgres.catalog.relations import RELATIONS, Row
from crescando_postgres.catalog.snapshot import Snapshot

_BITS = {"int2": 16, "int4": 32, "int8": 64, "float4": 24, "float8": 53}
_STORES = (
    "tables",
    "table_constraints",
    "key_column_usage",
    "constraint_column_usage",
    "referential_constraints",
)


def standard_rows(snapshot: Snapshot) -> dict[str, list[Row]]:
    """Return the rows by relation name. They describe the schema ``public`` only."""
    rows = defaultdict(list)
    for name, row in (*_relations(snapshot), *_columns(snapshot)):
        rows[name].append(RELATIONS[name].defaults | row)
    return rows


def _numeric(oid: int, modifier: int) -> Row:
    name = TYPES_BY_OID[oid].name
    precision, radix, scale = (
        _BITS.get(name),
        2 if name in _BITS else None,
        0 if name in ("int2", "int4", "int8") else None,
    )
    if name == "numeric":
        radix = 10
        precision, scale = divmod(modifier - 4, 1 << 16) if modifier >= 0 else (None, None)
    return {"numeric_precision": precision, "numeric_precision_radix": radix, "numeric_scale": scale}


def _described(snapshot: Snapshot, own: Row, modifier: int) -> Row:
    """Return the columns that describe the type in a row of ``pg_type``."""
    if base := snapshot.type_rows.get(own["typbasetype"]):
        return _described(snapshot, base, own["typtypmod"]) | named("domain", own["typname"])
    kind = snapshot.types[own["oid"]]
    row = named("udt", kind.name)
    if kind.oid in TYPES_BY_OID:
        row.update(_numeric(kind.oid, modifier), udt_schema="pg_catalog")
    row["data_type"] = (
        "ARRAY" if kind.is_array else "USER-DEFINED" if kind.kind == "e" else format_type(kind.oid)
    )
    if kind.category == "S":
        row["character_maximum_length"] = modifier - 4 if modifier >= 0 else None
        row["character_octet_length"] = 4 * (modifier - 4) if modifier >= 0 else 1 << 30
    elif kind.category in "DT":
        row["datetime_precision"] = 0 if kind.name == "date" else min(modifier & 0xFFFF, 6)
    return row


def _relations(snapshot: Snapshot) -> Iterator[tuple[str, Row]]:
    for name in NAMESPACES:
        yield "schemata", {"catalog_name": DATABASE, "schema_name": name, "schema_owner": OWNER}
    for name in _STORES:
        yield from ((name, row) for row in rows_of(name, snapshot.schemas))
    for row in rows_of("views", snapshot.schemas):
        yield "views", row | {"view_definition": f" {spelling.expression(row['view_definition'])};"}
    for row in snapshot.rows["pg_constraint"]:
        if row["contype"] == "c":
            clause = f"({row['conbin']})"
            yield "check_constraints", named("constraint", row["conname"]) | {"check_clause": clause}
        if row["contypid"]:
            names = named("constraint", row["conname"]) | named(
                "domain", snapshot.types[row["contypid"]].name
            )
            yield "domain_constraints", names | {"is_deferrable": "NO", "initially_deferred": "NO"}
    for row in snapshot.rows["pg_type"]:
        if row["typbasetype"]:
            own = {"domain_default": row["typdefault"], "dtd_identifier": "1"}
            yield "domains", _described(snapshot, row, -1) | own
    for row in snapshot.rows["pg_sequences"]:
        sequence = named("sequence", row["sequencename"]) | _numeric(row["data_type"], -1)
        sequence.update(data_type=format_type(row["data_type"]), cycle_option="NO")
        sequence.update(start_value=str(row["start_value"]), increment=str(row["increment_by"]))
        sequence.update(minimum_value=str(row["min_value"]), maximum_value=str(row["max_value"]))
        yield "sequences", sequence


def _columns(snapshot: Snapshot) -> Iterator[tuple[str, Row]]:
    defaults = {(x["adrelid"], x["adnum"]): x["adbin"] for x in snapshot.rows["pg_attrdef"]}
    attributes = {(x["attrelid"], x["attnum"]): x for x in snapshot.rows["pg_attribute"]}
    for row in rows_of("columns", snapshot.schemas):
        key = snapshot.oids[NAMESPACES["public"], row["table_name"]], row["ordinal_position"]
        attribute = attributes[key]
        own = snapshot.type_rows[attribute["atttypid"]]
        row.update(_described(snapshot, own, attribute["atttypmod"]), column_default=defaults.get(key))
        row.update(is_nullable=yes(not (attribute["attnotnull"] or own["typnotnull"])))
        row.update(dtd_identifier=str(key[1]), is_self_referencing="NO", identity_cycle="NO")
        if attribute["attidentity"]:
            sequence = snapshot.sequences[key[0], row["column_name"]]
            row.update(identity_maximum=str(sequence["seqmax"]), identity_minimum=str(sequence["seqmin"]))
        else:  # The store reports a serial column as an identity.
            row.update(is_identity="NO", identity_generation=None, identity_start=None)
            row["identity_increment"] = None
        yield "columns", row
