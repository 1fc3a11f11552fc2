"""Runs a `Lock` operator, and locks the rows of a joined write.

The input runs, its rows are locked, and it runs again to see them as they are now. A volatile input runs
again only if one of those rows has changed.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from copy import replace
from functools import cached_property, partial
from itertools import chain, repeat
from typing import Any, cast

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.locks.statements.moves import Trail
from crescando.client.memory.row_memory import claim_rows
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.layout import Values, identity_columns
from crescando.client.transactions.dispatcher import StoredRow, TransactionDispatcher
from crescando.compute.statement.shape import Column
from crescando.errors import ConflictError
from crescando.expressions.expression import InList, Literal, Placeholder
from crescando.locking.modes import LockMode
from crescando.query.cut import plan_part
from crescando.query.execute.bounds import row_bounds
from crescando.query.execute.plans import ParamValues, PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.query.execute.select import TableQuery
from crescando.query.for_update.skipping import Skipping
from crescando.query.for_update.stored import by_table, existing, result_of, taken, tuples
from crescando.query.logical import walk
from crescando.query.logical.building import selecting, with_limit
from crescando.query.logical.locks import Lock, LockedTable
from crescando.query.logical.plan import OneRow, Query
from crescando.query.logical.row_order import is_ordered
from crescando.roles.protocol.requests import ReadOutcome
from crescando.schema import DataType, TableSchema
from crescando.sql.tree import LockStrength

_LIMIT, _KEYS = "\0locked rows", "\0locked keys"

PASSES_MAX = 4
"""After so many, a write leaves its newest rows to the validation of its commit."""

MOVES_MAX = 1_000
"""How often a statement follows rows that have moved before it could lock them."""

NOW_ROWS_MAX = 64
"""The rows that a query can lock, and those that it can skip, without a worker."""

Row = tuple[StoredRow, ...]
"""The stored rows that make up a row of the result."""


class LockInput:
    """The plans that read the input of a `lock`, without its own offset and limit."""

    def __init__(self, context: PlanContext, lock: Lock) -> None:
        self.lock, self._tables, self._width = lock, lock.tables, lock.width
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

    def bounds(self, run: StatementRun, values: ParamValues) -> tuple[int, int | None]:
        """Return the query's offset and limit."""
        if (limit := self._input.pipeline.limit) is None:
            return 0, None
        offset, count = (Literal(None) if each is None else each for each in (limit.offset, limit.count))
        if walk.has_variable_bounds(self._input):
            query = selecting(OneRow(()), [offset, count], limit.count_location)
            offset, count = map(Literal, plan_part(self._context, query).uncut.run(run, values).rows()[0])
        return row_bounds((offset, count), values)

    def read(self, run: StatementRun, values: ParamValues, limit: int | None) -> Answer:
        """Return the first rows."""
        answer: Answer = self._limited.run(run, ParamValues({**values, _LIMIT: limit}))
        return answer

    @cached_property
    def _simple(self) -> TableQuery | None:
        """`_limited`, if `lock_now` can run it: as one read of a table with a key, with a limit."""
        table, limit = self._tables[0], self._input.pipeline.limit
        if limit is None or limit.offset is not None or walk.has_variable_bounds(self._input):
            return None
        if not (len(self._tables) == 1 and self.lock.is_repeatable and table.schema.declared_key):
            return None
        is_simple = isinstance(self._limited, TableQuery) and not self._limited.functions
        return cast("TableQuery", self._limited) if is_simple else None

    def lock_now(
        self, transaction: TransactionDispatcher, values: ParamValues, n_max: int, written: TableSchema | None
    ) -> Answer | None:
        """Like `LockedRows.run`, for a limit of up to `n_max`. Return None instead of waiting."""
        table, limit = self._tables[0], self._input.pipeline.limit
        if table.lock.strength is LockStrength.KEY_SHARE or (query := self._simple) is None:
            return None
        assert limit is not None
        _, n_wanted = row_bounds(
            (Literal(None), Literal(None) if limit.count is None else limit.count), values
        )
        if n_wanted is None or not 0 < n_wanted <= n_max:
            return None
        n_spare = transaction.count_locked(table.schema) if table.lock.wait == "skip locked" else 0
        request, finish = query.bind(ParamValues({**values, _LIMIT: n_wanted + min(n_spare, NOW_ROWS_MAX)}))
        answers: list[Answer] = []

        def keys_of(outcome: ReadOutcome) -> list[Values]:
            answers.append(finish(outcome))
            return tuples(answers[0]._columns[self._width :])

        chosen = transaction.lock_first_now(request, keys_of, table.lock, n_wanted, written)
        return None if chosen is None else self.result(answers[0], chosen)

    def result(self, answer: Answer, chosen: Sequence[int]) -> Answer:
        """Return some rows of the input, without the columns that identify them."""
        width, indexes = self._width, np.array(chosen, np.int64)
        return Answer.of(answer.position, answer.names[:width], taken(answer._columns[:width], indexes))

    def read_among(self, run: StatementRun, values: ParamValues, rows: set[Row]) -> Answer:
        """Return at least those of some rows that still qualify."""
        if self._by_keys is None or len(rows) > write_paths.LISTED_ROWS:
            return self.read(run, values, None)
        keys = tuple({identity[0] for (_, identity), *_ in rows})
        answer: Answer = self._by_keys.run(run, ParamValues({**values, _KEYS: keys}))
        return answer

    def rows_of(self, columns: Sequence[Column]) -> list[Row]:
        """Return the stored rows behind some of its rows."""
        return stored_rows(dict(enumerate(self._tables)), columns[self._width :])

    def lock_rows(
        self, run: StatementRun, rows: Sequence[Row], n_wanted: int | None, skipping: Skipping
    ) -> tuple[list[int], set[StoredRow]]:
        """See `TransactionDispatcher.lock_rows`."""
        chosen, held = lock_rows(run, self._tables, rows, n_wanted, is_ordered=self._is_ordered)
        if n_wanted is not None and len(chosen) < min(n_wanted, len(rows)):
            skipping.note_shortage()
        return chosen, held


class LockedRows:
    """One execution of a lock. It runs the input until that returns rows that were already locked."""

    def __init__(self, source: LockInput, run: StatementRun, values: ParamValues) -> None:
        self._source, self._run, self._values = source, run, values
        self._tables, self._width = source.lock.tables, source.lock.width
        self._skipping, self._has_read = Skipping(run, source.lock), False

    def run(self, transaction: TransactionDispatcher, offset: int, limit: int | None) -> Answer:
        """Return the locked rows."""
        lock_tables(self._run, self._tables)
        if not self._source.lock.is_repeatable:
            answer, chosen = self._lock_once(None if limit is None else offset + limit)
        elif limit is None:
            with ExitStack() as stack:
                trails = [
                    stack.enter_context(transaction.trails.recording(x.schema.shared_id))
                    for x in self._tables
                ]
                answer, chosen = self._lock_all(trails)
        else:
            answer, chosen = self._lock_first(offset + limit)
        return self._source.result(answer, chosen[offset:])

    def _lock_all(self, trails: Sequence[Trail]) -> tuple[Answer, list[int]]:
        """Lock the rows of the first result, wherever they move. Rows that appear later are left out."""
        rows = self._rows_of(answer := self._read(None))
        for _ in range(MOVES_MAX):
            if not rows:
                return answer, []
            chosen, held = self._lock(rows, None)
            earlier, answer = answer, self._read(None)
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

    def _lock_first(self, n_wanted: int) -> tuple[Answer, list[int]]:
        """Lock the first rows. As in PostgreSQL, a locked row that still qualifies precedes any newer one."""
        locked: set[Row] = set()
        for _ in range(MOVES_MAX):
            if len(locked) >= n_wanted and self._skipping.has_passed_many:
                answer, kept = self._qualifying(locked)
                if len(kept) >= n_wanted:
                    return answer, kept[:n_wanted]
            n_read = n_wanted + self._skipping.n_spare
            first = self._rows_of(answer := self._read(n_read))
            is_complete = len(first) != n_read
            kept = [at for at, row in enumerate(first) if row in locked]
            if len(kept) < n_wanted and not (is_complete or locked.issubset(first)):
                answer, kept = self._qualifying(locked)
            if len(kept) >= n_wanted:
                return answer, kept[:n_wanted]
            others = [row for row in first if row not in locked]
            chosen, held = self._lock(others, n_wanted - len(kept)) if others else ([], set())
            if is_complete and not chosen:
                return answer, kept
            locked.update(others[at] for at in chosen if held.issuperset(others[at]))
        raise always_moving()

    def _qualifying(self, rows: set[Row]) -> tuple[Answer, list[int]]:
        answer = self._source.read_among(self._run, self._values, rows)
        return answer, [at for at, row in enumerate(self._rows_of(answer)) if row in rows]

    def _lock_once(self, n_wanted: int | None) -> tuple[Answer, list[int]]:
        """Keep the first result whose rows have not changed before they were locked."""
        held: set[StoredRow] = set()
        for _ in range(MOVES_MAX):
            n_read = None if n_wanted is None else n_wanted + self._skipping.n_spare
            rows = self._rows_of(answer := self._read(n_read))
            chosen, gained = self._lock(rows, n_wanted)
            is_complete = len(chosen) == n_wanted or len(rows) != n_read
            new = _parts(rows[at] for at in chosen) - held
            if is_complete and gained >= new and self._are_unchanged(answer, new):
                return answer, chosen
            held |= gained
        raise always_moving()

    def _lock(self, rows: Sequence[Row], n_wanted: int | None) -> tuple[list[int], set[StoredRow]]:
        return self._source.lock_rows(self._run, rows, n_wanted, self._skipping)

    def _are_unchanged(self, answer: Answer, stored: set[StoredRow]) -> bool:
        for number, (table, columns) in enumerate(by_table(self._source.lock, answer._columns)):
            width = len(identity_columns(table.schema))
            rows = [row for row in tuples(columns) if (number, row[:width]) in stored]
            if rows and not existing(self._run, table.schema, table.columns, rows).issuperset(rows):
                return False
        return True

    def _identities(self, answer: Answer) -> list[list[Any]]:
        return [each.to_list() for each in answer._columns[self._width :]]

    def _read(self, limit: int | None) -> Answer:
        answer = self._skipping.read(partial(self._source.read, self._run, self._values), limit)
        if not self._has_read:  # A later result can have new rows, which are not wanted.
            self._has_read = True
            self._skipping.require_free(answer._columns)
        return answer

    def _rows_of(self, answer: Answer) -> list[Row]:
        return self._source.rows_of(answer._columns)


def stored_rows(tables: Mapping[int, LockedTable], columns: Sequence[Column]) -> list[Row]:
    """Return the rows to lock, given the `LockedTable.columns` of some numbered tables."""
    claim_rows(len(columns[0]), len(tables))
    by_table = []
    for number, table in tables.items():
        by_table.append(zip(repeat(number), tuples(columns[: len(identity_columns(table.schema))])))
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
    result_of(run, run.dispatcher.lock_tables([each.schema for each in tables], LockMode.LOCKED_ROWS))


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
    chosen, held = result_of(run, run.dispatcher.lock_rows(clauses, rows, n_wanted, is_ordered=is_ordered))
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
    result_of(run, transaction.lock_tables([schema], LockMode.ROW_EXCLUSIVE))
    held, n_passes = set[Values](), 0
    for _ in range(MOVES_MAX):
        with transaction.not_writing():
            answer = query()
        if len(answer) > rows_max:
            return answer
        keys = tuples(answer._columns[: len(identity)])
        if held.issuperset(keys):
            return answer
        held.update(result_of(run, transaction.lock_matching(schema, identity, keys, strength)))
        if not held.issuperset(keys):
            continue
        if not is_repeatable:
            rows = tuples(answer._columns[: len(columns)])
            if existing(run, schema, columns, rows).issuperset(rows):
                return answer
        if (n_passes := n_passes + 1) == PASSES_MAX:
            break
    return query()


def _parts(rows: Iterable[Row]) -> set[StoredRow]:
    return set(chain.from_iterable(rows))


def always_moving() -> ConflictError:
    """Return the error after `MOVES_MAX` attempts."""
    return ConflictError("other transactions keep changing the rows to lock; run the transaction again")
