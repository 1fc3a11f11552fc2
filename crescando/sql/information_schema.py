"""The tables of ``information_schema``: their columns, and their rows for a catalog.

Names and values are PostgreSQL's. The rows exist only in the client; these tables have negative ids.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from crescando.catalog.constraints import Check, ForeignKey, Unique
from crescando.catalog.names import PUBLIC, Namespace, local_name_of, namespace_of
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.schema import ColumnDef, DataType, TableSchema

if TYPE_CHECKING:
    from crescando.sql.postgres.reflection import Definitions

NAME = "information_schema"
SQL_COLUMNS = frozenset(("view_definition", "column_default", "generation_expression"))
"""The columns that show a definition. `table_rows` omits them, since their reflection is expensive."""

Catalog = Mapping[str, TableSchema]
Row = dict[str, Any]
"""Values by column name; the others are NULL."""


def yes(condition: object) -> str:
    """Return a truth value as these tables spell it."""
    return "YES" if condition else "NO"


def named(prefix: str, name: str, namespace: Namespace = PUBLIC) -> Row:
    """Return the three columns that name an object, such as a ``table``."""
    return {
        f"{prefix}_catalog": namespace.database,
        f"{prefix}_schema": namespace.schema,
        f"{prefix}_name": name,
    }


def _stored(prefix: str, name: str, catalog: Catalog) -> Row:
    """Like `named`, for a stored name."""
    return named(prefix, local_name_of(name, catalog), namespace_of(name, catalog))


def _type_of(column: ColumnDef, table: TableSchema, catalog: Catalog) -> Row:
    from crescando.sql.postgres.types import WITH_PRECISION, type_of

    kind, own = column.type, type_of(column)
    system = Namespace(table.namespace.database, "pg_catalog")
    row = _stored("udt", own.enum.name, catalog) if own.enum else named("udt", own.name, system)
    row["udt_name"] = "_" * own.is_array + row["udt_name"]
    row |= _stored("domain", column.domain.name, catalog) if column.domain else {"domain_name": None}
    row["data_type"] = "ARRAY" if own.is_array else "USER-DEFINED" if own.enum else str(own)
    if own.category == "string":
        row["character_maximum_length"] = own.length or (1 if own.name == "bpchar" else None)
    elif kind.is_integer or kind.is_float:
        row["numeric_precision"] = {"float32": 24, "float64": 53}.get(kind.value, 8 * PHYSICAL[kind].itemsize)
        row.update(numeric_precision_radix=2, numeric_scale=0 if kind.is_integer else None)
    elif own.category == "number":
        row.update(numeric_precision=kind.precision or None, numeric_precision_radix=10)
        row["numeric_scale"] = kind.scale if kind.precision else None
    elif own.name in (*WITH_PRECISION, "date") and not own.is_array:
        row["datetime_precision"] = own.length - 1 if own.length else 6 * (own.name != "date")
    return row


def _tables(table: TableSchema, catalog: Catalog) -> Iterator[Row]:
    kind = "VIEW" if table.view else "LOCAL TEMPORARY" if table.namespace.is_temporary else "BASE TABLE"
    yield {
        "table_type": kind,
        "is_insertable_into": yes(not (table.view or table.followed)),
        "is_typed": "NO",
    }


def _views(table: TableSchema, catalog: Catalog) -> Iterator[Row]:
    if table.view:
        yield {
            "check_option": "NONE",
            "is_updatable": "NO",
            "is_insertable_into": "NO",
        }


def _columns(table: TableSchema, catalog: Catalog) -> Iterator[Row]:
    for position, column in enumerate(table.columns, 1):
        row = {
            "column_name": column.name,
            "ordinal_position": position,
            "is_nullable": yes(column.nullable),
            "is_identity": yes(column.identity),
            "is_generated": "ALWAYS" if column.generated else "NEVER",
            "is_updatable": yes(not (table.view or table.followed)),
        }
        if identity := column.identity:
            row["identity_generation"] = "ALWAYS" if identity.is_always else "BY DEFAULT"
            row["identity_start"], row["identity_increment"] = str(identity.start), str(identity.step)
        yield row | _type_of(column, table, catalog)


def _constraints_of(table: TableSchema) -> Iterator[tuple[str, Unique | Check | ForeignKey]]:
    """Yield the type and definition of each constraint. As in PostgreSQL, a unique index is not one."""
    if table.unique_key:
        yield "PRIMARY KEY", Unique(table.unique_key, table.key_name)
    for each in table.without_domain_rules().constraints:
        if not (isinstance(each, Unique) and each.is_index):
            yield {Unique: "UNIQUE", Check: "CHECK", ForeignKey: "FOREIGN KEY"}[type(each)], each


def _table_constraints(table: TableSchema, catalog: Catalog) -> Iterator[Row]:
    for kind, each in _constraints_of(table):
        is_distinct = isinstance(each, Unique) and each.are_nulls_distinct
        yield named("constraint", each.name, table.namespace) | {
            "constraint_type": kind,
            "is_deferrable": yes(not isinstance(each, Check) and each.is_deferrable),
            "initially_deferred": yes(not isinstance(each, Check) and each.is_deferred),
            "enforced": yes(each.is_enforced or bool(table.followed)),
            "nulls_distinct": yes(is_distinct) if kind == "UNIQUE" else None,
        }


def _target(key: ForeignKey, catalog: Catalog) -> Unique | None:
    """Return the constraint or unique index that a foreign key references."""
    if (table := catalog.get(key.table)) is None:
        return None
    candidates = (*(each for _, each in _constraints_of(table)), *table.constraints)
    return next(
        (
            x
            for x in candidates
            if isinstance(x, Unique) and x.is_on_columns and {*x.columns} == {*key.references}
        ),
        None,
    )


def _key_column_usage(table: TableSchema, catalog: Catalog) -> Iterator[Row]:
    for _, each in _constraints_of(table):
        places: dict[str, int] = {}
        if isinstance(each, ForeignKey) and (target := _target(each, catalog)):
            pairs = zip(each.columns, each.references, strict=False)
            places = {own: target.columns.index(other) + 1 for own, other in pairs}
        for position, name in enumerate(() if isinstance(each, Check) else each.columns, 1):
            yield named("constraint", each.name, table.namespace) | {
                "column_name": name,
                "ordinal_position": position,
                "position_in_unique_constraint": places.get(name),
            }


def _constraint_column_usage(table: TableSchema, catalog: Catalog) -> Iterator[Row]:
    for _, each in _constraints_of(table):
        owner, names = (
            (each.table, each.references) if isinstance(each, ForeignKey) else (table.name, each.columns)
        )
        for name in names:
            yield (
                named("constraint", each.name, table.namespace)
                | _stored("table", owner, catalog)
                | {"column_name": name}
            )


def _referential_constraints(table: TableSchema, catalog: Catalog) -> Iterator[Row]:
    for each in table.constraints:
        if isinstance(each, ForeignKey):
            target = _target(each, catalog)
            rules = {"update_rule": each.on_update.upper(), "delete_rule": each.on_delete.upper()}
            referenced = (
                named("unique_constraint", target.name, catalog[each.table].namespace)
                if target and not target.is_index
                else {}
            )
            yield (
                named("constraint", each.name, table.namespace)
                | referenced
                | rules
                | {"match_option": "FULL" if each.is_match_full else "NONE"}
            )


_TABLE = "table_catalog table_schema table_name"
_CONSTRAINT = "constraint_catalog constraint_schema constraint_name"
_DEFINITIONS: dict[Callable[[TableSchema, Catalog], Iterator[Row]], str] = {
    _tables: f"{_TABLE} table_type is_insertable_into is_typed",
    _columns: f"""{_TABLE} column_name #ordinal_position column_default is_nullable data_type
        #character_maximum_length #numeric_precision #numeric_precision_radix #numeric_scale
        #datetime_precision collation_name domain_name udt_catalog udt_schema udt_name is_identity
        identity_generation identity_start identity_increment is_generated generation_expression
        is_updatable""",
    _views: f"{_TABLE} view_definition check_option is_updatable is_insertable_into",
    _table_constraints: f"{_CONSTRAINT} {_TABLE} constraint_type is_deferrable initially_deferred enforced",
    _key_column_usage: f"{_CONSTRAINT} {_TABLE} column_name #ordinal_position #position_in_unique_constraint",
    _constraint_column_usage: f"{_TABLE} column_name {_CONSTRAINT}",
    _referential_constraints: f"""{_CONSTRAINT} unique_constraint_catalog unique_constraint_schema
        unique_constraint_name match_option update_rule delete_rule""",
}
"""The function that yields a table's rows and has its name, and its columns; # marks an integer."""


def _schema(number: int, name: str, columns: str) -> TableSchema:
    definitions = tuple(
        ColumnDef(each.lstrip("#"), DataType.INT64 if each[0] == "#" else DataType.STRING, True, at)
        for at, each in enumerate(columns.split())
    )
    return TableSchema(f"{NAME}.{name}", definitions, "", id=-2 - number)


TABLES = {
    rows.__name__[1:]: _schema(number, rows.__name__[1:], columns)
    for number, (rows, columns) in enumerate(_DEFINITIONS.items())
}
"""By unqualified name."""

_ROWS = dict(zip(TABLES, _DEFINITIONS, strict=True))


def is_system_table(schema: TableSchema) -> bool:
    """Return whether a table is one of `TABLES`, or a relation of a `SystemSession`."""
    return schema.id < -1


def rows_of(name: str, catalog: Catalog, definitions: Definitions | None = None) -> list[Row]:
    """Return the rows of one of `TABLES`, in the order of table names. `definitions` adds `SQL_COLUMNS`."""
    rows: list[Row] = []
    for table in (catalog[each] for each in sorted(catalog) if catalog[each].is_listed):
        own = table_rows(name, table, catalog)
        rows += (row | _sql_of(row, table, definitions) for row in own) if definitions else own
    return rows


def _sql_of(row: Row, table: TableSchema, definitions: Definitions) -> Row:
    """Return the `SQL_COLUMNS` of a row that describes a view or a column."""
    if "column_name" not in row:
        return {"view_definition": definitions.view(table)}
    column = table.column(row["column_name"])
    if not (column.default or column.generated):
        return {}
    name = "generation_expression" if column.generated else "column_default"
    return {name: definitions.default(table, column) or None}


def table_rows(name: str, table: TableSchema, catalog: Catalog) -> list[Row]:
    """Return those rows of one of `TABLES` that describe a table or view."""
    own = named("table", table.local_name, table.namespace)
    return [own | row for row in _ROWS[name](table, catalog)]
