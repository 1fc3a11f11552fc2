"""A key that a partitioner rejects matches no row, as in a table that is hashed."""

import pytest

import crescando
from crescando.errors import ConstraintError, PluginError
from tests.client.partitioners import disable_checks
from tests.client.test_partitioner import load


class ByRegion:
    def positions(self, column):
        return [("eu", "us").index(key[:2]) << 63 for key in column]

    def ranges(self, low, high):
        return [self.positions([low or "eu", high or "us"])]


@pytest.fixture(scope="module", params=["scan", "kv"])
def opened(request):
    with crescando.open(engine=request.param, storages=2, replication=1, timeout_s=120) as store:
        store.sql("CREATE TABLE refunds (id INTEGER PRIMARY KEY, payer TEXT)")
        store.sql("INSERT INTO refunds VALUES (1, 'us/1'), (2, 'guest')")
        yield store


@pytest.fixture
def store(opened):
    rows = {"tenant": ["eu/1", "us/1"], "credit": [1, 2]}
    opened.create_table("t", like=rows, primary_key="tenant", partition=ByRegion).insert(rows).result()
    yield opened
    opened.sql("DROP TABLE IF EXISTS child, t")


STATEMENTS = {
    "SELECT credit FROM t WHERE tenant = 'guest'": [],
    "SELECT credit FROM t WHERE tenant IN ('a', 'b', 'c', 'd', 'us/1') FOR UPDATE": [2],
    "SELECT credit FROM t WHERE tenant = 'guest' OR tenant = 'eu/1'": [1],
    "SELECT credit FROM t WHERE tenant > 'guest'": [2],
    "SELECT credit FROM t WHERE tenant IN (SELECT payer FROM refunds)": [2],
    "UPDATE t SET credit = 7 WHERE tenant = 'guest' RETURNING credit": [],
    "UPDATE t SET tenant = 'eu/2' WHERE tenant = 'guest' RETURNING credit": [],
    "DELETE FROM t WHERE tenant = 'guest' RETURNING credit": [],
    "UPDATE t SET credit = 9 FROM refunds WHERE payer = tenant RETURNING credit": [9],
    "DELETE FROM t USING refunds WHERE payer = tenant RETURNING credit": [9],
}


def results(session):
    return {each: [credit for (credit,) in session.sql(each).rows()] for each in STATEMENTS}


def test_statements(store):
    assert results(store) == STATEMENTS


@pytest.mark.parametrize("takes_locks", [False, True])
def test_transactions(store, monkeypatch, takes_locks):
    monkeypatch.setattr(store.locking, "is_default", takes_locks)
    with store.begin() as transaction:
        assert results(transaction) == STATEMENTS
    assert store.sql("SELECT * FROM t").rows() == [("eu/1", 1)]


def test_lookups(store):
    found = store.table("t").prepare_select(where="tenant = ?").many([["guest"], ["us/1"]])
    assert [each.result().rows() for each in found] == [[], [("us/1", 2)]]


def test_loads(store):
    load(store, store.table("t"), {"tenant": ["guest", "us/1"], "credit": [5, 6]}, write="update")
    load(store, store.table("t"), {"tenant": ["a", "eu/1", "b"]}, write="delete")
    assert store.sql("SELECT * FROM t").rows() == [("us/1", 6)]


def test_foreign_keys(store):
    with pytest.raises(ConstraintError):
        store.sql("ALTER TABLE refunds ADD FOREIGN KEY (payer) REFERENCES t")
    store.sql("CREATE TABLE child (tenant TEXT REFERENCES t)")
    with pytest.raises(ConstraintError):
        store.sql("INSERT INTO child VALUES ('guest')")
    with pytest.raises(ConstraintError):
        load(store, store.table("child"), {"tenant": ["eu/1", "guest"]})
    load(store, store.table("t"), {"tenant": ["guest", "eu/1"]}, write="delete")
    assert store.sql("SELECT * FROM t").rows() == [("us/1", 2)]


@pytest.mark.parametrize(
    "statement", ["INSERT INTO t VALUES ('guest', 1)", "UPDATE t SET tenant = 'guest' WHERE credit = 1"]
)
def test_it_cannot_be_stored(store, statement):
    with pytest.raises(PluginError, match="ByRegion"):
        store.sql(statement)
    assert store.table("t").count() == 2


@pytest.mark.parametrize("write", ["update", "delete"])
def test_a_failing_partitioner_does_not_make_a_load_miss_rows(store, monkeypatch, write):
    disable_checks(monkeypatch)  # As if a sample had just passed.
    monkeypatch.setattr(ByRegion, "positions", lambda *_: 1 / 0)
    rows = {"tenant": ["guest", "us/1"]} | ({"credit": [5, 6]} if write == "update" else {})
    with pytest.raises(PluginError, match=r"cannot be located.*ZeroDivisionError"):
        load(store, store.table("t"), rows, write=write)
