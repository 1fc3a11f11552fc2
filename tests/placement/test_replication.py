"""The number of replicas changes while the store runs."""

import shutil

import pytest

import crescando
from crescando.errors import SpecError
from tests.placement import shop


def filled(*path, **options):
    store = crescando.open(*path, timeout_s=120, **options)
    if "t" not in store.tables():
        store.create_table("t", like={"id": [1]}, primary_key="id").insert({"id": range(1_000)}).result()
    return store


def n_stored(store):
    return sum(shop.counted(store, "rows").values())


def test_a_plan_says_whether_a_node_adds_a_replica_or_a_partition():
    with filled(storages=2, replication=2) as store:
        store.cluster.start_storage()
        replica, partition = (store.cluster.plan("expand", replication=each) for each in (3, None))

        assert replica.effect == "adds read capacity: 3 replicas instead of 2"
        assert (replica.rows, replica.deletes) == (1_000, ())
        assert (
            "adds room for rows: the average process holds 67% of the partitioned tables instead of 100%"
            in str(partition)
        )
        assert store.cluster.plan("replicate", replication=1).effect.startswith("removes read capacity")


def test_replicas_are_added_and_removed():
    with filled(storages=3, replication=1) as store:
        for replication in (3, 2, 1):
            store.cluster.replicate(replication).result(60)
            shop.until(lambda wanted=1_000 * replication: n_stored(store) == wanted)

            assert store.cluster.status().replication == replication
            assert store.table("t").count() == 1_000


@pytest.mark.parametrize("replication", [0, -1, 3, "2", True, None, 1 << 70])
def test_an_impossible_count_is_refused(replication):
    with filled(storages=2, replication=1) as store, pytest.raises(SpecError, match="replication must be"):
        store.cluster.replicate(replication).result(60)


def test_the_count_survives_restarts_until_the_setting_changes(tmp_path):
    with filled(tmp_path, storages=3, replication=1) as store:
        store.cluster.replicate(3).result(60)
    for setting, expected in ((1, 3), (1, 3), (2, 2), (1, 1)):
        with filled(tmp_path, storages=3, replication=setting) as store:
            assert store.cluster.status().replication == expected
            assert n_stored(store) == 1_000 * expected


def test_added_replicas_survive_restarts_with_the_first_settings(tmp_path):
    with filled(tmp_path) as store:
        for replication in (2, 3):
            store.cluster.expand(store.cluster.start_storage(), replication=replication).result(60)
    for _ in range(2):
        with filled(tmp_path) as store:
            assert (store.cluster.status().replication, n_stored(store)) == (3, 3_000)
    with filled(tmp_path) as store:
        store.cluster.contract("s1", replication=1).result(60)
    with filled(tmp_path) as store:
        assert (len(store.cluster.status().ring), n_stored(store)) == (1, 1_000)


def test_the_count_survives_another_number_of_processes(tmp_path):
    with filled(tmp_path, storages=3, replication=1) as store:
        store.cluster.replicate(2).result(60)
    for storages in (4, 2):
        with filled(tmp_path, storages=storages, replication=1) as store:
            assert (len(store.cluster.status().ring), n_stored(store)) == (storages, 2_000)


def test_a_lagging_replica_gets_the_rows_that_a_lost_one_has_sent_to_another(tmp_path):
    db, folder = tmp_path / "db", tmp_path / "db" / "generation-000001"
    with filled(db, storages=2, replication=2) as store:
        store.cluster.checkpoint()
        shutil.copytree(folder / "s1.1", tmp_path / "lagging")
        store.table("t").insert({"id": range(1_000, 1_100)}).result()
        store.cluster.expand(store.cluster.start_storage(), replication=3).result(60)
    for name in ("s1.1", "s2.1"):
        shutil.rmtree(folder / name)
    (tmp_path / "lagging").rename(folder / "s1.1")
    with filled(db, storages=2, replication=2) as store:
        assert list(shop.counted(store, "rows").values()) == [1_100] * 3
