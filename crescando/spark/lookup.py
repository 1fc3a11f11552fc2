"""Primary key lookups that add a table's columns to a DataFrame.

Each task submits its keys as batches of point queries, which share scans. Spark performs no join,
and only matching rows leave the cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import partial, reduce
from pathlib import Path
from typing import TYPE_CHECKING, Any

from crescando.errors import TypeMismatchError
from crescando.expressions.expression import Expr, col, param
from crescando.expressions.values.columns import column_from_list
from crescando.protocol.requests import Isolation
from crescando.schema import TableSchema
from crescando.spark.connections import ConnectionInfo, connected
from crescando.spark.options import CLIENT, read_options
from crescando.spark.reading import arrow_rows, arrow_schema, fetch_schema
from crescando.spark.types import (
    column_of,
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

Key = tuple[Any, ...]

WINDOW = 8192
"""Maximum queries in flight per task; far more than are needed to fill a shared scan."""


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
    """Add columns of a table to a DataFrame, matching rows by the table's primary key.

    Row order within partitions is preserved. A key that is missing, NULL or invalid for the key
    column's type yields NULLs, as in a left join.

    Parameters
    ----------
    df : DataFrame
        The rows that supply the keys.
    table : str
        The table to read.
    on : str, iterable of str, or mapping
        The key columns: names common to both sides, or ``{DataFrame column: key column}``.
    columns : iterable of str, or mapping, optional
        The table columns to add, or ``{column: new name}``. Defaults to all non-key columns.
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
        If ``on`` is not the primary key, a key has an incompatible type, or an added
        column's name already exists in ``df``.
    UnknownColumnError
        If a column does not exist.
    """
    from pyspark.sql.types import StructField, StructType

    options = read_options(
        {
            "url": url,
            "tls": tls,
            "client": client,
            "table": table,
            "timeout_s": timeout_s,
        }
    )
    schema = fetch_schema(options)
    keys = _keys(df.schema, schema, on)
    names = _names(df.schema, schema, columns)
    found = spark_schema(schema, names)
    added = [StructField(f"added{index}", each.dataType, True) for index, each in enumerate(found.fields)]
    task = partial(
        _lookup_task,
        options.target,
        table,
        keys,
        tuple(names),
        StructType(added),
        isolation,
        options.timeout_s,
    )
    # Columns are identified by position, since those of a join can share a name.
    source = numbered(df)
    return source.mapInArrow(task, StructType([*source.schema.fields, *added])).toDF(
        *df.columns, *names.values()
    )


def _keys(
    frame: StructType, table: TableSchema, on: str | Iterable[str] | Mapping[str, str]
) -> tuple[tuple[int, str], ...]:
    """Validate `on` and return ``(DataFrame position, key column)`` pairs in primary key order."""
    if isinstance(on, str):
        pairs = {on: on}
    elif isinstance(on, Mapping):
        pairs = dict(on)
    else:
        pairs = {name: name for name in on}
    names = frame.fieldNames()
    pairs = {
        resolve(df_name, names, "the DataFrame"): column_of(table, column).name
        for df_name, column in pairs.items()
    }
    if sorted(pairs.values()) != sorted(table.primary_key):
        wanted = ", ".join(table.primary_key) or "none defined"
        raise TypeMismatchError(
            f"lookup must match by the primary key of table {table.name!r} ({wanted}), not by "
            f"{', '.join(pairs.values()) or 'an empty key'}; join with extract() instead"
        )
    df_names = {column: df_name for df_name, column in pairs.items()}
    for column in table.primary_key:
        if names.count(df_names[column]) > 1:
            raise TypeMismatchError(
                f"the DataFrame has two columns {df_names[column]!r}; rename the one that is not the key"
            )
        spark_kind = frame[df_names[column]].dataType
        if is_untyped(spark_kind):
            continue
        kind = data_type(spark_kind, df_names[column])
        wanted_kind = table.column(column).type
        if not (
            fits(kind, wanted_kind)
            or (not wanted_kind.is_number and is_checked_by_value(kind, wanted_kind))
            or (kind.precision and wanted_kind.precision)
            or (kind.is_number and kind.descriptor.family == wanted_kind.descriptor.family)
        ):
            raise TypeMismatchError(
                f"DataFrame column {df_names[column]!r} is {kind.value}, but key column {column!r} of "
                f"table {table.name!r} is {wanted_kind.value}: cast it"
            )
    return tuple((names.index(df_names[column]), column) for column in table.primary_key)


def _names(
    frame: StructType, table: TableSchema, columns: Iterable[str] | Mapping[str, str] | None
) -> dict[str, str]:
    """Map each table column to look up to its name in the result."""
    if columns is None:
        names = {name: name for name in table.column_names if name not in table.primary_key}
    elif isinstance(columns, Mapping):
        names = dict(columns)
    else:
        names = {name: name for name in ([columns] if isinstance(columns, str) else columns)}
    if not names:
        raise TypeMismatchError(
            f"no columns to look up in table {table.name!r}: list at least one in columns"
        )
    names = dict(zip(columns_of(table, names), names.values(), strict=True))
    taken = [name.lower() for name in frame.fieldNames()]
    for column, df_name in names.items():
        if df_name.lower() in taken:
            raise TypeMismatchError(
                f"the DataFrame already has a column {df_name!r}: rename it, as in "
                f"columns={{{column!r}: 'their_{column}'}}"
            )
        taken.append(df_name.lower())
    return names


def _lookup_task(
    target: ConnectionInfo,
    table: str,
    keys: tuple[tuple[int, str], ...],
    columns: tuple[str, ...],
    added: StructType,
    isolation: Isolation,
    timeout_s: float | None,
    batches: Iterable[Any],
) -> Iterator[Any]:
    """The ``mapInArrow`` task: append the looked-up columns to each record batch."""
    import pyarrow as pa

    types = arrow_schema(added)
    with connected(target, timeout_s) as store:
        tests: list[Expr] = [col(column) == param(number) for number, (_, column) in enumerate(keys)]
        where = reduce(lambda left, right: left & right, tests)
        source = store.table_nowait(table).result(timeout_s)
        statement = source.prepare_select([col(name) for name in columns], where, isolation=isolation)
        for batch in batches:
            wanted = list(zip(*(_values(pa, batch.column(index)) for index, _ in keys), strict=True))
            rows = _rows(statement, wanted, timeout_s)
            appended = [pa.nulls(len(wanted), field.type) for field in types]
            if rows:
                numbers = {key: number for number, key in enumerate(rows)}
                values = zip(*rows.values(), strict=True)
                found = arrow_rows(map(column_from_list, values, map(source.schema.column, columns)), types)
                indices = pa.array(map(numbers.get, wanted), pa.int64())
                appended = [each.combine_chunks().take(indices) for each in found.columns]
            yield pa.RecordBatch.from_arrays(
                [*batch.columns, *appended], schema=pa.schema([*batch.schema, *types])
            )


def _values(pa: Any, column: Any) -> list[Any]:
    """Return a key column as Python values, with timestamps in UTC regardless of the session's time zone."""
    if pa.types.is_timestamp(column.type) and column.type.tz is not None:
        column = column.cast(pa.timestamp("us", "UTC"))
    return [tuple(each) if isinstance(each, list) else each for each in column.to_pylist()]


def _rows(statement: Any, wanted: list[Key], timeout_s: float | None) -> dict[Key, tuple[Any, ...]]:
    """Query each distinct non-NULL key, and return the rows found by key."""
    distinct = [key for key in dict.fromkeys(wanted) if None not in key]
    found: dict[Key, tuple[Any, ...]] = {}
    for start in range(0, len(distinct), WINDOW):
        window = distinct[start : start + WINDOW]
        try:
            handles = statement.many(window)
        except TypeMismatchError:
            window = [key for key in window if _is_valid(statement, key)]
            handles = statement.many(window)
        for key, handle in zip(window, handles, strict=True):
            for row in handle.result(timeout_s):
                found[key] = row
    return found


def _is_valid(statement: Any, key: Key) -> bool:
    """Return whether a key is a value of the key columns' types; no row can have any other."""
    try:
        statement.bind(key)
    except TypeMismatchError:
        return False
    return True
