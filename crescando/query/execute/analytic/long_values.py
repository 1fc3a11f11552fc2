"""Keep the vectors of DuckDB small if its inputs have long strings.

DuckDB's memory limit does not count the 2,048 rows that pass between two operators, and a join can repeat one
long value in all of them. A scan returns at most one Arrow batch at a time, so small batches give
small vectors.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from crescando.compute.guard import BATCH_BYTES
from crescando.query.execute.analytic.extracts import Pages

VECTOR_ROWS = 2_048

LONG_BYTES = 2 * BATCH_BYTES // VECTOR_ROWS
"""A vector of shorter strings is about as large as a batch of the engine."""

_ROWS_MIN = 65
"""DuckDB gathers the results of joins and filters into full vectors if they have fewer rows."""


def longest_value(tables: Sequence[Pages], parameters: Iterable[object]) -> int:
    """Return the bytes of a query's longest input, or 0 if none has `LONG_BYTES`."""
    sizes = [len(each) for each in parameters if isinstance(each, str | bytes)]
    for pages in tables:
        for column in (each for page in pages for each in page._columns):
            if column.strings.longest >= LONG_BYTES:
                sizes.append(int(column.strings.lengths.max(initial=0)))
    longest = max(sizes, default=0)
    return longest if longest >= LONG_BYTES else 0


def batch_rows(longest: int) -> int:
    """Return the rows of a batch in which each could have the longest value."""
    return max(BATCH_BYTES // longest, 1)


def in_small_batches(table: Any, longest: int) -> Any:
    """Return an Arrow table with the same rows, without copying them."""
    import pyarrow as pa

    # DuckDB reads the whole dictionary of a column for each batch.
    chunks = (
        chunk for column in table.columns if pa.types.is_dictionary(column.type) for chunk in column.chunks
    )
    n_rows = max(batch_rows(longest), _ROWS_MIN, *(len(each.dictionary) // 16 for each in chunks))
    return pa.Table.from_batches(table.to_batches(n_rows), table.schema)
