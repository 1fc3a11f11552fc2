"""Finds the fragments of a plan, from the outermost query inwards, and leaves the remainder in its place."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial

from crescando.client.expressions.expression import Call, Expr, InList, Literal, Placeholder
from crescando.client.expressions.parameters import UNBOUND
from crescando.errors import StatementError
from crescando.query.analytic.compiler import QueryCompiler
from crescando.query.analytic.extracts import KEYS_MAX
from crescando.query.analytic.fields import CompiledField
from crescando.query.cut.fragments import Fragment, KeyList, read_of, reduces
from crescando.query.joins.query import UnshareableError
from crescando.query.logical import plan, walk
from crescando.query.merging import UnmergeableError
from crescando.query.plans import ParamValues, PlanContext, constant
from crescando.query.rewrite import pushdown, splits
from crescando.query.rewrite.divisions import Division, divisions
from crescando.query.rewrite.normalize import is_dependent
from crescando.schema import DataType

SPLITS = splits.GroupsBelow, splits.PartialGroupsBelow, splits.RowsBelow
"""In the order of how much they reduce."""

FRAGMENTS_MAX = 64

_DECLINED = UnmergeableError, UnshareableError, splits.UnsplittableError, StatementError


class Cutter:
    """Cuts one plan in place, for the types of some parameter values.

    Attributes
    ----------
    fragments : dict
        By the query that each replaces. One follows those that supply its key lists.
    remainder : set
        The queries that the client runs.
    """

    def __init__(self, context: PlanContext, values: ParamValues) -> None:
        self._context, self._values = context, ParamValues(values)
        self.fragments: dict[plan.Query, Fragment] = {}
        self.remainder: set[plan.Query] = set()
        self._typed: dict[plan.Query, Sequence[CompiledField]] = {}

    def cut(self, root: plan.Query) -> None:
        """Fill `fragments` and `remainder`."""
        self._visit(root)
        read = self.remainder.union(self.fragments)
        for query in self.remainder:
            query.common = [each for each in query.common if each.query in read]

    def _visit(self, query: plan.Query) -> None:
        if query in self.fragments or query in self.remainder:
            return
        if isinstance(query, plan.Select) and not query.outer and len(self.fragments) < FRAGMENTS_MAX:
            with suppress(*_DECLINED):
                self.fragments[query] = self._fragment(query)
                return
            while not self._split(query) and pushdown.merge_subquery(query):
                pass
        self.remainder.add(query)
        if isinstance(query, plan.Select):
            pushdown.push_filters(query, self.fragments)
            pushdown.prune_columns(query, self.fragments)
            pushdown.reduce_tested_rows(query)
        # The compiler reports the errors of an unused WITH query.
        for child in (*walk.children(query), *(each.query for each in query.common if not each.is_used)):
            self._visit(child)

    def _columns(self, query: plan.Query) -> Sequence[CompiledField]:
        """Return the typed outputs of a query, which rewrites preserve. Its parts are typed only once."""
        if query not in self._typed:
            # Only a SELECT is certain to list its uses of outer columns.
            selects = (each for each in walk.queries(query)[1:] if isinstance(each, plan.Select))
            parts = (each for each in selects if not (each.outer or _is_recursive(each)))
            compiler = QueryCompiler(self._values, fragments={each: self._columns(each) for each in parts})
            self._typed[query] = compiler.program(query).fields
        return self._typed[query]

    def _types(self, query: plan.Query) -> list[DataType]:
        return [each.type for each in self._columns(query)]

    def _type_of(self, query: plan.Select, term: Expr) -> DataType:
        outputs = [plan.Output("", term, query.node)]
        probe = plan.Select(query.source, outputs, parsed=query.parsed, node=query.node, names=[""])
        return self._columns(probe)[0].type

    def _fragment(self, query: plan.Select, key_lists: Sequence[KeyList] = ()) -> Fragment:
        """Return a query as a fragment, or raise one of `_DECLINED`."""
        read, clauses = read_of(self._context, query, self._values)
        if not reduces(read, clauses) or _is_recursive(query):
            raise UnshareableError
        columns = self._columns(query)
        for column, output in zip(columns, query.outputs, strict=True):
            has_value = column.constant is not UNBOUND and column.constant is not None
            if has_value and not isinstance(output.term, Literal):
                raise UnshareableError  # The remainder would keep this value of a parameter or clock.
        return Fragment(read, columns, key_lists)

    def _split(self, query: plan.Select) -> bool:
        """Apply the first split whose lower query becomes fragments; return whether there is one."""
        if (
            walk.has_invocation(query)
            or _is_recursive(query)
            or any(map(is_dependent, walk.items(query.source)))
        ):
            return False
        candidates = list(divisions(query))
        for rule in SPLITS:
            for division in candidates:
                with suppress(*_DECLINED):
                    self._apply(rule, query, division)
                    return True
        return False

    def _apply(self, rule: type[splits.Split], query: plan.Select, division: Division) -> None:
        split = rule(query, division, partial(self._type_of, query))
        added: dict[plan.Query, Fragment] = {}
        key_lists = []
        for probe, limited, column in self._limited_keys(query, division):
            with suppress(*_DECLINED):
                added[limited] = self._fragment(limited)
                key_lists.append(KeyList(parameter := f"\0keys {len(self._values)}", limited, column))
                self._values[parameter] = ()
                test = InList(probe, Placeholder(parameter))
                split.lower.where = walk.conjunction([*walk.conditions(split.lower.where), test])
        for lower in splits.below_union(split, self._types) or [split.lower]:
            added[lower] = self._fragment(lower, key_lists)
        if self._types(split.upper) != self._types(query):
            raise splits.UnsplittableError
        walk.overwrite(query, split.upper)
        self.fragments |= added

    def _limited_keys(
        self, query: plan.Select, division: Division
    ) -> Iterator[tuple[Expr, plan.Select, int]]:
        """Yield each lower column that must equal a column of a query with few rows, with that column."""
        columns: dict[plan.Operand, tuple[plan.Select, int]] = {}
        for operand in walk.operands(division.upper_conditions):
            match operand:
                case plan.Subquery("VALUE", plan.Select() as inner) if inner not in self.remainder:
                    columns[operand] = inner, 0
        for join in division.upper_joins:
            match join.item:
                case plan.Derived(fields, plan.Select(limit=Literal() | Placeholder() as limit) as inner):
                    count = constant(limit, self._values, "LIMIT")
                    if type(count) is int and count <= KEYS_MAX and inner not in self.remainder:
                        columns |= {field: (inner, n) for n, field in enumerate(fields)}
        for condition in division.upper_conditions:
            if not (isinstance(condition, Call) and condition.op == "="):
                continue
            for probe, key in (condition.args, condition.args[::-1]):
                if (
                    walk.as_field(probe) in division.fields
                    and isinstance(key, plan.Reference)
                    and key.target in columns
                ):
                    kind = self._type_of(query, probe)
                    if kind is self._type_of(query, key) and (kind.is_integer or kind is DataType.STRING):
                        yield probe, *columns[key.target]


def _is_recursive(query: plan.Query) -> bool:
    """Return whether a query reads a recursive one. Within its step, that looks like just its start."""
    items = (item for each in walk.queries(query) for item in walk.items(walk.source_of(each)))
    return any(isinstance(each, plan.Derived) and each.common and each.common.is_recursive for each in items)
