"""The storage parameters with which CREATE TABLE and ALTER TABLE place a table."""

from typing import Any

import msgspec
from msgspec.structs import replace

from crescando.errors import StatementError
from crescando.registry import plugin
from crescando.schema import (
    HashPartition,
    Partition,
    RangePartition,
    ReferencePartition,
    TableSchema,
    select_partition,
)
from crescando.sql.constant import to_stored
from crescando.sql.tree import Node


def with_placement(schema: TableSchema, node: Node) -> TableSchema:
    """Return a table with the placement of a ``set placement`` node."""
    partition = _partition(node)
    is_reference = isinstance(partition, ReferencePartition)
    if node.this is not None:
        key = schema.column(node.name).name
    elif is_reference != schema.is_reference:
        key = next(iter(schema.declared_key), "")
    elif "partitioner" in node.args:
        key = schema.partition_key
    else:
        return schema
    placed = replace(schema, partition_key=key, partition=partition).keyed_by(schema.declared_key)
    return with_stored_bounds(placed)


def with_stored_bounds(schema: TableSchema) -> TableSchema:
    """Return a table whose range bounds have the type of its key, if it has one. JSON has no dates."""
    partition = schema.partition
    if not (isinstance(partition, RangePartition) and schema.partition_key):
        return schema
    if (kind := schema.column(schema.partition_key).type).is_textual:
        return schema
    bounds: list[Any] = [
        to_stored(x, kind) if isinstance(x, str) else x for x in (partition.low, partition.high)
    ]
    return replace(schema, partition=RangePartition(*bounds))


def _partition(node: Node) -> Partition:
    if "partitioner" not in node.args:
        return ReferencePartition() if node.value == "reference" else HashPartition()
    try:
        options = msgspec.json.decode(node.args.get("partitioner_options", "{}"), type=dict[str, Any])
    except msgspec.DecodeError as error:
        raise StatementError(
            f"partitioner_options must be a JSON object, such as '{{\"slots\": 4}}': {error}",
            sqlstate="22023",
        ) from error
    return select_partition(plugin(node.args["partitioner"], **options))
