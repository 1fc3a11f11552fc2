"""The large path of a plain INSERT: a bulk load that stages the rows as they arrive."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass

from crescando.client.alteration.copies import begin_insertion
from crescando.client.bulk.tickets import LoadRuleName, LoadWriteName
from crescando.client.data.intake import TypedRows
from crescando.client.execution.outcome import WriteResult
from crescando.client.locks.statements.load_locks import LoadLocks
from crescando.client.memory.guard import ClientGuard
from crescando.client.transactions import write_paths
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.errors import (
    DeadlineError,
    TableChangedError,
    TransactionTooLargeError,
)
from crescando.query.execute.running import StatementRun
from crescando.query.writes.staged import large_change
from crescando.query.writes.table_lock import exclude_writers
from crescando.roles.protocol.commits import require_writable
from crescando.schema import TableSchema

LEASE_S = 300.0
"""How long the staged rows of a client that has died stay in memory."""


@dataclass(frozen=True, slots=True)
class InsertLoad:
    """One execution, whose `batches` have complete rows of `columns`."""

    run: StatementRun
    table: TableSchema
    columns: Sequence[str]
    write: LoadWriteName
    rule: LoadRuleName
    batches: Iterator[TypedRows]

    def execute(self) -> WriteResult:
        """Load the table that the session sees. Without forks, a transaction copies it instead."""
        run, table = self.run, self.table
        if not isinstance(transaction := run.dispatcher, TransactionDispatcher):
            return self._into_committed()
        if not transaction.can_load(table):
            with suppress(UnmergeableError):
                return self._into_fork()
        if not transaction.can_load(table, may_copy=True):
            raise TransactionTooLargeError(
                f"with this engine or routing, a transaction can insert only {write_paths.BUSY_ROWS:,} rows "
                f"or {transaction.backend.request_bytes_max >> 22} MiB at a time; insert the rows in parts, "
                "or outside the transaction"
            )
        exclude_writers(run, table)
        loader = transaction.loader(table.name, run.check)
        if (private := loader.schema(table.name)).columns != table.columns:
            raise TableChangedError
        return self._load(LoadLocks(loader, run.check), private)

    def _into_committed(self) -> WriteResult:
        run, table = self.run, self.table
        with closing(LoadLocks(run.dispatcher, run.check)) as locks:
            locks.lock_table(table.name)
            # A load is bound to one schema version and is not resent. A lock changes only the version.
            current = run.catalog().get(table.name)
            if current is None or (current.id, current.columns) != (table.id, table.columns):
                raise TableChangedError
            return self._load(locks, table)

    def _into_fork(self) -> WriteResult:
        from crescando.client.transactions.forks.statement import ForkedChange

        require_writable(self.table)
        with large_change(self.run, self.table, takes_turn=True) as change:
            assert isinstance(change, ForkedChange)
            with change.loading(self.table) as (fork, locks):
                return self._load(locks, fork, change.mark_sent)

    def _load(
        self, locks: LoadLocks, schema: TableSchema, before_commit: Callable[[], None] = lambda: None
    ) -> WriteResult:
        run, write, rule = self.run, self.write, self.rule
        try:
            load, part = begin_insertion(
                locks.dispatcher, schema, self.columns, run.left_s, write=write, rule=rule, lease_s=LEASE_S
            )
        except DeadlineError:
            raise run.expired() from None
        with load, part:
            locks.watch(part)
            n_rows, guard = 0, ClientGuard(run.check_query)
            try:
                while (rows := guard.run(next, self.batches, None)) is not None:
                    run.check()
                    # Without `omitted`, since the defaults have been filled in.
                    part._write_converted(TypedRows(rows.n_rows, rows.definitions, rows.columns), run.left_s)
                    n_rows += rows.n_rows
                receipt = part.finish(run.left_s)
            except DeadlineError:
                raise run.expired() from None  # Nothing is published before the commit.
            locks.lock_rows()
            run.check()
            before_commit()
            done = load.commit([receipt], run.left_s)
        return WriteResult(done.position, n_rows - done.kept, 0, None, (done.position,))
