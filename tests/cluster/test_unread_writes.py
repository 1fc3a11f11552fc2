"""A failed write is either raised to the caller or logged, exactly once."""

import asyncio
import time
import weakref

import pytest

import crescando
from crescando import errors

ROW = {"id": "secret", "n": 1}


@pytest.fixture
def store():
    with crescando.open() as opened:
        opened.create_table("t", like=[ROW], primary_key="id").insert(ROW).result()
        yield opened


def logged(caplog):
    return [message for message in caplog.messages if "never read" in message]


def in_transaction(store):
    with store.write_batch() as block:
        block.table("t").insert(ROW)
    return block.handle


WRITES = {
    "insert": (lambda store: store.table("t").insert(ROW), "duplicate"),
    "update": (lambda store: store.table("t").update(None, "n = n % (n - 1)"), "division by zero"),
    "batch": (
        lambda store: store.table("t").prepare_update(None, "n = n % ?").many([(5,), (0,), (7,)])[1],
        "division by zero",
    ),
    "transaction": (in_transaction, "duplicate"),
}
each_write = pytest.mark.parametrize(("write", "cause"), WRITES.values(), ids=WRITES)


@each_write
def test_discarded_handle_is_logged_while_the_store_runs(store, caplog, write, cause):
    write(store)
    deadline = time.monotonic() + 30
    while not logged(caplog) and time.monotonic() < deadline:
        time.sleep(0.01)
    (message,) = logged(caplog)
    store.close()
    assert logged(caplog) == [message]
    assert cause in message
    assert "'t'" in message
    assert "secret" not in message


@each_write
def test_kept_handle_is_logged_on_close(store, caplog, write, cause):
    handle = write(store)
    handle.stable()
    store.table("t").count()
    assert not logged(caplog)
    store.close()
    del handle
    (message,) = logged(caplog)
    assert cause in message


@each_write
def test_read_failure_is_not_logged(store, caplog, write, cause):
    with pytest.raises(errors.RowsRejectedError, match=cause):
        write(store).result()
    with pytest.raises(errors.RowsRejectedError, match=cause):
        asyncio.run(write(store).wait())
    write(store).result(check=False)
    store.close()
    assert not logged(caplog)


def test_refused_write_is_logged_by_error_class(store, caplog):
    table = store.session("other").table("t")
    store.drop_table("t")
    table.insert(ROW)
    with pytest.raises(errors.UnknownTableError):
        table.count()
    store.close()
    (message,) = logged(caplog)
    assert "UnknownTableError (applied: no)" in message


def test_success_and_abandoned_transaction_are_not_logged(store, caplog):
    def abandon():
        with store.write_batch() as block:
            block.table("t").insert(ROW)
            raise KeyError

    store.table("t").upsert(ROW)
    with pytest.raises(KeyError):
        abandon()
    store.close()
    assert not logged(caplog)


def test_finished_transaction_is_freed(store):
    with store.write_batch() as block:
        block.table("t").upsert(ROW)
    block.handle.result()
    draft = weakref.ref(block._batch)
    del block
    assert draft() is None
