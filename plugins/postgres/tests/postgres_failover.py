"""A primary with a synchronous standby, behind a proxy that can forget its connections."""

import shutil
import signal
import socket
import subprocess
import threading
from contextlib import suppress
from itertools import count

import psycopg
from postgres_source import SourceServer

from benchmarks.peers.databases.postgres_server import program_folder
from benchmarks.peers.processes import HOST, free_ports
from tests.cluster.nodes.clusters import until

SYNC_VERSION = 17


class Proxy:
    def __init__(self, port):
        self.target, self._listener = port, socket.create_server((HOST, 0))
        self.port, self._sockets = self._listener.getsockname()[1], []
        self._forgotten = threading.Event()
        threading.Thread(target=self._accept, daemon=True).start()

    def forget(self):
        """Keep both ends of the present connections open, and forward nothing."""
        forgotten, self._forgotten = self._forgotten, threading.Event()
        forgotten.set()

    def _accept(self):
        with suppress(OSError):
            while True:
                client = self._listener.accept()[0]
                try:
                    ends = client, socket.create_connection((HOST, self.target))
                except OSError:
                    client.close()
                    continue
                self._sockets += ends
                for each in ends, ends[::-1]:
                    each[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._forward, args=(*each, self._forgotten), daemon=True).start()

    def _forward(self, sender, receiver, forgotten):
        with suppress(OSError):
            while data := sender.recv(1 << 16):
                if not forgotten.is_set():
                    receiver.sendall(data)
        with suppress(OSError):
            if not forgotten.is_set():
                receiver.shutdown(socket.SHUT_RDWR)
                sender.close()

    def close(self):
        for each in self._listener, *self._sockets:
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()


class Site(SourceServer):
    """Its data directories are named by number. `url` leads to the primary through the proxy."""

    def __init__(self):
        super().__init__(hot_standby_feedback="on", wal_keep_size="64MB", max_replication_slots="10")
        self.primary, self.standby, self._names = "data", None, count()
        self.ports, self._processes = {"data": self.port}, {"data": self._servers[0]}
        self.proxy = Proxy(self.port)
        self.url = f"postgresql://bench@{HOST}:{self.proxy.port}/postgres"
        self.version = int(self.run("SHOW server_version_num")[0][0]) // 10_000

    def open(self, name=None):
        return psycopg.connect(self._conninfo(self.ports[name or self.primary]), autocommit=True)

    def run(self, statement, name=None):
        with self.open(name) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def require_standby(self, names="*"):
        self.run(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        self.run("SELECT pg_reload_conf()")

    def back_up(self, *options):
        name = f"data{next(self._names)}"
        source = self._conninfo(self.ports[self.primary])
        self._call("pg_basebackup", "-d", source, "-D", name, "-c", "fast", "-N", "--no-manifest", *options)
        return name

    def start(self, name):
        (self.ports[name],) = free_ports(1)
        self._serve(name, self.ports[name])
        self._processes[name] = self._servers[-1]

    def add_standby(self):
        self.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE plugin IS NULL")
        self.standby = self.back_up("-R", "-C", "-S", "standby")
        self.start(self.standby)
        streaming = (
            "SELECT FROM pg_stat_replication WHERE application_name = 'walreceiver' AND state = 'streaming'"
        )
        until(lambda: self.run(f"SELECT EXISTS ({streaming})")[0][0], "the standby is streaming")

    def stop(self, name):
        process = self._processes.pop(name)
        self._servers.remove(process)
        process.send_signal(signal.SIGQUIT)  # The immediate shutdown.
        process.wait()
        self._group.kill(name)

    def synchronize_slot(self):
        """Copy the follower's slot to the standby. Before version 17, this copies its files."""
        if self.version >= SYNC_VERSION:

            def is_kept():
                self.run("SELECT pg_log_standby_snapshot()")
                self.run("SELECT pg_sync_replication_slots()", self.standby)
                kept = "SELECT count(*) FROM pg_replication_slots WHERE synced AND NOT temporary"
                return self.run(kept, self.standby)[0][0]

            until(is_kept, "the standby has the slot")
            return
        self.stop(self.standby)
        self.run("CHECKPOINT")
        old, new = (self._group.folder / each for each in (self.primary, self.standby))
        subprocess.run(
            ["cp", "-a", *(old / "pg_replslot").glob("crescando_p"), new / "pg_replslot"], check=True
        )
        subprocess.run(["cp", "-an", *(old / "pg_wal").glob("0*"), new / "pg_wal"], check=True)
        self.start(self.standby)

    def await_standby(self):
        [(end,)] = self.run("SELECT pg_current_wal_flush_lsn()")
        query = f"SELECT pg_last_wal_replay_lsn() >= '{end}'"
        until(lambda: self.run(query, self.standby)[0][0], "the standby has caught up")

    def switch_to(self, name):
        """Discard all other servers, and make one the primary."""
        for other in {self.primary, self.standby} - {name}:
            if other in self._processes:
                self.stop(other)
            shutil.rmtree(self._group.folder / other)
        if name not in self._processes:
            self.start(name)
        self.primary = name
        self.run("SELECT pg_promote() WHERE pg_is_in_recovery()")
        self.proxy.target = self.ports[name]
        self.add_standby()

    def upgrade(self):
        """Replace the primary by a cluster of the same version that pg_upgrade has filled."""
        [(end,)] = self.run("SELECT pg_current_wal_flush_lsn()")
        consumed = f"SELECT bool_and(confirmed_flush_lsn >= '{end}') FROM pg_replication_slots"
        until(lambda: self.run(consumed)[0][0], "the slot has no pending changes")
        process, name = self._processes[self.primary], f"data{next(self._names)}"
        process.send_signal(signal.SIGINT)  # The fast shutdown.
        process.wait()
        self.stop(self.primary)
        self._call("initdb", "-D", name, "-A", "trust", "-U", "bench", "-E", "UTF8", "--locale=C", "-N")
        clusters = "-b", str(program_folder()), "-d", self.primary, "-D", name, "-U", "bench", "-N"
        old_port, new_port = map(str, free_ports(2))
        settings = "-c wal_level=logical"
        self._call("pg_upgrade", *clusters, "-p", old_port, "-P", new_port, "-o", settings, "-O", settings)
        self.start(name)
        self.primary, self.proxy.target = name, self.ports[name]

    def close(self):
        if proxy := getattr(self, "proxy", None):
            proxy.close()
        super().close()
