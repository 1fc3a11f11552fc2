"""Replaces columns with expressions, also within the correlated subqueries that use them."""

from collections.abc import Mapping

from msgspec.structs import replace

from crescando.expressions.expression import Expr
from crescando.query.logical import plan, walk
from crescando.query.logical.copying import PlanCopier

_WITH_FURTHER_USES = {plan.SubqueryScan, plan.SetOperation, plan.With, plan.Join}


def used_fields(query: plan.Query) -> list[plan.Field]:
    """Return the columns that a query uses, in its own expressions or in the queries that it encloses."""
    query.forget_operands()
    terms: list[Expr] = []
    for operator in query.operators:
        if type(operator) not in _WITH_FURTHER_USES:
            continue
        match operator:
            case plan.SubqueryScan(is_working_table=False):
                terms += operator.query.outer
            case plan.SetOperation():
                terms += (each for operand in operator.operands for each in operand.outer)
            case plan.With():
                terms += (each for table in operator.tables for each in table.query.outer)
            case plan.Join():
                sides = (side for each in operator.merged for side in (each.left, each.right))
                terms += (plan.Reference(each, query.location) for each in sides)
    if not query.pipeline.project:
        terms += (plan.Reference(each, query.location) for each in query.root.columns())
    return [x for x in dict.fromkeys([*query.operands, *plan.operands(terms)]) if type(x) is plan.Field]


def refresh(query: plan.Query) -> plan.Query:
    """Derive again what depends on a rewritten query's subqueries: its `outer` columns, and its operands."""

    def marked(operator: plan.Operator) -> plan.Operator:
        if not isinstance(operator, plan.SubqueryScan) or operator.common:
            return operator
        is_lateral = bool(operator.query.outer)
        return operator if operator.is_lateral == is_lateral else replace(operator, is_lateral=is_lateral)

    if any(marked(each) is not each for each in walk.leaves(query.root)):
        query.rewrite(walk.transformed(query.root, marked))
    own = set(query.pipeline.source.columns())
    query.outer = [plan.Reference(each, query.location) for each in used_fields(query) if each not in own]
    return query


class Substitution(PlanCopier):
    """Copies the parts of a plan that use some columns, with their `definitions` in their place."""

    converts_all_terms = True

    def __init__(self, definitions: Mapping[plan.Field, Expr], root: plan.Query | None = None) -> None:
        super().__init__()
        self._definitions, self._root = definitions, root

    def enters(self, query: plan.Query) -> bool:
        return query is self._root or any(each.target in self._definitions for each in query.outer)

    def query(self, query: plan.Query) -> plan.Query:
        is_new = query not in self._queries
        copy = super().query(query)
        return refresh(copy) if is_new and copy is not query else copy

    def term(self, term: Expr) -> Expr:
        field = walk.as_field(term)
        return super().term(term) if field is None else self._definitions.get(field, term)

    def leaf(self, leaf: plan.Operator) -> plan.Operator:
        """Convert an item of FROM."""
        return walk.transformed(leaf, lambda each: self.with_terms(self._with_queries(each)))
