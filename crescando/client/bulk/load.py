"""Atomic bulk loads: workers stage rows, and one commit publishes them at one log position.

A driver begins a load and passes its ticket to workers, which stage partitions and return receipts. The
commit names one receipt per partition and discards all other attempts, so failed or duplicated workers
cannot publish partial or repeated data. This module is the client side of that protocol.

If the load can violate a constraint, the commit locks the tables involved and validates first. It then runs
in the background, so that a caller who stops waiting does not leave them locked. So does a commit that has
to settle its claims on identity counters, or that storage prepares.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from types import TracebackType
from typing import Literal, Self, TypeVar, get_args

import msgspec
import numpy as np

from crescando._arguments import former_arguments
from crescando._threads import Future
from crescando.catalog.jobs import Fingerprint
from crescando.catalog.load_rules import LOAD_LOCKED
from crescando.client.bulk.chunks import ChunkBuffer, LoadChunk, padded
from crescando.client.bulk.commit_preparation import CommitPreparation
from crescando.client.bulk.completion import Completion
from crescando.client.bulk.counters import LoadCounters
from crescando.client.bulk.defaults import completed_rows, supplied_by
from crescando.client.bulk.load_plan import NUMBER, LoadPlan, RowChecks
from crescando.client.bulk.paging import InterruptedReadError, pin_for_pages
from crescando.client.bulk.part_reader import GIVE_UP_S
from crescando.client.bulk.pin import TABLE_DROPPED
from crescando.client.bulk.repeats import (
    NO_ROWS,
    MayDiffer,
    check_repeat,
    digest_rows,
    final_fingerprint,
    report_skip,
    total,
)
from crescando.client.bulk.replace_steps import FailedPredicateError, ReplaceConflictError, require_evaluable
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.staged_rows import StagedShares
from crescando.client.bulk.tickets import REPEAT, LoadOutcome, LoadTicket, PartReceipt
from crescando.client.bulk.validation import Validation
from crescando.client.data.intake import TypedRows, convert_rows
from crescando.client.execution.claims import furthest_keys, may_have_applied
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import StepsHandle
from crescando.client.execution.locks import Locked, lock_steps, pauses, unlock_steps
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.execution.partitioners import require_unstored
from crescando.client.futures.pending import Pending
from crescando.client.futures.procedures import run_procedure
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Deadline, Steps, block_all, checked_timeout, timeout_error, wait
from crescando.engine import preparing
from crescando.engine.digest import digest_columns
from crescando.engine.statement.load_steps import ATTEMPT_MAX, PARTITION_MAX, LoadCount
from crescando.engine.statement.row_errors import rows_rejected
from crescando.engine.statement.shape import Column, Kind, Shape
from crescando.engine.write_results import Count, Rejection
from crescando.errors import (
    LOAD_GONE,
    LOAD_PARTLY,
    ClosedError,
    ConflictError,
    CrescandoError,
    DeadlineError,
    InvariantError,
    LoadConflictError,
    LoadGoneError,
    LoadLostError,
    MemoryFullError,
    OperationError,
    RefusedError,
    RowsRejectedError,
    StatementError,
)
from crescando.protocol.requests import (
    LOAD_REPEAT,
    LoadEnd,
    Request,
    SchemaChanged,
    StagedChunk,
    WriteOutcome,
    load_digest,
)
from crescando.schema import DataType, TableSchema
from crescando.types import FULL_RING

T = TypeVar("T")

IN_FLIGHT_BYTES_MAX = 32 << 20
"""Maximum payload in flight per `StagedPart`; beyond it, `write` blocks."""

_NO_SUCH_LOCK = -1
"""A table version that never exists."""

Winners = tuple[tuple[int, int, int, int], ...]


@dataclass(frozen=True, slots=True)
class _Commit:
    """The attempts that a commit publishes, and the log position of their last chunk.

    `counts` replace those of storage, if the driver has matched the rows by a global key.
    """

    winners: Winners
    staged_at: int
    counters: LoadCounters
    counts: tuple[Count, ...] | None = None


KEEP_ALIVE_S = 1.0
"""Interval at which a wait for a chunk checks whether the lease is due."""


@former_arguments(desk="dispatcher", lock="locked_version")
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
        self._plan = _plan_of(ticket, schema)
        self._locked_version = locked_version
        """The table's version if the caller has locked it, and so is responsible for validation."""
        self._validated: Promise[LoadOutcome] | None = None
        """The result of the latest commit in the background."""
        self._dispatcher = dispatcher
        self._schema = schema
        self._mutex = threading.Lock()
        self._pendings: dict[tuple[str, int], Pending] = {}
        self._own_parts: dict[tuple[int, bytes], PartReceipt] = {}
        self._n_steps = 0
        self._n_merged = 0  # The driver's own rows, which storage counts as updates.
        self._outcome: LoadOutcome | None = None
        self._rejected: RowsRejectedError | None = None
        self._aborting: Future[None] | None = None
        self._is_ended = False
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
            If the job has committed a different write under this epoch. Nothing is published.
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

    def _counted(self, steps: Steps[T]) -> Steps[T]:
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
        winners, staged_at = self._winners(given)
        ordered = self._checked_receipts(given)
        self._dispatcher.check_entry()
        self._fingerprint = final_fingerprint(self.ticket, given)
        counters = LoadCounters(
            self._dispatcher.unordered, self._schema, given, may_skip=self.ticket.rule == "keep"
        )
        commit = _Commit(winners, staged_at, counters)
        steps = partial(self._commit_steps, winners, staged_at, self._locked_version, counters)
        if self._plan.needs_lock and not self._locked_version and not self.ticket.is_committed:
            steps = partial(_result_of, self._start(self._validated_steps(commit, ordered)))
        elif counters.are_needed or self._is_large(winners):
            steps = partial(_result_of, self._start(steps()))
        compared = partial(self._compared_steps, steps, may_differ)
        handle = StepsHandle(self._dispatcher, compared, self._label("commit"))
        # Submit the first step now. Later steps run when the caller waits.
        handle.begin()
        return handle

    def _compared_steps(
        self, commit: Callable[[], Steps[LoadOutcome]], may_differ: MayDiffer
    ) -> Steps[LoadOutcome]:
        """Commit. If the job has already committed the epoch, verify that this load repeats that write."""
        outcome = yield from commit()
        ticket, fingerprint = self.ticket, self._fingerprint
        if outcome.is_repeat and fingerprint is not None:
            writes = self._dispatcher.backend.job_writes(ticket.table_id, ticket.job, ticket.epoch)
            yield writes
            check_repeat(ticket, fingerprint, writes.result(), may_differ)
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
                self._aborting = self._dispatcher.backend.abort_load(self.ticket.load)
            future = self._aborting
        yield future
        error = future.exception()
        is_ended = error is None or _is_gone(error)
        with self._mutex:
            # Cleared so that a retry submits the abort again.
            self._aborting = None
            self._is_ended = self._is_ended or is_ended
        if error is not None and not is_ended:
            raise error

    def renew(self, timeout_s: float | None = None) -> None:
        """Restart the lease. Workers do this automatically while they stage rows.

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
        future = None if self.ticket.is_committed else self._dispatcher.backend.renew_load(self.ticket.load)

        def steps() -> Steps[None]:
            if future is not None:
                yield future
                with _translate_gone():
                    future.result()

        handle = StepsHandle(self._dispatcher, steps, self._label("renewal"))
        handle.begin()
        return handle

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._outcome is None and not self._is_ended:
            try:
                self.abort()
            except (ClosedError, OperationError):
                # Do not mask the block's own error; the lease will end the load.
                if error is None:
                    raise

    def __repr__(self) -> str:
        state = "over" if self._is_ended else "committed" if self._outcome is not None else "open"
        return f"<load {self.ticket.load} into table {self.ticket.table!r}, {state}>"

    def _label(self, what: str) -> str:
        return f"the {what} of load {self.ticket.load} into table {self.ticket.table!r}"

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
                    f"{self.ticket.table!r}; upgrade the worker, and pass its receipt on unmodified"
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
            if self._plan.rules.replaces and self._is_large(commit.winners):
                # The driver adds no rows to such a load, so this work need not block the table's writers.
                yield from self._counted(preparation.steps(commit.winners))
            return (yield from self._locking_steps(commit, receipts, preparation))

    def _locking_steps(
        self, commit: _Commit, receipts: Sequence[PartReceipt], preparation: CommitPreparation
    ) -> Steps[LoadOutcome]:
        """Lock the tables, validate, commit and unlock; start over if the lock or a replica is lost."""
        dispatcher = self._dispatcher.unordered
        waits, patience = pauses(dispatcher), None
        while True:
            # The result is ignored: the commit reports a load that has ended.
            dispatcher.backend.renew_load(self.ticket.load)
            tables = yield from lock_steps(dispatcher, self._plan.locked_tables)
            try:
                outcome = yield from self._locked_steps(commit, receipts, tables, preparation)
            except InterruptedReadError as error:
                yield from unlock_steps(dispatcher, tables)
                if patience is not None and not patience.left_s():
                    raise LoadLostError(
                        f"{self._label('validation')} could not read its rows: {error}"
                    ) from None
                patience = patience or Deadline(GIVE_UP_S)
                yield next(waits)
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
            yield from self._run_step("publish", (), commit.staged_at, _NO_SUCH_LOCK)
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
        except (RowsRejectedError, ConflictError, LoadGoneError, ReplaceConflictError, FailedPredicateError):
            with suppress(OperationError):
                # If the abort fails, the lease will end the load.
                yield from self._abort_steps()
            raise
        steps = self._commit_steps(
            commit.winners, commit.staged_at, table.version, commit.counters, commit.counts, preparation
        )
        return (yield from steps)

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

    def _keep_alive(self) -> None:
        ticket, dispatcher = self.ticket, self._dispatcher
        if dispatcher.renewals.is_due(ticket.load, ticket.lease_s):
            dispatcher.backend.renew_load(ticket.load)

    def _stage(self, partition: int, rows: Rows) -> Steps[PartReceipt]:
        """Stage rows of the driver's own, unless an earlier attempt to commit has: it closed the load."""
        columns = padded(self._schema, rows.columns, self._plan.stored)
        content = partition, digest_columns(columns)
        if content not in self._own_parts:
            part = StagedPart(self._dispatcher.unordered, self.ticket, self._schema, partition, 0)
            self._own_parts[content] = yield from part._stage_all(columns)
        return self._own_parts[content]

    def _commit_steps(
        self,
        winners: Winners,
        staged_at: int,
        locked_version: int,
        counters: LoadCounters | None = None,
        counts: tuple[Count, ...] | None = None,
        preparation: CommitPreparation | None = None,
    ) -> Steps[LoadOutcome]:
        """Publish in one step, or seal first if duplicate keys must fail the load. Safe to repeat."""
        if self.ticket.is_committed:
            return REPEAT
        if self._outcome is not None:
            if self._rejected is not None:
                raise self._rejected
            return self._outcome
        with closing(preparation or self._new_preparation()) as branches:
            if self._is_large(winners):
                yield from self._counted(branches.steps(winners))
            return (yield from self._publish_steps(winners, staged_at, locked_version, counters, counts))

    def _new_preparation(self) -> CommitPreparation:
        return CommitPreparation(self._dispatcher.unordered, self.ticket, self._schema, self._keep_alive)

    def _is_large(self, winners: Winners) -> bool:
        """Return whether matching rows at the commit's log position would delay other clients."""
        is_long = self._schema.id in self._dispatcher.backend.long_tables
        is_large = is_long or sum(n_rows for *_, n_rows in winners) >= preparing.LARGE_ROWS
        matches_rows = bool(self._schema.declared_key) or self._plan.rules.replaces
        return is_large and matches_rows and not self.ticket.is_committed

    def _publish_steps(
        self,
        winners: Winners,
        staged_at: int,
        locked_version: int,
        counters: LoadCounters | None,
        counts: tuple[Count, ...] | None,
    ) -> Steps[LoadOutcome]:
        ticket, n_staged = self.ticket, sum(n_rows for *_, n_rows in winners)
        # To fail atomically on duplicates, first reserve the keys ("seal"), and publish only if all are free.
        if ticket.write == "insert" and ticket.rule == "fail":
            sealed = yield from self._run_step("seal", winners, staged_at, locked_version)
            if sealed is None:
                return self._set_outcome(REPEAT)
            n_reserved = sum(count.affected for count in sealed.counts if count.step == LoadCount.RESERVED)
            if n_reserved != n_staged:
                with suppress(OperationError):
                    # If the abort fails, the lease will end the load.
                    yield from self._abort_steps()
                raise _conflict_error(self._plan, sealed, n_staged - n_reserved)
            publish = self._run_step("publish", (), staged_at, locked_version)
        else:
            publish = self._run_step("commit", winners, staged_at, locked_version)
        counters = counters or LoadCounters(self._dispatcher, self._schema, (), may_skip=False)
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
        if counts is not None:
            overwritten = [
                x for x in stored.counts if ticket.write == "overwrite" and x.step == LoadCount.DELETED
            ]
            published = WriteOutcome(stored.position, (*counts, *overwritten))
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

    def _run_step(
        self,
        kind: Literal["commit", "seal", "publish"],
        winners: Winners,
        staged_at: int,
        locked_version: int,
    ) -> Steps[WriteOutcome | None]:
        """Run one step of the commit; return None if the job has already committed this epoch."""
        waits = pauses(self._dispatcher)
        while True:
            pending = self._submit_step(kind, winners, staged_at, locked_version)
            yield pending.outcome
            error = pending.exception()
            if error is None:
                outcome: WriteOutcome = pending.result()
                return outcome
            with self._mutex:
                # A retry submits the step again. If it did take effect, it is refused as a repeat.
                if self._pendings.get((kind, locked_version)) is pending:
                    del self._pendings[kind, locked_version]
            if isinstance(error, RefusedError) and error.reason == LOAD_REPEAT:
                return None
            if not locked_version and _needs_lock(error) and not self._plan.needs_lock:
                yield next(waits)  # Another statement has locked the table.
                continue
            # Retry if a replica has not confirmed its rows, because the replicas changed after the close.
            if not (isinstance(error, RefusedError) and error.reason.startswith(LOAD_PARTLY)):
                with _translate_gone():
                    raise error

    def _submit_step(
        self,
        kind: Literal["commit", "seal", "publish"],
        winners: Winners,
        staged_at: int,
        locked_version: int,
    ) -> Pending:
        """Submit a step unless an earlier call already has, and return its pending result."""
        ticket = self.ticket
        with self._mutex:
            pending = self._pendings.get((kind, locked_version))
            if pending is None:
                self._dispatcher.check_usable()
                if kind != "publish":
                    # Closes staging ahead of the step, whose result also reports a failure to close.
                    self._dispatcher.backend.close_load(ticket.load, tuple(each[:2] for each in winners))
                end = LoadEnd(
                    kind,
                    ticket.load,
                    ticket.table_id,
                    ticket.job,
                    ticket.epoch,
                    winners,
                    staged_at,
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


INTERRUPTED = "it was interrupted while sending rows"


@former_arguments(desk="dispatcher")
class StagedPart:
    """One attempt to stage a partition of a load, returned by `Session.stage`.

    Call `write` any number of times, then `finish`. Leaving a ``with`` block before `finish` abandons the
    attempt, and its rows are never published.
    """

    def __init__(
        self, dispatcher: Dispatcher, ticket: LoadTicket, schema: TableSchema, partition: int, attempt: int
    ) -> None:
        self.ticket = ticket
        self.partition = partition
        self.attempt = attempt
        self._dispatcher = dispatcher
        self._writer = _new_writer_id(dispatcher, attempt)
        self._plan = plan = _plan_of(ticket, schema)
        self._buffer = ChunkBuffer(schema, plan.staged, ticket.write, plan.stored)
        is_checked = plan.needs_checks and not ticket.is_committed
        self._checks = RowChecks(schema, plan.worker_checks, plan.replace_where) if is_checked else None
        self._notes: list[bytes] = []
        self._n_checked = 0
        self._unsent: Iterator[LoadChunk] = iter(())
        self._next: LoadChunk | None = None
        """The next chunk to send; `_unsent` yields those after it."""
        self._failure = ""
        """Why the part can no longer be finished, or an empty string."""
        self._in_flight: deque[tuple[int, Request, Pending]] = deque()
        self._is_refused = False
        """Whether the last call reported a chunk that was refused for lack of memory."""
        self._in_flight_bytes = 0
        self._digests: list[bytes] = []
        self._n_rows = 0
        self._row_digest = NO_ROWS
        self._position = -1  # The latest log position of a staged chunk.
        self._receipt: PartReceipt | None = None
        self._supplied: dict[int, int] = {}
        """The furthest key in each identity column, by its id."""

    def write(self, rows: object, timeout_s: float | None = None, *, nan_is_null: bool | None = None) -> None:
        """Stage rows, first blocking while too much data is in flight.

        Parameters
        ----------
        rows : object
            Any input that `Table.insert` accepts.
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.
        nan_is_null : bool, optional
            As for `Table.insert`.

        Raises
        ------
        UnknownColumnError, TypeMismatchError
            If the rows do not match the load's columns. None of them is staged.
        DeadlineError, MemoryFullError
            If earlier rows are not accepted in time, or the store's memory is full. None of these rows is
            staged, so the call can be repeated.
        ConstraintError
            If a row violates a CHECK constraint or ``replace_where``. The part cannot be finished.
        RowsRejectedError
            If storage rejected an earlier row. The part cannot be finished.
        LoadGoneError
            If the load has ended.
        StatementError
            If the part has finished or failed.
        """
        self._send_earlier(timeout_s)
        plan = self._plan
        typed = convert_rows(plan.accepted, rows, fills_missing=plan.is_whole_rows, nan_is_null=nan_is_null)
        self._add(typed, timeout_s)

    def _write_converted(self, typed: TypedRows, timeout_s: float | None) -> None:
        """Like `write`, without a copy, for rows that fit their columns and that will not change."""
        self._send_earlier(timeout_s)
        self._add(typed, timeout_s)

    def _send_earlier(self, timeout_s: float | None) -> None:
        """Send the chunks that earlier calls have left."""
        self._check_open()
        self._keep_alive()
        self._resend_refused()
        self._send_all(timeout_s)

    def _add(self, typed: TypedRows, timeout_s: float | None) -> None:
        borders, digest = self._dispatcher.backend.borders(), self._row_digest
        if self.ticket.fingerprint is not None:
            digest = total((digest, digest_rows(self._plan.table, typed)))
        if self.ticket.is_committed:
            self._n_rows += typed.n_rows
        elif self._checks is None:
            self._unsent = self._buffer.add(typed, borders)
        else:
            columns, notes = self._checked(self._checks, typed, timeout_s)
            self._unsent = self._buffer.append(columns, borders, notes)
            self._failure = ""
        self._row_digest = digest
        self._send_nowait()

    def _checked(
        self, checks: RowChecks, typed: TypedRows, timeout_s: float | None
    ) -> tuple[tuple[Column, ...], tuple[Column, ...]]:
        """Fill in the defaults of some rows and check them; return their columns and their notes."""
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        plan = self._plan
        # Generated values also follow the keys of the other parts that this session has staged.
        root, load = self._dispatcher.root, ("supplied keys", self.ticket.load)
        supplied = supplied_by(plan, typed, self._supplied)
        if of_load := furthest_keys(plan.table, supplied, root.statements.get(load, {})):
            root.cache(load, of_load)
        try:
            steps = completed_rows(self._dispatcher, plan, typed, of_load)
            named = wait(steps, seconds, what=f"the defaults of {self!r}")
        except SchemaChanged:
            raise LoadGoneError(f"table {plan.table.name!r} was altered or dropped") from None
        columns = self._buffer.arrange(
            {x: each for x, each in named.items() if x not in plan.marks}, typed.n_rows
        )
        self._failure = INTERRUPTED
        try:
            checks.verify(Rows(dict(zip(plan.staged, columns, strict=True))))
        except CrescandoError as error:
            self._failure = str(error)
            raise
        self._supplied = supplied
        first, self._n_checked = self._n_checked, self._n_checked + typed.n_rows
        if NUMBER in plan.notes:
            named[NUMBER] = Column(DataType.INT64, np.arange(first, self._n_checked))
        return columns, tuple(named[name] for name in plan.notes)

    def finish(self, timeout_s: float | None = None) -> PartReceipt:
        """Flush buffered rows, wait until all are staged, and return the receipt.

        If the call times out or the store's memory is full, it is safe to repeat: each row is staged once.

        Raises
        ------
        RowsRejectedError
            If storage rejected a row. The part cannot be committed.
        LoadGoneError, DeadlineError, MemoryFullError, OperationError
            As for `write`.
        """
        if self._receipt is not None:
            return self._receipt
        self._send_earlier(timeout_s)
        self._unsent = self._buffer.flush(self._dispatcher.backend.borders())
        self._send_all(timeout_s)
        while self._in_flight:
            self._await_oldest(timeout_s)
        if rejected := self._buffer.rejected_keys:
            steps = require_unstored(self._dispatcher, self.ticket.table_id, rejected)
            wait(steps, checked_timeout(timeout_s, self._dispatcher.timeout_s), what=f"the keys of {self!r}")
        return self._finished()

    def _stage_all(self, columns: tuple[Column, ...]) -> Steps[PartReceipt]:
        """Stage rows with the columns `LoadPlan.stored` and finish, without blocking the thread."""
        buffer = ChunkBuffer(self._plan.table, self._plan.stored, self.ticket.write)
        borders = self._dispatcher.backend.borders()
        self._unsent = chain(buffer.append(columns, borders), buffer.flush(borders))
        while not self._send_nowait() or self._in_flight:
            _, _, oldest = self._in_flight[0]
            yield oldest.outcome
            self._accept_oldest()
        yield from require_unstored(self._dispatcher.unordered, self.ticket.table_id, buffer.rejected_keys)
        return self._finished()

    def _finished(self) -> PartReceipt:
        self._receipt = PartReceipt(
            self.ticket.load,
            self.partition,
            self.attempt,
            self._n_rows,
            tuple(self._digests),
            self._writer,
            self._position,
            None if self._checks is None else tuple(filter(None, self._notes)),
            tuple(self._supplied.items()),
            self._row_digest,
        )
        return self._receipt

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._buffer.clear()
        if self._receipt is None and not self._failure:
            self._failure = "its with block ended before finish()"

    def __repr__(self) -> str:
        state = "finished" if self._receipt is not None else "failed" if self._failure else "open"
        return f"<partition {self.partition} of load {self.ticket.load}, attempt {self.attempt}, {state}>"

    def _check_open(self) -> None:
        self._dispatcher.check_entry()
        if self._receipt is not None:
            raise StatementError(
                f"partition {self.partition} is finished; write before finish(), or stage another attempt"
            )
        if self._failure:
            raise StatementError(
                f"attempt {self.attempt} at partition {self.partition} cannot be finished: {self._failure}; "
                "stage another attempt"
            )

    def _keep_alive(self) -> None:
        """Renew the load's lease if it is due. Called whenever the part makes progress or waits for it."""
        if self.ticket.is_committed:
            return
        if self._dispatcher.renewals.is_due(self.ticket.load, self.ticket.lease_s):
            # The result is ignored: if the load has ended, the next chunk reports it.
            self._dispatcher.backend.renew_load(self.ticket.load)

    def _send_all(self, timeout_s: float | None) -> None:
        """Send all unsent chunks, blocking while too much is in flight."""
        while not self._send_nowait():
            self._await_oldest(timeout_s)

    def _send_nowait(self) -> bool:
        """Send unsent chunks without blocking, up to the in-flight limit; return whether all were sent."""
        while True:
            if self._next is None:
                self._next = self._next_chunk()
            if self._next is None:
                return True
            if self._in_flight and self._in_flight_bytes + len(self._next.payload) > IN_FLIGHT_BYTES_MAX:
                first = self._in_flight[0][2]
                # An error waits for the next call, since `write` has already accepted its rows.
                if not first.outcome.done() or first.exception() is not None:
                    return False
                self._accept_oldest()
            else:
                self._send(self._next)

    def _next_chunk(self) -> LoadChunk | None:
        # Set first, because an interrupt here loses an unknown set of accepted rows.
        self._failure = INTERRUPTED
        try:
            chunk = next(self._unsent, None)
        except CrescandoError as error:
            self._failure = str(error)
            raise
        self._failure = ""
        return chunk

    def _send(self, chunk: LoadChunk) -> None:
        self._failure = INTERRUPTED
        ticket, digest = self.ticket, load_digest(chunk.payload)
        staged = StagedChunk(
            ticket.load,
            self.partition,
            self._writer,
            len(self._digests),
            chunk.n_rows,
            digest,
            chunk.payload,
        )
        shape, pending = Shape(Kind.UPDATE, ticket.table_id, ticket.version), Pending()
        request = Request(shape, (), chunk.ranges, load=staged, schema=self._buffer.schema)
        self._dispatcher.backend.submit_batch((request,), (pending,))
        self._digests.append(digest)
        self._notes.append(chunk.notes)
        self._n_rows += chunk.n_rows
        self._in_flight.append((len(chunk.payload), request, pending))
        self._in_flight_bytes += len(chunk.payload)
        self._next, self._failure = None, ""

    def _resend_refused(self) -> None:
        """Resubmit the chunks that were refused for lack of memory; no replica has staged them."""
        if not self._is_refused:
            return
        for index, (n_bytes, request, pending) in enumerate(tuple(self._in_flight)):
            if pending.outcome.done() and isinstance(pending.exception(), MemoryFullError):
                self._failure, retry = INTERRUPTED, Pending()
                self._dispatcher.backend.submit_batch((request,), (retry,))
                self._in_flight[index], self._failure = (n_bytes, request, retry), ""
        self._is_refused = False

    def _await_oldest(self, timeout_s: float | None) -> None:
        """Wait until the oldest chunk in flight is staged."""
        _, _, pending = self._in_flight[0]
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        deadline = Deadline(seconds)
        # On a slow link, one chunk can take longer than the lease.
        while deadline.left_s() > KEEP_ALIVE_S and not block_all((pending.outcome,), KEEP_ALIVE_S):
            self._keep_alive()
        if not block_all((pending.outcome,), deadline.left_s()):
            raise timeout_error(f"a chunk of {self!r}", seconds)
        self._accept_oldest()

    def _accept_oldest(self) -> None:
        """Account for the oldest chunk in flight, which has an outcome, or raise its error."""
        n_bytes, _, pending = self._in_flight[0]
        self._is_refused = isinstance(pending.exception(), MemoryFullError)
        with _translate_gone():
            outcome: WriteOutcome = pending.result()
        rejected = [count for count in outcome.counts if count.rejection is not None]
        if rejected:
            first = min((count.rejection for count in rejected if count.rejection), key=rank_of)
            n_rejected = sum(count.rejected for count in rejected)
            key = key_of(self._buffer.schema, first)
            raise rows_rejected(
                self._buffer.schema, None, self._n_rows - n_rejected, n_rejected, key, first.cause
            )
        self._in_flight.popleft()
        self._in_flight_bytes -= n_bytes
        self._position = max(self._position, int(outcome.position))
        self._keep_alive()


class TableGoneError(LoadGoneError, RefusedError):
    """The table of a load no longer exists. Programs may catch either base class."""

    def __str__(self) -> str:
        return f"{self.reason}; begin the load again"


class _translate_gone:  # noqa: N801  # Reads as a verb where it is used.
    """Raises `LoadGoneError` in place of a refusal that says that the load has ended."""

    def __enter__(self) -> None:
        pass

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, RefusedError) and _is_gone(error):
            raise LoadGoneError(error.reason) from None
        if isinstance(error, RefusedError) and error.reason.startswith(TABLE_DROPPED):
            raise TableGoneError(f"{error.reason}, truncated or rewritten") from None


def _plan_of(ticket: LoadTicket, schema: TableSchema) -> LoadPlan:
    return LoadPlan(
        schema, ticket.write, ticket.rule, ticket.columns, ticket.ignore_nulls, ticket.replace_where
    )


def _result_of(promise: Promise[LoadOutcome]) -> Steps[LoadOutcome]:
    yield promise
    return promise.result()


def _needs_lock(error: BaseException) -> bool:
    return isinstance(error, RefusedError) and error.reason.startswith(LOAD_LOCKED)


def _is_gone(error: BaseException) -> bool:
    return isinstance(error, RefusedError) and error.reason.startswith(LOAD_GONE)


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


def _new_writer_id(dispatcher: Dispatcher, attempt: int) -> int:
    """Return a random id that distinguishes workers, even if they run the same attempt."""
    return int.from_bytes(load_digest(f"{attempt}".encode() + dispatcher.nonce())[:8], "big") & ATTEMPT_MAX
