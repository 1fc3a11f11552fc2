"""Hosts of one network on this machine: network namespaces, joined by a bridge in one of their own.

Rules of the file: addresses, links and routes exist in the namespaces made here and
nowhere else; whatever was made is removed, in whatever way the test ends. What runs
on a host is ended by whoever started it.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.system import missing

SUBNET = "10.77.0"
"""Nobody outside the namespaces sees it."""

CARD, BRIDGE = "e0", "b0"

UNASSIGNED_MAC = "02:00:00:00:00:00"


class HostsError(Exception):
    """Namespaces cannot be made here; the text says why."""


@dataclass(frozen=True, slots=True)
class Host:
    """A namespace, and its address in the network of all.

    Attributes
    ----------
    namespace, address : str
    hub : str
        The namespace with the bridge.
    port : str
        This host's end there.
    """

    namespace: str
    address: str
    hub: str
    port: str

    def command(self, *arguments: str) -> list[str]:
        """Give a command as one that runs on this host."""
        return ["ip", "netns", "exec", self.namespace, *arguments]

    def part(self) -> None:
        """Pull its cable."""
        _run("ip", "-n", self.hub, "link", "set", self.port, "down")

    def join(self) -> None:
        """Plug its cable in again."""
        _run("ip", "-n", self.hub, "link", "set", self.port, "up")

    def delay(self, delay_ms: int) -> bool:
        """Let everything that it sends come later; False if this kernel cannot do that."""
        delay = ("netem", "delay", f"{delay_ms}ms")
        done = subprocess.run(
            ["tc", "-n", self.namespace, "qdisc", "add", "dev", CARD, "root", *delay],
            capture_output=True,
            check=False,
        )
        return done.returncode == 0

    def block(self, other: Host) -> None:
        """Silently drop the packets that it sends to another host."""
        entry = (other.address, "lladdr", UNASSIGNED_MAC, "dev", CARD, "nud", "permanent")
        _run("ip", "-n", self.namespace, "neigh", "replace", *entry)

    def unblock(self, other: Host) -> None:
        _run("ip", "-n", self.namespace, "neigh", "del", other.address, "dev", CARD)

    @contextmanager
    def throttled(self, kbit: int) -> Iterator[None]:
        """Limit both directions of its link; raises `HostsError` if the kernel lacks tbf."""
        limit = ("tbf", "rate", f"{kbit}kbit", "burst", "16k", "latency", "200ms")
        with ExitStack() as stack:
            for namespace, device in ((self.namespace, CARD), (self.hub, self.port)):
                _run("tc", "-n", namespace, "qdisc", "add", "dev", device, "root", *limit)
                stack.callback(_run, "tc", "-n", namespace, "qdisc", "del", "dev", device, "root")
            yield

    def pids(self) -> list[int]:
        """Return the processes that run on it."""
        return [int(pid) for pid in _run("ip", "netns", "pids", self.namespace).split()]


class Network:
    """A bridge to which hosts can be added. Closing `stack` removes everything."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._hub = self._add_namespace("hub")
        _run("ip", "-n", self._hub, "link", "add", BRIDGE, "type", "bridge")
        _run("ip", "-n", self._hub, "link", "set", BRIDGE, "up")

    def _add_namespace(self, suffix: str) -> str:
        name = f"crescando-{os.getpid()}-{suffix}"
        _run("ip", "netns", "add", name)
        # Its ends of links go with it.
        self._stack.callback(subprocess.run, ["ip", "netns", "del", name], check=False)
        return name

    def add(self, number: int) -> Host:
        """Create the host whose address ends in a number."""
        hub, name = self._hub, self._add_namespace(f"h{number}")
        host = Host(name, f"{SUBNET}.{number}", hub, f"p{number}")
        _run("ip", "-n", hub, "link", "add", host.port, "type", "veth", "peer", "name", CARD, "netns", name)
        _run("ip", "-n", hub, "link", "set", host.port, "master", BRIDGE, "up")
        _run("ip", "-n", name, "addr", "add", f"{host.address}/24", "dev", CARD)
        _run("ip", "-n", name, "link", "set", CARD, "up")
        _run("ip", "-n", name, "link", "set", "lo", "up")
        return host

    def set_names(self, host: Host, addresses: Mapping[str, str]) -> None:
        """Make a host resolve these names and no others; ``ip netns exec`` mounts the files over /etc."""
        folder = Path("/etc/netns", host.namespace)
        folder.mkdir(parents=True)
        self._stack.callback(shutil.rmtree, folder)
        (folder / "hosts").write_text("".join(f"{address} {name}\n" for name, address in addresses.items()))
        (folder / "nsswitch.conf").write_text("hosts: files\n")


def why_not() -> str:
    """Say why hosts cannot be made here; empty if they can."""
    if reason := missing("ip", "tc"):
        return reason
    if os.geteuid() != 0:
        return "network namespaces need root"
    try:
        with hosts(2):
            return ""
    except HostsError as error:
        return str(error)


@contextmanager
def hosts(n: int) -> Iterator[Sequence[Host]]:
    """Make hosts that reach each other, and nobody else.

    Raises
    ------
    HostsError
        If this machine does not let us.
    """
    with ExitStack() as stack:
        network = Network(stack)
        yield [network.add(number) for number in range(1, n + 1)]


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise HostsError(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout
