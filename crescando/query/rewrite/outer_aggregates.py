"""Computes the aggregates that a subquery takes from its enclosing query, before that subquery runs."""

from typing import TYPE_CHECKING

from crescando.common.lazy import lazy_import
from crescando.expressions.expression import Expr, identity_of
from crescando.query.logical import plan, walk
from crescando.query.logical.copying import PlanCopier
from crescando.query.logical.features import PLAIN_SELECT, has_only_at_any_depth

if TYPE_CHECKING:
    from crescando.query.logical.grouping import determined_fields
    from crescando.query.logical.regularity import belongs_outside, has_outer_aggregate, is_regular
    from crescando.query.logical.substitution import refresh
else:
    lazy_import(globals(), "crescando.query.logical.grouping", "determined_fields")
    lazy_import(
        globals(),
        "crescando.query.logical.regularity",
        "belongs_outside",
        "has_outer_aggregate",
        "is_regular",
    )
    lazy_import(globals(), "crescando.query.logical.substitution", "refresh")


def group_before_subqueries(query: plan.Query, _: object) -> None:
    """Move the groups into a subquery in FROM, so that such an aggregate becomes an ordinary outer column.

    Before: SELECT shop, (SELECT price FROM sales WHERE id = max(s.id)) FROM sales s GROUP BY shop
    After:  SELECT shop, (SELECT price FROM sales WHERE id = latest)
            FROM (SELECT shop, max(id) AS latest FROM sales GROUP BY shop) s
    """
    groups, location = query.pipeline.aggregate, query.location
    if groups is None or not query.subqueries or not _can_move_groups(query, groups):
        return
    exporter, empty = _Exporter(query, groups), plan.OneRow(())
    having = [exporter.term(walk.without_aliases(x)) for x in walk.tests_of(query.pipeline.group_filter)]
    results = walk.with_results(query, walk.filtered(empty, having, location), exporter.term)
    determined = determined_fields(groups, groups.keys, exporter.ungrouped)
    if not exporter.outputs or not exporter.ungrouped.issubset(determined):
        return
    rows = walk.transformed(groups, lambda each: walk.with_terms(each, walk.without_aliases))
    root = walk.with_calls(plan.Project(rows, exporter.outputs))
    lower = refresh(plan.Query(root, location, is_nested=True))
    scan = plan.SubqueryScan.of(lower, list(exporter.fields.values()))
    upper = refresh(query.with_root(walk.with_calls(walk.replaced(results, empty, scan))))
    if is_regular(upper):
        query.rewrite(upper.root)


def _can_move_groups(query: plan.Query, groups: plan.GroupBy) -> bool:
    return (
        has_outer_aggregate(query)
        and has_only_at_any_depth(query, PLAIN_SELECT)
        and not any(belongs_outside(each, query) for each in groups.calls)
        and all(walk.as_field(use) for each in walk.queries(query) for use in each.outer)
    )


class _Exporter(PlanCopier):
    """Replaces the keys and aggregates of a query with `fields`, which its groups return as `outputs`."""

    converts_all_terms = True

    def __init__(self, query: plan.Query, groups: plan.GroupBy) -> None:
        super().__init__()
        self._location, self._columns = query.location, set(groups.columns())
        self._visible = self._columns | walk.fields(query.outer)
        self._keys = {identity_of(walk.without_aliases(x)) for x in groups.terms() if walk.fields([x])}
        self._depth = 0
        self.fields: dict[object, plan.Field] = {}
        self.outputs: list[plan.Output] = []
        self.ungrouped: set[plan.Field] = set()
        """The columns among the outputs that are no keys."""

    def enters(self, query: plan.Query) -> bool:
        return any(each.target in self._columns for each in query.outer)

    def query(self, query: plan.Query) -> plan.Query:
        if query in self._queries or not self.enters(query):
            return super().query(query)
        self._depth += 1
        # The base class would also convert `outer`, which lists the arguments of outer aggregates.
        self._queries[query] = copy = query.with_root(query.root)
        root = walk.transformed(walk.transformed(query.root, self._with_queries), self.with_terms)
        copy.rewrite(walk.with_calls(root))
        self._depth -= 1
        groups = copy.pipeline.aggregate
        if groups and not (groups.calls or groups.keys or copy.pipeline.group_filter):
            copy.rewrite(walk.replaced(copy.root, groups, groups.input))  # All its aggregates were outer.
        return refresh(copy)

    def term(self, term: Expr) -> Expr:
        if not self._is_computed_by_groups(term):
            return super().term(term)
        if (column := walk.as_field(term)) and identity_of(term) not in self._keys:
            self.ungrouped.add(column)
        name = term.target if isinstance(term, plan.Reference) else identity_of(term)
        if name not in self.fields:
            self.fields[name] = field = plan.Field(f"column{len(self.fields) + 1}", "", 0)
            self.outputs.append(plan.Output(field.name, walk.without_aliases(term), self._location))
        return plan.Reference(self.fields[name], self._location)

    def _is_computed_by_groups(self, term: Expr) -> bool:
        match term:
            case plan.Reference(target=plan.Field() as field):
                return field in self._columns
            case plan.Reference(target=plan.Aggregation(window=None)):
                fields = walk.fields([term])
                return not self._depth or (fields <= self._visible and not fields.isdisjoint(self._columns))
        return not self._depth and identity_of(term) in self._keys
