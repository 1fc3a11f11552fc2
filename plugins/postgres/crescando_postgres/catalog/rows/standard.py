"""The rows of ``information_schema``: the store's, and those that need PostgreSQL's types or spelling."""

from collections.abc import Iterator
from functools import partial

from crescando.catalog.constraints import Check, ForeignKey
from crescando.catalog.names import Namespace
from crescando.catalog.sequences import Sequence
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.information_schema import named, table_rows, yes
from crescando_postgres.access.privileges import of_schema
from crescando_postgres.access.roles import roles_of
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import TYPES
from crescando_postgres.catalog.entries import Entry
from crescando_postgres.catalog.overloads import procedures
from crescando_postgres.catalog.relations import RELATIONS, Row, rows_of
from crescando_postgres.catalog.session import Session
from crescando_postgres.catalog.snapshot import Snapshot
from crescando_postgres.types import field_of


def _of_entry(name: str, entry: Entry) -> list[Row]:
    return table_rows(name, entry.table, {}) if entry.table.is_listed else []


def _of_snapshot(name: str, snapshot: Snapshot) -> Iterator[Row]:
    for entry in snapshot.entries.values():
        yield from table_rows(name, entry.table, snapshot.schemas) if entry.kind == "table" else ()


for _name in ("tables", "table_constraints"):
    rows_of(_name, "entry")(partial(_of_entry, _name))
for _name in ("key_column_usage", "constraint_column_usage", "referential_constraints"):
    rows_of(_name, "snapshot")(partial(_of_snapshot, _name))


def _system(prefix: str, name: str, snapshot: Snapshot) -> Row:
    return named(prefix, name, Namespace(snapshot.database, "pg_catalog"))


def _named(prefix: str, entry: Entry, name: str = "") -> Row:
    return named(prefix, name or entry.name, entry.table.namespace)


@rows_of("information_schema_catalog_name", "snapshot")
def _catalog(snapshot: Snapshot) -> Iterator[Row]:
    yield {"catalog_name": snapshot.database}


@rows_of("schemata", "snapshot")
def _schemas(snapshot: Snapshot) -> Iterator[Row]:
    for name in snapshot.namespaces:
        schema = of_schema(snapshot.schemas, Namespace(snapshot.database, name))
        owner = roles_of(snapshot.schemas).name_of(schema.owner)
        yield {"catalog_name": snapshot.database, "schema_name": name, "schema_owner": owner}


@rows_of("character_sets", "snapshot")
def _character_sets(snapshot: Snapshot) -> Iterator[Row]:
    row = {"character_set_name": "UTF8", "character_repertoire": "UCS", "form_of_use": "UTF8"}
    yield _system("default_collate", "C", snapshot) | row


@rows_of("collations", "snapshot")
def _collations(snapshot: Snapshot) -> Iterator[Row]:
    return (_system("collation", name, snapshot) | {"pad_attribute": "NO PAD"} for name in ("default", "C"))


@rows_of("collation_character_set_applicability", "snapshot")
def _collated_character_sets(snapshot: Snapshot) -> Iterator[Row]:
    return (row | {"character_set_name": "UTF8"} for row in _collations(snapshot))


def _default(table: TableSchema, column: ColumnDef, session: Session) -> str | None:
    return session.definitions.default(table, column) or None


def _described(entry: Entry, snapshot: Snapshot) -> Iterator[tuple[ColumnDef, Row]]:
    """Yield each column with the store's row, completed as far as it describes the type."""
    table = entry.table
    for column, row in zip(table.columns, table_rows("columns", table, snapshot.schemas), strict=True):
        if "character_maximum_length" in row:
            length = max(0, field_of(column).typmod - 4)
            row.update(character_maximum_length=length or None, character_octet_length=4 * length or 1 << 30)
        yield column, row | {"dtd_identifier": str(row["ordinal_position"])}


@rows_of("columns column_udt_usage", "typed entry")
def _columns(entry: Entry, snapshot: Snapshot) -> Iterator[Row]:
    for column, row in _described(entry, snapshot) if entry.table.is_listed else ():
        is_nullable = column.nullable or entry.kind == "view"
        row["is_nullable"] = yes(is_nullable and (not column.domain or column.domain.nullable))
        row.update(is_self_referencing="NO", identity_cycle="NO")
        if column.default or column.generated or column.is_serial:
            name = "generation_expression" if column.generated else "column_default"
            row[name] = partial(_default, entry.table, column)
        if column.identity and not column.is_serial:
            row["identity_minimum"], row["identity_maximum"] = map(str, Sequence(entry.table, column).bounds)
            row["identity_cycle"] = yes(column.identity.cycles)
        else:  # The store reports a serial column as an identity.
            row.update(
                is_identity="NO", identity_generation=None, identity_start=None, identity_increment=None
            )
        yield row


@rows_of("domains domain_udt_usage", "typed entry")
def _domains(entry: Entry, snapshot: Snapshot) -> Iterator[Row]:
    for column, row in _described(entry, snapshot) if entry.kind == "type" else ():
        if column.domain:
            yield row | {"domain_default": partial(_default, entry.table, column)}


@rows_of("column_domain_usage", "typed entry")
def _domain_columns(entry: Entry, snapshot: Snapshot) -> Iterator[Row]:
    return (row for row in _columns(entry, snapshot) if row["domain_name"])


@rows_of("data_type_privileges", "typed entry")
def _type_descriptors(entry: Entry, snapshot: Snapshot) -> Iterator[Row]:
    for kind, rows in (("TABLE", _columns(entry, snapshot)), ("DOMAIN", _domains(entry, snapshot))):
        yield from (row | _named("object", entry) | {"object_type": kind} for row in rows)


@rows_of("element_types", "typed entry")
def _element_types(entry: Entry, snapshot: Snapshot) -> Iterator[Row]:
    for row in _type_descriptors(entry, snapshot):
        # The elements of a column of a domain are listed under that domain.
        if row["data_type"] != "ARRAY" or (row["object_type"] == "TABLE" and row["domain_name"]):
            continue
        name, is_built_in = row["udt_name"].removeprefix("_"), row["udt_schema"] == "pg_catalog"
        yield row | {
            "collection_type_identifier": row["dtd_identifier"],
            "data_type": builtin.format_type(TYPES[name].oid) if is_built_in else "USER-DEFINED",
            "domain_default": None,
            "udt_name": name,
            "dtd_identifier": f"a{row['dtd_identifier']}",
        }


@rows_of("domain_constraints", "entry")
def _domain_constraints(entry: Entry) -> Iterator[Row]:
    for _, check in entry.each("constraint") if entry.kind == "type" else ():
        names = _named("constraint", entry, check.name) | _named("domain", entry)
        yield names | {"is_deferrable": "NO", "initially_deferred": "NO"}


def _clause(table: TableSchema, check: Check, session: Session) -> str:
    return session.definitions.constraint(table, check).removeprefix("CHECK ")


@rows_of("check_constraints", "entry")
def _checks(entry: Entry) -> Iterator[Row]:
    for _, each in entry.each("constraint"):
        if isinstance(each, Check):
            yield _named("constraint", entry, each.name) | {
                "check_clause": partial(_clause, entry.table, each)
            }


@rows_of("constraint_table_usage", "snapshot")
def _constraint_tables(snapshot: Snapshot) -> Iterator[Row]:
    for entry in snapshot.entries.values():
        for _, each in entry.each("constraint"):
            used = snapshot.entries.get(each.table) if isinstance(each, ForeignKey) else entry
            if used and not isinstance(each, Check):
                yield _named("table", used) | _named("constraint", entry, each.name)


@rows_of("views", "entry")
def _views(entry: Entry) -> Iterator[Row]:
    for row in _of_entry("views", entry):
        row |= {name: "NO" for name in RELATIONS["views"].columns if name.startswith("is_trigger")}
        yield row | {"view_definition": lambda session: session.definitions.view(entry.table)}


@rows_of("view_table_usage", "snapshot")
def _view_tables(snapshot: Snapshot) -> Iterator[Row]:
    for entry in snapshot.entries.values():
        for source in entry.table.view_sources:
            if used := snapshot.entries.get(source.table):
                yield _named("view", entry) | _named("table", used) | {"columns": source.columns}


@rows_of("view_column_usage", "snapshot")
def _view_columns(snapshot: Snapshot) -> Iterator[Row]:
    return (row | {"column_name": name} for row in _view_tables(snapshot) for name in row["columns"])


@rows_of("sequences", "entry")
def _sequences(entry: Entry) -> Iterator[Row]:
    for _, each in entry.each("sequence"):
        if each.is_entry or each.column.is_serial:
            row, field, own = _named("sequence", entry, each.local_name), field_of(each.column), each.options
            row.update(numeric_precision=8 * field.size, numeric_precision_radix=2, numeric_scale=0)
            row.update(start_value=str(own.start), increment=str(own.step), cycle_option=yes(own.cycles))
            row["minimum_value"], row["maximum_value"] = map(str, each.bounds)
            yield row | {"data_type": builtin.format_type(field.oid)}


def _data_type(prefix: str, name: str, snapshot: Snapshot) -> Row:
    title = "ARRAY" if TYPES[name].is_array else builtin.format_type(TYPES[name].oid)
    return _system(prefix, name, snapshot) | {"data_type": title}


@rows_of("routines", "snapshot")
def _routines(snapshot: Snapshot) -> Iterator[Row]:
    for oid, each in procedures().items():
        if each.kind != "o":
            row = _system("specific", f"{each.name}_{oid}", snapshot) | _system(
                "routine", each.name, snapshot
            )
            row.update(routine_type="FUNCTION" if each.kind == "f" else None, routine_body="EXTERNAL")
            row.update(external_language="INTERNAL", is_deterministic=yes(each.volatility == "i"))
            yield row | _data_type("type_udt", each.result, snapshot)


@rows_of("parameters", "snapshot")
def _parameters(snapshot: Snapshot) -> Iterator[Row]:
    for oid, each in procedures().items():
        for position, name in enumerate(each.arguments if each.kind != "o" else (), 1):
            row = _system("specific", f"{each.name}_{oid}", snapshot) | _data_type("udt", name, snapshot)
            yield row | {"ordinal_position": position, "parameter_mode": "IN"}
