"""Limits ``information_schema`` to the objects that a role owns or has privileges on."""

from crescando.catalog.names import Namespace
from crescando_postgres.access.privileges import Rights, of_entry, of_schema, relations_of
from crescando_postgres.catalog.relations import Row
from crescando_postgres.catalog.snapshot import Snapshot

_RULES = {
    **dict.fromkeys(("tables", "views"), "arwdDxt"),
    **dict.fromkeys(("columns", "key_column_usage"), "arwx"),
    **dict.fromkeys(("table_constraints", "referential_constraints"), "awdDxt"),
    **dict.fromkeys(("constraint_column_usage", "constraint_table_usage", "check_constraints"), ""),
    **dict.fromkeys(("view_table_usage", "view_column_usage", "column_udt_usage", "column_domain_usage"), ""),
    "sequences": "rwU",
}
"""The privileges, besides ownership, that reveal the rows of each view."""


def visible(view: str, rows: list[Row], rights: Rights, snapshot: Snapshot) -> list[Row]:
    """Return the rows of a view that a role sees."""
    if view == "schemata":
        schemas = (of_schema(snapshot.schemas, Namespace(snapshot.database, x["schema_name"])) for x in rows)
        return [row for row, x in zip(rows, schemas, strict=True) if rights.owns(x) or rights.has(x, "UC")]
    if view in ("element_types", "data_type_privileges"):
        of_domains = [row for row in rows if row["object_type"] == "DOMAIN"]
        of_tables = [row for row in rows if row["object_type"] == "TABLE"]
        return of_domains + visible("columns", of_tables, rights, snapshot)
    if view not in _RULES:
        return rows
    prefix = "sequence" if view == "sequences" else "table"
    prefix = "constraint" if view in ("referential_constraints", "check_constraints") else prefix
    is_owned = {
        (entry.schema, name): rights.owns(each)
        for entry in snapshot.entries.values()
        for each in ([of_entry(entry.table)] if prefix == "constraint" else relations_of(entry.table))
        if rights.owns(each) or rights.has(each, _RULES[view])
        for name in ([x.name for _, x in entry.each("constraint")] if prefix == "constraint" else [each.name])
    }
    return [
        row if is_owned[key] or view != "views" else row | {"view_definition": None}
        for row in rows
        if (key := (row[f"{prefix}_schema"], row[f"{prefix}_name"])) in is_owned
    ]
