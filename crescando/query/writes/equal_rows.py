"""Gives the equal rows of a table without a key their own random values.

Storage derives a random value from the row. A write without a join therefore first looks for equal rows. If
there are any, it runs in a transaction, which numbers them; see `client.transactions.buffer.repeated_rows`. A
write that is too large for that is a merge or, where that is impossible, remains one request and warns.
"""

from contextlib import nullcontext
from functools import partial
from typing import Any

from crescando.client.execution.defaults import default_expression
from crescando.client.execution.handles import read_together
from crescando.client.futures.waiting import Steps, wait
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.repeated_rows import find_repeats, numbered
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.merging.errors import declining
from crescando.client.transactions.write_paths import Choice, Form, Route, WriteFacts
from crescando.common.logs import get_logger
from crescando.expressions.draws import DRAWS, has_draws
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan
from crescando.query.logical.writes import Change
from crescando.query.writes.change import UpdateOrDelete
from crescando.query.writes.staged import AVOIDED_BY_REQUESTS
from crescando.query.writes.table_lock import locked_for_write
from crescando.roles.protocol.requests import ReadOutcome, Request

_log = get_logger(__name__)

_REPEATED = "\0repeated rows"
"""The parameter with the `RepeatedRows`."""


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
        search = find_repeats(run.dispatcher, self.request(params), partial(_read, run))
        repeats = wait(search, run.left_s, what="the statement")
        if not repeats.n_rows:
            return super().send(run, params)
        values = ParamValues({**self.values(params), _REPEATED: repeats})
        is_alone = run.dispatcher.home is run.dispatcher

        def attempt(choice: Choice) -> Any:
            if choice.route is Route.STAGED:
                with declining(*AVOIDED_BY_REQUESTS):
                    return self.stage(run, params, takes_turn=choice.is_last)
            if choice.is_last:
                return self.current(run)._send_with_shared_values(run, params, repeats.n_rows)
            return (
                self.run_in_transaction(run, values) if is_alone else UpdateOrDelete.send(self, run, values)
            )

        facts = WriteFacts(
            Form.NUMBERED, True, repeats.n_rows if repeats.is_few else write_paths.BUSY_ROWS + 1
        )
        return write_paths.run_routes(facts, attempt)

    def _send_with_shared_values(self, run: StatementRun, params: Any, n_repeated: int) -> Any:
        _log.warning(
            "%d rows of table %r share their random values with equal rows, because the write is too large "
            "to draw for each; add a primary key, or write in parts",
            n_repeated,
            self.schema.name,
        )
        return super().send(run, params)

    def request(self, params: Any) -> Request:
        """Return the write's request, which distinguishes equal rows if `send` has found any."""
        request = super().request(params)
        if not isinstance(params, ParamValues) or _REPEATED not in params:
            return request
        return numbered(self._home, request, params[_REPEATED])


def _read(run: StatementRun, request: Request) -> Steps[ReadOutcome]:
    """Read for the search, blocking like the statement's other reads."""
    yield from ()
    dispatcher = run.dispatcher
    with dispatcher.not_writing() if isinstance(dispatcher, TransactionDispatcher) else nullcontext():
        outcomes: list[ReadOutcome] = run.track(read_together(dispatcher, [request])).only_result(run.left_s)
    return outcomes[0]
