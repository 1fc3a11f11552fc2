"""Random schedules with row, table, advisory and sequence locks, compared with PostgreSQL.

``CRESCANDO_SCHEDULES=FIRST:END`` selects the seeds, and ``-s`` shows what the schedules have covered.
"""

import os
from collections import Counter
from contextlib import ExitStack

import pytest
from postgres_schedules import PostgresSessions, Schedule, ScheduleError, ServerSessions
from test_postgres_dialect import referee  # noqa: F401

from crescando.transactions import locks
from crescando.transactions.runner import StatementRunner
from tests.scale import scaled


@pytest.fixture
def both(server, referee):  # noqa: F811
    with ExitStack() as stack:
        yield ServerSessions(stack, server), PostgresSessions(stack, referee.info.dsn)


def test_random_schedules_give_the_results_of_postgresql(both):
    seeds = range(*map(int, os.environ.get("CRESCANDO_SCHEDULES", scaled("0:30", "0:400")).split(":")))
    counts, failures = Counter(), []
    for seed in seeds:
        try:
            counts += Schedule(*both, seed).run()
        except ScheduleError as error:
            print(error, end="\n\n", flush=True)
            failures.append(seed)
    print(dict(sorted(counts.items())))
    assert not failures


def assert_found(both, problem):
    def run():
        for seed in range(200):
            Schedule(*both, seed).run()

    with pytest.raises(ScheduleError, match=rf"^seed \d+: {problem}"):
        run()


@pytest.fixture
def without_comparison(monkeypatch):
    monkeypatch.setattr(Schedule, "excuse", lambda *_: "planted")


def test_the_comparison_finds_a_table_lock_that_excludes_nothing(both, monkeypatch):
    monkeypatch.setattr(locks.LockTable, "may_block", lambda *_: False)
    assert_found(both, "difference")


@pytest.mark.usefixtures("without_comparison")
def test_the_ledger_finds_a_for_update_that_releases_its_lock(both, monkeypatch):
    def lock_briefly(self, *arguments):
        mark = self._locker.mark()
        outcomes = yield from lock_one(self, *arguments)
        self._locker.revert(mark)
        return outcomes

    lock_one = StatementRunner.lock_one
    monkeypatch.setattr(StatementRunner, "lock_one", lock_briefly)
    assert_found(both, "lost update")


@pytest.mark.usefixtures("without_comparison")
def test_the_schedules_find_an_undetected_deadlock(both, monkeypatch):
    monkeypatch.setattr(locks, "_reached", lambda *_: set())
    assert_found(both, "hang")
