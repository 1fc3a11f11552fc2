"""Function plug-ins on separate processes, across a slow link, while nodes fail and the ring changes."""

import os
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from crescando.errors import FunctionUnavailableError, ReadFailedError, ReadLostError, SnapshotExpiredError
from crescando.testing.acceptance import launched
from crescando.tools.cli.main import main
from tests.client.test_scalar_functions import N, declared, filled, package  # noqa: F401
from tests.cluster.nodes.clusters import until
from tests.cluster.nodes.test_slow_link import link  # noqa: F401
from tests.scale import full_only

pytestmark = [pytest.mark.slow, full_only]

CLUSTER = """
cluster.replication = 2
cluster.data_dir = ":memory:"
routers.count = 1
storages.count = 3
storages.standby = 1
supers.count = 1
healing.action = "replace"
"""
TOTAL = [(sum(range(N)),)]


class Retrying:
    """A session that repeats a read whose replica has failed during another subsession's DDL."""

    def __init__(self, session):
        self._session, self.run_transaction = session, session.run_transaction

    def sql(self, *arguments):
        for _ in range(5):
            with suppress(ReadLostError, SnapshotExpiredError):
                return self._session.sql(*arguments)
        return self._session.sql(*arguments)


def read(session, n):
    assert session.sql("SELECT sum(changed(-id)) FROM t").rows() == TOTAL
    assert session.sql("SELECT sum(changed(t.id - 2 * u.id)) FROM t JOIN t u USING (id)").rows() == TOTAL
    assert session.sql("SELECT sum(changed(-u.id)) FROM t JOIN t u ON u.id = changed(-t.id)").rows() == TOTAL


def fail(session, n):
    with pytest.raises(ReadFailedError, match=rf"'inverse' raised ZeroDivisionError.*\({n % N},\)"):
        session.sql("SELECT sum(inverse(id - $1)) FROM t", [n % N])
    for condition in ("u.id = t.id", "u.id = t.n"):
        with pytest.raises(FunctionUnavailableError, match="'twice' is not installed"):
            session.sql(f"SELECT sum(twice(t.id + u.id)) FROM t JOIN t u ON {condition}")


def write(session, n):
    def increment(transaction):
        assert transaction.sql("SELECT changed(-n) FROM counter").rows() == [(n,)]
        transaction.sql("UPDATE counter SET n = changed(-n - 1) WHERE changed(id) = 1")

    session.run_transaction(increment)


def define(session, n):
    session.sql("ALTER TABLE t ADD extra int")
    session.sql("CREATE VIEW v AS SELECT changed(-id) AS id FROM t")
    session.sql("CREATE TABLE copied AS SELECT * FROM v")
    assert session.sql("SELECT sum(changed(id)) FROM copied").rows() == TOTAL
    for sql in ("DROP TABLE copied", "DROP VIEW v", "ALTER TABLE t DROP extra"):
        session.sql(sql)


def report(session, n):
    session.sql("BEGIN ISOLATION LEVEL READ COMMITTED")
    session.sql(f"CREATE TEMP TABLE s0 AS SELECT id FROM generate_series(0, {N - 1}) id")
    for step in range(3):
        session.sql(f"CREATE TEMP TABLE s{step + 1} AS SELECT changed(-id) AS id FROM s{step}")
    session.sql("CREATE TEMP TABLE unfilled (id int)")
    assert session.sql("SELECT changed(id) FROM unfilled").rows() == []
    session.sql("COMMIT")
    assert session.sql("SELECT sum(changed(id)) FROM s3").rows() == TOTAL
    session.sql("DROP TABLE s0, s1, s2, s3, unfilled")


def test_calls_continue_through_failures_and_ring_changes(package, link, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    actions, n_done, stop = (read, fail, write, define, report), Counter(), threading.Event()
    link.bytes_per_s = 125_000

    def repeat(action):
        with store.subsession() as session:
            while not stop.wait(0.1):
                action(Retrying(session), n_done[action])
                n_done[action] += 1

    def await_progress():
        before = n_done.copy()
        for action, worker in zip(actions, workers, strict=True):
            until(lambda x=action, y=worker: y.done() or n_done[x] > before[x] + 1, action.__name__)
            assert not worker.done(), worker.result()

    def has_healed():
        config = store.cluster.config()
        has_restarted = any(each.incarnation == 2 for each in config.storages)
        return has_restarted and not config.changes and config.storages.issuperset(config.ring.processes)

    with launched(tmp_path / "cluster", CLUSTER) as store, ThreadPoolExecutor(5) as pool:
        monkeypatch.chdir(tmp_path / "cluster")
        filled(store).sql("CREATE TABLE counter (id int PRIMARY KEY, n bigint)")
        store.sql("INSERT INTO counter VALUES (1, 0)")
        [(victim,)] = store.sql("SELECT min(pid(id)) FROM t").rows()
        assert victim != os.getpid()
        workers = [pool.submit(repeat, each) for each in actions]
        try:
            await_progress()
            os.kill(victim, signal.SIGKILL)
            await_progress()
            until(has_healed, "the node has restarted, and the ring is complete")
            assert main(["expand"]) == 0
            assert len(store.cluster.config().ring.processes) == 4
            await_progress()
        finally:
            stop.set()
        for each in workers:
            each.result()
