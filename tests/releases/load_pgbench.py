"""pgbench's TPC-B script on the previous release's PostgreSQL server, which is a client of the cluster."""

import os
import re
import signal
import subprocess
from contextlib import ExitStack

from tests.cluster.nodes.clusters import free_ports, listens
from tests.releases.load_journal import Operation
from tests.releases.loads import await_output, background
from tests.system import find_program

CLIENTS = 4
RATE = 20
"""Transactions per second. The limit leaves the nodes some of the machine's cores."""

PASSWORD = "a password for this test"
RUN_S_MAX = 24 * 3600


class PgbenchLoad:
    """The server and pgbench, with the interface of `ScriptedLoad`. pgbench repeats no transaction."""

    name = "pgbench"

    def __init__(self, hosts):
        self.hosts = hosts
        [self._port] = free_ports(1)
        self._url = f"postgresql://crescando@127.0.0.1:{self._port}/crescando"
        self._environment = os.environ | {"CRESCANDO_PASSWORD": PASSWORD, "PGPASSWORD": PASSWORD}
        self._log = hosts.folder / "pgbench.log"

    def __enter__(self):
        with ExitStack() as stack:
            self._start_server(stack)
            pgbench = find_program("pgbench")
            self._run(pgbench, "--initialize", "--quiet")
            limits = [f"--client={CLIENTS}", f"--rate={RATE}", f"--time={RUN_S_MAX}"]
            options = ["--no-vacuum", "--protocol=prepared", "--random-seed=1", "--log", "--verbose-errors"]
            running = background([pgbench, *limits, *options, self._url], self._log, env=self._environment)
            self._process = stack.enter_context(running)
            self.await_progress()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error):
        self._stack.close()

    def _start_server(self, stack):
        hosts, log = self.hosts, self.hosts.folder / "postgres.log"
        options = ["--db", hosts.url, "--tls", hosts.certificate, "--listen", f"127.0.0.1:{self._port}"]
        command = hosts.old.command("-P", "-m", "crescando_postgres", *options)
        server = stack.enter_context(background(command, log, env=self._environment))
        await_output(lambda: listens(self._port), server, log, hosts.timeout_s)

    def _run(self, *command):
        done = subprocess.run(
            [*command, self._url],
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=self.hosts.timeout_s,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def await_progress(self):
        """Wait until another transaction has committed. pgbench buffers its log, so this asks the server."""

        def n_committed():
            return int(self._run("psql", "-XAt", "-c", "SELECT count(*) FROM pgbench_history"))

        before = n_committed()
        await_output(lambda: n_committed() > before, self._process, self._log, self.hosts.timeout_s)

    def finish(self):
        """Let the current transactions end, and stop."""
        self._process.send_signal(signal.SIGALRM)  # This is how pgbench's own time limit expires.
        self._process.wait(self.hosts.timeout_s)

    def operations(self):
        """Return the transactions that have committed."""
        [log] = self.hosts.folder.glob("pgbench_log.*")
        operations = []
        for number, line in enumerate(log.read_text().splitlines()):
            _, _, latency_us, _, ended_s, ended_us, lag_us = line.split()
            if latency_us.isdecimal():
                # The latency counts from the scheduled start, which an earlier wait may have delayed.
                wait_s = (int(latency_us) - int(lag_us)) / 1e6
                started = int(ended_s) + int(ended_us) / 1e6 - wait_s
                operations.append(Operation("transaction", number, started, wait_s))
        return operations

    def failures(self):
        """Return pgbench's reports of failed transactions and aborted clients."""
        output = self._log.read_text()
        if self._process.returncode == 0 and "number of failed transactions: 0 " in output:
            return []
        return re.findall(r"^.*(?:error|ERROR|abort|failed).*$", output, re.MULTILINE) or [output]

    def check_writes(self, installation):
        """Assert that the history has a row for each commit, and that all balances agree with it."""
        [(n_rows, total)], *balances = self.hosts.sql(
            installation,
            "SELECT count(*), sum(delta) FROM pgbench_history",
            "SELECT sum(abalance) FROM pgbench_accounts",
            "SELECT sum(tbalance) FROM pgbench_tellers",
            "SELECT sum(bbalance) FROM pgbench_branches",
        )
        n_committed = len(self.operations())
        assert n_committed <= n_rows <= n_committed + len(self.failures())
        assert balances == [[(total,)]] * 3
