"""Atomic Spark writes: the driver begins a bulk load, tasks stage their rows, and the driver commits.

Spark may retry a task or run it speculatively. Each attempt stages its own rows, and the commit names the
attempts whose results Spark kept. A task returns invalid data as a result instead of failing: a retry would
not help, and the driver should report the error.
"""

import logging
import threading
import time
import uuid
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import reduce
from typing import TYPE_CHECKING, Any

import msgspec

from crescando.client.bulk.chunks import BUFFER_BYTES, BUFFER_ROWS
from crescando.client.bulk.replace_where import bind_replace_where
from crescando.client.bulk.tickets import REPEAT, LoadOutcome, LoadTicket, PartReceipt
from crescando.client.execution.dispatcher import RENEWALS_PER_LEASE
from crescando.errors import (
    ConstraintError,
    CrescandoError,
    JobConflictError,
    RefusedError,
    StatementError,
    TypeMismatchError,
    UnknownTableError,
    ValueTooLongError,
)
from crescando.schema import LENGTH_CHECK, ColumnDef, TableSchema
from crescando.spark.connections import ConnectionInfo, connected
from crescando.spark.options import WriteOptions
from crescando.spark.predicates.predicate import Predicate
from crescando.spark.predicates.resolution import conjunction, resolve_condition, resolve_predicate
from crescando.spark.predicates.sessions import ClassicSession, Session
from crescando.spark.reruns import PlanFacts, stamped, varying_columns
from crescando.spark.types import check_write, columns_of, data_type, resolve, table_schema
from crescando.types import NAMELESS

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

    from crescando.cluster.session.store import Store

logger = logging.getLogger(__name__)

_ATTEMPT_BITS = (1 << 31) - 1


@dataclass(frozen=True, slots=True)
class TaskResult:
    """The result of one task attempt.

    Attributes
    ----------
    receipt : bytes
        The encoded `PartReceipt`; empty if nothing was staged. With a `fault`, the arguments of the
        `ConstraintError` as JSON, if that was the cause; dates and decimals in its key become strings.
    fault : str
        The error message if the rows are invalid; otherwise empty.
    """

    partition: int
    receipt: bytes = b""
    fault: str = ""


def begin(
    options: WriteOptions, frame: StructType, epoch: int | None = None, *, job: str | None = None
) -> LoadTicket:
    """Check a DataFrame's schema against the table, and begin a load.

    `job` applies only if the options name none. `epoch` numbers the load within its job.
    """
    with connected(options.target, options.timeout_s) as store:
        table = _target_schema(store, options, frame)
        if options.add_columns and (added := _new_columns(options, frame, table)):
            if options.job:  # A write that is refused must not add columns.
                with store.begin_load(
                    table.name,
                    job=options.job,
                    epoch=epoch,
                    write=options.write,
                    rule=options.rule,
                    ignore_nulls=options.ignore_nulls,
                    replace_where=options.replace_where,
                    columns=table.column_names if options.write == "update" else None,
                    timeout_s=options.timeout_s,
                ) as probe:
                    if probe.ticket.is_committed:
                        raise JobConflictError(table.name, options.job, probe.ticket.epoch, "columns")
            table = _add_columns(store, table.name, added, options.timeout_s)
        columns = check_write(frame, table, options.write, options.columns)
        ticket = store.begin_load(
            options.table,
            job=options.job or job or f"{NAMELESS}spark-{uuid.uuid4()}",
            epoch=epoch,
            write=options.write,
            rule=options.rule,
            columns=columns,
            ignore_nulls=options.ignore_nulls,
            replace_where=options.replace_where,
            lease_s=options.lease_s,
            timeout_s=options.timeout_s,
        ).ticket
    if options.job is None or options.may_differ == "nothing":
        return ticket
    origins = PlanFacts.decode(options.varying_inputs).origins
    varying = varying_columns(table, columns_of(table, frame.fieldNames()), origins)
    return msgspec.structs.replace(ticket, varying=varying)


def replaced_rows(
    options: WriteOptions, frame: StructType, session: Session | None, condition: Any = None
) -> Predicate:
    """Resolve and validate an overwrite's ``replace_where``, before the write creates a table or a column.

    `condition` is the ``Filter`` of an overwrite in Spark's own syntax. Both apply if both are present.
    """
    with connected(options.target, options.timeout_s) as store:
        try:
            table = store.table_nowait(options.table).result(options.timeout_s).schema
        except UnknownTableError:
            if not options.create_table:
                raise
            table = _new_table(options, frame).with_ids(0)
    if options.add_columns and (added := _new_columns(options, frame, table)):
        table = msgspec.structs.replace(table, columns=(*table.columns, *added)).with_ids(table.id)
    parts = [resolve_predicate(options.replace_where, table, session)] if options.replace_where else []
    if condition is not None:
        assert isinstance(session, ClassicSession)
        parts.append(resolve_condition(condition, table, session))
    predicate = reduce(conjunction, parts)
    bind_replace_where(table, predicate.for_load(), (), options.write, options.rule)
    return predicate


def _target_schema(store: Store[Any], options: WriteOptions, frame: StructType) -> TableSchema:
    """Return the schema of the table to write to, creating the table if the options ask for that."""
    try:
        return store.table_nowait(options.table).result(options.timeout_s).schema
    except UnknownTableError:
        if not options.create_table:
            raise
    schema = _new_table(options, frame)
    try:
        return store.create_table(schema, timeout_s=options.timeout_s).schema
    except RefusedError:
        # A concurrent job may have created it.
        with suppress(UnknownTableError):
            return store.table_nowait(options.table).result(options.timeout_s).schema
        raise


def _new_table(options: WriteOptions, frame: StructType) -> TableSchema:
    """Return the schema of the table that the options would create."""
    schema = table_schema(
        options.table,
        frame,
        primary_key=options.primary_key,
        partition_key=options.partition_key,
        partition=options.partition,
    )
    # A write that cannot start must not leave a table behind.
    check_write(frame, schema, options.write, options.columns)
    return schema


def _new_columns(options: WriteOptions, frame: StructType, table: TableSchema) -> list[ColumnDef]:
    """Return the columns that only the DataFrame has."""
    known = {name.lower() for name in table.column_names}
    new = {each.name.lower(): each for each in frame.fields if each.name.strip().lower() not in known}
    added = [ColumnDef(each.name, data_type(each.dataType, each.name)) for each in new.values()]
    # A write that cannot start must not leave columns behind.
    extended = msgspec.structs.replace(table, columns=(*table.columns, *added))
    check_write(frame, extended, options.write, options.columns)
    return added


def _add_columns(
    store: Store[Any], table: str, added: list[ColumnDef], timeout_s: float | None
) -> TableSchema:
    """Add columns, and return the table's new schema."""
    for column in added:
        try:
            store.table(table).add_column(column.name, column.type, timeout_s=timeout_s)
        except RefusedError, StatementError:
            # A concurrent job may have added it.
            if column.name not in store.table_nowait(table).result(timeout_s).schema.column_names:
                raise
    return store.table_nowait(table).result(timeout_s).schema


def stage(
    target: ConnectionInfo, ticket: LoadTicket, batches: Iterable[Any], timeout_s: float | None
) -> TaskResult:
    """Stage the current task's pyarrow record batches."""
    from pyspark import TaskContext

    context = TaskContext.get()
    if context is None:
        raise StatementError("rows can only be staged inside a Spark task")
    partition, attempt = context.partitionId(), context.taskAttemptId() & _ATTEMPT_BITS
    remaining = iter(batches)
    with connected(target, timeout_s) as store:
        try:
            with store.stage(ticket, partition, attempt) as part:
                for batch in combined(remaining, ticket.lease_s / RENEWALS_PER_LEASE):
                    names = [resolve(name, ticket.columns, ticket.table) for name in batch.schema.names]
                    part.write(batch.rename_columns(names), timeout_s)
                return TaskResult(partition, part.finish(timeout_s).encode())
        except ConstraintError as error:
            result = TaskResult(partition, msgspec.json.encode(error.args), str(error))
        except StatementError as error:
            result = TaskResult(partition, fault=str(error))
    # Spark reuses a worker only if it has consumed all of its input.
    _drain(remaining)
    return result


def combined(batches: Iterable[Any], wait_s: float) -> Iterator[Any]:
    """Join record batches into tables that fill a part's buffer, so that a chunk has each string only once.

    The first batch is not delayed, so that a mismatch is found early. Later ones wait for about `wait_s` at
    most, because only a write renews the load's lease.
    """
    import pyarrow as pa

    waiting, n_rows, n_bytes, due_s = [], 0, 0, time.monotonic()
    for batch in batches:
        waiting.append(batch)
        n_rows += batch.num_rows
        n_bytes += batch.get_total_buffer_size()
        if n_rows >= BUFFER_ROWS or n_bytes >= BUFFER_BYTES or time.monotonic() >= due_s:
            yield pa.Table.from_batches(waiting)
            waiting, n_rows, n_bytes, due_s = [], 0, 0, time.monotonic() + wait_s
    if waiting:
        yield pa.Table.from_batches(waiting)


@contextmanager
def kept_alive(options: WriteOptions, ticket: LoadTicket) -> Iterator[None]:
    """Renew a load's lease in the background, since Spark may take long to produce the first row."""
    stop = threading.Event()

    def renew() -> None:
        while not stop.wait(ticket.lease_s / RENEWALS_PER_LEASE):
            # If the load has ended, its tasks and its commit report that.
            with suppress(CrescandoError), connected(options.target, options.timeout_s) as store:
                store.resume_load(ticket).renew(options.timeout_s)

    threading.Thread(target=renew, name="crescando-lease", daemon=True).start()
    try:
        yield
    finally:
        stop.set()


def _drain(batches: Iterator[Any]) -> None:
    for _ in batches:
        pass


def commit(
    options: WriteOptions,
    ticket: LoadTicket,
    staged: Iterable[TaskResult | None],
    *,
    job: str | None = None,
    epoch: int | None = None,
) -> LoadOutcome:
    """Commit the rows of the given attempts at one log position.

    `staged` contains None for failed tasks. `job` and `epoch` identify a load that began without them. If any
    attempt found invalid rows, abort the load and raise `TypeMismatchError` or `ConstraintError`.
    """
    parts = [each for each in staged if each is not None]
    faults = sorted((each.partition, each.fault, each.receipt) for each in parts if each.fault)
    if faults:
        with suppress(CrescandoError):
            # If the abort fails, the lease expires instead.
            abort(options, ticket)
        more = f" ({len(faults)} partitions failed in total)" if len(faults) > 1 else ""
        partition, fault, violation = faults[0]
        if violation:
            kind, table, name, columns, key, cause = msgspec.json.decode(violation)
            error = ValueTooLongError if name.startswith(LENGTH_CHECK) else ConstraintError
            raise error(kind, table, name, tuple(columns), tuple(key), cause)
        raise TypeMismatchError(
            f"nothing was written to {ticket.table!r}: partition {partition}: {fault}{more}"
        )
    with connected(options.target, options.timeout_s) as store:
        load = store.resume_load(ticket, job=job, epoch=epoch)
        receipts = [PartReceipt.decode(each.receipt) for each in parts if each.receipt]
        if not receipts:
            # A DataFrame without partitions is an empty load, which may still overwrite the table.
            with store.stage(ticket, 0, 0) as part:
                receipts.append(part.finish(options.timeout_s))
        facts, may_differ = PlanFacts.decode(options.varying_inputs), options.may_differ
        # An unnamed write has an epoch only in a stream; see `streaming`.
        is_timed = epoch is not None if options.job is None else facts.reads_changes and may_differ is None
        if not is_timed:
            return load.commit(receipts, options.timeout_s, may_differ=may_differ or "nothing")
        try:
            return load.commit(stamped(receipts, facts.planned_ms), options.timeout_s)
        except JobConflictError as error:
            if error.difference != "timestamps":  # Otherwise the second digests, and so the times, are equal.
                raise
            logger.warning(
                "the replay of micro-batch %d for table %r has other rows", error.epoch, error.table
            )
            return REPEAT


def abort(options: WriteOptions, ticket: LoadTicket) -> None:
    """Abort a load and discard its staged rows."""
    with connected(options.target, options.timeout_s) as store:
        store.resume_load(ticket).abort(options.timeout_s)
