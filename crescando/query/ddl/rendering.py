"""Writes a schema as the DDL that creates it."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Identity, Index, Unique
from crescando.engine.expressions.python_values import python_value
from crescando.schema import (
    ColumnDef,
    CustomPartition,
    DataType,
    RangePartition,
    ReferencePartition,
    TableSchema,
)
from crescando.sql.lexicon import STRING
from crescando.sql.parser import quote_name
from crescando.sql.printer import quoted
from crescando.sql.type_names import type_name


def create_table_statement(schema: TableSchema) -> str:
    """Return CREATE TABLE and any CREATE INDEX for a schema, without the last semicolon.

    What SQL cannot declare is a comment.
    """
    table, lines = quote_name(schema.name), list(map(_column, schema.columns))
    if schema.declared_key:
        label = schema.primary_key_name and f"CONSTRAINT {quote_name(schema.primary_key_name)} "
        lines.append(f"{label}PRIMARY KEY {_names(schema.declared_key)}")
    indexes = []
    # A referenced key must exist as soon as its table does.
    referenced = [set(each.key.references) for each in schema.referenced_by]
    for each in schema.constraints:
        if isinstance(each, Unique) and (
            not each.is_on_columns or (each.is_index and set(each.columns) not in referenced)
        ):
            indexes.append(_index(table, each))
        else:
            lines.append((each.name and f"CONSTRAINT {quote_name(each.name)} ") + _constraint(each))
    indexes += (_index(table, each) for each in schema.indexes)
    text = f"CREATE TABLE {table} (\n    " + ",\n    ".join(lines) + "\n)" + _placement(schema)
    return ";\n".join([text, *indexes])


def _index(table: str, index: Index | Unique) -> str:
    text = f"INDEX {quote_name(index.name)} ON {table}" + (
        index.method and f" USING {quote_name(index.method)}"
    )
    text += f" ({', '.join(index.elements or map(quote_name, index.columns))}){_included(index)}"
    if isinstance(index, Unique):
        text = f"UNIQUE {text}{_nulls(index)}" + " NOT ENFORCED" * (not index.is_enforced)
    return f"CREATE {text}" + (index.where and f" WHERE {index.where}")


def _included(index: Index | Unique) -> str:
    return f" INCLUDE {_names(index.included)}" if index.included else ""


def _nulls(key: Unique) -> str:
    return " NULLS NOT DISTINCT" * (not key.are_nulls_distinct)


def _timing(key: Unique | ForeignKey) -> str:
    return " DEFERRABLE" * key.is_deferrable + " INITIALLY DEFERRED" * key.is_deferred


def _names(names: Iterable[str]) -> str:
    return f"({', '.join(map(quote_name, names))})"


def _column(column: ColumnDef) -> str:
    declared = column.declared.upper()
    if "SERIAL" in declared:
        if column.has_sequence and column.identity == Identity():
            return f"{quote_name(column.name)} {declared} NOT NULL"
        declared = ""  # ALTER TABLE has changed or removed the identity that the name implies.
    if column.max_length:
        declared = f"{column.string_type} enforced".upper()
    text = f"{quote_name(column.name)} {declared or type_name(column.type)}"
    if column.is_normalised:
        text += " NORMALIZED"
    if own := column.domain or column.enum:
        text += f" /* {own.name.replace('*/', '* /')} */"
    text += " NOT NULL" * (not column.nullable)
    if column.generated:
        text += f" GENERATED ALWAYS AS ({column.generated}) STORED"
    if column.default:
        is_simple = re.fullmatch(rf"{STRING}|[-\w.]+(?:\(\))?", column.default)
        text += f" DEFAULT {column.default}" if is_simple else f" DEFAULT ({column.default})"
    if (identity := column.identity) and column.has_sequence:
        text += f" GENERATED {'ALWAYS' if identity.is_always else 'BY DEFAULT'} AS IDENTITY"
        if (identity.start, identity.step) != (1, 1):
            text += f" (START WITH {identity.start} INCREMENT BY {identity.step})"
    return text


def _constraint(constraint: Constraint) -> str:
    if isinstance(constraint, Unique):
        text = f"UNIQUE{_nulls(constraint)} {_names(constraint.columns)}{_included(constraint)}"
        text += _timing(constraint)
    else:
        text = f"CHECK ({constraint.expression})" if isinstance(constraint, Check) else _reference(constraint)
        text += " NOT VALID" * (not constraint.is_valid)
    return text + " NOT ENFORCED" * (not constraint.is_enforced)


def _reference(key: ForeignKey) -> str:
    text = f"FOREIGN KEY {_names(key.columns)} REFERENCES {quote_name(key.table)}"
    if key.references:
        text += f" {_names(key.references)}"
    text += " MATCH FULL" * key.is_match_full
    for event, action in (("DELETE", key.on_delete), ("UPDATE", key.on_update)):
        text += f" ON {event} {action.upper()}" * (action != "no action")
        text += f" {_names(key.cleared)}" if key.cleared and event == "DELETE" else ""
    return text + _timing(key)


def _placement(schema: TableSchema) -> str:
    partition, key = schema.partition, schema.partition_key
    if isinstance(partition, ReferencePartition):
        return " WITH (placement = reference)"
    if isinstance(partition, RangePartition):
        low, high = (_bound(schema.column(key).type, each) for each in (partition.low, partition.high))
        return f" PARTITION BY RANGE ({quote_name(key)}) FROM {low} TO {high}"
    if isinstance(partition, CustomPartition):
        return _partitioner(key, partition.plugin.name, partition.plugin.options)
    if partition.salt:
        return _partitioner(key, "hash", f'{{"salt": {partition.salt}}}')
    return f" PARTITION BY HASH ({quote_name(key)})" if key and (key,) != schema.primary_key[:1] else ""


def _partitioner(key: str, name: str, options: str) -> str:
    parameters = [f"partition_key = {quote_name(key)}"] if key else []
    parameters.append(f"partitioner = {quoted(name)}")
    if options != "{}":
        parameters.append(f"partitioner_options = {quoted(options)}")
    return f" WITH ({', '.join(parameters)})"


def _bound(kind: DataType, value: Any) -> str:
    if type(value) is int and not kind.is_number:
        with suppress(OverflowError, ValueError):
            value = str(python_value(kind, value))
    return quoted(value) if isinstance(value, str) else repr(value)
