"""SIGKILL during migrations: each leaves the old schema with its rows or the new one, and nothing else."""

import os
import random
import signal
import threading
import time
from collections import Counter
from contextlib import suppress
from functools import partial

import pytest
from postgres_killable import serving

from crescando.testing.checks import migrations
from tests.cluster.nodes.clusters import until
from tests.composition.durability.torture import Site
from tests.scale import full_only, scaled

psycopg = pytest.importorskip("psycopg")

APP = "shop"


class Migrator:
    """Runs migrations, and remembers what the store has promised."""

    def __init__(self, seed):
        self.rng, self.outcomes = random.Random(seed), Counter()
        self.acknowledged = self.submitted = 0
        self._took_s = {}
        self._interrupted, self._target = "", 0

    def check(self, server):
        """Return the violations of the store's state."""
        catalog = server.catalog()
        with psycopg.connect(server.url, autocommit=True) as connection:
            connection.execute(migrations.HISTORY)
            n = migrations.version(APP, connection.execute)
            tables = migrations.observed(APP, catalog.tables, connection.execute)
        found = migrations.broken_migration(APP, n, tables, self.acknowledged, self.submitted)
        if self._interrupted:
            self.outcomes[self._interrupted, "new" if n == self._target else "old"] += 1
        self.acknowledged = self.submitted = n
        return found + migrations.leftovers(catalog)

    def interrupt(self, server, pid):
        """Complete a migration, and kill a process during the next; in two of three cases during COMMIT."""
        with suppress(psycopg.OperationalError), psycopg.connect(server.url, autocommit=True) as connection:
            timer = None
            try:
                connection.execute("CREATE TEMPORARY TABLE scratch AS SELECT 1 AS one")
                self._run(connection, migrations.migration(APP, self.acknowledged + 1))
                self._target = self.acknowledged + 1
                statements = migrations.migration(APP, self._target)
                at = self.rng.choice((-1, -1, self.rng.randrange(1, len(statements))))
                self._run(connection, statements[:at])
                self._interrupted = "COMMIT" if statements[at] == "COMMIT" else "statement"
                delay_s = self.rng.uniform(0, 1.2) * self._took_s.get(statements[at].split()[0], 0)
                timer = threading.Timer(delay_s, os.kill, (pid, signal.SIGKILL))
                timer.start()
                self._run(connection, statements[at:])
            finally:
                assert timer is not None, "a statement failed before the kill"
                timer.join()

    def _run(self, connection, statements):
        for statement in statements:
            start_s = time.monotonic()
            self.submitted += statement == "COMMIT"
            connection.execute(statement)
            self.acknowledged = self.submitted
            self._took_s[statement.split()[0]] = time.monotonic() - start_s


@pytest.fixture(autouse=True)
def environment(monkeypatch):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    monkeypatch.delenv("CRESCANDO_PASSWORD", raising=False)


def kill_served_directory(path, n_kills, plant=""):
    """Return the first violations."""
    migrator = Migrator(seed=1)
    for left in reversed(range(n_kills + 1)):
        with serving("--db", path, plant=plant) as server:
            if violations := migrator.check(server):
                return violations
            if left:
                migrator.interrupt(server, server.process.pid)
    print(migrator.outcomes)
    return []


def test_server_of_a_directory_is_killed(tmp_path):
    assert kill_served_directory(tmp_path, scaled(3, 150)) == []


@full_only
@pytest.mark.parametrize(
    ("plant", "symptom"),
    [("writes_logged_later", "atomicity"), ("nothing_abandoned", "leftover")],
)
def test_a_planted_bug_is_found(tmp_path, plant, symptom):
    assert any(each.startswith(symptom) for each in kill_served_directory(tmp_path, 40, plant))


@full_only
def test_server_and_storage_processes_of_a_cluster_are_killed(tmp_path):
    site, migrator = Site(tmp_path, routers=1, storages=3, supers=1, action="replace"), Migrator(seed=2)
    site.file.path.write_text(site.file.path.read_text().replace("suspicion_s = 20.0", "suspicion_s = 3.0"))
    target = ("--db", f"crescando://{site.file.entries[0].address}", "--tls", tmp_path / "certs")
    with site.up(), site.connect() as store, serving(*target, "--client=admin") as witness:

        def is_repaired(before):
            config = store._dispatcher.backend.config.layout().result()[1]
            return config.storages != before and not (config.failed or config.changes or config.pending)

        assert migrator.check(witness) == []
        for n in range(50):
            with serving(*target, "--client=admin") as server:
                if n % 5:
                    migrator.interrupt(server, server.process.pid)
                else:
                    before = store._dispatcher.backend.config.layout().result()[1].storages
                    migrator.interrupt(server, site.running.nodes[f"s{n % 3 + 1}"])
                    until(partial(is_repaired, before), site.output)
                until(lambda: not migrations.leftovers(witness.catalog()), "nothing is left over")
                assert migrator.check(witness) == []
    print(migrator.outcomes)
