"""Queries wait for memory, fail alone without it, and end their work when they are cancelled."""

import gc
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from contextvars import copy_context

import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.client.memory import host_memory
from crescando.client.memory import pool as memory_pool
from crescando.client.memory.guard import ClientGuard
from crescando.client.memory.pool import MARGIN_BYTES_MIN, POOL
from crescando.compute import guard
from crescando.compute.functions import FUNCTIONS
from crescando.engine.scan.cycle import Cycle
from crescando.engine.scan.read.collector import Collector
from crescando.errors import DeadlineError, QueryMemoryError
from crescando.query.execute.running import StatementRun
from tests.compute.compiled import using
from tests.scale import quick_cases, quick_cover

MIB, N_ROWS = 1 << 20, 600_000

LARGE = {
    "groups": "SELECT id, sum(v) FROM t GROUP BY id ORDER BY id OFFSET 599990",
    "rows": "SELECT * FROM t",
    "join": "SELECT count(*) FROM t a JOIN (SELECT id, sum(v) AS s FROM t GROUP BY id) b ON b.s = a.v",
}
SMALL = "SELECT count(*) FROM t WHERE v = 3"


@pytest.fixture(scope="module")
def store():
    rows = pa.table({"id": np.arange(N_ROWS), "v": np.arange(N_ROWS) % 977})
    with using("numba"), crescando.open(timeout_s=60) as opened:
        for name, n_rows in ("t", N_ROWS), ("short", 100_000):
            opened.create_table(name, like=rows, primary_key="id").insert(rows.slice(0, n_rows)).result()
        yield opened


@pytest.fixture
def leave_free(monkeypatch):
    def leave(mib):
        monkeypatch.setattr(POOL, "_measure", lambda: host_memory.Room(1 << 30, MARGIN_BYTES_MIN + mib * MIB))

    monkeypatch.setattr(memory_pool, "SETTLING_S", 0)
    monkeypatch.setattr(memory_pool, "SMALL_BYTES", 2 * MIB)
    return leave


def until(is_true):
    end_s = time.monotonic() + 30
    while not is_true():
        assert time.monotonic() < end_s
        time.sleep(0.005)


def runner(store, is_blocking):
    return store.sql if is_blocking else lambda sql: store.sql_nowait(sql).result()


@quick_cover
@pytest.mark.parametrize("is_blocking", [True, False], ids=["short way", "log"])
@pytest.mark.parametrize("name", LARGE)
def test_a_large_query_waits_for_room_while_small_ones_and_writes_pass(store, leave_free, name, is_blocking):
    run = runner(store, is_blocking)
    expected = run(LARGE[name]).rows()
    leave_free(400)
    with ThreadPoolExecutor(1) as threads:
        with POOL.admitted(399 * MIB, pytest.fail):
            waiting = threads.submit(run, LARGE[name])
            until(lambda: POOL.counters()["waiting_queries"] == 1)
            assert run(SMALL).rows() == [(615,)]
            store.sql("UPDATE t SET v = v WHERE id = 1")
            assert not wait([waiting], 0.05).done
        assert waiting.result().rows() == expected
    until(lambda: POOL.reserved_bytes == 0)


@quick_cover
@pytest.mark.parametrize("is_blocking", [True, False], ids=["short way", "log"])
@pytest.mark.parametrize("sql", [*LARGE.values(), "SELECT * FROM short"], ids=[*LARGE, "in the cycle"])
@pytest.mark.real_pages
def test_a_query_that_cannot_fit_fails_alone(store, leave_free, sql, is_blocking):
    run = runner(store, is_blocking)
    run(sql)
    leave_free(3)

    with pytest.raises(QueryMemoryError, match="raise CRESCANDO_MEMORY"):
        run(sql)
    assert run(SMALL).rows() == [(615,)]
    until(lambda: POOL.reserved_bytes == 0)


@pytest.mark.parametrize("is_blocking", [True, False], ids=["short way", "log"])
@pytest.mark.real_pages
def test_refused_queries_leave_nothing_behind(store, leave_free, is_blocking):
    def n_errors_after_refusals():
        for sql in [*LARGE.values()] * 3:
            with suppress(QueryMemoryError):
                runner(store, is_blocking)(sql)
        gc.collect()
        return sum(type(each) is QueryMemoryError for each in gc.get_objects())

    leave_free(3)
    n_refusals, before = POOL.counters()["memory_refusals"], n_errors_after_refusals()

    assert n_errors_after_refusals() <= before + 4  # Each idle thread may hold its last one.
    assert POOL.counters()["memory_refusals"] >= n_refusals + 18


def test_computed_strings_are_reserved(store, leave_free):
    leave_free(100)

    assert len(store.sql("SELECT id, repeat(id::text, 2) FROM t")) == N_ROWS
    with pytest.raises(QueryMemoryError):
        store.sql("SELECT id, repeat(id::text, 50) FROM t")


@quick_cases(every=3)
@pytest.mark.parametrize("name", LARGE)
def test_a_timeout_ends_a_wait_for_memory(store, leave_free, name):
    store.sql(LARGE[name])
    leave_free(400)
    with POOL.admitted(399 * MIB, pytest.fail):
        with pytest.raises(DeadlineError):
            store.sql(LARGE[name], timeout_s=0.5)
        until(lambda: POOL.counters()["waiting_queries"] == 0)


@pytest.mark.parametrize(("owner", "name"), [(Collector, "add"), (Collector, "results"), (Cycle, "_divide")])
def test_denied_memory_in_a_read_leaves_the_writes_of_its_cycle_alone(store, monkeypatch, owner, name):
    original = getattr(owner, name)

    def deny(self, *arguments):
        if owner is Collector or any(group.plan.is_read for group in self._groups):
            raise MemoryError
        return original(self, *arguments)

    [(before,)] = store.sql("SELECT sum(v) FROM short")
    with monkeypatch.context() as patch:
        patch.setattr(owner, name, deny)
        table = store.table("short")
        read = store.sql_nowait("SELECT id, v + 1 FROM short WHERE v > 5")
        written = table.update("v = 976 OR id = 0", {"v": crescando.col("v") + 1})
        with pytest.raises(QueryMemoryError, match="denied"):
            read.result()
        n_updated = written.result().affected

    assert store.sql("SELECT sum(v) FROM short").rows() == [(before + n_updated,)]


def test_explain_analyze_and_the_statistics_report_reservations(store):
    ran = store.sql(f"EXPLAIN ANALYZE {LARGE['groups']}").column("QUERY PLAN")[-2]
    assert ran.endswith("MiB reserved")

    with POOL.admitted(20 * MIB, pytest.fail):
        assert max(each.get("query_bytes", 0) for each in store.cluster.statistics().values()) == 20 * MIB


@quick_cases("log-join", "short way-scan")
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT sum(power(a.id + 0.5, 0.37)) FROM t a JOIN short b ON b.id = a.v",
        "SELECT sum(power(id + 0.5, 0.37)) FROM t",
        "SELECT id, power(sum(v) + id + 0.5, 0.37) FROM short GROUP BY id",
    ],
    ids=["join", "scan", "groups"],
)
@pytest.mark.parametrize("n_attempts", [1, 2], ids=["log", "short way"])
def test_a_timeout_ends_the_calls_of_a_slow_function(store, monkeypatch, sql, n_attempts):
    calls, function = [], FUNCTIONS["numeric_power"]
    slow = function.scalar
    monkeypatch.setitem(vars(function), "scalar", lambda *x: calls.append(time.sleep(0.0002)) or slow(*x))

    for _ in range(n_attempts):
        with pytest.raises(DeadlineError):
            store.sql(f"{sql} -- {n_attempts}", timeout_s=1)
    n_calls = len(calls)
    time.sleep(0.8)
    assert 0 < n_calls <= len(calls) < n_calls + 1_000


def test_the_check_of_an_expired_query_does_not_stop_work_in_another_thread(store):
    def expired():
        inherited = copy_context()
        with ThreadPoolExecutor(1) as threads:
            assert threads.submit(inherited.run, guard.check).exception() is None
        with pytest.raises(DeadlineError):
            guard.check()
        return inherited

    inherited = ClientGuard(StatementRun(store._dispatcher, 0).check_query).run(expired)
    inherited.run(guard.check)
