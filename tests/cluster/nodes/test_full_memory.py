"""Real processes that reach their memory limit stay up and keep every acknowledged row."""

import os
import subprocess
import sys

import pytest

from crescando.cluster.nodes.launch.run_directory import is_alive
from tests.cluster.nodes.clusters import until
from tests.cluster.test_memory_limit import LIMIT, accepts, count, create, fill, rows
from tests.composition.durability.torture import ROOT, Site
from tests.scale import full_only

pytestmark = pytest.mark.slow

UNDER_RLIMIT = """
import resource
import crescando

def rows(first):
    keys = list(range(first, first + 2000))
    return {"k": keys, "s": [str(key).ljust(1000) for key in keys]}

with crescando.open(timeout_s=120) as store:  # Maps the libraries, whose size depends on the host.
    store.create_table("t", like=rows(0), primary_key="k").insert(rows(0)).result()
mapped = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (mapped + 400_000_000, resource.getrlimit(resource.RLIMIT_AS)[1]))
with crescando.open(timeout_s=120) as store:
    table = store.create_table("t", like=rows(0), primary_key="k")
    try:
        for n in range(0, 400_000, 2000):
            table.insert(rows(n)).result()
    except crescando.errors.MemoryFullError as error:
        deleted = table.delete("k % 4 = 0").result().affected
        print(error.applied, n, deleted + len(table.select("k").rows()))
"""


@full_only
def test_all_replicas_of_a_full_cluster_stay_up(tmp_path):
    site = Site(tmp_path, routers=1, storages=2, supers=1)
    with site.file.path.open("a") as file:
        file.write(f"\n[storage]\nmemory_bytes = {LIMIT}\n")
    with site.up(), site.connect() as store:
        pids, table = list(site.running.nodes.values()), create(store)
        n = fill(table)
        assert count(table) == n > 700
        table.delete("k >= 300").result()
        until(lambda: accepts(table, rows(300)), "writes resume")
        assert table.select("s", order_by="k").column("s") == rows(0, 350)["s"]
        assert all(map(is_alive, pids))


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_default_store_stays_within_its_address_space():
    environment = os.environ | {"CRESCANDO_KERNELS": "numpy", "MALLOC_ARENA_MAX": "1"}
    command = [sys.executable, "-c", UNDER_RLIMIT]
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stderr
    applied, acknowledged, found = done.stdout.split()
    assert applied == "no"
    assert int(found) == int(acknowledged) > 30_000
