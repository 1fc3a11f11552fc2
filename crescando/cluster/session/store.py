"""Sessions and stores, the objects that an application opens and closes.

A session is one ordered stream of operations over one backend. A store is a default session that also
opens other sessions and owns the resources started for it. Those are injected, so this module does not
depend on how a cluster is built.
"""

from __future__ import annotations

import inspect
import threading
import weakref
from asyncio import _get_running_loop, run_coroutine_threadsafe
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from concurrent import futures
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

import msgspec

from crescando.catalog.constraints import Constraint, ForeignKey
from crescando.catalog.names import resolve_name
from crescando.client.data.answer import Answer
from crescando.client.execution.backend import Backend
from crescando.client.execution.dispatcher import (
    Catalog,
    Dispatcher,
    LockSettings,
    LockUse,
    Party,
    ViewPlanner,
)
from crescando.client.execution.handles import DEADLOCK_CHECK_S, ControlHandle, WriteBatchHandle, WriteHandle
from crescando.client.execution.placement_advice import Advice
from crescando.client.futures.procedures import cleanups, run_procedure
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT, block_all, checked_timeout
from crescando.client.futures.workers import in_thread
from crescando.client.prepared import BoundOperation, submit_many
from crescando.client.transactions.atomic.order import SessionOrder
from crescando.cluster.session.blocks import Blocks
from crescando.common.clock import time
from crescando.common.lazy import lazy_import
from crescando.common.logs import flush_logs
from crescando.common.signals import ends_work, refuse_blocking, refuse_reentry, start_apart
from crescando.common.threads import Future, Mutex, cannot_wait, new_mutex
from crescando.compute.statement.partitioner import with_fingerprint
from crescando.errors import ClosedError, CrescandoError, SpecError, StatementError, UnknownTableError
from crescando.expressions.binder.template import Params
from crescando.query.view_changes import following_views
from crescando.query.visible_schemas import VisibleSchemas
from crescando.registry import Choice
from crescando.roles.protocol.pins import PinnedPart, PinTicket
from crescando.schema import DataType, Partition, TableSchema
from crescando.types import LoadId

if TYPE_CHECKING:
    from crescando.client.bulk.load import Load
    from crescando.client.bulk.staged_part import StagedPart
    from crescando.client.bulk.tickets import (
        LoadRuleName,
        LoadTicket,
        LoadWriteName,
    )
    from crescando.client.execution import subsessions
    from crescando.client.execution.answer_stream import AnswerStream
    from crescando.client.execution.sql_types import SqlHandle, SqlResult, SqlRunner
    from crescando.client.locks.statements.advisory import AdvisoryLocks
    from crescando.client.table import Table
    from crescando.client.transactions.dispatcher import TransactionDispatcher
    from crescando.client.transactions.mode import Mode
    from crescando.client.transactions.retry import retrying, retrying_async
    from crescando.client.write_batch import WriteBatch
    from crescando.cluster.session.executors import Executors
    from crescando.cluster.session.interactive import SerializableTransaction
    from crescando.cluster.session.pinned_snapshot import Pinned
    from crescando.expressions.binder.arguments import Columns, Where
    from crescando.query.description import Description
else:
    lazy_import(globals(), "crescando.client.execution", "subsessions")
    lazy_import(globals(), "crescando.client.transactions.mode", "Mode")
    lazy_import(globals(), "crescando.client.transactions.retry", "retrying", "retrying_async")


CLOSE_TIMEOUT_S = 10.0
"""The time for which `close` waits for reads in flight."""

STALL_S = 3600.0
"""Pending writes are abandoned if none completes or fails for this long."""


def checked_atomic(atomic_statements: object) -> bool:
    """Return the argument, or raise `SpecError` if it is not a bool: the string "false" would be true."""
    if not isinstance(atomic_statements, bool):
        raise SpecError(f"atomic_statements must be True or False, not {atomic_statements!r}")
    return atomic_statements


def _is_table(schema: TableSchema) -> bool:
    return schema.is_listed and not schema.view


def _is_readable(dispatcher: Dispatcher, catalog: Catalog, view: TableSchema) -> bool:
    """Call `views.is_readable`. Its module imports the planner, which a program without SQL does not need."""
    from crescando.query.views import is_readable

    return is_readable(dispatcher, catalog, view)


def _names(catalog: Catalog, is_listed: Callable[[TableSchema], bool]) -> tuple[str, ...]:
    return tuple(
        sorted(name for name, schema in catalog.items() if is_listed(schema) and not schema.temporary_of)
    )


def _with_stored_names(schema: TableSchema, catalog: Catalog) -> TableSchema:
    """Resolve the names of a new table and of the tables that it references."""
    if schema.id >= 0:
        return schema  # It was read from a store or a backup, so it has stored names.

    def resolved(key: ForeignKey) -> ForeignKey:
        table = resolve_name(key.table, catalog, ignores_case=key.table != schema.name)
        return msgspec.structs.replace(key, table=table)

    constraints = tuple(resolved(x) if isinstance(x, ForeignKey) else x for x in schema.constraints)
    return msgspec.structs.replace(schema, name=resolve_name(schema.name, catalog), constraints=constraints)


class Session:
    """An ordered stream of operations, opened with `Store.session`.

    Writes take effect in submission order, and reads see the session's earlier writes. All methods are
    thread-safe. A session is a context manager for both ``with`` and ``async with``.

    Every ``timeout_s`` argument is in seconds and, unless stated otherwise, defaults to the session's
    timeout. Methods ending in ``_nowait`` return a handle that can be awaited.

    Attributes
    ----------
    name : str
        The session's name.
    """

    def __init__(
        self,
        backend: Backend,
        name: str = "default",
        timeout_s: float = TIMEOUT_S_DEFAULT,
        *,
        atomic_statements: bool = True,
        read_only: bool = False,
    ) -> None:
        backend.timeout_s = backend.session_timeout(checked_timeout(timeout_s, TIMEOUT_S_DEFAULT))
        dispatcher = (subsessions.ReadOnlyRootDispatcher if read_only else Dispatcher)(
            backend, backend.timeout_s
        )
        dispatcher.lock = new_mutex()
        dispatcher.view_planner = ViewPlanner(following_views, _is_readable)
        dispatcher.lock_use = LockUse()
        self._open(dispatcher, name, atomic_statements)

    def _open(self, dispatcher: Dispatcher, name: str, atomic_statements: bool) -> None:
        self._dispatcher = dispatcher
        dispatcher.atomic_statements = atomic_statements
        dispatcher.order = SessionOrder(dispatcher)
        self.name = name
        self._subsessions: set[Session] = set()
        self._visible = VisibleSchemas()
        self._blocks = Blocks(dispatcher)
        self._begun: set[weakref.ref[TransactionDispatcher]] = set()
        self._on_close: Callable[[], None] | None = None

    @property
    def _executors(self) -> Executors:
        """Those of the caller's next statement."""
        return self._blocks.executors()

    def subsession(
        self,
        *,
        timeout_s: float | None = None,
        read_only: bool = False,
        atomic_statements: bool = True,
        sequential: bool = False,
        execution: str = "auto",
    ) -> Session:
        """Open a lightweight session over this session's connection, for example one per client of a server.

        A subsession has its own transaction and its own order of statements, so it never waits for those of
        another. It adds no thread or cluster member, and shares this session's batches and worker threads.
        Those with equal timeouts also share cached plans and the reads of joins.

        Closing this session closes its subsessions. One that is closed from an event loop cancels its
        unfinished statements instead of waiting for them.

        Parameters
        ----------
        timeout_s : float, optional
            Its default timeout. Defaults to this session's.
        read_only : bool
            Whether writes, loads and DDL raise `ReadOnlyError`. Subsessions of such a session inherit this.
        atomic_statements : bool
            Whether a write that fails changes nothing; see `crescando.open`.
        sequential : bool
            Whether the caller promises to await each statement before it submits the next. Reads by key can
            then bypass the log in an event loop too, and deadlocks through its advisory locks are found.
        execution : {"auto", "duckdb"}
            With ``"duckdb"``, DuckDB computes every SQL query from copies of its tables' rows. This is slow,
            and serves to check a result on a second execution path.

        Examples
        --------
        >>> import crescando
        >>> with crescando.open() as store, store.subsession() as first, store.subsession() as second:
        ...     first.sql("CREATE TABLE items (id INTEGER PRIMARY KEY)")
        ...     first.sql("BEGIN")
        ...     _ = first.sql("INSERT INTO items VALUES (1)")
        ...     second.sql("SELECT count(*) FROM items").rows()
        [(0,)]
        """
        refuse_reentry()
        kind = (
            subsessions.ReadOnlyDispatcher
            if read_only or self._dispatcher.is_read_only
            else subsessions.SubsessionDispatcher
        )
        dispatcher = kind(
            self._dispatcher.root, checked_timeout(timeout_s, self._dispatcher.timeout_s), execution
        )
        dispatcher.party, dispatcher.lock_use = Party() if sequential else None, self._dispatcher.lock_use
        opened = _Subsession(self, dispatcher, checked_atomic(atomic_statements))
        with self._dispatcher.lock:
            self._dispatcher.check_usable()
            self._subsessions.add(opened)
        return opened

    @property
    def locking(self) -> LockSettings:
        """The settings of this session's row locks, which can be changed in place."""
        return self._dispatcher.locking

    @property
    def reuse(self) -> bool:
        """Whether this session's queries keep and reuse partial results, if the store does.

        An assignment has the effect of ``SET crescando.reuse``.
        """
        return self._dispatcher.reuse.is_on

    @reuse.setter
    def reuse(self, is_on: bool) -> None:
        if not isinstance(is_on, bool):
            raise SpecError(f"reuse must be True or False, not {is_on!r}")
        self._dispatcher.reuse.is_on = is_on

    def advisory_locks(self) -> AdvisoryLocks:
        """Return a new holder of locks on keys of your choice, which exclude all clients of the cluster.

        Its locks last until they are released, it is closed, or the session's client leaves the cluster.

        Examples
        --------
        >>> import asyncio, crescando
        >>> async def compete(first, second):
        ...     await first.acquire((7,))
        ...     return await second.try_acquire((7,))
        >>> with crescando.open() as store:
        ...     asyncio.run(compete(store.advisory_locks(), store.advisory_locks()))
        False
        """
        from crescando.client.locks.statements.advisory import AdvisoryLocks

        self._dispatcher.check_entry()
        return AdvisoryLocks(self._dispatcher)

    # SQL.
    def sql(self, text: str, params: Params = (), *, timeout_s: float | None = None) -> SqlResult:
        """Execute one SQL statement and return its result.

        Parameters
        ----------
        text : str
            A query, INSERT, UPDATE, DELETE or EXPLAIN, or CREATE, ALTER or DROP TABLE. Between BEGIN
            and COMMIT or ROLLBACK, the SQL and the table API calls of the same thread or task form one
            transaction, which takes row locks and is READ COMMITTED by default.
        params : sequence or mapping
            Values for ``?`` or ``$1``, or for ``:name``.
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.

        Returns
        -------
        SqlResult
            An `Answer` for a query or EXPLAIN, a `WriteResult` for a write, and None for DDL.

        Raises
        ------
        StatementError
            If the statement is invalid or not supported. Nothing has changed.
        DeadlineError
            If the timeout expires. Like KeyboardInterrupt, this cancels a query, but not a write that
            has been sent.
        OperationError
            If execution fails. The error's ``applied`` attribute reports whether it took effect.

        Examples
        --------
        >>> import crescando
        >>> with crescando.open() as store:
        ...     store.sql("CREATE TABLE items (id INTEGER PRIMARY KEY, stock INTEGER)")
        ...     store.sql("INSERT INTO items VALUES (1, 5), (2, 0)").affected
        ...     store.sql("SELECT id FROM items WHERE stock > ?", (0,)).rows()
        2
        [(1,)]
        """
        result: SqlResult = self._blocks.executors(text).sql().run(text, params, timeout_s)
        return result

    def stream(self, text: str, params: Params = (), *, timeout_s: float | None = None) -> AnswerStream:
        """Execute a query, and return an iterator over the pages of its result.

        The rows of one table or of a join are read from a snapshot as the pages are requested, so they need
        not fit into memory. A query that sorts or groups is computed first.

        Parameters
        ----------
        text : str
            A query.
        params : sequence or mapping
            See `sql`.
        timeout_s : float, optional
            Seconds to wait for each page. Defaults to the session's timeout.

        Raises
        ------
        StatementError
            If the statement is invalid or not a query. Nothing has changed.

        Examples
        --------
        >>> import crescando
        >>> with crescando.open() as store:
        ...     store.sql("CREATE TABLE items AS SELECT 1 AS id")
        ...     with store.stream("SELECT id FROM items") as pages:
        ...         [page.rows() for page in pages]
        [[(1,)]]
        """
        return self._executors.stream(text, params, timeout_s)

    def arrow_reader(self, text: str, params: Params = (), *, timeout_s: float | None = None) -> Any:
        """Like `stream`, but return a ``pyarrow.RecordBatchReader``; see `AnswerStream.to_arrow_reader`."""
        return self.stream(text, params, timeout_s=timeout_s).to_arrow_reader()

    def sql_nowait(
        self, text: str, params: Params = (), *, planned_for: Mapping[str, TableSchema | None] | None = None
    ) -> SqlHandle:
        """Like `sql`, but return an `SqlHandle` immediately.

        Later SQL statements of this session see the statement's changes. An invalid statement raises its
        error either here or from the handle.

        A program that generates a statement from `schemas` passes the definitions that it used as
        `planned_for`. The statement then runs only on exactly those. Otherwise it has no effect and raises
        `TableChangedError`, after which `schemas` has the new definitions.
        """
        handle: SqlHandle = self._blocks.executors(text).sql().submit(text, params, planned_for)
        return handle

    def sql_runner(self) -> SqlRunner:
        """Return the interface through which a protocol server runs the statements that it translates.

        It shares the transaction and the order of `sql_nowait`, and costs less per statement.
        """
        return self._blocks.own.require_core()

    def sql_many(self, text: str, params_list: Iterable[Params], *, timeout_s: float | None = None) -> int:
        """Execute a write once per set of parameters, all or nothing; return the number of rows affected.

        `params_list` can also be a frame or an array with one set per row. Its columns supply ``?`` and
        ``$1`` by position, and ``:name`` by name.
        """
        from crescando.client.data.parameter_sets import statement_sets

        sets = statement_sets(text, params_list)
        return self._executors.sql().run_many(text, sets, timeout_s)

    def describe(
        self,
        text: str,
        parameter_types: Sequence[DataType | None] | Mapping[str, DataType | None] | None = None,
    ) -> Description:
        """Return the types of a statement's parameters and result columns, without executing it.

        It uses the definitions that `schemas` returns, and never waits for the cluster.

        Parameters
        ----------
        text : str
            Any statement that `sql` accepts. DDL is not validated.
        parameter_types : sequence or mapping of DataType or None, optional
            The types that the caller already knows, by position or by name. The others are inferred from
            the statement, as in PostgreSQL.

        Raises
        ------
        StatementError
            If the statement is invalid or not supported.

        Examples
        --------
        >>> import crescando
        >>> with crescando.open() as store:
        ...     store.sql("CREATE TABLE items (id BIGINT PRIMARY KEY, name TEXT)")
        ...     described = store.describe("SELECT name FROM items WHERE id = $1")
        >>> [each.value for each in described.parameters], [each.name for each in described.columns]
        (['int64'], ['name'])
        """
        return self._executors.sql().describe(text, parameter_types)

    @property
    def in_transaction(self) -> bool:
        """Whether the caller has opened a transaction with the SQL statement BEGIN, and not ended it."""
        return self._blocks.transaction() is not None

    @property
    def current_transaction(self) -> SerializableTransaction | None:
        """The transaction that the caller has opened with BEGIN, if any, for use in any thread or task.

        Wait for the session's earlier statements before using it, and end it with SQL.
        """
        from crescando.cluster.session.interactive import SerializableTransaction

        opened = self._blocks.transaction()
        return None if opened is None else SerializableTransaction(opened, self.table)

    @property
    def atomic_statements(self) -> bool:
        """Whether a write that fails changes nothing, even outside a transaction."""
        return self._dispatcher.atomic_statements

    def _drain_sql(self, end_s: float) -> None:
        for core in self._blocks.cores():
            core.close(max(0.0, end_s - time.monotonic()))
        self._dispatcher.order.drain(max(0.0, end_s - time.monotonic()))

    def _close_subsessions(self, end_s: float) -> None:
        for each in self._subsessions.copy():
            each._close(end_s)

    # Tables.
    def table(self, name: str, *, timeout_s: float | None = None) -> Table:
        """Return the table called `name`, which is ``table`` in the default schema, or ``schema.table``.

        Without an exact match, the name can differ in case.

        Raises
        ------
        UnknownTableError
            If the table does not exist.
        StatementError
            If it is a view, which only SQL can read, or if several tables match in another case.
        """
        from crescando.client.table import Table

        self._dispatcher.check_entry()
        catalog = self._as_seen(self._dispatcher.backend.catalog.tables)
        cached = catalog.get(name) or catalog.get(resolve_name(name, catalog, ignores_case=True))
        if cached is not None and _is_table(cached):
            return Table(self._dispatcher, cached.name)
        return self.table_nowait(name).result(timeout_s)

    def _as_seen(self, catalog: Catalog) -> Catalog:
        """Return the definitions of the caller's BEGIN if that has changed any, or else `catalog`."""
        opened = None if self._dispatcher.blocks is None else self._blocks.transaction()
        return catalog if opened is None or opened.draft is None else opened.catalog()

    def table_nowait(self, name: str) -> ControlHandle[Table]:
        """Look up a table in the cluster's catalog and return a handle; see `table`."""

        from crescando.client.table import Table

        def found(catalog: Catalog) -> Table:
            catalog = self._as_seen(catalog)
            schema = catalog.get(resolve_name(name, catalog, ignores_case=True))
            if schema is None or not schema.is_listed:
                raise UnknownTableError(name, _names(catalog, _is_table))
            if schema.view:
                raise StatementError(f"{name!r} is a view, not a table; use it in SQL", sqlstate="42809")
            return Table(self._dispatcher, schema.name)

        return self._fetch_catalog(found, f"the lookup of table {name!r}")

    def tables(self, *, timeout_s: float | None = None) -> tuple[str, ...]:
        """Return the names of all tables, sorted. Views and temporary tables are not included."""
        return self.tables_nowait().result(timeout_s)

    def tables_nowait(self) -> ControlHandle[tuple[str, ...]]:
        """Like `tables`, but return a handle."""
        return self._fetch_catalog(
            lambda catalog: _names(self._as_seen(catalog), _is_table), "the request to list tables"
        )

    def views(self, *, timeout_s: float | None = None) -> tuple[str, ...]:
        """Return the names of all views, sorted."""
        handle = self._fetch_catalog(
            lambda catalog: _names(self._as_seen(catalog), lambda x: bool(x.view) and x.is_listed),
            "the request to list views",
        )
        names: tuple[str, ...] = handle.result(timeout_s)
        return names

    def schemas(self) -> Mapping[str, TableSchema]:
        """Return the cached definitions of all tables and views, by name, without waiting for the cluster.

        The result is the same object until a definition changes, and must not be modified. After BEGIN, it
        has the definitions that the transaction sees. It may lack a change that another connection has just
        made; `schemas_nowait` does not. Other objects have entries too; see `TableSchema.kind`.
        """
        return self._visible.of((self._blocks.transaction() or self._dispatcher).catalog())

    def placement_advice(self) -> list[Advice]:
        """Return the tables whose recent queries through this store would suit another partition key.

        Each entry has the ``table``, the ``column``, and the ``problem`` and its ``fix`` in words.
        """
        backend = self._dispatcher.backend
        found = backend.placements.advice.copy() if backend.is_partitioned else {}
        return [found[x.id]._replace(table=x) for x in self.schemas().values() if x.id in found]

    def schemas_nowait(self) -> ControlHandle[Mapping[str, TableSchema]]:
        """Fetch the current definitions from the cluster, and return a handle for the new `schemas`."""
        return self._fetch_catalog(lambda _: self.schemas(), "the request for the schemas")

    def create_table(
        self,
        schema: TableSchema | str,
        *,
        like: object = None,
        partition_key: str | None = None,
        primary_key: str | Sequence[str] = (),
        partition: Partition | Choice | None = None,
        constraints: Iterable[Constraint] = (),
        timeout_s: float | None = None,
    ) -> Table:
        """Create an empty table and wait until every process has it.

        Parameters
        ----------
        schema : TableSchema or str
            A complete schema, or a table name to use with `like`.
        like : object, optional
            A DataFrame or sample rows from which to infer the columns; see `schema_from`. No rows are
            loaded or consumed.
        partition_key : str, optional
            The column that determines where a row is stored. Defaults to the first primary key column.
        primary_key : str or sequence of str, optional
            The columns that identify a row. Omit it for a table without a unique key.
        partition : HashPartition, RangePartition, str or callable, optional
            The partition function, or a partitioner's name, factory or `plugin`. Defaults to hashing.
        constraints : iterable of Unique, Check or ForeignKey, optional
            Constraints in addition to those of `schema`.
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.

        Returns
        -------
        Table
            The new table.

        Raises
        ------
        SpecError
            If the schema is invalid.
        RefusedError
            If the cluster rejects the request, for example because the table exists.
        """
        self._refresh_if_qualified(getattr(schema, "name", schema), timeout_s)
        handle = self.create_table_nowait(
            schema,
            like=like,
            partition_key=partition_key,
            primary_key=primary_key,
            partition=partition,
            constraints=constraints,
        )
        return handle.result(timeout_s)

    def create_table_nowait(
        self,
        schema: TableSchema | str,
        *,
        like: object = None,
        partition_key: str | None = None,
        primary_key: str | Sequence[str] = (),
        partition: Partition | Choice | None = None,
        constraints: Iterable[Constraint] = (),
    ) -> ControlHandle[Table]:
        """Like `create_table`, but return a handle."""
        from crescando.client.alteration.definitions import prepared_schema
        from crescando.client.alteration.new_definitions import new_schema
        from crescando.client.data.inference import schema_from
        from crescando.client.table import Table

        self._dispatcher.check_entry()
        self._dispatcher.refuse_in_block("create_table()", "CREATE TABLE")
        if isinstance(schema, str):
            if like is None:
                raise SpecError("pass a TableSchema, or a name and like=frame")
            schema = schema_from(
                schema, like, partition_key=partition_key, primary_key=primary_key, partition=partition
            )
        elif like is not None or partition_key is not None or primary_key or partition is not None:
            raise SpecError(
                "like, partition and the key arguments cannot be combined with a TableSchema; "
                "omit them, or pass a table name"
            )
        if not isinstance(constraints, Iterable) or isinstance(constraints, str):
            raise SpecError(f"constraints must be a list such as [Unique('email')], not {constraints!r:.200}")
        schema = new_schema(schema, tuple(constraints))
        schema = _with_stored_names(schema, self._dispatcher.backend.catalog.tables)
        future = self._dispatcher.backend.ddl.create_table(with_fingerprint(prepared_schema(schema)))
        return ControlHandle(
            self._dispatcher,
            future,
            lambda made: Table(self._dispatcher, made.name),
            f"the creation of table {schema.name!r}",
        )

    def drop_table(self, name: str, *, timeout_s: float | None = None) -> None:
        """Drop a table with all its rows, and wait until every process has done so.

        Raises
        ------
        UnknownTableError
            If the table does not exist.
        RefusedError
            If a foreign key or a view depends on it.
        """
        refuse_blocking()
        # An outdated catalog could lack the exact name, and offer another table.
        self.drop_table_nowait(self.table_nowait(name).result(timeout_s).name).result(timeout_s)

    def drop_table_nowait(self, name: str) -> ControlHandle[None]:
        """Like `drop_table`, but return a handle."""
        self._dispatcher.check_entry()
        self._dispatcher.refuse_in_block("drop_table()", "DROP TABLE")
        backend = self._dispatcher.backend
        future = backend.ddl.drop_table(resolve_name(name, backend.catalog.tables, ignores_case=True))
        return ControlHandle(self._dispatcher, future, lambda _: None, f"the removal of table {name!r}")

    def rename_table(self, old: str, new: str, *, timeout_s: float | None = None) -> Table:
        """Rename a table and return it. No rows move, and its views and foreign keys follow.

        Raises
        ------
        UnknownTableError
            If `old` does not exist.
        RefusedError
            If `new` is in use.
        """
        from crescando.client.alteration.changes import alter_table
        from crescando.client.table import Table

        refuse_blocking()
        self._dispatcher.refuse_in_block("rename_table()", "ALTER TABLE")
        old = self.table_nowait(old).result(timeout_s).name
        new = resolve_name(new, self._dispatcher.backend.catalog.tables)
        alter_table(self._dispatcher, old, lambda table: msgspec.structs.replace(table, name=new), timeout_s)
        return Table(self._dispatcher, new)

    def _refresh_if_qualified(self, name: object, timeout_s: float | None) -> None:
        """Fetch the catalog if a name may refer to a schema that another client has just created."""
        if isinstance(name, str) and "." in name:
            self.schemas_nowait().result(timeout_s)

    # Operations.
    def submit_many(self, operations: Sequence[BoundOperation[Any]]) -> list[Any]:
        """Submit operations of different prepared statements as a batch, in order.

        Operations of other sessions may run in between; `submit_write_batch` prevents that for writes.

        Parameters
        ----------
        operations : sequence of BoundOperation
            Results of ``prepared.bind(params)``, on any tables.

        Returns
        -------
        list of ReadHandle or WriteHandle
            One handle per operation, in the same order.
        """
        return submit_many(self._dispatcher, operations)

    def run_transaction[T](
        self,
        function: Callable[[SerializableTransaction], T],
        *,
        timeout_s: float | None = None,
        isolation: str | None = None,
        read_only: bool = False,
        locks: bool = False,
    ) -> T:
        """Call ``function(tx)`` in a serializable transaction, commit it, and return the function's value.

        After a conflict the function is called again, so it must have no other side effects. If it
        raises, nothing is written and the exception propagates, unless inconsistent reads may have
        caused it.

        Parameters
        ----------
        function : callable
            Reads and writes through a `SerializableTransaction`.
        timeout_s : float, optional
            Seconds for all attempts together. Defaults to the session's timeout.
        isolation, read_only, locks
            As for `begin`. Without them, a function that has only read is retried on a snapshot.

        Raises
        ------
        DeadlineError
            If no attempt has committed in time.
        OperationError
            For other failures; see `SerializableTransaction.commit`.

        Examples
        --------
        >>> import crescando
        >>> def withdraw(tx):
        ...     [(euro,)] = tx.sql("SELECT euro FROM accounts WHERE id = 1")
        ...     return euro >= 80 and tx.sql("UPDATE accounts SET euro = euro - 80 WHERE id = 1").affected
        >>> with crescando.open() as store:
        ...     store.sql("CREATE TABLE accounts (id INTEGER PRIMARY KEY, euro INTEGER)")
        ...     _ = store.sql("INSERT INTO accounts VALUES (1, 100)")
        ...     store.run_transaction(withdraw), store.run_transaction(withdraw)
        (1, False)
        """

        from crescando.cluster.session.interactive import SerializableTransaction

        def call(dispatcher: TransactionDispatcher) -> T:
            use, thread = self._dispatcher.lock_use, threading.get_ident()
            assert use is not None
            try:
                if dispatcher.may_block_caller:
                    use.attempts[id(dispatcher)] = lambda x, wait: (
                        x == thread and dispatcher.is_awaited_by(wait)
                    )
                value = function(SerializableTransaction(dispatcher, self.table))
            finally:
                use.attempts.pop(id(dispatcher), None)
            if inspect.iscoroutine(value):
                value.close()
                raise StatementError(
                    "the function is asynchronous; use await run_transaction_async(function)"
                )
            return value

        self._dispatcher.check_entry()
        refuse_blocking()
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        mode = Mode.of(isolation, read_only, locks)
        return retrying(self._blocks.home_of_caller(), call, seconds, mode, replans=True)

    async def run_transaction_async[T](
        self,
        function: Callable[[SerializableTransaction], Awaitable[T]],
        *,
        timeout_s: float | None = None,
        isolation: str | None = None,
        read_only: bool = False,
        locks: bool = False,
    ) -> T:
        """Like `run_transaction`, for an ``async`` function that awaits its statements' handles."""
        from crescando.cluster.session.interactive import SerializableTransaction

        self._dispatcher.check_entry()
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)

        def call(dispatcher: TransactionDispatcher) -> Awaitable[T]:
            value = function(SerializableTransaction(dispatcher, self.table))
            if not inspect.isawaitable(value):
                raise StatementError("the function is not asynchronous; use run_transaction(function)")
            return value

        return await retrying_async(self._dispatcher, call, seconds, Mode.of(isolation, read_only, locks))

    def begin(
        self,
        *,
        timeout_s: float | None = None,
        isolation: str | None = None,
        read_only: bool = False,
        locks: bool = False,
    ) -> SerializableTransaction:
        """Begin a transaction that the caller commits, and retries after `ConflictError`.

        Parameters
        ----------
        timeout_s : float, optional
            Seconds for each statement and for the commit; the transaction itself has no deadline.
        isolation : {"serializable", "repeatable read", "read committed"}, optional
            The first two read one snapshot. With the third, the commit validates only the reads of writes.
            By default, the transaction is serializable and each statement reads the latest state.
        read_only : bool
            Whether to refuse writes. Unless the level is read committed, the transaction reads one snapshot.
        locks : bool
            Whether writes and ``FOR UPDATE`` take row locks, and so wait for the other such transactions
            of this session and its subsessions. The default level is then read committed.
        """
        from crescando.client.transactions.dispatcher import TransactionDispatcher
        from crescando.cluster.session.interactive import SerializableTransaction

        self._dispatcher.check_entry()
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        dispatcher = TransactionDispatcher(
            self._dispatcher, seconds, None, Mode.of(isolation, read_only, locks)
        )
        self._begun.add(weakref.ref(dispatcher, self._begun.discard))
        return SerializableTransaction(dispatcher, self.table)

    def write_batch(self) -> WriteBatch:
        """Begin a `WriteBatch`: writes on any tables that are sent together when the ``with`` block ends.

        The writes execute in order at one log position, so no read sees some of them without the others. If
        the block raises an exception or a write fails, nothing is written. Leaving the block waits for the
        writes, and raises their error. For writes that depend on reads, use `run_transaction`.

        Examples
        --------
        >>> import crescando
        >>> with crescando.open() as store:
        ...     seen = store.create_table("seen", like={"sensor": [1], "value": [0]}, primary_key="sensor")
        ...     offline = store.create_table("offline", like={"sensor": [1]}, primary_key="sensor")
        ...     _ = offline.insert({"sensor": 7})
        ...     with store.write_batch() as batch:
        ...         _ = batch.table("seen").upsert({"sensor": 7, "value": 21})
        ...         _ = batch.table("offline").delete("sensor = 7")
        ...     [each.affected for each in batch.handle.result()]
        ...     seen.count(), offline.count()
        [1, 1]
        (1, 0)
        """
        from crescando.client.write_batch import WriteBatch

        return WriteBatch(self._dispatcher, self.table)

    def submit_write_batch(self, operations: Sequence[BoundOperation[WriteHandle]]) -> WriteBatchHandle:
        """Submit prepared writes as one write batch, and return its handle at once; see `write_batch`.

        Parameters
        ----------
        operations : sequence of BoundOperation
            Results of ``prepared.bind(params)``, on any tables.
        """
        return self.write_batch()._submit(operations)

    # Atomic loads.
    def begin_load(
        self,
        table: str,
        *,
        job: str,
        epoch: int | None = None,
        write: LoadWriteName = "insert",
        rule: LoadRuleName = "fail",
        columns: Sequence[str] | None = None,
        ignore_nulls: bool = False,
        replace_where: Where = None,
        params: Params = (),
        lease_s: float | None = None,
        timeout_s: float | None = None,
    ) -> Load:
        """Begin an atomic bulk load: workers stage rows, and one commit publishes them all.

        Parameters
        ----------
        table : str
            The target table.
        job : str
            A name that makes retries idempotent: a job commits each epoch at most once. A repeat is skipped
            with a logged warning, and a different write is refused. Open loads of the same job, up to this
            epoch, are aborted.
        epoch : int, optional
            The run number of a recurring job. All epochs up to the highest committed one count as
            committed. Pass ``crescando.types.AT_COMMIT`` to supply it later through `resume_load`.
        write : str
            ``"insert"``; ``"upsert"``, ``"update"`` or ``"delete"`` by primary key; or ``"overwrite"`` to
            replace the table's contents.
        rule : str
            How an insert handles an existing key: ``"fail"`` aborts the load, ``"keep"`` keeps the old
            row, and ``"replace"`` stores the new one.
        columns : sequence of str, optional
            The columns that every row supplies. Defaults to all columns, or to the key for a delete.
        ignore_nulls : bool
            In an upsert, keep the stored value wherever a row has NULL.
        replace_where : Expr or str, optional
            Delete the rows that match this predicate, and insert the loaded ones, in one commit. Every
            loaded row must match it. `write` may be ``"insert"`` or ``"overwrite"``, with the same effect.
        params : sequence or mapping
            Values for ``?`` or ``:name`` in `replace_where`.
        lease_s : float, optional
            Abort the load after this many seconds without staging activity; see `Load.renew`. By default, it
            stays open while this session has the `Load`, and then for an hour without activity.
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.

        Returns
        -------
        Load
            The open load. Pass its ticket to `stage`.

        Raises
        ------
        StatementError
            If the table, a column or another argument is invalid. No load is begun.
        JobConflictError
            If the job has committed this epoch in another mode, or with other columns or another predicate.
        """
        # Refresh the cached catalog, since the table may have been recreated.
        self.table_nowait(table).result(timeout_s)
        return self.begin_load_nowait(
            table,
            job=job,
            epoch=epoch,
            write=write,
            rule=rule,
            columns=columns,
            ignore_nulls=ignore_nulls,
            replace_where=replace_where,
            params=params,
            lease_s=lease_s,
        ).result(timeout_s)

    def begin_load_nowait(
        self,
        table: str,
        *,
        job: str,
        epoch: int | None = None,
        write: LoadWriteName = "insert",
        rule: LoadRuleName = "fail",
        columns: Sequence[str] | None = None,
        ignore_nulls: bool = False,
        replace_where: Where = None,
        params: Params = (),
        lease_s: float | None = None,
    ) -> ControlHandle[Load]:
        """Like `begin_load`, but return a handle."""
        from crescando.client.bulk.load import Load
        from crescando.client.bulk.repeats import initial_fingerprint, needs_fingerprint, report_skip
        from crescando.client.bulk.replace_where import bind_replace_where
        from crescando.client.bulk.tickets import LEASE_S_DEFAULT, LoadTicket, make_begin

        self._dispatcher.refuse_in_block("a bulk load", "Table.insert or INSERT")
        schema = self.table(table).schema
        if ignore_nulls and write != "upsert":
            raise StatementError(f"ignore_nulls applies only to write='upsert'; omit it for write={write!r}")
        if (bound := bind_replace_where(schema, replace_where, params, write, rule)) is not None:
            write = "insert"
        seconds = LEASE_S_DEFAULT if lease_s is None else lease_s
        begin, names = make_begin(
            schema,
            job=job,
            epoch=epoch,
            write=write,
            rule=rule,
            columns=columns,
            lease_s=seconds,
            replace_where=bound,
        )
        if needs_fingerprint(job, begin.epoch):
            fingerprint = initial_fingerprint(schema, write, rule, names, ignore_nulls, bound)
            begin = msgspec.structs.replace(begin, fingerprint=fingerprint)

        def begun(found: tuple[LoadId, bool]) -> Load:
            load, is_committed = found
            version, epoch = schema.version, begin.epoch
            ticket = LoadTicket(
                load, schema.name, schema.id, version, job, epoch, write, rule, names, seconds, is_committed
            )
            ticket = msgspec.structs.replace(
                ticket,
                schema=schema,
                ignore_nulls=bool(ignore_nulls),
                fingerprint=begin.fingerprint,
                replace_where=bound,
            )
            if is_committed:
                report_skip(ticket)
            opened = Load(self._dispatcher, ticket, schema)
            if lease_s is None:
                opened._keep()
            return opened

        future = self._dispatcher.backend.loads.begin(begin)
        return ControlHandle(
            self._dispatcher, future, begun, f"the request to begin a load into table {table!r}"
        )

    def resume_load(self, ticket: LoadTicket, *, job: str | None = None, epoch: int | None = None) -> Load:
        """Return a `Load` begun in another session or process, in order to commit or abort it.

        Parameters
        ----------
        ticket : LoadTicket
            The load's ticket.
        job : str, optional
            The job name, if the load was begun with the epoch ``AT_COMMIT``.
        epoch : int, optional
            The epoch, in the same case.

        Raises
        ------
        StatementError
            If the ticket is invalid, or a job or epoch is passed for a load that already has them.
        """
        from crescando.client.bulk.load import Load
        from crescando.client.bulk.tickets import with_job

        self._dispatcher.check_entry()
        completed = with_job(ticket, job, epoch)
        return Load(self._dispatcher, completed, self._schema_of(completed))

    def stage(self, ticket: LoadTicket, partition: int, attempt: int) -> StagedPart:
        """Begin staging one partition of a load. Any session of the cluster may do so.

        Parameters
        ----------
        ticket : LoadTicket
            The load's ticket.
        partition : int
            A number that identifies this part of the input.
        attempt : int
            The attempt number. A commit publishes one attempt per partition.

        Returns
        -------
        StagedPart
            A writer for the partition's rows.

        Raises
        ------
        StatementError
            If an argument is invalid, or the table was recreated.
        """
        from crescando.client.bulk.staged_part import StagedPart
        from crescando.client.bulk.tickets import LoadTicket, check_ticket

        self._dispatcher.check_entry()
        if not isinstance(ticket, LoadTicket):
            raise StatementError(f"expected a ticket from load.ticket, not {type(ticket).__name__}")
        schema = self._schema_of(ticket)
        check_ticket(ticket, schema, partition, attempt)
        return StagedPart(self._dispatcher, ticket, schema, partition, attempt)

    def _schema_of(self, ticket: LoadTicket) -> TableSchema:
        if self._dispatcher.is_read_only:
            subsessions.refuse_change()
        schema = self.table(ticket.table).schema
        if schema.id != ticket.table_id or (ticket.schema is None and schema.version != ticket.version):
            # The cached catalog may be older than the load.
            schema = self.table_nowait(ticket.table).result().schema
        return ticket.schema if ticket.schema is not None and schema.id == ticket.table_id else schema

    # Pinned snapshots.
    def pin(self, *tables: str, lease_s: float | None = None, timeout_s: float | None = None) -> Pinned:
        """Pin a consistent snapshot of tables, which any session can then read in parts.

        The snapshot includes this session's earlier writes. Pinning copies nothing, but data overwritten
        afterwards stays in memory until the snapshot is closed or expires.

        Parameters
        ----------
        *tables : str
            The table names.
        lease_s : float, optional
            Let the snapshot expire after this many seconds without a read; at most one day. By default, it
            lasts while this session has the `Pinned`, and then for ten minutes without a read.
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.

        Returns
        -------
        Pinned
            The snapshot. Query it with its `table` and `sql`, or read its parts with `read_pinned`.

        Raises
        ------
        UnknownTableError
            If the table does not exist.
        RefusedError
            If a storage process has reached its limit for pinned snapshots.

        Examples
        --------
        >>> import crescando
        >>> with crescando.open() as store:
        ...     seats = store.create_table("seats", like={"no": [1], "seat": ["1A"]}, primary_key="no")
        ...     _ = seats.insert([{"no": 7, "seat": "3C"}, {"no": 8, "seat": "9F"}])
        ...     with store.pin("seats") as pinned:
        ...         _ = seats.delete(None).result()
        ...         for part in pinned.parts("seats"):
        ...             for page in store.read_pinned(pinned.ticket, part, where="no > 7"):
        ...                 print(page.rows())
        [(8, '9F')]
        """
        from crescando.client.bulk.pin import pin
        from crescando.cluster.session.pinned_snapshot import Pinned

        return Pinned._of(pin(self._blocks.home_of_caller(), tables, lease_s, timeout_s))

    def read_pinned(
        self,
        ticket: PinTicket,
        part: PinnedPart,
        *,
        columns: Columns = None,
        where: Where = None,
        params: Params = (),
        timeout_s: float | None = None,
    ) -> Iterator[Answer]:
        """Read one part of a pinned snapshot in pages. Each row appears once, in unspecified order.

        Parameters
        ----------
        ticket : PinTicket
            The snapshot's ticket.
        part : PinnedPart
            One of `Pinned.parts`.
        columns, where, params
            As for `Table.select`, using the schema at the time of the pin.
        timeout_s : float, optional
            Seconds to wait for each page. Defaults to the session's timeout.

        Yields
        ------
        Answer
            A few megabytes of rows. There is at least one page, which may be empty.

        Raises
        ------
        SnapshotExpiredError
            If no reachable replica still holds the part.
        ReadFailedError
            If an expression fails on a row. Earlier pages may already have been returned.
        StatementError
            If the statement is invalid. Nothing is sent.
        """
        from crescando.client.bulk.pin import read_pinned

        return read_pinned(self._dispatcher, ticket, part, columns, where, params, timeout_s)

    def in_flight(self) -> int:
        """Return the number of submitted operations that have not completed."""
        return self._dispatcher.in_flight

    # Closing.
    @ends_work
    def close(self, timeout_s: float | None = None) -> None:
        """Wait for the submitted writes, reject new work, and disconnect.

        Closing again, or in a forked child process, has no effect.

        Parameters
        ----------
        timeout_s : float, optional
            Seconds after which the operations in flight are abandoned. By default, it waits as long as writes
            complete, and ten seconds for reads.

        Raises
        ------
        CrescandoError
            The error of the first failed write whose result was never read, also in a subsession. The session
            is closed nevertheless.
        """
        if cannot_wait():
            start_apart(partial(self._finish_and_close, timeout_s))
        elif not self._dispatcher.is_forked:
            self._finish_and_close(timeout_s)
            if (error := self._take_unread_error()) is not None:
                raise error

    def _finish_and_close(self, timeout_s: float | None) -> None:
        seconds = checked_timeout(timeout_s, CLOSE_TIMEOUT_S)

        def close() -> None:
            block_all(cleanups.copy(), seconds)
            self._close(time.monotonic() + seconds)

        try:
            for each in self._family():  # The pending writes may be waiting for their locks.
                each._blocks.roll_back()
            self._abort_when_awaited()
            if timeout_s is None:
                self._fail_deadlocked_writes()
                self._finish_writes(STALL_S)
        finally:
            run_procedure(close, must_finish=True)
            flush_logs()

    def _family(self) -> list[Session]:
        """Return this session, and those that close with it."""
        return [self, *(x for each in self._subsessions.copy() for x in each._family())]

    def _fail_deadlocked_writes(self) -> None:
        """Wait for the queued writes, and fail those that wait for the caller's BEGIN on another session."""
        use, order = self._dispatcher.lock_use, self._dispatcher.order
        if use is not None and use.blocks and not self.is_closed:
            decided = order.barrier()
            while use.blocks and not block_all([decided], DEADLOCK_CHECK_S):
                order.break_deadlock(None, partial(use.awaits_thread, threading.get_ident()))

    def _abort_when_awaited(self, is_due: Callable[[], bool] | None = None, owner: int | None = None) -> None:
        """Pass the open transactions to `abort_when_awaited`, or only the blocks of the thread `owner`."""
        family = self._family()
        opened = [x for each in family for x in each._blocks.transactions(owner)]
        if owner is None:
            opened += [x for each in family for begun in each._begun.copy() if (x := begun()) is not None]
        if opened:
            from crescando.cluster.session.leftovers import abort_when_awaited

            abort_when_awaited([each._dispatcher for each in family], opened, is_due)

    def _take_unread_error(self) -> Exception | None:
        return self._dispatcher.unread.take_error()

    def _leave(self, error: BaseException | None) -> None:
        """Close at the end of a block. An error of the block takes precedence over those of its writes."""
        if error is None:
            self.close()
            return
        with suppress(CrescandoError):
            # The user who interrupts a program does not want to wait for all its writes.
            self.close() if isinstance(error, Exception) else self.close(CLOSE_TIMEOUT_S)

    def _close(self, end_s: float) -> None:
        if self._dispatcher.is_forked:
            return
        self._drain_sql(end_s)
        if self._dispatcher.refuse_new_work():
            self._close_subsessions(end_s)
            self._dispatcher.backend.close(max(0.0, end_s - time.monotonic()))
            self._dispatcher.order.end_backoff()
            self._dispatcher.unread.close()
            if self._on_close is not None:
                self._on_close()

    def _finish_writes(self, stall_s: float) -> None:
        """Wait for the writes submitted so far, unless none of them completes for `stall_s` seconds."""
        dispatcher = self._dispatcher
        if dispatcher.is_closed or dispatcher.is_forked:
            return
        self._send_queued()
        listed: Future[list[Callable[[], bool]]] = Future()

        def list_writes() -> None:
            changes = [each.done for each in dispatcher.backend.catalog.pending_changes.copy()]
            listed.set_result([*changes, *(each.is_done for each in dispatcher.unread.in_flight())])

        with suppress(ClosedError, TimeoutError):
            dispatcher.backend.flush()
            dispatcher.backend.call_later(0.0, list_writes)
            for is_done in listed.result(stall_s):
                end_s = time.monotonic() + stall_s
                while not is_done():
                    if time.monotonic() > end_s:
                        return
                    time.sleep(0.005)

    def _send_queued(self) -> None:
        for each in self._subsessions.copy():
            each._send_queued()
        for core in self._blocks.cores():
            core.queue.wait(None)
        self._dispatcher.order.drain(None)

    @property
    def is_closed(self) -> bool:
        """Whether the session is closed."""
        return self._dispatcher.is_closed

    @property
    def stop_reason(self) -> str:
        """Why the session cannot work, such as a failed disk of an embedded store; empty while it can.

        The outage of a remote cluster is no such reason, because the session reconnects.
        """
        return self._dispatcher.backend.stop_reason or ("the session is closed" if self.is_closed else "")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._leave(error)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await in_thread(partial(self._leave, error))

    def __repr__(self) -> str:
        state = "closed" if self.is_closed else f"{self.in_flight()} in flight"
        return f"<session {self.name!r}, {state}>"

    def _fetch_catalog(self, finish: Callable[[Catalog], Any], what: str) -> ControlHandle[Any]:
        dispatcher = self._dispatcher
        dispatcher.check_entry()
        # A session that runs one statement at a time has no pending request to follow.
        current = None if dispatcher.party is None else dispatcher.backend.catalog.current()
        return ControlHandle(dispatcher, current or dispatcher.backend.catalog.refresh(), finish, what)


class _Subsession(Session):
    """See `Session.subsession`."""

    def __init__(self, parent: Session, dispatcher: Dispatcher, atomic_statements: bool) -> None:
        self._open(dispatcher, parent.name, atomic_statements)
        self._parent, self._visible = parent, parent._visible

    @ends_work
    def close(self, timeout_s: float | None = None) -> None:
        """Roll back and reject new work. Outside an event loop, first wait for queued statements."""
        if _get_running_loop() is None:
            super().close(timeout_s)
        else:
            self._close(time.monotonic())

    def _finish_writes(self, stall_s: float) -> None:
        """Wait only until they are sent. The parent session reports their errors."""
        if not self._dispatcher.is_closed:
            self._send_queued()

    def _take_unread_error(self) -> None:
        return None

    def _close(self, end_s: float) -> None:
        from crescando.client.execution.temporary import drop_temporary

        if self._dispatcher.is_forked:
            return
        self._drain_sql(end_s)
        if self._dispatcher.refuse_new_work():
            self._close_subsessions(end_s)
            self._dispatcher.order.end_backoff()
            self._dispatcher.backend.locks.on_session_closed(self._dispatcher.locking)
            drop_temporary(self._dispatcher)
            self._parent._subsessions.discard(self)

    def __repr__(self) -> str:
        return f"<subsession of {self.name!r}{', closed' if self.is_closed else ''}>"


class Store[C](Session):
    """An open store, returned by `crescando.open` and `crescando.connect`.

    A store is itself a `Session`, and opens further ones with `session`. Use it as a context manager or
    call `close`. Closing a store without a path discards its data; closing a connection leaves the cluster
    running. A store cannot be used in a forked child process.
    """

    def __init__(
        self,
        backend: Backend,
        *,
        connect: Callable[[str], Backend],
        cluster: C,
        shutdown: Callable[[float], None],
        description: str,
        serve: Callable[[str, Path | str | None], str] | None = None,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        atomic_statements: bool = True,
        read_only: bool = False,
    ) -> None:
        # `connect` opens a session's backend by name; `shutdown` takes a timeout in seconds;
        # `serve` is None unless the store is embedded.
        super().__init__(
            backend,
            "default",
            timeout_s,
            atomic_statements=atomic_statements,
            read_only=read_only,
        )
        self._dispatcher.owner = self
        self._finalizer: object = None  # See `cluster.closing`.
        self._connect = connect
        self._cluster = cluster
        self._shutdown = shutdown
        self._serve = serve
        self._description = description
        self._sessions: dict[str, Session] = {}
        self._sessions_lock = Mutex()
        self._released: Future[None] = Future()

    def run_in_loop[T](self, coroutine: Coroutine[Any, Any, T]) -> futures.Future[T]:
        """Run a coroutine in the store's own event loop, which saves two changes of thread per operation.

        This is for servers. The coroutine must never block, and must end before the store is closed.
        """
        self._dispatcher.check_entry()
        return run_coroutine_threadsafe(coroutine, self._dispatcher.unordered.backend.event_loop)

    @property
    def cluster(self) -> C:
        """The administration interface of the underlying cluster."""
        self._dispatcher.check_process()
        return self._cluster

    def session(
        self,
        name: str,
        *,
        timeout_s: float | None = None,
        atomic_statements: bool | None = None,
    ) -> Session:
        """Return the open session called `name`, opening it if necessary.

        Parameters
        ----------
        name : str
            The session's name.
        timeout_s : float, optional
            The default timeout of a new session. Defaults to the store's.
        atomic_statements : bool, optional
            Whether a write that fails changes nothing. Defaults to the store's setting.

        Raises
        ------
        ClosedError
            If the store is closed.
        SpecError
            If the session is already open with another value of `atomic_statements`.
        """
        refuse_reentry()
        is_atomic = self.atomic_statements if atomic_statements is None else checked_atomic(atomic_statements)
        with self._sessions_lock:
            self._dispatcher.check_usable()
            found = self._sessions.get(name)
            if found is None or found.is_closed:
                seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
                found = self._sessions[name] = Session(
                    run_procedure(partial(self._connect, name)),
                    name,
                    seconds,
                    atomic_statements=is_atomic,
                    read_only=self._dispatcher.is_read_only,
                )
                found._dispatcher.owner, found._dispatcher.lock_use = self, self._dispatcher.lock_use
                found._on_close = partial(self._forget, name, found)
            elif atomic_statements is not None and found.atomic_statements != is_atomic:
                raise SpecError(
                    f"session {name!r} is already open with atomic_statements={found.atomic_statements}; "
                    "close it or use another name"
                )
            return found

    def _forget(self, name: str, session: Session) -> None:
        session._on_close = None
        with self._sessions_lock:
            if self._sessions.get(name) is session:
                del self._sessions[name]

    def _family(self) -> list[Session]:
        return [*super()._family(), *(x for each in self._sessions.copy().values() for x in each._family())]

    def _finish_writes(self, stall_s: float) -> None:
        super()._finish_writes(stall_s)
        for session in self._sessions.copy().values():
            session._finish_writes(stall_s)

    def serve(self, address: str = "127.0.0.1:0", *, tls: Path | str | None = None) -> str:
        """Accept network clients on this embedded store until it is closed.

        Parameters
        ----------
        address : str
            The ``host:port`` to listen on. Port 0 selects a free port.
        tls : Path or str, optional
            A certificate authority directory created by ``crescando certs init``, or one credentials file
            that names every process of the store and ``node/store``. Without it, the store keeps its address
            and certificates in its data directory, which clients of the same user then pass instead of a URL.

        Returns
        -------
        str
            The address to pass to `crescando.connect`.

        Raises
        ------
        SpecError
            If the address is unavailable, or the store is already serving or is not embedded.
        CredentialsError
            If the certificates cannot be used.
        """
        self._dispatcher.check_entry()
        if self._serve is None:
            raise SpecError(
                "only an embedded store can serve, and this one is a client of a cluster; "
                "connect to the cluster directly"
            )
        if self._dispatcher.is_read_only:
            raise SpecError("a read-only store cannot serve; open the directory read-only in each process")
        return self._serve(address, tls)

    def close(self, timeout_s: float | None = None) -> None:
        """Close all sessions as `Session.close` does, and release the store's resources."""
        super().close(timeout_s)

    def _close(self, end_s: float) -> None:
        if self._dispatcher.is_forked:
            return
        self._drain_sql(end_s)
        with self._sessions_lock:
            is_first = self._dispatcher.refuse_new_work()
            sessions = [session for session in self._sessions.values() if not session.is_closed]
        if not is_first:
            # Another thread may still be closing the store, and the caller may reopen its directory next.
            block_all([self._released], max(0.0, end_s - time.monotonic()))
            return
        try:
            self._release(sessions, end_s)
        finally:
            self._released.set_result(None)

    def _release(self, sessions: list[Session], end_s: float) -> None:
        self._close_subsessions(end_s)
        for session in sessions:
            session._close(end_s)
        self._dispatcher.backend.close(max(0.0, end_s - time.monotonic()))
        self._dispatcher.order.end_backoff()
        self._dispatcher.unread.close()
        for session in sessions:
            self._dispatcher.unread.adopt(session._dispatcher.unread)
        self._shutdown(max(0.0, end_s - time.monotonic()))

    def __repr__(self) -> str:
        return f"<crescando store: {self._description}{', closed' if self.is_closed else ''}>"
