"""Rewrites a statement whose subqueries must run exactly once, because they lock rows or are volatile.

Each such subquery runs first, as a statement of its own, and its result takes its place.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import count

import numpy as np

from crescando.client.data.answer import Answer
from crescando.engine.statement.shape import Column
from crescando.query.logical.binder import QueryBinder
from crescando.query.logical.locked_tables import Identities, refusal
from crescando.query.plans import PlanContext
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.aggregates import aggregate_of
from crescando.sql.tree import Node, RowLock, column, identifier, literal, table_alias

_RELATION_ID = -2
"""Marks the rows of a subquery as a table that exists only in the client."""


def locking_queries(node: Node) -> list[Node]:
    """Return the queries in a tree that have a locking clause."""
    return [each for each in node.walk() if isinstance(each.value, RowLock)]


def require_lockable(context: PlanContext, node: Node) -> None:
    """Raise `NotSupportedError` unless each locking clause in a query can lock its rows."""
    binder = QueryBinder(context.parsed, context.catalog)
    binder.plan(node)
    for query, written in binder.locking.items():
        if query.outer or _is_recursive(written):
            raise refusal(
                query, "in a correlated or recursive subquery", "use a join, and name the table with OF"
            )
        Identities(query, is_postgres=bool(context.parsed.source))


def _is_recursive(query: Node) -> bool:
    enclosing = (x for x in _path(query) if x.key == "cte" and x.parent.args.get("recursive"))
    return any(each.alias.lower() in _table_names(query) for each in enclosing)


def _path(node: Node | None) -> Iterator[Node]:
    while node is not None:
        yield node
        node = node.parent


def _table_names(node: Node) -> set[str]:
    return {each.name.lower() for each in node.walk() if each.key == "table"}


def with_clause_lifted(node: Node) -> Node:
    """Move a subquery's clause to a SELECT that only filters it, so that only returned rows are locked."""
    args = node.args
    if node.value or not args.get("from_") or any(map(args.get, ("joins", "distinct", "group", "having"))):
        return node
    item = args["from_"].this
    if item.key != "subquery" or any(aggregate_of(x) for each in node.expressions for x in each.walk()):
        return node
    lock = item.this.value
    if not isinstance(lock, RowLock) or lock.tables or lock.clauses:
        return node
    if item.this.args.get("limit") or item.this.args.get("offset"):
        return node
    lifted = node.copy()
    lifted.value, lifted.args["from_"].this.this.value = lock, None
    return lifted


def with_results(node: Node, execute: Callable[[Node], Answer]) -> Node:
    """Return a statement in which each locking subquery is replaced by the result of `execute`."""
    node, numbers = node.copy(), count()
    results: list[tuple[Node, Answer]] = []
    while pending := [each for each in locking_queries(node) if each is not node]:
        query, alone = next((x, y) for x in pending if len(locking_queries(y := _standalone(x))) == 1)
        query.value = None
        if any(x.key == "cte" and x.alias.lower() not in _table_names(node) for x in _path(query)):
            continue  # PostgreSQL does not evaluate an unused WITH query.
        # The binder repeats some operands, which must lock their rows once.
        answer = next((y for x, y in results if x.start == alone.start and x.equals(alone)), None)
        if answer is None:
            results.append((alone, answer := execute(alone)))
        query.key, query.args = "select", _selecting(answer, f"\0locked {next(numbers)}").args
        query.linked()
    return node


def with_materialized(node: Node, positions: Sequence[int], execute: Callable[[Node], Answer]) -> Node:
    """Return a statement whose WITH queries at ascending `positions` are replaced by their results."""
    node = node.copy()
    clause = node.args["with_"]
    for at in positions:
        cte = clause.expressions[at]
        query = Node(
            "select",
            expressions=[Node("star")],
            from_=Node("from", this=Node("table", this=identifier(cte.alias))),
            with_=clause.copy(expressions=clause.expressions[: at + 1]),
        )
        cte.args["this"] = _selecting(execute(query.linked()), f"\0common {at}")
    return node.linked()


def _standalone(query: Node) -> Node:
    """Return a copy of a subquery with the enclosing WITH queries that it uses."""
    path, names, own = list(_path(query)), _table_names(query), query.args.get("with_")
    ctes, is_recursive = list(own.expressions if own else ()), bool(own and own.args.get("recursive"))
    for clause in filter(None, (each.args.get("with_") for each in path[1:])):
        n_visible = next((at for at, each in enumerate(clause.expressions) if each in path), None)
        for cte in reversed(clause.expressions[:n_visible]):
            if cte.alias.lower() in names:
                ctes.insert(0, cte)
                names |= _table_names(cte)
                is_recursive |= bool(clause.args.get("recursive"))
    limit = query.args.get("limit")
    if not limit and next((x.key for x in path[1:] if x.key != "subquery"), "") == "exists":
        limit = Node("limit", expression=literal(1))
    return query.copy(
        with_=Node("with", expressions=ctes, recursive=is_recursive) if ctes else None, limit=limit
    )


def _selecting(answer: Answer, label: str) -> Node:
    """Return a query whose result is `answer`, in the same order."""
    names = [f"\0column {at}" for at in range(len(answer.names))]
    rows = dict(zip(names, answer._columns, strict=True))
    rows["\0position"] = Column(DataType.INT64, np.arange(len(answer), dtype=np.int64))
    schema = TableSchema(
        label, tuple(ColumnDef(x, y.type, id=n) for n, (x, y) in enumerate(rows.items())), "", id=_RELATION_ID
    )
    # Only DuckDB can read these rows, and the aliases of their columns keep the other planners away.
    table = Node("table", this=Node("relation", -1, schema, rows=rows), alias=table_alias(label, names))
    return Node(
        "select",
        expressions=[
            Node("alias", this=column(label, name), alias=identifier(output))
            for name, output in zip(names, answer.names, strict=True)
        ],
        from_=Node("from", this=table),
        order=Node("order", expressions=[Node("ordered", this=column(label, "\0position"))]),
    )
