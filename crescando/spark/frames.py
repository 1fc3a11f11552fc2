"""Load, extract and update functions for Spark 3.5 and later.

They are built on ``mapInArrow`` and accept batch DataFrames, including those of ``foreachBatch``.
Each load task returns its receipt as a row, so the driver sees exactly one attempt per partition.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from crescando.client.bulk.tickets import LoadOutcome, LoadTicket
from crescando.errors import CrescandoError, PluginError, SpecError
from crescando.expressions.expression import Expr
from crescando.registry import Choice, Factory, select
from crescando.schema import CustomPartition, Partition, select_partition
from crescando.spark.arrow import arrow_schema
from crescando.spark.connections import ConnectionInfo
from crescando.spark.options import (
    CLIENT,
    LOAD_LEASE_S,
    read_options,
    write_options,
)
from crescando.spark.predicates.resolution import resolve_predicate
from crescando.spark.predicates.sessions import session_of
from crescando.spark.reruns import varying_inputs
from crescando.spark.selection import Selection
from crescando.spark.snapshots import take_snapshot
from crescando.spark.sources import AnyPartition, source_of
from crescando.spark.types import numbered, spark_schema
from crescando.spark.writing import TaskResult, abort, begin, commit, kept_alive, replaced_rows, stage

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

_RECEIPTS = "partition int, receipt binary, fault string"


def load(
    df: DataFrame,
    table: str,
    *,
    url: str | None = None,
    tls: Path | str | None = None,
    client: str = CLIENT,
    write: str = "insert",
    rule: str | None = None,
    columns: Iterable[str] | None = None,
    job: str | None = None,
    epoch: int | None = None,
    may_differ: str | None = None,
    confirm_overwrite: str | None = None,
    replace_where: str | None = None,
    create_table: bool | None = None,
    primary_key: str | Iterable[str] | None = None,
    partition_key: str | None = None,
    partition: Partition | Choice | None = None,
    add_columns: bool = False,
    ignore_nulls: bool = False,
    lease_s: float = LOAD_LEASE_S,
    timeout_s: float | None = None,
) -> LoadOutcome:
    """Write a DataFrame to a table atomically: all rows become visible at one log position.

    Parameters
    ----------
    df : DataFrame
        The rows to write.
    table : str
        The target table.
    url, tls, client
        As for `crescando.connect`. ``tls`` is a path that is valid on every host, or the name of a
        file shipped with ``--files``. ``url`` and ``tls`` default to the driver's
        ``CRESCANDO_URL`` and ``CRESCANDO_TLS``.
    write : str
        ``insert``, ``upsert``, ``update``, ``delete`` (by primary key) or ``overwrite``.
    rule : str, optional
        How an insert handles an existing key: ``fail`` (the default), ``keep`` or ``replace``.
    columns : iterable of str, optional
        The columns to write, if the DataFrame has only some of the table's columns.
    job : str, optional
        An idempotency key: a repeat of a committed write is skipped, and another write is refused.
    epoch : int, optional
        An increasing sequence number within ``job``, such as the ``foreachBatch`` batch ID.
    may_differ : str, optional
        What may differ in a repeat: ``nothing``, ``timestamps`` or ``rows``. By default, only columns outside
        the key that derive from the clock, random values or the store may differ.
    confirm_overwrite : str, optional
        Must equal ``table`` when ``write`` is ``overwrite``, unless ``replace_where`` is given.
    replace_where : str, optional
        Overwrite only the rows that ``where`` would select with this predicate. Every row of the
        DataFrame must match it.
    create_table : bool, optional
        Create the table from the DataFrame's schema if it does not exist.
    primary_key, partition_key, partition
        The keys and the partitioner of the new table, as for `table_schema`.
    add_columns : bool
        First add the DataFrame's new columns to the table. They remain, as NULL, if the load fails.
    ignore_nulls : bool
        In an upsert, keep the stored value wherever the DataFrame has NULL.
    lease_s : float
        Staged rows are discarded after this many seconds without contact from the driver or its tasks.
    timeout_s : float, optional
        The timeout for each step, in seconds.

    Returns
    -------
    LoadOutcome
        The row counts, and whether the load repeated a committed job.

    Raises
    ------
    CrescandoError
        If the load fails. The table is unchanged unless the error reports an unknown outcome.
    """
    if replace_where is not None and write == "insert":
        write = "overwrite"
    options = write_options(
        {
            **_common_options(url, tls, client, table, columns),
            "write": write,
            "rule": rule,
            "job": job,
            "may_differ": may_differ,
            "confirm_overwrite": confirm_overwrite,
            "replace_where": replace_where,
            "create_table": create_table,
            "primary_key": [primary_key] if isinstance(primary_key, str) else primary_key,
            "partition_key": partition_key,
            "partition": partition,
            "add_columns": add_columns,
            "ignore_nulls": ignore_nulls,
            "lease_s": lease_s,
            "timeout_s": timeout_s,
        },
        overwrites=write == "overwrite",
    )
    if options.replace_where:
        replaced = replaced_rows(options, df.schema, session_of(df.sparkSession))
        options = replace(options, replace_where=replaced.for_load())
    if epoch is not None and job is None:
        raise SpecError("epoch requires job: pass a job name that is the same for every epoch")
    if job is not None and hasattr(df.sparkSession, "_jsparkSession"):  # Spark Connect exposes no plan.
        options = replace(options, varying_inputs=varying_inputs(df._jdf.queryExecution().analyzed()))
    ticket = begin(options, df.schema, epoch)
    try:
        with _unwrap_task_errors(), kept_alive(options, ticket):
            task = partial(
                _stage_task,
                options.target,
                ticket.encode(),
                df.columns,
                options.timeout_s,
                factories=_factories_to_ship(partition),
            )
            rows = numbered(df).mapInArrow(task, _RECEIPTS).collect()
        return commit(options, ticket, [TaskResult(row[0], bytes(row[1]), row[2]) for row in rows])
    except BaseException:
        with suppress(CrescandoError):
            abort(options, ticket)
        raise


def _factories_to_ship(partition: Partition | Choice | None) -> list[tuple[str, Factory]]:
    """Return the partitioner factory that must be sent to the tasks, if any, with its qualified name."""
    selected = select_partition(partition)
    if isinstance(selected, CustomPartition) and ":" in selected.plugin.name:
        return [(selected.plugin.name.partition(":")[2], selected.plugin.factory)]
    return []


def _stage_task(
    target: ConnectionInfo,
    ticket: bytes,
    names: list[str],
    timeout_s: float | None,
    batches: Iterable[Any],
    factories: Iterable[tuple[str, Factory]] = (),
) -> Iterator[Any]:
    import pyarrow as pa

    for qualified_name, factory in factories:
        factory.__qualname__ = qualified_name  # It names the plug-in, and pickling by value loses it.
        select("partitioner", factory)
    named = (batch.rename_columns(names) for batch in batches)
    staged = stage(target, LoadTicket.decode(ticket), named, timeout_s)
    yield pa.RecordBatch.from_arrays(
        [
            pa.array([staged.partition], pa.int32()),
            pa.array([staged.receipt], pa.binary()),
            pa.array([staged.fault], pa.string()),
        ],
        names=["partition", "receipt", "fault"],
    )


def update_from(df: DataFrame, table: str, **options: Any) -> LoadOutcome:
    """Update existing rows from a DataFrame atomically, matching them by primary key.

    Parameters
    ----------
    df : DataFrame
        The primary key columns and the columns to update.
    table : str
        The target table.
    **options
        As for `load`, except ``write`` and ``rule``.

    Returns
    -------
    LoadOutcome
        ``updated`` counts the matched rows and ``missing`` the keys that were not found.
    """
    return load(df, table, write="update", **options)


def extract(
    spark: SparkSession,
    table: str,
    where: str | Expr | None = None,
    *,
    columns: Iterable[str] | None = None,
    url: str | None = None,
    tls: Path | str | None = None,
    client: str = CLIENT,
    n_parts: int | None = None,
    rerun: bool = False,
    lease_s: float | None = None,
    timeout_s: float | None = None,
) -> DataFrame:
    """Return a snapshot of a table as a DataFrame.

    Parameters
    ----------
    spark : SparkSession
        The session in which to create the DataFrame.
    table : str
        The table or view to read.
    where : str or Expr, optional
        A predicate that the store evaluates. A string selects the rows that ``DataFrame.where`` would; an
        expression has the store's meaning, in UTC.
    columns : iterable of str, optional
        The columns to read; all by default.
    url, tls, client
        As for `load`.
    n_parts : int, optional
        The requested number of partitions; there are more if one would exceed about 128 MiB.
        Defaults to Spark's default parallelism; under Spark Connect, it depends on the table's size.
    rerun : bool
        Run a view in each action, even if ties or random values might change its rows.
    lease_s : float, optional
        Let the snapshot expire after this many seconds without a read. By default, it lasts as long as the
        application.
    timeout_s : float, optional
        The timeout for each step, in seconds.

    Returns
    -------
    DataFrame
        The rows as of this call; later writes are not visible.
    """
    options = read_options(
        {
            **_common_options(url, tls, client, table, columns),
            "rerun": rerun,
            "lease_s": lease_s,
            "timeout_s": timeout_s,
        }
    )
    snapshot = take_snapshot(options)
    with snapshot.released_on_error():
        schema = spark_schema(snapshot.schema, options.columns)
        selection = Selection(columns=tuple(schema.fieldNames()))
        if isinstance(where, str):
            where = resolve_predicate(where, snapshot.schema, session_of(spark)).sql
        partitions = source_of(snapshot, where).partitions(selection, n_parts or _parallelism(spark))
    snapshot.keep([options])
    indices = spark.range(0, len(partitions), 1, len(partitions))
    return indices.mapInArrow(partial(_extract_task, partitions, schema), schema)


def _parallelism(spark: SparkSession) -> int | None:
    """Return the application's default parallelism; None under Spark Connect, which does not report it."""
    try:
        return spark.sparkContext.defaultParallelism
    except AttributeError, NotImplementedError:  # The latter in Spark 3.5.
        return None


def _extract_task(partitions: Sequence[AnyPartition], schema: Any, batches: Iterable[Any]) -> Iterator[Any]:
    for batch in batches:
        for index in batch.column(0).to_pylist():
            yield from partitions[index].batches(arrow_schema(schema))


def _common_options(
    url: str | None, tls: Path | str | None, client: str, table: str, columns: Iterable[str] | None
) -> dict[str, object]:
    named: object = [columns] if isinstance(columns, str) else columns
    return {
        "url": url,
        "tls": tls,
        "client": client,
        "table": table,
        "columns": named,
    }


_TASK_ERROR = re.compile(r"crescando\.errors\.(?P<kind>\w+): (?P<text>.*)")


@contextmanager
def _unwrap_task_errors() -> Iterator[None]:
    """Replace Spark's exception with a one-line error if a task failed with a crescando error."""
    try:
        yield
    except CrescandoError:
        raise
    except Exception as error:
        found = _TASK_ERROR.search(str(error))
        if found is None:
            raise
        kind = PluginError if found["kind"] == "PluginError" else CrescandoError
        raise kind(f"a task failed with {found['kind']}: {found['text']}") from error
