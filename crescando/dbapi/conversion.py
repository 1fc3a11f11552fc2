"""Convert the columns that the SQLAlchemy dialect of releases up to 0.8.0 created to PostgreSQL's types.

All changes run in the caller's transaction. The foreign keys of a converted column are dropped and added
again, and the columns at their other ends are converted with it.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import NamedTuple

from crescando.catalog.constraints import ForeignKey, quoted
from crescando.catalog.names import PUBLIC
from crescando.dbapi.catalog import Catalog
from crescando.dbapi.connection import Connection
from crescando.dbapi.errors import DataError, Error, ProgrammingError
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.postgres.reflection import Definitions
from crescando.sql.search_path import setting_of, split_names

IDENTITY = "identity"
_TYPES = ("uuid", "time", "json", "jsonb", "interval")
TARGETS = (*_TYPES, *(f"{each}[]" for each in _TYPES), "numeric", IDENTITY)

_COUNTERS = "crescando_sequences"
"""The table from which those releases took the keys of a column without an identity."""

_EPOCH = "TIMESTAMP '1970-01-01'"


class Conversion(NamedTuple):
    """A stored column, and one of `TARGETS`. As a string, it is an argument of ``crescando convert``."""

    table: TableSchema
    column: ColumnDef
    target: str

    @classmethod
    def parse(cls, argument: str, catalog: Catalog) -> Conversion:
        """Return the conversion that ``[SCHEMA.]TABLE.COLUMN=TARGET`` names."""
        path, _, target = argument.rpartition("=")
        if len(names := split_names(path, ".") or []) not in (2, 3) or target not in TARGETS:
            raise ProgrammingError(
                f"cannot read {argument!r}; write TABLE.COLUMN=TYPE with one of {', '.join(TARGETS)}"
            )
        schema, table_name, name = ["", *names][-3:]
        table, column = catalog.table(schema, table_name), catalog.column(schema, table_name, name)
        if table is None or column is None or table.view:
            raise ProgrammingError(f"there is no column {path} of a table; check --db and the name")
        return cls(table, column, target)

    @property
    def is_needed(self) -> bool:
        """Whether the column has the form in which earlier releases stored the target."""
        column, element = self.column, self.column.type.descriptor.element
        kind = element or column.type
        if self.table.view or self.table.followed or (element is not None) != self.target.endswith("[]"):
            return False
        match self.target.removesuffix("[]"):
            case "identity":
                return kind.is_integer and not (column.identity or column.default or column.generated)
            case "numeric":
                return (kind.precision, kind.scale) == (18, 3)
            case "interval":
                return kind is DataType.TIMESTAMP_NTZ
            case "uuid" if column.type is DataType.BYTES:  # As SQLAlchemy-Utils' UUIDType stored it.
                return True
        return kind is DataType.STRING and not (column.is_normalised and "char" not in column.declared)

    def __str__(self) -> str:
        names = [] if self.table.namespace == PUBLIC else [self.table.namespace.schema]
        names += [self.table.local_name, self.column.name]
        return f"{'.'.join(setting_of([each]) for each in names)}={self.target}"


def name_in_sql(table: TableSchema) -> str:
    """Return the qualified and quoted name of a table."""
    return f"{quoted(table.namespace.schema)}.{quoted(table.local_name)}"


def convert_columns(connection: Connection, arguments: Iterable[str]) -> list[Conversion]:
    """Apply the conversions that are needed among some, and return them with those that they entail."""
    catalog = Catalog.fetch(connection)
    definitions = Definitions(catalog.entries, name_in_sql)
    last_keys = _take_counters(connection, catalog)
    wanted = [Conversion.parse(each, catalog) for each in arguments]
    for table in catalog.entries.values():
        if table.id in last_keys and len(table.declared_key) == 1:
            wanted.append(Conversion(table, table.column(table.declared_key[0]), IDENTITY))
    needed, keys = _along_foreign_keys([each for each in wanted if each.is_needed], catalog)
    for table, key in keys:
        connection.execute(f"ALTER TABLE {name_in_sql(table)} DROP CONSTRAINT {quoted(key.name)}")
    for _, group in groupby(needed, lambda each: each.table.name):
        of_table = list(group)
        try:
            _convert_table(connection, of_table, definitions, last_keys)
        except Error as error:
            listed = " ".join(map(str, of_table))
            raise type(error)(f"cannot convert {listed}, so nothing was changed: {error}") from error
    for table, key in keys:
        definition = definitions.constraint(table, key)
        connection.execute(f"ALTER TABLE {name_in_sql(table)} ADD CONSTRAINT {quoted(key.name)} {definition}")
    return needed


def _take_counters(connection: Connection, catalog: Catalog) -> dict[int, int]:
    """Drop `_COUNTERS`, and return the last key that it has issued for each table."""
    if _COUNTERS not in catalog.entries:
        return {}
    connection.execute(f"LOCK TABLE public.{_COUNTERS}")
    last_keys = dict(connection.execute(f"SELECT table_id, last_key FROM public.{_COUNTERS}").fetchall())
    connection.execute(f"DROP TABLE public.{_COUNTERS}")
    return last_keys


def _along_foreign_keys(
    pending: list[Conversion], catalog: Catalog
) -> tuple[list[Conversion], list[tuple[TableSchema, ForeignKey]]]:
    """Return the conversions with those of the linked columns, sorted by table, and the linking keys."""
    links = list(_links(catalog))
    found: dict[tuple[str, str], Conversion] = {}
    keys: dict[tuple[str, str], tuple[TableSchema, ForeignKey]] = {}
    while pending:
        each = pending.pop()
        if (place := (each.table.name, each.column.name)) in found:
            continue
        found[place] = each
        for table, key, ends in links if each.target != IDENTITY else ():
            if place in ends:
                keys[table.name, key.name] = table, key
                tables = ((catalog.entries[name], column) for name, column in ends)
                linked = (Conversion(x, x.column(column), each.target) for x, column in tables)
                pending += (x for x in linked if x.is_needed)
    return [found[each] for each in sorted(found)], list(keys.values())


def _links(catalog: Catalog) -> Iterator[tuple[TableSchema, ForeignKey, tuple[tuple[str, str], ...]]]:
    """Yield each foreign key with its table, once for each pair of columns that it links."""
    for table in catalog.entries.values():
        for key in table.constraints:
            if isinstance(key, ForeignKey) and (parent := catalog.entries.get(key.table)):
                for own, referenced in zip(key.columns, key.references or parent.declared_key, strict=False):
                    yield table, key, ((table.name, own), (parent.name, referenced))


def _convert_table(
    connection: Connection, conversions: list[Conversion], definitions: Definitions, last_keys: dict[int, int]
) -> None:
    table = conversions[0].table
    name, actions = name_in_sql(table), []
    connection.execute(f"LOCK TABLE {name}")
    for _, column, target in conversions:
        own, alter = quoted(column.name), f"ALTER {quoted(column.name)}"
        if target == IDENTITY:
            [(largest,)] = connection.execute(f"SELECT max({own}) FROM {name}")
            start = max(largest or 0, last_keys.get(table.id, 0), 0) + 1
            actions.append(f"{alter} ADD GENERATED BY DEFAULT AS IDENTITY (START WITH {start})")
            continue
        if target == "time":
            _refuse_zones(connection, name, own)
        if target != "interval[]":  # Unlike ALTER TABLE, a query names the invalid value.
            connection.execute(f"SELECT count({_converted(own, column, target)}) FROM {name}")
        if column.default:
            connection.execute(f"ALTER TABLE {name} {alter} DROP DEFAULT")
        if target == "interval[]":
            _spell_intervals(connection, name, own)
        actions.append(f"{alter} TYPE {target} USING {_converted(own, column, target)}")
        if column.default:
            default = f"({definitions.default(table, column)})"
            actions.append(f"{alter} SET DEFAULT {_converted(default, column, target)}")
    connection.execute(f"ALTER TABLE {name} {', '.join(actions)}")


def _converted(value: str, column: ColumnDef, target: str) -> str:
    if column.type is DataType.BYTES:
        return f"encode({value}, 'hex')::uuid"
    if target == "interval":
        return f"({value} - {_EPOCH})"
    if target == "numeric":
        return f"{value}::numeric"
    return f"{value}::{'text[]' if target.endswith('[]') else 'text'}::{target}"


def _refuse_zones(connection: Connection, table: str, column: str) -> None:
    """Refuse times with an offset, which the cast would silently drop."""
    if found := connection.execute(
        f"SELECT {column} FROM {table} WHERE {column} ~ '[-+Z]' LIMIT 1"
    ).fetchone():
        raise DataError(f"the time {found[0]!r} has a zone; remove it, or declare the column as a string")


def _spell_intervals(connection: Connection, table: str, column: str) -> None:
    """Replace an array of timestamps by the text of its intervals, since USING takes no subquery."""
    connection.execute(f"ALTER TABLE {table} ALTER {column} TYPE text[] USING {column}::text[]")
    elements = f"unnest({column}) WITH ORDINALITY AS element (moment, place)"
    spelled = f"SELECT (element.moment::timestamp - {_EPOCH})::text FROM {elements} ORDER BY element.place"
    connection.execute(f"UPDATE {table} SET {column} = ARRAY({spelled}) WHERE {column} IS NOT NULL")
