"""Atomic bulk loads: workers stage rows, and one commit publishes them at one log position.

A driver begins a load and passes its ticket to workers, which stage partitions and return receipts. The
commit names one receipt per partition and discards all other attempts, so failed or duplicated workers
cannot publish partial or repeated data. This module is the driver's side of that protocol.

If the load can violate a constraint, the commit locks the tables involved and validates first. It then runs
in the background, so that a caller who stops waiting does not leave them locked. So does a commit that has
to settle its claims on identity counters, or that storage prepares.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from types import TracebackType
from typing import Literal, Self, get_args
from weakref import ref

import msgspec

from crescando.catalog.jobs import Fingerprint
from crescando.catalog.load_rules import LOAD_LOCKED
from crescando.client.bulk.chunks import padded
from crescando.client.bulk.commit_preparation import CommitPreparation
from crescando.client.bulk.completion import Completion
from crescando.client.bulk.counters import LoadCounters
from crescando.client.bulk.ended_loads import TableGoneError, is_gone, translate_gone
from crescando.client.bulk.load_plan import LoadPlan
from crescando.client.bulk.paging import InterruptedReadError, pin_for_pages
from crescando.client.bulk.part_reader import GIVE_UP_S
from crescando.client.bulk.pin import TABLE_DROPPED
from crescando.client.bulk.repeats import (
    MayDiffer,
    check_repeat,
    final_fingerprint,
    report_skip,
)
from crescando.client.bulk.replace_steps import FailedPredicateError, ReplaceConflictError, require_evaluable
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.staged_part import StagedPart
from crescando.client.bulk.staged_rows import StagedShares
from crescando.client.bulk.tickets import REPEAT, LoadOutcome, LoadTicket, PartReceipt, plan_of
from crescando.client.bulk.validation import Validation
from crescando.client.execution.claims import may_have_applied
from crescando.client.execution.dispatcher import RENEWALS_PER_LEASE, Dispatcher
from crescando.client.execution.handles import StepsHandle
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.futures.pending import Pending
from crescando.client.futures.procedures import run_procedure
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Deadline, Steps, result_steps
from crescando.client.locks.catalog import Locked, await_change, lock_steps, unlock_steps
from crescando.common.threads import Future, Mutex
from crescando.compute.statement.load_steps import PARTITION_MAX, LoadCount
from crescando.compute.statement.row_errors import rows_rejected
from crescando.compute.statement.shape import Kind, Shape
from crescando.engine import preparing
from crescando.engine.digest import digest_columns
from crescando.engine.write_results import Count, Rejection
from crescando.errors import (
    LOAD_PARTLY,
    ClosedError,
    ConflictError,
    DeadlineError,
    InvariantError,
    LoadConflictError,
    LoadGoneError,
    LoadLostError,
    OperationError,
    RefusedError,
    RowsRejectedError,
    StatementError,
)
from crescando.roles.protocol.requests import (
    LOAD_REPEAT,
    LoadEnd,
    Request,
    WriteOutcome,
)
from crescando.schema import TableSchema
from crescando.types import FULL_RING

CHECK_S = 5.0
"""Interval at which a load that its session keeps checks whether a renewal is due."""

RETRY_S = 0.1
"""The pause before a validation is repeated whose replica has failed."""

_NO_SUCH_LOCK = -1
"""A table version that never exists."""

Winners = tuple[tuple[int, int, int, int], ...]

StepKind = Literal["commit", "seal", "publish"]


@dataclass(frozen=True, slots=True)
class _Commit:
    """The attempts that a commit publishes, and the log position of their last chunk.

    `locked_version` is that of the table while it is locked for the commit, and otherwise 0. `counts` replace
    those of storage, if the driver has matched the rows by a global key.
    """

    winners: Winners
    staged_at: int
    counters: LoadCounters
    locked_version: int
    counts: tuple[Count, ...] | None = None

    @property
    def n_staged(self) -> int:
        return sum(n_rows for *_, n_rows in self.winners)


class Load:
    """An atomic bulk load, returned by `Session.begin_load`.

    Staged rows are invisible until `commit`. Leaving a ``with`` block aborts an uncommitted load.

    Attributes
    ----------
    ticket : LoadTicket
        The value that workers pass to `Session.stage`.

    Examples
    --------
    >>> import crescando
    >>> with crescando.open() as store:
    ...     items = store.create_table("items", like={"id": [1]}, primary_key="id")
    ...     with store.begin_load("items", job="import") as load:
    ...         with store.stage(load.ticket, partition=0, attempt=0) as part:
    ...             part.write({"id": [1, 2, 3]})
    ...             receipt = part.finish()
    ...         load.commit([receipt]).inserted
    3
    """

    def __init__(
        self, dispatcher: Dispatcher, ticket: LoadTicket, schema: TableSchema, *, locked_version: int = 0
    ) -> None:
        self.ticket = ticket
        self._plan = plan_of(ticket, schema)
        self._locked_version = locked_version
        """The table's version if the caller has locked it, and so is responsible for validation."""
        self._validated: Promise[LoadOutcome] | None = None
        """The result of the latest commit in the background."""
        self._dispatcher = dispatcher
        self._schema = schema
        self._mutex = Mutex()
        self._pendings: dict[tuple[str, int], Pending] = {}
        self._own_parts: dict[tuple[int, bytes], PartReceipt] = {}
        self._n_steps = 0
        self._n_merged = 0  # The driver's own rows, which storage counts as updates.
        self._outcome: LoadOutcome | None = None
        self._rejected: RowsRejectedError | None = None
        self._aborting: Future[None] | None = None
        self._is_ended = self._is_left = False
        self._fingerprint: Fingerprint | None = None
        """That of the latest call to `commit`."""

    def commit(
        self,
        receipts: Iterable[PartReceipt],
        timeout_s: float | None = None,
        *,
        may_differ: MayDiffer = "nothing",
    ) -> LoadOutcome:
        """Publish the staged parts at one log position and end the load.

        If the call is interrupted or times out, it is safe to repeat with the same receipts.

        Parameters
        ----------
        receipts : iterable of PartReceipt
            One receipt per partition.
        timeout_s : float, optional
            Seconds to wait. By default, the session's timeout limits the time without progress.
        may_differ : str
            What may differ from a committed load of the same job and epoch, for this one to be skipped as
            its repeat: ``"nothing"``, ``"timestamps"`` outside the primary key, or ``"rows"``.

        Returns
        -------
        LoadOutcome
            The log position and row counts.

        Raises
        ------
        StatementError
            If there are no receipts, two for one partition, or one from another load.
        JobConflictError
            If the job has committed a different write under this epoch, or one of which the store no longer
            has a record. Nothing is published.
        LoadConflictError
            If keys conflict under the rule ``"fail"``. The load ends and nothing is published.
        ConstraintError
            If the load would violate a constraint. It ends and nothing is published.
        ConflictError
            If an upsert omits columns with defaults or ignores NULLs, and the values that it keeps changed
            while it was staged. The load ends and nothing is published.
        LoadGoneError
            If the load was aborted, expired, or was superseded by a later load of its job, or if the table's
            constraints or defaults have changed.
        RowsRejectedError
            In a table without constraints, if some rows lack a NOT NULL value or have keys reserved by
            another committing load. All other rows are published and the load ends.
        ReadFailedError
            If ``replace_where`` fails on a stored row. The load ends and nothing is published.
        LoadLostError
            If all replicas of some staged rows have failed. Nothing is published.
        DeadlineError
            If the timeout expires. Call again to learn the outcome.
        """
        given = tuple(receipts)
        return run_procedure(
            lambda: self._result(self.commit_nowait(given, may_differ=may_differ), timeout_s)
        )

    def _result(self, handle: StepsHandle[LoadOutcome], timeout_s: float | None) -> LoadOutcome:
        while True:
            n_steps = self._n_steps
            try:
                return handle.result(timeout_s)
            except DeadlineError:
                if timeout_s is not None or self._n_steps == n_steps:
                    raise

    def _counted[T](self, steps: Steps[T]) -> Steps[T]:
        """Run work whose duration grows with the load, and count each of its steps as progress."""
        with closing(steps):
            try:
                while True:
                    yield next(steps)
                    self._n_steps += 1
            except StopIteration as stop:
                result: T = stop.value
                return result

    def commit_nowait(
        self, receipts: Iterable[PartReceipt], *, may_differ: MayDiffer = "nothing"
    ) -> StepsHandle[LoadOutcome]:
        """Like `commit`, but return a handle. Wait on it to drive the commit to completion."""
        if may_differ not in get_args(MayDiffer):
            raise StatementError(
                f"may_differ must be one of {', '.join(get_args(MayDiffer))}, not {may_differ!r}"
            )
        given = tuple(receipts)
        commit = self._commit_of(given)
        ordered = self._checked_receipts(given)
        self._dispatcher.check_entry()
        self._fingerprint = final_fingerprint(self.ticket, given)
        steps = partial(self._commit_steps, commit)
        if self._plan.needs_lock and not self._locked_version and not self.ticket.is_committed:
            steps = partial(result_steps, self._start(self._validated_steps(commit, ordered)))
        elif commit.counters.are_needed or self._is_large(commit):
            steps = partial(result_steps, self._start(steps()))
        compared = partial(self._compared_steps, steps, given, may_differ)
        handle = StepsHandle(self._dispatcher, compared, self._label("commit"))
        # Submit the first step now. Later steps run when the caller waits.
        handle.begin()
        return handle

    def _compared_steps(
        self,
        commit: Callable[[], Steps[LoadOutcome]],
        receipts: tuple[PartReceipt, ...],
        may_differ: MayDiffer,
    ) -> Steps[LoadOutcome]:
        """Commit. If the job has already committed the epoch, verify that this load repeats that write."""
        outcome = yield from commit()
        ticket = self.ticket
        if outcome.is_repeat and ticket.fingerprint is not None:
            writes = self._dispatcher.backend.loads.job_writes(ticket.table_id, ticket.job, ticket.epoch)
            yield writes
            check_repeat(ticket, receipts, writes.result(), may_differ)
            if not ticket.is_committed:  # Otherwise, `begin_load` has reported it.
                report_skip(ticket)
        return outcome

    def abort(self, timeout_s: float | None = None) -> None:
        """Discard the staged rows and end the load. This has no effect if it has already ended.

        Raises
        ------
        DeadlineError
            If the timeout expires. The call can be repeated.
        """
        self.abort_nowait().result(timeout_s)

    def abort_nowait(self) -> StepsHandle[None]:
        """Like `abort`, but return a handle."""
        handle = StepsHandle(self._dispatcher, self._abort_steps, self._label("abort"))
        handle.begin()
        return handle

    def _abort_steps(self) -> Steps[None]:
        with self._mutex:
            if self._is_ended or self.ticket.is_committed:
                return
            if self._aborting is None:
                self._aborting = self._dispatcher.backend.loads.abort(self.ticket.load)
            future = self._aborting
        yield future
        error = future.exception()
        is_ended = error is None or is_gone(error)
        with self._mutex:
            # Cleared so that a retry submits the abort again.
            self._aborting = None
            self._is_ended = self._is_ended or is_ended
        if error is not None and not is_ended:
            raise error

    def renew(self, timeout_s: float | None = None) -> None:
        """Restart the lease. Only a load with an explicit `lease_s`, or a resumed one, needs this.

        Raises
        ------
        LoadGoneError
            If the load has ended.
        """
        self.renew_nowait().result(timeout_s)

    def renew_nowait(self) -> StepsHandle[None]:
        """Like `renew`, but return a handle."""
        self._dispatcher.check_entry()
        # A committed load has no lease.
        future = None if self.ticket.is_committed else self._dispatcher.backend.loads.renew(self.ticket.load)

        def steps() -> Steps[None]:
            if future is not None:
                yield future
                with translate_gone():
                    future.result()

        handle = StepsHandle(self._dispatcher, steps, self._label("renewal"))
        handle.begin()
        return handle

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_left = True
        if self._outcome is None and not self._is_ended:
            try:
                self.abort()
            except ClosedError, OperationError:
                # Do not mask the block's own error; the lease will end the load.
                if error is None:
                    raise

    def __repr__(self) -> str:
        state = "over" if self._is_ended else "committed" if self._outcome is not None else "open"
        return f"<load {self.ticket.load} into table {self.ticket.table!r}, {state}>"

    def _label(self, what: str) -> str:
        return f"the {what} of load {self.ticket.load} into table {self.ticket.table!r}"

    def _commit_of(self, receipts: Sequence[PartReceipt]) -> _Commit:
        winners, staged_at = self._winners(receipts)
        may_skip = self.ticket.rule == "keep"
        counters = LoadCounters(self._dispatcher.unordered, self._schema, receipts, may_skip=may_skip)
        return _Commit(winners, staged_at, counters, self._locked_version)

    def _winners(self, receipts: Sequence[PartReceipt]) -> tuple[Winners, int]:
        """Validate the receipts; return `LoadEnd.winners` and the log position of their last chunk."""
        if self.ticket.is_committed and not receipts:
            return (), -1
        if not receipts:
            raise StatementError(
                "there are no receipts; stage at least one part, which may be empty, or abort the load"
            )
        by_partition: dict[int, PartReceipt] = {}
        for receipt in receipts:
            if not isinstance(receipt, PartReceipt):
                raise StatementError(f"expected a receipt from finish(), not {type(receipt).__name__}")
            if receipt.load != self.ticket.load and not self.ticket.is_committed:
                raise StatementError(
                    f"the receipt of partition {receipt.partition} belongs to load {receipt.load}, not to "
                    f"{self.ticket.load}"
                )
            if receipt.partition in by_partition and by_partition[receipt.partition] != receipt:
                attempts = sorted((by_partition[receipt.partition].attempt, receipt.attempt))
                raise StatementError(
                    f"partition {receipt.partition} has two receipts, from attempts {attempts[0]} and "
                    f"{attempts[1]}; pass only one"
                )
            by_partition[receipt.partition] = receipt
        winners = tuple(
            (partition, receipt.writer, len(receipt.chunks), receipt.n_rows)
            for partition, receipt in sorted(by_partition.items())
        )
        return winners, max(receipt.position for receipt in receipts)

    def _checked_receipts(self, receipts: Sequence[PartReceipt]) -> list[PartReceipt]:
        """Return one receipt for each partition, in order. Their workers must have followed the plan."""
        ordered = [receipt for _, receipt in sorted({each.partition: each for each in receipts}.items())]
        for each in ordered if self._plan.needs_checks and not self.ticket.is_committed else ():
            if each.evidence is None or len(each.evidence) != (len(each.chunks) if self._plan.notes else 0):
                raise StatementError(
                    f"partition {each.partition} was staged without the constraints and defaults of table "
                    f"{self.ticket.table!r}; pass the worker's receipt on unmodified"
                )
        return ordered

    def _start(self, steps: Steps[LoadOutcome]) -> Promise[LoadOutcome]:
        """Run a commit in the background, unless one is running or has ended the load."""
        with self._mutex:
            latest = self._validated
            if latest is not None and (self._is_ended or not latest.done()):
                return latest
            done = self._validated = Promise()

        def run() -> Steps[None]:
            try:
                outcome = yield from steps
            except Exception as error:  # noqa: BLE001  # The waiter receives any error.
                done.set_exception(error)
            else:
                done.set_result(outcome)

        self._dispatcher.spawn(run(), "crescando-commit")
        return done

    def _validated_steps(self, commit: _Commit, receipts: Sequence[PartReceipt]) -> Steps[LoadOutcome]:
        """Commit a load that needs a lock."""
        # Follow the session's earlier writes, but overtake later ones, which may be waiting for this lock.
        dispatcher = self._dispatcher.unordered
        if self._dispatcher is not dispatcher:
            yield dispatcher.order.barrier()
        with closing(self._new_preparation()) as preparation:
            if self._plan.rules.replaces and self._is_large(commit):
                # The driver adds no rows to such a load, so this work need not block the table's writers.
                yield from self._counted(preparation.steps(commit.winners))
            return (yield from self._locking_steps(commit, receipts, preparation))

    def _locking_steps(
        self, commit: _Commit, receipts: Sequence[PartReceipt], preparation: CommitPreparation
    ) -> Steps[LoadOutcome]:
        """Lock the tables, validate, commit and unlock; start over if the lock or a replica is lost."""
        dispatcher = self._dispatcher.unordered
        patience = None
        while True:
            # The result is ignored: the commit reports a load that has ended.
            dispatcher.backend.loads.renew(self.ticket.load)
            tables = yield from lock_steps(dispatcher, self._plan.locked_tables)
            try:
                outcome = yield from self._locked_steps(commit, receipts, tables, preparation)
            except InterruptedReadError as error:
                yield from unlock_steps(dispatcher, tables)
                if patience is not None and not patience.left_s():
                    raise LoadLostError(
                        f"{self._label('validation')} could not read its rows: {error}"
                    ) from None
                patience, paused = patience or Deadline(GIVE_UP_S), Promise[None]()
                dispatcher.backend.call_later(RETRY_S, partial(paused.set_result, None))
                yield paused
            except Exception as error:
                yield from unlock_steps(dispatcher, tables)
                if not _needs_lock(error):
                    raise
            else:
                yield from unlock_steps(dispatcher, tables)
                return outcome

    def _locked_steps(
        self, commit: _Commit, receipts: Sequence[PartReceipt], tables: Locked, preparation: CommitPreparation
    ) -> Steps[LoadOutcome]:
        table = next((each for each in tables.values() if each.id == self.ticket.table_id), None)
        # A step that cannot take effect reveals whether the load is still open. If it was committed before,
        # validation would find its own rows and report them as duplicates.
        try:
            yield from self._run_step("publish", replace(commit, locked_version=_NO_SUCH_LOCK))
        except RefusedError as error:
            if not _needs_lock(error):
                raise
        except LoadGoneError:
            if table is None:
                raise TableGoneError(f"{TABLE_DROPPED}, truncated or rewritten") from None
            raise
        else:
            return self._set_outcome(REPEAT)
        try:
            if table is None or (self._plan.marks and table.name != self.ticket.table):
                raise TableGoneError(f"table {self.ticket.table!r} was renamed")
            if self._plan.replace_where is not None:
                yield from require_evaluable(self._dispatcher.unordered, self._plan.replace_where, table)
            if self._plan.fetched:
                commit = yield from self._counted(self._verified(commit, receipts, tables))
        except RowsRejectedError, ConflictError, LoadGoneError, ReplaceConflictError, FailedPredicateError:
            with suppress(OperationError):
                # If the abort fails, the lease will end the load.
                yield from self._abort_steps()
            raise
        return (yield from self._commit_steps(replace(commit, locked_version=table.version), preparation))

    def _verified(self, commit: _Commit, receipts: Sequence[PartReceipt], tables: Locked) -> Steps[_Commit]:
        """Check the staged rows, and stage what storage needs besides them."""
        dispatcher, plan = self._dispatcher.unordered, self._plan
        if (pin := (yield from pin_for_pages(dispatcher, self.ticket.table_id, self.ticket.load))) is None:
            raise StatementError(f"the engine of table {self.ticket.table!r} cannot read staged rows")
        with closing(pin):
            read = partial(StagedShares, pin, plan, receipts)
            validation, shares = Validation(dispatcher, plan, tables, read), read()
            completion = Completion(dispatcher, plan, validation.table, self._stage)
            while (share := (yield from shares.next())) is not None:
                self._keep_alive()
                yield from validation.add(share)
                yield from completion.add(share)
            yield from validation.steps()
        if not plan.is_staged_by_driver and completion.n_merged and receipts[-1].partition == PARTITION_MAX:
            raise StatementError(
                f"an upsert that ignores NULLs and repeats keys needs partition {PARTITION_MAX} for itself; "
                "stage those rows under a lower number"
            )
        own = yield from completion.finish()
        self._n_merged = completion.n_merged
        winners, staged_at = self._winners(own) if own else ((), -1)
        return replace(
            commit,
            winners=winners if plan.is_staged_by_driver else (*commit.winners, *winners),
            staged_at=max(commit.staged_at, staged_at),
            counts=tuple(completion.counts) if plan.is_resolved else None,
        )

    def _keep(self) -> None:
        """Renew the lease until the load ends, its ``with`` block is left, or this object is garbage."""
        interval_s = min(CHECK_S, self.ticket.lease_s / RENEWALS_PER_LEASE)
        self._dispatcher.backend.call_later(interval_s, partial(_on_timer, ref(self)))

    def _keep_alive(self) -> None:
        ticket, dispatcher = self.ticket, self._dispatcher
        if dispatcher.renewals.is_due(ticket.load, ticket.lease_s):
            dispatcher.backend.loads.renew(ticket.load)

    def _stage(self, partition: int, rows: Rows) -> Steps[PartReceipt]:
        """Stage rows of the driver's own, unless an earlier attempt to commit has: it closed the load."""
        columns = padded(self._schema, rows.columns, self._plan.stored)
        content = partition, digest_columns(columns)
        if content not in self._own_parts:
            part = StagedPart(self._dispatcher.unordered, self.ticket, self._schema, partition, 0)
            self._own_parts[content] = yield from part._stage_all(columns)
        return self._own_parts[content]

    def _commit_steps(
        self, commit: _Commit, preparation: CommitPreparation | None = None
    ) -> Steps[LoadOutcome]:
        """Publish in one step, or seal first if duplicate keys must fail the load. Safe to repeat."""
        if self.ticket.is_committed:
            return REPEAT
        if self._outcome is not None:
            if self._rejected is not None:
                raise self._rejected
            return self._outcome
        with closing(preparation or self._new_preparation()) as branches:
            if self._is_large(commit):
                yield from self._counted(branches.steps(commit.winners))
            return (yield from self._publish_steps(commit))

    def _new_preparation(self) -> CommitPreparation:
        return CommitPreparation(self._dispatcher.unordered, self.ticket, self._schema, self._keep_alive)

    def _is_large(self, commit: _Commit) -> bool:
        """Return whether matching rows at the commit's log position would delay other clients."""
        is_long = self._schema.id in self._dispatcher.backend.long_tables
        is_large = is_long or commit.n_staged >= preparing.LARGE_ROWS
        matches_rows = bool(self._schema.declared_key) or self._plan.rules.replaces
        return is_large and matches_rows and not self.ticket.is_committed

    def _publish_steps(self, commit: _Commit) -> Steps[LoadOutcome]:
        ticket, n_staged, counters = self.ticket, commit.n_staged, commit.counters
        # To fail atomically on duplicates, first reserve the keys ("seal"), and publish only if all are free.
        if ticket.write == "insert" and ticket.rule == "fail":
            sealed = yield from self._run_step("seal", commit)
            if sealed is None:
                return self._set_outcome(REPEAT)
            n_reserved = sum(count.affected for count in sealed.counts if count.step == LoadCount.RESERVED)
            if n_reserved != n_staged:
                with suppress(OperationError):
                    # If the abort fails, the lease will end the load.
                    yield from self._abort_steps()
                raise _conflict_error(self._plan, sealed, n_staged - n_reserved)
            publish = self._run_step("publish", commit)
        else:
            publish = self._run_step("commit", commit)
        is_sent = False
        try:
            yield from counters.claim()
            is_sent = True
            published = yield from publish
        except Exception as error:
            yield from counters.abandon(may_be_stored=is_sent and may_have_applied(error))
            raise
        if published is None:
            yield from counters.abandon(may_be_stored=False)
            return self._set_outcome(REPEAT)
        stored = published
        if commit.counts is not None:
            overwritten = [
                x for x in stored.counts if ticket.write == "overwrite" and x.step == LoadCount.DELETED
            ]
            published = WriteOutcome(stored.position, (*commit.counts, *overwritten))
        outcome = _outcome_of(published)
        outcome = msgspec.structs.replace(outcome, updated=max(outcome.updated - self._n_merged, 0))
        yield from counters.settle(
            is_complete=not (outcome.kept or any(x.rejected for x in published.counts))
        )
        self._set_outcome(outcome)
        _check_counts(stored, ticket, n_staged)
        self._rejected = _rejection_error(published, ticket, self._schema)
        if self._rejected is not None:
            raise self._rejected
        return outcome

    def _set_outcome(self, outcome: LoadOutcome) -> LoadOutcome:
        self._outcome, self._is_ended = outcome, True
        return outcome

    def _run_step(self, kind: StepKind, commit: _Commit) -> Steps[WriteOutcome | None]:
        """Run one step of the commit; return None if the job has already committed this epoch."""
        while True:
            pending = self._submit_step(kind, commit)
            yield pending.outcome
            error = pending.exception()
            if error is None:
                outcome: WriteOutcome = pending.result()
                return outcome
            with self._mutex:
                # A retry submits the step again. If it did take effect, it is refused as a repeat.
                if self._pendings.get((kind, commit.locked_version)) is pending:
                    del self._pendings[kind, commit.locked_version]
            if isinstance(error, RefusedError) and error.reason == LOAD_REPEAT:
                return None
            if not commit.locked_version and _needs_lock(error) and not self._plan.needs_lock:
                yield (lookup := self._dispatcher.backend.catalog.refresh())
                for table in lookup.result().values():
                    if table.id == self.ticket.table_id and table.locked_by:
                        yield from await_change(self._dispatcher, table)
                continue
            # Retry if a replica has not confirmed its rows, because the replicas changed after the close.
            if not (isinstance(error, RefusedError) and error.reason.startswith(LOAD_PARTLY)):
                with translate_gone():
                    raise error

    def _submit_step(self, kind: StepKind, commit: _Commit) -> Pending:
        """Submit a step unless an earlier call already has, and return its pending result."""
        ticket, locked_version = self.ticket, commit.locked_version
        winners = () if kind == "publish" else commit.winners  # The seal has named them.
        with self._mutex:
            pending = self._pendings.get((kind, locked_version))
            if pending is None:
                self._dispatcher.check_usable()
                if kind != "publish":
                    # Closes staging ahead of the step, whose result also reports a failure to close.
                    self._dispatcher.backend.loads.close(ticket.load, tuple(each[:2] for each in winners))
                end = LoadEnd(
                    kind,
                    ticket.load,
                    ticket.table_id,
                    ticket.job,
                    ticket.epoch,
                    winners,
                    commit.staged_at,
                    locked_version,
                    self._fingerprint,
                )
                pending = self._pendings[kind, locked_version] = Pending()
                shape = Shape(Kind.UPDATE, ticket.table_id, ticket.version)
                request = Request(shape, (), (FULL_RING,), load=end, schema=self._schema)
                # The session's undecided writes may be waiting for the lock or the reserved keys.
                is_blocking = locked_version or kind == "publish"
                dispatcher = self._dispatcher.unordered if is_blocking else self._dispatcher
                dispatcher.backend.submit_batch((request,), (pending,))
            return pending


def _needs_lock(error: BaseException) -> bool:
    return isinstance(error, RefusedError) and error.reason.startswith(LOAD_LOCKED)


def _outcome_of(published: WriteOutcome) -> LoadOutcome:
    counts = dict.fromkeys(LoadCount, 0)
    for count in published.counts:
        counts[LoadCount(count.step)] += count.affected
    return LoadOutcome(
        int(published.position),
        counts[LoadCount.INSERTED],
        counts[LoadCount.REPLACED],
        counts[LoadCount.KEPT],
        counts[LoadCount.UPDATED],
        counts[LoadCount.DELETED],
        counts[LoadCount.MISSING],
    )


def _totals(published: WriteOutcome, ticket: LoadTicket) -> tuple[int, int]:
    """Return how many of its rows a commit has applied and rejected."""
    outcome = _outcome_of(published)
    # Each staged row is counted once. The rows that other modes delete were not staged.
    n_applied = outcome.inserted + outcome.replaced + outcome.kept + outcome.updated + outcome.missing
    n_applied += outcome.deleted if ticket.write == "delete" else 0
    return n_applied, sum(count.rejected for count in published.counts)


def _check_counts(published: WriteOutcome, ticket: LoadTicket, n_staged: int) -> None:
    if (n_reported := sum(_totals(published, ticket))) != n_staged:
        raise InvariantError(
            f"the commit of load {ticket.load} at {published.position} reported a row count of "
            f"{n_reported:,}, but its receipts total {n_staged:,}"
        )


def _rejection_error(
    published: WriteOutcome, ticket: LoadTicket, schema: TableSchema
) -> RowsRejectedError | None:
    """Return the error for the rows that a commit has rejected, if any."""
    n_applied, n_rejected = _totals(published, ticket)
    if not n_rejected:
        return None
    first = min((count.rejection for count in published.counts if count.rejection is not None), key=rank_of)
    return rows_rejected(schema, None, n_applied, n_rejected, key_of(schema, first), first.cause)


def _conflict_error(plan: LoadPlan, sealed: WriteOutcome, n_conflicts: int) -> LoadConflictError:
    schema, error = plan.table, ReplaceConflictError if plan.rules.replaces else LoadConflictError
    smallest: list[Rejection] = [each.rejection for each in sealed.counts if each.rejection is not None]
    keys = [key_of(schema, each) for each in sorted(smallest, key=rank_of)]
    return error(schema.name, n_conflicts, tuple({repr(x): x for x in keys}.values()))


def _on_timer(reference: ref[Load]) -> None:
    load = reference()
    if load is None or load.ticket.is_committed or load._outcome is not None:
        return
    if not (load._is_ended or load._is_left):
        with suppress(ClosedError):
            load._keep_alive()
            load._keep()
