"""The proposed rows of a staged INSERT, and the queries that compare them with the stored rows."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

import numpy as np

from crescando.catalog.constraints import Check, Key, Unique
from crescando.client.bulk.defaults import completed_rows, supplied_by
from crescando.client.bulk.load_plan import LoadPlan, with_nulls
from crescando.client.bulk.rows import Rows
from crescando.client.data.intake import TypedRows
from crescando.client.execution.outcome import WriteResult
from crescando.client.integrity.checks import BoundCheck
from crescando.client.integrity.key_changes import KeyChanges, columns_of, without_nulls
from crescando.client.integrity.keys import ComputedKey
from crescando.client.locks.statements.claims import Claim, ValueClaim
from crescando.client.memory.guard import ClientGuard
from crescando.client.transactions.merging.effects import Effects
from crescando.client.transactions.merging.merge import LargeChange, Merge
from crescando.client.transactions.merging.staging import TAG, StagingArea, StagingTable
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.statement.row_keys import identifying_key
from crescando.compute.statement.shape import Column
from crescando.expressions.expression import Expr, with_columns
from crescando.expressions.functions import all_of
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.logical.row_keys import keyed_scan
from crescando.query.logical.writes import Insert
from crescando.query.writes.staged import ReturnedRows, query_pages
from crescando.query.writes.terms import ReturnedTerms
from crescando.schema import DataType, TableSchema
from crescando.sql.tree import LockStrength

_FIRST_ITEM = 1 << 20
"""The number of the first scan that is added to a bound statement; see `plan.Field`."""


class Proposed:
    """The proposed rows in a table of their own, each tagged with its number."""

    def __init__(self, change: LargeChange, area: StagingArea, write: Insert, *, checks: bool) -> None:
        self._change, self._table = change, write.target.schema
        table, self._seed = self._table, int.from_bytes(change.dispatcher.nonce()[:7])
        self._skips = write.conflict is not None and write.conflict.action not in ("DO UPDATE", "REPLACE")
        self.staged: StagingTable = area.create(table, table.column_names, DataType.INT64)
        self._checks = [BoundCheck(x, table) for x in table.established if checks and isinstance(x, Check)]
        self._keys = [
            KeyChanges(table, key, self._seed) for key in (write.conflict.keys if write.conflict else ())
        ]
        self.supplied: dict[int, int] = {}
        """By column id, the furthest value that the statement supplies for each identity column."""
        self.repeated: list[Key] = []
        """The conflict keys that may have a value twice."""
        self.claims: list[Claim] = []
        """Those on the proposed values of the conflict keys."""

    def stage(self, batches: Iterable[TypedRows], names: Sequence[str]) -> None:
        """Assign identity values to some rows, and store them."""
        change, table = self._change, self._table
        load, pending = LoadPlan(table, "insert", "fail", names), iter(batches)
        guard = ClientGuard(change.check_progress)
        while (batch := guard.run(next, pending, None)) is not None:
            batch = TypedRows(batch.n_rows, batch.definitions, batch.columns)
            self.supplied = supplied_by(load, batch, self.supplied)
            given = change.wait(completed_rows(change.dispatcher, load, batch, self.supplied))
            rows = with_nulls(table, Rows(given), table.column_names).columns
            for check in self._checks:
                check.verify_columns({table.column(x).id: rows[x] for x in check.check.columns}, batch.n_rows)
            for each in self._keys:
                each.note(None, rows)
            numbers = np.arange(self.staged.n_rows, self.staged.n_rows + batch.n_rows)
            self.staged.write(rows, Column(DataType.INT64, numbers))
        self.staged.publish()
        self.repeated = [each.key for each in self._keys if each.gained.has_repeats]
        claim = partial(ValueClaim.of, table, strength=LockStrength.NO_KEY_UPDATE, seed=self._seed)
        self.claims = [claim(x.key, hashes=x.gained, spares_existing=self._skips) for x in self._keys]


class ProposedInsert(ABC):
    """Stages what an insert does with its proposed rows, for one version of the table."""

    def __init__(self, context: PlanContext, write: Insert, proposed: Proposed, values: ParamValues) -> None:
        self._context, self._write, self._values, self._proposed = context, write, values, proposed
        self._table, conflict = write.target.schema, write.conflict
        self._keys = conflict.keys if conflict else ()
        staged = proposed.staged.schema
        excluded = conflict.excluded if conflict else ()
        fields = [
            *(excluded or [plan.Field(x, "", 0) for x in self._table.column_names]),
            plan.Field(TAG, "", 0),
        ]
        for each in fields:
            each.item = _FIRST_ITEM
        self._rows = plan.Scan(fields, staged, staged.column_names)
        self._returned = ReturnedRows(self._table, ReturnedTerms(write.returning), values)
        self._numbers: list[I64] = []
        self._n_rows = 0

    @property
    @abstractmethod
    def effects(self) -> Effects:
        """What the statement does to its table."""

    @abstractmethod
    def stage(self, run: StatementRun, merge: Merge) -> None:
        """Stage all changes."""

    def _column(self, scan: plan.Scan, name: str) -> Expr:
        return plan.Reference(scan.fields[scan.names.index(name)], self._write.location)

    def _matches(self, key: Key, stored: plan.Scan) -> Expr:
        """Return whether a stored row conflicts with a proposed one."""
        if not isinstance(key, Unique):
            return all_of(self._column(stored, name) == self._column(self._rows, name) for name in key)
        computed = ComputedKey(key, self._table)

        def on(scan: plan.Scan, term: Expr) -> Expr:
            return with_columns(term, lambda column: self._column(scan, column.name))

        def on_both(term: Expr) -> list[Expr]:
            return [on(stored, term), on(self._rows, term)]

        pairs = map(on_both, computed.expressions)
        tests = [x == y if key.are_nulls_distinct else x.is_not_distinct_from(y) for x, y in pairs]
        return all_of([*tests, *(() if computed.where is None else on_both(computed.where))])

    def _without_conflicts(self, keys: Sequence[Key]) -> plan.Operator:
        """Return the proposed rows that share none of some keys with a stored row."""
        source: plan.Operator = self._rows
        table, location, tests = self._table, self._write.location, []
        for item, key in enumerate(keys, _FIRST_ITEM + 1):
            fields = [plan.Field(x, "", item) for x in table.column_names]
            stored = keyed_scan(plan.Scan(fields, table, table.column_names))
            witness = identifying_key(stored.schema)[-1] if isinstance(key, Unique) else key[0]
            source = plan.Join(source, stored, "LEFT", self._matches(key, stored))
            tests.append(self._column(stored, witness).is_null())
        return walk.filtered(source, tests, location)

    def _pages(
        self, run: StatementRun, merge: Merge, source: plan.Operator, names: Sequence[str]
    ) -> Iterator[Rows]:
        query = selecting(source, [self._column(self._rows, name) for name in names], self._write.location)
        for page in query_pages(run, self._context, query, self._values, merge.check):
            yield Rows(dict(zip(names, page._columns, strict=True)))

    def _groups(self, run: StatementRun, merge: Merge, source: plan.Operator) -> tuple[I64, list[I64]]:
        """Return the numbers of some rows, ascending, and their `_groups_of` each repeated key."""
        names = list(dict.fromkeys([TAG, *(x for key in self._proposed.repeated for x in columns_of(key))]))
        rows = Rows.join(list(self._pages(run, merge, source, names)))
        rows = rows.take(rows.columns[TAG].values.argsort())
        return rows.columns[TAG].values, [_groups_of(rows, self._table, x) for x in self._proposed.repeated]

    def _count(self, numbers: I64) -> None:
        """Count the written rows that have just been added to `_returned`."""
        self._n_rows += len(numbers)
        if self._write.returning.outputs:
            self._numbers.append(numbers)

    def result(self, position: int) -> WriteResult:
        """Return the statement's result, whose rows have the order of the proposed ones."""
        order = np.concatenate(self._numbers).argsort() if self._numbers else None
        return self._returned.result(position, self._n_rows, order)


def _groups_of(rows: Rows, table: TableSchema, key: Key) -> I64:
    """Return a number below their count for each row, which is equal for rows that conflict."""
    if isinstance(key, Unique):
        parts, counted = ComputedKey(key, table).with_rows(rows.columns)
    else:
        counted = without_nulls(rows.only(key).columns.values(), len(rows)).nonzero()[0]
        parts = list(rows.only(key).take(counted).columns.values())
    groups = np.arange(len(rows))
    if len(counted):
        first, group = Rows({str(at): each for at, each in enumerate(parts)}).groups()
        groups[counted] = counted[first[group]]
    return groups


def is_superseded(groups: I64) -> Mask:
    """Return which rows precede another of their group."""
    indexes, last = np.arange(len(groups)), np.zeros(len(groups), np.int64)
    last[groups] = indexes
    is_earlier: Mask = last[groups] != indexes
    return is_earlier
