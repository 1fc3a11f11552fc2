"""A failed write is raised exactly once: by its handle, by its batch's block, or else by `close`."""

import asyncio
import subprocess
import sys
import textwrap
import threading
import time
import weakref

import pytest

import crescando
from crescando import errors
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.cluster.session import store as store_module
from crescando.engine.scan.engine import ScanEngine

ROW = {"id": "secret", "n": 1}


@pytest.fixture
def store():
    with crescando.open() as opened:
        opened.create_table("t", like=[ROW], primary_key="id").insert(ROW).result()
        yield opened


def logged(caplog):
    return [message for message in caplog.messages if "never read" in message]


def wait_until(is_reached):
    deadline = time.monotonic() + 30
    while not is_reached():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def close_raising(session, cause, kind=errors.RowsRejectedError):
    with pytest.raises(kind, match=cause) as caught:
        session.close()
    assert "never read" in caught.value.__notes__[-1]
    assert session.is_closed
    session.close()  # The error is raised only once.


def in_write_batch(store):
    return store.submit_write_batch([store.table("t").prepare_update(None, "n = n % ?").bind((0,))])


WRITES = {
    "insert": (lambda store: store.table("t").insert(ROW), "duplicate"),
    "update": (lambda store: store.table("t").update(None, "n = n % (n - 1)"), "division by zero"),
    "batch": (
        lambda store: store.table("t").prepare_update(None, "n = n % ?").many([(5,), (0,), (7,)])[1],
        "division by zero",
    ),
    "write batch": (in_write_batch, "division by zero"),
}
each_write = pytest.mark.parametrize(("write", "cause"), WRITES.values(), ids=WRITES)


@each_write
def test_discarded_handle_is_logged_while_the_store_runs(store, caplog, write, cause):
    write(store)
    wait_until(lambda: logged(caplog))
    (message,) = logged(caplog)
    close_raising(store, cause)
    assert logged(caplog) == [message]
    assert cause in message
    assert "'t'" in message
    assert "secret" not in message


@each_write
def test_kept_handle_is_logged_on_close(store, caplog, write, cause):
    handle = write(store)
    wait_until(handle.done)
    assert not logged(caplog)
    close_raising(store, cause)
    del handle
    (message,) = logged(caplog)
    assert cause in message


@each_write
def test_read_failure_is_not_logged(store, caplog, write, cause):
    with pytest.raises(errors.RowsRejectedError, match=cause):
        write(store).result()
    with pytest.raises(errors.RowsRejectedError, match=cause):
        asyncio.run(write(store).wait())
    store.close()
    assert not logged(caplog)


@each_write
def test_unchecked_result_of_a_partial_write_counts_as_read(store, caplog, write, cause):
    write(store.session("partial", atomic_statements=False)).result(check=False)
    store.close()
    assert not logged(caplog)


def test_refused_write_is_logged_by_error_class(store, caplog):
    table = store.session("other").table("t")
    store.drop_table("t")
    table.insert(ROW)
    with pytest.raises(errors.UnknownTableError):
        table.count()
    close_raising(store, "t", errors.UnknownTableError)
    (message,) = logged(caplog)
    assert "UnknownTableError (applied: no)" in message


def test_success_and_abandoned_write_batch_are_not_logged(store, caplog):
    def abandon():
        with store.write_batch() as block:
            block.table("t").insert(ROW)
            raise KeyError

    store.table("t").upsert(ROW)
    with pytest.raises(KeyError):
        abandon()
    store.close()
    assert not logged(caplog)


def test_finished_write_batch_is_freed(store):
    with store.write_batch() as block:
        block.table("t").upsert(ROW)
    block.handle.result()
    draft = weakref.ref(block._batch)
    del block
    assert draft() is None


def fill_failing(batch):
    batch.table("t").update(None, "n = n + 1")
    batch.table("t").insert(ROW)
    batch.table("t").insert(ROW)


def test_leaving_a_write_batch_raises_its_error(store, caplog):
    async def write():
        async with store.write_batch() as batch:
            fill_failing(batch)

    with pytest.raises(errors.RowsRejectedError, match="duplicate"), store.write_batch() as batch:
        fill_failing(batch)
    with pytest.raises(errors.RowsRejectedError, match="duplicate"):
        asyncio.run(write())
    assert store.sql("SELECT n FROM t").rows() == [(1,)]
    store.close()
    assert not logged(caplog)


SESSIONS = {
    "store": lambda store: store,
    "named": lambda store: store.session("other"),
    "subsession": lambda store: store.subsession(),
}
STATEMENTS = {
    "insert": ("INSERT INTO t VALUES ('new', 2), ('secret', 2)", "duplicate"),
    "update": ("UPDATE t SET n = n % (n - 1)", "division by zero"),
    "worker": ("INSERT INTO t SELECT id, n FROM t", "duplicate"),
}
each_session = pytest.mark.parametrize("session_of", SESSIONS.values(), ids=SESSIONS)
held_or_not = pytest.mark.parametrize("is_held", [True, False], ids=["held", "discarded"])


@held_or_not
@pytest.mark.parametrize(("sql", "cause"), STATEMENTS.values(), ids=STATEMENTS)
def test_close_raises_the_error_of_an_unread_statement(store, caplog, sql, cause, is_held):
    session = store.session("other")
    handles = [session.sql_nowait(sql)]
    if not is_held:
        handles.clear()
    close_raising(session, cause)
    handles.clear()
    store.close()
    assert len(logged(caplog)) == 1


@pytest.mark.parametrize(("sql", "cause"), STATEMENTS.values(), ids=STATEMENTS)
def test_close_does_not_repeat_the_error_of_a_statement(store, caplog, sql, cause):
    session = store.session("other")
    with pytest.raises(errors.RowsRejectedError, match=cause):
        session.sql_nowait(sql).result()
    with pytest.raises(errors.RowsRejectedError, match=cause):
        session.sql(sql)
    store.close()
    assert not logged(caplog)


@held_or_not
@each_session
@pytest.mark.parametrize("first", ["table", "worker"])
def test_closing_the_store_raises_the_first_error_of_any_session(store, session_of, first, is_held):
    session = session_of(store)
    table = session.table("t")
    handles = [table.insert(ROW) if first == "table" else session.sql_nowait(STATEMENTS["worker"][0])]
    table.update(None, "n = n % (n - 1)")
    if not is_held:
        handles.clear()
    close_raising(store, "duplicate")


def test_the_parent_raises_the_error_of_a_closed_subsession(store):
    with store.subsession() as subsession:
        subsession.table("t").insert(ROW)
    close_raising(store, "duplicate")


@held_or_not
@pytest.mark.parametrize(
    "query", ["SELECT n % (n - 1) FROM t", "SELECT a.n % (b.n - 1) FROM t a JOIN t b ON a.n = b.n"]
)
def test_close_ignores_failed_reads(store, query, is_held):
    session = store.session("other")
    session.sql_nowait("INSERT INTO t SELECT 'copy', n FROM t")  # The query has to queue behind it.
    handles = [session.sql_nowait(query), session.table("t").select_nowait("n % (n - 1) = 0")]
    if not is_held:
        handles.clear()
    with pytest.raises(errors.ReadFailedError):
        session.sql(query)
    store.close()
    assert session.is_closed


@pytest.fixture
def gate(monkeypatch):
    """An event without which the engine executes nothing."""
    opened, execute = threading.Event(), ScanEngine._execute

    def gated(*arguments, **options):
        assert opened.wait(60)
        return execute(*arguments, **options)

    monkeypatch.setattr(ScanEngine, "_execute", gated)
    yield opened
    opened.set()


@pytest.mark.parametrize("name", STATEMENTS)
def test_close_ignores_cancelled_writes(store, gate, name):
    session = store.session("other")
    session.sql_nowait("INSERT INTO t SELECT 'copy', n FROM t")  # It keeps the next one from being sent.
    session.sql_nowait(STATEMENTS[name][0]).cancel()
    gate.set()
    session.close()
    assert store.sql("SELECT id, n FROM t ORDER BY id").rows() == [("copy", 1), ("secret", 1)]


def test_close_waits_for_slow_writes(store, gate, monkeypatch):
    monkeypatch.setattr(store_module, "CLOSE_TIMEOUT_S", 0.01)
    session = store.session("other")
    session.table("t").update(None, "n = n + 1")
    session.sql_nowait("INSERT INTO t SELECT 'copy', n FROM t")
    session.sql_nowait("UPDATE t SET n = n * 10")
    threading.Timer(0.5, gate.set).start()
    session.close()
    assert gate.is_set()
    assert store.sql("SELECT n FROM t").rows() == [(20,), (20,)]


def test_the_exception_of_a_block_takes_precedence(store, caplog):
    def fail(session):
        session.table("t").insert(ROW)
        raise KeyError

    async def use():
        async with store.session("other") as session:
            fail(session)

    with pytest.raises(KeyError):
        asyncio.run(use())
    with pytest.raises(KeyError), store:
        fail(store)
    assert len(logged(caplog)) == 2


def test_leaving_the_block_of_a_session_raises(store):
    async def use():
        async with store.session("other") as session:
            session.table("t").insert(ROW)

    with pytest.raises(errors.RowsRejectedError, match="duplicate"):
        asyncio.run(use())
    with pytest.raises(errors.RowsRejectedError, match="duplicate"), store:
        store.table("t").insert(ROW)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ending", "status"),
    [
        ("table.insert({'id': 1})", 120),
        ("held = store.session('other').sql_nowait('INSERT INTO t SELECT id FROM t')", 120),
        ("table.insert({'id': 2})", 0),
    ],
)
def test_exit_status_of_a_program_that_does_not_close(tmp_path, ending, status):
    program = f"""
        import sys, crescando
        store = crescando.open()
        table = store.create_table("t", like=[{{"id": 1}}], primary_key="id")
        table.insert({{"id": 1}})
        file = open(sys.argv[1], "w")
        file.write("buffered")
        print("printed")
        {ending}
    """
    path = tmp_path / "own.txt"
    command = [sys.executable, "-c", textwrap.dedent(program), path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stdout, path.read_text()) == (status, "printed\n", "buffered"), done.stderr
    assert ("never read" in done.stderr) == bool(status)


def test_an_interrupted_write_of_a_transaction_is_no_error_of_its_session(store, monkeypatch, caplog):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(TransactionDispatcher, "track", interrupt)
    with pytest.raises(KeyboardInterrupt), store.begin() as transaction:
        transaction.table("t").insert(ROW)
    store.close()
    assert not logged(caplog)
