"""Large updates and deletes are prepared beside other clients, with the real thresholds."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import numpy as np
import pytest

import crescando
from crescando.client.execution.preparation import Preparation, SizeEstimate
from crescando.client.execution.write_sizes import PIPELINED_MAX
from crescando.client.locks.table import LockTable
from crescando.cluster.nodes.monitor.inspection import describe_processes
from crescando.cluster.nodes.monitor.statements import being_prepared
from crescando.engine.preparing import LARGE_ROWS
from crescando.engine.scan.branches.branch import Branch
from crescando.engine.scan.branches.survey import Survey
from crescando.engine.scan.branches.writes import WriteBranch
from crescando.engine.storage.locator import Locator
from crescando.errors import ConstraintError, ReadCancelledError, RowsRejectedError
from crescando.locking.queues import NEW_OBJECTS
from crescando.roles.limits import StorageLimits
from crescando.roles.storage.bulk import preparations
from crescando.spec import ClusterSpec
from crescando.tools.cli.elastic import _format_statements
from tests.branches import all_large, held

pytestmark = pytest.mark.real_thresholds

N_ROWS = 2 * LARGE_ROWS


def filled(store):
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n INTEGER, name TEXT)")
    ids = np.arange(N_ROWS)
    store.table("t").insert({"id": ids, "n": np.ones(N_ROWS, np.int32), "name": ids.astype(str)}).result()
    store.sql("SELECT count(*) FROM t")
    return store


@pytest.fixture(params=[(1, 1), (3, 2)], ids=["one", "three"])
def store(request):
    storages, replication = request.param
    with crescando.open(
        spec=ClusterSpec(storages=storages, replication=replication), timeout_s=120
    ) as opened:
        yield filled(opened)


def eventually(condition):
    end_s = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.01)


def waits_for_lock(store, pending, is_retrying=lambda: False):
    """Return True once the store lists a session as waiting, or False if the statement finishes instead."""
    listing = LockTable.of(store._dispatcher).listing

    def is_waiting():
        # A retry requests its turn under `NEW_OBJECTS`, and does not wait for the reply.
        return any(each.waiting and each.waiting.table != NEW_OBJECTS for each in listing.fetch().values())

    eventually(lambda: pending.done() or is_retrying() or is_waiting())
    return not pending.done()


@pytest.fixture
def commits():
    with patch.object(WriteBranch, "commit", autospec=True, side_effect=WriteBranch.commit) as counted:
        yield counted


def total(store):
    return store.sql("SELECT sum(n) FROM t").rows()[0][0]


def test_other_threads_continue_and_the_commit_includes_their_writes(store, commits):
    with ThreadPoolExecutor(1) as pool:
        with held() as ready:
            large = pool.submit(store.sql, "UPDATE t SET n = 10 * n, name = name || n WHERE n > 0")
            eventually(lambda: ready)
            other = store.session("other")
            other.sql("UPDATE t SET n = 5 WHERE id = 1")
            other.sql("UPDATE t SET n = -1 WHERE id = 2")
            store.sql("DELETE FROM t WHERE id = 3")
            store.sql("INSERT INTO t VALUES (-1, 7, 'new')")
            assert total(store) == N_ROWS + 8
        assert large.result().affected == N_ROWS - 1
    rows = store.sql("SELECT * FROM t WHERE id < 4 ORDER BY id").rows()
    assert rows == [(-1, 70, "new7"), (0, 10, "01"), (1, 50, "15"), (2, -1, "2")]
    assert commits.called


def test_handles_keep_the_order_of_their_session(store, commits):
    async def main():
        table = store.table("t")
        handles = [
            table.update("id < 10", "n = 2"),
            table.update(None, "n = n * 3"),
            table.update("id = 5", "n = 3"),
            table.delete("n = 3"),
        ]
        read = store.sql_nowait("SELECT sum(n) FROM t")
        return [(await each).affected for each in handles], (await read).rows()

    assert asyncio.run(main()) == ([10, N_ROWS, 1, N_ROWS - 9], [(54,)])
    assert commits.called


def test_held_operations_have_ascending_numbers_that_last(store):
    table = store.table("t")
    with held():
        handles = [
            table.update("id = 1", "n = 2"),
            table.update(None, "n = 3"),
            table.select_nowait("n", where="id = 1"),
            table.delete("id = 1"),
        ]
        numbers = [each.number for each in handles]
    for each in handles:
        each.result()
    assert [each.number for each in handles] == numbers == sorted(set(numbers))
    assert 0 < numbers[0] < numbers[-1] < table.delete("id = 2").number


def test_a_cancelled_write_changes_nothing_and_leaves_no_branch(store):
    with held() as ready:
        handle = store.sql_nowait("UPDATE t SET n = 2")
        eventually(lambda: ready)
        handle.cancel()
        with pytest.raises(ReadCancelledError):
            handle.result()
        eventually(lambda: not any(each.is_open for each in ready.copy()))
    assert total(store) == N_ROWS


def test_the_branch_of_a_silent_client_expires(store, monkeypatch):
    monkeypatch.setattr(preparations, "LEASE_S", 2.0)
    monkeypatch.setattr(Preparation, "close", lambda _: None)
    test_a_cancelled_write_changes_nothing_and_leaves_no_branch(store)


@pytest.mark.parametrize(("n", "error"), [(0, RowsRejectedError), (-1, ConstraintError)])
def test_a_row_that_starts_to_fail_meanwhile_aborts_the_statement(store, n, error):
    store.sql("ALTER TABLE t ADD CHECK (n > -5)")
    with held() as ready:
        handle = store.sql_nowait("UPDATE t SET n = 10 / n")
        eventually(lambda: ready)
        store.session("other").sql("UPDATE t SET n = ? WHERE id = 7", [n])
    with pytest.raises(error):
        handle.result()
    assert total(store) == N_ROWS - 1 + n


def test_a_schema_change_only_costs_the_branch(store):
    with held() as ready:
        handle = store.sql_nowait("UPDATE t SET n = n + 1")
        eventually(lambda: ready)
        store.session("other").sql("ALTER TABLE t DROP COLUMN name")
    assert handle.result().affected == N_ROWS
    assert total(store) == 2 * N_ROWS


def test_concurrent_large_writes_all_apply(store):
    start = threading.Barrier(4)

    def add(n):
        start.wait()
        return store.sql("UPDATE t SET n = n + ?", [n]).affected

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(add, [1, 1, 10, 100])) == [N_ROWS] * 4
    assert total(store) == 113 * N_ROWS


def statements(store):
    cluster = store.cluster
    return being_prepared(cluster._loop.call(lambda: describe_processes(cluster._processes, (), (), 0)).hosts)


def test_monitoring_lists_each_statement_once_with_its_progress(store):
    def listed():
        return [" ".join(line.split()) for line in _format_statements(statements(store)).splitlines()[1:]]

    with held():
        update = store.sql_nowait("UPDATE t SET n = 2")
        eventually(lambda: listed() == ["t update 100% preparing"])
        other = store.session("other")
        other.sql("DELETE FROM t WHERE id IN (1, 2, 3, 4, 5, 6, 7, 8)")  # Turns are log positions.
        delete = other.sql_nowait("DELETE FROM t WHERE n > 0")
        eventually(lambda: listed() == ["t update 100% preparing", "t delete 0% waiting for its turn"])
    assert update.result().affected == delete.result().affected == N_ROWS - 8
    eventually(lambda: not listed())


def test_beyond_the_limit_of_preparations_a_write_runs_in_place(commits, monkeypatch):
    monkeypatch.setattr(preparations, "REQUESTS_MAX", 1)
    with crescando.open(timeout_s=120) as store:
        with held() as ready:
            first = filled(store).sql_nowait("UPDATE t SET n = 10 * n")
            eventually(lambda: ready)
            other = store.session("other")
            eventually(lambda: other._dispatcher.backend.long_tables)
            assert other.sql("UPDATE t SET n = n + 1").affected == N_ROWS
            assert (len(statements(store)), commits.call_count) == (1, 0)
        assert first.result().affected == N_ROWS
        assert (total(store), commits.call_count) == (20 * N_ROWS, 1)


def test_selective_writes_send_no_further_request(store):
    original = preparations.Preparations.on_message
    with patch.object(preparations.Preparations, "on_message", autospec=True, side_effect=original) as asked:
        store.sql("UPDATE t SET n = 2 WHERE id = 1")
        store.sql("UPDATE t SET n = 2 WHERE name = '77' AND n > 0")
        store.sql("DELETE FROM t WHERE id IN (3, 4) OR name = '9'")
        assert not asked.called
        store.sql("DELETE FROM t WHERE id < 0")
        assert {type(each.args[2]).__name__ for each in asked.call_args_list} == {"Estimate"}


@pytest.fixture
def estimates(store):
    """Have ``id`` and ``name`` sampled, and count the later estimates."""
    with patch(
        "crescando.client.transactions.atomic.write.SizeEstimate", side_effect=SizeEstimate
    ) as counted:

        def is_sampled():
            counted.reset_mock()
            store.sql("DELETE FROM t WHERE id < 0 AND name > ''")
            return not counted.called

        def have_all_rows():
            rows = [each.get("rows", 0) for each in store.cluster.statistics().values()]
            return sum(rows) == N_ROWS * store.cluster.status().replication

        eventually(have_all_rows)
        eventually(is_sampled)
        yield counted


def test_the_client_judges_predicates_on_sampled_columns(store, estimates, commits):
    for where in "id BETWEEN 5 AND 900", "id % 1000 = 3", "name LIKE '777%'", "length(lower(name)) = 2":
        assert store.sql(f"UPDATE t SET n = 2 WHERE {where}").affected
    assert (estimates.call_count, commits.call_count) == (0, 0)
    store.sql("UPDATE t SET n = 2 WHERE id BETWEEN 5 AND 900000")
    assert commits.called


@pytest.mark.parametrize("change", ["update", "small updates", "load"])
def test_a_sample_does_not_outlast_its_rows(store, commits, change):
    store.sql("DELETE FROM t WHERE n > 1")
    if change == "load":
        with store.begin_load("t", job="all", write="upsert") as load:
            rows = {"id": np.arange(N_ROWS), "n": np.full(N_ROWS, 2, np.int32), "name": ["x"] * N_ROWS}
            with store.stage(load.ticket, 0, attempt=0) as part:
                part.write(rows)
                receipt = part.finish()
            load.commit([receipt])
    else:
        n_parts = 1 if change == "update" else 8
        for part in range(n_parts):
            store.sql("UPDATE t SET n = 2 WHERE id % ? = ?", [n_parts, part])
    commits.reset_mock()
    assert store.sql("DELETE FROM t WHERE n > 1").affected == N_ROWS
    assert commits.called


def test_the_client_leaves_long_strings_to_storage(store, estimates):
    deleted = store.sql("DELETE FROM t WHERE reverse(repeat(name, 100)) = repeat('21', 100) OR id < 0")

    assert (estimates.call_count, deleted.affected) == (1, 1)
    assert store.sql("SELECT id FROM t WHERE id BETWEEN 11 AND 13 ORDER BY id").rows() == [(11,), (13,)]


def test_pipelined_writes_are_not_estimated_one_by_one(store):
    update = store.table("t").prepare_update("id >= ? AND id < ?", "n = 2")
    with patch(
        "crescando.client.transactions.atomic.write.SizeEstimate", side_effect=SizeEstimate
    ) as estimated:
        assert sum(each.result().affected for each in update.many([(n, n + 1) for n in range(100)])) == 100
        assert not estimated.called
        with held(), patch.object(Survey, "note_tested"):
            handles = [store.sql_nowait("UPDATE t SET n = 3 WHERE id < ?", [n]) for n in (N_ROWS, *range(99))]
        assert [each.result().affected for each in handles] == [N_ROWS, *range(99)]
        assert estimated.call_count == PIPELINED_MAX


def test_a_branch_that_other_writes_outpace_still_commits(store):
    step = Branch.step

    def outpaced(self):
        for segment in self.table.all_segments():
            segment.note_update(list(segment.data), np.arange(segment.n_rows))
        return step(self)

    with patch.object(Branch, "step", outpaced):
        assert store.sql("UPDATE t SET n = n + 1, name = name || 'x'").affected == N_ROWS
    assert total(store) == 2 * N_ROWS


def test_without_room_for_a_branch_the_write_runs_in_place(commits, monkeypatch):
    with crescando.open(spec=ClusterSpec(storage=StorageLimits(memory_bytes=256 << 20))) as store:
        filled(store)
        monkeypatch.setattr("crescando.roles.storage.scheduler.backpressure.MemoryGauge.room", 0)
        assert store.sql("DELETE FROM t WHERE id > 9").affected == N_ROWS - 10
        assert not commits.called


def test_checkpoints_and_pins_follow_installed_arrays(tmp_path, commits):
    state = "SELECT count(*), sum(n), min(name) FROM t"
    with crescando.open(tmp_path / "store") as store:
        filled(store).cluster.checkpoint()
    with crescando.open(tmp_path / "store") as store, store.pin("t") as pinned:
        store.sql("UPDATE t SET n = 2, name = 'x' || name WHERE id >= 0")
        store.sql("DELETE FROM t WHERE id % 4 > 0")
        assert pinned.sql(state).rows() == [(N_ROWS, N_ROWS, "0")]
        store.cluster.checkpoint()
    assert commits.call_count == 2
    with crescando.open(tmp_path / "store") as store:
        assert store.sql(state).rows() == [(N_ROWS // 4, N_ROWS // 2, "x0")]


def test_a_slow_cycle_is_logged_and_exported(caplog, monkeypatch):
    monkeypatch.setattr("crescando.roles.storage.core.SLOW_CYCLE_S", -1.0)
    with caplog.at_level("INFO", "crescando"), crescando.open() as store:
        filled(store).sql("DELETE FROM t WHERE id % 4 > 0")
        eventually(lambda: "delete on 't'" in caplog.text and "a large write's branch" in caplog.text)
        assert max(each.get("longest_cycle_us", 0) for each in store.cluster.statistics().values()) > 0


def test_steps_that_take_too_long_get_fewer_rows(monkeypatch):
    monkeypatch.setattr("crescando.roles.storage.bulk.preparation_worker.STEP_S_MAX", 0.0)
    with crescando.open(timeout_s=120) as store:
        filled(store)
        with patch.object(WriteBranch, "_write", autospec=True, side_effect=WriteBranch._write) as steps:
            assert store.sql("UPDATE t SET name = name || id WHERE id % 50 = 0").affected == N_ROWS // 50 + 1
        assert max(len(each.args[2]) for each in steps.call_args_list) == 128


@pytest.mark.parametrize("held", [1, 2])
def test_a_large_write_waits_only_for_the_locks_of_its_rows(commits, held):
    with all_large(), crescando.open(timeout_s=120) as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n int)")
        store.sql("INSERT INTO t VALUES (1, 1), (2, 1), (3, 1)")
        eventually(lambda: store._dispatcher.backend.long_tables)
        holder, updater, passer = sessions = [store.subsession(sequential=True) for _ in range(3)]
        for each in sessions:
            each.locking.is_default = True
        holder.sql("BEGIN ISOLATION LEVEL READ COMMITTED")
        holder.sql("UPDATE t SET n = 2 WHERE id = $1", [held])
        update = updater.sql_nowait("UPDATE t SET n = n + 10 WHERE id > 1")
        if held == 2:
            eventually(lambda: LockTable.of(store._dispatcher).all_waits())
            passer.sql("UPDATE t SET n = n WHERE id = 1")
            assert not update.done()
        else:
            update.result()
        holder.sql("COMMIT")
        assert (update.result().affected, total(store), commits.called) == (2, 24, True)


@pytest.mark.parametrize("kind", ["BIGINT", "TEXT"])
def test_a_load_indexes_its_full_segments(monkeypatch, kind):
    monkeypatch.setattr("crescando.engine.storage.key_search.INDEXED_ROWS", N_ROWS)
    monkeypatch.setattr("crescando.engine.storage.segment_set.SEGMENT_ROWS_MIN", N_ROWS)
    monkeypatch.setattr("crescando.engine.storage.segment_set.SEGMENT_ROWS_MAX", N_ROWS)
    keys = np.arange(2 * N_ROWS).astype(str if kind == "TEXT" else np.int64)
    with crescando.open(timeout_s=120) as store:
        store.sql(f"CREATE TABLE t (id {kind} PRIMARY KEY, n INTEGER)")
        with store.begin_load("t", job="all") as load, store.stage(load.ticket, 0, attempt=0) as part:
            part.write({"id": keys, "n": np.zeros(len(keys), np.int32)})
            load.commit([part.finish()])
        with patch.object(Locator, "_build", autospec=True, side_effect=Locator._build) as built:
            for key in keys[::10_000].tolist():
                assert store.sql("UPDATE t SET n = 1 WHERE id = ?", [key]).affected == 1
        assert not built.called
