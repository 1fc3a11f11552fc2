"""The choice of a write's route, and the loop that follows it."""

from dataclasses import replace

import pytest

from crescando.client.transactions.merging.errors import BusyTableError, UnmergeableError
from crescando.client.transactions.write_paths import (
    BUSY_ROWS,
    CHANGED_MAX,
    Form,
    LargeWriteError,
    Route,
    WriteFacts,
    choose_route,
    run_routes,
)
from crescando.errors import MemoryFullError, TransactionTooLargeError

pytestmark = pytest.mark.real_thresholds

JOIN = WriteFacts(Form.MATCHED, needs_transaction=True)
INSERT = WriteFacts(Form.PLAIN, needs_transaction=False)


@pytest.mark.parametrize(
    ("facts", "n_rows", "within", "beyond"),
    [
        (JOIN, 10_000, Route.BUFFERED, Route.STAGED),
        (replace(JOIN, form=Form.BOUND), 10_000, Route.BUFFERED, Route.STAGED),
        (replace(JOIN, form=Form.PLAIN, is_table_own=True), 256, Route.BUFFERED, Route.STAGED),
        (replace(JOIN, is_table_busy=True), 262_144, Route.BUFFERED, Route.STAGED),
        (replace(JOIN, can_stage=False), 262_144, Route.BUFFERED, Route.BUFFERED),
        (INSERT, 65_536, Route.REQUEST, Route.STAGED),
        (replace(INSERT, form=Form.LISTED), 65_535, Route.REQUEST, Route.STAGED),
        (replace(INSERT, is_table_busy=True), 65_536, Route.REQUEST, Route.BUFFERED),
    ],
)
def test_the_routes_on_both_sides_of_each_threshold(facts, n_rows, within, beyond):
    routes = [choose_route(replace(facts, n_rows=each)).route for each in (n_rows, n_rows + 1)]
    assert routes == [within, beyond]


def attempts(*errors):
    """Return the choices for a join whose attempts raise some errors in turn."""
    choices, remaining = [], list(errors)

    def attempt(choice):
        choices.append((choice.route, choice.rows_max, choice.is_last))
        if remaining:
            raise remaining.pop(0)

    run_routes(JOIN, attempt)
    return choices[1:]


def test_each_refusal_leads_to_the_next_route():
    large, staged, waiting = LargeWriteError(""), (Route.STAGED, 0, False), (Route.STAGED, 0, True)
    assert attempts(TransactionTooLargeError("")) == [waiting]
    assert attempts(large, UnmergeableError()) == [staged, (Route.BUFFERED, CHANGED_MAX, True)]
    assert attempts(large, BusyTableError(), large) == [staged, (Route.BUFFERED, BUSY_ROWS, False), waiting]


def test_a_statement_that_fits_no_route_reports_why_it_was_not_staged():
    declined = UnmergeableError()
    with pytest.raises(LargeWriteError):
        attempts(LargeWriteError(""), declined, LargeWriteError(""))
    declined.__cause__ = MemoryFullError("no room")
    with pytest.raises(MemoryFullError):
        attempts(LargeWriteError(""), declined, LargeWriteError(""))
