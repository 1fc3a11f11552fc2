"""Kill an embedded store and a whole cluster under load; nothing acknowledged is lost or applied twice.

Each write batch adds three rows to a table without a key and increments every counter. Each load adds
`LOAD_ROWS` rows. So a lost, repeated or partial write shows in a count.

Further parts check backups during DDL (`torture_backups`) and late or absent volumes (`torture_volumes`).
"""

import argparse
import contextlib
import logging
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import crescando
from crescando import agg
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.launch.run_directory import RUN_ROOT, find_running, is_alive
from crescando.errors import CrescandoError
from crescando.spec import ClusterSpec, Durability
from tests.cluster.nodes.clusters import PATIENCE_S, listens, until, write_cluster
from tests.composition.durability import torture_backups, torture_volumes
from tests.composition.durability.sample import stage

ROOT = Path(__file__).parents[3]
COUNTERS, LOAD_ROWS, N_IN_FLIGHT = 16, 500, 8


def create(store):
    rows = {"k": list(range(COUNTERS)), "n": [0] * COUNTERS}
    store.create_table("counters", like=rows, primary_key="k").insert(rows).result()
    for name in ("events", "loaded"):
        store.create_table(name, like={"k": [1], "write": [1]}, partition_key="k")


def verify(store, folder):
    """Check the store against the acknowledgements, and return how many there are."""
    found = {
        name: dict(store.table(name).aggregate(group_by="write", n=agg.count()).rows())
        for name in ("events", "loaded")
    }
    assert set(found["events"].values()) <= {3}, "a transaction is partial or repeated"
    assert set(found["loaded"].values()) <= {LOAD_ROWS}, "a load is partial or repeated"
    assert store.table("counters").select("n").column("n") == [len(found["events"])] * COUNTERS
    lines = acknowledgements(folder)
    assert [(name, write) for name, write in lines if int(write) not in found[name]] == [], "writes are lost"
    return len(lines)


def acknowledgements(folder):
    path = folder / "acknowledged"
    return [line.split() for line in path.read_text().splitlines()] if path.exists() else []


def write_batch(store, write):
    with store.write_batch() as block:
        block.table("events").insert([(write + n, write) for n in range(3)])
        block.table("counters").update(None, "n = n + 1")
    block.handle.stable()
    return write


def work(store, folder, rng, *, moves):
    """Write until the store or this process dies."""
    move, deadline = None, time.monotonic() + PATIENCE_S
    with (folder / "acknowledged").open("a", buffering=1) as log, ThreadPoolExecutor(N_IN_FLIGHT) as pool:
        while time.monotonic() < deadline:
            writes = [rng.getrandbits(60) for _ in range(N_IN_FLIGHT)]
            for write in pool.map(partial(write_batch, store), writes):
                log.write(f"events {write}\n")
            if rng.random() < 0.3:
                load = store.begin_load("loaded", job=str(write))
                load.commit([stage(store, load, 0, [(write + n, write) for n in range(LOAD_ROWS)])])
                log.write(f"loaded {write}\n")
            if moves and (move is None or move.done()):
                move = store.cluster.rebalance("storage/s1", at=rng.getrandbits(64))


def interrupted(data):
    """Return what the files show to have been in progress."""
    found = ["kills"]
    for pattern, activity in (("generation-*", "in recovery"), ("log-*", "in a checkpoint")):
        parents = [path.parent for path in data.rglob(pattern)]
        if len(set(parents)) < len(parents):
            found.append(activity)
    return found


def child(folder, seed):
    rng = random.Random(seed)
    storages = rng.choice((1, 3))
    durability = Durability(rng.choice(("fsync", "os")), checkpoint_s=rng.choice((0.01, 30)))
    spec = ClusterSpec(storages=storages, replication=rng.randint(1, min(2, storages)), durability=durability)
    store = crescando.open(folder / "db", spec=spec, timeout_s=PATIENCE_S)
    verify(store, folder)
    work(store, folder, rng, moves=storages > 1)


def await_generation(data, is_over):
    """Return as soon as a recovery creates a generation."""
    before, deadline = set(os.listdir(data)), time.monotonic() + PATIENCE_S
    while set(os.listdir(data)) - {"store.lock"} <= before and not is_over() and time.monotonic() < deadline:
        time.sleep(0.001)


def kill_embedded(folder, kills, seed=1):
    rng, seen = random.Random(seed), Counter()
    with crescando.open(folder / "db") as store:
        create(store)
    for kill in range(kills):
        n = len(acknowledgements(folder))
        command = [sys.executable, "-m", __spec__.name, "--child", folder, "--seed", str(rng.getrandbits(60))]
        with subprocess.Popen(command, cwd=ROOT) as process:
            try:
                if kill % 4 == 1:
                    await_generation(folder / "db", process.poll)
                    time.sleep(rng.uniform(0, 0.02))
                else:
                    until(lambda n=n: process.poll() or len(acknowledgements(folder)) > n, "it writes")
                    time.sleep(rng.uniform(0, 0.6))
            finally:
                process.kill()
        assert process.returncode == -signal.SIGKILL, "the store failed by itself"
        seen.update(interrupted(folder / "db"))
    with crescando.open(folder / "db") as store:
        return {**seen, "acknowledged": verify(store, folder)}


class Site:
    """A cluster with ``data_dir`` under ``crescando up``."""

    def __init__(self, folder, replication=2, **counts):
        path = write_cluster(
            folder, data_dir="data", more="[supervision]\nsuspicion_s = 20.0\n", **counts
        ).path
        lines = [x for x in path.read_text().splitlines() if not x.startswith("replication")]
        lines += ["[durability]", "checkpoint_s = 0.05"]
        path.write_text("\n".join([lines[0], f"replication = {replication}", *lines[1:]]))
        self.folder, self.file = folder, read_cluster_file(path)

    @property
    def running(self):
        return find_running(folder=self.folder / RUN_ROOT)

    @contextlib.contextmanager
    def up(self, wait=True):
        """Start the cluster; leaving the block kills the launcher and every node."""
        environment = os.environ | {"CRESCANDO_KERNELS": "numpy", "PYTHONPATH": str(ROOT)}
        with (self.folder / "output").open("w") as output:
            self.launcher = subprocess.Popen(
                [sys.executable, "-m", "crescando", "up"],
                cwd=self.folder,
                env=environment,
                stdout=output,
                stderr=output,
            )
        try:
            if wait:
                until(lambda: self.launcher.poll() or "is ready" in self.output(), self.output)
                assert self.launcher.poll() is None, self.output()
            yield
        finally:
            running = self.running
            pids = list(running.nodes.values()) if running else []
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self.launcher.kill()
            self.launcher.wait()
            until(
                lambda: not any(map(is_alive, pids)) and not any(listens(x.port) for x in self.file.entries),
                "all nodes have ended",
            )

    def output(self):
        return (self.folder / "output").read_text()

    def connect(self):
        url = f"crescando://{self.file.entries[0].address}"
        return crescando.connect(
            url, tls=self.folder / "certs", client="admin", connect_s=PATIENCE_S, timeout_s=PATIENCE_S
        )


def kill_cluster(folder, kills, seed=1, routers=3):
    rng, seen, site = random.Random(seed), Counter(), Site(folder, routers=routers, storages=3, supers=1)

    def write(store, seed):
        with contextlib.suppress(CrescandoError):
            work(store, folder, random.Random(seed), moves=True)

    def abandon(store):
        with contextlib.suppress(CrescandoError):  # The writes in flight have lost their cluster.
            store.close(0.1)

    for kill in range(kills):
        if kill % 4 == 1:
            with site.up(wait=False):
                await_generation(folder / "data" / "s1", site.launcher.poll)
                time.sleep(rng.uniform(0, 0.5))
        else:
            with contextlib.ExitStack() as stack, site.up():
                store = site.connect()
                stack.callback(abandon, store)
                if not kill:
                    create(store)
                n = verify(store, folder)
                writer = threading.Thread(target=write, args=(store, rng.getrandbits(60)), daemon=True)
                writer.start()
                until(lambda n=n: len(acknowledgements(folder)) > n, "it writes")
                time.sleep(rng.uniform(0.3, 2))
            writer.join(PATIENCE_S)
        seen.update(interrupted(folder / "data"))
    with site.up(), site.connect() as store:
        return {**seen, "acknowledged": verify(store, folder)}


def backups_during_ddl(folder, backups, seed=1):
    return torture_backups.run(folder, backups, seed, Site(folder, routers=1, storages=3, supers=1))


def late_volumes(_folder, rounds, seed=1):
    torture_volumes.run(rounds, seed)  # It prints its own figures.


PARTS = {
    "embedded": (kill_embedded, 100, "kills of an embedded store"),
    "cluster": (kill_cluster, 20, "kills of a whole cluster"),
    "backups": (backups_during_ddl, 300, "backups during DDL"),
    "volumes": (late_volumes, 10, "restarts with a late volume or an absent host"),
}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for name, (_, count, what) in PARTS.items():
        parser.add_argument(f"--{name}", type=int, default=count, metavar="N", help=f"{what} ({count})")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="the parts to run (all)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--child", type=Path, help=argparse.SUPPRESS)
    parsed = parser.parse_args()
    logging.getLogger("crescando").setLevel(logging.ERROR)
    if parsed.child:
        child(parsed.child, parsed.seed)
    else:
        for name in parsed.only:
            if count := getattr(parsed, name):
                with tempfile.TemporaryDirectory() as scratch:
                    if figures := PARTS[name][0](Path(scratch), count, parsed.seed):
                        print(name, figures, flush=True)
