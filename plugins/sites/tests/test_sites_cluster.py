"""Real processes over TLS in two sites, one of which is killed under load and then returns."""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack

import pytest

from crescando.errors import CrescandoError
from crescando.testing.acceptance import check_flights, check_schema, launched

# East has most of the routers and supers, so west cannot remove it by any vote.
SITES = {"east": ["r1", "r2", "s1", "u1", "u2"], "west": ["r3", "s2", "u3"]}
SETTINGS = f"""
[cluster]
data_dir = ":memory:"
replication = 2
consensus = "sites"
placement = "sites"
restart = false
[routers]
count = 3
[storages]
count = 2
[supers]
count = 3
[consensus]
election_s = 3.0
[supervision]
suspicion_s = 20.0
[options.consensus.sites]
east = {SITES["east"]}
west = {SITES["west"]}
[options.placement]
sites = ["east", "west"]
[labels]
s1 = {{ site = "east" }}
s2 = {{ site = "west" }}
"""


def start(folder, *words):
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
    command = [sys.executable, "-m", "crescando", *words]
    return subprocess.Popen(
        command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def run(folder, *words):
    with start(folder, *words) as process:
        return process.communicate(timeout=120)[0]


def wait_until(condition):
    deadline_s = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.2)


@pytest.mark.skipif(not os.environ.get("CRESCANDO_TEST_FULL"), reason="starts eight processes")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("lost", SITES)
def test_no_acknowledged_write_is_lost_with_a_site(tmp_path, lost):
    with launched(tmp_path, SETTINGS) as store:
        check_schema(store)
        flights = check_flights(store)
        before = flights.select(order_by="id").rows()
        acknowledged, unknown, stop = [], [], threading.Event()

        def write():
            while not stop.is_set():
                key = 10_000 + len(acknowledged) + len(unknown)
                row = dict(zip(names, (key, *before[key % len(before)][1:]), strict=True))
                try:
                    flights.insert({name: [value] for name, value in row.items()}).result()
                    acknowledged.append(key)
                except CrescandoError:
                    unknown.append(key)
                    time.sleep(0.2)

        names = [column.name for column in flights.schema.columns]
        pids = {node: reply.pid for node, reply in store.cluster.described().items()}
        writer = threading.Thread(target=write, daemon=True)
        writer.start()
        try:
            wait_until(lambda: len(acknowledged) >= 100)
            for node in SITES[lost]:
                os.kill(pids[node], signal.SIGKILL)
            wait_until(lambda: f"declare-lost {lost}" in run(tmp_path, "status"))
            n_before = len(acknowledged)
            assert "there is no site 'north'" in run(tmp_path, "consensus", "declare-lost", "north")
            assert len(acknowledged) == n_before
            assert "accepted" in run(tmp_path, "consensus", "declare-lost", lost)
            wait_until(lambda: len(acknowledged) >= n_before + 100)
        finally:
            stop.set()
        writer.join(180)
        after = flights.select(order_by="id").rows()
        assert after[: len(before)] == before
        assert set(acknowledged) <= {row[0] for row in after[len(before) :]} <= {*acknowledged, *unknown}
        assert flights.count(isolation="snapshot") == len(after)
        status = json.loads(run(tmp_path, "status", "--json"))
        assert status["problems"][0]["message"].startswith("SITE LOST")
        print(
            f"{lost}: {n_before} writes before the loss, {len(acknowledged)} in all, {len(unknown)} unknown"
        )
        with ExitStack() as stack:
            for roles in ("r", "su"):
                nodes = [start(tmp_path, "up", "--node", x) for x in SITES[lost] if x[0] in roles]
                for node in nodes:
                    stack.enter_context(node)
                    stack.callback(node.kill)
                for node in nodes:
                    assert any("takes part" in line for line in node.stdout)
            assert ": healthy" in run(tmp_path, "status", "--wait", "60")
            assert flights.select(order_by="id").rows() == after
