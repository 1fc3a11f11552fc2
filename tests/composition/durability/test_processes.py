"""Real processes are killed, and the data comes back."""

import os
import shutil
import signal
import subprocess
import sys

import pytest

import crescando
from crescando.cluster.nodes.recovery.remote_disk import serve_file
from crescando.composition.durability.directory import locked
from crescando.roles.protocol.discovery import ReadFile
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import PATIENCE_S, until
from tests.cluster.nodes.test_recover import crash, diskless
from tests.composition.durability import shop, torture
from tests.scale import full_only, scaled

pytestmark = pytest.mark.slow

ROWS = {"k": list(range(1000))}


def test_embedded_store_is_killed(tmp_path):
    assert torture.kill_embedded(tmp_path, scaled(1, 4))["acknowledged"] > 0


@full_only
def test_whole_cluster_is_killed(tmp_path):
    assert torture.kill_cluster(tmp_path, scaled(1, 2), routers=1)["acknowledged"] > 0


def test_verifier_finds_a_lost_and_a_partial_write(tmp_path):
    with crescando.open() as store:
        torture.create(store)
        (tmp_path / "acknowledged").write_text("events 5\n")
        with pytest.raises(AssertionError, match="lost"):
            torture.verify(store, tmp_path)
        store.table("events").insert([(1, 5)]).result()
        with pytest.raises(AssertionError, match="partial"):
            torture.verify(store, tmp_path)


@pytest.mark.parametrize(("routers", "victims"), [(1, ["s1"]), (3, ["r1", "r2"])])
@full_only
def test_cluster_recovers_by_itself_from_what_replication_cannot_mask(tmp_path, routers, victims):
    site = torture.Site(tmp_path, replication=1, routers=routers, storages=1, supers=1)
    with site.up():
        with site.connect() as store:
            store.create_table("t", like=ROWS, primary_key="k").insert(ROWS).result()
        for pid in [site.running.nodes[node] for node in victims]:
            os.kill(pid, signal.SIGKILL)
        until(lambda: site.output().count("#1 takes part") == 2 * len(site.file.entries), site.output)
        with site.connect() as store:
            assert store.table("t").count() == 1000


@full_only
@pytest.mark.parametrize("is_durable", [True, False])
def test_constraints_and_counters_survive_a_cluster_recovery(tmp_path, monkeypatch, is_durable):
    counts = {"routers": 3, "storages": 2}
    site = (
        torture.Site(tmp_path, supers=1, **counts)
        if is_durable
        else diskless(tmp_path, monkeypatch, **counts)
    )
    with site.up(), site.connect() as owner:
        shop.write_unfinished(owner)
        crash(site, "r1", "r2")
        if is_durable:
            until(lambda: site.output().count("#1 takes part") == 2 * len(site.file.entries), site.output)
        else:
            assert main(["recover", "--from-storages"]) == 0
        with site.connect() as store:
            shop.check(store)


@full_only
def test_expanded_ring_and_an_emptied_node_come_back(tmp_path):
    site = torture.Site(tmp_path, routers=1, storages=2, standby=1, supers=1)
    with site.up():
        with site.connect() as store:
            store.create_table("t", like=ROWS, primary_key="k").insert(ROWS).result()
            store.cluster.expand().result()
        site.launcher.terminate()
        site.launcher.wait(PATIENCE_S)
    shutil.rmtree(tmp_path / "data" / "s1")
    with site.up(), site.connect() as store:
        replicas = store.cluster.replicas("t")
        assert {process.node for process, _ in replicas} == {"s1", "s2", "s3"}
        assert sum(len(store.cluster.read_replica(*each, "t")) for each in replicas) == 2000


def test_peers_read_only_within_a_generation(tmp_path):
    with locked(tmp_path) as disk:
        disk.write("generation-1/log", b"rows")
        disk.write("other", b"secret")
        assert serve_file(disk, ReadFile("", "generation-1/log", 1)).data == b"ows"
        for path in ("other", "generation-1/../other", str(tmp_path / "other")):
            assert serve_file(disk, ReadFile("", path, 0)).is_refused


@full_only
def test_program_that_never_closes_its_store_ends_quietly(tmp_path):
    program = """
import crescando, sys
table = crescando.open(sys.argv[1]).create_table("t", like={"k": [1]}, primary_key="k")
table.insert({"k": 1}).result()
"""
    done = subprocess.run([sys.executable, "-c", program, tmp_path], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    with crescando.open(tmp_path) as store:
        assert store.table("t").select().rows() == [(1,)]
