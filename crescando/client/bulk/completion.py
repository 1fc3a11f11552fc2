"""Stage the rows that the driver adds to a load; see `global_keys` and `repeated_keys`."""

from collections.abc import Callable

from crescando.client.bulk.global_keys import KeyConflicts, resolve
from crescando.client.bulk.load_plan import LoadPlan
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.staged_rows import Share
from crescando.client.bulk.tickets import PartReceipt
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.load_steps import PARTITION_MAX, REMOVALS
from crescando.engine.write_results import Count
from crescando.schema import TableSchema


class Completion:
    """One attempt for the `locked` version of a table. `stage` stages rows as a partition.

    Attributes
    ----------
    n_merged : int
        The number of merged rows, which count as updates although no worker has staged them.
    counts : list of Count
        What the commit must report, if the plan `is_resolved`.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        plan: LoadPlan,
        locked: TableSchema,
        stage: Callable[[int, Rows], Steps[PartReceipt]],
    ) -> None:
        self._dispatcher, self._plan, self._table, self._stage = dispatcher, plan, locked, stage
        self._conflicts = KeyConflicts(dispatcher, plan, locked)
        self._receipts: list[PartReceipt] = []
        self._merged: list[Rows] = []
        self._removals: list[Rows] = []
        self.n_merged = 0
        self.counts: list[Count] = []

    def add(self, share: Share) -> Steps[None]:
        """Handle some of the workers' rows."""
        plan = self._plan
        if share.merged is not None:
            self.n_merged += len(share.merged)
            self._merged += [] if plan.is_staged_by_driver else [share.merged.only(plan.stored)]
        if plan.is_resolved:
            resolution = yield from resolve(self._dispatcher, plan, self._table, share)
            self.counts += resolution.counts
            self._removals += [] if resolution.removals is None else [resolution.removals]
            if plan.is_staged_by_driver:
                self._receipts.append((yield from self._stage(share.residue.number, resolution.rows)))
        elif plan.rules.global_key:
            yield from self._conflicts.add(share)

    def finish(self) -> Steps[list[PartReceipt]]:
        """Return the receipts of all rows that it has staged, or raise `LoadConflictError`."""
        self._conflicts.require_none()
        plan = self._plan
        if plan.is_resolved and not plan.is_whole_rows and not self._removals:
            self._removals.append(Rows.empty(plan.table, plan.stored))  # Even an empty load matches by key.
        for partition, parts in ((PARTITION_MAX, self._merged), (REMOVALS, self._removals)):
            if parts:
                self._receipts.append((yield from self._stage(partition, Rows.join(parts))))
        return self._receipts
