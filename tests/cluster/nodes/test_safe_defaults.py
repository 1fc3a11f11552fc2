"""The defaults of ``data_dir`` and ``min_replicas``, for new clusters and those that began with others."""

import json
from pathlib import Path

import pytest

import crescando
from crescando.spec import ClusterSpec
from crescando.testing.acceptance import launched
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import PATIENCE_S

SETTINGS = """
routers.count = 1
storages.count = 3
supers.count = 1
supervision.suspicion_s = 60
cluster.engine = "kv"
"""


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def min_replicas(store):
    return store.cluster.config().min_replicas


@pytest.mark.parametrize(
    ("settings", "expected"),
    [({"replication": 2}, 1), ({"replication": 3}, 2), ({"replication": 3, "min_replicas": 1}, 1)],
)
def test_embedded_store_needs_two_of_three_replicas(settings, expected):
    with crescando.open(spec=ClusterSpec(storages=3, **settings)) as store:
        assert min_replicas(store) == expected


def test_reopened_store_has_the_default_of_its_stored_replicas():
    with crescando.open("store", storages=3, replication=3) as store:
        store.cluster.replicate(2).result(PATIENCE_S)
    with crescando.open("store", storages=3, replication=3) as store:
        assert min_replicas(store) == 1


@pytest.mark.slow
def test_new_cluster_keeps_its_rows_and_min_replicas_follows_the_replicas():
    with launched(".", SETTINGS) as store:
        store.sql("CREATE TABLE t AS SELECT 7 AS id")
        assert min_replicas(store) == 2
        for replicas, expected in ((2, 1), (3, 2), (2, 1)):
            assert main(["replicate", str(replicas)]) == 0
            assert min_replicas(store) == expected
    with launched(".", SETTINGS) as store:
        assert (store.sql("SELECT * FROM t").rows(), min_replicas(store)) == ([(7,)], 1)


@pytest.mark.slow
def test_stored_min_replicas_holds_if_no_file_sets_it(capsys):
    with launched(".", SETTINGS + "cluster.min_replicas = 1\n"):
        pass
    with launched(".", SETTINGS) as store:
        assert min_replicas(store) == 1
        main(["doctor"])
        assert "1 of 3 replicas may acknowledge a write" in capsys.readouterr().out


@pytest.mark.slow
def test_running_cluster_stays_in_memory(capsys):
    path, in_memory = Path("cluster.toml"), 'cluster.data_dir = ":memory:"\n'
    with launched(".", SETTINGS + in_memory) as store:
        store.sql("CREATE TABLE t AS SELECT 7 AS id")
        source = path.read_text()
        path.write_text(source.replace(":memory:", "data"))
        assert main(["restart", "--rolling", "s1"]) == 2
        assert "the running cluster is in memory" in capsys.readouterr().err

        path.write_text(source.replace(in_memory, ""))
        assert main(["restart", "--rolling", "s1", "--json"]) == 0
        assert json.loads(capsys.readouterr().out)["node"] == "s1"
        assert store.sql("SELECT * FROM t").rows() == [(7,)]
        assert not Path("data").exists()
