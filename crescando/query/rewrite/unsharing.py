"""Copies a plan so that the other rules can change each subquery for its only reader.

Each use of a view gets a copy with columns of its own, and so does each use of a WITH query that is constant
or used once. The remaining WITH queries are the only shared ones.
"""

from collections import ChainMap, Counter
from collections.abc import Container

from msgspec.structs import replace

from crescando.expressions.expression import Expr
from crescando.query.logical import plan, walk
from crescando.query.logical.building import evaluated_queries
from crescando.query.logical.copying import PlanCopier
from crescando.query.logical.features import (
    Feature,
    has_only,
)
from crescando.query.logical.regularity import is_regular
from crescando.query.logical.volatility import is_volatile

_CONSTANT = {
    Feature.NO_TABLE,
    Feature.ROW_FILTER,
    Feature.SELECT_LIST,
    Feature.STABLE_CALL,
    Feature.SET_RETURNING_CALL,
}
"""Each copy of a query with only these has the same rows."""


def unshared(root: plan.Query) -> plan.Query:
    """Return a copy of a plan that has been typed without errors.

    Before: WITH cheap AS (SELECT shop FROM sales WHERE price < 9), unused AS (SELECT 1)
            SELECT count(*) FROM cheap
    After:  SELECT count(*) FROM (SELECT shop FROM sales WHERE price < 9) cheap
    """
    leaves = [leaf for each in evaluated_queries(root) for leaf in walk.leaves(each.root)]
    n_uses = Counter(each.common for each in leaves if isinstance(each, plan.SubqueryScan))
    tables = [table for each in walk.queries(root) for table in walk.common_tables(each)]
    inlined = {each for each in tables if _can_inline(each, n_uses[each])}
    return _Unsharer(inlined).query(root)


def _can_inline(table: plan.CommonTable, n_uses: int) -> bool:
    query = table.query
    if n_uses == 0:
        return all(map(is_regular, walk.queries(query)))
    if table.is_recursive or query.outer or is_volatile(query):
        return False
    return n_uses == 1 or has_only(query, _CONSTANT)


class _Unsharer(PlanCopier):
    converts_all_terms = True

    def __init__(self, inlined: Container[plan.CommonTable], outer: _Unsharer | None = None) -> None:
        super().__init__()
        self._inlined = inlined
        if outer:  # It has the copies of the shared queries.
            self._queries, self._tables = ChainMap({}, outer._queries), ChainMap({}, outer._tables)
        self._fields: dict[plan.Field, plan.Field] = {}

    def query(self, query: plan.Query) -> plan.Query:
        # The copies of subqueries must find the WITH queries that are defined around them.
        for table in walk.common_tables(query):
            if table not in self._inlined:
                self._table(table)
        return super().query(query)

    def _field(self, field: plan.Field, name: str | None = None) -> plan.Field:
        if field not in self._fields:
            self._fields[field] = plan.Field(name or field.name, field.label, field.item)
        return self._fields[field]

    def _with_queries(self, operator: plan.Operator) -> plan.Operator:
        match operator:
            case plan.With():
                tables = [self._table(each) for each in operator.tables if each not in self._inlined]
                may_recurse = any(each.is_recursive for each in tables)
                return plan.With(operator.input, tables, may_recurse) if tables else operator.input
            case plan.Join():
                merged = [plan.Merged(*map(self._field, each)) for each in operator.merged]
                return replace(operator, merged=merged)
            case plan.Scan():
                fields = list(map(self._field, operator.fields, operator.names))
                return replace(operator, fields=fields, n_aliases=0)
            case plan.SubqueryScan() if operator.view or operator.common in self._inlined:
                query = _Unsharer(self._inlined, self).query(operator.query)
                return plan.SubqueryScan(list(map(self._field, operator.fields)), query, operator.positions)
            case plan.SubqueryScan(common=plan.CommonTable() as table):
                # `normalize` may have given the scan a simpler variant, which later rules would not update.
                operator = replace(
                    operator, fields=list(map(self._field, operator.fields)), query=table.query
                )
            case plan.Leaf():
                operator = replace(operator, fields=list(map(self._field, operator.fields)))
        return super()._with_queries(operator)

    def term(self, term: Expr) -> Expr:
        if isinstance(term, plan.Reference) and isinstance(term.target, plan.Field):
            return plan.Reference(self._field(term.target), term.location)
        return super().term(term)
