"""The source, the follower and pgbench, each in processes of its own. Both servers are durable."""

import os
import re
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from typing import Any

import psycopg

from benchmarks.oltp import ON_DISK
from benchmarks.peers.databases.postgres_server import SETTINGS, PostgresServer
from benchmarks.peers.processes import HOST, Group, free_ports
from benchmarks.peers.result import PeerError
from benchmarks.reuse import no_reuse_flag

TIMEOUT_S = 180

_SEEDS = count(1)
"""With one seed, the runs that form a backlog would all update the same rows."""

_TUNED = "shared_buffers", "work_mem", "maintenance_work_mem", "max_wal_size", "jit"


@dataclass
class Source:
    """PostgreSQL with a publication of all its tables."""

    server: PostgresServer
    url: str
    link: Any


@dataclass
class Served:
    """A running ``crescando-postgres``."""

    group: Group
    pid: int
    url: str
    link: Any
    opened_at: float
    """When it created its directory; a follower begins to copy before it listens."""

    def catch_up(self, source: Source) -> float:
        """Commit a marker on the source, and return the seconds until a query here finds it."""
        marker = source.link.execute("UPDATE marker SET n = n + 1 RETURNING n").fetchall()
        began = time.perf_counter()

        def has_arrived() -> bool:
            with suppress(psycopg.errors.CannotConnectNow):
                return bool(self.link.execute("SELECT n FROM marker").fetchall() == marker)
            return False

        self.group.wait_until(has_arrived, "marker from the source", TIMEOUT_S)
        return time.perf_counter() - began

    def verify(self, source: Source, query: str) -> None:
        """Raise an error unless the source returns the same rows."""
        if self.link.execute(query).fetchall() != source.link.execute(query).fetchall():
            raise AssertionError(f"crescando and the source give different answers to {query}")

    @contextmanager
    def suspended(self, source: Source) -> Iterator[None]:
        """Stop the follower and its WAL sender, so that neither uses a core or works ahead."""
        pids = [self.pid, *(pid for (pid,) in source.link.execute("SELECT pid FROM pg_stat_replication"))]
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)


@contextmanager
def running_source(locale: str = "C") -> Iterator[Source]:
    """Start a source that has only the marker's table."""
    (port,) = free_ports(1)
    settings = {"wal_level": "logical", **{name: SETTINGS[name] for name in _TUNED}}
    with (
        closing(PostgresServer(ON_DISK, port=port, settings=settings, locale=locale)) as server,
        server.connect() as link,
    ):
        link.execute("CREATE TABLE marker (id integer PRIMARY KEY, n integer)")
        link.execute("INSERT INTO marker VALUES (0, 0)")
        link.execute("CREATE PUBLICATION everything FOR ALL TABLES")
        yield Source(server, f"postgresql://bench@{HOST}:{port}/postgres", link)


@contextmanager
def serving(
    source: Source | None = None, n_storages: int = 1, *, options: Sequence[str] = (), reuse: bool = False
) -> Iterator[Served]:
    """Serve an empty directory, which follows `source` if there is one."""
    program = (
        ["crescando_postgres"] if n_storages == 1 else ["benchmarks.follow.partitioned", str(n_storages)]
    )
    with (
        closing(Group("follower", ON_DISK)) as group,
        server_in(group, "server", [*program, *options], source, reuse=reuse) as served,
    ):
        yield served


@contextmanager
def restarted(follower: Served, source: Source, *program: str, reuse: bool = False) -> Iterator[Served]:
    """Kill a follower, and let another program follow in its directory."""
    follower.group.kill("server")
    with server_in(follower.group, "restarted", list(program), source, reuse=reuse) as served:
        yield served


@contextmanager
def server_in(
    group: Group, name: str, program: list[str], source: Source | None, db: str = "db", *, reuse: bool = False
) -> Iterator[Served]:
    """Start a server on a directory of the group, or on the cluster with this URL."""
    command = [sys.executable, "-m", *program, f"--db={db}", f"--listen={HOST}:0"]
    if not reuse and "://" not in db:  # A cluster has the setting in its file.
        command.append(no_reuse_flag())
    if source:
        command += ["--follow", source.url, "--publication=everything"]
    environment = {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
    process, log = group.start(name, command, environment=environment), group.log(name)
    if "://" not in db:
        group.wait_until((group.folder / db).exists, "data directory", TIMEOUT_S)
    began = time.perf_counter()
    group.wait_until(lambda: "listening on" in log.read_text(), "address of the server", TIMEOUT_S)
    url = re.findall(r"listening on (\S+)", log.read_text())[0]
    with psycopg.connect(url, autocommit=True) as link:
        yield Served(group, process.pid, url, link, began)


class Pgbench:
    """A run of pgbench on the source, in the background."""

    def __init__(self, source: Source, *options: str, script: str = "", is_durable: bool = True) -> None:
        self._group = Group("pgbench")
        self.folder = self._group.folder
        if script:
            (self.folder / "script.sql").write_text(script, encoding="utf-8")
            options += ("-fscript.sql",)
        self.process = self._group.start(
            "pgbench",
            [
                "pgbench",
                "-n",
                "-Mprepared",
                f"--random-seed={next(_SEEDS)}",
                *options,
                source.server.conninfo,
            ],
            environment={"PGOPTIONS": f"-c synchronous_commit={is_durable}"},
        )

    def stop(self) -> None:
        """End the run as if its time limit had expired."""
        self.process.send_signal(signal.SIGALRM)

    def rate(self) -> float:
        """Wait for the end, and return the transactions per second."""
        status, output = self.process.wait(TIMEOUT_S), self._group.log("pgbench").read_text()
        if status:
            raise PeerError(f"pgbench failed:\n{output[-1000:]}")
        return float(re.findall(r"(?m)^tps = ([\d.]+)", output)[0])

    def close(self) -> None:
        """End the process and remove its files."""
        self._group.close()
