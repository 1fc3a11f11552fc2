"""Prepared statements, which are validated once and submitted many times.

Unprepared `Table` calls go through `submit_once`, which caches their plans by their arguments without
constants. If a call is uncacheable or invalid, it is bound as written, so that errors quote the user's
values.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

import msgspec

from crescando.catalog.sources import gap_warnings
from crescando.client.data.answer import with_warnings
from crescando.client.execution.backend import OperationFuture
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.handles import ControlHandle, ReadHandle, WriteHandle
from crescando.client.execution.merge import Finish
from crescando.common.lazy import lazy_import
from crescando.common.signals import refuse_reentry
from crescando.common.slices import yielding_slices
from crescando.compute.functions import plugins
from crescando.errors import (
    KeyUpdateError,
    StatementError,
    TableChangedError,
    TypeMismatchError,
    UnknownColumnError,
    UnknownTableError,
)
from crescando.expressions.binder.normalize import (
    Uncacheable,
    call_key,
    call_without_constants,
    constant_key,
    is_short,
    template_key,
    with_expressions,
    without_constants,
)
from crescando.expressions.binder.template import Params, Prepared, Template, bind_returning
from crescando.expressions.parameters import Value
from crescando.roles.protocol.requests import Explanation, Explanations, Request
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.catalog.source_refusals import require_faithful
else:
    lazy_import(globals(), "crescando.catalog.source_refusals", "require_faithful")

SCHEMA_ERRORS = (KeyUpdateError, TypeMismatchError, UnknownColumnError, UnknownTableError)
"""Errors that an outdated catalog can cause."""


class ResolvedStatement(msgspec.Struct, frozen=True, gc=False):
    """A call's arguments, resolved for one schema."""

    template: Template
    finish: Finish[Any] | None = None
    """Turns a read's outcome into its result; None for writes."""


Build = Callable[[TableSchema], ResolvedStatement]
"""Resolves a call's arguments. Names, ``*`` and sort keys depend on the schema, so it runs for each one."""


class _Origin(msgspec.Struct, frozen=True):
    """The `Rebindable` of an operation: its statement, the schema it was built for, and how to rebuild it."""

    dispatcher: Dispatcher
    build: Build
    schema: TableSchema
    statement: ResolvedStatement
    functions: plugins.Definitions

    is_table_call: ClassVar[bool] = True
    """See `row_draws.needs_search`."""

    def handle_maker(self) -> Callable[[Any], Any]:
        if self.statement.finish is not None:
            return partial(ReadHandle, self.dispatcher, self.statement.finish)
        returning = bind_returning(self.statement.template.returning, self.schema)
        return partial(WriteHandle.of_one, self.dispatcher, self.schema, returning)

    def prepare(self, template: Template) -> Prepared:
        return Prepared(template, self.schema, self.dispatcher.backend.request_bytes_max)

    @property
    def schemas(self) -> tuple[TableSchema, ...]:
        return (self.schema,)

    def rebind(self, params: Params, catalog: Catalog) -> tuple[Request, Finish[Any] | None]:
        name = self.schema.name
        if name not in catalog:
            raise UnknownTableError(name, tuple(catalog))
        new = self.functions.run(_origin, self.dispatcher, self.build, catalog[name])
        template = new.statement.template
        # The write's handle already holds the names of the returned columns.
        if template.returning != self.statement.template.returning:
            raise TableChangedError(
                f"table {name!r} now has different returning columns; nothing was written, retry"
            )
        return new.prepare(template).request(params), new.statement.finish


def _origin(dispatcher: Dispatcher, build: Build, schema: TableSchema) -> _Origin:
    from crescando.expressions.plugin_calls import with_resolved_plugins

    if schema.options:
        require_faithful({}, schema)
    functions = plugins.definitions()
    statement = functions.run(build, schema)
    if plugins.EVER_DEFINED:
        template = functions.run(with_expressions, statement.template, with_resolved_plugins)
        statement = ResolvedStatement(template, statement.finish)
    if functions and statement.finish:  # It binds the clauses that the client evaluates.
        statement = ResolvedStatement(statement.template, functions.bound_to(statement.finish))
    if schema.options and (finish := statement.finish) and (warnings := gap_warnings({}, [schema])):
        statement = ResolvedStatement(
            statement.template, lambda outcome: with_warnings(finish(outcome), warnings)
        )
    return _Origin(dispatcher, build, schema, statement, functions)


def builder(build: Callable[..., ResolvedStatement], *arguments: object) -> Build:
    """Bind a call's arguments, copying collections, since they are read again if the table is recreated."""
    return partial(build, *map(copied, arguments))


def copied(argument: Any) -> Any:
    """Return a collection or iterator as a new list or dict, and any other argument unchanged."""
    if argument is None or isinstance(argument, (str, int, bytes)) or not isinstance(argument, Iterable):
        return argument
    return dict(argument) if isinstance(argument, Mapping) else list(argument)


class BoundOperation[H: ReadHandle[Any] | WriteHandle](msgspec.Struct, frozen=True, gc=False, eq=False):
    """A prepared statement with its values, for `Session.submit_many` or a write batch."""

    request: Request
    handle: Callable[[OperationFuture], H]
    """Creates the handle once the operation is submitted."""
    statement: PreparedStatement[H]
    params: Params
    origin: _Origin

    def __call__(self, catalog: Catalog) -> Request:
        """Rebuild the request for a newer catalog."""
        return self.statement.again(self.params, catalog)


class _CurrentPlan[H: ReadHandle[Any] | WriteHandle](msgspec.Struct, frozen=True):
    """A prepared statement's plan, valid for one version of the catalog."""

    catalog: Catalog
    origin: _Origin
    prepared: Prepared
    handle: Callable[[OperationFuture], H]


class PreparedStatement[H: ReadHandle[Any] | WriteHandle]:
    """A reusable statement, returned by the ``prepare_*`` methods of `Table`.

    Call it with parameter values to submit one operation, or use `many` for a batch. Both return handles,
    for reads as well as writes. Everything that does not depend on the values is validated when the
    statement is prepared, and again if the table's schema or a function plug-in changes.
    """

    def __init__(self, dispatcher: Dispatcher, table: str, build: Build) -> None:
        self._dispatcher = dispatcher
        self._table = table
        self._build = build
        dispatcher = dispatcher.joined()
        try:
            self._plan = self._prepare(dispatcher.catalog(), dispatcher.schema(table))
        except SCHEMA_ERRORS as error:
            dispatcher.recheck_catalog(error)
            raise

    def __call__(self, params: Params = ()) -> H:
        """Submit one operation with these parameter values and return its handle."""
        refuse_reentry()
        dispatcher = self._dispatcher if self._dispatcher.blocks is None else self._dispatcher.joined()
        plan = self._current(dispatcher)
        handle = plan.handle(dispatcher.send_one(plan.prepared.request(params), plan.origin, params))
        return dispatcher.track(handle) if dispatcher.is_transaction else handle

    def many(self, params_list: Sequence[Params]) -> list[H]:
        """Submit one operation per set of values, in order, as a batch.

        The batch is not atomic: each operation has its own log position, and operations of other sessions
        may run in between. Inputs above 2,048 operations are split so that other threads can interleave.
        A thread blocks once it is about 16,000 operations ahead of the store (backpressure); an event
        loop never does.

        Parameters
        ----------
        params_list : sequence
            Tuples for ``?``, mappings for ``:name``, or an array or frame with one row per operation.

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
        from crescando.client.data.parameter_sets import parameter_sets

        refuse_reentry()
        params_list = [] if params_list is None else parameter_sets(params_list, self._is_named)
        if not params_list:
            return []
        plan = self._current(dispatcher := self._dispatcher.joined())
        requests = plan.prepared.requests(params_list)
        futures = dispatcher.send(requests, [plan.origin] * len(params_list), params_list)
        handles: list[H] = []
        for span in yielding_slices(len(futures)):
            handles += map(plan.handle, futures[span])
        return list(map(dispatcher.track, handles)) if dispatcher.is_transaction else handles

    def bind(self, params: Params = ()) -> BoundOperation[H]:
        """Bind values without submitting, for `Session.submit_many` or a write batch."""
        plan = self._current(self._dispatcher.joined())
        return BoundOperation(plan.prepared.request(params), plan.handle, self, params, plan.origin)

    def explain(self, params: Params = (), *, timeout_s: float | None = None) -> tuple[Explanation, ...]:
        """Return each storage process's plan for one operation, without executing it.

        Returns
        -------
        tuple of Explanation
            One per reachable process. Print one for a readable plan.
        """
        request = self._current(self._dispatcher).prepared.request(params)
        self._dispatcher.check_entry()
        future = self._dispatcher.backend.out_of_band.explain(request)
        handle: ControlHandle[tuple[Explanation, ...]] = ControlHandle(
            self._dispatcher, future, Explanations, f"explain() on table {self._table!r}"
        )
        return handle.result(timeout_s)

    def _is_named(self) -> bool:
        keys = self._plan.prepared.template.keys()
        return any(isinstance(key, str) for key in keys)

    def _current(self, dispatcher: Dispatcher) -> _CurrentPlan[H]:
        """Return the plan for the cached catalog, preparing it again if its table or a function changed."""
        plan = self._plan
        is_outdated = plan.origin.functions and plan.origin.functions.are_outdated()
        catalog = dispatcher.catalog() if dispatcher.is_transaction else dispatcher.backend.catalog.tables
        if catalog is not plan.catalog or is_outdated:
            with dispatcher.on_cached_catalog():
                schema = dispatcher.schema(self._table)
            if not is_outdated and (schema is plan.origin.schema or schema == plan.origin.schema):
                plan = msgspec.structs.replace(plan, catalog=catalog)
            else:
                plan = self._prepare(catalog, schema)
            self._plan = plan
        return plan

    def _prepare(self, catalog: Catalog, schema: TableSchema) -> _CurrentPlan[H]:
        origin = _origin(self._dispatcher, self._build, schema)
        return _CurrentPlan(catalog, origin, origin.prepare(origin.statement.template), origin.handle_maker())

    def again(self, params: Params, catalog: Catalog) -> Request:
        """Rebuild the request for one set of values after a catalog change."""
        return self._plan.origin.rebind(params, catalog)[0]

    def __repr__(self) -> str:
        return f"<prepared {self._plan.prepared.template.kind.value} on {self._table!r}>"


class _CachedPlan(msgspec.Struct, frozen=True):
    """Everything about an unprepared call that does not depend on its values."""

    origin: _Origin
    prepared: Prepared
    constants: tuple[Value, ...]
    """The literals in its SQL strings and options."""
    options: tuple[Any, ...]
    handle: Callable[[OperationFuture], Any]
    functions: plugins.Definitions


def submit_once(
    dispatcher: Dispatcher,
    table: str,
    params: Params,
    build: Callable[..., ResolvedStatement],
    where: Any,
    assignments: Any,
    *options: Any,
) -> Any:
    """Submit the statement ``build(where, assignments, *options, schema)`` and return its handle."""
    refuse_reentry()
    literals: list[Value] = []
    try:
        schema = dispatcher.schema(table)
        # By identity, since a new cluster reuses table ids; the entry keeps its schema alive.
        key = (id(schema), build, call_key(where, assignments, options, literals))
        cached = dispatcher.statements.get(key)
        if cached is None or (cached.functions and cached.functions.are_outdated()):
            options = tuple(map(copied, options))
            general = partial(build, *call_without_constants(where, assignments), *options)
            cached = _plan(_origin(dispatcher.home, general, schema), len(literals), options)
            if is_short(key):
                dispatcher.cache(key, cached)
        origin, constants = cached.origin, cached.constants
        if literals:
            constants = (*literals, *constants)
            written = partial(build, where, copied(assignments), *cached.options)
            origin = _Origin(origin.dispatcher, written, schema, origin.statement, origin.functions)
        request, handle = cached.prepared.request(params, constants), cached.handle
    except StatementError, Uncacheable:
        request = None
    if request is None:
        try:
            origin = _origin(
                dispatcher.home, builder(build, where, assignments, *options), dispatcher.schema(table)
            )
            request, handle = _request(origin, params), origin.handle_maker()
        except SCHEMA_ERRORS as error:
            dispatcher.recheck_catalog(error)
            raise
    return dispatcher.track(handle(dispatcher.send_one(request, origin, params)))


def _plan(origin: _Origin, n_literals: int = 0, options: tuple[Any, ...] = ()) -> _CachedPlan:
    prepared, constants = shared_plan(origin.dispatcher, origin.statement.template, origin.schema, n_literals)
    prepared.check()
    return _CachedPlan(origin, prepared, constants, options, origin.handle_maker(), origin.functions)


def shared_plan(
    dispatcher: Dispatcher, template: Template, schema: TableSchema, n_literals: int = 0
) -> tuple[Prepared, tuple[Value, ...]]:
    """Return the plan shared by templates that differ only in constants, and this template's constants."""
    normalised, constants = template_key(template)
    key = (id(schema), normalised)
    prepared = dispatcher.statements.get(key)
    if prepared is None:
        keys = tuple(map(constant_key, range(n_literals + len(constants))))
        prepared = Prepared(
            without_constants(template, n_literals),
            schema,
            dispatcher.backend.request_bytes_max,
            keys,
            is_lazy=True,
        )
        dispatcher.cache(key, prepared)
    return prepared, constants


def _request(origin: _Origin, params: Params) -> Request:
    with suppress(StatementError, Uncacheable):
        cached = _plan(origin)
        return cached.prepared.request(params, cached.constants)
    # Bind the statement with its constants in place, so that any error refers to what the user wrote.
    return origin.prepare(origin.statement.template).request(params)


def submit_many(dispatcher: Dispatcher, operations: Sequence[BoundOperation[Any]]) -> list[Any]:
    """Submit operations of any prepared statements, in order; see `PreparedStatement.many`."""
    refuse_reentry()
    if not operations:
        return []
    dispatcher = dispatcher.joined()
    if dispatcher.is_transaction:  # Its statements are of one kind, and on one table.
        return [
            dispatcher.track(x.handle(dispatcher.send_one(x.request, x.origin, x.params))) for x in operations
        ]
    futures = dispatcher.send(
        [each.request for each in operations],
        [each.origin for each in operations],
        [each.params for each in operations],
    )
    return [dispatcher.track(each.handle(sent)) for each, sent in zip(operations, futures, strict=True)]
