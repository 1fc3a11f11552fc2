"""Execute a write for many sets of parameters, as one statement of a transaction."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NoReturn

import msgspec

from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.handles import WriteHandle
from crescando.client.transactions import write_paths
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.write_paths import LargeWriteError
from crescando.errors import CrescandoError, DeadlineError
from crescando.query.execute.running import StatementRun
from crescando.query.writes.base import WritePlan
from crescando.query.writes.insert import InsertPlan
from crescando.schema import TableSchema


def write_all(run: StatementRun, plan: WritePlan, sets: Sequence[Any]) -> int:
    """Return the affected rows. Many sets are written in slices, between which the transaction can spill."""
    transaction, n_sliced = run.dispatcher, _slice_length(plan, len(sets))
    if len(sets) <= n_sliced or not isinstance(transaction, TransactionDispatcher):
        with suppress(LargeWriteError):
            return _write(run, plan, sets)
    assert isinstance(transaction, TransactionDispatcher)
    roll_back = transaction.statement_savepoint()
    try:
        return sum(_dividing(run, plan, sets[at : at + n_sliced]) for at in range(0, len(sets), n_sliced))
    except BaseException as error:
        if isinstance(error, DeadlineError | KeyboardInterrupt):
            run.cancel()  # The rollback would wait for the current slice.
        with suppress(CrescandoError):  # The transaction has ended.
            roll_back()
        raise


def _slice_length(plan: WritePlan, n_sets: int) -> int:
    """Constraints are verified at the end of each slice, and plain inserts are one load anyway."""
    if isinstance(plan, InsertPlan) and plan.is_plain:
        return n_sets
    return write_paths.BUSY_ROWS if plan.schema.is_constrained else max(write_paths.BUFFERED_ROWS // 2, 1)


def _dividing(run: StatementRun, plan: WritePlan, sets: Sequence[Any]) -> int:
    """Write a slice. A set with many rows needs a statement of its own, which takes the large path."""
    try:
        return _write(run, plan, sets)
    except LargeWriteError:
        if len(sets) == 1:
            raise
    return sum(_dividing(run, plan, half) for half in (sets[: len(sets) // 2], sets[len(sets) // 2 :]))


def _write(run: StatementRun, plan: WritePlan, sets: Sequence[Any]) -> int:
    requests = plan.requests(sets)
    run.check()
    flights = run.dispatcher.send(requests, [_BatchSource(plan)] * len(requests), requests)
    handle = run.dispatcher.track(WriteHandle(run.dispatcher, plan.schema, (), flights))
    run.track(handle)
    return handle.result(run.left_s).affected


class _BatchSource(msgspec.Struct):
    """The `Rebindable` of `_write`. Unlike its plan, it lets a transaction divide the requests."""

    plan: WritePlan
    may_be_divided = True

    @property
    def schemas(self) -> Sequence[TableSchema]:
        return self.plan.schemas

    @property
    def skips_duplicates(self) -> bool:
        return self.plan.skips_duplicates

    @property
    def checks_skipped_rows(self) -> bool:
        return self.plan.checks_skipped_rows

    def rebind(self, inputs: Any, catalog: Catalog, /) -> NoReturn:
        self.plan.rebind(inputs, catalog)
