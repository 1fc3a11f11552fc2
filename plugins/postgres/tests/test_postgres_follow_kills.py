"""SIGKILL of the follower, its store and its source, while the source is written and the follower is read.

The seed fixes the writes, the victims and the delays, but not the scheduling of the processes.
"""

import os
import random
import re
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from postgres_killable import serving
from postgres_source_workloads import Pgbench, RandomWrites, raw_rows

from tests.cluster.nodes.clusters import PATIENCE_S, until
from tests.composition.durability.torture import Site
from tests.scale import full_only, scaled

psycopg = pytest.importorskip("psycopg")

RETRIED = {None, "40001"}
"""The SQLSTATEs of a lost connection and of a lost snapshot."""

SCHEDULED = {
    60: "ALTER TABLE summary ADD added integer DEFAULT 7",
    90: "CREATE TABLE later (id integer PRIMARY KEY); INSERT INTO later SELECT generate_series(1, 1000)",
    120: "UPDATE bulk SET id = -id",
    # 72 MB, which is above the store's limit for one commit.
    150: "INSERT INTO bulk (n, padding) SELECT n, repeat(md5(n::text), 250) FROM generate_series(1, 9000) n",
    170: "TRUNCATE bulk",
    185: "TRUNCATE parted",
    200: "ALTER TABLE later ADD added text; UPDATE later SET added = id WHERE id < 500",
}


class Directory:
    """The command with an embedded store, which dies with the follower."""

    victims = "follower", "source"

    def __init__(self, source, folder, plant=""):
        self.source, self.server, self.log = source, None, folder / "follower.log"
        self._target, self._plant, self._follower = ["--db", folder / "db"], plant, ExitStack()

    @contextmanager
    def running(self):
        try:
            self.kill_follower()
            yield
        finally:
            self._follower.close()
            print(self.log.read_text())

    def kill_follower(self):
        self.server = None
        self._follower.close()
        arguments = *self._target, "--follow", self.source.url, "--publication=everything"
        self.server = self._follower.enter_context(serving(*arguments, plant=self._plant, log=self.log))

    def kill_source(self):
        self.source.kill()
        self.source.restart()


class Cluster(Directory):
    """Three storage processes with two replicas of each row. The follower outlives their failures."""

    victims = "follower", "source", "storage", "cluster"

    def __init__(self, source, folder):
        self._site = Site(folder, routers=1, storages=3, supers=1, action="replace")
        path = self._site.file.path
        settings = path.read_text().replace("suspicion_s = 20.0", "suspicion_s = 3.0")
        path.write_text(settings.replace("checkpoint_s = 0.05", "checkpoint_s = 2.0"))
        super().__init__(source, folder)
        url = f"crescando://{self._site.file.entries[0].address}"
        self._target = ["--db", url, "--tls", folder / "certs", "--client=admin"]
        self._nodes, self._rng = ExitStack(), random.Random(1)

    @contextmanager
    def running(self):
        with self._nodes:
            self.kill_cluster()
            with super().running():
                yield

    def kill_cluster(self):
        self._nodes.close()
        self._nodes.enter_context(self._site.up())

    def kill_storage(self):
        with self._site.connect() as store:

            def is_repaired():
                config = store._dispatcher.backend.config.layout().result()[1]
                return config.storages != before and not (config.failed or config.changes or config.pending)

            before = store._dispatcher.backend.config.layout().result()[1].storages
            os.kill(self._site.running.nodes[f"s{self._rng.randint(1, 3)}"], signal.SIGKILL)
            until(is_repaired, self._site.output)


class Soak:
    """One run. A violation raises AssertionError."""

    def __init__(self, system, workload, seed):
        self._system, self._source, self._workload = system, system.source, workload
        self._rng, self._tasks = random.Random(seed), []
        self.version, self.counts = -1, Counter()

    def run(self, n_kills, n_during_copy):
        victims = self._system.victims
        self._source.execute("CREATE PUBLICATION everything FOR ALL TABLES WITH (publish_via_partition_root)")
        with ExitStack() as writing:
            writing.enter_context(self._repeating(self._workload.write))
            with self._system.running(), self._repeating(self._read):
                for n in range(n_during_copy):
                    self._await_copy()
                    self._kill(victims[n % len(victims)], within_s=0.02 * n)
                for n in range(n_kills - n_during_copy):
                    # The other kills hit recovery, reconnection or the backlog.
                    if n % 3 != 2:
                        self._await_version(self.version + 1)
                        self._await_version(self.version + 1)
                    self._kill(self._rng.choice(victims) if n >= len(victims) else victims[n], within_s=0.7)
                self._await_version(self._source_version() + 1)
                writing.close()
                self._compare()
        print(f"{self.version} transactions, {dict(self.counts)}")
        # A retry or a new copy would conceal an error in applying changes. Only a truncated partition,
        # which the source does not publish, needs a copy.
        assert not re.findall(r"Traceback|copied again: (?!public.parted\n).*", self._system.log.read_text())
        assert not n_during_copy or any("first copy" in each for each in self.counts)

    @contextmanager
    def _repeating(self, work):
        stop = threading.Event()

        def repeat():
            while not stop.wait(0.05):
                try:
                    work(stop)
                except psycopg.OperationalError as error:
                    if error.sqlstate not in RETRIED:
                        raise

        with ThreadPoolExecutor(1) as pool:
            self._tasks.append(task := pool.submit(repeat))
            try:
                yield
            finally:
                stop.set()
        task.result()

    def _read(self, stop):
        if not (server := self._system.server):
            return
        with psycopg.connect(server.url, autocommit=True) as connection:
            while not stop.wait(0.05):
                try:
                    version, is_consistent = self._workload.observe(connection)
                except (psycopg.errors.CannotConnectNow, psycopg.errors.StatementCompletionUnknown) as error:
                    if "first copy" in str(error):
                        assert self.version < 0, "a complete copy is refused again"
                    elif not self.counts["cluster"]:  # Only its outage explains the error.
                        raise
                    connection.rollback()
                    continue
                assert is_consistent, f"the source never had the state read at transaction {version}"
                assert version >= self.version, f"reads went back from {self.version} to {version}"
                self.version = version
                self.counts["reads"] += 1

    def _await(self, condition, what, poll_s=0.02):
        deadline_s = time.monotonic() + PATIENCE_S
        while not condition():
            for task in self._tasks:
                if task.done():
                    task.result()
            assert self._system.server.process.is_alive(), "the follower has exited"
            assert time.monotonic() < deadline_s, f"no {what} at transaction {self.version}: {self.counts}"
            time.sleep(poll_s)

    def _await_version(self, version):
        self._await(lambda: self.version >= version, "progress")

    def _await_copy(self):
        copying = "SELECT FROM pg_stat_activity WHERE query ILIKE 'COPY%' AND xact_start IS NOT NULL"
        with self._source.connect() as link:
            self._await(lambda: self.version >= 0 or link.execute(copying).rowcount, "copy", 0.005)

    def _kill(self, victim, within_s):
        time.sleep(self._rng.uniform(0, within_s))
        assert self._system.server.process.is_alive(), "the follower has exited"
        self.counts[victim if self.version >= 0 else f"{victim} during the first copy"] += 1
        getattr(self._system, f"kill_{victim}")()

    def _source_version(self):
        # TRUNCATE and ALTER TABLE can deadlock with a reader of several tables, so this reads only one.
        return self._source.execute(self._workload.VERSION)[0][0]

    def _compare(self):
        writers = "SELECT FROM pg_stat_activity WHERE backend_xid IS NOT NULL"
        with self._source.connect() as theirs:
            self._await(lambda: not theirs.execute(writers).rowcount, "end of the writes")
            self._await_version(self._source_version())
            tables = theirs.execute("SELECT schemaname || '.' || tablename FROM pg_publication_tables")
            with psycopg.connect(self._system.server.url, autocommit=True) as ours:
                for (table,) in tables.fetchall():
                    found, expected = (raw_rows(each, f"SELECT * FROM {table}") for each in (ours, theirs))
                    extra, missing = [*(found - expected)][:1], [*(expected - found)][:1]
                    assert extra == missing, f"the rows of {table} differ"
            slots = "SELECT FROM pg_replication_slots WHERE database = current_database()"
            self._await(lambda: theirs.execute(slots).rowcount == 1, "removal of the other slots")


@pytest.fixture(autouse=True)
def environment(monkeypatch):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    monkeypatch.delenv("CRESCANDO_PASSWORD", raising=False)


@full_only
def test_kills_under_pgbench(source, tmp_path):
    Soak(Directory(source, tmp_path), Pgbench(source, seed=1), seed=1).run(50, 6)


def test_kills_under_random_writes(source, tmp_path):
    soak = Soak(Directory(source, tmp_path), RandomWrites(source, 2, scaled({}, SCHEDULED)), seed=2)
    soak.run(scaled(1, 50), scaled(0, 6))
    assert soak.version > scaled(0, max(SCHEDULED))


@full_only
def test_kills_of_a_cluster_under_pgbench(source, tmp_path):
    Soak(Cluster(source, tmp_path), Pgbench(source, seed=3), seed=3).run(50, 3)


@full_only
def test_kills_of_a_cluster_under_random_writes(source, tmp_path):
    Soak(Cluster(source, tmp_path), RandomWrites(source, 4, SCHEDULED), seed=4).run(10, 3)


@full_only
@pytest.mark.parametrize(
    ("plant", "workload"),
    [("transactions_split", Pgbench), ("backlog_skipped", Pgbench), ("toast_values_lost", RandomWrites)],
)
def test_a_planted_bug_is_found(source, tmp_path, plant, workload):
    with pytest.raises(AssertionError, match="the source never had the state"):
        Soak(Directory(source, tmp_path, plant), workload(source, seed=5), seed=5).run(10, 0)
