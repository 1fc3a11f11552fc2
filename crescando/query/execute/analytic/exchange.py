"""Converts between the engine's columns or values and the Arrow arrays that DuckDB reads and returns."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.arrow import column_from_arrow
from crescando.client.data.arrow_stored import stored_arrow
from crescando.compute.expressions.decimal128 import read_decimal128, to_decimal128, write_decimal128
from crescando.compute.expressions.unpacked import Unpacked, decoded
from crescando.compute.expressions.values import Value, from_column, to_column
from crescando.compute.guard import BATCH_BYTES, claim_whole
from crescando.compute.statement.shape import Column
from crescando.errors import ReadFailedError
from crescando.query.execute.analytic.extracts import KeptPages, Pages
from crescando.query.execute.analytic.long_values import LONG_BYTES
from crescando.schema import DIGITS_MAX, ColumnDef, DataType

_DICTIONARY_ROWS_MIN, _DICTIONARY_USES_MIN = 4096, 8
"""Strings are passed as a dictionary from this many rows, and this many rows per distinct string."""


def table_of(names: Sequence[str], pages: Pages) -> Any:
    """Return an input as an Arrow table. One that is kept is converted only once."""
    import pyarrow as pa

    known = pages.arrow if isinstance(pages, KeptPages) else []
    if known:
        return known[0].rename_columns(list(names))
    columns = zip(*(page._columns for page in pages), strict=True)
    converters = [_to_dictionary if _is_repetitive(each) else _to_array for each in columns]
    parts = []
    for page in pages:
        arrays = [convert(each) for convert, each in zip(converters, page._columns, strict=True)]
        parts.append(pa.Table.from_arrays(arrays, list(names)))
    table = parts[0] if len(parts) == 1 else pa.concat_tables(parts, promote_options="permissive")
    known[:] = [table]
    return table


def _is_repetitive(pages: Sequence[Column]) -> bool:
    n_rows = sum(map(len, pages))
    if not pages[0].type.is_textual or pages[0].type.precision:
        return False
    sizes = [len(each.strings) for each in pages]
    if not all(sizes):
        return False
    repeated_bytes = sum(
        [len(x) * x.strings.heap.size // len(x.strings) - x.strings.heap.size for x in pages]
    )
    is_long = repeated_bytes > max(BATCH_BYTES, LONG_BYTES * n_rows)
    return is_long or n_rows >= max(_DICTIONARY_ROWS_MIN, _DICTIONARY_USES_MIN * sum(sizes))


def _to_dictionary(column: Column) -> Any:
    import pyarrow as pa

    strings = Column(column.type, np.arange(len(column.strings), dtype=np.int32), None, column.strings)
    codes = pa.array(column.values, pa.int32(), mask=None if column.valid is None else ~column.valid)
    return pa.DictionaryArray.from_arrays(codes, _to_array(strings))


def _to_array(column: Column) -> Any:
    import pyarrow as pa

    if column.type.precision > DIGITS_MAX:
        return to_decimal128(pa, column)
    return stored_arrow(pa, Column(passed_as(column.type), column.values, column.valid, column.dictionary))


def array_of(value: Value) -> Any:
    """Return a value of full length and without errors as an array."""
    import pyarrow as pa

    if not isinstance(value, Unpacked):
        return _to_array(to_column(value))
    return write_decimal128(pa, value) if value.type.precision else _to_array(value.column())


def passed_as(kind: DataType) -> DataType:
    """Return the type with the same stored form in which DuckDB sees these values."""
    if kind.is_packed:
        return DataType.BYTES
    return DataType.TIMESTAMP_NTZ if kind.is_timestamp else kind


def combined(chunks: Any) -> Any:
    """Return a chunked array as an array."""
    return chunks.chunk(0) if chunks.num_chunks == 1 else chunks.combine_chunks()


def column_of(chunks: Any, kind: DataType) -> Column:
    """Return a chunked array as a column."""
    if kind.precision > DIGITS_MAX:
        return sized_decimals(chunks, kind).column()
    if kind.is_textual:
        claim_whole(chunks.get_total_buffer_size())
    column = column_from_arrow(combined(chunks), ColumnDef("result", passed_as(kind)))
    return Column(kind, column.values, column.valid, column.dictionary)


def value_of(chunks: Any, kind: DataType) -> Value:
    """Return a chunked array as a value. Wide decimals get no dictionary unless one is irregular."""
    if kind.precision > DIGITS_MAX:
        return sized_decimals(chunks, kind)
    if kind is VARDECIMAL and (numbers := _vardecimals(combined(chunks))):
        return numbers
    return from_column(column_of(chunks, kind))


def sized_decimals(chunks: Any, kind: DataType) -> Unpacked:
    """Like `value_of`, for a wide decimal with a precision."""
    if (numbers := read_decimal128(combined(chunks), kind)) is None:
        raise ReadFailedError(f"overflow: a result does not fit {kind.value}", sqlstate="22003")
    return numbers


def _vardecimals(array: Any) -> Unpacked | None:
    if array.null_count == len(array):
        return None
    _, offset_buffer, heap = array.buffers()
    offsets = np.frombuffer(offset_buffer, np.int64, len(array) + 1, 8 * array.offset)
    numbers = decoded(np.frombuffer(heap, np.uint8), offsets[:-1], offsets[1:] - offsets[:-1])
    if numbers.valid is not None:
        return None
    if array.null_count:
        numbers.valid = array.is_valid().to_numpy(zero_copy_only=False)
    return numbers
