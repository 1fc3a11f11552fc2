"""Rewrites a query, and chooses its path: one read, a shared join, a cut, or DuckDB over extracts."""

from __future__ import annotations

from contextlib import suppress

from crescando.catalog.sources import require_one_state
from crescando.errors import StatementError
from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import CLOCKS, Call, Expr
from crescando.query.cut.plan import CutPlan
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.plan import SharedJoin, has_duckdb
from crescando.query.execute.joins.query import JoinQuery, UnshareableError
from crescando.query.execute.merging import UnmergeableError, is_typed_by_parameter
from crescando.query.execute.plans import PlanContext, SqlPlan, reason_of
from crescando.query.execute.select import AnalyticPlan, plan_query
from crescando.query.logical import plan, walk
from crescando.query.logical.features import features
from crescando.query.rewrite.rules import SIMPLIFIABLE, simplified
from crescando.query.typer.operators import GenericTyping, Typing
from crescando.sql.information_schema import is_system_table

_REPEATABLE = {*CLOCKS, *DRAWS, "unnest"}
"""The invocations that have no effect, so that a query can start again after its cut has failed."""


def plan_select(context: PlanContext, query: plan.Query, *, is_statement: bool) -> SqlPlan:
    """Plan a statement, or a bound part of it."""
    whole = plan_query(context, query, is_statement=is_statement)
    if not isinstance(whole, AnalyticPlan):
        return whole
    written = whole.logical
    require_one_state(each.schema for each in walk.scans(written))
    if context.dispatcher.execution != "auto":
        return whole
    whole.reason, rewritten, typing = _obstacle_to_cut(written), None, GenericTyping()
    if not whole.reason and _suits_all_parameters(written):
        with suppress(StatementError, RecursionError):  # The execution reports it, with its parameters.
            rewritten = simplified(written, typing)
    cut = None if whole.reason else CutPlan(context, whole, rewritten)
    chosen: SqlPlan
    try:
        chosen = SharedJoin(context, _as_join(written, rewritten, typing), whole, cut)
        chosen.declined = whole.declined
    except (UnshareableError, UnmergeableError, StatementError) as error:
        chosen = cut or whole
        chosen.declined = (*whole.declined, f"No shared join: {reason_of(error)}")
        chosen.declined += () if cut else (f"No cut: {whole.reason}",)
    return chosen


def _as_join(written: plan.Query, rewritten: plan.Query | None, typing: Typing) -> JoinTemplate:
    """Match a query with one shared join, which also checks the tables that the rules have removed."""
    if rewritten is None:
        template = JoinTemplate(JoinQuery(written))
    else:
        leaves = [leaf for each in walk.queries(written) for leaf in walk.leaves(each.root)]
        if any(isinstance(x, plan.SubqueryScan) and x.view and not walk.scans(x.query) for x in leaves):
            raise UnshareableError("no table would reveal that one of its views was replaced")
        tables = [each.schema for each in leaves if isinstance(each, plan.Scan)]
        template = JoinTemplate(JoinQuery(rewritten, typing=typing, was_join=len(tables) > 1), tables)
    if has_duckdb():
        template.require_connected()
    return template


def _suits_all_parameters(root: plan.Query) -> bool:
    """Return whether the typed rules do the same for any parameters. Otherwise each cut applies them."""
    typed: list[Expr] = []
    for query in walk.queries(root):
        for operator in plan.operators(query.root):
            if isinstance(operator, plan.Join):
                tests = (
                    each for each in walk.tests_of(operator) if isinstance(each, Call) and each.op == "="
                )
                typed += (side for each in tests for side in each.args)
            elif isinstance(operator, plan.Leaf) or (
                isinstance(operator, plan.Project) and query is not root
            ):
                typed += operator.terms()
            elif isinstance(operator, plan.Limit) and query is not root and walk.parameters(operator.terms()):
                return False
    return not any(map(is_typed_by_parameter, typed)) and not any(x.routine for x in walk.invocations(root))


def _obstacle_to_cut(root: plan.Query) -> str | None:
    """Return why a query cannot be cut, whatever its parameters."""
    if not (tables := walk.scans(root)):
        return "it reads no stored table"
    if any(each.is_served or each.rows or is_system_table(each.schema) for each in tables):
        return "it reads a system table"
    for call in walk.invocations(root):
        is_stable_routine = call.name == "routine" and call.routine and not call.routine.is_volatile
        if call.name not in _REPEATABLE and not is_stable_routine:
            return f"it calls {call.routine.name if call.routine else call.name}()"
    for query in walk.queries(root):
        if others := features(query) - SIMPLIFIABLE:
            return f"no rewrite accepts its {min(others).name.lower().replace('_', ' ')}"
    return None
