"""Statements that a transaction starts without the worker, on a table that another session has changed."""

from unittest.mock import patch

import pytest

import crescando
from crescando.errors import ReadFailedError, RowsRejectedError
from crescando.query.postgres.executor import PostgresExecutor

STATEMENTS = ["UPDATE t SET n = n + 1", "SELECT n FROM t", "UPDATE t SET n = n * 10", "SELECT n FROM t"]


@pytest.fixture(scope="module")
def opened():
    with crescando.open(timeout_s=120) as store:
        yield store


@pytest.fixture
def store(opened):
    opened.sql("DROP TABLE IF EXISTS t")
    opened.sql("CREATE TABLE t (id int PRIMARY KEY, n int)")
    opened.sql("INSERT INTO t VALUES (1, 1)")
    return opened


@pytest.fixture
def repeated(store):
    """Outdate the store's cached catalog, and yield the calls that the worker completes."""
    store.session("other").sql("ALTER TABLE t ALTER n TYPE bigint")
    complete = PostgresExecutor._complete
    with patch.object(PostgresExecutor, "_complete", autospec=True, side_effect=complete) as calls:
        yield calls


def stored(store):
    return store.sql("SELECT n FROM t").rows()


@pytest.mark.parametrize("first", [0, 1], ids=["write", "query"])
def test_later_statements_do_not_overtake_another_attempt(store, repeated, first):
    with store.begin() as transaction:
        handles = [transaction.sql_nowait(each) for each in STATEMENTS[first:]]
        *_, before, _, after = [each.result() for each in reversed(handles)][::-1]
    n = 2 - first
    assert (before.rows(), after.rows(), stored(store)) == ([(n,)], [(10 * n,)], [(10 * n,)])
    assert repeated.call_args_list[0].args[1].text == STATEMENTS[first]


@pytest.mark.parametrize("ending", ["result", "object", "sql", "sql_nowait"])
def test_a_write_is_repeated_once_before_the_commit(store, repeated, ending):
    if ending in ("result", "object"):
        with store.begin() as transaction:
            handle = transaction.sql_nowait(STATEMENTS[0])
            if ending == "result":
                assert handle.result().affected == 1
    else:
        store.sql("BEGIN")
        store.sql_nowait(STATEMENTS[0])
        if ending == "sql":
            store.sql("COMMIT")
        else:
            store.sql_nowait("COMMIT").result()
    assert (stored(store), repeated.call_count) == ([(2,)], 1)


def test_the_commit_raises_only_the_unread_errors_of_writes(store):
    duplicate = "INSERT INTO t VALUES (1, 5)"
    with store.begin() as transaction:
        query = transaction.sql_nowait("SELECT 1 / (n - 1) FROM t")
        transaction.sql(STATEMENTS[0])
        failed = transaction.sql_nowait(duplicate)
        transaction.sql(STATEMENTS[0])
        with pytest.raises(RowsRejectedError):
            failed.result()
    with pytest.raises(ReadFailedError, match="division by zero"):
        query.result()

    transaction = store.begin()
    transaction.sql_nowait(duplicate)
    transaction.sql(STATEMENTS[0])
    with pytest.raises(RowsRejectedError):
        transaction.commit()
    assert stored(store) == [(3,)]
