"""A read whose replica fails is retried unless its own session may have changed its result."""

import pytest

import crescando
from crescando.errors import ReadLostError
from crescando.roles.client.reads.detours import Detours


@pytest.fixture(autouse=True)
def _reads_go_to_the_failed_replica(monkeypatch):
    monkeypatch.setattr(Detours, "diverted", lambda _, sent: sent)


def outcome(read):
    try:
        return read.result()
    except ReadLostError:
        return "lost"


def outcomes_of_the_writers_reads():
    with crescando.open(storages=2, replication=2, timeout_s=120) as store:
        store.sql("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        store.sql("CREATE TABLE log (id INTEGER PRIMARY KEY)")
        store.sql("INSERT INTO t VALUES (1), (2)")
        reader, writer = store.subsession(), store.subsession()
        store.cluster.kill("storage/s1")
        others, own = (
            [session.table("t").count_nowait("id > ? AND id < ?", (-n, high)) for n in range(24)]
            for session, high in ((reader, 3), (writer, 9))
        )
        writes = [writer.table("t").insert({"id": [3]}), store.table("log").insert({"id": [1]})]

        assert list(map(outcome, others)) == [2] * 24
        outcomes = set(map(outcome, own))
        assert outcomes <= {2, "lost"}
        assert [each.result().affected for each in writes] == [1, 1]
        return outcomes


def test_only_the_write_of_its_own_session_fails_a_read():
    # No read is lost if the failure is noticed before the write is sent.
    assert any(outcomes_of_the_writers_reads() == {2, "lost"} for _ in range(5))


@pytest.mark.parametrize("locks", [False, True])
def test_the_commit_of_another_session_fails_no_read(locks):
    with crescando.open(storages=2, replication=2, timeout_s=120) as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY)")
        store.sql("CREATE TABLE log (id int PRIMARY KEY REFERENCES t)")
        store.sql("INSERT INTO t VALUES (1), (2)")
        transaction = store.subsession().begin(locks=locks)
        transaction.sql("INSERT INTO log VALUES (1)")
        table = store.subsession().table("t")
        store.cluster.kill("storage/s1")
        reads = [table.count_nowait("id > ?", (-n,)) for n in range(24)]
        transaction.commit()

        assert list(map(outcome, reads)) == [2] * 24
