"""The cache of plans, and the retry of a statement whose plan was made for an outdated catalog.

Statements that differ only in their literals share one plan, which takes those as parameters. For example,
``WHERE id = 1`` and ``WHERE id = 2`` each get a `LiftedPlan` around the plan of ``WHERE id = $1``.
"""

from collections import deque
from collections.abc import Callable, Hashable
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import Struct, field

from crescando.client.execution.dispatcher import RESENDS_MAX, Catalog, Dispatcher
from crescando.client.execution.outages import confirming
from crescando.client.locks.deadlocks import RUNNING
from crescando.common.heavy_entries import HEAVY_ENTRIES, statement_bytes
from crescando.common.lazy import lazy_import
from crescando.compute.functions import plugins
from crescando.errors import NotSupportedError, PredicateError, StatementError, TableChangedError
from crescando.expressions.binder.normalize import KEY_LENGTH_MAX
from crescando.query.bind.translate import UNKNOWN_SCHEMA
from crescando.query.execute.plans import DirectReads, PlanContext, RequestPlan, SqlPlan
from crescando.query.execute.running import PlannedFor, StatementRun, verified
from crescando.query.runner.planner import plan_statement
from crescando.roles.protocol.requests import ReadInterruptedError
from crescando.sql.bound import Bound, Source, parsed_from
from crescando.sql.recent import Probation
from crescando.sql.tree import Parsed

if TYPE_CHECKING:
    from crescando.client.execution.answer_stream import AnswerStream
    from crescando.query.execute.joins.rounds import JoinStatement
    from crescando.query.explain import Explain
    from crescando.query.for_update.query import LockingQuery
else:
    lazy_import(globals(), "crescando.query.explain", "Explain")
    lazy_import(globals(), "crescando.query.for_update.query", "LockingQuery")

CACHED_LENGTH_MAX = 1 << 15
"""Characters above which a statement is neither cached nor parsed by the caller of ``sql_nowait``."""


class _SharedEntry(Struct):
    """The cache entry of statements that differ only in their lifted literals."""

    catalog: Catalog
    plan: SqlPlan | None = None
    functions: plugins.Definitions = field(default_factory=plugins.Definitions)
    is_planned: bool = False
    recent: deque[int] = field(default_factory=lambda: deque(maxlen=32))
    """Hashes of the latest statements, to recognize one that repeats."""


class LiftedPlan(SqlPlan):
    """A shared plan with the literals of one statement as its parameters."""

    has_recurred = False
    has_run = True

    def __init__(self, plan: SqlPlan, text: Bound, literals: tuple[Any, ...], catalog: Catalog) -> None:
        self.catalog, self.keys, self.is_write = catalog, (), plan.is_write
        self.is_immediate, self.may_scan = plan.is_immediate, plan.may_scan
        self.shared, self._text, self.literals = plan, text, literals
        self.functions, self.is_capped = plan.functions, plan.is_capped
        self.is_shared_join = plan.is_shared_join
        if plan.capped is not None:
            self.capped = LiftedPlan(plan.capped, text, literals, catalog)

    def as_written(self, dispatcher: Dispatcher) -> SqlPlan:
        context = PlanContext(dispatcher.home, parsed_from(self._text), self.catalog)
        plan = plan_statement(context)
        return plan.capped if self.is_capped and plan.capped else plan

    def open_stream(self, run: StatementRun, params: Any) -> AnswerStream | None:
        try:
            return self.shared.open_stream(run, self.literals)
        except TableChangedError:
            raise
        except StatementError:  # The capped attempt has run as written too.
            return self.as_written(run.dispatcher).open_stream(run, params)

    def start(self, dispatcher: Dispatcher, params: Any, needs_handle: bool) -> Any:
        if not params:
            with suppress(StatementError):  # The error must quote the user's statement and constants.
                return self.shared.start(dispatcher, self.literals, needs_handle)
        if not self.is_immediate:
            return None
        return self.as_written(dispatcher).start(dispatcher, params, needs_handle)

    def join_statement(self, params: Any) -> JoinStatement | None:
        return None if params else self.shared.join_statement(self.literals)

    def direct_reads(self, dispatcher: Dispatcher, params: Any) -> DirectReads | None:
        return None if params else self.shared.direct_reads(dispatcher, self.literals)

    def run(self, run: StatementRun, params: Any) -> Any:
        if self.is_immediate and not (run.is_atomic and self.is_write):
            return super().run(run, params)
        if not params:
            with suppress(StatementError):
                return self.shared.run(run, self.literals)
        return self.as_written(run.dispatcher).run(run, params)


def shared_of(plan: SqlPlan) -> SqlPlan:
    """Return the plan behind a `LiftedPlan`, or any other plan unchanged."""
    return plan.shared if isinstance(plan, LiftedPlan) else plan


class _KeptPlan(msgspec.Struct):
    """The plan of a `Bound` statement, with everything that its lookup and verification depended on."""

    plan: SqlPlan
    catalog: Catalog
    planned_for: PlannedFor | None
    cache: object


def keep_plan(
    text: Bound, plan: SqlPlan, catalog: Catalog, planned_for: PlannedFor | None, dispatcher: Dispatcher
) -> None:
    """Let the next execution of a statement, or of one with other literals, skip the lookup of its plan."""
    if plan.functions:  # Only the statement cache notices their replacement, and releases them.
        return
    if isinstance(plan, LiftedPlan) and text.lifted is not None:
        if not plan.has_recurred:  # A kept plan and its statement form a reference cycle.
            return
        text.planned, text, plan = None, text.lifted[0], plan.shared
    elif not (plan.keys or len(text) <= KEY_LENGTH_MAX):
        return
    elif plan.may_scan and not (plan.is_immediate or plan.has_run):
        plan.has_run = True
        return
    if plan.is_immediate or plan.may_scan or isinstance(plan, LockingQuery):
        text.planned = _KeptPlan(plan, catalog, planned_for, dispatcher.statements)


class PlanCache:
    """Finds or builds the plans of statements, in the statement cache of a dispatcher."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher, self._home = dispatcher, dispatcher.home
        shared = dispatcher.root.shared
        self._probation: Probation = shared.get(Probation) or shared.setdefault(Probation, Probation())

    def cached(self, key: Hashable) -> Any:
        """Return an entry of the statement cache, if any, and make it the last to be evicted."""
        cache = self._dispatcher.statements
        if (entry := cache.get(key)) is not None:
            try:
                cache.move_to_end(key)
            except KeyError:  # Another thread has just evicted it.
                return None
            self._probation.note_use(key)
        return entry

    def kept_plan(self, text: Source, catalog: Catalog) -> SqlPlan | None:
        """Return the cached plan of a translation for a catalog, unless it depends on more than that."""
        plan: SqlPlan | None = self.cached(_key(text))
        return plan if plan is not None and plan.catalog is catalog and not plan.functions else None

    def cache(self, key: Hashable, entry: object, text: str) -> None:
        """Add an entry for a statement to the statement cache."""
        self._dispatcher.cache(key, entry)
        HEAVY_ENTRIES.add(self._dispatcher.statements, key, statement_bytes(text))
        if (unused := self._probation.admit(key)) is not None:
            with self._home.lock:
                self._dispatcher.statements.pop(unused, None)

    def lookup(self, text: Source, catalog: Catalog) -> SqlPlan | Parsed:
        """Return the cached plan, or else the parsed statement."""
        plan: SqlPlan | None = self.cached(_key(text))
        if (
            plan is None
            or (plan.catalog is not catalog and plan.catalog != catalog)
            or (plan.functions and plan.functions.are_outdated())
        ):
            return self._lifted(text, catalog) or parsed_from(text)
        plan.catalog = catalog
        return plan

    def _lifted(self, text: Source, catalog: Catalog) -> SqlPlan | None:
        """Return the plan that a statement shares with an earlier one that had other literals."""
        if not isinstance(text, Bound) or (lifted := text.lifted) is None:
            return None
        key = "lifted", _key(lifted[0])
        entry: _SharedEntry | None = self.cached(key)
        if (
            entry is None
            or (entry.catalog is not catalog and entry.catalog != catalog)
            or (entry.functions and entry.functions.are_outdated())
        ):
            self.cache(key, entry := _SharedEntry(catalog), text.text)
        entry.catalog = catalog
        if not entry.is_planned:
            with suppress(StatementError, RecursionError):
                shared = entry.functions.run(
                    plan_statement,
                    PlanContext(self._dispatcher.home, parsed_from(lifted[0]), catalog),
                )
                inner = shared.query if isinstance(shared, LockingQuery) else shared
                if shared.is_cut or (isinstance(inner, RequestPlan) and inner.is_immediate):
                    entry.plan = shared
            entry.is_planned = True
        if entry.plan is None:
            return None
        plan = LiftedPlan(entry.plan, text, lifted[1], catalog)
        plan.has_recurred = bool(entry.recent)
        if hash(own := _key(text)) in entry.recent.copy():
            self.cache(own, plan, text.text)
        entry.recent.append(hash(own))
        return plan

    def plan(self, parsed: Parsed, catalog: Catalog) -> SqlPlan:
        """Plan a statement that `lookup` has not found, and cache the plan if it is likely to recur."""
        context = PlanContext(self._dispatcher.home, parsed, catalog)
        try:
            plan = Explain(context, plan_statement) if parsed.is_explain else plan_statement(context)
        except RecursionError:
            raise parsed.error(None, "the statement is nested too deeply; simplify it", "54001") from None
        # Any other long statement without parameters is bulk data and is unlikely to run again.
        if len(parsed.text) <= (CACHED_LENGTH_MAX if parsed.keys or plan.is_cut else KEY_LENGTH_MAX):
            self.cache(_key(parsed.source or parsed.text), plan, parsed.text)
        return plan

    def retrying(
        self, text: Source, run: StatementRun, action: Callable[[SqlPlan], Any], known: SqlPlan | None = None
    ) -> Any:
        """Apply `action` to the plan, and again if it failed without effect and may now succeed."""
        attempts = count()
        while True:
            attempt = next(attempts)
            catalog = verified(run.dispatcher.catalog(), run.planned_for)
            found = known if known and known.catalog is catalog else self.lookup(text, catalog)
            try:
                RUNNING.statement = run.text if isinstance(text, Bound) else text
                return action(found if isinstance(found, SqlPlan) else self.plan(found, catalog))
            except ReadInterruptedError:
                if attempt:
                    raise
            except StatementError as error:
                is_repeatable = isinstance(error, TableChangedError) and attempt < RESENDS_MAX
                if not (is_repeatable or (may_be_stale(error) and not attempt)):
                    raise
                with confirming(error):
                    run.catalog()
                if run.dispatcher.catalog() == catalog:
                    raise
            finally:
                RUNNING.statement = ""


def _key(text: Source) -> Hashable:
    """Return the key of a plan in the statement cache."""
    return "plan", text.key if isinstance(text, Bound) else text


def may_be_stale(error: StatementError) -> bool:
    """Return whether an outdated catalog can cause an error."""
    if error._is_confirmed:
        return False
    return type(error) not in (PredicateError, NotSupportedError) or error.sqlstate == UNKNOWN_SCHEMA
