"""The rows or groups of a query as a subquery, which its windows and later clauses read.

Unlike the rules of `rewrite.splits`, this must accept every query, including correlated and volatile ones.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

from crescando.expressions.expression import Expr
from crescando.query.execute.analytic.fields import CompiledField
from crescando.query.execute.analytic.scalars import CompileContext, ScalarCompiler
from crescando.query.logical import plan, walk
from crescando.query.logical.regularity import belongs_outside
from crescando.query.logical.substitution import used_fields


def group_items(query: plan.Query) -> Sequence[Expr | plan.GroupingSet]:
    """Return the items of GROUP BY, or those that GROUP BY ALL implies."""
    if (groups := query.pipeline.aggregate) is None:
        return []
    if not groups.infers_keys:
        return groups.keys
    return [
        plan.Reference(each, each.location)
        for each in query.pipeline.outputs
        if walk.fields([each.term]) and plan.Aggregation not in map(type, plan.operands([each.term]))
    ]


def own_aggregates(query: plan.Query) -> list[plan.Aggregation]:
    """Return the aggregates over the rows of a query, including those that are written in its subqueries."""
    found, own = [], set(query.pipeline.source.columns())
    for each in walk.queries(query):
        for call in each.operands:
            if not isinstance(call, plan.Aggregation) or call.window:
                continue
            if each is query or (belongs_outside(call, each) and walk.fields(plan.arguments(call)) <= own):
                found.append(call)
    return found


class WindowInput:
    """A subquery named `relation`, given its `clauses` from FROM to HAVING.

    Keys must be added first, because GROUP BY refers to them by position.
    """

    def __init__(
        self, context: CompileContext, relation: str, new_column: Callable[[str], str], clauses: str
    ) -> None:
        self.relation = relation
        self._context, self._new_column, self._clauses = context, new_column, clauses
        self._items: dict[str, str] = {}
        """The item of the select list for each qualified column name."""
        self._keys: list[tuple[Expr, CompiledField]] = []
        self._precomputed: dict[plan.Operand, CompiledField] = {}
        self._fields: dict[plan.Field, CompiledField] = {}

    def column(self, sql: str, label: str) -> str:
        """Add an output, and return its qualified name."""
        name = self._new_column(label)
        self._items[f"{self.relation}.{name}"] = f"{sql} AS {name}"
        return f"{self.relation}.{name}"

    def _exported(self, value: CompiledField) -> CompiledField:
        return value._replace(sql=self.column(self._context.grouped(value).sql, value.name))

    def add_key(self, key: Expr, value: CompiledField) -> None:
        """Add a key of GROUP BY."""
        column = self._exported(value)
        self._keys.append((walk.without_aliases(key), column))
        if isinstance(key, plan.Reference) and isinstance(key.target, plan.Output):
            self._precomputed[key.target] = column

    def add_aggregate(self, call: plan.Aggregation, value: CompiledField) -> None:
        """Add the result of an aggregate."""
        self._precomputed[call] = self._exported(value)

    def add_fields(self, query: plan.Query) -> None:
        """Add the columns of a query's FROM clause."""
        own = set(query.pipeline.source.columns())
        self._fields = {x: self._exported(self._context.fields[x]) for x in used_fields(query) if x in own}

    @contextmanager
    def reading(self, scalars: ScalarCompiler) -> Iterator[None]:
        """Make the expressions that a block compiles refer to the outputs."""
        context, outer = self._context, self._context.precomputed
        context.fields.update(self._fields.items())
        computed_keys = {
            scalars.value(key).sql: column.sql
            for key, column in self._keys
            if walk.fields([key]) and not walk.as_field(key)
        }
        context.precomputed = outer | self._precomputed
        with context.bindings.grouping(context.bindings.grouped | computed_keys):
            yield
        context.precomputed = outer

    def query(self, readers: Iterable[str]) -> str:
        """Return its SQL. It omits the fields that the `readers` do not use, which need not be grouped."""
        used = set(re.findall(rf"\b{self.relation}\.\w+", " ".join(readers)))
        unused = {each.sql for each in self._fields.values()} - used
        items = [item for name, item in self._items.items() if name not in unused]
        return f"SELECT {', '.join(items) or 'TRUE'}{self._clauses}"
