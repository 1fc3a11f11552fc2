"""Finds the fragments of a plan, from the outermost query inwards, and leaves the remainder in its place."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from crescando.client.expressions.expression import Call, Expr, InList, Literal, Placeholder
from crescando.client.expressions.parameters import UNBOUND
from crescando.errors import StatementError
from crescando.query.cut.fragments import Fragment, KeyList, read_of, reduces
from crescando.query.execute.analytic.extracts import KEYS_MAX
from crescando.query.execute.joins.query import UnshareableError
from crescando.query.execute.merging import UnmergeableError
from crescando.query.execute.plans import ParamValues, PlanContext, constant
from crescando.query.logical import plan, walk
from crescando.query.rewrite import pushdown, splits
from crescando.query.rewrite.divisions import Division, divisions
from crescando.query.typer import Typing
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
    typing : Typing
        The types of the plan, which rewrites preserve.
    """

    def __init__(self, context: PlanContext, values: ParamValues) -> None:
        self._context, self._values = context, ParamValues(values)
        self.fragments: dict[plan.Query, Fragment] = {}
        self.remainder: set[plan.Query] = set()
        self.typing = Typing(self._values)

    def cut(self, root: plan.Query) -> None:
        """Fill `fragments` and `remainder`."""
        self._visit(root)
        read = self.remainder.union(self.fragments)
        for query in self.remainder:
            if clause := query.pipeline.with_:
                tables = [each for each in clause.tables if each.query in read]
                query.rewrite(replace(clause, tables=tables) if tables else clause.input)

    def _visit(self, query: plan.Query) -> None:
        if query in self.fragments or query in self.remainder:
            return
        if query.pipeline.project and not query.outer and len(self.fragments) < FRAGMENTS_MAX:
            with suppress(*_DECLINED):
                self.fragments[query] = self._fragment(query)
                return
            while not self._split(query) and pushdown.merge_subquery(query):
                pass
        self.remainder.add(query)
        if query.pipeline.project:
            pushdown.push_filters(query, self.fragments)
            pushdown.prune_columns(query, self.fragments)
            pushdown.reduce_tested_rows(query)
        # The compiler reports the errors of an unused WITH query.
        unused = [each.query for each in walk.common_tables(query) if not each.is_used]
        for child in walk.children(query) + unused:
            self._visit(child)

    def _types(self, query: plan.Query) -> list[DataType]:
        return [each.type for each in self.typing.columns(query)]

    def _type_of(self, query: plan.Query, term: Expr) -> DataType:
        self.typing.columns(query)
        return self.typing.column(term).type

    def _fragment(self, query: plan.Query, key_lists: Sequence[KeyList] = ()) -> Fragment:
        """Return a query as a fragment, or raise one of `_DECLINED`."""
        read, clauses = read_of(self._context, query, self.typing)
        if not reduces(read, clauses) or _is_recursive(query):
            raise UnshareableError
        columns = self.typing.columns(query)
        for column, output in zip(columns, query.pipeline.outputs, strict=True):
            has_value = column.constant is not UNBOUND and column.constant is not None
            if has_value and not isinstance(output.term, Literal):
                raise UnshareableError  # The remainder would keep this value of a parameter or clock.
        return Fragment(read, columns, key_lists)

    def _split(self, query: plan.Query) -> bool:
        """Apply the first split whose lower query becomes fragments; return whether there is one."""
        if (
            walk.has_invocation(query)
            or _is_recursive(query)
            or any(map(walk.is_dependent, walk.leaves(query.root)))
        ):
            return False
        candidates = list(divisions(query))
        for rule in SPLITS:
            for division in candidates:
                with suppress(*_DECLINED):
                    self._apply(rule, query, division)
                    return True
        return False

    def _apply(self, rule: type[splits.Split], query: plan.Query, division: Division) -> None:
        split = rule(query, division, partial(self._type_of, query))
        added: dict[plan.Query, Fragment] = {}
        key_lists = []
        for probe, limited, column in self._limited_keys(query, division):
            with suppress(*_DECLINED):
                added[limited] = self._fragment(limited)
                key_lists.append(KeyList(parameter := f"\0keys {len(self._values)}", limited, column))
                self._values[parameter] = ()
                test = InList(probe, Placeholder(parameter))
                split.lower.rewrite(walk.with_row_filter(split.lower, [test]))
        for lower in splits.below_union(split, self._types) or [split.lower]:
            added[lower] = self._fragment(lower, key_lists)
        if self._types(split.upper) != self._types(query):
            raise splits.UnsplittableError
        query.rewrite(split.upper.root)
        self.fragments |= added

    def _limited_keys(self, query: plan.Query, division: Division) -> Iterator[tuple[Expr, plan.Query, int]]:
        """Yield each lower column that must equal a column of a query with few rows, with that column."""
        columns: dict[plan.Operand, tuple[plan.Query, int]] = {}
        for operand in plan.operands(division.upper_conditions):
            match operand:
                case plan.Subquery("VALUE", inner) if inner not in self.remainder:
                    columns[operand] = inner, 0
        for step in division.upper_joins:
            scan = step.item
            if isinstance(scan, plan.SubqueryScan) and not scan.view and self._has_few_rows(scan.query):
                columns |= {field: (scan.query, n) for n, field in enumerate(scan.fields)}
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

    def _has_few_rows(self, query: plan.Query) -> bool:
        limit = query.pipeline.limit
        if not limit or not isinstance(limit.count, Literal | Placeholder) or query in self.remainder:
            return False
        count = constant(limit.count, self._values, "LIMIT")
        return type(count) is int and count <= KEYS_MAX


def _is_recursive(query: plan.Query) -> bool:
    """Return whether a query reads a recursive one. Within its step, that looks like just its start."""
    items = (item for each in walk.queries(query) for item in walk.leaves(each.root))
    return any(
        isinstance(each, plan.SubqueryScan) and each.common and each.common.is_recursive for each in items
    )
