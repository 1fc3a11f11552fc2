"""Estimates the rows that a fragment reads, by counting the rows of each table that pass its simple tests."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crescando.client.transactions.versions import is_equivalent
from crescando.expressions.expression import Call, Expr, InList
from crescando.query.cut.batches import BoundRead
from crescando.query.cut.fragments import read_of
from crescando.query.execute.joins.statistics import JoinStatistics
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.rewrite.pushdown import local_tests
from crescando.query.typer import Typing
from crescando.sql.tree import COMPARISON_SYMBOLS

_GUESSED_SHARE = 0.1
"""The share of the rows that pass a test which is too expensive to count."""


class Estimate(NamedTuple):
    """The rows of a fragment before its groups: a guess, and those that pass the counted tests."""

    rows: float
    rows_max: float


class _Table(NamedTuple):
    n_rows: int | None
    """None if a read must count them."""
    has_tests: bool


class Estimator:
    """The reads that estimate one query, with some further conditions."""

    def __init__(
        self, context: PlanContext, query: plan.Query, values: ParamValues, added: Sequence[Expr] = ()
    ) -> None:
        self._context, self._values, self._location = context, values, query.location
        self.reads: list[BoundRead] = []
        """For each table, the count of its rows, and that of those which pass the tests, where needed."""
        self._tables: list[_Table] = []
        self._n_guessed = 0
        steps = walk.join_steps(query.pipeline.source) or ()
        inner = [each.item for each in steps if not each.is_left]
        for scan in walk.scans(query):
            tests = local_tests(query, scan) if scan in inner else []
            counted = list(filter(_is_simple, tests))
            self._n_guessed += len(tests) - len(counted)
            counted += (each for each in added if walk.fields([each]).issubset(scan.fields))
            n_rows = JoinStatistics.of(context.dispatcher).local_size(scan.schema.id)
            self._tables.append(_Table(n_rows, has_tests=bool(counted)))
            if n_rows is None:
                self.reads.append(self._count(scan, []))
            if counted:
                self.reads.append(self._count(scan, counted))

    def _count(self, scan: plan.Scan, tests: Sequence[Expr]) -> BoundRead:
        location = self._location
        count = plan.Aggregation("count", [], False, None, [], [], None, False)
        rows = walk.filtered(self._current(scan), list(map(walk.without_aliases, tests)), location)
        query = selecting(
            plan.GroupBy(rows, [], [count], location), [plan.Reference(count, location)], location
        )
        return BoundRead(read_of(self._context, query, Typing(self._values))[0], self._values)

    def _current(self, scan: plan.Scan) -> plan.Scan:
        """Bind a scan to the version outside the transaction, which a fence may have raised."""
        table = self._context.dispatcher.root.catalog().get(scan.schema.name)
        return replace(scan, schema=table) if is_equivalent(scan.schema, table) else scan

    def estimate(self, counts: Iterator[int]) -> Estimate:
        """Consume the results of `reads`. Each row of the largest table is assumed to have one partner."""
        largest, share = 0, 1.0
        for table in self._tables:
            n_rows = next(counts) if table.n_rows is None else table.n_rows
            n_passing = next(counts) if table.has_tests else n_rows
            largest, share = max(largest, n_rows), share * n_passing / max(n_rows, 1)
        return Estimate(largest * share * _GUESSED_SHARE**self._n_guessed, largest * share)


def _is_simple(test: Expr) -> bool:
    """Return whether a condition only compares columns with constants."""
    if isinstance(test, Call) and test.op in ("and", "or", "not"):
        return all(map(_is_simple, test.args))
    is_test = isinstance(test, InList) or (
        isinstance(test, Call) and test.op in (*COMPARISON_SYMBOLS, "is_null")
    )
    operands = test.children() if is_test else [test]
    return all(walk.as_field(each) or not walk.fields([each]) for each in operands)
