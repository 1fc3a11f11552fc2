"""A program ends normally, whatever its threads are doing in DuckDB."""

import subprocess
import sys
import traceback

import pytest

import crescando
from crescando.errors import ReadFailedError
from crescando.query.execute.analytic import database
from tests.scale import quick_cases

PROGRAM = """
from contextlib import suppress
from unittest.mock import patch
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.query.execute.analytic import query
with patch.object(query.WorkerPool, "submit", side_effect=KeyboardInterrupt), suppress(KeyboardInterrupt):
    query.run_interruptibly(print, 60, Cancellation())
"""


@pytest.mark.slow
def test_an_interrupt_before_the_thread_starts():
    assert subprocess.run([sys.executable, "-c", PROGRAM], timeout=60).returncode == 0


DAEMON = """
import sys, threading, time
import crescando
from crescando.query.execute.analytic.database import Database

def slowly(method):
    def call(self, *arguments):
        entered.set()
        time.sleep(1)
        try:
            method(self, *arguments)
        finally:
            print("left", flush=True)
    return call

entered, (name, statement) = threading.Event(), sys.argv[1:]
setattr(Database, name, slowly(getattr(Database, name)))
store = crescando.open(timeout_s=120)
store.sql("CREATE TABLE t (n int)")
threading.excepthook = lambda _: None
threading.Thread(target=store.sql, args=(statement,), daemon=True).start()
assert entered.wait(120)
"""


@quick_cases(every=2)
@pytest.mark.parametrize(
    ("method", "statement"),
    [
        ("__init__", "WITH RECURSIVE r (n) AS (SELECT n FROM t UNION SELECT n FROM r) SELECT n FROM r"),
        ("check", "CREATE VIEW v AS SELECT n, rank() OVER (ORDER BY n) FROM t"),
    ],
)
@pytest.mark.slow
def test_an_exit_waits_for_a_daemon_thread_that_is_in_duckdb(method, statement):
    command = [sys.executable, "-c", DAEMON, method, statement]
    done = subprocess.run(command, capture_output=True, text=True, timeout=180)
    assert (done.returncode, done.stdout) == (0, "left\n"), done.stderr


def test_an_error_holds_no_object_of_duckdb():
    with crescando.open(timeout_s=120) as store, store.subsession(execution="duckdb") as session:
        store.sql("CREATE TABLE t (n int)")
        store.sql("INSERT INTO t VALUES (0)")
        with pytest.raises(ReadFailedError, match="division by zero") as caught:
            session.sql("SELECT 1 / n FROM t")
    frames = [frame for frame, _ in traceback.walk_tb(caught.value.__traceback__)]
    inner = [each for each in frames if each.f_globals is vars(database)]
    assert inner
    assert not any(each.f_locals for each in inner)
