"""A cut whose only fragment is the whole query, as a shared join."""

from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.compute.statement.row_errors import LargeResultError
from crescando.errors import StatementError
from crescando.expressions.binder.template import Params
from crescando.query.cut.plan import CutPlan
from crescando.query.execute.direct import DECLINED
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.by_key import Attempts
from crescando.query.execute.joins.fallback import FALLBACK_ERRORS, UnshareableError
from crescando.query.execute.joins.local import LocalJoin
from crescando.query.execute.joins.plan import join_lines, planned
from crescando.query.execute.joins.query import JoinQuery
from crescando.query.execute.joins.rounds import JoinStatement
from crescando.query.execute.joins.scheduler import JoinScheduler
from crescando.query.execute.plans import DirectReads, PlanContext, SqlPlan, indented, reason_of
from crescando.query.execute.running import StatementRun
from crescando.query.execute.select import AnalyticPlan
from crescando.query.extras import has_duckdb
from crescando.query.logical import plan, walk
from crescando.query.logical.obstacles import obstacle_to_read, obstacle_to_storage
from crescando.query.rewrite.rules import Rewritten
from crescando.query.typer import GenericTyping

if TYPE_CHECKING:
    from crescando.client.execution.answer_stream import AnswerStream


def as_one_join(written: plan.Query, rewritten: Rewritten | None) -> JoinTemplate | str:
    """Return a query as one join, which also checks its removed tables, or why it is none."""
    query, typing = rewritten or (written, GenericTyping())
    if reason := obstacle_to_storage(query):
        return reason
    leaves = [leaf for each in walk.queries(written) for leaf in walk.leaves(each.root)]
    if any(isinstance(x, plan.SubqueryScan) and x.view and not walk.scans(x.query) for x in leaves):
        return "no table would reveal that one of its views was replaced"
    tables = [each.schema for each in leaves if isinstance(each, plan.Scan)]
    if len(tables) == 1 and not obstacle_to_read(query) and has_duckdb():
        return "it joins no tables"
    try:
        template = JoinTemplate(JoinQuery(query, typing), tables)
        if has_duckdb():
            template.require_connected()
    except (UnshareableError, StatementError) as error:
        return reason_of(error)
    return template


class _KeyedReads(DirectReads):
    """The read of a join that could be lookups instead; see `joins.by_key`."""

    may_be_lookups: ClassVar[bool] = True


class SharedJoin(CutPlan):
    """It is cut further if storage declines the join, or if fragments move fewer bytes than copies."""

    is_shared_join = True

    needs_duckdb = False

    def __init__(self, context: PlanContext, whole: AnalyticPlan, template: JoinTemplate) -> None:
        super().__init__(context, whole)
        self.template, self._attempts = template, Attempts()
        self.has_plain_result = template.has_plain_result and not self.functions
        if template.returns_all_rows:
            self.capped = twin = self._capped_twin()
            twin.template = template.capped()

    @property
    def uncut(self) -> SqlPlan:
        """See `SqlPlan.uncut`."""
        return self._whole if has_duckdb() else LocalJoin(self._context, self.template, self._whole)

    def direct_reads(self, dispatcher: Dispatcher, params: Params) -> DirectReads | None:
        """See `SqlPlan.direct_reads`."""
        if (sizes := self._statistics.known_sizes(self.template.schemas)) is None:
            return None
        bound, parameters, finish = self.template.bind(self.timed_values(params), sizes)
        kind = _KeyedReads if bound.by_key is not None and self._attempts.is_due() else DirectReads
        return kind(((bound.shape, parameters),), (finish,))

    def answer_now(self, session: Dispatcher, params: tuple[Any, ...]) -> Answer | None:
        """See `SqlPlan.answer_now`."""
        if (sizes := self._statistics.known_sizes(self.template.schemas)) is None:
            return None
        try:
            bound, parameters, finish = self.template.bind(self.timed_values(params), sizes)
            outcome = None if bound.by_key is None else bound.by_key.read(session, parameters)
            answer = None if outcome is None else finish(outcome)
        except DECLINED:
            answer = None
        self._attempts.note(has_succeeded=answer is not None)
        return answer

    def _may_be_cut(self, params: Params) -> bool:
        """Return whether fragments that are joins themselves are an alternative to copies."""
        if self._context.dispatcher.backend.is_partitioned:
            with suppress(*DECLINED):
                values = self.timed_values(params)
                if self.template.gathers(values) and has_duckdb():
                    parts = self._cut(values, may_join=True).parts
                    return parts.root not in parts.fragments
        return False

    def prefers_cut(self, run: StatementRun, params: Params) -> bool:
        """Return whether those fragments would move fewer bytes."""
        with suppress(*FALLBACK_ERRORS):
            if self._may_be_cut(params):
                *_, distributed = planned(run, self.template, self.timed_values(params))
                return distributed is not None and distributed.prefers_fragments
        return False

    def join_statement(self, params: Params) -> JoinStatement | None:
        """See `SqlPlan.join_statement`."""
        with suppress(StatementError):
            return JoinStatement(self.template, self.timed_values(params), self._may_be_cut(params))
        return None

    def joined(self, run: StatementRun, params: Params) -> Answer | None:
        """Execute the join in storage, or return None."""
        if run.may_join and (statement := self.join_statement(params)):
            try:
                return JoinScheduler.of(run.dispatcher).answer(run.dispatcher, run, statement)
            except LargeResultError:
                raise
            except FALLBACK_ERRORS:
                pass
        return None

    def open_stream(self, run: StatementRun, params: Params) -> AnswerStream | None:
        """See `SqlPlan.open_stream`."""
        from crescando.query.execute.joins.streaming import stream_join

        return stream_join(run, self.catalog, self.template, self.timed_values(params))

    def run(self, run: StatementRun, params: Params) -> Any:
        """See `SqlPlan.run`."""
        if (answer := self.joined(run, params)) is not None:
            return answer
        if not has_duckdb():
            return self.uncut.run(run, params)
        return self._run_cut(run, params, self._may_be_cut(params))

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the tree that the current table sizes select."""
        if self.prefers_cut(run, params):
            return super().explain(run, params)
        if has_duckdb():
            lines, fallback = self._explain_cut(run, params, may_join=False), "the fallback"
        else:
            lines, fallback = self._whole.explain(run, params), "the client"
        copies = ", with copies of tables" if self._statistics.expects_copies else ""
        executor = f"executor: a prepared program{copies}; after a row error or a refusal, {fallback}"
        with suppress(*FALLBACK_ERRORS):
            return [
                *join_lines(run, self.template, self.timed_values(params)),
                "Fallback:",
                *indented(lines),
                executor,
            ]
        return lines

    def declined_paths(self, run: StatementRun, params: Params) -> list[str]:
        """Add why the join cannot run with these parameters and the present table sizes."""
        if self.prefers_cut(run, params):
            return [*self.declined, "No shared join: its rows are in several partitions"]
        try:
            join_lines(run, self.template, self.timed_values(params))
        except FALLBACK_ERRORS as error:
            return [*self.declined, f"No shared join: {reason_of(error)}"]
        return list(self.declined)
