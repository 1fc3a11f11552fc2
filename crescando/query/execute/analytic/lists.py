"""Converts between stored arrays and DuckDB's lists, which it can aggregate into and unnest."""

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from crescando.compute.expressions.distinct import equality_keys, factorise
from crescando.compute.expressions.values import empty
from crescando.compute.functions.array_packing import element_type, packed, unpacked_arrays
from crescando.compute.functions.equality import canonical_values
from crescando.compute.guard import BATCH_BYTES, claim_whole
from crescando.compute.statement.functions import Cause
from crescando.errors import ReadFailedError
from crescando.query.execute.analytic.exchange import array_of, combined, value_of
from crescando.schema import DataType

TO_LIST, FROM_LIST, FROM_DISTINCT = OPERATORS = "unnest", "array_agg", "array_agg_distinct"
"""The operators of a `Callback` in which the type of the elements stands for a list of them."""

LIST_INPUTS = FROM_LIST, FROM_DISTINCT

_WORK_FACTOR = 16
"""While they are converted, short elements take up to this many times their stored size."""


def in_batches(convert: Callable[[Any], Any], array: Any) -> Any:
    """Apply a conversion to the rows of an Arrow array, a few long ones at a time."""
    import pyarrow as pa

    def parts(rows: Any) -> Iterator[Any]:
        n_bytes = _WORK_FACTOR * rows.nbytes
        if n_bytes > BATCH_BYTES and len(rows) > 1:
            yield from parts(rows[: len(rows) // 2])
            yield from parts(rows[len(rows) // 2 :])
        else:
            claim_whole(min(n_bytes, 2 * rows.nbytes + BATCH_BYTES))
            yield convert(rows)

    converted = list(parts(array))
    return converted[0] if len(converted) == 1 else pa.chunked_array(converted)


def to_lists(arrays: Any, kind: DataType) -> Any:
    """Convert an Arrow array of stored arrays."""
    import pyarrow as pa

    value = value_of(arrays, kind)
    listed = unpacked_arrays(value)
    offsets = pa.array(np.append(0, listed.lengths.cumsum()), pa.int32())
    is_null = None if value.valid is None else pa.array(~value.valid)
    return pa.ListArray.from_arrays(offsets, array_of(listed.flattened()), mask=is_null)


def from_lists(lists: Any, kind: DataType, *, is_distinct: bool) -> Any:
    """Convert an Arrow array of lists to stored arrays of the type `kind`."""
    import pyarrow as pa

    listed, element = combined(lists), element_type(kind)
    lengths = listed.value_lengths().fill_null(0).to_numpy().astype(np.int64)
    elements = value_of(pa.chunked_array([listed.flatten()]), element) if lengths.any() else empty(element)
    if is_distinct:
        owners = np.arange(len(lengths)).repeat(lengths)
        firsts, _ = factorise([owners, *equality_keys(canonical_values(elements))])
        elements, lengths = (
            elements.take(np.sort(firsts)),
            np.bincount(owners[firsts], minlength=len(lengths)),
        )
    arrays = packed(elements, lengths, kind)
    if arrays.error is not None:
        raise ReadFailedError(f"{Cause(int(arrays.error[arrays.error > 0].min())).message} in array_agg")
    arrays.valid = listed.is_valid().to_numpy(zero_copy_only=False)
    return array_of(arrays)
