"""Finds the fragments of a plan, from the outermost query inwards, and leaves the remainder in its place."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from crescando.errors import StatementError
from crescando.expressions.expression import Expr, Literal
from crescando.expressions.parameters import UNBOUND
from crescando.query.cut.fragments import Fragment, read_of, reduces
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.logical import plan, walk
from crescando.query.logical.building import used_tables
from crescando.query.logical.determinism import is_deterministic
from crescando.query.logical.features import (
    SELECTION,
    has_only,
)
from crescando.query.logical.obstacles import obstacle_to_storage
from crescando.query.logical.regularity import is_regular
from crescando.query.logical.substitution import refresh
from crescando.query.logical.volatility import draws_only_for_results, is_volatile
from crescando.query.rewrite import pages, pushdown, splits
from crescando.query.rewrite.divisions import Division, divisions
from crescando.query.rewrite.first_rows import RowsWanted, correlated_keys, rows_wanted
from crescando.query.rewrite.join_order import avoid_products
from crescando.query.rewrite.scalar_subqueries import combine_bounds, shared_source, single_row_tables
from crescando.query.typer import Typing
from crescando.schema import DataType

SPLITS = splits.GroupsBelow, splits.PartialGroupsBelow, splits.RowsBelow
"""In the order of how much they reduce."""

FRAGMENTS_MAX = 256

_DECLINED = UnshareableError, splits.UnsplittableError, StatementError


class Conditions(NamedTuple):
    """What a cut depends on besides its query."""

    may_join: bool
    """Otherwise each fragment reads one table."""
    is_partitioned: bool
    """Whether no storage process has all rows, so that a fragment must not gather them."""


class Cutter:
    """Cuts a simplified plan in place.

    Attributes
    ----------
    fragments : dict
        By the query that each replaces. They include every scan of a table.
    remainder : dict
        The queries that the client runs, as keys.
    """

    def __init__(
        self, context: PlanContext, root: plan.Query, typing: Typing, conditions: Conditions
    ) -> None:
        self._context, self._root, self._typing, self._conditions = context, root, typing, conditions
        self.fragments: dict[plan.Query, Fragment] = {}
        self.remainder: dict[plan.Query, None] = {}
        self._single_rows = single_row_tables(root)
        self._settled = set(self._single_rows)
        """Those and the lower queries of splits, which must not be merged into their readers."""
        self._tested: set[plan.Query] = set()
        """The subqueries of EXISTS."""
        self._reason = ""
        """Why storage has declined the query that is being divided."""
        self._visit(root, "")

    def _visit(self, query: plan.Query, reason: str) -> None:
        """Make a query a fragment if storage can run it. Otherwise, divide it and visit its subqueries.

        Before: SELECT max(price) FROM sales UNION SELECT max(price) FROM refunds
        After:  WITH t0 AS (SELECT max(price) FROM sales), t1 AS (SELECT max(price) FROM refunds)
                SELECT * FROM t0 UNION SELECT * FROM t1
        """
        if query in self.fragments or query in self.remainder:
            return
        self._reason = reason
        if shared_source(query) in self._single_rows:
            self._reason = "several subqueries read one row"
        elif query.pipeline.project and not query.outer:
            try:
                self._add({query: self._fragment(query)})
                return
            except _DECLINED as error:
                self._reason = str(error).partition("\n")[0] or reason
        elif isinstance(query.root, plan.SetOperation):
            self._reason = f"it has {query.root.operators[0]}"
        self.remainder[query], reason = None, self._reason
        if query.pipeline.project:
            self._divide(query)
        self._tested.update(each.query for each in query.subqueries if each.form == "EXISTS")
        # The compiler reports the errors of an unused WITH query.
        unused = [each.query for each in walk.common_tables(query) if not each.is_used]
        for child in walk.children(query) + unused:
            self._visit(child, reason)

    def _divide(self, query: plan.Query) -> None:
        if walk.scans(query) and not is_volatile(query):
            is_movable = is_regular(query)
            if is_movable:
                pages.limit_branches(query, self._typing)
            has_page = is_movable and self._take_page(query)
            has_dependent_parts = query.outer or any(each.outer for each in walk.children(query))
            while (is_movable or not has_dependent_parts) and self._split(query):
                has_page = has_page or (is_movable and self._take_page(query))
        elif walk.scans(query) and draws_only_for_results(query) and is_regular(query):
            while self._split(query, [splits.RowsBelow]):
                pass
        for leaf in walk.leaves(query.root):
            if isinstance(leaf, plan.Scan):
                enclosed = pushdown.enclose(query, leaf)
                self._add({enclosed: self._table_fragment(enclosed)})
            elif _is_constant_series(leaf) and leaf is not query.pipeline.source:
                pushdown.enclose(query, leaf)  # Its values can then restrict reads.
        avoid_products(query)
        combine_bounds(query, partial(self._type_of, query))
        pushdown.reduce_tested_rows(query)
        self._typing.forget_query(refresh(query))
        self._typing.columns(query)

    def _add(self, fragments: dict[plan.Query, Fragment]) -> None:
        self.fragments |= fragments
        self._settled.update(fragments)

    def _types(self, query: plan.Query) -> list[DataType]:
        return [each.type for each in self._typing.columns(query)]

    def _type_of(self, query: plan.Query, term: Expr) -> DataType:
        self._typing.columns(query)
        return self._typing.column(term).type

    def _fragment(self, query: plan.Query, wanted: RowsWanted | None = None) -> Fragment:
        """Return a query that reduces the rows as a fragment, or raise one of `_DECLINED`."""
        for table in used_tables(walk.queries(query)).values():  # Its read would evaluate these again.
            if table.is_recursive:
                raise UnshareableError("it is recursive")
            if not is_deterministic(table.query):
                raise UnshareableError("the readers of a WITH query must see the same rows")
        fragment = self._table_fragment(query, wanted)
        if not fragment.reduces:
            raise UnshareableError
        for column, output in zip(fragment.columns, query.pipeline.outputs, strict=True):
            has_value = column.constant is not UNBOUND and column.constant is not None
            if has_value and not isinstance(output.term, Literal):
                raise UnshareableError  # The remainder would keep this value of a parameter or clock.
        return fragment

    def _table_fragment(self, query: plan.Query, wanted: RowsWanted | None = None) -> Fragment:
        if len(self.fragments) >= FRAGMENTS_MAX:
            raise UnshareableError(f"it has more than {FRAGMENTS_MAX} reads")
        read, clauses = read_of(
            self._context, query, self._typing, wanted, may_join=self._conditions.may_join
        )
        values = ParamValues(self._typing.values)
        if self._conditions.is_partitioned and isinstance(read, JoinTemplate) and read.gathers(values):
            raise UnshareableError("its rows are in several partitions")
        columns = self._typing.columns(query)
        return Fragment(query, read, columns, wanted, reduces(read, clauses), self._reason)

    def _take_page(self, query: plan.Query) -> bool:
        """Move a query's limit into a subquery, if that spares work; return whether it does."""
        if query in self._settled:
            return False
        with suppress(*_DECLINED):
            page = pages.page_below(query, self._typing)
            if self._types(page.upper) == self._types(query) and is_regular(page.lower):
                self._replace(query, page.upper)
                self._settled.add(page.lower)
                return True
        return False

    def _replace(self, query: plan.Query, upper: plan.Query) -> None:
        query.rewrite(upper.root)
        query.outer = upper.outer

    def _split(self, query: plan.Query, rules: Sequence[type[splits.Split]] = SPLITS) -> bool:
        """Apply the first split whose lower query becomes fragments; return whether there is one."""
        candidates = list(filter(_may_be_stored, divisions(query, self._settled)))
        for rule in rules:
            for division in candidates:
                with suppress(*_DECLINED):
                    self._apply(rule, query, division)
                    return True
        return False

    def _apply(self, rule: type[splits.Split], query: plan.Query, division: Division) -> None:
        if division.is_left_joined and rule is not splits.PartialGroupsBelow:
            raise splits.UnsplittableError
        split = rule(query, division, partial(self._type_of, query))
        wanted = None
        if rule is splits.RowsBelow:
            wanted = rows_wanted(query, division, self._root)
            if query in self._tested and has_only(query, SELECTION) and correlated_keys(query, division):
                split.lower.rewrite(plan.Distinct(split.lower.root))
        lowers = splits.below_union(split, self._types) or [split.lower]
        added = {each: self._fragment(each, wanted) for each in lowers}
        if self._types(split.upper) != self._types(query):
            raise splits.UnsplittableError
        self._replace(query, split.upper)
        self._add(added)
        self._settled.add(split.input)


def _may_be_stored(division: Division) -> bool:
    """Return whether the lower part's subqueries have no obstacle, which would rule out all its splits."""
    inputs = [each.query for each in walk.leaves(division.source) if isinstance(each, plan.SubqueryScan)]
    inputs = [each for each in inputs if not isinstance(each.root, plan.SetOperation)]  # See `below_union`.
    inputs += (x.query for x in plan.operands(division.lower_conditions) if isinstance(x, plan.Subquery))
    return not any(map(obstacle_to_storage, inputs))


def _is_constant_series(leaf: plan.Leaf) -> bool:
    return isinstance(leaf, plan.Series) and not plan.operands(leaf.bounds)
