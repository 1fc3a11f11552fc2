"""The server's readiness, metrics, dashboard and log of outages."""

import json
import os
import signal
import time
from contextlib import closing
from dataclasses import replace
from http.client import HTTPConnection

import pytest
from crescando_postgres import ServerThread
from crescando_postgres.activity import monitor
from crescando_postgres.follow import status
from postgres_socket import wait_until

import crescando
from benchmarks.peers.processes import free_ports
from crescando.certificates import Authority
from crescando.cluster import service_monitor
from crescando.testing.acceptance import launched

psycopg = pytest.importorskip("psycopg")
pytest.importorskip("prometheus_client")

BEHIND = status.Status("shop", "following", 2.5, 4096, (1 << 32) + 255, None, 7, 9)


def get(url, path):
    with closing(HTTPConnection(url.removeprefix("http://"), timeout=30)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode().strip()


def view(url):
    wait_until(lambda: json.loads(get(url, "/state.json")[1])["view"])
    return json.loads(get(url, "/state.json")[1])["view"]


def test_a_follower_appears_everywhere_but_its_problem_only_in_sql(fresh_server, monkeypatch):
    blocked = replace(BEHIND, state="blocked", problem="secret")
    monkeypatch.setitem(status.running, lambda: blocked, fresh_server.store)
    url = fresh_server.server.serve_metrics(0)
    with psycopg.connect(fresh_server.conninfo) as connection:
        rows = connection.execute("SELECT * FROM crescando_followers").fetchall()
        metrics, page = get(url, "/metrics")[1], view(fresh_server.server.serve_dashboard(0))
    assert rows == [("shop", "blocked", 2.5, 4096, "1/FF", "secret", 7, 9)]
    assert set(metrics.splitlines()) >= {
        'crescando_follower_lag_seconds{publication="shop"} 2.5',
        'crescando_follower_state{publication="shop",state="blocked"} 1.0',
        'crescando_postgres_connections{state="idle in transaction"} 1.0',
        'crescando_postgres_statements_total{database="crescando"} 2.0',
        'crescando_up{node="s1",role="storage"} 1.0',
    }
    assert (page["totals"]["Lag of shop"], page["is_healthy"]) == (2.5e6, False)
    assert "secret" not in metrics + str(page)
    assert get(url, "/readyz") == (200, "ok")
    with psycopg.connect(fresh_server.read_only_conninfo) as reader:
        assert "secret" not in reader.execute("SELECT * FROM crescando_followers").fetchone()
    fresh_server.close()
    with pytest.raises(ConnectionError):
        get(url, "/readyz")


def test_a_stalled_server_is_not_alive(fresh_server, monkeypatch):
    url = fresh_server.server.serve_metrics(0)
    monkeypatch.setattr(monitor, "STALL_S", 0)
    assert get(url, "/healthz") == (503, "the server is not responding")


def joined(store):
    """Wait for a new session to join, which can take longer than two of the shortened samples."""
    wait_until(lambda: store._dispatcher.backend._is_connected)
    return store


def test_an_outage_and_its_end_are_logged_once(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(service_monitor, "SAMPLE_S", 0.1)
    Authority.create(certs := tmp_path / "certs")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with (
        crescando.open(tmp_path / "db") as host,
        crescando.connect(host.serve(address, tls=certs), tls=certs) as store,
        ServerThread(joined(store)) as running,
        psycopg.connect(running.conninfo, autocommit=True) as connection,
    ):
        url = running.server.serve_metrics(0)
        assert view(running.server.serve_dashboard(0))["is_healthy"]
        assert get(url, "/readyz") == (200, "ok")
        host.close()
        wait_until(lambda: get(url, "/readyz")[0] == 503)
        assert get(url, "/healthz") == (200, "ok")
        assert connection.execute("SELECT state FROM pg_stat_activity").fetchall() == [("active",)]
        with crescando.open(tmp_path / "db") as restarted:
            restarted.serve(address, tls=certs)
            wait_until(lambda: get(url, "/readyz")[0] == 200)
            time.sleep(0.3)
            began, ended = (x.getMessage() for x in caplog.records if x.name == service_monitor.__name__)
            running.close()
            store.close()
    assert began.startswith("the store is unavailable: ")
    assert ended.startswith("the store is available again after ")


@pytest.mark.full
def test_only_the_loss_of_the_last_replica_is_an_outage(tmp_path, monkeypatch):
    monkeypatch.setattr(service_monitor, "SAMPLE_S", 0.2)
    settings = (
        "[cluster]\nreplication = 2\n[routers]\ncount = 1\n[storages]\ncount = 2\n[supers]\ncount = 1\n"
    )
    with launched(tmp_path, settings) as store, ServerThread(store) as running:
        url, page = running.server.serve_metrics(0), running.server.serve_dashboard(0)
        nodes = store.cluster.described()
        wait_until(lambda: view(page)["is_healthy"])
        os.kill(nodes["s1"].pid, signal.SIGKILL)
        wait_until(lambda: "s1 (not responding)" in str(view(page)["warnings"]))
        assert get(url, "/readyz") == (200, "ok")
        os.kill(nodes["s2"].pid, signal.SIGKILL)
        wait_until(lambda: "DATA UNAVAILABLE" in get(url, "/readyz")[1])
