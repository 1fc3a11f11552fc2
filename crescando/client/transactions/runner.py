"""Execute the statements of a transaction, each as a generator that runs against its table's `Overlay`."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import chain
from typing import Any

from crescando.client.execution.batches import combine_writes, statements_of, writes_of
from crescando.client.execution.claims import identities_of, logged_keys
from crescando.client.execution.dispatcher import Catalog, Rebindable
from crescando.client.execution.generation import Generation
from crescando.client.execution.merge import Resent
from crescando.client.execution.row_draws import needs_search
from crescando.client.futures.waiting import Steps
from crescando.client.locks.locker import Locker
from crescando.client.locks.statements.locking_reads import read_locked
from crescando.client.locks.statements.table_locks import LockMode
from crescando.client.locks.turns import related_names
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.anticipation import Announced, Anticipation, may_ask_repeatedly
from crescando.client.transactions.buffer.conflicts import depends_on_rows, write_resolving
from crescando.client.transactions.buffer.early_probes import asks_early, look_up_generated
from crescando.client.transactions.buffer.enforcement import Write
from crescando.client.transactions.buffer.layout import layout_of
from crescando.client.transactions.buffer.locking_overlay import LockingOverlay
from crescando.client.transactions.buffer.overlay import Mark, Overlay
from crescando.client.transactions.buffer.read_point import Repeats
from crescando.client.transactions.buffer.repeated_rows import needs_numbers, write_numbering
from crescando.client.transactions.buffer.row_statements import ByKey, row_statement
from crescando.client.transactions.commit.certification import validate_read_only
from crescando.client.transactions.versions import bound_to, following_locks, is_equivalent
from crescando.client.transactions.workspace import Workspace, schema_conflict
from crescando.client.transactions.write_paths import Choice, Form, Route, WriteFacts
from crescando.compute.statement.shape import Kind
from crescando.engine.write_results import Count
from crescando.errors import (
    MemoryFullError,
    ReadFailedError,
    RefusedError,
    RowsRejectedError,
    StatementError,
    TableChangedError,
    TransactionTooLargeError,
)
from crescando.roles.protocol.commits import require_writable
from crescando.roles.protocol.requests import ReadOutcome, Request, SchemaChanged, WriteOutcome
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength

RECOVERABLE = StatementError, ReadFailedError, RowsRejectedError, TransactionTooLargeError, MemoryFullError
"""Errors after which the transaction continues without the statement."""


class StatementRunner:
    """Provides the steps of each kind of statement. The caller runs one statement at a time."""

    generation: Generation | None = None
    """The latest generation of identity values, which a rollback must settle."""

    def __init__(self, work: Workspace) -> None:
        self._work, self._sender = work, work.sender
        self._locker, self._blind = work.locker, work.blind

    def statement(self, steps: Steps[list[Any]], repeats: Repeats) -> Steps[list[Any]]:
        """Run a statement, between taking the snapshot and validating a transaction that has not written."""
        if self._work.needs_snapshot:
            yield from self._work.take_snapshot()
        outcomes = yield from steps if self._locker is None else self.locking(self._locker, steps)
        if any(each.log for each in self._work.overlays.values()):
            self._work.read_point.close()
        elif not (self._sender.snapshot or self._work.mode.is_read_committed or self._work.n_writing):
            yield from self._work.read_point.advance(repeats)
        return outcomes

    def locking[V](self, locker: Locker, steps: Steps[V]) -> Steps[V]:
        """Run a statement, which keeps its locks only if it succeeds."""
        mark, has_failed, home = locker.begin(), True, self._work.home
        try:
            if home.backend is not home.unordered.backend:
                yield home.order.barrier()
            if locker.lenders:
                yield from self._work.await_lenders(locker)
            outcomes = yield from steps
            has_failed = False
        except Exception:
            locker.revert(mark)
            raise
        finally:
            locker.end()
            for each in [*self._work.overlays.values()]:
                each.end_statement(has_failed=has_failed)
        return outcomes

    def with_locks(self, request: Request, source: Rebindable, inputs: Any) -> Steps[list[Any]]:
        """Run one request of READ COMMITTED with locks, by `on_row` if possible."""

        def run(complete: Request, is_generated: bool) -> Steps[list[Any]]:
            outcome = yield from self.on_row(complete, has_keys=not is_generated)
            if type(outcome) is not Request:
                return [outcome]
            is_write = request.shape.kind is not Kind.READ
            steps = self.execute(None, [writes_of(outcome)], (source,), (inputs,), is_write)
            return (yield from self.statement(steps, []))

        return self.anticipated(Announced(request, source, inputs), run)

    def anticipated[V](self, statement: Announced, run: Callable[[Request, bool], Steps[V]]) -> Steps[V]:
        """Ask in one batch for what a statement needs, and `run` the result of `begin_statement`."""
        if (ahead := self._work.anticipation) is None:
            return run(statement.request, False)
        return self._run_anticipated(ahead, statement, run)

    def _run_anticipated[V](
        self, ahead: Anticipation, statement: Announced, run: Callable[[Request, bool], Steps[V]]
    ) -> Steps[V]:
        if not ahead.is_active and may_ask_repeatedly(statement.request):
            yield from self.anticipate([statement])
        if not ahead.is_active:
            return (yield from run(statement.request, False))
        has_failed = True
        try:
            result = yield from run(*ahead.begin_statement(self._work, statement))
            has_failed = False
        finally:
            ahead.end_statement(has_failed=has_failed)
        return result

    def anticipate(self, statements: Sequence[Announced]) -> Steps[list[Any]]:
        """Prepare the next statements, instead of any others; see `Anticipation`."""
        if (ahead := self._work.anticipation) is not None and self._locker is not None:
            yield from self.locking(self._locker, ahead.prepare(self._work, statements))
        return [None]

    def lock_one(self, request: Request, strength: LockStrength) -> Steps[list[Any]]:
        """Lock and read one row, by `on_row` if possible."""
        if (outcome := (yield from self.on_row(request, strength))) is not request:
            return [outcome]
        return (yield from self.statement(read_locked(self._work, request, strength), []))

    def on_row(
        self,
        request: Request,
        strength: LockStrength | None = None,
        *,
        is_alone: bool = False,
        has_keys: bool = True,
    ) -> Steps[Any]:
        """Return the outcome of a statement on one row, or else the request that the overlay must execute."""
        locker, home = self._locker, self._work.home
        assert locker is not None
        assert request.schema is not None
        if request.schema.options and request.schema.followed:
            return request
        if request.schema.blocks_writes or request.schema.fence:
            return request
        if self._work.forks is not None and self._work.forks.current(request.schema) != request.schema:
            return request
        if request.shape.kind is not Kind.READ or strength is not None:
            mode = LockMode.ROW_EXCLUSIVE if strength is None else LockMode.LOCKED_ROWS
            table = request.schema.id
            if not (locker.try_lock_table(table, mode) or (yield from locker.attempt_table(table, mode))):
                return request
        overlay: Any = self._work.overlay_of(request.schema)
        if len(overlay.log) > overlay.spill_rows or (plan := row_statement(overlay.layout, request)) is None:
            return request
        if plan.needs_replica and (self._work.anticipation is not None or request.schema.locked_by):
            return request
        mark, outcome = locker.begin(), None
        try:
            if home.backend is not home.unordered.backend:
                yield home.order.barrier()  # Rounds bypass the session's undecided writes.
            if isinstance(plan, ByKey):
                outcome = yield from plan.run(overlay, request, self._work, self._blind, strength, is_alone)
            else:
                supplied: dict[int, int] | None = None
                if plan.identities and has_keys:
                    if (
                        generated := (
                            yield from plan.generated(
                                overlay, request, self._work.backend, self._work.home.current_values
                            )
                        )
                    ) is None:
                        return request
                    request, supplied = generated
                if not (overlay.layout.key_indices or overlay.is_used):
                    yield from self._work.confirm(overlay.layout.schema)
                if request.steps:
                    self._blind.clear()
                outcome = yield from plan.run(overlay, request, self._work, supplied)
        except SchemaChanged, RefusedError, RowsRejectedError:
            return request
        finally:
            if outcome is None:
                locker.revert(mark)
            locker.end()
        overlay.is_used |= outcome is not None
        return request if outcome is None else outcome

    def prefetch(self, parts: list[list[Request]]) -> Overlay:
        """Return the table's overlay, with the statement's lookups started."""
        overlay = self._work.overlay_for(parts[0][0])
        overlay.prefetch(parts[0] if len(parts) == 1 else list(chain.from_iterable(parts)))
        return overlay

    def execute(
        self,
        overlay: Overlay | None,
        parts: list[list[Request]],
        sources: Sequence[Rebindable],
        inputs: Sequence[Any],
        is_recorded: bool,
    ) -> Steps[list[Any]]:
        """Execute a statement on one table; `overlay` is set if its lookups have been started."""
        if self._work.forks is not None:
            overlay, parts = self._redirected(overlay, parts)
        schema, is_write = parts[0][0].schema, parts[0][0].shape.kind is not Kind.READ
        assert schema is not None
        run = self.write if is_write else self.run
        try:
            if overlay is not None and self._work.overlays.get(schema.name) is not overlay:
                raise SchemaChanged
            if parts[0][0].shape.columns and not schema.declared_key:
                yield from self._work.confirm(schema)
            return (yield from run(overlay, parts, sources, is_recorded))
        except (SchemaChanged, RefusedError) as error:
            catalog = yield from self._changed_catalog(error, schema, overlay)
        with self._sender.turn:
            return (yield from self._execute_again(catalog, parts, sources, inputs, is_recorded))

    def _execute_again(
        self,
        catalog: Catalog,
        parts: list[list[Request]],
        sources: Sequence[Rebindable],
        inputs: Sequence[Any],
        is_recorded: bool,
    ) -> Steps[list[Any]]:
        """Execute a statement that was planned for another version of its table, or of a related one."""
        schema, is_write = parts[0][0].schema, parts[0][0].shape.kind is not Kind.READ
        assert schema is not None
        run, related = self.write if is_write else self.run, related_names(schema)
        # Without a snapshot, a transaction follows any number of changes, as by a series of large writes.
        follows_changes = self._sender.snapshot is None
        while True:
            self._sender.turn.take(related)
            while follows_changes and self._locker is not None and is_write:
                if (current := catalog.get(schema.name)) is None or not current.stops_transactions:
                    break
                yield from self._work.table_locks.await_writable(current)
                catalog = self._work.catalog()
            rebound = _rebound(parts, sources, inputs, catalog)
            parts = [writes_of(request) for request, _ in rebound]
            try:
                outcomes = yield from run(None, parts, sources, is_recorded)
            except (SchemaChanged, RefusedError) as error:
                if not follows_changes or (schema := parts[0][0].schema) is None:
                    raise
                earlier, catalog = catalog, (yield from self._changed_catalog(error, schema, None))
                if catalog.get(schema.name) == schema and all(
                    earlier.get(x) == catalog.get(x) for x in related
                ):
                    raise
            else:
                pairs = zip(outcomes, rebound, strict=True)
                return [Resent(outcome, finish) if finish else outcome for outcome, (_, finish) in pairs]

    def _redirected(
        self, overlay: Overlay | None, parts: list[list[Request]]
    ) -> tuple[Overlay | None, list[list[Request]]]:
        """Bind a statement to the fork that its table has received since it was queued."""
        first = self._work.redirected(parts[0][0])
        if first is not parts[0][0]:
            return None, [list(map(self._work.redirected, each)) for each in parts]
        return overlay if overlay in self._work.overlays.values() else None, parts

    def write(
        self, overlay: Overlay | None, parts: list[list[Request]], sources: Sequence[Rebindable], _: bool
    ) -> Steps[list[Any]]:
        """Like `run`, for a write. It is buffered or staged, as `write_paths` chooses."""
        work, first = self._work, parts[0][0]
        assert first.schema is not None
        if (buffered := work.overlays.get(first.schema.name)) is not None and buffered.is_overgrown:
            yield from work.spill([buffered], takes_turn=False)
            overlay, parts = self._redirected(overlay, parts)
        is_single = len(parts) == len(parts[0]) == 1 and not (first.shape.columns or first.numbered)
        if is_single and needs_search(first, sources[0]):  # A staged change cannot number equal rows.
            is_single = not (yield from needs_numbers(work.home, [first], self._search))
        if not is_single and (not write_paths.is_large_insert(parts) or depends_on_rows(first)):
            may_be_divided = len(parts) > 1 and getattr(sources[0], "may_be_divided", False)
            rows_max = write_paths.LARGE_ROWS if may_be_divided else None
            return (yield from self.buffer(overlay, parts, sources, rows_max))
        is_busy = write_paths.is_busy(work.catalog(), first.schema, inserts=not is_single)
        if is_single:
            may_be_long = work.backend.long_tables and not is_busy
            n_rows = (yield from write_paths.estimated_rows(work.home, parts[0][0])) if may_be_long else None
            facts = WriteFacts(Form.MATCHED, True, n_rows, is_table_busy=is_busy)
        else:
            n_rows, can_stage = write_paths.count_rows(parts), _can_load(first, sources[0])
            facts = WriteFacts(Form.BOUND, True, n_rows, can_stage=can_stage, is_table_busy=is_busy)
        return (yield from self._follow_routes(facts, overlay, parts, sources))

    def load(self, parts: list[list[Request]], sources: Sequence[Rebindable]) -> Steps[list[Any]]:
        """Like `write`, for inserts that exceed a message."""
        facts = WriteFacts(Form.BOUND, True, fits_message=False, can_stage=_can_load(parts[0][0], sources[0]))
        return self._follow_routes(facts, None, parts, sources)

    def _follow_routes(
        self,
        facts: WriteFacts,
        overlay: Overlay | None,
        parts: list[list[Request]],
        sources: Sequence[Rebindable],
    ) -> Steps[list[Any]]:
        prefetched, table = [overlay], parts[0][0].schema
        assert table is not None

        def attempt(choice: Choice) -> Steps[list[Any]]:
            own = prefetched.pop() if prefetched else None
            if choice.route is Route.STAGED:
                # The estimate is omitted while the table is busy.
                is_brief = not facts.is_table_busy and write_paths.is_brief(
                    self._work.home, table, facts.n_rows
                )
                return self._stage(parts, sources, takes_turn=choice.is_last, is_brief=is_brief)
            own, current = (own, parts) if self._work.forks is None else self._redirected(own, parts)
            return self.buffer(own, current, sources, None if choice.is_last else choice.rows_max)

        return write_paths.follow_routes(facts, attempt)

    def buffer(
        self,
        overlay: Overlay | None,
        parts: list[list[Request]],
        sources: Sequence[Rebindable],
        rows_max: int | None,
    ) -> Steps[list[Any]]:
        """Write in the overlay, or raise `LargeWriteError` if that would fetch more than `rows_max`."""
        self._sender.rows_max = rows_max
        try:
            return (yield from self.run(overlay, parts, sources, True))
        finally:
            self._sender.rows_max = None

    def _stage(
        self, parts: list[list[Request]], sources: Sequence[Rebindable], *, takes_turn: bool, is_brief: bool
    ) -> Steps[list[Any]]:
        from crescando.client.transactions.forks.writes import write_large

        work, table = self._work, parts[0][0].schema
        assert table is not None
        if work.home.backend is not work.home.unordered.backend:
            yield work.home.order.barrier()
        skips_duplicates = getattr(sources[0], "skips_duplicates", False)
        # A load would generate the values too, but could not return them.
        counted, overlay = self._counters_of(table), work.overlays.get(table.name)
        writes = [bound_to(x, counted) for each in parts for x in each]
        supplied = None if overlay is None else overlay.supplied_keys
        may_return = work.may_fork and writes[0].shape.kind is Kind.INSERT
        generation = Generation(
            work.backend, work.home.current_values, writes, supplied, may_return=may_return
        )
        try:
            if generation.is_tentative:
                complete = (bound_to(each, table) for each in (yield from generation.steps()))
                parts = [[next(complete) for _ in each] for each in parts]
            write = partial(write_large, parts=parts, skips_duplicates=skips_duplicates, is_brief=is_brief)
            return (yield from work.staged(table, write, takes_turn=takes_turn))
        except Exception as error:
            generation.conclude(error)
            if isinstance(error, TableChangedError):
                raise SchemaChanged from None
            raise
        finally:
            generation.conclude(None)

    def _changed_catalog(
        self, error: Exception, schema: TableSchema, overlay: Overlay | None
    ) -> Steps[Catalog]:
        """Return the catalog for another attempt after a refusal, or raise the statement's error."""
        if isinstance(error, MemoryFullError):
            raise error
        catalog = yield from self._work.refreshed_catalog()
        if isinstance(error, RefusedError) and catalog.get(schema.name) == schema:
            raise error
        overlay = overlay or self._work.overlays.get(schema.name)
        if overlay and self._work.is_invalidated(overlay, catalog):
            raise schema_conflict([overlay.layout.schema], catalog) from None
        return catalog

    def run(
        self,
        overlay: Overlay | None,
        parts: list[list[Request]],
        sources: Sequence[Rebindable],
        is_recorded: bool,
    ) -> Steps[list[Any]]:
        """Like `execute`, but raise `SchemaChanged` instead of rebinding."""
        if self._locker is not None and parts[0][0].shape.kind is not Kind.READ:
            yield from self._work.await_table(parts[0][0].schema)
        if overlay is None:
            self._work.check_schema(parts[0][0])
            if not is_recorded or (self._work.mode.is_read_only and self._sender.snapshot):
                self._blind.clear()
                return (yield from self._work.overlay_for(parts[0][0]).read_unrecorded(self._sender, parts))
            if has_identities(parts):
                return (yield from self._run_generating(parts, sources))
            overlay = self.prefetch(parts)
        if (
            self._locker is not None
            and overlay.layout.schema.fence
            and parts[0][0].shape.kind is not Kind.READ
        ):
            yield from self._work.await_fence(list(chain.from_iterable(parts)))
        if parts[0][0].arbiters is not None:
            steps = self._run_arbitrated(overlay, parts, sources)
        else:
            steps = self._run_statement(overlay, parts, sources)
        return (
            yield from self._blind.watch(overlay, parts, steps)
            if self._work.mode.is_read_committed
            else steps
        )

    def _run_generating(self, parts: list[list[Request]], sources: Sequence[Rebindable]) -> Steps[list[Any]]:
        """Run a statement with identity columns. Its own keys move no counter until the commit."""
        home, writes = self._work.home, list(chain.from_iterable(parts))
        overlay = self._work.overlay_for(writes[0])
        planned = overlay.layout.schema
        counted = self._counters_of(planned)
        generation = Generation(
            self._work.backend,
            home.current_values,
            [bound_to(x, counted) for x in writes],
            overlay.supplied_keys,
            may_return=True,
        )
        if generation.is_needed and home.backend is not home.unordered.backend:
            yield home.order.barrier()  # The session's undecided writes may supply keys.
        self.generation = generation
        try:
            with ExitStack() as probes:
                if generation.is_needed and asks_early(overlay):
                    yield from look_up_generated(self._work, overlay, generation, probes)
                writes = [bound_to(each, planned) for each in (yield from generation.steps())]
                complete = iter(writes)
                parts = [[next(complete) for _ in each] for each in parts]
                overlay = self.prefetch(parts)
                n_logged = len(overlay.log)
                outcomes = yield from self.run(overlay, parts, sources, True)
        except Exception as error:
            generation.conclude(error)
            yield from generation.settle()
            raise
        finally:
            generation.conclude(None)
        if generation.has_keys and (keys := logged_keys(writes, overlay.log[n_logged:])):
            overlay.add_supplied_keys(keys)
            # The application may have seen the generated values, so even a rollback does not return them.
            generation.settle(keys)
        generation.settle()
        return outcomes

    def _counters_of(self, table: TableSchema) -> TableSchema:
        """Return the version that generates a table's identity values. A snapshot's can predate a load."""
        if self._locker is None or self._sender.snapshot is None:
            return table
        current = self._work.backend.catalog.tables.get(table.name)
        return current if current is not None and is_equivalent(table, current) else table

    def _run_arbitrated(
        self, overlay: Overlay, parts: list[list[Request]], sources: Sequence[Rebindable]
    ) -> Steps[list[Any]]:
        """Run an ON CONFLICT statement, whose reads can disagree after a race.

        That is a conflict, rather than a violation or an update without effect, which no commit would expose.
        """
        try:
            outcomes = yield from self._run_statement(overlay, parts, sources)
        except RowsRejectedError:
            if self._sender.snapshot is None:
                yield from self._validate(overlay)
            raise
        if parts[0][0].shape.kind is Kind.UPDATE and not overlay.log and self._sender.snapshot is None:
            yield from self._validate(overlay)
        return outcomes

    def _validate(self, overlay: Overlay) -> Steps[None]:
        if isinstance(overlay, LockingOverlay):
            yield from overlay.validate_probes()
        else:
            yield from validate_read_only(self._sender, [overlay])

    def _run_statement(
        self, overlay: Overlay, parts: list[list[Request]], sources: Sequence[Rebindable]
    ) -> Steps[list[Any]]:
        outcomes: list[Any] = []
        try:
            if parts[0][0].shape.kind is Kind.READ:
                for (request,) in parts:
                    outcomes.append((yield from overlay.read(request)))
            else:
                counts = iter((yield from self._write(overlay, parts, sources)))
                position = overlay.reads.position
                outcomes = [WriteOutcome(position, tuple([next(counts) for _ in steps])) for steps in parts]
        except RECOVERABLE:
            overlay.is_used = True
            raise
        overlay.is_used = True
        return outcomes

    def _write(
        self, overlay: Overlay, parts: list[list[Request]], sources: Sequence[Rebindable]
    ) -> Steps[list[Count]]:
        """Return the steps that execute writes under the rules of their table."""
        schema, writes = overlay.layout.schema, list(chain.from_iterable(parts))
        skips_duplicates = getattr(sources[0], "skips_duplicates", False)
        require_writable(schema)
        write: Write = overlay.write
        if parts[0][0].arbiters is not None or (schema.has_rules and any(map(depends_on_rows, writes))):
            write = partial(write_resolving, overlay, self._work.backend)
        elif not schema.declared_key and any(map(needs_search, (each[0] for each in parts), sources)):
            write = partial(write_numbering, overlay, self._work.home, self._search)
        if not schema.is_constrained:
            return write(writes, skips_duplicates)
        return self._work.enforcement.write(
            overlay,
            write,
            statements_of(parts, sources),
            skips_duplicates=skips_duplicates,
            checks_skipped_rows=getattr(sources[0], "checks_skipped_rows", True),
        )

    def _search(self, request: Request) -> Steps[ReadOutcome]:
        """Read for `repeated_rows`. The write itself records or locks the rows that it changes."""
        self._work.check_schema(request)
        outcomes = yield from self._work.overlay_for(request).read_unrecorded(self._sender, [[request]])
        return outcomes[0]

    def read_together(self, requests: Sequence[Request], is_recorded: bool) -> Steps[list[Any]]:
        """Read any tables in a single state."""
        self._blind.clear()
        reads: list[tuple[Overlay, Request]] = []
        requests = list(map(self._work.redirected, requests))
        try:
            for each in requests:
                self._work.check_schema(each)
            reads += [(self._work.overlay_for(each), each) for each in requests]
            outcomes = yield from self._read(reads, is_recorded)
        except (SchemaChanged, RefusedError) as error:
            yield from self._work.raise_change(error, [overlay for overlay, _ in reads])
            raise
        return [outcomes]

    def _read(self, reads: list[tuple[Overlay, Request]], is_recorded: bool) -> Steps[list[Any]]:
        is_recorded &= not (self._work.mode.is_read_only and self._sender.snapshot)
        overlays = [overlay for overlay, _ in reads if is_recorded]
        try:
            outcomes = yield from Overlay.read_together(self._sender, reads, is_recorded=is_recorded)
        except ReadFailedError:
            for each in overlays:
                each.is_used = True
            raise
        for each in overlays:
            each.is_used = True
        return outcomes

    def truncate(self, tables: Sequence[TableSchema]) -> Steps[list[Any]]:
        """Empty all of the tables, or none."""

        def attempt(choice: Choice) -> Steps[list[Any]]:
            if choice.route is Route.STAGED:
                from crescando.client.transactions.forks.writes import truncate_large

                yield from self._work.staged(
                    tables[0], partial(truncate_large, tables=tables), takes_turn=True
                )
                return [None]
            self._sender.rows_max = None if choice.is_last else choice.rows_max
            try:
                return (yield from self._truncate_buffered(tables))
            finally:
                self._sender.rows_max = None

        is_large = any(write_paths.may_be_long(self._work.home, each) for each in tables)
        facts = WriteFacts(Form.MATCHED, True, write_paths.rows_if(is_large=is_large))
        return (yield from write_paths.follow_routes(facts, attempt))

    def _truncate_buffered(self, tables: Sequence[TableSchema]) -> Steps[list[Any]]:
        self._blind.clear()
        marks: dict[Overlay, Mark] = {}
        try:
            for schema in tables:
                delete = self._work.redirected(layout_of(self._work.home, schema).delete(None, ()))
                self._work.check_schema(delete)
                require_writable(schema)
                yield from self._work.await_table(schema) if self._locker else ()
                if schema.pending is not None and schema.referenced_by:
                    yield from self._work.await_validation(schema)
                overlay = self._work.overlay_of(schema)
                marks[overlay] = overlay.mark()
                yield from overlay.truncate(delete)
        except Exception as error:
            for overlay, mark in marks.items():
                overlay.revert(mark)
            if isinstance(error, SchemaChanged | RefusedError):
                yield from self._work.raise_change(error, marks)
            raise
        for overlay in marks:
            overlay.is_used = True
        return [None]


def _rebound(
    parts: list[list[Request]], sources: Sequence[Rebindable], inputs: Sequence[Any], catalog: Catalog
) -> list[tuple[Request, Any]]:
    """Return the results of `Rebindable.rebind` for the parts of a statement."""
    if len(parts) == 1 and (writes := following_locks(parts[0], sources, catalog)) is not None:
        return [(writes[0] if len(writes) == 1 else combine_writes(writes), None)]
    return [source.rebind(each, catalog) for source, each in zip(sources, inputs, strict=True)]


def _can_load(insert: Request, source: Rebindable) -> bool:
    """A load checks the constraints even of the rows that it skips, and cannot look at existing ones."""
    assert insert.schema is not None
    checks_all = getattr(source, "checks_skipped_rows", True) or not insert.schema.is_constrained
    return checks_all and not depends_on_rows(insert)


def has_identities(parts: list[list[Request]]) -> bool:
    """Return whether a statement writes identity columns."""
    schema = parts[0][0].schema
    return schema is not None and schema.has_rules and any(map(identities_of, chain.from_iterable(parts)))
