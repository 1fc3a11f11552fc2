"""Writes catalog entries as the DDL that creates them. What SQL cannot declare is a comment."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from typing import Any

from msgspec.structs import replace

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Identity, Index, Unique
from crescando.catalog.names import BUILT_IN_DATABASES, DATABASE, SCHEMA, SEQUENCE_ENTRY
from crescando.catalog.namespaces import namespaces_of
from crescando.catalog.sequences import SERIALS, Sequence, bounds_of, sequences_of, used_sequences
from crescando.catalog.user_types import Domain, EnumType
from crescando.compute.expressions.python_values import python_value
from crescando.compute.functions.formatting import quote_ident
from crescando.schema import (
    ColumnDef,
    CustomPartition,
    DataType,
    RangePartition,
    ReferencePartition,
    TableSchema,
)
from crescando.sql.column_input import with_normal_form
from crescando.sql.postgres.deparse import type_name
from crescando.sql.postgres.reflection import Definitions
from crescando.sql.postgres.types import type_of
from crescando.sql.printer import quoted

Catalog = Mapping[str, TableSchema]

_KINDS = ("sequence", "type", "table", "view")


def written_name(*parts: str) -> str:
    """Return the parts of a name as SQL, each in double quotes if it needs them."""
    return ".".join(map(quote_ident, parts))


def entry_name(entry: TableSchema) -> str:
    """Return the name of an entry as SQL, for the default search path in its database."""
    schema = entry.namespace.schema
    is_found = schema == SCHEMA or entry.namespace.is_temporary
    return written_name(entry.local_name) if is_found else written_name(schema, entry.local_name)


def create_table_statement(schema: TableSchema, catalog: Catalog | None = None) -> str:
    """Return CREATE TABLE and any CREATE INDEX, without the last semicolon.

    `catalog` supplies the types, sequences and other tables that the table uses.
    """
    return _Writer({**(catalog or {}), schema.name: schema}).table(schema)


def create_view_statement(view: TableSchema, catalog: Catalog) -> str:
    """Return the CREATE VIEW for a view, without a semicolon."""
    return _Writer(catalog).view(view)


def catalog_statements(catalog: Catalog) -> Iterator[str]:
    r"""Yield the statements that create all permanent objects, with their semicolons.

    As in the output of pg_dumpall, psql's ``\connect`` precedes the objects of each further database.
    """
    others = {x.namespace.database for x in catalog.values() if x.kind in _KINDS} - {DATABASE}
    for database in (DATABASE, *sorted(others)):
        if database not in BUILT_IN_DATABASES:
            yield f"CREATE DATABASE {written_name(database)};"
        if database != DATABASE:
            yield f"\\connect {written_name(database)}"
        yield from (f"{each};" for each in _database_statements(catalog, database))


def _database_statements(catalog: Catalog, database: str) -> Iterator[str]:
    namespaces = [each for each in namespaces_of(catalog, database) if not each.is_temporary]
    yield from (f"CREATE SCHEMA {written_name(x.schema)}" for x in namespaces if x.schema != SCHEMA)
    entries = [x for x in catalog.values() if x.namespace in namespaces and x.kind in _KINDS]
    entries, writer = _creation_order([x for x in entries if not x.is_hidden]), _Writer(catalog)
    writers = dict(zip(_KINDS, (writer.sequence, writer.type, writer.table, writer.view), strict=True))
    yield from (writers[each.kind](each) for each in entries)
    for table in entries:
        for column in table.columns:
            for name in column.owns:
                owner = f"{entry_name(table)}.{written_name(column.name)}"
                yield f"ALTER SEQUENCE {entry_name(catalog[SEQUENCE_ENTRY + name])} OWNED BY {owner}"


def _creation_order(entries: list[TableSchema]) -> list[TableSchema]:
    """Put each entry after those that it uses. A foreign key may precede its target."""
    entries = sorted(entries, key=lambda each: (_KINDS.index(each.kind), each.name))
    by_name = {each.name: each for each in entries}
    hosts = {each.name: each.host.name for each in sequences_of(entries)}
    types = {each.defined_type.oid: each.name for each in entries if each.defined_type}
    sorter = TopologicalSorter[str](dict.fromkeys(by_name, ()))
    for entry in entries:
        used = [
            *(each.table for each in entry.view_sources),
            *(hosts.get(each, "") for each in sorted(used_sequences(entry))),
            *(types.get(each.oid, "") for each in entry.used_types),
        ]
        sorter.add(entry.name, *(name for name in used if name in by_name and name != entry.name))
    try:
        return [by_name[name] for name in sorter.static_order()]
    except CycleError:  # Two tables take defaults from each other's sequences.
        return entries


class _Writer:
    """Writes the entries of one catalog."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog, self._definitions = catalog, Definitions(catalog, entry_name)
        self._types = {x.defined_type.oid: entry_name(x) for x in catalog.values() if x.defined_type}
        self._used_sequences = {name for each in catalog.values() for name in used_sequences(each)}

    def view(self, view: TableSchema) -> str:
        query = self._definitions.view(view, pretty=True).removesuffix(";")
        return f"CREATE VIEW {entry_name(view)} AS\n{query}"

    def sequence(self, entry: TableSchema) -> str:
        (sequence,) = sequences_of([entry])
        kind = [] if sequence.column.type is DataType.INT64 else [f"AS {built_in_type(sequence.column)}"]
        return " ".join(["CREATE SEQUENCE", entry_name(entry), *kind, *_sequence_options(sequence)])

    def type(self, entry: TableSchema) -> str:
        own, column = entry.defined_type, entry.columns[0]
        if isinstance(own, EnumType):
            return f"CREATE TYPE {entry_name(entry)} AS ENUM ({', '.join(map(quoted, own.labels))})"
        assert own is not None
        text = f"CREATE DOMAIN {entry_name(entry)} AS {self._column_type(replace(column, domain=None))}"
        if default := self._definitions.default(entry, column):
            text += f" DEFAULT {default}"
        checks = (self._constraint(entry, replace(each, is_valid=True)) for each in own.checks)
        return "\n    ".join([text + " NOT NULL" * (not own.nullable), *checks])

    def table(self, schema: TableSchema) -> str:
        schema = schema.without_domain_rules()
        lines = [self._column(schema, each) for each in schema.columns]
        if schema.declared_key:
            lines.append(f"{_label(schema.primary_key_name)}PRIMARY KEY {_names(schema.declared_key)}")
        indexes = []
        # A referenced key must exist as soon as its table does.
        referenced = [set(each.key.references) for each in schema.referenced_by]
        for each in schema.constraints:
            if isinstance(each, Unique) and (
                not each.is_on_columns or (each.is_index and set(each.columns) not in referenced)
            ):
                indexes.append(self._index(schema, each))
            else:
                lines.append(self._constraint(schema, each))
        indexes += (self._index(schema, each) for each in schema.indexes)
        text = f"CREATE TABLE {entry_name(schema)} (\n    " + ",\n    ".join(lines) + "\n)"
        return ";\n".join([text + _placement(schema), *indexes])

    def _column(self, table: TableSchema, column: ColumnDef) -> str:
        name, sequence = written_name(column.name), Sequence(table, column)
        options = _sequence_options(sequence) if column.has_sequence else []
        if column.sequence and sequence.name in self._used_sequences:
            options.insert(0, f"SEQUENCE NAME {written_name(column.sequence)}")
        is_plain = column.has_sequence and column.identity == Identity() and not options
        if is_plain and column.is_serial and column.type in SERIALS:
            return f"{name} {SERIALS[column.type]} NOT NULL"
        text = f"{name} {self._column_type(column)}" + " NOT NULL" * (not column.nullable)
        if column.generated:
            text += f" GENERATED ALWAYS AS ({self._definitions.default(table, column, pretty=True)}) STORED"
        elif column.has_sequence:
            text += f" GENERATED {'ALWAYS' if sequence.options.is_always else 'BY DEFAULT'} AS IDENTITY"
            text += f" ({' '.join(options)})" if options else ""
        elif column.default:
            text += f" DEFAULT {self._definitions.default(table, column)}"
        return text

    def _column_type(self, column: ColumnDef) -> str:
        own: Domain | EnumType | None = column.domain or column.enum
        if own is None:
            return built_in_type(column)
        is_array = not column.domain and type_of(column).is_array
        return self._types.get(own.oid, written_name(own.name)) + "[]" * is_array

    def _index(self, table: TableSchema, declared: Index | Unique) -> str:
        index = declared.index if isinstance(declared, Unique) else declared
        keys = self._definitions.index_keys(table, declared, pretty=True)
        for at, (element, key) in enumerate(zip(index.elements, index.keys, strict=True)):
            keys[at] += f" {written_name(index.classes[at])}" if index.classes and index.classes[at] else ""
            keys[at] += element.removeprefix(key)  # The sort order.
        text = f"INDEX {written_name(index.name)} ON {entry_name(table)}"
        text += index.method and f" USING {written_name(index.method)}"
        text += f" ({', '.join(keys)}){_included(index)}"
        if isinstance(declared, Unique):
            text = f"UNIQUE {text}{_nulls(declared)}" + " NOT ENFORCED" * (not declared.is_enforced)
        if index.where:
            text += f" WHERE {self._definitions.expression(table, index.where, pretty=True)}"
        return f"CREATE {text}"

    def _constraint(self, table: TableSchema, constraint: Constraint) -> str:
        if isinstance(constraint, Unique):
            text = f"UNIQUE{_nulls(constraint)} {_names(constraint.columns)}{_included(constraint)}"
            text += _timing(constraint)
        else:
            if isinstance(constraint, Check):
                text = f"CHECK ({self._definitions.expression(table, constraint.expression, pretty=True)})"
            else:
                text = self._reference(constraint)
            text += " NOT VALID" * (not constraint.is_valid)
        return _label(constraint.name) + text + " NOT ENFORCED" * (not constraint.is_enforced)

    def _reference(self, key: ForeignKey) -> str:
        target = self._catalog.get(key.table)
        name = entry_name(target) if target else written_name(key.table)
        text = f"FOREIGN KEY {_names(key.columns)} REFERENCES {name}"
        if key.references:
            text += f" {_names(key.references)}"
        text += " MATCH FULL" * key.is_match_full
        for event, action in (("DELETE", key.on_delete), ("UPDATE", key.on_update)):
            text += f" ON {event} {action.upper()}" * (action != "no action")
            text += f" {_names(key.cleared)}" if key.cleared and event == "DELETE" else ""
        return text + _timing(key)


def built_in_type(column: ColumnDef) -> str:
    """Return a type that holds all values of a column, which may have a length that is only recorded."""
    if column.type is DataType.INT8:
        return "tinyint"
    declared = type_name(type_of(column))
    is_unlimited = column.type is DataType.STRING and column.string_type.length > column.max_length
    if is_unlimited or with_normal_form(column) != column:
        return f"{type_name(type_of(ColumnDef('', column.type)))} /* {declared}, not enforced */"
    return declared


def _sequence_options(sequence: Sequence) -> list[str]:
    """Return the options that differ from PostgreSQL's defaults."""
    options, (low, high) = sequence.options, sequence.bounds
    plain = Identity(1 if options.step > 0 else -1, options.step)
    least, greatest = bounds_of(plain, sequence.column.type)
    values = {
        "START WITH": (options.start, low if options.step > 0 else high),
        "INCREMENT BY": (options.step, 1),
        "MINVALUE": (low, least),
        "MAXVALUE": (high, greatest),
        "CACHE": (options.cache, 1),
    }
    words = [f"{name} {value}" for name, (value, default) in values.items() if value != default]
    return words + ["CYCLE"] * options.cycles


def _label(name: str) -> str:
    return name and f"CONSTRAINT {written_name(name)} "


def _included(index: Index | Unique) -> str:
    return f" INCLUDE {_names(index.included)}" if index.included else ""


def _nulls(key: Unique) -> str:
    return " NULLS NOT DISTINCT" * (not key.are_nulls_distinct)


def _timing(key: Unique | ForeignKey) -> str:
    return " DEFERRABLE" * key.is_deferrable + " INITIALLY DEFERRED" * key.is_deferred


def _names(names: Iterable[str]) -> str:
    return f"({', '.join(map(written_name, names))})"


def _placement(schema: TableSchema) -> str:
    partition, key = schema.partition, schema.partition_key
    if isinstance(partition, ReferencePartition):
        return " WITH (placement = reference)"
    if isinstance(partition, RangePartition):
        low, high = (_bound(schema.column(key).type, each) for each in (partition.low, partition.high))
        return f" PARTITION BY RANGE ({written_name(key)}) FROM {low} TO {high}"
    if isinstance(partition, CustomPartition):
        return _partitioner(key, partition.plugin.name, partition.plugin.options)
    if partition.salt:
        return _partitioner(key, "hash", f'{{"salt": {partition.salt}}}')
    return f" PARTITION BY HASH ({written_name(key)})" if key and (key,) != schema.primary_key[:1] else ""


def _partitioner(key: str, name: str, options: str) -> str:
    parameters = [f"partition_key = {written_name(key)}"] if key else []
    parameters.append(f"partitioner = {quoted(name)}")
    if options != "{}":
        parameters.append(f"partitioner_options = {quoted(options)}")
    return f" WITH ({', '.join(parameters)})"


def _bound(kind: DataType, value: Any) -> str:
    if type(value) is int and not kind.is_number:
        with suppress(OverflowError, ValueError):
            value = str(python_value(kind, value))
    return quoted(value) if isinstance(value, str) else repr(value)
