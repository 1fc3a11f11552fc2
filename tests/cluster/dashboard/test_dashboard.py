"""The dashboard's figures, server, commands and page."""

import json
import queue
import socket
import sys

import pytest
from msgspec.structs import replace

import crescando
from crescando.cluster.dashboard import server
from crescando.cluster.dashboard.view import view_of
from crescando.cluster.nodes.monitor.health import embedded_health
from crescando.errors import ClosedError, DeadlineError, SpecError
from crescando.roles.protocol.branches import PreparationProgress
from crescando.roles.protocol.discovery import NodeStatus, ProcessState
from crescando.spec import ClusterSpec, HealingPolicy, SuperTiming
from crescando.tools.cli import dashboard as command
from crescando.tools.cli.elastic import _format_statements
from crescando.tools.cli.main import main
from crescando.types import ProcessId
from tests.branches import held
from tests.cluster.dashboard.browser import browse
from tests.cluster.nodes.clusters import PATIENCE_S, until, write_cluster
from tests.cluster.nodes.scraping import get
from tests.scale import full_only
from tests.system import needs

MARKUP = "<img src=x onerror=alert(1)>&amp;"


def port_of(url):
    return int(url.removeprefix("http://127.0.0.1:"))


def state(url):
    return json.loads(get(port_of(url), "/state.json")[1])


def view_when(url, condition=bool):
    until(lambda: (view := state(url)["view"]) and condition(view), lambda: str(state(url)))
    return state(url)["view"]


def storage(node, incarnation=1, reason="", **counters):
    return ProcessState(
        ProcessId("storage", node, incarnation), not reason, not reason, reason, None, 0, counters
    )


def sample(now_s, *hosts):
    return embedded_health(NodeStatus("1", 1, now_s, hosts, (), b"", ()), is_durable=False)


def test_a_statement_has_the_progress_of_its_slowest_node_and_its_name_stays_a_string():
    name = "[red]\x1b[2J\n"
    hosts = [
        replace(storage(node), preparing=(PreparationProgress(b"token", name, "update", share, False),))
        for node, share in (("s1", 0.75), ("s2", 0.25))
    ]
    expected = {"table": name, "kind": "update", "share_done": 0.25, "is_waiting": False}
    assert view_of(sample(0, *hosts), None)["statements"] == [expected]
    assert _format_statements(hosts[1].preparing).split()[4:] == [
        r"[red]\x1b[2J\n",
        "update",
        "25%",
        "preparing",
    ]


@needs("chromium")
def test_the_page_shows_an_escaped_name_a_killed_node_and_stale_data(tmp_path):
    spec = ClusterSpec(
        routers=1,
        storages=2,
        supers=1,
        replication=2,
        healing=HealingPolicy(action="wait"),
        super_=SuperTiming(suspicion_s=PATIENCE_S),
    )
    with (
        crescando.open(spec=spec, timeout_s=PATIENCE_S) as store,
        browse(store.cluster.serve_dashboard(0), tmp_path) as page,
    ):
        store.cluster.start_storage(MARKUP, timeout_s=PATIENCE_S)
        page.wait("#nodes td", MARKUP)
        page.wait("#summary", "leader: r1")
        page.wait("#health", "healthy")
        assert page.texts("img, .missing, #warnings li") == []

        store.sql("CREATE TABLE held (id INT PRIMARY KEY, name TEXT)")
        with held():
            update = store.sql_nowait("UPDATE held SET name = name || id")
            page.wait("#statements div", "held: update (0% prepared)")
        update.result()
        store.sql("DROP TABLE held")
        assert "TrustedHTML" in page.evaluate("document.body.innerHTML = '<i>'")

        store.cluster.kill("storage/s2")
        page.wait("#warnings li", "Faulty nodes: s2 (stopped)")
        page.wait("#warnings li", "UNDER-REPLICATED")
        page.wait("#nodes .bad", "stopped")
        page.wait("#health", "unhealthy")
        assert page.texts("#ring .bad") == ["s2", "1 of 2"]
        assert page.texts(".missing") == ["0% to 50%: s1 (1 of 2)", "50% to 100%: s1 (1 of 2)"]

        store.cluster.start_storage("s2", timeout_s=PATIENCE_S)
        page.wait("#nodes .bad", "failed, restarted empty")

        store.close()
        page.wait("#stale", "Stale data")
        page.wait("#health", "stale")


def test_rates_are_summed_and_means_are_weighted_by_cycles():
    start = {"operations": 100, "cycles": 10, "cycle_us": 1000, "commits": 0}
    before = sample(10, storage("s1", **start), storage("s2", **start))
    after = sample(
        12,
        storage("s1", operations=400, cycles=40, cycle_us=4000, commits=8, feed_lag=7, memory_bytes=1),
        storage("s2", operations=600, cycles=20, cycle_us=6000, commits=2, feed_lag=3, memory_bytes=2),
    )
    view = view_of(after, before)
    expected = {
        "operations": 400,
        "per_scan": 20,
        "latency_us": 200,
        "commits": 5,
        "feed_lag": 7,
        "memory_bytes": 3,
    }
    assert view["totals"].items() >= expected.items()
    assert [node["latency_us"] for node in view["nodes"]] == [100, 500]


def test_queries_that_skip_the_log_share_no_scan():
    counters = {"operations": 801, "cycles": 1, "lookups": 300, "lookup_us": 600}
    counters |= {"direct_queries": 250, "direct_reads": 500, "direct_us": 10_000}
    before = sample(10, storage("s1", **dict.fromkeys(counters, 0)))
    totals = view_of(sample(11, storage("s1", **counters)), before)["totals"]
    assert (totals["per_scan"], totals["direct_latency_us"], totals["lookup_latency_us"]) == (1, 40, 2)


@pytest.mark.parametrize(
    ("now_s", "host"),
    [
        pytest.param(11, storage("s1", 2, operations=500), id="rejoined"),
        pytest.param(11, storage("s1", operations=5), id="counter reset"),
        pytest.param(10, storage("s1", operations=500), id="clock set back"),
        pytest.param(11, storage("s1"), id="engine without counters"),
    ],
)
def test_incomparable_samples_have_no_rate(now_s, host):
    totals = view_of(sample(now_s, host), sample(10, storage("s1", operations=100)))["totals"]
    assert (totals["operations"], totals["per_scan"]) == (None, None)


def test_the_reason_for_a_stop_is_not_exposed():
    view = view_of(sample(1, storage("s1", reason="bad value 'private'")), None)
    assert view["nodes"][0]["state"] == "stopped"
    assert "private" not in json.dumps(view)


def test_failed_and_stalled_samples_are_reported_as_stale(monkeypatch):
    results = queue.Queue()

    def health():
        if isinstance(result := results.get(), Exception):
            raise result
        return result

    monkeypatch.setattr(server, "STALE_S", float("inf"))
    monkeypatch.setattr(server, "HISTORY_S", 0)
    dashboard = server.Dashboard(health, 0.01)
    url = dashboard.start("127.0.0.1", 0)
    try:
        assert state(url)["view"] is None
        results.put(sample(1, storage("s1", rows=1)))
        for error, message in ((KeyError("x"), "sampling failed"), (DeadlineError("stalled"), "stalled")):
            results.put(error)
            until(lambda message=message: message in state(url)["stale"], message)
            assert state(url)["view"]["totals"]["rows"] == 1
        results.put(sample(2, storage("s1", rows=2)))
        until(lambda: not state(url)["stale"], "sampling has resumed")
        assert [each["rows"] for each in state(url)["view"]["history"]] == [2]
        monkeypatch.setattr(server, "STALE_S", 0)
        assert state(url)["stale"] == "the cluster is slow to respond"
    finally:
        dashboard.stop(0)
        results.put(sample(3))
        dashboard.stop(PATIENCE_S)


def test_the_server_needs_no_extra_or_ring_and_checks_requests(monkeypatch):
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    with (
        crescando.open(routing="broadcast", engine="kv") as store,
        socket.create_server(("127.0.0.1", 0)) as taken,
    ):
        store.create_table("t", like={"key": [1]}, primary_key="key")
        with pytest.raises(SpecError, match="choose another host or port"):
            store.cluster.serve_dashboard(taken.getsockname()[1])
        url = store.cluster.serve_dashboard(0)
        with pytest.raises(SpecError, match="already served"):
            store.cluster.serve_dashboard(0)
        view = view_when(url)
        assert (view["ring"], [each["replicas"] for each in view["ranges"]]) == ([], [["s1"]])
        for host in ("LocalHost:8000", "127.0.0.1", "[::1]:9300"):
            assert get(port_of(url), "/", Host=host)[0] == 200
        for host in ("", "[", "other.invalid", "localhost.invalid", "127.0.0.1.invalid:9300"):
            assert get(port_of(url), "/state.json", Host=host)[0] == 403
        for path in ("/server.py", "/../errors.py"):
            assert get(port_of(url), path)[0] == 404
    with pytest.raises(ClosedError):
        store.cluster.serve_dashboard(0)


def test_the_command_reports_a_cluster_that_is_down(tmp_path, monkeypatch):
    file, views = write_cluster(tmp_path, routers=1, storages=1, supers=1), []
    monkeypatch.setattr(command, "wait_for_interrupt", lambda url, _: views.append(view_when(url)))
    assert main(["dashboard", "-f", str(file.path), "--port", "0"]) == 0
    (view,) = views
    assert view["warnings"][0]["message"] == "no node is responding"
    assert (view["name"], view["leader"], view["ranges"]) == ("test", None, None)
    assert set(view["totals"].values()) == {None}


@full_only
def test_the_demo_keeps_its_dashboard_after_the_report(monkeypatch, capsys):
    views = []
    monkeypatch.setattr("crescando.tools.cli.main.QUICK_ROWS", 2000)
    monkeypatch.setattr(
        command,
        "wait_for_interrupt",
        lambda url, _: views.append(view_when(url, lambda view: view["tables"])),
    )
    # Too few operations for the demo to kill a process, which it reports as a failure.
    assert main(["demo", "--quick", "--json", "--operations", "6", "--dashboard", "0"]) == 1
    output = capsys.readouterr()
    assert json.loads(output.out)["rows"] == 2000
    assert "dashboard: http://127.0.0.1:" in output.err
    assert views[0]["tables"] == ["flights"]
