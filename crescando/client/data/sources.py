"""Normalization of user data, shared by schema inference and every write.

`split_columns` turns any supported container into named columns. `normalise_column` reduces each
column to a Python list, a NumPy array or a plain Arrow array, so no other module needs to know
pandas, Polars or Arrow's encodings. Python and NumPy input does not import pyarrow: for a few rows
the conversion would cost more than the write.
"""

import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from contextlib import contextmanager
from copy import deepcopy
from typing import Any

import numpy as np

from crescando.client.data.answer import Answer
from crescando.errors import TypeMismatchError, counted
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.column_input import is_json
from crescando.sql.constant import is_list

_SCALARS = (int, str, float, bytes, bytearray, memoryview, Mapping)
_COPIES: dict[type, Any] = {
    bytearray: bytes,
    memoryview: bytes,
    list: deepcopy,
    dict: deepcopy,
    np.ndarray: np.copy,
}


class Ragged(list[Any]):
    """The values of a column, with None for the rows that omit it, which `is_omitted` marks."""

    def __init__(self, rows: list[dict[str, Any]], name: str) -> None:
        super().__init__([row.get(name) for row in rows])
        self.is_omitted = np.array([name not in row for row in rows])


def is_generated(column: ColumnDef) -> bool:
    """Return whether a row that omits a column gets a default, an identity value or a computed one."""
    return bool(column.default or column.identity or column.generated)


def split_columns(
    rows: Any, schema: TableSchema | None = None, *, fills_missing: bool = True
) -> Mapping[str, Any]:
    """Return the columns of `rows` by name. A stream or iterator is read to its end.

    `schema` names the fields of plain tuples. With `fills_missing`, a row may omit a column that other rows
    have. An unsupported container or an invalid column name raises `TypeMismatchError`.
    """
    if isinstance(rows, Mapping):
        is_default_row = not rows and schema is not None and any(map(is_generated, schema.columns))
        return _split_rows([rows], schema, True) if is_default_row else _split_mapping(rows, schema)
    if isinstance(rows, (list, tuple)):
        is_one_row = isinstance(rows, tuple) and not all(map(_is_row, rows if _nested(schema) else rows[:1]))
        return _split_rows([rows] if is_one_row else rows, schema, fills_missing)
    if isinstance(rows, np.ndarray):
        if rows.dtype.names is None:
            raise TypeMismatchError(
                f"an array of {rows.dtype} has no column names; pass a structured array or a dict of arrays"
            )
        return {name: rows[name] for name in rows.dtype.names}
    if _is_from(rows, "pandas", "DataFrame"):
        return _split_pandas(rows, schema)
    if _is_from(rows, "pandas", "Series") and len(rows) and not any(map(_is_row, rows)):
        raise TypeMismatchError(
            "rows cannot be a Series of values; use .to_dict() with nan_is_null=True for one row, "
            "or .to_frame() for one column"
        )
    if isinstance(rows, Answer):
        return _split_answer(rows, schema)
    if (columns := frame_columns(rows)) is not None:
        return _unique(columns)
    if isinstance(rows, (str, bytes)) or not isinstance(rows, Iterable):
        raise TypeMismatchError(
            f"rows cannot be of type {type(rows).__name__}; "
            "pass dicts, tuples, a dict of columns, a structured array, a DataFrame or an Arrow table"
        )
    return _split_rows(
        (_copy_row(row, index, schema) for index, row in enumerate(rows)), schema, fills_missing
    )


def sample_columns(rows: Any) -> Mapping[str, Any]:
    """Like `split_columns`, without consuming `rows`: the columns of a stream or Spark frame are empty."""
    if _is_from(rows, "pyspark", "DataFrame"):
        rows = rows.limit(0).toArrow()
    elif hasattr(rows, "__arrow_c_stream__") and not isinstance(rows, Sized):
        import pyarrow as pa

        with _conversion_errors(f"the {type(rows).__name__}", "pass a table or a stream of record batches"):
            # Exporting a one-shot stream can close it, so a declared schema comes first.
            declared = rows if hasattr(rows, "__arrow_c_schema__") else getattr(rows, "schema", None)
            if not hasattr(declared, "__arrow_c_schema__"):
                declared = pa.RecordBatchReader.from_stream(rows).schema
            return _unique((field.name, pa.nulls(0, field.type)) for field in pa.schema(declared))
    elif isinstance(rows, Iterator):
        raise TypeMismatchError(
            f"inferring a schema would consume the {type(rows).__name__}; "
            "collect it with list(rows) first, or pass a sample row"
        )
    return split_columns(rows)


def is_series(value: object) -> bool:
    """Return whether a value is one column of pandas, Polars or Arrow."""
    return (
        _is_from(value, "pandas", "Series", "Index", "ExtensionArray")
        or _is_from(value, "polars", "Series")
        or _is_from(value, "pyarrow", "Array", "ChunkedArray")
    )


def frame_columns(frame: Any) -> list[tuple[str, Any]] | None:
    """Return the names and columns of a frame or Arrow stream in order, without an index; otherwise None."""
    if _is_from(frame, "pandas", "DataFrame"):
        return [(str(name), series) for name, series in frame.items()]
    if _is_from(frame, "polars", "DataFrame"):
        return [(series.name, series) for series in frame.get_columns()]
    if isinstance(frame, Answer) or not _exports_arrow(frame):
        return None
    import pyarrow as pa

    with _conversion_errors(f"the {type(frame).__name__}", "pass a table or a stream of record batches"):
        # pa.table() would re-export a table, which crashes pyarrow 18 on some string views.
        table = frame if isinstance(frame, (pa.Table, pa.RecordBatch)) else pa.table(frame)
    return list(zip(table.column_names, table.columns, strict=True))


def normalise_column(name: str, values: Any, *, keeps_nan: bool = False) -> Any:
    """Return a column as a list, a one-dimensional NumPy array, or one unencoded Arrow array.

    The result may share memory with `values`. pandas' missing values become NULL, except that
    `keeps_nan` preserves NaN in its plain float dtypes.
    """
    if isinstance(values, list):
        return values
    if isinstance(values, np.ndarray):
        if values.ndim != 1:
            raise TypeMismatchError(f"column {name!r} must have one dimension, not {values.ndim}")
        return values.tolist() if values.dtype == object else values
    if _is_from(values, "pandas", "DataFrame"):
        raise TypeMismatchError(f"column {name!r} is a DataFrame; pass one of its columns")
    is_pandas = _is_from(values, "pandas", "Series", "Index", "ExtensionArray")
    if not is_pandas and not _exports_arrow(values):
        try:
            return list(values)
        except TypeError as error:
            raise TypeMismatchError(f"column {name!r} cannot be read: {error}; pass a list") from error
    with _conversion_errors(f"column {name!r}", "convert it to a supported type"):
        if is_pandas:
            values = _from_pandas(values, keeps_nan)
        elif _is_from(values, "polars", "Series"):
            # Arrow has no 128-bit integers, and Polars exports objects as their addresses.
            is_foreign = str(values.dtype) in ("Object", "Int128", "UInt128")
            values = values.to_list() if is_foreign else values.to_arrow()
        return values if isinstance(values, list) else _plain_arrow(values)


def _split_answer(answer: Answer, schema: TableSchema | None) -> Mapping[str, object]:
    from crescando.client.data.arrow_results import result_array

    columns = _unique(zip(answer.names, answer._columns, strict=True))
    kinds = {x.name: x.type for x in schema.columns} if schema else {x: y.type for x, y in columns.items()}
    # Arrow cannot hold every value of the types that have a string form.
    return {
        name: column
        if column.type.descriptor.parse and column.type is kinds.get(name)
        else result_array(name, column)
        for name, column in columns.items()
    }


def _arrays(schema: TableSchema | None) -> set[str]:
    return {each.name for each in schema.columns if each.type.descriptor.element} if schema else set()


def _nested(schema: TableSchema | None) -> set[str]:
    """Return the columns in which a list can be one value."""
    return _arrays(schema) | {each.name for each in schema.columns if is_json(each)} if schema else set()


def _is_one_row(rows: Mapping[str, Any], listed: list[str], schema: TableSchema | None) -> bool:
    """Return whether a dict is a row although its members `listed` hold lists."""
    listed = list(map(schema.column_meant_by, listed)) if schema else listed
    if len(listed) < len(rows):
        return _nested(schema).issuperset(listed)
    are_flat = (is_list(each) and not any(map(is_list, each)) for each in rows.values())
    return _arrays(schema).issuperset(listed) and all(are_flat)


def _split_mapping(rows: Mapping[Any, Any], schema: TableSchema | None) -> Mapping[str, object]:
    _check_names(rows)
    listed = [name for name, value in rows.items() if _is_columnar(value)]
    if not rows:
        raise TypeMismatchError("the row is empty")
    if not listed or _is_one_row(rows, listed, schema):
        return {name: [value] for name, value in rows.items()}
    if len(listed) < len(rows):
        single = next(name for name in rows if name not in listed)
        raise TypeMismatchError(
            f"column {listed[0]!r} holds a list and column {single!r} one value; "
            "pass either one row of values or lists of equal length"
        )
    return rows


def _is_row(value: object) -> bool:
    return isinstance(value, (Mapping, tuple, list))


def _is_columnar(value: object) -> bool:
    return hasattr(value, "__len__") and not isinstance(value, _SCALARS) and getattr(value, "ndim", 1) > 0


def _split_rows(
    source: Iterable[Any], schema: TableSchema | None, fills_missing: bool
) -> Mapping[str, object]:
    rows = [
        row if type(row) is dict else _row_as_dict(row, index, schema) for index, row in enumerate(source)
    ]
    if not rows:
        return {} if schema is None else {name: [] for name in schema.column_names}
    names: dict[str, object] = {}
    for row in rows:
        names.update(row)
    _check_names(names)
    columns = () if schema is None else schema.columns
    if not names:  # One column must carry the number of rows.
        return {each.name: Ragged(rows, each.name) for each in columns if is_generated(each)}
    if min(map(len, rows)) == len(names):
        return {name: [row[name] for row in rows] for name in names}
    ragged = {name: Ragged(rows, name) for name in names}
    required = {each.name for each in columns if not (each.nullable or is_generated(each))}
    for name, values in ragged.items():
        if not values.is_omitted.any():
            continue
        index = int(values.is_omitted.argmax())
        if not fills_missing:
            raise TypeMismatchError(
                f"row {index} omits column {name!r}, which other rows have; "
                "pass None for NULL, or upsert rows with different columns in separate calls"
            )
        if name in required:
            raise TypeMismatchError(
                f"column {name!r} is not nullable; row {index} omits it", sqlstate="23502", column=name
            )
    return ragged


def _row_as_dict(row: Any, index: int, schema: TableSchema | None) -> dict[str, Any]:
    """Return a row as a new dict."""
    if isinstance(row, (dict, Mapping)):
        return dict(row)
    if not isinstance(row, (tuple, list)):
        raise TypeMismatchError(
            f"row {index} has type {type(row).__name__}, not dict or tuple; pass rows, or one frame per call"
        )
    # Named tuples and Spark rows match by name, because their order need not be the table's.
    fields = getattr(row, "_fields", None) or getattr(row, "__fields__", None)
    if fields:
        return _unique(zip(fields, row, strict=True))
    if schema is None:
        raise TypeMismatchError(
            f"row {index} is a {type(row).__name__}, which has no column names; pass dicts"
        )
    if len(row) != len(schema.columns):
        raise TypeMismatchError(
            f"row {index} is a {type(row).__name__} of {counted(len(row), 'value')} and table "
            f"{schema.name!r} has {counted(len(schema.columns), 'column')}; "
            "pass one value per column, or a dict"
        )
    return {column.name: value for column, value in zip(schema.columns, row, strict=True)}


def _copy_row(row: object, index: int, schema: TableSchema | None) -> dict[str, Any]:
    """Copy a row of an iterator, which may reuse the row and its buffers for the next one."""
    named = _row_as_dict(row, index, schema)
    if _COPIES.keys().isdisjoint(map(type, named.values())):
        return named
    return {name: _COPIES[type(x)](x) if type(x) in _COPIES else x for name, x in named.items()}


def _split_pandas(frame: Any, schema: TableSchema | None) -> Mapping[str, object]:
    # read_csv(header=None) and pivots label columns with integers.
    columns = _unique(
        (str(name) if isinstance(name, (int, np.integer)) else name, series) for name, series in frame.items()
    )
    stored: Callable[[str], str] = str if schema is None else schema.column_meant_by
    taken = set(map(stored, columns)) if any(frame.index.names) else set()
    levels = _unique(
        (name, frame.index.get_level_values(level))
        for level, name in enumerate(frame.index.names)
        if name and isinstance(name, str) and stored(name) not in taken
        if schema is None or stored(name) in schema.column_names
    )
    return levels | columns


def _unique(pairs: Iterable[tuple[Any, object]]) -> dict[str, Any]:
    columns: dict[str, Any] = {}
    for name, values in pairs:
        if name in columns:
            raise TypeMismatchError(f"the input has two columns {name!r}; rename one")
        columns[name] = values
    _check_names(columns)
    return columns


def _check_names(names: Iterable[object]) -> None:
    for name in names:
        if not isinstance(name, str):
            raise TypeMismatchError(f"a column name must be a str, not {name!r}; rename the column")


def _from_pandas(values: Any, keeps_nan: bool) -> Any:
    """Return a Series, Index or extension array as an Arrow array, or as a list if it holds objects."""
    import pandas as pd
    import pyarrow as pa

    array = getattr(values, "array", values)
    if isinstance(array, pd.Categorical):
        categories, codes = _from_pandas(array.categories, keeps_nan), array.codes
        if isinstance(categories, list):
            if array.categories.inferred_type != "string":
                return [None if code < 0 else categories[code] for code in codes.tolist()]
            categories = pa.array(categories, pa.large_string())
        return categories.take(pa.array(codes, mask=codes < 0))
    if isinstance(array.dtype, pd.DatetimeTZDtype):
        return pa.array(array.tz_convert("UTC"))  # Arrow cannot name every zone.
    if hasattr(array, "__arrow_array__"):
        return pa.array(array)
    plain = np.asarray(array)
    if plain.dtype.kind in "biufmM":
        return pa.array(plain.astype(plain.dtype.newbyteorder("="), copy=False), from_pandas=not keeps_nan)
    # Arrow's inference would coerce mixed objects, for example a datetime among dates to its day.
    missing = pd.isna(plain)
    return (np.where(missing, np.array(None), plain) if missing.any() else plain).tolist()


def _plain_arrow(values: Any) -> Any:
    """Return Arrow data as one array without chunks, encodings or views; UUIDs become a list."""
    import pyarrow as pa

    if hasattr(values, "__arrow_c_array__"):
        chunks = [values if isinstance(values, pa.Array) else pa.array(values)]
    else:
        chunked = values if isinstance(values, pa.ChunkedArray) else pa.chunked_array(values)
        chunks = chunked.chunks or [pa.nulls(0, chunked.type)]
    chunks = [_decoded(chunk) for chunk in chunks]
    array = chunks[0] if len(chunks) == 1 else pa.concat_arrays(chunks)
    if getattr(array.type, "extension_name", None) == "arrow.uuid":
        uuids = [None if each is None else uuid.UUID(bytes=each) for each in array.storage.to_pylist()]
        return uuids or pa.nulls(0)
    return array


def _decoded(array: Any) -> Any:
    import pyarrow as pa

    kind, types = array.type, pa.types
    if types.is_dictionary(kind):
        return _decoded(array.dictionary).take(array.indices)
    if types.is_run_end_encoded(kind):
        rows = np.arange(array.offset, array.offset + len(array))
        return _decoded(array.values).take(np.searchsorted(array.run_ends.to_numpy(), rows, side="right"))
    # 64-bit offsets, because decoded or concatenated strings can exceed 2 GiB.
    if types.is_string(kind) or types.is_string_view(kind):
        return array.cast(pa.large_string())
    if types.is_binary(kind) or types.is_binary_view(kind) or types.is_fixed_size_binary(kind):
        return array.cast(pa.large_binary())
    if types.is_list(kind) or types.is_fixed_size_list(kind):
        return array.cast(pa.large_list(kind.value_type))
    if types.is_float16(kind):
        return array.cast(pa.float32())
    match getattr(kind, "extension_name", None):
        case "arrow.json":
            return _decoded(array.storage)
        case "arrow.opaque" if types.is_large_string(kind.storage_type):
            return array.storage
        case "arrow.bool8":
            return array.storage.cast(pa.bool_())
    return array


@contextmanager
def _conversion_errors(what: str, fix: str) -> Iterator[None]:
    """Report a conversion error of another library as a `TypeMismatchError`."""
    try:
        yield
    except TypeMismatchError:
        raise
    except (TypeError, ValueError, NotImplementedError, OverflowError, IndexError) as error:
        raise TypeMismatchError(f"{what} cannot be read: {error}; {fix}") from error


def _exports_arrow(value: object) -> bool:
    return hasattr(value, "__arrow_c_stream__") or hasattr(value, "__arrow_c_array__")


def _is_from(value: object, package: str, *names: str) -> bool:
    """Recognize a package's class without importing the package."""
    return any(
        kind.__name__ in names and kind.__module__.partition(".")[0] == package
        for kind in type(value).__mro__
    )
