"""A signal handler that uses the store gets an answer or an immediate error, whatever it has interrupted."""

import signal
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from types import FrameType
from typing import Any

import pytest

import crescando
from crescando import dbapi
from crescando.common import signals
from crescando.errors import (
    ClosedError,
    ConflictError,
    CrescandoError,
    LockNotAvailableError,
    RefusedError,
)
from tests.compute.compiled import using
from tests.scale import quick_cases, scaled

Store = crescando.Store[Any]
Use = Callable[[Store], object]

ADD = "UPDATE t SET n = n + 1 WHERE id = 1"
COUNT = "SELECT count(*) FROM t WHERE n >= 0"
JOIN = "SELECT count(*) FROM t a JOIN t b ON a.id = b.id"


class Hang(BaseException):
    """The main thread has not finished in time."""


@contextmanager
def handling(number: int, handler: Callable[..., object]) -> Iterator[None]:
    before = signal.signal(number, handler)
    try:
        yield
    finally:
        signal.signal(number, before)


@contextmanager
def signal_after(seconds: float, number: int) -> Iterator[None]:
    timer = threading.Timer(seconds, signal.pthread_kill, (threading.get_ident(), number))
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()


@contextmanager
def watchdog(seconds: float = 60.0) -> Iterator[None]:
    def fail(*_: object) -> None:
        raise Hang

    with handling(signal.SIGUSR2, fail), signal_after(seconds, signal.SIGUSR2):
        yield


@contextmanager
def interrupting(handle: Callable[[], object], is_due: Callable[[FrameType], bool]) -> Iterator[None]:
    """Call `handle` where a signal handler can run. Like one, a profiler receives the frame below it."""

    def profile(frame: FrameType, event: str, _: object) -> None:
        # numba reports a frame for a kernel, which is not on the stack.
        if event != "return" and frame is sys._getframe(1) and is_due(frame):
            handle()

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


def opened() -> Store:
    store = crescando.open(timeout_s=300)
    store.sql("CREATE TABLE t (id int PRIMARY KEY, n int)")
    store.sql("INSERT INTO t VALUES (1, 0), (2, 0)")
    return store


@pytest.fixture(scope="module")
def store() -> Iterator[Store]:
    with using("numba"), opened() as store:
        for use in USES.values():
            use(store)
        yield store


def add_in_transaction(store: Store, **options: Any) -> None:
    with suppress(ConflictError), store.begin(**options) as tx:
        tx.sql(COUNT)
        tx.sql(ADD)


def add_with_cursor(store: Store) -> None:
    with suppress(dbapi.OperationalError):
        connection = dbapi.connect(store)
        connection.execute(ADD)
        connection.commit()
        connection.close()


def count_in_duckdb(store: Store) -> None:
    with store.subsession(execution="duckdb") as session:
        session.sql(JOIN)


def read_pin(store: Store) -> None:
    with store.pin("t") as pinned:
        pinned.sql(COUNT)


def read_feed(store: Store) -> None:
    with store.table("t").subscribe() as feed:
        feed.poll(10)


def load(store: Store) -> None:
    begun = store.begin_load("t", job=f"job {next(NUMBERS)}", write="upsert")
    part = store.stage(begun.ticket, 0, 0)
    part.write([{"id": 2, "n": 0}])
    begun.commit([part.finish()])


def write_batch(store: Store) -> None:
    with store.write_batch() as batch:
        batch.table("t").update("id = 2", {"n": 0})
    batch.handle.result()


def change_schema(store: Store) -> None:
    name = f"u{next(NUMBERS)}"
    store.sql(f"CREATE TABLE {name} (id int)")
    store.drop_table(name)


NUMBERS = count()

USES: dict[str, Use] = {
    "key": lambda store: store.sql("SELECT n FROM t WHERE id = ?", (1,)),
    "scan": lambda store: store.sql(COUNT),
    "new statement": lambda store: store.sql(f"SELECT n AS c{next(NUMBERS)} FROM t"),
    "join": lambda store: store.sql(JOIN),
    "join handle": lambda store: store.sql_nowait(JOIN).result(),
    "duckdb": count_in_duckdb,
    "write": lambda store: store.sql(ADD),
    "table read": lambda store: store.table("t").count(f"id < {next(NUMBERS)}"),
    "table write": lambda store: store.table("t").upsert({"id": 2, "n": 0}).result(),
    "write batch": write_batch,
    "transaction": add_in_transaction,
    "locks": partial(add_in_transaction, locks=True),
    "retried": lambda store: store.run_transaction(lambda tx: tx.sql(ADD), locks=True),
    "dbapi": add_with_cursor,
    "pin": read_pin,
    "feed": read_feed,
    "load": load,
    "ddl": change_schema,
    "subsession": lambda store: store.subsession().close(),
    "session": lambda store: store.session(f"s{next(NUMBERS)}").close(),
    "catalog": lambda store: store.tables(),
    "statistics": lambda store: store.cluster.statistics(),
    "status": lambda store: store.cluster.status(),
}


def try_every_use(store: Store, outcomes: Counter[str]) -> None:
    for use in USES.values():
        try:
            use(store)
        except (RefusedError, LockNotAvailableError, dbapi.Error) as error:
            if "signal handler" not in str(error):
                raise
            outcomes["refused"] += 1
        else:
            outcomes["answered"] += 1


@quick_cases(every=2)
@pytest.mark.parametrize("interrupted", USES)
def test_every_use_ends_at_any_point_of_every_other(store: Store, interrupted: str) -> None:
    outcomes, points, stride = Counter[str](), count(), scaled(29, 1)
    waits: set[FrameType] = set()

    def is_due(frame: FrameType) -> bool:
        if frame.f_globals is globals():
            return False
        if frame.f_code.co_name != "block":
            return next(points) % stride == 0
        # A handler succeeds in most waits, which takes longer, and can make a transaction start again.
        is_new = frame not in waits and len(waits) < scaled(1, 6)
        waits.add(frame)
        return is_new

    with watchdog(), interrupting(partial(try_every_use, store, outcomes), is_due):
        USES[interrupted](store)
    assert outcomes["refused"]
    assert store.sql(COUNT).rows() == [(2,)]


def test_a_handler_can_use_the_objects_that_it_has_interrupted(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(signals, "ENDING_S", 0.005)
    table, tx, pinned = store.table("t"), store.begin(isolation="read committed"), store.pin("t")
    prepared, feed = table.prepare_select("id = ?"), table.subscribe("id > 9")
    deletion = table.prepare_delete("id > 9")
    handles = [tx.table("t").count_nowait(), store.sql_nowait(JOIN), table.delete("id > 9")]
    uses = [
        lambda: prepared((1,)).result(),
        lambda: [each.result() for each in prepared.many([(1,), (2,)])],
        lambda: table.upsert({"id": 2, "n": 0}).stable(),
        lambda: store.submit_many([prepared.bind((1,))]),
        lambda: store.submit_write_batch([deletion.bind()]).result(),
        lambda: tx.table("t").count(),
        lambda: pinned.table("t").count(),
        feed.poll,
        *(each.done for each in handles),
        *(each.result for each in handles),
        *(each.cancel for each in handles),
    ]

    def use_all() -> None:
        for use in uses:
            with suppress(RefusedError):
                use()

    use_all()
    points, stride = count(), scaled(11, 1)
    with watchdog(), feed, pinned, tx, interrupting(use_all, lambda _: next(points) % stride == 0):
        use_all()
    assert next(points) > 100


def test_the_interruptions_find_a_handler_that_is_not_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signals, "_is_nested", lambda: False)
    with opened() as store:
        read = partial(USES["key"], store)
        read()
        with (
            pytest.raises(Hang),
            watchdog(0.5),
            interrupting(partial(store.sql, ADD), lambda x: x.f_code.co_name == "read_keys"),
        ):
            read()


@pytest.mark.parametrize("interrupted", ["key", "scan", "write", "join", "locks"])
def test_a_handler_closes_the_store_at_any_point(interrupted: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signals, "ENDING_S", 0.02)
    for after in count(5, scaled(97, 7)):
        store, points = opened(), count()
        USES[interrupted](store)
        closing = interrupting(store.close, lambda _, after=after, points=points: next(points) == after)
        with watchdog(), suppress(CrescandoError), closing:
            USES[interrupted](store)
        if next(points) <= after:
            store.close()
            return
        for each in threading.enumerate():
            if each.name == "crescando-signal":
                each.join(60)
        with pytest.raises(ClosedError):
            store.sql(COUNT)


def test_a_handler_reads_writes_and_closes_a_feed_for_which_the_main_thread_waits(store: Store) -> None:
    seen = []

    def handler(*_: object) -> None:
        seen.append(store.sql(COUNT).rows())
        seen.append(store.sql(ADD).affected)
        feed.close()

    with watchdog(), store.table("t").subscribe("id > 9") as feed, handling(signal.SIGUSR1, handler):
        feed.poll(10)
        with signal_after(0.3, signal.SIGUSR1):
            assert not list(feed)
    assert seen == [[(2,)], 1]


class Reporter:
    """Handlers in the usual styles."""

    def __init__(self, store: Store) -> None:
        self.store = store

    def __call__(self, *arguments: object) -> None:
        self.store.sql(COUNT)

    def deleting(self, number: int, frame: object) -> None:
        del number, frame
        self.store.sql(COUNT)

    def resetting(self, number: int, frame: object, text: str = COUNT) -> None:
        signal.signal(number, signal.SIG_IGN)
        self.store.sql(text)


@pytest.mark.parametrize(
    "style",
    [lambda x: x, lambda x: x.deleting, lambda x: x.resetting, lambda x: partial(x.resetting, text=JOIN)],
    ids=["object", "deleting", "resetting", "partial"],
)
def test_a_handler_is_refused_where_a_callback_is_not(store: Store, style: Callable[[Reporter], Any]) -> None:
    def function(_: object) -> None:
        Reporter(store).deleting(0, None)
        with handling(signal.SIGUSR1, style(Reporter(store))), pytest.raises(RefusedError) as caught:
            signal.raise_signal(signal.SIGUSR1)
        assert (caught.value.sqlstate, caught.value.applied) == ("55006", "no")

    store.run_transaction(function)


def test_a_handler_does_not_wait_for_a_row_lock_of_the_main_thread(store: Store) -> None:
    def handler(*_: object) -> None:
        add_in_transaction(store, locks=True)

    with watchdog(), handling(signal.SIGUSR1, handler), store.begin(locks=True) as tx:
        tx.sql(ADD)
        with pytest.raises(LockNotAvailableError, match="signal handler"):
            signal.raise_signal(signal.SIGUSR1)
