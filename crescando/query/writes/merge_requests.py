"""Runs a MERGE in a transaction, as one statement that deletes, then updates, and then inserts.

Its constraints are thus verified once, at its end. The rows of the target have an identity, as in
`joined_input`. Without a primary key, a repeated identity can belong to equal rows, so a row number shows
whether one row is changed twice: that of the source, or that of the target if the statement is volatile.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import islice

import numpy as np
from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.batches import combine_writes, writes_of
from crescando.client.execution.defaults import default_expression
from crescando.client.execution.generated import generated_columns
from crescando.client.execution.handles import WriteHandle
from crescando.client.execution.outcome import WriteResult, summarise
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.write_paths import LargeWriteError
from crescando.compute.statement.shape import Column, Kind
from crescando.engine.write_results import Count
from crescando.errors import CrescandoError, TableChangedError
from crescando.expressions.binder.template import Params, Template
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import ColumnName, Expr, connect
from crescando.expressions.values.columns import take
from crescando.query.execute.effects import EffectSteps
from crescando.query.execute.plans import ParamValues, RequestBuilder
from crescando.query.execute.running import StatementRun
from crescando.query.for_update.rows import rows_to_write
from crescando.query.logical.building import selecting
from crescando.query.logical.merge_into import MergeInto
from crescando.query.logical.plan import Query, Subquery, operands
from crescando.query.logical.volatility import is_volatile
from crescando.query.writes.base import WritePlan
from crescando.query.writes.input_order import PROPOSED
from crescando.query.writes.join_keys import Narrowing, RestrictedQuery
from crescando.query.writes.listed_rows import ListedRows, row_hashes
from crescando.query.writes.merge_input import MergeInput, MergePage
from crescando.query.writes.merge_parts import MergeParts, repeated_row_error, with_time
from crescando.query.writes.merge_returning import MergeResult
from crescando.roles.protocol.requests import Request, WriteOutcome
from crescando.sql.tree import LockStrength
from crescando.types import Position


class MergeRequests:
    """The `query` and the writes of a MERGE."""

    def __init__(self, parts: MergeParts) -> None:
        merge, table = parts.merge, parts.table
        self._parts, self._table = parts, table
        read = [name for name in table.column_names if name in parts.read] or [merge.target.names[0]]
        needs_number = not table.declared_key and (merge.has(Kind.UPDATE) or merge.has(Kind.DELETE))
        is_stable = not _is_volatile(merge)
        self._numbers_rows = needs_number and not is_stable
        self._identity = table.column_names if self._numbers_rows else table.declared_key or read
        others = [name for name in read if name in parts.needed or not is_stable]
        self._old_columns = list(dict.fromkeys([*self._identity, *others]))
        numbered = (merge.source if is_stable else merge.target) if needs_number else None
        self._input = MergeInput(merge, self._old_columns, parts.returning.foreign, numbered)
        # Sequence functions run after the rows are locked.
        self._calls = EffectSteps.of_outputs(self._input.query)
        self._numbers_source = numbered is merge.source
        query = self._calls.input if self._calls else self._input.query

        def with_test(test: Expr) -> Query:
            narrowed = replace(merge, on=connect("and", merge.on, test))
            selected = MergeInput(narrowed, self._old_columns, parts.returning.foreign, numbered).query
            return calls.input if (calls := EffectSteps.of_outputs(selected)) else selected

        # A commit then validates only the rows with the source's keys. Row numbers need all rows, and
        # another plan could evaluate a failing subquery that no row needs.
        has_subquery = any(isinstance(each, Subquery) for each in operands(merge.terms()))
        narrowing = Narrowing(
            None if numbered is merge.target or has_subquery else merge.matches(), with_test
        )
        self.query = RestrictedQuery(parts.context, query, merge.target, narrowing)
        # The columns are bound as ``c = c``; `ListedRows` substitutes their values.
        unchanged = tuple((name, ColumnName(name)) for name in parts.assigned)
        templates = Template(Kind.DELETE, None), Template(Kind.UPDATE, None, assignments=unchanged)
        self._builders = {
            each.kind: RequestBuilder(parts.context.dispatcher, each, table)
            for each in templates
            if merge.has(each.kind)
        }

    def execute(self, owner: WritePlan, run: StatementRun, params: Params, n_rows_max: int) -> WriteResult:
        """Select the changes and write them, in the transaction of `run`."""
        transaction, values = run.dispatcher, with_time(owner.values(params))
        assert isinstance(transaction, TransactionDispatcher)
        answer = self._select(run, params, n_rows_max)
        if transaction.catalog().get(self._table.name) != self._table:
            raise TableChangedError
        if len(answer) > n_rows_max:
            raise LargeWriteError(
                f"this MERGE must copy its rows to the client, and so can change at most {n_rows_max:,} "
                f"rows of table {self._table.name!r}; merge the source in parts"
            )
        answer = self._calls.completed(run, values, answer) if self._calls else answer
        self._require_single_changes(transaction, answer)
        page, result = self._input.changes(answer, values), MergeResult(self._parts.returning, values)
        result.begin(self._input.foreign(answer, np.zeros(0, np.int64)))
        changes = self._changes(transaction, page, values, result)
        inserts = {x: self._parts.inserted(run, x, rows, values) for x, rows in page.inserted.items()}
        requests = {index: self._parts.inserts[index].request(each) for index, each in inserts.items()}
        run.check()
        roll_back = transaction.statement_savepoint()
        try:
            counts = _send(owner, run, params, [*changes, *requests.values()])
            for index, own_counts in zip(requests, counts[len(changes) :], strict=True):
                rows = page.inserted[index]
                new = self._inserted_columns(index, requests[index], own_counts, inserts[index])
                result.add(None, new, rows.foreign, len(rows.positions))
        except CrescandoError:
            with suppress(CrescandoError):  # The transaction has ended.
                roll_back()
            raise
        return result.at(answer.position)

    def _select(self, run: StatementRun, params: Params, n_rows_max: int) -> Answer:
        """Run the query and, if the transaction takes locks, lock the stored rows that it changes."""
        answers: list[Answer] = []

        def stored_rows() -> Answer:
            answer: Answer = self.query.run(run, params)
            answers[:] = [answer]
            if len(answer) > n_rows_max:  # Its inserts count too.
                return answer
            positions, width = self._input.positions(answer, Kind.DELETE, Kind.UPDATE), len(self._old_columns)
            columns = [take(each, positions) for each in answer._columns[:width]]
            return Answer.of(answer.position, tuple(answer.names[:width]), columns)

        strength = LockStrength.UPDATE if Kind.DELETE in self._builders else LockStrength.NO_KEY_UPDATE
        rows_to_write(
            run,
            self._table,
            strength,
            stored_rows,
            self._old_columns,
            is_repeatable=self.query.is_repeatable,
            rows_max=n_rows_max,
        )
        return answers[0]

    def _require_single_changes(self, transaction: TransactionDispatcher, answer: Answer) -> None:
        positions = self._input.positions(answer, Kind.DELETE, Kind.UPDATE)
        seed = int.from_bytes(transaction.nonce()[:7])

        def count_distinct(columns: Sequence[Column]) -> int:
            return len(np.unique(row_hashes(seed, [take(each, positions) for each in columns])))

        identity, number = list(answer._columns[: len(self._identity)]), answer._columns[-1]
        if self._numbers_source:  # Equal rows match the same rows of the source.
            has_repeats = count_distinct(identity) < count_distinct([*identity, number])
        else:
            has_repeats = count_distinct([number] if self._numbers_rows else identity) < len(positions)
        if has_repeats:
            raise repeated_row_error(self._table)

    def _changes(
        self, transaction: TransactionDispatcher, page: MergePage, values: ParamValues, result: MergeResult
    ) -> list[Request]:
        """Return the delete and the update of a page, and add their rows to the result."""
        requests = []
        for kind, rows in ((Kind.DELETE, page.deleted), (Kind.UPDATE, page.updated)):
            if rows is None:
                continue
            identity, n_rows = [rows.old[name] for name in self._identity], len(rows.positions)
            listed = ListedRows(transaction, self._table, self._identity, identity, self._numbers_rows)
            requests.append(listed.restrict(self._builders[kind].request(values), list(rows.values.values())))
            new = None
            if kind is Kind.UPDATE:
                new = {**rows.old, **rows.values}
                new |= generated_columns(self._parts.formulas, new, n_rows)
            result.add(rows.old, new, rows.foreign, n_rows)
        return requests

    def _inserted_columns(
        self, index: int, request: Request, counts: Sequence[Count], values: ParamValues
    ) -> dict[str, Column]:
        """Return the columns that RETURNING needs of the rows of an INSERT, in their original order."""
        order = self._parts.inserts[index].order
        outcome = WriteOutcome(Position(0), tuple(counts))
        returned = summarise(self._table, [outcome], request.shape.returning).returned
        if order is None or returned is None:
            return {}
        ordered = order.restored(returned, values[PROPOSED])
        return dict(zip(ordered.names, ordered._columns, strict=True))


def _send(
    owner: WritePlan, run: StatementRun, params: Params, requests: Sequence[Request]
) -> list[Sequence[Count]]:
    """Execute some writes, and return the counts of each."""
    transaction, counts = run.dispatcher, list[Count]()
    # Only the first write of a statement can number equal rows.
    split = max((at for at, each in enumerate(requests) if each.numbered), default=0)
    for statement in filter(None, (requests[:split], requests[split:])):
        writes = [write for each in statement for write in writes_of(each)]
        flight = transaction.send_one(combine_writes(writes), owner, params)
        handle = transaction.track(WriteHandle(transaction.home, owner.schema, (), (flight,)))
        run.track(handle).result(run.left_s)
        outcome = flight.peek()
        assert isinstance(outcome, WriteOutcome)
        counts += outcome.counts
    # Many inserts without RETURNING can be staged as one load, which has a single count.
    pending = iter(counts)
    return [list(islice(pending, len(writes_of(each)))) for each in requests]


def _is_volatile(merge: MergeInto) -> bool:
    """Return whether equal rows of the target can have different outcomes."""
    updates = [each for clause in merge.clauses if clause.kind is Kind.UPDATE for each in clause.assignments]
    defaulted = [each.columns[0] for each in updates if each.value is None]
    if any(has_draws(default_expression(each)) for each in defaulted if not each.generated):
        return True
    terms = [merge.on, *(each.condition for each in merge.clauses), *(each.value for each in updates)]
    return is_volatile(selecting(merge.source, [each for each in terms if each is not None], merge.location))
