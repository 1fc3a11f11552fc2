"""The verbs of a table.

Rules of the file: writes return a handle at once, since a stream of writes is
what the system is made for; reads block, and have a ``_nowait`` form that
returns a handle. Every statement is checked before anything is sent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, get_args

from crescando.client.binder.arguments import (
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
from crescando.client.binder.template import (
    AggregateCall,
    Params,
    Template,
    bind_returning,
    group_columns,
)
from crescando.client.data.answer import Answer
from crescando.client.data.intake import take_in
from crescando.client.execution.clauses import Clauses
from crescando.client.execution.dispatcher import Desk
from crescando.client.execution.handles import ControlHandle, ReadHandle, WriteHandle
from crescando.client.execution.inserts import load_again, load_requests
from crescando.client.execution.merge import count_answer, groups_answer, rows_answer
from crescando.client.prepared import SCHEMA_ERRORS, Build, PreparedStatement, Statement, submit_once
from crescando.engine.statement.shape import Kind
from crescando.errors import CrescandoError, StatementError
from crescando.protocol.requests import Explanation, Isolation
from crescando.schema import TableSchema

RECHECK_S = 1.0
"""How long an invalid read waits for the catalog, so that an outage barely delays its error."""

PreparedRead = PreparedStatement[ReadHandle[Answer]]
PreparedWrite = PreparedStatement[WriteHandle]


class Table:
    """A table of a session; made by ``Session.table``.

    Predicates are expressions (``col("origin") == "JFK"``), text with ``?`` or
    ``:name`` and `params`, or None for every row.

    Parameters
    ----------
    desk : Desk
    name : str
    """

    def __init__(self, desk: Desk, name: str) -> None:
        self._desk = desk
        self.name = name

    @property
    def schema(self) -> TableSchema:
        """The schema, as far as this session has heard."""
        return self._desk.schema(self.name)

    # Writes.
    def insert(
        self, rows: object, *, nan_is_null: bool | None = None, returning: Returning = None
    ) -> WriteHandle:
        """Add rows; a row whose key exists is rejected and stays as it is.

        Parameters
        ----------
        rows : object
            One dict, dicts, tuples in column order, a dict of columns, a NumPy structured
            array, a pandas or Polars frame, or an Arrow table or stream (see docs/dataframes.md).
            Columns not given become NULL.
        nan_is_null : bool, optional
            By default, pandas' missing values are NULL, except in a NOT NULL float column.
            False keeps NaN; True makes NaN NULL for every kind of input.
        returning : sequence of str, optional
            Columns of the rows written, for ``result().returned``: ``"id"`` or
            ``"new.id"`` as they are after, ``"old.id"`` as they were before (NULL
            where there was no row), ``"*"`` for all. Rejected rows return nothing.

        Returns
        -------
        WriteHandle
            One for all. More than 8,192 rows, or 64 MiB, are several operations, each
            atomic by itself, along the ring.

        Raises
        ------
        UnknownColumnError, TypeMismatchError
            If the rows do not fit the table; then nothing was sent.
        ClosedError
            If the session is closed.
        """
        return self._load(Kind.INSERT, rows, nan_is_null, returning)

    def upsert(
        self, rows: object, *, nan_is_null: bool | None = None, returning: Returning = None
    ) -> WriteHandle:
        """Add rows, or replace the given columns of those whose key exists.

        Takes and raises what `insert` does. Of rows with equal keys in one
        call the last wins.
        """
        if not self.schema.primary_key:
            raise StatementError(f"table {self.name!r} has no primary key to upsert by; use insert")
        return self._load(Kind.UPSERT, rows, nan_is_null, returning)

    def update(
        self, where: Where, set: SetList, params: Params = (), *, returning: Returning = None
    ) -> WriteHandle:
        """Change the rows that a predicate matches.

        Parameters
        ----------
        where : Expr, str or None
        set : mapping or str
            Column to constant or expression over the old row; or a SET list as
            text, whose ``?`` come before those of `where`.
        params : sequence or mapping
        returning : sequence of str, optional
            As of `insert`: ``returning=["id", "old.price", "new.price"]``.

        Raises
        ------
        KeyUpdateError
            For a column of the key.
        StatementError
            If the statement is wrong otherwise; then nothing was sent.
        """
        return self._write(_builder(_update, where, set, returning), params)

    def delete(self, where: Where, params: Params = (), *, returning: Returning = None) -> WriteHandle:
        """Remove the rows that a predicate matches; None removes all.

        `returning` is as of `insert`, but that plain names are columns as they were.
        """
        return self._write(_builder(_delete, where, returning), params)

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
        """Read rows, at one position of the order.

        Parameters
        ----------
        columns : sequence of str or Expr, optional
            Names, expressions, or SQL such as ``"*, upper(origin) AS o"``; all
            columns if not given.
        where : Expr, str or None
        params : sequence or mapping
            Values for ``?`` (columns first, then `where`) or ``:name``.
        order_by : sequence of str or Expr, optional
            ``"x"``, ``"x desc nulls first, 2"``, ``col("x").desc()``; ties go by the primary key.
            With `distinct`, over output columns.
        distinct : bool
            Whether to give each combination of values once (NULL equals NULL here).
        offset : int
            Rows to leave out first; without `order_by` the first by all output columns.
        limit : int, optional
            Most rows to give. Every storage process sends its first ``offset + limit``
            rows only. Without `order_by` they are the first by all output columns.
        isolation : str
            ``"sequential"``, in the session's order; ``"snapshot"``, which is
            not ordered itself: at the position the lead router has reached,
            behind what the session has seen and written; or ``"basic"``, asked of the
            owners directly: each answers at a position of its own, behind what the session
            has seen and written (RB13 §6.7).
        timeout_s : float, optional
            The session's default if not given.

        Raises
        ------
        StatementError
            If the statement is wrong; nothing was sent.
        ReadFailedError
            If the predicate or a column has no value on some row.
        DeadlineError
            If the time is over first.
        """
        build = _builder(_select, columns, where, distinct, order_by, offset, limit, isolation)
        answer: Answer = self._wait(build, params, timeout_s)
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
        """Submit a `select` and give its handle."""
        select = _builder(_select, columns, where, distinct, order_by, offset, limit, isolation)
        return self._read(select, params)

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
        """Read aggregates: ``table.aggregate(n=agg.count(), late=agg.max("dep_delay"))``.

        Parameters
        ----------
        where : Expr, str or None
        params : sequence or mapping
            Values for ``?`` (`group_by` first, then `where`) or ``:name``.
        group_by : sequence of str or Expr, optional
            Names, expressions, or text such as ``"extract(year from day) AS y"``;
            one row per combination of their values, NULL being one of them.
        having : Expr or str, optional
            Over the output columns; keeps the groups on which it is true. Takes no parameters.
        order_by : sequence of str or Expr, optional
            Over the output columns; ties go by the grouping terms.
        offset, limit : int, optional
            Groups to leave out first, and most groups to give.
        isolation, timeout_s
            As of `select`.
        **aggregates : AggregateCall
            From `crescando.agg`.

        Returns
        -------
        Answer
            A column per grouping term and per aggregate; one row per group, or
            one row if there is no `group_by`.

        Raises
        ------
        StatementError, ReadFailedError, DeadlineError
            As `select`.
        """
        build = _builder(_aggregate, where, aggregates, group_by, having, order_by, offset, limit, isolation)
        answer: Answer = self._wait(build, params, timeout_s)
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
        """Submit an `aggregate` and give its handle."""
        build = _builder(_aggregate, where, aggregates, group_by, having, order_by, offset, limit, isolation)
        return self._read(build, params)

    def count(
        self,
        where: Where = None,
        params: Params = (),
        *,
        isolation: Isolation = "sequential",
        timeout_s: float | None = None,
    ) -> int:
        """Count the rows that a predicate matches."""
        count: int = self._wait(partial(_count, where, isolation), params, timeout_s)
        return count

    def count_nowait(
        self, where: Where = None, params: Params = (), *, isolation: Isolation = "sequential"
    ) -> ReadHandle[int]:
        """Submit a `count` and give its handle."""
        return self._read(partial(_count, where, isolation), params)

    def explain(
        self,
        where: Where = None,
        params: Params = (),
        *,
        columns: Columns = None,
        timeout_s: float | None = None,
    ) -> tuple[Explanation, ...]:
        """Ask every storage process how it would find the rows of a `select`; nothing is read.

        Other statements are explained by their prepared form: ``prepare_update(...).explain(params)``.
        """
        return self.prepare_select(columns, where).explain(params, timeout_s=timeout_s)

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
        """Prepare a `select`: call it with values, or give many sets of values to its ``many``."""
        select = _builder(_select, columns, where, distinct, order_by, offset, limit, isolation)
        return PreparedStatement(self._desk, self.name, select)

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
        """Prepare an `aggregate`."""
        build = _builder(_aggregate, where, aggregates, group_by, having, order_by, offset, limit, isolation)
        return PreparedStatement(self._desk, self.name, build)

    def prepare_update(self, where: Where, set: SetList, *, returning: Returning = None) -> PreparedWrite:
        """Prepare an `update`."""
        return PreparedStatement(self._desk, self.name, _builder(_update, where, set, returning))

    def prepare_delete(self, where: Where, *, returning: Returning = None) -> PreparedWrite:
        """Prepare a `delete`."""
        return PreparedStatement(self._desk, self.name, _builder(_delete, where, returning))

    def __repr__(self) -> str:
        return f"<table {self.name!r}>"

    def _load(self, kind: Kind, rows: object, nan_is_null: bool | None, returning: Returning) -> WriteHandle:
        self._desk.check_usable()
        try:
            schema = self.schema
            returned = returning_of(returning, schema, is_delete=False)
            intake = take_in(schema, rows, fills_missing=kind is Kind.INSERT, nan_is_null=nan_is_null)
        except SCHEMA_ERRORS:
            self._desk.recheck_catalog()
            raise
        bytes_max = self._desk.home.backend.request_bytes_max
        requests = list(load_requests(kind, schema, intake, returned, bytes_max))
        agains = [
            partial(load_again, kind, self.name, intake.definitions, request.parameters, returned)
            for request in requests
        ]
        flights = self._desk.send(requests, agains)
        handle = WriteHandle(self._desk.home, schema, bind_returning(returned, schema), flights)
        return self._desk.hand_out([handle])[0]

    def _wait(self, build: Build, params: Params, timeout_s: float | None) -> Any:
        """Run a read; if it does not fit the cached schema, retry once with the current one."""
        known = self._desk.backend.catalog().get(self.name)
        try:
            handle = self._read(build, params)
        except SCHEMA_ERRORS:
            if not self._has_changed(known, timeout_s):
                raise
            handle = self._read(build, params)
        return handle.only_result(timeout_s)

    def _has_changed(self, known: TableSchema | None, timeout_s: float | None) -> bool:
        desk = self._desk
        with suppress(CrescandoError):  # The statement's own error is the more useful one.
            desk.check_usable()
            refresh = ControlHandle(desk, desk.backend.refresh_catalog(), dict, "the catalog")
            refresh.result(min(RECHECK_S, desk.timeout_s if timeout_s is None else timeout_s))
        return desk.backend.catalog().get(self.name) != known

    def _write(self, build: Build, params: Params) -> WriteHandle:
        handle: WriteHandle = submit_once(self._desk, self.name, build, params)
        return handle

    def _read(self, build: Build, params: Params) -> ReadHandle[Any]:
        handle: ReadHandle[Any] = submit_once(self._desk, self.name, build, params)
        return handle


def _builder(build: Callable[..., Statement], *arguments: object) -> Build:
    """Copy a call's collections, since they are read again if the table is recreated."""
    return partial(build, *map(_copied, arguments))


def _copied(argument: object) -> object:
    if argument is None or isinstance(argument, (str, int, bytes)) or not isinstance(argument, Iterable):
        return argument
    return dict(argument) if isinstance(argument, Mapping) else list(argument)


def _update(where: Where, assignments: SetList, returning: Returning, schema: TableSchema) -> Statement:
    returned = returning_of(returning, schema, is_delete=False)
    return Statement(update_template(where, assignments, returned, schema.column_names))


def _delete(where: Where, returning: Returning, schema: TableSchema) -> Statement:
    returned = returning_of(returning, schema, is_delete=True)
    return Statement(delete_template(where, returned, schema.column_names))


def _count(where: Where, isolation: Isolation, schema: TableSchema) -> Statement:
    template = aggregate_template(where, {"count": AggregateCall("count", None)}, None, schema.column_names)
    return Statement(_isolated(template, isolation), count_answer)


def _select(
    columns: Columns,
    where: Where,
    distinct: bool,
    order_by: OrderBy,
    offset: int,
    limit: int | None,
    isolation: Isolation,
    schema: TableSchema,
) -> Statement:
    if distinct:
        template = _isolated(distinct_template(columns, where, schema), isolation)
        return _groups(template, None, order_by, offset, limit, schema)
    wanted = limit_of(limit, offset)
    names = schema.column_names
    template = _isolated(read_template(columns, where, names), isolation)
    outputs = [name for name, _ in template.outputs] or names
    order: tuple[tuple[int, bool], ...] = ()
    if order_by is not None:
        template, order = with_sort_keys(template, orderings_of(order_by, outputs, names), schema)
    if wanted is not None:
        template = replace(template, order=order, limit=wanted)
    return Statement(template, rows_answer(len(outputs), order, offset, limit))


def _aggregate(
    where: Where,
    aggregates: Mapping[str, AggregateCall],
    group_by: Columns,
    having: Where,
    order_by: OrderBy,
    offset: int,
    limit: int | None,
    isolation: Isolation,
    schema: TableSchema,
) -> Statement:
    template = aggregate_template(where, aggregates, group_by, schema.column_names)
    return _groups(_isolated(template, isolation), having, order_by, offset, limit, schema)


def _groups(
    template: Template, having: Where, order_by: OrderBy, offset: int, limit: int | None, schema: TableSchema
) -> Statement:
    limit_of(limit, offset)
    columns = group_columns(template, schema)
    names = tuple(column.name for column in columns)
    n_keys = len(template.group_by)
    clauses = Clauses(having_of(having, names), orderings_of(order_by, names), offset, limit, n_keys)
    clauses.check(columns)
    return Statement(template, groups_answer(names, clauses))


def _isolated(template: Template, isolation: Isolation) -> Template:
    if isolation not in get_args(Isolation):
        known = " or ".join(map(repr, get_args(Isolation)))
        raise StatementError(f"isolation is {known}, not {isolation!r}")
    return replace(template, isolation=isolation)
