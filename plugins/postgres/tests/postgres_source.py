"""Real PostgreSQL servers: sources for followers, and references for comparisons."""

import subprocess
from contextlib import contextmanager
from itertools import count

from benchmarks.peers.databases import postgres_server
from benchmarks.peers.processes import HOST, free_ports
from tests.cluster.nodes.clusters import until
from tests.system import require

SETTINGS = {
    **postgres_server.SETTINGS,
    "wal_level": "logical",
    "max_wal_senders": "10",
    # Only flushed WAL is decoded. Without fsync it still survives the death of the processes.
    "synchronous_commit": "on",
    "full_page_writes": "on",
    "shared_buffers": "16MB",
    "max_wal_size": "64MB",
    "max_connections": "40",
    "timezone": "UTC",
}


class Template(postgres_server.PostgresServer):
    """A new data directory on which no server runs."""

    def __init__(self):
        require("postgres")
        super().__init__(1 << 26)

    def _serve(self, data, port):
        self.directory = self._group.folder / data


class ClonedServer(postgres_server.PostgresServer):
    """Copies a `Template` instead of running initdb. All clones have the same system identifier."""

    def __init__(self, template, **options):
        self._template = template
        super().__init__(1 << 27, **options)

    def _call(self, program, *arguments):
        assert program == "initdb"
        # Unlike shutil, cp preserves the owner, which PostgreSQL checks.
        subprocess.run(["cp", "-a", self._template.directory, self._group.folder], check=True)


class SourceServer(postgres_server.PostgresServer):
    """Listens on loopback with trust authentication; the superuser is ``bench``."""

    def __init__(self, **settings):
        require("postgres")
        (self.port,) = free_ports(1)
        self._numbers = count()
        super().__init__(1 << 29, port=self.port, settings={**SETTINGS, **settings})

    @contextmanager
    def database(self, options=""):
        """Yield a new database, and then drop it with its replication slots."""
        name = f"source{next(self._numbers)}"
        with self.connect() as connection:
            connection.execute(f"CREATE DATABASE {name} STRATEGY file_copy {options}")
        try:
            yield Source(self, name)
        finally:
            self._drop(name)

    def _drop(self, name):
        if not self._servers:
            self.restart()
        with self.connect() as connection:
            terminate = f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'"
            until(lambda: not connection.execute(terminate).fetchall(), "the source has no clients")
            connection.execute(f"DROP DATABASE {name} WITH (FORCE)")


class Source:
    """One database. `kill` and `restart` act on its server."""

    def __init__(self, server, name):
        self.name, self.url = name, f"postgresql://bench@{HOST}:{server.port}/{name}"
        self.kill, self.restart = server.kill, server.restart

    def connect(self):
        import psycopg

        return psycopg.connect(self.url, autocommit=True)

    def drop_slot(self, name):
        """Drop a replication slot, once the process that served its last client has ended."""
        query = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"
        until(
            lambda: self.execute(f"{query} WHERE slot_name = %s AND NOT active", [name]), "the slot is free"
        )

    def execute(self, statement, parameters=None):
        """Run a statement or script on a new connection, and return its rows, if any."""
        with self.connect() as connection:
            cursor = connection.execute(statement, parameters)
            return cursor.fetchall() if cursor.description else None
