"""Reads the fragments and extracts of one execution, all from one state.

Reads that are sent together get consecutive log positions, and share scans with other statements. A snapshot
is needed if one read depends on another, or if a join needs copies of tables from other storage processes.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from crescando.client.bulk.queries import PinnedDispatcher
from crescando.client.bulk.snapshot import take_snapshot
from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import read_together
from crescando.client.execution.merge import Finish, rows_answer
from crescando.client.futures.waiting import wait
from crescando.protocol.requests import Request
from crescando.query.cut.fragments import Fragment
from crescando.query.execute.analytic.extracts import KEYS_MAX, Pages, TableExtract
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.plan import FALLBACK_ERRORS
from crescando.query.execute.joins.query import UnshareableError
from crescando.query.execute.joins.rounds import JoinStatement
from crescando.query.execute.joins.scheduler import JoinScheduler
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan
from crescando.transactions.dispatcher import TransactionDispatcher

Part = Fragment | TableExtract

_WHAT = "the statement"


class Reading:
    """One execution's reads. If storage cannot answer them, `read` raises one of `FALLBACK_ERRORS`.

    Attributes
    ----------
    answers : dict
        The result of each part.
    seconds : dict
        The time of each part, or of the batch that it was in.
    """

    def __init__(
        self,
        run: StatementRun,
        fragments: Mapping[plan.Query, Fragment],
        extracts: Sequence[TableExtract],
        values: ParamValues,
    ) -> None:
        self._run, self._fragments, self._values = run, fragments, values
        self._extracts = sorted(extracts, key=lambda each: each.where is None)
        self._parts: list[Part] = [*fragments.values(), *self._extracts]
        self._joins = JoinScheduler.of(run.dispatcher)
        self.answers: dict[Part, Answer] = {}
        self.seconds: dict[Part, float] = {}

    def read(self, *, is_timed: bool) -> None:
        """Fill `answers`. If it `is_timed`, the parts run one after another where that is possible."""
        dispatcher, fragments = self._run.dispatcher, self._fragments.values()
        has_joins = any(isinstance(each.read, JoinTemplate) for each in fragments)
        has_keys = any(each.key_lists for each in fragments)
        if len(self._parts) == 1:
            return self._in_turn(dispatcher)
        if isinstance(dispatcher, TransactionDispatcher):
            if not (has_joins or has_keys):
                return self._together(dispatcher, self._parts)
            dispatcher = self._outside(dispatcher)
        if isinstance(dispatcher, PinnedDispatcher):
            return self._in_turn(dispatcher)
        if not (is_timed or has_keys or any(each.partners for each in self._extracts)):
            if not has_joins:
                return self._together(dispatcher, self._parts)
            with suppress(*FALLBACK_ERRORS):
                return self._together(dispatcher, self._parts)
        return self._on_snapshot(dispatcher)

    def _outside(self, transaction: TransactionDispatcher) -> Dispatcher:
        """Return a dispatcher that sees the transaction's state, if it need not record the reads."""
        tables = [schema.name for each in self._fragments.values() for schema in each.schemas]
        tables += (each.schema.name for each in self._extracts)
        basis = wait(transaction.begin_join(tables), self._run.left_s, what=_WHAT)
        if basis is None:
            raise UnshareableError
        snapshot, is_validated = basis
        if is_validated:
            raise UnshareableError
        return PinnedDispatcher(transaction.home, snapshot) if snapshot else transaction.home.unordered

    def _on_snapshot(self, dispatcher: Dispatcher) -> None:
        snapshot = wait(take_snapshot(dispatcher), self._run.left_s, what=_WHAT)
        if snapshot is None:
            raise UnshareableError
        try:
            self._in_turn(PinnedDispatcher(dispatcher.home, snapshot))
        finally:
            snapshot.release()

    def _in_turn(self, dispatcher: Dispatcher) -> None:
        self.answers.clear()
        for part in self._parts:
            if isinstance(part, Fragment) and isinstance(part.read, JoinTemplate):
                began, statement = time.perf_counter(), JoinStatement(part.read, self._values_of(part))
                answer = self._joins.answer(dispatcher, self._run, statement)
                if answer is None:
                    raise UnshareableError
                self.answers[part], self.seconds[part] = answer, time.perf_counter() - began
            else:
                self._together(dispatcher, [part])

    def _together(self, dispatcher: Dispatcher, parts: Sequence[Part]) -> None:
        began = time.perf_counter()
        requests, finishers = zip(*map(self._request, parts), strict=True)
        outcomes = self._run.track(read_together(dispatcher, requests)).only_result(self._run.left_s)
        for part, finish, outcome in zip(parts, finishers, outcomes, strict=True):
            self.answers[part], self.seconds[part] = finish(outcome), time.perf_counter() - began

    def _request(self, part: Part) -> tuple[Request, Finish[Answer]]:
        if isinstance(part, TableExtract):
            known: dict[str, Pages] = {
                x.schema.name: [self.answers[x]] for x in self._extracts if x in self.answers
            }
            return replace(part, where=part.restricted(known)).request(
                self._run.dispatcher.home
            ), rows_answer()
        if isinstance(part.read, JoinTemplate):
            return self._joins.request(self._run, JoinStatement(part.read, self._values_of(part)))
        return part.read.bind(self._values_of(part))

    def _values_of(self, fragment: Fragment) -> ParamValues:
        values = ParamValues(self._values)
        for parameter, query, column in fragment.key_lists:
            keys = self.answers[self._fragments[query]]._columns[column].to_list()
            if len(keys) > KEYS_MAX:
                raise UnshareableError
            values[parameter] = tuple(key for key in keys if key is not None)
        return values
