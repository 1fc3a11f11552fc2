"""The server's scans that skip the log: their state, their cancellation, and what leaves the event loop."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from crescando.engine.scan import ScanEngine
from crescando.query.cut import plan
from crescando.query.cut.remainder import Remainder
from tests.composition.direct_scans import QUERIES, SHIP, TABLES, scans  # noqa: F401
from tests.scale import scaled

psycopg = pytest.importorskip("psycopg")

each_query = pytest.mark.parametrize("query", QUERIES.values(), ids=QUERIES)


@pytest.fixture
def observer(scans):  # noqa: F811
    return scans


@pytest.fixture
def connect(observer, fresh_server):
    opened = []

    def connect():
        opened.append(psycopg.connect(fresh_server.url, autocommit=True))
        return opened[-1]

    connect().execute("; ".join(TABLES))
    yield connect
    for each in opened:
        each.close()


@pytest.fixture
def pool(observer, connect):
    with ThreadPoolExecutor(4) as pool:
        yield pool
        observer.is_held = False


def reader(connection, observer, query):
    def read():
        return connection.execute(query).fetchall()

    observer.warm(read)
    return read


def test_scans_beside_a_writer_are_linearizable(connect, observer, pool):
    begun, acknowledged, is_over, writer = [0], [0], threading.Event(), connect()

    def check(read):
        while not is_over.wait(0.0005):
            floor = acknowledged[0]
            [(first, second)] = read()
            assert floor <= first == second <= begun[0]

    reads = [reader(connect(), observer, each) for each in QUERIES.values()]
    checks, before = [pool.submit(check, each) for each in reads], observer.n_answered
    try:
        for n in range(1, scaled(60, 1000)):
            begun[0] = n
            writer.execute("; ".join(SHIP))
            acknowledged[0] = n
            if n % 20 == 0:
                writer.execute(f"ALTER TABLE stock {'ADD extra int' if n % 40 else 'DROP extra'}")
            is_over.wait(0.003)
    finally:
        is_over.set()
    for each in checks:
        each.result()
    assert observer.n_answered > before


@each_query
def test_a_scan_can_be_cancelled_and_takes_the_log_if_it_is_declined(
    connect, observer, pool, query, monkeypatch
):
    connection, begun, begin = connect(), [], ScanEngine.begin_reads
    read = reader(connection, observer, query)
    future = observer.hold(pool, read)
    connection.cancel_safe()
    assert isinstance(future.exception(), psycopg.errors.QueryCanceled)

    monkeypatch.setattr(ScanEngine, "begin_reads", lambda *x: begun.append(begin(*x)) or begun[-1])
    future = pool.submit(read)
    while not (begun or future.done()):
        threading.Event().wait(0.001)
    connect().execute("; ".join(SHIP))
    for each in begun[-1]:
        each.cancel()
    observer.is_held = False
    assert future.result() == [(1, 1)]


@each_query
def test_a_transaction_reads_its_own_writes(connect, observer, query):
    connection = connect()
    read = reader(connection, observer, query)
    connection.execute("; ".join(["BEGIN", *SHIP]))
    assert read() == [(1, 1)]
    connection.execute("ROLLBACK")
    assert read() == [(0, 0)]


def test_a_large_remainder_leaves_the_event_loop(connect, observer, monkeypatch):
    read, threads, run = reader(connect(), observer, QUERIES["cut"]), [], Remainder.run
    monkeypatch.setattr(
        Remainder, "run", lambda *x: threads.append(threading.current_thread().name) or run(*x)
    )
    monkeypatch.setattr(plan, "INLINE_ROWS_MAX", 1)
    observer.warm(read)
    assert (read(), set(threads) <= {"crescando-sql-wait"}, bool(threads)) == ([(0, 0)], True, True)
