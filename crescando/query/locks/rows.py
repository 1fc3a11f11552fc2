"""Runs a `Lock` operator, and locks the rows of a joined write.

The input runs, its rows are locked, and it runs again to see them as they are now. A volatile input runs
again only if one of those rows has changed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import cached_property
from itertools import chain, repeat
from typing import Any

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.execution.handles import StepsHandle, read_together
from crescando.client.execution.local_rows import hashable
from crescando.client.execution.merge import rows_answer
from crescando.engine.statement.shape import Column
from crescando.errors import ConflictError
from crescando.expressions.expression import InList, Literal, Placeholder
from crescando.expressions.values.columns import take
from crescando.locking.modes import LockMode
from crescando.memory.row_memory import claim_rows
from crescando.query.cut import plan_part
from crescando.query.execute.bounds import row_bounds
from crescando.query.execute.plans import ParamValues, PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.query.logical import walk
from crescando.query.logical.building import selecting, with_limit
from crescando.query.logical.locks import Lock, LockedTable
from crescando.query.logical.plan import OneRow, Query
from crescando.query.logical.row_order import is_ordered
from crescando.schema import DataType, TableSchema
from crescando.sql.tree import LockStrength
from crescando.transactions import write_paths
from crescando.transactions.buffer.layout import Values, identity_columns, layout_of
from crescando.transactions.dispatcher import StoredRow, TransactionDispatcher
from crescando.transactions.flights import StatementFlight
from crescando.transactions.locks.moves import Trail

_LIMIT, _KEYS = "\0locked rows", "\0locked keys"

PASSES_MAX = 4
"""After so many, a write leaves its newest rows to the validation of its commit."""

MOVES_MAX = 1_000
"""How often a statement follows rows that have moved before it could lock them."""

Row = tuple[StoredRow, ...]
"""The stored rows that make up a row of the result."""


class LockedRows:
    """Runs the input of a lock until it returns rows that were already locked."""

    def __init__(self, context: PlanContext, lock: Lock) -> None:
        self._tables, self._width, self._is_repeatable = lock.tables, lock.width, lock.is_repeatable
        self._context, self._input, self._is_ordered = context, lock.input, is_ordered(lock.input)

    @cached_property
    def _limited(self) -> SqlPlan:
        """The plan of the input with a variable limit. A query by key rarely needs it."""
        return self._planned(with_limit(self._input, Placeholder(_LIMIT)), _LIMIT)

    @cached_property
    def _by_keys(self) -> SqlPlan | None:
        """The plan of the input for some values of its first key column, if a list can hold those."""
        table, query = self._tables[0], with_limit(self._input, None)
        kind = table.schema.column(table.columns[0]).type
        if table.is_optional or not (
            table.schema.declared_key and (kind.is_integer or kind is DataType.STRING)
        ):
            return None
        test = InList(query.pipeline.outputs[self._width].term, Placeholder(_KEYS))
        return self._planned(query.with_root(walk.with_row_filter(query, [test])), _KEYS)

    def _planned(self, query: Query, parameter: str) -> SqlPlan:
        parsed = replace(self._context.parsed, keys=(*self._context.parsed.keys, parameter))
        return plan_part(replace(self._context, parsed=parsed), query).uncut

    def _bounds(self, run: StatementRun, values: ParamValues) -> tuple[int, int | None]:
        if (limit := self._input.pipeline.limit) is None:
            return 0, None
        offset, count = (Literal(None) if each is None else each for each in (limit.offset, limit.count))
        if walk.has_variable_bounds(self._input):
            query = selecting(OneRow(()), [offset, count], limit.count_location)
            offset, count = map(Literal, plan_part(self._context, query).uncut.run(run, values).rows()[0])
        return row_bounds((offset, count), values)

    def run(self, run: StatementRun, transaction: TransactionDispatcher, values: ParamValues) -> Answer:
        """Return the locked rows."""
        offset, limit = self._bounds(run, values)
        lock_tables(run, self._tables)
        if not self._is_repeatable:
            answer, chosen = self._lock_once(
                run, transaction, values, None if limit is None else offset + limit
            )
        elif limit is None:
            with ExitStack() as stack:
                trails = [
                    stack.enter_context(transaction.trails.recording(x.schema.shared_id))
                    for x in self._tables
                ]
                answer, chosen = self._lock_all(run, values, trails)
        else:
            answer, chosen = self._lock_first(run, transaction, values, offset + limit)
        width, indexes = self._width, np.array(chosen[offset:], np.int64)
        return Answer.of(
            answer.position, answer.names[:width], [take(x, indexes) for x in answer._columns[:width]]
        )

    def _lock_all(
        self, run: StatementRun, values: ParamValues, trails: Sequence[Trail]
    ) -> tuple[Answer, list[int]]:
        """Lock the rows of the first result, wherever they move. Rows that appear later are left out."""
        answer, rows = self._read(run, values, None)
        for _ in range(MOVES_MAX):
            if not rows:
                return answer, []
            chosen, held = self._lock(run, rows, None)
            earlier, answer = answer, self._limited.run(run, ParamValues({**values, _LIMIT: None}))
            is_locked = len(rows) == len(earlier) and len(held) == len(chosen) * len(self._tables)
            has_moved = any(each.commits for each in trails)
            if is_locked and not has_moved and self._identities(answer) == self._identities(earlier):
                return answer, chosen
            requested, rows = _parts(rows[at] for at in chosen), self._rows_of(answer)
            expected = {
                (number, identity)
                for number, trail in enumerate(trails)
                for identity in trail.follow(key for table, key in requested if table == number)
            }
            if not expected <= held | _parts(rows):
                continue  # A row may have moved anywhere.
            known = requested | expected
            chosen = [at for at, row in enumerate(rows) if known.issuperset(row)]
            rows = [rows[at] for at in chosen]
            if held >= _parts(rows):
                return answer, chosen
        raise always_moving()

    def _lock_first(
        self, run: StatementRun, transaction: TransactionDispatcher, values: ParamValues, n_wanted: int
    ) -> tuple[Answer, list[int]]:
        """Lock the first rows. As in PostgreSQL, a locked row that still qualifies precedes any newer one."""
        locked: set[Row] = set()
        for _ in range(MOVES_MAX):
            n_read = n_wanted + self._count_skipped(transaction)
            answer, first = self._read(run, values, n_read)
            is_complete = len(first) != n_read
            kept = [at for at, row in enumerate(first) if row in locked]
            if len(kept) < n_wanted and not (is_complete or locked.issubset(first)):
                answer, rows = self._read_among(run, values, locked)
                kept = [at for at, row in enumerate(rows) if row in locked]
            if len(kept) >= n_wanted:
                return answer, kept[:n_wanted]
            others = [row for row in first if row not in locked]
            chosen, held = self._lock(run, others, n_wanted - len(kept)) if others else ([], set())
            if is_complete and not chosen:
                return answer, kept
            locked.update(others[at] for at in chosen if held.issuperset(others[at]))
        raise always_moving()

    def _lock_once(
        self, run: StatementRun, transaction: TransactionDispatcher, values: ParamValues, n_wanted: int | None
    ) -> tuple[Answer, list[int]]:
        """Keep the first result whose rows have not changed before they were locked."""
        held: set[StoredRow] = set()
        for _ in range(MOVES_MAX):
            n_read = None if n_wanted is None else n_wanted + self._count_skipped(transaction)
            answer, rows = self._read(run, values, n_read)
            chosen, taken = self._lock(run, rows, n_wanted)
            is_complete = len(chosen) == n_wanted or len(rows) != n_read
            new = _parts(rows[at] for at in chosen) - held
            if is_complete and taken >= new and self._are_unchanged(run, answer, new):
                return answer, chosen
            held |= taken
        raise always_moving()

    def _lock(
        self, run: StatementRun, rows: Sequence[Row], n_wanted: int | None
    ) -> tuple[list[int], set[StoredRow]]:
        return lock_rows(run, self._tables, rows, n_wanted, is_ordered=self._is_ordered)

    def _are_unchanged(self, run: StatementRun, answer: Answer, stored: set[StoredRow]) -> bool:
        for number, (table, columns) in enumerate(self._by_table(answer)):
            width = len(identity_columns(table.schema))
            rows = [row for row in _tuples(columns) if (number, row[:width]) in stored]
            if rows and not _still_exist(run, table.schema, table.columns, rows):
                return False
        return True

    def _count_skipped(self, transaction: TransactionDispatcher) -> int:
        return sum(transaction.count_locked(x.schema) for x in self._tables if x.lock.wait == "skip locked")

    def _by_table(self, answer: Answer) -> list[tuple[LockedTable, list[Column]]]:
        columns = iter(answer._columns[self._width :])
        return [(table, [next(columns) for _ in table.columns]) for table in self._tables]

    def _identities(self, answer: Answer) -> list[list[Any]]:
        return [each.to_list() for each in answer._columns[self._width :]]

    def _read(self, run: StatementRun, values: ParamValues, limit: int | None) -> tuple[Answer, list[Row]]:
        answer: Answer = self._limited.run(run, ParamValues({**values, _LIMIT: limit}))
        return answer, self._rows_of(answer)

    def _read_among(self, run: StatementRun, values: ParamValues, rows: set[Row]) -> tuple[Answer, list[Row]]:
        """Read at least those of some rows that still qualify."""
        if self._by_keys is None or len(rows) > write_paths.LISTED_ROWS:
            return self._read(run, values, None)
        keys = tuple({identity[0] for (_, identity), *_ in rows})
        answer: Answer = self._by_keys.run(run, ParamValues({**values, _KEYS: keys}))
        return answer, self._rows_of(answer)

    def _rows_of(self, answer: Answer) -> list[Row]:
        return stored_rows(dict(enumerate(self._tables)), answer._columns[self._width :])


def stored_rows(tables: Mapping[int, LockedTable], columns: Sequence[Column]) -> list[Row]:
    """Return the rows to lock, given the `LockedTable.columns` of some numbered tables."""
    claim_rows(len(columns[0]), len(tables))
    by_table = []
    for number, table in tables.items():
        by_table.append(zip(repeat(number), _tuples(columns[: len(identity_columns(table.schema))])))
        columns = columns[len(table.columns) :]
    rows: list[Row] = list(zip(*by_table, strict=True))
    if not any(table.is_optional for table in tables.values()):
        return rows

    def exists(part: StoredRow) -> bool:
        number, identity = part
        return not tables[number].is_optional or any(each is not None for each in identity)

    return [tuple(filter(exists, row)) for row in rows]


def lock_tables(run: StatementRun, tables: Sequence[LockedTable]) -> None:
    """Take the table locks that row locks need."""
    assert isinstance(run.dispatcher, TransactionDispatcher)
    _result(run, run.dispatcher.lock_tables([each.schema for each in tables], LockMode.LOCKED_ROWS))


def lock_rows(
    run: StatementRun,
    tables: Sequence[LockedTable],
    rows: Sequence[Row],
    n_wanted: int | None,
    *,
    is_ordered: bool = False,
) -> tuple[list[int], set[StoredRow]]:
    """Wait for `TransactionDispatcher.lock_rows`."""
    assert isinstance(run.dispatcher, TransactionDispatcher)
    clauses = [(each.schema, each.lock) for each in tables]
    chosen, held = _result(run, run.dispatcher.lock_rows(clauses, rows, n_wanted, is_ordered=is_ordered))
    return chosen, held


def rows_to_write(
    run: StatementRun,
    schema: TableSchema,
    strength: LockStrength,
    query: Callable[[], Answer],
    columns: Sequence[str],
    *,
    is_repeatable: bool,
    rows_max: int,
) -> Answer:
    """Run a query whose first outputs are `columns` of the rows to write, beginning with any primary key.

    Under READ COMMITTED with locks, these rows are locked and read again. Otherwise the commit validates it.
    A result with more than `rows_max` rows is neither locked nor validated, since the caller does not use it.
    """
    transaction, identity = run.dispatcher, schema.declared_key or columns
    assert isinstance(transaction, TransactionDispatcher)
    if not (transaction.mode.locks and transaction.mode.is_read_committed):
        withdraw_reads = transaction.mark_reads()
        if len(answer := query()) > rows_max:
            withdraw_reads()
        return answer
    _result(run, transaction.lock_tables([schema], LockMode.ROW_EXCLUSIVE))
    held, n_passes = set[Values](), 0
    for _ in range(MOVES_MAX):
        with transaction.not_writing():
            answer = query()
        if len(answer) > rows_max:
            return answer
        keys = _tuples(answer._columns[: len(identity)])
        if held.issuperset(keys):
            return answer
        held.update(_result(run, transaction.lock_matching(schema, identity, keys, strength)))
        if not held.issuperset(keys):
            continue
        if not is_repeatable and _still_exist(run, schema, columns, _tuples(answer._columns[: len(columns)])):
            return answer
        if (n_passes := n_passes + 1) == PASSES_MAX:
            break
    return query()


def _still_exist(
    run: StatementRun, schema: TableSchema, columns: Sequence[str], rows: Sequence[Values]
) -> bool:
    """Return whether locked rows have kept the values that they had in `columns` before the lock."""
    transaction = run.dispatcher
    assert isinstance(transaction, TransactionDispatcher)
    layout, seed = layout_of(transaction.home, schema), int.from_bytes(transaction.nonce()[:7])
    request = layout.read(*layout.among_rows(rows, seed, columns))
    with transaction.not_writing():
        (outcome,) = run.track(read_together(transaction, [request])).only_result(run.left_s)
    current = rows_answer()(outcome)._columns
    return set(_tuples([current[at] for at in layout.indices_of(columns)])).issuperset(rows)


def _tuples(columns: Sequence[Column]) -> list[Values]:
    rows = zip(*(each.to_list() for each in columns), strict=True)
    return list(map(hashable, rows) if any(each.type.is_float for each in columns) else rows)


def _parts(rows: Iterable[Row]) -> set[StoredRow]:
    return set(chain.from_iterable(rows))


def _result(run: StatementRun, flight: StatementFlight) -> Any:
    run.track(flight)
    return StepsHandle(run.dispatcher.home, flight.outcome_steps, "a row lock").result(run.left_s)


def always_moving() -> ConflictError:
    """Return the error after `MOVES_MAX` attempts."""
    return ConflictError("other transactions keep changing the rows to lock; run the transaction again")
