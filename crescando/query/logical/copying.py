"""Copies a plan, so that rewrites of the copy leave the original unchanged."""

from collections.abc import Mapping, MutableMapping
from typing import cast

from msgspec.structs import replace

from crescando.expressions.expression import Expr, with_children
from crescando.query.logical import plan, walk


def copied(query: plan.Query) -> plan.Query:
    """Return a plan with the same fields that shares no `Query` with the given one."""
    return PlanCopier().query(query)


class PlanCopier:
    """Copies each shared part once, with `replacements` for some queries."""

    converts_all_terms = False
    """Whether `term` changes more than subqueries."""

    def __init__(self, replacements: Mapping[plan.Query, plan.Query] | None = None) -> None:
        self._replacements = replacements or {}
        self._queries: MutableMapping[plan.Query, plan.Query] = {}
        self._tables: MutableMapping[plan.CommonTable, plan.CommonTable] = {}
        self._recursing: set[plan.Query] = set()
        """The parts of copied recursive queries that read a working table, and must read that of the copy."""
        self._outputs: dict[plan.Output, plan.Output] = {}
        self._references: dict[plan.Reference, Expr] = {}

    def enters(self, query: plan.Query) -> bool:
        """Return whether to copy a query, instead of sharing it."""
        return True

    def query(self, query: plan.Query) -> plan.Query:
        """Copy a query."""
        if query not in self._queries and (query in self._recursing or self.enters(query)):
            source = self._replacements.get(query, query)
            self._queries[query] = copy = replace(source)
            root = walk.transformed(source.root, self._with_queries)
            if source.subqueries or self.converts_all_terms:
                root = walk.with_calls(walk.transformed(root, self.with_terms))
                copy.outer = [cast(plan.Reference, self.term(each)) for each in source.outer]
            copy.rewrite(root)
        return self._queries.get(query, query)

    def _table(self, table: plan.CommonTable) -> plan.CommonTable:
        if table not in self._tables and (table.query in self._recursing or self.enters(table.query)):
            if table.is_recursive:
                parts = walk.queries(table.query)
                self._recursing.update(each for each in parts if table.query in walk.queries(each))
            self._tables[table] = copy = replace(table)  # First, because a recursive query reads it.
            copy.query = self.query(table.query)
            copy.is_recursive &= table.query not in self._replacements
        return self._tables.get(table, table)

    def _with_queries(self, operator: plan.Operator) -> plan.Operator:
        match operator:
            case plan.SubqueryScan(common=table):
                table = table and self._table(table)
                return replace(operator, query=self.query(operator.query), common=table)
            case plan.SetOperation():
                return replace(operator, operands=list(map(self.query, operator.operands)))
            case plan.With():
                return replace(operator, tables=list(map(self._table, operator.tables)))
        return operator

    def with_terms(self, operator: plan.Operator) -> plan.Operator:
        """Copy the expressions of one operator."""
        if isinstance(operator, plan.Project):
            return replace(operator, outputs=list(map(self._output, operator.outputs)))
        return walk.with_terms(operator, self.term)

    def _output(self, output: plan.Output) -> plan.Output:
        if output not in self._outputs:
            self._outputs[output] = replace(output, term=self.term(output.term))
        return self._outputs[output]

    def term(self, term: Expr) -> Expr:
        """Copy an expression."""
        if not isinstance(term, plan.Reference):
            return with_children(term, self.term)
        if term not in self._references:
            self._references[term] = copy = cast(plan.Reference, walk.with_arguments(term, self.term))
            if isinstance(copy.target, plan.Output):
                copy.target = self._output(copy.target)
            elif isinstance(copy.target, plan.Subquery):
                copy.target.query = self.query(copy.target.query)
        return self._references[term]
