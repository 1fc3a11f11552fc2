"""Directories that several stores share. Stores of one process coordinate exactly as processes do."""

import asyncio
import itertools
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import numpy as np
import pytest
import sqlalchemy

import crescando
from crescando import dbapi
from crescando.cluster import handover, shared
from crescando.cluster.sharing_locks import SharingLocks
from crescando.errors import (
    CrescandoError,
    DeadlineError,
    DiskError,
    SnapshotExpiredError,
    SpecError,
)
from crescando.spec import ClusterSpec
from tests.scale import scaled

HOLDER = """
import os, sys, time, crescando
crescando.create_function("own", lambda x: x + 19, ["int64"], "int64")
store = crescando.open(sys.argv[1], shared=True)
while not store.cluster.is_holder:
    time.sleep(0.01)
print("holding", flush=True)
exec(sys.stdin.readline())
"""

ENDINGS = {
    "exit": "pass",
    "kill": "os.kill(os.getpid(), 9)",
    "kill with a forked child": "os.kill(os.getpid(), 9) if os.fork() else sys.stdin.read()",
}


@pytest.fixture
def path(tmp_path):
    with crescando.open(tmp_path / "data") as store:
        store.sql("CREATE TABLE counters (id BIGINT PRIMARY KEY, n BIGINT)")
        store.sql("INSERT INTO counters VALUES (1, 0), (2, 0), (3, 0)")
        store.sql(
            "CREATE TABLE notes (id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, tag BIGINT UNIQUE)"
        )
    return tmp_path / "data"


@contextmanager
def holder_process(path):
    command, pipe = [sys.executable, "-c", HOLDER, str(path)], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, start_new_session=True) as child:
        try:
            assert child.stdout.readline() == "holding\n"
            yield child
        finally:
            child.kill()


def value(store, text):
    return store.sql(text).rows()[0][0]


def wait_until(condition):
    deadline_s = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)


@contextmanager
def repeating(*actions):
    """Call each action with 0, 1, 2 and so on in a thread; yield the counts and a wait for progress."""
    stop, counts = threading.Event(), [0] * len(actions)

    def repeat(index):
        try:
            while not stop.is_set():
                actions[index](counts[index])
                counts[index] += 1
        finally:
            stop.set()

    def await_progress():
        before = counts.copy()
        wait_until(lambda: stop.is_set() or all(new > old for new, old in zip(counts, before, strict=True)))

    with ThreadPoolExecutor(len(actions)) as pool:
        threads = [pool.submit(repeat, index) for index in range(len(actions))]
        try:
            yield counts, await_progress
        finally:
            stop.set()
        for each in threads:
            each.result()


def run_through_handovers(path, n_handovers):
    holder = crescando.open(path, shared=True)
    store = crescando.open(path, shared=True, atomic_statements=True)
    store.cluster._participant._locks.try_to_hold = lambda: False  # It is to see every handover.
    other, ddl = store.session("other"), store.session("ddl")

    def increment(tx):
        tx.sql(
            "UPDATE counters SET n = ? WHERE id = 2", [value(tx, "SELECT n FROM counters WHERE id = 2") + 1]
        )

    def change_schema(_):
        ddl.sql("CREATE TABLE copied AS SELECT id, n FROM counters")
        ddl.table("copied").insert({"id": np.arange(4, 2_000), "n": np.arange(4, 2_000)}).result()
        ddl.sql("ALTER TABLE copied ADD UNIQUE (id)")
        ddl.sql("ALTER TABLE copied ALTER n TYPE DOUBLE")
        assert value(ddl, "SELECT count(*) FROM copied") == 1_999
        ddl.sql("DROP TABLE copied")

    def read_snapshot(_):
        with store.begin(read_only=True) as tx:
            assert value(tx, "SELECT sum(n) FROM counters") == value(tx, "SELECT sum(n + 0) FROM counters")

    async def join():
        text = "SELECT count(*) FROM counters a JOIN counters b ON a.id = b.id WHERE a.n = b.n"
        assert (await store.sql_nowait(text)).rows() == [(3,)]

    def open_session(n):
        with store.session(f"brief {n}") as session:
            assert session.table("counters").explain("n = 1")

    actions = (
        lambda _: store.sql("UPDATE counters SET n = n + 1 WHERE id = 1"),
        lambda _: store.run_transaction(increment),
        lambda _: other.sql("UPDATE counters SET n = (SELECT n + 1 FROM counters WHERE id = 3) WHERE id = 3"),
        lambda n: store.sql("INSERT INTO notes (tag) VALUES (?) RETURNING id", [n]),
        lambda _: asyncio.run(join()),
        change_schema,
        read_snapshot,
        open_session,
    )
    try:
        with repeating(*actions) as (counts, await_progress):
            for _ in range(n_handovers):
                await_progress()
                holder.close()
                holder = crescando.open(path, shared=True)
        assert store.sql("SELECT n FROM counters ORDER BY id").rows() == [(n,) for n in counts[:3]]
        assert value(store, "SELECT count(*) FROM notes") == counts[3] > 0
    finally:
        store.close()
        holder.close()


def test_orderly_exits_fail_no_statement(path):
    run_through_handovers(path, scaled(6, 100))


def test_a_holder_that_does_not_wait_is_detected(path, monkeypatch):
    monkeypatch.setattr(SharingLocks, "announce_exit", lambda *_: True)
    with pytest.raises((CrescandoError, AssertionError)):
        run_through_handovers(path, 30)


@pytest.mark.parametrize("ending", ENDINGS)
def test_another_process_takes_over(path, ending):
    acknowledged = []

    def insert(n):
        store.sql("INSERT INTO counters VALUES (?, 1)", [n + 10])
        acknowledged.append((n + 10,))

    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        reader = store.session("reader")
        assert not store.cluster.is_holder
        with repeating(insert, lambda _: reader.table("counters").select(where="n = 1").rows()) as (
            _,
            await_progress,
        ):
            await_progress()
            print(ENDINGS[ending], file=holder.stdin, flush=True)
            wait_until(lambda: store.cluster.is_holder)
            await_progress()
            await_progress()
        assert set(acknowledged) <= set(store.sql("SELECT id FROM counters").rows())


def test_a_paused_holder_keeps_the_directory(path, monkeypatch):
    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        os.kill(holder.pid, signal.SIGSTOP)
        monkeypatch.setattr(shared, "JOIN_S", 0.1)
        with pytest.raises(DeadlineError, match="resume or end it"):
            crescando.open(path, shared=True, timeout_s=0.1)
        assert not store.cluster.is_holder
        os.kill(holder.pid, signal.SIGCONT)
        assert value(store, "SELECT count(*) FROM counters") == 3


def test_the_function_of_another_process_is_never_called(path):
    crescando.create_function("own", lambda x: x + 7, ["int64"], "int64")
    try:
        with holder_process(path) as holder, crescando.open(path, shared=True) as store:
            with pytest.raises(CrescandoError, match="only its own process"):
                store.sql("SELECT count(*) FROM counters WHERE own(n) = 7")
            holder.kill()
            assert value(store, "SELECT count(*) FROM counters WHERE own(n) = 7") == 3
    finally:
        crescando.drop_function("own")


def test_open_transactions_continue_or_report_their_lost_snapshot(path):
    with crescando.open(path, shared=True) as holder, crescando.open(path, shared=True) as store:
        plain, snapshot = store.begin(), store.begin(read_only=True)
        plain.sql("UPDATE counters SET n = n + 5")
        assert value(snapshot, "SELECT sum(n) FROM counters") == 0
        holder.close()
        plain.commit()
        assert value(store, "SELECT sum(n) FROM counters") == 15
        with pytest.raises(SnapshotExpiredError):
            snapshot.sql("SELECT max(n) FROM counters")


def test_an_abandoned_load_delays_the_exit_for_a_limited_time(path, monkeypatch):
    monkeypatch.setattr(handover, "EXIT_S", handover.LAST_PAUSE_S + 0.3)
    with crescando.open(path, shared=True) as holder, crescando.open(path, shared=True) as store:
        store.begin_load("counters", job="abandoned")
        holder.close()
        assert value(store, "SELECT count(*) FROM counters") == 3


def test_simultaneous_openers_of_a_new_directory_have_one_holder(tmp_path):
    with ThreadPoolExecutor(6) as pool:
        stores = list(pool.map(lambda _: crescando.open(tmp_path / "new", shared=True), range(6)))
        list(pool.map(lambda x: x.sql("CREATE TABLE IF NOT EXISTS t (n INT PRIMARY KEY)"), stores))
        assert sum(each.cluster.is_holder for each in stores) == 1
        list(
            pool.map(
                lambda x, n: (x.sql("INSERT INTO t VALUES (?)", [n]), x.close()), stores, itertools.count()
            )
        )
    with crescando.open(tmp_path / "new") as store:
        assert value(store, "SELECT sum(n) FROM t") == 15


def test_other_settings_and_versions_are_refused(path, monkeypatch):
    with crescando.open(path, shared=True):
        with pytest.raises(SpecError, match="sync is 'fsync', but here it is 'os'"):
            crescando.open(path, shared=True, sync="os")
        with pytest.raises(SpecError, match="engine is 'scan"):
            crescando.open(path, shared=True, engine="kv")
        crescando.open(path, shared=True, timeout_s=5).close()
        monkeypatch.setattr(crescando, "__version__", "9.0")
        with pytest.raises(SpecError, match=r"version of crescando .* here it is '9.0'"):
            crescando.open(path, shared=True)
    crescando.open(path, shared=True, sync="os").close()


def test_all_openers_must_share(path):
    with crescando.open(path), pytest.raises(DiskError, match="both with shared=True"):
        crescando.open(path, shared=True)
    between_holders = SharingLocks(path, ClusterSpec())
    with pytest.raises(DiskError, match="both with shared=True"):
        crescando.open(path)
    between_holders.close()


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"path": None}, "requires a data directory"),
        ({"shared": "no"}, "True or False"),
        ({"read_only": True}, "subsession"),
    ],
)
def test_bad_arguments(path, options, problem):
    with pytest.raises(SpecError, match=problem):
        crescando.open(**{"path": path, "shared": True, **options})


def test_a_removed_directory_is_not_created_again(path, caplog):
    with crescando.open(path, shared=True) as first, crescando.open(path, shared=True) as second:
        shutil.rmtree(path)
        wait_until(lambda: caplog.text.count("shared directory is unavailable") >= 2)
        assert (path.exists(), first.cluster.is_holder, second.cluster.is_holder) == (False, False, False)


def test_a_holder_adds_no_file_to_a_directory_that_is_being_removed(path):
    with crescando.open(path, shared=True) as store:
        (phase := path / "access" / "phase").unlink()
        store.cluster._participant._locks.announce_failure("its files were removed")
        assert not phase.exists()


def test_a_failed_holder_is_replaced(path):
    with crescando.open(path, shared=True) as store:
        store.sql("UPDATE counters SET n = 1")
        store.cluster._participant.held.kill("storage/s1")
        assert value(store, "SELECT sum(n) FROM counters") == 3


def test_the_database_interfaces_can_share(path):
    with crescando.open(path, shared=True):
        with dbapi.connect(path, shared=True) as connection:
            connection.execute("UPDATE counters SET n = 2")
        engine = sqlalchemy.create_engine(f"crescando:///{path}?shared=true")
        with engine.connect() as connection:
            assert connection.scalar(sqlalchemy.text("SELECT sum(n) FROM counters")) == 6
        engine.dispose()


def test_overlapping_exports_and_loads_end_before_the_holder(path):
    def read_slowly(_):
        with store.pin("counters") as pinned:
            time.sleep(0.3)
            assert pinned.table("counters").count() >= 3

    def load_slowly(n):
        load = store.begin_load("counters", job=f"{threading.get_ident()} {n}")
        read_slowly(n)
        load.renew()
        load.abort()

    with (
        crescando.open(path, shared=True) as holder,
        crescando.open(path, shared=True) as store,
        repeating(read_slowly, read_slowly, load_slowly, load_slowly) as (_, await_progress),
    ):
        await_progress()
        holder.close()
        await_progress()


def test_a_forked_child_of_the_holder_exits_cleanly(path):
    with holder_process(path) as holder:
        command = "print(os.wait()[1], store.tables()) if os.fork() else sys.exit()\n"
        assert holder.communicate(command, timeout=60)[0] == "0 ('counters', 'notes')\n"
