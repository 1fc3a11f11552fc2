"""Observes and holds the scans that skip the log."""

import threading
import time
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from crescando.composition import readers
from crescando.composition.backend.driver import ClientDriver
from crescando.engine.scan.programs.batches import advance
from tests.compute.compiled import using

WAIT_S = 20

TABLES = (
    "CREATE TABLE depots (id int PRIMARY KEY, region int)",
    "CREATE TABLE stock (id int PRIMARY KEY, depot int, taken int)",
    "CREATE TABLE shipments (id int PRIMARY KEY, units int)",
    "INSERT INTO depots VALUES (0, 0), (1, 0)",
    "INSERT INTO stock VALUES (0, 0, 0), (1, 1, 0), (2, 0, 0)",
    "INSERT INTO shipments VALUES (0, 0), (1, 0)",
)
SHIP = (
    "UPDATE stock SET taken = taken + 1 WHERE id = 1",
    "UPDATE shipments SET units = units + 1 WHERE id = 0",
)

# Each value of each query is the number of shipments.
QUERIES = {
    "read": "SELECT sum(taken), max(taken) FROM stock WHERE depot >= 0",
    "join": "SELECT sum(taken), max(taken) FROM stock JOIN depots d ON d.id = depot WHERE region >= 0",
    "cut": "SELECT min(n), max(n) FROM (SELECT sum(taken) AS n FROM stock "
    "UNION ALL SELECT sum(units) FROM shipments) u",
}


def replace_advance(monkeypatch, function):
    """Replace `advance` for these scans only, and not for those from the log."""
    monkeypatch.setattr(readers, "batches", SimpleNamespace(advance=function))


class Scans:
    """Counts the reads that are answered without the log. While `is_held`, none makes progress."""

    def __init__(self, monkeypatch):
        self.n_answered, self.is_held, self.has_held = 0, False, threading.Event()
        outcome = readers._outcome

        def held(executions, *arguments):
            if not self.is_held:
                return advance(executions, *arguments)
            if threading.current_thread().name.startswith("crescando-scan-reader"):
                self.has_held.set()
            return time.sleep(0.001)

        def counted(*arguments):
            self.n_answered += 1
            return outcome(*arguments)

        replace_advance(monkeypatch, held)
        monkeypatch.setattr(readers, "_outcome", counted)

    def warm(self, run):
        """Repeat a query until it skips the log."""
        before = self.n_answered
        assert any(run() and self.n_answered > before for _ in range(50))

    def hold(self, pool, run):
        """Start a query in another thread, and return its future once it has its snapshot."""
        for _ in range(50):  # Background work can send a single one to the log.
            self.is_held = True
            self.has_held.clear()
            future = pool.submit(run)
            while not (self.has_held.wait(0.01) or future.done()):
                pass
            if not future.done():
                return future
        raise AssertionError("the query takes the log")


@pytest.fixture
def scans(monkeypatch):
    """A `Scans`, with the compiled kernels in use."""
    with using("numba"):
        observer = Scans(monkeypatch)
        yield observer
        observer.is_held = False


def through_the_log():
    """Return a patch, also usable as a decorator, under which all scans take the log."""
    return patch.object(ClientDriver, "scan_now", lambda *_: None)
