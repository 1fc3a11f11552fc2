"""Plans UPDATE and DELETE, and what they share with INSERT: subqueries, SET lists and RETURNING.

A subquery runs before its write, which is then translated again with the result as typed constants.
A volatile WITH query that several subqueries read runs before those, so that they all see one result.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Self

import msgspec

from crescando.catalog import sequences
from crescando.client.binder.bind import Binder
from crescando.client.binder.generated import generated_error
from crescando.client.binder.template import Params, ReturnedColumn, Template
from crescando.client.data.answer import Answer
from crescando.client.data.coercion import coerced
from crescando.client.data.columns import null_column
from crescando.client.execution.backend import OperationFuture
from crescando.client.execution.clauses import RowEvaluator, bind_outputs
from crescando.client.execution.defaults import default_expression
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.handles import WriteHandle
from crescando.client.execution.outcome import WriteResult, summarise
from crescando.client.expressions.expression import (
    ColumnName,
    Expr,
    Literal,
    Placeholder,
    call,
    connect,
)
from crescando.client.futures.waiting import Steps
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.shape import Kind
from crescando.errors import (
    OperationError,
    ReadFailedError,
    RowsRejectedError,
    TableChangedError,
    TypeMismatchError,
)
from crescando.protocol.requests import Request, WriteOutcome
from crescando.query.correlation import shared_volatile_queries
from crescando.query.joins.plan import has_duckdb
from crescando.query.locked_subqueries import with_materialized
from crescando.query.locking import plan_locking
from crescando.query.one_position import at_one_position
from crescando.query.plans import (
    ParamValues,
    PlanContext,
    RequestPlan,
    SqlPlan,
    access_paths,
    indented,
)
from crescando.query.quantified import LeftOperand, quantified
from crescando.query.row_source import plan_row_source
from crescando.query.running import StatementRun
from crescando.query.sequence_functions import has_sequence_call
from crescando.query.translate import COMPARISONS, TableScope, is_constant_query
from crescando.schema import DataType, TableSchema
from crescando.sql.column_input import input_of
from crescando.sql.dialects import EXPRESSION
from crescando.sql.parser import Parser
from crescando.sql.tree import Node, literal
from crescando.transactions.infallible import is_total
from crescando.transactions.retry import retrying

_PREDICATES = (*COMPARISONS, "where", "in", "between", "nullsafeeq", "nullsafeneq")

DEFAULTED = object()
"""The value of the parentheses that `with_sequence_defaults` has put in place of DEFAULT."""


def with_sequence_defaults(context: PlanContext, update: Node) -> Node:
    """Return an UPDATE in which each DEFAULT that takes values from a sequence is spelled out."""
    if not any(each.expression.key == "default" for each in update.expressions):
        return update
    scope, items = TableScope(context.parsed, context.catalog, update.this), list(update.expressions)
    for at, item in enumerate(items):
        column = scope.schema.column(scope.column_name(item.columns[0].this))
        own = column.has_sequence and sequences.Sequence(scope.schema, column).name
        sql = sequences.nextval_sql(own) if own else column.default
        if item.expression.key == "default" and sequences.sequences_in(sql):
            value = Node("paren", -1, DEFAULTED, this=Parser.of(sql, EXPRESSION).expression())
            for each in value.walk():
                each.start = -1
            items[at] = item.copy(expression=value)
    return update if items == update.expressions else update.copy(expressions=items)


@dataclass(slots=True)
class Subqueries:
    """The subqueries of a write."""

    results: ParamValues | None
    """The statement's parameters and the `Answer` of each subquery, once they have run."""
    plans: dict[str, SqlPlan] = field(default_factory=dict)
    nodes: dict[int, dict[str, Node]] = field(default_factory=dict)
    """The subqueries by their offset in the statement, and then by their key."""
    count: int = 0
    has_values: bool = False
    """Whether a subquery is part of an expression, which must then be translated again with its result."""


class WriteScope(TableScope):
    """Translates the expressions of a write, with the results of its subqueries if they are known."""

    def __init__(self, context: PlanContext, table: Node | None, subqueries: Subqueries) -> None:
        super().__init__(context.parsed, context.catalog, table)
        self._context = context
        self._subqueries = subqueries

    def expression(self, node: Node) -> Expr:
        """Return a node as an expression in which constants stand for subqueries."""
        if node.key == "in" and node.args.get("query"):
            return self._quantified(node.this, "=", False, node.args["query"])
        if node.key in COMPARISONS and node.expression.key in ("any", "all"):
            query = node.expression
            return self._quantified(node.this, COMPARISONS[node.key], query.key == "all", query.this)
        if node.key == "exists":
            self._check_args(node, "this")
            key, answer = self._result(node.this, None)
            return key if answer is None else Literal(len(answer) > 0)
        if node.key == "subquery" and not is_constant_query(node):
            return self._scalar(node)
        return super().expression(node)

    def cell(self, node: Node) -> Expr:
        """Translate an item of VALUES. One that uses a sequence becomes a subquery, since it may block."""
        if not (node.args and has_sequence_call(node)):
            return self.expression(node)
        query = Node("subquery", this=Node("select", expressions=[node])).copy()
        query.parent = node.parent
        return self._scalar(query)

    def _result(self, node: Node, width: int | None) -> tuple[Placeholder, Answer | None]:
        """Return a subquery's stand-in and its result. A `width` of None means EXISTS."""
        key, results = self.subquery(node, is_exists=width is None), self._subqueries.results
        self._subqueries.has_values = True
        answer = None if results is None else results[key.key]
        if answer is not None and width not in (None, len(answer.names)):
            wanted = "one column" if width == 1 else f"{width} columns"
            raise self._error(node, f"the subquery must return {wanted}, not {len(answer.names)}")
        return key, answer

    def _scalar(self, node: Node) -> Expr:
        key, answer = self._result(node, 1)
        if answer is None:
            return key
        if len(answer) > 1:
            raise ReadFailedError(
                f"a subquery used as a value returned {len(answer)} rows; use IN or LIMIT 1", sqlstate="21000"
            )
        value, kind = Literal(answer.rows()[0][0] if len(answer) else None), answer.types[0]
        is_null_argument = value.value is None and node.parent.key == "function" and self.parsed.source
        if is_null_argument or (kind.is_packed and not kind.is_number):
            # The Python value does not determine the type.
            return value.cast(kind)
        # A predicate must see the type that it has in a query, whereas a stored value adapts to its column.
        # An exact number that is only compared needs no cast, which would prevent a lookup by key.
        if kind.is_number and (kind.is_float or node.parent.key not in _PREDICATES):
            ancestor = node.parent
            while ancestor and ancestor.key not in _PREDICATES:
                ancestor = ancestor.parent
            if ancestor and value.value is not None:
                return value.cast(kind)
        if kind is DataType.STRING and node.parent.key in _PREDICATES:
            # A query compares this value exactly, whereas a constant would match its normal form too.
            rules = filter(None, map(input_of, self.schema.columns))
            if any(each.form and len(each.spellings(value.value)) > 1 for each in rules):
                return call("concat", value, "")
        return value

    def _quantified(self, tested: Node, op: str, is_all: bool, query: Node) -> Expr:
        terms = list(map(self.expression, tested.expressions if tested.key == "tuple" else [tested]))
        if not terms or (len(terms) > 1 and op != ("<>" if is_all else "=")):
            raise self.parsed.unsupported(
                tested, "this comparison of a row with a subquery is not supported; use IN"
            )
        answer = self._result(query, len(terms))[1]
        if answer is None:
            return connect("and", *(term.is_null() for term in terms))  # Stands in for name resolution.
        binder = Binder(self.schema, self._subqueries.results or {})
        clause = tested.parent.parent
        while clause.key in ("and", "or", "paren"):
            clause = clause.parent
        typed = []
        for term in terms:
            kind = binder.projection(term).type
            # The cast keeps the subquery's strings from being normalised as constants are.
            is_string_column = kind is DataType.STRING and isinstance(term, ColumnName)
            typed.append(LeftOperand(term.cast(kind) if is_string_column else term, kind))
        return quantified(typed, op, is_all, answer, is_filter=clause.key == "where")

    def subquery(self, node: Node, *, is_exists: bool = False) -> Placeholder:
        """Plan a query and return the parameter that will hold its result."""
        is_row_source = node.parent is not None and node.parent.key == "insert"
        while node.key == "subquery" and sum(map(bool, node.args.values())) == 1:
            node = node.this
        offset = max(each.start for each in node.walk())
        known = self._subqueries.nodes.setdefault(offset, {})
        if offset >= 0:  # The binder repeats some operands, whose copies must have one result.
            for key, other in known.items():
                if other.equals(node):
                    return Placeholder(key)
        key = f"\0subquery {self._subqueries.count}"
        known[key] = node
        self._subqueries.count += 1
        if self._subqueries.results is not None:
            return Placeholder(key)
        added = {}
        if common := self.parsed.tree.args.get("with_"):
            added["with_"] = common
            if node.args.get("with_"):
                node = Node("subquery", this=node)
        if is_exists and node.key == "select" and not node.args.get("limit"):
            added["limit"] = Node("limit", expression=literal(1))
        # An INSERT plans its rows last, so any other subquery is already known.
        plan = plan_row_source if is_row_source and not self._subqueries.plans else plan_locking
        self._subqueries.plans[key] = plan(self._context, node.copy(**added))
        return Placeholder(key)

    def set_list(self, owner: Node) -> list[tuple[tuple[str, ...], Node]]:
        """Return the targets and the value of each assignment. Only a subquery has several targets."""
        found: list[tuple[tuple[str, ...], Node]] = []
        seen: set[str] = set()
        for item in owner.expressions:
            targets, right = item.columns, item.expression
            if any(self.qualifier(each) not in ("", self.label) for each in targets):
                raise self._error(item, "SET takes a list of column = expression")
            names = tuple(self.column_name(each.this) for each in targets)
            for name, target in zip(names, targets, strict=True):
                if name in seen:
                    raise self._error(target, f"column {name!r} is assigned twice")
                if (
                    (identity := self.schema.column(name).identity)
                    and identity.is_always
                    and right.value != DEFAULTED
                ):
                    raise self._error(
                        target, f"column {name!r} is GENERATED ALWAYS and cannot be assigned", "428C9"
                    )
                seen.add(name)
            values = right.expressions if item.args["is_row"] and right.key == "tuple" else [right]
            if len(values) == len(names):
                found += (((name,), value) for name, value in zip(names, values, strict=True))
            elif right.key == "subquery" and owner.key == "update":
                found.append((names, right))
            else:
                raise self._error(item, "SET takes a list of column = expression, with one value per column")
        for names, value in found:
            for name in (x for x in names if self.schema.column(x).generated and value.key != "default"):
                raise generated_error(self.schema, name)
        return found

    def assigned(self, name: str, value: Node) -> Expr:
        """Translate the value that SET assigns to a column."""
        column = self.schema.column(name)
        if value.key == "default":
            return ColumnName(name) if column.generated else default_expression(column)
        term = self.expression(value)
        return Literal(coerced(term.value, column.type)) if isinstance(term, Literal) else term

    def assignments(self, owner: Node) -> dict[str, Expr]:
        """Translate the SET list of `owner`."""
        return {name: self.assigned(name, value) for (name,), value in self.set_list(owner)}


class ReturningScope(TableScope):
    """Translates RETURNING into expressions over `columns`, which the storage processes return."""

    def __init__(self, context: PlanContext, table: Node, is_delete: bool) -> None:
        super().__init__(context.parsed, context.catalog, table)
        self._is_delete = is_delete
        self.columns: dict[str, ReturnedColumn] = {}

    def qualifiers(self) -> Sequence[str]:
        return (self.label, "old", "new")

    def reference(self, qualifier: str, name: str) -> Expr:
        is_before = self._is_delete if qualifier in ("", self.label) else qualifier == "old"
        label = f"{'old' if is_before else 'new'}.{name}"
        self.columns[label] = ReturnedColumn(label, name, is_before)
        return ColumnName(label)


class WritePlan(RequestPlan):
    """The base of INSERT, UPDATE and DELETE."""

    is_write = True
    skips_duplicates = False
    checks_skipped_rows = True
    """Whether a row must satisfy the CHECK constraints even if a conflict keeps it from being inserted."""
    _materialized: Sequence[int] = ()
    """The positions of the WITH queries that run before the subqueries."""

    def __init__(self, context: PlanContext, node: Node, results: ParamValues | None = None) -> None:
        super().__init__(context, node)
        self.subqueries = Subqueries(results)
        self.returning: tuple[ReturnedColumn, ...] = ()
        self._computed: list[tuple[str, Expr]] = []
        self._stored: dict[str, tuple[int | str, DataType]] = {}
        self.prepare(context, node, node.this)
        if self.subqueries.count:
            self.is_immediate = False
            self._planned = context, node
            # Only DuckDB can read a materialized result.
            if len(self.subqueries.plans) > 1 and node.args.get("with_") and has_duckdb():
                queries = [x for each in self.subqueries.nodes.values() for x in each.values()]
                self._materialized = shared_volatile_queries(context, node, queries)
        elif node.args.get("with_"):
            raise context.parsed.unsupported(
                node.args["with_"], "WITH is not supported in a write without a subquery"
            )

    def prepare(self, context: PlanContext, node: Node, table: Node) -> None:
        """Translate the statement."""
        raise NotImplementedError

    def request(self, params: Any) -> Request:
        """Return the write's request."""
        raise NotImplementedError

    def requests(self, params_list: Sequence[Any]) -> list[Request]:
        """Return the requests for several sets of parameters."""
        return list(map(self.request, params_list))

    def batch(self, run: StatementRun, sets: Sequence[Params]) -> Sequence[Any] | None:
        """Return the argument of `requests`, or None if the write takes only one set of parameters."""
        return sets if self.is_immediate and not self.returning else None

    def target(self, context: PlanContext, node: Node, table: Node) -> None:
        """Resolve the table and the RETURNING clause."""
        scope = ReturningScope(context, table, node.key == "delete")
        self.schema = scope.schema
        if not node.args.get("returning"):
            return
        outputs = scope.outputs(node.args["returning"].expressions)
        plain = [(name, scope.columns[term.name]) for name, term in outputs if isinstance(term, ColumnName)]
        if len(plain) == len(outputs):
            self.returning = tuple(ReturnedColumn(name, each.column, each.is_before) for name, each in plain)
        else:
            scope.reference("", scope.names[0])  # Constants need a column for their row count.
            self.returning, self._computed = tuple(scope.columns.values()), outputs

    def coercing(self, assignments: dict[str, Expr]) -> tuple[tuple[str, Expr], ...]:
        """Return a SET list in which assigned parameters are replaced by those that `with_coerced` adds."""
        for name, term in assignments.items():
            if isinstance(term, Placeholder):
                self._stored[f"\0set {name}"] = term.key, self.schema.column(name).type
        return tuple(
            (name, Placeholder(f"\0set {name}") if isinstance(term, Placeholder) else term)
            for name, term in assignments.items()
        )

    def with_coerced(self, params: Params | ParamValues) -> ParamValues:
        """Return the values for a SET list from `coercing`."""
        values = self.values(params)
        values.update({key: coerced(values[given], kind) for key, (given, kind) in self._stored.items()})
        return values

    def subplans(self) -> Collection[SqlPlan]:
        """See `SqlPlan.subplans`. Those that read a materialized WITH query are planned by `resolved`."""
        return () if self._materialized else super().subplans()

    def resolved(self, run: StatementRun, params: Params) -> ParamValues:
        """Run the subqueries, and return their results with the parameters."""
        if self._materialized:
            context, node = self._planned
            # The results are passed on in the same way as those of locking subqueries.
            context = replace(context, parsed=replace(context.parsed, locks=True))
            node = with_materialized(
                node, self._materialized, lambda x: plan_locking(context, x).run(run, params)
            )
            write = type(self)(
                replace(context, parsed=replace(context.parsed, tree=node)), node
            ).guard_names()
            return at_one_position(write.subplans(), run, params, write.resolved)
        values = self.values(params)
        values.update({key: plan.run(run, params) for key, plan in self.subqueries.plans.items()})
        return values

    def specialized(self, values: ParamValues) -> Self:
        """Return the plan whose expressions contain the results that `resolved` returned."""
        return type(self)(*self._planned, values) if self.subqueries.has_values else self

    def replanned(self, catalog: Catalog) -> Self:
        """Return the plan for another catalog, with the same results of its subqueries."""
        new, results = super().replanned(catalog), self.subqueries.results
        return new if results is None else new.specialized(results)

    def run(self, run: StatementRun, params: Any) -> Any:
        """Run the subqueries and then the write."""
        if not self.subqueries.count or isinstance(params, ParamValues):
            is_atomic = run.is_atomic or (
                self.schema.is_constrained and run.dispatcher.home is run.dispatcher
            )
            return self._run_atomic(run, params) if is_atomic else super().run(run, params)
        values = self.resolved(run, params)
        return self.specialized(values).run(run, values)

    def submit(self, dispatcher: Dispatcher, params: Any) -> WriteHandle:
        """Send the write."""
        request = self.request(params)
        compute = self._computation(params) if self._computed else None
        return self._handle(dispatcher, request, dispatcher.send_one(request, self, params), compute)

    def run_or_submit(self, dispatcher: Dispatcher, params: Any) -> Any:
        """See `SqlPlan.run_or_submit`. A write in a transaction usually completes at once."""
        if dispatcher.atomic_statements or self._computed or not self.is_immediate:
            return super().run_or_submit(dispatcher, params)
        request = self.request(params)
        flight = dispatcher.send_one(request, self, params)
        if (outcome := flight.peek()) is not None:
            result = summarise(self.schema, (outcome,), request.shape.returning)
            if not result.rejected:
                return result
        return self._handle(dispatcher, request, flight, None)

    def _handle(
        self,
        dispatcher: Dispatcher,
        request: Request,
        flight: OperationFuture,
        compute: Callable[[Answer], Answer] | None,
    ) -> WriteHandle:
        if compute is None and not self.skips_duplicates:
            return dispatcher.track(WriteHandle(self._home, self.schema, request.shape.returning, (flight,)))
        flights = (_SkippingFlight(flight, self.skips_duplicates),)
        return dispatcher.track(
            _ComputedHandle(self._home, self.schema, request.shape.returning, flights, compute)
        )

    def submit_atomic(self, dispatcher: Dispatcher, params: Any) -> WriteHandle | None:
        """See `SqlPlan.submit_atomic`."""
        if self._computed and self._has_fallible_outputs(params):
            return None
        request = msgspec.structs.replace(self.request(params), is_atomic=True)
        compute = self._computation(params) if self._computed else None
        flight = dispatcher.send_one(request, _AtomicSource(self), params)
        if self.skips_duplicates or compute:
            flight = _SkippingFlight(flight, self.skips_duplicates)
        return _AtomicHandle(self._home, self.schema, request.shape.returning, (flight,), compute)

    def _run_atomic(self, run: StatementRun, params: Any) -> WriteResult:
        run.check()
        if (handle := self.submit_atomic(run.dispatcher, params)) is not None:
            run.track(handle)
            return handle.result(run.left_s)
        request, compute = self.request(params), self._computation(params)

        def attempt(dispatcher: Dispatcher) -> WriteResult:
            run.check()
            flight = dispatcher.send_one(request, self, params)
            sent = dispatcher.track(WriteHandle(self._home, self.schema, request.shape.returning, (flight,)))
            result = _with_computed(run.track(sent).result(run.left_s), compute)
            run.track(dispatcher)
            return result

        return retrying(run.dispatcher, attempt, run.left_s)

    def _has_fallible_outputs(self, params: Any) -> bool:
        """Return whether a RETURNING expression can fail, which only a transaction can undo."""
        inputs = [(each.name, self.schema.column(each.column).type) for each in self.returning]
        terms, _ = bind_outputs(inputs, [term for _, term in self._computed], self.values(params))
        return not all(map(is_total, terms))

    def _computation(self, params: Params) -> Callable[[Answer], Answer]:
        values, names = self.values(params), [each.name for each in self.returning]
        labels, terms = zip(*self._computed, strict=True)

        def compute(returned: Answer) -> Answer:
            rows = RowEvaluator(names, returned._columns, "RETURNING", values)
            return Answer.of(returned.position, labels, list(map(rows.compute, terms)))

        # Type errors must be reported before the write is sent.
        empty = [null_column(self.schema.column(each.column), 0) for each in self.returning]
        for term in terms:
            RowEvaluator(names, empty, "RETURNING", values).compute(term)
        return compute

    def rebind(self, inputs: Any, catalog: Catalog, /) -> tuple[Request, None]:
        """See `Rebindable.rebind`."""
        new = self.replanned(catalog)
        # The handle already holds the returned columns and the conflict rule.
        if new._result_form() != self._result_form():
            raise TableChangedError
        return new.request(inputs), None

    def _result_form(self) -> object:
        return self.skips_duplicates, [(x, self.schema.column(x.column).type) for x in self.returning]

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the subqueries."""
        plans = (each.explain(run, params) for each in self.subqueries.plans.values())
        return indented([line for plan in plans for line in ("Subquery, run first", *indented(plan))])


class _SkippingFlight(msgspec.Struct, gc=False):
    """Wraps a pending write so that skipped duplicate keys do not count as rejected rows."""

    flight: OperationFuture
    skips_duplicates: bool

    @property
    def number(self) -> int:
        return self.flight.number

    @property
    def shape(self) -> Any:
        return getattr(self.flight, "shape", None)

    def peek(self) -> WriteOutcome | None:
        outcome: Any = self.flight.peek()
        return _without_duplicates(outcome) if outcome is not None and self.skips_duplicates else outcome

    def is_done(self) -> bool:
        return self.flight.is_done()

    def stable_steps(self) -> Steps[None]:
        return self.flight.stable_steps()

    def outcome_steps(self) -> Steps[WriteOutcome]:
        outcome: WriteOutcome = yield from self.flight.outcome_steps()
        return _without_duplicates(outcome) if self.skips_duplicates else outcome


def _without_duplicates(outcome: WriteOutcome) -> WriteOutcome:
    counts = tuple(
        msgspec.structs.replace(each, rejected=0, rejection=None)
        if each.rejection and each.rejection.cause == Cause.DUPLICATE_KEY.message
        else each
        for each in outcome.counts
    )
    return WriteOutcome(outcome.position, counts)


class _ComputedHandle(WriteHandle, gc=False, eq=False):
    """The handle of a write whose RETURNING list may have expressions."""

    _compute: Callable[[Answer], Answer] | None

    def _summary(self, outcomes: Sequence[WriteOutcome]) -> WriteResult:
        result = summarise(self._schema, outcomes, self._returning)
        return result if self._compute is None else _computed_after_write(result, self._compute)


def _with_computed(result: WriteResult, compute: Callable[[Answer], Answer] | None) -> WriteResult:
    if compute is None or result.returned is None:
        return result
    return msgspec.structs.replace(result, returned=compute(result.returned))


def _computed_after_write(result: WriteResult, compute: Callable[[Answer], Answer] | None) -> WriteResult:
    try:
        return _with_computed(result, compute)
    except ReadFailedError as cause:
        raise failed_after_write(cause, result) from None


def failed_after_write(cause: ReadFailedError, result: WriteResult) -> OperationError:
    """Return the error for a RETURNING expression that failed."""
    error = OperationError(f"{cause}; the write took effect, so do not retry it", sqlstate=cause.sqlstate)
    error.applied = "partial" if result.rejected else "yes"
    return error


class _AtomicHandle(_ComputedHandle, gc=False, eq=False):
    """The handle of a write that can reject a row only if it writes no other."""

    def _checked(self, result: WriteResult, check: bool) -> WriteResult:
        try:
            return super()._checked(result, check)
        except RowsRejectedError as error:
            error.applied = "partial" if error.affected else "no"
            raise


class _AtomicSource(msgspec.Struct):
    """The `Rebindable` of an all-or-nothing statement."""

    plan: WritePlan

    @property
    def schemas(self) -> Sequence[TableSchema]:
        return self.plan.schemas

    @property
    def skips_duplicates(self) -> bool:
        return self.plan.skips_duplicates

    @property
    def checks_skipped_rows(self) -> bool:
        return self.plan.checks_skipped_rows

    def rebind(self, inputs: Any, catalog: Catalog, /) -> tuple[Request, None]:
        return msgspec.structs.replace(self.plan.rebind(inputs, catalog)[0], is_atomic=True), None


class UpdateOrDelete(WritePlan):
    """An UPDATE or DELETE."""

    def prepare(self, context: PlanContext, node: Node, table: Node) -> None:
        """Translate the statement."""
        self.target(context, node, table)
        scope, self._kind = WriteScope(context, table, self.subqueries), Kind(node.key)
        assignments = scope.assignments(node) if self._kind is Kind.UPDATE else {}
        template = partial(Template, self._kind, scope.clause(node, "where"), returning=self.returning)
        self._binding = self.bound(template(assignments=tuple(assignments.items())))
        self._is_direct = set(self._binding.keys) == set(self.keys)
        self._coercing = template(assignments=self.coercing(assignments))

    def request(self, params: Any) -> Request:
        """Return the write's request."""
        try:
            return self._binding.request(params if self._is_direct else self.values(params))
        except TypeMismatchError:
            if not self._stored:
                raise
        return self.bound(self._coercing).request(self.with_coerced(params))

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the write."""
        below = super().explain(run, params) or access_paths(run, self.request(params))
        return [f"{self._kind.value.capitalize()} {self.schema.name} (native, shared scan)", *below]
