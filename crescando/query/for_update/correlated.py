"""Locks the rows of subqueries that depend on an enclosing query.

A *probe* joins such a subquery laterally to the rows for which it is evaluated, and returns the identities
that it selects. Those are locked until a probe finds no new ones. The statement then runs, and a last probe
confirms that it has seen no others.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.transactions.dispatcher import StoredRow, TransactionDispatcher
from crescando.compute.statement.shape import Column
from crescando.expressions.binder.template import Params
from crescando.expressions.expression import Expr, Literal, Ordering
from crescando.expressions.values.columns import concatenate, take
from crescando.query.cut import plan_part
from crescando.query.execute.plans import PlanContext
from crescando.query.execute.running import StatementRun
from crescando.query.for_update.rows import (
    MOVES_MAX,
    PASSES_MAX,
    Row,
    always_moving,
    lock_rows,
    lock_tables,
    stored_rows,
)
from crescando.query.logical import plan, walk
from crescando.query.logical.building import (
    evaluated_queries,
    outputs_of,
    selecting,
    used_tables,
    with_limit,
    with_outputs,
)
from crescando.query.logical.copying import PlanCopier
from crescando.query.logical.given_rows import first_row_of, scan_of
from crescando.query.logical.locks import Lock, LockedTable, lock_of, locking_queries
from crescando.query.logical.volatility import are_volatile, has_effect, is_volatile


def is_correlated(query: plan.Query) -> bool:
    """Return whether a query reads a row of an enclosing query, or the previous step of a recursion."""
    return bool(query.outer) or _is_in_recursion(query)


def _is_in_recursion(query: plan.Query) -> bool:
    return query in evaluated_queries(*walk.children(query))


class _OuterRows(NamedTuple):
    """The rows for which a subquery may be evaluated: the product of `sources`, filtered by `tests`."""

    sources: tuple[plan.Operator, ...] = ()
    tests: tuple[Expr, ...] = ()

    def joined(self, source: plan.Operator) -> _OuterRows:
        if isinstance(source, plan.OneRow | plan.Values | plan.SetOperation):
            return self
        return _OuterRows((*self.sources, walk.transformed(source, _as_lateral)), self.tests)

    def filtered(self, operator: plan.Filter | plan.Join | None) -> _OuterRows:
        tests = [
            walk.without_aliases(each)
            for each in walk.tests_of(operator)
            if not are_volatile([each]) and not any(query.lock for query in walk.queries_in([each]))
        ]
        return _OuterRows(self.sources, (*self.tests, *tests))

    def operator(self, location: plan.Location) -> plan.Operator:
        source, *others = self.sources
        for each in others:
            source = plan.Join(source, each, "INNER")
        known = set(source.columns())
        return walk.filtered(source, [x for x in self.tests if known >= walk.fields([x])], location)


def _as_lateral(operator: plan.Operator) -> plan.Operator:
    """Let a correlated subquery or WITH query stand beside the tables that it reads."""
    if not isinstance(operator, plan.SubqueryScan) or (operator.common and operator.common.is_recursive):
        return operator
    return replace(operator, is_lateral=True, common=None) if operator.query.outer else operator


def _subqueries(terms: Sequence[Expr]) -> list[plan.Query]:
    return [each.query for each in plan.operands(terms) if isinstance(each, plan.Subquery)]


def _source_children(source: plan.Operator, rows: _OuterRows) -> Iterator[tuple[plan.Query, _OuterRows]]:
    if isinstance(source, plan.Join):
        yield from _source_children(source.left, rows)
        yield from _source_children(source.right, rows.joined(source.left))
        # WHERE does not apply here, since a failed condition of an outer join also produces a row.
        rows = _OuterRows(rows.sources).joined(source.left).joined(source.right).filtered(source)
    elif isinstance(source, plan.SubqueryScan):
        yield (source.common.query if source.common else source.query), rows
    elif isinstance(source, plan.SetOperation):
        yield from ((each, rows) for each in source.operands)
    yield from ((each, rows) for each in _subqueries(source.terms()))


def _uses(
    query: plan.Query, rows: _OuterRows, seen: set[plan.Query]
) -> Iterator[tuple[plan.Query, _OuterRows]]:
    """Yield each use of a locking query below this one, with its outer rows."""
    source = query.pipeline.source
    rows = rows.filtered(query.pipeline.row_filter)
    terms = [term for each in query.operators if isinstance(each, plan.Unary) for term in each.terms()]
    children = [*_source_children(source, rows), *((x, rows.joined(source)) for x in _subqueries(terms))]
    for child, enclosing in children:
        if child not in seen and locking_queries(child):
            outer = enclosing if child.outer else _OuterRows()
            yield from _uses(child, outer, seen | {child})
            if child.lock:
                yield child, outer


class _LockedSubquery:
    """A locking subquery, with the rows that it has locked and skipped so far."""

    def __init__(self, lock: Lock) -> None:
        self.lock = lock
        self.identities = lock.input.pipeline.outputs[lock.width :]
        self.held: set[StoredRow] = set()
        self.busy: set[Row] = set()
        self._skipped: dict[int, list[Column]] = {}

    def skip(self, first: int, columns: Sequence[Column]) -> None:
        """Leave out the rows with these values of the `identities` from the position `first` on."""
        if earlier := self._skipped.get(first):
            columns = [concatenate(pair) for pair in zip(earlier, columns, strict=True)]
        self._skipped[first] = list(columns)

    def input(self) -> plan.Query:
        """Return the input of the lock without the skipped rows. Its limit always selects the same rows."""
        query, location = self.lock.input, self.lock.input.location
        for first, columns in self._skipped.items():
            scan, own = (
                scan_of(columns),
                [each.term for each in self.identities[first : first + len(columns)]],
            )
            tests = [
                term.is_not_distinct_from(plan.Reference(field, location))
                for term, field in zip(own, scan.fields, strict=True)
            ]
            skipped = selecting(walk.filtered(scan, tests, location), [Literal(True)], location)
            skipped.outer = [each for each in own if isinstance(each, plan.Reference)]
            is_skipped = plan.Reference(plan.Subquery("EXISTS", skipped), location)
            query = query.with_root(walk.with_row_filter(query, [~is_skipped]))
        if (limit := query.pipeline.limit) is None:
            return query
        sort = query.pipeline.sort or plan.SortBy(limit.input, [], location)
        keys = [*sort.keys, *(Ordering(each.term, False, False) for each in self.identities)]
        return query.with_root(walk.replaced(query.root, limit.input, replace(sort, keys=keys)))

    def result(self) -> plan.Query:
        """Return the query that takes the subquery's place in the statement."""
        query = self.input()
        return with_outputs(query, query.pipeline.outputs[: self.lock.width])

    def candidates(self, *, is_in_recursion: bool) -> plan.Query:
        """Return a query of the `identities` of at least the rows that `result` selects."""
        query = self.input()
        sort, row_filter = query.pipeline.sort, query.pipeline.row_filter
        if sort and self.lock.is_repeatable and not is_in_recursion:
            sorted_rows = replace(sort, keys=walk.with_keys(sort.keys, walk.without_aliases))
            query = query.with_root(walk.replaced(query.root, sort, sorted_rows))
        elif sort:
            query = with_limit(query.with_root(walk.replaced(query.root, sort, sort.input)), None)
        if row_filter:
            tests = [walk.without_aliases(x) for x in walk.tests_of(row_filter) if not are_volatile([x])]
            rows = walk.filtered(row_filter.input, tests, query.location)
            query = query.with_root(walk.replaced(query.root, row_filter, rows))
        return with_outputs(query, self.identities)


class CorrelatedLocks:
    """One execution of a query, all of whose locking subqueries are correlated."""

    def __init__(self, context: PlanContext, root: plan.Query, run: StatementRun, params: Params) -> None:
        self._context, self._root, self._run, self._params = context, root, run, params
        uses = list(_uses(root, _OuterRows(), {root}))
        tested = {x.query for each in walk.queries(root) for x in each.subqueries if x.form == "EXISTS"}
        self._subqueries: dict[plan.Query, _LockedSubquery] = {}
        for query, _ in uses:
            lock = lock_of(first_row_of(query) if query in tested else query)
            if lock.tables:
                self._subqueries[query] = _LockedSubquery(lock)
        self._uses = [(query, rows) for query, rows in uses if query in self._subqueries]
        self._n_found = self._n_skipped = 0

    def run(self, execute: Callable[[plan.Query], Answer]) -> Answer:
        """Lock the rows, and return the result of `execute` for the query without the skipped ones."""
        if not self._uses:
            return execute(self._root)
        lock_tables(self._run, [table for each in self._subqueries.values() for table in each.lock.tables])
        self._lock_all()
        for _ in range(PASSES_MAX):
            answer, n_found = execute(self._restricted(self._root)), self._n_found
            self._lock_all()
            if self._n_found == n_found or has_effect(self._root):
                break
        return answer

    def _restricted(self, query: plan.Query) -> plan.Query:
        return PlanCopier({old: each.result() for old, each in self._subqueries.items()}).query(query)

    def _lock_all(self) -> None:
        for n_passes in range(MOVES_MAX):
            n_found, n_skipped = self._n_found, self._n_skipped
            for query, rows in self._uses:
                self._lock_use(query, rows)
            # Continuous inserts must not keep the statement from running.
            if self._n_found == n_found or (self._n_skipped == n_skipped and n_passes >= PASSES_MAX):
                return
        raise always_moving()

    def _lock_use(self, query: plan.Query, rows: _OuterRows) -> None:
        subquery, location = self._subqueries[query], query.location
        scan = plan.SubqueryScan.of(subquery.candidates(is_in_recursion=_is_in_recursion(query)))
        identities = plan.Project(rows.joined(scan).operator(location), outputs_of(scan.fields, location))
        probe = self._restricted(plan.Query(identities, location))
        if not is_volatile(probe) and not any(each.outer for each in used_tables(walk.queries(probe))):
            self._lock(subquery, range(len(subquery.lock.tables)), probe)
            return
        # No probe can predict the rows.
        for number, table in enumerate(subquery.lock.tables):
            self._lock(subquery, range(number, number + 1), _all_rows(table, location))

    def _lock(self, subquery: _LockedSubquery, numbers: range, probe: plan.Query) -> None:
        """Lock the new rows of a probe, which has the identities of the tables with these `numbers`."""
        transaction, tables = self._run.dispatcher, subquery.lock.tables
        assert isinstance(transaction, TransactionDispatcher)
        with transaction.not_writing() if transaction.mode.is_read_committed else nullcontext():
            columns = plan_part(self._context, probe).uncut.run(self._run, self._params)._columns
        rows = stored_rows({number: tables[number] for number in numbers}, columns)
        known = subquery.held
        new = {
            row: at for at, row in enumerate(rows) if not known.issuperset(row) and row not in subquery.busy
        }
        if not new:
            return
        chosen, held = lock_rows(self._run, tables, list(new), None)
        subquery.held |= held
        skipped = np.delete(np.array(list(new.values()), np.int64), chosen)
        if len(skipped):
            subquery.busy.update(rows[at] for at in skipped)
            first = sum(len(each.columns) for each in tables[: numbers.start])
            subquery.skip(first, [take(each, skipped) for each in columns])
        self._n_found += len(new)
        self._n_skipped += len(skipped)


def _all_rows(table: LockedTable, location: plan.Location) -> plan.Query:
    scan = plan.Scan([plan.Field(name, "", 0) for name in table.columns], table.schema, table.columns)
    return plan.Query(plan.Project(scan, outputs_of(scan.fields, location)), location)
