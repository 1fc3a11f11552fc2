"""EXPLAIN, with its options ANALYZE and VERBOSE."""

from collections.abc import Callable
from contextlib import suppress
from html import escape
from typing import cast

from crescando.client.data.answer import Answer
from crescando.client.execution.reuse import OBSERVED_READS, row_counts
from crescando.client.futures.pending import Pending
from crescando.common.clock import time
from crescando.compute.guard import call_with
from crescando.compute.statement.row_errors import LargeResultError
from crescando.expressions.binder.template import Params
from crescando.expressions.values.columns import string_column
from crescando.query.cut import plan_select  # noqa: F401 - the package must be imported before its modules
from crescando.query.execute.direct import begin_directly, wait_for
from crescando.query.execute.joins.fallback import FALLBACK_ERRORS
from crescando.query.execute.moves import OBSERVED_MOVES, Move, moved_lines
from crescando.query.execute.plans import EXPLAINING, PlanContext, SqlPlan, indented, measured
from crescando.query.execute.running import StatementRun
from crescando.query.execute.select import AnalyticPlan, TableQuery
from crescando.query.logical.plan import Query
from crescando.query.rewrite.rules import OBSERVER, Rule
from crescando.query.typer import Typing
from crescando.roles.protocol.result_block import ResultPage
from crescando.schema import DataType
from crescando.sql.tree import WRITES
from crescando.types import Position


class _PlanLines(Answer, frozen=True, eq=False, gc=False):
    """The result of EXPLAIN, which prints without truncation."""

    def __repr__(self) -> str:
        return "\n".join(line for (line,) in self)

    def _repr_html_(self) -> str:
        return f"<pre>{escape(repr(self))}</pre>"


class Rewrites:
    """Records the rules that change the plans of a statement, and the last plan."""

    def __init__(self) -> None:
        self.fired: list[str] = []
        self._root: Query | None = None
        self._plan: list[str] = []

    def observe(self, rule: Rule, root: Query, typing: Typing | None, apply: Callable[[], None]) -> None:
        """See `rules.Observer`."""
        from crescando.query.logical.printing import printed

        before = self._plan if root is self._root else printed(root)
        apply()
        self._root, self._plan = root, printed(root)
        if self._plan != before:
            self.fired.append(rule.name)

    def lines(self) -> list[str]:
        """Return the lines of EXPLAIN VERBOSE; none for a statement without a query."""
        rules = ", ".join(dict.fromkeys(self.fired)) or "none"
        return ["Logical plan:", *indented(self._plan), f"Rules: {rules}"] if self._plan else []


class Explain(SqlPlan):
    """Describes the plan that `planner` makes for the current catalog."""

    def __init__(self, context: PlanContext, planner: Callable[[PlanContext], SqlPlan]) -> None:
        super().__init__(context)
        self._parsed, self._planner = context.parsed, planner
        parsed = context.parsed
        if parsed.is_analyze and (parsed.locks or parsed.tree.key in WRITES):
            problem = "EXPLAIN ANALYZE is not supported for writes and locking queries; omit ANALYZE"
            raise parsed.unsupported(parsed.tree, problem)

    def run(self, run: StatementRun, params: Params) -> Answer:
        rewrites = Rewrites()
        observer = rewrites.observe if self._parsed.is_verbose else OBSERVER.get()
        lines = call_with(OBSERVER, observer, lambda: self._lines(run, params, rewrites))
        page = ResultPage.of((), ("plan",), (string_column(DataType.STRING, lines, None),))
        return _PlanLines(Position(0), Position(0), page)

    def _lines(self, run: StatementRun, params: Params, rewrites: Rewrites) -> list[str]:
        # Results are kept by shape, so the plan must have the shapes of an ordinary execution.
        context = PlanContext(run.dispatcher.home, self._parsed, run.catalog())
        plan = self._planner(context)
        reads: list[Pending] = []
        moves: list[Move] = []
        token, moving = EXPLAINING.set(self._parsed), OBSERVED_MOVES.set(moves)
        observing = OBSERVED_READS.set(reads if self._parsed.is_analyze else None)
        try:
            if not self._parsed.is_analyze:
                lines = plan.explain(run, params)
            else:
                try:
                    lines = _analyzed(plan.capped or plan, run, params)
                except LargeResultError:
                    reads.clear()
                    moves.clear()
                    lines = _analyzed(plan, run, params)
            declined = plan.declined_paths(run, params)
        finally:
            OBSERVED_READS.reset(observing)
            OBSERVED_MOVES.reset(moving)
            EXPLAINING.reset(token)
        figures = [each for each in lines if each.startswith(("Remainder: ", "Ran: ", "Total: "))]
        return [
            *lines[: len(lines) - len(figures)],
            *declined,
            *rewrites.lines(),
            *_rows_line(reads),
            *(moved_lines(reads, moves) if run.dispatcher.home.backend.is_partitioned or moves else ()),
            *figures,
        ]


def _rows_line(reads: list[Pending]) -> list[str]:
    """Return the line with the reused and scanned rows, unless no program has reported any."""
    counts = list(row_counts(reads))
    n_reused, n_scanned = sum(n for n, _ in counts), sum(n for _, n in counts)
    return [f"Rows: {n_reused:,} reused, {n_scanned:,} scanned"] if n_reused or n_scanned else []


def _analyzed(plan: SqlPlan, run: StatementRun, params: Params) -> list[str]:
    from crescando.query.cut.plan import CutPlan
    from crescando.query.cut.shared_join import SharedJoin

    if isinstance(plan, CutPlan) and (not isinstance(plan, SharedJoin) or plan.prefers_cut(run, params)):
        return plan.analyze(run, params)
    lines, began = plan.explain(run, params), time.perf_counter()
    answer, executor = _executed(plan, run, params)
    return [*lines, f"Ran: {executor}", f"Total: {measured(answer, time.perf_counter() - began)}"]


def _executed(plan: SqlPlan, run: StatementRun, params: Params) -> tuple[Answer, str]:
    """Run a query as a blocking call does; return its result and a description of its executor."""
    from crescando.query.cut.shared_join import SharedJoin

    scan, session = None, run.dispatcher
    with suppress(*FALLBACK_ERRORS):
        direct, scan = begin_directly(plan, session, params) or (None, None)
        if direct is not None and scan is not None and (outcomes := wait_for(run, scan)) is not None:
            executor = "a lookup by key" if scan.is_lookup else "a prepared program, without the log"
            reserved = f"; {scan.n_bytes / (1 << 20):,.1f} MiB reserved" if scan.n_bytes else ""
            return cast(Answer, direct.answer(outcomes, run)), executor + reserved
    reason = f", since its program has declined it: {scan.failure}" if scan and scan.failure else ""
    if isinstance(plan, SharedJoin):
        if (answer := plan.joined(run, params)) is not None:
            return answer, "a prepared program, from the log"
        run.may_join = False
        executor = f"the fallback{reason}"
    elif isinstance(plan, TableQuery):
        executor = f"a read from the log{reason}" if plan.may_scan else "a lookup by key"
    else:
        executor = "DuckDB" if isinstance(plan, AnalyticPlan) else "the client"
    return plan.run(run, params), executor
