"""Infers a table's schema from the dtypes or Python types of sample data, for ``create_table(like=...)``."""

from collections.abc import Sequence
from datetime import time, timedelta
from decimal import Decimal
from itertools import chain
from typing import Any

import numpy as np

from crescando.catalog.datatypes import BY_CLASS
from crescando.catalog.datatypes.arrays import array_type
from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.sources import normalise_column, sample_columns
from crescando.compute.statement.shape import Column
from crescando.errors import SpecError, TypeMismatchError
from crescando.expressions.values.columns import is_nan
from crescando.registry import Choice
from crescando.schema import DIGITS_MAX, ColumnDef, DataType, Partition, TableSchema, select_partition
from crescando.sql.constant import normalise, scale_of, type_of

_NUMPY: dict[str, DataType] = {
    **{kind.value: kind for kind in DataType if kind.is_number or kind is DataType.BOOL},
    "uint8": DataType.INT16,
    "uint16": DataType.INT32,
    "uint32": DataType.INT64,
    "uint64": DataType.INT64,
    "float16": DataType.FLOAT32,
}

_DECIMAL = DataType.decimal(DIGITS_MAX)

_PYTHON: dict[type, DataType | None] = {
    type(None): None,
    bool: DataType.BOOL,
    int: DataType.INT64,
    float: DataType.FLOAT64,
    Decimal: _DECIMAL,
    str: DataType.STRING,
    bytes: DataType.BYTES,
}

WIDE_SCALE = 9
"""Largest default scale of a decimal reduced to 18 digits, so that later values have room to grow."""


def schema_from(
    name: str,
    frame: object,
    *,
    partition_key: str | None = None,
    primary_key: str | Sequence[str] = (),
    partition: Partition | Choice | None = None,
) -> TableSchema:
    """Infer a `TableSchema` from a DataFrame or sample rows.

    Column types follow the data's dtypes, or the Python types in lists and object arrays; strings are
    never parsed. Unsigned integers map to the next wider signed type. Primary key columns are NOT NULL, and
    all others are nullable.

    Parameters
    ----------
    name : str
        The table name.
    frame : object
        A pandas, Polars or Spark DataFrame, an Arrow table or stream, a structured array, a dict of
        columns, or dict rows. Only the schema of a stream is read; other iterators are rejected.
    partition_key : str, optional
        The column that determines where a row is stored. Defaults to the first primary key column.
    primary_key : str or sequence of str, optional
        The columns that identify a row. Omit it for a table without a unique key.
    partition : HashPartition, RangePartition, str or callable, optional
        The partition function, or a partitioner's name, factory or `plugin`. Defaults to hashing.

    Raises
    ------
    SpecError
        If the resulting schema is invalid.
    TypeMismatchError
        If a column's type cannot be inferred or is not supported.
    """
    keys = (primary_key,) if isinstance(primary_key, str) else tuple(primary_key)
    if partition_key is None:
        if not keys:
            raise SpecError(
                "the table needs a partition key; pass partition_key='…', or primary_key='…' to use its "
                "first column"
            )
        partition_key = keys[0]
    raw = sample_columns(frame)
    columns = tuple(
        ColumnDef(column, infer_type(column, values), column not in keys) for column, values in raw.items()
    )
    schema = TableSchema(name, columns, partition_key, partition=select_partition(partition)).keyed_by(keys)
    schema.validate()
    return schema


def infer_type(name: str, values: Any) -> DataType:
    """Infer the type of a column in any supported container, or raise `TypeMismatchError`."""
    if isinstance(values, Column):
        return values.type
    values = normalise_column(name, values)
    if isinstance(values, list):
        return _from_objects(name, values)
    if isinstance(values, np.ndarray):
        return _from_dtype(name, values.dtype)
    return _from_arrow(name, values)


def _from_dtype(name: str, dtype: np.dtype[Any]) -> DataType:
    if dtype.kind in "UT":
        return DataType.STRING
    if dtype.kind == "M":
        return DataType.DATE if np.datetime_data(dtype)[0] in ("Y", "M", "W", "D") else DataType.TIMESTAMP
    if dtype.kind == "m":
        return BY_CLASS[timedelta]
    if dtype.name not in _NUMPY:
        raise _unsupported(name, dtype)
    return _NUMPY[dtype.name]


def _from_arrow(name: str, array: Any) -> DataType:
    from pyarrow import types

    kind = array.type
    if types.is_large_string(kind) or types.is_null(kind):
        return DataType.STRING
    if types.is_large_binary(kind):
        return DataType.BYTES
    if types.is_date(kind):
        return DataType.DATE
    if types.is_timestamp(kind):
        return DataType.TIMESTAMP_NTZ if kind.tz is None else DataType.TIMESTAMP
    if types.is_time(kind):
        return BY_CLASS[time]
    if types.is_duration(kind) or types.is_interval(kind):
        return BY_CLASS[timedelta]
    if types.is_large_list(kind) and not types.is_nested(kind.value_type):
        return array_type(infer_type(name, array.flatten()))
    if types.is_decimal(kind):
        precision = max(kind.precision, kind.scale)
        # Without values, nothing shows that fewer digits would suffice.
        most = PRECISION_MAX if array.null_count == len(array) else DIGITS_MAX
        if kind.scale >= 0 and precision <= most:
            return DataType.decimal(precision, kind.scale)
        return _reduced_decimal(array.drop_null().unique().to_pylist(), kind.scale)
    found = _NUMPY.get({"float": "float32", "double": "float64"}.get(str(kind), str(kind)))
    if found is None:
        raise _unsupported(name, kind)
    return found


def _unsupported(name: str, kind: object) -> TypeMismatchError:
    return TypeMismatchError(
        f"column {name!r}: no column type holds {kind}; convert it to numbers or strings, or drop it"
    )


def _from_objects(name: str, values: list[Any]) -> DataType:
    """Infer from Python values. Integers widen to floats or decimals; an all-NULL column is a string."""
    if not values:
        raise TypeMismatchError(
            f"column {name!r} has no values to infer a type from; add one, or declare it with ColumnDef"
        )
    classes = set(map(type, values))
    if classes <= _PYTHON.keys() and Decimal not in classes:
        kinds = {_PYTHON[each] for each in classes}
    else:
        # The class is not enough: a datetime may have a zone, and a NumPy scalar may be NaT.
        try:
            values = list(map(normalise, values))
            kinds = {_PYTHON.get(type(value)) or type_of(value) for value in values}
        except TypeMismatchError as error:
            raise TypeMismatchError.of_value(name, None, str(error), error.sqlstate) from error
        present = [each for each in values if each is not None and not is_nan(each)]
        if present and all(isinstance(each, tuple) for each in present):
            return array_type(_from_objects(name, [None, *chain.from_iterable(present)]))
    found = {kind for kind in kinds if kind is not None}
    if found == {DataType.INT64, DataType.FLOAT64}:
        return DataType.FLOAT64
    if len(found) > 1 and any(map(is_nan, values)):
        # DataFrame.to_dict() writes NaN for a missing value of any type.
        return _from_objects(name, [value for value in values if not is_nan(value)])
    if found - {DataType.INT64} == {_DECIMAL}:
        numbers = [Decimal(value) for value in values if value is not None]
        scale = max(map(scale_of, numbers))
        if scale + _whole_digits(numbers) <= DIGITS_MAX:
            return DataType.decimal(DIGITS_MAX, scale)
        return _reduced_decimal(numbers, scale)
    if len(found) > 1:
        seen = ", ".join(sorted(each.value for each in found))
        raise TypeMismatchError(f"column {name!r} mixes {seen}; convert its values to one type")
    return found.pop() if found else DataType.STRING


def _reduced_decimal(numbers: Sequence[Decimal], scale: int) -> DataType:
    """Return a decimal type that holds `numbers`, with 18 digits if possible, which is fastest."""
    whole = _whole_digits(numbers)
    fraction = max((len(f"{number:f}".partition(".")[2].rstrip("0")) for number in numbers), default=0)
    if whole + fraction > PRECISION_MAX:
        return VARDECIMAL
    if whole + fraction > DIGITS_MAX:
        return DataType.decimal(PRECISION_MAX, max(fraction, min(scale, PRECISION_MAX - whole)))
    return DataType.decimal(DIGITS_MAX, max(fraction, min(scale, WIDE_SCALE, DIGITS_MAX - whole)))


def _whole_digits(numbers: Sequence[Decimal]) -> int:
    return max([0, *(number.adjusted() + 1 for number in numbers if number)])
