"""The storage parameters ``placement`` and ``partition_key`` of CREATE TABLE and ALTER TABLE."""

from __future__ import annotations

from msgspec.structs import replace

from crescando.query.ddl import changes
from crescando.schema import HashPartition, ReferencePartition, TableSchema
from crescando.sql.tree import Node


def with_placement(schema: TableSchema, node: Node) -> TableSchema:
    """Return a table with the placement of a ``set placement`` node."""
    if node.this is not None:
        key = changes.find_column(schema, changes.name_of(node.this)).name
        schema = changes.with_column_changed(schema, key, nullable=False)
        return replace(schema, partition_key=key, partition=HashPartition())
    is_reference = node.value == "reference"
    if is_reference == schema.is_reference:
        return schema
    partition = ReferencePartition() if is_reference else HashPartition()
    return replace(schema, partition_key=next(iter(schema.primary_key), ""), partition=partition)
