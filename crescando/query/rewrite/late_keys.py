"""Leaves the strings that a primary key determines out of the groups of a ranking, and looks them up last."""

from __future__ import annotations

from itertools import takewhile

from msgspec.structs import replace

from crescando.expressions.expression import Expr
from crescando.query.logical import plan, walk
from crescando.query.logical.features import SELECTION, Feature, has_only
from crescando.query.rewrite.first_rows import rows_through
from crescando.query.rewrite.splits import GroupsBelow, UnsplittableError

_RANKING = SELECTION | {Feature.GROUPS, Feature.GROUP_FILTER, Feature.SORT, Feature.LIMIT, Feature.WITH}


class LateKeys(GroupsBelow):
    """Each partition must send all its groups, since any of them can be among the first after the merge.

    Before: SELECT s.id, region, sum(price) FROM sales JOIN shops s ON s.id = shop
            GROUP BY s.id, region ORDER BY 3 DESC, 2 LIMIT 2
    After:  SELECT g.id, region, total
            FROM (SELECT s.id, sum(price) AS total, rank() OVER (ORDER BY sum(price) DESC)
                FROM sales JOIN shops s ON s.id = shop GROUP BY s.id) g
            LEFT JOIN shops s ON s.id = g.id WHERE rank <= 2 ORDER BY 3 DESC, 2 LIMIT 2
    """

    def _is_lower(self, operand: plan.Operand) -> bool:
        return operand not in self._late and super()._is_lower(operand)

    def _above(self, term: Expr, *, is_operand: bool = False) -> Expr:
        if (field := walk.as_field(term)) is not None and field in self._late:
            return plan.Reference(self._late[field], self._query.location)
        return super()._above(term, is_operand=is_operand)

    def _divide(self, rows: plan.Operator, scan: plan.Operator) -> tuple[plan.Operator, plan.Operator]:
        query, pipeline = self._query, self._query.pipeline
        groups, sort, limit = pipeline.aggregate, pipeline.sort, pipeline.limit
        if not (groups and sort and limit and has_only(query, _RANKING)) or query.outer:
            raise UnsplittableError
        if self._division.upper_joins or self._division.upper_conditions:
            raise UnsplittableError
        if walk.queries_in([*sort.terms(), *(each.term for each in pipeline.outputs)]):
            raise UnsplittableError
        having = list(map(walk.without_aliases, walk.tests_of(pipeline.group_filter)))
        order = walk.with_keys(sort.keys, walk.without_aliases)
        early = walk.fields([*having, order[0].term, *(x for y in groups.calls for x in plan.arguments(y))])
        self._late: dict[plan.Field, plan.Field] = {}
        lookups = [step for each in walk.leaves(rows) if (step := self._lookup(each, early))]
        ranking = list(takewhile(lambda each: self._can_export(each.term), order))
        if not (lookups and ranking) or (n_rows := rows_through(limit)) is None:
            raise UnsplittableError
        keys = [each for each in self._keys if walk.fields([each]).isdisjoint(self._late)]
        lower = walk.filtered(replace(groups, input=rows, keys=keys), having, query.location)
        rank = plan.Aggregation("rank", [], False, None, [], [], plan.Over([], ranking, None), False)
        is_wanted = plan.Reference(rank, query.location) <= n_rows
        upper = walk.with_results(query, walk.joined(scan, lookups), self._above)
        return plan.Filter(plan.Window(lower, ()), is_wanted, query.location), upper

    def _lookup(self, table: plan.Leaf, early: set[plan.Field]) -> walk.JoinStep | None:
        """Return the join that supplies a table's late columns, if the groups have its primary key."""
        if not isinstance(table, plan.Scan) or not (key := table.schema.unique_key):
            return None
        fields, grouped = (
            dict(zip(table.names, table.fields, strict=True)),
            set(map(walk.as_field, self._keys)),
        )
        if not all(name in fields and fields[name] in grouped for name in key):
            return None
        # The primary key does not determine every expression of several columns.
        computed = [each for each in self._keys if len(walk.fields([each])) > 1]
        unneeded = walk.fields(self._keys) - early - walk.fields(computed)
        copies = {name: replace(field) for name, field in fields.items()}
        late = {
            field: copies[name]
            for name, field in fields.items()
            if field in unneeded and name not in key and table.schema.column(name).type.is_textual
        }
        if not late:
            return None
        self._late |= late
        location = self._query.location
        conditions = [
            plan.Reference(copies[name], location) == self._export(plan.Reference(fields[name], location))
            for name in key
        ]
        return walk.JoinStep(replace(table, fields=list(copies.values())), True, conditions)
