"""Three hosts on loopback, set up with the previous release's commands, each of which can run any release.

The operator's directory is what ``crescando hosts init`` writes, and all settings have their defaults.
"""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import tomlkit

from crescando.cluster.nodes.launch.run_directory import RUN_ROOT, find_running, is_alive
from tests.cluster.nodes.clusters import PATIENCE_S, free_ports, until
from tests.releases import hosts_restart

ADDRESSES = ("127.0.0.2", "127.0.0.3", "127.0.0.4")
NODES_PER_HOST = 3
REGIONS = ["eu", "us"]

OLD_FORMAT, NEW_FORMAT = 10, 11
"""The disk formats of the previous release and of today's."""


class Event(NamedTuple):
    time: float
    description: str


class CommandError(AssertionError):
    """A command ended with an unexpected exit status."""


@contextmanager
def running_hosts(folder, old, new, **options):
    """Start a cluster on the old release. On exit, kill it; after a failure, also print its logs.

    A router whose Config differs from the others' stops and is started again, which clients may not notice.
    The logs are therefore checked for it.
    """
    hosts = Hosts(folder, old, new, **options)
    try:
        hosts.found()
        yield hosts
        assert not hosts.divergences(), "\n".join(hosts.divergences())
    except BaseException:
        for address in ADDRESSES:
            print(f"=== {address}", *hosts.log(address).splitlines()[-60:], sep="\n", file=sys.stderr)
        raise
    finally:
        hosts.kill()


class Hosts:
    """The operator's view of a cluster whose hosts run the `old` or the `new` installation."""

    def __init__(self, folder, old, new, *, is_durable=True, has_regions=False, timeout_s=PATIENCE_S):
        self.folder, self.old, self.new = folder, old, new
        self.is_durable, self.has_regions = is_durable, has_regions
        self.timeout_s = timeout_s
        self._port = _free_router_port()
        self.url = "crescando://" + ",".join(f"{address}:{self._port}" for address in ADDRESSES)
        self.certificate = folder / "certs" / "client-app.pem"
        self._commands = []

    def found(self):
        """Write the folders with the old release, and start it on all hosts."""
        options = [] if self.is_durable else ["--in-memory"]
        self.run(self.old, "hosts", "init", *ADDRESSES, "--port", self._port, *options)
        if self.has_regions:
            self._add_regions()
        self.run(self.old, "certs", "issue", "client/app")
        self.start(dict.fromkeys(ADDRESSES, self.old), *([] if self.is_durable else ["--found"]))

    def _add_regions(self):
        """Put a storage node of each region on each host, so that every row still has three replicas."""
        path = self.folder / "cluster.toml"
        file = tomlkit.parse(path.read_text())
        file["cluster"]["placement"] = "regions"
        file["storages"]["count"] = 6
        file["options"] = {"placement": {"regions": REGIONS}}
        file["labels"] = {f"s{n}": {"region": REGIONS[n > 3]} for n in range(1, 7)}
        for n, address in enumerate(ADDRESSES, start=4):
            file["addresses"][f"s{n}"] = f"{address}:{self._port + 40}"
        path.write_text(tomlkit.dumps(file))
        self.run(self.old, "hosts", "renew")

    # The operator's commands.

    @contextmanager
    def spawned(self, installation, *words):
        """Start a command in the operator's directory, and kill it with its children on exit."""
        with subprocess.Popen(
            _crescando(installation, *words),
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            process_group=0,
        ) as process:
            try:
                yield process
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)

    def run(self, installation, *words, status=0):
        """Run a ``crescando`` command that must exit with `status`, and return all that it prints."""
        name = " ".join(word for word in map(str, words[:2]) if not word.startswith("-"))
        self._commands.append(Event(time.time(), f"crescando {name} ({installation.version})"))
        with self.spawned(installation, *words) as process:
            output, _ = process.communicate(timeout=4 * self.timeout_s)
        if process.returncode != status:
            raise CommandError(f"crescando {name} exited with {process.returncode}, not {status}:\n{output}")
        return output

    def sql(self, installation, *statements):
        """Run statements as an application would, and return the rows of each one's result."""
        target = ("--db", self.url, "--tls", self.certificate)
        output = self.run(installation, "sql", *target, "--json", "; ".join(statements))
        results = [json.loads(line) for line in output.splitlines() if line.startswith("[")]
        return [[tuple(row.values()) for row in result] for result in results]

    def restart_options(self, installation):
        """Return the options with which a rolling restart starts an installation, or with None nothing."""
        script = [sys.executable, "-I", "-S", hosts_restart.__file__, str(self.folder_of("{host}"))]
        command = [] if installation is None else _crescando(installation)
        return "--exec", shlex.join([*script, *command]), "--timeout", self.timeout_s

    def upgrade(self):
        self.run(self.new, "upgrade", *self.restart_options(self.new))
        assert self.running(self.new) == list(ADDRESSES)

    def finalize(self):
        self.run(self.new, "upgrade", "finalize")

    def restart(self, installation, *addresses):
        """Restart some hosts, or all, one at a time on an installation."""
        self.run(self.new, "restart", "--rolling", *addresses, *self.restart_options(installation))
        assert set(self.running(installation)) >= set(addresses or ADDRESSES)

    def await_health(self):
        """Wait until every node is ready, and return the cluster's status."""
        return json.loads(self.run(self.new, "status", "--json", "--wait", self.timeout_s))

    def status(self):
        """Return the cluster's status, whether or not it is healthy."""
        with self.spawned(self.new, "status", "--json") as process:
            return json.loads(process.communicate(timeout=self.timeout_s)[0])

    def leader(self):
        """Return the host of the lead router."""
        status = self.await_health()
        [address] = [node["address"] for node in status["nodes"] if node["process"] == status["lead_router"]]
        return address.rpartition(":")[0]

    def verify(self):
        """Assert that the replicas are equal and that all rows were compared, and return their number."""
        result = json.loads(self.run(self.new, "verify", "--json"))
        assert not result["differences"], result
        assert result["rows"] > 0, result
        assert result["unchecked_rows"] == 0, result
        return result["rows"]

    # Commands on the hosts.

    def start(self, installations, *options):
        """Start hosts together, each on its installation."""

        def start_one(address):
            folder, command = self.folder_of(address), _crescando(installations[address])
            return hosts_restart.start(folder, command, "--timeout", str(self.timeout_s), *options)

        with ThreadPoolExecutor() as pool:
            statuses = list(pool.map(start_one, installations))
        if any(statuses):
            raise CommandError("a host did not start")

    def start_refused(self, address, installation, reason):
        """Start a host, until each of its nodes has reported a reason that matches a regular expression."""
        output = ""

        def is_refused():
            return len(re.findall(reason, output)) >= NODES_PER_HOST

        command = _crescando(installation, "up", "--timeout", self.timeout_s)
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(command, cwd=self.folder_of(address), **streams) as launcher:
            try:
                while not is_refused() and (line := launcher.stdout.readline()):
                    output += line
                    assert "takes part" not in line, output
            finally:
                launcher.terminate()
                launcher.communicate()
        print(output)
        assert is_refused(), output

    def stop(self, *addresses):
        """Stop some hosts, or all, together with ``crescando down``."""
        with ThreadPoolExecutor() as pool:
            statuses = list(pool.map(hosts_restart.stop, map(self.folder_of, addresses or ADDRESSES)))
        if any(statuses):
            raise CommandError("a host did not stop")

    def kill(self, *addresses):
        """Kill the launchers and nodes of some hosts, or of all, as a power failure would."""
        records = {address: self._run_record(address) for address in addresses or ADDRESSES}
        pids = [pid for each in records.values() if each for pid in (each.pid, *each.nodes.values())]
        # No process may react to the death of another.
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)
        until(lambda: not any(map(is_alive, pids)), "the killed processes have exited")
        for address, record in records.items():
            if record is not None:
                folder = self.folder_of(address)
                hosts_restart.save_log(folder)
                hosts_restart.record(folder, "killed")
                (folder / hosts_restart.LAUNCHER_LOG).unlink(missing_ok=True)
                (folder / hosts_restart.STARTED_BY).unlink(missing_ok=True)

    # Observations that do not depend on what the cluster reports.

    def folder_of(self, address):
        return self.folder / "hosts" / address

    def pids(self, address):
        """Return the process of each running node of a host."""
        record = self._run_record(address)
        return record.nodes if record else {}

    def running(self, installation):
        """Return the hosts whose nodes were all started from an installation's files."""
        package = os.fsencode(installation.source.resolve() / "crescando")

        def runs_it(address):
            commands = [Path(f"/proc/{pid}/cmdline").read_bytes() for pid in self.pids(address).values()]
            return commands and all(package in command for command in commands)

        return list(filter(runs_it, ADDRESSES))

    def disk_formats(self):
        """Return the formats that the nodes' directories declare."""
        markers = list(self.folder.glob("hosts/*/data/*/store.json"))
        assert len(markers) >= len(ADDRESSES)
        return {json.loads(marker.read_text())["format"] for marker in markers}

    def await_disk_format(self, number):
        until(lambda: self.disk_formats() == {number}, f"every directory has format {number}")

    def stored_files(self, address):
        """Return the contents of a host's data directory."""
        paths = (self.folder_of(address) / "data").rglob("*")
        return {path: path.read_bytes() for path in paths if path.is_file()}

    def log(self, address):
        """Return the output of all launchers and nodes that a host has had."""
        paths = [self.folder_of(address) / x for x in (hosts_restart.HISTORY, hosts_restart.LAUNCHER_LOG)]
        return "".join(path.read_text(errors="replace") for path in paths if path.exists())

    def divergences(self):
        """Return the reports of routers whose state has differed from the majority's."""
        lines = [line for address in ADDRESSES for line in self.log(address).splitlines()]
        return [line for line in lines if "differs from the majority" in line]

    def events(self):
        """Return the operator's commands and the stops and starts of hosts, in the order of their times."""
        events = list(self._commands)
        for path in self.folder.glob(f"hosts/*/{hosts_restart.EVENTS}"):
            for each in map(json.loads, path.read_text().splitlines()):
                events.append(Event(each["time"], f"{path.parent.name} {each['event']}"))
        return sorted(events)

    def starts(self):
        """Return the completed starts of hosts, including their first."""
        return [event for event in self.events() if event.description.endswith(" started")]

    def _run_record(self, address):
        return find_running(folder=self.folder_of(address) / RUN_ROOT)


def _free_router_port():
    """Return a port that is free on all hosts, as are those of the other nodes at their offsets from it."""
    while True:
        [port] = free_ports(1)
        with suppress(OSError):
            for address in ADDRESSES:
                for offset in (0, 20, 40, 60):
                    socket.create_server((address, port + offset)).close()
            return port


def _crescando(installation, *words):
    return installation.command("-P", "-m", "crescando", *words)
