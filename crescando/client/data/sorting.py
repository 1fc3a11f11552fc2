"""Sort the pages of a result on the client, without converting their values."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.data.arrow_stored import stored_arrow
from crescando.engine.columns.sort_keys import I64
from crescando.engine.statement.shape import Column
from crescando.expressions.values.columns import concatenate


def sorted_rows(pages: Sequence[Answer], n_keys: int) -> tuple[Answer, Answer]:
    """Sort rows whose first columns are the sort keys. Return those keys, and the other columns."""
    position, names = pages[0].position, pages[0].names
    paged = list(zip(*(page._columns for page in pages), strict=True))
    order = _ascending([concatenate(each) for each in paged[:n_keys]])
    columns = [_permuted(concatenate(each), order) for each in paged]
    return (
        Answer.of(position, names[:n_keys], columns[:n_keys]),
        Answer.of(position, names[n_keys:], columns[n_keys:]),
    )


def _ascending(keys: Sequence[Column]) -> I64:
    import pyarrow as pa
    import pyarrow.compute as pc

    if len(keys) == 1 and keys[0].valid is None and not keys[0].type.is_textual:
        return keys[0].values.argsort()  # NumPy is several times as fast.
    table = pa.table({str(at): stored_arrow(pa, each) for at, each in enumerate(keys)})
    descending: I64 = pc.sort_indices(table, [(name, "descending") for name in table.column_names]).to_numpy()
    return descending[::-1].astype("int64")  # NULL comes first.


def _permuted(column: Column, order: I64) -> Column:
    valid = None if column.valid is None else column.valid.take(order)
    return replace(column, values=column.values.take(order), valid=valid)
