"""The rows of a change stream: their Spark schema, and the conversion of feed batches to Arrow."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from crescando.client.feeds.subscription import ChangeBatch
from crescando.errors import SpecError
from crescando.schema import TableSchema
from crescando.spark.types import spark_schema

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql.types import StructType

CHANGE, POSITION = "_change", "_position"

CHUNK_BYTES = 4 << 20
"""Target size of one task's rows. They are sent with the task, which Spark limits to 128 MiB by default."""


def change_schema(table: TableSchema, columns: Sequence[str] | None) -> StructType:
    """Return the schema of a table's change stream.

    Raises
    ------
    SpecError
        If `columns` omits part of the primary key, or a column has a reserved name.
    """
    schema = spark_schema(table, columns)
    for key in table.primary_key:
        if key not in schema.names:
            raise SpecError(
                f"a stream of table {table.name!r} identifies rows by column {key!r}: add it to the "
                "option columns"
            )
    for field in schema.fields:
        if field.name.lower() in (CHANGE, POSITION):
            raise SpecError(
                f"column {field.name!r} of table {table.name!r} has a name that streams reserve: rename it, "
                "or omit it from the option columns"
            )
        field.nullable = True  # Markers and removals leave columns NULL.
    return schema.add(CHANGE, "string", False).add(POSITION, "long", False)


def change_rows(batches: Sequence[ChangeBatch], schema: pa.Schema) -> pa.Table:
    """Return the rows of feed batches, in the order in which they apply."""
    import pyarrow as pa

    parts = [schema.empty_table()]
    for batch in batches:
        if batch.is_snapshot:
            parts.append(_marker(batch.position, schema))
        for change, answer in (("remove", batch.removed), ("upsert", batch.upserts)):
            if len(answer):
                parts.append(_labeled(answer.to_arrow(), change, batch.position, schema))
    return pa.concat_tables(parts)


def rewound_rows(
    snapshot: ChangeBatch, undone: Sequence[ChangeBatch], position: int, schema: pa.Schema
) -> pa.Table:
    """Return a keyless table's snapshot at an earlier position, by undoing the batches since then."""
    import pyarrow as pa

    names = schema.names[:-2]
    terms = [(snapshot.upserts, 1)]
    terms += [term for batch in undone for term in ((batch.upserts, -1), (batch.removed, 1))]
    weighted = pa.concat_tables(
        answer.to_arrow().select(names).append_column(CHANGE, pa.repeat(weight, len(answer)))
        for answer, weight in terms
    )
    # Arrow interprets some column names as paths.
    keys = [f"c{index}" for index in range(len(names))]
    counted = weighted.rename_columns([*keys, "n"]).group_by(keys).aggregate([("n", "sum")])
    repeated = np.arange(len(counted)).repeat(counted["n_sum"].to_numpy())
    rows = counted.select(keys).rename_columns(names).take(repeated)
    return pa.concat_tables([_marker(position, schema), _labeled(rows, "upsert", position, schema)])


def chunks(rows: pa.Table) -> list[pa.RecordBatch]:
    """Split rows into record batches of about `CHUNK_BYTES`."""
    step = max(1, len(rows) * CHUNK_BYTES // max(1, rows.nbytes))
    # Unlike a slice, the result of `take` is pickled without the buffers of the whole table.
    parts = (rows.take(np.arange(start, min(start + step, len(rows)))) for start in range(0, len(rows), step))
    return [batch for part in parts for batch in part.combine_chunks().to_batches()]


def _marker(position: int, schema: pa.Schema) -> pa.Table:
    import pyarrow as pa

    return _labeled(pa.table({CHANGE: [None]}), "snapshot", position, schema)


def _labeled(rows: pa.Table, change: str, position: int, schema: pa.Schema) -> pa.Table:
    import pyarrow as pa

    n, present = len(rows), set(rows.column_names)
    columns = [
        rows[field.name].cast(field.type) if field.name in present else pa.nulls(n, field.type)
        for field in list(schema)[:-2]
    ]
    return pa.Table.from_arrays([*columns, pa.repeat(change, n), pa.repeat(position, n)], schema=schema)
