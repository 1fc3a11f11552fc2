"""The rows of a change stream: their Spark schema, and the conversion of feed batches to Arrow."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from crescando.client.bulk.rows import Rows
from crescando.client.data.answer import Answer
from crescando.client.data.arrow import arrow_table
from crescando.client.feeds.subscription import ChangeBatch
from crescando.errors import SpecError
from crescando.schema import TableSchema
from crescando.spark.arrow import arrow_rows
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
        If `columns` omits part of the primary key, or a column has a reserved name. A stream may omit a
        global key, and then delivers whole rows.
    """
    schema = spark_schema(table, columns)
    for key in table.unique_key:
        if key not in schema.names and not table.global_key:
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
                parts.append(_labeled(_converted(_rows(answer), schema), change, batch.position, schema))
    return pa.concat_tables(parts)


def rewound_rows(
    snapshot: ChangeBatch, undone: Sequence[ChangeBatch], position: int, schema: pa.Schema
) -> pa.Table:
    """Return a keyless table's snapshot at an earlier position, by undoing the batches since then."""
    import pyarrow as pa

    names = schema.names[:-2]
    terms = [(snapshot.upserts, 1)]
    terms += [term for batch in undone for term in ((batch.upserts, -1), (batch.removed, 1))]
    joined = Rows.join([_rows(answer).only(names) for answer, _ in terms])
    weights = np.repeat([weight for _, weight in terms], [len(answer) for answer, _ in terms])
    # Arrow interprets some column names as paths, and can group arrays only in their stored form.
    keys = [f"c{index}" for index in range(len(names))]
    weighted = arrow_table(keys, list(joined.columns.values())).append_column("n", pa.array(weights))
    numbered = weighted.append_column("row", pa.array(np.arange(len(joined))))
    counted = numbered.group_by(keys).aggregate([("n", "sum"), ("row", "min")])
    rows = _converted(joined.take(counted["row_min"].to_numpy().repeat(counted["n_sum"].to_numpy())), schema)
    return pa.concat_tables([_marker(position, schema), _labeled(rows, "upsert", position, schema)])


def _rows(answer: Answer) -> Rows:
    return Rows(dict(zip(answer.names, answer._columns, strict=True)))


def _converted(rows: Rows, schema: pa.Schema) -> pa.Table:
    fields = [field for field in list(schema)[:-2] if field.name in rows.columns]
    return arrow_rows([rows.columns[field.name] for field in fields], fields)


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
        rows[field.name] if field.name in present else pa.nulls(n, field.type) for field in list(schema)[:-2]
    ]
    return pa.Table.from_arrays([*columns, pa.repeat(change, n), pa.repeat(position, n)], schema=schema)
