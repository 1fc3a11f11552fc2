"""The HTTP endpoints of an embedded store, and their settings in the cluster file."""

import re
import socket
import sys
from pathlib import Path

import pytest

import crescando
from crescando.certificates import Authority
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.monitor.endpoints import MonitoringServer
from crescando.errors import ClosedError, DeadlineError, SpecError
from crescando.spec import ClusterSpec, HealingPolicy
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import PATIENCE_S, until
from tests.cluster.nodes.scraping import get, scrape

GUIDE = Path(__file__).parents[3] / "docs" / "reference" / "monitoring.md"


def serve(store):
    host, _, port = store.cluster.serve_metrics(0).rpartition(":")
    assert host == "http://127.0.0.1"
    return int(port)


def test_endpoints_follow_a_store_through_failures():
    spec = ClusterSpec(routers=1, storages=2, supers=1, replication=2, healing=HealingPolicy(action="wait"))
    with crescando.open(spec=spec, timeout_s=PATIENCE_S) as store:
        port = serve(store)
        table = store.create_table("t", like={"key": [1]}, primary_key="key")
        table.insert([{"key": key} for key in range(50)]).result()
        until(lambda: scrape(port)["rows"] == {"s1": 50, "s2": 50}, "both replicas hold the rows")
        until(lambda: scrape(port)["scan_seconds_total"]["s1"] > 0, "the cycle is timed")

        metrics = scrape(port)
        assert metrics["router_is_leader"] == {"r1": 1}
        assert (metrics["cluster_min_replicas"], metrics["cluster_tables"]) == ({None: 2}, {None: 1})
        assert metrics["operations_total"]["s1"] >= metrics["scan_cycles_total"]["s1"] > 0
        assert metrics["memory_limit_bytes"]["s1"] > metrics["data_bytes"]["s1"] > 0
        section = GUIDE.read_text(encoding="utf-8").partition("## Metrics")[2]
        documented = re.findall(r"\w+", " ".join(re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)))
        documented.remove("backup_age_seconds")  # There has been no backup.
        only_on_nodes = ("node_", "disk_", "link_", "certificate_", "cluster_faulty_node")
        assert set(metrics) == {"build_info", *(x for x in documented if not x.startswith(only_on_nodes))}
        assert get(port, "/metrics", Accept="application/openmetrics-text")[1].endswith("# EOF\n")
        assert get(port, "/other")[0] == 404

        store.cluster.kill("storage/s1")
        until(lambda: scrape(port)["cluster_under_replicated_ranges"] == {None: 2}, "s1 has failed")
        assert scrape(port)["up"] == {"r1": 1, "s1": 0, "s2": 1, "u1": 1}
        assert get(port, "/healthz") == get(port, "/readyz?probe=1") == (200, "ok\n")

        store.cluster.kill("storage/s2")
        until(lambda: scrape(port)["cluster_unavailable_ranges"] == {None: 2}, "s2 has failed")
        assert get(port, "/healthz")[0] == get(port, "/readyz")[0] == 503
        store.cluster.start_storage(timeout_s=PATIENCE_S)
        assert get(port, "/healthz")[0] == 200
        assert get(port, "/readyz") == (503, "a key range has no available replica\n")
        store.close(0.5)
    with pytest.raises(ClosedError):
        serve(store)


def test_a_stalled_event_loop_fails_every_endpoint():
    def stalled():
        raise DeadlineError("stalled")

    for path in ("/metrics", "/healthz", "/readyz"):
        assert MonitoringServer(stalled, lambda: "").respond(path, "")[::2] == (503, b"stalled\n")


def test_failed_attempts_to_serve_can_be_retried(monkeypatch):
    with crescando.open() as store, socket.create_server(("127.0.0.1", 0)) as taken:
        for port in (-1, 70_000, "9400", True):
            with pytest.raises(SpecError, match="port must be an integer"):
                store.cluster.serve_metrics(port)
        with pytest.raises(SpecError, match="host must be an address"):
            store.cluster.serve_metrics(0, host="")
        with pytest.raises(SpecError, match="choose another host or port"):
            store.cluster.serve_metrics(taken.getsockname()[1])
        with monkeypatch.context() as patch:
            patch.setitem(sys.modules, "prometheus_client", None)
            with pytest.raises(SpecError, match="pip install prometheus-client"):
                serve(store)
        assert get(serve(store), "/healthz")[0] == 200
        with pytest.raises(SpecError, match="already served"):
            serve(store)


def read(folder, settings):
    (folder / "cluster.toml").write_text(f"[monitoring]\n{settings}")
    return read_cluster_file(folder / "cluster.toml")


def test_monitoring_is_opt_in_and_binds_loopback(tmp_path):
    assert {seat.monitoring for seat in read(tmp_path, "").entries} == {None}
    file = read(tmp_path, "enabled = true\nports = { s2 = 9100 }\n[storages]\nhost = 'db.example'")
    assert [file.entry(x).monitoring for x in ("s1", "s2")] == [("127.0.0.1", 9421), ("127.0.0.1", 9100)]


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("port_offset = 100", "not enabled"),
        ("enabled = true\nport_offset = 20", "7421 of r1 is already used by s1"),
        ("enabled = true\nport_offset = 60000", "not between 1 and 65535"),
        ("enabled = true\nports = { s1 = 9401 }", "already used by r1"),
        ("enabled = true\nports = { s9 = 9000 }", "no key 's9'"),
        ("enabled = true\nports = 9000", "must be a table"),
        ("enabled = true\nhost = ''", "must not be empty"),
    ],
)
def test_invalid_settings_are_rejected(tmp_path, settings, message):
    with pytest.raises(SpecError, match=message):
        read(tmp_path, settings)


def test_the_alert_rules_use_documented_metrics():
    docs = Path(__file__).parents[3] / "docs"
    used = set(re.findall(r"\bcrescando_(\w+)", (docs / "examples/alerts.yml").read_text()))

    assert len(used) > 10
    assert used <= set(re.findall(r"`(\w+)`", (docs / "reference/monitoring.md").read_text()))


def test_a_backup_through_a_url_sets_the_age_of_the_last_backup(tmp_path):
    Authority.create(certs := tmp_path / "certs").issue("client/app")
    with crescando.open() as store:
        store.sql("CREATE TABLE t AS SELECT 1 AS n")
        url, port = store.serve("127.0.0.1:0", tls=certs), serve(store)
        assert "backup_age_seconds" not in scrape(port)
        assert main(["backup", str(tmp_path / "backups"), "--db", url, "--tls", str(certs)]) == 0
        until(lambda: "backup_age_seconds" in scrape(port), "the backup is noted")
        assert 0 <= scrape(port)["backup_age_seconds"]["s1"] < PATIENCE_S
