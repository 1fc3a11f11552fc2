"""A transaction that is interrupted at any point neither jams nor aborts the others."""

import sys
import threading
from contextlib import contextmanager, suppress
from itertools import count

import pytest

import crescando
from crescando.client.locks.table import LockTable
from crescando.client.transactions import interrupts
from crescando.client.transactions.commit import rounds
from tests.scale import full_only, quick_cases, scaled

ADD = "UPDATE t SET n = n + 1 WHERE id = $1"


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=10) as opened:
        opened.sql("CREATE TABLE t (id int PRIMARY KEY, n int)", timeout_s=120)
        opened.sql("INSERT INTO t VALUES (0, 0), (1, 0), (2, 0)", timeout_s=120)
        yield opened


@contextmanager
def interrupted(after, points):
    """Raise `KeyboardInterrupt` where a signal can: as a function begins, or as a built-in one returns."""

    def profile(_frame, event, _argument):
        if event in ("call", "c_return") and next(points) == after:
            raise KeyboardInterrupt

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


class Bystanders:
    """Threads that update row 0 and then read it, so that they depend on the commits that lend it."""

    def __init__(self, store):
        self._store, self.errors, self._is_over = store, [], False
        self.n_commits = [0, 0]
        self._threads = [threading.Thread(target=self._work, args=(number,)) for number in range(2)]

    def _work(self, number):
        while not (self._is_over or self.errors):
            try:
                with self._store.begin(locks=True) as tx:
                    tx.sql(ADD, (0,))
                    tx.sql("SELECT n FROM t WHERE id = 0")
                self.n_commits[number] += 1
            except crescando.errors.CrescandoError as error:
                self.errors.append(error)

    def __enter__(self):
        for each in self._threads:
            each.start()
        return self

    def __exit__(self, *_):
        self._is_over = True
        for each in self._threads:
            each.join()


def add(store):
    tx = store.begin(locks=True)
    try:
        tx.sql(ADD, (0,))
        tx.sql(ADD, (1,))
    except BaseException:
        tx.rollback()
        raise
    tx.commit()


def add_with_retries(store):
    store.run_transaction(lambda tx: [tx.sql(ADD, (key,)) for key in (0, 1)], locks=True)


def interrupt_everywhere(store, transaction, stride):
    """Interrupt at later and later points, until the transaction ends first. Return the number of points."""
    for after in count(0, stride):
        points = count()
        with suppress(KeyboardInterrupt), interrupted(after, points):
            transaction(store)
        transaction(store)
        if next(points) <= after:
            return after
    raise AssertionError


# The profiler also raises while a generator is being finalized, where Python only reports the exception.
@quick_cases(every=2)
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("transaction", [add, add_with_retries])
def test_an_interrupt_at_any_point_leaves_the_others_running(store, transaction):
    store.sql("UPDATE t SET n = 0")
    transaction(store)
    assert interrupt_everywhere(store, transaction, scaled(7, 1)) > 100
    with Bystanders(store) as others:
        interrupt_everywhere(store, transaction, scaled(17, 1))
    assert not others.errors
    assert min(others.n_commits) > 0
    (shared,), (own,) = store.sql("SELECT n FROM t WHERE id < 2 ORDER BY id")
    assert shared == own + sum(others.n_commits)
    assert not LockTable.of(store._dispatcher).all_waits()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@full_only
def test_the_interrupts_find_a_round_that_the_main_thread_sends(monkeypatch):
    monkeypatch.setattr(rounds, "run_uninterrupted", lambda _session, work: work())
    with crescando.open(timeout_s=1) as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n int)", timeout_s=120)
        store.sql("INSERT INTO t VALUES (0, 0), (1, 0)", timeout_s=120)
        with pytest.raises(crescando.errors.DeadlineError):
            interrupt_everywhere(store, add, 1)


def test_a_disarmed_finalizer_runs_no_code():
    calls = []
    finalizer = interrupts.Finalizer(lambda: calls.append("disarmed"))
    finalizer.disarm()
    assert not hasattr(finalizer, "__del__")
    finalizer = interrupts.Finalizer(lambda: calls.append("armed"))
    del finalizer
    assert calls == ["armed"]
