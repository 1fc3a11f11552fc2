"""Clusters that start without a host, with a late volume or with fewer storage nodes."""

import os
import shutil
import subprocess
import sys

import pytest

from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.launch.doctor import run_checks
from crescando.errors import SpecError
from tests.cluster.nodes.clusters import until
from tests.composition.durability.torture_volumes import BATCH, ROOT, Hosts
from tests.scale import full_only

pytestmark = pytest.mark.slow


@full_only
def test_cluster_starts_without_a_host_and_keeps_its_files_when_it_returns(tmp_path):
    with Hosts(tmp_path, storages=2, replication=2) as hosts:
        assert hosts.start() is None
        hosts.write()
        hosts.kill("s1")
        hosts.write()
        hosts.kill()

        assert hosts.start(without=["s2"]) is None
        assert "s2 is absent; acknowledged writes may be lost" in hosts.output("s1")
        health = hosts.health()
        assert [problem.kind for problem in health.problems] == ["under_replicated"]
        assert [node.entry.node for node in health.nodes if node.is_removed] == ["s2"]

        assert hosts.start("s2") is None
        assert hosts.verify() == set(range(BATCH, 2 * BATCH))
        kept = hosts.data / "s2" / "set-aside"
        assert str(kept) in str(hosts.health())
        assert any(str(kept) in finding.text for finding in run_checks(hosts.file, client="admin"))

        shutil.rmtree(kept)
        with pytest.raises(AssertionError, match="writes are lost"):
            hosts.verify()


def test_missing_log_prevents_a_start_only_if_the_other_replica_may_be_outdated(tmp_path):
    def delete_logs():
        for path in list((hosts.data / "s2").rglob("log-*")):
            path.unlink()

    with Hosts(tmp_path, storages=2, replication=2) as hosts:
        assert hosts.start() is None
        hosts.write()
        hosts.kill()
        delete_logs()
        assert hosts.start() is None
        assert hosts.served() == hosts.acknowledged

        hosts.kill("s1")
        hosts.write()
        hosts.kill()
        delete_logs()
        refusal = hosts.start()
        assert "this log segment is missing" in refusal
        assert "--accept-loss" in refusal


@full_only
def test_missing_key_range_is_refused_with_its_cause(tmp_path):
    with Hosts(tmp_path, storages=2, replication=1) as hosts:
        assert "no other node has stored data" in hosts.start(without=["s2"])
        hosts.kill()
        assert hosts.start() is None
        hosts.write()
        hosts.kill()
        assert "cannot start without s2: the other nodes do not cover" in hosts.start(without=["s2"])
        hosts.kill()

        original = hosts.file.path.read_text()
        lines = original.replace("count = 2", "count = 1").splitlines()
        hosts.file.path.write_text("\n".join(line for line in lines if not line.startswith("s2")))
        assert "cannot start without s2" in hosts.start("r1", "s1", "u1", without=["s2"])
        hosts.kill()

        hosts.file.path.write_text(original)
        assert hosts.start() is None
        with hosts.connect() as store:
            store.cluster.contract("storage/s2").result()
        hosts.kill()
        hosts.file.path.write_text("\n".join(line for line in lines if not line.startswith("s2")))
        assert hosts.start("r1", "s1", "u1") is None
        assert hosts.served() == hosts.acknowledged


@full_only
def test_host_with_a_node_of_each_role_is_lost_and_returns(tmp_path):
    with Hosts(tmp_path, storages=3, replication=2, routers=3, supers=2) as hosts:
        assert hosts.start() is None
        hosts.write()
        hosts.kill()
        assert hosts.start(without=["r1", "s1", "u1"]) is None
        hosts.write()
        assert hosts.health().is_healthy
        assert hosts.start("r1", "s1", "u1") is None
        with hosts.connect() as store:
            until(lambda: len(store.cluster.members()) == 3, "r1 votes again")
        hosts.write()
        assert hosts.verify() == set()


@full_only
def test_volumes_that_were_started_separately_are_not_merged(tmp_path):
    with Hosts(tmp_path, storages=2, replication=2) as hosts:
        for without in ([], ["s1"], ["s2"]):
            assert hosts.start(without=without) is None
            hosts.write()
            hosts.kill()
        assert "were started separately" in hosts.start()
        hosts.kill()
        assert hosts.start(without=["s2"]) is None
        assert hosts.start("s2") is None
        assert hosts.verify() == set(range(BATCH, 2 * BATCH))


@full_only
def test_detached_nodes_import_nothing_from_the_working_directory(tmp_path):
    hosts = Hosts(tmp_path, storages=1, replication=1, supers=2)
    (tmp_path / "crescando").mkdir()
    for stray in ("platform.py", "crescando/__init__.py"):
        (tmp_path / stray).write_text("raise SystemExit('imported from the working directory')")

    def command(*words):
        environment = os.environ | {"CRESCANDO_KERNELS": "numpy", "PYTHONPATH": str(ROOT)}
        words = [sys.executable, "-P", "-m", "crescando", *words]
        return subprocess.run(words, cwd=hosts.folder, env=environment, capture_output=True, text=True)

    try:
        done = command("up", "-d", "--without", "u1")
        assert done.returncode == 0, done.stderr
    finally:
        command("down")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("data_dir = ':memory:'\nwithout = ['s2']", "only a cluster with a data directory"),
        ("data_dir = 'd'\nwithout = ['s9']", "has no process 's9'"),
        ("data_dir = 'd'\nwithout = 's2'", "must be an array"),
        ("data_dir = 'd'\nwithout = [2]", "array of node names"),
        ("data_dir = 'd'\nwithout = ['r1', 'r2', 'r3']", r"no node of \[routers\] is left"),
    ],
)
def test_invalid_without_is_refused(tmp_path, settings, message):
    (tmp_path / "cluster.toml").write_text(f"[cluster]\n{settings}")
    with pytest.raises(SpecError, match=message):
        read_cluster_file(tmp_path / "cluster.toml")
