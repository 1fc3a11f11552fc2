"""The faults. Each begins on a healthy cluster, and returns when the hosts and the network work again."""

import os
import signal
import time
from contextlib import ExitStack, contextmanager, suppress
from itertools import combinations

from crescando.cluster.nodes.server.lifecycle import EXIT_OK, EXIT_REFUSED
from tests.cluster.nodes.hosts import HostsError

FAULTS = (
    "cut_host",
    "cut_pairs",
    "cut_client",
    "outage",
    "throttle",
    "kill_node",
    "pause_node",
    "stop_node",
    "kill_host",
    "pause_host",
    "stop_host",
    "power_failure",
    "add_host",
    "replace_host",
)

ON_ONE_HOST = frozenset(
    {"cut_host", "kill_node", "pause_node", "stop_node", "kill_host", "pause_host", "stop_host", "flap"}
)
"""The faults after which the other hosts must still run the same processes."""

SHORT_S, LONG_S = (0.5, 4.0), (5.0, 15.0)
"""A short fault ends before or around its detection."""


@contextmanager
def _cut(pairs):
    with ExitStack() as stack:
        for pair in pairs:
            for sender, receiver in (pair, pair[::-1]):
                sender.link.block(receiver.link)
                stack.callback(sender.link.unblock, receiver.link)
        yield


class Fault:
    """One fault, with a method for each kind."""

    def __init__(self, fleet, rng, log):
        self._fleet, self._rng, self._log = fleet, rng, log
        self._host = rng.choice([*fleet.hosts, fleet.leader])

    def spared(self):
        """Return the processes of the hosts that the fault leaves alone."""
        return {process for process, host in self._fleet.processes.items() if host != self._host.name}

    def _hold(self, what, lengths=(SHORT_S, LONG_S), *, serves=True):
        """Let the fault last. If the cluster `serves`, a long one lasts until every session has written."""
        bounds = self._rng.choice(lengths)
        length_s = self._rng.uniform(*bounds)
        self._log(f"{what} for {length_s:.1f} s")
        time.sleep(length_s)
        if serves and bounds == LONG_S:
            self._fleet.await_service()

    # The network.

    def cut_host(self):
        self._host.link.part()
        self._hold(f"{self._host} is unplugged")
        self._host.link.join()

    def cut_pairs(self):
        pairs = self._rng.sample(list(combinations(self._fleet.hosts, 2)), self._rng.randint(1, 2))
        with _cut(pairs):
            self._hold("no packets between " + ", ".join(f"{a} and {b}" for a, b in pairs), serves=False)

    def cut_client(self):
        app, leader = self._rng.choice(self._fleet.apps), self._fleet.leader
        with _cut([(app, leader)]):
            self._hold(f"no packets between {app} and {leader}", [LONG_S])

    def outage(self):
        with _cut(combinations([*self._fleet.hosts, *self._fleet.apps], 2)):
            self._hold("the network is down", [LONG_S], serves=False)
        time.sleep(self._rng.uniform(0, 3))
        self._rng.choice((self.kill_node, self.kill_host))()

    def throttle(self):
        machine = self._rng.choice([*self._fleet.hosts, *self._fleet.apps])
        kbit = self._rng.choice((500, 2_000, 10_000))
        try:
            with machine.link.throttled(kbit):
                if self._rng.random() < 0.5:
                    self._signal_node(signal.SIGKILL, "s")  # The repair then competes for the link.
                self._hold(f"{machine} has {kbit} kbit/s", [LONG_S])
        except HostsError as error:
            self._log(f"skipped: {error}")

    # Nodes, which their launcher restarts.

    def _signal_node(self, number, letters="rssu"):
        letter = self._rng.choice(letters)
        for node, pid in self._host.nodes().items():
            if node.startswith(letter):
                self._log(f"{number.name} to {node} on {self._host}")
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

    def kill_node(self):
        self._signal_node(signal.SIGKILL)

    def stop_node(self):
        self._signal_node(signal.SIGTERM)

    def pause_node(self):
        self._signal_node(signal.SIGSTOP)
        self._hold("it is paused")
        self._host.send(signal.SIGCONT)

    # Hosts.

    def kill_host(self):
        self._host.kill()
        self._hold(f"{self._host} is killed, and stays down")
        self._host.boot()

    def pause_host(self):
        self._host.send(signal.SIGSTOP)
        self._hold(f"{self._host} is paused")
        self._host.send(signal.SIGCONT)

    def stop_host(self):
        self._host.run("crescando", "down")
        self._host.await_exit(EXIT_OK)
        self._hold(f"{self._host} is stopped")
        self._host.boot()

    def power_failure(self):
        """The page cache survives this; ``make soak-disk`` covers the loss of unsynced writes."""
        hosts = self._rng.sample(self._fleet.hosts, len(self._fleet.hosts))
        for host in hosts:
            host.send(signal.SIGSTOP)
        for host in hosts:
            host.kill()
        for host in hosts:
            self._hold(f"{host} stays down", [SHORT_S, SHORT_S, LONG_S], serves=False)
            host.boot()

    # Membership. The files of the other hosts become outdated.

    def add_host(self):
        """Add a fourth host, or remove one of four."""
        fleet = self._fleet
        if len(fleet.hosts) > 3:
            self._log(f"{self._host} is removed")
            fleet.operate("hosts", "remove", self._host)
            fleet.hosts.remove(self._host)
            self._host.await_exit(EXIT_REFUSED)
            return
        new = fleet.new_host()
        self._log(f"{new} is added")
        fleet.operate("hosts", "add", new)
        fleet.deploy(new)
        fleet.await_health()
        if self._rng.random() < 0.7:
            fleet.operate("expand")

    def replace_host(self):
        fleet, old, new = self._fleet, self._host, self._fleet.new_host()
        keeps_running = self._rng.random() < 0.5
        self._log(f"{old} is {'unplugged' if keeps_running else 'killed'}, and {new} replaces it")
        old.link.part()
        if not keeps_running:
            old.kill()
        fleet.hosts.remove(old)
        fleet.operate("hosts", "replace", old, new)
        fleet.deploy(new)
        fleet.await_health()
        self._log(f"{old} returns")
        old.link.join()
        if not keeps_running:
            old.boot()
        old.await_exit(EXIT_REFUSED)
