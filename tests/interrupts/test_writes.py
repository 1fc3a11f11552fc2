"""An interrupted write takes effect once or not at all, and leaves every session usable."""

import asyncio
import signal
import threading
import time
from functools import partial
from itertools import count
from random import Random

import pytest

import crescando
from crescando.client.futures import procedures
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.composition.backend.driver import ClientDriver
from crescando.files.load import _Loader
from crescando.query.runner.control import TransactionControl
from tests.interrupts.points import interrupt_at, points_of
from tests.interrupts.signals import interrupt_at_random
from tests.interrupts.writes import KINDS, Writer
from tests.scale import scaled

# Some points lie in finalizers, where Python only reports the exception.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")


@pytest.fixture
def store():
    with crescando.open(timeout_s=30) as opened:
        yield opened


def shuffled_points(writer):
    """Return the points of a write, each with a random number of earlier passes."""
    random, passes = Random(0), {}
    for _ in range(2):
        writer.attempt(lambda write: write())
    for _ in range(2):
        writer.attempt(lambda write: passes.update(points_of(write)))
    points = [(point, random.randrange(n_passes)) for point, n_passes in passes.items()]
    random.shuffle(points)
    return points


def interrupt_all(writer, points):
    return sum(writer.attempt(partial(interrupt_at, *each)) for each in points)


@pytest.mark.parametrize("name", KINDS)
def test_a_write_can_be_interrupted_at_any_point(store, tmp_path, name):
    writer = Writer(store, tmp_path, name)
    points = shuffled_points(writer)[: scaled(20, None)]
    n_interrupts = interrupt_all(writer, points)
    print(f"{name}: interrupted at {n_interrupts} of {len(points)} points")
    assert n_interrupts > len(points) // 2  # Some depend on the timing of other threads.


@pytest.mark.parametrize("needs_worker", [False, True])
def test_an_interrupted_commit_is_not_reported_at_the_close(monkeypatch, needs_worker):
    def interrupted(control, commit=TransactionControl.commit):
        commit(control)
        raise KeyboardInterrupt

    monkeypatch.setattr(TransactionControl, "commit", interrupted)
    monkeypatch.setattr(TransactionDispatcher, "is_small", not needs_worker)
    with crescando.open(timeout_s=30) as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT)")
        store.sql("INSERT INTO t VALUES (1, 0)")
        session, may_continue = store.subsession(), threading.Event()
        session.sql_nowait("BEGIN")
        session.sql_nowait("UPDATE t SET n = n + 1").result()
        store._dispatcher.backend.call_later(0.0, partial(may_continue.wait, 10))  # The commit stays unsent.
        with pytest.raises(KeyboardInterrupt):
            session.sql_nowait("COMMIT")
        may_continue.set()
        assert session.sql("SELECT n FROM t").rows() == [(1,)]


PROCEDURES = (
    *("update_returning", "joined_update", "insert_select", "load", "load_file", "create_table_as"),
    *("ddl_in_transaction", "drop_table", "truncate", "add_constraint", "rewrite_table"),
)


def interrupt_wait(number, write):
    """Interrupt the caller at one of the waits of a procedure."""
    waits, block = count(), procedures._Procedure.block

    def press():
        raise KeyboardInterrupt

    def interrupted(procedure, promise, timeout_s):
        if next(waits) == number:
            procedure.callbacks.put(press)
            while procedure._interrupt is None:
                time.sleep(0.001)
        return block(procedure, promise, timeout_s)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(procedures._Procedure, "block", interrupted)
        write()


@pytest.mark.parametrize("name", PROCEDURES)
def test_a_procedure_can_be_interrupted_at_any_wait(store, tmp_path, name):
    writer, n_interrupts = Writer(store, tmp_path, name), 0
    for _ in range(scaled(3, 20)):  # A reply that arrives early saves its wait.
        for number in count():
            if not writer.attempt(partial(interrupt_wait, number)):
                break
            n_interrupts += 1
    assert n_interrupts


@pytest.mark.parametrize(
    "name", ["update", "upsert", "generated_keys", "begin_and_commit", "create_table_as"]
)
def test_real_signals_apply_nothing_twice(store, tmp_path, name):
    interrupt_at_random(Writer(store, tmp_path, name), 15, Random(0))


@pytest.mark.real_thresholds
def test_the_checks_find_a_caller_that_advances_the_queue(tmp_path, monkeypatch):
    monkeypatch.setattr(ClientDriver, "hand_over", lambda _, work: work())
    # Only a guarded write enters the queue.
    monkeypatch.setattr("crescando.client.transactions.atomic.write.speculative_commit", lambda *_: None)
    store = crescando.open(timeout_s=5)
    writer = Writer(store, tmp_path, "update")
    points = [x for x in shuffled_points(writer) if x[0].code.co_qualname == "SessionOrder._step"]
    with pytest.raises(AssertionError, match=r"applied twice|never finished"):
        interrupt_all(writer, points)
    store.close(0)


def test_closing_waits_for_the_cleanup_that_a_second_interrupt_has_left(tmp_path, monkeypatch):
    (path := tmp_path / "rows.csv").write_text("n\n1\n")
    discard, has_returned = _Loader._discard, threading.Event()

    def press(*_):
        raise KeyboardInterrupt

    def discard_late(loader):
        while not procedures.cleanups:
            time.sleep(0.001)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        has_returned.wait(10)
        discard(loader)

    monkeypatch.setattr(_Loader, "_discard", discard_late)
    previous = signal.signal(signal.SIGUSR1, press)
    try:
        with crescando.open(tmp_path / "data") as store:
            with pytest.raises(KeyboardInterrupt):
                crescando.load_file(store, path, "loaded", progress=press)
            has_returned.set()
    finally:
        signal.signal(signal.SIGUSR1, previous)
    with crescando.open(tmp_path / "data") as store:
        assert store.tables() == ()


def test_a_task_that_is_cancelled_while_it_runs_does_not_commit(store):
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY)")

    async def insert():
        async with store.begin() as tx:
            await tx.sql_nowait("INSERT INTO t VALUES (1)")
            asyncio.current_task().cancel()  # `asyncio.run` does this on Ctrl-C.

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(insert())
    assert store.table("t").count() == 0
