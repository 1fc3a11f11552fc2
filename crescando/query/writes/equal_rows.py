"""Gives the equal rows of a table without a key their own random values.

Storage derives a random value from the row. A write without a join therefore first looks for equal rows. If
there are any, it runs in a transaction, which numbers them; see `transactions.buffer.equal_rows`. A write
that is too large for that is a merge or, where that is impossible, remains one request and logs a warning.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any, NamedTuple, NoReturn

import numpy as np
from msgspec.structs import replace

from crescando.client.execution.defaults import default_expression
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.handles import read_together
from crescando.client.execution.merge import rows_answer
from crescando.common.logs import get_logger
from crescando.engine.columns.sort_keys import I64
from crescando.engine.statement.shape import Apply, Assignment, Kind, Parameter, Projection, Shape, Term
from crescando.errors import ReadFailedError, TableChangedError
from crescando.expressions.draws import DRAWS, has_draws
from crescando.protocol.requests import Request
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan
from crescando.query.logical.writes import Change
from crescando.query.writes.change import UpdateOrDelete
from crescando.query.writes.staged import AVOIDED_BY_REQUESTS
from crescando.query.writes.table_lock import locked_for_write
from crescando.schema import DataType
from crescando.sql.constant import INT64_MAX
from crescando.transactions import write_paths
from crescando.transactions.atomic.infallible import is_total
from crescando.transactions.buffer.equal_rows import OCCURRENCE, drawn_separately
from crescando.transactions.buffer.layout import condition, conjunction, layout_of
from crescando.transactions.dispatcher import TransactionDispatcher
from crescando.transactions.merging.errors import declining
from crescando.transactions.write_paths import Choice, Form, Route, WriteFacts

_log = get_logger(__name__)

_SLICE_MIN = 1 << 56
"""The narrowest range of hashes that is read by itself."""

_REPEATED = "\0repeated rows"
"""The parameter with a seed and the hashes of the rows that occur more than once."""


def draws_for_equal_rows(change: Change) -> bool:
    """Return whether a write uses random values on a table that can have equal rows."""
    if change.target.schema.declared_key:
        return False
    if any(
        isinstance(each, plan.Invocation) and each.name in DRAWS for each in plan.operands(change.terms())
    ):
        return True
    defaulted = [column for (column,), value in change.assignments if value is None and column.default]
    return any(has_draws(default_expression(column)) for column in defaulted)


class _Candidates(NamedTuple):
    """The rows that a write may match."""

    n_rows: int
    n_repeated: int
    repeated_hashes: list[int]


class RandomChange(UpdateOrDelete):
    """An UPDATE or DELETE for which `draws_for_equal_rows` holds."""

    is_immediate = False

    def run(self, run: StatementRun, params: Any) -> Any:
        """See `WritePlan.run`. The search for equal rows is a read too."""
        if self.subqueries is not None:
            return super().run(run, params)
        with locked_for_write(run, self.schema):
            return self.send(run, params)

    def send(self, run: StatementRun, params: Any) -> Any:
        """See `WritePlan.send`."""
        seed = int.from_bytes(run.dispatcher.nonce()[:7])
        write, is_alone = self.request(params), run.dispatcher.home is run.dispatcher
        found = self._candidates(run, write, seed)
        if not found.n_repeated:
            return super().send(run, params)
        rows_max = write_paths.BUSY_ROWS
        is_few = found.n_repeated <= rows_max and (
            found.n_rows <= rows_max or self._matches_few(run, write, seed)
        )
        values = ParamValues({**self.values(params), _REPEATED: (seed, tuple(found.repeated_hashes))})

        def attempt(choice: Choice) -> Any:
            if choice.route is Route.STAGED:
                with declining(*AVOIDED_BY_REQUESTS):
                    return self.stage(run, params, takes_turn=choice.is_last)
            if choice.is_last:
                return self.current(run)._send_with_shared_values(run, params, found.n_repeated)
            return (
                self.run_in_transaction(run, values) if is_alone else UpdateOrDelete.send(self, run, values)
            )

        facts = WriteFacts(Form.NUMBERED, True, found.n_repeated if is_few else rows_max + 1)
        return write_paths.run_routes(facts, attempt)

    def _send_with_shared_values(self, run: StatementRun, params: Any, n_repeated: int) -> Any:
        _log.warning(
            "%d rows of table %r share their random values with equal rows, because the write is too large "
            "to draw for each; add a primary key, or write in parts",
            n_repeated,
            self.schema.name,
        )
        return super().send(run, params)

    def _hash(self, seed_index: int) -> Term:
        refs = layout_of(self._home, self.schema).refs
        return Apply("hash_row", (Parameter(seed_index, DataType.INT64), *refs), DataType.INT64)

    def _hashes(self, run: StatementRun, write: Request, where: Term | None, seed: int, *more: int) -> I64:
        """Read a hash of each matching row. `seed` and `more` follow the parameters of the write."""
        dispatcher, output = run.dispatcher, Projection("hash", self._hash(len(write.parameters)))
        shape = layout_of(self._home, self.schema).shape(Kind.READ, where, projections=(output,))
        read = Request(shape, (*write.parameters, seed, *more), write.ranges, schema=self.schema)
        with dispatcher.not_writing() if isinstance(dispatcher, TransactionDispatcher) else nullcontext():
            (outcome,) = run.track(read_together(dispatcher, [read])).only_result(run.left_s)
        return rows_answer()(outcome)._columns[0].values

    def _matches_few(self, run: StatementRun, write: Request, seed: int) -> bool:
        try:
            return len(self._hashes(run, write, write.shape.where, seed)) <= write_paths.BUSY_ROWS
        except ReadFailedError:  # The result is too large, or has a row error that the write will report.
            return False

    def _candidates(self, run: StatementRun, write: Request, seed: int) -> _Candidates:
        n_own, int64 = len(write.parameters), DataType.INT64
        hashed = self._hash(n_own)
        bounds = (
            condition(">=", hashed, Parameter(n_own + 1, int64)),
            condition("<=", hashed, Parameter(n_own + 2, int64)),
        )
        where = conjunction([*filter(is_total, _stable_tests(write.shape.where)), *bounds])
        n_rows = n_repeated = 0
        repeated: list[int] = []
        slices = [(-INT64_MAX - 1, INT64_MAX)]
        while slices:
            low, high = slices.pop()
            try:
                hashes, counts = np.unique(
                    self._hashes(run, write, where, seed, low, high), return_counts=True
                )
            except ReadFailedError:  # The result is too large.
                if high - low < _SLICE_MIN:
                    raise
                middle = (low + high) // 2
                slices += (low, middle), (middle + 1, high)
            else:
                n_rows += int(counts.sum())
                n_repeated += int(counts[counts > 1].sum())
                repeated += hashes[counts > 1].tolist()
        return _Candidates(n_rows, n_repeated, repeated)

    def request(self, params: Any) -> Request:
        """Return the write's request. It matches all the repeated rows, of which `numbered` selects some."""
        request = super().request(params)
        if not isinstance(params, ParamValues) or _REPEATED not in params:
            return request
        n_own = len(request.parameters)
        request = replace(request, parameters=(*request.parameters, *params[_REPEATED], 0))
        first = _with_number(request.shape, Parameter(n_own + 2, DataType.INT64))
        if first.where is not None:
            is_repeated = condition("in", self._hash(n_own), Parameter(n_own + 1, DataType.INT64, True))
            tests = [*_stable_tests(first.where), condition("or", is_repeated, first.where)]
            first = replace(first, where=conjunction(tests))
        return replace(
            request, shape=first, numbered=replace(request, shape=_with_number(request.shape, OCCURRENCE))
        )

    def rebind(self, inputs: Any, catalog: Catalog, /) -> NoReturn:
        """Refuse, since other rows may now be equal; the executor then plans the statement anew."""
        raise TableChangedError


def _stable_tests(where: Term | None) -> Sequence[Term]:
    """Return the conjuncts that use no random value."""
    if isinstance(where, Apply) and where.op == "and":
        return [test for each in where.args for test in _stable_tests(each)]
    return [where] if where is not None and drawn_separately(where) == where else []


def _with_number(shape: Shape, number: Term) -> Shape:
    assignments = tuple(Assignment(x.column, drawn_separately(x.term, number)) for x in shape.assignments)
    where = None if shape.where is None else drawn_separately(shape.where, number)
    return replace(shape, where=where, assignments=assignments, names=-1)
