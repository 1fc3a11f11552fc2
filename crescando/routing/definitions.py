"""Checks of a single table definition, and their refusals, for the catalog and its drafts."""

from msgspec.structs import replace

from crescando.catalog.hidden import intended_name, without_hidden_columns
from crescando.catalog.references import has_same_layout
from crescando.errors import LOCKED, CrescandoError, Refused
from crescando.routing.base import Refusal
from crescando.schema import RangePartition, TableSchema
from crescando.types import HIDDEN


def declared(table: TableSchema) -> TableSchema:
    """Return a schema without what locks, drafts and the DDL of other tables change."""
    return replace(
        without_hidden_columns(table).unlocked(),
        version=0,
        first_id=-1,
        referenced_by=(),
        has_rules=False,
        has_generated=False,
    )


def check_layout(old: TableSchema, new: TableSchema) -> None:
    """Refuse a definition under which the stored rows would have to change."""
    if not has_same_layout(old, new):
        raise Refusal(f"the column types, keys and partitioning of table {old.name!r} cannot change")


def locked(table: TableSchema) -> Refusal:
    """Return the refusal to change a locked table."""
    return Refusal(f"{LOCKED}: {table.name!r}, by {table.locked_by}; retry when that has ended")


def reserved(table: TableSchema) -> Refusal:
    """Return the refusal of a name that only a hidden table may have."""
    return Refusal(f"table name {table.name!r} begins with the reserved prefix {HIDDEN!r}; choose another")


def checked(schema: TableSchema) -> TableSchema:
    """Return a schema, or refuse it if it is invalid."""
    try:
        replace(schema, name=intended_name(schema) or schema.name).validate()
    except CrescandoError as error:
        raise Refusal(Refused.INVALID_SCHEMA(problem=str(error))) from error
    return schema


def canonical(schema: TableSchema) -> TableSchema:
    """Normalise the partition bounds: 0, 0.0 and -0.0 are equal but encode differently."""
    partition = schema.partition
    if not isinstance(partition, RangePartition):
        return schema
    low, high = _canonical_bound(partition.low), _canonical_bound(partition.high)
    return replace(schema, partition=RangePartition(low, high, partition.version))


def _canonical_bound(bound: int | float | str) -> int | float | str:
    if isinstance(bound, float) and bound.is_integer() and -(1 << 63) <= bound < 1 << 64:
        return int(bound)
    return bound
