"""Reports why a query takes none of the paths that precede its own: one read, a shared join and a cut.

It repeats the planner's trials, so that planning an ordinary statement keeps no reasons.
"""

from __future__ import annotations

from crescando.errors import StatementError
from crescando.expressions.binder.template import Params
from crescando.query.cut.plan import CutPlan, obstacle_to_cut
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.plan import FALLBACK_ERRORS, SharedJoin, join_lines
from crescando.query.execute.joins.query import JoinQuery, UnshareableError
from crescando.query.execute.merging import Select, UnmergeableError
from crescando.query.execute.plans import SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.query.execute.select import AnalyticPlan
from crescando.query.logical.plan import Query


def declined_paths(plan: SqlPlan, run: StatementRun, params: Params) -> list[str]:
    """Return a line of EXPLAIN for each path that the planner has declined for a query."""
    if run.dispatcher.home.execution != "auto":
        return []
    reasons: tuple[str | None, ...]
    if isinstance(plan, SharedJoin):
        reasons = _read_obstacle(plan.query.query), _binding_obstacle(plan, run, params), None
    elif isinstance(plan, CutPlan):
        query = plan.uncut.logical
        reasons = _read_obstacle(query), _join_obstacle(query), plan.obstacle(params)
    elif isinstance(plan, AnalyticPlan):
        query = plan.logical
        reasons = _read_obstacle(query), _join_obstacle(query), obstacle_to_cut(query)
    else:
        return []
    paths = "single read", "shared join", "cut"
    return [f"No {path}: {reason}" for path, reason in zip(paths, reasons, strict=True) if reason]


def _reason(error: Exception) -> str:
    return str(error).partition("\n")[0] or "storage cannot run it"


def _read_obstacle(query: Query) -> str:
    try:
        Select(query)
    except (UnmergeableError, UnshareableError, StatementError) as error:
        return _reason(error)
    return "it aggregates a system table, or reads one through a view or subquery"


def _join_obstacle(query: Query) -> str | None:
    try:
        JoinTemplate(JoinQuery(query)).require_connected()
    except (UnmergeableError, UnshareableError, StatementError) as error:
        return _reason(error)
    return None


def _binding_obstacle(plan: SharedJoin, run: StatementRun, params: Params) -> str | None:
    """Return why a planned join runs in DuckDB with these parameters and the present table sizes."""
    try:
        join_lines(run, plan.template, plan.values(params))
    except FALLBACK_ERRORS as error:
        return _reason(error)
    return None
