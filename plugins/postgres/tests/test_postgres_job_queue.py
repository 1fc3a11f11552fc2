"""Four workers on two servers take jobs with SKIP LOCKED, while the leader or a server fails."""

import os
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import pairwise

import pytest
from postgres_killable import serving

from tests.cluster.nodes.clusters import PATIENCE_S, until
from tests.composition.durability.torture import Site
from tests.scale import quick_cases, scaled

psycopg = pytest.importorskip("psycopg")

N_JOBS = scaled(200, 5_000)

TAKE = "SELECT id FROM jobs WHERE NOT done ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"


class Queue:
    """The workers, and what they have seen. Each waits once in the middle of a job, for the failure."""

    def __init__(self):
        self.runs, self.finished_s, self.errors = [], [], []
        self.held = {}
        """By server, the jobs that its workers held at the failure."""
        self.is_due, self.has_failed = threading.Barrier(5, timeout=PATIENCE_S), threading.Event()

    def work(self, server, url):
        has_paused = False
        with psycopg.connect(url, autocommit=True) as connection:
            while connection.execute("SELECT 1 FROM jobs WHERE NOT done LIMIT 1").fetchone():
                try:
                    with connection.transaction():
                        if (job := connection.execute(TAKE).fetchone()) is None:
                            time.sleep(0.01)
                            continue
                        self.runs.append(job[0])
                        if len(self.runs) > N_JOBS // 3 and not has_paused:
                            has_paused = True
                            self.held.setdefault(server, set()).add(job[0])
                            self.is_due.wait()
                            assert self.has_failed.wait(PATIENCE_S)
                        connection.execute("UPDATE jobs SET done = true, n = n + 1 WHERE id = %s", job)
                    self.finished_s.append(time.monotonic())
                except psycopg.Error as error:
                    self.errors.append((server, error.sqlstate))
                    if connection.broken:
                        return


def leader_of(site):
    with site.connect() as store:
        store.sql("SELECT count(*) FROM jobs")  # A client learns the leader when it joins.
        return site.running.nodes[store._dispatcher.backend.core.multicast.lead.node]


@quick_cases("kill server")
@pytest.mark.parametrize("failure", ["none", "kill leader", "kill server", "pause server"])
def test_each_job_runs_once(tmp_path, monkeypatch, failure):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    monkeypatch.delenv("CRESCANDO_PASSWORD", raising=False)
    site = Site(tmp_path, 1, routers=3 if failure == "kill leader" else 1, storages=1, supers=1)
    settings = site.file.path.read_text().replace("suspicion_s = 20.0", "").replace("checkpoint_s = 0.05", "")
    site.file.path.write_text(settings)
    target = "--db", f"crescando://{site.file.entries[0].address}", "--tls", tmp_path / "certs"
    queue = Queue()
    with site.up(), ThreadPoolExecutor(4) as pool, ExitStack() as stack:
        servers = [stack.enter_context(serving(*target, "--client=admin")) for _ in range(2)]
        admin = stack.enter_context(psycopg.connect(servers[0].url, autocommit=True))
        admin.execute("CREATE TABLE jobs (id int PRIMARY KEY, done bool DEFAULT false, n int DEFAULT 0)")
        admin.execute(f"INSERT INTO jobs (id) SELECT generate_series(1, {N_JOBS})")
        pid = leader_of(site) if failure == "kill leader" else servers[1].process.pid
        workers = [pool.submit(queue.work, n % 2, servers[n % 2].url) for n in range(4)]
        queue.is_due.wait()
        if failure != "none":
            os.kill(pid, signal.SIGSTOP if failure == "pause server" else signal.SIGKILL)
        queue.has_failed.set()
        if failure == "pause server":
            # Its workers resume once the others have taken their jobs, and must then fail to commit.
            until(lambda: all(queue.runs.count(x) == 2 for x in queue.held[1]), "its jobs run again")
            os.kill(pid, signal.SIGCONT)
        for number, each in enumerate(workers):
            with suppress(psycopg.OperationalError if failure == "kill server" and number % 2 else ()):
                each.result(10 * PATIENCE_S)
        committed = admin.execute("SELECT n, count(*) FROM jobs GROUP BY n").fetchall()

    assert committed == [(1, N_JOBS)]
    repeated = {job: n for job, n in Counter(queue.runs).items() if n > 1}
    assert repeated == (dict.fromkeys(queue.held[1], 2) if failure.endswith("server") else {})
    assert {server for server, _ in queue.errors} == ({1} if failure.endswith("server") else set())
    longest_s = max(later - earlier for earlier, later in pairwise(sorted(queue.finished_s)))
    print(
        f"{failure}: {N_JOBS} jobs, repeated {len(repeated)}, longest gap {longest_s:.2f} s, {queue.errors}"
    )
