"""Scans that skip the log see every acknowledged write, nothing unlogged, and one state."""

import threading
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import crescando
from crescando.composition import hosting, readers
from crescando.composition.sole_replica import CYCLES_MAX, SoleReplica
from crescando.engine.parallel import SERIAL
from crescando.engine.scan import ScanEngine
from crescando.engine.scan.program_reads import ProgramBatch
from crescando.errors import (
    DeadlineError,
    OperationError,
    QueryMemoryError,
    ReadCancelledError,
    ReadFailedError,
    StatementError,
)
from crescando.query.execute.plans import DirectReads
from crescando.roles.storage import maintenance
from crescando.roles.storage.core import Storage
from crescando.roles.storage.cycles import CycleWork
from crescando.roles.storage.scheduler.deferred import Slice
from tests.cluster.nodes.clusters import until
from tests.composition.direct_scans import QUERIES, SHIP, TABLES, WAIT_S, replace_advance, scans  # noqa: F401
from tests.scale import scaled

each_query = pytest.mark.parametrize("query", QUERIES.values(), ids=QUERIES)


@pytest.fixture
def store(request, tmp_path, observer):
    """A store in memory or, with a true parameter, a durable one."""
    options = {"path": tmp_path / "db", "sync": "os"} if getattr(request, "param", False) else {}
    with crescando.open(**options, timeout_s=WAIT_S) as store:
        for each in TABLES:
            store.sql(each)
        yield store


@pytest.fixture
def observer(scans):  # noqa: F811
    return scans


@pytest.fixture
def pool(observer):
    with ThreadPoolExecutor(4) as pool:
        yield pool
        observer.is_held = False


def reader(store, observer, query, **options):
    """Return a function that runs a query, without the log, in a session of its own."""
    session = store.session("reader")
    observer.warm(partial(session.sql, query))
    return lambda: session.sql(query, **options).rows()


def ship(store):
    for each in ("BEGIN", *SHIP, "COMMIT"):
        store.sql(each)


def test_scans_beside_a_writer_and_ddl_are_linearizable(store, observer, pool):
    begun, acknowledged, is_over = [0], [0], threading.Event()

    def check(read):
        while not is_over.wait(0.0005):
            floor = acknowledged[0]
            [(first, second)] = read()
            assert floor <= first == second <= begun[0]

    reads = [reader(store, observer, each) for each in QUERIES.values()]
    checks, before = [pool.submit(check, each) for each in reads], observer.n_answered
    try:
        for n in range(1, scaled(60, 1000)):
            begun[0] = n
            ship(store)
            acknowledged[0] = n
            if n % 20 == 0:
                store.sql(f"ALTER TABLE stock {'ADD extra int' if n % 40 else 'DROP extra'}")
            is_over.wait(0.003)
    finally:
        is_over.set()
    for each in checks:
        each.result()
    assert observer.n_answered > before


@pytest.mark.parametrize("has_bug", [False, True])
def test_a_scan_does_not_overtake_a_stable_write(store, observer, pool, monkeypatch, has_bug):
    read = reader(store, observer, QUERIES["read"])
    if has_bug:
        monkeypatch.setattr(Storage, "is_current", property(lambda storage: not storage.is_busy))
    with monkeypatch.context() as stalled:
        stalled.setattr(Storage, "_start_cycle", lambda *_: None)
        store.table("stock").update("id = 1", {"taken": 7}).stable()
        wait([future := pool.submit(read)], WAIT_S if has_bug else 0.1)
    store.table("stock").count()
    assert future.result() == [(0, 0) if has_bug else (7, 7)]


@pytest.mark.parametrize("store", [True], indirect=True)
@pytest.mark.parametrize("has_bug", [False, True])
def test_a_scan_waits_for_the_cycle_that_logs_a_write(store, observer, pool, monkeypatch, has_bug):
    read = reader(store, observer, QUERIES["read"])
    has_run, may_end, run = threading.Event(), threading.Event(), CycleWork.run

    def slowly_logged(*arguments):
        result = run(*arguments)
        has_run.set()
        may_end.wait(WAIT_S)
        return result

    if has_bug:
        monkeypatch.setattr(SoleReplica, "close", lambda *_: None)
        monkeypatch.setattr(SoleReplica, "close_for_cycle", lambda *_: None)
    monkeypatch.setattr(CycleWork, "run", slowly_logged)
    store.table("stock").update("id = 1", {"taken": 7})
    has_run.wait(WAIT_S)
    before, replica = observer.n_answered, store.cluster._processes.sole_replica
    future = pool.submit(read)
    until(lambda: future.done() or replica._postponed, "the scan arrives")
    is_early = future.done()
    may_end.set()
    assert (future.result(), is_early, observer.n_answered) == ([(7, 7)], has_bug, before + 1)


@pytest.mark.parametrize("store", [True], indirect=True)
def test_a_checkpoint_pauses_for_scans(store, observer, pool, monkeypatch):
    read, processes = reader(store, observer, QUERIES["read"]), store.cluster._processes
    (storage,) = (each.core for each in processes.values() if isinstance(each.core, Storage))
    has_begun, may_end, run = threading.Event(), threading.Event(), maintenance.MaintenanceWork.run

    def held(*arguments, **options):
        has_begun.set()
        may_end.wait(WAIT_S)
        return run(*arguments, **options)

    monkeypatch.setattr(maintenance.MaintenanceWork, "run", held)
    monkeypatch.setattr(maintenance, "ACTIVE_S", WAIT_S)
    checkpoint = pool.submit(store.cluster.checkpoint)
    assert has_begun.wait(WAIT_S)
    storage._pacer = pacer = maintenance.MaintenancePacer(storage.limits.copy_s)  # It knows of no clients.
    scan = pool.submit(read)
    until(lambda: processes.sole_replica.has_waiting_scans, "the scan arrives")
    may_end.set()
    checkpoint.result()
    assert scan.result() == [(0, 0)]
    assert pacer.due_s > 0


def busy_process(position, has_empty_queue):
    return SimpleNamespace(has_empty_queue=has_empty_queue, multicast=SimpleNamespace(delivered=position))


def test_scans_do_not_wait_for_a_process_that_falls_behind():
    replica, reads = SoleReplica(readers.Readers(1, SERIAL, pytest.fail)), [(object(), ())]
    replica._engine = engine = object()
    replica.close_for_cycle(behind := busy_process(1, False), engine)
    scan = replica.scan(reads, 0)
    for _ in range(CYCLES_MAX):
        assert not scan.done()
        replica.close_for_cycle(behind, engine)
    assert (scan.result(), replica.scan(reads, 0)) == (None, None)


def test_a_scan_begins_between_cycles_once_one_has_executed_all_that_preceded_it(monkeypatch):
    monkeypatch.setattr(SoleReplica, "_may_serve", lambda *_: True)
    monkeypatch.setattr(SoleReplica, "_begin", lambda replica, scan, _: scan.fulfil(replica._position))
    replica, reads = SoleReplica(readers.Readers(1, SERIAL, pytest.fail)), [(object(), ())]
    waiting, positions = [], []
    for position, has_empty_queue in enumerate([True, True, False, True, True]):
        replica.close_for_cycle(busy_process(position, has_empty_queue), None)
        waiting.append(replica.scan(reads, 0))
        positions.append([each.result() for each in waiting if each.done()])
    assert positions == [[], [], [1], [1], [1, 3, 3]]


def test_a_scan_follows_the_writes_of_its_session_that_are_in_flight(store, observer):
    observer.warm(partial(store.sql, QUERIES["read"]))
    for n in range(30):
        store.table("stock").update("id = 1", {"taken": n})
        assert store.sql(QUERIES["read"]).rows() == [(n, n)]


@each_query
def test_a_running_scan_keeps_its_state_across_writes_and_an_expansion(store, observer, pool, query):
    read = reader(store, observer, query)
    future = observer.hold(pool, read)
    ship(store)
    store.cluster.start_storage()
    store.cluster.expand().result(WAIT_S)
    observer.is_held = False
    assert future.result() == [(0, 0)]
    ship(store)
    before = observer.n_answered
    assert (read(), observer.n_answered) == ([(2, 2)], before)


@each_query
def test_a_scan_that_is_declined_late_takes_the_log(store, observer, pool, query, monkeypatch):
    read, begun, begin = reader(store, observer, query), [], ScanEngine.begin_reads
    monkeypatch.setattr(ScanEngine, "begin_reads", lambda *x: begun.append(begin(*x)) or begun[-1])
    future = observer.hold(pool, read)
    ship(store)
    begun[-1][-1].cancel()
    observer.is_held = False
    assert future.result() == [(1, 1)]


def suspended(store, observer, query):
    """Return the handle of a query whose scan is held."""
    session = store.subsession(sequential=True)
    observer.warm(lambda: session.sql_nowait(query).result())
    for _ in range(50):  # Background work can send a single one to the log.
        observer.is_held = True
        observer.has_held.clear()
        handle = session.sql_nowait(query)
        while not (observer.has_held.wait(0.01) or handle.done()):
            pass
        if not handle.done():
            return handle
    raise AssertionError("the query takes the log")


@each_query
def test_a_submitted_scan_that_is_declined_late_takes_the_log(store, observer, query, monkeypatch):
    begun, begin = [], ScanEngine.begin_reads
    monkeypatch.setattr(ScanEngine, "begin_reads", lambda *x: begun.append(begin(*x)) or begun[-1])
    handle = suspended(store, observer, query)
    with pytest.raises(DeadlineError):
        handle.result(0.01)
    ship(store)
    begun[-1][-1].cancel()
    observer.is_held = False
    assert handle.result().rows() == handle.result().rows() == [(1, 1)]


@pytest.mark.parametrize("error", [ReadCancelledError, QueryMemoryError])
def test_every_wait_for_a_submitted_scan_raises_its_error(store, observer, monkeypatch, error):
    handle = suspended(store, observer, QUERIES["read"])
    if error is ReadCancelledError:
        handle.cancel()
    else:
        monkeypatch.setattr(DirectReads, "answer", Mock(side_effect=error("the result is too large")))
    observer.is_held = False
    for _ in range(2):
        with pytest.raises(error):
            handle.result()


def test_no_scan_begins_while_the_loop_starts_or_releases_one_from_the_log(store, monkeypatch):
    lock, was_locked = store.cluster._processes.sole_replica.lock, {}

    def noting(method):
        def noted(scan):
            was_locked[method.__name__] = lock._is_owned()
            method(scan)

        return noted

    for name in ("start", "release"):
        monkeypatch.setattr(ProgramBatch, name, noting(getattr(ProgramBatch, name)))
    assert store.sql_nowait(QUERIES["join"]).result().rows() == [(0, 0)]
    until(lambda: "release" in was_locked, "the scan is released")
    assert was_locked == {"start": True, "release": True}


def test_errors_and_schema_changes_are_reported_as_through_the_log(store, observer):
    query = "SELECT sum(10 / (1 - taken)) FROM stock WHERE depot >= 0"
    observer.warm(partial(store.sql, query))
    ship(store)
    with pytest.raises(ReadFailedError, match="division by zero"):
        store.sql(query)
    read = reader(store, observer, QUERIES["read"])
    store.sql("ALTER TABLE stock DROP taken")
    with pytest.raises(StatementError, match="taken"):
        read()


def test_a_fault_in_a_slice_leaves_the_scan_to_the_log(store, observer, pool, monkeypatch, caplog):
    read = reader(store, observer, QUERIES["read"])
    future = observer.hold(pool, read)
    monkeypatch.setattr(hosting, "SURVIVES_SCAN_FAULTS", True)
    replace_advance(monkeypatch, lambda *_: 1 / 0)
    assert future.result() == read() == [(0, 0)]
    assert "a scan failed: ZeroDivisionError" in caplog.text


def test_a_timeout_ends_a_scan(store, observer, pool):
    future = observer.hold(pool, reader(store, observer, QUERIES["join"], timeout_s=0.3))
    with pytest.raises(DeadlineError, match="had no effect"):
        future.result()
    threads = store.cluster._readers
    until(lambda: not (threads._waiting or threads._running), "the scan ends")


def test_scans_report_an_outage_once_the_storage_process_is_killed(store, observer, pool):
    read = reader(store, observer, QUERIES["read"], timeout_s=0.5)
    future = observer.hold(pool, read)
    store.cluster.kill(store.cluster._processes.of_role("storage")[0])
    assert isinstance(future.exception(), OperationError)
    observer.is_held = False
    with pytest.raises(OperationError):
        read()


def test_closing_waits_for_a_scan(store, observer, pool):
    observer.warm(run := partial(store.sql, QUERIES["read"]))
    future = observer.hold(pool, run)
    until(lambda: store.sql_runner().queue.reading, "the caller waits")
    closed = pool.submit(store.close)
    assert not wait([closed], 0.1).done
    observer.is_held = False
    assert (future.result().rows(), closed.result()) == ([(0, 0)], None)
    assert not any(each.is_alive() for each in store.cluster._readers._threads)


def test_transactions_and_duckdb_sessions_keep_their_paths(store, observer):
    observer.warm(partial(store.sql, QUERIES["read"]))
    before = observer.n_answered
    with store.subsession() as transaction, store.subsession(execution="duckdb") as other:
        transaction.sql("BEGIN")
        transaction.sql(SHIP[0])
        for _ in range(3):
            assert transaction.sql(QUERIES["read"]).rows() == [(1, 1)]
            assert other.sql(QUERIES["read"]).rows() == [(0, 0)]
    assert observer.n_answered == before


@each_query
def test_read_committed_skips_the_log_until_it_writes(store, observer, query):
    with store.subsession() as transaction:
        transaction.sql("BEGIN ISOLATION LEVEL READ COMMITTED")
        observer.warm(partial(transaction.sql, query))
        for each in SHIP:
            store.sql(each)
        assert transaction.sql(query).rows() == [(1, 1)]
        for each in SHIP:
            transaction.sql(each)
        assert transaction.sql(query).rows() == [(2, 2)]


@pytest.mark.parametrize(
    ("level", "statement", "expected"),
    [
        ("READ COMMITTED", "TRUNCATE stock", None),
        ("READ COMMITTED", "ALTER TABLE stock ALTER taken TYPE int USING taken + 5", 5),
        ("REPEATABLE READ", "SELECT count(*) FROM depots", 0),
    ],
)
def test_a_transaction_with_its_own_state_reads_that(store, observer, level, statement, expected):
    query = "SELECT max(taken) FROM stock WHERE depot >= 0"
    observer.warm(partial(store.sql, query))
    with store.subsession() as transaction:
        transaction.sql(f"BEGIN ISOLATION LEVEL {level}")
        transaction.sql(statement)
        if level == "REPEATABLE READ":
            store.sql(SHIP[0])
        assert [transaction.sql(query).rows() for _ in range(3)] == [[(expected,)]] * 3


class Work:
    """An execution that needs `total` units."""

    is_prepared, is_done, work, results, failure = True, False, 0, None, None
    is_waiting, binding = False, SimpleNamespace(peak_bytes=0)

    def __init__(self, total):
        self.total = total

    def end(self):
        self.is_done = True

    def cancel(self):
        pass


def slices_until_done(monkeypatch, costs, arrivals):
    """Return the slice in which each scan ends, while a further one arrives in every slice."""

    def advance(executions, budget, workers=SERIAL):
        for each in executions:
            each.work = min(each.work + budget, each.total)
            each.is_done = each.work == each.total

    replace_advance(monkeypatch, advance)
    threads, ended = readers.Readers(1, SERIAL, pytest.fail), {}
    monkeypatch.setattr(threads, "_wake", lambda: True)
    observed = [readers.ReplicaScan(executions=[Work(each)]) for each in costs]
    threads.submit(observed)
    left = []
    for n in range(200):
        threads.submit([readers.ReplicaScan(executions=[Work(arrivals)])])
        left = threads._next_slice(left)()
        ended = {at: n for at, each in enumerate(observed) if each.done()} | ended
    return [ended.get(at) for at in range(len(costs))]


def test_cheap_scans_go_first_and_long_ones_still_end(monkeypatch):
    costs = [40 * readers.FIRST_WORK] * 3 + [1000]
    *long, cheap = slices_until_done(monkeypatch, costs, readers.FIRST_WORK)
    assert cheap <= 1
    assert None not in long
    monkeypatch.setattr(readers, "FAIR_TURN", 1000)
    assert None in slices_until_done(monkeypatch, costs, readers.FIRST_WORK)


def logged(threads, ran, name, served_s, **attributes):
    work = Slice(SimpleNamespace(n_reads=1, **attributes), bool, served_s)
    threads.submit_logged(readers.LoggedScan(work, lambda given: ran.append((name, given.others_wait()))))


def test_scans_from_the_log_take_turns_with_direct_ones(monkeypatch):
    threads, ran = readers.Readers(1, SERIAL, pytest.fail), []
    monkeypatch.setattr(threads, "_wake", lambda: True)
    monkeypatch.setattr(threads, "_advance", lambda *_: ran.append("direct"))
    logged(threads, ran, "long", 1.0)
    logged(threads, ran, "oldest", 2.0)
    threads.submit([readers.ReplicaScan(executions=[Work(1)], rank=readers.FIRST_WORK)])
    logged(threads, ran, "new", 0.0)

    for _ in range(4):
        threads._next_slice([])()
    assert ran == [("new", True), "direct", ("oldest", True), ("long", False)]


def test_a_scan_from_the_log_that_waits_for_memory_is_polled_after_the_others(monkeypatch):
    threads, ran = readers.Readers(1, SERIAL, pytest.fail), []
    monkeypatch.setattr(threads, "_wake", lambda: True)
    monkeypatch.setattr(readers, "RETRY_S", 0.3)
    logged(threads, ran, "long", 1.0)
    logged(threads, ran, "waiting", 0.0, is_waiting=True)

    for _ in range(2):
        threads._next_slice([])()
    assert [name for name, _ in ran] == ["long", "waiting"]


def test_the_spare_thread_takes_only_young_scans(monkeypatch):
    threads = readers.Readers(1, SERIAL, pytest.fail)
    monkeypatch.setattr(threads, "_wake", lambda: True)
    old, young = (readers.ReplicaScan(executions=[Work(1)], work=x, rank=-x) for x in (readers.YOUNG_WORK, 0))
    threads.submit([old, young])
    threads._running.add(0)

    threads._next_slice([])
    assert (threads._waiting, threads._running) == ([old], {0})


def test_a_crowd_of_one_shape_takes_the_log(monkeypatch):
    threads, shape = readers.Readers(1, SERIAL, pytest.fail), object()
    monkeypatch.setattr(threads, "_wake", lambda: True)
    prepared = SimpleNamespace(is_join=False, n_apart=0, program_s=0.001, reusing_share=0)
    scan = readers.ReplicaScan(
        reads=[(shape, ())],
        executions=[SimpleNamespace(prepared=prepared, binding=SimpleNamespace(is_wait_over=None))],
    )
    threads.submit([scan] * (readers.executors.WORTH_THE_LOG + 1))
    assert (threads.is_crowded(shape), threads.is_crowded(object())) == (True, False)
    prepared.n_apart = 1
    assert not threads.is_crowded(shape)


@pytest.mark.parametrize(("n_brief", "n_threads"), [(0, 3), (1, 2), (2, 1), (5, 1)])
def test_long_scans_leave_threads_to_brief_work_but_keep_one(monkeypatch, n_brief, n_threads):
    threads = readers.Readers(3, SERIAL, pytest.fail)
    threads.foreground.update(dict.fromkeys(range(n_brief)))
    threads._waiting.append(scan := readers.ReplicaScan(work=readers.LONG_WORK))
    monkeypatch.setattr(readers.ReplicaScan, "can_proceed", lambda _: True)
    monkeypatch.setattr(threads, "_advance", lambda batch, _, n_threads: (batch, n_threads))
    assert threads._next_slice([])() == ([scan], n_threads)
