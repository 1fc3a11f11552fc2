"""Helps a server to print large results without a Python object for each value."""

from typing import Any

import numpy as np

from crescando.client.data.answer import Answer
from crescando.compute import kernels
from crescando.compute.expressions.unpacked import decoded
from crescando.compute.statement.shape import Column
from crescando.roles.protocol.result_block import ResultBlock, TupleBlock


def stored_columns(answer: Answer, start: int, stop: int | None) -> tuple[Column, ...] | None:
    """Return a range of rows as columns, or None if it is empty or cheaper to read as Python values."""
    page = answer._page
    block, rows = page.block, range(page.start, page.stop)[start:stop]
    if type(block) is TupleBlock or not rows:
        return None
    # The reads by key that share a block also share its conversion.
    if not rows[1:] and (rows.start or type(block) is not ResultBlock or len(block) > 1):
        return None
    return block.slice(rows.start, rows.stop)


def has_tuples(answer: Answer) -> bool:
    """Return whether a result is held as tuples, so that `Answer.stored_rows` converts nothing."""
    return type(answer._page.block) is TupleBlock


def string_bytes_max(answer: Answer) -> int:
    """Return a bound on the stored size of a row's values of variable length."""
    return sum(int(each.strings.lengths.max(initial=0)) for each in answer._columns if each.type.is_textual)


def printed_decimals(answer: Answer) -> Any:
    """Return the only column, of wide decimals, as Arrow strings; None if that needs Python's decimals."""
    import pyarrow as pa

    (column,), compiled = answer._columns, kernels.compiled("decimals")
    strings = column.strings
    if not (compiled and len(strings) and len(column)):
        return None
    starts = strings.offsets[:-1].take(column.values, mode="clip").astype(np.int64)
    numbers = decoded(strings.heap, starts, strings.offsets[1:].take(column.values, mode="clip") - starts)
    if numbers.valid is not None:
        return None
    heap, offsets = map(pa.py_buffer, compiled.print_decimals(*numbers.for_kernels()))
    valid = None if column.valid is None else pa.py_buffer(np.packbits(column.valid, bitorder="little"))
    return pa.Array.from_buffers(pa.large_binary(), len(column), [valid, offsets, heap])
