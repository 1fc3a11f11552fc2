"""Prepared statements, which are validated once and submitted many times.

Unprepared `Table` calls use the same machinery through `submit_once`, which caches their plans.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Generic, TypeVar

import msgspec
import numpy as np

from crescando.client.binder.normalize import (
    Uncacheable,
    call_key,
    call_without_constants,
    constant_key,
    form_of,
    is_short,
    without_constants,
)
from crescando.client.binder.template import Params, Prepared, Template, bind_returning
from crescando.client.execution.backend import Flight
from crescando.client.execution.dispatcher import Catalog, Desk
from crescando.client.execution.handles import ControlHandle, ReadHandle, WriteHandle
from crescando.client.execution.merge import Finish
from crescando.client.expressions.parameters import Value
from crescando.client.futures.slices import stretches
from crescando.errors import (
    KeyUpdateError,
    PredicateError,
    StatementError,
    TypeMismatchError,
    UnknownColumnError,
    UnknownTableError,
)
from crescando.protocol.requests import Explanation, Explanations, Request
from crescando.schema import TableSchema

H = TypeVar("H", bound=ReadHandle[Any] | WriteHandle)

SCHEMA_ERRORS = (KeyUpdateError, TypeMismatchError, UnknownColumnError, UnknownTableError)
"""Errors that an outdated catalog can cause."""


class Statement(msgspec.Struct, frozen=True, gc=False):
    """A call's arguments, resolved for one schema."""

    template: Template
    finish: Finish[Any] | None = None
    """Turns a read's outcome into its result; None for writes."""


Build = Callable[[TableSchema], Statement]
"""Resolves a call's arguments. Names, ``*`` and sort keys depend on the schema, so it runs for each one."""


class _Origin(msgspec.Struct, frozen=True):
    """The `Rebindable` of an operation: its statement, the schema it was built for, and how to rebuild it."""

    desk: Desk
    build: Build
    schema: TableSchema
    statement: Statement

    def handle_maker(self) -> Callable[[Any], Any]:
        if self.statement.finish is not None:
            return partial(ReadHandle, self.desk, self.statement.finish)
        returning = bind_returning(self.statement.template.returning, self.schema)
        return partial(WriteHandle.of_one, self.desk, self.schema, returning)

    def prepare(self, template: Template) -> Prepared:
        return Prepared(template, self.schema, self.desk.backend.request_bytes_max)

    @property
    def schemas(self) -> tuple[TableSchema, ...]:
        return (self.schema,)

    def rebind(self, params: Params, catalog: Catalog) -> tuple[Request, Finish[Any] | None]:
        name = self.schema.name
        if name not in catalog:
            raise UnknownTableError(name, tuple(catalog))
        new = _origin(self.desk, self.build, catalog[name])
        template = new.statement.template
        # The write's handle already holds the names of the returned columns.
        if template.returning != self.statement.template.returning:
            raise StatementError(
                f"table {name!r} now has different returning columns; nothing was written, retry"
            )
        return new.prepare(template).request(params), new.statement.finish


def _origin(desk: Desk, build: Build, schema: TableSchema) -> _Origin:
    return _Origin(desk, build, schema, build(schema))


def builder(build: Callable[..., Statement], *arguments: object) -> Build:
    """Bind a call's arguments, copying collections, since they are read again if the table is recreated."""
    return partial(build, *map(copied, arguments))


def copied(argument: Any) -> Any:
    """Return a collection or iterator as a new list or dict, and any other argument unchanged."""
    if argument is None or isinstance(argument, (str, int, bytes)) or not isinstance(argument, Iterable):
        return argument
    return dict(argument) if isinstance(argument, Mapping) else list(argument)


class BoundOperation(msgspec.Struct, Generic[H], frozen=True, gc=False, eq=False):
    """A prepared statement with its values, for `Session.submit_many` or a write batch."""

    request: Request
    handle: Callable[[Flight], H]
    """Creates the handle once the operation is submitted."""
    statement: PreparedStatement[H]
    params: Params
    origin: _Origin

    def __call__(self, catalog: Catalog) -> Request:
        """Rebuild the request for a newer catalog."""
        return self.statement.again(self.params, catalog)


class _Current(msgspec.Struct, Generic[H], frozen=True):
    """A prepared statement's plan, valid for one version of the catalog."""

    catalog: Catalog
    origin: _Origin
    prepared: Prepared
    handle: Callable[[Flight], H]


class PreparedStatement(Generic[H]):
    """A reusable statement, returned by the ``prepare_*`` methods of `Table`.

    Call it with parameter values to submit one operation, or use `many` for a batch. Both return handles,
    for reads as well as writes. Everything that does not depend on the values is validated when the
    statement is prepared, and again if the table's schema changes.
    """

    def __init__(self, desk: Desk, table: str, build: Build) -> None:
        self._desk = desk
        self._table = table
        self._build = build
        try:
            self._now = self._prepare(desk.backend.catalog(), desk.schema(table))
        except SCHEMA_ERRORS:
            desk.recheck_catalog()
            raise

    def __call__(self, params: Params = ()) -> H:
        """Submit one operation with these parameter values and return its handle."""
        now = self._current()
        return now.handle(self._desk.send_one(now.prepared.request(params), now.origin, params))

    def many(self, params_list: Sequence[Params]) -> list[H]:
        """Submit one operation per set of values, in order, as a batch.

        The batch is not atomic: each operation has its own log position, and operations of other sessions
        may run in between. Inputs above 2,048 operations are split so that other threads can interleave.
        A thread blocks once it is about 16,000 operations ahead of the store (backpressure); an event
        loop never does.

        Parameters
        ----------
        params_list : sequence
            Tuples for ``?``, mappings for ``:name``, or a NumPy array with one row per operation.

        Returns
        -------
        list of ReadHandle or WriteHandle
            One handle per operation, in the same order.

        Raises
        ------
        StatementError
            If any set of values is invalid. Nothing is sent.
        ClosedError
            If the session is closed. If it closes during the call, the handles of the unsent operations
            raise this error instead.
        """
        params_list = _rows(params_list)
        if not params_list:
            return []
        now = self._current()
        requests = now.prepared.requests(params_list)
        flights = self._desk.send(requests, [now.origin] * len(params_list), params_list)
        handles: list[H] = []
        for some in stretches(len(flights)):
            handles += map(now.handle, flights[some])
        return handles

    def bind(self, params: Params = ()) -> BoundOperation[H]:
        """Bind values without submitting, for `Session.submit_many` or a write batch."""
        now = self._current()
        return BoundOperation(now.prepared.request(params), now.handle, self, params, now.origin)

    def explain(self, params: Params = (), *, timeout_s: float | None = None) -> tuple[Explanation, ...]:
        """Return each storage process's plan for one operation, without executing it.

        Returns
        -------
        tuple of Explanation
            One per reachable process. Print one for a readable plan.
        """
        request = self._current().prepared.request(params)
        self._desk.check_usable()
        future = self._desk.backend.explain(request)
        handle: ControlHandle[tuple[Explanation, ...]] = ControlHandle(
            self._desk, future, Explanations, f"explain() on table {self._table!r}"
        )
        return handle.result(timeout_s)

    def _current(self) -> _Current[H]:
        now = self._now
        catalog = self._desk.backend.catalog()
        if catalog is not now.catalog:
            if self._table not in catalog:
                self._desk.recheck_catalog()
            schema = self._desk.schema(self._table)
            if schema is now.origin.schema or schema == now.origin.schema:
                now = msgspec.structs.replace(now, catalog=catalog)
            else:
                now = self._prepare(catalog, schema)
            self._now = now
        return now

    def _prepare(self, catalog: Catalog, schema: TableSchema) -> _Current[H]:
        origin = _origin(self._desk, self._build, schema)
        return _Current(catalog, origin, origin.prepare(origin.statement.template), origin.handle_maker())

    def again(self, params: Params, catalog: Catalog) -> Request:
        """Rebuild the request for one set of values after a catalog change."""
        return self._now.origin.rebind(params, catalog)[0]

    def __repr__(self) -> str:
        return f"<prepared {self._now.prepared.template.kind.value} on {self._table!r}>"


def _rows(params_list: Any) -> list[Params]:
    if hasattr(params_list, "columns"):
        # Iterating a frame yields its columns, which could pass for rows.
        raise PredicateError("many() takes rows, not a frame; pass a list of tuples or a NumPy array")
    if not isinstance(params_list, np.ndarray):
        return [] if params_list is None else list(params_list)
    array = params_list.copy()
    if array.ndim < 2 and array.dtype.kind == "O":
        return [each if isinstance(each, (tuple, list, dict)) else (each,) for each in array.flat]
    if array.ndim < 2 and not array.dtype.names:
        array = array.reshape(-1, 1)
    # tolist() is faster, but would turn nanosecond times into integers.
    return list(map(tuple, array.tolist() if array.dtype.kind in "biufSU" else array))


class _Cached(msgspec.Struct, frozen=True):
    """Everything about an unprepared call that does not depend on its values."""

    origin: _Origin
    prepared: Prepared
    constants: tuple[Value, ...]
    """The literals in its SQL strings and options."""
    options: tuple[Any, ...]
    handle: Callable[[Flight], Any]


def submit_once(
    desk: Desk,
    table: str,
    params: Params,
    build: Callable[..., Statement],
    where: Any,
    assignments: Any,
    *options: Any,
) -> Any:
    """Submit the statement ``build(where, assignments, *options, schema)`` and return its handle."""
    found: list[Value] = []
    try:
        schema = desk.schema(table)
        # By identity, since a new cluster reuses table ids; the entry keeps its schema alive.
        key = (id(schema), build, call_key(where, assignments, options, found))
        cached = desk.statements.get(key)
        if cached is None:
            options = tuple(map(copied, options))
            general = partial(build, *call_without_constants(where, assignments), *options)
            cached = _plan(_origin(desk.home, general, schema), len(found), options)
            if is_short(key):
                desk.remember(key, cached)
        origin, constants = cached.origin, cached.constants
        if found:
            constants = (*found, *constants)
            written = partial(build, where, copied(assignments), *cached.options)
            origin = _Origin(origin.desk, written, schema, origin.statement)
        request, handle = cached.prepared.request(params, constants), cached.handle
    except (StatementError, Uncacheable):
        request = None
    if request is None:
        try:
            origin = _origin(desk.home, builder(build, where, assignments, *options), desk.schema(table))
            request, handle = _request(origin, params), origin.handle_maker()
        except SCHEMA_ERRORS:
            desk.recheck_catalog()
            raise
    return desk.hand_out(handle(desk.send_one(request, origin, params)))


def _plan(origin: _Origin, n_found: int = 0, options: tuple[Any, ...] = ()) -> _Cached:
    prepared, constants = shared_plan(origin.desk, origin.statement.template, origin.schema, n_found)
    return _Cached(origin, prepared, constants, options, origin.handle_maker())


def shared_plan(
    desk: Desk, template: Template, schema: TableSchema, n_found: int = 0
) -> tuple[Prepared, tuple[Value, ...]]:
    """Return the plan shared by templates that differ only in constants, and this template's constants."""
    form, constants = form_of(template)
    key = (id(schema), form)
    prepared = desk.statements.get(key)
    if prepared is None:
        keys = tuple(map(constant_key, range(n_found + len(constants))))
        prepared = Prepared(
            without_constants(template, n_found), schema, desk.backend.request_bytes_max, keys
        )
        desk.remember(key, prepared)
    return prepared, constants


def _request(origin: _Origin, params: Params) -> Request:
    with suppress(StatementError, Uncacheable):
        cached = _plan(origin)
        return cached.prepared.request(params, cached.constants)
    # Bind the statement with its constants in place, so that any error refers to what the user wrote.
    return origin.prepare(origin.statement.template).request(params)


def submit_many(desk: Desk, operations: Sequence[BoundOperation[Any]]) -> list[Any]:
    """Submit operations of any prepared statements, in order; see `PreparedStatement.many`."""
    if not operations:
        return []
    flights = desk.send(
        [each.request for each in operations],
        [each.origin for each in operations],
        [each.params for each in operations],
    )
    return [desk.hand_out(each.handle(flight)) for each, flight in zip(operations, flights, strict=True)]
