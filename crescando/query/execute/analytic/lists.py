"""Converts between stored arrays and DuckDB's lists, which it can aggregate into and unnest."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

from crescando.datatypes.array_literals import ELEMENTS_MAX, mapped, too_many
from crescando.datatypes.arrays import LAYOUTS
from crescando.engine.guard import BATCH_BYTES, claim_whole
from crescando.engine.statement.functions import Cause
from crescando.errors import PostgresError, ReadFailedError
from crescando.schema import DataType

TO_LIST, FROM_LIST, FROM_DISTINCT = OPERATORS = "unnest", "array_agg", "array_agg_distinct"
"""The operators of a `Callback` in which the type of the elements stands for a list of them."""

LIST_INPUTS = FROM_LIST, FROM_DISTINCT

_OBJECT_FACTOR = 16
"""As Python objects, short elements take up to this many times their stored size."""


def in_batches(convert: Callable[[Any], Any], array: Any) -> Any:
    """Apply a conversion to the rows of an Arrow array, a few long ones at a time."""
    import pyarrow as pa

    def parts(rows: Any) -> Iterator[Any]:
        n_bytes = _OBJECT_FACTOR * rows.nbytes
        if n_bytes > BATCH_BYTES and len(rows) > 1:
            yield from parts(rows[: len(rows) // 2])
            yield from parts(rows[len(rows) // 2 :])
        else:
            claim_whole(min(n_bytes, 2 * rows.nbytes + BATCH_BYTES))
            yield convert(rows)

    converted = list(parts(array))
    return converted[0] if len(converted) == 1 else pa.chunked_array(converted)


def to_lists(arrays: Any, kind: DataType, passed: DataType) -> Any:
    """Convert an Arrow array of stored arrays. DuckDB sees their elements as the type `passed`."""
    import pyarrow as pa

    return pa.array(mapped(LAYOUTS[kind].load, arrays.to_pylist()), pa.list_(passed.descriptor.arrow(pa)))


def from_lists(lists: Any, kind: DataType, read: Callable[[Any], list[Any]], *, is_distinct: bool) -> Any:
    """Convert an Arrow array of lists, given a function that converts elements to stored values."""
    import pyarrow as pa
    import pyarrow.compute as pc

    layout, lengths = LAYOUTS[kind], pc.list_value_length(lists).to_pylist()

    def distinct(array: list[Any]) -> list[Any]:
        keys = mapped(layout.canonical_element, array) if layout.canonical_element else array
        first: dict[Any, Any] = {}
        for key, each in zip(keys, array, strict=True):
            first.setdefault(key if key == key else "NaN", each)
        return list(first.values())

    try:
        if not is_distinct and any(each > ELEMENTS_MAX for each in lengths if each):
            raise too_many()
        elements = iter(read(pc.list_flatten(lists)) if any(lengths) else ())
        arrays = mapped(lambda length: list(islice(elements, length)), lengths)
        return pa.array(
            mapped(layout.store, mapped(distinct, arrays) if is_distinct else arrays), pa.binary()
        )
    except PostgresError as error:
        raise ReadFailedError(f"{Cause.of(error).message} in array_agg") from None
