"""A session keeps its snapshots and loads for as long as it has their objects."""

import gc
import subprocess
import sys

import pytest

import crescando
from crescando.certificates import Authority
from crescando.client.bulk import load as loads
from crescando.client.bulk.snapshot import Snapshot
from crescando.composition.backend import snapshots
from crescando.errors import SnapshotExpiredError
from crescando.roles.storage.bulk.pins import PinManager
from tests.cluster.test_pins import n_pins
from tests.cluster.test_snapshots import eventually, hosted, sql_of, take
from tests.scale import full_only

TOTAL = "SELECT sum(n) FROM t"


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(snapshots, "KEEP_S", 0.02)
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT)")
        store.sql("INSERT INTO t VALUES (1, 1), (2, 2)")
        yield store


def keepers(store):
    (storage,) = hosted(store)
    return [len(each.keepers) for each in list(storage.core.pins._pins.values())]


def test_only_a_pin_with_an_explicit_lease_expires(store, monkeypatch):
    kept, leased = store.pin("t"), store.pin("t", lease_s=600)
    with store.begin(isolation="repeatable read") as tx:
        assert tx.sql(TOTAL).rows() == [(3,)]
        expire = PinManager._expire
        monkeypatch.setattr(PinManager, "_expire", lambda self, now_s: expire(self, now_s + 86_400))
        store.sql("UPDATE t SET n = 0")
        assert tx.sql(TOTAL).rows() == kept.sql(TOTAL).rows() == [(3,)]
    with pytest.raises(SnapshotExpiredError, match="lease of 600 s expired; pin a new one without lease_s"):
        leased.sql(TOTAL)
    kept.close()
    eventually(lambda: n_pins(store) == 0)


def test_a_ticket_outlasts_its_object_by_a_lease(store):
    pinned = store.pin("t")
    ticket, (part,) = pinned.ticket, pinned.parts("t", 1)
    assert keepers(store) == [1]
    del pinned
    gc.collect()
    eventually(lambda: keepers(store) == [0])
    assert sum(map(len, store.read_pinned(ticket, part))) == 2


def test_a_pin_is_kept_again_after_a_disconnection(store):
    snapshot = take(store)
    (storage,) = hosted(store)
    (state,) = storage.core.pins._pins.values()
    state.keepers.clear()
    eventually(lambda: keepers(store) == [1])
    snapshot.release()
    eventually(lambda: n_pins(store) == 0)


def test_a_borrower_keeps_a_snapshot_after_its_lender(store):
    with store.session("borrower") as other:
        lender = take(store)
        borrower = Snapshot.borrowed(other._dispatcher, lender.lend())
        eventually(lambda: keepers(store) == [2])
        lender.release()
        store.sql("UPDATE t SET n = 0")
        eventually(lambda: keepers(store) == [1])
        assert sql_of(other, borrower)(TOTAL).rows() == [(3,)]
        borrower.release()
        eventually(lambda: keepers(store) == [0])


def test_only_a_load_without_an_explicit_lease_is_renewed_while_it_pauses(store, monkeypatch):
    monkeypatch.setattr(loads, "CHECK_S", 0.01)
    renewed = []
    monkeypatch.setattr(loads.Load, "_keep_alive", lambda load: renewed.append(load.ticket.job))
    with store.begin_load("t", job="leased", lease_s=600), store.begin_load("t", job="kept"):
        eventually(lambda: len(renewed) > 3)
    assert set(renewed) == {"kept"}


HOLDER = """
import sys, crescando
store = crescando.connect(sys.argv[1], tls=sys.argv[2])
pinned, tx = store.pin("t"), store.begin(isolation="repeatable read")
print(tx.sql("SELECT count(*) FROM t").rows(), flush=True)
input()
"""


@full_only
def test_a_killed_client_loses_its_snapshots(store, tmp_path):
    Authority.create(tmp_path / "tls", cluster="served")
    command = [sys.executable, "-c", HOLDER, store.serve(tls=tmp_path / "tls"), str(tmp_path / "tls")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        try:
            assert client.stdout.readline() == "[(2,)]\n"
            assert keepers(store) == [1, 1]
        finally:
            client.kill()
    eventually(lambda: n_pins(store) == 0)
