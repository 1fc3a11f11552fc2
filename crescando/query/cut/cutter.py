"""Finds the fragments of a plan, from the outermost query inwards, and leaves the remainder in its place."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from crescando.errors import StatementError
from crescando.expressions.expression import Call, Expr, InList, Literal, Placeholder, identity_of
from crescando.expressions.parameters import UNBOUND
from crescando.query.cut.fragments import Fragment, KeyList, read_of, reduces
from crescando.query.execute.analytic.extracts import KEYS_MAX
from crescando.query.execute.joins.query import UnshareableError
from crescando.query.execute.merging import UnmergeableError
from crescando.query.execute.plans import ParamValues, PlanContext, constant
from crescando.query.logical import plan, walk
from crescando.query.rewrite import pages, pushdown, splits
from crescando.query.rewrite.divisions import Division, divisions
from crescando.query.rewrite.first_rows import RowsWanted, rows_wanted
from crescando.query.typer import Typing
from crescando.schema import DataType

SPLITS = splits.GroupsBelow, splits.PartialGroupsBelow, splits.RowsBelow
"""In the order of how much they reduce."""

FRAGMENTS_MAX = 64

_DECLINED = UnmergeableError, UnshareableError, splits.UnsplittableError, StatementError


class _LimitedKey(NamedTuple):
    probe: Expr
    query: plan.Query
    column: int
    matches_null: bool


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
        self._root = root
        self._visit(root)
        read = self.remainder.union(self.fragments)
        for query in self.remainder:
            if clause := query.pipeline.with_:
                tables = [each for each in clause.tables if each.query in read]
                query.rewrite(replace(clause, tables=tables) if tables else clause.input)

    def _visit(self, query: plan.Query) -> None:
        """Make a query a fragment if storage can run it. Otherwise, rewrite it and visit its subqueries.

        Before: SELECT max(price) FROM sales UNION SELECT max(price) FROM refunds
        After:  WITH t0 AS (SELECT max(price) FROM sales), t1 AS (SELECT max(price) FROM refunds)
                SELECT * FROM t0 UNION SELECT * FROM t1
        """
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

    def _fragment(
        self, query: plan.Query, key_lists: Sequence[KeyList] = (), wanted: RowsWanted | None = None
    ) -> Fragment:
        """Return a query as a fragment, or raise one of `_DECLINED`."""
        read, clauses = read_of(self._context, query, self.typing, wanted)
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
        with suppress(*_DECLINED):
            self._apply_page(query)
            return True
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
        for probe, limited, column, matches_null in self._limited_keys(query, division):
            with suppress(*_DECLINED):
                added[limited] = self._fragment(limited)
                key_lists.append(keys := self._key_list(limited, column))
                test: Expr = InList(probe, Placeholder(keys.parameter))
                if matches_null:
                    test |= probe.is_null()
                split.lower.rewrite(walk.with_row_filter(split.lower, [test]))
        has_final_rows = rule is splits.RowsBelow and not (division.upper_joins or division.upper_conditions)
        wanted = rows_wanted(query, self._root) if has_final_rows else None
        for lower in splits.below_union(split, self._types) or [split.lower]:
            added[lower] = self._fragment(lower, key_lists, wanted)
        if self._types(split.upper) != self._types(query):
            raise splits.UnsplittableError
        query.rewrite(split.upper.root)
        self.fragments |= added

    def _apply_page(self, query: plan.Query) -> None:
        page = pages.page_below(query)
        if not self._has_few_rows(query):
            raise splits.UnsplittableError
        self.typing.columns(query)
        added, roots = {page.scan.query: self._fragment(page.scan.query)}, {query: page.upper}
        for lookup in page.lookups:
            if not _can_list(self.typing.column(lookup.probe).type, self.typing.of(lookup.key).type):
                raise splits.UnsplittableError
            keys = self._key_list(page.scan.query, page.scan.fields.index(lookup.key))
            scan = lookup.restricted(InList(lookup.probe, Placeholder(keys.parameter)))
            added[scan.query] = self._fragment(scan.query, [keys])
            roots[lookup.query] = walk.replaced(lookup.query.root, lookup.query.pipeline.source, scan)
        for each, root in roots.items():
            each.rewrite(root)
        self.fragments |= added

    def _key_list(self, query: plan.Query, column: int) -> KeyList:
        keys = KeyList(f"\0keys {len(self._values)}", query, column)
        self._values[keys.parameter] = ()
        return keys

    def _limited_keys(self, query: plan.Query, division: Division) -> Iterator[_LimitedKey]:
        """Yield each lower column that must equal a column of a query with few rows, with that column.

        Before: SELECT id, price FROM sales
                JOIN (SELECT shop AS best FROM refunds ORDER BY price, shop LIMIT 2) r ON best = shop
        After:  WITH t0 AS (SELECT shop AS best FROM refunds ORDER BY price, shop LIMIT 2),
                    t1 AS (SELECT id, price, shop FROM sales WHERE shop IN (SELECT best FROM t0))
                SELECT id, price FROM t1 JOIN t0 ON best = shop
        """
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
            if (equality := _equality_in(condition)) is None:
                continue
            for probe, key in (equality.args, equality.args[::-1]):
                if (
                    walk.as_field(probe) in division.fields
                    and isinstance(key, plan.Reference)
                    and key.target in columns
                    and _can_list(self._type_of(query, probe), self._type_of(query, key))
                ):
                    yield _LimitedKey(probe, *columns[key.target], matches_null=equality is not condition)

    def _has_few_rows(self, query: plan.Query) -> bool:
        limit = query.pipeline.limit
        if not limit or not isinstance(limit.count, Literal | Placeholder) or query in self.remainder:
            return False
        count = constant(limit.count, self._values, "LIMIT")
        return type(count) is int and count <= KEYS_MAX


def _equality_in(condition: Expr) -> Call | None:
    """Return the comparison of a condition that is ``=`` or IS NOT DISTINCT FROM."""
    match condition:
        case Call(op="="):
            return condition
        case Call(op="or", args=(Call(op="is_true", args=(Call(op="=", args=(a, b)) as equality,)), _)):
            return equality if identity_of(condition) == identity_of(a.is_not_distinct_from(b)) else None
    return None


def _can_list(probe: DataType, key: DataType) -> bool:
    """Return whether stored keys, as an IN list, select the same rows as an equality."""
    return (probe.is_integer and key.is_integer) or probe is key is DataType.STRING


def _is_recursive(query: plan.Query) -> bool:
    """Return whether a query reads a recursive one. Within its step, that looks like just its start."""
    items = (item for each in walk.queries(query) for item in walk.leaves(each.root))
    return any(
        isinstance(each, plan.SubqueryScan) and each.common and each.common.is_recursive for each in items
    )
