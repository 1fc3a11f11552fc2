"""Random schedules with locks, bulk writes and cancellations, compared with PostgreSQL.

``CRESCANDO_SCHEDULES=FIRST:END`` selects the seeds, and ``-s`` shows what the schedules have covered.
"""

import os
from collections import Counter
from contextlib import ExitStack

import pytest
from crescando_postgres import ServerThread
from crescando_postgres.copy import incoming
from postgres_schedules import THRESHOLDS, PostgresSessions, Schedule, ScheduleError, ServerSessions
from test_postgres_dialect import referee  # noqa: F401

from crescando.client.locks.statements.load_locks import LoadLocks
from crescando.client.transactions.commit.ending import Ending
from crescando.client.transactions.runner import StatementRunner
from crescando.locking.modes import LockMode
from crescando.locking.queues import LockQueues
from tests.scale import full_only, scaled


@pytest.fixture
def n_servers():
    return 1


@pytest.fixture
def both(server, n_servers, referee, monkeypatch):  # noqa: F811
    for module, name, size in THRESHOLDS:
        monkeypatch.setattr(module, name, size)
    with ExitStack() as stack:
        stores = [stack.enter_context(server.store.session(f"server{n}")) for n in range(1, n_servers)]
        others = [stack.enter_context(ServerThread(each)) for each in stores]
        yield ServerSessions(stack, server, *others), PostgresSessions(stack, referee.info.dsn)


@pytest.mark.parametrize("n_servers", [1, 2])
def test_random_schedules_give_the_results_of_postgresql(both):
    seeds = range(*map(int, os.environ.get("CRESCANDO_SCHEDULES", scaled("0:6", "0:400")).split(":")))
    counts, failures = Counter(), []
    for seed in seeds:
        try:
            counts += Schedule(*both, seed).run()
        except ScheduleError as error:
            print(error, end="\n\n", flush=True)
            failures.append(seed)
    print(dict(sorted(counts.items())))
    assert not failures


@pytest.mark.parametrize("seed", [844, 1250], ids=["COPY of a written key", "TRUNCATE that is rolled back"])
def test_rare_schedules(both, seed):
    assert Schedule(*both, seed).run()["equal throughout"]


def assert_found(both, problem):
    def run():
        for seed in range(200):
            Schedule(*both, seed).run()

    with pytest.raises(ScheduleError, match=rf"^seed \d+: {problem}"):
        run()


@pytest.fixture
def without_comparison(monkeypatch):
    monkeypatch.setattr(Schedule, "excuse", lambda *_: "planted")


@full_only
def test_the_comparison_finds_a_share_lock_that_never_waits(both, monkeypatch):
    def grant_share(self, table, mode):
        return mode is not LockMode.SHARE and may_block(self, table, mode)

    may_block = LockQueues.may_block
    monkeypatch.setattr(LockQueues, "may_block", grant_share)
    assert_found(both, "difference")


@full_only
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


@full_only
@pytest.mark.usefixtures("without_comparison")
def test_the_schedules_find_an_undetected_deadlock(both, monkeypatch):
    monkeypatch.setattr(LockQueues, "own_blockers", lambda *_: [])
    assert_found(both, "hang")


@full_only
def test_the_comparison_finds_a_load_that_ignores_row_locks(both, monkeypatch):
    monkeypatch.setattr(LoadLocks, "lock_rows", lambda _: None)
    assert_found(both, "(difference|unexpected error 40001)")


@full_only
@pytest.mark.usefixtures("without_comparison")
def test_the_ledger_finds_a_load_that_loses_rows(both, monkeypatch):
    def lose_last(self, rows):
        add(self, rows.slice(0, len(rows) - (len(rows) > incoming.INSERT_ROWS_MAX)))

    add = incoming.CopyIn._add
    monkeypatch.setattr(incoming.CopyIn, "_add", lose_last)
    assert_found(both, "lost rows")


@full_only
@pytest.mark.usefixtures("without_comparison")
def test_the_races_find_a_lender_whose_cancellation_aborts_its_borrower(both, monkeypatch):
    def withdraw_regardless(self):
        if self._shared is not None and not self._shared[2].done.done():
            self._shared[0].withdraw(self._shared[2])
        return True

    monkeypatch.setattr(Ending, "withdraw", withdraw_regardless)
    monkeypatch.setattr(Schedule, "race_share", 1.0)
    assert_found(both, "unexpected error 40001")
