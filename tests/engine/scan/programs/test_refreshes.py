"""With default thresholds, refreshes scan little, share one computation, and stay within their memory."""

import itertools
import threading
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.client.memory.pool import POOL
from crescando.composition.readers import YOUNG_WORK, LoggedScan, Readers, ReplicaScan
from crescando.engine.parallel import SERIAL
from crescando.engine.scan import executors
from crescando.engine.scan.programs.batches import advance
from crescando.engine.scan.programs.reuse import awaiting, refresh
from crescando.errors import QueryMemoryError
from crescando.roles.storage.scheduler.deferred import Slice
from tests.composition.direct_scans import through_the_log
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import Recorded, formed_teams, rows_of, spy

N_ROWS = 600_000
NUMBERS = itertools.count(1)
STAR = "SELECT region, sum(total) FROM sales JOIN buyers b ON b.id = buyer WHERE {} GROUP BY 1 ORDER BY 1"
TOTALS = "SELECT buyer % 5, sum(total) FROM sales WHERE {} GROUP BY 1 ORDER BY 1"


@pytest.fixture(scope="module")
def store():
    ids = np.arange(N_ROWS)
    sales = {"id": ids, "sold": pa.array(ids * 60_000_000, pa.timestamp("us")), "buyer": ids * 7 % 999}
    tables = {
        "sales": pa.table(sales | {"total": ids % 97, "note": ids % 2}),
        "buyers": pa.table({"id": ids[:999], "region": ids[:999] % 9, "visits": ids[:999]}),
    }
    with using("numba"), crescando.open() as store:
        for name, rows in tables.items():
            store.create_table(name, like=rows, primary_key="id").insert(rows).result()
        yield store


@pytest.fixture
def engine(store):
    engine = Recorded(store, [TOTALS.format("true")]).engine
    engine._forget_programs()
    return engine


def moved(query):
    start = np.datetime64("1970-01-09T00:00:00") + np.timedelta64(next(NUMBERS), "s")
    return query.format(f"sold >= '{start}'")


def scanned(store, engine, query):
    n_before = engine.statistics()["rows_scanned"]
    store.sql(moved(query))
    return engine.statistics()["rows_scanned"] - n_before


def begun(store, engine, n_reads):
    """Return the executions of a question that has been asked once."""
    (read,) = Recorded(store, [moved(TOTALS)]).reads
    reads = [(read.shape, read.parameters)] * n_reads
    return engine._programs.begin_whole(engine._chooser.direct(reads), reads)


def finish(executions):
    for _ in range(2 * awaiting.POLLS_MAX):
        advance(executions, 1_000_000)
    return [sorted(rows_of(each.results[0][0])) for each in executions]


@contextmanager
def occupied(readers):
    """Keep the only regular thread busy, so that long scans stay queued."""
    barrier = threading.Barrier(2, timeout=60)
    work = Slice(SimpleNamespace(n_reads=1), bool, 0.0)
    readers.submit_logged(LoggedScan(work, lambda _: (barrier.wait(), barrier.wait())))
    barrier.wait()
    try:
        yield
    finally:
        barrier.wait()
        readers.close(60)


def test_scans_that_await_a_result_are_no_crowd(store, engine, monkeypatch):
    executions, readers = begun(store, engine, executors.TEAM), Readers(1, SERIAL, pytest.fail)
    monkeypatch.setattr(executors, "takes_log", lambda *_: True)
    with occupied(readers):
        scans = [ReplicaScan(reads=[(TOTALS, ())], executions=[x], work=YOUNG_WORK) for x in executions]
        readers.submit(scans)
        assert readers.is_crowded(TOTALS)
        for each in executions:
            each.proceed()
        assert not readers.is_crowded(TOTALS)
        finish(executions)


@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO sales VALUES (1000000 + {n}, '1970-02-01', 1, 1, 1)",
        "UPDATE sales SET total = total + 1 WHERE id = 590000 - {n}",
        "UPDATE sales SET note = {n} WHERE id % 5000 = 0",
        "DELETE FROM sales WHERE id = 300000 + {n}",
        "INSERT INTO buyers VALUES (1000 + {n}, 1, 1)",
        "UPDATE buyers SET visits = {n}",
    ],
)
def test_an_ordinary_write_invalidates_little(store, engine, write):
    counts = []
    for _ in range(6):
        store.sql(write.format(n=next(NUMBERS)))
        counts.append(scanned(store, engine, STAR))

    assert min(counts[:2]) > 0.9 * N_ROWS
    assert max(counts[2:]) < 0.2 * N_ROWS


def test_only_ddl_on_its_own_tables_discards_a_result(store, engine):
    query = STAR.replace("region", "date_trunc('month', sold)")
    for statement in moved(query), moved(query), "CREATE TABLE other (n int)", "DROP TABLE other":
        store.sql(statement)
    assert scanned(store, engine, query) < 0.2 * N_ROWS

    store.sql(moved(TOTALS))
    store.sql("ALTER TABLE buyers RENAME region TO area")
    store.sql("ALTER TABLE buyers RENAME area TO region")

    assert engine.statistics()["kept_bytes"] == 0


def test_a_transaction_that_writes_leaves_the_results_of_others(store, engine):
    for _ in range(2):
        store.sql(moved(STAR))

    with store.begin() as transaction:
        transaction.sql("UPDATE sales SET total = 1 WHERE id = 100000")
        transaction.sql(moved(STAR))

        assert scanned(store, engine, STAR) < 0.2 * N_ROWS


def test_the_cleanup_after_a_failed_query_spares_the_results(store, engine):
    for _ in range(2):
        store.sql(moved(STAR))

    POOL._cleanup_s = 0.0
    POOL.inspect()

    assert engine.statistics()["kept_bytes"] > 0


def test_new_questions_keep_nothing(store, engine):
    for number in range(5):
        store.sql(TOTALS.format(f"total <> {number}"))

    assert engine.statistics()["kept_bytes"] == 0


def test_results_that_never_last_are_rarely_computed(store, engine):
    with spy(refresh.Refresh, "_keep") as kept:
        for number in range(40):
            store.sql(f"UPDATE buyers SET region = {number % 2} WHERE id = 1")
            store.sql(moved(STAR))

    assert 1 <= kept.call_count <= 4


def test_concurrent_reads_await_one_computation(store, engine):
    executions = begun(store, engine, 8)

    answers = finish(executions)

    assert answers == answers[:1] * 8
    assert sum(each.n_scanned_rows for each in executions) < 1.5 * N_ROWS


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_a_wait_ends_if_the_computation_does_not_proceed(store, engine, is_cancelled):
    computing, waiting = begun(store, engine, 2)
    advance([computing, waiting], 100_000)
    assert waiting.is_waiting

    if is_cancelled:
        computing.cancel()

    assert waiting.is_waiting != is_cancelled
    assert len(finish([waiting])[0]) == 5
    computing.end()


@pytest.mark.parametrize("query", [TOTALS, STAR])
def test_refreshes_from_the_log_form_no_crowd(store, engine, query):
    with through_the_log():
        for _ in range(4):
            n_before = engine.statistics()["reusing_reads"]
            with formed_teams() as teams:
                for each in [store.sql_nowait(moved(query)) for _ in range(32)]:
                    each.result()

    assert (engine.statistics()["reusing_reads"] - n_before, teams) == (32, [])


def test_the_least_recently_used_results_are_evicted(store, engine, monkeypatch):
    first, second, third = (TOTALS.format(f"{{}} AND total <> {number}") for number in range(3))
    for query in first, first, second, second, first:
        store.sql(moved(query))
    limit = engine.statistics()["kept_bytes"]
    monkeypatch.setattr(engine._shapes.kept, "bytes_max", limit)

    for query in third, third:
        store.sql(moved(query))

    assert 0 < engine.statistics()["kept_bytes"] <= limit
    assert [scanned(store, engine, x) < N_ROWS / 5 for x in (first, third, second)] == [True, True, False]
    POOL.trim()
    assert engine.statistics()["kept_bytes"] == 0


def test_a_read_without_memory_for_its_results_scans_its_rows(store, engine):
    expected = store.sql(query := moved(STAR)).rows()

    with patch.object(refresh, "SavedGroups", side_effect=QueryMemoryError("no room")) as saved:
        assert store.sql(query).rows() == expected

    assert saved.call_count == 1
