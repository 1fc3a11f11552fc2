"""Run whole nodes in virtual time, each with its own address, cluster file and disk.

The other worlds connect cores by name. Here the real `Node` starts them, and a connection reaches whatever
listens at the address that the node has located.
"""

import random
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import patch

from crescando.cluster.nodes.monitor.vitals import Gauges
from crescando.cluster.nodes.recovery import from_disk, startup
from crescando.cluster.nodes.server import node as node_module
from crescando.composition.durability.directory import DataDirectory
from crescando.composition.hosting import HostedProcess, Processes
from crescando.composition.runtime.pump import Pump
from crescando.errors import CrescandoError, DiskError
from crescando.process import Usage
from crescando.roles.protocol.discovery import node_of
from crescando.testing.harness.disk import SimulatedDisk
from crescando.testing.harness.loop import VirtualLoop
from crescando.transport.base import Channel, Transport
from crescando.transport.simulated import VirtualTime

DELAY_S, UNREACHABLE_S, RESTART_S = 0.002, 3.0, 1.0


@dataclass
class Speed:
    """How slow a host is. With `pause_s`, it runs for only the last tenth of each such period."""

    pause_s: float = 0.0
    distance_s: float = 0.0
    loss: float = 0.0
    disk_s: float = 0.0

    def running_from(self, when_s):
        if not self.pause_s:
            return when_s
        return max(when_s, when_s - when_s % self.pause_s + 0.9 * self.pause_s)


class Network:
    """The listening transports by address. Dialling an address in `cut` times out."""

    def __init__(self, seed):
        self.time, self.rng = VirtualTime(), random.Random(f"{seed}/network")
        self.listeners, self.cut = {}, set()
        self.booting = None
        self.speeds = defaultdict(Speed)  # By host.

    def arrival_s(self, sender, receiver):
        delay_s, hosts = DELAY_S, [each.address and each.address[0] for each in (sender, receiver)]
        for speed in map(self.speeds.__getitem__, hosts if hosts[0] != hosts[1] else ()):
            delay_s += speed.distance_s + (0.2 if speed.loss and self.rng.random() < speed.loss else 0.0)
        return self.speeds[hosts[1]].running_from(self.time.now_s() + delay_s)

    def later(self, delay_s, callback):
        self.time.call_at(self.time.now_s() + delay_s, callback)

    @contextmanager
    def simulating(self):
        """Replace the threads, disks and randomness of nodes."""

        def remote_source(rpc, loop, node, view):
            ends = [x for x in loop.machine.transport.ends.values() if x.peer == node_of(node)]
            if not ends:
                raise from_disk.PeerLostError
            return ends[0].far.transport.machine.disk

        def open_directory(file, entry, stack):
            return DataDirectory(self.booting.disk, file.spec.durability, "node")

        replacements = (
            (node_module, "LoopThread", lambda *_: self.booting.loop),
            (node_module, "new_event_loop", lambda: None),
            (node_module, "ScanThreads", lambda _: None),
            (node_module, "Processes", _Processes),
            (node_module, "_open_directory", open_directory),
            (node_module, "secrets", SimpleNamespace(randbits=self.rng.getrandbits)),
            (node_module, "random", SimpleNamespace(Random=lambda: random.Random(self.rng.random()))),
            (node_module.Node, "_make_transport", lambda *_: self.booting.transport),
            (node_module, "warm_kernels", lambda **_: None),
            (node_module, "hasten", lambda _: None),
            (Gauges, "usage", lambda gauges, nodes_per_core: Usage(0.0, gauges._transport.machine.disk_s)),
            (startup, "os", SimpleNamespace(urandom=self.rng.randbytes)),
            (from_disk, "RemoteSource", remote_source),
        )
        with ExitStack() as stack:
            for replacement in replacements:
                stack.enter_context(patch.object(*replacement))
            yield


class _End(Channel):
    def __init__(self, transport, owner, peer):
        self.transport, self.owner, self.peer = transport, owner, peer
        self.far, self.is_open, self.arrival_s = None, True, 0.0
        transport.ends[owner, peer] = self

    def notify(self, event, *arguments):
        if (self.is_open or event == "closed") and (endpoint := self.transport.endpoints.get(self.owner)):
            getattr(endpoint, event)(self, *arguments)

    def send(self, message):
        network = self.transport.network
        self.arrival_s = max(self.arrival_s, network.arrival_s(self.transport, self.far.transport))
        network.time.call_at(self.arrival_s, lambda: self.far.notify("received", message))

    def close(self):
        for end in (self, self.far):
            if end.is_open:
                end.is_open = False
                del end.transport.ends[end.owner, end.peer]
                end.transport.network.later(DELAY_S, lambda end=end: end.notify("closed"))


class AddressedTransport(Transport):
    def __init__(self, network, locate, machine=None):
        self.network, self.locate, self.machine = network, locate, machine
        self.address, self.endpoints, self.ends, self._dials = None, {}, {}, set()

    async def listen(self, address):
        self.address, self.network.listeners[address] = address, self

    def error_of(self, peer):
        return None

    def attach(self, process, endpoint):
        self.endpoints[process] = endpoint

    def detach(self, process):
        self.endpoints.pop(process, None)
        for end in [each for each in self.ends.values() if each.owner == process]:
            end.close()

    def close(self):
        self.network.listeners.pop(self.address, None)
        for process in list(self.endpoints):
            self.detach(process)

    def connect(self, process, peer):
        if (process, peer) not in self.ends and (process, peer) not in self._dials:
            self._dials.add((process, peer))
            address = self.locate(peer)
            is_cut = not self.network.cut.isdisjoint((address, self.address))
            delay_s = UNREACHABLE_S if is_cut else self.network.rng.uniform(DELAY_S, 0.05)
            self.network.later(delay_s, lambda: self._open(process, peer, address))

    def _open(self, process, peer, address):
        self._dials.remove((process, peer))
        if process not in self.endpoints or (process, peer) in self.ends:
            return
        other = self.network.listeners.get(address)
        if (
            other is None
            or peer not in other.endpoints
            or not self.network.cut.isdisjoint((address, self.address))
        ):
            self.endpoints[process].refused(peer)
            return
        if stale := other.ends.get((peer, process)):
            stale.close()
        near, far = _End(self, process, peer), _End(other, peer, process)
        near.far, far.far = far, near
        near.notify("opened")
        far.notify("opened")


class _Loop(VirtualLoop):
    def __init__(self, machine):
        super().__init__(machine.network.time)
        self.machine = machine

    def call_at(self, when, *arguments, **options):
        if (speed := self.machine.speed).pause_s:
            when = speed.running_from(max(when, self.time()))
        return super().call_at(when, *arguments, **options)

    def create_task(self, *arguments, **options):
        self.tasks = [each for each in self.tasks if not each.done()]
        self.tasks.append(task := super().create_task(*arguments, **options))
        return task

    def run_in_executor(self, executor, function):
        async def run():
            return function()

        return self.create_task(run())


class _Processes(Processes):
    def counters(self):
        return {}

    def run(self, core, engine=None, *, ended, n_local):
        def execute(work):
            self._loop.call_later(DELAY_S + self._loop.machine.disk_s, complete, work)

        def complete(work):
            try:
                if pump.is_running:
                    pump.executed(work.run(engine))
            except DiskError as error:
                pump.fail(error)

        def stopped(reason):
            self._release(self._hosted[core.me], reason)
            ended()

        pump = Pump(core, self._transport, self._loop, execute=execute, stopped=stopped)
        self._hosted[core.me] = HostedProcess(core, pump, engine)
        pump.start()


class Machine:
    """A host with one node, and a service manager that restarts it unless it was refused."""

    def __init__(self, network, file, name, disk=None):
        self.network, self.file, self.name, self.disk = network, file, name, disk or SimulatedDisk()
        self.address = file.entry(name).host, file.entry(name).port
        self.node = self.restart_at_s = None
        self.exits, self.is_refused, self.founds = [], False, False

    @property
    def speed(self):
        return self.network.speeds[self.address[0]]

    @property
    def disk_s(self):
        return self.speed.disk_s if self.name.startswith("s") else 0.0

    @property
    def core(self):
        return self.node._processes[self.node.me].core if self.node and self.node._processes else None

    @property
    def roster(self):
        return self.node._neighbours.roster if self.node else None

    def boot(self):
        if self.node is not None:
            return
        self.network.booting, self.loop, self.restart_at_s = self, _Loop(self), None
        self.transport = AddressedTransport(self.network, lambda peer: node._neighbours.locate(peer), self)
        try:
            self.node = node = node_module.Node(self.file, self.file.entry(self.name), None)
        except DiskError as error:
            self.exits.append(str(error))
            self.loop.close()
            self.restart_at_s = self.network.time.now_s() + RESTART_S
            return

        async def start():
            await node._listen()
            await node._launch(founds=self.founds)

        self._starting = self.loop.create_task(start())

    def halt(self):
        self.restart_at_s = None
        if self.node is not None:
            self.node = None
            self.transport.close()
            self.loop.close()

    def unplug(self):
        self.network.cut.add(self.address)
        for end in list(self.transport.ends.values()):
            end.close()

    def supervise(self):
        now_s = self.network.time.now_s()
        if self.node is None:
            if self.restart_at_s is not None and now_s >= self.restart_at_s:
                self.boot()
            return
        error = self._starting.exception() if self._starting.done() else None
        if error is not None and not isinstance(error, CrescandoError):
            raise error
        if error is not None or self.node.ended.is_set():
            self.exits.append(str(error or self.node.reason))
            self.is_refused = isinstance(error, startup.NodeRefusedError)
            self.halt()
            if not self.is_refused:
                self.restart_at_s = now_s + RESTART_S
