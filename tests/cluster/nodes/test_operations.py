"""What an operator sees of a cluster of real processes: status, logs and HTTP endpoints."""

import json
import os
import re
import signal
import socket
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from crescando.certificates import Authority
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.launch.run_directory import RUN_ROOT, find_running
from crescando.tools.cli.clusters import connected
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import PATIENCE_S, free_ports, until
from tests.cluster.nodes.scraping import get, scrape
from tests.scale import full_only

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Authority.create(tmp_path / "certs", cluster="crescando")


@contextmanager
def cluster(routers, storages, settings="data_dir = ':memory:'"):
    """Yield the file of a running cluster, and a list that receives its log lines after `down`."""
    nodes = [*(f"r{i + 1}" for i in range(routers)), *(f"s{i + 1}" for i in range(storages)), "u1"]
    ports = iter(free_ports(2 * len(nodes)))
    lines = [
        f"[cluster]\nreplication = 2\n{settings}",
        f"[routers]\ncount = {routers}\n[storages]\ncount = {storages}\n[supers]\ncount = 1",
        # A busy machine must not cause real failures.
        "[supervision]\nsuspicion_s = 60\n[network]\nhandshake_s = 60\n[consensus]\nremoval_s = 120",
        "[addresses]",
        *(f"{node} = '127.0.0.1:{next(ports)}'" for node in nodes),
        "[monitoring]\nenabled = true",
        *(f"ports.{node} = {next(ports)}" for node in nodes),
    ]
    Path("cluster.toml").write_text("\n".join(lines))
    logged = []
    assert main(["up", "-d", "--timeout", str(PATIENCE_S)]) == 0
    with ExitStack() as stack:
        try:
            # Opened now, because `down` deletes the empty ones.
            logs = [stack.enter_context((RUN_ROOT / "crescando" / f"{x}.log").open()) for x in nodes]
            yield read_cluster_file("cluster.toml"), logged
        finally:
            assert main(["down"]) == 0
        logged += [line for log in logs for line in log]


@pytest.mark.parametrize("settings", ["data_dir = ':memory:'", ""], ids=["diskless", "durable"])
@full_only
def test_a_healthy_cluster_logs_nothing_from_up_to_down(settings):
    with cluster(3, 2, settings) as (file, logged):
        with connected(file, Path()) as store:
            store.create_table("t", like={"key": [1]}, primary_key="key").insert([{"key": 1}]).result(
                PATIENCE_S
            )
        until(lambda: main(["status"]) == 0, "the cluster is healthy")
        ports = {seat.node: seat.monitoring[1] for seat in file.entries}
        until(lambda: all(get(port, "/readyz")[0] == 200 for port in ports.values()), "all are ready")
        assert {get(port, "/healthz") for port in ports.values()} == {(200, "ok\n")}
        until(lambda: scrape(ports["s2"])["rows"] == {"s2": 1}, "s2 exports its row")
        until(lambda: sum("cluster_moves" in scrape(x) for x in ports.values()) == 1, "one leader")

    # On an overloaded machine, a report of a peer that takes over 20 s to start is correct.
    assert [line for line in logged if not re.search("is waiting|is starting without", line)] == []


def test_a_removed_node_leaves_the_cluster_healthy_and_real_trouble_is_reported(capsys):
    def status():
        capsys.readouterr()
        code = main(["status", "--json"])
        report = json.loads(capsys.readouterr().out)
        assert code == (not report["is_well"])
        return report

    def hints():
        return {problem["kind"]: problem["hint"] for problem in status()["problems"]}

    with cluster(1, 3, "restart = false\ndata_dir = ':memory:'") as (file, logged):
        with connected(file, Path()) as store:
            table = store.create_table("t", like={"key": [1]}, primary_key="key")
            table.insert([{"key": key} for key in range(2000)]).result(PATIENCE_S)
            assert main(["contract", "s3"]) == 0
            assert main(["remove", "s3"]) == 0
            until(lambda: "s3" not in find_running().nodes, "s3 has exited")

            until(lambda: status()["is_well"], lambda: str(status()))
            until(lambda: main(["doctor"]) == 0, lambda: capsys.readouterr().out)
            assert [node["node"] for node in status()["nodes"] if node["is_removed"]] == ["s3"]
            rows = table.select().to_arrow()
            assert sorted(rows["key"].to_pylist()) == list(range(2000))

        with socket.create_connection(("127.0.0.1", file.entry("s1").port), PATIENCE_S) as scraper:
            scraper.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            scraper.recv(1)
        os.kill(find_running().nodes["s2"], signal.SIGKILL)
        until(lambda: list(hints()) == ["under_replicated"], lambda: str(status()))
        os.kill(find_running().nodes["r1"], signal.SIGKILL)
        until(lambda: "recover --from-storages" in hints().get("no_router_majority", ""), "no majority")
        port = file.entry("s1").monitoring[1]
        until(lambda: get(port, "/readyz")[0] == 503, "s1 is not ready")
        assert get(port, "/healthz")[0] == 200

    assert any("WARNING" in line and "received HTTP" in line for line in logged)


def test_logs_have_times_and_outlive_the_cluster():
    with cluster(1, 2, "") as (file, _):
        host, port = file.entry("r1").address.rsplit(":", 1)
        with socket.create_connection((host, int(port))) as probe:
            probe.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")  # A health check on the wrong port.
            until(lambda: (RUN_ROOT / "crescando" / "r1.log").stat().st_size, "the router has logged it")
        os.kill(find_running().nodes["s1"], signal.SIGKILL)
        until(lambda: "s1 exited" in (RUN_ROOT / "crescando" / "launcher.log").read_text(), "s1 has exited")

    for name, words in ("r1", "r1: WARNING"), ("launcher", "s1 exited"):
        written = (RUN_ROOT / "crescando" / f"{name}.log").read_text()
        assert re.search(rf"(?m)^\d{{4}}-\d\d-\d\d \d\d:\d\d:[\d,]+ {words}", written)
