"""The guard that matches exactly the rows on which an update or delete would fail, and the error for them.

The rules are those of `engine.scan.write`. A row error is a value that most operators propagate, but
``ERROR OR NULL`` is NULL, so a predicate can select the rows on which an expression fails.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.local_rows import physical_rows
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.checks import BoundCheck
from crescando.client.transactions.atomic.guarded import Guard
from crescando.client.transactions.atomic.infallible import conjuncts, is_total
from crescando.client.transactions.buffer.layout import TableLayout, Values, condition
from crescando.client.transactions.buffer.reads import digest_of
from crescando.compute.scalar.terms import cast_for_column, compile_term, smallest_cause
from crescando.compute.statement.row_errors import rows_rejected
from crescando.compute.statement.shape import Apply, Parameter, Projection, Shape, Sort, Term
from crescando.engine.atomic_writes import CHECKING_OPERATOR
from crescando.engine.validate import columns_of
from crescando.engine.write_results import Rejection
from crescando.errors import ConstraintError
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, DataType


class UpdateGuard:
    """The `guard` of an update or delete that changes no key: it finds row errors and violated CHECKs."""

    def __init__(self, layout: TableLayout, write: Request) -> None:
        self._layout, self._write = layout, write
        self.guard = _update_guard(layout, write)

    def raise_cause(self, dispatcher: Dispatcher) -> Steps[None]:
        """Raise the error for the smallest key that matches the guard now, if any."""
        layout, schema, guard = self._layout, self._layout.schema, self.guard
        first = guard.read(
            1,
            projections=tuple(map(Projection, schema.column_names, layout.refs)),
            order=tuple(Sort(index, False) for index in layout.key_indices),
            limit=Parameter(len(guard.parameters), DataType.INT64),
        )
        sent = Pending(sessions=dispatcher.sessions), Pending(sessions=dispatcher.sessions)
        dispatcher.backend.submit_batch([guard.check(), first], sent)
        yield from sent
        counted, found = (each.result() for each in sent)
        rows = sorted(physical_rows(found), key=lambda row: rank_of(Rejection(layout.key_of(row), "")))
        for row in rows[:1]:
            if cause := smallest_cause(_after(layout, self._write, row)):
                key = key_of(schema, Rejection(layout.key_of(row), ""))
                n_rejected = max(1, digest_of(counted))
                raise rows_rejected(schema, self._write.shape, 0, n_rejected, key, cause.message)
            verify_checks(layout, self._write, row)


def _after(layout: TableLayout, write: Request, row: Values) -> list[Any]:
    """Return a row after a write, with causes in place of the values that fail."""
    shape = write.shape

    def value(term: Term) -> Any:
        return compile_term(term, layout.indices, write.parameters)(row)

    if shape.where is not None and (truth := value(shape.where)) is not True:
        return [truth]
    after = list(row)
    for each in shape.assignments:
        index = layout.indices[each.column]
        after[index] = cast_for_column(layout.schema.columns[index], value(each.term), each.term.type)
    return after


def _affected_checks(layout: TableLayout, shape: Shape) -> list[BoundCheck]:
    assigned = {layout.indices[each.column] for each in shape.assignments}
    return [each for each in layout.checks if not assigned.isdisjoint(each.indices)]


def verify_checks(layout: TableLayout, write: Request, row: Values) -> None:
    """Raise `ConstraintError` if an update can compute a matching row, and the result violates a CHECK."""
    if not smallest_cause(after := _after(layout, write, row)):
        for check in _affected_checks(layout, write.shape):
            check.verify_row(after)


def _satisfied(layout: TableLayout, shape: Shape, parameters: list[Any]) -> list[Term]:
    """Return whether a row satisfies each affected CHECK after an update, and append their parameters."""
    assigned = {each.column: each.term for each in shape.assignments}

    def on_new_row(term: Term, offset: int) -> Term:
        if isinstance(term, Apply):
            return Apply(term.op, tuple(on_new_row(each, offset) for each in term.args), term.type)
        if isinstance(term, Parameter):
            return Parameter(term.index + offset, term.type, term.many)
        return _as_type(assigned.get(term.column, term), term.type)

    terms = []
    for check in _affected_checks(layout, shape):
        terms.append(condition("not", on_new_row(check.is_violated, len(parameters))))
        parameters += check.parameters
    return terms


def with_checks(layout: TableLayout, shape: Shape, n_parameters: int) -> tuple[Shape, Values]:
    """Return an update that also fails where it violates a CHECK, and the parameters that it adds."""
    parameters: list[Any] = [None] * n_parameters
    if not (satisfied := _satisfied(layout, shape, parameters)):
        return shape, ()
    accepts = condition(CHECKING_OPERATOR, Parameter(len(parameters), DataType.BOOL), _all(satisfied))
    first, *others = shape.assignments
    checked = replace(first, term=Apply("case", (accepts, first.term, first.term), first.term.type))
    # The checks are those of this version of the table.
    return replace(shape, assignments=(checked, *others), names=-1), (*parameters[n_parameters:], False)


def satisfies_checks(layout: TableLayout, write: Request) -> bool:
    """Return whether the constants that an update assigns satisfy every CHECK that it affects."""
    assigned = {layout.indices[each.column]: each.term for each in write.shape.assignments}
    row: list[Any] = [None] * len(layout.ids)
    for check in layout.checks:
        if assigned.keys().isdisjoint(check.indices):
            continue
        for index in check.indices:
            if (term := assigned.get(index)) is None or columns_of(term):
                return False
            value = compile_term(term, {}, write.parameters)(())
            row[index] = cast_for_column(layout.schema.columns[index], value, term.type)
        try:
            check.verify_row(row)
        except ConstraintError:
            return False
    return True


def _update_guard(layout: TableLayout, write: Request) -> Guard:
    """Return the guard of an update or delete: its predicate fails, or holds and another term fails."""
    parameters = list(write.parameters)

    def constant(value: Any, kind: DataType = DataType.BOOL) -> Term:
        parameters.append(value)
        return Parameter(len(parameters) - 1, kind)

    def is_storable(term: Term, column: ColumnDef) -> Term:
        kind = column.type
        if not kind.is_number and kind.descriptor.bounds:
            low, high = kind.descriptor.bounds
            fits = _all(
                [condition(">=", term, constant(low, kind)), condition("<=", term, constant(high, kind))]
            )
            return condition("not", condition("is_false", fits)) if column.nullable else fits
        is_null = condition("is_null", _as_type(term, kind))
        return condition("not", condition("is_null", is_null) if column.nullable else is_null)

    columns, true = layout.schema.columns, constant(True)
    stored = [
        is_storable(each.term, columns[layout.indices[each.column]]) for each in write.shape.assignments
    ]
    stored += _satisfied(layout, write.shape, parameters)
    # Conjuncts that cannot fail stay at the top level, where they select the access path.
    plain: list[Term] = []
    fallible: list[Term] = []
    for term in conjuncts(write.shape.where):
        (plain if is_total(term) else fallible).append(term)
    is_accepted = _all(stored or [true])
    if fallible:
        is_accepted = condition("case", _all(fallible), is_accepted, true)
    is_rejected = condition("is_null", condition("or", is_accepted, constant(None)))
    return Guard(layout, _all([*plain, is_rejected]), tuple(parameters), write.ranges)


def _as_type(term: Term, kind: DataType) -> Term:
    return term if term.type is kind else Apply("cast", (term,), kind)


def _all(terms: Sequence[Term]) -> Term:
    return terms[0] if len(terms) == 1 else condition("and", *terms)
