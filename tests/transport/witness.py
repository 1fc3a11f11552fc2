"""What the transport tests attach: an endpoint that writes down what it is told, and worlds to live in."""

import random
from collections.abc import Callable

from crescando.testing.conformance.channels import RecordingEndpoint, Reply
from crescando.transport.base import Transport
from crescando.transport.inprocess import InProcessHub
from crescando.transport.simulated import SimulatedNetwork, VirtualTime
from crescando.types import ProcessId

A, B, C = (ProcessId("client", name) for name in "abc")


class Agenda(VirtualTime):
    """A scheduler that calls back only when the test lets time pass."""

    @property
    def time(self) -> float:
        return self.now_s()


class World:
    """A transport and its time."""

    def __init__(
        self, transport: Transport, run_until: Callable[[float], None], now_s: Callable[[], float]
    ) -> None:
        self.transport = transport
        self._run_until = run_until
        self._now_s = now_s

    def settle(self) -> None:
        """Let a second pass: more than any delay on a healthy link."""
        self._run_until(self._now_s() + 1.0)

    def close(self) -> None:
        """Leave nothing open."""


def inprocess() -> World:
    agenda = Agenda()
    return World(InProcessHub(agenda), agenda.run_until, agenda.now_s)


def simulated() -> World:
    time = VirtualTime()
    return World(SimulatedNetwork(time, random.Random(7)), time.run_until, time.now_s)


WORLDS: dict[str, Callable[[], World]] = {"inprocess": inprocess, "simulated": simulated}


class Witness(RecordingEndpoint):
    """A recorder attached to a world's transport."""

    def __init__(self, world: World, me: ProcessId, reply: Reply | None = None) -> None:
        super().__init__(world.transport, me, reply)

    told = RecordingEndpoint.peers


def pair(world: World) -> tuple[Witness, Witness]:
    """Give two witnesses with a session."""
    a, b = Witness(world, A), Witness(world, B)
    world.transport.connect(A, B)
    world.settle()
    return a, b
