"""Plans queries with FOR UPDATE or FOR SHARE.

A transaction with row locks runs the query with the keys of its tables as further outputs, locks those rows,
and runs it again to see them as they are now. Any other transaction has its commit validate the query. So
does one whose rows have no keys to lock, as those of a view or a group.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from itertools import count
from typing import Any

import numpy as np

from crescando.client.binder.template import Params
from crescando.client.data.answer import Answer
from crescando.client.data.columns import take
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import PENDING, ReadHandle, StepsHandle
from crescando.client.execution.local_rows import hashable
from crescando.client.expressions.expression import Literal
from crescando.errors import StatementError
from crescando.protocol.commits import require_writable
from crescando.query.plans import ParamValues, PlanContext, SqlPlan
from crescando.query.running import StatementRun
from crescando.query.select import TableQuery, plan_query, row_bounds
from crescando.query.translate import AGGREGATES, TableScope, label_of, named_table
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength, Node, RowLock, column, identifier
from crescando.transactions.dispatcher import TransactionDispatcher
from crescando.transactions.layout import Values
from crescando.transactions.locking_overlay import LISTED_MAX

_LIMIT = "\0locked rows"

_PASSES_MAX = 4
"""After so many, a query with LIMIT returns rows that it has locked even if newer ones precede them."""

Row = tuple[tuple[TableSchema, Values], ...]
"""The keys of the stored rows that make up a row of the result."""


def locking_queries(node: Node) -> list[Node]:
    """Return the queries in a tree that have a locking clause."""
    return [each for each in node.walk() if isinstance(each.value, RowLock)]


def plan_locking(context: PlanContext, node: Node) -> SqlPlan:
    """Plan a query that may have locking clauses."""
    plan = plan_query(context, node)
    return LockingQuery(context, node, plan) if context.parsed.locks and locking_queries(node) else plan


class LockingQuery(SqlPlan):
    """A query with a locking clause. `query` is its plan without that."""

    def __init__(self, context: PlanContext, node: Node, query: SqlPlan) -> None:
        super().__init__(context)
        self.query, self._lock = query.guard_names(), node.value
        self._tables = _locked_tables(context, node) if locking_queries(node) == [node] else []
        # Only a plan that its caller can repeat may fail with `TableChangedError` in flight.
        self._is_plain = (
            bool(self._tables) and context.is_exact and not (self._lock.wait or node.args.get("offset"))
        )
        if not self._tables:
            refuse_waiting_options(context, node)
            return
        scope = TableScope(context.parsed, {}, None)
        offset, limit = (
            scope.expression(x.expression) if x else Literal(None)
            for x in map(node.args.get, ("offset", "limit"))
        )
        self._bounds = offset, limit
        keys = [column(label, name) for label, schema in self._tables for name in schema.primary_key]
        outputs = [_aliased(each, str(n)) for n, each in enumerate(keys)]
        bound = Node("limit", expression=Node("placeholder", -1, _LIMIT))
        keyed = node.copy(expressions=[*node.expressions, *outputs], limit=bound, offset=None)
        parsed = replace(context.parsed, keys=(*self.keys, _LIMIT))
        self._keyed, self._n_keys = (
            plan_query(replace(context, parsed=parsed), keyed).guard_names(),
            len(keys),
        )

    def try_submit(self, dispatcher: Dispatcher, params: Params) -> Any:
        """See `SqlPlan.try_submit`. A query of one row by key is a single statement of the transaction."""
        if not (
            self._is_plain
            and isinstance(dispatcher, TransactionDispatcher)
            and isinstance(self.query, TableQuery)
        ):
            return None
        request, finish = self.query.bind(params)
        flight = dispatcher.read_locked(request, self._lock.strength)
        return flight and ReadHandle(dispatcher.home, finish, flight)  # type: ignore[arg-type]

    def run_or_submit(self, dispatcher: Dispatcher, params: Params) -> Any:
        """See `SqlPlan.run_or_submit`."""
        handle = self.try_submit(dispatcher, params)
        return handle if handle is None or (answer := handle._peek()) is PENDING else answer

    def run(self, run: StatementRun, params: Params) -> Any:
        """Execute the query."""
        transaction = run.dispatcher
        if not isinstance(transaction, TransactionDispatcher):
            return self.query.run(run, params)
        is_locking = transaction.mode.locks and self._tables
        with nullcontext() if is_locking and transaction.mode.is_read_committed else transaction.writing():
            return (
                self._locked(run, transaction, self.values(params))
                if is_locking
                else self.query.run(run, params)
            )

    def _locked(self, run: StatementRun, transaction: TransactionDispatcher, values: ParamValues) -> Answer:
        offset, limit = row_bounds(self._bounds, values)
        n_wanted, locked = None if limit is None else offset + limit, set[Row]()
        passes = count()
        while True:
            is_late, n_read = next(passes) >= _PASSES_MAX, n_wanted
            if n_read is not None and self._lock.wait == "skip locked":
                n_read += sum(transaction.count_locked(schema) for _, schema in self._tables)
            answer: Answer = self._keyed.run(
                run, ParamValues({**values, _LIMIT: None if is_late else n_read})
            )
            rows = self._rows(answer)
            chosen = [at for at, row in enumerate(rows) if row in locked][:n_wanted]
            # Without LIMIT, a row that has appeared since the first pass is not part of the result.
            if locked and (n_wanted is None or (is_late and len(chosen) == n_wanted)):
                break
            flight = transaction.lock_rows(rows, self._lock, n_wanted)
            run.track(flight)
            chosen = StepsHandle(transaction.home, flight.outcome_steps, "a row lock").result(run.left_s)
            if locked.issuperset(rows[at] for at in chosen) and (
                len(chosen) == n_wanted or is_late or len(rows) != n_read
            ):
                break
            locked.update(rows[at] for at in chosen)
        width, indexes = len(answer.names) - self._n_keys, np.array(chosen[offset:], np.int64)
        return Answer.of(
            answer.position, answer.names[:width], [take(x, indexes) for x in answer._columns[:width]]
        )

    def _rows(self, answer: Answer) -> list[Row]:
        columns, tables = iter(answer._columns[len(answer.names) - self._n_keys :]), []
        for _, schema in self._tables:
            keys = zip(*(next(columns).to_list() for _ in schema.primary_key), strict=True)
            tables.append([(schema, hashable(key)) for key in keys])
        # An outer join can leave a table without a row.
        return [tuple(each for each in row if None not in each[1]) for row in zip(*tables, strict=True)]

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the query."""
        return self.query.explain(run, params)


def rows_to_write(
    run: StatementRun, schema: TableSchema, strength: LockStrength, query: Callable[[], Answer]
) -> Answer:
    """Run a query whose first columns are the keys of the rows that a write will change.

    Under READ COMMITTED with locks, these rows are locked and read again. Otherwise the commit validates it.
    """
    transaction, locked = run.dispatcher, set[Row]()
    assert isinstance(transaction, TransactionDispatcher)
    if not (transaction.mode.locks and transaction.mode.is_read_committed and schema.primary_key):
        return query()
    for _ in range(_PASSES_MAX):
        with transaction.not_writing():
            answer = query()
        if len(answer) > LISTED_MAX:
            break
        keys = zip(*(each.to_list() for each in answer._columns[: len(schema.primary_key)]), strict=True)
        rows: list[Row] = [((schema, hashable(key)),) for key in sorted(keys)]
        if locked.issuperset(rows):
            return answer
        flight = transaction.lock_rows(rows, RowLock(strength, "", ()), None)
        run.track(flight)
        StepsHandle(transaction.home, flight.outcome_steps, "a row lock").result(run.left_s)
        locked.update(rows)
    return query()


class LockedSubqueries:
    """The locking queries inside a write with a join, which is otherwise evaluated as a whole.

    Each must read one table with a key of one column. It runs first, and is then restricted to its keys.
    """

    def __init__(self, context: PlanContext, node: Node) -> None:
        self._node, self._queries = node, list[tuple[Node, SqlPlan]]()
        common = {each.alias.lower() for each in node.walk() if each.key == "cte"}
        queries = locking_queries(node) if context.parsed.locks else []
        with suppress(StatementError):  # A correlated one cannot run alone.
            for each in queries:
                if not common.isdisjoint(x.name.lower() for x in each.walk() if x.key == "table"):
                    break
                match _locked_tables(context, each):
                    case [(label, schema)] if len(schema.primary_key) == 1 and locking_queries(each) == [
                        each
                    ]:
                        key = column(label, schema.primary_key[0])
                        keyed = each.copy(expressions=[*each.expressions, _aliased(key, "key")])
                        self._queries.append((key, plan_locking(context, keyed)))
        if len(self._queries) < len(queries):
            self._queries.clear()
            refuse_waiting_options(context, node)

    def restricted(self, run: StatementRun, params: Params) -> Node | None:
        """Lock the rows and return the write without locking clauses, or None if no row can be locked."""
        transaction = run.dispatcher
        if not (self._queries and isinstance(transaction, TransactionDispatcher) and transaction.mode.locks):
            return None
        node = self._node.copy()
        for query, (key, plan) in zip(locking_queries(node), self._queries, strict=True):
            with transaction.not_writing():
                keys = tuple(row[-1] for row in plan.run(run, params))
            condition = Node("in", this=key.copy(), expressions=[Node("constants", -1, keys or (None,))])
            if where := query.args.get("where"):
                condition = Node("and", expressions=[where.this, condition])
            query.args.update(where=Node("where", this=condition), limit=None, offset=None)
            query.value = None
        return node.linked()


def _aliased(node: Node, name: str) -> Node:
    return Node("alias", this=node, alias=identifier(f"\0{name}"))


def refuse_waiting_options(context: PlanContext, node: Node) -> None:
    """Refuse NOWAIT and SKIP LOCKED where no row can be locked. The store's dialect ignores them."""
    for each in locking_queries(node) if context.parsed.source else ():
        if option := each.value.wait:
            problem = (
                "it needs a query on tables with primary keys, at the top of a statement or inside a write"
            )
            raise context.parsed.unsupported(each, f"{option.upper()} is not supported here; {problem}")


def _locked_tables(context: PlanContext, node: Node) -> list[tuple[str, TableSchema]]:
    """Return the label and schema of each table to lock; none unless all of them have a key."""
    args = node.args
    if (
        node.key != "select"
        or not args.get("from_")
        or any(map(args.get, ("distinct", "group", "having", "with_")))
    ):
        return []
    calls = (x for each in node.expressions for x in each.walk() if x.key == "function")
    if any(each.this in AGGREGATES for each in calls):
        return []
    items: Sequence[Node] = [each.this for each in (args["from_"], *(args.get("joins") or ()))]
    wanted, tables = {each.lower() for each in node.value.tables}, []
    for item in items:
        if wanted and (item.alias or item.name).lower() not in wanted:
            continue
        if item.key != "table" or item.this.key != "identifier" or item.args.get("joins"):
            return []
        schema = named_table(context.parsed, item, context.catalog)
        if schema.followed:
            require_writable(schema)
        if not schema.primary_key or (item.alias and item.args["alias"].columns):
            return []
        tables.append((item.alias or label_of(schema), schema))
    return tables
