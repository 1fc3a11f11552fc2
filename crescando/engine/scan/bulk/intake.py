"""Add received rows to a table. Numbers stay in their encoding, and codes are translated with one gather."""

from collections.abc import Iterable

from crescando.compute.columns.buffers import MalformedRowsError
from crescando.compute.columns.sequential_codes import SequentialCodes
from crescando.compute.statement.encoded_rows import EncodedRows, EncodedValues
from crescando.engine.base import EncodedChunk, TransferChunk
from crescando.engine.scan.write.inserts import to_stored
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import validate_chunk, validate_staged
from crescando.errors import InvariantError


def with_table_codes(
    table: ScanTable, column_ids: Iterable[int], rows: EncodedRows
) -> dict[int, EncodedValues]:
    """Return the first columns of some rows by id, having added their strings to the table's dictionaries."""
    columns = {}
    for index, column_id in enumerate(column_ids):
        values = rows.encoded[index]
        if values.type.is_textual:
            if isinstance(values.data, SequentialCodes):  # Nearly unique strings are probably all new.
                table.dictionaries[column_id].reserve(len(values.strings))
            codes = to_stored(rows[index], slice(None), table.dictionaries[column_id]).data
            values = EncodedValues(values.type, codes, values.valid)
        columns[column_id] = values
    return columns


def load_chunk(table: ScanTable, chunk: TransferChunk | EncodedChunk) -> None:
    """Add the rows of a transferred chunk to a table, or to the staged rows of one of its loads.

    Raises
    ------
    InvariantError
        If the chunk does not fit the schema or the table's key ranges, or its load is not open.
    """
    if chunk.load and chunk.load not in table.staged:
        raise InvariantError(f"received rows of load {chunk.load!r}, which is not open")
    target = table.staged[chunk.load] if chunk.load else table
    rows = _validated(chunk, table, target)
    assert rows.positions is not None
    range_indexes = table.range_index_of(rows.positions)
    if len(range_indexes) and int(range_indexes.min()) < 0:
        raise InvariantError(
            f"a chunk of table {table.schema.name!r} has rows outside the expected key ranges"
        )
    column_ids = [column_id for column_id, _ in target.stored_columns]
    target.add_rows(range_indexes, with_table_codes(table, column_ids, rows), rows.positions)


def _validated(chunk: TransferChunk | EncodedChunk, table: ScanTable, target: SegmentSet) -> EncodedRows:
    schema = table.schema
    if isinstance(chunk, TransferChunk):
        if chunk.load:
            validate_staged(chunk, schema, target.stored_columns)
        else:
            validate_chunk(chunk, schema)
        return EncodedRows.of(chunk.columns, chunk.position)
    try:
        rows = chunk.rows(schema)
    except MalformedRowsError as error:
        raise InvariantError(f"a chunk of table {schema.name!r} is malformed: {error}") from error
    if rows.types != [kind for _, kind in target.stored_columns]:
        raise InvariantError(f"a chunk of table {schema.name!r} has columns of the wrong types")
    return rows
