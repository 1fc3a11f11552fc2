"""The machines of a run: database hosts, two application hosts and the operator's desk.

The cluster is set up and changed only by the commands of ``docs/guide/cluster.md``. This module stands in
for scp and for systemd. As on Debian, each host resolves its own name to 127.0.1.1.
"""

import json
import os
import pickle
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from crescando.cluster.nodes.launch.run_directory import RUN_ROOT, find_running
from tests.cluster.nodes.hosts import SUBNET, Network
from tests.cluster.nodes.torture.hosts import client, distance

ROOT = Path(__file__).parents[5]
STARTUP = Path(__file__).with_name("startup")
NUMBERS = {f"db{i}": i for i in range(1, 251)} | {"desk": 251, "app1": 252, "app2": 253}
LIMIT_S = 120
"""How long the cluster may take to become healthy, or to serve every session."""


class TortureError(Exception):
    """The cluster needs an operator, or a command has failed."""


class Machine:
    """A namespace with a working directory and one service, whose output goes to the file ``log``."""

    def __init__(self, name, network, root):
        self.name, self.folder, self.link = name, root / name, network.add(NUMBERS[name])
        self.service = None
        self.folder.mkdir()
        addresses = {other: f"{SUBNET}.{number}" for other, number in NUMBERS.items()}
        network.set_names(self.link, addresses | {name: "127.0.1.1", "localhost": "127.0.0.1"})

    def __str__(self):
        return self.name

    def _spawn(self, words, output):
        path = os.pathsep.join(filter(None, (str(ROOT), str(STARTUP), os.environ.get("PYTHONPATH"))))
        return subprocess.Popen(
            self.link.command(sys.executable, "-m", *map(str, words)),
            cwd=self.folder,
            env=os.environ | {"PYTHONPATH": path},
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            text=True,
            start_new_session=True,
        )

    def run(self, *words, statuses=(0,)):
        """Run a module until it exits with one of the `statuses`, and return its standard output."""
        with self._spawn(words, subprocess.PIPE) as process:
            try:
                output, errors = process.communicate(timeout=2 * LIMIT_S)
            finally:
                process.kill()
        command = " ".join(map(str, words))
        with (self.folder / "log").open("a") as log:
            log.write(f"$ {command}\n{errors}")
        if process.returncode not in statuses:
            raise TortureError(f"{self}: '{command}' exited with {process.returncode}:\n{output}{errors}")
        return output

    def start(self, *words):
        with (self.folder / "log").open("a") as log:
            self.service = self._spawn(words, log)

    def boot(self):
        self.start("crescando", "up")

    def await_exit(self, status):
        self.service.stdin.close()
        if self.service.wait(LIMIT_S) != status:
            raise TortureError(f"the service of {self} exited with {self.service.returncode}, not {status}")

    def nodes(self):
        """Return the process ID of each running node."""
        return find_running(folder=self.folder / RUN_ROOT).nodes

    def send(self, number):
        """Signal every process in the namespace; this run has started them all."""
        for pid in self.link.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def kill(self):
        # A node that saw its launcher die would stop in an orderly way.
        self.send(signal.SIGSTOP)
        while self.link.pids():
            self.send(signal.SIGKILL)
        if self.service is not None:
            self.service.kill()
            self.service.wait()
            self.service.stdin.close()


class Fleet:
    """Closing `stack` kills every process, and removes the namespaces."""

    def __init__(self, root, stack, cable=None):
        self._cable = cable
        self._root, self._stack, self._network = root, stack, Network(stack)
        self._names = (name for name in NUMBERS if name.startswith("db"))
        self.desk, *self.apps = map(self._machine, ("desk", "app1", "app2"))
        self.hosts = []
        self.leader = None
        self.processes = {}
        """The host of each process when the cluster was last healthy."""
        self.events = []
        self._histories = [stack.enter_context((x.folder / client.HISTORY).open("w+b")) for x in self.apps]

    def _machine(self, name):
        machine = Machine(name, self._network, self._root)
        if self._cable is not None:
            self._stack.enter_context(distance.with_cable(machine.link, self._cable))
        self._stack.callback(machine.kill)
        return machine

    def new_host(self):
        return self._machine(next(self._names))

    def operate(self, *words):
        return self.desk.run("crescando", *words)

    def deploy(self, host):
        """Copy a host's folder to it, and start its service."""
        shutil.copytree(self.desk.folder / "hosts" / host.name, host.folder, dirs_exist_ok=True)
        self.hosts.append(host)
        host.boot()

    def found(self, seed):
        hosts = [self.new_host() for _ in range(3)]
        self.operate("hosts", "init", *hosts)
        for path in self.desk.folder.rglob("cluster.toml"):  # Probations grow, and would outlast the run.
            path.write_text(path.read_text() + "\n[healing]\nprobation_s = 3\n")
        for host in hosts:
            self.deploy(host)
        self.await_health()
        self.operate("certs", "issue", *(f"client/{app}" for app in self.apps))
        shutil.copy(self.desk.folder / "certs" / "client-admin.pem", self.desk.folder)
        for app in self.apps:
            shutil.copy(self.desk.folder / "certs" / f"client-{app}.pem", app.folder)
        self.apps[0].run(client.__name__, "create", self.url, self.apps[0], seed)
        for app in self.apps:
            app.start(client.__name__, "work", self.url, app, seed)
        self.await_service()

    @property
    def url(self):
        return "crescando://" + ",".join(f"{host}:7401" for host in self.hosts)

    def await_health(self):
        try:
            health = json.loads(self.operate("status", "--wait", LIMIT_S, "--json"))
        except TortureError:
            self.operate("status", "--wait", 0)  # Fails with a report that is easier to read.
            raise
        hosts = {each["process"]: each["address"].partition(":")[0] for each in health["nodes"]}
        if None in hosts or set(hosts.values()) != {host.name for host in self.hosts}:
            raise TortureError(f"the healthy cluster consists of {hosts}")
        self.processes = hosts
        self.leader = next(host for host in self.hosts if host.name == hosts[health["lead_router"]])

    def await_service(self):
        """Wait until every session has begun and completed another write."""
        began_s = time.monotonic()
        waiting = {f"{app}/{i}" for app in self.apps for i in range(client.SESSIONS)}
        while waiting:
            if time.monotonic() > began_s + LIMIT_S:
                errors = {x["session"]: x["error"] for x in self.events if "error" in x}
                raise TortureError(f"no write for {LIMIT_S} s: { {x: errors.get(x) for x in waiting} }")
            time.sleep(0.1)
            for event in self.read_events():
                if "written" in event and "error" not in event and event["start_s"] > began_s:
                    waiting.discard(event["session"])

    def read_events(self):
        """Add the new lines of the histories to `events`, and return them."""
        events = []
        for history in self._histories:
            *lines, incomplete = history.read().split(b"\n")
            history.seek(-len(incomplete), os.SEEK_CUR)
            events += map(json.loads, lines)
        self.events += events
        return events

    def stop_clients(self):
        running = [app for app in self.apps if app.service is not None]
        for app in running:
            app.service.stdin.close()
        for app in running:
            app.await_exit(0)
        self.read_events()

    def final_state(self):
        app = self.apps[0]
        app.run(client.__name__, "dump", self.url, app, 0)
        return pickle.loads((app.folder / client.FINAL).read_bytes())
