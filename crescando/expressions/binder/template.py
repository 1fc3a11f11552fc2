"""Turns a statement and its parameter values into requests, for the table API and for SQL.

A `Template` is the statement as written, with column names. Binding it to a schema yields a `BoundPlan`: the
shape that engines execute, and the source (`Slot`) of each parameter. `Prepared` caches these plans. Every
shape passes the engine's validator here, so errors are reported before anything is sent.
"""

from collections.abc import Mapping, Sequence
from functools import cached_property
from itertools import chain, groupby
from typing import TYPE_CHECKING, Any

from msgspec import Struct
from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.common.slices import yielding_slices
from crescando.compute.statement.functions import aggregate_type
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.row_keys import identifying_key
from crescando.compute.statement.shape import (
    Aggregate,
    Assignment,
    ColumnRef,
    Kind,
    Projection,
    Returned,
    Shape,
    Sort,
    with_options,
)
from crescando.engine.validate import validate_shape, with_name_check
from crescando.errors import StatementError, TypeMismatchError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.binder.fast_bind import FastFill, fast_fill, signature_of
from crescando.expressions.binder.key_ranges import RangeResolver
from crescando.expressions.binder.sizes import are_all_short, are_short, checked_size
from crescando.expressions.expression import ColumnName, Expr, Identifier
from crescando.expressions.parameters import (
    NOW,
    Rebind,
    Slot,
    Value,
    bindings,
    fill,
    placeholders,
)
from crescando.roles.protocol.requests import REQUEST_BYTES_MAX, Isolation, Request, RequestBatch
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.clock import current_time
from crescando.types import KeyRange

if TYPE_CHECKING:
    from crescando.expressions.binder.generated import (
        generated_error,
        generated_from,
        with_generated_assignments,
    )
    from crescando.expressions.binder.group_filters import WantedGroups, bind_group_filter
else:
    lazy_import(
        globals(),
        "crescando.expressions.binder.generated",
        "generated_error",
        "generated_from",
        "with_generated_assignments",
    )
    lazy_import(globals(), "crescando.expressions.binder.group_filters", "bind_group_filter")

Params = Sequence[object] | Mapping[str, object]
"""Values for placeholders: in order, or by name."""

PLANS_MAX = 128
"""Plans per statement, one per pattern of value types and NULLs. A full cache is cleared."""


class AggregateCall(Struct, frozen=True):
    """One aggregate of a read, before binding; `term` is None for count(*)."""

    function: str
    term: Expr | None
    source: str | None = None
    """The argument if it was a string; only the schema decides whether that is a name or SQL."""


class ReturnedColumn(Struct, frozen=True):
    """A column that a write returns, with its value before or after the write."""

    name: str
    column: str
    is_before: bool


class Template(Struct, frozen=True):
    """A read, update or delete before binding."""

    kind: Kind
    where: Expr | None = None
    outputs: tuple[tuple[str, Expr], ...] = ()
    """Names and expressions of a read's columns; empty for all columns of the table."""
    aggregates: tuple[tuple[str, AggregateCall], ...] = ()
    assignments: tuple[tuple[str, Expr], ...] = ()
    group_by: tuple[tuple[str, Expr], ...] = ()
    """Names and expressions of the grouping keys. A grouped read has no `outputs`."""
    order: tuple[tuple[int, bool], ...] = ()
    """For a read with a limit, each sort key as (index into `outputs`, is descending)."""
    limit: Expr | None = None
    """The maximum number of rows, as a literal or placeholder."""
    returning: tuple[ReturnedColumn, ...] = ()
    isolation: Isolation = "sequential"
    """Applies only to reads."""
    wanted: WantedGroups | None = None
    """The groups that a grouped read needs."""

    def keys(self) -> tuple[int | str, ...]:
        """Return the placeholder keys: those of the outputs, then SET, then WHERE."""
        terms = [term for _, term in (*self.outputs, *self.group_by, *self.assignments)]
        terms.extend(call.term for _, call in self.aggregates if call.term is not None)
        if self.wanted is not None:
            terms += self.wanted.terms()
        return placeholders([*terms, *(term for term in (self.where, self.limit) if term is not None)])


class BoundPlan(Struct, frozen=True, dict=True):
    """A template bound to one version of a table's schema."""

    schema: TableSchema
    shape: Shape
    slots: tuple[Slot, ...]
    resolver: RangeResolver
    is_reusable: bool
    """Whether the plan is valid for other values of the same Python types."""
    may_be_long: bool
    """Whether a parameter is a string, bytes or a list, so that requests need a size check."""
    fixed_ranges: tuple[KeyRange, ...] = ()
    """A copy of `RangeResolver.fixed_ranges`."""
    reads_clock: bool = False

    @cached_property
    def exact_shape(self) -> Shape:
        """The shape of a request that every schema change makes stale."""
        return replace(self.shape, names=-1)

    def fill(self, values: Mapping[int | str, Value]) -> tuple[Any, ...]:
        """Return an operation's parameters, or raise `Rebind` if the values need another plan."""
        return fill(self.slots, {**values, NOW.key: current_time()} if self.reads_clock else values)


def bind_template(template: Template, schema: TableSchema, values: Mapping[int | str, Value]) -> BoundPlan:
    """Bind a template to a schema for the types of `values`, or raise `StatementError`."""
    row_key = tuple(map(schema.column, identifying_key(schema))) or schema.columns
    return _bind(Binder(schema, values, row_key), template, schema, values)


def check_template(template: Template, schema: TableSchema) -> None:
    """Raise the errors of `bind_template` that do not depend on the values of placeholders."""
    binder = Binder(schema, {})
    try:
        _bind(binder, template, schema, {})
    except TypeMismatchError:
        # The mismatch may be due to a guessed type, so wait for the values.
        if not binder.has_guessed:
            raise


def _bind(
    binder: Binder, template: Template, schema: TableSchema, values: Mapping[int | str, Value]
) -> BoundPlan:
    projections = tuple(
        Projection(name, binder.projection(term)) for name, term in _outputs(template, schema)
    )
    group_by = tuple(binder.key(term) for _, term in template.group_by)
    aggregates = tuple(_aggregate(binder, name, call) for name, call in template.aggregates)
    assignments = tuple(_assignment(binder, schema, name, term) for name, term in template.assignments)
    if generates := bool(assignments) and any(each.generated for each in schema.columns):
        assignments = with_generated_assignments(binder, schema, assignments)
    where = None if template.where is None else binder.row_filter(template.where)
    shape = Shape(
        kind=template.kind,
        table=schema.id,
        schema_version=schema.version,
        where=where,
        projections=projections,
        aggregates=aggregates,
        assignments=assignments,
        group_by=group_by,
        order=tuple(Sort(output, is_descending) for output, is_descending in template.order),
        limit=None if template.limit is None else binder.limit(template.limit),
        returning=bind_returning(template.returning, schema),
    )
    # No engine assigns a key. The client deletes and inserts such rows, so it validates them as keyless.
    is_keyless = _assigns_any(template, schema, schema.key_columns)
    validate_shape(shape, replace(schema, partition_key="", primary_key=()) if is_keyless else schema)
    shape = replace(shape, names=-1) if generates else with_name_check(shape, schema)
    if template.wanted is not None:
        clauses = bind_group_filter(binder, values, template.wanted, group_by, aggregates)
        shape = with_options(shape, group_filter=clauses)
    # A process applies a write to all its rows, so replicas would diverge if a plug-in pruned wrongly.
    prunes = shape.kind is Kind.READ or not carries_positions(schema)
    resolver = RangeResolver(schema, where if prunes else None)
    may_be_long = any(slot.many or slot.kind.is_textual for slot in binder.slots)
    reads_clock = any(slot.source is NOW for slot in binder.slots)
    return BoundPlan(
        schema,
        shape,
        tuple(binder.slots),
        resolver,
        binder.is_reusable,
        may_be_long,
        resolver.fixed_ranges,
        reads_clock,
    )


def _assigns_any(template: Template, schema: TableSchema, columns: frozenset[str]) -> bool:
    if not (names := [name for name, _ in template.assignments]):
        return False
    return not columns.isdisjoint([*names, *(each.name for each in generated_from(schema, names))])


def _outputs(template: Template, schema: TableSchema) -> tuple[tuple[str, Expr], ...]:
    if template.kind is not Kind.READ or template.aggregates or template.group_by:
        return ()
    return template.outputs or tuple((name, ColumnName(name)) for name in schema.column_names)


def _aggregate(binder: Binder, name: str, call: AggregateCall) -> Aggregate:
    bind = binder.key if call.function == "count_distinct" else binder.projection
    term = None if call.term is None else bind(call.term)
    aggregate_type(call.function, None if term is None else term.type)
    return Aggregate(call.function, term, name)


def _assignment(binder: Binder, schema: TableSchema, name: str, term: Expr) -> Assignment:
    column = schema.column(name)
    is_unchanged = isinstance(term, ColumnName) and not isinstance(term, Identifier) and term.name == name
    if column.generated and not is_unchanged:
        raise generated_error(schema, name)
    return Assignment(column.id, binder.assignment(column, term))


def bind_returning(returning: Sequence[ReturnedColumn], schema: TableSchema) -> tuple[Returned, ...]:
    """Resolve the columns that a write returns to column ids."""
    columns = [(each, schema.column(each.column)) for each in returning]
    return tuple(
        Returned(each.name, ColumnRef(column.id, column.type), each.is_before) for each, column in columns
    )


def group_columns(template: Template, schema: TableSchema) -> tuple[ColumnDef, ...]:
    """Return the output columns of a grouped read: its keys, then its aggregates."""
    binder = Binder(schema, {})
    keys = [(name, binder.projection(term).type) for name, term in template.group_by]
    results = []
    for name, call in template.aggregates:
        term = _aggregate(binder, name, call).term
        results.append((name, aggregate_type(call.function, None if term is None else term.type)))
    return tuple(ColumnDef(name, kind, True, index) for index, (name, kind) in enumerate([*keys, *results]))


class Prepared:
    """A template with its cached plans, one per combination of the values' Python types.

    `constants` are the keys of the placeholders that `normalize` substituted for literals. There is no lock,
    because a race only binds the same plan twice. If it `is_lazy`, errors wait for `check` or a request.
    """

    def __init__(
        self,
        template: Template,
        schema: TableSchema,
        bytes_max: int = REQUEST_BYTES_MAX,
        constants: Sequence[str] = (),
        *,
        is_lazy: bool = False,
    ) -> None:
        if schema.view:
            raise StatementError(
                f"{schema.name!r} is a view and stores no rows; query it with SQL", sqlstate="42809"
            )
        self.template = template
        self.schema = schema
        self._bytes_max = bytes_max
        keys = template.keys()
        given = [key for key in keys if key not in constants]
        # -1 unless the parameters are numbered from 0 without gaps.
        self._n_positional = len(given) if set(given) == set(range(len(given))) else -1
        self._caller_keys = dict.fromkeys(given if self._n_positional < 0 else range(len(given)))
        self._keys = (*self._caller_keys, *constants)
        self._isolation = template.isolation
        self._assigns_key = _assigns_any(template, schema, schema.naming_columns)
        self._plans: dict[tuple[type, ...], BoundPlan] = {}
        self._fast: dict[tuple[type, ...] | None, tuple[BoundPlan, FastFill]] = {}
        self._is_checked = not self._keys
        if not self._keys:
            self._plans[()] = bind_template(template, schema, {})
        elif not is_lazy:
            self.check()

    def check(self) -> None:
        """Raise the errors that do not depend on the values."""
        if not self._is_checked:
            check_template(self.template, self.schema)
            self._is_checked = True

    def request(self, params: Params, constants: tuple[Value, ...] = (), is_exact: bool = False) -> Request:
        """Return the request for one set of values, or raise `StatementError`. See also `exact_shape`."""
        plan, parameters = self._fill(params, constants)
        ranges = plan.fixed_ranges or plan.resolver.ranges_of(parameters)
        shape = plan.exact_shape if is_exact else plan.shape
        request = Request(shape, parameters, ranges, self._isolation, schema=self.schema)
        if plan.may_be_long and not are_short(parameters):
            checked_size(request, self._bytes_max)
        return replace(request, is_atomic=True) if self._assigns_key else request

    def unrouted(
        self, params: Params, constants: tuple[Value, ...], is_exact: bool
    ) -> tuple[Shape, tuple[Any, ...]] | None:
        """Return the shape and parameters of `request`, or None if only that can decide on their validity."""
        try:
            plan, parameters = self._fill(params, constants)
        except StatementError:
            return None
        if plan.may_be_long and not are_short(parameters):
            return None
        return plan.exact_shape if is_exact else plan.shape, parameters

    def requests(self, params_list: Sequence[Params]) -> Sequence[Request]:
        """Return one request per set of values, or raise `StatementError`. The list must not be empty."""
        if self._assigns_key:
            return list(map(self.request, params_list))
        batches: list[RequestBatch] = []
        for part in yielding_slices(len(params_list)):
            batches += self._batches(params_list[part])
        if len(batches) == 1:
            return batches[0]
        if any(batch.shape is not batches[0].shape for batch in batches):
            return list(chain.from_iterable(batches))
        parameters = list(chain.from_iterable([batch.parameters for batch in batches]))
        ranges = list(chain.from_iterable([batch.ranges for batch in batches]))
        return RequestBatch(batches[0].shape, parameters, ranges, self._isolation, self.schema)

    def _batches(self, params_list: Sequence[Params]) -> list[RequestBatch]:
        fast = self._fill_batch(params_list)
        if fast is not None:
            return [fast]
        filled = [self._fill(params) for params in params_list]
        batches = []
        for _, group in groupby(filled, lambda each: id(each[0])):
            plans, parameters = zip(*group, strict=True)
            columns = list(zip(*parameters, strict=True))
            batches.append(self._batch(plans[0], list(parameters), columns))
        return batches

    def _batch(
        self, plan: BoundPlan, parameters: list[tuple[Any, ...]], columns: Sequence[Sequence[Any]]
    ) -> RequestBatch:
        """Return a batch of operations that share a plan, and check their sizes."""
        batch = RequestBatch(
            plan.shape, parameters, plan.resolver.ranges(parameters), self._isolation, self.schema
        )
        if plan.may_be_long and not are_all_short(columns):
            for request in batch:
                checked_size(request, self._bytes_max)
        return batch

    def _fill_batch(self, params_list: Sequence[Any]) -> RequestBatch | None:
        """Convert tuples of equal types column by column; return None if they need the general path."""
        if self._n_positional < 0 or set(map(type, params_list)) != {tuple}:
            return None
        try:
            columns: list[Sequence[Any]] = list(zip(*params_list, strict=True))
            signature = signature_of(columns)
            if signature not in self._fast:
                self._fill(params_list[0])
            found = self._fast.get(signature) if signature is not None else None
            if found is None:
                return None
            columns = found[1].fill_all(columns)
        except ValueError, Rebind, TypeMismatchError:
            # The general path finds the offending value and reports it.
            return None
        parameters = params_list if found[1].is_identity else zip(*columns, strict=True)
        return self._batch(found[0], list(parameters), columns)

    def _fill(self, params: Params, constants: tuple[Value, ...] = ()) -> tuple[BoundPlan, tuple[Any, ...]]:
        """Return a plan and its parameters, by the fast path, a cached plan, or else a new binding."""
        given: tuple[Any, ...]
        if (type(params) is tuple or type(params) is list) and len(params) == self._n_positional:
            given = tuple(params) + constants
        elif type(params) is dict and params.keys() == self._caller_keys.keys():
            given = tuple(map(params.__getitem__, self._caller_keys)) + constants
        else:
            given = (*bindings(tuple(self._caller_keys), params).values(), *constants)
        types = tuple(map(type, given))
        fast = self._fast.get(types)
        if fast is not None:
            try:
                return fast[0], fast[1].fill(given)
            except Rebind, TypeMismatchError:
                pass  # Take the general path.
        values = bindings(self._keys, dict[Any, Any](zip(self._keys, given, strict=True)))
        signature = tuple(map(type, values.values()))
        plan = self._plans.get(signature)
        try:
            parameters = None if plan is None else plan.fill(values)
        except Rebind, TypeMismatchError:
            parameters = None  # These values need their own plan, or an error that locates them.
        if plan is None or parameters is None:
            plan = bind_template(self.template, self.schema, values)
            parameters = tuple(slot.stored for slot in plan.slots)
        if plan.is_reusable:
            if max(len(self._plans), len(self._fast)) >= PLANS_MAX:
                self._plans, self._fast = {}, {}
            self._plans[signature] = plan
            if plan.slots and self._keys and (filler := fast_fill(plan.slots, types, self._keys)):
                self._fast[types] = plan, filler
        return plan, parameters
