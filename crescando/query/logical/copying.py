"""Copies a plan, so that rewrites of the copy leave the original unchanged."""

from __future__ import annotations

from typing import cast

from msgspec.structs import replace

from crescando.client.expressions.expression import Expr, with_children
from crescando.query.logical import plan, walk


def copied(query: plan.Query) -> plan.Query:
    """Return a plan with the same fields that shares no `Query` with the given one."""
    return _Copier().query(query)


class _Copier:
    """Copies each shared part once."""

    def __init__(self) -> None:
        self._queries: dict[plan.Query, plan.Query] = {}
        self._tables: dict[plan.CommonTable, plan.CommonTable] = {}
        self._outputs: dict[plan.Output, plan.Output] = {}
        self._references: dict[plan.Reference, Expr] = {}

    def query(self, query: plan.Query) -> plan.Query:
        if query not in self._queries:
            self._queries[query] = copy = replace(query)
            root = walk.transformed(query.root, self._with_queries)
            if query.subqueries:
                root = walk.with_calls(walk.transformed(root, self._with_terms))
            copy.rewrite(root)
        return self._queries[query]

    def _table(self, table: plan.CommonTable) -> plan.CommonTable:
        if table not in self._tables:
            self._tables[table] = copy = replace(table)  # First, because a recursive query reads it.
            copy.query = self.query(table.query)
        return self._tables[table]

    def _with_queries(self, operator: plan.Operator) -> plan.Operator:
        match operator:
            case plan.SubqueryScan(common=table):
                return replace(
                    operator, query=self.query(operator.query), common=table and self._table(table)
                )
            case plan.SetOperation():
                return replace(operator, operands=list(map(self.query, operator.operands)))
            case plan.With():
                return replace(operator, tables=list(map(self._table, operator.tables)))
        return operator

    def _with_terms(self, operator: plan.Operator) -> plan.Operator:
        if isinstance(operator, plan.Project):
            return replace(operator, outputs=list(map(self._output, operator.outputs)))
        return walk.with_terms(operator, self._term)

    def _output(self, output: plan.Output) -> plan.Output:
        if output not in self._outputs:
            self._outputs[output] = replace(output, term=self._term(output.term))
        return self._outputs[output]

    def _term(self, term: Expr) -> Expr:
        if not isinstance(term, plan.Reference):
            return with_children(term, self._term)
        if term not in self._references:
            self._references[term] = copy = cast(plan.Reference, walk.with_arguments(term, self._term))
            if isinstance(copy.target, plan.Output):
                copy.target = self._output(copy.target)
            elif isinstance(copy.target, plan.Subquery):
                copy.target.query = self.query(copy.target.query)
        return self._references[term]
