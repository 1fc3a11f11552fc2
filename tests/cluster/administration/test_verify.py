"""Comparisons of replicas, and the fewest replicas that a write needs."""

import threading

import pytest

import crescando
from crescando.cluster.administration.verification import TableDifference, Verification
from crescando.errors import RefusedError, SpecError
from crescando.spec import ClusterSpec, HealingPolicy
from crescando.types import ProcessId


def fill(store):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY, x DOUBLE PRECISION, s TEXT, n INT)")
    store.sql("INSERT INTO t SELECT i, 0, 's' || i, nullif(i % 2, 1) FROM generate_series(1, 300) AS g(i)")


def plant(store, node, column, value):
    table = store.cluster._processes[ProcessId("storage", node, 1)].engine.tables_to_change()[
        store.table("t").schema.id
    ]
    next(table.all_segments()).put(0, {table.schema.column(column).id: value})


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_replicas_are_equal_beside_writes_and_ddl(engine):
    with crescando.open(storages=4, replication=3, engine=engine) as store:
        fill(store)

        def work():
            for i in range(8):
                with store.begin() as transaction:
                    transaction.sql("UPDATE t SET x = x + 0.1, s = s || 'a' WHERE id % 8 = ?", (i,))
                store.sql(f"ALTER TABLE t ADD COLUMN c{i} TEXT")

        (writer := threading.Thread(target=work)).start()
        results = [store.cluster.verify()]
        while writer.is_alive():
            results.append(store.cluster.verify())
        assert store.table("t").schema.columns[-1].name == "c7"
        assert set(results) == {Verification(300, 0, ())}


@pytest.mark.parametrize(("column", "value"), [("x", -0.0), ("x", None), ("s", None), ("n", 7)])
def test_majority_expels_a_wrong_replica(column, value):
    with crescando.open(spec=ClusterSpec(storages=3, replication=3, healing=HealingPolicy("wait"))) as store:
        fill(store)
        assert not store.cluster.verify().differences
        plant(store, "s2", column, value)
        assert store.cluster.verify().differences == (TableDifference("t", ("s2",), is_decided=True),)
        assert [each.node for each in store.cluster.config().failed] == ["s2"]
        assert not store.cluster.verify().differences


def test_two_replicas_cannot_decide():
    with crescando.open(storages=2, replication=2) as store:
        fill(store)
        assert not store.cluster.verify().differences
        plant(store, "s1", "n", 7)
        assert store.cluster.verify().differences == (TableDifference("t", ("s1", "s2"), is_decided=False),)
        assert not store.cluster.config().failed


def test_single_replica_is_reported_as_unchecked():
    with crescando.open() as store:
        fill(store)
        assert store.cluster.verify() == Verification(0, 300, ())


def test_refused_write_says_how_to_lower_min_replicas():
    with crescando.open(
        spec=ClusterSpec(storages=3, replication=3, min_replicas=3, healing=HealingPolicy("wait"))
    ) as store:
        fill(store)
        store.cluster.verify()
        plant(store, "s2", "n", 7)
        store.cluster.verify()
        for statement in ("DELETE FROM t", "DROP TABLE t", "CREATE TABLE u (id INT)"):
            with pytest.raises(RefusedError, match="crescando min-replicas 2"):
                store.sql(statement)
        assert store.sql("SELECT count(*) FROM t").rows() == [(300,)]
        with pytest.raises(SpecError, match="min_replicas"):
            store.cluster.set_min_replicas(0)
        store.cluster.set_min_replicas(2)
        store.sql("DELETE FROM t")
        assert store.sql("SELECT count(*) FROM t").rows() == [(0,)]
