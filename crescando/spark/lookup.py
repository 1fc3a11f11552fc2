"""Lookups, which add the matching rows of a table to a DataFrame.

Spark performs no join, and only matching rows leave the cluster; see `client.matching`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from crescando.client.matching import Matcher
from crescando.errors import StatementError, TypeMismatchError
from crescando.roles.protocol.requests import Isolation
from crescando.schema import TableSchema
from crescando.spark import versions
from crescando.spark.arrow import arrow_rows, arrow_schema
from crescando.spark.connections import connected
from crescando.spark.options import CLIENT, ReadOptions, read_options
from crescando.spark.snapshots import fetch_schema
from crescando.spark.types import (
    columns_of,
    data_type,
    fits,
    is_checked_by_value,
    is_untyped,
    numbered,
    resolve,
    spark_schema,
)

if TYPE_CHECKING:
    from pyspark.sql import DataFrame
    from pyspark.sql.types import StructType

BATCH_ROWS, BATCH_BYTES = 1 << 16, 32 << 20
"""A task collects this much input for one scan, and returns at most as many rows at once."""


def lookup(
    df: DataFrame,
    table: str,
    on: str | Iterable[str] | Mapping[str, str],
    *,
    columns: Iterable[str] | Mapping[str, str] | None = None,
    url: str | None = None,
    tls: Path | str | None = None,
    client: str = CLIENT,
    isolation: Isolation = "snapshot",
    timeout_s: float | None = None,
) -> DataFrame:
    """Add columns of a table to a DataFrame, matching rows by any columns, as a left join does.

    A row is repeated for each match, and the order within partitions is preserved. A key that is
    missing, NULL or invalid for its column's type yields NULLs.

    Parameters
    ----------
    df : DataFrame
        The rows that supply the keys.
    table : str
        The table to read.
    on : str, iterable of str, or mapping
        The key columns: names common to both sides, or ``{DataFrame column: table column}``.
    columns : iterable of str, or mapping, optional
        The table columns to add, or ``{column: new name}``. Defaults to all but those in ``on``.
    url, tls, client
        As for `load`.
    isolation : str
        The isolation level of each query; see `Table.select`. Keys are looked up as Spark
        processes them, so the result is not a single snapshot.
    timeout_s : float, optional
        The timeout for the queries of a batch, in seconds.

    Returns
    -------
    DataFrame
        The columns of ``df``, followed by the added columns.

    Raises
    ------
    TypeMismatchError
        If a key has an incompatible type, or an added column's name already exists in ``df``.
    UnknownColumnError
        If a column does not exist.
    """
    from pyspark.sql.types import StructField, StructType

    options = read_options({"url": url, "tls": tls, "client": client, "table": table, "timeout_s": timeout_s})
    schema = _table_schema(options)
    pairs = _pairs(on)
    keys = _keys(schema, pairs.values())
    positions = [_position(df.schema, name) for name in pairs]
    for position, key in zip(positions, keys, strict=True):
        _check_key(df.columns[position], df.schema[position].dataType, schema, key)
    names = _names(df.columns, schema, keys, columns)
    found = spark_schema(schema, names)
    added = [StructField(f"added{index}", each.dataType, True) for index, each in enumerate(found.fields)]
    fields = arrow_schema(StructType(added))
    finder = _Finder(options, Matcher(keys, tuple(names), isolation, options.timeout_s), fields)
    task = partial(_lookup_task, finder, positions)
    # Columns are identified by position, since those of a join can share a name.
    source = numbered(df)
    return source.mapInArrow(task, StructType([*source.schema.fields, *added])).toDF(
        *df.columns, *names.values()
    )


def lookup_udf(
    table: str,
    on: str | Iterable[str],
    *,
    columns: str | Iterable[str] | Mapping[str, str] | None = None,
    url: str | None = None,
    tls: Path | str | None = None,
    client: str = CLIENT,
    isolation: Isolation = "snapshot",
    timeout_s: float | None = None,
) -> Any:
    """Return an Arrow UDF that looks up its arguments in a table. It requires Spark 4.1.

    Call it in ``withColumn`` or ``select``, or pass it to ``spark.udf.register`` for SQL.

    Parameters
    ----------
    table : str
        The table to read.
    on : str or iterable of str
        The table's columns that the arguments must equal, in their order.
    columns : str, iterable of str, or mapping, optional
        As for `lookup`. A match is a struct of these columns, or a plain value if this is a string.
    url, tls, client, isolation, timeout_s
        As for `lookup`.

    Returns
    -------
    UserDefinedFunction
        If ``on`` includes the primary key, it returns the match or NULL. Otherwise it returns an array
        of all matches, which may be empty.
    """
    versions.require(versions.SOURCE_SINCE, "lookup_udf", "crescando.spark.lookup")
    from pyspark.sql.pandas.functions import arrow_udf
    from pyspark.sql.types import ArrayType, StructType

    options = read_options({"url": url, "tls": tls, "client": client, "table": table, "timeout_s": timeout_s})
    schema = _table_schema(options)
    keys = _keys(schema, _pairs(on).values())
    names, struct = _names([], schema, keys, columns), StructType()
    for name, field in zip(names.values(), spark_schema(schema, names), strict=True):
        struct.add(name, field.dataType)
    finder = _Finder(options, Matcher(keys, tuple(names), isolation, options.timeout_s), arrow_schema(struct))
    is_struct = not isinstance(columns, str)
    is_unique = bool(schema.unique_key) and set(schema.unique_key) <= set(keys)
    match = struct if is_struct else struct[0].dataType
    task = partial(_udf_task, finder, schema, is_struct=is_struct, is_unique=is_unique)
    # Spark would interpret the annotations of a function.
    return arrow_udf(lambda *arrays: task(arrays), match if is_unique else ArrayType(match))  # type: ignore[call-overload]


def _table_schema(options: ReadOptions) -> TableSchema:
    schema = fetch_schema(options)
    if schema.view:
        raise StatementError(f"{schema.name!r} is a view: read it and join in Spark", sqlstate="42809")
    return schema


def _pairs(names: str | Iterable[str] | Mapping[str, str]) -> dict[str, str]:
    if isinstance(names, Mapping):
        return dict(names)
    return {name: name for name in ([names] if isinstance(names, str) else names)}


def _keys(table: TableSchema, names: Iterable[str]) -> tuple[str, ...]:
    if not (keys := columns_of(table, names, "on")):
        raise TypeMismatchError(f"a lookup in table {table.name!r} needs a column to match: list it in on")
    return keys


def _position(frame: StructType, name: str) -> int:
    names = frame.fieldNames()
    name = resolve(name, names, "the DataFrame")
    if names.count(name) > 1:
        raise TypeMismatchError(f"the DataFrame has two columns {name!r}; rename the one that is not the key")
    return names.index(name)


def _check_key(name: str, spark_kind: Any, table: TableSchema, column: str) -> None:
    if is_untyped(spark_kind):
        return
    kind, wanted = data_type(spark_kind, name), table.column(column).type
    if not (
        fits(kind, wanted)
        or (not wanted.is_number and is_checked_by_value(kind, wanted))
        or (kind.precision and wanted.precision)
        or (kind.is_number and kind.descriptor.family == wanted.descriptor.family)
    ):
        raise TypeMismatchError(
            f"DataFrame column {name!r} is {kind.value}, but key column {column!r} of "
            f"table {table.name!r} is {wanted.value}: cast it"
        )


def _names(
    existing: Sequence[str],
    table: TableSchema,
    keys: Sequence[str],
    columns: Iterable[str] | Mapping[str, str] | None,
) -> dict[str, str]:
    """Map each table column to look up to its name in the result."""
    names = _pairs([name for name in table.column_names if name not in keys] if columns is None else columns)
    if not names:
        raise TypeMismatchError(
            f"no columns to look up in table {table.name!r}: list at least one in columns"
        )
    names = dict(zip(columns_of(table, names), names.values(), strict=True))
    taken = [name.lower() for name in existing]
    for column, df_name in names.items():
        if df_name.lower() in taken:
            raise TypeMismatchError(
                f"the DataFrame already has a column {df_name!r}: rename it, as in "
                f"columns={{{column!r}: 'their_{column}'}}"
            )
        taken.append(df_name.lower())
    return names


class _Finder(NamedTuple):
    """What a task needs for a lookup. `fields` is the pyarrow schema of a match."""

    options: ReadOptions
    matcher: Matcher
    fields: Any

    def find(self, arrays: Sequence[Any]) -> tuple[Any, Any, Any]:
        """Like `Matcher.find`, with keys and rows in Arrow."""
        options = self.options
        with connected(options.target, options.timeout_s) as store:
            table = store.table_nowait(options.table).result(options.timeout_s)
            rows, starts, counts = self.matcher.find(table, list(map(_values, arrays)))
        return arrow_rows(rows.columns.values(), self.fields), starts, counts


def _values(array: Any) -> list[Any]:
    """Return a key column as Python values, with timestamps in UTC regardless of the session's time zone."""
    import pyarrow as pa

    if pa.types.is_timestamp(array.type) and array.type.tz is not None:
        array = array.cast(pa.timestamp("us", "UTC"))
    return list(array.to_pylist())


def _lookup_task(finder: _Finder, positions: Sequence[int], batches: Iterable[Any]) -> Iterator[Any]:
    """The ``mapInArrow`` task: append the looked-up columns to each row, once for each match."""
    import pyarrow as pa

    for given in _collected(batches):
        found, starts, counts = finder.find([given.column(each) for each in positions])
        bounds = np.append(0, np.cumsum(np.maximum(counts, 1)))
        schema = pa.schema([*given.schema, *found.schema])
        for first in range(0, bounds[-1], BATCH_ROWS):
            outputs = np.arange(first, min(first + BATCH_ROWS, bounds[-1]))
            inputs = np.searchsorted(bounds, outputs, "right") - 1
            matches = pa.array(starts[inputs] + outputs - bounds[inputs], mask=counts[inputs] == 0)
            columns = [*given.take(inputs).columns, *found.take(matches).columns]
            yield from pa.Table.from_arrays(columns, schema=schema).to_batches()


def _collected(batches: Iterable[Any]) -> Iterator[Any]:
    """Combine record batches into pyarrow Tables, since each costs a scan."""
    import pyarrow as pa

    held, n_rows, n_bytes = [], 0, 0
    for batch in batches:
        held.append(batch)
        n_rows, n_bytes = n_rows + batch.num_rows, n_bytes + batch.nbytes
        if n_rows >= BATCH_ROWS or n_bytes >= BATCH_BYTES:
            yield pa.Table.from_batches(held)
            held, n_rows, n_bytes = [], 0, 0
    if n_rows:
        yield pa.Table.from_batches(held)


def _udf_task(
    finder: _Finder, table: TableSchema, arrays: Sequence[Any], *, is_struct: bool, is_unique: bool
) -> Any:
    import pyarrow as pa
    from pyspark.sql.pandas.types import from_arrow_type

    keys = finder.matcher.keys
    if len(arrays) != len(keys):
        raise TypeMismatchError(
            f"the lookup in table {table.name!r} needs one argument for each of {', '.join(keys)}, "
            f"but got {len(arrays)}"
        )
    for number, (array, key) in enumerate(zip(arrays, keys, strict=True), 1):
        _check_key(f"argument {number}", from_arrow_type(array.type, prefer_timestamp_ntz=True), table, key)
    found, starts, counts = finder.find(arrays)
    columns = [each.combine_chunks() for each in found.columns]
    values = pa.StructArray.from_arrays(columns, fields=list(found.schema)) if is_struct else columns[0]
    if is_unique:
        return values.take(pa.array(starts, mask=counts == 0))
    bounds = np.append(0, np.cumsum(counts))
    matches = np.repeat(starts - bounds[:-1], counts) + np.arange(bounds[-1])
    return pa.ListArray.from_arrays(pa.array(bounds, pa.int32()), values.take(matches))
