"""Run the previous release's clients against a cluster, and compare their records with what it stores."""

import os
import signal
import subprocess
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.releases.hosts import REGIONS
from tests.releases.load_journal import Journal

POLL_S = 0.1


@contextmanager
def background(command, log, **options):
    """Run a command with its output in a file, and kill it with its children on exit."""
    with log.open("w") as output:
        streams = {"stdin": subprocess.PIPE, "stdout": output, "stderr": output}
        with subprocess.Popen(command, cwd=log.parent, process_group=0, **streams, **options) as process:
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


def await_output(is_there, process, log, timeout_s):
    """Wait for a condition that a background process brings about, and fail with its log if it ends."""
    deadline_s = time.monotonic() + timeout_s
    while not is_there():
        assert process.poll() is None, f"{log.stem} has ended:\n{log.read_text()[-4000:]}"
        assert time.monotonic() < deadline_s, f"{log.stem} makes no progress:\n{log.read_text()[-4000:]}"
        time.sleep(POLL_S)


class ScriptedLoad:
    """A script of this package that keeps a journal. Use it as a context manager."""

    script: str
    kinds: frozenset[str]

    def __init__(self, hosts, n_rows, *arguments):
        self.hosts, self.n_rows = hosts, n_rows
        script = Path(__file__).with_name(self.script)
        journal, self._log = (hosts.folder / f"{script.stem}.{suffix}" for suffix in ("jsonl", "log"))
        self.operations = Journal(journal).read
        command = hosts.old.command(script, journal, hosts.url, hosts.certificate, n_rows, *arguments)
        # Spark's workers would otherwise run the first Python on the path, which has today's release.
        spark = {"PYSPARK_PYTHON": hosts.old.python, "SPARK_LOCAL_IP": "127.0.0.1"}
        self._running = background(command, self._log, env=os.environ | spark)

    def __enter__(self):
        """Start the script, and wait until each kind of operation has succeeded once."""

        def has_begun():
            assert not self.failures()
            return self.kinds <= {each.kind for each in self.operations()}

        with ExitStack() as stack:
            self._process = stack.enter_context(self._running)
            await_output(has_begun, self._process, self._log, self.hosts.timeout_s)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error):
        self._stack.close()

    def await_progress(self):
        """Wait until an operation of each kind has started and succeeded."""
        now = time.time()

        def has_progressed():
            return self.kinds <= {x.kind for x in self.operations() if x.started > now and not x.error}

        await_output(has_progressed, self._process, self._log, self.hosts.timeout_s)

    def finish(self):
        """Let the current operations end, and stop."""
        self._process.stdin.close()
        assert self._process.wait(self.hosts.timeout_s) == 0, self._log.read_text()[-4000:]

    def failures(self):
        return [each for each in self.operations() if each.error]

    def failures_outside(self, started, ended):
        """Return the failed operations that an outage of the whole cluster does not explain."""
        return [
            each
            for each in self.failures()
            if each.ended < started or each.started > ended or each.error.startswith("AssertionError")
        ]

    def _numbers(self, kind):
        """Return the operations of a kind that were acknowledged, and those whose outcome is open."""
        operations = [each for each in self.operations() if each.kind == kind]
        return {x.number for x in operations if not x.error}, {x.number for x in operations if x.error}


class PythonLoad(ScriptedLoad):
    """Increments in a table of `n_rows`, inserts, transactions, reads and DDL; see `load_client`."""

    name = "Python"
    script = "load_client.py"
    kinds = frozenset({"increment", "insert", "transaction", "read", "ddl"})

    def __init__(self, hosts, n_rows=1_000):
        super().__init__(hosts, n_rows, *(REGIONS if hosts.has_regions else ()))

    def check_writes(self, installation):
        """Assert that each acknowledged write is stored once, as a client of an installation sees it."""
        totals, counters, orders, transfers, accounts = self.hosts.sql(
            installation,
            "SELECT count(*), sum(id) FROM items",
            "SELECT id, n FROM items WHERE n <> 0",
            "SELECT number FROM orders",
            "SELECT number FROM transfers",
            "SELECT balance FROM accounts ORDER BY id",
        )
        assert totals == [(self.n_rows, self.n_rows * (self.n_rows - 1) // 2)]
        acknowledged, failed = (
            Counter(number * 1_000_003 % self.n_rows for number in numbers)
            for numbers in self._numbers("increment")
        )
        stored = Counter(dict(counters))
        assert not acknowledged - stored, f"lost increments: {acknowledged - stored}"
        assert stored - acknowledged <= failed, f"repeated increments: {stored - acknowledged}"
        for kind, rows in (("insert", orders), ("transaction", transfers)):
            acknowledged, failed = self._numbers(kind)
            stored = {number for (number,) in rows}
            assert len(stored) == len(rows), f"stored twice by {kind}"
            assert not acknowledged - stored, f"lost by {kind}: {acknowledged - stored}"
            assert stored - acknowledged <= failed, f"never sent by {kind}: {stored - acknowledged}"
        source, *others = (balance for (balance,) in accounts)
        assert -source == sum(others) == len(transfers)


class SparkLoad(ScriptedLoad):
    """Repeated loads of `n_rows` each; see `load_spark`."""

    name = "Spark"
    script = "load_spark.py"
    kinds = frozenset({"load"})

    def check_writes(self, installation):
        """Assert that each acknowledged load is stored completely, and no load in part."""
        [rows] = self.hosts.sql(installation, "SELECT batch, count(*) FROM batches GROUP BY batch")
        acknowledged, failed = self._numbers("load")
        assert acknowledged <= {batch for batch, _ in rows} <= acknowledged | failed
        assert {count for _, count in rows} == {self.n_rows}
