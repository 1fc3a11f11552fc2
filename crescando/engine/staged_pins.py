"""The table as which a pin shows the staged rows of a bulk load, so that its driver can validate them."""

from collections.abc import Iterable, Sequence

from crescando.compute.columns.system_columns import STAGED_ATTEMPT, STAGED_ROW
from crescando.compute.statement.owned_ranges import in_scope
from crescando.engine.base import Engine, PinnedTables, TransferChunk
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import HIDDEN, Scope

ATTEMPT, ROW = f"{HIDDEN}attempt", f"{HIDDEN}row"
"""Its last two columns, which sort the rows in load order; see `load_state.pack_attempt` and `pack_row`."""


def staged_schema(table: TableSchema, column_ids: Sequence[int]) -> TableSchema:
    """Return it for a load of some columns, which keep their ids. It has no key."""
    columns, last_id = [table.column_by_id(each) for each in column_ids], max(x.id for x in table.columns)
    return TableSchema(
        table.name,
        (
            *(ColumnDef(each.name, each.type, True, each.id) for each in columns if each is not None),
            ColumnDef(ATTEMPT, DataType.INT64, False, last_id + 1),
            ColumnDef(ROW, DataType.INT64, False, last_id + 2),
        ),
        "",
        id=table.id,
        version=table.version,
    )


def order_ids(schema: TableSchema) -> dict[int, int]:
    """Map the ids under which engines store the load order to those in a `staged_schema`."""
    return {STAGED_ATTEMPT: schema.column(ATTEMPT).id, STAGED_ROW: schema.column(ROW).id}


def pin_copy(
    empty: Engine, chunks: Iterable[TransferChunk], schema: TableSchema, owned: Scope
) -> PinnedTables:
    """Copy the staged rows that some chunks have in the `owned` ranges into a new engine, and pin them."""
    empty.set_ranges(owned)
    empty.create_table(schema)
    for chunk in chunks:
        # The load order also serves as the hidden key, in place of any that precedes it.
        order, is_owned = chunk.columns[-2:], in_scope(chunk.position, owned)
        columns = (x.keep(is_owned) for x in (*chunk.columns[: len(schema.columns) - 2], *order, *order))
        if is_owned.any():
            empty.import_chunk(
                TransferChunk(schema.id, schema.version, chunk.position[is_owned], tuple(columns))
            )
    return empty.pin([schema.id])
