"""SQL with ``atomic_statements=False``, and the methods that the handles of writes share."""

import asyncio

import pytest

import crescando
from crescando.errors import RowsRejectedError


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=3, replication=1, atomic_statements=False) as opened:
        opened.sql("CREATE TABLE t (id int PRIMARY KEY, n int)")
        yield opened


@pytest.fixture
def store(shared):
    shared.sql("DELETE FROM t")
    shared.sql("INSERT INTO t SELECT id, id FROM generate_series(0, 9) id")
    return shared


WRITES = [
    ("UPDATE t SET n = ? / n", (0,), 9),
    ("INSERT INTO t VALUES (0, 0), (10, ?), (11, 0)", (0,), 2),
    ("INSERT INTO t VALUES (0, 0), (10, 0), (11, 0)", (), 2),
]


@pytest.mark.parametrize(("sql", "params", "n_written"), WRITES)
def test_a_statement_skips_failing_rows(store, sql, params, n_written):
    with pytest.raises(RowsRejectedError) as caught:
        store.sql(sql, params)
    assert (caught.value.applied, caught.value.affected) == ("partial", n_written)
    assert store.sql("SELECT count(*) FROM t WHERE n = 0").rows() == [(n_written + 1,)]


@pytest.mark.parametrize(("sql", "params", "n_written"), WRITES)
def test_a_handle_can_return_the_counts(store, sql, params, n_written):
    handle = store.sql_nowait(f"{sql} RETURNING id", params)
    handle.stable()
    result = handle.result(check=False)
    assert (result.affected, result.rejected, result.returned.names) == (n_written, 1, ("id",))
    assert asyncio.run(handle.wait(check=False)).affected == n_written
    assert handle.position == result.position
    with pytest.raises(RowsRejectedError):
        handle.result()


def test_a_queued_write_has_the_same_methods(store):
    store.sql_nowait("INSERT INTO t SELECT id + 100, 1 FROM t")
    handle = store.sql_nowait("UPDATE t SET n = 0 / n")
    assert handle.result(check=False).affected == 19
    asyncio.run(handle.wait_stable())
    assert handle.number > 0


@pytest.mark.parametrize(("sql", "params", "_"), WRITES)
def test_a_subsession_is_all_or_nothing(store, sql, params, _):
    with store.subsession() as session, pytest.raises(RowsRejectedError) as caught:
        session.sql_nowait(sql, params).result(check=False)
    assert caught.value.applied == "no"
    assert store.sql("SELECT count(*), sum(n) FROM t").rows() == [(10, 45)]
