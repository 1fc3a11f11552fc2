"""The example pipeline, with executors and storage nodes in processes of their own, some of which die."""

import os
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from benchmarks.launched import Cluster
from examples.spark_flights import ROOT
from tests.cluster.nodes.clusters import until
from tests.scale import full_only


def children(pid):
    found = []
    with suppress(OSError):
        for listing in Path(f"/proc/{pid}/task").glob("*/children"):
            with suppress(OSError):
                found += map(int, listing.read_text().split())
    return found


def busy_executors(pid):
    """Return the executors below a process that have started a Python worker."""
    with suppress(OSError):
        if "CoarseGrainedExecutorBackend" in Path(f"/proc/{pid}/cmdline").read_text():
            return [pid] if any(map(children, children(pid))) else []
    return [executor for each in children(pid) for executor in busy_executors(each)]


@full_only
@pytest.mark.timeout(900)
@pytest.mark.skipif(sys.platform != "linux", reason="finds the executors in /proc")
def test_the_pipeline_survives_executors_and_storage_nodes():
    with closing(Cluster(storages=4, replication=3)) as cluster:
        cluster.store.cluster.set_min_replicas(1)  # Some ranges lose two of their replicas.
        command = [sys.executable, "-m", "examples.spark_flights", "--master", "local-cluster[2,1,1024]"]
        command += ["--url", cluster.url, "--tls", cluster.certificate]
        demo = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, start_new_session=True)
        killed = []

        def kill(node):
            os.kill(busy_executors(demo.pid)[0], signal.SIGKILL)
            os.kill(cluster.pids[node], signal.SIGKILL)
            killed.append(node)

        def is_staging():
            return any(each.renewals for each in cluster.store.cluster.config().loads.open)

        try:
            for line in demo.stdout:
                print(line, end="")
                if "loading" in line:
                    until(lambda: busy_executors(demo.pid), "a task runs")
                    until(is_staging, "rows are staged")
                    kill("s1")
                elif "took a snapshot" in line:
                    kill("s2")
            assert demo.wait() == 0
            assert killed == ["s1", "s2"]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(demo.pid, signal.SIGKILL)
            demo.communicate()
