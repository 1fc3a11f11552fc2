"""Sort the columns of a large result in the client, without converting their values."""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.compute.columns.radix import SortKey, radix_order
from crescando.compute.columns.sort_keys import I64
from crescando.compute.guard import claim_whole
from crescando.compute.statement.shape import Column
from crescando.expressions.values.columns import concatenate


def sort_order(keys: Sequence[tuple[Column, bool]], start: int, stop: int) -> I64:
    """Return the rows at the positions ``start:stop`` in the order of (column, is_descending) pairs."""
    converted = (
        SortKey(x.values, x.valid, x.strings if x.type.is_textual else None, is_descending)
        for x, is_descending in keys
    )
    return radix_order(converted, len(keys[0][0]), start, stop)[start:stop]


def permuted(column: Column, rows: I64) -> Column:
    """Return some rows of a column, which share its dictionary."""
    claim_whole(len(rows) * (column.values.itemsize + 1))
    valid = None if column.valid is None else column.valid.take(rows)
    return replace(column, values=column.values.take(rows), valid=valid)


def sorted_rows(pages: Sequence[Answer], n_keys: int) -> tuple[Answer, Answer]:
    """Sort rows whose first columns are the sort keys. Return those keys, and the other columns."""
    position, names = pages[0].position, pages[0].names
    paged = list(zip(*(page._columns for page in pages), strict=True))
    order = sort_order([(concatenate(each), False) for each in paged[:n_keys]], 0, sum(map(len, pages)))
    columns = [permuted(concatenate(each), order) for each in paged]
    return (
        Answer.of(position, names[:n_keys], columns[:n_keys]),
        Answer.of(position, names[n_keys:], columns[n_keys:]),
    )
