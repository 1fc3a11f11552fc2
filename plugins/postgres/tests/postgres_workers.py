"""``crescando-postgres --processes 2`` as a subprocess."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import psycopg

from tests.cluster.nodes import clusters


def until(condition):
    clusters.until(condition, "the condition of the test")


def read_proc(path):
    """Return a file of a thread or process, or nothing if that has ended since it was listed."""
    try:
        return path.read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return b""


class Command:
    """A running server, with the attributes of a `ServerThread` that clients need."""

    def __init__(self, process):
        self.process = process
        printed = process.stdout.readline()
        assert printed.startswith("listening on "), process.stderr.read()
        self.url = printed.split()[-1]
        parts = urlsplit(self.url)
        self.host, self.port, self.password = parts.hostname, parts.port, parts.password
        self.conninfo = (
            f"host={self.host} port={self.port} dbname=crescando user=crescando password={self.password}"
        )

    def connect(self, **options):
        return psycopg.connect(self.url, autocommit=True, connect_timeout=60, **options)

    def workers(self):
        threads = Path(f"/proc/{self.process.pid}/task").iterdir()
        children = [int(pid) for each in threads for pid in read_proc(each / "children").split()]
        return [pid for pid in children if b"processes.worker" in read_proc(Path(f"/proc/{pid}/cmdline"))]

    def worker_of(self, connection):
        """Return the process that has the other end of a connection."""
        port = connection.execute("SELECT client_port FROM pg_stat_activity WHERE pid = pg_backend_pid()")
        remote = f":{port.fetchone()[0]:04X}"
        sockets = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        links = {f"socket:[{each[9]}]" for each in sockets if each[2].endswith(remote)}
        (pid,) = [pid for pid in self.workers() if links & open_files(pid)]
        return pid

    @contextlib.contextmanager
    def pair(self):
        """Yield a connection to each of two workers."""
        with contextlib.ExitStack() as stack:
            by_worker = {}

            def has_both():
                connection = stack.enter_context(self.connect())
                if by_worker.setdefault(self.worker_of(connection), connection) is not connection:
                    connection.close()
                return len(by_worker) == 2

            until(has_both)
            yield tuple(by_worker.values())


def open_files(pid):
    found = set()
    for each in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            found.add(os.readlink(each))
    return found


def has_ended(pid):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    return True


@contextlib.contextmanager
def command(*arguments, **variables):
    line = [sys.executable, "-m", "crescando_postgres", "--listen", "127.0.0.1:0", "--processes", "2"]
    environment = {name: x for name, x in os.environ.items() if not name.endswith("PASSWORD")}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*line, *map(str, arguments)], env=environment | variables, **pipes) as process:
        try:
            yield Command(process)
        finally:
            process.terminate()
            try:
                process.wait(60)
            finally:
                process.kill()
