"""Storage nodes are added to a running cluster of real processes."""

import json
import shutil
import subprocess
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from crescando.certificates import Authority
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.credentials import client_credentials
from crescando.cluster.nodes.launch.additions import add_storage
from crescando.cluster.nodes.launch.doctor import run_checks
from crescando.cluster.nodes.launch.run_directory import find_running, is_alive
from crescando.cluster.nodes.monitor.health import fetch_health
from crescando.common.children import python_command
from crescando.errors import CrescandoError, SpecError
from crescando.tools.cli.clusters import connected
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import PATIENCE_S, free_ports, until
from tests.scale import full_only

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Authority.create(tmp_path / "certs", cluster="crescando")


def write_file(settings="data_dir = ':memory:'"):
    lines = [
        f"# One node of each role.\n[cluster]\nreplication = 1\n{settings}",
        "[routers]\ncount = 1\n[storages]\ncount = 1  # To begin with.\n[supers]\ncount = 1",
        "[supervision]\nsuspicion_s = 60\n[network]\nhandshake_s = 60\n[addresses]",
        *(
            f"{node} = '127.0.0.1:{port}'"
            for node, port in zip(("r1", "s1", "u1"), free_ports(3), strict=True)
        ),
    ]
    Path("cluster.toml").write_text("\n".join(lines))
    return read_cluster_file("cluster.toml")


@contextmanager
def running(*options):
    assert main(["up", "-d", "--timeout", str(PATIENCE_S), *options]) == 0
    try:
        with connected(read_cluster_file("cluster.toml"), Path()) as store:
            yield store
    finally:
        assert main(["down"]) == 0


def free_address():
    return f"127.0.0.1:{free_ports(1)[0]}"


def fill(store):
    store.create_table("t", like={"id": [1]}, primary_key="id").insert({"id": range(500)}).result(PATIENCE_S)


def test_one_command_adds_a_node_that_running_clients_find_and_that_restarts(capsys):
    write_file("data_dir = 'data'")
    with running() as store:
        fill(store)
        assert main(["add-node", "--as", "replica", "--address", free_address()]) == 0
        assert main(["add-node", "--as", "partition", "--address", free_address()]) == 0
        assert main(["contract", "s1"]) == 0

        assert store.table("t").count() == 500
        assert main(["status", "--wait"]) == 0
        pids = find_running().nodes.values()
    assert not any(map(is_alive, pids))
    assert "# To begin with." in Path("cluster.toml").read_text()
    with running() as store:
        assert store.table("t").count() == 500
        capsys.readouterr()
        main(["status", "--json"])
        assert json.loads(capsys.readouterr().out)["replication"] == 2


def findings():
    checks = run_checks(read_cluster_file("cluster.toml"), client="admin")
    return "\n".join(each.text for each in checks if each.what == "cluster")


def holders():
    return {path.parts[1] for path in Path().glob("data/*/generation-*/**/*.rows")}


@full_only
def test_added_replicas_are_kept_and_missed_when_a_host_is_absent():
    write_file("data_dir = 'data'")
    with running() as store:
        fill(store)
        for _ in range(2):
            assert main(["add-node", "--as", "replica", "--address", free_address()]) == 0
    assert "3 storage processes, 1 supervisors, replication factor 3" in findings()
    assert "not replicated" not in findings()

    with running("--without", "s1") as store:
        assert store.table("t").count() == 500
        assert main(["status"]) == 1
        assert "as few as 2 of 3 replicas" in findings()
    assert holders() == {"s1", "s2", "s3"}
    assert "only 2 of 3 replicas" in findings()

    with running() as store:
        assert main(["status", "--wait"]) == 0
        assert (
            sum(len(store.cluster.read_replica(*each, "t")) for each in store.cluster.replicas("t")) == 1500
        )
    path = Path("cluster.toml")
    text = (
        path.read_text().replace("replication = 1", "replication = 2").replace("standby = 2", "standby = 1")
    )
    path.write_text(text.replace("count = 1  #", "count = 2  #"))
    assert "each row has 2 replicas instead of 3" in findings()


def test_a_node_stops_when_its_directory_is_replaced():
    write_file("data_dir = 'data'\nrestart = false")
    with running() as store:
        fill(store)
        pid = find_running().nodes["s1"]
        Path("data/s1").rename("data/old")
        shutil.copytree("data/old", "data/s1")
        before = {path: path.read_bytes() for path in Path("data/s1").rglob("*") if path.is_file()}
        handle = store.table("t").insert({"id": 500})
        until(lambda: not is_alive(pid), "the node has stopped")
        with pytest.raises(CrescandoError):
            handle.result(0.5)
        assert "removed, renamed, replaced" in Path(".crescando/crescando/s1.log").read_text()
        with suppress(CrescandoError):  # The write may still lack an outcome.
            store.close(0.1)
    assert {path: path.read_bytes() for path in Path("data/s1").rglob("*") if path.is_file()} == before


@full_only
def test_the_launcher_leaves_a_node_that_was_added_by_hand_alone():
    file = write_file()
    with running() as store:
        add_storage(file, free_address())
        with subprocess.Popen(python_command("crescando", "up", "--node", "s2")) as node:
            try:
                until(lambda: store.cluster.status().standbys, "the node has joined")
                assert node.poll() is None
                assert "s2" not in find_running().nodes
            finally:
                node.kill()


def test_a_node_is_found_although_only_its_own_file_lists_it():
    before = write_file()
    shutil.copy("cluster.toml", "other.toml")
    file, _ = add_storage(read_cluster_file("other.toml"), free_address())
    credentials = client_credentials("certs", "admin")
    with running() as store:
        fill(store)
        with subprocess.Popen(python_command("crescando", "up", "-f", "other.toml", "--node", "s2")) as node:
            try:
                until(lambda: store.cluster.status().standbys, "the node has joined")
                store.cluster.replace("s1").result(PATIENCE_S)

                assert store.table("t").count() == 500
                assert fetch_health(file, credentials).is_healthy
                moved = replace(file, entries=(*before.entries, replace(file.entry("s2"), port=1)))
                for outdated in (before, moved):
                    health = fetch_health(outdated, credentials)
                    assert health.is_healthy
                    assert [each.entry for each in health.nodes] == list(file.entries)
            finally:
                node.kill()


@pytest.mark.parametrize("address", ["nowhere", "127.0.0.1:99999", "taken", "a\n[b]:1"])
def test_a_bad_address_leaves_the_file_unchanged(address):
    file, text = write_file(), Path("cluster.toml").read_text()
    with pytest.raises(SpecError, match="s2 cannot be added"):
        add_storage(file, file.entry("r1").address if address == "taken" else address)

    assert Path("cluster.toml").read_text() == text
    assert {each.name for each in Path().iterdir()} == {"certs", "cluster.toml"}
