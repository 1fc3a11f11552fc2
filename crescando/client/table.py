"""`Table`, the public API for reads, writes and schema changes on one table.

Methods submit through `prepared.submit_once` or `execution.inserts`, and validate against the cached catalog.
After a schema error, most refresh the catalog and retry once; ``_nowait`` reads only start the refresh.
"""

from asyncio import _get_running_loop
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Any, Literal, get_args

import msgspec

from crescando.catalog.constraints import Constraint
from crescando.client.alteration.changes import alter_table
from crescando.client.alteration.definitions import without_constraint
from crescando.client.alteration.new_definitions import new_constraint, remember_stored
from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import Clauses
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.frame_hints import with_frame_types
from crescando.client.execution.handles import ControlHandle, ReadHandle, WriteHandle
from crescando.client.execution.inserts import submit_rows
from crescando.client.execution.merge import count_answer, groups_answer, rows_answer
from crescando.client.execution.outages import MISSING_OBJECT, confirming
from crescando.client.execution.params import detached
from crescando.client.feeds.feed import Feed
from crescando.client.futures.waiting import Deadline, checked_timeout
from crescando.client.prepared import (
    SCHEMA_ERRORS,
    Build,
    PreparedStatement,
    ResolvedStatement,
    builder,
    copied,
    submit_once,
)
from crescando.common.threads import Future
from crescando.compute.functions import plugins
from crescando.compute.statement.shape import Kind
from crescando.errors import ClosedError, RefusedError, SpecError, StatementError
from crescando.expressions.binder.arguments import (
    Columns,
    OrderBy,
    Returning,
    SetList,
    Where,
    aggregate_template,
    delete_template,
    distinct_template,
    having_of,
    limit_of,
    orderings_of,
    read_template,
    returning_of,
    update_template,
    with_sort_keys,
)
from crescando.expressions.binder.template import (
    AggregateCall,
    Params,
    Template,
    group_columns,
)
from crescando.expressions.expression import Expr, data_type
from crescando.roles.protocol.requests import Explanation, Isolation, ReadInterruptedError, Request
from crescando.schema import ColumnDef, DataType, TableSchema, check_column_name

RECHECK_S = 1.0
"""How long an invalid statement waits for the catalog, unless its error is that of a missing object."""

PreparedRead = PreparedStatement[ReadHandle[Answer]]
PreparedWrite = PreparedStatement[WriteHandle]


class Table:
    """A table, returned by `Session.table` and `Session.create_table`.

    Writes return a `WriteHandle` without waiting for execution: call its ``result()``, or await it, to
    see row counts and errors. Reads block; their ``_nowait`` forms return a `ReadHandle`. Every statement
    is validated before it is sent. After BEGIN, the caller's reads and writes are part of its transaction.

    A predicate (``where``) is an expression such as ``col("origin") == "JFK"``, an SQL string with ``?``
    or ``:name`` parameters, or None for all rows. In SQL, strings take single quotes; column names that
    are keywords or contain spaces or punctuation take double quotes.

    Attributes
    ----------
    name : str
        The table's name.

    Examples
    --------
    >>> import crescando
    >>> with crescando.open() as store:
    ...     items = store.create_table("items", like={"id": [1], "stock": [0]}, primary_key="id")
    ...     items.insert([{"id": 1, "stock": 5}, {"id": 2, "stock": 0}]).result().affected
    ...     items.update("id = ?", "stock = stock - 1", (1,)).result().affected
    ...     items.select(where="stock > 0").dicts()
    2
    1
    [{'id': 1, 'stock': 4}]
    """

    def __init__(self, dispatcher: Dispatcher, name: str) -> None:
        self._opened_on = dispatcher
        self.name = name

    @property
    def _dispatcher(self) -> Dispatcher:
        """The dispatcher of the caller's next operation; see `Dispatcher.joined`."""
        dispatcher = self._opened_on
        return dispatcher if dispatcher.blocks is None else dispatcher.joined()

    def _for_ddl(self) -> Dispatcher:
        self._opened_on.refuse_in_block(f"this change of table {self.name!r}", "ALTER TABLE")
        return self._opened_on

    @property
    def schema(self) -> TableSchema:
        """The table's schema, from the session's cached catalog."""
        remember_stored(schema := self._dispatcher.schema(self.name))
        return schema

    # Schema changes.
    def add_column(self, name: str, type: DataType | str, *, timeout_s: float | None = None) -> None:
        """Append a nullable column, which is NULL in existing rows. The table remains available.

        Parameters
        ----------
        name : str
            The column name.
        type : DataType or str
            The column type, such as ``DataType.INT64`` or ``"decimal(9,2)"``.
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.

        Raises
        ------
        SpecError
            If the name or the type is invalid.
        RefusedError
            If the name is in use, or the table has the maximum number of columns.
        """
        self.add_column_nowait(name, type).result(timeout_s)

    def add_column_nowait(self, name: str, type: DataType | str) -> ControlHandle[None]:
        """Like `add_column`, but return a handle."""
        check_column_name(name)
        try:
            column = ColumnDef(name, data_type(type))
        except StatementError as error:
            raise SpecError(f"column {name!r}: {error}", sqlstate=error.sqlstate) from None
        return self._alter(self._dispatcher.backend.ddl.add_column, column)

    def drop_column(self, name: str, *, timeout_s: float | None = None) -> None:
        """Drop a column and its values. Open loads that supply the column are aborted.

        Raises
        ------
        UnknownColumnError
            If the column does not exist.
        RefusedError
            If it is part of a key, or the table's only column.
        """
        self.drop_column_nowait(name).result(timeout_s)

    def drop_column_nowait(self, name: str) -> ControlHandle[None]:
        """Like `drop_column`, but return a handle."""
        check_column_name(name)
        return self._alter(self._dispatcher.backend.ddl.drop_column, self._stored_name(name))

    def rename_column(self, old: str, new: str, *, timeout_s: float | None = None) -> None:
        """Rename a column, which may be part of a key. No rows move, and views follow.

        Raises
        ------
        UnknownColumnError
            If `old` does not exist.
        SpecError
            If `new` is not a valid name.
        RefusedError
            If `new` is in use.
        """
        try:
            self.rename_column_nowait(old, new).result(timeout_s)
        except RefusedError as error:
            if error.sqlstate != "2BP01":  # Only a client can rewrite the views that use the column.
                raise
            old = self._stored_name(old)
            alter_table(self._for_ddl(), self.name, lambda schema: schema.renamed(old, new), timeout_s)

    def rename_column_nowait(self, old: str, new: str) -> ControlHandle[None]:
        """Like `rename_column`, but return a handle. It is refused if a view uses the column."""
        check_column_name(old)
        check_column_name(new)
        return self._alter(self._dispatcher.backend.ddl.rename_column, self._stored_name(old), new)

    def add_constraint(self, constraint: Constraint, *, timeout_s: float | None = None) -> None:
        """Add a `Unique`, `Check` or `ForeignKey`. Writes wait while the existing rows are validated.

        Raises
        ------
        ConstraintError
            If an existing row violates it. Nothing has changed.
        SpecError, StatementError
            If it is invalid, or its name is in use.
        RefusedError
            If a foreign key does not reference a primary key or unique columns of the same types.
        """

        def added(schema: TableSchema) -> TableSchema:
            return msgspec.structs.replace(
                schema, constraints=(*schema.constraints, new_constraint(constraint, schema))
            )

        alter_table(self._for_ddl(), self.name, added, timeout_s)

    def drop_constraint(self, name: str, *, timeout_s: float | None = None) -> None:
        """Drop a constraint by its name in ``schema.constraints``, or the primary key by ``schema.key_name``.

        Raises
        ------
        StatementError
            If the table has no such constraint.
        RefusedError
            If a foreign key references its columns.
        """
        alter_table(self._for_ddl(), self.name, lambda schema: without_constraint(schema, name), timeout_s)

    def _stored_name(self, column: str) -> str:
        schema = self._dispatcher.catalog().get(self.name)
        return column if schema is None else schema.column_meant_by(column)

    def _alter(self, change: Callable[..., Future[None]], *arguments: object) -> ControlHandle[None]:
        self._for_ddl().check_entry()
        self._dispatcher.before_ddl(self.name)
        future = change(self.name, *arguments)
        return ControlHandle(
            self._dispatcher.home, future, lambda _: None, f"the change of table {self.name!r}"
        )

    # Writes.
    def insert(
        self, rows: object, *, nan_is_null: bool | None = None, returning: Returning = None
    ) -> WriteHandle:
        """Insert rows. If one is rejected, as for a duplicate key, none is written.

        With ``atomic_statements=False``, the other rows are written, and an input above 8,192 rows or 64 MiB
        is split into operations that take effect one by one.

        Parameters
        ----------
        rows : object
            One dict, an iterable of dicts or of tuples in column order, a dict of columns, a NumPy
            structured array, a pandas or Polars DataFrame, or an Arrow table or stream. Omitted columns
            take their defaults, or else NULL.
        nan_is_null : bool, optional
            By default, pandas' missing values become NULL, except in a NOT NULL float column. False keeps
            NaN; True converts NaN to NULL for every kind of input.
        returning : sequence of str, optional
            Columns to return in ``result().returned``: ``"id"`` or ``"new.id"`` for the value after the
            write, ``"old.id"`` for the value before it (NULL for a new row), or ``"*"`` for all columns.
            Rejected rows are not returned.

        Returns
        -------
        WriteHandle
            One handle for the whole input.

        Raises
        ------
        UnknownColumnError, TypeMismatchError
            If the rows do not match the schema. Nothing is sent.
        ClosedError
            If the session is closed.
        """
        return self._submit_rows(Kind.INSERT, rows, nan_is_null, returning)

    def upsert(
        self, rows: object, *, nan_is_null: bool | None = None, returning: Returning = None
    ) -> WriteHandle:
        """Insert rows, or update the supplied columns of rows whose primary key exists.

        Arguments, result and errors are those of `insert`. The table needs a primary key, and all rows
        must supply the same columns. If a key occurs more than once, the last row wins.
        """
        self._dispatcher.schema(self.name).require_primary_key("upsert")
        return self._submit_rows(Kind.UPSERT, rows, nan_is_null, returning)

    def update(
        self, where: Where, set: SetList, params: Params = (), *, returning: Returning = None
    ) -> WriteHandle:
        """Update the rows that match a predicate.

        Parameters
        ----------
        where : Expr, str or None
            The predicate. None matches all rows.
        set : mapping or str
            A mapping from column names to constants or expressions, or an SQL SET list such as
            ``"stock = stock - ?"``. Expressions see the row before the update. In a mapping, a string is
            a constant, not SQL.
        params : sequence or mapping
            Values for ``?`` (those in `set` first, then `where`) or for ``:name``.
        returning : sequence of str, optional
            As for `insert`, for example ``["id", "old.price", "new.price"]``.

        Returns
        -------
        WriteHandle
            The pending write.

        Raises
        ------
        ConstraintError
            From the handle, if a row would violate a constraint. Nothing has changed.
        StatementError
            If the statement is invalid. Nothing is sent.
        """
        try:
            handle: WriteHandle = submit_once(
                self._dispatcher, self.name, params, _update, where, set, returning
            )
        except SCHEMA_ERRORS as error:
            if not self._may_retry(error, params, returning):
                raise
            handle = submit_once(self._dispatcher, self.name, params, _update, where, set, returning)
        return handle

    def delete(self, where: Where, params: Params = (), *, returning: Returning = None) -> WriteHandle:
        """Delete the rows that match a predicate.

        Parameters
        ----------
        where : Expr, str or None
            The predicate. None matches all rows.
        params : sequence or mapping
            Values for ``?`` or ``:name``.
        returning : sequence of str, optional
            As for `insert`, except that a plain name returns the value before the delete.

        Returns
        -------
        WriteHandle
            The pending write.
        """
        try:
            handle: WriteHandle = submit_once(
                self._dispatcher, self.name, params, _delete, where, None, returning
            )
        except SCHEMA_ERRORS as error:
            if not self._may_retry(error, params, returning):
                raise
            handle = submit_once(self._dispatcher, self.name, params, _delete, where, None, returning)
        return handle

    # Reads.
    def select(
        self,
        columns: Columns = None,
        where: Where = None,
        params: Params = (),
        *,
        distinct: bool = False,
        order_by: OrderBy = None,
        offset: int = 0,
        limit: int | None = None,
        isolation: Isolation = "sequential",
        timeout_s: float | None = None,
    ) -> Answer:
        """Read the rows that match a predicate.

        Parameters
        ----------
        columns : sequence of str or Expr, optional
            Names, expressions, or SQL such as ``"*, upper(origin) AS o"``. Defaults to all columns.
        where : Expr, str or None
            The predicate. None matches all rows.
        params : sequence or mapping
            Values for ``?`` (those in `columns` first, then `where`) or for ``:name``. To bind a list,
            write ``id IN ?`` without parentheses.
        distinct : bool
            Whether to remove duplicate rows. NULLs compare equal.
        order_by : sequence of str or Expr, optional
            Sort keys such as ``"x"``, ``"x desc nulls first, 2"`` or ``col("x").desc()``. NULL sorts
            highest, and the primary key breaks ties. With `distinct`, keys refer to output columns.
        offset : int
            The number of rows to skip.
        limit : int, optional
            The maximum number of rows. Each storage process sends at most ``offset + limit`` rows.
            Without `order_by`, `offset` and `limit` apply to the rows sorted by all output columns.
        isolation : str
            ``"sequential"`` orders the read in the log with the session's other operations.
            ``"snapshot"`` bypasses the log and reads at the lead router's current position. ``"basic"``
            queries the replicas directly, and each may answer at a different position. Every level
            reflects what the session has already read or written.
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.

        Returns
        -------
        Answer
            The result rows.

        Raises
        ------
        StatementError
            If the statement is invalid. Nothing is sent.
        ReadFailedError
            If an expression fails on a row, for example through division by zero.
        DeadlineError
            If the timeout expires. The read is cancelled.
        """
        options = copied(columns), copied(order_by), offset, limit, isolation
        answer: Answer = self._run_read(
            timeout_s, params, _distinct if distinct else _select, where, *options
        )
        return answer

    def select_nowait(
        self,
        columns: Columns = None,
        where: Where = None,
        params: Params = (),
        *,
        distinct: bool = False,
        order_by: OrderBy = None,
        offset: int = 0,
        limit: int | None = None,
        isolation: Isolation = "sequential",
    ) -> ReadHandle[Answer]:
        """Like `select`, but return a handle."""
        build = _distinct if distinct else _select
        handle: ReadHandle[Answer] = submit_once(
            self._dispatcher,
            self.name,
            params,
            build,
            where,
            None,
            columns,
            order_by,
            offset,
            limit,
            isolation,
        )
        return handle

    def aggregate(
        self,
        where: Where = None,
        params: Params = (),
        *,
        group_by: Columns = None,
        having: Where = None,
        order_by: OrderBy = None,
        offset: int = 0,
        limit: int | None = None,
        isolation: Isolation = "sequential",
        timeout_s: float | None = None,
        **aggregates: AggregateCall,
    ) -> Answer:
        """Compute aggregates: ``table.aggregate(n=agg.count(), late=agg.max("dep_delay"))``.

        Parameters
        ----------
        where : Expr, str or None
            The predicate. None matches all rows.
        params : sequence or mapping
            Values for ``?`` (those in `group_by` first, then `where`) or for ``:name``.
        group_by : sequence of str or Expr, optional
            Names, expressions, or SQL such as ``"extract(year from day) AS y"``. NULLs form one group.
        having : Expr or str, optional
            A predicate on the output columns that filters groups. It cannot have parameters.
        order_by : sequence of str or Expr, optional
            Sort keys over the output columns. The grouping keys break ties.
        offset : int
            The number of groups to skip.
        limit : int, optional
            The maximum number of groups.
        isolation, timeout_s
            As for `select`.
        **aggregates : AggregateCall
            Functions from ``crescando.agg``. Each keyword names an output column.

        Returns
        -------
        Answer
            The grouping keys followed by the aggregates: one row per group, or one without `group_by`.

        Raises
        ------
        StatementError, ReadFailedError, DeadlineError
            As for `select`.
        """
        options = aggregates, copied(group_by), having, copied(order_by), offset, limit, isolation
        answer: Answer = self._run_read(timeout_s, params, _aggregate, where, *options)
        return answer

    def aggregate_nowait(
        self,
        where: Where = None,
        params: Params = (),
        *,
        group_by: Columns = None,
        having: Where = None,
        order_by: OrderBy = None,
        offset: int = 0,
        limit: int | None = None,
        isolation: Isolation = "sequential",
        **aggregates: AggregateCall,
    ) -> ReadHandle[Answer]:
        """Like `aggregate`, but return a handle."""
        options = aggregates, group_by, having, order_by, offset, limit, isolation
        handle: ReadHandle[Answer] = submit_once(
            self._dispatcher, self.name, params, _aggregate, where, None, *options
        )
        return handle

    def count(
        self,
        where: Where = None,
        params: Params = (),
        *,
        isolation: Isolation = "sequential",
        timeout_s: float | None = None,
    ) -> int:
        """Return the number of rows that match a predicate. Arguments are as for `select`."""
        count: int = self._run_read(timeout_s, params, _count, where, isolation)
        return count

    def count_nowait(
        self, where: Where = None, params: Params = (), *, isolation: Isolation = "sequential"
    ) -> ReadHandle[int]:
        """Like `count`, but return a handle."""
        handle: ReadHandle[int] = submit_once(
            self._dispatcher, self.name, params, _count, where, None, isolation
        )
        return handle

    def explain(
        self,
        where: Where = None,
        params: Params = (),
        *,
        columns: Columns = None,
        timeout_s: float | None = None,
    ) -> tuple[Explanation, ...]:
        """Return each storage process's plan for a `select`, without executing it.

        Print the result for a readable plan. To explain another statement, prepare it:
        ``table.prepare_update(...).explain(params)``.
        """
        return self.prepare_select(columns, where).explain(params, timeout_s=timeout_s)

    def subscribe(
        self,
        where: Where = None,
        params: Params = (),
        *,
        keep: Literal["latest", "all"] = "latest",
        after: str | None = None,
        retain_s: float = 600.0,
        by_stored_key: bool = False,
    ) -> Feed:
        """Follow the rows that match a predicate: first a snapshot, then batches of changes.

        Parameters
        ----------
        where, params
            As for `select`.
        keep : str
            ``"latest"`` skips obsolete changes when the reader falls behind. ``"all"`` delivers each
            write as a batch of its own.
        after : str, optional
            The token of a batch or feed with the same predicate. The feed continues there, or starts
            with a snapshot if those changes are no longer available.
        retain_s : float
            Seconds for which tokens stay valid, from 1 to a week. The table's changes are recorded for
            that long after the feed closes.
        by_stored_key : bool
            Identify rows by ``schema.primary_key``, so that a table with a ``global_key`` has the feed of
            one without a key. A token of such a feed, or of a release before 0.6, implies this.

        Returns
        -------
        Feed
            An iterator of `ChangeBatch` objects.

        Examples
        --------
        >>> import crescando
        >>> with crescando.open() as store:
        ...     items = store.create_table("items", like={"id": [1], "stock": [0]}, primary_key="id")
        ...     with items.subscribe("stock < 3") as feed:
        ...         _ = items.insert([{"id": 1, "stock": 5}, {"id": 2, "stock": 0}]).result()
        ...         next(feed).is_snapshot, next(feed).upserts.rows()
        (True, [(2, 0)])
        """
        build, values = builder(_select, where, None, None, None, 0, None, "sequential"), detached(params)
        functions = plugins.Definitions()  # The changes must match the same predicate as the snapshot.
        statement = functions.run(self._prepare, build)

        def bind(schema: TableSchema) -> Request:
            request = functions.run(statement.bind, values).request
            return request if request.schema == schema else statement.again(values, {schema.name: schema})

        return Feed(self._opened_on, self.name, bind, keep, after, retain_s, by_stored_key)

    # Prepared statements.
    def prepare_select(
        self,
        columns: Columns = None,
        where: Where = None,
        *,
        distinct: bool = False,
        order_by: OrderBy = None,
        offset: int = 0,
        limit: int | None = None,
        isolation: Isolation = "sequential",
    ) -> PreparedRead:
        """Return a `PreparedStatement` for a `select` whose parameters are supplied later."""
        build = _distinct if distinct else _select
        select = builder(build, where, None, columns, order_by, offset, limit, isolation)
        return self._prepare(select)

    def prepare_aggregate(
        self,
        where: Where = None,
        *,
        group_by: Columns = None,
        having: Where = None,
        order_by: OrderBy = None,
        offset: int = 0,
        limit: int | None = None,
        isolation: Isolation = "sequential",
        **aggregates: AggregateCall,
    ) -> PreparedRead:
        """Return a `PreparedStatement` for an `aggregate` whose parameters are supplied later."""
        build = builder(
            _aggregate, where, None, aggregates, group_by, having, order_by, offset, limit, isolation
        )
        return self._prepare(build)

    def prepare_update(self, where: Where, set: SetList, *, returning: Returning = None) -> PreparedWrite:
        """Return a `PreparedStatement` for an `update` whose parameters are supplied later."""
        return self._prepare(builder(_update, where, set, returning))

    def prepare_delete(self, where: Where, *, returning: Returning = None) -> PreparedWrite:
        """Return a `PreparedStatement` for a `delete` whose parameters are supplied later."""
        return self._prepare(builder(_delete, where, None, returning))

    def __repr__(self) -> str:
        return f"<table {self.name!r}>"

    def _submit_rows(
        self, kind: Kind, rows: object, nan_is_null: bool | None, returning: Returning
    ) -> WriteHandle:
        try:
            return submit_rows(self._dispatcher, kind, self.name, rows, nan_is_null, returning)
        except SCHEMA_ERRORS as error:
            if not self._may_retry(error, rows, returning):
                raise
        return submit_rows(self._dispatcher, kind, self.name, rows, nan_is_null, returning)

    def _prepare(self, build: Build) -> PreparedStatement[Any]:
        try:
            return PreparedStatement(self._opened_on, self.name, build)
        except SCHEMA_ERRORS as error:
            if not self._may_retry(
                error,
            ):
                raise
        return PreparedStatement(self._opened_on, self.name, build)

    def _may_retry(self, error: StatementError, *inputs: object) -> bool:
        """Refresh the catalog after a schema error; return whether the call can be repeated with `inputs`.

        An event loop must not block, so there the refresh is only started.
        """
        if _get_running_loop() is not None:
            self._dispatcher.recheck_catalog(error)
            return False
        self._refresh(error, None)
        return all(map(_is_reusable, inputs))

    def _run_read(
        self,
        timeout_s: float | None,
        params: Params,
        build: Callable[..., ResolvedStatement],
        where: Where,
        *options: Any,
    ) -> Any:
        """Run a read to completion, retrying once after a stale cached schema or an interruption."""
        dispatcher = self._dispatcher
        read = partial(submit_once, dispatcher, self.name, params, build, where, None, *options)
        known = dispatcher.backend.catalog.tables.get(self.name)
        try:
            handle = read()
        except SCHEMA_ERRORS as error:
            self._refresh(error, timeout_s)
            if dispatcher.backend.catalog.tables.get(self.name) == known:
                raise
            handle = read()
        deadline = Deadline(checked_timeout(timeout_s, dispatcher.timeout_s))
        try:
            return handle.only_result(timeout_s)
        except ReadInterruptedError:
            return read().only_result(deadline.left_s())

    def _refresh(self, error: StatementError, timeout_s: float | None) -> None:
        dispatcher = self._dispatcher
        seconds = dispatcher.timeout_s if timeout_s is None else timeout_s
        with suppress(ClosedError), confirming(error):
            dispatcher.check_entry()
            refresh = ControlHandle(dispatcher, dispatcher.backend.catalog.refresh(), dict, "the catalog")
            refresh.result(seconds if error.sqlstate in MISSING_OBJECT else min(RECHECK_S, seconds))


def _is_reusable(argument: object) -> bool:
    """Whether an argument can be read again: it is not an iterator or a stream, and contains none."""
    if isinstance(argument, (Mapping, list, tuple)):
        items = argument.values() if isinstance(argument, Mapping) else argument
        return all(isinstance(each, Sized) or not isinstance(each, Iterable) for each in items)
    return argument is None or (isinstance(argument, Sized) and not isinstance(argument, Iterator))


# Builders take the predicate, the assignments (None except in an update), their options and the schema.


def _update(
    where: Where, assignments: SetList, returning: Returning, schema: TableSchema
) -> ResolvedStatement:
    returned = returning_of(returning, schema, is_delete=False)
    return ResolvedStatement(update_template(where, assignments, returned, schema.column_names))


def _delete(where: Where, _: None, returning: Returning, schema: TableSchema) -> ResolvedStatement:
    returned = returning_of(returning, schema, is_delete=True)
    return ResolvedStatement(delete_template(where, returned, schema.column_names))


def _count(where: Where, _: None, isolation: Isolation, schema: TableSchema) -> ResolvedStatement:
    template = aggregate_template(where, {"count": AggregateCall("count", None)}, None, schema.column_names)
    return ResolvedStatement(_isolated(template, isolation), count_answer)


def _distinct(
    where: Where,
    _: None,
    columns: Columns,
    order_by: OrderBy,
    offset: int,
    limit: int | None,
    isolation: Isolation,
    schema: TableSchema,
) -> ResolvedStatement:
    template = _isolated(distinct_template(columns, where, schema), isolation)
    return _groups(template, None, order_by, offset, limit, schema)


def _select(
    where: Where,
    _: None,
    columns: Columns,
    order_by: OrderBy,
    offset: int,
    limit: int | None,
    isolation: Isolation,
    schema: TableSchema,
) -> ResolvedStatement:
    n_needed = limit_of(limit, offset)
    names = schema.column_names
    template = _isolated(read_template(columns, where, names), isolation)
    outputs = [name for name, _ in template.outputs] or names
    terms = [term for _, term in template.outputs]
    order: tuple[tuple[int, bool], ...] = ()
    if order_by is not None:
        template, order = with_sort_keys(template, orderings_of(order_by, outputs, names), schema)
    if n_needed is not None:
        template = replace(template, order=order, limit=n_needed)
    return ResolvedStatement(
        template, with_frame_types(rows_answer(len(outputs), order, offset, limit), terms)
    )


def _aggregate(
    where: Where,
    _: None,
    aggregates: Mapping[str, AggregateCall],
    group_by: Columns,
    having: Where,
    order_by: OrderBy,
    offset: int,
    limit: int | None,
    isolation: Isolation,
    schema: TableSchema,
) -> ResolvedStatement:
    template = aggregate_template(where, aggregates, group_by, schema.column_names)
    return _groups(_isolated(template, isolation), having, order_by, offset, limit, schema)


def _groups(
    template: Template, having: Where, order_by: OrderBy, offset: int, limit: int | None, schema: TableSchema
) -> ResolvedStatement:
    limit_of(limit, offset)
    columns = group_columns(template, schema)
    names = tuple(column.name for column in columns)
    n_keys = len(template.group_by)
    clauses = Clauses(having_of(having, names), orderings_of(order_by, names), offset, limit, n_keys)
    clauses.check(columns)
    terms: list[Expr | AggregateCall] = [term for _, term in template.group_by]
    terms += [call for _, call in template.aggregates]
    return ResolvedStatement(template, with_frame_types(groups_answer(names, clauses), terms))


def _isolated(template: Template, isolation: Isolation) -> Template:
    if isolation not in get_args(Isolation):
        known = " or ".join(map(repr, get_args(Isolation)))
        raise StatementError(f"isolation must be {known}, not {isolation!r}")
    return replace(template, isolation=isolation)
