"""A write returns all of its rows, or changes nothing."""

import asyncio
from unittest.mock import Mock

import numpy as np
import pytest

import crescando
from crescando.client.transactions import write_paths
from crescando.client.transactions.atomic import returned_size
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.client.transactions.merging.merge import LargeChange
from crescando.errors import RowsRejectedError, TransactionTooLargeError
from crescando.roles.limits import ClientLimits
from crescando.spec import ClusterSpec

N = 600
ROWS = [(n, n, str(n).zfill(4000)) for n in range(N)]


@pytest.fixture(scope="module", params=[1, 3], ids=["one partition", "three partitions"])
def opened(request):
    spec = ClusterSpec(storages=request.param, client=ClientLimits(request_bytes=1 << 20))
    with crescando.open(spec=spec) as store:
        store._dispatcher.backend.returned_bytes_max = 1 << 20  # As over a network, but smaller.
        yield store


@pytest.fixture
def store(opened):
    opened.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT, body TEXT)")
    opened.table("t").insert(ROWS).result()
    yield opened
    opened.drop_table("t")


@pytest.fixture
def verdicts(monkeypatch):
    found, fits = [], returned_size.fits

    def recorded(*arguments):
        found.append((yield from fits(*arguments)))
        return found[-1]

    monkeypatch.setattr(returned_size, "fits", recorded)
    return found


def awaited(store):
    async def run():
        return await store.sql_nowait("DELETE FROM t RETURNING body")

    return asyncio.run(run())


def batched(store):
    with store.write_batch() as batch:
        batch.table("t").update(None, {"n": -1})
        deleted = batch.table("t").delete("n = -1", returning="body")
    return deleted.result()


WRITES = {
    "delete": lambda x: x.sql("DELETE FROM t WHERE n >= 0 RETURNING body"),
    "computed": lambda x: x.sql("UPDATE t SET n = 0 RETURNING upper(body)"),
    "old values": lambda x: x.table("t").update(None, {"body": ""}, returning="old.body").result(),
    "many keys": lambda x: x.sql(f"DELETE FROM t WHERE id IN {tuple(range(N))} RETURNING body"),
    "awaited": awaited,
    "batched": batched,
    "incremented": lambda x: x.sql("UPDATE t SET n = n + 1 RETURNING body"),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_large_result_is_returned_or_nothing_changes(store, monkeypatch, verdicts, write):
    with monkeypatch.context() as patched:
        patched.setattr(write_paths, "CHANGED_MAX", 100)
        patched.setattr(LargeChange, "require_support", Mock(side_effect=UnmergeableError))
        with pytest.raises(TransactionTooLargeError, match=r"table 't'.*was refused; write fewer"):
            write(store)
    assert sorted(store.sql("SELECT * FROM t").rows()) == ROWS
    assert sorted(write(store).rows()) == [row[2:] for row in ROWS]
    assert sorted(store.sql("SELECT * FROM t").rows()) != ROWS
    assert verdicts == [False, False]


def test_upserts_that_return_stored_strings_are_measured(store, verdicts):
    table = store.table("t")
    upsert = table.upsert({"id": range(100), "n": range(100)}, returning="*")
    assert sorted(upsert.result().rows()) == ROWS[:100]
    assert sorted(table.upsert({"id": range(N), "n": range(N)}, returning="*").result().rows()) == ROWS
    values = ", ".join(f"({n})" for n in range(N))
    text = f"INSERT INTO t (id) VALUES {values} ON CONFLICT (id) DO UPDATE SET n = 1 RETURNING body"
    with pytest.raises(TransactionTooLargeError):  # Its commit would contain the whole rows.
        store.sql(text)
    assert sorted(table.select().rows()) == ROWS
    assert verdicts == [True, False, False]


def test_small_keyed_writes_are_not_measured(store, verdicts):
    store.sql("UPDATE t SET n = 0 WHERE id = 1 RETURNING *")
    store.sql("DELETE FROM t WHERE id IN (2, 3, 4) RETURNING *")
    store.sql("INSERT INTO t VALUES (2, 0, ''), (5, 0, '') ON CONFLICT (id) DO UPDATE SET n = 1 RETURNING *")
    store.table("t").upsert({"id": range(N), "n": [0] * N}, returning="old.n").result()
    store.table("t").insert([(n, 0, "") for n in range(N, 2 * N)], returning="*").result()
    assert not verdicts


def test_pipelined_writes_are_measured_in_order(store, verdicts):
    table = store.table("t")
    table.update(None, {"n": -1})
    handles = [table.delete("n = -1", returning="body") for _ in range(2)]
    assert table.count() == 0
    assert [len(each.result().rows()) for each in handles] == [N, 0]
    assert verdicts[0] is False


@pytest.mark.parametrize("returning", ["n", "n, body"], ids=["the table fits", "each write fits"])
@pytest.mark.real_thresholds
def test_pipelined_writes_are_measured_together(store, verdicts, returning):
    table = store.table("t")
    claim = table.prepare_update("id % 100 = ?", {"n": crescando.col("n") + 1}, returning=returning)
    handles = claim.many([[0]] * 40)
    assert [min(each.result().rows())[0] for each in handles] == list(range(1, 41))
    assert len(verdicts) < 20


@pytest.mark.parametrize("is_insert", [False, True])
def test_a_measurement_allows_for_the_writes_queued_before(store, monkeypatch, verdicts, is_insert):
    monkeypatch.setattr(write_paths, "CHANGED_MAX", 100)
    table = store.table("t")
    table.prepare_delete("n = ?", returning="body").many([[-1]] * 50)
    if is_insert:
        table.insert([(N + n, -1, body) for n, _, body in ROWS])
    else:
        table.update(None, {"n": -1})
    assert sorted(table.delete("n = -1", returning="body").result().rows()) == [row[2:] for row in ROWS]
    assert (table.count("n = -1"), verdicts[-1]) == (0, False)


def test_a_measured_write_that_fails_changes_nothing(store, verdicts):
    with pytest.raises(RowsRejectedError, match="division by zero"):
        store.table("t").delete("1000 / n > 0", returning="id").result()
    assert (store.table("t").count(), verdicts) == (N, [True])


def test_a_measured_write_still_rejects_single_rows(store, verdicts):
    with store.subsession(atomic_statements=False) as session:
        result = session.table("t").delete("1000 / n > 0", returning="id").result(check=False)
    assert (len(result.rows()), result.rejected, verdicts) == (N - 1, 1, [True])


def test_an_embedded_store_needs_no_measurement(verdicts):
    with crescando.open() as store:
        store.sql("CREATE TABLE t AS SELECT 1 AS n")
        assert store.sql("DELETE FROM t RETURNING n").rows() == [(1,)]
    assert not verdicts


def test_the_number_of_rows_is_not_limited(opened):
    rows = {"id": np.arange(70_000)}
    table = opened.create_table("many", like=rows, primary_key="id")
    table.insert(rows).result()
    assert sorted(opened.sql("DELETE FROM many RETURNING id").returned.column("id")) == list(range(70_000))
