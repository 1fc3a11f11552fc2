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
        return replace(schema, partition_key=key, partition=HashPartition()).keyed_by(schema.declared_key)
    is_reference = node.value == "reference"
    if is_reference == schema.is_reference:
        return schema
    partition = ReferencePartition() if is_reference else HashPartition()
    key = next(iter(schema.declared_key), "")
    return replace(schema, partition_key=key, partition=partition).keyed_by(schema.declared_key)
