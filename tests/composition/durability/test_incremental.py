"""What opening, loading and checkpoints write, and in which thread."""

import logging
import shutil
import threading

import numpy as np
import pytest

import crescando
from crescando.composition.durability import journal, local_disk, progress, row_files
from crescando.composition.durability.local_disk import LocalDisk
from crescando.compute.columns.dictionary import Dictionary
from crescando.errors import DeadlineError, DiskError
from tests.composition.durability.sample import stage

N_ROWS = 200_000
SUMMARY = "SELECT count(*), sum(visits), max(code) FROM t"


def rows(start, stop):
    keys = np.arange(start, stop)
    return {"k": keys, "visits": keys * 0, "code": [f"{key:012}" for key in keys.tolist()]}


@pytest.fixture
def written(monkeypatch):
    sizes = []
    for name in ("write", "append"):

        def counted(disk, path, data, real=getattr(LocalDisk, name), **options):  # noqa: B008
            sizes.append(len(data))
            real(disk, path, data, **options)

        monkeypatch.setattr(LocalDisk, name, counted)
    return sizes


@pytest.fixture
def db(tmp_path, monkeypatch, written):
    monkeypatch.setattr(journal, "LOGGED_LOAD_BYTES", 1_000)
    with crescando.open(tmp_path / "db", timeout_s=120) as store:
        store.create_table("t", like=rows(0, 1), primary_key="k")
        load = store.begin_load("t", job="first")
        load.commit([stage(store, load, 0, rows(0, N_ROWS))])
    return tmp_path / "db"


def stored_bytes(db):
    return sum(each.stat().st_size for each in db.rglob("*.rows"))


def test_a_load_is_written_once(db, written):
    assert 15 * N_ROWS < stored_bytes(db) < sum(written) < 18 * N_ROWS


@pytest.mark.parametrize(
    ("statement", "bytes_max"),
    [
        (SUMMARY, 5_000),
        ("UPDATE t SET visits = 1 WHERE k = 7", N_ROWS // 2),
        ("DELETE FROM t WHERE k = 7", N_ROWS // 8),
        (f"INSERT INTO t VALUES ({N_ROWS}, 1, 'new')", N_ROWS // 4),
        ("ALTER TABLE t RENAME k TO id", 10_000),
    ],
)
def test_only_changes_are_written(db, written, statement, bytes_max):
    written.clear()
    with crescando.open(db, timeout_s=120) as store:
        store.sql(statement)
        expected = store.sql(SUMMARY).rows()
    with crescando.open(db, timeout_s=120) as store:
        assert store.sql(SUMMARY).rows() == expected
    assert sum(written) < bytes_max


def test_opening_hashes_no_string(db, monkeypatch):
    with monkeypatch.context() as patch:
        patch.delattr(Dictionary, "_resize")
        store = crescando.open(db, timeout_s=120)
    with store:
        assert store.sql("SELECT k FROM t WHERE code = '000000123456'").rows() == [(123_456,)]


def test_files_of_mostly_dropped_data_are_replaced(db):
    with crescando.open(db, timeout_s=120) as store:
        store.sql("ALTER TABLE t DROP code")
    assert stored_bytes(db) < 5 * N_ROWS


def test_many_appends_leave_few_files(db):
    with crescando.open(db, timeout_s=120) as store:
        for key in range(N_ROWS, N_ROWS + 32):
            store.table("t").insert(rows(key, key + 1)).result()
            store.cluster.checkpoint()
    assert len(list(db.rglob("*.rows"))) < 8


def test_a_deleted_file_is_written_again(db):
    with crescando.open(db, timeout_s=120) as store:
        min(db.rglob("*.rows")).unlink()
        store.sql("DELETE FROM t WHERE k = 7")
    with crescando.open(db, timeout_s=120) as store:
        assert store.table("t").count() == N_ROWS - 1


@pytest.fixture
def slow_disk(db, monkeypatch):
    is_syncing, may_continue, sync = threading.Event(), threading.Event(), local_disk.sync_file

    def slow(descriptor):
        if threading.current_thread().name.startswith("crescando-disk"):
            is_syncing.set()
            may_continue.wait(120)
        sync(descriptor)

    monkeypatch.setattr(local_disk, "sync_file", slow)
    yield is_syncing, may_continue
    may_continue.set()


def test_a_slow_checkpoint_delays_a_load_but_no_other_write(db, slow_disk, tmp_path):
    is_syncing, may_continue = slow_disk
    with crescando.open(db, timeout_s=120) as store:
        load = store.begin_load("t", job="second")
        commit = load.commit_nowait([stage(store, load, 0, rows(-20_000, 0))])
        assert is_syncing.wait(120)
        with pytest.raises(DeadlineError):
            commit.result(0.1)
        store.sql("UPDATE t SET visits = 5 WHERE k = 7")
        shutil.copytree(db, tmp_path / "crashed")
        may_continue.set()
        assert commit.result().inserted == 20_000
    with crescando.open(tmp_path / "crashed", timeout_s=120) as store:
        assert store.sql(SUMMARY).rows()[0][:2] == (N_ROWS, 5)


def test_a_load_cannot_run_far_ahead_of_the_disk(db, slow_disk, monkeypatch):
    is_syncing, may_continue = slow_disk
    monkeypatch.setattr(journal, "BACKLOG_BYTES", 1_000)
    with crescando.open(db, timeout_s=120) as store:
        load = store.begin_load("t", job="second")
        first = stage(store, load, 0, rows(-20_000, 0))
        assert is_syncing.wait(120)
        second, part = stage(store, load, 1, rows(-21_000, -20_000)), store.stage(load.ticket, 2, 0)
        part.write(rows(-22_000, -21_000))
        with pytest.raises(DeadlineError):
            part.finish(0.3)
        may_continue.set()
        assert load.commit([first, second, part.finish()]).inserted == 22_000


def test_a_failure_in_the_disks_thread_is_reported(db, monkeypatch):
    def fail(_):
        raise DiskError("rows", "cannot be written")

    with monkeypatch.context() as patch, crescando.open(db, timeout_s=120) as store:
        patch.setattr(row_files.RowFiles, "_end_file", fail)
        store.sql("UPDATE t SET visits = 5 WHERE k = 7")
        with pytest.raises(DiskError, match="cannot be written"):
            store.cluster.checkpoint()
    with crescando.open(db, timeout_s=120) as store:
        assert store.sql(SUMMARY).rows()[0][:2] == (N_ROWS, 5)


def test_long_tasks_report_their_progress(db, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(progress, "INTERVAL_S", 0)
    with caplog.at_level(logging.INFO, "crescando.progress"):
        with crescando.open(db, timeout_s=120) as store:
            crescando.backup(store, tmp_path / "saved")
        with crescando.open(timeout_s=120) as store:
            crescando.restore(store, tmp_path / "saved")
    for message in ("read 3 of 3 MB", "read 200,000 rows, now of table 't'", "200,000 of 200,000 rows"):
        assert message in caplog.text
