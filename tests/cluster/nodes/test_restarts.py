"""Real nodes are stopped and restarted without losing rows."""

import json
import os
import socket
import subprocess
import sys
import uuid
from contextlib import contextmanager
from pathlib import Path

import pytest

import crescando
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.credentials import certificate_for, client_credentials
from crescando.cluster.nodes.launch.run_directory import find_running
from crescando.cluster.nodes.monitor.health import fetch_health
from crescando.cluster.nodes.server.lifecycle import EXIT_DATA_LOST
from crescando.tools.cli.clusters import url_of
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import PATIENCE_S, until, write_cluster
from tests.scale import full_only

pytestmark = pytest.mark.slow

KEYS = list(range(2000))
WAIT = str(PATIENCE_S)
# Only a closed port counts as a failure, however slow the machine is.
TIMING = "[supervision]\nsuspicion_s = 30.0\nping_s = 0.1\n[consensus]\nremoval_s = 30.0\n"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def cluster_file(replication, *, durable=False, routers=1, supers=1, **options):
    data_dir = "data" if durable else ":memory:"
    file = write_cluster(
        Path.cwd(), routers=routers, supers=supers, data_dir=data_dir, more=TIMING, **options
    )
    settings = f"replication = {replication}"
    file.path.write_text(file.path.read_text().replace(f"replication = {file.spec.replication}", settings))
    for seat in file.entries:
        certificate_for(file, seat)
    return read_cluster_file(file.path)


def connect(file):
    return crescando.connect(
        url_of(file), tls="certs", client="admin", connect_s=PATIENCE_S, timeout_s=PATIENCE_S
    )


def fill(file):
    with connect(file) as store:
        store.create_table("t", like={"k": KEYS}, primary_key="k").insert({"k": KEYS}).stable()


def keys(file):
    with connect(file) as store:
        return sorted(store.table("t").select().column("k"))


def health_of(file, node):
    health = fetch_health(file, client_credentials("certs", "admin"))
    return next(each for each in health.nodes if each.entry.node == node)


class Nodes(dict):
    """Nodes under ``crescando up --node``, by name."""

    def start(self, node, *flags, **environment):
        command = [sys.executable, "-m", "crescando", "up", "--node", node, *flags]
        with Path(f"{node}.log").open("w") as log:
            self[node] = subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | environment)

    def log(self, node):
        return Path(f"{node}.log").read_text()

    def expect(self, node, phrase="takes part"):
        until(lambda: self[node].poll() is not None or phrase in self.log(node), lambda: self.log(node))
        assert phrase in self.log(node)

    def stop(self, node, status=0):
        self[node].terminate()
        assert self[node].wait(PATIENCE_S) == status, self.log(node)


@contextmanager
def separate_nodes(file):
    nodes = Nodes()
    try:
        for seat in file.entries:
            nodes.start(seat.node, *["--found"] * seat.is_founding)
        for node in nodes:
            nodes.expect(node)
        fill(file)
        yield nodes
    finally:
        for process in nodes.values():
            process.kill()
            process.wait()


@pytest.mark.parametrize("durable", [False, pytest.param(True, marks=full_only)])
@full_only
def test_each_node_is_restarted_when_the_previous_one_is_ready(durable):
    file = cluster_file(3, storages=3, action="replace", durable=durable)
    with separate_nodes(file) as nodes:
        for node in ("s1", "s2", "s3"):
            nodes.stop(node)
            assert "last copy" not in nodes.log(node)
            nodes.start(node)
            nodes.expect(node)
        assert keys(file) == KEYS


@full_only
def test_readiness_and_handover_without_automatic_repair(capsys):
    file = cluster_file(2, storages=2, action="wait")
    name = uuid.uuid4().hex
    with separate_nodes(file) as nodes, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name}")
        systemd.setblocking(False)
        nodes.stop("s1")
        nodes.start("s1", NOTIFY_SOCKET=f"@{name}")
        until(
            lambda: "crescando replace" in getattr(health_of(file, "s1").described, "readiness", ""),
            "s1 is an empty standby",
        )
        assert "takes part" not in nodes.log("s1")
        with pytest.raises(BlockingIOError):
            systemd.recv(64)
        assert main(["status", "--wait", "0"]) == 1
        assert main(["restart", "--rolling", "--timeout", "0", "--exec", "false {node}"]) == 2
        assert "refusing to restart" in capsys.readouterr().err

        nodes.stop("s2")
        assert "handing it over" in nodes.log("s2")
        assert keys(file) == KEYS

        nodes.start("s2")
        with connect(file) as store:
            until(lambda: any(x.incarnation > 1 for x in store.cluster.config().standbys), "s2 has joined")
            until(lambda: len(store.cluster.config().standbys) == 1, "its predecessor is expelled")
            store.cluster.replace(file.entry("s1").process).result(PATIENCE_S)
        systemd.settimeout(PATIENCE_S)
        assert systemd.recv(64) == b"READY=1"
        assert main(["status", "--wait", WAIT]) == 0
        assert main(["restart", "--rolling", "s1", "--exec", "false {node}"]) == 2
        assert "'false s1' exited with status 1" in capsys.readouterr().err
        assert main(["restart", "--rolling", "s1", "--exec", "no-such-program {node} && true"]) == 2
        assert "--exec cannot run 'no-such-program'" in capsys.readouterr().err

        nodes.stop("s1")
        nodes["s2"].terminate()
        nodes.expect("s2", "no other storage node can take its rows")
        nodes.stop("s2", EXIT_DATA_LOST)
        assert "DATA LOST" in nodes.log("s2")


@full_only
@pytest.mark.parametrize("counts", [{"storages": 2, "standby": 1}, {"storages": 3}])
def test_all_replicas_of_a_range_are_stopped_together(counts):
    file = cluster_file(2, action="replace", **counts)
    with separate_nodes(file) as nodes:
        for node in ("s1", "s2"):
            nodes[node].terminate()
        for node in ("s1", "s2"):
            assert nodes[node].wait(PATIENCE_S) == 0, nodes.log(node)
        assert keys(file) == KEYS


@full_only
def test_last_copy_on_disk_needs_no_handover():
    file = cluster_file(1, storages=1, durable=True)
    with separate_nodes(file) as nodes:
        for node in ("s1", "u1", "r1"):
            nodes.stop(node)
        for node in nodes:
            nodes.start(node)
        for node in nodes:
            nodes.expect(node)
        assert keys(file) == KEYS


@pytest.mark.parametrize(
    ("replication", "options", "selected"),
    [
        (2, {"routers": 3, "storages": 2}, ["s1", "s2", "r1"]),
        pytest.param(1, {"storages": 2, "standby": 1}, ["s1", "s2", "s3"], marks=full_only),
        pytest.param(
            2,
            {
                "routers": 3,
                "standby_routers": 1,
                "storages": 2,
                "supers": 2,
                "action": "replace",
                "durable": True,
            },
            [],
            marks=full_only,
        ),
    ],
)
def test_rolling_restart(replication, options, selected, capsys):
    file = cluster_file(replication, **options)
    assert main(["up", "-d"]) == 0
    try:
        fill(file)
        assert main(["status", "--wait", WAIT]) == 0
        before = find_running().nodes
        capsys.readouterr()
        assert main(["restart", "--rolling", "--json", "--timeout", WAIT, *selected]) == 0
        reported = {json.loads(line)["node"] for line in capsys.readouterr().out.splitlines()}
        restarted = {node for node, pid in find_running().nodes.items() if pid != before[node]}
        assert reported == restarted == set(selected or before)
        assert keys(file) == KEYS
    finally:
        assert main(["down"]) == 0
