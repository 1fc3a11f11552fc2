"""Replaces the queries of a plan that must run only once with scans of their rows."""

from collections.abc import Callable, Sequence

import numpy as np

from crescando.client.data.answer import Answer
from crescando.compute.statement.shape import Column
from crescando.expressions.expression import Literal, Ordering
from crescando.query.logical import plan
from crescando.query.logical.building import outputs_of, with_limit
from crescando.query.logical.copying import PlanCopier
from crescando.schema import ColumnDef, DataType, TableSchema

_RELATION_ID = -2
"""Marks a table that exists only in the client."""


def first_row_of(query: plan.Query) -> plan.Query:
    """Return as much of a query as EXISTS needs."""
    if isinstance(query.root, plan.Values | plan.SetOperation):
        query = query.with_root(plan.SubqueryScan.of(query))
    return query if query.pipeline.limit else with_limit(query, Literal(1))


def scan_of(columns: Sequence[Column]) -> plan.Scan:
    """Return a scan of given rows, which only DuckDB can execute."""
    rows = {f"column{number}": each for number, each in enumerate(columns, 1)}
    definitions = tuple(ColumnDef(name, each.type, id=n) for n, (name, each) in enumerate(rows.items()))
    # The compiler identifies a table by its name.
    schema = TableSchema(f"\0rows {id(rows)}", definitions, "", id=_RELATION_ID)
    return plan.Scan([plan.Field(name, "", 0) for name in rows], schema, list(rows), rows=rows)


def query_of(answer: Answer, location: plan.Location) -> plan.Query:
    """Return a query whose result is `answer`, in the same order."""
    scan = scan_of([*answer._columns, Column(DataType.INT64, np.arange(len(answer), dtype=np.int64))])
    *outputs, position = outputs_of(scan.fields, location)
    for output, name in zip(outputs, answer.names, strict=True):
        output.name = name
    order = [Ordering(position.term, False, False)]
    return plan.Query(plan.SortBy(plan.Project(scan, outputs), order, location), location)


def materialized(
    queries: Sequence[plan.Query], execute: Callable[[plan.Query], Answer], tested: Sequence[plan.Query] = ()
) -> PlanCopier:
    """Execute queries in order, and return a copier that replaces them with their rows.

    Those in `tested` are operands of EXISTS.
    """
    results: dict[plan.Query, plan.Query] = {}
    answers: dict[object, Answer] = {}
    for query in queries:
        # The copies that a translation makes of an operand have one location.
        if (key := (query.location, query.lock)) not in answers:
            copy = PlanCopier(results).query(query)
            answers[key] = execute(first_row_of(copy) if query in tested else copy)
        results[query] = query_of(answers[key], query.location)
    return PlanCopier(results)
