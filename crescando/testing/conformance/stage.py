"""The simulator of the broadcast and multicast tests: real `Pump` drivers on a simulated network."""

import random
from collections.abc import Callable
from typing import Any

from crescando.composition.runtime.pump import Pump
from crescando.process import ProcessCore
from crescando.testing.conformance.rules import ConformanceError
from crescando.transport.base import Channel, Endpoint, Transport
from crescando.transport.simulated import SimulatedNetwork, VirtualTime, VirtualTimer
from crescando.types import ProcessId

STEP_S = 0.05
"""The virtual time between evaluations of a wait condition."""

EVENTS_MAX = 400_000
"""A trial that reaches this number of events is considered livelocked."""

KEPT = 12
"""The number of messages retained per link for `SimulationStage.replay`."""


class SimulationStage:
    """A set of processes on a simulated network, determined by one seed."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.time = VirtualTime()
        self.network = SimulatedNetwork(self.time, self.rng, delay_s=(0.0002, self.rng.choice((0.001, 0.01))))
        self.cores: dict[ProcessId, ProcessCore] = {}
        self.stopped: dict[ProcessId, str] = {}  # Why each process stopped itself or failed.
        self.arrived: dict[tuple[ProcessId, ProcessId], list[Any]] = {}
        self._pumps: dict[ProcessId, Pump] = {}

    # The pumps' scheduler interface.

    def now_s(self) -> float:
        return self.time.now_s()

    def call_soon(self, callback: Callable[[], None]) -> VirtualTimer:
        """Call back after a short random delay, so that inputs accumulate into batches."""
        return self.time.call_at(self.now_s() + self.rng.uniform(0.0, 0.0005), callback)

    def call_at(self, when_s: float, callback: Callable[[], None]) -> VirtualTimer:
        return self.time.call_at(when_s, callback)

    def add(self, core: ProcessCore, after_turn: Callable[[], None] | None = None) -> None:
        """Start a process."""
        me = core.me
        self.cores[me] = core

        def stopped(reason: str) -> None:
            self.stopped[me] = reason

        pump = Pump(core, _RecordingTransport(self, me), self, after_turn=after_turn, stopped=stopped)
        self._pumps[me] = pump
        pump.start()

    def need_turn(self, me: ProcessId) -> None:
        """Schedule a turn, after the test has called a core directly."""
        self._pumps[me].schedule_turn()

    def is_alive(self, me: ProcessId) -> bool:
        return self._pumps[me].is_running

    def crash(self, me: ProcessId) -> None:
        """Stop a process without letting it send anything."""
        self._pumps[me].stop()

    def isolate(self, me: ProcessId) -> None:
        """Hold back all messages to and from a process until `heal`."""
        others = [peer for peer in self.cores if peer != me]
        self.network.faults.cut |= {pair for peer in others for pair in ((me, peer), (peer, me))}

    def heal(self, *, resets: bool) -> None:
        """End all partitions. The held messages arrive, or with `resets` their connections are reset."""
        self.network.heal(resets=resets)

    def reset_some(self, n: int) -> None:
        """Reset up to `n` random connections."""
        connections = self.network.connections()
        for one, other in self.rng.sample(connections, min(n, len(connections))):
            self.network.reset(one, other)

    def inject(self, me: ProcessId, peer: ProcessId, message: Any) -> None:
        """Pass a message directly to a core, and raise `ConformanceError` if the core raises."""
        if not self.is_alive(me):
            return
        try:
            self.cores[me].on_message(peer, message, self.now_s())
        except Exception as error:
            text = f"{me} raised {error!r} on {message!r} from {peer}"
            raise ConformanceError("noise", text, f"seed {self.seed}") from error
        self.need_turn(me)

    def replay(self, n: int, *, own: bool, strangers: tuple[ProcessId, ...]) -> None:
        """Deliver up to `n` earlier messages again, as if from `strangers`.

        With `own`, they may also come from their original sender, although no real connection duplicates
        messages.
        """
        links = sorted(self.arrived)
        for _ in range(min(n, len(links))):
            peer, me = self.rng.choice(links)
            senders = (peer, *strangers) if own else strangers
            self.inject(me, self.rng.choice(senders), self.rng.choice(self.arrived[peer, me]))

    def run(self, seconds: float) -> None:
        """Advance virtual time."""
        self.time.run_until(self.now_s() + seconds, events_max=EVENTS_MAX)
        if self.time.n_events >= EVENTS_MAX:
            raise ConformanceError(
                "rest",
                f"the simulation did not finish within {EVENTS_MAX} events ({self.now_s():.1f} s)",
                f"seed {self.seed}",
            )

    def run_until(self, condition: Callable[[], bool], limit_s: float) -> bool:
        """Run until a condition holds; return False on timeout."""
        end_s = self.now_s() + limit_s
        while not condition():
            if self.now_s() >= end_s:
                return False
            self.run(STEP_S)
        return True


class _RecordingTransport(Transport, Endpoint):
    """One process's view of the network, which records the messages that it receives."""

    def __init__(self, stage: SimulationStage, me: ProcessId) -> None:
        self._stage = stage
        self._me = me
        self._inner: Endpoint | None = None

    def attach(self, process: ProcessId, endpoint: Endpoint) -> None:
        self._inner = endpoint
        self._stage.network.attach(process, self)

    def detach(self, process: ProcessId) -> None:
        self._stage.network.detach(process)

    def connect(self, process: ProcessId, peer: ProcessId) -> None:
        self._stage.network.connect(process, peer)

    def opened(self, channel: Channel) -> None:
        assert self._inner is not None
        self._inner.opened(channel)

    def received(self, channel: Channel, message: Any) -> None:
        assert self._inner is not None
        known = self._stage.arrived.setdefault((channel.peer, self._me), [])
        known.append(message)
        del known[:-KEPT]
        self._inner.received(channel, message)

    def closed(self, channel: Channel) -> None:
        assert self._inner is not None
        self._inner.closed(channel)

    def refused(self, peer: ProcessId) -> None:
        assert self._inner is not None
        self._inner.refused(peer)
