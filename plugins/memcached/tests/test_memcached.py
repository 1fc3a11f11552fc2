"""The memcached engine against real servers, which these tests start on loopback ports."""

import gc
import os
import shutil
import signal
import subprocess
import time
from contextlib import closing

import pytest
from crescando_memcached import MemcachedEngine
from pymemcache.client.base import Client

import crescando
from crescando.errors import MemoryFullError, PluginError
from crescando.spec import ClusterSpec, HealingPolicy, StorageLimits, SuperTiming
from crescando.testing.acceptance import check_flights, check_schema, launched
from crescando.testing.conformance.engine import check_engine

ROWS = [(k, f"value {k}") for k in range(200)]


def wait_until(condition):
    deadline_s = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.02)


class Server:
    def __init__(self, port_file, flags):
        self._port_file, self._flags = port_file, flags
        self.port = -1  # memcached picks a free port and writes it to the file.

    def start(self):
        self._port_file.unlink(missing_ok=True)
        user = ["-u", "root"] if os.geteuid() == 0 else []
        command = ["memcached", "-l", "127.0.0.1", "-p", str(self.port), "-U", "0", "-t", "1", "-c", "64"]
        environment = os.environ | {"MEMCACHED_PORT_FILENAME": str(self._port_file)}
        self.process = subprocess.Popen([*command, *user, *self._flags], env=environment)
        wait_until(self._port_file.exists)
        self.port = int(self._port_file.read_text().split()[-1])
        self.address = f"127.0.0.1:{self.port}"

    def kill(self):
        self.process.kill()
        self.process.wait()

    def restart(self):
        self.kill()
        self.start()

    def client(self):
        return closing(Client(("127.0.0.1", self.port), timeout=60, default_noreply=False))

    def flush(self):
        with self.client() as client:
            client.flush_all()

    def n_items(self):
        with self.client() as client:
            return client.stats()[b"curr_items"]


@pytest.fixture
def start(tmp_path):
    if shutil.which("memcached") is None:
        pytest.skip("needs memcached: install the Debian package memcached")
    servers = []

    def start(flags="-M"):
        servers.append(Server(tmp_path / f"port{len(servers)}", flags.split()))
        servers[-1].start()
        return servers[-1]

    yield start
    for server in servers:
        server.kill()


def engine(*servers, timeout_s=60):
    addresses = {f"s{n}": server.address for n, server in enumerate(servers, 1)}
    return crescando.plugin("memcached", servers=addresses, timeout_s=timeout_s)


def opened(*servers, path=None, **settings):
    timing = {"super_": SuperTiming(suspicion_s=60), "healing": HealingPolicy(delay_s=0.05)}
    return crescando.open(path, spec=ClusterSpec(engine=engine(*servers), **timing, **settings), timeout_s=60)


def filled(store, rows=ROWS):
    records = [{"k": k, "v": v} for k, v in rows]
    table = store.create_table("t", like=records, primary_key="k")
    table.insert(records).result()
    return table


def contents(table):
    return sorted(table.select().rows())


def test_conformance(start):
    assert check_engine(engine(start()), seeds=[0]) == {"migration", "pins", "bulk load", "change capture"}


def test_schema_features_leave_no_items(start):
    servers = start(), start()
    with opened(*servers, storages=2) as store:
        check_schema(store)
        wait_until(lambda: not any(server.n_items() for server in servers))


def test_flights_embedded_through_moves(start):
    servers = start(), start(), start()
    with opened(*servers, storages=2, replication=2) as store:
        table = check_flights(store, rows=1000)
        rows = contents(table)
        store.cluster.expand(store.cluster.start_storage(timeout_s=60)).result(60)
        assert contents(table) == rows
        store.cluster.contract("storage/s1").result(60)
        assert contents(table) == rows
        wait_until(lambda: [each.n_items() for each in servers] == [0, len(rows), len(rows)])

    def is_freed():
        gc.collect()
        return not any(each.n_items() for each in servers)

    wait_until(is_freed)


@pytest.mark.full
def test_flights_as_processes(start, tmp_path):
    server = start()
    settings = f"""
        routers.count = 1
        storages.count = 1
        supers.count = 1
        [cluster]
        data_dir = ":memory:"
        replication = 1
        engine = "memcached"
        [options.engine]
        servers = {{ s1 = "{server.address}" }}
        [supervision]
        suspicion_s = 30
    """
    with launched(tmp_path / "cluster", settings) as store:
        assert check_flights(store, rows=1000).count() == server.n_items() > 0
    assert server.n_items() == 0


@pytest.mark.parametrize("fault", [Server.kill, Server.restart, Server.flush])
def test_a_failed_server_is_replaced_without_a_wrong_answer(start, fault, caplog):
    servers = start(), start(), start()
    with opened(*servers, storages=2, replication=2) as store:
        table = filled(store)
        standby = store.cluster.start_storage(timeout_s=60)
        wait_until(lambda: servers[0].n_items() == len(ROWS))
        fault(servers[0])
        assert contents(table) == ROWS
        assert table.delete("k >= 150").result().affected == 50
        wait_until(lambda: standby in dict(store.cluster.replicas("t")))
        assert "engine plug-in 'memcached' failed" in caplog.text
        assert servers[0].address in caplog.text
        servers[1].kill()
        assert contents(table) == ROWS[:150]


def test_a_dead_server_is_named_and_closing_does_not_raise(start):
    server = start()
    subject = MemcachedEngine(None, {"s1": server.address})
    subject.open("s1")
    subject._server.put({0: b"row"})
    server.kill()
    subject.close()
    with pytest.raises(ConnectionError, match=f"{server.address} is not connected"):
        subject._server.get([0])


def test_a_full_server_stops_its_node_only(start, caplog):
    rows = [(k, f"{k:04}" * 10_000) for k in range(100)]
    with opened(start("-M -m 2"), start(), storages=2, replication=2) as store:
        assert contents(filled(store, rows)) == rows
        wait_until(lambda: "out of memory" in caplog.text)


def test_the_memory_limit_refuses_writes_before_the_server_is_full(start):
    with opened(start("-M -m 16"), storage=StorageLimits(memory_bytes=8 << 20)) as store:
        table, written = filled(store), []

        def fill():
            for k in range(1000, 2000, 10):
                rows = [{"k": k + n, "v": f"{k + n}" * 10_000} for n in range(10)]
                written.append(table.insert(rows).result().affected)

        with pytest.raises(MemoryFullError):
            fill()
        assert table.count() == len(ROWS) + sum(written)


def test_a_row_above_the_item_size_limit_survives_in_a_data_directory(start, tmp_path):
    server, rows = start(), [(1, "".join(map(str, range(300_000)))), (2, None)]
    with opened(server, path=tmp_path / "data") as store:
        filled(store, rows)
    server.flush()
    with opened(server, path=tmp_path / "data") as store:
        assert contents(store.table("t")) == rows


@pytest.mark.parametrize("flags", ["", "-M -o idle_timeout=600"])
def test_unsafe_server_settings_are_refused(start, flags):
    with pytest.raises(PluginError, match=r"'memcached'.*start it with -M"):
        opened(start(flags))


def test_a_server_that_does_not_respond_is_refused(start):
    server = start()
    server.process.send_signal(signal.SIGSTOP)
    os.waitpid(server.process.pid, os.WUNTRACED)
    with pytest.raises(PluginError, match=f"{server.address} failed with TimeoutError"):
        crescando.open(engine=engine(server, timeout_s=0.1))


def test_bad_options_are_refused(start):
    address = start().address
    for options, problem in [
        ({}, "servers must map"),
        ({"servers": [address]}, "servers must map"),
        ({"servers": {"s1": "no port"}}, "must be 'host:port'"),
        ({"servers": {"s2": address}}, "s1 has no server"),
        ({"servers": {"s1": address, "s2": address}}, "share a server"),
        ({"servers": {"s1": address}, "timeout_s": 0}, "timeout_s must be"),
    ]:
        with pytest.raises(PluginError, match=f"'memcached'.*{problem}"):
            crescando.open(engine=crescando.plugin("memcached", **options))
