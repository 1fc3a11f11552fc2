"""Restart a cluster with a volume that is late or a host that is absent; no acknowledged write is lost.

Before the power cut of each round, one storage node may be killed, so that another holds the only copy of
the later writes. Once every volume is back, each acknowledged write must be served, or be in files that
``status`` reports as set aside.
"""

import argparse
import logging
import os
import random
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import crescando
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.credentials import client_credentials
from crescando.cluster.nodes.monitor.health import fetch_health
from tests.cluster.nodes.clusters import PATIENCE_S, until, write_cluster

ROOT = Path(__file__).parents[3]
BATCH = 20


class Hosts:
    """A durable cluster whose nodes are started one by one; leaving the block kills them."""

    def __init__(self, folder, storages, replication, routers=1, supers=1):
        more = "[supervision]\nsuspicion_s = 30.0\n"
        path = write_cluster(
            folder, routers=routers, storages=storages, supers=supers, data_dir="data", more=more
        ).path
        lines = [x for x in path.read_text().splitlines() if not x.startswith("replication")]
        lines[1:1] = [f"replication = {replication}"]
        path.write_text("\n".join(lines))
        self.folder, self.data, self.file = folder, folder / "data", read_cluster_file(path)
        self.running, self.acknowledged = {}, set()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self, *nodes, without=()):
        """Start nodes, by default all; return the output of one that exits, or None when all are ready."""
        nodes = nodes or [seat.node for seat in self.file.entries if seat.node not in without]
        environment = os.environ | {"CRESCANDO_KERNELS": "numpy", "PYTHONPATH": str(ROOT)}
        for node in nodes:
            command = [sys.executable, "-m", "crescando", "up", "--node", node]
            # One node's option is enough.
            command += [f"--without={','.join(without)}"] if without and node == nodes[0] else []
            with (self.folder / f"{node}.log").open("w") as log:
                self.running[node] = subprocess.Popen(
                    command, cwd=self.folder, env=environment, stdout=log, stderr=log
                )

        def exited():
            return [self.output(node) for node in nodes if self.running[node].poll() is not None]

        until(
            lambda: exited() or all("takes part" in self.output(node) for node in nodes),
            lambda: "".join(map(self.output, nodes)),
        )
        return next(iter(exited()), None)

    def output(self, node):
        return (self.folder / f"{node}.log").read_text()

    def kill(self, *nodes):
        processes = [self.running.pop(node) for node in nodes or list(self.running)]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()

    def connect(self):
        routers = [x.address for x in self.file.entries if x.role == "router" and x.node in self.running]
        url, certificates = f"crescando://{','.join(routers)}", self.file.certificates
        return crescando.connect(
            url, tls=certificates, client="admin", connect_s=PATIENCE_S, timeout_s=PATIENCE_S
        )

    def health(self):
        return fetch_health(self.file, client_credentials(self.file.certificates, "admin"))

    def write(self):
        first = len(self.acknowledged)
        keys = list(range(first, first + BATCH))
        with self.connect() as store:
            if not first:
                store.create_table("writes", like={"k": [1]}, primary_key="k")
            store.table("writes").insert({"k": keys}).result()
        self.acknowledged.update(keys)

    def served(self):
        with self.connect() as store:
            return keys_of(store)

    def verify(self):
        """Check every acknowledged write, and return those that exist only in files that were set aside."""
        missing, kept = self.acknowledged - self.served(), set()
        for node in self.health().nodes:
            for path in filter(Path.is_dir, map(Path, node.set_aside)):
                assert str(path) in self.output(node.entry.node), "the log does not report the files"
                with (
                    tempfile.TemporaryDirectory() as copy,
                    crescando.open(shutil.copytree(path, Path(copy, "db")), timeout_s=PATIENCE_S) as store,
                ):
                    kept |= keys_of(store)
        assert missing <= kept, f"writes are lost: {sorted(missing - kept)}"
        return missing


def keys_of(store):
    return set(store.table("writes").select().column("k")) if "writes" in store.tables() else set()


def torture(hosts, rounds, rng, seen):
    storages = [seat.node for seat in hosts.file.entries if seat.role == "storage"]
    volume = hosts.folder / "volume"
    refusal = hosts.start()
    assert refusal is None, refusal
    for _ in range(rounds):
        away, stale = rng.sample(storages, 2)
        is_late, has_stale = rng.random() < 0.5, rng.random() < 0.7
        hosts.write()
        if has_stale:
            hosts.kill(stale)
            hosts.write()
        hosts.kill()

        (hosts.data / away).rename(volume)
        refusal = hosts.start(without=() if is_late else (away,))
        seen["late volumes" if is_late else "absent hosts"] += 1
        if refusal is None:
            hosts.write()
        else:
            assert has_stale, refusal
            assert ("mount " if is_late else "do not cover every key range") in refusal, refusal
            seen["refusals"] += 1

        rejoins = refusal is None and not is_late and rng.random() < 0.5
        if not rejoins:
            hosts.kill()
        shutil.rmtree(hosts.data / away, ignore_errors=True)
        volume.rename(hosts.data / away)
        if rejoins:
            refusal = hosts.start(away)
            assert refusal is None, refusal
            seen["rejoins"] += 1
            hosts.verify()
            hosts.kill()
        refusal = hosts.start()
        assert refusal is None, refusal
        missing = hosts.verify()
    seen["acknowledged"] += len(hosts.acknowledged)
    seen["only in files set aside"] += len(missing)


def run(rounds: int, seed: int) -> None:
    """Run the rounds, half with two storage nodes and half with three, and print what happened."""
    rng, seen = random.Random(seed), Counter()
    for storages, share in ((2, rounds - rounds // 2), (3, rounds // 2)):
        if share:
            with tempfile.TemporaryDirectory() as scratch, Hosts(Path(scratch), storages, 2) as hosts:
                torture(hosts, share, rng, seen)
    print("volumes", dict(seen), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1)
    parsed = parser.parse_args()
    logging.getLogger("crescando").setLevel(logging.ERROR)
    run(parsed.rounds, parsed.seed)
