"""Derives the rows of ``information_schema`` from those of ``pg_catalog``."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from crescando_postgres.catalog.builtin import DATABASE, NAMESPACES, OWNER, TYPES_BY_OID, format_type
from crescando_postgres.catalog.relations import RELATIONS, Row
from crescando_postgres.catalog.snapshot import Snapshot

_BITS = {"int2": 16, "int4": 32, "int8": 64, "float4": 24, "float8": 53}
_CONSTRAINT_TYPES = {"p": "PRIMARY KEY", "u": "UNIQUE", "c": "CHECK", "f": "FOREIGN KEY"}
_RULES = {"a": "NO ACTION", "r": "RESTRICT", "c": "CASCADE", "n": "SET NULL"}


def standard_rows(snapshot: Snapshot) -> dict[str, list[Row]]:
    """Return the rows by relation name. They describe the schema ``public`` only."""
    rows = defaultdict(list)
    for name, row in (*_relations(snapshot), *_columns(snapshot), *_constraints(snapshot)):
        rows[name].append(RELATIONS[name].defaults | row)
    return rows


def _yes(condition: object) -> str:
    return "YES" if condition else "NO"


def _named(prefix: str, name: str) -> Row:
    return {f"{prefix}_catalog": DATABASE, f"{prefix}_schema": "public", f"{prefix}_name": name}


def _numeric(oid: int, modifier: int) -> Row:
    name = TYPES_BY_OID[oid].name
    precision, radix, scale = _BITS.get(name), 2 if name in _BITS else None, 0 if name[:3] == "int" else None
    if name == "numeric":
        radix = 10
        precision, scale = divmod(modifier - 4, 1 << 16) if modifier >= 0 else (None, None)
    return {"numeric_precision": precision, "numeric_precision_radix": radix, "numeric_scale": scale}


def _relations(snapshot: Snapshot) -> Iterator[tuple[str, Row]]:
    for name in NAMESPACES:
        yield "schemata", {"catalog_name": DATABASE, "schema_name": name, "schema_owner": OWNER}
    for row in snapshot.rows["pg_tables"]:
        facts = {"table_type": "BASE TABLE", "is_insertable_into": "YES", "is_typed": "NO"}
        yield "tables", _named("table", row["tablename"]) | facts
    for row in snapshot.rows["pg_views"]:
        view = _named("table", row["viewname"]) | {"is_insertable_into": "NO"}
        yield "tables", view | {"table_type": "VIEW", "is_typed": "NO"}
        yield (
            "views",
            view | {"view_definition": row["definition"], "check_option": "NONE", "is_updatable": "NO"},
        )
    for row in snapshot.rows["pg_sequences"]:
        sequence = _named("sequence", row["sequencename"]) | _numeric(row["data_type"], -1)
        sequence.update(data_type=format_type(row["data_type"]), cycle_option="NO")
        sequence.update(start_value=str(row["start_value"]), increment=str(row["increment_by"]))
        sequence.update(minimum_value=str(row["min_value"]), maximum_value=str(row["max_value"]))
        yield "sequences", sequence


def _columns(snapshot: Snapshot) -> Iterator[tuple[str, Row]]:
    defaults = {(x["adrelid"], x["adnum"]): x["adbin"] for x in snapshot.rows["pg_attrdef"]}
    for attribute in snapshot.rows["pg_attribute"]:
        table = snapshot.relations[attribute["attrelid"]]
        if table["relnamespace"] != NAMESPACES["public"] or table["relkind"] not in "rv":
            continue
        kind, modifier = TYPES_BY_OID[attribute["atttypid"]], attribute["atttypmod"]
        row = _named("table", table["relname"]) | _numeric(kind.oid, modifier)
        row.update(
            column_name=attribute["attname"],
            ordinal_position=attribute["attnum"],
            column_default=defaults.get((table["oid"], attribute["attnum"])),
            is_nullable=_yes(not attribute["attnotnull"]),
            data_type=format_type(kind.oid),
            udt_catalog=DATABASE,
            udt_schema="pg_catalog",
            udt_name=kind.name,
            dtd_identifier=str(attribute["attnum"]),
            is_self_referencing="NO",
            is_identity=_yes(attribute["attidentity"]),
            identity_cycle="NO",
            is_generated="NEVER",
            is_updatable=_yes(table["relkind"] == "r"),
        )
        if kind.category == "S":
            row["character_maximum_length"] = modifier - 4 if modifier >= 0 else None
            row["character_octet_length"] = 4 * (modifier - 4) if modifier >= 0 else 1 << 30
        elif kind.category == "D":
            row["datetime_precision"] = 0 if kind.name == "date" else 6 if modifier < 0 else modifier
        if attribute["attidentity"]:
            sequence = snapshot.sequences[table["oid"], attribute["attname"]]
            row["identity_generation"] = "ALWAYS" if attribute["attidentity"] == "a" else "BY DEFAULT"
            row.update(identity_start=str(sequence["seqstart"]), identity_maximum=str(sequence["seqmax"]))
            row.update(
                identity_increment=str(sequence["seqincrement"]), identity_minimum=str(sequence["seqmin"])
            )
        yield "columns", row


def _constraints(snapshot: Snapshot) -> Iterator[tuple[str, Row]]:
    names = {(x["attrelid"], x["attnum"]): x["attname"] for x in snapshot.rows["pg_attribute"]}
    indexes = {x["indexrelid"]: x["indkey"] for x in snapshot.rows["pg_index"]}
    row: Row
    for each in snapshot.rows["pg_constraint"]:
        letter, own = each["contype"], _named("constraint", each["conname"])
        table = _named("table", snapshot.relations[each["conrelid"]]["relname"])
        row = (
            own
            | table
            | {"constraint_type": _CONSTRAINT_TYPES[letter], "enforced": _yes(each["conenforced"])}
        )
        row.update(is_deferrable=_yes(each["condeferrable"]), initially_deferred=_yes(each["condeferred"]))
        yield "table_constraints", row | {"nulls_distinct": "YES" if letter == "u" else None}
        owner, used = (
            (each["confrelid"], each["confkey"]) if letter == "f" else (each["conrelid"], each["conkey"])
        )
        for number in used or ():
            row = own | _named("table", snapshot.relations[owner]["relname"])
            yield "constraint_column_usage", row | {"column_name": names[owner, number]}
        if letter == "c":
            yield "check_constraints", own | {"check_clause": f"({each['conbin']})"}
            continue
        target = indexes.get(each["conindid"]) if letter == "f" else None
        for at, number in enumerate(each["conkey"]):
            row = own | table | {"column_name": names[each["conrelid"], number], "ordinal_position": at + 1}
            row["position_in_unique_constraint"] = target.index(used[at]) + 1 if target else None
            yield "key_column_usage", row
        if letter == "f":
            row = own | {
                "update_rule": _RULES[each["confupdtype"]],
                "delete_rule": _RULES[each["confdeltype"]],
            }
            if target:
                row |= _named("unique_constraint", snapshot.relations[each["conindid"]]["relname"])
            yield "referential_constraints", row | {"match_option": "NONE"}
