"""The public API of serializable transactions; `client.serializable` implements them."""

from collections.abc import Callable, Iterable, Sequence
from types import TracebackType
from typing import Self

from crescando.catalog.names import resolve_name
from crescando.client.alteration.copies import begin_insertion
from crescando.client.bulk.load import Load
from crescando.client.bulk.staged_part import StagedPart
from crescando.client.data.parameter_sets import statement_sets
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.execution.sql_types import SqlHandle, SqlResult
from crescando.client.table import Table
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.retry import finish, finish_async
from crescando.cluster.session.executors import Executors
from crescando.common.signals import ends_work, refuse_blocking, refuse_reentry
from crescando.errors import StatementError
from crescando.expressions.binder.template import Params


class SerializableTransaction:
    """Reads and writes that commit together or not at all; see `Session.run_transaction` and `Session.begin`.

    Statements see the transaction's earlier writes, which stay in the client until the commit. A statement
    that fails on its input or on a row has no effect. If the error of a write is never read, the commit
    raises it. A ``with`` or ``async with`` block commits, or rolls back after an exception.
    """

    def __init__(self, dispatcher: TransactionDispatcher, find: Callable[[str], Table]) -> None:
        self._dispatcher, self._find = dispatcher, find
        self._executors = Executors(dispatcher)
        self._n_savepoints = 0

    def table(self, name: str) -> Table:
        """Return a table whose reads and writes belong to this transaction."""
        self._dispatcher.home.check_usable()
        catalog = self._dispatcher.catalog()
        stored = resolve_name(name, catalog, ignores_case=True)
        return Table(self._dispatcher, stored if stored in catalog else self._find(name).name)

    def sql(self, text: str, params: Params = (), *, timeout_s: float | None = None) -> SqlResult:
        """Execute a statement in this transaction; see `Session.sql`."""
        result: SqlResult = self._executors.sql().run(text, params, timeout_s)
        return result

    def stream(self, text: str, params: Params = (), *, timeout_s: float | None = None) -> AnswerStream:
        """Execute a query in this transaction, and return the pages of its result; see `Session.stream`."""
        return self._executors.stream(text, params, timeout_s)

    def sql_nowait(self, text: str, params: Params = ()) -> SqlHandle:
        """Like `sql`, but return a handle that can be awaited."""
        handle: SqlHandle = self._executors.sql().submit(text, params)
        return handle

    def sql_many(self, text: str, params_list: Iterable[Params], *, timeout_s: float | None = None) -> int:
        """Execute a write once per set of parameters, as one statement; return the rows affected."""
        sets = statement_sets(text, params_list)
        return self._executors.sql().run_many(text, sets, timeout_s)

    def stage(
        self, table: str, columns: Sequence[str] | None = None, *, check: Callable[[], None] = lambda: None
    ) -> tuple[Load, StagedPart] | None:
        """Begin a bulk load that belongs to this transaction, and return it with its only part.

        Return None unless the transaction has created the table, without deferrable constraints. Commit or
        abort the load before the next statement. `check` is called while it waits for a referenced table,
        and may raise.
        """
        schema, draft = self._dispatcher.schema(table), self._dispatcher.draft
        if not (draft and self._dispatcher.can_load(schema, may_copy=draft.catalog.is_new(schema.shared_id))):
            return None
        loader = self._dispatcher.loader(table, check)
        return begin_insertion(loader, loader.schema(table), columns, self._dispatcher.timeout_s)

    def savepoint(self) -> Savepoint:
        """Return a context manager that undoes the writes of its block if the block raises an exception."""
        self._n_savepoints += 1
        return Savepoint(self, f'"block {self._n_savepoints}"')

    def commit(self) -> int | None:
        """Commit, and return the log position, or None if nothing was written.

        The transaction ends even if this raises.

        Raises
        ------
        ConflictError
            If rows that it read, or its tables, have changed. Nothing was written; run it again.
        TransactionTooLargeError
            If it exceeds a limit. Nothing was written.
        OperationError
            For other failures. If ``applied`` is ``"unknown"``, it may have committed.
        """
        refuse_reentry()
        refuse_blocking()
        return finish(self._caller_managed(), self._dispatcher.commit_steps(), self._dispatcher.timeout_s)

    async def commit_async(self) -> int | None:
        """Like `commit`, but awaitable."""
        return await finish_async(
            self._caller_managed(), self._dispatcher.commit_steps(), self._dispatcher.timeout_s
        )

    @ends_work
    def rollback(self) -> None:
        """Discard the transaction. After its end, this has no effect."""
        self._caller_managed().rollback()

    def _caller_managed(self) -> TransactionDispatcher:
        if self._dispatcher.is_retried:
            raise StatementError("run_transaction ends its transaction itself; return to commit, or raise")
        return self._dispatcher

    def __enter__(self) -> Self:
        self._caller_managed().check_usable()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None and not self._dispatcher.is_ended:
            self.commit()
        self.rollback()

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None and not self._dispatcher.is_ended:
            await self.commit_async()
        self.rollback()

    def __repr__(self) -> str:
        return f"<serializable transaction, {'ended' if self._dispatcher.is_ended else 'open'}>"


class Savepoint:
    """A block of a transaction, for ``with`` or ``async with``; see `SerializableTransaction.savepoint`."""

    def __init__(self, transaction: SerializableTransaction, name: str) -> None:
        self._transaction, self._name = transaction, name

    def _end(self, error: BaseException | None) -> list[str]:
        """Return the statements that end the block. There are none if they would only mask its error."""
        if not self._transaction._dispatcher.can_continue:
            return []
        return [
            f"{verb} {self._name}"
            for verb in (("ROLLBACK TO", "RELEASE") if error is not None else ("RELEASE",))
        ]

    def __enter__(self) -> None:
        self._transaction.sql(f"SAVEPOINT {self._name}")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for statement in self._end(error):
            self._transaction.sql(statement)

    async def __aenter__(self) -> None:
        await self._transaction.sql_nowait(f"SAVEPOINT {self._name}")

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # Both are submitted before any wait, so that a cancellation cannot separate them.
        for handle in [self._transaction.sql_nowait(statement) for statement in self._end(error)]:
            await handle
