"""Transactions that write a table, and read tables that a routing plug-in keeps on other nodes."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from msgspec.structs import replace

from crescando.errors import ConflictError, PluginRefusedError
from crescando.routing import Refusal
from crescando.routing.batch import spanning
from crescando.types import FULL_RING
from tests.routing.test_tables import READ, S1, S2, S3, WRITE, opened, with_table

LAYOUTS = [("a1", "b2"), ("a12", "b23"), ("a123", "b3"), ("a1", "b123")]


@pytest.fixture(scope="module")
def shared():
    with opened() as store:
        yield store


@pytest.fixture
def store(shared):
    yield shared
    for name in shared.tables():
        shared.drop_table(name)


def create(store, *names):
    for name in names:
        store.sql(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, v INTEGER)")
        store.sql(f"INSERT INTO {name} VALUES (1, 0), (2, 0)")


def values(store, name):
    """Return the distinct contents of a table's replicas."""
    replicas = [store.cluster.read_replica(*each, name).rows() for each in store.cluster.replicas(name)]
    return {tuple(v for _, v in sorted(rows)) for rows in replicas}


@pytest.mark.parametrize(("target", "source"), LAYOUTS)
def test_a_write_reads_a_table_on_other_nodes(store, target, source):
    create(store, target, source)
    store.sql(f"INSERT INTO {source} VALUES (3, 7)")
    merge = (
        f"MERGE INTO {target} t USING {source} s ON s.id = t.id WHEN MATCHED THEN UPDATE SET v = t.v + 1 "
        "WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.v)"
    )
    assert store.sql(merge).affected == 3
    for locks in False, True:
        assert store.run_transaction(lambda tx: tx.sql(merge).affected, locks=locks) == 3
    assert values(store, target) == {(3, 3, 9)}
    assert values(store, source) == {(0, 0, 7)}


@pytest.mark.parametrize(("target", "source"), LAYOUTS)
def test_the_commit_validates_exactly_those_reads(store, target, source):
    create(store, target, source)

    def copy_beside_a_change_of(key):
        with store.begin() as tx:
            [(v,)] = tx.sql(f"SELECT v FROM {source} WHERE id = 1")
            store.session("other").sql(f"UPDATE {source} SET v = v + 1 WHERE id = {key}")
            tx.sql(f"UPDATE {target} SET v = {v + 5} WHERE id = {key}")

    with pytest.raises(ConflictError):
        copy_beside_a_change_of(1)
    copy_beside_a_change_of(2)
    assert values(store, target) == {(0, 6)}


@pytest.mark.parametrize("locks", [False, True])
def test_transactions_that_read_each_others_table_are_serializable(store, locks):
    """Each sets its row above both rows. With write skew, two would set the same value."""
    names = "a12", "b23", "c3"
    create(store, *names)

    def raise_own(own):
        def body(tx):
            clause = " FOR UPDATE" if locks else ""
            highest = max(tx.sql(f"SELECT v FROM {x} WHERE id = 1{clause}").rows()[0][0] for x in names)
            tx.sql(f"UPDATE {own} SET v = {highest + 1} WHERE id = 1")
            return highest + 1

        session = store.session(f"{own}-{locks}")
        return [session.run_transaction(body, locks=locks) for _ in range(10)]

    with ThreadPoolExecutor(len(names)) as threads:
        written = [v for each in threads.map(raise_own, names) for v in each]
    assert sorted(written) == list(range(1, 31))


def test_the_written_tables_still_need_the_same_nodes(store):
    create(store, "a1", "b2", "c3")

    def write_both(tx):
        for name in "a1", "b2":
            tx.sql(f"INSERT INTO {name} SELECT id + 2, v FROM c3")

    with pytest.raises(PluginRefusedError, match="different nodes"):
        store.run_transaction(write_both)
    assert values(store, "a1") == values(store, "b2") == {(0, 0)}


def test_routers_add_the_voters_only_to_a_write():
    config, commit = with_table("a2"), replace(WRITE, table=spanning(0))
    assert config.destset(commit) == {S1: (), S2: (FULL_RING,), S3: ()}
    with pytest.raises(Refusal, match="no table has the id -2"):
        config.destset(replace(READ, table=spanning(0)))
    with pytest.raises(Refusal, match="frozen"):
        with_table("a2", mode="frozen").destset(commit)
