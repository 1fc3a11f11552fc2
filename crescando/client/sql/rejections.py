"""The guards that match exactly the rows that a write would reject, and the error that reports those rows.

The rules are those of `engine.scan.write`. A row error is a value that most operators propagate, but
``ERROR OR NULL`` is NULL, so a predicate can select the rows on which an expression fails.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.guarded import Guard
from crescando.client.execution.handles import read_together
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.serializable.layout import TableLayout, Values, hashable
from crescando.client.serializable.reads import digest_of
from crescando.client.serializable.results import physical_rows
from crescando.client.sql.infallible import conjuncts, has_invalid_values, is_total, may_reject
from crescando.client.sql.running import StatementRun
from crescando.engine.scalar.terms import cast_for_column, compile_term, smallest_cause
from crescando.engine.statement.functions import (
    DATE_MAX,
    DATE_MIN,
    TEMPORAL,
    TIMESTAMP_MAX,
    TIMESTAMP_MIN,
    Cause,
)
from crescando.engine.statement.shape import Apply, ColumnRef, Kind, Parameter, Projection, Sort, Term
from crescando.engine.write_results import Rejection
from crescando.errors import OperationError, ReadFailedError, RowsRejectedError
from crescando.protocol.requests import Request
from crescando.schema import ColumnDef, DataType


class Outputs(NamedTuple):
    """RETURNING expressions, whose column ids are indexes into the write's returned columns."""

    terms: Sequence[Term]
    parameters: Values


class Rejections:
    """The rows that the writes of one statement would reject, or for which its `outputs` would fail.

    An update that follows an insert must be unable to reject rows. Only updates and deletes have `outputs`.

    Attributes
    ----------
    guards : list of Guard
    is_certain : bool
        Whether the statement fails whatever the table contains.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        writes: Sequence[Request],
        skips_duplicates: bool,
        outputs: Outputs | None,
    ) -> None:
        schema = writes[0].schema
        assert schema is not None
        self._layout = layout = TableLayout(schema)
        self._updates = [
            (each, _update_guard(layout, each))
            for each in writes
            if not each.shape.columns and may_reject(dispatcher, each)
        ]
        self._outputs = None if outputs is None else _as_read(writes[0], outputs)
        self._known: list[Rejection] = []
        self._key_guards: list[Guard] = []
        seen: set[Values] = set()
        for each in writes:
            is_unique = each.shape.kind is Kind.INSERT and bool(schema.primary_key) and not skips_duplicates
            if each.shape.columns and (is_unique or has_invalid_values(each)):
                self._add_insert(dispatcher, each, seen if is_unique else None)
        self.guards = [*(guard for _, guard in self._updates), *self._key_guards]
        if self._outputs is not None:
            self.guards.append(_update_guard(layout, self._outputs))
        self.is_certain = bool(self._known)

    def _add_insert(self, dispatcher: Dispatcher, insert: Request, seen: set[Values] | None) -> None:
        layout, keys = self._layout, []
        columns = dict(zip(insert.shape.columns, insert.parameters, strict=False))
        rows = zip(*(columns[layout.ids[index]].to_list() for index in layout.key_indices), strict=True)
        causes: list[Cause | None] = [None] * len(insert.parameters[0])
        if has_invalid_values(insert):
            causes = [
                smallest_cause(list(map(cast_for_column, layout.schema.columns, row, layout.types)))
                for row in layout.inserted_rows(insert)
            ]
        for cause in causes:
            key = hashable(next(rows, ()))
            if cause or (seen is not None and key in seen):
                self._known.append(Rejection(key, (cause or Cause.DUPLICATE_KEY).message))
            elif seen is not None:
                seen.add(key)
                keys.append(key)
        if keys:
            seed = int.from_bytes(dispatcher.nonce()[:7], "little")
            self._key_guards.append(Guard(layout.schema, *layout.key_predicate(keys, seed), insert.ranges))

    def error(self, run: StatementRun) -> OperationError | None:
        """Return the error that the statement would raise now, if any."""
        layout, schema = self._layout, self._layout.schema
        outputs = tuple(map(Projection, schema.column_names, map(ColumnRef, layout.ids, layout.types)))
        order = tuple(Sort(index, False) for index in layout.key_indices)
        reads = []
        for guard in self.guards:
            limit = Parameter(len(guard.parameters), DataType.INT64)
            reads += [guard.check(), guard.read(1, projections=outputs, order=order, limit=limit)]
        outcomes = run.track(read_together(run.dispatcher, reads)).result(run.left_s) if reads else []
        failed = []
        if self._outputs is not None:
            failed = [self._cause(self._outputs, row) for row in physical_rows(outcomes[-1])]
            del outcomes[-2:]
        found = list(self._known)
        for index, outcome in enumerate(outcomes[1::2]):
            for row in physical_rows(outcome):
                is_update = index < len(self._updates)
                cause = self._cause(self._updates[index][0], row) if is_update else Cause.DUPLICATE_KEY
                found.append(Rejection(layout.key_of(row), cause.message))
        if not found:
            return ReadFailedError(f"{min(failed).message}, in RETURNING") if failed else None
        first = min(found, key=rank_of)
        n_rejected = len(self._known) + sum(map(digest_of, outcomes[::2]))
        error = RowsRejectedError(0, n_rejected, key_of(schema, first), first.cause)
        error.applied = "no"
        return error

    def _cause(self, write: Request, row: Values) -> Cause:
        shape, layout = write.shape, self._layout

        def value(term: Term) -> Any:
            return compile_term(term, layout.indices, write.parameters)(row)

        values = [True if shape.where is None else value(shape.where)]
        if values[0] is True:
            values += [
                cast_for_column(layout.schema.columns[layout.indices[x.column]], value(x.term), x.term.type)
                for x in shape.assignments
            ]
            values += [value(each.term) for each in shape.projections]
        cause = smallest_cause(values)
        assert cause is not None
        return cause


def writes_of(request: Request) -> list[Request]:
    """Split a request into its writes. Each keeps the key ranges of the whole."""
    first = replace(request, steps=())
    return [first, *(replace(first, shape=each.shape, parameters=each.parameters) for each in request.steps)]


def _as_read(write: Request, outputs: Outputs) -> Request:
    """Return the read that computes the RETURNING expressions of an update or delete from the old rows."""
    shape, parameters = write.shape, (*write.parameters, *outputs.parameters)
    assigned = {each.column: each.term for each in shape.assignments}

    def rewritten(term: Term) -> Term:
        nonlocal parameters
        if isinstance(term, Apply):
            return Apply(term.op, tuple(map(rewritten, term.args)), term.type)
        if isinstance(term, Parameter):
            return Parameter(len(write.parameters) + term.index, term.type, term.many)
        returned = shape.returning[term.column]
        if returned.is_before:
            return returned.column
        if shape.kind is Kind.DELETE:
            parameters += (None,)
            return Parameter(len(parameters) - 1, term.type)
        return _as_type(assigned.get(returned.column.column, returned.column), term.type)

    projections = tuple(Projection("", rewritten(term)) for term in outputs.terms)
    read = replace(shape, kind=Kind.READ, assignments=(), returning=(), projections=projections)
    return replace(write, shape=read, parameters=parameters)


def _update_guard(layout: TableLayout, write: Request) -> Guard:
    """Return the guard of an update or delete: its predicate fails, or holds and another term fails."""
    parameters = list(write.parameters)

    def constant(value: Any, kind: DataType = DataType.BOOL) -> Term:
        parameters.append(value)
        return Parameter(len(parameters) - 1, kind)

    def is_storable(term: Term, column: ColumnDef) -> Term:
        kind = column.type
        if kind in TEMPORAL:
            low, high = (DATE_MIN, DATE_MAX) if kind is DataType.DATE else (TIMESTAMP_MIN, TIMESTAMP_MAX)
            fits = _all([_test(">=", term, constant(low, kind)), _test("<=", term, constant(high, kind))])
            return _test("not", _test("is_false", fits)) if column.nullable else fits
        is_null = _test("is_null", _as_type(term, kind))
        return _test("not", _test("is_null", is_null) if column.nullable else is_null)

    columns, true = layout.schema.columns, constant(True)
    stored = [
        is_storable(each.term, columns[layout.indices[each.column]]) for each in write.shape.assignments
    ]
    stored += [_test("not", _test("is_null", _test("is_null", x.term))) for x in write.shape.projections]
    # Conjuncts that cannot fail stay at the top level, where they select the access path.
    plain: list[Term] = []
    fallible: list[Term] = []
    for term in conjuncts(write.shape.where):
        (plain if is_total(term) else fallible).append(term)
    is_accepted = _all(stored or [true])
    if fallible:
        is_accepted = _test("case", _all(fallible), is_accepted, true)
    is_rejected = _test("is_null", _test("or", is_accepted, constant(None)))
    return Guard(layout.schema, _all([*plain, is_rejected]), tuple(parameters), write.ranges)


def _as_type(term: Term, kind: DataType) -> Term:
    return term if term.type is kind else Apply("cast", (term,), kind)


def _test(op: str, *args: Term) -> Term:
    return Apply(op, args, DataType.BOOL)


def _all(terms: Sequence[Term]) -> Term:
    return terms[0] if len(terms) == 1 else _test("and", *terms)
