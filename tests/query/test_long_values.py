"""Long strings are computed in bounded batches, and what cannot fit is refused before it is built."""

import asyncio
import mmap
import sys
import tracemalloc
from concurrent.futures import Future
from unittest.mock import Mock, patch

import pytest

import crescando
from crescando.client.bulk import part_reader
from crescando.client.memory import host_memory
from crescando.client.memory import pool as memory_pool
from crescando.client.memory.pool import MARGIN_BYTES_MIN, POOL
from crescando.client.transactions.buffer.growth import LocalGrowth
from crescando.compute import guard
from crescando.compute.expressions import batches
from crescando.compute.functions import vectors
from crescando.errors import MemoryFullError, QueryMemoryError, ReadCancelledError, ReadFailedError
from crescando.query.execute.analytic.admission import RunningQueries
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.spec import ClusterSpec, StorageLimits
from tests.scale import full_only, quick_cases, quick_cover

MIB, N_ROWS = 1 << 20, 2_000


def filled(store):
    store.sql("CREATE TABLE t (id int PRIMARY KEY, name text, n int)")
    store.sql(f"INSERT INTO t SELECT g, nullif('é' || g, 'é7'), g % 5 FROM generate_series(1, {N_ROWS}) g")
    return store


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=120) as opened:
        yield filled(opened)


@pytest.fixture(params=[1, 3])
def small_store(request):
    spec = ClusterSpec(storages=request.param, storage=StorageLimits(memory_bytes=20 * MIB))
    with crescando.open(timeout_s=120, spec=spec) as opened:
        yield filled(opened)


@quick_cases("CASE *", "length(repeat*")
@pytest.mark.parametrize(
    "expression",
    [
        "repeat(name, n * 30) || id",
        "length(upper(rpad(name, 200, 'ab')))",
        "CASE WHEN n > 1 THEN lpad(name, 99 + n) ELSE left(name, 1) END",
        "coalesce(repeat(name, 40), repeat('x', id)) < rpad('é', id % 300, '5')",
        "jsonb_build_object('a', repeat(name, 50), 'b', id) ->> 'a'",
        "array_to_string(string_to_array(repeat(name || ' ', 20), ' '), n::text)",
        "length(repeat('x', 500 + n))::numeric / 7",
    ],
)
def test_batches_give_the_result_of_all_rows_at_once(store, monkeypatch, expression):
    whole = store.sql(f"SELECT id, {expression} FROM t ORDER BY id").rows()
    sizes, fewer = [], batches._fewer
    monkeypatch.setattr(batches, "_fewer", lambda *arguments: sizes.append(fewer(*arguments)) or sizes[-1])
    for module in guard, batches, vectors:
        monkeypatch.setattr(module, "BATCH_BYTES", 1_000)
    POOL._trim(is_thorough=True)

    assert store.sql(f"SELECT id, {expression} FROM t WHERE id > 0 ORDER BY id").rows() == whole
    assert 0 < min(sizes) < 100


def test_a_row_error_in_a_batch_fails_the_read(store, monkeypatch):
    restricted = Mock(wraps=batches._restricted)
    monkeypatch.setattr(batches, "_restricted", restricted)

    # The lengths differ, since equal arguments are evaluated once and would need no batches.
    with pytest.raises(ReadFailedError, match="division by zero"):
        store.sql("SELECT max(length(repeat('x', 20000 + id + id / (id - 1500)))) FROM t")

    assert restricted.call_count > 1


@full_only
def test_an_aggregate_of_long_strings_needs_the_memory_of_a_batch(store):
    tracemalloc.start()
    try:
        found = store.sql("SELECT sum(length(format('%s %s', id, repeat('x', 100000 + id)))) FROM t").rows()
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert found == [(sum(len(f"{n} ") + 100_000 + n for n in range(1, N_ROWS + 1)),)]
    assert peak < 10 * guard.BATCH_BYTES


@quick_cover
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT rpad(name, 50000) FROM t",
        "SELECT rpad(name, 50000), count(*) FROM t GROUP BY name",
        "SELECT count(DISTINCT rpad(a.name, 50000 + b.n)) FROM t a JOIN t b ON b.id = a.n + 1",
        "SELECT rpad(name, 50000 + count(*) OVER ()::int) FROM t",
        "UPDATE t SET n = 9 RETURNING rpad(name, 50000)",
        "UPDATE t SET name = rpad(name, 50000)",
        "CREATE TABLE copied AS SELECT DISTINCT rpad(name, 50000) FROM t",
    ],
)
@pytest.mark.parametrize("is_in_transaction", [False, True])
def test_a_statement_whose_strings_do_not_fit_fails_alone(store, monkeypatch, sql, is_in_transaction):
    state = "SELECT sum(n), sum(length(name)) FROM t"
    before = store.sql(state).rows()
    monkeypatch.setattr(POOL, "_measure", lambda: host_memory.Room(1 << 30, MARGIN_BYTES_MIN + 20 * MIB))
    monkeypatch.setattr(memory_pool, "SETTLING_S", 0)
    if is_in_transaction:
        store.sql("BEGIN")
    try:
        with pytest.raises(QueryMemoryError) as caught:
            store.sql(sql)
    finally:
        if is_in_transaction:
            store.sql("ROLLBACK")
    assert (caught.value.sqlstate, caught.value.applied) == ("53200", "no")
    assert store.sql(state).rows() == before


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT string_agg(repeat(name, 50), ',') OVER () FROM t",
        "SELECT s || name FROM t "
        "NATURAL JOIN (SELECT n, string_agg(lpad(name, 999), '') s FROM t GROUP BY 1) x",
        "SELECT repeat('x', 500000) FROM generate_series(1, 2000)",
    ],
)
def test_duckdb_claims_a_repeated_string_before_it_copies_it(store, monkeypatch, sql):
    monkeypatch.setattr(POOL, "_measure", lambda: host_memory.Room(1 << 30, MARGIN_BYTES_MIN + 400 * MIB))
    with pytest.raises(QueryMemoryError, match=r"needs [\d,]+ MiB more") as caught:
        store.sql(sql)
    assert '"claim' not in str(store.sql(f"EXPLAIN {sql}").rows())
    assert caught.value.sqlstate == "53200"


def test_a_failed_returning_list_undoes_its_write_in_a_transaction():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)")
        store.sql("INSERT INTO t VALUES (1, 1), (2, 2)")
        with store.begin() as transaction:
            transaction.sql("UPDATE t SET n = 5 WHERE id = 1")
            with pytest.raises(ReadFailedError, match="division by zero"):
                transaction.sql("UPDATE t SET n = 0 RETURNING 1 / n")
        assert store.sql("SELECT n FROM t ORDER BY id").rows() == [(5,), (2,)]


@quick_cases("1-*")
@pytest.mark.parametrize("prefix", ["", "BEGIN"])
def test_an_update_that_storage_cannot_hold_is_refused(small_store, prefix):
    if prefix:
        small_store.sql(prefix)
    with pytest.raises(
        MemoryFullError, match=r"the update of table 't' would add \d+ MiB to .*update fewer rows"
    ):
        small_store.sql("UPDATE t SET name = rpad(name, 40000)")
    if prefix:
        small_store.sql("ROLLBACK")
    assert small_store.sql("SELECT max(length(name)) FROM t").rows() == [(5,)]


@quick_cases("1")
@pytest.mark.parametrize("storages", [1, 3])
def test_an_engine_without_branches_refuses_such_an_update_too(storages):
    spec = ClusterSpec(storages=storages, engine="kv", storage=StorageLimits(memory_bytes=4 * MIB))
    with crescando.open(timeout_s=120, spec=spec) as store:
        table = filled(store).table("t")
        with pytest.raises(MemoryFullError, match=r"the update of table 't' would add \d+ MiB"):
            store.sql("UPDATE t SET name = rpad(name, 10000)")
        with pytest.raises(MemoryFullError):
            table.update("id > 0", {"name": crescando.expr("rpad(name, 10000 + 4 / n)")}).result()
        assert store.sql("SELECT max(length(name)) FROM t").rows() == [(5,)]
        assert store.sql("UPDATE t SET name = rpad(name, 10000) WHERE id <= 9").affected == 9
        assert store.sql("UPDATE t SET name = repeat(n::text, 10000)").affected == N_ROWS


def test_equal_and_unchanged_values_need_no_room(small_store):
    assert small_store.sql("UPDATE t SET name = repeat(n::text, 40000)").affected == N_ROWS
    assert small_store.sql("UPDATE t SET name = trim(name)").affected == N_ROWS
    assert small_store.sql("SELECT count(DISTINCT name), min(length(name)) FROM t").rows() == [(5, 40000)]


@full_only
def test_the_table_api_measures_the_rows_that_an_update_accepts(small_store):
    table = small_store.session("partial", atomic_statements=False).table("t")
    with pytest.raises(MemoryFullError):
        table.update("id > 0", {"name": crescando.expr("rpad(name, 60000 + 4 / n)")}).result()
    result = table.update("id <= 100", {"name": crescando.expr("rpad(name, 20000 + 4 / n)")}).result(
        check=False
    )
    assert (result.affected, result.rejected) == (80, 20)


def test_the_backstop_interrupts_duckdb(store, monkeypatch):
    readings = iter(range(1 << 40, 0, -(16 * MIB)))
    monkeypatch.setattr(
        POOL, "_measure", lambda: host_memory.Room(1 << 30, next(readings) - (1 << 40) + 400 * MIB)
    )
    with pytest.raises(QueryMemoryError, match="this was its largest query"):
        store.sql("SELECT max(a - b) FROM generate_series(1, 999999) a, generate_series(1, 999999) b")


@pytest.mark.skipif(sys.platform != "linux", reason="the size of the process comes from /proc")
def test_a_mapped_file_does_not_count_as_used(tmp_path):
    with open(tmp_path / "mapped", "w+b") as file:
        file.truncate(256 * MIB)
        before = host_memory.room().free_bytes
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as pages:
            assert not any(pages[:: mmap.PAGESIZE])
            assert before - host_memory.room().free_bytes < 128 * MIB


def test_a_cancelled_rewrite_fetches_no_further_page(store, monkeypatch):
    fetches, handle = [], Future()

    def fetch(*arguments, original=part_reader.FetchPinned):
        fetches.append(arguments)
        handle.result(60).cancel()
        return original(*arguments)

    store.sql("CREATE TABLE rewritten AS SELECT g AS id, 'é' || g AS name FROM generate_series(1, 20000) g")
    monkeypatch.setattr(part_reader, "FetchPinned", fetch)
    handle.set_result(store.sql_nowait("ALTER TABLE rewritten ALTER name TYPE text USING rpad(name, 100000)"))
    with pytest.raises(ReadCancelledError):
        handle.result().result()
    store.sql("DROP TABLE rewritten")
    assert len(fetches) <= 2  # The second is a prefetch.


def test_an_update_in_a_transaction_lets_the_event_loop_run(store):
    async def main():
        update, seen = asyncio.ensure_future(tx.sql_nowait("UPDATE t SET name = rpad(name, 20000)")), set()
        while not update.done():
            seen.add(added.call_count)
            await asyncio.sleep(0)
        return update.result().affected, seen

    tx = store.begin()
    with patch.object(LocalGrowth, "added", autospec=True, side_effect=LocalGrowth.added) as added:
        affected, seen = asyncio.run(main())
    tx.rollback()
    assert affected == N_ROWS
    assert any(0 < each < N_ROWS for each in seen)


@pytest.mark.parametrize(("before", "after", "n_attempts"), [(99, 99, 1), (99, 199, 2), (9_000, 9_100, 1)])
def test_duckdb_tries_again_once_the_caches_have_made_room(monkeypatch, before, after, n_attempts):
    monkeypatch.setattr(POOL, "reclaim", lambda: 100 * MIB)
    monkeypatch.setattr(POOL, "available_bytes", Mock(side_effect=[before * MIB, after * MIB]))
    query = Mock(side_effect=ReadFailedError("no memory", sqlstate="53200"))
    with pytest.raises(ReadFailedError):
        RunningQueries().run(query, Cancellation(), is_repeatable=True, is_exempt=False)
    assert query.call_count == n_attempts
