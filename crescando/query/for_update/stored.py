"""The stored rows behind the rows of a `Lock`'s input, and whether they still exist."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.client.execution.handles import StepsHandle, read_together
from crescando.client.execution.local_rows import hashable
from crescando.client.execution.merge import rows_answer
from crescando.client.transactions.buffer.layout import Values, identity_columns, layout_of
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.flights import StatementFlight
from crescando.compute.columns.sort_keys import I64
from crescando.compute.statement.shape import Column
from crescando.expressions.values.columns import take
from crescando.query.execute.running import StatementRun
from crescando.query.logical.locks import Lock, LockedTable
from crescando.schema import TableSchema


def by_table(lock: Lock, columns: Sequence[Column]) -> list[tuple[LockedTable, list[Column]]]:
    """Return each table with its `LockedTable.columns`, given all columns of the input."""
    remaining = iter(columns[lock.width :])
    return [(table, [next(remaining) for _ in table.columns]) for table in lock.tables]


def identities(table: LockedTable, columns: Sequence[Column]) -> Sequence[Column]:
    """Return those of a table's columns that name its locks."""
    return columns[: len(identity_columns(table.schema))]


def existing(
    run: StatementRun,
    schema: TableSchema,
    columns: Sequence[str],
    rows: Sequence[Values],
    *,
    is_committed: bool = False,
) -> set[Values]:
    """Return a set that has those of some rows which exist now. Their `columns` begin with any primary key.

    Unless they must be committed, that includes the transaction's own writes.
    """
    transaction = run.dispatcher
    assert isinstance(transaction, TransactionDispatcher)
    layout, seed = layout_of(transaction.home, schema), int.from_bytes(transaction.nonce()[:7])
    if width := len(schema.declared_key):
        request = layout.read(*layout.key_predicate({row[:width] for row in rows}, seed))
    else:
        request = layout.read(*layout.among_rows(rows, seed, columns))
    if is_committed:
        request = replace(request, shape=replace(request.shape, table=layout.shared_id, names=0))
    with transaction.not_writing():
        handle = read_together(transaction.home if is_committed else transaction, [request])
        (outcome,) = run.track(handle).only_result(run.left_s)
    current = rows_answer()(outcome)._columns
    return set(tuples([current[at] for at in layout.indices_of(columns)]))


def tuples(columns: Sequence[Column]) -> list[Values]:
    """Return the rows of some columns as dict keys."""
    rows = zip(*(each.to_list() for each in columns), strict=True)
    return list(map(hashable, rows) if any(each.type.is_float for each in columns) else rows)


def taken(columns: Sequence[Column], indexes: I64) -> list[Column]:
    """Return some rows of some columns."""
    if len(columns) and len(indexes) == len(columns[0]) and (indexes == np.arange(len(indexes))).all():
        return list(columns)
    return [take(each, indexes) for each in columns]


def result_of(run: StatementRun, flight: StatementFlight) -> Any:
    """Wait for a step of a statement that the transaction has queued."""
    run.track(flight)
    return StepsHandle(run.dispatcher.home, flight.outcome_steps, "a row lock").result(run.left_s)
