"""Two processes that dial each other get one lasting connection, in every order of delivery."""

import asyncio
from collections import deque
from functools import partial

import msgspec
import pytest

from crescando.testing.conformance.channels import RecordingEndpoint
from crescando.transport.handshake import SocketLimits
from crescando.transport.sockets import SocketTransport
from tests.scale import quick_cases
from tests.transport.socket_worlds import decode
from tests.transport.witness import A, B

PEER = {A: B, B: A}


class Wire(asyncio.Transport):
    """One end of a connection. Its output stays in `events` until the test delivers it."""

    def __init__(self, remote, events):
        super().__init__()
        self.remote, self.events = remote, events

    def write(self, data):
        self.events.append(partial(self.remote.data_received, data))

    def close(self):
        self.events.append(partial(self.remote.connection_lost, None))

    abort = close

    def can_write_eof(self):
        return False

    def get_write_buffer_size(self):
        return 0


class Network:
    """Two transports. The events of one queue keep their order, and the test interleaves the queues."""

    def __init__(self, kinds):
        self.queues, self.transports, self.endpoints = [], {}, {}
        for process, kind in zip(PEER, kinds, strict=True):
            transport = self.transports[process] = kind(
                asyncio.get_running_loop(),
                codec=(msgspec.msgpack.encode, lambda *_: decode),
                locate=lambda peer: (peer, 0),
                limits=SocketLimits(handshake_s=600, idle_s=600),
            )
            transport.open_connection = self.open_connection
            transport._dial = partial(self.dial_after_backoff, transport._dial)
            self.endpoints[process] = RecordingEndpoint(transport, process)

    def queue(self, *events):
        self.queues.append(deque(events))
        return self.queues[-1]

    async def dial_after_backoff(self, dial, *arguments):
        elapsed = asyncio.Event()
        events = self.queue(elapsed.set)
        try:
            await elapsed.wait()
        finally:
            events.clear()
        await dial(*arguments)

    async def open_connection(self, protocol, address):
        near, far = protocol(), self.transports[address[0]]._accept()
        far.connection_made(Wire(near, self.queue()))
        near.connection_made(Wire(far, self.queue()))

    def connect(self, process):
        self.transports[process].connect(process, PEER[process])

    async def run(self, choose):
        while True:
            for _ in range(4):  # Deferred callbacks and new tasks run before the next event.
                await asyncio.sleep(0)
            if not (ready := [each for each in self.queues if each]):
                return
            ready[choose(len(ready))].popleft()()

    def close(self):
        for each in self.transports.values():
            each.close()


async def outcomes(begin, kinds=(SocketTransport, SocketTransport)):
    """Return the distinct pairs of endpoint logs over all interleavings."""
    found, prefixes = set(), [[]]

    def choose(prefix, taken, n_ready):
        if len(taken) < len(prefix):
            taken.append(prefix[len(taken)])
        else:
            prefixes.extend([*taken, other] for other in range(1, n_ready))
            taken.append(0)
        return taken[-1]

    while prefixes:
        network = Network(kinds)
        await begin(network)
        await network.run(partial(choose, prefixes.pop(), []))
        found.add(tuple(tuple(each.log) for each in network.endpoints.values()))
        network.close()
    return found


async def both_dial(network):
    for process in PEER:
        network.queue(partial(network.connect, process))


async def dial_meets_an_abandoned_one(process, network):
    peer = PEER[process]
    network.connect(peer)
    await asyncio.sleep(0)
    network.queues[0].popleft()()
    await asyncio.sleep(0)  # The peer's HELLO is now in flight.
    network.transports[peer].detach(peer)
    network.transports[peer].attach(peer, network.endpoints[peer])
    network.connect(process)


ONE_CONNECTION = (("opened", B),), (("opened", A),)


def test_crossed_dials_open_one_connection():
    assert asyncio.run(outcomes(both_dial)) == {ONE_CONNECTION}


@quick_cases("process0")
@pytest.mark.parametrize("process", PEER)
def test_an_abandoned_dial_does_not_fail_the_opposite_one(process):
    assert asyncio.run(outcomes(partial(dial_meets_an_abandoned_one, process))) == {ONE_CONNECTION}


def test_a_dial_to_the_same_process_is_refused():
    async def begin(network):
        network.transports[A].connect(A, A)

    assert asyncio.run(outcomes(begin)) == {((("refused", A),), ())}
